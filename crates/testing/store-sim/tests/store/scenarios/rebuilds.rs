//! Disks that are replaced, and their rebuilds.

use super::*;

#[test]
fn a_checkpoint_in_fresh_segments_is_rebuilt_onto_a_new_disk_after_a_restart() {
    let mut rig = Rig::new(44, 4);
    let store = rig.open();
    rig.write(&store, 0, 40, 1);
    rig.block_on(store.close());
    let store = rig.restart(store);
    // The segment table in the checkpoint is older than the segments that the checkpoint itself took.
    rig.block_on(store.array().remove_disk(Slot(1), "failed by the test")).unwrap();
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
        rig.block_on(store.array().remove_disk(Slot(1), "failed by the test")).unwrap();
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
        rig.block_on(store.array().remove_disk(Slot(1), "failed by the test")).unwrap();
        rig.join(&store, 1, &SimulatedMedium::new("first", DISK_BYTES, 4898));
        // The rebuild stalls in a read. Writes in the meantime rely on the first new disk.
        rig.media[0].inject(Fault::always(Operation::Read, Effect::Stall(Duration::from_millis(200))));
        let writes = (24..48).map(|part| rig.append(&store, part * 40, 40, 1));
        rig.block_on(futures::future::try_join_all(writes)).unwrap();
        rig.block_on(store.array().remove_disk(Slot(1), "it fails as well")).unwrap();
        let second = SimulatedMedium::new("second", DISK_BYTES, 4899);
        rig.join(&store, 1, &second);
        rig.media[1] = second;
        rig.media[0].clear_faults();
        // The power fails while the second new disk is partly rebuilt.
        let begun = store.array().unproven_count_on(store.array().rebuilding());
        while store.array().unproven_count_on(store.array().rebuilding()) + rebuilt > begun {
            rig.wait(Duration::from_micros(100));
        }
        let store = rig.restart(store);
        rig.wait_until_rebuilt(&store);
        rig.block_on(store.array().remove_disk(Slot(0), "a third one")).unwrap();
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
        rig.block_on(store.array().remove_disk(Slot(1), "failed by the test")).unwrap();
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
    rig.block_on(store.array().remove_disk(Slot(1), "failed by the test")).unwrap();
    let new = SimulatedMedium::new("new", DISK_BYTES, 5399);
    // The heads' next segments are no part of the total. Only a restart after their first batch makes them due.
    let mut segments = store.segments();
    segments.retain(|(_, segment)| segment.state != SegmentState::Open || segment.last_batch > 0);
    rig.join(&store, 1, &new);
    rig.media[1] = new;
    let progress = || {
        store
            .array()
            .rebuild()
            .and_then(|rebuild| store.rebuild_progress_of(rebuild.slot))
            .expect("it has not ended")
            .segments
    };
    while progress().1 + 2 < progress().0 {
        rig.wait(Duration::from_micros(100));
    }
    let (total, done) = progress();
    let store = rig.restart(store);
    segments.retain(|(index, _)| store.array().unproven_on(*index).contains(Slot(1)));
    assert!(segments.len() as u64 <= total - done + 8, "{done} of {total} were done, but not {segments:?}");
    rig.wait_until_rebuilt(&store);
    rig.block_on(store.array().remove_disk(Slot(0), "another one")).unwrap();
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
        assert!(!rig.block_on(store.array().replace_with_spare(Slot(1), None)).unwrap(), "there is no spare");
        rig.block_on(store.array().add_spare_for(gemel_array::Tier::Capacity, disk, Uuid([9; 16]))).unwrap();
        assert!(rig.block_on(store.array().replace_with_spare(Slot(1), None)).unwrap());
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
        rig.block_on(store.array().remove_disk(Slot(0), "failed by the test")).unwrap();
        (0..320).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(1), "{address}"));
    }
}
