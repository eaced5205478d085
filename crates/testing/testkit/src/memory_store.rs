//! An in-memory block store, for testing and benchmarking volumes, logical units and servers without disks.
//!
//! It gives the guarantees of [`BlockStore`], with random delays from the runtime. Appends settle in call order, but
//! their callers are notified in any order. A read of several blocks may see each block at a different time. Assertions
//! check the caller's side of the contract: increasing versions, matching checksums, aligned blocks, ascending and
//! disjoint changes, and snapshot records that are alone in their append.
//!
//! This file implements reads. `appends` implements writes, and `sharing` implements shared blocks.

mod appends;
mod local;
mod sharing;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;

use self::appends::Entry;
use self::sharing::FoundBlocks;
use gemel_base::buffer::AlignedBuf;
use gemel_base::read_plan::{Fetched, ReadMode};
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_store_api::outlook::CopyTarget;
use gemel_store_api::{
    BlockRun, BlockStore, BlockWrite, ChangeLog, ChangedRun, Changes, Extent, MAX_RECOVERY_POINTS,
    MAX_SNAPSHOTS, Prepared, SharedBlocks, SnapshotEntry, SnapshotStore, StoreError, WriteScope, overlay_of,
    set_aside_of,
};

/// An in-memory store. Every volume exists in it, initially empty, until it is removed.
pub struct MemoryStore {
    shared: Rc<Shared>,
}

impl MemoryStore {
    /// An empty store whose operations each take up to `max_delay`. With zero they complete immediately.
    pub fn new(runtime: RuntimeHandle, max_delay: Duration) -> Self {
        Self {
            shared: Rc::new(Shared {
                runtime,
                max_delay,
                zeros: AlignedBuf::zeroed(BLOCK_SIZE).freeze(),
                log: RefCell::default(),
                blocks: RefCell::default(),
                data_count: Cell::new(0),
                mapped_counts: RefCell::default(),
                snapshots: RefCell::default(),
                latest: RefCell::default(),
                removed: RefCell::default(),
                unreadable: RefCell::default(),
                is_offline: Cell::new(false),
                capacity_blocks: Cell::new(u64::MAX),
                max_snapshots: Cell::new(MAX_SNAPSHOTS + MAX_RECOVERY_POINTS),
                learned: RefCell::default(),
                found: RefCell::default(),
                is_prepared: Cell::new(false),
                reach: Cell::new(WriteScope::Here),
                remembers_all_holes: Cell::new(false),
                look_count: Cell::new(0),
                append_count: Cell::new(0),
                read_count: Cell::new(0),
            }),
        }
    }

    /// Limits the blocks that may hold data; appends that would need more fail.
    pub fn limit_space(&self, capacity_blocks: u64) {
        self.shared.capacity_blocks.set(capacity_blocks);
    }

    /// Limits the snapshots of each volume.
    pub fn limit_snapshots(&self, max: usize) {
        self.shared.max_snapshots.set(max);
    }

    /// Sets the result of [`BlockStore::reach`].
    pub fn set_reach(&self, reach: WriteScope) {
        self.shared.reach.set(reach);
    }

    /// Records holes even over blocks that were never written, as an on-disk map does.
    pub fn remember_all_holes(&self) {
        self.shared.remembers_all_holes.set(true);
    }

    /// Takes the store offline or brings it back online.
    pub fn set_offline(&self, is_offline: bool) {
        self.shared.is_offline.set(is_offline);
    }

    /// Makes all versions of a block unreadable: the current one until it is rewritten, and those in snapshots
    /// permanently.
    pub fn spoil(&self, volume: VolumeId, address: BlockAddress) {
        let blocks = self.shared.blocks.borrow();
        let versions = blocks.get(&(volume, address)).into_iter().flat_map(BTreeMap::keys).copied();
        let versions = versions.chain([Version::default()]);
        self.shared
            .unreadable
            .borrow_mut()
            .extend(versions.map(|version| ((volume, address, version), true)));
    }

    /// Makes a block unreadable in a snapshot. `is_known` says whether its checksum is still known.
    ///
    /// # Panics
    /// If the snapshot has no entry for the block.
    pub fn spoil_at(&self, volume: VolumeId, at: Version, address: BlockAddress, is_known: bool) {
        let blocks = self.shared.blocks.borrow();
        let shown = blocks.get(&(volume, address)).and_then(|block| shown_at(block, at));
        let (version, _) = shown.expect("there is something to be spoiled");
        self.shared.unreadable.borrow_mut().insert((volume, address, version), is_known);
    }

    /// Forgets a block's oldest entry, a hole, as a store may once every replica has it.
    ///
    /// # Panics
    /// If that entry is not a hole.
    pub fn forget_hole(&self, volume: VolumeId, address: BlockAddress) {
        let mut blocks = self.shared.blocks.borrow_mut();
        let oldest = blocks.get_mut(&(volume, address)).and_then(BTreeMap::pop_first);
        assert!(matches!(oldest, Some((_, None))), "the oldest entry of {address:?} is {oldest:?}");
    }

    /// Fills the empty `volume` with the data of a snapshot of `origin`. The copy counts as used space.
    ///
    /// # Errors
    /// If the snapshot does not exist, or the store is offline.
    pub fn clone_volume(
        &self,
        volume: VolumeId,
        origin: VolumeId,
        snapshot: Version,
    ) -> Result<(), StoreError> {
        let at = self.shared.view(origin, Some(snapshot))?;
        let mut blocks = self.shared.blocks.borrow_mut();
        let copied: Vec<(BlockAddress, Bytes)> = blocks
            .range((origin, BlockAddress(0))..=(origin, BlockAddress(u64::MAX)))
            .filter_map(|((_, address), block)| Some((*address, shown_at(block, at)?.1.clone()?)))
            .collect();
        for (address, data) in copied {
            let block = blocks.entry((volume, address)).or_default();
            self.shared.change(volume, block, |block| drop(block.insert(Version::default(), Some(data))));
        }
        Ok(())
    }

    /// Removes a volume with everything in it.
    pub fn remove(&self, volume: VolumeId) {
        self.shared.removed.borrow_mut().insert(volume);
        let gone = |(owner, _): &(VolumeId, BlockAddress), block: &mut Block| {
            let data_count = if *owner == volume { data_count(block) } else { 0 };
            self.shared.data_count.set(self.shared.data_count.get() - data_count);
            *owner != volume
        };
        self.shared.blocks.borrow_mut().retain(gone);
        self.shared.snapshots.borrow_mut().remove(&volume);
        self.shared.mapped_counts.borrow_mut().remove(&volume);
    }

    /// Blocks that hold data in all volumes, excluding those that only snapshots use.
    pub fn mapped_block_count(&self) -> u64 {
        self.shared.mapped_counts.borrow().values().sum()
    }

    /// Blocks that hold data in one volume, excluding those that only snapshots use.
    pub fn mapped_block_count_of(&self, volume: VolumeId) -> u64 {
        self.shared.mapped_counts.borrow().get(&volume).copied().unwrap_or(0)
    }

    /// All data blocks, including those that only snapshots use.
    pub fn used_block_count(&self) -> u64 {
        self.shared.data_count.get()
    }

    /// Data blocks that only snapshots use, in all volumes.
    pub fn held_block_count(&self) -> u64 {
        self.shared.data_count.get() - self.mapped_block_count()
    }

    /// Reads so far.
    pub fn read_count(&self) -> u64 {
        self.shared.read_count.get()
    }

    /// Change list queries so far.
    pub fn look_count(&self) -> u64 {
        self.shared.look_count.get()
    }

    /// Appends so far.
    pub fn append_count(&self) -> u64 {
        self.shared.append_count.get()
    }
}

impl BlockStore for MemoryStore {
    fn start_append(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + 'static, StoreError> {
        let previous = self.shared.latest.borrow().get(&volume).copied();
        assert!(previous <= Some(version), "version {version:?} appended after {previous:?}");
        self.shared.start_append(volume, version, writes)
    }

    fn reach(&self) -> WriteScope {
        self.shared.reach.get()
    }

    async fn prepare(&self, volume: VolumeId, writes: &[BlockWrite]) -> Prepared {
        self.shared.learn(volume, writes).await;
        let [BlockWrite::Shared { blocks, .. }] = writes else { return Prepared::NOTHING };
        self.shared.find(blocks).map_or(Prepared::NOTHING, |found| Prepared::holding(found))
    }

    async fn share(
        &self,
        source: VolumeId,
        from: BlockAddress,
        count: u64,
    ) -> Result<Option<(SharedBlocks, Prepared)>, StoreError> {
        self.shared.delay().await;
        self.shared.check(source)?;
        let through = self.shared.latest.borrow().get(&source).copied().unwrap_or_default();
        let digest = self.shared.digest(source, from, count);
        let blocks = SharedBlocks { source, from, count, through, digest };
        Ok(self.shared.find(&blocks).map(|found| (blocks, Prepared::holding(found))))
    }

    async fn fetch(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        _mode: ReadMode,
    ) -> Result<Fetched, StoreError> {
        self.shared.read(volume, None, address, count).await.map(Fetched::Data)
    }

    async fn pace_copy(&self, _: VolumeId, _: u64, _: CopyTarget) {}

    fn may_be_elsewhere(&self) -> bool {
        false
    }

    fn is_starved(&self) -> bool {
        false
    }

    async fn allocation(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError> {
        self.shared.delay().await;
        self.shared.check(volume)?;
        Ok(self.shared.runs(volume, Version::GREATEST, address, count, limit))
    }

    async fn flush(&self) -> Result<(), StoreError> {
        let last = self.shared.clone().log_append(VolumeId(0), Version::default(), Vec::new());
        // As in `append`.
        let _ = last.await;
        if self.shared.is_offline.get() { Err(StoreError::Offline) } else { Ok(()) }
    }
}

impl ChangeLog for MemoryStore {
    async fn changed_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError> {
        self.shared.check(volume)?;
        Ok(self.shared.changes(volume, since, Version::GREATEST, from, limit))
    }

    /// Scans only a few blocks per call.
    async fn history_since(
        &self,
        volume: VolumeId,
        since: Version,
        from: BlockAddress,
        count: u64,
    ) -> Result<(Vec<ChangedRun>, BlockAddress), StoreError> {
        self.shared.check(volume)?;
        self.shared.look_count.set(self.shared.look_count.get() + 1);
        let (blocks, end) =
            (self.shared.blocks.borrow(), from.offset(count.min(1 + self.shared.runtime.random() % 64)));
        let entries = blocks.range((volume, from)..(volume, end)).flat_map(|((_, address), block)| {
            let entries = block.iter().map(|(version, data)| (*version, data.is_some()));
            ChangedRun::history_since(since, *address, entries)
        });
        Ok((entries.collect(), end))
    }
}

impl SnapshotStore for MemoryStore {
    fn snapshots(&self, volume: VolumeId) -> Result<Vec<SnapshotEntry>, StoreError> {
        self.shared.check(volume)?;
        let snapshots = self.shared.snapshots.borrow();
        let all = snapshots.get(&volume).into_iter().flatten().map(entry);
        Ok(all.filter(|entry| set_aside_of(&entry.record).is_none()).collect())
    }

    async fn read_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.shared.read(volume, Some(at), address, count).await
    }

    async fn allocation_at(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Result<Vec<BlockRun>, StoreError> {
        self.shared.delay().await;
        let at = self.shared.view(volume, Some(at))?;
        Ok(self.shared.runs(volume, at, address, count, limit))
    }

    async fn changed_between(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Result<Changes, StoreError> {
        let at = self.shared.view(volume, Some(at).filter(|at| *at != Version::GREATEST))?;
        let mut changes = self.shared.changes(volume, since, at, from, limit);
        let mark =
            self.shared.snapshots.borrow().get(&volume).and_then(|all| Some(overlay_of(all.get(&at)?)?.1));
        changes.runs.iter_mut().for_each(|run| run.is_mapped |= Some(run.version) <= mark);
        Ok(changes)
    }

    /// Its map is never damaged.
    fn check_changes(&self, _: VolumeId, _: Version, _: std::ops::Range<u64>) -> Result<(), StoreError> {
        Ok(())
    }
}

fn entry((version, record): (&Version, &Bytes)) -> SnapshotEntry {
    SnapshotEntry { version: *version, record: record.clone() }
}

/// The retained entries of a block, by version: data, or `None` for a hole. Never empty.
type Block = BTreeMap<Version, Option<Bytes>>;

/// The entry of a block in the view at a version.
fn shown_at(block: &Block, at: Version) -> Option<(Version, &Option<Bytes>)> {
    block.range(..=at).next_back().map(|(version, data)| (*version, data))
}

fn data_count(block: &Block) -> u64 {
    block.values().flatten().count() as u64
}

struct Shared {
    runtime: RuntimeHandle,
    max_delay: Duration,
    zeros: Bytes,
    /// Appends in the order of their calls, until they settle.
    log: RefCell<VecDeque<Entry>>,
    /// Settled blocks that were ever written.
    blocks: RefCell<BTreeMap<(VolumeId, BlockAddress), Block>>,
    /// The number of entries in `blocks` that hold data.
    data_count: Cell<u64>,
    /// For each volume, the number of blocks whose newest entry holds data.
    mapped_counts: RefCell<BTreeMap<VolumeId, u64>>,
    /// Settled snapshots and their records.
    snapshots: RefCell<BTreeMap<VolumeId, BTreeMap<Version, Bytes>>>,
    latest: RefCell<BTreeMap<VolumeId, Version>>,
    removed: RefCell<BTreeSet<VolumeId>>,
    /// Unreadable block versions, and whether their checksum is known.
    unreadable: RefCell<BTreeMap<(VolumeId, BlockAddress, Version), bool>>,
    is_offline: Cell<bool>,
    capacity_blocks: Cell<u64>,
    max_snapshots: Cell<usize>,
    /// Blocks that the next append may overwrite without using new space.
    learned: RefCell<BTreeSet<(VolumeId, BlockAddress)>>,
    found: RefCell<Vec<Weak<FoundBlocks>>>,
    /// Whether the next out-of-order snapshot is accepted.
    is_prepared: Cell<bool>,
    reach: Cell<WriteScope>,
    remembers_all_holes: Cell<bool>,
    look_count: Cell<u64>,
    append_count: Cell<u64>,
    read_count: Cell<u64>,
}

impl Shared {
    async fn delay(&self) {
        let max_ns = u64::try_from(self.max_delay.as_nanos()).unwrap_or(u64::MAX);
        if max_ns > 0 {
            self.runtime.sleep(Duration::from_nanos(self.runtime.random() % max_ns)).await;
        }
    }

    /// Looks up which blocks of an append are already allocated, if space is short.
    async fn learn(&self, volume: VolumeId, writes: &[BlockWrite]) {
        let count = |write: &BlockWrite| write.extent().map_or(1, |extent| extent.checksums().len() as u64);
        if self.data_count.get() + writes.iter().map(count).sum::<u64>() <= self.capacity_blocks.get() {
            return;
        }
        self.delay().await;
        if self.snapshots.borrow().get(&volume).is_some_and(|snapshots| !snapshots.is_empty()) {
            return; // a snapshot may keep the overwritten data
        }
        let blocks = self.blocks.borrow();
        let has_data = |address: &BlockAddress| {
            blocks.get(&(volume, *address)).is_some_and(|block| data_count(block) > 0)
        };
        let written = writes.iter().filter_map(BlockWrite::extent).flat_map(Extent::blocks).map(BlockAddress);
        let data = written.filter(has_data).map(|address| (volume, address));
        self.learned.borrow_mut().extend(data);
    }

    fn check(&self, volume: VolumeId) -> Result<(), StoreError> {
        if self.removed.borrow().contains(&volume) {
            return Err(StoreError::NoSuchVolume(volume));
        }
        if self.is_offline.get() { Err(StoreError::Offline) } else { Ok(()) }
    }

    /// The version of the view to read. Fails if the snapshot does not exist.
    fn view(&self, volume: VolumeId, at: Option<Version>) -> Result<Version, StoreError> {
        self.check(volume)?;
        let Some(snapshot) = at else { return Ok(Version::GREATEST) };
        let snapshots = self.snapshots.borrow();
        let is_there = snapshots.get(&volume).is_some_and(|snapshots| snapshots.contains_key(&snapshot));
        if is_there { Ok(snapshot) } else { Err(StoreError::NoSuchSnapshot { volume, snapshot }) }
    }

    async fn read(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        self.read_count.set(self.read_count.get() + 1);
        let mut pieces = Vec::new();
        for offset in 0..count {
            if offset == 0 || self.runtime.random().is_multiple_of(4) {
                self.delay().await;
            }
            pieces.push(self.look_up(volume, at, address.offset(offset))?);
        }
        self.delay().await;
        Ok(pieces)
    }

    fn look_up(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
    ) -> Result<Bytes, StoreError> {
        let at = self.view(volume, at)?;
        let blocks = self.blocks.borrow();
        let shown = blocks.get(&(volume, address)).and_then(|block| shown_at(block, at));
        let version = shown.map_or(Version::default(), |(version, _)| version);
        if self.unreadable.borrow().contains_key(&(volume, address, version)) {
            return Err(StoreError::Medium { volume, address });
        }
        Ok(shown.and_then(|(_, data)| data.clone()).unwrap_or_else(|| self.zeros.clone()))
    }

    fn changes(
        &self,
        volume: VolumeId,
        since: Version,
        at: Version,
        from: BlockAddress,
        limit: usize,
    ) -> Changes {
        self.look_count.set(self.look_count.get() + 1);
        let blocks = self.blocks.borrow();
        let mut changes = Changes::default();
        for ((_, address), block) in blocks.range((volume, from)..=(volume, BlockAddress(u64::MAX))) {
            let changed = shown_at(block, at).filter(|(version, _)| !version.is_covered_by(since));
            let Some((version, data)) = changed else { continue };
            if !changes.push(*address, version, data.is_some(), limit) {
                break;
            }
        }
        changes
    }

    fn runs(
        &self,
        volume: VolumeId,
        at: Version,
        address: BlockAddress,
        count: u64,
        limit: usize,
    ) -> Vec<BlockRun> {
        let blocks = self.blocks.borrow();
        let end = address.0.saturating_add(count);
        let range = blocks.range((volume, address)..(volume, BlockAddress(end)));
        let mapped = range.filter(|(_, block)| shown_at(block, at).is_some_and(|(_, data)| data.is_some()));
        let mut mapped = mapped.map(|((_, address), _)| address.0).peekable();
        let mut runs = Vec::new();
        let mut position = address.0;
        while position < end && runs.len() < limit {
            let next = mapped.peek().copied().unwrap_or(end);
            let start = BlockAddress(position);
            let is_mapped = next == position;
            if is_mapped {
                while mapped.next_if_eq(&position).is_some() {
                    position += 1;
                }
            } else {
                position = next;
            }
            runs.push(BlockRun { address: start, count: position - start.0, mapped: is_mapped });
        }
        runs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::executor::Executor;
    use gemel_store_api::LocalStore;

    const VOLUME: VolumeId = VolumeId(1);

    fn at(sequence: u64) -> Version {
        Version { epoch: 1, sequence }
    }

    fn data(address: u64, fill: u8) -> Vec<BlockWrite> {
        let data = AlignedBuf::copy_of(&[fill; BLOCK_SIZE]).freeze();
        vec![BlockWrite::block(BlockAddress(address), data)]
    }

    fn hole(address: u64) -> Vec<BlockWrite> {
        vec![BlockWrite::Hole { address: BlockAddress(address), count: 1 }]
    }

    #[test]
    fn overwrites_leave_no_history_and_a_clone_has_its_snapshot() {
        let executor = Executor::new(1);
        let store = MemoryStore::new(executor.world("node"), Duration::ZERO);
        let done = executor.block_on(async {
            for fill in 1..=100u8 {
                store.append(VOLUME, at(fill.into()), data(7, fill)).await.unwrap();
            }
            assert_eq!((store.used_block_count(), store.mapped_block_count_of(VOLUME)), (1, 1));
            let snapshot = vec![BlockWrite::Snapshot { record: Bytes::from_static(b"origin") }];
            store.append(VOLUME, at(101), snapshot).await.unwrap();
            store.append(VOLUME, at(102), hole(7)).await.unwrap();
            let clone = VolumeId(2);
            store.clone_volume(clone, VOLUME, at(101)).unwrap();
            assert_eq!(store.read(clone, BlockAddress(7), 1).await.unwrap()[0][0], 100);
            assert_eq!([VOLUME, clone].map(|volume| store.mapped_block_count_of(volume)), [0, 1]);
        });
        done.unwrap();
        assert_eq!(executor.now().0, 0, "nothing was delayed");
    }

    #[test]
    fn snapshots_show_what_was() {
        let executor = Executor::new(1);
        let store = MemoryStore::new(executor.world("node"), Duration::from_millis(1));
        let byte = async |snapshot: Option<u64>, address| {
            let address = BlockAddress(address);
            let data = match snapshot {
                Some(snapshot) => store.read_at(VOLUME, at(snapshot), address, 1).await,
                None => store.read(VOLUME, address, 1).await,
            };
            data.map(|data| data[0][0])
        };
        let snapshot = |name: &'static [u8]| vec![BlockWrite::Snapshot { record: Bytes::from_static(name) }];
        let done = executor.block_on(async {
            store.append(VOLUME, at(1), data(7, 1)).await.unwrap();
            store.append(VOLUME, at(2), snapshot(b"first")).await.unwrap();
            store.append(VOLUME, at(3), data(7, 3)).await.unwrap();
            store.append(VOLUME, at(4), data(7, 4)).await.unwrap();
            store.append(VOLUME, at(5), snapshot(b"second")).await.unwrap();
            store.append(VOLUME, at(6), hole(7)).await.unwrap();
            let shown = (byte(Some(2), 7).await, byte(Some(5), 7).await, byte(None, 7).await);
            assert_eq!(shown, (Ok(1), Ok(4), Ok(0)));
            assert_eq!((store.mapped_block_count(), store.held_block_count()), (0, 2));
            let between = store.changed_between(VOLUME, at(2), at(5), BlockAddress(0), 9).await.unwrap();
            assert_eq!(between.runs.iter().map(|run| run.version).collect::<Vec<_>>(), [at(4)]);
            // History of another block.
            store.start_append_at(VOLUME, at(5), data(8, 5)).unwrap().await.unwrap();
            store.append(VOLUME, at(7), data(8, 7)).await.unwrap();
            assert_eq!(
                (byte(Some(2), 8).await, byte(Some(5), 8).await, byte(None, 8).await),
                (Ok(0), Ok(5), Ok(7))
            );
            let dropped = vec![BlockWrite::SnapshotDropped { snapshot: at(5) }];
            store.append(VOLUME, at(8), dropped).await.unwrap();
            let gone = StoreError::NoSuchSnapshot { volume: VOLUME, snapshot: at(5) };
            assert_eq!((byte(Some(2), 7).await, byte(Some(5), 7).await), (Ok(1), Err(gone)));
            assert_eq!((store.mapped_block_count(), store.held_block_count()), (1, 1));
            let left = store.snapshots(VOLUME).unwrap();
            assert_eq!(left, [SnapshotEntry { version: at(2), record: Bytes::from_static(b"first") }]);
        });
        done.unwrap();
    }
}
