//! A pool on simulated disks, for the tests of the whole store.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, join_all, select};

use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Array, FormatOptions, SegmentIndex};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::event::Event;
use gemel_base::runtime::Runtime;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_disk::Disk;
use gemel_map::lsm::TreeOptions;
use gemel_store_api::{BlockStore, BlockWrite, Prepared, SharedBlocks, StoreError};
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::medium::SimulatedMedium;

use crate::base::options::{StoreOptions, Stripes};
use crate::pool::{PoolError, Store};
use gemel_segments::{Segment, SegmentState};

pub(super) const VOLUME: VolumeId = VolumeId(1);
pub(super) const OTHER: VolumeId = VolumeId(2);
pub(super) const SECRET: [u8; 32] = [3; 32];
/// Blocks among which some are chosen at random.
pub(super) const SCATTERED: u64 = 256 * 148;

/// An open pool with two volumes.
pub(super) struct Pool {
    pub(super) executor: Executor,
    pub(super) world: Rc<World>,
    pub(super) media: Vec<Rc<SimulatedMedium>>,
    pub(super) options: StoreOptions,
    pub(super) store: Store,
    events: Rc<RefCell<Vec<Event>>>,
    sequence: Cell<u64>,
}

/// What a new pool uses.
pub(super) struct Features {
    pub(super) is_double: bool,
    pub(super) is_keyed: bool,
}

impl Pool {
    pub(super) fn new(disks: u64, rows: u64, segments: u64, options: StoreOptions) -> Self {
        Self::formatted((disks, rows, segments), options, Features { is_double: false, is_keyed: true })
    }

    /// A pool without keyed checksums.
    pub(super) fn unkeyed(shape: (u64, u64, u64), options: StoreOptions) -> Self {
        Self::formatted(shape, options, Features { is_double: false, is_keyed: false })
    }

    /// The same, as an earlier release writes it until it is reopened: with only these `stripes`, and with pages if the map
    /// has memory.
    pub(super) fn earlier(stripes: Stripes, shape: (u64, u64, u64), options: StoreOptions) -> Self {
        let first = StoreOptions { stripes, keeps_pages: options.map_memory_bytes > 0, ..options.clone() };
        Self { options, ..Self::unkeyed(shape, first) }
    }

    pub(super) fn with_double_parity(disks: u64, rows: u64, segments: u64, options: StoreOptions) -> Self {
        Self::formatted((disks, rows, segments), options, Features { is_double: true, is_keyed: true })
    }

    pub(super) fn formatted(
        (disks, rows, segments): (u64, u64, u64),
        options: StoreOptions,
        Features { is_double, is_keyed }: Features,
    ) -> Self {
        let executor = Executor::new(7);
        let world = executor.world("node");
        let segment_bytes = rows * BLOCK_SIZE as u64;
        let medium =
            |n: u64| SimulatedMedium::new(&format!("disk{n}"), (1 << 20) + segments * segment_bytes, n);
        let media: Vec<_> = (0..disks).map(medium).collect();
        let events = Rc::default();
        let format = FormatOptions {
            segment_bytes: Some(segment_bytes),
            has_double_parity: [is_double; 2],
            ..FormatOptions::default()
        };
        let opening = async {
            let disks = disks_of(&media, &world);
            Array::format(&disks, &format, Uuid([1; 16]), LogKey([2; 16])).await.unwrap();
            let store = open(&media, &world, &options, &events).await.unwrap();
            if is_keyed {
                store.use_keyed_checksums(SECRET).await;
            }
            for volume in [VOLUME, OTHER] {
                store.put_volume(volume, Version::default(), b"volume").await.unwrap();
            }
            store
        };
        let store = executor.block_on(opening).unwrap();
        Self { executor, world, media, options, store, events, sequence: Cell::new(0) }
    }

    /// Simulates a power failure and reopens the pool.
    pub(super) fn restart(&mut self) {
        self.reopen().unwrap();
    }

    /// Like `restart`, but opening may fail.
    pub(super) fn reopen(&mut self) -> Result<(), PoolError> {
        self.cut_power();
        let opening = open(&self.media, &self.world, &self.options, &self.events);
        self.store = self.executor.block_on(opening).unwrap()?;
        Ok(())
    }

    /// Simulates a power failure, and lets the pool open and run for a while. Only a restart may follow.
    pub(super) fn interrupt_opening(&mut self, after: Duration) {
        self.cut_power();
        self.within(after, async {
            let _store = open(&self.media, &self.world, &self.options, &self.events).await.unwrap();
            std::future::pending::<()>().await;
        });
    }

    fn cut_power(&mut self) {
        self.world.crash();
        self.media.iter().for_each(|medium| medium.crash());
        self.world = self.executor.world("node");
    }

    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        self.executor.block_on(future).unwrap()
    }

    /// The future's result; `None` on a timeout.
    pub(super) fn within<T>(&self, timeout: Duration, future: impl Future<Output = T>) -> Option<T> {
        match self.block_on(select(pin!(future), self.world.sleep(timeout))) {
            Either::Left((done, _)) => Some(done),
            Either::Right(_) => None,
        }
    }

    pub(super) fn wait(&self, duration: Duration) {
        self.block_on(self.world.sleep(duration));
    }

    pub(super) fn capacity_blocks(&self) -> u64 {
        self.store.usage().capacity_bytes / BLOCK_SIZE as u64
    }

    pub(super) fn used_blocks(&self) -> u64 {
        self.store.usage().used_bytes / BLOCK_SIZE as u64
    }

    pub(super) fn full_segments(&self) -> Vec<SegmentIndex> {
        let is_full = |(_, segment): &(SegmentIndex, Segment)| segment.state == SegmentState::Sealed;
        self.store.segments().into_iter().filter(is_full).map(|(index, _)| index).collect()
    }

    pub(super) fn next_version(&self) -> Version {
        self.sequence.set(self.sequence.get() + 1);
        Version { epoch: 1, sequence: self.sequence.get() }
    }

    pub(super) fn append(&self, volume: VolumeId, writes: Vec<BlockWrite>) -> Result<Version, StoreError> {
        let version = self.next_version();
        self.block_on(async {
            let _prepared = self.store.prepare(volume, &writes).await;
            self.store.append(volume, version, writes).await
        })?;
        Ok(version)
    }

    /// Shares the blocks that were found as the first blocks of the other volume, and reads them after the empty
    /// segments have been freed.
    pub(super) fn finish_copy(&self, (blocks, prepared): (SharedBlocks, Prepared)) {
        self.append(OTHER, vec![BlockWrite::Shared { address: BlockAddress(0), blocks }]).unwrap();
        drop(prepared);
        self.block_on(self.store.renew_checkpoint()).unwrap();
        let read = self.block_on(self.store.read(OTHER, BlockAddress(0), blocks.count)).unwrap().concat();
        assert!((1u64..).zip(read.chunks(BLOCK_SIZE)).all(|(first, data)| data[..8] == first.to_le_bytes()));
    }

    /// Writes blocks, 256 at a time and some of these together.
    pub(super) fn write(
        &self,
        volume: VolumeId,
        blocks: impl Iterator<Item = u64>,
    ) -> Result<(), StoreError> {
        let blocks: Vec<u64> = blocks.collect();
        for together in blocks.chunks(1024) {
            let writes = together.chunks(256).map(|blocks| {
                let version = self.next_version();
                let writes: Vec<_> = blocks.iter().map(|address| block(*address, version)).collect();
                async move {
                    let _prepared = self.store.prepare(volume, &writes).await;
                    self.store.append(volume, version, writes).await
                }
            });
            let written = self.within(Duration::from_secs(600), join_all(writes));
            written.expect("writes wait in vain").into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Reads blocks of [`VOLUME`] that all have been written.
    pub(super) fn read(&self, blocks: Range<u64>) {
        for address in blocks {
            let read = self.block_on(self.store.read(VOLUME, BlockAddress(address), 1));
            let Ok([data]) = read.as_deref() else { panic!("block {address}: {read:?}") };
            assert_eq!(data[..8], (address + 1).to_le_bytes(), "block {address}");
        }
    }

    /// Overwrites blocks scattered over the first [`SCATTERED`] of a volume.
    pub(super) fn overwrite(&self, volume: VolumeId, count: u64) {
        let (mut random, part) = (self.sequence.get(), SCATTERED / 256);
        let scattered = (0..count).map(|n| {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            n % 256 * part + (random >> 33) % part
        });
        self.write(volume, scattered).unwrap();
    }

    /// Writes new blocks starting at `first` until a write is refused even after a merge.
    pub(super) fn fill(&self, volume: VolumeId, first: u64) {
        let mut at = first;
        for _ in 0..2 {
            while self.write(volume, at..at + 64).is_ok() {
                at += 64;
            }
            self.wait(Duration::from_secs(60));
        }
    }

    /// Whether an event of this kind was reported.
    pub(super) fn was_reported(&self, kind: &str) -> bool {
        self.events.borrow().iter().any(|event| event.kind == kind)
    }

    pub(super) fn assert_no_alarm(&self) {
        let events = self.events.borrow();
        assert!(events.is_empty(), "{events:?}");
    }
}

fn disks_of(media: &[Rc<SimulatedMedium>], world: &Rc<World>) -> Vec<Rc<dyn Disk>> {
    media.iter().map(|medium| -> Rc<dyn Disk> { SimulatedDisk::open(medium, world.clone()) }).collect()
}

async fn open(
    media: &[Rc<SimulatedMedium>],
    world: &Rc<World>,
    options: &StoreOptions,
    events: &Rc<RefCell<Vec<Event>>>,
) -> Result<Store, PoolError> {
    let recorded = events.clone();
    let sink = Rc::new(move |event| recorded.borrow_mut().push(event));
    let (disks, buffers) = (disks_of(media, world), BufferPool::new(1 << 20));
    let (array, _) = Array::open(disks, world.clone(), buffers, sink.clone()).await?;
    super::removal::RemoveDisk::remove_former_disks(&array);
    Ok(Store::open(array, world.clone(), options.clone(), sink).await?.0)
}

pub(super) fn options_with_tree() -> StoreOptions {
    let tree = TreeOptions { memtable_statements: 1024, ..TreeOptions::within(64 << 20) };
    StoreOptions { map_memory_bytes: 0, tree, ..StoreOptions::default() }
}

/// A block that contains its address and version, to tell it from the zeros of a new disk.
pub(super) fn block(address: u64, version: Version) -> BlockWrite {
    let mut data = AlignedBuf::zeroed(BLOCK_SIZE);
    for words in data.as_chunks_mut::<16>().0 {
        words[..8].copy_from_slice(&(address + 1).to_le_bytes());
        words[8..].copy_from_slice(&version.sequence.to_le_bytes());
    }
    let data = data.freeze();
    BlockWrite::block(BlockAddress(address), data)
}
