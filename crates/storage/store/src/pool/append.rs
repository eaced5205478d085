//! The way of a write into the log: it is turned into log records, admitted against the free space, and queued.
//!
//! Admission and queueing happen without yielding, so appends enter the log in the order of the calls.

use std::future::Future;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;

use gemel_array::mutant::{self, Mutant};
use gemel_base::checksum::{Binder, Crc32};
use gemel_base::runtime::Instant;
use gemel_base::units::{BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_format::batch::{Content, Entry};
use gemel_format::block::{Item, aligned, record_block};
use gemel_map::lsm::Effort;
use gemel_store_api::{BlockWrite, MAX_SNAPSHOT_RECORD_BYTES, StoreError};

use super::Store;
use crate::base::statistics::add;
use crate::io::log::Record;
use crate::state::contents::VolumeState;
use crate::state::copies::PinnedBlocks;

impl Store {
    /// Admits and queues an append.
    pub(crate) fn start(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<impl Future<Output = Result<(), StoreError>> + use<>, StoreError> {
        let (records, pins) = self.admit(volume, version, writes)?;
        Ok(self.parts().log.submit_holding(records, pins))
    }

    /// Whether the blocks fit with space to spare even if all are new, so that neither lookups nor waiting could help.
    pub(crate) fn has_ample_space(
        &self,
        volume: VolumeId,
        written: impl Iterator<Item = Range<u64>>,
    ) -> bool {
        let (space, all) =
            (&self.parts().space, written.map(|blocks| blocks.end - blocks.start).sum::<u64>());
        !self.parts().compressor.may_have_compressed(volume)
            && space.admits(volume, all + space.margin(volume))
    }

    /// Looks up which of the blocks are already allocated, if space is low. An overwrite that counted as new space could make
    /// the store refuse other writes until the next merge.
    pub(crate) async fn learn_space(
        &self,
        volume: VolumeId,
        written: impl Iterator<Item = Range<u64>> + Clone,
    ) {
        // Loading one region may evict another.
        for round in 0..MAX_SPACE_LOOKUPS {
            let margin = if round == 0 { self.parts().space.margin(volume) } else { 0 };
            let unknown = self.unknown_space(volume, written.clone(), margin);
            if unknown.is_empty() {
                return;
            }
            let learn = |blocks: Range<u64>| {
                let contents = self.parts().contents.borrow();
                contents.tree().learn_space(volume, BlockAddress(blocks.start), blocks.end - blocks.start)
            };
            // A block whose lookup fails counts as new. Boxed, because its state would enlarge every write's future.
            let _ = Box::pin(join_all(unknown.into_iter().map(learn))).await;
        }
    }

    /// Waits while space for the blocks is lacking, and is about to be freed.
    pub(crate) async fn wait_for_space(
        &self,
        volume: VolumeId,
        written: impl Iterator<Item = Range<u64>> + Clone,
    ) {
        let lacking = || {
            self.unknown_space(volume, written.clone(), 0).iter().map(|new| new.end - new.start).sum::<u64>()
        };
        let parts = self.parts();
        parts.compaction.wait_for_counts(|| lacking() > 0).await;
        // Overwritten compressed blocks count until a merge.
        let is_releasing = || {
            let has_savings = parts.contents.borrow().saved_blocks(None) > 0;
            has_savings && parts.compaction.request_merge(Effort::Thorough)
        };
        // Writes in flight can be compressed once they have settled.
        let free = |blocks| parts.compressor.free(blocks) <= parts.space.pending_blocks() || is_releasing();
        let began = parts.compressor.may_have_compressed(volume).then(|| parts.env.runtime.now());
        parts
            .space
            .wait_for(&parts.env.runtime, volume, lacking, parts.compressor.is_in_use().then_some(free))
            .await;
        if let Some(began) = began {
            let all = written.clone().map(|blocks| blocks.end - blocks.start).sum();
            Box::pin(self.wait_for_release(volume, all, lacking, began)).await;
        }
    }

    /// Overwritten compressed blocks count until the write has settled, and then until a merge. A quota or a
    /// reservation must not fail a write for that, so it waits. So does an overwrite that needs space only at the peer.
    async fn wait_for_release(
        &self,
        volume: VolumeId,
        written: u64,
        lacking: impl Fn() -> u64,
        began: Instant,
    ) {
        let (parts, space) = (self.parts(), &self.parts().space);
        let awaits_peer = || {
            space.peer.is_compressing.get()
                && space.is_mirrored(volume)
                && !space.is_replica(volume)
                && lacking() == 0
        };
        let awaits_release = |is_allocating: bool| {
            is_allocating
                || self.volume_saved_bytes(volume) > 0 && parts.compaction.request_merge(Effort::Thorough)
        };
        while written > 0
            && (space.is_allocating(volume).is_some() || awaits_peer())
            && !space.admits_compressible(volume, lacking(), written)
            && parts.env.runtime.now().since(began) < MAX_RELEASE_WAIT
            && !self.is_offline()
            && (awaits_peer() || space.is_allocating(volume).is_some_and(awaits_release))
        {
            parts.env.runtime.sleep(RELEASE_POLL).await;
        }
    }

    /// The blocks that may need new space, if there is not enough for all of them and `margin` more.
    fn unknown_space(
        &self,
        volume: VolumeId,
        written: impl Iterator<Item = Range<u64>> + Clone,
        margin: u64,
    ) -> Vec<Range<u64>> {
        let mut unknown: Vec<Range<u64>> = Vec::new();
        let contents = self.parts().contents.borrow();
        let all: u64 = written.clone().map(|blocks| blocks.end - blocks.start).sum();
        if all == 0 || self.parts().space.admits(volume, all + margin) {
            return unknown;
        }
        let Some(state) = contents.volumes.get(&volume) else { return unknown };
        let newest = state.snapshots.newest();
        for address in written.flatten() {
            match unknown.last_mut() {
                _ if contents.map.tree.has_space(volume, BlockAddress(address), newest) => {}
                Some(last) if last.end == address => last.end += 1,
                _ => unknown.push(address..address + 1),
            }
        }
        let blocks: u64 = unknown.iter().map(|blocks| blocks.end - blocks.start).sum();
        if blocks == 0 || self.parts().space.admits(volume, blocks + margin) { Vec::new() } else { unknown }
    }

    fn reserve(&self, volume: VolumeId, demand: &Demand) -> Result<(), StoreError> {
        let (space, compressor) = (&self.parts().space, &self.parts().compressor);
        let is_admitted = match compressor.may_have_compressed(volume) {
            true => space.admits_compressible(volume, demand.new_blocks, demand.blocks),
            false => demand.new_blocks == 0 || space.admits(volume, demand.new_blocks),
        };
        if !is_admitted {
            // Writes that failed because the pool is offline keep their reservations.
            if self.is_offline() {
                return Err(StoreError::Offline);
            }
            // Overwritten blocks may still be counted as used.
            self.parts().compaction.request_merge(Effort::Thorough);
            compressor.note_refusal(space.is_replica(volume));
            return Err(StoreError::OutOfSpace);
        }
        self.parts().space.reserve(volume, demand.reserved);
        self.parts().compaction.note_allocation(demand.new_blocks);
        self.parts().compressor.note_write(volume, demand.blocks);
        Ok(())
    }

    /// Turns writes into log records, and reserves space for unallocated blocks.
    fn admit(
        &self,
        volume: VolumeId,
        version: Version,
        writes: Vec<BlockWrite>,
    ) -> Result<(Vec<Record>, Vec<Rc<PinnedBlocks>>), StoreError> {
        let mut borrowed = self.parts().contents.borrow_mut();
        let contents = &mut *borrowed;
        if let [BlockWrite::SnapshotDropped { snapshot }] = writes[..]
            && let Some(clone) = contents.clone_of(volume, Some(snapshot))
            && !mutant::is(Mutant::OriginDropped)
        {
            return Err(StoreError::HasClones { volume, clone });
        }
        let state = contents.volumes.get_mut(&volume).ok_or(StoreError::NoSuchVolume(volume))?;
        let newest = state.snapshots.newest();
        let is_current = newest < Some(version);
        let (mut records, mut pins) = (Vec::with_capacity(writes.len()), Vec::new());
        let (mut demand, mut binder, mut written) = (Demand::default(), Binder::default(), 0);
        let mut count_new = |state: &VolumeState, blocks: Range<u64>| {
            let before = demand.reserved;
            contents.map.tree.have_space(volume, blocks, newest, |address, has_space| {
                demand.add(state, address, is_current && has_space)
            });
            (demand.reserved - before) as u32
        };
        for write in writes {
            let mut entry = Entry { volume, address: BlockAddress(0), version, content: Content::Lost };
            let (mut payload, mut new_blocks) = (None, 0);
            match write {
                BlockWrite::Data(extent) => {
                    let bind = |(address, checksum): (_, &Crc32)| {
                        binder.bind(*checksum, &BlockIdentity { volume, address, version })
                    };
                    let checksums =
                        extent.blocks().map(BlockAddress).zip(extent.checksums()).map(bind).collect();
                    let data = aligned(self.array(), extent.data().clone());
                    (entry.address, written) = (extent.address(), written + extent.checksums().len() as u64);
                    records.push(Record::extent(entry, data, checksums, count_new(state, extent.blocks())));
                    continue;
                }
                BlockWrite::Hole { address, count } => {
                    (entry.address, entry.content) = (address, Content::Hole { count });
                }
                BlockWrite::Unreadable { address, .. } => {
                    self.parts().damage.note(volume, address);
                    (entry.address, entry.content) = (address, Content::Unreadable);
                    new_blocks = count_new(state, write.blocks());
                }
                BlockWrite::Shared { address, blocks } => {
                    let found = self.parts().sharing.found(&blocks);
                    let found = found.ok_or(StoreError::NotShared(blocks.source))?;
                    for (entry, payload) in
                        gemel_format::shared::log_entries(&found.runs, volume, address, version)
                    {
                        let count = if let Content::Shared { blocks, .. } = entry.content {
                            u64::from(blocks)
                        } else {
                            0
                        };
                        let new_blocks = count_new(state, entry.address.0..entry.address.0 + count);
                        // Recovery needs a separate read for each record.
                        if entry.has_record() {
                            self.parts().log.add_log_bytes(RECORD_COST_BYTES);
                        }
                        records.push(Item { entry, payload, new_blocks }.into());
                    }
                    pins.push(found);
                    continue;
                }
                BlockWrite::Snapshot { record } => {
                    if !state.snapshots.has_room(version, &record) {
                        return Err(StoreError::TooManySnapshots(volume));
                    }
                    assert!(record.len() <= MAX_SNAPSHOT_RECORD_BYTES, "a snapshot's record fits a block");
                    state.snapshots.announce(version);
                    let block = record_block(&record);
                    entry.content =
                        Content::Snapshot { length: record.len() as u16, checksum: Crc32::of(&block) };
                    payload = Some(block);
                }
                BlockWrite::SnapshotDropped { snapshot } => {
                    state.snapshots.announce_drop(snapshot);
                    entry.content = Content::SnapshotDropped { snapshot };
                }
            }
            records.push(Item { entry, payload, new_blocks }.into());
        }
        drop(borrowed);
        self.reserve(volume, &demand)?;
        self.parts()
            .contents
            .borrow_mut()
            .announce_holes(volume, records.iter().map(|record| &record.item.entry));
        add(&self.parts().env.statistics.written_blocks, written);
        Ok((records, pins))
    }
}

/// The space that an append takes, in blocks.
#[derive(Default)]
struct Demand {
    blocks: u64,
    new_blocks: u64,
    reserved: u64,
}

impl Demand {
    /// Counts a block. `has_space` means that it replaces data which
    /// nothing keeps. A write into history never does.
    fn add(&mut self, state: &VolumeState, address: BlockAddress, has_space: bool) {
        let is_new = !has_space || mutant::is(Mutant::OverwriteNeedsSpace);
        // The block's space counts as used until the hole settles, and must then pass to this write.
        let is_reserved = is_new || state.is_becoming_hole(address);
        self.blocks += 1;
        self.new_blocks += u64::from(is_new);
        self.reserved += u64::from(is_reserved);
    }
}

/// The blocks of a write that take space.
pub(crate) fn blocks_with_data(write: &BlockWrite) -> Range<u64> {
    match write {
        BlockWrite::Data(_) | BlockWrite::Unreadable { .. } | BlockWrite::Shared { .. } => write.blocks(),
        BlockWrite::Hole { .. } | BlockWrite::Snapshot { .. } | BlockWrite::SnapshotDropped { .. } => 0..0,
    }
}

/// The recovery cost of one record, as an equivalent in log bytes.
const RECORD_COST_BYTES: u64 = 64 << 10;
/// Maximum rounds of lookups to find out which blocks of an append are allocated.
const MAX_SPACE_LOOKUPS: usize = 3;
/// Below the time after which hosts abort a command.
const MAX_RELEASE_WAIT: Duration = Duration::from_secs(20);
const RELEASE_POLL: Duration = Duration::from_millis(5);
