//! The hosts' write budget while they are limited to the cleaner's rate. The store's log says when, and why.

use std::cell::Cell;
use std::time::Duration;

use gemel_array::mutant::{self, Mutant};
use gemel_base::runtime::Instant;

#[derive(Default)]
pub struct Pacing {
    /// The paced rounds in progress.
    rounds: Cell<usize>,
    /// In blocks, including headers and padding. The last batch may overdraw it.
    credit: Cell<i64>,
    /// When hosts last had credit, or a round began.
    renewed: Cell<Instant>,
}

impl Pacing {
    /// Whether hosts are limited to the cleaner's rate.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.rounds.get() > 0
    }

    /// The longest that the next foreground batch has to wait; `None` if it may start.
    #[inline]
    pub fn hold(&self, now: Instant) -> Option<Duration> {
        let is_spent = self.is_on() && self.credit.get() <= 0 && !mutant::is(Mutant::HostsNotPaced);
        MAX_HOLD.checked_sub(now.since(self.renewed.get())).filter(|left| is_spent && !left.is_zero())
    }

    /// Charges a foreground batch of `blocks` blocks.
    #[inline]
    pub fn spend(&self, blocks: u64, now: Instant) {
        if self.is_on() && self.credit.get() > 0 {
            self.credit.set(self.credit.get() - blocks as i64);
            self.renewed.set(now);
        }
    }

    /// Begins a round of cleaning that paces hosts.
    pub fn begin_round(&self, now: Instant) {
        self.rounds.update(|rounds| rounds + 1);
        self.renewed.set(now);
    }

    pub fn end_round(&self) {
        self.rounds.update(|rounds| rounds - 1);
    }

    /// Adds credit, up to `max_blocks`. Returns whether hosts may write again.
    pub fn earn(&self, blocks: u64, max_blocks: i64) -> bool {
        let before = self.credit.get();
        self.credit.set((before + blocks as i64).min(max_blocks));
        before <= 0 && self.credit.get() > 0
    }
}

/// A round that holds hosts longer than this is limited by something other than disk throughput.
const MAX_HOLD: Duration = Duration::from_millis(500);
