//! Defragmentation. Random overwrites scatter a volume's blocks across the log, so a sequential read needs one disk
//! read per block. When hosts have written little for a while, this task makes adjacent blocks contiguous again, in
//! address order.
//!
//! Each pass examines only the data written since the previous one, and moves only blocks whose layout will improve a lot. It
//! does not run while free segments are scarce. If hosts never pause, it gets a turn every few minutes, and moves at most half
//! as much as they have written.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use gemel_array::Location;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_map::Lineage;
use gemel_store_api::StoreError;

use crate::base::env::Env;
use crate::base::options::IdleThreshold;
use crate::base::part;
use crate::base::statistics::Statistics;
use crate::io::log::MAX_BATCH_BLOCKS;
use crate::services::relocation::{self, Destination, LookupTime, Relocator};
use crate::state::contents::Contents;
use crate::state::space::Space;
use crate::state::tiers::Tiers;
use gemel_budget::Share;

part! {
    /// The task that defragments.
    pub(crate) struct Defragmenter {}
    uses { env: Env, contents: RefCell<Contents>, space: Space, tiers: Tiers, relocator: Relocator }
}

impl Defragmenter {
    /// Starts the task.
    pub(crate) fn start(self: &Rc<Self>) {
        let Some(threshold) = self.env.options.defragment else { return };
        let sampler = WriteSampler {
            defragmenter: Rc::downgrade(self),
            threshold,
            written: 0,
            idle_samples: 0,
            busy_samples: 0,
            written_at_turn: 0,
        };
        self.env.runtime.spawn(Box::pin(run(sampler, self.env.runtime.clone())));
    }

    /// Examines the new data of all volumes. Returns whether the pass completed. With a `limit` of blocks to move, it
    /// continues while hosts write.
    async fn pass(
        self: &Rc<Self>,
        sampler: &WriteSampler,
        progress: &mut Progress,
        mut limit: Option<u64>,
    ) -> Result<bool, StoreError> {
        let volumes: BTreeMap<VolumeId, Version> = {
            let contents = self.contents.borrow();
            contents.volumes.iter().map(|(volume, state)| (*volume, state.newest)).collect()
        };
        progress.through.retain(|volume, _| volumes.contains_key(volume));
        progress.stopped_at.retain(|volume, _| volumes.contains_key(volume));
        for (volume, newest) in volumes {
            let since = progress.through.get(&volume).copied().unwrap_or_default();
            let (first, through) =
                progress.stopped_at.get(&volume).copied().unwrap_or((BlockAddress(0), newest));
            let mut next = (since != through).then_some(first);
            while let Some(at) = next {
                let is_over = limit.map_or(sampler.is_over(self), |left| left == 0 || self.env.is_stopped());
                if is_over || !has_room(&self.space) {
                    progress.stopped_at.insert(volume, (at, through));
                    return Ok(false);
                }
                let turn = self.env.budget.turn(SHARE);
                let map_changes =
                    self.contents.borrow().map.tree.changed_since(volume, since, Version::GREATEST, at, 1);
                let changes = map_changes.await?;
                next = changes.next;
                if let Some(changed) = changes.runs.first().filter(|run| run.is_mapped) {
                    let window = BlockAddress(changed.address.0 / WINDOW_BLOCKS * WINDOW_BLOCKS);
                    next = Some(window.offset(WINDOW_BLOCKS));
                    let moved = match self.defragment_window(volume, window).await {
                        Err(StoreError::OutOfSpace) => {
                            progress.stopped_at.insert(volume, (window, through));
                            return Ok(false);
                        }
                        moved => moved?,
                    };
                    limit = limit.map(|left| left.saturating_sub(moved as u64));
                }
                turn.rest(|| SHARE).await;
            }
            progress.through.insert(volume, through);
            progress.stopped_at.remove(&volume);
        }
        Ok(true)
    }

    /// Makes the blocks of a window contiguous if they are scattered. Returns how many it has moved.
    async fn defragment_window(
        self: &Rc<Self>,
        volume: VolumeId,
        from: BlockAddress,
    ) -> Result<usize, StoreError> {
        let found_at = LookupTime::now(&self.relocator);
        let mut entries =
            relocation::find(&self.contents, Lineage::newest(volume), from, WINDOW_BLOCKS).await?;
        if self.tiers.is_in_place(&entries) {
            return Ok(0);
        }
        // The log keeps compressed blocks apart from the others.
        entries.sort_by_key(|block| block.place.is_packed());
        let is_next = |place: Location, next: Location| {
            (place.segment(), place.slot(), place.sectors().end)
                == (next.segment(), next.slot(), next.sectors().start)
        };
        let breaks = entries.windows(2).filter(|pair| !is_next(pair[0].place, pair[1].place)).count();
        let (rows, columns) = (
            self.env.array.geometry().rows,
            self.env.array.parity().data_columns(self.space.members_for_writing()),
        );
        let at_best = runs_when_moved(entries.len(), rows as usize, columns);
        if breaks * SHORT_RUN_BLOCKS < entries.len() || breaks < MIN_IMPROVEMENT * at_best {
            return Ok(0);
        }
        self.relocator.relocate(&entries, found_at, Destination::Contiguous).await
    }
}

async fn run(mut sampler: WriteSampler, runtime: RuntimeHandle) {
    let mut progress = Progress::default();
    loop {
        // Hold no reference to the store while sleeping, or its disks would stay open after it is closed.
        runtime.sleep(sampler.threshold.look).await;
        let Some(defragmenter) =
            sampler.defragmenter.upgrade().filter(|defragmenter| !defragmenter.env.is_stopped())
        else {
            return;
        };
        let is_idle = sampler.sample(&defragmenter.env.statistics);
        let is_due = (is_idle || sampler.is_overdue())
            && progress.needs_pass(&defragmenter.contents.borrow(), sampler.written);
        // Once the log has wrapped around, the cleaner frees only as much as is requested.
        let target = if is_due { defragmenter.space.segments_filled_by(WINDOW_BLOCKS) } else { 0 };
        defragmenter.space.set_defragment_target(target);
        if is_due && !has_room(&defragmenter.space) {
            defragmenter.env.progress.notify();
        } else if is_due {
            let limit = (!is_idle).then_some(sampler.begin_turn());
            // After a read error, do not retry until new data has been written.
            if defragmenter.pass(&sampler, &mut progress, limit).await != Ok(false) {
                progress.written = Some(sampler.written);
            }
        }
    }
}

/// The progress of defragmentation.
#[derive(Default)]
struct Progress {
    /// The count of written blocks at the last complete pass.
    written: Option<u64>,
    /// Per volume: the version through which it has been examined.
    through: BTreeMap<VolumeId, Version>,
    /// Where a pass was interrupted: the blocks before this address are done through this version.
    stopped_at: BTreeMap<VolumeId, (BlockAddress, Version)>,
}

impl Progress {
    /// Whether enough has been written to justify another pass, which reads the whole map.
    fn needs_pass(&self, contents: &Contents, written: u64) -> bool {
        let little = contents.used_blocks() / NEW_DATA_DIVISOR;
        self.written.is_none_or(|then| written - then > little)
    }
}

/// Samples the hosts' write rate.
struct WriteSampler {
    defragmenter: Weak<Defragmenter>,
    threshold: IdleThreshold,
    written: u64,
    idle_samples: u32,
    /// The samples since the last turn, and the count of written blocks at that time.
    busy_samples: u32,
    written_at_turn: u64,
}

impl WriteSampler {
    /// Takes a sample, and returns whether hosts are idle.
    fn sample(&mut self, statistics: &Statistics) -> bool {
        let written = statistics.written_blocks.get();
        let is_little = written - std::mem::replace(&mut self.written, written) <= self.threshold.most_blocks;
        self.idle_samples = if is_little { self.idle_samples.saturating_add(1) } else { 0 };
        self.busy_samples = self.busy_samples.saturating_add(1);
        self.idle_samples >= self.threshold.looks
    }

    /// Whether hosts have left no pause for too long.
    fn is_overdue(&self) -> bool {
        self.busy_samples >= self.threshold.looks.saturating_mul(OVERDUE_FACTOR)
    }

    /// Returns the number of blocks that may be moved if hosts are busy.
    fn begin_turn(&mut self) -> u64 {
        self.busy_samples = 0;
        (self.written - std::mem::replace(&mut self.written_at_turn, self.written)) / 2
    }

    fn is_over(&self, defragmenter: &Defragmenter) -> bool {
        let written = defragmenter.env.statistics.written_blocks.get() - self.written;
        written > self.threshold.most_blocks * u64::from(self.threshold.looks)
            || defragmenter.env.is_stopped()
    }
}

/// Whether enough segments are free for host writes, even after moving a window.
fn has_room(space: &Space) -> bool {
    space.watermarks().can_spare(space.segments_filled_by(WINDOW_BLOCKS))
}

/// The number of contiguous runs that `blocks` blocks form after a move: each batch puts one run on each data disk.
fn runs_when_moved(blocks: usize, rows: usize, columns: usize) -> usize {
    let batch = MAX_BATCH_BLOCKS.min(rows * columns).max(1);
    blocks / batch * columns + (blocks % batch).min(columns)
}

/// Hosts that do not write may still be busy reading.
const SHARE: Share = Share::Spare(0.5);
/// Without a pause in host writes, a turn is due after this many times the idle period.
const OVERDUE_FACTOR: u32 = 30;
/// Blocks that are examined and moved together: 4 MiB.
const WINDOW_BLOCKS: u64 = 1024;
/// Blocks are scattered if their average run is shorter than this.
const SHORT_RUN_BLOCKS: usize = 16;
/// Blocks are moved only if that reduces the number of runs by this factor.
const MIN_IMPROVEMENT: usize = 4;
/// Another pass requires more new blocks than the pool's used blocks divided by this.
const NEW_DATA_DIVISOR: u64 = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_has_a_run_on_each_disk() {
        assert_eq!(runs_when_moved(1024, 4096, 17), 4 * 17);
        assert_eq!(runs_when_moved(1024, 32, 3), 10 * 3 + 3, "as many as a segment has");
        assert_eq!([0, 2, 300].map(|blocks| runs_when_moved(blocks, 4096, 4)), [0, 2, 8]);
    }
}
