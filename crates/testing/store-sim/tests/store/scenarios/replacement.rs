//! A second accident while a disk is replaced, or after one was failed by mistake.

use gemel_array::mutant::{FOUND_BY_REPLACEMENTS, Mutant, with};
use gemel_test_support::mutant_search::{self as search, Found};

use super::*;

#[test]
fn any_disk_may_die_while_another_is_replaced() {
    for (victim, restarts) in (0..5).flat_map(|victim| [(victim, false), (victim, true)]) {
        let (rig, mut store) = replacing(victim as u64);
        if restarts {
            store = rig.restart(store);
            assert!(store.array().is_replacing());
        }
        assert_eq!(store.array().redundancy(), 1);
        rig.media[victim].inject(Fault::always(Operation::Write, EIO));
        rig.write(&store, 0, 40, 2);
        rig.wait(Duration::from_secs(30));
        let in_slot = store.array().status().remove(OLD.index()).path.unwrap();
        assert_eq!(in_slot, if victim == NEW { "disk1" } else { "new" });
        assert_eq!(store.array().is_whole(), [OLD.index(), NEW].contains(&victim));
        rig.cut_power();
        check(&rig, &rig.open_without(&[victim]).unwrap(), 40);
    }
}

#[test]
fn any_disk_may_die_while_another_leaves() {
    for (victim, restarts) in (0..4).flat_map(|victim| [(victim, false), (victim, true)]) {
        let (rig, mut store) = filled(victim as u64);
        store.set_rebuild_priority(RebuildPriority::Low);
        rig.block_on(store.shrink(gemel_array::MemberSet::EMPTY.with(OLD))).unwrap();
        if restarts {
            store = rig.restart(store);
        }
        assert!(store.array().leaving().contains(OLD));
        rig.media[victim].disappear(false);
        rig.write(&store, 0, 40, 2);
        rig.wait(Duration::from_secs(30));
        check(&rig, &store, 40);
        rig.cut_power();
        check(&rig, &rig.open_without(&[victim]).unwrap(), 40);
    }
}

#[test]
fn a_cancelled_replacement_leaves_the_old_disk_complete() {
    let (rig, store) = replacing(1);
    rig.write(&store, 0, 40, 2);
    assert_eq!(rig.block_on(store.array().cancel_replacement(NEW_ID)), Ok(true));
    let store = rig.restart(store);
    assert!(store.array().is_whole() && store.array().successor_status().is_none());
    rig.cut_power();
    check(&rig, &rig.open_without(&[0, NEW]).unwrap(), 40);
}

#[test]
fn the_new_disk_lacks_nothing_after_power_failures_and_write_errors() {
    for seed in 0..24 {
        let (rig, mut store) = replacing(seed);
        for round in 0..3 {
            if seed % 4 == 3 && round == 0 {
                rig.media[NEW].inject(Fault::always(Operation::Write, EIO));
            }
            (0..4).for_each(|part| rig.write(&store, part * 10, 10, 2));
            if seed % 8 == 7 {
                // Recovery repairs only what was written after the checkpoint.
                rig.write(&store, 40, BLOCKS - 40, 1);
                rig.block_on(store.renew_checkpoint()).unwrap();
            }
            drop(rig.append(&store, 0, 40, 2));
            rig.wait(Duration::from_micros(seed * 37 + round * 150));
            rig.media[NEW].clear_faults();
            // The members keep what was in flight, and the new disk does not.
            rig.media
                .iter()
                .enumerate()
                .for_each(|(disk, medium)| medium.crash_keeping(if disk == NEW { 0 } else { 1_000_000 }));
            store = rig.restart(store);
            store.set_rebuild_priority(RebuildPriority::Low);
        }
        rig.wait_until_rebuilt(&store);
        assert_eq!(scrub(&rig, &store), 0, "seed {seed}");
        rig.block_on(store.array().remove_disk(Slot(0), "failed by the test")).unwrap();
        check(&rig, &store, 40);
    }
}

#[test]
fn a_power_failure_during_the_first_write_to_a_new_disk_leaves_a_pool_that_opens() {
    for seed in 0..40 {
        // The superblock of so many disks has several sectors.
        let mut rig = Rig::new(seed, 16);
        let array = rig.open().array().clone();
        rig.media.push(SimulatedMedium::new("new", DISK_BYTES, seed));
        let (new, written) = (rig.disks(&[]).remove(16), rig.media[16].watch(0..512));
        rig.world
            .borrow()
            .spawn(Box::pin(async move { drop(array.begin_replacement(OLD, new, NEW_ID, false).await) }));
        rig.block_on(written.wait());
        rig.cut_power();
        assert!(rig.open().array().is_whole());
    }
}

#[test]
fn a_new_disk_that_has_missed_a_write_is_not_used_after_a_restart() {
    let (rig, store) = replacing(1);
    rig.wait(Duration::from_millis(20));
    assert!(store.array().is_replacing());
    rig.media[NEW].inject(Fault::always(Operation::Write, EIO));
    rig.write(&store, 0, 40, 2);
    rig.media[NEW].clear_faults();
    let store = rig.restart(store);
    assert!(!store.array().is_replacing());
    check(&rig, &store, 40);
}

#[test]
fn hosts_wait_only_briefly_for_a_new_disk_that_hangs() {
    let (rig, store) = replacing(1);
    let began = rig.executor.now();
    rig.media[NEW].stall_until(gemel_base::runtime::Instant(began.0 + 3_600_000_000_000));
    rig.write(&store, 0, 40, 2);
    assert!(rig.executor.now().since(began) < Duration::from_secs(6));
    assert!(!store.array().is_replacing() && store.array().is_redundant());
    check(&rig, &store, 40);
}

#[test]
fn a_disk_that_was_failed_by_mistake_gives_its_data_back() {
    for (returns, restarts) in [(false, false), (false, true), (true, false), (true, true)] {
        let (mut rig, mut store) = filled(7);
        rig.keeps_former_disks = true;
        rig.block_on(store.renew_checkpoint()).unwrap();
        let places = (0..BLOCKS).step_by(3).map(|address| rig.find_block(address, 1)[0]);
        places
            .filter(|(disk, _)| *disk == 2)
            .for_each(|(_, at)| rig.media[2].rot(at..at + BLOCK_SIZE as u64));
        rig.block_on(store.array().fail(OLD, "failed by mistake")).unwrap();
        store.set_rebuild_priority(RebuildPriority::Low);
        if returns {
            store.array().let_go(OLD);
        } else {
            rig.media.push(SimulatedMedium::new("new", DISK_BYTES, 99));
        }
        rig.join(&store, OLD.0, &rig.media[if returns { OLD.index() } else { NEW }]);
        if restarts {
            store = rig.restart(store);
        }
        rig.wait_until_rebuilt(&store);
        assert!(store.array().former_disks().is_empty());
        assert_eq!(scrub(&rig, &store), 0);
        check(&rig, &store, 0);
    }
}

#[test]
fn an_accepted_pool_has_all_data_when_a_disk_dies_after_another_was_failed_by_mistake() {
    let returned = (8..28).map(|seed| (seed, Some(OLD.index())));
    for (seed, in_slot) in returned.chain([(8, None), (8, Some(NEW))]) {
        let (mut rig, store) = filled(seed);
        rig.block_on(store.renew_checkpoint()).unwrap();
        store.set_rebuild_priority(RebuildPriority::Low);
        rig.block_on(store.array().remove_disk(OLD, "failed by mistake")).unwrap();
        rig.media.extend((in_slot == Some(NEW)).then(|| SimulatedMedium::new("new", DISK_BYTES, 99)));
        in_slot.into_iter().for_each(|disk| rig.join(&store, OLD.0, &rig.media[disk]));
        // Most runs lose power during a write to the old disk that is larger than a superblock, if there is one.
        for _ in 0..400 {
            if seed < 12 || rig.media[OLD.index()].unflushed_pages() < 8 {
                rig.wait(Duration::from_micros(50));
            }
        }
        assert!(!store.array().is_whole());
        rig.media[OLD.index()].crash_keeping(0);
        rig.cut_power();
        assert!(rig.open_without(&[2]).is_err());
        let (world, events) = (rig.world.borrow().clone(), gemel_base::event::discard());
        let opening =
            Array::open_accepting((rig.disks(&[2]), true), world.clone(), BufferPool::new(0), events.clone());
        let (array, _) = rig.block_on(opening).unwrap();
        let store = rig.block_on(Store::open(array, world, rig.options.clone(), events)).unwrap().0;
        for segment in (0..store.array().geometry().segment_count).map(SegmentIndex) {
            assert_eq!(rig.block_on(store.scrub_segment(segment)).unwrap().unrecoverable, []);
        }
        // Only a page that the power failure has destroyed gives a read error.
        for status in store.array().status() {
            let spoiled = || rig.media[status.slot.index()].counters().crash_spoiled_pages;
            assert!(status.read_errors == 0 || seed >= 12 && spoiled() > 0, "seed {seed}: {status:?}");
        }
        store.array().former_disks().iter().for_each(|(_, path)| store.array().let_go_of(path));
        check(&rig, &store, 0);
    }
}

#[test]
fn recovery_reads_the_checkpoint_and_the_log_from_a_disk_that_was_failed_by_mistake() {
    for damaged in [0, 2, 3] {
        let (mut rig, store) = filled(9);
        rig.keeps_former_disks = true;
        rig.block_on(store.renew_checkpoint()).unwrap();
        (0..8).for_each(|part| rig.write(&store, part * 5, 5, 2));
        // The power fails before the checkpoint that follows the loss of a disk.
        rig.block_on(store.array().fail(OLD, "failed by mistake")).unwrap();
        rig.cut_power();
        rig.media[damaged].rot(gemel_array::Geometry::RESERVED_BYTES..DISK_BYTES);
        check(&rig, &rig.open(), 40);
    }
}

#[test]
fn a_former_disk_is_not_read_beyond_its_end() {
    let (rig, store) = filled(2);
    let (array, small) = (store.array(), SimulatedMedium::new("small", DISK_BYTES / 2, 1));
    array.add_former_disk(OLD, SimulatedDisk::open(&small, rig.world.borrow().clone()));
    let is_read = |index| array.fallbacks(index).any(|fallback| fallback.is_fallback_for(OLD, index));
    assert_eq!([0, array.geometry().segment_count - 1].map(SegmentIndex).map(is_read), [true, false]);
}

#[test]
fn a_lost_block_is_one_error_until_it_is_rewritten() {
    let (rig, store) = filled(3);
    let (lost, (disk, at)) = only_copy(&rig);
    let absent = Slot((disk as u8 + 1) % 4);
    rig.media[absent.index()].disappear(false);
    rig.write(&store, 0, 40, 2);
    rig.media[disk].make_unreadable(at..at + BLOCK_SIZE as u64);
    (0..200).for_each(|_| assert!(rig.read_round(&store, lost).is_err()));
    let errors = || Vec::from_iter(store.array().status().iter().map(|status| status.read_errors));
    assert_eq!((errors()[disk], errors().iter().sum()), (1, 1));
    rig.join(&store, absent.0, &SimulatedMedium::new("new", DISK_BYTES, 99));
    rig.wait_until_rebuilt(&store);
    (0..200).for_each(|_| assert!(rig.read_round(&store, lost).is_err()));
    assert!(scrub(&rig, &store) > 0);
    assert_eq!(errors()[absent.index()], 0, "the new disk only lacks the block");
    assert!(errors().iter().sum::<u64>() <= 2, "{:?}", errors());
    (0..BLOCKS / 40).for_each(|part| rig.write(&store, part * 40, 40, 2));
    assert_eq!(scrub(&rig, &store), 0);
}

#[test]
fn a_lost_block_that_no_snapshot_shows_is_restored_in_place() {
    let (rig, store) = filled(4);
    let (lost, (_, at)) = only_copy(&rig);
    let data = rig.block_on(store.read(VOLUME, BlockAddress(lost), 1)).unwrap().remove(0);
    rig.block_on(store.renew_checkpoint()).unwrap();
    rig.media.iter().for_each(|medium| medium.rot(at..at + BLOCK_SIZE as u64));
    let store = rig.restart(store);
    assert!(rig.read_round(&store, lost).is_err());
    let restore = |data| {
        rig.block_on(gemel_store_api::Restore::restore(
            &store,
            VOLUME,
            Version::GREATEST,
            BlockAddress(lost),
            data,
        ))
    };
    assert_eq!((restore(AlignedBuf::zeroed(BLOCK_SIZE).freeze()), restore(data)), (Ok(false), Ok(true)));
    assert_eq!(rig.read_round(&store, lost), Ok(1));
}

#[test]
fn writes_count_as_stalled_while_the_disks_have_no_space() {
    let (rig, store) = filled(5);
    let is_stalled_after = |seconds: u32| {
        (0..seconds * 20)
            .map(|_| (rig.wait(Duration::from_millis(50)), store.poll_write_stall()).1)
            .last()
            .unwrap()
    };
    assert!(!is_stalled_after(20));
    rig.media[2].limit_space(Some(0));
    let waiting = rig.append(&store, 0, 40, 2);
    assert!(!is_stalled_after(1) && is_stalled_after(2));
    rig.media[2].limit_space(None);
    rig.block_on(waiting).unwrap();
    assert!(!store.poll_write_stall());
}

#[test]
#[ignore = "make mutants runs it"]
fn every_mutant_is_found() {
    search::all_are_found("array (replacement)", FOUND_BY_REPLACEMENTS, |mutant| {
        let scenario: fn() = match mutant {
            Mutant::SuccessorFailureNotRecorded => {
                a_new_disk_that_has_missed_a_write_is_not_used_after_a_restart
            }
            Mutant::FormerDiskNotRead => {
                recovery_reads_the_checkpoint_and_the_log_from_a_disk_that_was_failed_by_mistake
            }
            Mutant::ReturnedDiskRewritten => {
                an_accepted_pool_has_all_data_when_a_disk_dies_after_another_was_failed_by_mistake
            }
            _ => the_new_disk_lacks_nothing_after_power_failures_and_write_errors,
        };
        with(mutant, || Found::by_test(scenario))
    });
}

fn filled(seed: u64) -> (Rig, Store) {
    let rig = Rig::new(seed, 4);
    let store = rig.open();
    (0..BLOCKS / 40).for_each(|part| rig.write(&store, part * 40, 40, 1));
    (rig, store)
}

/// A pool that has just begun to replace [`OLD`].
fn replacing(seed: u64) -> (Rig, Store) {
    let (mut rig, store) = filled(seed);
    rig.media.push(SimulatedMedium::new("new", DISK_BYTES, 99));
    store.set_rebuild_priority(RebuildPriority::Low);
    rig.block_on(store.array().begin_replacement(OLD, rig.disks(&[]).remove(NEW), NEW_ID, false)).unwrap();
    (rig, store)
}

/// A block that no parity is equal to, with its disk and its offset.
fn only_copy(rig: &Rig) -> (u64, (usize, u64)) {
    let all = (100..BLOCKS).map(|address| (address, rig.find_block(address, 1)));
    all.filter(|(_, places)| places.len() == 1).map(|(address, places)| (address, places[0])).next().unwrap()
}

/// The errors that a scrub finds.
fn scrub(rig: &Rig, store: &Store) -> u64 {
    let segments = (0..store.array().geometry().segment_count).map(SegmentIndex);
    segments.map(|segment| rig.block_on(store.scrub_segment(segment)).unwrap().found).sum()
}

/// Reads all blocks, of which the first `rewritten` are from round 2.
fn check(rig: &Rig, store: &Store, rewritten: u64) {
    (0..BLOCKS).for_each(|address| {
        assert_eq!(rig.read_round(store, address), Ok(1 + u64::from(address < rewritten)), "{address}")
    });
}

const BLOCKS: u64 = 1200;
const OLD: Slot = Slot(1);
/// The index of the new disk among the media.
const NEW: usize = 4;
const NEW_ID: Uuid = Uuid([77; 16]);
