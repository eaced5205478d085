//! Snapshots and copies, which share blocks.

use super::*;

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
    rig.wait_for_counts();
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
    rig.wait_for_counts();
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
    rig.wait_for_counts();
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
fn known_damage_is_not_shared_and_damage_found_later_follows_the_copy() {
    for is_known in [true, false] {
        let (rig, copy) = (Rig::new(53, 4), VolumeId(2));
        let store = rig.open();
        rig.block_on(store.put_volume(copy, rig.version(), b"copy")).unwrap();
        rig.write(&store, 0, 256, 1);
        let (_, at) = rig.find_block(100, 1)[0];
        rig.media.iter().for_each(|medium| medium.rot(at..at + BLOCK_SIZE as u64));
        if !is_known {
            rig.share(&store, copy, 0, 256);
        }
        assert!(rig.read_round(&store, 100).is_err());
        if is_known {
            assert!(!matches!(rig.block_on(store.share(VOLUME, BlockAddress(0), 256)), Ok(Some(_))));
            continue;
        }
        rig.block_on(store.drop_volume(VOLUME)).unwrap();
        (0..3).for_each(|_| rig.block_on(store.check_damage(false)).unwrap());
        assert_eq!(Vec::from_iter(store.unreadable_blocks().into_keys()), [copy]);
    }
}
