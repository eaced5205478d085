//! Backpressure: throttles hosts that write faster than the cleaner frees space, shortly before they would exhaust it.
//!
//! Cleaned segments are freed by a checkpoint, which costs the same for one segment as for a thousand: it writes the
//! whole in-memory map, or an SSTable and the segment table. If hosts took every free segment, fewer and fewer would be
//! cleaned between checkpoints, until checkpoints dominated all writes. Some segments are therefore kept in reserve
//! ([`reserve_segments`]). While the reserve is short, hosts may write only part of what each round of cleaning gains.
//!
//! Guarantees: hosts are throttled only during a cleaning round or its checkpoint, and by each for at most
//! [`MAX_HOLD`].

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};

use super::shared::Shared;
use gemel_array::mutant::{self, Mutant};

/// The hosts' write budget.
#[derive(Default)]
pub(super) struct Pacing {
    is_on: Cell<bool>,
    /// In blocks, including headers and padding. The last batch may overdraw it.
    credit: Cell<i64>,
}

impl Pacing {
    /// Whether the next foreground batch has to wait.
    pub(super) fn holds(&self) -> bool {
        self.is_on.get() && self.credit.get() <= 0 && !mutant::is(Mutant::HostsNotPaced)
    }

    /// Charges a foreground batch of `blocks` blocks.
    pub(super) fn spend(&self, blocks: u64) {
        if self.is_on.get() {
            self.credit.set(self.credit.get() - blocks as i64);
        }
    }
}

/// For a pool of `segments` segments, how many should be free or cleaned beyond the level at which hosts must stop.
pub(super) fn reserve_segments(segments: usize) -> usize {
    1 + segments / 128
}

/// Runs a cleaner task that reclaims `gain` blocks, and limits hosts to writing less than that in the meantime.
pub(super) async fn paced<T>(shared: &Shared, gain: u64, round: impl Future<Output = T>) -> T {
    let (pacing, geometry) = (&shared.pacing, shared.array.geometry());
    let most = geometry.data_blocks(geometry.all_slots()) as i64;
    pacing.credit.set((pacing.credit.get() + (gain * 3).div_ceil(4) as i64).clamp(-most, most));
    pacing.is_on.set(true);
    let round = pin!(round);
    let first = select(round, shared.runtime.sleep(MAX_HOLD)).await;
    pacing.is_on.set(false);
    shared.work.notify();
    match first {
        Either::Left((done, _)) => done,
        Either::Right(((), round)) => round.await,
    }
}

/// A round that takes longer than this is limited by something other than disk throughput.
const MAX_HOLD: Duration = Duration::from_millis(500);
