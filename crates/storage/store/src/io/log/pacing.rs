//! Backpressure: throttles hosts that write faster than the cleaner frees space, shortly before they would exhaust it.
//!
//! Cleaned segments are freed by a checkpoint, which costs the same for one segment as for a thousand: it writes
//! an SSTable and the segment table. If hosts took every free segment, fewer and fewer would be
//! cleaned between checkpoints, until checkpoints dominated all writes. Some segments are therefore kept in reserve
//! (`gemel_space::Watermarks`). While the reserve is short, hosts may write only part of what each round of cleaning gains.
//! They get that credit in small steps as the round proceeds, so that they are slowed down evenly.
//!
//! Guarantees: hosts are throttled only during a cleaning round, and each round holds them for at most half a second at
//! a time.

use std::cell::Cell;

use gemel_array::Tier;

use super::Log;

/// Reports the progress of one round of cleaning. Hosts are paced by it until it is dropped.
pub(crate) struct Meter<'a> {
    log: &'a Log,
    /// The credit that the whole round earns; `None` if it does not pace hosts.
    credit: Option<u64>,
    earned: Cell<u64>,
}

impl<'a> Meter<'a> {
    /// Begins a round. If hosts must be throttled to its rate, `gain` is the number of blocks that it reclaims.
    pub(crate) fn begin(log: &'a Log, gain: Option<u64>) -> Self {
        if gain.is_some() {
            log.pacing.begin_round(log.env.runtime.now());
        }
        Self { log, credit: gain.map(|gain| (gain * 3).div_ceil(4)), earned: Cell::new(0) }
    }

    /// Records that the round has done `done` of `total` equal steps.
    pub(crate) fn reach(&self, done: usize, total: usize) {
        let Some(credit) = self.credit else { return };
        let earned = (credit * done as u64 / total.max(1) as u64).max(self.earned.get());
        let array = &self.log.env.array;
        let max_blocks = array.data_blocks(array.slots(Tier::Capacity)) as i64;
        if self.log.pacing.earn(earned - self.earned.replace(earned), max_blocks) {
            self.log.env.work.notify();
        }
    }
}

impl Drop for Meter<'_> {
    fn drop(&mut self) {
        if self.credit.is_some() {
            self.log.pacing.end_round();
            self.log.env.work.notify();
        }
    }
}
