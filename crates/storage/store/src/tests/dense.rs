//! Shared rows and staged batches.

use std::cell::Cell;
use std::time::Duration;

use futures::future::join;

use gemel_array::geometry::StripeLayout;
use gemel_array::superblock::Uuid;
use gemel_array::{SegmentIndex, Slot};
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress};
use gemel_disk::Operation;
use gemel_format::batch::{BatchHeader, BatchKind, Content, Entry};
use gemel_format::shape::Shape;
use gemel_format::{mac, narrow};
use gemel_store_api::BlockStore;
use gemel_test_support::mutant_search::Found;
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::fault::{Effect, Fault, Frequency};
use gemel_testkit::medium::SimulatedMedium;

use super::hostile::{change, invisible_difference, overwrite};
use super::pool::{OTHER, Pool, VOLUME, block, options_with_tree};
use super::removal::RemoveDisk;
use crate::base::options::{StoreOptions, Stripes};
use crate::io::image::SegmentImage;
use crate::services::scrub::ScrubReport;

#[test]
fn lone_writes_share_the_rows_of_a_wide_pool() {
    let rows_for_80_writes = |stripes| {
        let mut pool = Pool::earlier(stripes, (24, 128, 30), StoreOptions::default());
        write_alone(&pool, 0..80);
        let rows = pool.store.parts().log.position().heads[0].free_row();
        pool.restart();
        pool.read(0..80);
        rows
    };
    assert_eq!([Stripes::Shared, Stripes::Narrow].map(rows_for_80_writes), [12, 82]);
}

#[test]
fn replay_continues_in_the_row_of_a_checkpoint() {
    for before in 1..8 {
        let mut pool = Pool::new(12, 16, 40, StoreOptions::default());
        write_alone(&pool, 0..before);
        pool.block_on(pool.store.renew_checkpoint()).unwrap();
        write_alone(&pool, before..10);
        pool.restart();
        pool.read(0..10);
    }
}

#[test]
fn any_disk_of_shared_rows_is_rebuilt() {
    for slot in 0..9 {
        let mut pool = Pool::new(9, 16, 40, StoreOptions::default());
        write_alone(&pool, 0..100);
        pool.block_on(pool.store.array().remove_disk(Slot(slot), "test")).unwrap();
        pool.read(0..100);
        let new = SimulatedMedium::new("new", pool.media[0].size_bytes(), 99);
        let disk = SimulatedDisk::open(&new, pool.world.clone());
        pool.block_on(pool.store.array().replace(Slot(slot), disk, Uuid([9; 16]), false)).unwrap();
        pool.media[usize::from(slot)] = new;
        pool.wait(Duration::from_secs(10));
        assert!(pool.store.array().is_whole());
        assert_eq!(scrub(&pool).found, 0);
        pool.block_on(pool.store.array().remove_disk(Slot((slot + 1) % 9), "test")).unwrap();
        pool.read(0..100);
    }
}

#[test]
pub(super) fn the_cleaner_moves_the_blocks_behind_a_lost_header_in_a_row() {
    let mut pool = Pool::new(12, 8, 120, options_with_tree());
    write_alone(&pool, 0..60);
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    let segment = pool.full_segments()[0];
    let lost = headers(&pool, segment).into_iter().find(|header| Shape::of(header).is_beside).unwrap();
    destroy(&pool, &lost, [lost.layout().data_slot(0), lost.layout().parity_slot().unwrap()]);
    assert!(pool.block_on(pool.store.parts().relocator.clean(vec![segment])));
    pool.block_on(pool.store.renew_checkpoint()).unwrap();
    pool.restart();
    pool.read(0..60);
}

#[test]
pub(super) fn a_torn_stripe_in_a_shared_row_is_no_damage_after_recovery() {
    let mut pool = Pool::new(12, 16, 40, StoreOptions::default());
    write_alone(&pool, 0..2);
    let segment = pool.store.parts().log.position().heads[0].current.unwrap().segment;
    let torn = headers(&pool, segment).pop().unwrap();
    assert!(Shape::of(&torn).is_beside);
    destroy(&pool, &torn, [torn.layout().data_slot(1), torn.layout().parity_slot().unwrap()]);
    pool.restart();
    let read = pool.block_on(pool.store.read(VOLUME, BlockAddress(1), 1)).unwrap();
    assert_eq!(read.concat(), [0; BLOCK_SIZE]);
    write_alone(&pool, 1..9);
    assert!(scrub(&pool).found == 0 && is_whole(&pool));
    pool.read(0..9);
}

/// The old blocks beside a narrow stripe are a host's. Here they even have the log key, and continue the chain.
#[test]
fn an_old_block_beside_a_stripe_is_not_taken_for_the_next_header() {
    for is_reconstructed in [false, true] {
        let mut pool = Pool::new(12, 16, 40, StoreOptions::default());
        let (last, members) = loop {
            write_alone(&pool, 0..2);
            // After the seal, nothing follows that would take the place.
            pool.wait(Duration::from_secs(1));
            let head = pool.store.parts().log.position().heads[0];
            let last = headers(&pool, head.current.unwrap().segment).pop().unwrap();
            let full = StripeLayout::new(pool.store.array().live(), 0);
            if let Some(stripe) = narrow::stripe_beside(full, last.first_row, narrow::taken_after(&last), 1) {
                break (last, stripe.members());
            }
        };
        let (array, position, taken) =
            (pool.store.array(), pool.store.parts().log.position(), narrow::taken_after(&last));
        let shape = Shape { is_shared: true, is_beside: true, taken, ..Shape::default() };
        let drop = Entry { volume: VOLUME, content: Content::VolumeDropped, ..mac::blank_entry() };
        let (number, previous) = (last.number + 1, position.last_checksum);
        // The seal has the MAC of an empty payload.
        let entries = vec![Entry { address: shape.entry().address, ..last.entries[0].clone() }, drop];
        let forged = BatchHeader { number, previous, members, entries, ..last };
        let offset = array.offset(forged.place.segment, forged.first_row);
        members.iter().for_each(|slot| overwrite(&pool, slot, offset, &forged.encode().0));
        if is_reconstructed {
            pool.media.remove(forged.layout().data_slot(0).index());
        }
        pool.restart();
        pool.read(0..2);
    }
}

/// A disk drops part of the payload that was written ahead of its header, and has a host's block with the same checksum.
#[test]
fn an_old_block_in_a_staged_batch_is_repaired_by_recovery() {
    let mut pool = Pool::unkeyed((4, 128, 40), StoreOptions::default());
    pool.write(VOLUME, 0..400).unwrap();
    let before = pool.block_on(pool.store.read(VOLUME, BlockAddress(0), 400)).unwrap().concat();
    let segment = pool.store.parts().log.position().heads[1].current.unwrap().segment;
    let version = pool.next_version();
    let host = pool.store.append(OTHER, version, vec![block(0, version)]);
    assert!(pool.block_on(join(host, pool.store.parts().relocator.clean(vec![pool.full_segments()[0]]))).1);
    let staged =
        headers(&pool, segment).into_iter().find(|header| Shape::of(header).rotation.is_some()).unwrap();
    change(&pool, staged.block_place(staged.header_blocks() + 3), &invisible_difference(1));
    pool.restart();
    assert!(pool.block_on(pool.store.read(VOLUME, BlockAddress(0), 400)).unwrap().concat() == before);
}

#[test]
fn these_attacks_succeed_without_the_macs() {
    use gemel_array::mutant::{Mutant, with};
    assert!(
        with(Mutant::HeaderMacNotVerified, || Found::by_test(
            an_old_block_beside_a_stripe_is_not_taken_for_the_next_header
        ))
        .is_some()
    );
    assert!(
        with(Mutant::PayloadMacNotVerified, || Found::by_test(
            an_old_block_in_a_staged_batch_is_repaired_by_recovery
        ))
        .is_some()
    );
}

#[test]
pub(super) fn hosts_do_not_wait_for_the_payload_of_moves() {
    assert!(longest_write_beside_slow_moves(Stripes::Shared) < SLOW / 10);
    assert!(longest_write_beside_slow_moves(Stripes::Narrow) > SLOW / 2);
}

/// Also checks that the moves survive a power cut at the moment when they are acknowledged.
fn longest_write_beside_slow_moves(stripes: Stripes) -> Duration {
    let mut pool = Pool::earlier(stripes, (4, 128, 40), StoreOptions::default());
    pool.write(VOLUME, 0..400).unwrap();
    let victim = pool.full_segments()[0];
    // The cleaner's segment is slow below the rows of its first header.
    let segment = pool.store.parts().log.position().heads[1].current.unwrap().segment;
    let range = Some(pool.store.array().offset(segment, 20)..pool.store.array().offset(segment, 21));
    let fault = Fault {
        operation: Operation::Write,
        range,
        frequency: Frequency::Always,
        effect: Effect::Stall(SLOW),
    };
    pool.media.iter().for_each(|medium| medium.inject(fault.clone()));
    let (is_cleaned, longest) = (Cell::new(false), Cell::new(Duration::ZERO));
    let host = async {
        while !is_cleaned.get() {
            let (began, version) = (pool.world.now(), pool.next_version());
            pool.store.append(OTHER, version, vec![block(0, version)]).await.unwrap();
            longest.set(longest.get().max(pool.world.now().since(began)));
            pool.world.sleep(Duration::from_millis(4)).await;
        }
    };
    pool.block_on(join(host, async {
        is_cleaned.set(pool.store.parts().relocator.clean(vec![victim]).await)
    }));
    pool.restart();
    pool.read(0..400);
    longest.get()
}

#[test]
pub(super) fn only_work_that_may_yield_waits_for_lone_writes() {
    use futures::FutureExt;
    use gemel_budget::Share;
    for (share, yields) in [
        (Share::ALL, false),
        (Share::Fixed(0.5), false),
        (Share::Sliced(0.5), true),
        (Share::UpTo(0.5), true),
    ] {
        let pool = Pool::new(4, 32, 40, StoreOptions::default());
        let env = &pool.store.parts().env;
        let _turn = env.budget.turn(share);
        write_alone(&pool, 0..8);
        let version = pool.next_version();
        assert_eq!(
            pool.within(
                Duration::from_micros(1),
                pool.store.append(VOLUME, version, vec![block(8, version)])
            ),
            None
        );
        let slices = (0..3).filter_map(|_| env.slices.ration(&*env.runtime).now_or_never()).count();
        assert_eq!(slices, if yields { 1 } else { 3 });
    }
}

pub(super) fn write_alone(pool: &Pool, blocks: std::ops::Range<u64>) {
    blocks.for_each(|address| pool.write(VOLUME, address..address + 1).unwrap());
}

pub(super) fn headers(pool: &Pool, segment: SegmentIndex) -> Vec<BatchHeader> {
    let image = pool.block_on(SegmentImage::read(pool.store.array(), segment)).unwrap();
    image.batches(&[pool.store.array().live()], |header| header.kind == BatchKind::Log)
}

/// Corrupts the first row of a batch on up to two disks.
pub(super) fn destroy(pool: &Pool, header: &BatchHeader, slots: impl IntoIterator<Item = Slot>) {
    let offset = pool.store.array().offset(header.place.segment, header.first_row);
    for (slot, start) in slots.into_iter().zip([offset, offset + 512]) {
        pool.media[slot.index()].rot(start..start + 512);
    }
}

pub(super) fn scrub(pool: &Pool) -> ScrubReport {
    let mut report = ScrubReport::default();
    for (segment, _) in pool.store.segments() {
        report.add(pool.block_on(pool.store.scrub_segment(segment)).unwrap());
    }
    report
}

/// Whether a scrub verifies all rows, also those that no live block is in.
pub(super) fn is_whole(pool: &Pool) -> bool {
    let check = async |segment| {
        let scope = crate::services::scrub::Scope::of(&pool.store.parts().scrubber, segment).await?;
        let image = SegmentImage::read(pool.store.array(), segment).await.unwrap();
        Some(scope.scrub(image, &|_, _, _| ()).await.unwrap().is_whole)
    };
    pool.store.segments().into_iter().all(|(segment, _)| pool.block_on(check(segment)) != Some(false))
}

const SLOW: Duration = Duration::from_millis(200);
