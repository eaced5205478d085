//! Encrypted disks over simulated ones: the contents of the medium, and the state after a power failure.

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::runtime::Runtime;
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::Disk;
use gemel_disk::encrypted::cipher::DataKey;
use gemel_disk::encrypted::record::*;
use gemel_disk::encrypted::*;
use gemel_disk::{DiskErrorKind, Operation};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::fault::{Effect, Fault};
use gemel_testkit::medium::SimulatedMedium;

const SIZE: u64 = 2 << 20;
const NONCE: WrapNonce = [5; 12];

fn old_key() -> PoolKey {
    PoolKey::new([1; 32])
}

fn new_key() -> PoolKey {
    PoolKey::new([2; 32])
}

struct Rig {
    executor: Executor,
    world: Rc<World>,
    medium: Rc<SimulatedMedium>,
}

impl Rig {
    fn new(seed: u64) -> Self {
        let executor = Executor::new(seed);
        let world = executor.world("node");
        Self { executor, world, medium: SimulatedMedium::new("disk0", SIZE, seed) }
    }

    fn raw(&self) -> Rc<dyn Disk> {
        SimulatedDisk::open(&self.medium, self.world.clone())
    }

    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.executor.block_on(future).unwrap()
    }

    fn fresh(&self) -> EncryptedDisk {
        let fresh = InitialKey { generation: 1, key: DataKey::new([3; 32]), nonce: NONCE, was_blank: true };
        EncryptedDisk::fresh(self.raw(), &old_key(), &fresh, BufferPool::new(1 << 20))
    }

    /// Opens the disk with the first key that works.
    fn open(&self, keys: &[PoolKey]) -> Option<EncryptedDisk> {
        let raw = self.raw();
        // A power failure may leave the very first copy unreadable and the other one empty.
        let found = self.run(read_record(&raw)).ok()?.ok()?;
        let key = keys.iter().find_map(|key| found.record.unwrap(key))?;
        Some(EncryptedDisk::existing(raw, found, key, BufferPool::new(1 << 20)))
    }

    fn write(&self, disk: &EncryptedDisk, offset: u64, stamp: u8) {
        self.run(disk.write(offset, vec![page(stamp), page(stamp)])).unwrap();
    }

    fn read(&self, disk: &EncryptedDisk, offset: u64) -> Vec<u8> {
        self.run(disk.read(offset, AlignedBuf::zeroed(BLOCK_SIZE))).unwrap().to_vec()
    }

    fn crash(&mut self) {
        self.world.crash();
        self.medium.crash();
        self.world = self.executor.world("node");
    }
}

fn page(stamp: u8) -> Bytes {
    AlignedBuf::copy_of(&[stamp; BLOCK_SIZE]).freeze()
}

#[test]
fn what_was_written_is_read_and_is_nowhere_on_the_medium() {
    let rig = Rig::new(1);
    let disk = rig.fresh();
    assert_eq!(disk.properties().size_bytes, SIZE - DATA_START);
    rig.write(&disk, 8192, 0xab);
    rig.run(disk.flush()).unwrap();
    let again = rig.open(&[old_key()]).unwrap();
    assert_eq!(rig.read(&again, 8192), [0xab; BLOCK_SIZE]);
    assert_eq!(rig.read(&again, 12288), [0xab; BLOCK_SIZE]);
    assert_eq!(rig.read(&again, 16384), [0; BLOCK_SIZE], "never written");
    let bytes = rig.medium.peek(0..SIZE);
    assert!(!bytes.windows(8).any(|window| window == [0xab; 8]));
    let (one, other) = (DATA_START as usize + 8192, DATA_START as usize + 12288);
    assert_ne!(bytes[one..one + BLOCK_SIZE], bytes[other..other + BLOCK_SIZE], "equal blocks look different");
    assert!(rig.open(&[new_key()]).is_none(), "another key opens nothing");
}

#[test]
fn gathered_ranges_are_each_decrypted_for_their_own_offset() {
    let rig = Rig::new(1);
    let disk = rig.fresh();
    rig.write(&disk, 8192, 1);
    rig.write(&disk, 65_536, 2);
    let ranges = vec![(65_536, 2 * BLOCK_SIZE), (12_288, BLOCK_SIZE)];
    let expected = [page(2), page(2), page(1)].concat();
    let seen = expected.clone();
    let read = disk.read_gathered(ranges, BufferPool::new(1 << 20), Box::new(move |data| *data == *seen));
    let (data, is_good) = rig.run(read).unwrap();
    assert!(is_good && *data == *expected);
}

#[test]
fn a_disk_that_is_only_read_is_unchanged() {
    let rig = Rig::new(2);
    let disk = rig.fresh();
    assert_eq!(rig.read(&disk, 0), [0; BLOCK_SIZE]);
    rig.run(disk.discard(0, 4096)).unwrap();
    rig.run(disk.flush()).unwrap();
    assert!(rig.medium.peek(0..SIZE).iter().all(|byte| *byte == 0));
}

#[test]
fn a_moved_or_modified_block_decrypts_to_noise() {
    let rig = Rig::new(3);
    let disk = rig.fresh();
    rig.write(&disk, 0, 7);
    let (raw, at) = (rig.raw(), DATA_START);
    let stored = rig.run(raw.read(at, AlignedBuf::zeroed(BLOCK_SIZE))).unwrap().freeze();
    rig.run(raw.write(at + 8192, vec![stored])).unwrap();
    let moved = rig.read(&disk, 8192);
    assert!(moved.iter().filter(|byte| **byte == 7).count() < 64, "it is bound to its place");
    rig.medium.rot(at..at + 512);
    let changed = rig.read(&disk, 0);
    assert!(changed[2048..].iter().filter(|byte| **byte == 7).count() < 64, "all of it changed");
}

#[test]
fn an_acknowledged_first_write_survives_and_a_cut_before_leaves_no_half_record() {
    let (mut whole, mut blank) = (0, 0);
    for seed in 0..200 {
        let mut rig = Rig::new(seed);
        let disk = Rc::new(rig.fresh());
        let (writer, world) = (disk.clone(), rig.world.clone());
        let written = Rc::new(Cell::new(false));
        let done = written.clone();
        let write = async move {
            writer.write(0, vec![page(9)]).await.unwrap();
            writer.flush().await.unwrap();
            done.set(true);
        };
        rig.world.clone().spawn(Box::pin(write));
        rig.run(async move { world.sleep(std::time::Duration::from_micros(seed * 10)).await });
        rig.crash();
        match rig.open(&[old_key()]) {
            Some(disk) if written.get() => {
                whole += 1;
                assert_eq!(rig.read(&disk, 0), [9; BLOCK_SIZE], "seed {seed}");
            }
            None if !written.get() => blank += 1,
            found => assert!(!written.get() && found.is_some(), "seed {seed}: an acknowledged write is lost"),
        }
    }
    assert!(whole > 20 && blank > 20, "{whole} written, {blank} not begun");
}

#[test]
fn an_interrupted_key_change_leaves_the_old_or_the_new_record() {
    let mut found = [0; 2];
    for seed in 0..200 {
        let mut rig = Rig::new(seed);
        let disk = Rc::new(rig.fresh());
        rig.write(&disk, 0, 9);
        rig.run(disk.flush()).unwrap();
        let (changing, world) = (disk.clone(), rig.world.clone());
        let change = async move { changing.rewrap(&new_key(), [6; 12]).await.unwrap() };
        rig.world.clone().spawn(Box::pin(change));
        rig.run(async move { world.sleep(std::time::Duration::from_micros(seed * 10)).await });
        rig.crash();
        let again = rig.open(&[old_key(), new_key()]).expect("one of both keys opens it");
        assert_eq!(rig.read(&again, 0), [9; BLOCK_SIZE], "seed {seed}");
        found[usize::from(again.record().key == new_key().name())] += 1;
    }
    assert!(found.iter().all(|count| *count > 20), "{found:?}");
}

#[test]
fn after_a_change_of_keys_the_old_one_opens_nothing() {
    let rig = Rig::new(4);
    let disk = rig.fresh();
    rig.write(&disk, 0, 9);
    rig.run(disk.rewrap(&new_key(), [6; 12])).unwrap();
    rig.write(&disk, 8192, 8);
    assert!(rig.open(&[old_key()]).is_none());
    let again = rig.open(&[new_key()]).unwrap();
    assert_eq!((rig.read(&again, 0)[0], rig.read(&again, 8192)[0]), (9, 8));
}

#[test]
fn one_copy_of_the_record_is_enough_and_an_erased_disk_has_none() {
    let rig = Rig::new(5);
    let disk = rig.fresh();
    rig.write(&disk, 0, 9);
    for offset in RECORD_OFFSETS {
        rig.medium.make_unreadable(offset..offset + 512);
        let again = rig.open(&[old_key()]).expect("the other copy");
        assert_eq!(rig.read(&again, 0)[0], 9);
        rig.run(disk.rewrap(&old_key(), [offset as u8; 12])).unwrap();
    }
    rig.run(erase(&rig.raw())).unwrap();
    assert!(rig.open(&[old_key()]).is_none());
    assert!(rig.medium.peek(0..DATA_START).iter().all(|byte| *byte == 0), "it counts as blank");
}

#[test]
fn a_record_that_cannot_be_written_fails_the_write() {
    let rig = Rig::new(6);
    let disk = rig.fresh();
    rig.medium.inject(Fault::once(Operation::Write, Effect::Fail(DiskErrorKind::Io(5))));
    assert!(rig.run(disk.write(0, vec![page(1)])).is_err());
    assert!(rig.open(&[old_key()]).is_none());
}

#[test]
fn a_failed_key_change_flush_fails_later_writes() {
    let io = DiskErrorKind::Io(libc::EIO);
    let rig = Rig::new(7);
    let disk = rig.fresh();
    rig.write(&disk, 0, 9);
    rig.medium.inject(Fault::once(Operation::Flush, Effect::Fail(io)));
    assert_eq!(rig.run(disk.rewrap(&new_key(), NONCE)).unwrap_err().kind, io);
    assert_eq!(rig.run(disk.flush()).unwrap_err().kind, io);
    assert_eq!(rig.run(disk.write(0, vec![page(1)])).unwrap_err().kind, io);
    assert_eq!(rig.run(disk.rewrap(&new_key(), NONCE)).unwrap_err().kind, io, "it is not tried in hope");
    for kind in [io, DiskErrorKind::NoSpace] {
        let rig = Rig::new(8);
        let disk = rig.fresh();
        rig.write(&disk, 0, 9);
        rig.medium.inject(Fault::once(Operation::Write, Effect::Fail(kind)));
        assert!(rig.run(disk.rewrap(&new_key(), NONCE)).is_err());
        rig.write(&disk, 0, 8);
        rig.run(disk.flush()).unwrap();
        rig.run(disk.rewrap(&new_key(), NONCE)).unwrap();
    }
}

#[test]
fn a_flush_concurrent_with_a_failed_key_change_fails_too() {
    let rig = Rig::new(9);
    let disk = Rc::new(rig.fresh());
    rig.write(&disk, 0, 9);
    let second = std::time::Duration::from_secs(1);
    rig.medium.inject(Fault::once(Operation::Flush, Effect::Stall(second)));
    rig.medium.inject(Fault::once(Operation::Flush, Effect::Fail(DiskErrorKind::Io(libc::EIO))));
    let changing = disk.clone();
    rig.world.spawn(Box::pin(async move { drop(changing.rewrap(&new_key(), NONCE).await) }));
    let world = rig.world.clone();
    rig.run(async move { world.sleep(second / 2).await });
    assert!(rig.run(disk.flush()).is_err(), "what it covers may be lost");
}

#[test]
fn copies_that_differ_are_noticed_and_made_equal() {
    let rig = Rig::new(10);
    let disk = rig.fresh();
    rig.write(&disk, 0, 9);
    let old = rig.run(rig.raw().read(RECORD_OFFSETS[1], AlignedBuf::zeroed(RECORD_BYTES))).unwrap().freeze();
    rig.run(disk.rewrap(&new_key(), NONCE)).unwrap();
    assert!(rig.open(&[new_key()]).unwrap().is_under(new_key().name()));
    rig.run(rig.raw().write(RECORD_OFFSETS[1], vec![old])).unwrap();
    let again = rig.open(&[new_key()]).unwrap();
    assert!(!again.is_under(new_key().name()), "one copy is under the former key");
    rig.run(again.rewrap(&new_key(), [7; 12])).unwrap();
    assert!(again.is_under(new_key().name()));
    rig.medium.make_unreadable(0..512);
    assert_eq!(rig.read(&rig.open(&[new_key()]).expect("the other copy"), 0)[0], 9);
}
