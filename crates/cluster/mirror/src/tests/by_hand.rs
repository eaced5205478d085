//! Tests each side of a mirror with hand-written messages, and resyncs on an in-memory pair.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, LocalBoxFuture, poll_immediate, select};

use super::super::*;
use super::pair::{EPOCH, Pair, Promises, VOLUME, block};
use gemel_base::buffer::AlignedBuf;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_store_api::{BlockStore, Changes, StoreError};
use gemel_testkit::memory_store::MemoryStore;
use gemel_volume::device::BlockDevice;

/// Stands in for the replica and records the messages sent to it.
struct Recorder(RefCell<Vec<ToReplica>>);

impl ReplicaLink for Recorder {
    fn send(&self, message: ToReplica) {
        self.0.borrow_mut().push(message);
    }
}

impl Recorder {
    fn connect(pair: &Pair) -> (Rc<Self>, StreamId) {
        let recorder = Rc::new(Self(RefCell::default()));
        pair.mirror.connected(recorder.clone());
        let (_, stream) = recorder.0.borrow()[0].belongs_to();
        (recorder, stream)
    }
}

fn ready(stream: StreamId, sequence: u64) -> FromReplica {
    let epoch = if sequence > 9 { EPOCH } else { EPOCH - 1 };
    let durable = Version { epoch, sequence };
    FromReplica::Ready { volume: VOLUME, stream, durable, coverage: Coverage::Whole }
}

#[test]
pub(super) fn answers_of_an_older_stream_do_not_count() {
    let pair = Pair::new(16, Requirement::Both);
    let (_, old) = Recorder::connect(&pair);
    assert_eq!(pair.mirror.received(ready(old, 9)), Some(MirrorEvent::Streaming));
    let mut waiting = Box::pin(pair.append(0, 1));
    let (_, new) = Recorder::connect(&pair);
    assert_eq!(pair.mirror.received(ready(old, 9)), None);
    assert_eq!(pair.mirror.received(ready(new, 9)), Some(MirrorEvent::Streaming));
    let durable = |stream, sequence| {
        let version = Version { epoch: EPOCH, sequence };
        pair.mirror.received(FromReplica::Durable { volume: VOLUME, stream, version })
    };
    assert_eq!(durable(old, 10), None);
    let outcome = pair.run(select(&mut waiting, pair.world.sleep(Duration::from_millis(5))));
    assert!(matches!(outcome, Either::Right(_)), "it was said of another stream");
    drop(outcome);
    let lost = MirrorEvent::ReplicaLost { reason: ReplicaFailure::Protocol };
    assert_eq!(durable(new, 10), None);
    assert_eq!(pair.run(waiting), Ok(()));
    assert_eq!(durable(new, 11), Some(lost), "nothing like that was sent");
}

#[test]
pub(super) fn writes_of_an_older_stream_are_not_taken() {
    let pair = Pair::new(17, Requirement::Both);
    let (old_link, new_link) = (pair.replicas.connect(drop), pair.replicas.connect(drop));
    let stream = |number| StreamId { epoch: EPOCH, number };
    let begin = |number| ToReplica::Begin { volume: VOLUME, stream: stream(number) };
    let write = |number, sequence: u64, fill| ToReplica::Write {
        volume: VOLUME,
        stream: stream(number),
        version: Version { epoch: EPOCH, sequence },
        previous: Version { epoch: EPOCH - u32::from(sequence == 10), sequence: sequence - 1 },
        writes: vec![block(0, fill)],
    };
    pair.run(async {
        old_link.receive(begin(1)).await;
        old_link.receive(write(1, 10, 1)).await;
        new_link.receive(begin(2)).await;
        // Still in the queue of the old connection.
        old_link.receive(write(1, 11, 2)).await;
        old_link.receive(begin(1)).await;
        old_link.receive(write(1, 11, 2)).await;
        new_link.receive(write(2, 11, 3)).await;
        pair.world.sleep(Duration::from_millis(5)).await;
    });
    assert_eq!(pair.blocks(&pair.there, 1), [3]);
    assert_eq!(pair.there.append_count(), 2);
}

/// A node that creates the volume while a stream waits for its promise.
struct CreatedLate(Rc<Promises>);

impl Fence for CreatedLate {
    fn promised(&self, volume: VolumeId) -> u32 {
        self.0.promised(volume)
    }

    fn promise(&self, volume: VolumeId, epoch: u32) -> LocalBoxFuture<'static, bool> {
        self.0.coverage.replace(Coverage::Whole);
        self.0.promise(volume, epoch)
    }

    fn held(&self, volume: VolumeId) -> StoredVersions {
        self.0.held(volume)
    }
}

#[test]
fn a_new_volume_needs_no_resync_if_its_stream_arrives_first() {
    let mut pair = Pair::new(19, Requirement::Both);
    pair.fence.coverage.replace(Coverage::through(Version::default()));
    let fence = Rc::new(CreatedLate(pair.fence.clone()));
    pair.replicas = Replicas::new(pair.there.clone(), fence, pair.fence.clone(), pair.world.clone());
    pair.connect();
    pair.run(pair.world.sleep(Duration::from_millis(5)));
    assert_eq!(*pair.events.borrow(), [MirrorEvent::Streaming]);
}

#[test]
pub(super) fn the_cursor_does_not_pass_a_copy_without_an_answer() {
    let pair = Pair::new(18, Requirement::Local);
    let volume = pair.volume();
    let write = |address| volume.write(address, vec![AlignedBuf::copy_of(&[7; BLOCK_SIZE]).freeze()]);
    for address in [5, 20_000, 40_000, 80_000] {
        pair.run(write(address)).unwrap();
    }
    let (recorder, stream) = Recorder::connect(&pair);
    assert_eq!(pair.mirror.received(ready(stream, 9)), Some(MirrorEvent::Behind));
    let joiner = pair.mirror.join().unwrap();
    let coverage = Coverage::through(Version { epoch: EPOCH - 1, sequence: 9 });
    pair.mirror.received(FromReplica::Reconciled { volume: VOLUME, stream, coverage });
    let pace = std::rc::Rc::new(crate::throttle::ResyncThrottle::wide_open());
    let resync = Resync::new(pair.here.clone(), volume, pair.world.clone()).paced_by(pace);
    let mut running = Box::pin(resync.run(&joiner, |version| version));
    let mut turn = async || {
        poll_immediate(&mut running).await;
        pair.world.sleep(Duration::from_millis(5)).await;
        poll_immediate(&mut running).await;
    };
    pair.run(async { turn().await });
    let empty = Changes::default();
    let from = BlockAddress(0);
    pair.mirror.received(FromReplica::Reported { volume: VOLUME, stream, from, changes: empty });
    (0..40).for_each(|_| pair.run(async { turn().await }));
    let passed = || {
        let cursor = |message: &ToReplica| match message {
            ToReplica::Passed { cursor, .. } => Some(cursor.0),
            _ => None,
        };
        recorder.0.borrow().iter().filter_map(cursor).collect::<Vec<_>>()
    };
    let copies = recorder.0.borrow().iter().filter(|m| matches!(m, ToReplica::Copy { .. })).count();
    assert_eq!((copies, passed()), (4, vec![]), "nothing has been answered");
    for number in 1..=2 {
        pair.mirror.received(FromReplica::Copied { volume: VOLUME, stream, number });
    }
    (0..3).for_each(|_| pair.run(async { turn().await }));
    assert!(passed().iter().all(|cursor| *cursor <= 40_000), "{:?}", passed());
    drop(running);
    assert_eq!(resync.progress().to_copy_blocks, 4);
}

#[test]
fn a_replica_that_trails_catches_up_when_appends_wait_for_it() {
    let pair = Pair::new(21, Requirement::Local);
    assert_eq!(pair.run(pair.append(0, 1)), Ok(()));
    let (_, stream) = Recorder::connect(&pair);
    assert_eq!(pair.mirror.received(ready(stream, 9)), Some(MirrorEvent::Behind));
    let joiner = pair.mirror.join().unwrap();
    assert!(!pair.mirror.is_replica_trailing(), "it lacks more than that");
    let mut finishing = Box::pin(joiner.finish());
    assert!(pair.run(poll_immediate(&mut finishing)).is_none());
    let whole = FromReplica::Whole { volume: VOLUME, stream };
    assert_eq!(pair.mirror.received(whole), Some(MirrorEvent::Whole));
    assert_eq!(pair.run(pair.append(0, 2)), Ok(()), "it does not wait");
    assert!(pair.mirror.is_replica_trailing() && !pair.mirror.is_replica_whole());

    pair.mirror.require(Requirement::Both);
    let mut waiting = Box::pin(pair.append(0, 3));
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    assert!(pair.run(poll_immediate(&mut waiting)).is_none());
    let durable = |sequence| {
        let version = Version { epoch: EPOCH, sequence };
        pair.mirror.received(FromReplica::Durable { volume: VOLUME, stream, version })
    };
    assert_eq!(durable(11), None);
    assert!(pair.mirror.is_replica_whole() && !pair.mirror.is_replica_trailing());
    assert_eq!(durable(12), None);
    assert_eq!(pair.run(waiting), Ok(()));
}

fn common(version: Version) -> Version {
    version
}

#[test]
fn an_interrupted_resync_resumes_and_observes_its_limit() {
    const CHANGED: u64 = 8000;
    let mut pair = Pair::new(19, Requirement::Local);
    let volume = pair.volume();
    for first in (0..CHANGED).step_by(100) {
        let data = AlignedBuf::copy_of(&[7; 100 * BLOCK_SIZE]).freeze();
        pair.run(volume.write(first * 2, vec![data])).unwrap();
    }
    pair.run(volume.unmap(0, 10)).unwrap();
    let resync = Rc::new(Resync::new(pair.here.clone(), volume.clone(), pair.world.clone()));
    for turn in 0..3 {
        let is_broken = pair.connect();
        pair.executor.run_for(Duration::from_millis(5)).unwrap();
        let joiner = pair.mirror.join().unwrap();
        let began = pair.executor.now();
        let outcome = pair.run(async {
            let breaks = pair.world.sleep(Duration::from_millis(if turn < 2 { 120 } else { 100_000 }));
            match select(Box::pin(resync.run(&joiner, common)), breaks).await {
                Either::Left((outcome, _)) => Some(outcome),
                Either::Right(_) => None,
            }
        });
        let progress = resync.progress();
        let elapsed = pair.executor.now().since(began);
        if turn == 2 {
            assert_eq!(outcome, Some(Ok(())));
            let min_elapsed = Duration::from_millis(progress.copied_blocks * 4096 / 40_000);
            assert!(elapsed > min_elapsed.mul_f64(0.95), "{elapsed:?} for {progress:?}");
            assert!(progress.bytes_per_second <= 42_000_000);
            break;
        }
        assert_eq!(outcome, None, "it takes longer: {progress:?}");
        assert!(progress.cursor.0 > 0 && progress.to_copy_blocks > progress.copied_blocks);
        is_broken.set(true);
        pair.mirror.disconnected();
        pair.executor.run_for(Duration::from_millis(5)).unwrap();
        if turn == 1 {
            // The replica restarts from its saved metadata.
            pair.replicas = pair.set_back(volume.latest_version());
            resync.limit(Some(40_000_000));
        }
    }
    let copied = resync.progress().copied_in_all_blocks;
    assert!((CHANGED..=CHANGED * 11 / 10).contains(&(copied + 10)), "{copied} blocks for {CHANGED}");
    assert!(pair.mirror.is_replica_whole());
    for first in (0..2 * CHANGED).step_by(100) {
        let read = |store: &Rc<MemoryStore>| pair.run(store.read(VOLUME, BlockAddress(first), 100)).unwrap();
        assert_eq!(read(&pair.here).concat(), read(&pair.there).concat());
    }
}

#[test]
fn a_copy_waits_while_those_of_other_volumes_fill_the_window() {
    let pair = Pair::new(22, Requirement::Local);
    let volume = pair.volume();
    pair.run(volume.write(5, vec![AlignedBuf::copy_of(&[7; BLOCK_SIZE]).freeze()])).unwrap();
    pair.connect();
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    let joiner = pair.mirror.join().unwrap();
    let pace = Rc::new(ResyncThrottle::default());
    let others = pair.run(pace.place(u64::MAX / 2));
    let resync = Resync::new(pair.here.clone(), volume.clone(), pair.world.clone()).paced_by(pace);
    let mut running = Box::pin(resync.run(&joiner, common));
    let outcome = pair.run(select(&mut running, pair.world.sleep(Duration::from_millis(50))));
    assert!(matches!(outcome, Either::Right(_)), "it is copied past the others");
    drop(outcome);
    assert_eq!(pair.mirror.silent_since(), None, "the replica owes nothing meanwhile");
    drop(others);
    assert_eq!(pair.run(running), Ok(()));
    assert!(pair.mirror.is_replica_whole());
}

#[test]
fn unreadable_blocks_do_not_block_the_resync() {
    let pair = Pair::new(20, Requirement::Local);
    let volume = pair.volume();
    let data = |fill: u8, blocks: usize| vec![AlignedBuf::copy_of(&vec![fill; blocks * BLOCK_SIZE]).freeze()];
    // The replica already has the same data in block 1, as if from an interrupted resync.
    let older = Version { epoch: EPOCH - 1, sequence: 8 };
    pair.run(pair.there.append(VOLUME, older, vec![block(1, 1), block(2, 9)])).unwrap();
    pair.run(volume.write(0, data(1, 4))).unwrap();
    [1, 2].into_iter().for_each(|address| pair.here.spoil(VOLUME, BlockAddress(address)));
    pair.connect();
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    let joiner = pair.mirror.join().unwrap();
    let resync = Resync::new(pair.here.clone(), volume.clone(), pair.world.clone());
    assert_eq!(pair.run(resync.run(&joiner, common)), Ok(()));
    assert_eq!(resync.progress().unreadable_blocks, 2);
    assert!(pair.mirror.is_replica_whole());

    let first_byte = |read: Result<Vec<Bytes>, StoreError>| read.map(|blocks| blocks[0][0]);
    let there = |address| first_byte(pair.run(pair.there.read(VOLUME, BlockAddress(address), 1)));
    let host = |address| first_byte(pair.run(pair.mirror.read(VOLUME, BlockAddress(address), 1)));
    let lost = Err(StoreError::Medium { volume: VOLUME, address: BlockAddress(2) });
    assert_eq!([0, 1, 2, 3].map(there), [Ok(1), Ok(1), lost.clone(), Ok(1)]);
    assert_eq!([0, 1, 2, 3].map(host), [Ok(1), Ok(1), lost, Ok(1)]);
    pair.run(volume.write(2, data(2, 1))).unwrap();
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    assert_eq!([there(2), host(2)], [Ok(2), Ok(2)]);
}

/// The source's checksum proves nothing if it is a plain CRC, has another cluster's key, or is lost with the block.
#[test]
fn the_copy_of_an_earlier_resync_survives_the_loss_of_its_source() {
    for is_void in [false, true] {
        let mut pair = Pair::new(23, Requirement::Local);
        let older = |sequence| Version { epoch: EPOCH - 1, sequence };
        pair.run(pair.here.append(VOLUME, older(5), vec![block(1, 1)])).unwrap();
        pair.run(pair.here.append(VOLUME, older(9), vec![block(2, 2)])).unwrap();
        pair.run(pair.there.append(VOLUME, older(8), vec![block(1, 1), block(2, 1)])).unwrap();
        (1..3).for_each(|address| pair.here.spoil_at(VOLUME, older(9), BlockAddress(address), false));
        let volume = pair.volume();
        pair.replicas = pair.set_back(older(2));
        pair.connect();
        pair.executor.run_for(Duration::from_millis(5)).unwrap();
        let joiner = pair.mirror.join().unwrap();
        let resync = Resync::new(pair.here.clone(), volume, pair.world.clone());
        let common_point = |version: Version| version.min(older(if is_void { 7 } else { 9 }));
        assert_eq!(pair.run(resync.run(&joiner, common_point)), Ok(()));
        let is_readable = |address| pair.run(pair.mirror.read(VOLUME, BlockAddress(address), 1)).is_ok();
        assert_eq!([1, 2].map(is_readable), [!is_void, false]);
    }
}

/// A connection to the replica, and the replies on it.
fn record_replies(pair: &Pair) -> (ReplicaStream<MemoryStore>, Rc<RefCell<Vec<FromReplica>>>) {
    let replies: Rc<RefCell<Vec<FromReplica>>> = Rc::default();
    let recorded = replies.clone();
    (pair.replicas.connect(move |reply| recorded.borrow_mut().push(reply)), replies)
}

#[test]
pub(super) fn a_stream_that_begins_while_the_node_prepares_to_serve_is_answered() {
    let pair = Pair::new(24, Requirement::Both);
    let ((link, replies), stream) = (record_replies(&pair), StreamId { epoch: EPOCH, number: 1 });
    // The flush waits for it.
    let _slow = pair.there.start_append(VolumeId(8), Version { epoch: 1, sequence: 1 }, vec![block(0, 1)]);
    let begin = link.receive(ToReplica::Begin { volume: VOLUME, stream });
    pair.run(futures::future::join(pair.replicas.end(VOLUME), begin)).0.unwrap();
    assert_eq!(replies.take(), [ready(stream, 9)]);
    pair.run(pair.replicas.end(VOLUME)).unwrap();
    let failed = FromReplica::Failed { volume: VOLUME, stream, reason: ReplicaFailure::Records };
    assert_eq!(replies.take(), [failed], "its epoch is not fenced, so its primary would wait");
}

#[test]
fn a_probe_is_answered_after_the_earlier_writes_and_ends_no_stream() {
    let pair = Pair::new(25, Requirement::Both);
    let ((link, replies), stream) = (record_replies(&pair), StreamId { epoch: EPOCH, number: 1 });
    let (volume, version) = (VOLUME, Version { epoch: EPOCH, sequence: 10 });
    let previous = Version { epoch: EPOCH - 1, sequence: 9 };
    pair.run(async {
        link.receive(ToReplica::Begin { volume, stream }).await;
        link.receive(ToReplica::Write { volume, stream, version, previous, writes: vec![block(0, 1)] }).await;
        link.receive(ToReplica::Begin { volume, stream: StreamId::PROBE }).await;
    });
    let probed = FromReplica::Fenced { volume, stream: StreamId::PROBE, promised: EPOCH };
    let is_probed = |_| {
        pair.executor.run_for(Duration::from_micros(1)).unwrap();
        replies.borrow().contains(&probed)
    };
    assert!((0..5000).any(is_probed));
    assert_eq!(pair.there.mapped_block_count(), 1, "the write is durable");
    pair.executor.run_for(Duration::from_millis(5)).unwrap();
    assert!(replies.borrow().contains(&FromReplica::Durable { volume, stream, version }));
}

#[test]
fn a_verification_without_a_reply_fails_and_leaves_the_stream_alone() {
    let pair = Pair::new(26, Requirement::Both);
    let (_link, stream) = Recorder::connect(&pair);
    pair.mirror.received(ready(stream, 9));
    let polling = async {
        for _ in 0..100 {
            pair.world.sleep(Duration::from_millis(1)).await;
            pair.mirror.poll_deadlines(Default::default(), Duration::from_millis(2));
            assert_eq!(pair.mirror.silent_since(), None);
        }
    };
    let outcome = pair.run(select(Box::pin(pair.mirror.verify(BlockAddress(0))), Box::pin(polling)));
    assert!(matches!(outcome, Either::Left((None, _))) && pair.mirror.is_replica_whole());
}
