//! Scrubs of segments with a lost header, a missing disk or a discarded batch.

use std::time::Duration;

use futures::future::join;

use gemel_array::{Location, SegmentIndex, Slot};
use gemel_base::runtime::Runtime;
use gemel_base::units::BlockAddress;
use gemel_disk::Operation;
use gemel_space::CLEANING;
use gemel_store_api::BlockStore;
use gemel_testkit::fault::{Effect, Fault};

use super::damage::{block_of, destroy_row};
use super::healing::fail;
use super::pool::{Pool, VOLUME, block, options_with_tree};
use crate::base::options::StoreOptions;
use crate::services::scrub::ScrubReport;

#[test]
fn a_degraded_scrub_does_not_count_the_missing_disk() {
    for (options, missing) in cases() {
        let (pool, segment) = with_lost_header(options);
        destroy_row(&pool, block_of(&pool, 0).place);
        fail(&pool, missing);
        let report = scrub(&pool, segment);
        assert!(report.found > 0 && report.found <= report.unrecoverable.len() as u64, "{report:?}");
    }
}

/// Each disk has parity in some batches, and one of them in the batch of the lost header.
#[test]
fn parity_is_checked_after_a_lost_header() {
    for (options, rotten) in cases() {
        let (pool, segment) = with_lost_header(options);
        let (lost, array) = (scrub(&pool, segment).unrecoverable, pool.store.array());
        let rows = |first: u64| {
            array.offset(segment, block_of(&pool, first).place.row())
                ..array.offset(segment, block_of(&pool, 79).place.row())
        };
        let (later, medium) = (rows(20), &pool.media[usize::from(rotten)]);
        let before = medium.peek(later.clone());
        medium.rot(rows(10));
        assert!(scrub(&pool, segment).repaired > 0);
        assert!(medium.peek(later) == before, "disk {rotten} is not repaired");
        for missing in &pool.media {
            missing.inject(Fault::always(
                Operation::Read,
                Effect::Fail(gemel_disk::DiskErrorKind::Io(libc::EIO)),
            ));
            (10..20)
                .filter(|block| !lost.contains(&(VOLUME, BlockAddress(*block))))
                .for_each(|block| pool.read(block..block + 1));
            missing.clear_faults();
        }
    }
}

#[test]
fn a_scrub_does_not_write_a_discarded_batch_over_its_replacement() {
    for fast in 0..4 {
        let mut pool = Pool::new(4, 64, 60, StoreOptions::default());
        pool.wait(Duration::from_secs(1));
        pool.write(VOLUME, 0..30).unwrap();
        let torn = block_of(&pool, 8).place;
        destroy_row(&pool, torn);
        pool.restart();
        assert_eq!(pool.used_blocks(), 0, "the batch is discarded");
        // Another head takes its number, which thus counts as durable.
        pool.block_on(pool.store.parts().relocator.advance_head(CLEANING));
        for (_, medium) in pool.media.iter().enumerate().filter(|(disk, _)| *disk != fast) {
            medium.inject(Fault::once(Operation::Write, Effect::Stall(Duration::from_millis(300))));
        }
        let version = pool.next_version();
        let writing =
            pool.store.append(VOLUME, version, (100..130).map(|address| block(address, version)).collect());
        let scrubbing = async {
            pool.world.sleep(Duration::from_millis(5)).await;
            pool.store.scrub_segment(torn.segment()).await.unwrap();
        };
        pool.block_on(join(writing, scrubbing)).0.unwrap();
        assert_eq!(block_of(&pool, 100).place.segment(), torn.segment());
        assert_eq!(scrub(&pool, torn.segment()).found, 0, "disk {fast} was overwritten");
    }
}

#[test]
pub(super) fn the_blocks_beside_a_lost_one_get_parity_again() {
    for options in [StoreOptions::default(), options_with_tree()] {
        let pool = Pool::new(4, 64, 100, options);
        pool.write(VOLUME, 0..300).unwrap();
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        let place = block_of(&pool, 20).place;
        let start = pool.store.array().offset(place.segment(), place.row());
        [1, 2].iter().for_each(|next| pool.media[(place.slot().index() + next) % 4].rot(start..start + 4096));
        // As in a full pool, no segment can be spared.
        pool.store.parts().space.set_move_reserve(100);
        assert!(!scrub(&pool, place.segment()).unrecoverable.is_empty());
        pool.media[place.slot().index()].rot(start..start + 4096);
        pool.read(20..21);
    }
}

/// Both kinds of map, with each disk.
fn cases() -> impl Iterator<Item = (StoreOptions, u8)> {
    (0..4).flat_map(|disk| [(StoreOptions::default(), disk), (options_with_tree(), disk)])
}

/// A segment with batches of ten blocks. The second has lost the row of its header.
fn with_lost_header(options: StoreOptions) -> (Pool, SegmentIndex) {
    let pool = Pool::new(4, 64, 100, options);
    (0..30).for_each(|batch| pool.write(VOLUME, batch * 10..batch * 10 + 10).unwrap());
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    let first = block_of(&pool, 10).place;
    destroy_row(&pool, Location::of_row(first.segment(), Slot(0), first.row() - 1));
    (pool, first.segment())
}

fn scrub(pool: &Pool, segment: SegmentIndex) -> ScrubReport {
    pool.block_on(pool.store.scrub_segment(segment)).unwrap()
}
