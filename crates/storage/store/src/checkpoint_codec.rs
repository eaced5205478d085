//! The byte stream of a checkpoint: the segment table, the locations of the map's SSTables, the map's records, the
//! volumes with their snapshots, and an end marker.
//!
//! The volumes follow the map so that every snapshot for which the map's records keep a version is included. Earlier
//! releases scan the map for each snapshot that replay deletes, and would otherwise drop that version as unreferenced.

use std::collections::BTreeMap;

use bytes::Bytes;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Geometry, MemberSet, SegmentIndex};
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::{BlockAddress, Version, VolumeId};

use super::batch::COUNTER_END;
use super::contents::{Contents, VolumeState, Volumes};
use super::map::lsm::{TAG_TREE, TreeOptions};
use super::map::record::{PACKED, TAG_PACKED_PAGE, TAG_PAGE};
use super::map::{Map, MemoryMap, StoreMap, TreeMap, View};
use super::segments::{Chunk, Segment, SegmentState, SegmentTable, SharedRange};
use super::tables::{PoolTables, TAG_TABLE_LOCATION};
use gemel_store_api::MAX_SNAPSHOT_RECORD_BYTES;

/// Maximum size of a segment's entry in the stream.
pub(super) const SEGMENT_BYTES: usize = 1 + 4 + 8 + 8 + 4;

/// Version 1 stores neither encoding nor origin for a block. Version 2 has no snapshots, and its volumes precede the
/// map. Version 3 holds an in-memory map. Version 4 holds the locations of the SSTables, the LSM tree's records, and
/// each segment's live block count. An in-memory map is written as version 3.
const STREAM_VERSION: u32 = 4;
const STREAM_VERSION_IN_MEMORY: u32 = 3;
const TAG_TABLE: u8 = 1;
const TAG_VOLUME: u8 = 2;
const TAG_END: u8 = 4;
const TAG_SNAPSHOT: u8 = 5;
const TAG_PARENT: u8 = 6;
/// Releases without block sharing do not know this tag, and reject such a checkpoint.
const TAG_SHARER: u8 = 9;
/// Bytes of a range of shared blocks in the stream.
pub(super) const SHARER_BYTES: usize = 1 + 4 + 4 + 8 + 12 + 2;

/// The segment table at one instant. It starts the stream, and yields its encoding in pieces.
pub(super) struct CapturedTable {
    head: Vec<u8>,
    chunks: std::vec::IntoIter<Chunk>,
    /// The first segment of the next chunk.
    next: SegmentIndex,
    released: Vec<SegmentIndex>,
    /// With an on-disk map: the blocks that only memtables reference. They are left out, because replay counts them
    /// again.
    in_memory: Option<BTreeMap<SegmentIndex, u32>>,
    tail: Vec<u8>,
}

impl CapturedTable {
    /// Captures the table. The segments in `released`, which must be sorted, are written as free.
    pub(super) fn of(contents: &Contents, segments: &SegmentTable, released: &[SegmentIndex]) -> Self {
        assert!(released.is_sorted());
        let (mut head, mut tail) = (Vec::new(), Vec::new());
        head.put_u8(TAG_TABLE);
        head.put_u32(if contents.tree().is_some() { STREAM_VERSION } else { STREAM_VERSION_IN_MEMORY });
        head.put_u64(segments.next_generation());
        head.put_u32(segments.count() as u32);
        let in_memory = contents.tree().map(|map| {
            let mut counts: BTreeMap<SegmentIndex, u32> = BTreeMap::new();
            map.places_in_memory()
                .for_each(|(place, rows)| *counts.entry(place.segment()).or_default() += rows);
            counts
        });
        if mutant::is(Mutant::SnapshotsBeforeMapInCheckpoint) {
            put_volumes(&mut tail, contents);
        }
        let chunks = segments.capture().into_iter();
        Self { head, chunks, next: SegmentIndex(0), released: released.to_vec(), in_memory, tail }
    }
}

impl Iterator for CapturedTable {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let Some(chunk) = self.chunks.next() else {
            return Some(std::mem::take(&mut self.tail)).filter(|tail| !tail.is_empty());
        };
        let mut bytes = std::mem::take(&mut self.head);
        bytes.reserve(chunk.len() * SEGMENT_BYTES);
        let mut released =
            self.released[self.released.partition_point(|index| *index < self.next)..].iter().peekable();
        for segment in chunk.iter() {
            let is_released = released.next_if_eq(&&self.next).is_some();
            let in_use = matches!(segment.state, SegmentState::Open | SegmentState::Sealed) && !is_released;
            bytes.put_u8(u8::from(in_use));
            bytes.put_u32(segment.members.0);
            bytes.put_u64(segment.generation);
            bytes.put_u64(segment.last_batch);
            if let Some(in_memory) = &self.in_memory {
                let replayed = in_memory.get(&self.next).copied().unwrap_or(0);
                bytes.put_u32(if in_use { segment.live_blocks.saturating_sub(replayed) } else { 0 });
            }
            self.next.0 += 1;
        }
        Some(bytes)
    }
}

/// Encodes the volumes, each followed by its snapshots. Call it after the map has been encoded.
pub(super) fn encode_volumes(bytes: &mut Vec<u8>, contents: &Contents) {
    if !mutant::is(Mutant::SnapshotsBeforeMapInCheckpoint) {
        put_volumes(bytes, contents);
    }
}

fn put_volumes(bytes: &mut Vec<u8>, contents: &Contents) {
    for (volume, state) in contents.volumes.iter() {
        bytes.put_u8(TAG_VOLUME);
        bytes.put_u32(volume.0);
        put_version(bytes, state.record_version);
        put_version(bytes, state.newest);
        bytes.put_u16(state.record.len() as u16);
        bytes.put(&state.record);
        if let Some(parent) = state.parent.filter(|_| !mutant::is(Mutant::CloneLostInCheckpoint)) {
            bytes.put_u8(TAG_PARENT);
            bytes.put_u32(volume.0);
            bytes.put_u32(parent.volume.0);
            put_version(bytes, parent.at);
        }
        for snapshot in state.snapshots.entries().filter(|_| !mutant::is(Mutant::SnapshotLostInCheckpoint)) {
            bytes.put_u8(TAG_SNAPSHOT);
            bytes.put_u32(volume.0);
            put_version(bytes, snapshot.version);
            bytes.put_u16(snapshot.record.len() as u16);
            bytes.put(&snapshot.record);
        }
    }
}

/// Encodes the shared ranges. Those in a segment that this checkpoint frees are ignored on loading.
pub(super) fn encode_sharers(bytes: &mut Vec<u8>, segments: &SegmentTable) {
    if mutant::is(Mutant::SharersLostInCheckpoint) {
        return;
    }
    for (segment, range) in segments.sharers().iter() {
        bytes.put_u8(TAG_SHARER);
        bytes.put_u32(segment.0);
        bytes.put_u32(range.volume.0);
        bytes.put_u64(range.address.0);
        put_version(bytes, range.version);
        bytes.put_u16(range.count);
    }
}

/// The end of the stream.
pub(super) fn encode_end(bytes: &mut Vec<u8>) {
    bytes.put_u8(TAG_END);
}

fn put_version(bytes: &mut Vec<u8>, version: Version) {
    bytes.put_u32(version.epoch);
    bytes.put_u64(version.sequence);
}

/// The stream is inconsistent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the checkpoint is not in this release's format")]
pub struct Malformed;

/// Reads the stream, in pieces of any size.
pub(super) struct Decoder {
    geometry: Geometry,
    pending: Vec<u8>,
    version: u32,
    segments: Option<SegmentTable>,
    volumes: Volumes,
    map: StoreMap,
    /// The storage and options for the LSM tree, in case the stream holds one.
    tree: Option<(PoolTables, TreeOptions)>,
    ended: bool,
}

enum Step {
    Done(usize),
    NeedsMore,
}

impl Decoder {
    pub(super) fn new(geometry: Geometry, tree: Option<(PoolTables, TreeOptions)>) -> Self {
        let (pending, version, segments, volumes, ended) = Default::default();
        let map = StoreMap::Memory(MemoryMap::default());
        Self { geometry, pending, version, segments, volumes, map, tree, ended }
    }

    /// Takes the next piece.
    pub(super) fn feed(&mut self, piece: &[u8]) -> Result<(), Malformed> {
        if self.ended {
            return Ok(()); // padding of the last block
        }
        let mut pending = std::mem::take(&mut self.pending);
        pending.extend_from_slice(piece);
        let mut consumed = 0;
        while !self.ended && consumed < pending.len() {
            match self.step(&pending[consumed..])? {
                Step::Done(length) => consumed += length,
                Step::NeedsMore if pending.len() - consumed > MAX_RECORD_BYTES => return Err(Malformed),
                Step::NeedsMore => break,
            }
        }
        pending.drain(..consumed);
        self.pending = pending;
        Ok(())
    }

    /// The contents and the segment table, if the stream was complete. Live blocks are not counted yet.
    pub(super) fn finish(self) -> Option<(Contents, SegmentTable)> {
        let segments = self.segments.filter(|_| self.ended)?;
        let mut contents = Contents { map: self.map, volumes: self.volumes };
        contents.announce_snapshots();
        Some((contents, segments))
    }

    /// Reads one record from the front of `bytes`.
    fn step(&mut self, bytes: &[u8]) -> Result<Step, Malformed> {
        let mut reader = Reader::new(bytes);
        let read = match reader.u8() {
            Ok(TAG_TABLE) => self.read_table(&mut reader),
            Ok(TAG_VOLUME) => self.read_volume(&mut reader),
            Ok(TAG_PARENT) => self.read_parent(&mut reader),
            Ok(TAG_SNAPSHOT) => self.read_snapshot(&mut reader),
            Ok(TAG_PAGE) if self.version < STREAM_VERSION => {
                self.map.load(&mut reader, self.version, &self.geometry)
            }
            Ok(TAG_PACKED_PAGE) if self.version < STREAM_VERSION => {
                self.map.load(&mut reader, PACKED, &self.geometry)
            }
            Ok(TAG_TREE) if self.version >= STREAM_VERSION => {
                self.map.load(&mut reader, self.version, &self.geometry)
            }
            Ok(TAG_TABLE_LOCATION) if self.version >= STREAM_VERSION => self.read_table_location(&mut reader),
            Ok(TAG_SHARER) => self.read_sharer(&mut reader),
            Ok(TAG_END) => {
                self.ended = true;
                Ok(true)
            }
            _ => return Err(Malformed),
        };
        match read {
            Ok(true) => Ok(Step::Done(bytes.len() - reader.remaining())),
            Ok(false) => Err(Malformed),
            Err(CutShort) => Ok(Step::NeedsMore),
        }
    }

    fn read_table(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        let (version, next_generation, count) = (reader.u32()?, reader.u64()?, reader.u32()?);
        let is_known = (1..=STREAM_VERSION).contains(&version);
        if !is_known || count > self.geometry.segment_count || next_generation > COUNTER_END {
            return Ok(false);
        }
        let has_tree = version >= STREAM_VERSION;
        let segment_bytes = if has_tree { SEGMENT_BYTES } else { SEGMENT_BYTES - 4 };
        if reader.remaining() < count as usize * segment_bytes {
            return Err(CutShort);
        }
        if has_tree && self.tree.is_none() {
            return Ok(false);
        }
        let mut segments = Vec::with_capacity(count as usize);
        for _ in 0..count {
            let state = if reader.u8()? == 1 { SegmentState::Sealed } else { SegmentState::Free };
            let members = MemberSet(reader.u32()?).intersection(self.geometry.all_slots());
            let (generation, last_batch) = (reader.u64()?, reader.u64()?);
            let live_blocks = if has_tree { reader.u32()? } else { 0 };
            segments.push(Segment { state, generation, members, live_blocks, last_batch, ..Segment::FREE });
        }
        // The pool may have been expanded since.
        segments.resize(self.geometry.segment_count as usize, Segment::FREE);
        let segments = SegmentTable::restore(segments, next_generation);
        if let Some((tables, options)) = self.tree.take().filter(|_| has_tree) {
            self.map = StoreMap::Tree(TreeMap::new(tables, options, segments.uses()));
        }
        self.version = version;
        self.segments = Some(segments);
        Ok(true)
    }

    fn read_table_location(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        let (Some(segments), Some(map)) = (&mut self.segments, self.map.tree()) else { return Ok(false) };
        map.tables().load(reader, segments, &self.geometry)
    }

    fn read_volume(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        let volume = VolumeId(reader.u32()?);
        let (record_version, newest) = (read_version(reader)?, read_version(reader)?);
        let length = usize::from(reader.u16()?);
        let record = Bytes::copy_from_slice(reader.bytes(length)?);
        let state = VolumeState { record, record_version, newest, ..VolumeState::default() };
        *self.volumes.get_or_default(volume) = state;
        Ok(true)
    }

    fn read_parent(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        let volume = VolumeId(reader.u32()?);
        let parent = View { volume: VolumeId(reader.u32()?), at: read_version(reader)? };
        let Some(volume) = self.volumes.get_mut(&volume) else { return Ok(false) };
        volume.parent = Some(parent);
        Ok(true)
    }

    fn read_sharer(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        let segment = SegmentIndex(reader.u32()?);
        let (volume, address) = (VolumeId(reader.u32()?), BlockAddress(reader.u64()?));
        let range = SharedRange { volume, address, version: read_version(reader)?, count: reader.u16()? };
        let Some(segments) = &mut self.segments else { return Ok(false) };
        if segment.index() >= segments.count() {
            return Ok(false);
        }
        if segments.get(segment).state != SegmentState::Free {
            segments.share(segment, range);
        }
        Ok(true)
    }

    fn read_snapshot(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        let (volume, version) = (VolumeId(reader.u32()?), read_version(reader)?);
        let length = usize::from(reader.u16()?);
        let record = Bytes::copy_from_slice(reader.bytes(length)?);
        let volume = self.volumes.get_mut(&volume).filter(|_| length <= MAX_SNAPSHOT_RECORD_BYTES);
        let Some(volume) = volume else { return Ok(false) };
        volume.snapshots.insert(version, record);
        Ok(true)
    }
}

fn read_version(reader: &mut Reader<'_>) -> Result<Version, CutShort> {
    Ok(Version { epoch: reader.u32()?, sequence: reader.u64()? })
}

/// Larger than any record. The largest is the segment table with the maximum number of segments.
const MAX_RECORD_BYTES: usize = 1 << 28;
