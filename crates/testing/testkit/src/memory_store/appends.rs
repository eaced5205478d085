//! The write path of the store: appends are validated, and applied in call order after a delay.

use std::cell::Cell;
use std::rc::Rc;

use futures::channel::oneshot;

use super::{Block, Shared, data_count};
use gemel_base::buffer::{AlignedBuf, is_block_aligned};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_store_api::{BlockWrite, MAX_SNAPSHOT_RECORD_BYTES, StoreError, is_shown};

/// An append that has not settled yet.
pub(super) struct Entry {
    volume: VolumeId,
    version: Version,
    writes: Vec<BlockWrite>,
    is_durable: Rc<Cell<bool>>,
    settled: oneshot::Sender<()>,
}

impl Shared {
    pub(super) fn start_append(
        self: &Rc<Self>,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + use<>, StoreError> {
        let writes = self.expand(writes)?;
        self.admit(volume, version, &writes)?;
        let settled = self.clone().log_append(volume, version, writes);
        let shared = self.clone();
        Ok(async move {
            // The sender is dropped only with the whole world.
            let _ = settled.await;
            shared.delay().await;
            if shared.is_offline.get() { Err(StoreError::Offline) } else { Ok(()) }
        })
    }

    /// Asserts the caller's side of the contract, and checks the store's limits.
    fn admit(&self, volume: VolumeId, version: Version, writes: &[BlockWrite]) -> Result<(), StoreError> {
        let latest = self.latest.borrow().get(&volume).map_or(version, |latest| version.max(*latest));
        self.latest.borrow_mut().insert(volume, latest);
        assert!(!writes.is_empty(), "an append without changes");
        self.append_count.set(self.append_count.get() + 1);
        let mut end = 0;
        let mut data_count = 0;
        let learned = self.learned.take();
        for write in writes {
            let (address, count) = match write {
                BlockWrite::Data(extent) => {
                    assert_eq!(extent.data().len(), extent.checksums().len() * BLOCK_SIZE);
                    for block in extent.each_block() {
                        let (address, data) = (block.address(), block.data());
                        assert!(is_block_aligned(data), "block {} is not aligned in memory", address.0);
                        assert_eq!(block.checksums(), [Crc32::of(data)], "checksum of block {}", address.0);
                        data_count += u64::from(!learned.contains(&(volume, address)));
                    }
                    (extent.address(), extent.checksums().len() as u64)
                }
                BlockWrite::Hole { address, count } => (*address, *count),
                BlockWrite::Unreadable { address, .. } => {
                    data_count += u64::from(!learned.contains(&(volume, *address)));
                    (*address, 1)
                }
                BlockWrite::Shared { blocks, .. } => return Err(StoreError::NotShared(blocks.source)),
                BlockWrite::Snapshot { record } => {
                    assert!(writes.len() == 1 && record.len() <= MAX_SNAPSHOT_RECORD_BYTES);
                    let snapshots = self.snapshots.borrow();
                    let max = self.max_snapshots.get();
                    if snapshots.get(&volume).is_some_and(|snapshots| snapshots.len() >= max) {
                        return Err(StoreError::TooManySnapshots(volume));
                    }
                    continue;
                }
                BlockWrite::SnapshotDropped { .. } => {
                    assert_eq!(writes.len(), 1);
                    continue;
                }
            };
            assert!(count > 0 && address.0 >= end, "changes are not ascending and disjoint");
            end = address.0 + count;
        }
        self.check(volume)?;
        // Overwrites count as new blocks unless they were prepared, which errs on the strict side.
        let fits = data_count == 0 || self.data_count.get() + data_count <= self.capacity_blocks.get();
        if fits { Ok(()) } else { Err(StoreError::OutOfSpace) }
    }

    /// Adds an append to the log. It becomes durable after a delay, even if it is not awaited.
    pub(super) fn log_append(
        self: Rc<Self>,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> oneshot::Receiver<()> {
        let is_durable = Rc::new(Cell::new(self.max_delay.is_zero()));
        let (settled, receiver) = oneshot::channel();
        let entry = Entry { volume, version, writes, is_durable: is_durable.clone(), settled };
        self.log.borrow_mut().push_back(entry);
        if is_durable.get() {
            self.settle();
        } else {
            let runtime = self.runtime.clone();
            runtime.spawn(Box::pin(async move {
                self.delay().await;
                is_durable.set(true);
                self.settle();
            }));
        }
        receiver
    }

    /// Applies the durable prefix of the log.
    fn settle(&self) {
        let mut log = self.log.borrow_mut();
        while log.front().is_some_and(|entry| entry.is_durable.get()) {
            let Some(entry) = log.pop_front() else { return };
            if !self.is_offline.get() {
                for write in entry.writes {
                    self.apply(entry.volume, entry.version, write);
                }
            }
            // The receiver may have been dropped.
            let _ = entry.settled.send(());
        }
    }

    /// Like the real store: entries are ordered by version, the later append wins for equal versions, and entries that
    /// no view shows are discarded.
    fn apply(&self, volume: VolumeId, version: Version, write: BlockWrite) {
        match write {
            BlockWrite::Data(extent) => {
                for (address, data) in extent.blocks().map(BlockAddress).zip(extent.data().chunks(BLOCK_SIZE))
                {
                    let mut blocks = self.blocks.borrow_mut();
                    // Copy the data, to expose a buffer that is reused too early.
                    let kept = AlignedBuf::copy_of(data).freeze();
                    let block = blocks.entry((volume, address)).or_default();
                    self.unreadable.borrow_mut().remove(&(volume, address, version));
                    self.change(volume, block, |block| drop(block.insert(version, Some(kept))));
                }
            }
            BlockWrite::Unreadable { address, .. } => {
                let mut blocks = self.blocks.borrow_mut();
                let block = blocks.entry((volume, address)).or_default();
                self.unreadable.borrow_mut().insert((volume, address, version), false);
                let nothing = self.zeros.clone();
                self.change(volume, block, |block| drop(block.insert(version, Some(nothing))));
            }
            // Already expanded or rejected.
            BlockWrite::Shared { .. } => {}
            BlockWrite::Hole { address, count } => {
                if self.remembers_all_holes.get() {
                    for offset in 0..count {
                        self.blocks.borrow_mut().entry((volume, address.offset(offset))).or_default();
                    }
                }
                let range = (volume, address)..(volume, address.offset(count));
                for ((_, address), block) in self.blocks.borrow_mut().range_mut(range) {
                    self.unreadable.borrow_mut().remove(&(volume, *address, version));
                    self.change(volume, block, |block| drop(block.insert(version, None)));
                }
            }
            BlockWrite::Snapshot { record } => {
                self.snapshots.borrow_mut().entry(volume).or_default().insert(version, record);
            }
            BlockWrite::SnapshotDropped { snapshot } => {
                let dropped =
                    self.snapshots.borrow_mut().get_mut(&volume).and_then(|known| known.remove(&snapshot));
                if dropped.is_some() {
                    let all = (volume, BlockAddress(0))..=(volume, BlockAddress(u64::MAX));
                    let mut blocks = self.blocks.borrow_mut();
                    blocks.range_mut(all).for_each(|(_, block)| self.change(volume, block, |_| {}));
                }
            }
        }
    }

    /// Changes a block, and discards the entries that no view shows.
    pub(super) fn change(&self, volume: VolumeId, block: &mut Block, change: impl FnOnce(&mut Block)) {
        let mapped =
            |block: &Block| u64::from(block.last_key_value().is_some_and(|(_, data)| data.is_some()));
        let (before, was_mapped) = (data_count(block), mapped(block));
        change(block);
        let snapshots: Vec<Version> =
            self.snapshots.borrow().get(&volume).into_iter().flatten().map(|(version, _)| *version).collect();
        let versions: Vec<Version> = block.keys().copied().collect();
        for pair in versions.windows(2).filter(|pair| !is_shown(&snapshots, pair[0], pair[1])) {
            block.remove(&pair[0]);
        }
        self.data_count.set(self.data_count.get() + data_count(block) - before);
        let mut counts = self.mapped_counts.borrow_mut();
        let count = counts.entry(volume).or_default();
        *count = *count + mapped(block) - was_mapped;
    }
}
