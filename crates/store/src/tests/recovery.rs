//! Recovery of a log that is incomplete or damaged.

use std::time::Duration;

use bytes::Bytes;

use super::space::Pool;
use crate::{PoolError, RecoveryError, StoreOptions};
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

/// A header names only the next segment, so destroying several segments in a row leaves nothing that names the rest.
#[test]
fn a_log_with_whole_segments_destroyed_is_refused() {
    for destroyed in 1..=6 {
        let mut pool = Pool::new(3, 16, 400, StoreOptions::default());
        pool.write(VOLUME, 0..300).unwrap();
        assert_eq!(pool.store.statistics().checkpoints.get(), 0, "replay must need these segments");
        let geometry = pool.store.array().geometry();
        for segment in &pool.full_segments()[1..=destroyed] {
            let start = geometry.offset(*segment, 0);
            let end = start + u64::from(geometry.rows) * BLOCK_SIZE as u64;
            pool.media.iter().for_each(|medium| medium.rot(start..end));
        }
        let opened = pool.reopen();
        assert!(
            matches!(opened, Err(PoolError::Recovery(RecoveryError::AcknowledgedBatchLost { .. }))),
            "{destroyed} segments: {opened:?}"
        );
    }
}
