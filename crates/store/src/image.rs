//! A whole segment in memory, for code that walks its batches: recovery, the cleaner and checkpoint loading.
//!
//! Blocks that are unreadable or fail their checksum are reconstructed from the row's parity.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;

use gemel_array::mutant::{self, Mutant};
use gemel_array::superblock::{EXPANSION_FORMAT, LogKey, Uuid};
use gemel_array::{Array, ArrayError, Geometry, Location, MemberSet, SegmentIndex, Slot, parity};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;

use super::batch::{BatchHeader, BatchKind};
use super::narrow;
use super::segments::{Segment, SegmentState};

/// The columns of one segment.
pub(super) struct SegmentImage {
    segment: SegmentIndex,
    /// The pool's identity and log key, which every valid header contains.
    identity: (Uuid, LogKey),
    geometry: Geometry,
    /// The slots of the segment's tier.
    slots: MemberSet,
    may_have_narrow_stripes: bool,
    piece_rows: u32,
    /// By slot.
    columns: Vec<Option<Column>>,
}

/// How a segment is read.
#[derive(Clone, Copy)]
pub(super) struct Pace {
    /// Rows per disk read.
    pub(super) piece_rows: u32,
    /// How long each read may wait for its disk to be idle.
    pub(super) max_wait: Duration,
}

impl Pace {
    /// Host I/O waits behind at most 512 KiB.
    pub(super) const SMALL_PIECES: Self = Self { piece_rows: 128, max_wait: Duration::ZERO };
}

#[derive(Default)]
struct Column {
    /// All but the last have the same number of rows.
    pieces: Vec<Bytes>,
    /// Rows that could not be read.
    unreadable: BTreeSet<u32>,
}

impl SegmentImage {
    /// Reads all available columns.
    pub(super) async fn read(array: &Array, segment: SegmentIndex) -> Result<Self, ArrayError> {
        Self::read_paced(array, segment, Pace::SMALL_PIECES, &|_| ()).await
    }

    /// Like [`Self::read`], and calls `on_read` with the number of blocks of each disk read.
    pub(super) async fn read_paced(
        array: &Array,
        segment: SegmentIndex,
        pace: Pace,
        on_read: &dyn Fn(usize),
    ) -> Result<Self, ArrayError> {
        let (geometry, slots) = (array.geometry(), array.slots(array.tier_of(segment)));
        let read = async |slot| match slots.contains(slot) {
            true => read_column(array, segment, slot, pace, on_read).await,
            false => None,
        };
        let mut columns = join_all(geometry.all_slots().iter().map(read)).await;
        // In the meantime, this column may have been rebuilt and another disk may have failed.
        for (slot, column) in geometry.all_slots().iter().zip(&mut columns) {
            if column.is_none() && !array.lacks_column(slot, segment) {
                *column = read(slot).await;
            }
        }
        if array.is_offline() {
            return Err(ArrayError::Offline);
        }
        let identity = (array.pool(), array.log_key());
        let may_have_narrow_stripes = array.format_version() >= EXPANSION_FORMAT;
        Ok(Self {
            segment,
            identity,
            geometry,
            slots,
            may_have_narrow_stripes,
            piece_rows: pace.piece_rows,
            columns,
        })
    }

    /// Whether a disk that is present had read errors. A retry may succeed.
    pub(super) fn is_partial(&self) -> bool {
        self.columns.iter().flatten().any(|column| !column.unreadable.is_empty())
    }

    /// `count` rows of a column as read from the disk.
    pub(super) fn raw(&self, slot: Slot, row: u32, count: u32) -> Option<Bytes> {
        let column = self.columns.get(slot.index())?.as_ref()?;
        if row + count > self.geometry.rows || column.unreadable.range(row..row + count).next().is_some() {
            return None;
        }
        let block = |row: u32| {
            let start = (row % self.piece_rows) as usize * BLOCK_SIZE;
            column.pieces[(row / self.piece_rows) as usize].slice(start..start + BLOCK_SIZE)
        };
        Some(match count {
            1 => block(row),
            _ => Vec::from_iter((row..row + count).map(block)).concat().into(),
        })
    }

    /// `count` rows of a column, reconstructed from the other members.
    fn rebuilt(&self, members: MemberSet, slot: Slot, row: u32, count: u32) -> Option<Bytes> {
        let mut sum: Option<AlignedBuf> = None;
        if !members.contains(slot) {
            return None;
        }
        for other in members.without(slot).iter() {
            let column = self.raw(other, row, count)?;
            match &mut sum {
                None => sum = Some(AlignedBuf::copy_of(&column)),
                Some(sum) => parity::xor_into(sum, &column),
            }
        }
        sum.map(AlignedBuf::freeze)
    }

    /// Whether a row of a batch has all its columns and wrong parity.
    pub(super) fn has_wrong_parity(&self, header: &BatchHeader) -> bool {
        let Some(parity) = header.layout().parity_slot() else { return false };
        (header.first_row..header.first_row + header.height).any(|row| {
            let both = self.raw(parity, row, 1).zip(self.rebuilt(header.members, parity, row, 1));
            both.is_some_and(|(stored, computed)| stored != computed)
        })
    }

    /// A block that matches `checksum`: as read, or else reconstructed.
    pub(super) fn verified(
        &self,
        members: MemberSet,
        slot: Slot,
        row: u32,
        checksum: Crc32,
    ) -> Option<Bytes> {
        let matches = |block: &Bytes| Crc32::of(block) == checksum;
        let raw = self.raw(slot, row, 1).filter(matches);
        raw.or_else(|| self.rebuilt(members, slot, row, 1).filter(matches)).or_else(|| {
            let place = self.may_have_narrow_stripes.then(|| Location::of_row(self.segment, slot, row))?;
            narrow::reconstruct(self.identity, members, place, checksum, |other| self.raw(other, row, 1))
        })
    }

    /// The batch header that begins in `row`, if `accept` accepts one. Tries every disk, and then reconstruction with
    /// each of `memberships`.
    pub(super) fn header_at(
        &self,
        row: u32,
        memberships: &[MemberSet],
        accept: impl Fn(&BatchHeader) -> bool,
    ) -> Option<(BatchHeader, Crc32)> {
        if row >= self.geometry.rows {
            return None;
        }
        self.direct_header(row, &accept).or_else(|| {
            let mut memberships = memberships.iter().map(|members| members.intersection(self.slots));
            let full = memberships.clone().find_map(|members| self.rebuilt_header(row, members, &accept));
            full.or_else(|| memberships.find_map(|members| self.rebuilt_narrow_header(row, members, &accept)))
        })
    }

    fn direct_header(
        &self,
        row: u32,
        accept: &impl Fn(&BatchHeader) -> bool,
    ) -> Option<(BatchHeader, Crc32)> {
        self.slots.iter().find_map(|slot| {
            let found = decode(row, |first, count| self.raw(slot, first, count));
            found.filter(|(header, _)| self.is_at(header, slot, row) && accept(header))
        })
    }

    /// The header of a stripe across `members`, reconstructed from the other disks.
    fn rebuilt_header(
        &self,
        row: u32,
        members: MemberSet,
        accept: &impl Fn(&BatchHeader) -> bool,
    ) -> Option<(BatchHeader, Crc32)> {
        members.iter().find_map(|slot| {
            let found = decode(row, |first, count| self.rebuilt(members, slot, first, count));
            found.filter(|(header, _)| self.is_at(header, slot, row) && accept(header))
        })
    }

    /// The same for a narrow stripe of any width in a segment across `members`.
    fn rebuilt_narrow_header(
        &self,
        row: u32,
        members: MemberSet,
        accept: &impl Fn(&BatchHeader) -> bool,
    ) -> Option<(BatchHeader, Crc32)> {
        if !self.may_have_narrow_stripes {
            return None;
        }
        let mut stripes = narrow::stripes_with_header(members, row, |slot| self.raw(slot, row, 1));
        stripes.find_map(|stripe| self.rebuilt_header(row, stripe, accept))
    }

    fn is_at(&self, header: &BatchHeader, slot: Slot, row: u32) -> bool {
        self.is_own(header)
            && header.is_within(&self.geometry)
            && header.place.segment == self.segment
            && header.first_row == row
            && header.layout().data_slot(0) == slot
    }

    /// The disks of the stripe in each row of the segment that `info` describes.
    pub(super) fn stripe_members(&self, info: &Segment) -> Vec<MemberSet> {
        let mut rows = vec![info.members; self.geometry.rows as usize];
        let is_log = matches!(info.state, SegmentState::Open | SegmentState::Sealed) && info.last_batch > 0;
        if !is_log || !self.may_have_narrow_stripes || mutant::is(Mutant::NarrowStripeRebuiltAsFull) {
            return rows;
        }
        let accept = |header: &BatchHeader| {
            header.kind == BatchKind::Log && info.has_header(header) && header.number <= info.last_batch
        };
        let mut batches = self.batches(&[info.members], accept);
        if batches.last().is_none_or(|last| last.number < info.last_batch) {
            // A header is lost, so the later ones must be searched for.
            let (end, incarnation) =
                batches.last().map_or((0, 0), |last| (last.first_row + last.height, last.incarnation));
            let accept = |header: &BatchHeader| accept(header) && header.incarnation >= incarnation;
            let find = |row| {
                self.direct_header(row, &accept)
                    .or_else(|| self.rebuilt_narrow_header(row, info.members, &accept))
            };
            batches.extend((end..self.geometry.rows).filter_map(find).map(|(header, _)| header));
        }
        batches.iter().for_each(|header| rows[header.first_row as usize] = header.members);
        rows
    }

    fn is_own(&self, header: &BatchHeader) -> bool {
        let key = if mutant::is(Mutant::HeaderWithoutKey) { self.identity.1 } else { header.key };
        (header.pool, key) == self.identity
    }

    /// Every readable header in the segment, in any row, whether or not it is part of the chain.
    pub(super) fn stray_headers(&self) -> impl Iterator<Item = BatchHeader> {
        (0..self.geometry.rows).flat_map(move |row| {
            let slots = (0..self.columns.len() as u8).map(Slot);
            slots.filter_map(move |slot| {
                let found = decode(row, |first, count| self.raw(slot, first, count));
                found
                    .map(|found| found.0)
                    .filter(|header| self.is_own(header) && header.is_within(&self.geometry))
            })
        })
    }

    /// The consecutive batches from the start of the segment whose headers `accept` accepts.
    pub(super) fn batches(
        &self,
        memberships: &[MemberSet],
        accept: impl Fn(&BatchHeader) -> bool,
    ) -> Vec<BatchHeader> {
        let (mut batches, mut row, mut incarnation) = (Vec::new(), 0, 0);
        // Beside a narrow stripe there may be a header that an earlier recovery discarded.
        let is_current = |header: &BatchHeader, incarnation| {
            header.incarnation >= incarnation || mutant::is(Mutant::NarrowStripeOverOldHeader)
        };
        while let Some((header, _)) =
            self.header_at(row, memberships, |header| is_current(header, incarnation) && accept(header))
        {
            (row, incarnation) = (row + header.height, header.incarnation);
            batches.push(header);
        }
        batches
    }
}

/// The possible member sets of a segment whose members are unknown: all disks that its tier had at some time, or all
/// but one that was missing when the segment was opened. That disk may have returned since, and another may be missing
/// now.
pub(super) fn memberships(array: &Array, segment: SegmentIndex) -> Vec<MemberSet> {
    let with_one_missing = |all: MemberSet| all.iter().map(move |slot| all.without(slot));
    let widths = || array.widths(array.tier_of(segment));
    widths().chain(widths().flat_map(with_one_missing)).collect()
}

/// The readable header at the top of a segment, if there is one.
pub(super) async fn first_header(
    array: &Array,
    segment: SegmentIndex,
) -> Result<Option<BatchHeader>, ArrayError> {
    let geometry = array.geometry();
    let slots = array.slots(array.tier_of(segment));
    let top = |slot, count| async move {
        match array.read_rows(segment, slot, 0, count).await {
            Err(_) if array.is_read_only() => {
                array.reconstruct_rows(segment, slots, slot, 0, count).await.ok()
            }
            read => read.ok(),
        }
    };
    for slot in slots.iter() {
        let Some(first) = top(slot, 1).await else { continue };
        let Some(blocks) = BatchHeader::peek_blocks(&first) else { continue };
        let Some(whole) = top(slot, (blocks as u32).min(geometry.rows)).await else { continue };
        let found = BatchHeader::decode(&whole).ok().map(|(header, _)| header);
        let own = |header: &BatchHeader| {
            (header.pool, header.key) == (array.pool(), array.log_key()) && header.place.segment == segment
        };
        if let Some(header) = found.filter(own) {
            return Ok(Some(header));
        }
    }
    if array.is_offline() { Err(ArrayError::Offline) } else { Ok(None) }
}

/// Decodes a header that `rows` reads. Its first block gives its length.
fn decode(row: u32, rows: impl Fn(u32, u32) -> Option<Bytes>) -> Option<(BatchHeader, Crc32)> {
    let first = rows(row, 1)?;
    let blocks = BatchHeader::peek_blocks(&first)?;
    let whole = if blocks == 1 { first } else { rows(row, blocks as u32)? };
    BatchHeader::decode(&whole).ok()
}

/// Reads one column in pieces, and row by row where a piece fails.
async fn read_column(
    array: &Array,
    segment: SegmentIndex,
    slot: Slot,
    pace: Pace,
    on_read: &dyn Fn(usize),
) -> Option<Column> {
    let (mut column, rows) = (Column::default(), array.geometry().rows);
    for first in (0..rows).step_by(pace.piece_rows as usize) {
        let count = pace.piece_rows.min(rows - first);
        array.yield_to_hosts(slot, pace.max_wait).await;
        if let Ok(piece) = array.read_rows(segment, slot, first, count).await {
            column.pieces.push(piece.freeze());
            on_read(count as usize);
            continue;
        }
        if array.lacks_column(slot, segment) {
            return None;
        }
        let mut piece = AlignedBuf::zeroed(count as usize * BLOCK_SIZE);
        for (row, target) in (first..).zip(piece.chunks_mut(BLOCK_SIZE)) {
            match array.read_rows(segment, slot, row, 1).await {
                Ok(block) => target.copy_from_slice(&block),
                Err(_) => drop(column.unreadable.insert(row)),
            }
        }
        column.pieces.push(piece.freeze());
    }
    Some(column)
}
