//! Writes a pool with the real store, and keeps a model of what each volume and snapshot holds.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use crate::image::Image;
use gemel_array::owner::Owner;
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Array, FormatOptions, MemberSet, NewDisks, Slot, Tier};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::event;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_data_plane::data::volume_records::Record;
use gemel_disk::Disk;
use gemel_mirror::Coverage;
use gemel_store::{Store, StoreOptions};
use gemel_store_api::outlook::Compression;
use gemel_store_api::{BlockStore, BlockWrite};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::medium::SimulatedMedium;
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

/// The size of every labelled volume.
pub const VOLUME_BYTES: u64 = 16 << 20;
/// The size of a segment on each disk.
pub const SEGMENT_BYTES: u64 = 16 * BLOCK_SIZE as u64;
/// Where a data block holds its address and the number of its write. The rest of it is zeros.
pub const STAMP: Range<usize> = 4064..4080;

/// For each block with data, the number of its write.
pub type Contents = BTreeMap<u64, u64>;

/// An open pool on simulated disks. Volume `n` is named `vn`.
pub struct Writer {
    store: Store,
    executor: Executor,
    world: Rc<World>,
    media: Vec<Rc<SimulatedMedium>>,
    node: char,
    sequence: u64,
    /// By `VOLUME[@SNAPSHOT]`.
    pub expected: BTreeMap<String, Contents>,
}

impl Writer {
    /// Formats and opens the pool of a node.
    pub fn new(node: char, disk_count: usize, options: StoreOptions) -> Self {
        let executor = Executor::new(1);
        let (world, mut media) = (executor.world("node"), Vec::new());
        let disks: Vec<_> = (0..disk_count).map(|_| new_disk(node, &mut media, &world)).collect();
        let opening = async {
            let format = FormatOptions { segment_bytes: Some(SEGMENT_BYTES), ..FormatOptions::default() };
            Array::format(&disks, &format, Uuid([node as u8; 16]), LogKey([2; 16])).await.unwrap();
            let (array, _) =
                Array::open(disks, world.clone(), BufferPool::new(0), event::discard()).await.unwrap();
            let owner = Owner {
                cluster_uuid: Uuid([3; 16]),
                cluster: "test".into(),
                node: node.into(),
                last_volume_id: 0,
            };
            array.set_owner(&owner).await.unwrap();
            Store::open(array, world.clone(), options, event::discard()).await.unwrap().0
        };
        let store = executor.block_on(opening).unwrap();
        executor.block_on(store.use_keyed_checksums([8; 32])).unwrap();
        Self { store, executor, world, media, node, sequence: 0, expected: BTreeMap::new() }
    }

    /// Creates a volume, or changes its coverage. A volume with a coverage is mirrored.
    pub fn put_volume(&mut self, volume: u32, coverage: Option<Coverage>) {
        let (version, record) = (self.next_version(), record(volume, coverage));
        self.run(self.store.put_volume(VolumeId(volume), version, &record)).unwrap();
        self.expected.entry(format!("v{volume}")).or_default();
    }

    /// Creates a clone of the snapshot with this name and version.
    pub fn clone_volume(&mut self, clone: u32, origin: u32, (name, at): (&str, Version)) {
        let record = record(clone, None);
        self.run(self.store.clone_volume(VolumeId(clone), Version::default(), &record, VolumeId(origin), at))
            .unwrap();
        self.expected.insert(format!("v{clone}"), self.expected[&format!("v{origin}@{name}")].clone());
    }

    /// Writes blocks in one append.
    pub fn write(&mut self, volume: u32, blocks: impl IntoIterator<Item = u64>) {
        let (number, mut writes) = (self.sequence + 1, Vec::new());
        for address in blocks {
            let data = AlignedBuf::copy_of(&block(address, number)).freeze();
            writes.push(BlockWrite::block(BlockAddress(address), data));
            self.contents(volume).insert(address, number);
        }
        self.append(volume, writes);
    }

    /// Unmaps blocks.
    pub fn unmap(&mut self, volume: u32, blocks: Range<u64>) {
        self.append(
            volume,
            vec![BlockWrite::Hole { address: BlockAddress(blocks.start), count: blocks.end - blocks.start }],
        );
        self.contents(volume).retain(|address, _| !blocks.contains(address));
    }

    /// Copies blocks to the same addresses of another volume, by sharing them.
    pub fn share(&mut self, source: u32, target: u32, blocks: Range<u64>) {
        let address = BlockAddress(blocks.start);
        let (shared, _pinned) = self
            .run(self.store.share(VolumeId(source), address, blocks.end - blocks.start))
            .unwrap()
            .unwrap();
        self.append(target, vec![BlockWrite::Shared { address, blocks: shared }]);
        let copied: Contents =
            self.contents(source).range(blocks).map(|(address, number)| (*address, *number)).collect();
        self.contents(target).extend(copied);
    }

    /// Takes a snapshot, or begins a rollback to the snapshot `name`.
    pub fn snapshot(&mut self, volume: u32, name: &str, kind: SnapshotKind) -> Version {
        let (taken_unix_ms, snapshot) =
            (1_800_000_000_000 + self.sequence * 1000, format!("v{volume}@{name}"));
        let record = SnapshotRecord {
            id: 1,
            name: name.into(),
            taken_unix_ms,
            protected_until_unix_ms: None,
            kind,
            group: None,
        };
        let (from, to) = match kind {
            SnapshotKind::Rollback { .. } => (snapshot, format!("v{volume}")),
            SnapshotKind::Moment { .. } => {
                (format!("v{volume}"), format!("v{volume}@{}", gemel_rpc::time::show_seconds(taken_unix_ms)))
            }
            _ => (format!("v{volume}"), snapshot),
        };
        self.expected.insert(to, self.expected[&from].clone());
        self.append(volume, vec![BlockWrite::Snapshot { record: record.encode().into() }])
    }

    /// Writes a checkpoint.
    pub fn checkpoint(&self) {
        self.run(self.store.renew_checkpoint()).unwrap();
    }

    /// Compresses what all volumes hold now.
    pub(crate) fn compress(&self) {
        for (volume, ..) in self.store.volumes() {
            self.store.set_compression(volume, Compression::On);
        }
        self.run(self.store.compress()).unwrap();
        assert!(self.store.compression().saved_bytes > 0, "nothing was compressed");
    }

    /// Adds a disk and the second parity, and waits for the conversion.
    pub fn convert(&mut self) {
        let disks =
            vec![(new_disk(self.node, &mut self.media, &self.world), Uuid([self.media.len() as u8; 16]))];
        let new = NewDisks { tier: Tier::Capacity, disks, overwrite_foreign: false, unused_bytes: 0 };
        self.run(self.store.expand(new, true)).unwrap();
        self.run(self.store.array().changed().until(|| self.store.array().redundancy() == 2));
    }

    /// Adds disks to a tier.
    pub fn expand(&mut self, tier: Tier, count: usize) {
        let mut add =
            || (new_disk(self.node, &mut self.media, &self.world), Uuid([self.media.len() as u8; 16]));
        let disks = (0..count).map(|_| add()).collect();
        self.run(
            self.store.expand(NewDisks { tier, disks, overwrite_foreign: false, unused_bytes: 0 }, false),
        )
        .unwrap();
    }

    /// Takes a disk out, and waits until it has left.
    pub fn shrink(&self, slot: u8) {
        self.run(self.store.shrink(MemberSet::EMPTY.with(Slot(slot)))).unwrap();
        while self.store.array().leaving() != MemberSet::EMPTY {
            self.run(self.world.sleep(Duration::from_millis(100)));
        }
    }

    /// Fails a disk.
    pub fn fail(&self, slot: u8) {
        self.run(self.store.array().fail(Slot(slot), "test")).unwrap();
    }

    /// Puts a new disk into an empty slot, and returns the disks before its rebuild has made progress.
    pub fn replace(&mut self, slot: u8) -> Vec<Image> {
        let disk = new_disk(self.node, &mut self.media, &self.world);
        self.run(self.store.array().replace(Slot(slot), disk, Uuid([9; 16]), false)).unwrap();
        self.media.iter().map(|medium| Image::of(medium)).collect()
    }

    /// Begins to replace a working disk, at the lowest priority.
    pub fn begin_replacement(&mut self, slot: u8) {
        let disk = new_disk(self.node, &mut self.media, &self.world);
        self.store.set_rebuild_priority(gemel_store_api::pool::RebuildPriority::Low);
        self.run(self.store.array().begin_replacement(Slot(slot), disk, Uuid([9; 16]), false)).unwrap();
    }

    /// The disks as a crash would leave them, after a later batch has proven the last write.
    pub fn images(&self) -> Vec<Image> {
        self.run(self.world.sleep(Duration::from_millis(50)));
        self.media.iter().map(|medium| Image::of(medium)).collect()
    }

    fn append(&mut self, volume: u32, writes: Vec<BlockWrite>) -> Version {
        let version = self.next_version();
        self.run(async {
            let _prepared = self.store.prepare(VolumeId(volume), &writes).await;
            self.store.append(VolumeId(volume), version, writes).await.unwrap();
        });
        version
    }

    fn contents(&mut self, volume: u32) -> &mut Contents {
        self.expected.get_mut(&format!("v{volume}")).unwrap()
    }

    fn next_version(&mut self) -> Version {
        self.sequence += 1;
        Version { epoch: 1, sequence: self.sequence }
    }

    fn run<T>(&self, future: impl Future<Output = T>) -> T {
        self.executor.block_on(future).unwrap()
    }
}

/// The data that write `number` puts at `address`.
pub fn block(address: u64, number: u64) -> Vec<u8> {
    let mut data = vec![0; BLOCK_SIZE];
    data[STAMP].copy_from_slice(&[address.to_le_bytes(), number.to_le_bytes()].concat());
    data
}

fn new_disk(node: char, media: &mut Vec<Rc<SimulatedMedium>>, world: &Rc<World>) -> Rc<dyn Disk> {
    let medium = SimulatedMedium::new(&format!("{node}{}", media.len()), (1 << 20) + 96 * SEGMENT_BYTES, 1);
    media.push(medium.clone());
    SimulatedDisk::open(&medium, world.clone())
}

fn record(volume: u32, coverage: Option<Coverage>) -> Vec<u8> {
    let label = serde_json::json!({
        "name": format!("v{volume}"), "uuid": format!("{volume:032}"), "created_unix_ms": 1, "size_bytes": VOLUME_BYTES,
        "sector": 512, "redundancy": "mirrored", "revision": 1, "origin": null,
    });
    let replica = coverage.map(|coverage| coverage.encode()).unwrap_or_default();
    Record { replica, label: Some(serde_json::from_value(label).unwrap()) }.encode()
}
