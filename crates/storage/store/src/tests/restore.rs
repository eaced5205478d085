//! Lost blocks of snapshots, restored from a copy.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{join, join_all};

use gemel_array::SegmentIndex;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version};
use gemel_store_api::{BlockWrite, Restore, SnapshotStore, StoreError};

use super::healing::{ROWS, fail, first_row, full_segments};
use super::pool::{Pool, VOLUME, options_with_tree};
use crate::base::options::StoreOptions;

/// A pool with a snapshot of 200 blocks that have all been overwritten since. Two disks have lost part of the
/// snapshot's data. Also returns that data.
fn with_lost_history(options: StoreOptions) -> (Pool, Version, Vec<Bytes>) {
    let pool = Pool::new(4, ROWS, 200, options);
    pool.write(VOLUME, 0..200).unwrap();
    let at = pool.append(VOLUME, vec![BlockWrite::Snapshot { record: "snapshot".into() }]).unwrap();
    let shown = pool.block_on(pool.store.read_at(VOLUME, at, BlockAddress(0), 200)).unwrap().concat();
    fail(&pool, 0);
    // Except for the batch headers.
    for segment in full_segments(&pool) {
        let start = first_row(segment).start;
        pool.media[1].rot(start + 4 * BLOCK_SIZE as u64..start + ROWS * BLOCK_SIZE as u64);
    }
    pool.write(VOLUME, 0..200).unwrap();
    (pool, at, shown.chunks(BLOCK_SIZE).map(Bytes::copy_from_slice).collect())
}

/// The blocks that a snapshot no longer returns correctly.
fn lost_at(pool: &Pool, at: Version, was: &[Bytes]) -> Vec<usize> {
    let is_lost = |address: &usize| {
        let block = BlockAddress(*address as u64);
        match pool.block_on(pool.store.read_at(VOLUME, at, block, 1)) {
            Ok(read) => {
                assert_eq!(read.concat(), was[*address], "block {address}");
                false
            }
            Err(error) => {
                assert_eq!(error, StoreError::Medium { volume: VOLUME, address: block });
                true
            }
        }
    };
    (0..was.len()).filter(is_lost).collect()
}

#[test]
fn lost_snapshot_data_is_restored() {
    for options in [StoreOptions::default(), options_with_tree()] {
        let (mut pool, at, was) = with_lost_history(options);
        let lost = lost_at(&pool, at, &was);
        assert!(lost.len() > 10, "{}", lost.len());
        let used = pool.used_blocks();
        let restore = |pool: &Pool, address: usize, data: &Bytes| {
            pool.block_on(pool.store.restore(VOLUME, at, BlockAddress(address as u64), data.clone()))
        };
        for address in lost {
            let other = &was[(address + 1) % was.len()];
            assert_eq!(restore(&pool, address, other), Ok(false), "it is not what was there");
            assert_eq!(restore(&pool, address, &was[address]), Ok(true));
        }
        assert_eq!(pool.used_blocks(), used);
        for _ in 0..3 {
            assert_eq!(lost_at(&pool, at, &was), [0; 0]);
            pool.read(0..200);
            for segment in (0..200).map(SegmentIndex) {
                let report = pool.block_on(pool.store.scrub_segment(segment)).unwrap();
                assert_eq!(report.unrecoverable, [], "{segment:?}");
            }
            pool.restart();
            pool.block_on(pool.store.renew_checkpoint()).unwrap();
        }
        // The map counts a replayed record twice if a table has it too, until they are merged.
        pool.block_on(pool.store.merge_map()).unwrap();
        assert_eq!(pool.used_blocks(), used);
        pool.append(VOLUME, vec![BlockWrite::SnapshotDropped { snapshot: at }]).unwrap();
        let gone = StoreError::NoSuchSnapshot { volume: VOLUME, snapshot: at };
        assert_eq!(restore(&pool, 0, &was[0]), Err(gone));
    }
}

/// The cleaner reads the segment before or during the restore, and marks unreadable blocks as lost.
#[test]
pub(crate) fn a_block_restored_during_cleaning_survives() {
    for delay in 0..30 {
        let options = if delay % 3 == 0 { options_with_tree() } else { StoreOptions::default() };
        let (pool, at, was) = with_lost_history(options);
        let lost = lost_at(&pool, at, &was);
        let restoring = async {
            pool.world.sleep(Duration::from_micros(delay * 100)).await;
            let restored = lost.iter().map(|address| {
                pool.store.restore(VOLUME, at, BlockAddress(*address as u64), was[*address].clone())
            });
            join_all(restored).await
        };
        let cleaning = pool.store.parts().relocator.clean(full_segments(&pool));
        let (_, restored) = pool.block_on(join(cleaning, restoring));
        assert!(restored.iter().all(|outcome| *outcome == Ok(true)), "{restored:?}");
        assert_eq!(lost_at(&pool, at, &was), [0; 0], "delay {delay}");
    }
}
