//! Saves persistent reservations across restarts, through the control thread.
//!
//! The mark of an unfinished SANITIZE is saved with them, as a field that earlier releases ignore.

use std::cell::Cell;
use std::rc::Rc;

use futures::future::LocalBoxFuture;
use serde::{Deserialize, Serialize};

use gemel_base::units::VolumeId;
use gemel_node::control_requests::{ControlHandle, ControlRequest};
use gemel_scsi::reservation::{PersistedReservations, ReservationStore, SaveFailed};

/// Saves the reservations of one volume.
pub struct ReservationSaver {
    pub(super) volume: VolumeId,
    pub(super) epoch: Rc<Cell<u32>>,
    pub(super) control: ControlHandle,
    pub(super) sanitize_mark: Rc<Cell<bool>>,
}

#[derive(Serialize)]
struct Stored {
    #[serde(flatten)]
    state: PersistedReservations,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_sanitize_unfinished: bool,
}

impl ReservationStore for ReservationSaver {
    fn save(&self, state: PersistedReservations) -> LocalBoxFuture<'_, Result<(), SaveFailed>> {
        Box::pin(async move {
            let (volume, epoch) = (self.volume, self.epoch.get());
            let registration_count = u32::try_from(state.registrations.len()).unwrap_or(u32::MAX);
            let stored = Stored { state, is_sanitize_unfinished: self.sanitize_mark.get() };
            let encoded = serde_json::to_vec(&stored).map_err(|error| SaveFailed(Box::new(error)))?;
            let save = |reply| ControlRequest::SaveReservations {
                volume,
                epoch,
                registration_count,
                encoded,
                reply,
            };
            self.control.ask(save).await.map_err(|reason| SaveFailed(reason.into()))
        })
    }
}

/// Whether saved reservations have the mark of an unfinished SANITIZE.
pub(super) fn has_sanitize_mark(encoded: &[u8]) -> bool {
    #[derive(Deserialize)]
    struct Mark {
        is_sanitize_unfinished: bool,
    }
    serde_json::from_slice::<Mark>(encoded).is_ok_and(|mark| mark.is_sanitize_unfinished)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sanitize_mark_leaves_the_reservations_readable() {
        let state = PersistedReservations { generation: 7, ..PersistedReservations::default() };
        let encode = |is_sanitize_unfinished| {
            serde_json::to_vec(&Stored { state: state.clone(), is_sanitize_unfinished }).unwrap()
        };
        assert_eq!(encode(false), serde_json::to_vec(&state).unwrap());
        assert_eq!(serde_json::from_slice::<PersistedReservations>(&encode(true)).unwrap(), state);
        assert!(has_sanitize_mark(&encode(true)));
        assert!(!has_sanitize_mark(&encode(false)) && !has_sanitize_mark(&[]));
    }
}
