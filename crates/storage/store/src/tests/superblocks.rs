//! Superblock updates after a process was killed with writes in the disks' caches.

use std::rc::Rc;

use gemel_array::Array;
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::{Disk, DiskErrorKind, Operation};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::fault::{Effect, Fault};

use super::pool::{Pool, options_with_tree};

/// The cache may hold the newest copy. A power failure during the next update would then destroy both copies.
#[test]
pub(super) fn a_disk_is_flushed_before_its_older_superblock_is_overwritten() {
    let pool = Pool::new(3, 16, 200, options_with_tree());
    pool.world.crash();
    let world = pool.executor.world("next");
    let (mut disks, offset) = (Vec::new(), pool.media[0].size_bytes() - BLOCK_SIZE as u64);
    for medium in &pool.media {
        medium.lose_user();
        let disk: Rc<dyn Disk> = SimulatedDisk::open(medium, world.clone());
        pool.block_on(disk.write(offset, vec![AlignedBuf::copy_of(&[7; BLOCK_SIZE]).freeze()])).unwrap();
        medium.inject(Fault::always(Operation::Write, Effect::Fail(DiskErrorKind::Io(5))));
        disks.push(disk);
    }
    let opening = Array::open(disks, world, BufferPool::new(1 << 20), Rc::new(|_| {}));
    let (array, _) = pool.block_on(opening).unwrap();
    assert!(pool.block_on(array.commit(array.root())).is_err());
    let survivors = pool.media.iter().filter(|medium| {
        medium.crash_keeping(0);
        medium.peek(offset..medium.size_bytes()) == [7; BLOCK_SIZE]
    });
    assert!(survivors.count() > 0, "the cache was not flushed before the first write");
}
