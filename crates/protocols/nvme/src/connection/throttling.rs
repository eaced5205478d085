//! Holds back the commands of rate-limited volumes before they take memory ([`gemel_throttle`]).
//!
//! Guarantee: no command is held for longer than `limits::THROTTLE_TIMEOUT`.

use bytes::Bytes;

use super::Connection;
use crate::status::Status;
use crate::{io, limits};
use gemel_base::runtime::Instant;
use gemel_throttle::{Decision, Permit};

/// A command that waits for its permit.
pub(super) struct Throttled {
    id: u16,
    /// The data of its capsule.
    data: Option<Bytes>,
    pub(super) deadline: Instant,
}

impl Connection {
    /// Returns whether a command must wait for its permit. The commands of a fused pair need none, because they wait for each
    /// other.
    pub(super) fn hold_back(&mut self, id: u16, data: Option<&Bytes>, now: Instant) -> bool {
        let Some((throttle, task)) = self.throttle.as_ref().zip(self.tasks.get_mut(&id)) else {
            return false;
        };
        if task.permit.is_none() && task.entry.0[1] & 3 == 0 {
            task.permit = throttle.request(
                || io::counted_lun(&task.entry),
                task.entry.data_bytes().into(),
                &self.waker,
            );
        }
        let is_held = task.permit.as_ref().is_some_and(|permit| permit.decision() != Some(Decision::Granted));
        if is_held {
            let deadline = now.after(limits::THROTTLE_TIMEOUT);
            self.throttled.push(Throttled { id, data: data.cloned(), deadline });
        }
        is_held
    }

    /// Continues with the commands whose wait has ended.
    pub(super) fn release_throttled(&mut self, now: Instant) {
        for held in std::mem::take(&mut self.throttled) {
            match self.task(held.id).permit.as_ref().and_then(Permit::decision) {
                None if now < held.deadline => self.throttled.push(held),
                Some(Decision::Granted) => self.start(held.id, held.data, now),
                _ => self.complete(held.id, Status::INTERNAL_PATH_ERROR.into()),
            }
        }
    }
}
