//! Shares the command window and the memory of a session between its LUNs, so that a busy or throttled one does not hold
//! up the others.
//!
//! The window is much wider than the queue of one LUN. While the window or the memory is short, a LUN that already has its
//! share gets TASK SET FULL, on which hosts reduce the queue depth of that LUN alone. The first command of an idle LUN uses
//! the memory that the budget keeps in reserve.
//!
//! Commands with a permit have a window of that width to themselves, in every session, and each of their classes has a share.

use super::full_feature::FullFeature;
use super::task::Task;
use crate::budget::ChargeKind;
use gemel_throttle::Permit;

/// The command window of a session with several LUNs.
pub(super) const SHARED_DEPTH: u32 = 1024;

impl FullFeature {
    /// Whether a new command must be refused, to leave room for other LUNs.
    pub(super) fn exceeds_share(&self, new: &Task) -> bool {
        let is_limited = new.permit.is_some();
        let peers =
            if is_limited { self.limited_tasks } else { self.tasks.len() as u32 - self.limited_tasks };
        let is_window_short = peers >= SHARED_DEPTH / 4 * 3;
        let is_short = || is_window_short || self.basis.budget.is_short();
        if !(self.basis.has_luns && is_short() || is_limited && is_window_short) {
            return false;
        }
        let class = |task: &Task| task.permit.as_ref().map(Permit::class);
        let own =
            self.tasks.iter().filter(|(_, task)| is_same_lun(task.lun, new.lun) && class(task) == class(new));
        let (count, bytes) = own.fold((0, 0), |(count, bytes), (_, task)| (count + 1, bytes + task.bytes()));
        (is_window_short && count >= SHARE_COMMANDS) || (self.basis.budget.is_short() && bytes >= SHARE_BYTES)
    }

    /// The claim with which a new command for `lun` asks for memory. `known` of the session's commands are this one.
    pub(super) fn claim_of(&self, lun: [u8; 8], known: usize) -> ChargeKind {
        let is_idle =
            || self.tasks.iter().filter(|(_, task)| is_same_lun(task.lun, lun)).nth(known).is_none();
        if self.basis.has_luns && self.basis.budget.is_short() && is_idle() {
            ChargeKind::Unsolicited
        } else {
            ChargeKind::New
        }
    }
}

/// Whether two LUN fields address the same logical unit. Peripheral and flat space addressing differ in one bit.
pub(super) fn is_same_lun(one: [u8; 8], other: [u8; 8]) -> bool {
    one == other || (one[1..] == other[1..] && one[0] ^ other[0] == 0x40 && one[0] < 0x80)
}

/// What a LUN may keep of a short window, and of short memory.
const SHARE_COMMANDS: u32 = 4;
const SHARE_BYTES: u64 = 512 << 10;
