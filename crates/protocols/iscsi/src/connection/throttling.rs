//! Holds back the commands of rate-limited volumes before they take memory ([`gemel_throttle`]).
//!
//! A write that waits keeps only its unsolicited data. All such data of a node takes at most a quarter of the budget. The
//! wait has no deadline: initiators fail a command that is refused too often, and Linux extends its timeout while older
//! commands make progress.
//!
//! The backlog leaves room for heartbeats, reservations and path checks. Commands with a permit do not count in the command
//! window, and `fairness` bounds their number. If they have taken the memory, those commands use a reserve.

use super::Channel;
use super::full_feature::FullFeature;
use super::task::{Task, TaskFailure, TaskStage};
use crate::budget::{Charge, ChargeKind, DataBudget};
use crate::pdu::{InitiatorTaskTag, NopIn, TargetTransferTag};
use gemel_throttle::{Class, Decision, Permit};

/// Returns the number in a LUN field and the class, if rate limits count the command with this CDB and transfer length.
pub(super) type CountedLun = fn([u8; 8], &[u8], u64) -> Option<(u16, Class)>;

impl FullFeature {
    /// The permit for a command, if it needs one.
    pub(super) fn request_permit(&self, task: &Task) -> Option<Permit> {
        let (throttle, _) = self.basis.throttle.as_ref()?;
        throttle.request(|| self.counted(task), task.bytes(), &self.basis.waker)
    }

    fn counted(&self, task: &Task) -> Option<(u16, Class)> {
        let (_, counted_lun) = self.basis.throttle.as_ref()?;
        counted_lun(task.lun, task.cdb.as_ref()?.as_slice(), task.bytes())
    }

    /// Takes memory for a command.
    pub(super) fn charge(&self, task: &Task, bytes: u64, claim: ChargeKind) -> Option<Charge> {
        self.basis.budget.try_charge(bytes, claim).or_else(|| {
            let is_urgent = || self.counted(task).is_none_or(|(_, class)| class == Class::Lock);
            let reserve = || DataBudget::new(0, RESERVE_BYTES).member(self.basis.waker.clone());
            (self.limited_tasks > 0 && is_urgent())
                .then(|| self.reserve.get_or_init(reserve))?
                .try_charge(bytes, claim)
        })
    }

    /// Keeps the initiator informed of the window, because commands that wait cause no responses (section 11.19).
    pub(super) fn announce_window(&mut self, channel: &mut Channel) {
        if self.limited_tasks > 0 && self.window.take_announcement() {
            let update = NopIn {
                lun: [0; 8],
                initiator_task_tag: InitiatorTaskTag::RESERVED,
                target_transfer_tag: TargetTransferTag::RESERVED,
                serials: self.serials(channel),
            };
            channel.transmitter.push_pdu(update.emit(), &[], self.parameters.digests);
        }
    }

    /// Returns whether a command must wait for its permit. One that is refused gets a failure.
    pub(super) fn hold_back(&mut self, slot: u32) -> bool {
        // The limit may have been set while it waited for memory. It must not queue behind a command that waits for it.
        let is_late = |task: &&Task| {
            task.stage == TaskStage::AwaitingMemory && task.permit.is_none() && self.undelivered_ordered == 0
        };
        let late = self.tasks.get(slot).filter(is_late).and_then(|task| self.request_permit(task));
        let Some(task) = self.tasks.get_mut(slot).filter(|task| task.failure.is_none()) else { return false };
        self.limited_tasks += u32::from(late.is_some());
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

impl Task {
    /// The size of its transfer.
    pub(super) fn bytes(&self) -> u64 {
        self.expected_in.max(self.expected_out).into()
    }
}

/// Enough for the longest response to PERSISTENT RESERVE IN.
const RESERVE_BYTES: u64 = 128 << 10;
