//! Saves persistent reservations across restarts, through the control thread.

use std::cell::Cell;
use std::rc::Rc;

use futures::future::LocalBoxFuture;

use gemel_base::units::VolumeId;
use gemel_node::control_requests::{ControlHandle, ControlRequest};
use gemel_scsi::reservation::{PersistedReservations, ReservationStore, SaveFailed};

/// Saves the reservations of one volume.
pub struct ReservationSaver {
    volume: VolumeId,
    epoch: Rc<Cell<u32>>,
    control: ControlHandle,
}

impl ReservationSaver {
    /// A saver for `volume`. The caller keeps `epoch` current.
    #[must_use]
    pub fn new(volume: VolumeId, epoch: Rc<Cell<u32>>, control: ControlHandle) -> Self {
        Self { volume, epoch, control }
    }
}

impl ReservationStore for ReservationSaver {
    fn save(&self, state: PersistedReservations) -> LocalBoxFuture<'_, Result<(), SaveFailed>> {
        Box::pin(async move {
            let (volume, epoch) = (self.volume, self.epoch.get());
            let registration_count = u32::try_from(state.registrations.len()).unwrap_or(u32::MAX);
            let encoded = serde_json::to_vec(&state).map_err(|error| SaveFailed(Box::new(error)))?;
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
