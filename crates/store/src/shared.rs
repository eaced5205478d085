//! The store's state, shared by its tasks: writer, flusher, cleaner, checkpoints and reads.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, Geometry, Location, MemberSet, SegmentIndex, Slot};
use gemel_base::event::EventSink;
use gemel_base::histogram::Histogram;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::signal::Signal;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_store_api::pool::DEFAULT_MAP_MEMORY_BYTES;

use super::batch::{Content, Entry, HEADS};
use super::checkpoint::SHARER_BYTES;
use super::compaction::Merges;
use super::defragment::IdleThreshold;
use super::log::{CLEANING, FOREGROUND, Log};
use super::map::lsm::{MergeStep, TreeOptions};
use super::map::{HoleContext, Map, MapEntry, MapExtent, MapValue, MemoryMap, StoreMap, TreeMap, View};
use super::root::Root;
use super::segments::SegmentTable;
use super::sharing::{self, SharedRange, Sharing};
use super::snapshots::Snapshots;
use super::tables::{PoolTables, TABLE_LOCATION_BYTES};
use super::volume_map::{Summed, VolumeMap};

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
        self.tree.most_bytes(blocks) + 4 * Geometry::MOST_SEGMENT_BYTES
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
    pub(super) has_tree: bool,
    /// The state of its compaction.
    pub(super) merges: Merges,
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
    /// Additional segments that hosts must leave free while defragmentation moves are in flight.
    pub(super) defragment_reserve: Cell<usize>,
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

    /// Converts an in-memory map to an LSM tree with the same entries.
    pub(super) fn grow_tree(&mut self, tables: PoolTables, options: TreeOptions) {
        let StoreMap::Memory(map) = &self.map else { return };
        // Use large memtables: each SSTable takes whole segments, however little of them it fills.
        let most = options.table_blocks as usize * ROWS_PER_BLOCK;
        let mut tree = TreeMap::new(tables, options, self.segments.uses());
        for (volume, state) in self.volumes.iter() {
            tree.set_snapshots(*volume, state.snapshots.versions());
        }
        // The locations are already counted. Insert the older versions of a block first, as in the log.
        let entries = map.older_entries().chain(map.newest_entries());
        for (count, (volume, address, entry)) in entries.enumerate() {
            let snapshots = self.volumes.get(&volume).map_or(&[][..], |state| state.snapshots.versions());
            if entry.value == MapValue::Lost {
                self.segments.liveness.note_lost_block(volume);
            }
            tree.take_over(volume, address, entry, snapshots);
            if count % most == most - 1 {
                tree.tree().freeze();
            }
        }
        self.map = StoreMap::Tree(tree);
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

impl Shared {
    /// The segments that each head must leave free. Both leave enough for one checkpoint. The foreground also leaves
    /// the cleaner's reserve, and enough for checkpoints across fewer disks, because any disk may fail at any time.
    pub(super) fn keep_free(&self) -> [usize; HEADS] {
        let (bytes, members) = (self.checkpoint_bytes(), self.members_for_writing());
        let checkpoint = self.segments_for(bytes, members);
        let fewer = self.fewer_members().unwrap_or(members);
        // The unused part of the SSTable budget stays reserved.
        let tables = self.table_segments().saturating_sub(self.contents.borrow().segments.table_count());
        let mut keep = [0; HEADS];
        keep[FOREGROUND] = self.segments_to_grow(bytes, members, fewer) + tables + CLEANER_SEGMENTS;
        // The cleaner must make progress even if that budget is not available, as in a pool that was full when its map
        // was converted to a tree.
        keep[CLEANING] = checkpoint + tables.min(MIN_TABLE_RESERVE);
        keep
    }

    /// The segments budgeted for SSTables, whether used or not.
    pub(super) fn table_segments(&self) -> usize {
        match self.has_tree {
            false => 0,
            true => (TREE_SEGMENTS + self.array.geometry().segment_count / TREE_SHARE) as usize,
        }
    }

    /// Whether there is space for the SSTable that a compaction step writes.
    pub(super) fn has_room_to_merge(&self) -> bool {
        let contents = self.contents.borrow();
        let taken = contents.segments.table_count() + SEGMENTS_PER_STEP;
        contents.segments.free_count() >= SEGMENTS_PER_STEP && taken <= self.table_segments()
    }

    /// Whether a hole of this version can be purged: replay from the newest durable checkpoint reaches no older version
    /// of these blocks, and every replica has the hole.
    pub(super) fn may_forget(&self, volume: VolumeId, hole: Version) -> bool {
        let contents = self.contents.borrow();
        let state = contents.volumes.get(&volume);
        state.is_some_and(|state| state.is_passed(hole)) && self.may_forget_hole(volume, hole)
    }

    /// Whether an SSTable is being written to a segment.
    pub(super) fn is_table_begun(&self, segment: SegmentIndex) -> bool {
        self.contents.borrow().tree().is_some_and(|map| map.tables().is_being_written(segment))
    }

    /// Whether writes must stall until flushes and compaction have caught up.
    pub(super) fn is_map_behind(&self) -> bool {
        if !self.has_tree {
            return false;
        }
        let contents = self.contents.borrow();
        contents.tree().is_some_and(|map| {
            map.tree().memtables() >= TreeOptions::MOST_MEMTABLES || map.tree().merges_behind() >= MAX_BEHIND
        })
    }

    /// The segments that a checkpoint of the current map takes.
    pub(super) fn checkpoint_segments(&self) -> usize {
        self.segments_for(self.checkpoint_bytes(), self.members_for_writing())
    }

    fn checkpoint_bytes(&self) -> u64 {
        let contents = self.contents.borrow();
        let geometry = self.array.geometry();
        let map = contents.map.saved_bytes();
        let table = u64::from(geometry.segment_count) * super::checkpoint::SEGMENT_BYTES as u64;
        let [volumes] = contents.volumes.totals();
        let bytes = map + table + volumes + (1 << 16);
        let tables = contents.segments.table_count() * TABLE_LOCATION_BYTES;
        bytes + (tables + contents.segments.sharers().len() * SHARER_BYTES) as u64
    }

    /// The segments that a checkpoint of `bytes` takes across `members`.
    fn segments_for(&self, bytes: u64, members: MemberSet) -> usize {
        // A stripe's header and rounding cost a few percent.
        let usable = self.array.geometry().data_blocks(members) * BLOCK_SIZE as u64 * 9 / 10;
        bytes.div_ceil(usable) as usize + 1
    }

    /// The disks for newly opened segments. Normally these are the working disks, so that new data is redundant
    /// immediately. The pool keeps its full width, without redundancy, in three cases:
    /// - Its contents would not fit on a narrower array.
    /// - One of two disks is left. A single-disk segment would never be redundant, whereas a missing column is rebuilt.
    /// - There is no space yet for a checkpoint across fewer disks. No segment could ever be freed again.
    pub(super) fn members_for_writing(&self) -> MemberSet {
        let (live, all) = (self.array.live(), self.array.geometry().all_slots());
        if all.difference(live).width() != 1 {
            self.is_narrow.set(false);
            return live;
        }
        let is_narrow = self.fewer_members().is_some() && (self.is_narrow.get() || self.may_narrow(live));
        if !self.is_narrow.replace(is_narrow) && is_narrow {
            self.array.changed().notify(); // the data that recovery needs can now be written redundantly
        }
        if is_narrow { live } else { all }
    }

    /// The disks that remain after a failure, or that would remain if one failed now. `None` if the contents would not
    /// fit on them with redundancy.
    fn fewer_members(&self) -> Option<MemberSet> {
        let (live, all) = (self.array.live(), self.array.geometry().all_slots());
        let fewer = if live == all { all.without(Slot(0)) } else { live };
        let has_parity = fewer.width() > 1 || mutant::is(Mutant::WrittenOverOneDisk);
        (has_parity && self.needed_blocks() <= self.usable_blocks_over(fewer)).then_some(fewer)
    }

    /// The free segments needed when checkpoints grow or move to fewer disks. The first such checkpoint takes more than
    /// the previous one frees, and the next needs as much again.
    fn segments_to_grow(&self, bytes: u64, members: MemberSet, fewer: MemberSet) -> usize {
        let given_back = self.segments_for(bytes, members).min(self.last_checkpoint.get());
        2 * self.segments_for(bytes, fewer) - given_back
    }

    /// Whether there is space for checkpoints across the remaining disks, and for the cleaner's current moves, which
    /// were chosen to fill a full-width segment.
    fn may_narrow(&self, live: MemberSet) -> bool {
        let free = self.contents.borrow().segments.free_count();
        let all = self.array.geometry().all_slots();
        free >= self.segments_to_grow(self.checkpoint_bytes(), all, live) + CLEANER_SEGMENTS / 2
    }

    fn needed_blocks(&self) -> u64 {
        // The caller may hold only a shared borrow of the contents.
        self.contents.borrow().used_blocks() + self.reserved_blocks.get()
    }

    /// The blocks that volumes may use: the capacity of the segments, less the space needed for cleaning, checkpoints
    /// and open segments.
    pub(super) fn usable_blocks(&self) -> u64 {
        self.usable_blocks_over(self.array.geometry().all_slots())
    }

    fn usable_blocks_over(&self, members: MemberSet) -> u64 {
        let geometry = self.array.geometry();
        let raw = geometry.data_blocks(members);
        let (reserved, percent) = match self.has_tree {
            false => (RESERVED_SEGMENTS, USABLE_PERCENT),
            true => (RESERVED_SEGMENTS + TREE_SEGMENTS, USABLE_PERCENT_WITH_TREE),
        };
        let segments = u64::from(geometry.segment_count.saturating_sub(reserved));
        segments * raw * percent / 100
    }
}

/// Free segments that only the cleaner may take.
pub(super) const CLEANER_SEGMENTS: usize = 4;
/// Segments excluded from the usable capacity: the heads, the cleaner's reserve, and the smallest checkpoint.
const RESERVED_SEGMENTS: u32 = 14;
/// The share of the other segments that volumes may use. The rest is overprovisioning, which keeps cleaning cheap and
/// holds batch headers and checkpoints.
///
/// Cleaning always gains something while writes wait for space. Let S be the number of segments, and C those of a
/// checkpoint. Writes wait when only C + [`CLEANER_SEGMENTS`] are free. The heads have 4, and C hold the last
/// checkpoint (if it is smaller, the difference is left free), so S - 2C - 8 are sealed. The cleaner moves a segment's
/// live blocks unless they fill more than 93 % of one (`choose_victims`). If all sealed segments were fuller, they
/// would hold more than 0.93 (S - 2C - 8), but volumes hold at most 0.84 (S - 14). That is a contradiction when 0.09
/// S > 1.86 C - 4.3. A checkpoint takes about one segment in a hundred, and at most 3 of 24.
///
/// Copies in flight pin at most S / 16 segments (`super::sharing`), which fits the margin when C is S / 100. If volumes
/// hold so little that one disk fewer would suffice, writes wait earlier. They wait by twice the extra size of a
/// checkpoint across fewer disks, at most 2 C, which is less than the space that volumes leave unused in that case.
const USABLE_PERCENT: u64 = 84;
/// The share with an LSM tree. The tree counts overwritten blocks as live until compaction reaches them, up to a
/// sixteenth of the volumes' data, and its SSTables need space too.
const USABLE_PERCENT_WITH_TREE: u64 = 78;
/// Segments for partly filled SSTables: those of the newest runs, and those waiting for a checkpoint to free them.
const TREE_SEGMENTS: u32 = 48;
/// One in this many segments is budgeted for full SSTables: a 15-byte row per block, and twice that while the oldest
/// run is merged.
const TREE_SHARE: u32 = 64;
/// The minimum that the cleaner leaves for SSTables: the segments for one checkpoint's flush and one compaction step.
const MIN_TABLE_RESERVE: usize = 8;
/// A typical lower bound on the rows in an SSTable block.
const ROWS_PER_BLOCK: usize = 256;
/// Maximum segments that one compaction step takes.
const SEGMENTS_PER_STEP: usize = 2;
/// Writes stall when the number of level 0 runs reaches this multiple of the number that is merged together.
const MAX_BEHIND: usize = 2;
