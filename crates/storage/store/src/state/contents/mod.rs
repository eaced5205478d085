//! The map and the volumes, and how each log record changes them.
//!
//! Settling and replay apply records in the same way. This module does no I/O.

mod views;

use std::cell::RefCell;
use std::ops::Range;

use bytes::Bytes;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Location, SegmentIndex};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_format::batch::{Content, Entry};
use gemel_map::lsm::{MergeStep, TreeOptions};
use gemel_map::snapshots::Snapshots;
use gemel_map::volume_map::{Summed, VolumeMap};
use gemel_map::{HoleContext, KeyedSince, Map, MapEntry, MapExtent, MapValue, MemoryMap, View, savings};

use crate::format::backlog::Backlog;
use crate::state::copies;
use crate::state::map::{StoreMap, TreeMap};
use crate::state::segments::{SegmentTable, SharedRange};

pub(crate) use views::query;

/// The map and the volumes, as they result from the log so far. Methods that change the map count its references in the
/// segment table that they are given.
pub(crate) struct Contents {
    pub(crate) map: StoreMap,

    pub(crate) volumes: Volumes,
}

/// The volumes, and the bytes that a checkpoint needs for them, and their savings.
pub(crate) type Volumes = VolumeMap<VolumeState, 2>;

impl Summed<2> for VolumeState {
    fn amounts(&self) -> [u64; 2] {
        let backlog = self.backlog.as_ref().map_or(0, |_| 5 + Backlog::BYTES);
        [self.record.len() as u64 + 64 + self.snapshots.saved_bytes() + backlog, self.savings]
    }
}

/// The store's state of a volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct VolumeState {
    pub(crate) record: Bytes,
    /// Version of the record.
    pub(crate) record_version: Version,
    /// The version of the newest change to the volume.
    pub(crate) newest: Version,
    /// The value of `newest` at the last checkpoint since the pool was opened. Replay starts after it.
    pub(crate) passed: Version,
    /// The oldest version that was appended late (out of order): since the last checkpoint began, and in the interval
    /// before that. Replay may reach it.
    pub(crate) late: [Option<Version>; 2],
    pub(crate) snapshots: Snapshots,
    /// Versions that were kept for deleted snapshots have yet to be released.
    pub(crate) is_unswept: bool,
    /// For a clone: the view that it shows where it has not been written.
    pub(crate) parent: Option<View>,
    /// The parent that was removed, until a checkpoint has made that durable.
    pub(crate) former_parent: Option<View>,
    /// Clones that were appended but have not settled, and their origin snapshots.
    pub(crate) pending_clones: Vec<(VolumeId, Version)>,
    /// Its deletion has been appended.
    pub(crate) is_dropping: bool,
    /// Holes that were appended but have not settled. A write to these blocks needs new space.
    pub(crate) pending_holes: Vec<Range<u64>>,
    /// What the compression sweep has yet to examine, once it has begun with the volume.
    pub(crate) backlog: Option<Backlog>,
    /// With the map in memory: the [savings] of its compressed blocks.
    pub(crate) savings: u64,
}

impl Contents {
    /// The contents of an empty pool.
    pub(crate) fn blank() -> Self {
        Self { map: StoreMap::Memory(MemoryMap::default()), volumes: Volumes::default() }
    }

    /// The map's LSM tree, if it has one.
    pub(crate) fn tree(&self) -> Option<&TreeMap> {
        self.map.tree()
    }

    /// Records the point from which blocks have keyed checksums.
    pub(crate) fn set_keyed_since(&self, since: KeyedSince, segments: &mut SegmentTable) {
        segments.keyed_since = since;
        self.tree().into_iter().for_each(|map| map.tree().set_keyed_since(since));
    }

    /// Whether writes must stall until flushes and compaction have caught up.
    pub(crate) fn is_map_behind(&self) -> bool {
        self.tree().map(TreeMap::tree).is_some_and(|tree| {
            tree.memtables() >= TreeOptions::MAX_MEMTABLES || tree.merges_behind() >= MAX_BEHIND
        })
    }

    /// Whether writes are stalled for compaction, and it has replaced no SSTable that a checkpoint could free.
    pub(crate) fn needs_compaction(&self) -> bool {
        self.tree().is_some_and(|map| map.tree().merges_behind() >= MAX_BEHIND) && self.retired_tables() == 0
    }

    /// The SSTables that a checkpoint would free now.
    pub(crate) fn retired_tables(&self) -> usize {
        self.tree().map_or(0, |map| map.tree().retired_tables())
    }

    /// Whether an SSTable is being written to a segment.
    pub(crate) fn is_table_begun(&self, segment: SegmentIndex) -> bool {
        self.tree().is_some_and(|map| map.tables().is_being_written(segment))
    }

    /// Updates the live counts for the locations that a flush or merge released.
    pub(crate) fn apply_merge_step(&mut self, step: &MergeStep, segments: &mut SegmentTable) {
        if let StoreMap::Tree(tree) = &self.map {
            tree.apply_merge_step(step, segments);
        }
    }

    /// Applies one log record. Applying records again, in log order, changes nothing. A record that covers very many
    /// blocks is applied in steps: the result is the record for the remainder.
    #[must_use]
    pub(crate) fn apply(
        &mut self,
        entry: &Entry,
        place: Option<Location>,
        payload: Option<&Bytes>,
        segments: &mut SegmentTable,
    ) -> Option<Entry> {
        let before = segments.savings();
        let rest = self.apply_record(entry, place, payload, segments);
        self.note_savings(entry.volume, before, segments);
        rest
    }

    /// Credits a volume with the change of all segments' savings since they were `before`.
    fn note_savings(&mut self, volume: VolumeId, before: u64, segments: &SegmentTable) {
        if segments.savings() != before
            && let Some(state) = self.volumes.get_mut(&volume)
        {
            state.savings = (state.savings + segments.savings()).saturating_sub(before);
        }
    }

    /// Computes the savings of an in-memory map after replay.
    pub(crate) fn recount_savings(&mut self) {
        self.volumes.for_each_mut(|_, state| state.savings = 0);
        for (volume, .., place) in self.map.memory().into_iter().flat_map(MemoryMap::data_entries) {
            if let Some(state) = place.is_packed().then(|| self.volumes.get_mut(&volume)).flatten() {
                state.savings += savings::of(place);
            }
        }
    }

    fn apply_record(
        &mut self,
        entry: &Entry,
        place: Option<Location>,
        payload: Option<&Bytes>,
        segments: &mut SegmentTable,
    ) -> Option<Entry> {
        let volume = entry.volume;
        match entry.content {
            Content::Volume { length, .. } => {
                self.apply_volume(entry, &payload.cloned().unwrap_or_default(), length);
                None
            }
            Content::VolumeDropped => {
                self.volumes.remove(&volume);
                self.map.drop_volume(volume, segments).then(|| entry.clone())
            }
            Content::Clone { length, origin, snapshot, .. } => {
                self.apply_volume(entry, &payload.cloned().unwrap_or_default(), length);
                if let Some(state) = self.volumes.get_mut(&origin) {
                    state.pending_clones.retain(|(clone, _)| *clone != volume);
                }
                if let Some(state) = self.volumes.get_mut(&volume) {
                    state.parent = Some(View { volume: origin, at: snapshot })
                        .filter(|_| !mutant::is(Mutant::CloneForgetsOrigin));
                }
                None
            }
            Content::Snapshot { length, .. } => {
                let state = self.volumes.get_mut(&volume)?;
                state.newest = state.newest.max(entry.version);
                state.snapshots.insert(entry.version, record(payload.unwrap_or(&Bytes::new()), length));
                self.map.set_snapshots(volume, state.snapshots.versions());
                None
            }
            Content::SnapshotDropped { snapshot } => self.drop_snapshot(entry, snapshot, segments),
            Content::Shared { blocks, length, .. } => {
                let record = payload.and_then(|payload| payload.get(..usize::from(length)));
                self.apply_shared(entry, blocks, record, segments);
                None
            }
            _ => self.apply_block(entry, place, segments),
        }
    }

    /// Records the holes among a volume's newly appended records, so that later appends account for them.
    pub(crate) fn announce_holes<'e>(&mut self, volume: VolumeId, entries: impl Iterator<Item = &'e Entry>) {
        let Some(state) = self.volumes.get_mut(&volume) else { return };
        for entry in entries {
            if let Content::Hole { count } = entry.content {
                state.pending_holes.push(entry.address.0..entry.address.0 + count);
            }
        }
    }

    /// A hole that was appended has settled.
    pub(crate) fn hole_settled(&mut self, volume: VolumeId, address: BlockAddress, count: u64) {
        let Some(state) = self.volumes.get_mut(&volume) else { return };
        let is_this = |blocks: &Range<u64>| *blocks == (address.0..address.0 + count);
        if let Some(index) = state.pending_holes.iter().position(is_this) {
            state.pending_holes.swap_remove(index);
        }
    }

    /// The space that volumes and their snapshots use, in blocks.
    pub(crate) fn used_blocks(&self) -> u64 {
        (self.map.total_mapped_blocks() + self.map.total_held_blocks())
            .saturating_sub(self.saved_blocks(None))
    }

    /// The blocks of a volume and its snapshots, compressed or not.
    pub(crate) fn plain_blocks(&self, volume: VolumeId) -> u64 {
        self.map.mapped_blocks(volume) + self.map.held_blocks(volume)
    }

    /// The space that compression has freed in a volume, or in all, in blocks.
    pub(crate) fn saved_blocks(&self, volume: Option<VolumeId>) -> u64 {
        savings::free_blocks(match (self.tree(), volume) {
            (Some(map), _) => map.tree().savings(volume),
            (None, Some(volume)) => self.volumes.get(&volume).map_or(0, |state| state.savings),
            (None, None) => self.volumes.totals()[1],
        })
    }

    /// Applies the first of two consecutive snapshot deletions on one volume. The second releases the blocks of both.
    /// Returns false for any other records.
    pub(crate) fn drop_with_next(&mut self, entry: &Entry, next: Option<&Entry>) -> bool {
        let drops = |entry: &Entry| matches!(entry.content, Content::SnapshotDropped { .. });
        next.is_some_and(|next| next.volume == entry.volume && drops(next)) && self.drop_unswept(entry)
    }

    /// The variant for replay, which ends with [`Self::release_unshown`]. An in-memory map is scanned once at that
    /// point, instead of once per record.
    pub(crate) fn drop_in_replay(&mut self, entry: &Entry, next: Option<&Entry>) -> bool {
        match self.map {
            StoreMap::Memory(_) => self.drop_unswept(entry),
            StoreMap::Tree(_) => self.drop_with_next(entry, next),
        }
    }

    /// Applies a snapshot deletion without releasing the snapshot's blocks. Returns false for any other record.
    fn drop_unswept(&mut self, entry: &Entry) -> bool {
        let Content::SnapshotDropped { snapshot } = entry.content else { return false };
        if let Some(state) = self.volumes.get_mut(&entry.volume) {
            state.newest = state.newest.max(entry.version);
            state.is_unswept |= state.snapshots.remove(snapshot);
        }
        true
    }

    /// Passes each volume's snapshots to the map, after the volumes have been loaded.
    pub(crate) fn announce_snapshots(&mut self) {
        for (volume, state) in self.volumes.iter() {
            self.map.set_snapshots(*volume, state.snapshots.versions());
        }
    }

    /// Deletes the snapshot immediately and releases its blocks in steps. The record for each later step starts at a
    /// higher address.
    fn drop_snapshot(
        &mut self,
        entry: &Entry,
        snapshot: Version,
        segments: &mut SegmentTable,
    ) -> Option<Entry> {
        let state = self.volumes.get_mut(&entry.volume)?;
        state.newest = state.newest.max(entry.version);
        let mut dropped = snapshot;
        if entry.address == BlockAddress(0) {
            let is_dropped = state.snapshots.remove(snapshot);
            if std::mem::take(&mut state.is_unswept) {
                dropped = Version::default();
            } else if !is_dropped {
                return None;
            }
        }
        if mutant::is(Mutant::DropFreesNothing) {
            return None;
        }
        let (map, left) = (&mut self.map, state.snapshots.versions());
        let address = map.drop_snapshot(entry.volume, dropped, entry.address, left, segments)?;
        Some(Entry { address, content: Content::SnapshotDropped { snapshot: dropped }, ..entry.clone() })
    }

    /// Releases the versions that no snapshot shows, once all snapshots are known. A checkpoint may hold older versions
    /// whose snapshots were deleted while it was written.
    pub(crate) fn release_unshown(&mut self, segments: &mut SegmentTable) {
        self.volumes.for_each_mut(|volume, state| {
            state.is_unswept = false;
            let mut rest = Some(BlockAddress(0));
            while let Some(from) = rest {
                let left = state.snapshots.versions();
                rest = self.map.drop_snapshot(volume, Version::default(), from, left, segments);
            }
        });
    }

    /// Applies the data records of consecutive blocks at once. `first` is the record of the first block.
    pub(crate) fn apply_extent(&mut self, first: &Entry, extent: MapExtent, segments: &mut SegmentTable) {
        let Some(state) = self.volumes.get_mut(&first.volume) else { return };
        let before = segments.savings();
        state.note_write(first.version);
        state.note_data(first, extent.blocks());
        self.map.apply_extent(first.volume, first.address, extent, state.snapshots.versions(), segments);
        self.note_savings(first.volume, before, segments);
    }

    fn apply_volume(&mut self, entry: &Entry, payload: &Bytes, length: u16) {
        let state = self.volumes.get_or_default(entry.volume);
        if state.record_version <= entry.version {
            state.record = record(payload, length);
            state.record_version = entry.version;
        }
    }

    /// Maps the blocks that `record` lists into the entry's volume too. Without a valid record, they are lost.
    fn apply_shared(
        &mut self,
        entry: &Entry,
        blocks: u16,
        record: Option<&[u8]>,
        segments: &mut SegmentTable,
    ) {
        let Entry { volume, address, version, .. } = *entry;
        let Some(state) = self.volumes.get_mut(&volume) else { return };
        state.note_write(version);
        state.note_data(entry, blocks.into());
        let range = SharedRange { volume, address, version, count: blocks };
        let is_within = |extents: &Vec<MapExtent>| {
            extents.iter().all(|extent| extent.place.segment().index() < segments.count())
        };
        let extents = record.and_then(|record| copies::extents(record, blocks, version)).filter(is_within);
        let (snapshots, mut next) = (state.snapshots.versions(), address);
        let Some(extents) = extents else {
            let lost = MapEntry { version, value: MapValue::Lost };
            segments.liveness.note_lost_block(volume);
            for block in (0..u64::from(blocks)).map(|offset| address.offset(offset)) {
                self.map.apply(volume, block, lost, snapshots, segments);
            }
            return;
        };
        for extent in extents {
            segments.share(extent.place.segment(), range);
            let first = next;
            next = first.offset(extent.blocks());
            self.map.apply_extent(volume, first, extent, snapshots, segments);
        }
    }

    fn apply_block(
        &mut self,
        entry: &Entry,
        place: Option<Location>,
        segments: &mut SegmentTable,
    ) -> Option<Entry> {
        let (volume, address, version) = (entry.volume, entry.address, entry.version);
        let ancestors = match entry.content {
            Content::Hole { .. } => self.ancestors_and_targets(volume),
            _ => Vec::new(),
        };
        let state = self.volumes.get_mut(&volume)?;
        if matches!(entry.content, Content::Data { .. } | Content::Hole { .. } | Content::Unreadable) {
            state.note_write(version);
        }
        if matches!(entry.content, Content::Data { .. }) {
            state.note_data(entry, 1);
        }
        state.newest = state.newest.max(version);
        let snapshots = state.snapshots.versions();
        let at = |value| MapEntry { version, value };
        let map = &mut self.map;
        if matches!(entry.content, Content::Lost | Content::Unreadable) {
            segments.liveness.note_lost_block(volume);
        }
        match (entry.content, place) {
            (Content::Data { checksum }, Some(place)) => {
                map.apply(volume, address, at(MapValue::Data { place, checksum }), snapshots, segments);
            }
            (Content::Moved { checksum }, Some(place)) => {
                map.move_data(volume, address, at(MapValue::Data { place, checksum }), segments);
            }
            (Content::Lost, _) => map.apply_move(volume, address, at(MapValue::Lost), segments),
            (Content::Unreadable, _) => map.apply(volume, address, at(MapValue::Lost), snapshots, segments),
            (Content::Hole { count }, _) => {
                let is_copied =
                    |(first, latest)| first < version && version <= latest && count <= MAX_COPIED_BLOCKS;
                if matches!(map, StoreMap::Memory(_)) && state.snapshots.renewed_markers().any(is_copied) {
                    // This map records no hole that hides nothing.
                    for block in (0..count).map(|offset| address.offset(offset)) {
                        map.apply(volume, block, at(MapValue::Hole), snapshots, segments);
                    }
                }
                let covered = HoleContext { snapshots, ancestors: &ancestors };
                let (address, count) = map.apply_hole(volume, address, count, version, covered, segments)?;
                return Some(Entry { address, content: Content::Hole { count }, ..entry.clone() });
            }
            _ => {}
        }
        None
    }
}

/// Whether the map is an LSM tree on disk.
pub(crate) fn has_tree(contents: &RefCell<Contents>) -> bool {
    contents.borrow().tree().is_some()
}

/// A record without its padding. It is copied, because the payload may be a slice of a whole segment.
fn record(payload: &Bytes, length: u16) -> Bytes {
    Bytes::copy_from_slice(&payload[..payload.len().min(usize::from(length))])
}

impl VolumeState {
    /// Records a write with this version.
    fn note_write(&mut self, version: Version) {
        if version < self.newest {
            self.late[0] = Some(self.late[0].map_or(version, |late| late.min(version)));
        }
        self.newest = self.newest.max(version);
    }

    /// Records new data in `count` blocks from that of `first` on.
    #[inline]
    fn note_data(&mut self, first: &Entry, count: u64) {
        if let Some(backlog) = &mut self.backlog {
            backlog.note_write(first.address.0..first.address.0 + count, first.version);
        }
    }

    /// Records that a checkpoint begins, which covers everything so far.
    pub(crate) fn begin_checkpoint(&mut self) {
        self.late = [None, self.late[0]];
    }

    /// Whether a hole over this block was appended but has not settled.
    pub(crate) fn is_becoming_hole(&self, address: BlockAddress) -> bool {
        self.pending_holes.iter().any(|blocks| blocks.contains(&address.0))
    }

    /// Whether no data hidden by a hole of this version can reappear, either through replay or from a clone's origin.
    pub(crate) fn is_passed(&self, hole: Version) -> bool {
        let late = self.late.iter().flatten().filter(|_| !mutant::is(Mutant::HoleForgottenUnderLateWrite));
        let may_go = self.parent.is_none() || mutant::is(Mutant::CloneHoleForgotten);
        let is_needed = self.snapshots.renewed_markers().any(|(first, _)| first < hole);
        may_go && !is_needed && hole <= self.passed && late.min().is_none_or(|late| hole < *late)
    }
}

/// Writes stall when the number of level 0 runs reaches this multiple of the number that is merged together.
const MAX_BEHIND: usize = 2;
/// A resync copies blocks with data in chunks of this size.
const MAX_COPIED_BLOCKS: u64 = 64;
