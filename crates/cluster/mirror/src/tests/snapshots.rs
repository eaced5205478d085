//! Snapshots on an in-memory pair: identical content on both nodes, resyncs with history, and the pre-resync snapshot.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select};

use super::super::*;
use super::pair::{EPOCH, Pair, VOLUME, block};
use gemel_base::buffer::AlignedBuf;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version};
use gemel_store_api::{BlockStore, BlockWrite, LocalStore, SnapshotEntry, SnapshotStore};
use gemel_testkit::memory_store::MemoryStore;
use gemel_volume::device::BlockDevice;
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};
use gemel_volume::{SnapshotError, Volume, take_group_snapshot};

/// Number of blocks that the tests check.
const BLOCKS: u64 = 12;
/// Blocks in a hole that is much larger than a resync chunk.
const WIDE: u64 = 20_000;

type Served = Volume<Mirror<MemoryStore>>;

fn record(name: &str) -> SnapshotRecord {
    SnapshotRecord {
        id: name.bytes().fold(1, |id, byte| id * 31 + u64::from(byte)),
        name: name.to_owned(),
        taken_unix_ms: 1000,
        protected_until_unix_ms: None,
        kind: SnapshotKind::Manual,
        group: None,
    }
}

fn data(fill: u8, blocks: usize) -> Vec<Bytes> {
    vec![AlignedBuf::copy_of(&vec![fill; blocks * BLOCK_SIZE]).freeze()]
}

impl Pair {
    fn write(&self, volume: &Served, block: u64, fill: u8) {
        self.run(volume.write(block, data(fill, 1))).unwrap();
    }

    fn snapshot(&self, volume: &Served, name: &str) -> Version {
        self.run(volume.take_snapshot(&record(name))).unwrap()
    }

    fn view(&self, store: &MemoryStore, at: Version) -> Vec<u8> {
        let read = self.run(store.read_at(VOLUME, at, BlockAddress(0), BLOCKS)).unwrap();
        read.iter().flat_map(|piece| piece.chunks(BLOCK_SIZE).map(|block| block[0])).collect()
    }

    fn list(&self, store: &MemoryStore) -> Vec<Version> {
        store.snapshots(VOLUME).unwrap().iter().map(|entry| entry.version).collect()
    }

    /// Resyncs the replica.
    fn resync(&self, volume: &Served, common_point: impl Fn(Version) -> Version) -> ResyncProgress {
        self.connect();
        self.executor.run_for(Duration::from_millis(5)).unwrap();
        let joiner = self.mirror.join().unwrap();
        let resync = Resync::new(self.here.clone(), volume.clone(), self.world.clone());
        self.run(resync.run(&joiner, common_point)).unwrap();
        self.executor.run_for(Duration::from_millis(5)).unwrap();
        resync.progress()
    }

    /// Both nodes have the same snapshots, and the same content in every view.
    fn assert_equal(&self) {
        let list = self.list(&self.here);
        assert_eq!(list, self.list(&self.there));
        for at in list {
            assert_eq!(self.view(&self.here, at), self.view(&self.there, at), "at {at:?}");
        }
        assert_eq!(self.blocks(&self.here, BLOCKS), self.blocks(&self.there, BLOCKS));
        let runs = |store: &Rc<MemoryStore>| {
            self.run(store.allocation(VOLUME, BlockAddress(0), BLOCKS, 100)).unwrap()
        };
        assert_eq!(runs(&self.here), runs(&self.there));
    }

    /// Over a large range, both nodes have the same blocks mapped in every view.
    fn assert_equally_mapped(&self) {
        let (stores, first) = ([&self.here, &self.there], BlockAddress(0));
        for at in self.list(&self.here) {
            let [here, there] =
                stores.map(|store| self.run(store.allocation_at(VOLUME, at, first, WIDE, 100)).unwrap());
            assert_eq!(here, there, "at {at:?}");
        }
        let [here, there] = stores.map(|store| self.run(store.allocation(VOLUME, first, WIDE, 100)).unwrap());
        assert_eq!(here, there);
    }

    /// Prepares the replica's store to accept the next late snapshot.
    fn prepare(&self) {
        assert!(!self.there.takes_late_snapshots(VOLUME), "it has to be prepared first");
    }

    /// Adds a divergent write from an older epoch to the replica only.
    fn append_there(&self, sequence: u64, write: BlockWrite) {
        let version = Version { epoch: EPOCH - 1, sequence };
        self.run(self.there.append(VOLUME, version, vec![write])).unwrap();
        self.fence.latest.set(version);
    }

    /// Adds earlier writes to both nodes.
    fn append_on_both(&self, sequence: u64, writes: &[BlockWrite]) {
        let version = Version { epoch: EPOCH - 1, sequence };
        for store in [&self.here, &self.there] {
            self.run(store.append(VOLUME, version, writes.to_vec())).unwrap();
        }
    }
}

fn kept(version: Version) -> Version {
    version.common_with(Version { epoch: EPOCH - 1, sequence: 9 })
}

fn statement(name: &str) -> BlockWrite {
    BlockWrite::Snapshot { record: record(name).encode().into() }
}

#[test]
fn a_snapshot_is_the_same_cut_on_both() {
    for seed in 0..20 {
        let pair = Pair::new(seed, Requirement::Both);
        pair.connect();
        pair.executor.run_for(Duration::from_millis(5)).unwrap();
        let volume = pair.volume();
        for fill in 1..6 {
            pair.write(&volume, 0, fill);
            let writing = volume.write(1, data(fill, 2));
            let record = record(&format!("s{fill}"));
            let (written, taken) = pair.run(async { futures::join!(writing, volume.take_snapshot(&record)) });
            written.unwrap();
            let view = pair.view(&pair.here, taken.unwrap());
            assert_eq!(view[0], fill);
            assert!([fill - 1, fill].contains(&view[1]) && view[1] == view[2], "one write, in it or not");
        }
        pair.executor.run_for(Duration::from_millis(5)).unwrap();
        pair.assert_equal();
        let names = pair.run(volume.snapshots()).unwrap();
        assert_eq!(
            names.iter().map(|(_, r)| r.name.as_str()).collect::<Vec<_>>(),
            ["s1", "s2", "s3", "s4", "s5"]
        );
        let taken = pair.run(volume.take_snapshot(&record("s2")));
        assert_eq!(taken, Err(SnapshotError::NameTaken("s2".to_owned())));
        let dropped = pair.run(volume.drop_snapshot(names[1].0, 0));
        assert_eq!(dropped, Ok(()));
        assert_eq!(pair.run(volume.drop_snapshot(names[1].0, 0)), Err(SnapshotError::Unknown));
        pair.executor.run_for(Duration::from_millis(5)).unwrap();
        assert_eq!(pair.list(&pair.there).len(), 4);
        pair.assert_equal();
    }
}

#[test]
fn a_protected_snapshot_is_not_dropped() {
    let pair = Pair::new(1, Requirement::Local);
    let volume = pair.volume();
    let record = SnapshotRecord { protected_until_unix_ms: Some(50), ..record("kept") };
    let taken = pair.run(volume.take_snapshot(&record)).unwrap();
    let refused = SnapshotError::Protected { until_unix_ms: 50 };
    assert_eq!(pair.run(volume.drop_snapshot(taken, 49)), Err(refused));
    assert_eq!(pair.run(volume.drop_snapshot(taken, 50)), Ok(()));
}

#[test]
fn a_snapshot_that_one_replica_lacks_is_not_there_yet() {
    let pair = Pair::new(2, Requirement::Both);
    let volume = pair.volume();
    let (record, slow) = (record("x"), pair.world.sleep(Duration::from_millis(5)));
    let taking = pair.run(async {
        matches!(select(Box::pin(volume.take_snapshot(&record)), slow).await, Either::Left(_))
    });
    assert!(!taking, "nobody has confirmed it");
    assert_eq!(pair.list(&pair.here).len(), 1);
    assert_eq!(pair.mirror.snapshots(VOLUME), Ok(Vec::new()), "and it is not listed");
    pair.connect();
    assert_eq!(pair.run(volume.snapshots()).unwrap().len(), 1);
    pair.assert_equal();
}

#[test]
pub(super) fn a_replica_that_was_away_gets_the_history() {
    for seed in 0..30 {
        let pair = Pair::new(seed, Requirement::Local);
        pair.append_on_both(5, &[block(0, 10), block(1, 11), block(2, 12), block(3, 13)]);
        pair.append_on_both(6, &[statement("common")]);
        pair.append_on_both(7, &[block(1, 14)]);
        pair.append_on_both(8, &[statement("dropped")]);
        pair.append_on_both(9, &[block(2, 15)]);
        // Divergent: blocks of all kinds, and a snapshot.
        pair.append_there(10, block(3, 90));
        pair.append_there(11, statement("void"));
        pair.append_there(12, block(4, 91));
        let volume = pair.volume();
        let dropped = Version { epoch: EPOCH - 1, sequence: 8 };
        assert_eq!(pair.run(volume.drop_snapshot(dropped, 0)), Ok(()));
        pair.write(&volume, 5, 20);
        pair.write(&volume, 6, 21);
        let first = pair.snapshot(&volume, "first");
        pair.write(&volume, 0, 22);
        pair.run(volume.unmap(6, 1)).unwrap();
        let second = pair.snapshot(&volume, "second");
        pair.write(&volume, 0, 23);
        pair.write(&volume, 7, 24);
        assert_eq!(pair.view(&pair.here, first)[..8], [10, 14, 15, 13, 0, 20, 21, 0]);
        let progress = pair.resync(&volume, kept);
        pair.assert_equal();
        assert_eq!(pair.view(&pair.there, first)[..8], [10, 14, 15, 13, 0, 20, 21, 0]);
        assert_eq!(pair.view(&pair.there, second)[..8], [22, 14, 15, 13, 0, 20, 0, 0]);
        assert_eq!(pair.list(&pair.there).len(), 3);
        // Two blocks each in history, divergent, in the second stage, and in the current view.
        assert!(progress.copied_blocks <= 8, "{progress:?}");
    }
}

#[test]
fn a_full_replica_first_gets_the_holes_that_make_room() {
    for has_snapshot in [false, true] {
        let pair = Pair::new(31, Requirement::Local);
        pair.append_on_both(9, &(5000..5200).map(|at| block(at, 1)).collect::<Vec<_>>());
        pair.there.limit_space(210);
        let volume = pair.volume();
        pair.run(volume.unmap(5000, 200)).unwrap();
        if has_snapshot {
            pair.snapshot(&volume, "emptied");
        }
        pair.run(volume.write(0, data(2, 200))).unwrap();
        let resync = Resync::new(pair.here.clone(), volume.clone(), pair.world.clone());
        let outcomes = [(); 2].map(|()| {
            pair.connect();
            pair.executor.run_for(Duration::from_millis(5)).unwrap();
            let outcome = pair.run(resync.run(&pair.mirror.join().unwrap(), kept));
            pair.executor.run_for(Duration::from_millis(5)).unwrap();
            outcome
        });
        assert_eq!(outcomes, [Err(StreamEnded.into()), Ok(())]);
        pair.assert_equal();
        pair.assert_equally_mapped();
    }
}

#[test]
fn the_volume_is_gone_through_once_for_all_snapshots() {
    const SNAPSHOTS: u64 = 300;
    let pair = Pair::new(15, Requirement::Local);
    pair.append_on_both(9, &(0..BLOCKS).map(|at| block(at, 1)).collect::<Vec<_>>());
    let volume = pair.volume();
    for turn in 0..SNAPSHOTS {
        pair.write(&volume, turn % BLOCKS, (turn % 251) as u8);
        pair.snapshot(&volume, &format!("s{turn}"));
    }
    let looks = || [&pair.here, &pair.there].map(|store| store.look_count());
    let before = looks();
    let progress = pair.resync(&volume, kept);
    let [here, there] = [0, 1].map(|side| looks()[side] - before[side]);
    assert_eq!((progress.copied_blocks, progress.common), (SNAPSHOTS, None));
    assert!(here < SNAPSHOTS / 3 && there < 4, "{here} looks here, {there} there");
    pair.assert_equal();
}

#[test]
fn snapshots_and_writes_during_a_resync_are_the_same_on_both() {
    for seed in 0..40 {
        let pair = Pair::new(seed, Requirement::Local);
        pair.append_on_both(5, &(0..BLOCKS).map(|at| block(at, 1)).collect::<Vec<_>>());
        for (sequence, at) in (10..).zip([0, 3, 6, 9]) {
            pair.append_there(sequence, block(at, 90));
        }
        let volume = pair.volume();
        for at in 0..BLOCKS {
            pair.write(&volume, at * 300, 2);
        }
        pair.snapshot(&volume, "before");
        (0..BLOCKS).for_each(|at| pair.write(&volume, at, 3));
        pair.connect();
        pair.executor.run_for(Duration::from_millis(5)).unwrap();
        let joiner = pair.mirror.join().unwrap();
        let resync = Resync::new(pair.here.clone(), volume.clone(), pair.world.clone());
        let hosts = async {
            let mut taken = Vec::new();
            for turn in 0..12u64 {
                let at = pair.world.random() % BLOCKS;
                match pair.world.random() % 4 {
                    0 => volume.unmap(at, 2).await.unwrap(),
                    1 => volume.unmap(3000 + at, 1).await.unwrap(),
                    _ => volume.write(at, data(10 + turn as u8, 1)).await.unwrap(),
                }
                pair.world.sleep(Duration::from_micros(pair.world.random() % 300)).await;
                match pair.world.random() % 3 {
                    0 => taken.push(volume.take_snapshot(&record(&format!("t{turn}"))).await.unwrap()),
                    1 if !taken.is_empty() => {
                        let dropped = taken.remove(pair.world.random() as usize % taken.len());
                        volume.drop_snapshot(dropped, 0).await.unwrap();
                    }
                    _ => {}
                }
            }
        };
        let (outcome, ()) = pair.run(async { futures::join!(resync.run(&joiner, kept), hosts) });
        assert_eq!(outcome, Ok(()), "seed {seed}");
        pair.executor.run_for(Duration::from_millis(10)).unwrap();
        assert!(pair.mirror.is_level());
        pair.assert_equal();
    }
}

#[test]
pub(super) fn a_hole_over_nothing_hides_history_that_is_put_below_it() {
    let pair = Pair::new(5, Requirement::Local);
    let volume = pair.volume();
    pair.write(&volume, 2, 7);
    let taken = pair.snapshot(&volume, "with");
    pair.connect();
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    let joiner = pair.mirror.join().unwrap();
    // Mirrored before the copying begins, to a replica that has nothing there.
    pair.run(volume.unmap(2, 1)).unwrap();
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    let resync = Resync::new(pair.here.clone(), volume.clone(), pair.world.clone());
    pair.run(resync.run(&joiner, kept)).unwrap();
    assert_eq!((pair.view(&pair.there, taken)[2], pair.blocks(&pair.there, 3)[2]), (7, 0));
    pair.assert_equal();
}

#[test]
pub(super) fn wide_holes_are_copied_in_few_steps_and_hide_no_history() {
    for seed in 0..3 {
        let pair = Pair::new(seed, Requirement::Local);
        pair.here.remember_all_holes();
        pair.append_on_both(9, &[block(5, 1), block(7000, 1), block(WIDE - 1, 1)]);
        pair.append_there(10, block(9000, 90));
        let volume = pair.volume();
        pair.write(&volume, 3000, 2);
        pair.snapshot(&volume, "data");
        for name in ["unmapped", "again"] {
            pair.run(volume.unmap(0, WIDE)).unwrap();
            pair.snapshot(&volume, name);
        }
        pair.run(volume.unmap(100, WIDE - 100)).unwrap();
        pair.resync(&volume, kept);
        pair.assert_equally_mapped();
        let appends = pair.there.append_count();
        assert!(appends < 50, "{appends}, where chunks would be {}", 3 * WIDE / throttle::CHUNK_BLOCKS);
    }
}

#[test]
fn many_holes_and_those_of_the_replica_are_copied_in_few_steps() {
    for has_snapshot in [false, true] {
        let pair = Pair::new(1, Requirement::Local);
        [&pair.here, &pair.there].iter().for_each(|store| store.remember_all_holes());
        pair.append_on_both(9, &[block(5, 1), block(7000, 1), block(WIDE - 1, 1)]);
        pair.append_there(10, BlockWrite::Hole { address: BlockAddress(0), count: WIDE });
        let volume = pair.volume();
        (0..100).for_each(|part| pair.run(volume.unmap(part * 100, 100)).unwrap());
        if has_snapshot {
            pair.snapshot(&volume, "unmapped");
        }
        pair.resync(&volume, kept);
        pair.assert_equally_mapped();
        let appends = pair.there.append_count();
        assert!(appends < 40, "{appends}, where chunks would be {}", WIDE / throttle::CHUNK_BLOCKS);
    }
}

#[test]
fn what_is_written_in_a_wide_hole_while_it_is_copied_stays() {
    for seed in 0..20 {
        let pair = Pair::new(seed, Requirement::Local);
        pair.here.remember_all_holes();
        pair.append_on_both(9, &(0..20).map(|n| block(n * 1000, 1)).collect::<Vec<_>>());
        let volume = pair.volume();
        pair.run(volume.unmap(0, WIDE)).unwrap();
        pair.snapshot(&volume, "unmapped");
        pair.run(volume.unmap(0, WIDE)).unwrap();
        let (world, written) = (pair.world.clone(), volume.clone());
        pair.world.spawn(Box::pin(async move {
            world.sleep(Duration::from_micros(5000 + seed * 150)).await;
            for _ in 0..8 {
                written.write(world.random() % (WIDE - 70), data(3, 70)).await.unwrap();
            }
        }));
        pair.resync(&volume, kept);
        pair.executor.run_for(Duration::from_millis(100)).unwrap();
        pair.assert_equally_mapped();
    }
}

#[test]
fn a_long_write_that_a_wide_copy_has_waited_for_stays() {
    let pair = Pair::new(1, Requirement::Local);
    pair.here.remember_all_holes();
    pair.append_on_both(9, &[block(5, 1), block(7000, 1)]);
    let volume = pair.volume();
    pair.run(volume.unmap(0, WIDE)).unwrap();
    // The resync sees only the hole, and its lock then queues behind the write's.
    let held = pair.run(volume.hold(1000..1001)).unwrap();
    let (world, written, there) = (pair.world.clone(), volume.clone(), pair.there.clone());
    pair.world.spawn(Box::pin(async move { written.write(1000, data(3, 200)).await.unwrap() }));
    pair.world.spawn(Box::pin(async move {
        world.sleep(Duration::from_millis(100)).await;
        let runs = there.allocation(VOLUME, BlockAddress(5), 1, 1).await.unwrap();
        assert!(runs[0].mapped, "a narrow copy of the first blocks would not have waited");
        drop(held);
    }));
    pair.resync(&volume, kept);
    pair.assert_equally_mapped();
    assert_eq!(pair.blocks(&pair.there, 1001)[999..], [0, 3]);
}

#[test]
fn a_snapshot_whose_deletion_is_discarded_is_resynced() {
    for seed in 0..10 {
        let pair = Pair::new(seed, Requirement::Local);
        pair.append_on_both(4, &[block(0, 1), block(1, 1), block(2, 1)]);
        pair.append_on_both(5, &[statement("older")]);
        pair.append_on_both(6, &[block(0, 2), block(1, 2)]);
        pair.append_on_both(7, &[statement("wanted")]);
        pair.append_on_both(8, &[block(0, 3)]);
        pair.append_on_both(9, &[BlockWrite::Hole { address: BlockAddress(1), count: 1 }]);
        let wanted = Version { epoch: EPOCH - 1, sequence: 7 };
        pair.append_there(10, BlockWrite::SnapshotDropped { snapshot: wanted });
        pair.prepare();
        let volume = pair.volume();
        pair.write(&volume, 5, 4);
        pair.resync(&volume, kept);
        assert_eq!(pair.view(&pair.there, wanted)[..3], [2, 2, 1]);
        pair.assert_equal();
    }
}

/// The source has a snapshot that it took solo before it was deposed. It is older than the replica's set-aside
/// snapshot.
#[test]
pub(super) fn a_set_aside_snapshot_keeps_its_content() {
    for seed in 0..10 {
        let pair = Pair::new(seed, Requirement::Local);
        pair.append_on_both(4, &[block(0, 1), block(1, 1)]);
        for (sequence, write) in [(10, block(1, 2)), (11, block(2, 2)), (12, statement("foreign"))] {
            let version = Version { epoch: EPOCH - 1, sequence };
            pair.run(pair.here.append(VOLUME, version, vec![write])).unwrap();
        }
        let aside = record("hold").encode_aside(EPOCH - 1).into();
        pair.append_there(13, BlockWrite::Snapshot { record: aside });
        let at = |sequence| Version { epoch: EPOCH - 1, sequence };
        assert_eq!(pair.view(&pair.there, at(13))[..4], [1, 1, 0, 0]);
        pair.prepare();
        let volume = pair.volume();
        // Sequence numbers continue after those already assigned.
        (4..9).for_each(|fill| pair.write(&volume, 5, fill));
        pair.resync(&volume, kept);
        assert_eq!(pair.view(&pair.there, at(13))[..4], [1, 1, 0, 0]);
        assert_eq!(pair.view(&pair.there, at(12))[..4], [1, 2, 2, 0]);
        pair.assert_equal();
    }
}

/// The replica is resyncing, and is complete only through a version before the snapshot.
#[test]
pub(super) fn snapshot_data_returns_when_the_deletion_is_discarded() {
    let pair = Pair::new(13, Requirement::Local);
    let [through, wanted] = [6, 7].map(|sequence| Version { epoch: EPOCH - 1, sequence });
    pair.append_on_both(5, &[block(1, 1), block(2, 1)]);
    pair.append_on_both(7, &[statement("wanted")]);
    pair.append_on_both(8, &[block(1, 2)]);
    pair.append_there(10, BlockWrite::SnapshotDropped { snapshot: wanted });
    *pair.fence.coverage.borrow_mut() = Coverage::through(through);
    pair.prepare();
    let volume = pair.volume();
    pair.write(&volume, 5, 4);
    pair.resync(&volume, kept);
    assert_eq!(pair.view(&pair.there, wanted)[1..3], [1, 1]);
    pair.assert_equal();
}

/// The source has forgotten a hole that the replica once had. Then the snapshot that recorded it is deleted.
#[test]
fn data_under_a_forgotten_hole_is_discarded_from_a_resynced_snapshot() {
    let pair = Pair::new(12, Requirement::Local);
    pair.append_on_both(4, &[block(1, 1)]);
    pair.append_on_both(5, &[statement("older")]);
    pair.append_on_both(6, &[BlockWrite::Hole { address: BlockAddress(1), count: 1 }]);
    pair.append_on_both(7, &[statement("wanted")]);
    pair.append_on_both(9, &[block(1, 3)]);
    let [older, wanted] = [5, 7].map(|sequence| Version { epoch: EPOCH - 1, sequence });
    pair.append_there(10, BlockWrite::SnapshotDropped { snapshot: wanted });
    pair.prepare();
    let volume = pair.volume();
    pair.write(&volume, 5, 4);
    let is_broken = pair.connect();
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    let _joiner = pair.mirror.join().unwrap();
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    assert_eq!(pair.list(&pair.there)[..2], [older, wanted], "the replica has the list, and nothing else");
    is_broken.set(true);
    pair.mirror.disconnected();
    pair.run(volume.drop_snapshot(older, 0)).unwrap();
    pair.here.forget_hole(VOLUME, BlockAddress(1));
    pair.resync(&volume, kept);
    assert_eq!((pair.view(&pair.here, wanted)[1], pair.view(&pair.there, wanted)[1]), (0, 0));
    pair.assert_equal();
}

/// The source has the block from a resync, under the snapshot's version. So the replica's copy looks equal, and is not sent again
/// when a new snapshot restarts the chunk.
#[test]
fn an_unmap_is_repeated_above_the_history_that_an_earlier_plan_has_sent() {
    let pair = Pair::new(15, Requirement::Local);
    let snapshot = Version { epoch: EPOCH - 1, sequence: 9 };
    for write in [statement("older"), block(1, 1)] {
        pair.run(pair.here.append(VOLUME, snapshot, vec![write])).unwrap();
    }
    pair.append_there(2, block(2, 1));
    let volume = pair.volume();
    pair.connect();
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    let joiner = pair.mirror.join().unwrap();
    pair.run(volume.unmap(1, 1)).unwrap();
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    pair.run(pair.there.start_append_at(VOLUME, snapshot, vec![block(1, 1)]).unwrap()).unwrap();
    assert_eq!(pair.blocks(&pair.there, 2), [0, 1], "the hole hid nothing, and was not recorded");
    pair.run(Resync::new(pair.here.clone(), volume, pair.world.clone()).run(&joiner, kept)).unwrap();
    assert_eq!((pair.view(&pair.there, snapshot)[1], pair.blocks(&pair.there, 2)[1]), (1, 0));
}

/// The repair of a map turns an entry whose data is gone into a hole of the same version.
#[test]
fn a_hole_in_place_of_data_is_found_below_a_snapshot_that_shows_a_rollback() {
    let pair = Pair::new(16, Requirement::Local);
    let [to, written, before, mark] = [2, 3, 4, 5].map(|sequence| Version { epoch: EPOCH - 1, sequence });
    let overlay = gemel_store_api::overlay_record(to, mark, &record("during").encode());
    pair.append_on_both(2, &[statement("target")]);
    pair.append_on_both(3, &[block(1, 1)]);
    pair.append_on_both(4, &[statement("before")]);
    pair.append_on_both(6, &[BlockWrite::Snapshot { record: overlay.into() }]);
    pair.append_on_both(9, &[block(1, 2)]);
    let hole = vec![BlockWrite::Hole { address: BlockAddress(1), count: 1 }];
    pair.run(pair.there.start_append_at(VOLUME, written, hole).unwrap()).unwrap();
    *pair.fence.coverage.borrow_mut() = Coverage::through(Version::default());
    pair.resync(&pair.volume(), kept);
    assert_eq!(pair.view(&pair.there, before)[1], 1);
}

/// The source's list arrives in two parts. Deleting the snapshots that the first lacks would undo the store's
/// preparation.
#[test]
fn nothing_is_dropped_before_every_late_snapshot_is_taken() {
    let pair = Pair::new(14, Requirement::Local);
    let [expired, between, wanted] = [5, 6, 7].map(|sequence| Version { epoch: EPOCH - 1, sequence });
    pair.append_on_both(5, &[statement("expired")]);
    pair.append_on_both(7, &[statement("wanted")]);
    pair.append_there(10, BlockWrite::SnapshotDropped { snapshot: wanted });
    let entry = SnapshotEntry { version: wanted, record: record("wanted").encode().into() };
    let has = |snapshot| pair.list(&pair.there).contains(&snapshot);
    // The store is ready at the second try.
    for number in 1..=2 {
        let stream = StreamId { epoch: EPOCH, number };
        let replica = pair.replicas.connect(drop);
        let part =
            |after, through, list| ToReplica::Snapshots { volume: VOLUME, stream, after, through, list };
        pair.run(async {
            replica.receive(ToReplica::Begin { volume: VOLUME, stream }).await;
            replica.receive(ToReplica::Join { volume: VOLUME, stream }).await;
            replica.receive(part(None, Some(between), vec![])).await;
            assert!(has(expired), "the list is not complete");
            replica.receive(part(Some(between), None, vec![entry.clone()])).await;
        });
        assert_eq!((has(expired), has(wanted)), if number == 1 { (true, false) } else { (false, true) });
    }
}

#[test]
pub(super) fn the_last_consistent_state_is_kept_until_the_end() {
    let pair = Pair::new(7, Requirement::Local);
    pair.append_on_both(8, &(0..BLOCKS).map(|at| block(at, 5)).collect::<Vec<_>>());
    pair.append_on_both(9, &[block(1, 6)]);
    let volume = pair.volume();
    (0..BLOCKS).for_each(|at| pair.write(&volume, at, 40));
    (0..40).for_each(|at| pair.write(&volume, 200 + at * 300, 41));
    let before = pair.blocks(&pair.there, BLOCKS);
    let resync = Resync::new(pair.here.clone(), volume.clone(), pair.world.clone());
    // A stream that breaks in the middle, and another one.
    for turn in 0..2 {
        let is_broken = pair.connect();
        pair.executor.run_for(Duration::from_millis(5)).unwrap();
        let joiner = pair.mirror.join().unwrap();
        resync.limit((turn == 0).then_some(400_000));
        let breaks = pair.world.sleep(Duration::from_millis(if turn == 0 { 150 } else { 60_000 }));
        let ended = pair.run(async {
            matches!(select(Box::pin(resync.run(&joiner, kept)), breaks).await, Either::Left((Ok(()), _)))
        });
        assert_eq!(ended, turn == 1);
        if turn == 0 {
            assert_ne!(pair.blocks(&pair.there, BLOCKS), before, "it is a mixture by now");
            let (version, record) = pair.replicas.kept_state(VOLUME).unwrap();
            assert_eq!(
                (version, record.kind),
                (Version { epoch: EPOCH - 1, sequence: 9 }, SnapshotKind::BeforeResync)
            );
            assert_eq!(pair.view(&pair.there, version), before);
            is_broken.set(true);
            pair.mirror.disconnected();
            pair.executor.run_for(Duration::from_millis(5)).unwrap();
        }
    }
    assert_eq!((pair.replicas.kept_state(VOLUME), pair.list(&pair.there)), (None, vec![]));
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    pair.assert_equal();
}

#[test]
fn the_pre_resync_snapshot_is_deleted_when_space_is_low() {
    let pair = Pair::new(8, Requirement::Local);
    pair.append_on_both(9, &(0..BLOCKS).map(|at| block(at, 5)).collect::<Vec<_>>());
    let volume = pair.volume();
    (0..BLOCKS).for_each(|at| pair.write(&volume, at, 40));
    pair.there.limit_space(BLOCKS + 4);
    pair.connect();
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    let joiner = pair.mirror.join().unwrap();
    let resync = Resync::new(pair.here.clone(), volume.clone(), pair.world.clone());
    assert!(pair.run(resync.run(&joiner, kept)).is_err());
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    assert_eq!(pair.list(&pair.there), [], "it makes room");
    pair.there.limit_space(2 * BLOCKS);
    pair.resync(&volume, kept);
    pair.assert_equal();
}

#[test]
fn a_group_snapshot_is_atomic() {
    let pair = Pair::new(9, Requirement::Local);
    let volume = pair.volume();
    let members = [(volume.clone(), record("group"))];
    let runtime = pair.world.clone();
    let taken =
        pair.run(take_group_snapshot(&members, None, &(runtime as _), Duration::from_secs(1))).unwrap();
    assert_eq!(pair.list(&pair.here), taken);
    pair.run(volume.close());
    let runtime = pair.world.clone();
    let closed = pair.run(take_group_snapshot(
        &[(volume.clone(), record("other"))],
        None,
        &(runtime as _),
        Duration::from_secs(1),
    ));
    assert_eq!(closed, Err(SnapshotError::Closed));
    // The replica does not acknowledge, so the snapshot is withdrawn.
    let pair = Pair::new(10, Requirement::Both);
    let volume = pair.volume();
    let runtime = pair.world.clone();
    let late = pair.run(take_group_snapshot(
        &[(volume.clone(), record("late"))],
        None,
        &(runtime as _),
        Duration::from_millis(20),
    ));
    assert_eq!(late, Err(SnapshotError::TimedOut));
    pair.connect();
    assert_eq!(pair.run(volume.snapshots()), Ok(vec![]));
    pair.executor.run_for(Duration::from_millis(10)).unwrap();
    assert_eq!((pair.list(&pair.here), pair.list(&pair.there)), (vec![], vec![]));
}

#[test]
fn an_interrupted_resync_of_few_blocks_with_many_snapshots_keeps_its_progress() {
    const USED: usize = 250;
    const SNAPSHOTS: u8 = 8;
    let pair = Pair::new(31, Requirement::Local);
    let volume = pair.volume();
    for fill in 1..=SNAPSHOTS {
        pair.run(volume.write(0, data(fill, USED))).unwrap();
        pair.snapshot(&volume, &format!("s{fill}"));
    }
    let is_broken = pair.connect();
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    let joiner = pair.mirror.join().unwrap();
    let resync = Resync::new(pair.here.clone(), volume.clone(), pair.world.clone());
    resync.limit(Some(10_000_000));
    let breaks = async {
        while resync.progress().cursor.0 < 192 {
            pair.world.sleep(Duration::from_millis(1)).await;
        }
        pair.world.sleep(Duration::from_millis(20)).await;
    };
    let outcome = pair.run(select(Box::pin(resync.run(&joiner, |version| version)), Box::pin(breaks)));
    assert!(matches!(outcome, Either::Right(_)));
    drop(outcome);
    is_broken.set(true);
    pair.mirror.disconnected();
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    let copied = pair.resync(&volume, |version| version).copied_blocks;
    assert!(copied < USED as u64 * u64::from(SNAPSHOTS) / 2, "{copied} blocks were copied again");
    pair.assert_equal();
}
