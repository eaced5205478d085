//! Power failures: what recovery keeps, and what it refuses.

use super::*;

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
            rig.wait_for_counts();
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
fn an_acknowledged_batch_that_is_destroyed_is_never_dropped_silently() {
    for seed in 1..10 {
        let rig = Rig::new(seed, 4);
        let store = rig.open();
        (0..5).for_each(|n| rig.write(&store, n * 10, 10, 1));
        rig.wait(Duration::from_millis(50));
        rig.cut_power();
        let newest = rig.headers().into_iter().filter(|(header, _, _)| header.entries.len() > 1);
        let (header, slot, offset) = newest.max_by_key(|(header, _, _)| header.number).unwrap();
        let parity = header.layout().parity_slot().unwrap();
        for slot in [slot, usize::from(parity.0)] {
            rig.media[slot].make_unreadable(offset..offset + BLOCK_SIZE as u64);
        }
        let error = rig.open_without(&[]).err().unwrap();
        assert!(error.to_string().contains("was acknowledged"), "seed {seed}: {error}");
    }
}

/// The power fails before, during or after the merge that releases the blocks.
#[test]
fn a_huge_unmap_or_drop_is_atomic_after_a_crash() {
    for (drops, delay_us) in
        [0, 1000, 1_001_000, 1_003_000].into_iter().flat_map(|delay| [(false, delay), (true, delay)])
    {
        let rig = Rig::new(19, 3);
        let store = rig.open();
        let blocks = store.usage().capacity_bytes / BLOCK_SIZE as u64 - 100;
        (0..blocks).for_each(|n| rig.write(&store, n * 64, 1, 1));
        let hole = BlockWrite::Hole { address: BlockAddress(0), count: blocks * 64 };
        match drops {
            true => rig.block_on(store.drop_volume(VOLUME)).unwrap(),
            false => rig.block_on(store.append(VOLUME, rig.version(), vec![hole])).unwrap(),
        }
        rig.wait(Duration::from_micros(delay_us));
        let store = rig.restart(store);
        (0..blocks).for_each(|n| assert_eq!(rig.read_round(&store, n * 64), Ok(0)));
        rig.wait_for_counts();
        assert_eq!((store.usage().used_bytes, rig.block_on(store.audit_exactly())), (0, Ok(())));
    }
}

#[test]
fn host_data_never_passes_for_a_batch_header() {
    // Not even with the log key, which every header contains.
    for key in [LogKey([0; 16]), LOG_KEY] {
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
            BlockWrite::block(BlockAddress(address), data)
        };
        rig.block_on(store.append(VOLUME, rig.version(), (0..8).map(forge).collect())).unwrap();
        rig.cut_power();
        drop(store);
        let opened = rig.open_without(&[]);
        assert!(opened.is_ok(), "{:?}", opened.err());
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
