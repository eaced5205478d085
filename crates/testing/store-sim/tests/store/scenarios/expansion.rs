//! Power cuts at the moments that random runs seldom hit: within an expansion, a fast tier's retirement, or a small batch.

use super::*;
use gemel_array::{NewDisks, Tier};

/// Connects `count` blank disks, and starts to add them to the pool.
pub(super) fn start_expansion(rig: &mut Rig, store: &Store, (tier, adds_parity): (Tier, bool), count: u8) {
    let world = rig.world.borrow().clone();
    let mut new = NewDisks { tier, disks: Vec::new(), overwrite_foreign: false, unused_bytes: 0 };
    for n in 0..count {
        let medium =
            SimulatedMedium::new(&format!("added{n}"), DISK_BYTES, rig.executor.seed() + u64::from(n));
        new.disks.push((SimulatedDisk::open(&medium, world.clone()), Uuid([50 + n; 16])));
        rig.media.push(medium);
    }
    let store = store.clone();
    world.spawn(Box::pin(async move { store.expand(new, adds_parity).await.unwrap() }));
}

#[test]
pub(super) fn an_interrupted_expansion_loses_nothing_with_a_disk_gone() {
    for milliseconds in (2..70).step_by(4) {
        for lost in [0, 4] {
            let mut rig = Rig::new(milliseconds, 4);
            let store = rig.open();
            // Hosts fill several segments during each commit.
            let slow = Fault::always(Operation::Write, Effect::Stall(Duration::from_millis(10)));
            rig.media.iter().for_each(|medium| medium.inject(slow.clone().within(0..1 << 20)));
            start_expansion(&mut rig, &store, (Tier::Capacity, false), 1);
            let (began, mut acknowledged) = (rig.executor.now(), 0);
            while rig.executor.now().since(began) < Duration::from_millis(milliseconds) {
                rig.write(&store, acknowledged, 32, 1);
                acknowledged += 32;
                rig.wait(Duration::from_millis(1));
            }
            rig.world.borrow().crash();
            rig.media.iter().for_each(|medium| medium.crash_keeping(0));
            rig.cut_power();
            drop(store);
            let store = rig.open_without(&[lost]).unwrap();
            for address in 0..acknowledged {
                assert_eq!(
                    rig.read_round(&store, address),
                    Ok(1),
                    "after {milliseconds} ms, without disk {lost}"
                );
            }
        }
    }
}

#[test]
pub(super) fn an_unused_fast_tier_is_not_needed_after_a_power_cut() {
    for seed in 1..6 {
        let mut rig = Rig::new(seed, 4);
        let store = rig.open();
        start_expansion(&mut rig, &store, (Tier::Fast, false), 2);
        rig.wait(Duration::from_secs(1));
        (0..20).for_each(|part| rig.write(&store, part * 8, 8, 1));
        assert!(rig.find_block(159, 1).iter().all(|(disk, _)| *disk >= 4), "the write went to flash");
        rig.block_on(store.array().remove_disk(Slot(4), "failed by the test")).unwrap();
        while !store.array().is_fast_unused() {
            rig.wait(Duration::from_micros(20));
        }
        rig.cut_power();
        drop(store);
        let store = rig.open_without(&[4, 5]).unwrap();
        (0..160).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(1), "seed {seed}"));
    }
}

#[test]
pub(super) fn a_discarded_header_does_not_hide_the_batch_beside_it() {
    for writes in 2..10 {
        let mut rig = Rig::with_disk_size(writes, 8, 4 * DISK_BYTES);
        rig.options.map_memory_bytes = 0;
        // Each narrow stripe has a row of its own.
        rig.options.stripes = gemel_store::Stripes::Narrow;
        let store = rig.open();
        // With rows ahead of batch numbers, narrow stripes miss the disk that has a full stripe's header.
        rig.write(&store, 200, 24, 1);
        (0..writes).for_each(|address| rig.write(&store, address, 1, 1));
        // Of two batches in flight, only the second reaches the disks. It is a full stripe.
        let next_row = rig.find_block(writes - 1, 1)[0].1 + BLOCK_SIZE as u64;
        for medium in &rig.media {
            medium.inject(Fault::always(Operation::Write, Effect::Phantom).within(next_row..next_row + 1));
            medium.inject(Fault::always(Operation::Flush, Effect::Stall(Duration::from_secs(1))));
        }
        for count in [1, 6] {
            drop(rig.append(&store, 100, count, 2));
            rig.wait(Duration::from_millis(5));
        }
        rig.world.borrow().crash();
        for medium in &rig.media {
            medium.crash_keeping(1_000_000);
            medium.clear_faults();
        }
        assert!(!rig.find_block(105, 2).is_empty(), "the second batch was written");
        let store = rig.restart(store);
        (20..24).for_each(|address| rig.write(&store, address, 1, 3));
        // A scrub finds blocks by their headers, as the cleaner does.
        let places: Vec<_> = (20..24).map(|address| rig.find_block(address, 3)[0]).collect();
        let contents = || places.iter().map(|(disk, at)| rig.media[*disk].peek(*at..*at + BLOCK_SIZE as u64));
        let written: Vec<_> = contents().collect();
        places.iter().for_each(|(disk, at)| rig.media[*disk].rot(*at..*at + BLOCK_SIZE as u64));
        for (segment, _) in store.segments() {
            assert!(rig.block_on(store.scrub_segment(segment)).unwrap().unrecoverable.is_empty());
        }
        assert!(contents().eq(written), "a block was not repaired");
    }
}

#[test]
fn a_restripe_that_waits_for_a_disk_has_no_estimate() {
    let mut rig = Rig::new(1, 4);
    let store = rig.open();
    (0..30).for_each(|part| rig.write(&store, part * 32, 32, 1));
    start_expansion(&mut rig, &store, (Tier::Capacity, false), 1);
    let has_estimate = |_| {
        rig.wait(Duration::from_millis(1));
        store.restripe_progress().is_some_and(|progress| progress.remaining.is_some())
    };
    assert!((0..10_000).any(has_estimate));
    let slot = store.array().all_slots().iter().next().unwrap();
    rig.block_on(store.array().remove_disk(slot, "failed by the test")).unwrap();
    rig.wait(Duration::from_secs(5));
    let progress = store.restripe_progress().unwrap();
    assert!(progress.done_bytes > 0);
    assert_eq!((progress.remaining, progress.bytes_per_second), (None, 0));
}
