//! The store's state, shared by its tasks: writer, flusher, cleaner, checkpoints and reads.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, Geometry, MemberSet, Place, SegmentIndex, Slot};
use gemel_base::event::EventSink;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::signal::Signal;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_store_api::pool::DEFAULT_MAP_MEMORY_BYTES;

use super::batch::{Content, Entry, HEADS};
use super::checkpoint::SHARER_BYTES;
use super::compaction::Merges;
use super::defragment::Quiet;
use super::log::{CLEANING, FOREGROUND, Log};
use super::map::lsm::{TreeOptions, Turn};
use super::map::{Covered, Map, MapEntry, MapExtent, MapValue, MemoryMap, StoreMap, TreeMap, View};
use super::root::Root;
use super::segments::SegmentTable;
use super::sharing::{self, SharedRange, Sharing};
use super::snapshots::Snapshots;
use super::tables::{PoolTables, TABLE_PLACE_BYTES};

/// Knobs of a store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// Foreground batches that may be on their way at a time.
    pub max_in_flight: usize,
    /// After this long without writes, a batch proves that the last one was acknowledged.
    pub seal_delay: Duration,
    /// Log bytes after which a checkpoint is written, to bound recovery.
    pub checkpoint_log_bytes: u64,
    /// Tell the disks which segments are free.
    pub discard: bool,
    /// When hosts write so little that what lies scattered is put together; none for never.
    pub defragment: Option<Quiet>,
    /// Through which version the holes of a volume may be forgotten of which nobody has told
    /// ([`super::Store::keep_holes_after`]). The greatest where nobody resyncs from here, the least where a
    /// peer may.
    pub forget_holes_through: Version,
    /// Whether checkpoints may have the map in records that earlier releases do not read
    /// ([`super::Store::allow_packing`]).
    pub packs_map: bool,
    /// A pool whose map would take more memory than this, were the pool full, keeps it on its disks.
    pub map_memory_bytes: u64,
    /// How it does that.
    pub tree: TreeOptions,
}

impl StoreOptions {
    /// Memory for the map: all of it where that is enough, else caches of what is on the disks.
    #[must_use]
    pub fn with_map_memory(self, bytes: u64) -> Self {
        Self { map_memory_bytes: bytes, tree: TreeOptions::within(bytes), ..self }
    }

    /// Bytes that the map takes at most while volumes have so many blocks, and the segments that are worked on: one
    /// that is cleaned, what lives in those before it, and one that is scrubbed or rebuilt.
    #[must_use]
    pub fn most_bytes(&self, blocks: u64) -> u64 {
        self.tree.most_bytes(blocks) + 3 * Geometry::MOST_SEGMENT_BYTES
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
    /// Whether the map keeps its tables on disk.
    pub(super) has_tree: bool,
    /// State of the merges of its tables.
    pub(super) merges: Merges,
    pub(super) log: RefCell<Log>,
    pub(super) root: RefCell<Root>,
    /// Blocks promised to appends that are not settled.
    pub(super) reserved_blocks: Cell<u64>,
    /// Log bytes since the last checkpoint.
    pub(super) log_bytes: Cell<u64>,
    /// Something to write, or room for it.
    pub(super) work: Signal,
    /// A batch was written.
    pub(super) written: Signal,
    /// Batches settled, or segments came free, or the store stopped.
    pub(super) progress: Signal,
    pub(super) stopped: Cell<bool>,
    /// By head: the last attempt to build a batch found no room.
    pub(super) stalled: [Cell<bool>; HEADS],
    /// It was said that writes wait in vain.
    pub(super) reported_stuck: Cell<bool>,
    /// Segments that are to be free beyond what writing needs, as blocks are put in order.
    pub(super) segments_for_order: Cell<usize>,
    /// Segments that hosts leave free besides, while such blocks are on their way.
    pub(super) kept_for_order: Cell<usize>,
    pub(super) pacing: super::pacing::Pacing,
    /// A disk has left, and new segments run over the others alone.
    pub(super) is_narrow: Cell<bool>,
    /// Segments that the newest checkpoint was counted with: so many the next one gives back.
    pub(super) last_checkpoint: Cell<usize>,
    /// Free segments that wait until the disks know of it.
    pub(super) discarding: Cell<usize>,
    // One checkpoint at a time: each frees what only the one before it needed.
    pub(super) checkpointing: futures::lock::Mutex<()>,
    /// Of volumes of which somebody has told: the version through which holes may be forgotten.
    pub(super) hole_floors: RefCell<BTreeMap<VolumeId, Version>>,
    pub(super) statistics: Statistics,
    /// Copies that move no data.
    pub(super) sharing: Sharing,
    pub(super) healing: super::rebuild::Healing,
    /// What is said of volumes' space.
    pub(super) space: super::space::SpaceRules,
}

/// What the log has said so far: the part of the state that replay rebuilds.
pub(super) struct Contents {
    pub(super) map: StoreMap,
    pub(super) segments: SegmentTable,
    pub(super) volumes: BTreeMap<VolumeId, VolumeState>,
}

/// What the store knows of a volume.
#[derive(Clone, Debug, Default)]
pub(super) struct VolumeState {
    pub(super) record: Bytes,
    /// Version of the record.
    pub(super) record_version: Version,
    /// Newest version of anything in the volume.
    pub(super) newest: Version,
    /// What `newest` was at the last checkpoint since the pool was opened: replay begins behind it.
    pub(super) passed: Version,
    /// The oldest version of history that was appended late: since the last checkpoint began, and while the one
    /// before was the last. Replay may reach it.
    pub(super) late: [Option<Version>; 2],
    pub(super) snapshots: Snapshots,
    /// What was kept for dropped snapshots is still to be given up.
    pub(super) is_unswept: bool,
    /// Of a clone: what it shows where nothing was written to itself.
    pub(super) parent: Option<View>,
    /// Clones that were appended and are not settled, and the snapshots that they are made of.
    pub(super) pending_clones: Vec<(VolumeId, Version)>,
    /// Its end was appended.
    pub(super) is_dropping: bool,
    /// Blocks of holes that were appended and are not settled: what is written there meanwhile needs space anew.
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
    /// Of these, those that were not the newest of their addresses.
    pub moved_older_blocks: Cell<u64>,
    /// Segments that the cleaner began to read.
    pub read_segments: Cell<u64>,
    /// Segments that the cleaner emptied.
    pub cleaned_segments: Cell<u64>,
    /// Checkpoints written.
    pub checkpoints: Cell<u64>,
    /// Blocks of checkpoints.
    pub checkpoint_blocks: Cell<u64>,
    /// Blocks of tables of the map, rows times data columns.
    pub table_blocks: Cell<u64>,
    /// Blocks that reads gave back.
    pub read_blocks: Cell<u64>,
    /// Blocks rebuilt from parity because they could not be read or were wrong.
    pub rebuilt_blocks: Cell<u64>,
    /// Segments rebuilt onto a new disk.
    pub rebuilt_segments: Cell<u64>,
    /// Blocks that scrubbing looked at.
    pub scrubbed_blocks: Cell<u64>,
    /// Blocks that nothing could give back.
    pub lost_blocks: Cell<u64>,
    /// Appends that had to wait for the cleaner, in builds that found no room.
    pub stalls: Cell<u64>,
}

/// Adds to a counter.
pub(super) fn add(counter: &Cell<u64>, amount: u64) {
    counter.set(counter.get() + amount);
}

impl Contents {
    /// Of a pool in which nothing was ever written.
    pub(super) fn blank(segments: SegmentTable) -> Self {
        Self { map: StoreMap::Memory(MemoryMap::default()), segments, volumes: BTreeMap::new() }
    }

    /// The map's tree, when it has one.
    pub(super) fn tree(&self) -> Option<&TreeMap> {
        self.map.tree()
    }

    /// Has a tree take the place of a map in memory, with what that has.
    pub(super) fn grow_tree(&mut self, tables: PoolTables, options: TreeOptions) {
        let StoreMap::Memory(map) = &self.map else { return };
        // Each takes segments of its own, however little of them it fills.
        let most = options.table_blocks as usize * ROWS_A_BLOCK;
        let mut tree = TreeMap::new(tables, options, self.segments.uses());
        for (volume, state) in &self.volumes {
            tree.set_snapshots(*volume, state.snapshots.versions());
        }
        // Places are counted already. The older versions of a block first, as the log had them.
        let entries = map.older_entries().chain(map.newest_entries());
        for (count, (volume, address, entry)) in entries.enumerate() {
            let snapshots = self.volumes.get(&volume).map_or(&[][..], |state| state.snapshots.versions());
            tree.take_over(volume, address, entry, snapshots);
            if count % most == most - 1 {
                tree.tree().freeze();
            }
        }
        self.map = StoreMap::Tree(tree);
    }

    /// Takes note of what a flush or merge gave up.
    pub(super) fn apply_turn(&mut self, turn: &Turn) {
        if let StoreMap::Tree(tree) = &self.map {
            tree.apply_turn(turn, &mut self.segments);
        }
    }

    /// Applies one statement of the log. Applying statements again, in log order, changes nothing.
    /// What concerns very many blocks is done in turns: returns the statement of what is left.
    #[must_use]
    pub(super) fn apply(
        &mut self,
        entry: &Entry,
        place: Option<Place>,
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

    /// Statements about a volume were appended: what is admitted behind them knows of their holes.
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

    /// Blocks that volumes and their snapshots fill.
    pub(super) fn used_blocks(&self) -> u64 {
        self.map.total_mapped_blocks() + self.map.total_held_blocks()
    }

    /// Applies the first of two statements that drop snapshots of one volume: the second one gives up what was kept for both.
    /// False when they are other statements.
    pub(super) fn drop_with_next(&mut self, entry: &Entry, next: Option<&Entry>) -> bool {
        let drops = |entry: &Entry| matches!(entry.content, Content::SnapshotDropped { .. });
        next.is_some_and(|next| next.volume == entry.volume && drops(next)) && self.drop_unswept(entry)
    }

    /// The same in a replay, which ends with [`Self::give_up_unshown`]: a map in memory is gone through then, and not for each
    /// statement.
    pub(super) fn drop_in_replay(&mut self, entry: &Entry, next: Option<&Entry>) -> bool {
        match self.map {
            StoreMap::Memory(_) => self.drop_unswept(entry),
            StoreMap::Tree(_) => self.drop_with_next(entry, next),
        }
    }

    /// Applies a statement that drops a snapshot, but for what was kept for it. False when it is another statement.
    fn drop_unswept(&mut self, entry: &Entry) -> bool {
        let Content::SnapshotDropped { snapshot } = entry.content else { return false };
        if let Some(state) = self.volumes.get_mut(&entry.volume) {
            state.newest = state.newest.max(entry.version);
            state.is_unswept |= state.snapshots.remove(snapshot);
        }
        true
    }

    /// Tells the map which snapshots there are: after volumes were loaded.
    pub(super) fn announce_snapshots(&mut self) {
        for (volume, state) in &self.volumes {
            self.map.set_snapshots(*volume, state.snapshots.versions());
        }
    }

    /// The snapshot goes at once, what was kept for it in turns: their statements begin at higher addresses.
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

    /// Gives up what no snapshot shows, when all snapshots are known that there are: a checkpoint may have
    /// older versions whose snapshots were dropped while it was written.
    pub(super) fn give_up_unshown(&mut self) {
        for (volume, state) in &mut self.volumes {
            state.is_unswept = false;
            let mut rest = Some(BlockAddress(0));
            while let Some(from) = rest {
                let left = state.snapshots.versions();
                rest = self.map.drop_snapshot(*volume, Version::default(), from, left, &mut self.segments);
            }
        }
    }

    fn apply_volume(&mut self, entry: &Entry, payload: &Bytes, length: u16) {
        let state = self.volumes.entry(entry.volume).or_default();
        if state.record_version <= entry.version {
            state.record = record(payload, length);
            state.record_version = entry.version;
        }
    }

    /// The blocks that a record names are those of the statement's volume too. Without one they are lost.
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

    fn apply_block(&mut self, entry: &Entry, place: Option<Place>) -> Option<Entry> {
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
                let covered = Covered { snapshots, ancestors: &ancestors };
                let (address, count) = map.apply_hole(volume, address, count, version, covered, segments)?;
                return Some(Entry { address, content: Content::Hole { count }, ..entry.clone() });
            }
            _ => {}
        }
        None
    }
}

/// A record without what fills its block up. A copy: the payload may be a slice of a whole segment.
fn record(payload: &Bytes, length: u16) -> Bytes {
    Bytes::copy_from_slice(&payload[..payload.len().min(usize::from(length))])
}

impl VolumeState {
    /// Blocks are written under this version.
    fn note_write(&mut self, version: Version) {
        if version < self.newest {
            self.late[0] = Some(self.late[0].map_or(version, |late| late.min(version)));
        }
        self.newest = self.newest.max(version);
    }

    /// A checkpoint begins, behind everything so far.
    pub(super) fn begin_checkpoint(&mut self) {
        self.late = [None, self.late[0]];
    }

    /// Whether a hole of this block was appended and is not settled.
    pub(super) fn is_becoming_hole(&self, address: BlockAddress) -> bool {
        self.pending_holes.iter().any(|blocks| blocks.contains(&address.0))
    }

    /// Whether nothing that is behind a hole of this version can come to light again: not by replay, and not what
    /// a clone was made of.
    pub(super) fn is_passed(&self, hole: Version) -> bool {
        let late = self.late.iter().flatten().filter(|_| !mutant::is(Mutant::HoleForgottenUnderLateWrite));
        let may_go = self.parent.is_none() || mutant::is(Mutant::CloneHoleForgotten);
        may_go && hole <= self.passed && late.min().is_none_or(|late| hole < *late)
    }
}

impl Shared {
    /// Segments that each head leaves free: the cleaner's for the foreground, and one checkpoint's
    /// for both. The foreground leaves enough for those over fewer disks, too: any disk may leave at any time.
    pub(super) fn keep_free(&self) -> [usize; HEADS] {
        let (bytes, members) = (self.checkpoint_bytes(), self.members_for_writing());
        let checkpoint = self.segments_for(bytes, members);
        let fewer = self.fewer_members().unwrap_or(members);
        // What tables have not taken of theirs is kept for them.
        let tables = self.table_segments().saturating_sub(self.contents.borrow().segments.table_count());
        let mut keep = [0; HEADS];
        keep[FOREGROUND] = self.segments_to_grow(bytes, members, fewer) + tables + CLEANER_SEGMENTS;
        // It has to go on where tables lack theirs: in a pool that was full when it got a tree.
        keep[CLEANING] = checkpoint + tables.min(TABLES_MEANWHILE);
        keep
    }

    /// Segments that are the tables', whether they have taken them or not.
    pub(super) fn table_segments(&self) -> usize {
        match self.has_tree {
            false => 0,
            true => (TREE_SEGMENTS + self.array.geometry().segment_count / TREE_SHARE) as usize,
        }
    }

    /// Whether there is room for a table that a merge makes.
    pub(super) fn has_room_to_merge(&self) -> bool {
        let contents = self.contents.borrow();
        let taken = contents.segments.table_count() + SEGMENTS_A_TURN;
        contents.segments.free_count() >= SEGMENTS_A_TURN && taken <= self.table_segments()
    }

    /// Whether a hole of this version can be forgotten: replay from the newest durable checkpoint reaches nothing
    /// older of these blocks, and every replica has it.
    pub(super) fn may_forget(&self, volume: VolumeId, hole: Version) -> bool {
        let contents = self.contents.borrow();
        let state = contents.volumes.get(&volume);
        state.is_some_and(|state| state.is_passed(hole)) && self.may_forget_hole(volume, hole)
    }

    /// Whether a table of the map is being written to a segment.
    pub(super) fn is_table_begun(&self, segment: SegmentIndex) -> bool {
        self.contents.borrow().tree().is_some_and(|map| map.tables().is_being_written(segment))
    }

    /// Whether writes have to wait until the map has taken in what was written.
    pub(super) fn is_map_behind(&self) -> bool {
        if !self.has_tree {
            return false;
        }
        let contents = self.contents.borrow();
        contents.tree().is_some_and(|map| {
            map.tree().memtables() >= TreeOptions::MOST_MEMTABLES || map.tree().merges_behind() >= MOST_BEHIND
        })
    }

    /// Segments that a checkpoint of the present map takes.
    pub(super) fn checkpoint_segments(&self) -> usize {
        self.segments_for(self.checkpoint_bytes(), self.members_for_writing())
    }

    fn checkpoint_bytes(&self) -> u64 {
        let contents = self.contents.borrow();
        let geometry = self.array.geometry();
        let map = contents.map.saved_bytes();
        let table = u64::from(geometry.segment_count) * super::checkpoint::SEGMENT_BYTES as u64;
        let saved = |volume: &VolumeState| volume.record.len() as u64 + 64 + volume.snapshots.saved_bytes();
        let volumes: u64 = contents.volumes.values().map(saved).sum();
        let bytes = map + table + volumes + (1 << 16);
        let tables = contents.segments.table_count() * TABLE_PLACE_BYTES;
        bytes + (tables + contents.segments.sharers().len() * SHARER_BYTES) as u64
    }

    /// Segments that a checkpoint of so many bytes takes over these disks.
    fn segments_for(&self, bytes: u64, members: MemberSet) -> usize {
        // A stripe's header and rounding cost a few percent.
        let usable = self.array.geometry().data_blocks(members) * BLOCK_SIZE as u64 * 9 / 10;
        bytes.div_ceil(usable) as usize + 1
    }

    /// Disks for segments that are opened now: those that work, so that new data is redundant at
    /// once. When its contents would not fit a narrower array, the pool keeps its width and does
    /// without redundancy rather than without space. So it does when one disk is left of two: over that
    /// alone there would never be redundancy, while a column that is missing is rebuilt. And so it does until
    /// there is room for a checkpoint over fewer disks: else nothing would ever come free again.
    pub(super) fn members_for_writing(&self) -> MemberSet {
        let (live, all) = (self.array.live(), self.array.geometry().all_slots());
        if all.difference(live).width() != 1 {
            self.is_narrow.set(false);
            return live;
        }
        let is_narrow = self.fewer_members().is_some() && (self.is_narrow.get() || self.may_narrow(live));
        if !self.is_narrow.replace(is_narrow) && is_narrow {
            self.array.changed().notify(); // what a restart needs can be written with redundancy now
        }
        if is_narrow { live } else { all }
    }

    /// The disks that work, when one has left, or that would be left, were one to leave now; none when the contents
    /// would not fit them with redundancy.
    fn fewer_members(&self) -> Option<MemberSet> {
        let (live, all) = (self.array.live(), self.array.geometry().all_slots());
        let fewer = if live == all { all.without(Slot(0)) } else { live };
        let has_parity = fewer.width() > 1 || mutant::is(Mutant::WrittenOverOneDisk);
        (has_parity && self.needed_blocks() <= self.usable_blocks_over(fewer)).then_some(fewer)
    }

    /// Segments that are to be free when checkpoints grow, or go from some disks to fewer: the first one takes more than
    /// the last one gives back, and the next one has to find as much again.
    fn segments_to_grow(&self, bytes: u64, members: MemberSet, fewer: MemberSet) -> usize {
        let given_back = self.segments_for(bytes, members).min(self.last_checkpoint.get());
        2 * self.segments_for(bytes, fewer) - given_back
    }

    /// Whether there is room for checkpoints over the disks that are left, and for what the cleaner is moving: that was
    /// chosen to fill a segment over all.
    fn may_narrow(&self, live: MemberSet) -> bool {
        let free = self.contents.borrow().segments.free_count();
        let all = self.array.geometry().all_slots();
        free >= self.segments_to_grow(self.checkpoint_bytes(), all, live) + CLEANER_SEGMENTS / 2
    }

    fn needed_blocks(&self) -> u64 {
        // Called while contents may be borrowed for reading only.
        self.contents.borrow().used_blocks() + self.reserved_blocks.get()
    }

    /// Blocks that volumes may fill: what the segments hold less the room that cleaning, checkpoints
    /// and the open segments need.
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
/// Segments that no volume's data is counted for: heads, the cleaner's, and the least checkpoint's.
const RESERVED_SEGMENTS: u32 = 14;
/// Share of the other segments that volumes may fill. The rest is what makes cleaning affordable,
/// and holds batch headers and checkpoints.
///
/// Cleaning always gains something while writes wait for room. Let S be the segments, C those of a
/// checkpoint. Writes wait when only C + [`CLEANER_SEGMENTS`] are free; 4 are the heads' and C hold
/// the last checkpoint (what that lacks of C is left free), so S - 2C - 8 are sealed. The cleaner moves what lives in
/// a segment unless that fills more than 93 % of one (`choose_victims`). Were all sealed ones fuller, they would hold
/// more than 0.93 (S - 2C - 8), yet volumes hold at most 0.84 (S - 14). That is a contradiction when
/// 0.09 S > 1.86 C - 4.3; a checkpoint takes about one segment in a hundred, and at most 3 of 24. Copies on their way keep at
/// most S / 16 from being cleaned (`super::sharing`), for which there is room where C is S / 100. Where volumes hold so
/// little that one disk fewer would do, writes wait earlier: twice what a checkpoint over fewer disks takes in addition, at
/// most 2 C, is less than what volumes leave there.
const USABLE_PERCENT: u64 = 84;
/// The same where the map is a tree, which counts what was overwritten as live until merges have seen it: up to a
/// sixteenth of what volumes hold; and where a part is the tables'.
const USABLE_PERCENT_WITH_TREE: u64 = 78;
/// Segments for tables that are not full: of the newest runs, and those that wait for a checkpoint to come free.
const TREE_SEGMENTS: u32 = 48;
/// A part of all segments is for full ones: a row of 15 bytes for each block, twice while the oldest run is merged.
const TREE_SHARE: u32 = 64;
/// Segments that the cleaner leaves for tables at least: those of a checkpoint, and of a turn of a merge.
const TABLES_MEANWHILE: usize = 8;
/// Rows of the map that a block of a table has, at least as a rule.
const ROWS_A_BLOCK: usize = 256;
/// Most segments that a turn of a merge takes.
const SEGMENTS_A_TURN: usize = 2;
/// Times the runs that are merged together which no merge has met, at which writes wait.
const MOST_BEHIND: usize = 2;
