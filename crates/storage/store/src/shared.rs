//! The store's state, shared by its tasks: writer, flusher, cleaner, checkpoints and reads.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, Geometry, Location};
use gemel_base::event::EventSink;
use gemel_base::histogram::Histogram;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::signal::Signal;
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::pool::DEFAULT_MAP_MEMORY_BYTES;

use super::batch::{Content, Entry, HEADS};
use super::compaction::Merges;
use super::defragment::IdleThreshold;
use super::log::Log;
use super::map::lsm::{MergeStep, TreeOptions};
use super::map::{HoleContext, Map, MapEntry, MapExtent, MapValue, MemoryMap, StoreMap, TreeMap, View};
use super::root::Root;
use super::segments::SegmentTable;
use super::sharing::{self, SharedRange, Sharing};
use super::snapshots::Snapshots;
use gemel_map::volume_map::{Summed, VolumeMap};

/// The tunable settings of a store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// Maximum foreground batches in flight.
    pub max_in_flight: usize,
    /// After this long without writes, an empty batch is written to prove that the last one was acknowledged.
    pub seal_delay: Duration,
    /// Log bytes after which a checkpoint is written, to bound recovery.
    pub checkpoint_log_bytes: u64,
    /// Whether to discard freed segments.
    pub discard: bool,
    /// When hosts count as idle enough for defragmentation; `None` disables it.
    pub defragment: Option<IdleThreshold>,
    /// The version through which holes may be purged, for volumes without a call to [`super::Store::keep_holes_after`].
    /// Use the greatest version if no peer resyncs from this store, and the least if one may.
    pub forget_holes_through: Version,
    /// Whether checkpoints may store the map in packed records, which earlier releases cannot read
    /// ([`super::Store::allow_packing`]).
    pub packs_map: bool,
    /// The map is kept on disk if a full pool's map would need more memory than this.
    pub map_memory_bytes: u64,
    /// The settings of the on-disk map.
    pub tree: TreeOptions,
    /// Whether the capacity tier's disks have to seek. The store then reads ahead, writes tall stripes, and does its
    /// background work in large pieces that yield to hosts.
    pub has_hard_disks: bool,
    /// Whether small batches may be written to only some of five or more disks. Earlier releases cannot open such a
    /// pool ([`super::Store::allow_narrow_stripes`]).
    pub has_narrow_stripes: bool,
}

impl StoreOptions {
    /// Sets the memory for the map. It holds the whole map if that fits, and otherwise caches for the on-disk map.
    #[must_use]
    pub fn with_map_memory(self, bytes: u64) -> Self {
        Self { map_memory_bytes: bytes, tree: TreeOptions::within(bytes), ..self }
    }

    /// The maximum memory for the map when volumes have `blocks` blocks, plus four segments: one being cleaned, the
    /// live blocks of two rounds of cleaning, and one being scrubbed or rebuilt.
    #[must_use]
    pub fn most_bytes(&self, blocks: u64) -> u64 {
        self.tree.max_bytes(blocks) + 4 * Geometry::MAX_SEGMENT_BYTES
    }
}

impl Default for StoreOptions {
    fn default() -> Self {
        Self {
            max_in_flight: 4,
            seal_delay: Duration::from_millis(10),
            checkpoint_log_bytes: 1 << 30,
            discard: false,
            defragment: None,
            forget_holes_through: Version::GREATEST,
            packs_map: true,
            map_memory_bytes: DEFAULT_MAP_MEMORY_BYTES,
            tree: TreeOptions::within(DEFAULT_MAP_MEMORY_BYTES),
            has_hard_disks: false,
            has_narrow_stripes: true,
        }
    }
}

/// Everything that the store's tasks share.
pub(super) struct Shared {
    pub(super) array: Array,
    pub(super) runtime: RuntimeHandle,
    pub(super) options: StoreOptions,
    pub(super) events: EventSink,
    pub(super) contents: RefCell<Contents>,
    /// Whether the map is an LSM tree on disk.
    pub(super) has_tree: Cell<bool>,
    /// The state of its compaction.
    pub(super) merges: Merges,
    pub(super) salvage: super::recovery::Salvage,
    pub(super) log: RefCell<Log>,
    pub(super) root: RefCell<Root>,
    /// Blocks reserved for appends that have not settled.
    pub(super) reserved_blocks: Cell<u64>,
    /// Log bytes since the last checkpoint.
    pub(super) log_bytes: Cell<u64>,
    /// Notified when there is something to write, or space for it.
    pub(super) work: Signal,
    /// A batch was written.
    pub(super) written: Signal,
    /// Notified when batches settle, segments are freed, or the store stops.
    pub(super) progress: Signal,
    pub(super) stopped: Cell<bool>,
    /// Per head: whether the last attempt to build a batch found no space.
    pub(super) stalled: [Cell<bool>; HEADS],
    /// Whether stuck writes have been reported.
    pub(super) reported_stuck: Cell<bool>,
    /// Segments that the cleaner should free for defragmentation, beyond those that writes need.
    pub(super) defragment_target: Cell<usize>,
    /// Additional segments that hosts must leave free for moves in flight that free none.
    pub(super) move_reserve: Cell<usize>,
    pub(super) pacing: super::pacing::Pacing,
    /// A disk has failed, and new segments are striped across the remaining disks only.
    pub(super) is_narrow: Cell<bool>,
    /// The segments budgeted for the newest checkpoint. The next checkpoint frees that many.
    pub(super) last_checkpoint: Cell<usize>,
    /// Freed segments that are waiting to be discarded.
    pub(super) discarding: Cell<usize>,
    // Serializes checkpoints: each frees the segments that only the previous one needed.
    pub(super) checkpointing: futures::lock::Mutex<()>,
    /// Per volume, if it has been set: the version through which holes may be purged.
    pub(super) hole_floors: RefCell<BTreeMap<VolumeId, Version>>,
    pub(super) statistics: Statistics,
    /// In nanoseconds.
    pub(super) flush_latency: RefCell<Histogram>,
    /// Copies that share blocks instead of moving data.
    pub(super) sharing: Sharing,
    pub(super) healing: super::rebuild::RepairState,
    /// The volumes' quotas and reservations.
    pub(super) space: super::space::SpaceRules,
    /// Whether small batches may be written as narrow stripes.
    pub(super) allows_narrow_stripes: Cell<bool>,
    /// No batch may start, because the map is being converted.
    pub(super) is_paused: Cell<bool>,
    // Serializes expansions: each is planned on the result of the previous one.
    pub(super) expanding: futures::lock::Mutex<()>,
    pub(super) restripe: super::restripe::Restripe,
    pub(super) tiering: super::tiering::Tiering,
    pub(super) read_ahead: super::read_ahead::ReadAhead,
}

/// The state that results from the log so far, and that replay rebuilds.
pub(super) struct Contents {
    pub(super) map: StoreMap,
    pub(super) segments: SegmentTable,
    pub(super) volumes: Volumes,
}

/// The volumes, and the bytes that a checkpoint needs for them.
pub(super) type Volumes = VolumeMap<VolumeState, 1>;

impl Summed<1> for VolumeState {
    fn amounts(&self) -> [u64; 1] {
        [self.record.len() as u64 + 64 + self.snapshots.saved_bytes()]
    }
}

/// The store's state of a volume.
#[derive(Clone, Debug, Default)]
pub(super) struct VolumeState {
    pub(super) record: Bytes,
    /// Version of the record.
    pub(super) record_version: Version,
    /// The version of the newest change to the volume.
    pub(super) newest: Version,
    /// The value of `newest` at the last checkpoint since the pool was opened. Replay starts after it.
    pub(super) passed: Version,
    /// The oldest version that was appended late (out of order): since the last checkpoint began, and in the interval
    /// before that. Replay may reach it.
    pub(super) late: [Option<Version>; 2],
    pub(super) snapshots: Snapshots,
    /// Versions that were kept for deleted snapshots have yet to be released.
    pub(super) is_unswept: bool,
    /// For a clone: the view that it shows where it has not been written.
    pub(super) parent: Option<View>,
    /// The parent that was removed, until a checkpoint has made that durable.
    pub(super) former_parent: Option<View>,
    /// Clones that were appended but have not settled, and their origin snapshots.
    pub(super) pending_clones: Vec<(VolumeId, Version)>,
    /// Its deletion has been appended.
    pub(super) is_dropping: bool,
    /// Holes that were appended but have not settled. A write to these blocks needs new space.
    pub(super) pending_holes: Vec<Range<u64>>,
}

/// Counts since the store was opened.
#[derive(Debug, Default)]
pub struct Statistics {
    /// Blocks that hosts wrote.
    pub written_blocks: Cell<u64>,
    /// Foreground batches.
    pub batches: Cell<u64>,
    /// Rows times data columns of all log batches, headers and padding included, in blocks.
    pub log_blocks: Cell<u64>,
    /// Blocks that the cleaner moved.
    pub moved_blocks: Cell<u64>,
    /// How many of those were older versions.
    pub moved_older_blocks: Cell<u64>,
    /// Segments that the cleaner began to read.
    pub read_segments: Cell<u64>,
    /// Segments that the cleaner emptied.
    pub cleaned_segments: Cell<u64>,
    /// Checkpoints written.
    pub checkpoints: Cell<u64>,
    /// Blocks of checkpoints.
    pub checkpoint_blocks: Cell<u64>,
    /// Blocks written for the map's SSTables: rows times data columns.
    pub table_blocks: Cell<u64>,
    /// Blocks that reads returned.
    pub read_blocks: Cell<u64>,
    /// Blocks reconstructed from parity because they were unreadable or corrupt.
    pub rebuilt_blocks: Cell<u64>,
    /// Segments rebuilt onto a new disk.
    pub rebuilt_segments: Cell<u64>,
    /// Blocks scrubbed.
    pub scrubbed_blocks: Cell<u64>,
    /// Unrecoverable blocks.
    pub lost_blocks: Cell<u64>,
    /// Attempts to build a foreground batch that found no space and had to wait for the cleaner.
    pub stalls: Cell<u64>,
}

/// Adds to a counter.
pub(super) fn add(counter: &Cell<u64>, amount: u64) {
    counter.set(counter.get() + amount);
}

impl Contents {
    /// The contents of an empty pool.
    pub(super) fn blank(segments: SegmentTable) -> Self {
        Self { map: StoreMap::Memory(MemoryMap::default()), segments, volumes: Volumes::default() }
    }

    /// The map's LSM tree, if it has one.
    pub(super) fn tree(&self) -> Option<&TreeMap> {
        self.map.tree()
    }

    /// Updates the live counts for the locations that a flush or merge released.
    pub(super) fn apply_merge_step(&mut self, turn: &MergeStep) {
        if let StoreMap::Tree(tree) = &self.map {
            tree.apply_merge_step(turn, &mut self.segments);
        }
    }

    /// Applies one log record. Applying records again, in log order, changes nothing. A record that covers very many
    /// blocks is applied in steps: the result is the record for the remainder.
    #[must_use]
    pub(super) fn apply(
        &mut self,
        entry: &Entry,
        place: Option<Location>,
        payload: Option<&Bytes>,
    ) -> Option<Entry> {
        let volume = entry.volume;
        match entry.content {
            Content::Volume { length, .. } => {
                self.apply_volume(entry, &payload.cloned().unwrap_or_default(), length);
                None
            }
            Content::VolumeDropped => {
                self.volumes.remove(&volume);
                self.map.drop_volume(volume, &mut self.segments).then(|| entry.clone())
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
            Content::SnapshotDropped { snapshot } => self.drop_snapshot(entry, snapshot),
            Content::Shared { blocks, length, .. } => {
                let record = payload.and_then(|payload| payload.get(..usize::from(length)));
                self.apply_shared(entry, blocks, record);
                None
            }
            _ => self.apply_block(entry, place),
        }
    }

    /// Records the holes among a volume's newly appended records, so that later appends account for them.
    pub(super) fn announce_holes<'e>(&mut self, volume: VolumeId, entries: impl Iterator<Item = &'e Entry>) {
        let Some(state) = self.volumes.get_mut(&volume) else { return };
        for entry in entries {
            if let Content::Hole { count } = entry.content {
                state.pending_holes.push(entry.address.0..entry.address.0 + count);
            }
        }
    }

    /// A hole that was appended has settled.
    pub(super) fn hole_settled(&mut self, volume: VolumeId, address: BlockAddress, count: u64) {
        let Some(state) = self.volumes.get_mut(&volume) else { return };
        let is_this = |blocks: &Range<u64>| *blocks == (address.0..address.0 + count);
        if let Some(index) = state.pending_holes.iter().position(is_this) {
            state.pending_holes.swap_remove(index);
        }
    }

    /// Blocks used by volumes and their snapshots.
    pub(super) fn used_blocks(&self) -> u64 {
        self.map.total_mapped_blocks() + self.map.total_held_blocks()
    }

    /// Applies the first of two consecutive snapshot deletions on one volume. The second releases the blocks of both.
    /// Returns false for any other records.
    pub(super) fn drop_with_next(&mut self, entry: &Entry, next: Option<&Entry>) -> bool {
        let drops = |entry: &Entry| matches!(entry.content, Content::SnapshotDropped { .. });
        next.is_some_and(|next| next.volume == entry.volume && drops(next)) && self.drop_unswept(entry)
    }

    /// The variant for replay, which ends with [`Self::release_unshown`]. An in-memory map is scanned once at that
    /// point, instead of once per record.
    pub(super) fn drop_in_replay(&mut self, entry: &Entry, next: Option<&Entry>) -> bool {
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
    pub(super) fn announce_snapshots(&mut self) {
        for (volume, state) in self.volumes.iter() {
            self.map.set_snapshots(*volume, state.snapshots.versions());
        }
    }

    /// Deletes the snapshot immediately and releases its blocks in steps. The record for each later step starts at a
    /// higher address.
    fn drop_snapshot(&mut self, entry: &Entry, snapshot: Version) -> Option<Entry> {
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
        let address = map.drop_snapshot(entry.volume, dropped, entry.address, left, &mut self.segments)?;
        Some(Entry { address, content: Content::SnapshotDropped { snapshot: dropped }, ..entry.clone() })
    }

    /// Releases the versions that no snapshot shows, once all snapshots are known. A checkpoint may hold older versions
    /// whose snapshots were deleted while it was written.
    pub(super) fn release_unshown(&mut self) {
        self.volumes.for_each_mut(|volume, state| {
            state.is_unswept = false;
            let mut rest = Some(BlockAddress(0));
            while let Some(from) = rest {
                let left = state.snapshots.versions();
                rest = self.map.drop_snapshot(volume, Version::default(), from, left, &mut self.segments);
            }
        });
    }

    /// Applies the data records of consecutive blocks at once. `first` is the record of the first block.
    pub(super) fn apply_extent(&mut self, first: &Entry, extent: MapExtent) {
        let Some(state) = self.volumes.get_mut(&first.volume) else { return };
        state.note_write(first.version);
        self.map.apply_extent(
            first.volume,
            first.address,
            extent,
            state.snapshots.versions(),
            &mut self.segments,
        );
    }

    fn apply_volume(&mut self, entry: &Entry, payload: &Bytes, length: u16) {
        let state = self.volumes.get_or_default(entry.volume);
        if state.record_version <= entry.version {
            state.record = record(payload, length);
            state.record_version = entry.version;
        }
    }

    /// Maps the blocks that `record` lists into the entry's volume too. Without a valid record, they are lost.
    fn apply_shared(&mut self, entry: &Entry, blocks: u16, record: Option<&[u8]>) {
        let Entry { volume, address, version, .. } = *entry;
        let Some(state) = self.volumes.get_mut(&volume) else { return };
        state.note_write(version);
        let range = SharedRange { volume, address, version, count: blocks };
        let is_within = |extents: &Vec<MapExtent>| {
            extents.iter().all(|extent| extent.place.segment().index() < self.segments.count())
        };
        let extents = record.and_then(|record| sharing::extents(record, blocks, version)).filter(is_within);
        let (snapshots, mut next) = (state.snapshots.versions(), address);
        let Some(extents) = extents else {
            let lost = MapEntry { version, value: MapValue::Lost };
            self.segments.liveness.note_lost_block(volume);
            for block in (0..u64::from(blocks)).map(|offset| address.offset(offset)) {
                self.map.apply(volume, block, lost, snapshots, &mut self.segments);
            }
            return;
        };
        for extent in extents {
            self.segments.share(extent.place.segment(), range);
            let first = next;
            next = first.offset(extent.blocks());
            self.map.apply_extent(volume, first, extent, snapshots, &mut self.segments);
        }
    }

    fn apply_block(&mut self, entry: &Entry, place: Option<Location>) -> Option<Entry> {
        let (volume, address, version) = (entry.volume, entry.address, entry.version);
        let ancestors = match entry.content {
            Content::Hole { .. } => self.ancestors(volume),
            _ => Vec::new(),
        };
        let state = self.volumes.get_mut(&volume)?;
        if matches!(entry.content, Content::Data { .. } | Content::Hole { .. } | Content::Unreadable) {
            state.note_write(version);
        }
        state.newest = state.newest.max(version);
        let snapshots = state.snapshots.versions();
        let at = |value| MapEntry { version, value };
        let (map, segments) = (&mut self.map, &mut self.segments);
        if matches!(entry.content, Content::Lost | Content::Unreadable) {
            segments.liveness.note_lost_block(volume);
        }
        match (entry.content, place) {
            (Content::Data { checksum }, Some(place)) => {
                map.apply(volume, address, at(MapValue::Data { place, checksum }), snapshots, segments);
            }
            (Content::Moved { checksum }, Some(place)) => {
                map.apply_move(volume, address, at(MapValue::Data { place, checksum }), segments);
            }
            (Content::Lost, _) => map.apply_move(volume, address, at(MapValue::Lost), segments),
            (Content::Unreadable, _) => map.apply(volume, address, at(MapValue::Lost), snapshots, segments),
            (Content::Hole { count }, _) => {
                let covered = HoleContext { snapshots, ancestors: &ancestors };
                let (address, count) = map.apply_hole(volume, address, count, version, covered, segments)?;
                return Some(Entry { address, content: Content::Hole { count }, ..entry.clone() });
            }
            _ => {}
        }
        None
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

    /// Records that a checkpoint begins, which covers everything so far.
    pub(super) fn begin_checkpoint(&mut self) {
        self.late = [None, self.late[0]];
    }

    /// Whether a hole over this block was appended but has not settled.
    pub(super) fn is_becoming_hole(&self, address: BlockAddress) -> bool {
        self.pending_holes.iter().any(|blocks| blocks.contains(&address.0))
    }

    /// Whether no data hidden by a hole of this version can reappear, either through replay or from a clone's origin.
    pub(super) fn is_passed(&self, hole: Version) -> bool {
        let late = self.late.iter().flatten().filter(|_| !mutant::is(Mutant::HoleForgottenUnderLateWrite));
        let may_go = self.parent.is_none() || mutant::is(Mutant::CloneHoleForgotten);
        may_go && hole <= self.passed && late.min().is_none_or(|late| hole < *late)
    }
}
