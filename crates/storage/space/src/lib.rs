//! The owner of all space accounting: capacity, reserves, admission, headroom and the peer's limit.
//!
//! Space is counted in two units. *Blocks* decide whether a write is admitted (`admission`): against the pool's
//! `capacity`, the volumes' `quotas` and the `peer`'s pool, with deleted volumes counting as free (`reclaim`).
//! *Segments* decide when an admitted write can proceed: each kind of writer leaves `reserves` for the others, and
//! `watermarks` tell the cleaner and the checkpointer when to free more.
//!
//! Invariants:
//! - Overwrites and unmaps are never refused. Only blocks that need new space are.
//! - While admitted writes wait for a segment, cleaning can always free one (`capacity` has the proof).
//!
//! This concerns the capacity tier. It can hold all data by itself, so a fast tier adds no capacity, and writes never
//! depend on it. The crate does no I/O, and sees the pool only through [`PoolState`].

mod admission;

mod capacity;
mod compression;

mod peer;
mod pool_state;
mod quotas;
mod reclaim;
mod reserves;
#[cfg(test)]
mod tests;
mod watermarks;

use std::cell::Cell;

use gemel_base::signal::Signal;
use gemel_base::units::BLOCK_SIZE;

pub use capacity::PoolShape;
pub use peer::PeerSpace;
pub use pool_state::{PoolState, TableSegments};
pub use quotas::Quotas;
pub use reclaim::Reclaim;
pub use reserves::{HeadReserves, Step};
pub use watermarks::Watermarks;

/// The log's heads: open segments that are filled concurrently.
pub const HEADS: usize = 2;
/// The head that foreground writes go to.
pub const FOREGROUND: usize = 0;
/// The head that the cleaner's moves go to.
pub const CLEANING: usize = 1;

/// The space accounting of one pool.
///
/// Its methods read the map and the segment table, so the caller must not have borrowed either mutably.
pub struct Space<P> {
    /// The pool that it accounts for.
    pub pool: P,
    /// Blocks reserved for appends that have not settled.
    pending_blocks: Cell<u64>,
    /// The volumes' rules.
    pub quotas: Quotas,
    /// The other node's pool.
    pub peer: PeerSpace,
    /// What the peer's reports do not show yet of resyncs and other copies.
    copies: compression::UnreportedCopies,
    /// The deleted volumes.
    pub reclaim: Reclaim,
    /// A disk has failed, and new segments are striped across the remaining disks only.
    is_narrow: Cell<bool>,
    /// The disks that the pool is about to shrink to.
    shrinks_to: Cell<Option<gemel_array::MemberSet>>,
    /// The segments budgeted for the newest checkpoint. The next checkpoint frees that many.
    last_checkpoint: Cell<usize>,
    /// The checkpoint in progress keeps part of it.
    keeps_base: Cell<bool>,
    /// Until the next checkpoint, the cleaner may take the spare segments of its reserve.
    lends_spare: Cell<bool>,
    /// Additional segments that hosts must leave free for moves in flight that free none.
    move_reserve: Cell<usize>,
    /// The blocks of one segment of the fast tier, if there is one.
    demotion_blocks: Cell<Option<usize>>,
    /// Segments that the cleaner should free for defragmentation, beyond those that writes need.
    defragment_target: Cell<usize>,
    /// Notified when a reserve shrinks, so that the log may take more segments.
    work: Signal,
}

impl<P: PoolState> Space<P> {
    /// The accounting of a pool whose newest checkpoint takes `checkpoint_segments`. `work` wakes the log's writer.
    pub fn new(pool: P, checkpoint_segments: usize, work: Signal) -> Self {
        Self {
            pool,
            pending_blocks: Cell::new(0),
            quotas: Quotas::default(),
            peer: PeerSpace::default(),
            copies: Default::default(),
            reclaim: Reclaim::default(),
            is_narrow: Cell::new(false),
            shrinks_to: Cell::new(None),
            last_checkpoint: Cell::new(checkpoint_segments + 1),
            keeps_base: Cell::new(false),
            lends_spare: Cell::new(false),
            move_reserve: Cell::new(0),
            demotion_blocks: Cell::new(None),
            defragment_target: Cell::new(0),
            work,
        }
    }

    /// The current dimensions of the capacity tier, from which its capacity follows.
    pub fn shape(&self) -> PoolShape {
        self.pool.shape()
    }
}

/// The size of `blocks`.
pub fn bytes(blocks: u64) -> u64 {
    blocks * BLOCK_SIZE as u64
}
