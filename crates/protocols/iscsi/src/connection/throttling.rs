//! Holds back the commands of rate-limited volumes before they take memory ([`gemel_throttle`]).
//!
//! A write that waits keeps only its unsolicited data. All such data of a node takes at most a quarter of the budget. The
//! wait has no deadline: initiators fail a command that is refused too often, and Linux extends its timeout while older
//! commands make progress.

use super::Channel;
use super::full_feature::FullFeature;
use super::task::{Task, TaskFailure, TaskStage};
use gemel_throttle::{Decision, Permit};

/// Returns the number in a LUN field, if rate limits count the command with this CDB.
pub(super) type CountedLun = fn([u8; 8], &[u8]) -> Option<u16>;

impl FullFeature {
    /// The permit for a command, if it needs one.
    pub(super) fn request_permit(&self, task: &Task) -> Option<Permit> {
        let (throttle, counted_lun) = self.basis.throttle.as_ref()?;
        let lun = || counted_lun(task.lun, task.cdb.as_ref()?.as_slice());
        throttle.request(lun, task.expected_in.max(task.expected_out).into(), &self.basis.waker)
    }

    /// Returns whether a command must wait for its permit. One that is refused gets a failure.
    pub(super) fn hold_back(&mut self, slot: u32) -> bool {
        // The limit may have been set while it waited for memory. It must not queue behind a command that waits for it.
        let is_late = |task: &&Task| {
            task.stage == TaskStage::AwaitingMemory && task.permit.is_none() && self.undelivered_ordered == 0
        };
        let late = self.tasks.get(slot).filter(is_late).and_then(|task| self.request_permit(task));
        let Some(task) = self.tasks.get_mut(slot).filter(|task| task.failure.is_none()) else { return false };
        task.permit = task.permit.take().or(late);
        match task.permit.as_ref().map(Permit::decision) {
            Some(None) => task.stage = TaskStage::Throttled,
            Some(Some(Decision::Refused)) => task.failure = Some(TaskFailure::TaskSetFull),
            _ => {}
        }
        task.stage == TaskStage::Throttled
    }

    /// Continues with the commands whose wait has ended.
    pub(super) fn release_throttled(&mut self, channel: &mut Channel) {
        let mut decided = self.tasks.slots_where(|task| {
            task.stage == TaskStage::Throttled && task.permit.as_ref().and_then(Permit::decision).is_some()
        });
        decided.sort_by_key(|slot| self.tasks.get(*slot).map(|task| task.arrival));
        for slot in decided {
            self.tasks.get_mut(slot).into_iter().for_each(|task| task.stage = TaskStage::Collecting);
            self.progress(channel, slot);
        }
    }
}
