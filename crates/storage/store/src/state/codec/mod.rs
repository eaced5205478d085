//! The byte stream of a checkpoint: the segment table, the locations of the map's SSTables, the map's records, the
//! volumes with their snapshots, and an end marker.
//!
//! The volumes follow the map so that every snapshot for which the map's records keep a version is included. Earlier
//! releases scan the map for each snapshot that replay deletes, and would otherwise drop that version as unreferenced.

mod saved_table;

use bytes::Bytes;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Geometry, SegmentIndex};
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_format::backlog::Backlog;
use gemel_map::lsm::{Key, TAG_TREE, TreeOptions};
use gemel_map::{MapEntry, View};
use gemel_store_api::MAX_SNAPSHOT_RECORD_BYTES;

use crate::state::contents::{Contents, VolumeState, Volumes};
use crate::state::map::StoreMap;
use crate::state::tables::{PoolTables, TAG_TABLE_LOCATION};
use gemel_format::pages::PageDecoder;
pub(crate) use gemel_format::pages::PageEncoder;
use gemel_segments::{SegmentState, SegmentTable, SharedRange};
use saved_table::SavedTable;

pub(crate) use saved_table::{CapturedTable, SEGMENT_BYTES, base_of};

/// Version 1 stores neither encoding nor origin for a block. Version 2 has no snapshots, and its volumes precede the
/// map. Version 3 holds the map as `pages`. Version 4 holds the locations of the SSTables, the LSM tree's records, and
/// each segment's live block count. Version 5 adds each segment's savings, and is written only if there are any.
pub(crate) const STREAM_VERSION_WITH_SAVINGS: u32 = 5;
pub(crate) const STREAM_VERSION: u32 = 4;
pub(crate) const STREAM_VERSION_WITH_PAGES: u32 = 3;
pub(crate) const TAG_TABLE: u8 = 1;
/// These two take the place of the table in a checkpoint of changes.
pub(crate) const TAG_BASE: u8 = 11;
pub(crate) const TAG_CHANGES: u8 = 12;
const TAG_BACKLOG: u8 = 13;
const TAG_VOLUME: u8 = 2;
const TAG_END: u8 = 4;
const TAG_SNAPSHOT: u8 = 5;
const TAG_PARENT: u8 = 6;
/// Releases without block sharing do not know this tag, and reject such a checkpoint.
const TAG_SHARER: u8 = 9;
/// Bytes of a range of shared blocks in the stream.
pub(crate) const SHARER_BYTES: usize = 1 + 4 + 4 + 8 + 12 + 2;

/// Encodes the volumes, each followed by its snapshots. Call it after the map has been encoded.
pub(crate) fn encode_volumes(bytes: &mut Vec<u8>, contents: &Contents) {
    if !mutant::is(Mutant::SnapshotsBeforeMapInCheckpoint) {
        put_volumes(bytes, contents);
    }
}

pub(crate) fn put_volumes(bytes: &mut Vec<u8>, contents: &Contents) {
    for (volume, state) in contents.volumes.iter() {
        bytes.put_u8(TAG_VOLUME);
        bytes.put_u32(volume.0);
        bytes.put_version(state.record_version);
        bytes.put_version(state.newest);
        bytes.put_u16(state.record.len() as u16);
        bytes.put(&state.record);
        if let Some(parent) = state.parent.filter(|_| !mutant::is(Mutant::CloneLostInCheckpoint)) {
            bytes.put_u8(TAG_PARENT);
            bytes.put_u32(volume.0);
            bytes.put_u32(parent.volume.0);
            bytes.put_version(parent.at);
        }
        if let Some(backlog) = &state.backlog {
            bytes.put_u8(TAG_BACKLOG);
            bytes.put_u32(volume.0);
            backlog.encode(bytes);
        }
        for snapshot in state.snapshots.entries().filter(|_| !mutant::is(Mutant::SnapshotLostInCheckpoint)) {
            bytes.put_u8(TAG_SNAPSHOT);
            bytes.put_u32(volume.0);
            bytes.put_version(snapshot.version);
            bytes.put_u16(snapshot.record.len() as u16);
            bytes.put(&snapshot.record);
        }
    }
}

/// Encodes the shared ranges. Those in a segment that this checkpoint frees are ignored on loading.
pub(crate) fn encode_sharers(bytes: &mut Vec<u8>, segments: &SegmentTable) {
    if mutant::is(Mutant::SharersLostInCheckpoint) {
        return;
    }
    for (segment, range) in segments.sharers().iter() {
        bytes.put_u8(TAG_SHARER);
        bytes.put_u32(segment.0);
        bytes.put_u32(range.volume.0);
        bytes.put_u64(range.address.0);
        bytes.put_version(range.version);
        bytes.put_u16(range.count);
    }
}

/// The end of the stream.
pub(crate) fn encode_end(bytes: &mut Vec<u8>) {
    bytes.put_u8(TAG_END);
}

/// The stream is inconsistent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the checkpoint is not in this release's format")]
pub struct Malformed;

/// Reads the stream, in pieces of any size.
pub(crate) struct Decoder {
    geometry: Geometry,
    pending: Vec<u8>,
    version: u32,
    /// The segment table as it is saved, until the last change has been applied to it.
    saved: Option<SavedTable>,
    segments: Option<SegmentTable>,
    volumes: Volumes,
    map: Option<StoreMap>,
    /// The storage and options for the map, until it is created.
    tree: Option<(PoolTables, TreeOptions)>,
    pages: PageDecoder,
    ended: bool,
}

enum Step {
    Done(usize),
    NeedsMore,
}

impl Decoder {
    pub(crate) fn new(geometry: Geometry, tree: (PoolTables, TreeOptions)) -> Self {
        let (pending, version, segments, volumes, map, pages, ended) = Default::default();
        Self {
            geometry,
            pending,
            version,
            saved: None,
            segments,
            volumes,
            map,
            tree: Some(tree),
            pages,
            ended,
        }
    }

    /// Whether the stream has the map as pages. They are not loaded: the caller imports them after replay.
    pub(crate) fn has_pages(&self) -> bool {
        self.version < STREAM_VERSION
    }

    /// The entries of the pages that the last piece has completed, sorted by key.
    pub(crate) fn take_entries(&mut self) -> Vec<(Key, MapEntry)> {
        std::mem::take(&mut self.pages.entries)
    }

    /// Takes the next piece of the checkpoint whose segment table the stream changes. The rest of that one is ignored.
    pub(crate) fn feed_base(&mut self, piece: &[u8]) -> Result<(), Malformed> {
        if self.saved.is_some() {
            return Ok(());
        }
        self.pending.extend_from_slice(piece);
        let table = self.pending.strip_prefix(&[TAG_TABLE]).ok_or(Malformed)?;
        if let Ok(saved) = SavedTable::read(&mut Reader::new(table), &self.geometry) {
            (self.saved, self.pending) = (Some(saved.ok_or(Malformed)?), Vec::new());
        }
        Ok(())
    }

    /// Takes the next piece.
    pub(crate) fn feed(&mut self, piece: &[u8]) -> Result<(), Malformed> {
        self.pages.entries.clear();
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

    /// The contents and the segment table, if the stream was complete.
    pub(crate) fn finish(self) -> Option<(Contents, SegmentTable)> {
        let segments = self.segments.filter(|_| self.ended)?;
        let mut contents = Contents { map: self.map?, volumes: self.volumes };
        contents.announce_snapshots();
        Some((contents, segments))
    }

    /// Reads one record from the front of `bytes`.
    fn step(&mut self, bytes: &[u8]) -> Result<Step, Malformed> {
        let mut reader = Reader::new(bytes);
        let tag = reader.u8();
        if !matches!(tag, Ok(TAG_BASE | TAG_CHANGES)) {
            self.restore_table()?;
        }
        let read = match tag {
            Ok(TAG_TABLE) => SavedTable::read(&mut reader, &self.geometry).map(|saved| {
                self.saved = saved;
                self.saved.is_some()
            }),
            Ok(TAG_BASE) => self.saved.as_mut().ok_or(Malformed)?.read_base(&mut reader),
            Ok(TAG_CHANGES) => {
                self.saved.as_mut().ok_or(Malformed)?.read_changes(&mut reader, &self.geometry)
            }
            Ok(TAG_BACKLOG) => self.read_backlog(&mut reader),
            Ok(TAG_VOLUME) => self.read_volume(&mut reader),
            Ok(TAG_PARENT) => self.read_parent(&mut reader),
            Ok(TAG_SNAPSHOT) => self.read_snapshot(&mut reader),
            Ok(TAG_TREE) if !self.has_pages() => self.map.as_ref().ok_or(Malformed)?.tree.load(&mut reader),
            Ok(TAG_TABLE_LOCATION) if !self.has_pages() => self.read_table_location(&mut reader),
            Ok(TAG_SHARER) => self.read_sharer(&mut reader),
            Ok(TAG_END) => {
                self.ended = true;
                Ok(true)
            }
            Ok(tag) if self.has_pages() => self.pages.read(&mut reader, (tag, self.version), &self.geometry),
            _ => return Err(Malformed),
        };
        match read {
            Ok(true) => Ok(Step::Done(bytes.len() - reader.remaining())),
            Ok(false) => Err(Malformed),
            Err(CutShort) => Ok(Step::NeedsMore),
        }
    }

    /// Builds the segment table, and the map that goes with it, once the saved one is complete.
    fn restore_table(&mut self) -> Result<(), Malformed> {
        let Some(saved) = self.saved.take() else { return Ok(()) };
        self.version = saved.version();
        let (mut segments, (tables, options)) =
            (saved.restore(&self.geometry), self.tree.take().ok_or(Malformed)?);
        segments.go_on_counting();
        self.map = Some(StoreMap::new(tables, options, &segments));
        self.segments = Some(segments);
        Ok(())
    }

    fn read_backlog(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        let (volume, backlog) = (VolumeId(reader.u32()?), Backlog::decode(reader)?);
        Ok(self.volumes.get_mut(&volume).map(|state| state.backlog = Some(backlog)).is_some())
    }

    fn read_table_location(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        let (Some(segments), Some(map)) = (&mut self.segments, &self.map) else { return Ok(false) };
        map.tables().load(reader, segments, &self.geometry)
    }

    fn read_volume(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        let volume = VolumeId(reader.u32()?);
        let (record_version, newest) = (reader.version()?, reader.version()?);
        let length = usize::from(reader.u16()?);
        let record = Bytes::copy_from_slice(reader.bytes(length)?);
        let state = VolumeState { record, record_version, newest, ..VolumeState::default() };
        *self.volumes.get_or_default(volume) = state;
        Ok(true)
    }

    fn read_parent(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        let volume = VolumeId(reader.u32()?);
        let parent = View { volume: VolumeId(reader.u32()?), at: reader.version()? };
        let Some(volume) = self.volumes.get_mut(&volume) else { return Ok(false) };
        volume.parent = Some(parent);
        Ok(true)
    }

    fn read_sharer(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        let segment = SegmentIndex(reader.u32()?);
        let (volume, address) = (VolumeId(reader.u32()?), BlockAddress(reader.u64()?));
        let range = SharedRange { volume, address, version: reader.version()?, count: reader.u16()? };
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
        let (volume, version) = (VolumeId(reader.u32()?), reader.version()?);
        let length = usize::from(reader.u16()?);
        let record = Bytes::copy_from_slice(reader.bytes(length)?);
        let volume = self.volumes.get_mut(&volume).filter(|_| length <= MAX_SNAPSHOT_RECORD_BYTES);
        let Some(volume) = volume else { return Ok(false) };
        volume.snapshots.insert(version, record);
        Ok(true)
    }
}

/// Larger than any record. The largest is the segment table with the maximum number of segments.
const MAX_RECORD_BYTES: usize = 1 << 29;
