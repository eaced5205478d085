//! The map and the volumes, and how each log record changes them.
//!
//! Settling and replay apply records in the same way. This module does no I/O.

mod views;

use std::ops::Range;

use bytes::Bytes;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Location, SegmentIndex};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_format::backlog::Backlog;
use gemel_format::batch::{Content, Entry};
use gemel_format::shared;
use gemel_map::lsm::{LsmMap, TreeOptions};
use gemel_map::snapshots::Snapshots;
use gemel_map::volume_map::{Summed, VolumeMap};
use gemel_map::{KeyedSince, MapEntry, MapExtent, MapValue, View, savings};

use crate::state::map::StoreMap;
use crate::state::tables::PoolTables;
use gemel_segments::{SegmentTable, SharedRange};

pub(crate) use views::query;

/// The map and the volumes, as they result from the log so far. Methods that change the map count its references in the
/// segment table that they are given.
pub(crate) struct Contents {
    pub(crate) map: StoreMap,

    pub(crate) volumes: Volumes,
}

/// The volumes, and the bytes that a checkpoint needs for them.
pub(crate) type Volumes = VolumeMap<VolumeState, 1>;

impl Summed<1> for VolumeState {
    fn amounts(&self) -> [u64; 1] {
        let backlog = self.backlog.as_ref().map_or(0, |_| 5 + Backlog::BYTES);
        [self.record.len() as u64 + 64 + self.snapshots.saved_bytes() + backlog]
    }
}

/// The store's state of a volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct VolumeState {
    pub(crate) record: Bytes,
    pub(crate) record_version: Version,
    /// The version of the newest change to the volume.
    pub(crate) newest: Version,
    /// The value of `newest` at the last checkpoint since the pool was opened. Replay starts after it.
    pub(crate) passed: Version,
    /// The oldest version that was appended late (out of order): since the last checkpoint began, and in the interval
    /// before that. Replay may reach it.
    pub(crate) late: [Option<Version>; 2],
    pub(crate) snapshots: Snapshots,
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
}

impl Contents {
    /// The contents of an empty pool.
    pub(crate) fn new(map: StoreMap) -> Self {
        Self { map, volumes: Volumes::default() }
    }

    pub(crate) fn tree(&self) -> &LsmMap<PoolTables> {
        &self.map.tree
    }

    /// Records the point from which blocks have keyed checksums.
    pub(crate) fn set_keyed_since(&self, since: KeyedSince, segments: &mut SegmentTable) {
        segments.keyed_since = since;
        self.tree().set_keyed_since(since);
    }

    /// Whether writes must stall until flushes and compaction have caught up.
    pub(crate) fn is_map_behind(&self) -> bool {
        self.tree().memtables() >= TreeOptions::MAX_MEMTABLES || self.are_merges_behind()
    }

    /// Whether they must for compaction.
    pub(crate) fn are_merges_behind(&self) -> bool {
        self.tree().merges_behind() >= MAX_BEHIND
    }

    /// The SSTables that a checkpoint would free now.
    pub(crate) fn retired_tables(&self) -> usize {
        self.tree().retired_tables()
    }

    /// Whether an SSTable is being written to a segment.
    pub(crate) fn is_table_begun(&self, segment: SegmentIndex) -> bool {
        self.map.tables().is_being_written(segment)
    }

    /// Applies one log record. Applying records again, in log order, changes nothing.
    pub(crate) fn apply(
        &mut self,
        entry: &Entry,
        place: Option<Location>,
        payload: Option<&Bytes>,
        segments: &mut SegmentTable,
    ) {
        let volume = entry.volume;
        match entry.content {
            Content::Volume { length, .. } => {
                self.apply_volume(entry, &payload.cloned().unwrap_or_default(), length);
            }
            Content::VolumeDropped => {
                self.volumes.remove(&volume);
                self.tree().drop_volume(volume);
            }
            Content::Clone { length, origin, snapshot, .. } => {
                self.apply_volume(entry, &payload.cloned().unwrap_or_default(), length);
                if let Some(state) = self.volumes.get_mut(&origin) {
                    state.pending_clones.retain(|(clone, _)| *clone != volume);
                }
                if let Some(state) = self.volumes.get_mut(&volume) {
                    state.parent = (!mutant::is(Mutant::CloneForgetsOrigin))
                        .then_some(View { volume: origin, at: snapshot });
                }
            }
            Content::Snapshot { length, .. } => {
                let Some(state) = self.volumes.get_mut(&volume) else { return };
                state.newest = state.newest.max(entry.version);
                state.snapshots.insert(entry.version, record(payload.unwrap_or(&Bytes::new()), length));
                self.map.tree.set_snapshots(volume, state.snapshots.versions());
            }
            Content::SnapshotDropped { snapshot } => {
                self.forget_snapshot(entry, snapshot);
                if let Some(state) =
                    self.volumes.get(&volume).filter(|_| !mutant::is(Mutant::DropFreesNothing))
                {
                    self.tree().set_snapshots(volume, state.snapshots.versions());
                }
            }
            Content::Shared { blocks, length, .. } => {
                let record = payload.and_then(|payload| payload.get(..usize::from(length)));
                self.apply_shared(entry, blocks, record, segments);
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
        (self.map.tree.total_mapped_blocks() + self.map.tree.total_held_blocks())
            .saturating_sub(self.saved_blocks(None))
    }

    /// The blocks of a volume and its snapshots, compressed or not.
    pub(crate) fn plain_blocks(&self, volume: VolumeId) -> u64 {
        self.map.tree.mapped_blocks(volume) + self.map.tree.held_blocks(volume)
    }

    /// The space that compression has freed in a volume, or in all, in blocks.
    pub(crate) fn saved_blocks(&self, volume: Option<VolumeId>) -> u64 {
        savings::free_blocks(self.tree().savings(volume))
    }

    /// Applies the first of two consecutive snapshot deletions on one volume. The second tells the map of both.
    /// Returns false for any other records.
    pub(crate) fn drop_with_next(&mut self, entry: &Entry, next: Option<&Entry>) -> bool {
        let drops = |entry: &Entry| matches!(entry.content, Content::SnapshotDropped { .. });
        let Content::SnapshotDropped { snapshot } = entry.content else { return false };
        let is_followed = next.is_some_and(|next| next.volume == entry.volume && drops(next));
        if is_followed {
            self.forget_snapshot(entry, snapshot);
        }
        is_followed
    }

    fn forget_snapshot(&mut self, entry: &Entry, snapshot: Version) {
        if let Some(state) = self.volumes.get_mut(&entry.volume) {
            state.newest = state.newest.max(entry.version);
            state.snapshots.remove(snapshot);
        }
    }

    /// Passes each volume's snapshots to the map, after the volumes have been loaded.
    pub(crate) fn announce_snapshots(&mut self) {
        for (volume, state) in self.volumes.iter() {
            self.map.tree.set_snapshots(*volume, state.snapshots.versions());
        }
    }

    /// Applies the data records or the moves of consecutive blocks at once. `first` is the record of the first block.
    pub(crate) fn apply_extent(&mut self, first: &Entry, extent: MapExtent, segments: &mut SegmentTable) {
        let Some(state) = self.volumes.get_mut(&first.volume) else { return };
        if matches!(first.content, Content::Moved { .. }) {
            state.newest = state.newest.max(first.version);
            return self.map.move_extent(first.volume, first.address, extent, segments);
        }
        state.note_write(first.version);
        state.note_data(first, extent.blocks());
        self.map.apply_extent(first.volume, first.address, extent, state.snapshots.versions(), segments);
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
        let extents = record.and_then(|record| shared::extents(record, blocks, version)).filter(is_within);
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

    fn apply_block(&mut self, entry: &Entry, place: Option<Location>, segments: &mut SegmentTable) {
        let (volume, address, version) = (entry.volume, entry.address, entry.version);
        let Some(state) = self.volumes.get_mut(&volume) else { return };
        if matches!(entry.content, Content::Data { .. } | Content::Hole { .. } | Content::Unreadable) {
            state.note_write(version);
        }
        if matches!(entry.content, Content::Data { .. }) {
            state.note_data(entry, 1);
        }
        state.newest = state.newest.max(version);
        let snapshots = state.snapshots.versions();
        let at = |value| MapEntry { version, value };
        let map = &self.map;
        if matches!(entry.content, Content::Lost | Content::Unreadable) {
            segments.liveness.note_lost_block(volume);
        }
        match (entry.content, place) {
            (Content::Data { checksum }, Some(place)) => {
                map.apply(volume, address, at(MapValue::Data { place, checksum }), snapshots, segments);
            }
            (Content::Moved { checksum }, Some(place)) => {
                let moved = at(MapValue::Data { place, checksum });
                if mutant::is(Mutant::MoveAppliedAlways) {
                    map.apply(
                        volume,
                        address,
                        MapEntry { version: state.newest, ..moved },
                        snapshots,
                        segments,
                    );
                } else if !(mutant::is(Mutant::MoveOfOlderVersionIgnored)
                    && snapshots.last() >= Some(&version))
                {
                    map.apply_move(volume, address, moved, segments);
                }
            }
            (Content::Lost, _) => map.apply_move(volume, address, at(MapValue::Lost), segments),
            (Content::Unreadable, _) => map.apply(volume, address, at(MapValue::Lost), snapshots, segments),
            (Content::Hole { .. }, _)
                if mutant::is(Mutant::CloneHoleNotRecorded) && state.parent.is_some() => {}
            (Content::Hole { count }, _) => {
                let blocks = address.0..address.0 + count;
                map.tree.apply_hole(volume, blocks, version, snapshots, &mut map.counting(segments));
            }
            _ => {}
        }
    }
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
