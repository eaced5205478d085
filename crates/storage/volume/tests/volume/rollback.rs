//! Rollbacks on a real store, because the in-memory store does not implement them.

use bytes::Bytes;
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Array, FormatOptions};
use gemel_base::event::discard;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BlockAddress, Version};
use gemel_disk::Disk;
use gemel_store::{Store, StoreOptions};
use gemel_store_api::SnapshotStore;
use gemel_store_api::space::SpaceRule;
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::medium::SimulatedMedium;
use gemel_volume::SnapshotError;

use super::*;

const VOLUME: VolumeId = VolumeId(5);
/// 1 GiB: more than a rollback writes as one hole.
const BLOCKS: u64 = 1 << 18;

#[test]
fn a_large_hole_is_rolled_back_in_few_appends_without_losing_data() {
    let executor = Executor::new(1);
    let world = executor.world("node");
    let block = |value: u8| vec![Bytes::from(vec![value; 4096])];
    let work = async {
        let store = Rc::new(store(&world, 0).await);
        let geometry = DeviceGeometry { logical_block_bytes: 4096, block_count: BLOCKS };
        let volume = Volume::open(
            VolumeParameters { id: VOLUME, epoch: 1, next_sequence: 1, geometry },
            VolumeServices { store: store.clone(), runtime: world.clone(), pool: BufferPool::new(1 << 20) },
        );
        let kept = [3, 5000, BLOCKS - 1];
        for address in kept {
            volume.write(address, block(1)).await.unwrap();
        }
        let to = volume.take_snapshot(&record("good", 1)).await.unwrap();
        volume.unmap(0, BLOCKS).await.unwrap();
        volume.write(9000, block(2)).await.unwrap();
        let mark = volume.roll_back(to, &record("before", 2)).await.unwrap();
        volume.write(20_000, block(3)).await.unwrap();
        while volume.rollback().unwrap().is_some() {
            world.sleep(Duration::from_millis(1)).await;
        }
        let appends = volume.latest_version().sequence - mark.sequence;
        assert!(appends < 30, "{appends}, where pieces of 256 KiB would be 4096");
        let expected = kept.map(|address| (address, 1)).into_iter().chain([(9000, 0), (20_000, 3)]);
        for (address, value) in expected {
            let read = volume.read(address, 1).await.unwrap().concat();
            assert!(read.iter().all(|byte| *byte == value), "block {address} is not {value}");
        }
    };
    executor.block_on(work).unwrap();
}

#[test]
fn a_rollback_that_lacked_space_resumes_where_it_was() {
    for is_reopened in [false, true] {
        let executor = Executor::new(1);
        let world = executor.world("node");
        let work = async {
            let store = Rc::new(store(&world, StoreOptions::default().map_memory_bytes).await);
            let (mut volume, data) = (open_on(&store, &world, 1), Bytes::from(vec![1; 4096 * 4096]));
            volume.write(0, vec![data.clone()]).await.unwrap();
            let to = volume.take_snapshot(&record("good", 1)).await.unwrap();
            volume.unmap(0, 4096 * 8).await.unwrap();
            set_quota(&store, 4096 + 3072);
            volume.roll_back(to, &record("before", 2)).await.unwrap();
            world.sleep(Duration::from_millis(3500)).await;
            let status = volume.rollback_status().unwrap();
            assert_eq!(
                (status.cursor, status.error),
                (3072, Some(gemel_store_api::StoreError::OutOfSpace.into()))
            );
            if is_reopened {
                volume.close().await;
                volume = open_on(&store, &world, 2);
                // Even a cursor that claims too much loses nothing.
                volume.resume_rollback(status.mark, status.cursor + 512);
                volume.go_on_with_rollback();
            }
            set_quota(&store, 0);
            world.sleep(Duration::from_secs(3)).await;
            assert_eq!((volume.rollback(), store.statistics().written_blocks.get()), (Ok(None), 2 * 4096));
            assert!(volume.read(0, 4096 * 8).await.unwrap().concat() == data);
        };
        executor.block_on(work).unwrap();
    }
}

#[test]
fn the_name_of_a_deleted_target_is_free_during_its_rollback() {
    let executor = Executor::new(1);
    let world = executor.world("node");
    let work = async {
        let store = Rc::new(store(&world, StoreOptions::default().map_memory_bytes).await);
        let volume = open_on(&store, &world, 1);
        volume.write(0, vec![Bytes::from(vec![1; 4096 * 4096])]).await.unwrap();
        let to = volume.take_snapshot(&record("good", 1)).await.unwrap();
        volume.unmap(0, 4096).await.unwrap();
        set_quota(&store, 4096 + 3072);
        volume.roll_back(to, &record("before", 2)).await.unwrap();
        let again = record("good", 3);
        assert_eq!(volume.take_snapshot(&again).await, Err(SnapshotError::NameTaken("good".to_owned())));
        volume.set_deleted_snapshots([1].into());
        volume.take_snapshot(&again).await.unwrap();
        assert!(volume.rollback().unwrap().is_some());
    };
    executor.block_on(work).unwrap();
}

#[test]
fn a_rollback_that_discards_the_old_state_needs_little_more_than_its_result() {
    let in_memory = StoreOptions::default().map_memory_bytes;
    for (map_bytes, interval) in [(0, 512), (in_memory, 512), (in_memory, u64::MAX)] {
        let executor = Executor::new(1);
        let world = executor.world("node");
        let work = async {
            let store = Rc::new(store(&world, map_bytes).await);
            let (mut volume, mut expected) = (open_on(&store, &world, 1), vec![1; 3072 * 4096]);
            volume.write(0, vec![expected.clone().into()]).await.unwrap();
            let to = volume.take_snapshot(&record("good", 1)).await.unwrap();
            volume.write(0, vec![vec![2; expected.len()].into()]).await.unwrap();
            set_quota(&store, 2 * 3072 + 530);
            let before = volume.roll_back(to, &record("before", 2)).await.unwrap();
            volume.drop_snapshot(before, 0).await.unwrap();
            volume.write(3000 * 8, vec![vec![3; 4096].into()]).await.unwrap();
            expected[3000 * 4096..][..4096].fill(3);
            world.sleep(Duration::from_secs(60)).await;
            let mut status = volume.rollback_status();
            assert!(status.is_some(), "the first marker keeps the old state");
            for epoch in 2..200 {
                volume.close().await;
                volume = open_on(&store, &world, epoch);
                volume.allow_marker_renewal(interval);
                status.iter().for_each(|status| volume.resume_rollback(status.mark, status.cursor));
                assert!(volume.read(0, 3072 * 8).await.unwrap().concat() == expected);
                let Some(_) = volume.rollback().unwrap() else { break };
                volume.go_on_with_rollback();
                world.sleep(Duration::from_millis(u64::from(epoch * epoch))).await;
                status = volume.rollback_status();
            }
            assert_eq!(*store.snapshot_versions(VOLUME).unwrap(), [to]);
        };
        executor.block_on(work).unwrap();
    }
}

#[test]
fn an_unaligned_unmap_frees_the_space_for_its_edges() {
    let executor = Executor::new(1);
    let world = executor.world("node");
    let work = async {
        let store = Rc::new(store(&world, StoreOptions::default().map_memory_bytes).await);
        let volume = open_on(&store, &world, 1);
        volume.write(0, vec![vec![1; 4096].into()]).await.unwrap();
        volume.take_snapshot(&record("edge", 1)).await.unwrap();
        volume.write(8, vec![vec![1; 9 * 4096].into()]).await.unwrap();
        set_quota(&store, 10);
        volume.unmap(1, 78).await.unwrap();
        let expected = [vec![1; 512], vec![0; 78 * 512], vec![1; 512]].concat();
        assert!(volume.read(0, 80).await.unwrap().concat() == expected);
    };
    executor.block_on(work).unwrap();
}

/// Opens the volume with 512-byte sectors.
fn open_on(store: &Rc<Store>, world: &Rc<World>, epoch: u32) -> Volume<Store> {
    let geometry = DeviceGeometry { logical_block_bytes: 512, block_count: BLOCKS };
    let next_sequence = store.newest(VOLUME).unwrap().sequence + 1;
    Volume::open(
        VolumeParameters { id: VOLUME, epoch, next_sequence, geometry },
        VolumeServices { store: store.clone(), runtime: world.clone(), pool: BufferPool::new(1 << 20) },
    )
}

fn set_quota(store: &Store, blocks: u64) {
    store.bind_space(VOLUME, true);
    store.set_space_rule(VOLUME, SpaceRule { quota_bytes: blocks * 4096, reserved_bytes: 0 });
}

/// Writes, unmaps, resizes, snapshots, clones and further rollbacks at random moments of a rollback. Every view keeps showing
/// what a model says, and the listed changes turn one view into another.
#[test]
fn random_operations_during_rollbacks_match_a_model() {
    let mut overlays = 0;
    for seed in 0..24 {
        let executor = Executor::new(seed);
        let world = executor.world("node");
        overlays += executor.block_on(random_operations(&world, seed)).unwrap();
    }
    assert!(overlays > 40, "only {overlays} snapshots were taken during a rollback");
}

/// The first byte of each block, with zeros beyond the end.
type Contents = Vec<u8>;
const MODEL_BLOCKS: u64 = 600;

/// Returns the number of snapshots that were taken during a rollback.
async fn random_operations(world: &Rc<World>, seed: u64) -> u32 {
    let map_memory_bytes = if seed.is_multiple_of(2) { 0 } else { StoreOptions::default().map_memory_bytes };
    let store = Rc::new(store(world, map_memory_bytes).await);
    let open = |id| {
        let geometry = DeviceGeometry { logical_block_bytes: 4096, block_count: MODEL_BLOCKS };
        let services =
            VolumeServices { store: store.clone(), runtime: world.clone(), pool: BufferPool::new(1 << 20) };
        Volume::open(VolumeParameters { id, epoch: 1, next_sequence: 1, geometry }, services)
    };
    let below = |limit: u64| world.random() % limit;
    let (volume, mut now, mut size) = (open(VOLUME), vec![0; MODEL_BLOCKS as usize], MODEL_BLOCKS);
    let (mut snapshots, mut overlays) = (Vec::<(Version, Contents)>::new(), 0);
    for step in 1..=70u8 {
        let record = record(&format!("s{step}"), step.into());
        let (first, chosen) = (below(size), below(snapshots.len().max(1) as u64) as usize);
        let count = 1 + below(size - first);
        let blocks = first as usize..(first + count) as usize;
        let is_rolling_back = volume.rollback().unwrap().is_some();
        match below(12) {
            0..3 => {
                volume.write(first, vec![Bytes::from(vec![step; blocks.len() * 4096])]).await.unwrap();
                now[blocks].fill(step);
            }
            3 => {
                volume.unmap(first, count).await.unwrap();
                now[blocks].fill(0);
            }
            4 => {
                size = MODEL_BLOCKS - below(2) * below(MODEL_BLOCKS / 2);
                volume.resize(size * 4096).await.unwrap();
                now[size as usize..].fill(0);
            }
            5..8 if !snapshots.is_empty() => {
                let before = volume.roll_back(snapshots[chosen].0, &record).await.unwrap();
                snapshots.push((before, now.clone()));
                now[..size as usize].copy_from_slice(&snapshots[chosen].1[..size as usize]);
                overlays += u32::from(is_rolling_back);
            }
            8 | 9 if !snapshots.is_empty() => match volume.drop_snapshot(snapshots[chosen].0, 0).await {
                Ok(()) => drop(snapshots.remove(chosen)),
                Err(error) => assert_eq!(error, SnapshotError::RollingBack),
            },
            _ => {
                snapshots.push((volume.take_snapshot(&record).await.unwrap(), now.clone()));
                overlays += u32::from(is_rolling_back);
            }
        }
        if below(3) == 0 {
            assert_eq!(
                shown(volume.read(0, size).await.unwrap()),
                now[..size as usize],
                "seed {seed}, step {step}"
            );
        }
    }
    for (index, (at, expected)) in snapshots.iter().enumerate() {
        let read = store.read_at(VOLUME, *at, BlockAddress(0), MODEL_BLOCKS).await.unwrap();
        assert_eq!(shown(read), *expected, "seed {seed}, snapshot {at:?}");
        for (since, older) in &snapshots[..index] {
            check_changes(&volume, (*since, older), (Some(*at), expected), seed).await;
        }
        check_changes(&volume, (*at, &expected[..size as usize]), (None, &now), seed).await;
        let id = VolumeId(100 + index as u32);
        store.clone_volume(id, Version::default(), b"clone", VOLUME, *at).await.unwrap();
        let (clone, mut expected) = (open(id), expected.clone());
        clone.unmap(100, 300).await.unwrap();
        expected[100..400].fill(0);
        assert_eq!(
            shown(clone.read(0, MODEL_BLOCKS).await.unwrap()),
            expected,
            "seed {seed}, clone of {at:?}"
        );
    }
    while volume.rollback().unwrap().is_some() {
        world.sleep(Duration::from_millis(1)).await;
    }
    volume.resize(MODEL_BLOCKS * 4096).await.unwrap();
    assert_eq!(shown(volume.read(0, MODEL_BLOCKS).await.unwrap()), now, "seed {seed}");
    overlays
}

fn shown(pieces: Vec<Bytes>) -> Contents {
    pieces.iter().flat_map(|piece| piece.iter().step_by(4096)).copied().collect()
}

/// Applies the listed changes to the older contents, as an incremental backup does.
async fn check_changes(
    volume: &Volume<Store>,
    older: (Version, &[u8]),
    newer: (Option<Version>, &[u8]),
    seed: u64,
) {
    let (mut copy, mut next) = (older.1.to_vec(), Some(0));
    while let Some(from) = next {
        let (runs, rest) = volume.ranges(newer.0, Some(older.0), from..copy.len() as u64).await.unwrap();
        for run in runs {
            let blocks = run.address.0 as usize..(run.address.0 + run.count) as usize;
            match run.mapped {
                true => copy[blocks.clone()].copy_from_slice(&newer.1[blocks]),
                false => copy[blocks].fill(0),
            }
        }
        next = rest;
    }
    assert_eq!(copy, newer.1[..copy.len()], "seed {seed}, from {:?} to {:?}", older.0, newer.0);
}

fn record(name: &str, id: u64) -> SnapshotRecord {
    let (name, kind) = (name.to_owned(), SnapshotKind::Manual);
    SnapshotRecord { id, name, taken_unix_ms: id, protected_until_unix_ms: None, kind, group: None }
}

/// Without memory for it, the map is on disk, and records holes even over blocks that were never written.
async fn store(world: &Rc<World>, map_memory_bytes: u64) -> Store {
    let disk =
        |n| -> Rc<dyn Disk> { SimulatedDisk::open(&SimulatedMedium::new("disk", 1 << 30, n), world.clone()) };
    let disks: Vec<_> = (0..3).map(disk).collect();
    Array::format(&disks, &FormatOptions::default(), Uuid([1; 16]), LogKey([2; 16])).await.unwrap();
    let (array, _) = Array::open(disks, world.clone(), BufferPool::new(1 << 20), discard()).await.unwrap();
    let options = StoreOptions { map_memory_bytes, ..StoreOptions::default() };
    let (store, _) = Store::open(array, world.clone(), options, discard()).await.unwrap();
    store.put_volume(VOLUME, Version::default(), b"volume").await.unwrap();
    store
}
