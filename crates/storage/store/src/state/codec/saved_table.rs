//! The segment table in a checkpoint: all of it, or its changes since a *base*, which is the last checkpoint that has all.
//!
//! A large pool's table takes hundreds of megabytes, and between two checkpoints little more than some live counts change. Each
//! checkpoint has all changes since the base, so recovery reads only those two.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Geometry, MemberSet, SegmentIndex};
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_format::batch::{COUNTER_END, put_segment_use, read_segment_use};
use gemel_format::root::CheckpointReference;
use gemel_map::savings;

use super::{
    STREAM_VERSION, STREAM_VERSION_WITH_PAGES, STREAM_VERSION_WITH_SAVINGS, TAG_BASE, TAG_CHANGES, TAG_TABLE,
    put_volumes,
};
use crate::state::contents::Contents;
use gemel_segments::{CHUNK_SEGMENTS, Chunk, Segment, SegmentState, SegmentTable};

/// Maximum size of a segment's entry.
pub(crate) const SEGMENT_BYTES: usize = USE_BYTES + 4 + 4;

/// The segment table at one instant. It starts the stream.
#[derive(Clone)]
pub(crate) struct CapturedTable {
    version: u32,
    next_generation: u64,
    count: usize,
    chunks: Vec<Chunk>,
    released: Vec<SegmentIndex>,
    /// The blocks that only memtables reference, and their savings. They are left out, because replay
    /// counts them again.
    in_memory: BTreeMap<SegmentIndex, (u32, u32)>,
    tail: Vec<u8>,
}

/// What is saved of a segment.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Row {
    state: Use,
    live_blocks: u32,
    savings: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Use {
    is_in_use: bool,
    members: MemberSet,
    generation: u64,
    last_batch: u64,
}

impl CapturedTable {
    /// Captures the table. The segments in `released`, which must be sorted, are written as free.
    pub(crate) fn of(contents: &Contents, segments: &SegmentTable, released: &[SegmentIndex]) -> Self {
        assert!(released.is_sorted());
        let (mut in_memory, mut tail) = (BTreeMap::<_, (u32, u32)>::new(), Vec::new());
        for (place, rows) in contents.map.places_in_memory() {
            let own = in_memory.entry(place.segment()).or_default();
            *own = (own.0 + rows, own.1 + savings::of(place) as u32 * rows);
        }
        if mutant::is(Mutant::SnapshotsBeforeMapInCheckpoint) {
            put_volumes(&mut tail, contents);
        }
        let version = if segments.savings() > 0 { STREAM_VERSION_WITH_SAVINGS } else { STREAM_VERSION };
        let (next_generation, count, chunks) =
            (segments.next_generation(), segments.count(), segments.capture());
        Self { version, next_generation, count, chunks, released: released.to_vec(), in_memory, tail }
    }

    /// The same table for a stream with pages, which has no counts.
    pub(crate) fn for_pages(&self) -> Self {
        Self { version: STREAM_VERSION_WITH_PAGES, ..self.clone() }
    }

    /// Whether changes since `base` can describe it.
    pub(crate) fn is_like(&self, base: &Self) -> bool {
        self.count == base.count
    }

    /// Its encoding, in pieces.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = Vec<u8>> {
        let mut head = vec![TAG_TABLE];
        head.put_u32(self.version);
        head.put_u64(self.next_generation);
        head.put_u32(self.count as u32);
        let counts = count_fields(self.version);
        let encode = move |chunk| {
            let mut bytes = Vec::with_capacity(CHUNK_SEGMENTS * SEGMENT_BYTES);
            for row in self.rows(chunk) {
                row.state.encode(&mut bytes);
                [row.live_blocks, row.savings][..counts].iter().for_each(|count| bytes.put_u32(*count));
            }
            bytes
        };
        [head].into_iter().chain((0..self.chunks.len()).map(encode)).chain([self.tail.clone()])
    }

    /// The encoding of its changes since `base`, which is in the checkpoint `reference`. Most pieces may be empty.
    pub(crate) fn changes(
        &self,
        base: &Self,
        reference: CheckpointReference,
    ) -> impl Iterator<Item = Vec<u8>> {
        let mut head = vec![TAG_BASE];
        head.put_u64(reference.identity);
        put_segment_use(&mut head, Some(reference.first));
        head.put_u64(reference.batches);
        head.put_u64(self.next_generation);
        [head].into_iter().chain((0..self.chunks.len()).map(|chunk| self.changes_in(base, chunk)))
    }

    fn changes_in(&self, base: &Self, chunk: usize) -> Vec<u8> {
        let is_adjusted = |table: &Self| {
            !table.released_in(chunk).is_empty() || table.in_memory.range(segments_of(chunk)).next().is_some()
        };
        if Rc::ptr_eq(&self.chunks[chunk], &base.chunks[chunk]) && !is_adjusted(self) && !is_adjusted(base) {
            return Vec::new();
        }
        let (mut count, mut changes) = (0, Vec::new());
        for (offset, (row, old)) in
            self.rows(chunk).zip(base.rows(chunk)).enumerate().filter(|(_, (row, old))| row != old)
        {
            let (has_state, has_savings) = (row.state != old.state, row.savings != old.savings);
            if !has_state && mutant::is(Mutant::ChangedCountNotSaved) {
                continue;
            }
            count += 1;
            changes.put_u8(offset as u8);
            changes.put_varint(
                u64::from(row.live_blocks) << 2 | u64::from(has_savings) << 1 | u64::from(has_state),
            );
            has_savings.then(|| changes.put_varint(row.savings));
            has_state.then(|| row.state.encode(&mut changes));
        }
        if count == 0 {
            return Vec::new();
        }
        let mut bytes = vec![TAG_CHANGES];
        [chunk as u64, count].into_iter().for_each(|field| bytes.put_varint(field));
        [bytes, changes].concat()
    }

    fn released_in(&self, chunk: usize) -> &[SegmentIndex] {
        let position = |index| self.released.partition_point(|released| *released < index);
        &self.released[position(segments_of(chunk).start)..position(segments_of(chunk).end)]
    }

    fn rows(&self, chunk: usize) -> impl Iterator<Item = Row> {
        let mut released = self.released_in(chunk).iter().peekable();
        let mut in_memory = self.in_memory.range(segments_of(chunk)).peekable();
        (segments_of(chunk).start.0..).zip(self.chunks[chunk].iter()).map(
            move |(index, (segment, savings))| {
                let is_released = released.next_if(|released| released.0 == index).is_some();
                let is_in_use =
                    matches!(segment.state, SegmentState::Open | SegmentState::Sealed) && !is_released;
                let replayed = in_memory
                    .next_if(|(segment, _)| segment.0 == index)
                    .map_or((0, 0), |(_, counts)| *counts);
                let saved = |count: u32, replayed| if is_in_use { count.saturating_sub(replayed) } else { 0 };
                let Segment { members, generation, last_batch, .. } = *segment;
                let state = Use { is_in_use, members, generation, last_batch };
                Row {
                    state,
                    live_blocks: saved(segment.live_blocks, replayed.0),
                    savings: saved(*savings, replayed.1),
                }
            },
        )
    }
}

impl Use {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.put_u8(self.is_in_use.into());
        bytes.put_u32(self.members.0);
        bytes.put_u64(self.generation);
        bytes.put_u64(self.last_batch);
    }

    /// A segment in this state, with no live blocks.
    fn read(reader: &mut Reader<'_>, geometry: &Geometry) -> Result<Segment, CutShort> {
        let state = if reader.u8()? == 1 { SegmentState::Sealed } else { SegmentState::Free };
        let members = MemberSet(reader.u32()?).intersection(geometry.all_slots());
        Ok(Segment { state, members, generation: reader.u64()?, last_batch: reader.u64()?, ..Segment::FREE })
    }
}

/// A segment table that is being loaded.
pub(crate) struct SavedTable {
    version: u32,
    next_generation: u64,
    segments: Vec<Segment>,
    savings: Vec<u32>,
}

impl SavedTable {
    /// Reads a whole table after its tag; `None` if it is invalid.
    pub(crate) fn read(reader: &mut Reader<'_>, geometry: &Geometry) -> Result<Option<Self>, CutShort> {
        let (version, next_generation, count) = (reader.u32()?, reader.u64()?, reader.u32()?);
        let is_known = (1..=STREAM_VERSION_WITH_SAVINGS).contains(&version);
        if !is_known || count > geometry.segment_count || next_generation > COUNTER_END {
            return Ok(None);
        }
        let (count, counts) = (count as usize, count_fields(version));
        if reader.remaining() < count * (USE_BYTES + 4 * counts) {
            return Err(CutShort);
        }
        let (mut segments, mut savings) = (Vec::with_capacity(count), vec![0; count]);
        for savings in &mut savings {
            let mut segment = Use::read(reader, geometry)?;
            for field in [&mut segment.live_blocks, savings].into_iter().take(counts) {
                *field = reader.u32()?;
            }
            segments.push(segment);
        }
        Ok(Some(Self { version, next_generation, segments, savings }))
    }

    pub(crate) fn version(&self) -> u32 {
        self.version
    }

    /// Reads the record that names this table as the base. Returns whether it is valid.
    pub(crate) fn read_base(&mut self, reader: &mut Reader<'_>) -> Result<bool, CutShort> {
        read_reference(reader)?;
        self.next_generation = reader.u64()?;
        Ok(self.version >= STREAM_VERSION && self.next_generation <= COUNTER_END)
    }

    /// Applies a record of changes, which may be done twice. Returns whether it is valid.
    pub(crate) fn read_changes(
        &mut self,
        reader: &mut Reader<'_>,
        geometry: &Geometry,
    ) -> Result<bool, CutShort> {
        let (first, count) =
            (reader.varint(MAX_VARINT_BYTES)? as usize * CHUNK_SEGMENTS, reader.varint(MAX_VARINT_BYTES)?);
        for _ in 0..count {
            let (index, fields) = (first + usize::from(reader.u8()?), reader.varint(MAX_VARINT_BYTES)?);
            let Some((segment, savings)) = self.segments.get_mut(index).zip(self.savings.get_mut(index))
            else {
                return Ok(false);
            };
            if fields & 2 != 0 {
                *savings = reader.varint(MAX_VARINT_BYTES)? as u32;
            }
            if fields & 1 != 0 {
                *segment = Use::read(reader, geometry)?;
            }
            segment.live_blocks = (fields >> 2) as u32;
        }
        Ok(true)
    }

    pub(crate) fn restore(mut self, geometry: &Geometry) -> SegmentTable {
        // The pool may have been expanded since.
        self.segments.resize(geometry.segment_count as usize, Segment::FREE);
        let mut table = SegmentTable::restore(self.segments, self.next_generation);
        for (index, savings) in (0..).map(SegmentIndex).zip(self.savings).filter(|(_, savings)| *savings > 0)
        {
            table.update_savings(index, |_| savings);
        }
        table
    }
}

/// The base of the checkpoint that begins with `bytes`, if it has one.
pub(crate) fn base_of(bytes: &[u8]) -> Option<CheckpointReference> {
    read_reference(&mut Reader::new(bytes.strip_prefix(&[TAG_BASE])?)).ok()?
}

fn read_reference(reader: &mut Reader<'_>) -> Result<Option<CheckpointReference>, CutShort> {
    let (identity, first, batches) = (reader.u64()?, read_segment_use(reader)?, reader.u64()?);
    Ok(first.map(|first| CheckpointReference { identity, first, batches }))
}

/// How many of a segment's live blocks and savings a version of the stream has.
fn count_fields(version: u32) -> usize {
    version.saturating_sub(STREAM_VERSION_WITH_PAGES) as usize
}

fn segments_of(chunk: usize) -> Range<SegmentIndex> {
    SegmentIndex((chunk * CHUNK_SEGMENTS) as u32)..SegmentIndex(((chunk + 1) * CHUNK_SEGMENTS) as u32)
}

const MAX_VARINT_BYTES: u32 = 5;
const USE_BYTES: usize = 1 + 4 + 8 + 8;
const _: () = assert!(CHUNK_SEGMENTS == 1 << u8::BITS);
