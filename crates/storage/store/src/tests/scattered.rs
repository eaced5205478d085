//! Large reads of data that overwrites have scattered.

use gemel_base::units::{BLOCK_SIZE, BlockAddress};
use gemel_store_api::BlockStore;

use super::damage::block_of;
use super::pool::{Pool, VOLUME};
use crate::base::options::StoreOptions;

const BLOCKS: u64 = 240;

#[test]
fn runs_that_lie_close_together_share_a_disk_read_and_are_still_repaired() {
    let pool = Pool::new(4, 128, 100, StoreOptions::default());
    pool.write(VOLUME, 0..BLOCKS).unwrap();
    let stale = block_of(&pool, 21).place;
    pool.write(VOLUME, (0..BLOCKS).step_by(3)).unwrap();
    let disk_reads = || {
        let reads = || pool.media.iter().map(|medium| medium.counters().reads).sum::<u64>();
        let before = reads();
        let data = pool.block_on(pool.store.read(VOLUME, BlockAddress(0), BLOCKS)).unwrap().concat();
        for (address, block) in (0..BLOCKS).zip(data.chunks(BLOCK_SIZE)) {
            let sequence: u64 = if address % 3 == 0 { 2 } else { 1 };
            assert_eq!(
                block[..16],
                [address + 1, sequence].map(u64::to_le_bytes).concat(),
                "block {address}"
            );
        }
        reads() - before
    };
    let healthy = disk_reads();
    // A read has 16 of the first write's rows, because a buffer for more would be mostly gaps. Each column may need one more.
    assert!(healthy <= BLOCKS / 16 + 2 * 3, "{healthy} disk reads for 160 runs");

    let rot = |place: gemel_array::Location| {
        let start = pool.store.array().offset(place.segment(), place.row());
        pool.media[place.slot().index()].rot(start..start + BLOCK_SIZE as u64);
    };
    rot(stale);
    assert_eq!(disk_reads(), healthy, "a row between two runs does not count");
    rot(block_of(&pool, 31).place);
    assert!(disk_reads() > healthy);
    assert_eq!(disk_reads(), healthy, "the block was repaired");
}
