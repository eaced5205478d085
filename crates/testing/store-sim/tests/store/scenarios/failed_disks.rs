//! Disks that fail, hang, vanish or return wrong data.

use super::*;

#[test]
fn scenario_20_a_latent_error_besides_a_dead_disk_harms_one_block_and_no_new_data() {
    let rig = Rig::new(20, 4);
    let store = rig.open();
    rig.write(&store, 0, 40, 1);
    rig.media[0].inject(Fault::always(Operation::Flush, EIO));
    rig.write(&store, 200, 1, 2); // the write that meets the failure
    rig.write(&store, 100, 40, 2);
    assert_eq!(store.array().live().width(), 3);
    store.array().let_go(Slot(0));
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
    rig.wait_for_counts();
    assert_eq!(store.usage().used_bytes, 21 * BLOCK_SIZE as u64);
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
