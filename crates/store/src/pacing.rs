//! Hosts that write faster than the cleaner makes room are held to its pace, a little before they would have taken all.
//!
//! What is cleaned comes free by a checkpoint, which costs the same for one segment as for a thousand: all of a map in memory, or
//! a table and the list of all segments. Were hosts to take what there is, ever fewer would be cleaned between two, and in the end
//! more would be written for checkpoints than for anything else. So some segments are kept in hand ([`segments_in_hand`]); while
//! there are fewer, hosts get a part of what each round of cleaning gains.
//!
//! Guarantees: nobody is held but while a round or its checkpoint is under way, and by none of these for longer than [`LONGEST_HOLD`].

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};

use super::shared::Shared;
use gemel_array::mutant::{self, Mutant};

/// What hosts may write.
#[derive(Default)]
pub(super) struct Pacing {
    is_on: Cell<bool>,
    /// Blocks, headers and padding included. The batch that takes the last of them may take more.
    credit: Cell<i64>,
}

impl Pacing {
    /// Whether the next batch of the foreground has to wait.
    pub(super) fn holds(&self) -> bool {
        self.is_on.get() && self.credit.get() <= 0 && !mutant::is(Mutant::HostsNotPaced)
    }

    /// A batch of the foreground takes so many blocks.
    pub(super) fn spend(&self, blocks: u64) {
        if self.is_on.get() {
            self.credit.set(self.credit.get() - blocks as i64);
        }
    }
}

/// Of so many segments, how many are to be free or cleaned beyond those at which hosts have to stop.
pub(super) fn segments_in_hand(segments: usize) -> usize {
    1 + segments / 128
}

/// Does a task of the cleaner that gains so many blocks, while hosts write less than that.
pub(super) async fn paced<T>(shared: &Shared, gain: u64, round: impl Future<Output = T>) -> T {
    let (pacing, geometry) = (&shared.pacing, shared.array.geometry());
    let most = geometry.data_blocks(geometry.all_slots()) as i64;
    pacing.credit.set((pacing.credit.get() + (gain * 3).div_ceil(4) as i64).clamp(-most, most));
    pacing.is_on.set(true);
    let round = pin!(round);
    let first = select(round, shared.runtime.sleep(LONGEST_HOLD)).await;
    pacing.is_on.set(false);
    shared.work.notify();
    match first {
        Either::Left((done, _)) => done,
        Either::Right(((), round)) => round.await,
    }
}

/// A round that takes longer waits for something else than the disks' pace.
const LONGEST_HOLD: Duration = Duration::from_millis(500);
