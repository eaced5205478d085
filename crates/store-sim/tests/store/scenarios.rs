//! Named failure scenarios of a single node, on simulated disks.

mod clones;
mod expansion;
mod identity;
mod rig;
mod slow_disks;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use gemel_array::superblock::{COPY_OFFSETS, LogKey, SUPERBLOCK_BYTES, Uuid};
use gemel_array::{Array, ArrayError, DiskState, FormatOptions, OpenError, SegmentIndex, Slot};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::checksum::Crc32;
use gemel_base::event::Event;
use gemel_base::runtime::{Runtime, yield_now};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_disk::{Disk, DiskErrorKind, Operation};
use gemel_store::batch::{BatchHeader, BatchKind};
use gemel_store::segments::SegmentState;
use gemel_store::{IdleThreshold, PoolError, Store, StoreOptions};
use gemel_store_api::pool::RebuildPriority;
use gemel_store_api::space::SpaceRule;
use gemel_store_api::{BlockStore, BlockWrite, SnapshotStore, StoreError};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::fault::{Effect, Fault};
use gemel_testkit::medium::SimulatedMedium;

use rig::Rig;

#[test]
fn scenario_19_a_disk_is_dead_and_the_power_fails_in_mid_batch() {
    for seed in 1..20 {
        let rig = Rig::new(seed, 4);
        let store = rig.open();
        rig.write(&store, 0, 200, 1);
        rig.media[2].inject(Fault::always(Operation::Write, EIO));
        rig.write(&store, 100, 100, 2);
        assert_eq!(store.array().status()[2].state, DiskState::Failed);
        // A third round is in flight when the power fails.
        let in_flight = rig.append(&store, 0, 64, 3);
        rig.wait(Duration::from_micros(100 + seed * 20));
        drop(in_flight);
        let store = rig.restart(store);
        for address in 0..200 {
            let round = rig.read_round(&store, address).unwrap();
            let acknowledged = if address < 100 { 1 } else { 2 };
            assert!(round == acknowledged || (address < 64 && round == 3), "seed {seed}, block {address}");
        }
    }
}

#[test]
fn random_overwrites_are_defragmented_when_idle() {
    let rig = Rig::new(51, 4);
    let store = rig.open();
    rig.write(&store, 0, 512, 1);
    let pieces = |store: &Store| rig.block_on(store.read(VOLUME, BlockAddress(0), 512)).unwrap().len();
    let fresh = pieces(&store);
    // Every second block, in an order that never writes two neighbours in succession.
    (0..256).for_each(|n| rig.write(&store, n * 37 % 256 * 2, 1, 2));
    assert!(pieces(&store) > 400, "{} pieces", pieces(&store));
    rig.wait(Duration::from_secs(9));
    assert!(pieces(&store) > 400, "it is not quiet yet");
    rig.wait(Duration::from_secs(3));
    assert!(pieces(&store) <= fresh + 4, "{} pieces, {fresh} at first", pieces(&store));
    let moved = store.statistics().moved_blocks.get();
    assert!((256..=1024).contains(&moved), "{moved}");
    rig.wait(Duration::from_secs(60));
    assert_eq!(store.statistics().moved_blocks.get(), moved, "nothing is left to defragment");
    let store = rig.restart(store);
    (0..512).for_each(|address| {
        assert_eq!(rig.read_round(&store, address), Ok(if address % 2 == 0 { 2 } else { 1 }), "{address}");
    });
}

#[test]
fn a_checkpoint_in_fresh_segments_is_rebuilt_onto_a_new_disk_after_a_restart() {
    let mut rig = Rig::new(44, 4);
    let store = rig.open();
    rig.write(&store, 0, 40, 1);
    rig.block_on(store.close());
    let store = rig.restart(store);
    // The segment table in the checkpoint is older than the segments that the checkpoint itself took.
    rig.block_on(store.array().fail(Slot(1), "failed by the test")).unwrap();
    rig.replace(&store, 1, SimulatedMedium::new("new", DISK_BYTES, 4499));
    rig.cut_power();
    drop(store);
    let store = rig.open_without(&[0]).expect("any one disk may fail once the new one is rebuilt");
    assert_eq!((0..40).map(|address| rig.read_round(&store, address).unwrap()).max(), Some(1));
}

#[test]
fn a_checkpoint_from_before_a_disk_was_replaced_survives_the_loss_of_another_one() {
    for lost in [0, 2] {
        let mut rig = Rig::new(45, 3);
        let store = rig.open();
        rig.block_on(store.array().fail(Slot(1), "failed by the test")).unwrap();
        rig.write(&store, 0, 40, 1);
        rig.block_on(store.renew_checkpoint()).unwrap(); // striped over the other two disks
        let medium = SimulatedMedium::new("new", DISK_BYTES, 4599);
        medium.rot(1 << 20..DISK_BYTES); // it was used for something else
        rig.replace(&store, 1, medium);
        rig.cut_power();
        drop(store);
        let store = rig.open_without(&[lost]).expect("any one disk may fail once the new one is rebuilt");
        assert_eq!((0..40).map(|address| rig.read_round(&store, address).unwrap()).max(), Some(1));
    }
}

#[test]
fn a_second_replacement_during_a_rebuild_gets_all_data() {
    for rebuilt in 5..25 {
        let mut rig = Rig::new(48, 4);
        let store = rig.open();
        (0..24).for_each(|part| rig.write(&store, part * 40, 40, 1));
        rig.block_on(store.array().fail(Slot(1), "failed by the test")).unwrap();
        rig.join(&store, 1, &SimulatedMedium::new("first", DISK_BYTES, 4898));
        // The rebuild stalls in a read. Writes in the meantime rely on the first new disk.
        rig.media[0].inject(Fault::always(Operation::Read, Effect::Stall(Duration::from_millis(200))));
        let writes = (24..48).map(|part| rig.append(&store, part * 40, 40, 1));
        rig.block_on(futures::future::try_join_all(writes)).unwrap();
        rig.block_on(store.array().fail(Slot(1), "it fails as well")).unwrap();
        let second = SimulatedMedium::new("second", DISK_BYTES, 4899);
        rig.join(&store, 1, &second);
        rig.media[1] = second;
        rig.media[0].clear_faults();
        // The power fails while the second new disk is partly rebuilt.
        let begun = store.array().unproven_count();
        while store.array().unproven_count() + rebuilt > begun {
            rig.wait(Duration::from_micros(100));
        }
        let store = rig.restart(store);
        rig.wait_until_rebuilt(&store);
        rig.block_on(store.array().fail(Slot(0), "a third one")).unwrap();
        (0..1920).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(1), "{address}"));
    }
}

#[test]
fn a_rebuild_copies_what_is_in_use_at_the_pace_that_was_set() {
    let rebuild = |priority| {
        let mut rig = Rig::new(52, 4);
        let store = rig.open();
        rig.write(&store, 0, 200, 1);
        rig.write(&store, 200, 200, 1);
        let segments = store.segments();
        let in_use = segments.iter().filter(|(_, segment)| segment.state != SegmentState::Free).count();
        rig.block_on(store.array().fail(Slot(1), "failed by the test")).unwrap();
        store.set_rebuild_priority(priority);
        let slow = Fault::always(Operation::Read, Effect::Stall(Duration::from_millis(200)));
        rig.media[0].inject(slow);
        let (began, new) = (rig.executor.now(), SimulatedMedium::new("new", DISK_BYTES, 5299));
        rig.replace(&store, 1, new.clone());
        let written = new.counters().bytes_written;
        assert!(store.statistics().rebuilt_segments.get() <= in_use as u64);
        assert!(written < DISK_BYTES / 4, "{written} of {DISK_BYTES} bytes for {in_use} segments");
        rig.executor.now().since(began)
    };
    let [high, normal, low] =
        [RebuildPriority::High, RebuildPriority::Normal, RebuildPriority::Low].map(rebuild);
    assert!(high < normal && normal * 2 < low, "{high:?}, {normal:?}, {low:?}");
}

#[test]
fn a_rebuild_resumes_after_a_power_cut() {
    let mut rig = Rig::new(53, 4);
    let store = rig.open();
    // Let defragmentation run after random overwrites, so that its log head is at the start of the disks.
    (0..256).for_each(|n| rig.write(&store, n * 37 % 256, 1, 1));
    rig.wait(Duration::from_secs(60));
    (0..24).for_each(|part| rig.write(&store, 256 + part * 80, 80, 1));
    rig.block_on(store.array().fail(Slot(1), "failed by the test")).unwrap();
    let new = SimulatedMedium::new("new", DISK_BYTES, 5399);
    rig.join(&store, 1, &new);
    rig.media[1] = new;
    let progress = || store.rebuild_progress().expect("it has not ended").segments;
    while progress().1 + 2 < progress().0 {
        rig.wait(Duration::from_micros(100));
    }
    let (total, done) = progress();
    let store = rig.restart(store);
    let left = store.array().unproven_count() as u64;
    assert!(left <= total - done + 8, "{done} of {total} segments were done, and {left} are left");
    rig.wait_until_rebuilt(&store);
    rig.block_on(store.array().fail(Slot(0), "another one")).unwrap();
    (0..2176).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(1), "{address}"));
}

#[test]
fn a_retired_disk_is_read_until_its_replacement_is_rebuilt() {
    for (seed, is_readable) in [(46, false), (47, true)] {
        let mut rig = Rig::new(seed, 4);
        let store = rig.open();
        (0..8).for_each(|part| rig.write(&store, part * 40, 40, 1));
        // On each disk except the one to be retired, make one block of a full segment unreadable or corrupt. No two are
        // in the same row.
        let mut damaged = Vec::new();
        for address in 0..120 {
            let (slot, offset) = rig.find_block(address, 1)[0];
            if slot != 1 && !damaged.iter().any(|(known, at)| *known == slot || *at == offset) {
                let bytes = offset..offset + BLOCK_SIZE as u64;
                let medium = &rig.media[slot];
                if is_readable {
                    medium.rot(bytes)
                } else {
                    medium.make_unreadable(bytes)
                }
                damaged.push((slot, offset));
            }
        }
        assert_eq!(damaged.len(), 3);
        let spare = SimulatedMedium::new("spare", DISK_BYTES, seed * 100 + 99);
        let disk: Rc<dyn Disk> = SimulatedDisk::open(&spare, rig.world.borrow().clone());
        assert!(rig.block_on(store.retire_disk(Slot(1), "disk is unhealthy")).is_err(), "there is no spare");
        rig.block_on(store.array().add_spare(disk, Uuid([9; 16]), false)).unwrap();
        rig.block_on(store.retire_disk(Slot(1), "disk is unhealthy")).unwrap();
        rig.wait_until_rebuilt(&store);
        rig.media[1] = spare;
        assert!(!rig.events.borrow().iter().any(|event| event.kind == "rebuild-damage"));
        (0..320).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(1), "{address}"));
        // A scrub repairs the damage. After that, any one disk may fail.
        let segments = store.array().geometry().segment_count;
        for segment in (0..segments).map(SegmentIndex) {
            assert!(rig.block_on(store.scrub_segment(segment)).unwrap().unrecoverable.is_empty());
        }
        let store = rig.restart(store);
        rig.block_on(store.array().fail(Slot(0), "failed by the test")).unwrap();
        (0..320).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(1), "{address}"));
    }
}

#[test]
fn scenario_20_a_latent_error_besides_a_dead_disk_harms_one_block_and_no_new_data() {
    let rig = Rig::new(20, 4);
    let store = rig.open();
    rig.write(&store, 0, 40, 1);
    rig.media[0].inject(Fault::always(Operation::Flush, EIO));
    rig.write(&store, 200, 1, 2); // the write that meets the failure
    rig.write(&store, 100, 40, 2);
    assert_eq!(store.array().live().width(), 3);
    // Old data is striped over four disks and has no redundancy left. In a pair it would be fetched from the peer.
    let (slot, offset) = rig.find_block(0, 1).into_iter().find(|(slot, _)| *slot != 0).unwrap();
    rig.media[slot].make_unreadable(offset..offset + BLOCK_SIZE as u64);
    assert_eq!(rig.read_round(&store, 1), Ok(1), "its neighbour is intact");
    let lost = StoreError::Medium { volume: VOLUME, address: BlockAddress(0) };
    assert_eq!(rig.read_round(&store, 0), Err(lost));
    assert!(rig.events.borrow().iter().any(|event| event.kind == "block-lost"));
    // Newer data is striped over three disks, with parity, so a second fault is repaired.
    let (slot, offset) = rig.find_block(120, 2)[0];
    rig.media[slot].make_unreadable(offset..offset + BLOCK_SIZE as u64);
    assert_eq!(rig.read_round(&store, 120), Ok(2));
    assert_eq!(store.statistics().rebuilt_blocks.get(), 1);
    // Overwriting the lost block makes it readable again.
    rig.write(&store, 0, 1, 3);
    assert_eq!(rig.read_round(&store, 0), Ok(3));
}

#[test]
fn scenario_22_misdirected_and_phantom_writes_are_found_and_repaired() {
    for effect in [Effect::Phantom, Effect::Misdirect { to: 3 << 20 }] {
        let rig = Rig::new(22, 4);
        let store = rig.open();
        rig.write(&store, 0, 60, 1);
        rig.media[1].inject(Fault::once(Operation::Write, effect));
        rig.write(&store, 0, 60, 2);
        rig.media[1].clear_faults();
        (0..60).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(2), "{effect:?}"));
        assert!(store.statistics().rebuilt_blocks.get() > 0, "{effect:?}");
        let rebuilt = store.statistics().rebuilt_blocks.get();
        (0..60).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(2)));
        assert_eq!(store.statistics().rebuilt_blocks.get(), rebuilt, "what was repaired stays repaired");
        assert!(store.array().status()[1].repairs > 0);
    }
}

#[test]
fn scenario_23_a_flush_that_fails_once_fails_the_disk() {
    for seed in 1..20 {
        let rig = Rig::new(seed, 3);
        let store = rig.open();
        rig.media[1].inject(Fault::once(Operation::Flush, EIO));
        rig.write(&store, 0, 30, 1);
        let status = &store.array().status()[1];
        assert_eq!(status.state, DiskState::Failed, "seed {seed}");
        let store = rig.restart(store);
        assert!(!store.array().live().contains(Slot(1)), "it stays out after a restart");
        (0..30).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(1)));
    }
}

#[test]
fn scenario_24_a_disk_that_stalls_is_left_behind_within_bounds() {
    let rig = Rig::new(24, 4);
    let store = rig.open();
    rig.write(&store, 0, 30, 1);
    rig.media[3].inject(Fault::always(Operation::Write, Effect::Stall(Duration::from_secs(30))));
    let start = rig.executor.now();
    rig.write(&store, 0, 30, 2);
    assert!(rig.executor.now().since(start) < Duration::from_secs(22), "the disk timeout is 20 s");
    assert_eq!(store.array().status()[3].state, DiskState::Failed);
    (0..30).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(2)));
}

#[test]
fn scenario_24_a_disk_whose_writes_or_flushes_hang_is_left_behind_although_it_is_read() {
    for (seed, operation) in [(24, Operation::Write), (25, Operation::Flush)] {
        for reads_every in [Duration::from_millis(100), Duration::from_secs(4)] {
            let rig = Rig::new(seed, 4);
            let store = rig.open();
            rig.write(&store, 0, 30, 1);
            rig.media[3].inject(Fault::always(operation, Effect::Stall(Duration::from_secs(30))));
            store.array().set_stall_limit(Duration::from_secs(6));
            let (array, world) = (store.array().clone(), rig.world.borrow().clone());
            rig.world.borrow().spawn(Box::pin(async move {
                while array.read_rows(SegmentIndex(0), Slot(3), 0, 1).await.is_ok() {
                    world.sleep(reads_every).await;
                }
            }));
            let start = rig.executor.now();
            let writing = rig.append(&store, 0, 30, 2);
            rig.wait(Duration::from_secs(14));
            assert!(
                store.array().stalled_for() > Duration::from_secs(1),
                "the stall is reported for the lease"
            );
            rig.block_on(writing).unwrap();
            assert!(
                rig.executor.now().since(start) < Duration::from_secs(20),
                "hosts wait for no single disk"
            );
            assert_eq!(store.array().status()[3].state, DiskState::Failed);
            (0..30).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(2)));
        }
    }
}

#[test]
fn a_disk_that_hangs_in_a_commit_is_left_behind() {
    for (seed, operation) in [(26, Operation::Write), (27, Operation::Flush)] {
        let rig = Rig::new(seed, 4);
        let store = rig.open();
        rig.write(&store, 0, 30, 1);
        rig.media[1].inject(Fault::once(operation, Effect::Stall(Duration::from_secs(3600))));
        let start = rig.executor.now();
        rig.block_on(store.array().commit(store.array().root())).unwrap();
        rig.write(&store, 0, 30, 2);
        assert!(rig.executor.now().since(start) < Duration::from_secs(22), "{operation}");
        assert_eq!(store.array().status()[1].state, DiskState::Failed);
        let store = rig.restart(store);
        (0..30).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(2)));
    }
}

#[test]
fn scenario_29_what_was_unmapped_reads_zeros_after_a_crash() {
    for seed in 1..20 {
        let rig = Rig::new(seed, 3);
        let store = rig.open();
        rig.write(&store, 0, 100, 1);
        let hole = BlockWrite::Hole { address: BlockAddress(10), count: 50 };
        let version = rig.version();
        rig.block_on(store.append(VOLUME, version, vec![hole])).unwrap();
        let mut store = rig.restart(store);
        for _ in 0..2 {
            for address in 0..100 {
                let expected = if (10..60).contains(&address) { 0 } else { 1 };
                assert_eq!(rig.read_round(&store, address), Ok(expected), "seed {seed}");
            }
            assert_eq!(store.volume_used_bytes(VOLUME), 50 * BLOCK_SIZE as u64);
            store = rig.restart(store);
        }
    }
}

#[test]
fn disks_may_change_their_order() {
    let mut rig = Rig::new(7, 5);
    let store = rig.open();
    rig.write(&store, 0, 100, 1);
    for turn in 1..4 {
        rig.cut_power();
        rig.media.rotate_left(turn);
        let store = rig.open();
        assert_eq!(store.array().live().width(), 5);
        (0..100).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(1)));
    }
}

#[test]
fn a_full_pool_refuses_only_new_allocations_and_reclaims_space() {
    let rig = Rig::new(8, 4);
    let store = rig.open();
    let capacity = store.usage().capacity_bytes / BLOCK_SIZE as u64;
    let mut filled = 0;
    while filled + 50 <= capacity {
        rig.write(&store, filled, 50, 1);
        filled += 50;
    }
    let refused = rig.block_on(rig.append(&store, filled, 50, 1));
    assert_eq!(refused, Err(StoreError::OutOfSpace));
    // A full pool accepts overwrites indefinitely.
    for round in 2..6 {
        (0..filled / 50).for_each(|n| rig.write(&store, n * 37 % (filled / 50) * 50, 50, round));
    }
    // An append that is refused is refused as a whole.
    assert_eq!(rig.block_on(rig.append(&store, filled - 10, 60, 9)), Err(StoreError::OutOfSpace));
    assert_eq!(rig.read_round(&store, filled - 1), Ok(5));
    let hole = BlockWrite::Hole { address: BlockAddress(0), count: 100 };
    let version = rig.version();
    rig.block_on(store.append(VOLUME, version, vec![hole])).unwrap();
    rig.write(&store, filled, 50, 9);
    assert_eq!(rig.block_on(store.audit()), Ok(()));
    // Dropping a volume frees all of its space.
    rig.block_on(store.drop_volume(VOLUME)).unwrap();
    assert_eq!(store.usage().used_bytes, 0);
    let version = rig.version();
    rig.block_on(store.put_volume(VolumeId(9), version, b"next")).unwrap();
    assert_eq!(rig.block_on(store.audit()), Ok(()));
}

#[test]
fn a_write_over_an_unmap_in_flight_keeps_its_space() {
    let rig = Rig::new(2131, 3);
    let store = rig.open();
    let capacity = store.usage().capacity_bytes / BLOCK_SIZE as u64;
    fill_up_and_reclaim(&rig, &store, capacity);
}

#[test]
fn a_write_over_an_unmap_in_flight_counts_towards_the_quota() {
    let rig = Rig::new(2131, 3);
    let store = rig.open();
    let blocks = store.usage().capacity_bytes / BLOCK_SIZE as u64 / 2;
    store.set_space_rule(VOLUME, SpaceRule { quota_bytes: blocks * BLOCK_SIZE as u64, reserved_bytes: 0 });
    store.bind_space(VOLUME, true);
    fill_up_and_reclaim(&rig, &store, blocks);
}

/// Fills a volume to its limit of `capacity` blocks, then unmaps some blocks and immediately overwrites them.
fn fill_up_and_reclaim(rig: &Rig, store: &Store, capacity: u64) {
    (0..capacity).for_each(|address| rig.write(store, address, 1, 1));
    let used_blocks = || store.usage().used_bytes / BLOCK_SIZE as u64;
    let mut met = 0;
    for round in 2..60 {
        let hole = BlockWrite::Hole { address: BlockAddress(0), count: 10 };
        let unmapped = store.append(VOLUME, rig.version(), vec![hole]);
        rig.wait(Duration::from_micros(10 * round));
        let before = used_blocks();
        let overwritten = rig.append(store, 0, 10, round);
        rig.block_on(unmapped).unwrap();
        if used_blocks() == capacity - 10 {
            met += u64::from(before == capacity);
            let elsewhere = rig.block_on(rig.append(store, capacity, 10, round));
            assert_eq!(elsewhere, Err(StoreError::OutOfSpace), "the space is reserved");
        }
        rig.block_on(overwritten).unwrap();
        assert_eq!((used_blocks(), rig.read_round(store, 0)), (capacity, Ok(round)));
    }
    assert!(met > 3, "the hole settled {met} times while the following write was in flight");
}

#[test]
fn writes_of_a_full_pool_wait_for_slow_reads_without_an_alarm() {
    let rig = Rig::new(516, 3);
    let store = rig.open();
    let filled = store.usage().capacity_bytes / BLOCK_SIZE as u64 / 50 * 50;
    (0..filled / 50).for_each(|n| rig.write(&store, n * 50, 50, 1));
    // Reads are pending in half of the segments, and take longer than overwriting everything.
    let stall = Fault::always(Operation::Read, Effect::Stall(Duration::from_millis(400)));
    rig.media.iter().for_each(|medium| medium.inject(stall.clone()));
    let rounds = Rc::new(RefCell::new(Vec::new()));
    for address in (0..filled / 2).step_by(20) {
        let (store, rounds) = (store.clone(), rounds.clone());
        rig.world.borrow().spawn(Box::pin(async move {
            let data = store.read(VOLUME, BlockAddress(address), 1).await.unwrap().concat();
            rounds.borrow_mut().push(u64::from_le_bytes(data[8..16].try_into().unwrap()));
        }));
    }
    rig.wait(Duration::from_micros(50));
    rig.media.iter().for_each(|medium| medium.clear_faults());
    let start = rig.executor.now();
    for round in 2..4 {
        (0..filled / 50).for_each(|n| rig.write(&store, n * 50, 50, round));
    }
    assert!(rig.executor.now().since(start) > Duration::from_millis(350), "the writes waited for the reads");
    assert!(rounds.borrow().len() > 30 && rounds.borrow().iter().all(|round| *round == 1));
    assert!(rig.events.borrow().iter().all(|event| event.kind != "pool-stuck"), "{:?}", rig.events.borrow());
    (0..filled).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(3)));
    assert_eq!(rig.block_on(store.audit()), Ok(()));
}

#[test]
fn a_snapshot_keeps_what_it_shows_until_it_is_dropped() {
    let rig = Rig::new(28, 4);
    let mut store = rig.open();
    rig.write(&store, 0, 100, 1);
    let snapshot = rig.version();
    let taken = BlockWrite::Snapshot { record: b"before the change"[..].into() };
    rig.block_on(store.append(VOLUME, snapshot, vec![taken])).unwrap();
    rig.write(&store, 0, 60, 2);
    let hole = BlockWrite::Hole { address: BlockAddress(50), count: 20 };
    let version = rig.version();
    rig.block_on(store.append(VOLUME, version, vec![hole])).unwrap();
    // The snapshot's blocks take space of their own, so a full pool refuses to overwrite them.
    let capacity = store.usage().capacity_bytes / BLOCK_SIZE as u64;
    let used = store.usage().used_bytes / BLOCK_SIZE as u64;
    assert_eq!((used, store.volume_snapshot_bytes(VOLUME)), (80 + 70, 70 * BLOCK_SIZE as u64));
    (0..capacity - used).step_by(8).for_each(|n| {
        rig.write(&store, 1000 + n, 8.min(capacity - used - n), 3);
    });
    assert_eq!(rig.block_on(rig.append(&store, 90, 1, 4)), Err(StoreError::OutOfSpace));
    rig.write(&store, 0, 50, 5);
    for _ in 0..2 {
        for address in 0..100 {
            let shown = rig.block_on(store.read_at(VOLUME, snapshot, BlockAddress(address), 1)).unwrap();
            assert_eq!(shown[0][..16], [address.to_le_bytes(), 1u64.to_le_bytes()].concat());
        }
        assert_eq!(rig.read_round(&store, 0), Ok(5));
        assert_eq!(rig.read_round(&store, 55), Ok(0));
        assert_eq!(rig.block_on(store.audit()), Ok(()));
        store = rig.restart(store);
    }
    assert_eq!(store.snapshots(VOLUME).unwrap()[0].record[..], b"before the change"[..]);
    let version = rig.version();
    let dropped = BlockWrite::SnapshotDropped { snapshot };
    rig.block_on(store.append(VOLUME, version, vec![dropped])).unwrap();
    assert_eq!((store.usage().snapshot_bytes, rig.block_on(store.audit())), (0, Ok(())));
    let gone = StoreError::NoSuchSnapshot { volume: VOLUME, snapshot };
    assert_eq!(rig.block_on(store.read_at(VOLUME, snapshot, BlockAddress(0), 1)), Err(gone));
    rig.write(&store, 90, 1, 6);
}

#[test]
fn copies_share_blocks_until_they_diverge() {
    let rig = Rig::new(52, 4);
    let mut store = rig.open();
    let copy = VolumeId(2);
    rig.block_on(store.put_volume(copy, rig.version(), b"copy")).unwrap();
    rig.write(&store, 0, 256, 1);
    let hole = BlockWrite::Hole { address: BlockAddress(30), count: 10 };
    rig.block_on(store.append(VOLUME, rig.version(), vec![hole])).unwrap();
    let written = store.statistics().written_blocks.get();
    rig.share(&store, copy, 1000, 256);
    // Within the volume as well.
    rig.share(&store, VOLUME, 300, 100);
    assert_eq!(store.statistics().written_blocks.get(), written, "no data was written");
    // Space is reserved for the copies to diverge.
    assert_eq!(store.usage().used_bytes, (246 + 246 + 90) * BLOCK_SIZE as u64);
    rig.write(&store, 0, 128, 2);
    let expected = |address: u64| if (30..40).contains(&address) { 0 } else { 1 };
    for turn in 0..4 {
        let rounds = |volume, first, count| {
            let data = rig.block_on(store.read(volume, BlockAddress(first), count)).unwrap().concat();
            data.chunks(BLOCK_SIZE).map(|block| u64::from(block[8])).collect::<Vec<_>>()
        };
        assert_eq!(rounds(copy, 1000, 256), (0..256).map(expected).collect::<Vec<_>>(), "{turn}");
        assert_eq!(rounds(VOLUME, 300, 100), (0..100).map(expected).collect::<Vec<_>>(), "{turn}");
        assert_eq!(rounds(VOLUME, 0, 256), [vec![2; 128], vec![1; 128]].concat(), "{turn}");
        assert_eq!(rig.block_on(store.audit()), Ok(()), "{turn}");
        match turn {
            0 => rig.block_on(store.close()),
            // The cleaner moves the shared blocks apart.
            1 => {
                let is_cleaned = || store.statistics().cleaned_segments.get() > 10;
                // Write most of the pool, in an order that leaves live blocks in each segment.
                let places = store.usage().capacity_bytes / BLOCK_SIZE as u64 / 4 / 2;
                let place = |n: u64| (n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % places;
                let write = |n| rig.write(&store, 2000 + place(n) * 4, 4, 3);
                (0..20_000).take_while(|_| !is_cleaned()).for_each(write);
                assert!(is_cleaned());
            }
            _ => {}
        }
        store = rig.restart(store);
    }
    rig.block_on(store.drop_volume(copy)).unwrap();
    assert_eq!((rig.read_round(&store, 200), rig.block_on(store.audit())), (Ok(1), Ok(())));
}

#[test]
fn only_live_copies_count_towards_the_sharing_limit() {
    let rig = Rig::new(54, 4);
    let store = rig.open();
    rig.write(&store, 0, 16, 1);
    let segment = store.segments().into_iter().find(|(_, segment)| segment.live_blocks == 16).unwrap().0;
    // Each copy overwrites the previous one.
    (0..600).for_each(|_| rig.share(&store, VOLUME, 100, 16));
    assert!(store.most_shared_blocks(segment) <= 256 * 16);
    // These copies all stay. Beyond the limit, sharing is declined and the caller must copy the data.
    let is_shared = |address: u64| {
        let found = rig.block_on(store.share(VOLUME, BlockAddress(0), 1)).unwrap();
        let Some((blocks, _held)) = found else { return false };
        let shared = BlockWrite::Shared { address: BlockAddress(address), blocks };
        rig.block_on(store.append(VOLUME, rig.version(), vec![shared])).unwrap();
        true
    };
    let shared = (0..400).filter(|n| is_shared(1000 + n)).count();
    assert!((200..=256).contains(&shared), "{shared}");
    assert_eq!((rig.read_round(&store, 0), rig.block_on(store.audit())), (Ok(1), Ok(())));
}

#[test]
fn a_lost_block_is_an_error_until_it_is_overwritten() {
    let rig = Rig::new(53, 4);
    let mut store = rig.open();
    rig.write(&store, 0, 10, 1);
    let unreadable = |address| BlockWrite::Unreadable { address: BlockAddress(address), checksum: None };
    rig.block_on(store.append(VOLUME, rig.version(), vec![unreadable(3), unreadable(20)])).unwrap();
    for turn in 0..3 {
        for address in 0..21 {
            let expected = match address {
                3 | 20 => Err(StoreError::Medium { volume: VOLUME, address: BlockAddress(address) }),
                0..10 => Ok(1),
                _ => Ok(0),
            };
            assert_eq!(rig.read_round(&store, address), expected, "{turn}");
        }
        assert_eq!(rig.block_on(store.audit()), Ok(()));
        if turn == 0 {
            rig.block_on(store.close());
        }
        store = rig.restart(store);
    }
    rig.write(&store, 0, 21, 2);
    assert_eq!((rig.read_round(&store, 3), rig.read_round(&store, 20)), (Ok(2), Ok(2)));
    assert_eq!(store.usage().used_bytes, 21 * BLOCK_SIZE as u64);
}

#[test]
fn quotas_and_reservations_limit_only_new_blocks() {
    let rig = Rig::new(31, 4);
    let store = rig.open();
    let other = VolumeId(2);
    rig.block_on(store.put_volume(other, rig.version(), b"other")).unwrap();
    let rule = |blocks: u64, reserved: u64| SpaceRule {
        quota_bytes: blocks * BLOCK_SIZE as u64,
        reserved_bytes: reserved * BLOCK_SIZE as u64,
    };
    let write = |volume, address: u64, count: u64| {
        let data = |block| {
            let data = AlignedBuf::copy_of(&[7; BLOCK_SIZE]).freeze();
            BlockWrite::Data { address: BlockAddress(block), checksum: Crc32::of(&data), data }
        };
        store.append(volume, rig.version(), (address..address + count).map(data).collect())
    };
    let full = Err(StoreError::OutOfSpace);
    for volume in [VOLUME, other] {
        store.bind_space(volume, true);
    }
    store.set_space_rule(VOLUME, rule(100, 0));
    // Writes in flight count.
    let first = write(VOLUME, 0, 60);
    assert_eq!(rig.block_on(write(VOLUME, 60, 41)), full);
    rig.block_on(first).unwrap();
    rig.block_on(write(VOLUME, 60, 40)).unwrap();
    assert_eq!(rig.block_on(write(VOLUME, 100, 1)), full);
    rig.block_on(write(VOLUME, 0, 100)).unwrap();
    let hole = vec![BlockWrite::Hole { address: BlockAddress(0), count: 10 }];
    rig.block_on(store.append(VOLUME, rig.version(), hole)).unwrap();
    rig.block_on(write(VOLUME, 100, 10)).unwrap();
    // Snapshots count towards the volume's quota.
    let taken = vec![BlockWrite::Snapshot { record: b""[..].into() }];
    rig.block_on(store.append(VOLUME, rig.version(), taken)).unwrap();
    assert_eq!(rig.block_on(write(VOLUME, 50, 1)), full);
    // A replica accepts whatever the other node has acknowledged.
    store.bind_space(VOLUME, false);
    rig.block_on(write(VOLUME, 50, 1)).unwrap();
    store.bind_space(VOLUME, true);

    let usage = store.usage();
    let free = (usage.capacity_bytes - usage.used_bytes) / BLOCK_SIZE as u64;
    store.set_space_rule(VOLUME, SpaceRule::default());
    store.set_space_rule(other, rule(0, 200));
    let mut written = 0;
    for chunk in [50, 1] {
        while rig.block_on(write(VOLUME, 1000 + written, chunk)).is_ok() {
            written += chunk;
        }
    }
    assert_eq!(written, free - 200);
    assert_eq!(rig.block_on(write(VOLUME, 0, 1)), full);
    rig.block_on(write(other, 0, 150)).unwrap();
    assert_eq!(rig.block_on(write(VOLUME, 0, 1)), full);
    store.set_space_rule(other, SpaceRule::default());
    rig.block_on(write(VOLUME, 0, 1)).unwrap();
    assert_eq!(rig.block_on(store.audit()), Ok(()));
}

#[test]
fn a_random_write_reads_no_disk() {
    let rig = Rig::new(9, 5);
    let store = rig.open();
    let reads = || rig.media.iter().map(|medium| medium.counters().reads).sum::<u64>();
    let before = reads();
    (0..200).for_each(|n| rig.write(&store, n * 7919 % 1000, 1, n + 1));
    assert_eq!(reads(), before);
}

#[test]
fn all_disks_gone_together_marks_none_and_loses_nothing() {
    for (seed, lose_cache) in (1..30).map(|seed| (seed, seed % 2 == 0)) {
        let rig = Rig::new(seed, 4);
        let store = rig.open();
        rig.write(&store, 0, 50, 1);
        let in_flight = rig.append(&store, 0, 20, 2);
        rig.wait(Duration::from_micros(seed * 20));
        rig.media.iter().for_each(|medium| medium.disappear(lose_cache));
        let outcome = rig.block_on(in_flight);
        rig.wait(Duration::from_secs(10));
        let refused = rig.block_on(rig.append(&store, 0, 1, 3));
        assert_eq!(refused, Err(StoreError::Offline));
        assert!(store.is_offline());
        rig.media.iter().for_each(|medium| medium.reappear());
        let store = rig.restart(store);
        assert_eq!(store.array().live().width(), 4, "seed {seed}: none is marked as failed");
        for address in 0..50 {
            let round = rig.read_round(&store, address).unwrap();
            let expected: &[u64] = match (address < 20, outcome.is_ok()) {
                (true, true) => &[2],
                (true, false) => &[1, 2],
                (false, _) => &[1],
            };
            assert!(expected.contains(&round), "seed {seed}, block {address}: {round}");
        }
    }
}

#[test]
fn all_disks_may_go_while_segments_are_cleaned_and_checkpoints_written() {
    for delay in (0..20_000).step_by(200) {
        let rig = Rig::new(delay + 1, 3);
        let store = rig.open();
        let blocks = store.usage().capacity_bytes / BLOCK_SIZE as u64 / 30 * 30;
        (0..blocks / 30).for_each(|n| rig.write(&store, n * 30, 30, 1));
        let overwrite = |n: u64| rig.append(&store, n * 7919 % blocks, 1, 2);
        let in_flight: Vec<_> = (0..1000).map(overwrite).collect();
        rig.wait(Duration::from_micros(delay));
        rig.media.iter().for_each(|medium| medium.disappear(false));
        rig.wait(Duration::from_secs(1));
        drop(in_flight);
        rig.media.iter().for_each(|medium| medium.reappear());
        let store = rig.restart(store);
        (0..blocks).for_each(|address| assert!(rig.read_round(&store, address).unwrap() > 0, "{delay}"));
    }
}

#[test]
fn a_stale_disk_is_never_used_again() {
    let rig = Rig::new(11, 4);
    let store = rig.open();
    rig.write(&store, 0, 50, 1);
    rig.cut_power();
    let store = rig.open_without(&[2]).unwrap();
    rig.write(&store, 0, 50, 2);
    rig.cut_power();
    let store = rig.open();
    assert!(!store.array().live().contains(Slot(2)));
    (0..50).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(2)));
    rig.cut_power();
    // The stale disk is no substitute for one that is current.
    let refused = rig.open_without(&[0]);
    assert!(matches!(refused, Err(PoolError::Array(OpenError::TooFew { missing: 2, .. }))));
}

#[test]
fn one_of_two_disks_opens_alone_only_if_it_is_newer() {
    let rig = Rig::new(12, 2);
    let store = rig.open();
    rig.write(&store, 0, 50, 1);
    rig.cut_power();
    for missing in 0..2 {
        assert!(matches!(rig.open_without(&[missing]), Err(PoolError::Array(OpenError::LoneHalf))));
        rig.cut_power();
    }
    let store = rig.open();
    rig.media[1].inject(Fault::always(Operation::Write, EIO));
    rig.write(&store, 0, 50, 2);
    rig.cut_power();
    rig.media[1].clear_faults();
    assert!(rig.open_without(&[0]).is_err(), "the stale disk");
    rig.cut_power();
    let store = rig.open_without(&[1]).unwrap();
    (0..50).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(2)));
}

#[test]
fn a_flush_that_fails_in_a_commit_acknowledges_nothing_by_a_later_one() {
    let rig = Rig::new(2315, 3);
    let (disks, world) = (rig.disks(&[1]), rig.world.borrow().clone());
    let array = rig.block_on(async {
        let sink = Rc::new(|_| {});
        Array::open(disks, world, BufferPool::new(1 << 20), sink).await.unwrap().0
    });
    rig.block_on(array.commit(b"degraded".to_vec())).unwrap();
    // One disk writes its superblock slowly, the flush of the other one fails meanwhile.
    let slow = Fault::once(Operation::Write, Effect::Stall(Duration::from_millis(100)));
    rig.media[0].inject(slow.within(0..1 << 20));
    rig.media[2].inject(Fault::once(Operation::Flush, EIO));
    let (committing, outcome) = (array.clone(), Rc::new(RefCell::new(None)));
    let committed = outcome.clone();
    rig.world.borrow().spawn(Box::pin(async move {
        *committed.borrow_mut() = Some(committing.commit(b"next".to_vec()).await);
    }));
    rig.wait(Duration::from_millis(10));
    assert_eq!(rig.media[2].counters().flush_errors, 1);
    assert_eq!(*outcome.borrow(), Some(Err(ArrayError::Offline)), "it does not wait for the slow one");
    // The next flush does not make the dropped data durable, even if it succeeds.
    assert_eq!(rig.block_on(array.flush()), Err(ArrayError::Offline));
}

#[test]
fn no_space_under_a_file_is_a_full_pool_and_no_broken_disk() {
    let rig = Rig::new(13, 4);
    let store = rig.open();
    rig.write(&store, 0, 50, 1);
    rig.media[1].limit_space(Some(0));
    let waiting = rig.append(&store, 0, 200, 2);
    rig.wait(Duration::from_secs(60));
    assert!(store.array().is_starved());
    let told = |kind: &str| rig.events.borrow().iter().filter(|event| event.kind == kind).count();
    assert_eq!((told("disk-no-space"), told("disk-space-back")), (1, 0), "reported once");
    assert_eq!(rig.block_on(rig.append(&store, 500, 1, 3)), Err(StoreError::OutOfSpace));
    assert_eq!(rig.read_round(&store, 30), Ok(1), "reads go on");
    rig.media[1].limit_space(None);
    rig.block_on(waiting).unwrap();
    assert_eq!((told("disk-no-space"), told("disk-space-back")), (1, 1));
    rig.write(&store, 500, 1, 3);
    assert!(store.array().status().iter().all(|disk| disk.state == DiskState::Ok));
}

#[test]
fn an_acknowledged_batch_that_is_destroyed_is_never_dropped_silently() {
    for seed in 1..10 {
        let rig = Rig::new(seed, 4);
        let store = rig.open();
        (0..5).for_each(|n| rig.write(&store, n * 10, 10, 1));
        rig.wait(Duration::from_millis(50));
        rig.cut_power();
        let newest = rig.headers().into_iter().filter(|(header, _, _)| !header.entries.is_empty());
        let (header, slot, offset) = newest.max_by_key(|(header, _, _)| header.number).unwrap();
        let parity = header.layout().parity_slot().unwrap();
        for slot in [slot, usize::from(parity.0)] {
            rig.media[slot].make_unreadable(offset..offset + BLOCK_SIZE as u64);
        }
        let error = rig.open_without(&[]).err().unwrap();
        assert!(error.to_string().contains("was acknowledged"), "seed {seed}: {error}");
    }
}

#[test]
fn data_that_does_not_fit_narrower_stripes_is_served_without_redundancy() {
    let rig = Rig::new(14, 3);
    let store = rig.open();
    let capacity = store.usage().capacity_bytes / BLOCK_SIZE as u64;
    let filled = capacity / 50 * 45;
    (0..filled / 45).for_each(|n| rig.write(&store, n * 45, 45, 1));
    rig.media[2].inject(Fault::always(Operation::Write, EIO));
    for round in 2..5 {
        (0..filled / 45).for_each(|n| rig.write(&store, n * 31 % (filled / 45) * 45, 45, round));
    }
    let all = store.array().geometry().all_slots();
    let open = store.segments().into_iter().filter(|(_, segment)| segment.state == SegmentState::Open);
    assert!(open.into_iter().all(|(_, segment)| segment.members == all), "wide, one column missing");
    let store = rig.restart(store);
    (0..filled / 45 * 45).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(4)));
}

#[test]
fn no_space_for_a_superblock_is_no_broken_disk() {
    let rig = Rig::new(15, 3);
    let store = rig.open();
    rig.write(&store, 0, 50, 1);
    rig.media[0]
        .inject(Fault::always(Operation::Write, Effect::Fail(DiskErrorKind::NoSpace)).within(0..1 << 20));
    let closing = store.clone();
    let (done, mut closed) = futures::channel::oneshot::channel();
    rig.world.borrow().spawn(Box::pin(async move {
        closing.close().await;
        let _ = done.send(());
    }));
    rig.wait(Duration::from_secs(5));
    assert_eq!(closed.try_recv(), Ok(None), "the commit waits");
    assert!(rig.events.borrow().iter().any(|event| event.kind == "disk-no-space"));
    rig.media[0].clear_faults();
    rig.block_on(closed).unwrap();
    let store = rig.restart(store);
    assert_eq!(store.array().live().width(), 3);
}

#[test]
fn random_overwrites_go_on_in_a_pool_that_is_too_full_for_narrower_stripes() {
    let rig = Rig::new(16, 3);
    let store = rig.open();
    let blocks = store.usage().capacity_bytes / BLOCK_SIZE as u64 * 95 / 100;
    (0..blocks).for_each(|address| rig.write(&store, address, 1, 1));
    rig.media[2].inject(Fault::always(Operation::Write, EIO));
    (0..blocks * 3).for_each(|n| rig.write(&store, n * 7919 % blocks, 1, 2 + n / blocks));
    (0..blocks).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(4)));
    assert_eq!(rig.block_on(store.audit()), Ok(()));
}

#[test]
fn sparse_blocks_fill_the_pool_as_well() {
    let rig = Rig::new(17, 2);
    let store = rig.open();
    let blocks = store.usage().capacity_bytes / BLOCK_SIZE as u64;
    for round in 1..4 {
        (0..blocks).for_each(|n| rig.write(&store, n * 7919 % blocks * 1000, 1, round));
    }
    let refused = rig.block_on(rig.append(&store, 1, 1, 4));
    assert_eq!(refused, Err(StoreError::OutOfSpace));
    let store = rig.restart(store);
    (0..blocks).for_each(|n| assert_eq!(rig.read_round(&store, n * 1000), Ok(3)));
}

#[test]
fn holes_take_no_space_once_checkpoints_have_passed_them() {
    let rig = Rig::new(18, 3);
    let store = rig.open();
    let blocks = store.usage().capacity_bytes / BLOCK_SIZE as u64 / 2;
    // Always new addresses: the volume is far larger than the pool.
    for turn in 0..20 {
        (0..blocks / 30).for_each(|n| rig.write(&store, turn * blocks + n * 30, 30, 1));
        let hole = BlockWrite::Hole { address: BlockAddress(turn * blocks), count: blocks };
        rig.block_on(store.append(VOLUME, rig.version(), vec![hole])).unwrap();
    }
    assert_eq!(store.usage().used_bytes, 0);
    for _ in 0..2 {
        rig.block_on(store.close());
    }
    let before = store.statistics().checkpoint_blocks.get();
    rig.block_on(store.close());
    let last = store.statistics().checkpoint_blocks.get() - before;
    assert!(last < 10, "a checkpoint of an empty pool takes {last} blocks");
    let store = rig.restart(store);
    (0..20).for_each(|turn| assert_eq!(rig.read_round(&store, turn * blocks + 7), Ok(0)));
}

#[test]
fn a_huge_unmap_or_drop_yields_and_is_atomic_after_a_crash() {
    for drops in [false, true] {
        let (mut most_seen, mut is_cut) = (0, false);
        // The seed decides the task order.
        for seed in 19..23 {
            // The removal takes effect at one instant of virtual time. The first run finds that instant, and the others
            // observe it.
            let (when, _) = remove_everything(seed, drops, Duration::from_secs(3600), false);
            let (_, seen) = remove_everything(seed, drops, when, false);
            assert!(seen.is_sorted_by(|a, b| a > b), "{seen:?}");
            most_seen = most_seen.max(seen.len());
            let (_, seen) = remove_everything(seed, drops, when, true);
            is_cut |= seen.last() > Some(&0);
        }
        assert!(most_seen > 3, "in several steps: {most_seen}");
        assert!(is_cut, "the power failed in between");
    }
}

/// Unmaps or drops a volume with more map pages than one step removes. Returns when that took effect, and the mapped
/// block counts seen between steps from `look_after` on. With `cuts`, the power fails at the first intermediate step.
fn remove_everything(seed: u64, drops: bool, look_after: Duration, cuts: bool) -> (Duration, Vec<u64>) {
    let rig = Rig::new(seed, 3);
    let store = rig.open();
    let blocks = store.usage().capacity_bytes / BLOCK_SIZE as u64 - 100;
    (0..blocks).for_each(|n| rig.write(&store, n * 64, 1, 1));
    let start = rig.executor.now();
    let seen: Rc<RefCell<Vec<u64>>> = Rc::default();
    let (watched, log, world) = (store.clone(), seen.clone(), rig.world.borrow().clone());
    rig.world.borrow().spawn(Box::pin(async move {
        world.sleep(look_after).await;
        loop {
            let used = watched.usage().used_bytes / BLOCK_SIZE as u64;
            if log.borrow().last() != Some(&used) {
                log.borrow_mut().push(used);
            }
            if used == 0 || (cuts && used < blocks) {
                return if cuts {
                    world.crash()
                };
            }
            yield_now().await;
        }
    }));
    let (removing, version, executor) = (store.clone(), rig.version(), rig.world.borrow().clone());
    let hole = BlockWrite::Hole { address: BlockAddress(0), count: blocks * 64 };
    let finished = Rc::new(std::cell::Cell::new(Duration::ZERO));
    let noted = finished.clone();
    rig.world.borrow().spawn(Box::pin(async move {
        let done = match drops {
            true => removing.drop_volume(VOLUME).await,
            false => removing.append(VOLUME, version, vec![hole]).await,
        };
        done.unwrap();
        noted.set(executor.now().since(start));
    }));
    rig.wait(Duration::from_secs(1));
    let store = rig.restart(store);
    assert_eq!(
        (store.usage().used_bytes, rig.block_on(store.audit())),
        (0, Ok(())),
        "the removal is logged, so it is complete"
    );
    (0..blocks).for_each(|n| assert_eq!(rig.read_round(&store, n * 64), Ok(0)));
    (finished.get(), seen.take())
}

#[test]
fn host_data_never_passes_for_a_batch_header() {
    // With the real key such blocks do stop recovery, which shows that the forgery is otherwise valid.
    for (key, opens) in [(LogKey([0; 16]), true), (LOG_KEY, false)] {
        let rig = Rig::new(21, 3);
        let store = rig.open();
        rig.write(&store, 0, 1, 1);
        let newest =
            rig.headers().into_iter().map(|(header, _, _)| header).max_by_key(|header| header.number);
        let newest = newest.unwrap();
        let forge = |address: u64| {
            let forged = BatchHeader {
                key,
                incarnation: newest.incarnation + 1 + address % 2,
                number: newest.number + 1000,
                acknowledged_through: newest.number + 999,
                entries: Vec::new(),
                height: 1,
                ..newest.clone()
            };
            let data = AlignedBuf::copy_of(&forged.encode().0).freeze();
            BlockWrite::Data { address: BlockAddress(address), checksum: Crc32::of(&data), data }
        };
        rig.block_on(store.append(VOLUME, rig.version(), (0..8).map(forge).collect())).unwrap();
        rig.cut_power();
        drop(store);
        let opened = rig.open_without(&[]);
        assert_eq!(opened.is_ok(), opens, "{:?}", opened.err());
    }
}

#[test]
fn repeated_power_cuts_during_a_commit_leave_a_superblock() {
    for seed in 1..400 {
        assert!(survives_repeated_power_cuts(seed), "seed {seed}");
    }
}

/// One generation reaches some disks, and the next open writes a newer one. A power cut during either must leave a
/// valid superblock copy on each disk.
fn survives_repeated_power_cuts(seed: u64) -> bool {
    let rig = Rig::new(seed, 3);
    for cut in 0..4 {
        let opening = rig.start_opening();
        rig.wait(Duration::from_micros(300 + (seed * 131 + cut * 577) % 3000));
        drop(opening);
        rig.cut_power();
    }
    rig.open_without(&[]).is_ok_and(|store| store.array().live().width() == 3)
}

const POOL: Uuid = Uuid([9; 16]);
const LOG_KEY: LogKey = LogKey([0x5e; 16]);
const VOLUME: VolumeId = VolumeId(1);
const SEGMENT_BYTES: u64 = 32 * BLOCK_SIZE as u64;
const DISK_BYTES: u64 = (1 << 20) + 48 * SEGMENT_BYTES;
const EIO: Effect = Effect::Fail(DiskErrorKind::Io(libc::EIO));
const _: () = assert!(COPY_OFFSETS[1] + SUPERBLOCK_BYTES as u64 <= 1 << 20);
