//! Disks that are slow but have not failed.

use super::*;

#[test]
fn a_sector_that_takes_eight_seconds_is_read_from_parity_and_its_disk_stays() {
    let rig = Rig::new(70, 4);
    let store = rig.open();
    rig.write(&store, 0, 60, 1);
    let (disk, at) = rig.find_block(7, 1)[0];
    rig.media[disk]
        .inject(Fault::always(Operation::Read, Effect::Stall(Duration::from_secs(8))).within(at..at + 4096));
    let start = rig.executor.now();
    assert_eq!(rig.read_round(&store, 7), Ok(1));
    assert!(rig.executor.now().since(start) < Duration::from_secs(1));
    rig.wait(Duration::from_secs(90));
    assert!(store.array().is_whole());
}

#[test]
fn a_write_that_takes_eight_seconds_costs_no_disk() {
    let rig = Rig::new(71, 4);
    let store = rig.open();
    rig.media[2].inject(Fault::once(Operation::Write, Effect::Stall(Duration::from_secs(8))));
    rig.write(&store, 0, 60, 1);
    assert!(store.array().is_whole());
}

#[test]
fn a_disk_that_the_pool_needs_is_waited_for() {
    for (is_rebuilding, operation) in
        [(false, Operation::Read), (false, Operation::Write), (true, Operation::Read)]
    {
        let rig = Rig::new(72, 4);
        let store = rig.open();
        (0..10).for_each(|part| rig.write(&store, part * 40, 40, 1));
        rig.block_on(store.array().remove_disk(Slot(1), "it is dead")).unwrap();
        rig.media[2].inject(Fault::once(operation, Effect::Stall(Duration::from_secs(300))));
        if is_rebuilding {
            rig.join(&store, 1, &SimulatedMedium::new("new", DISK_BYTES, 7299));
            rig.wait_until_rebuilt(&store);
        }
        rig.write(&store, 400, 40, 1);
        (0..440).for_each(|address| assert_eq!(rig.read_round(&store, address), Ok(1)));
        assert!(store.array().live().contains(Slot(2)) && !store.is_offline());
    }
}

#[test]
fn a_scrub_does_not_take_a_write_in_flight_for_corruption() {
    let stall = |millis| Effect::Stall(Duration::from_millis(millis));
    for slow_writer in 0..4 {
        let rig = Rig::new(73, 4);
        let store = rig.open();
        rig.write(&store, 0, 8, 1);
        let (segment, _) =
            store.segments().into_iter().find(|(_, segment)| segment.live_blocks >= 8).unwrap();
        rig.media[slow_writer].inject(Fault::once(Operation::Write, stall(10)));
        let overwrite = rig.append(&store, 0, 8, 2);
        rig.world.borrow().spawn(Box::pin(async move { overwrite.await.unwrap() }));
        rig.wait(Duration::from_millis(2));
        // The overwrite settles while the scrub waits for this disk.
        rig.media[(slow_writer + 1) % 4].inject(Fault::once(Operation::Read, stall(30)));
        let report = rig.block_on(store.scrub_segment(segment)).unwrap();
        assert_eq!((report.found, report.repaired), (0, 0), "disk {slow_writer}");
    }
}
