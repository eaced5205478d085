//! Holds back the commands of rate-limited volumes before they take memory ([`gemel_throttle`]).
//!
//! Guarantees: no command is held for longer than `limits::THROTTLE_TIMEOUT`. The backlog leaves a host no room for a fused
//! pair for at most `limits::FULL_QUEUE_TIMEOUT`.

use bytes::Bytes;

use super::Connection;
use crate::status::Status;
use crate::{io, limits};
use gemel_base::runtime::Instant;
use gemel_throttle::{Class, Decision, Permit};

/// A command that waits for its permit.
pub(super) struct Throttled {
    id: u16,
    /// The data of its capsule.
    data: Option<Bytes>,
    since: Instant,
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
                || io::counted_lun(&task.entry).map(|lun| (lun, Class::Data)),
                task.entry.data_bytes().into(),
                &self.waker,
            );
        }
        let is_held = task.permit.as_ref().is_some_and(|permit| permit.decision() != Some(Decision::Granted));
        if is_held {
            self.throttled.push(Throttled { id, data: data.cloned(), since: now });
        }
        is_held
    }

    /// Continues with the commands whose wait has ended.
    pub(super) fn release_throttled(&mut self, now: Instant) {
        for held in std::mem::take(&mut self.throttled) {
            match self.task(held.id).permit.as_ref().and_then(Permit::decision) {
                None if now.since(held.since) < limits::THROTTLE_TIMEOUT => self.throttled.push(held),
                Some(Decision::Granted) => self.start(held.id, held.data, now),
                _ => self.complete(held.id, Status::INTERNAL_PATH_ERROR.into()),
            }
        }
        while self.full_deadline().is_some_and(|deadline| deadline <= now) {
            let oldest = self.throttled.remove(0);
            self.complete(oldest.id, Status::INTERNAL_PATH_ERROR.into());
        }
    }

    /// When [`Self::release_throttled`] is due.
    pub(super) fn throttle_deadline(&self) -> Option<Instant> {
        let deadline = self.throttled.first()?.since.after(limits::THROTTLE_TIMEOUT);
        Some(self.full_deadline().map_or(deadline, |full| full.min(deadline)))
    }

    /// When commands must be returned to make room. One entry of a queue always stays empty.
    fn full_deadline(&self) -> Option<Instant> {
        let newest = self.throttled.last().filter(|_| self.tasks.len() + 2 >= self.queue.1.into())?;
        Some(newest.since.after(limits::FULL_QUEUE_TIMEOUT))
    }
}
