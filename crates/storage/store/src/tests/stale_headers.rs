//! Headers that a crash leaves on a disk which then fails, and later rejoins the pool.
//!
//! Meanwhile the pool writes the same segment again, with the same generation, on the other disks. A rebuild skips that
//! segment, so the old header remains.

use std::rc::Rc;
use std::time::Duration;

use gemel_array::superblock::Uuid;
use gemel_array::{SegmentIndex, Slot};
use gemel_base::buffer::AlignedBuf;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_disk::Disk;
use gemel_testkit::disk::SimulatedDisk;

use super::pool::{Pool, options_with_tree};
use super::removal::RemoveDisk;
use crate::base::options::StoreOptions;
use gemel_segments::SegmentState;

const VOLUME: VolumeId = VolumeId(1);
const DISKS: u8 = 4;

#[test]
fn an_unfinished_checkpoint_is_not_mistaken_for_the_next() {
    for slot in 0..DISKS {
        let checkpoint = |pool: &Pool| pool.block_on(pool.store.renew_checkpoint()).unwrap();
        let mut pool =
            after_rejoining((slot, 0, false), |pool| (0..3).for_each(|_| checkpoint(pool)), checkpoint);
        pool.restart();
        pool.read(0..10);
    }
}

#[test]
pub(super) fn the_cleaner_does_not_go_by_a_discarded_batch() {
    // On hard disks, the cleaner reads whole segments.
    let cases = (0..DISKS).flat_map(|slot| (0..10).map(move |padding| (slot, padding)));
    for ((slot, padding), has_hard_disks) in cases.flat_map(|case| [(case, true), (case, false)]) {
        // Batches have the same height with and without the disk, so that the old header leads to the next new one.
        let write = |first: u64| {
            move |pool: &Pool| {
                (first..first + 100).for_each(|block| pool.write(VOLUME, block..block + 1).unwrap());
            }
        };
        let pool = after_rejoining((slot, padding, has_hard_disks), write(1000), write(10));
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        for (index, segment) in pool.store.segments() {
            if segment.state == SegmentState::Sealed && !segment.members.contains(Slot(slot)) {
                pool.block_on(pool.store.parts().relocator.clean(vec![index]));
            }
        }
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        pool.read(0..110);
    }
}

/// A pool in which the writes of `lost` reached only the disk in `slot`, and those of `kept` only the others.
/// `padding` batches come before both, and shift the headers to other rows and disks.
fn after_rejoining(
    (slot, padding, has_hard_disks): (u8, u8, bool),
    lost: impl Fn(&Pool),
    kept: impl Fn(&Pool),
) -> Pool {
    let mut pool = Pool::new(DISKS.into(), 16, 200, StoreOptions { has_hard_disks, ..options_with_tree() });
    pool.write(VOLUME, 0..10).unwrap();
    (0..padding).for_each(|_| pool.write(VOLUME, 0..1).unwrap());
    pool.restart();
    let before: Vec<_> = pool.media.iter().map(|medium| medium.copy()).collect();
    pool.restart();
    lost(&pool);
    let medium = pool.media[usize::from(slot)].clone();
    let start = pool.store.array().geometry().offset(SegmentIndex(0), 0);
    let stale = medium.peek(start..medium.size_bytes());
    pool.world.crash();
    pool.media.iter().zip(&before).for_each(|(medium, copy)| medium.put_back(copy));
    pool.restart();

    pool.block_on(pool.store.array().remove_disk(Slot(slot), "it was removed")).unwrap();
    kept(&pool);
    pool.store.array().let_go(Slot(slot));
    let disk: Rc<dyn Disk> = SimulatedDisk::open(&medium, pool.world.clone());
    for (offset, block) in (start..).step_by(BLOCK_SIZE).zip(stale.chunks(BLOCK_SIZE)) {
        let mut data = AlignedBuf::zeroed(BLOCK_SIZE);
        data.copy_from_slice(block);
        pool.block_on(disk.write(offset, vec![data.freeze()])).unwrap();
    }
    pool.block_on(disk.flush()).unwrap();
    pool.block_on(pool.store.array().replace(Slot(slot), disk, Uuid([8; 16]), false)).unwrap();
    while !pool.store.array().is_whole() {
        pool.wait(Duration::from_millis(10));
    }
    pool
}
