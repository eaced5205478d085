//! Backpressure: throttles hosts that write faster than the cleaner frees space, shortly before they would exhaust it.
//!
//! Cleaned segments are freed by a checkpoint, which costs the same for one segment as for a thousand: it writes
//! an SSTable and the segment table. If hosts took every free segment, fewer and fewer would be
//! cleaned between checkpoints, until checkpoints dominated all writes. Some segments are therefore kept in reserve
//! (`gemel_space::Watermarks`). While the reserve is short, hosts may write only part of what each round of cleaning gains.
//! They get that credit in small steps as the round proceeds, so that they are slowed down evenly.
//!
//! Guarantees: hosts are throttled only during a cleaning round, and each round holds them for at most [`MAX_HOLD`] at
//! a time.

use std::cell::Cell;
use std::time::Duration;

use gemel_array::Tier;
use gemel_array::mutant::{self, Mutant};
use gemel_base::runtime::Instant;

use super::Log;

/// The hosts' write budget.
#[derive(Default)]
pub(super) struct Pacing {
    /// The paced rounds in progress.
    rounds: Cell<usize>,
    /// In blocks, including headers and padding. The last batch may overdraw it.
    credit: Cell<i64>,
    /// When hosts last had credit, or a round began.
    renewed: Cell<Instant>,
}

impl Pacing {
    /// Whether hosts are limited to the cleaner's rate.
    pub(super) fn is_on(&self) -> bool {
        self.rounds.get() > 0
    }

    /// The longest that the next foreground batch has to wait; `None` if it may start.
    pub(super) fn hold(&self, now: Instant) -> Option<Duration> {
        let is_spent = self.is_on() && self.credit.get() <= 0 && !mutant::is(Mutant::HostsNotPaced);
        MAX_HOLD.checked_sub(now.since(self.renewed.get())).filter(|left| is_spent && !left.is_zero())
    }

    /// Charges a foreground batch of `blocks` blocks.
    pub(super) fn spend(&self, blocks: u64, now: Instant) {
        if self.is_on() && self.credit.get() > 0 {
            self.credit.set(self.credit.get() - blocks as i64);
            self.renewed.set(now);
        }
    }
}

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
            log.pacing.rounds.set(log.pacing.rounds.get() + 1);
            log.pacing.renewed.set(log.env.runtime.now());
        }
        Self { log, credit: gain.map(|gain| (gain * 3).div_ceil(4)), earned: Cell::new(0) }
    }

    /// Records that the round has done `done` of `total` equal steps.
    pub(crate) fn reach(&self, done: usize, total: usize) {
        let Some(credit) = self.credit else { return };
        let earned = (credit * done as u64 / total.max(1) as u64).max(self.earned.get());
        let (pacing, array) = (&self.log.pacing, &self.log.env.array);
        let (before, max) = (pacing.credit.get(), array.data_blocks(array.slots(Tier::Capacity)) as i64);
        pacing.credit.set((before + (earned - self.earned.replace(earned)) as i64).min(max));
        if before <= 0 && pacing.credit.get() > 0 {
            self.log.env.work.notify();
        }
    }
}

impl Drop for Meter<'_> {
    fn drop(&mut self) {
        if self.credit.is_some() {
            self.log.pacing.rounds.set(self.log.pacing.rounds.get() - 1);
            self.log.env.work.notify();
        }
    }
}

/// A round that holds hosts longer than this is limited by something other than disk throughput.
const MAX_HOLD: Duration = Duration::from_millis(500);
