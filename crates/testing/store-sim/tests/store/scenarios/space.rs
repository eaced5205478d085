//! Full pools, quotas and reservations, and the space that holes take.

use futures::FutureExt;

use super::*;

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
        let mut unmapped = Box::pin(store.append(VOLUME, rig.version(), vec![hole]));
        rig.wait(Duration::from_micros(10 * round));
        if unmapped.as_mut().now_or_never().is_some() {
            rig.write(store, 0, 10, round);
        } else {
            let overwritten = rig.append(store, 0, 10, round);
            rig.block_on(unmapped).unwrap();
            met += u64::from(rig.read_round(store, 0) == Ok(0));
            let elsewhere = rig.block_on(rig.append(store, capacity, 10, round));
            assert_eq!(elsewhere, Err(StoreError::OutOfSpace), "the space is reserved");
            rig.block_on(overwritten).unwrap();
        }
        rig.wait_for_counts();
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
            BlockWrite::block(BlockAddress(block), data)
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
    rig.write(&store, 100, 10, 1);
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
fn no_space_under_a_file_is_a_full_pool_and_no_broken_disk() {
    let rig = Rig::new(13, 4);
    let store = rig.open();
    rig.write(&store, 0, 50, 1);
    rig.media[1].limit_space(Some(0));
    let waiting = rig.append(&store, 0, 200, 2);
    rig.wait(Duration::from_secs(60));
    assert!(store.array().is_starved());
    let count_of = |kind: &str| rig.events.borrow().iter().filter(|event| event.kind == kind).count();
    assert_eq!((count_of("disk-no-space"), count_of("disk-space-back")), (1, 0), "reported once");
    assert_eq!(rig.block_on(rig.append(&store, 500, 1, 3)), Err(StoreError::OutOfSpace));
    assert_eq!(rig.read_round(&store, 30), Ok(1), "reads go on");
    rig.media[1].limit_space(None);
    rig.block_on(waiting).unwrap();
    assert_eq!((count_of("disk-no-space"), count_of("disk-space-back")), (1, 1));
    rig.write(&store, 500, 1, 3);
    assert!(store.array().status().iter().all(|disk| disk.state == DiskState::Ok));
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
    rig.wait_for_counts();
    assert_eq!(store.usage().used_bytes, 0);
    assert!(store.map_usage().rows < 5, "{:?}", store.map_usage());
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
