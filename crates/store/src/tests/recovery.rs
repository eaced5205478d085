//! Recovery of a log whose last batch is incomplete.

use std::time::Duration;

use bytes::Bytes;

use super::space::Pool;
use crate::StoreOptions;
use gemel_base::buffer::AlignedBuf;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_disk::Disk;
use gemel_store_api::BlockStore;
use gemel_testkit::disk::SimulatedDisk;

const VOLUME: VolumeId = VolumeId(1);

/// The header of a discarded batch stays on the disk until the log overwrites it. It has the next number and the right
/// predecessor, so only its incarnation tells it from a new batch.
#[test]
pub(super) fn a_discarded_batch_stays_discarded_when_its_data_is_readable_again() {
    let mut pool = Pool::new(1, 64, 40, StoreOptions::default());
    let read = |pool: &Pool| -> Bytes {
        pool.block_on(pool.store.read(VOLUME, BlockAddress(0), 1)).unwrap().remove(0)
    };
    pool.write(VOLUME, 0..1).unwrap();
    let old = read(&pool);
    pool.wait(Duration::from_secs(1));
    pool.write(VOLUME, 0..1).unwrap();
    let new = read(&pool);
    assert_ne!(old, new);

    // The power fails before a later batch proves this one, and its data is damaged.
    let medium = pool.media[0].clone();
    let page = |offset: u64| offset..offset + BLOCK_SIZE as u64;
    let offset =
        (0..medium.size_bytes()).step_by(BLOCK_SIZE).find(|offset| medium.peek(page(*offset)) == new);
    let offset = offset.unwrap();
    medium.rot(page(offset));
    pool.restart();
    assert!(read(&pool) == old, "the batch is discarded");

    pool.world.crash();
    medium.crash();
    let disk = SimulatedDisk::open(&medium, pool.executor.world("repair"));
    let mut repaired = AlignedBuf::zeroed(BLOCK_SIZE);
    repaired.copy_from_slice(&new);
    pool.block_on(disk.write(offset, vec![repaired.freeze()])).unwrap();
    pool.block_on(disk.flush()).unwrap();
    pool.restart();
    assert!(read(&pool) == old, "a block changed without a write (I15)");
}
