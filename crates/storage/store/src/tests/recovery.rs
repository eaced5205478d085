//! Recovery of a log that is incomplete or damaged.

use std::time::Duration;

use bytes::Bytes;

use gemel_array::SegmentIndex;
use gemel_base::buffer::AlignedBuf;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_disk::Disk;
use gemel_store_api::{BlockStore, BlockWrite};
use gemel_testkit::disk::SimulatedDisk;

use super::pool::Pool;
use crate::base::options::StoreOptions;
use crate::pool::PoolError;
use crate::services::recovery::RecoveryError;
use gemel_segments::SegmentState;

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
        let segments = pool.full_segments();
        assert_refused_without(&mut pool, &segments[1..=destroyed]);
    }
}

/// Segments are freed in no particular order.
#[test]
fn an_aged_log_with_whole_segments_destroyed_is_refused() {
    const PARTS: u64 = 500;
    for destroyed in 1..=4 {
        let mut pool = Pool::new(3, 16, 2000, StoreOptions::default());
        pool.write(VOLUME, 0..PARTS * 64).unwrap();
        for part in (0..PARTS).map(|turn| turn * 137 % PARTS) {
            let hole = BlockWrite::Hole { address: BlockAddress(part * 64), count: 64 };
            pool.append(VOLUME, vec![hole]).unwrap();
            pool.block_on(pool.store.renew_checkpoint()).unwrap();
        }
        pool.write(VOLUME, 0..destroyed as u64 * 500).unwrap();
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        let checkpoints = pool.store.statistics().checkpoints.get();
        let last_batch = pool.store.segments().iter().map(|(_, segment)| segment.last_batch).max().unwrap();
        // Each write records that those before it were acknowledged.
        (0..20).for_each(|turn| pool.write(VOLUME, turn * 10..turn * 10 + 10).unwrap());
        assert_eq!(pool.store.statistics().checkpoints.get(), checkpoints, "replay must need these segments");
        let mut newer = pool.store.segments();
        newer.retain(|(_, segment)| segment.state == SegmentState::Sealed && segment.last_batch > last_batch);
        newer.sort_by_key(|(_, segment)| segment.last_batch);
        let newer: Vec<_> = newer.into_iter().map(|(index, _)| index).collect();
        assert_refused_without(&mut pool, &newer[1..=destroyed]);
    }
}

/// Destroys the segments on all disks, and reopens the pool.
fn assert_refused_without(pool: &mut Pool, segments: &[SegmentIndex]) {
    let geometry = pool.store.array().geometry();
    for segment in segments {
        let start = geometry.offset(*segment, 0);
        let end = start + u64::from(geometry.rows) * BLOCK_SIZE as u64;
        pool.media.iter().for_each(|medium| medium.rot(start..end));
    }
    let opened = pool.reopen();
    assert!(
        matches!(opened, Err(PoolError::Recovery(RecoveryError::AcknowledgedBatchLost { .. }))),
        "{segments:?}: {opened:?}"
    );
}
