//! Follows the chain of batches from the start of replay, and decides which of them are kept.
//!
//! It repairs the batches that it keeps. The caller applies them and flushes the repairs.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, stream};

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, Location, MemberSet, SegmentIndex, Slot};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;
use gemel_format::batch::{BatchHeader, BatchKind, SegmentUse};
use gemel_format::headers::{Found, memberships, unverified_first_headers};
use gemel_format::mac::Authenticator;
use gemel_format::narrow;
use gemel_format::repair::expected_column;
use gemel_format::root::{HeadPosition, LogPosition};
use gemel_format::stripe::StoredStripe;

use super::{MAX_REREADS, RecoveryError, RecoveryReport, check_disks_readable, offline};
use crate::io::image::SegmentImage;
use gemel_segments::{Segment, SegmentState, SegmentTable};

/// Follows the chain of batches.
pub(super) struct Walk<'a> {
    array: &'a Array,
    boundaries: &'a [LogPosition],
    /// The batches in the chain, and the positions before the first and after each one.
    headers: Vec<BatchHeader>,
    positions: Vec<LogPosition>,
    /// Indexes of the headers whose batches have wrong parity.
    damaged: Vec<usize>,
    /// The records of the batches that were verified as a whole. A read-only array does not keep their repairs.
    records: BTreeMap<Location, Bytes>,
    authenticator: Option<Authenticator>,
    images: Vec<(u32, SegmentImage)>,
    /// How often the segments have been reread since the last header was found.
    rereads: u32,
    /// Highest batch number that is proven to have been acknowledged.
    proven: u64,
    newest_incarnation: u64,
}

/// The batches that recovery keeps.
pub(super) struct KeptBatches {
    pub(super) headers: Vec<BatchHeader>,
    /// The records that the walk has already read and verified.
    pub(super) records: BTreeMap<Location, Bytes>,
    /// Where the next incarnation continues the log.
    pub(super) position: LogPosition,
    pub(super) report: RecoveryReport,
}

impl<'a> Walk<'a> {
    pub(super) fn new(array: &'a Array, start: LogPosition, boundaries: &'a [LogPosition]) -> Self {
        let last_boundary = boundaries.last().unwrap_or(&start);
        Self {
            array,
            boundaries,
            headers: Vec::new(),
            positions: vec![start],
            damaged: Vec::new(),
            records: BTreeMap::new(),
            authenticator: Authenticator::of(array),
            images: Vec::new(),
            rereads: 0,
            // The previous recovery kept and flushed everything up to its boundary.
            proven: last_boundary.last_number,
            newest_incarnation: last_boundary.incarnation,
        }
    }

    fn position(&self) -> LogPosition {
        self.positions[self.positions.len() - 1]
    }

    /// The disks that a segment would get now.
    fn slots_for(&self, segment: SegmentIndex) -> MemberSet {
        self.array.usable_slots(self.array.tier_of(segment))
    }

    /// Marks the segments that the heads of a position name as in use.
    pub(super) fn observe_heads(&self, segments: &mut SegmentTable, position: &LogPosition) {
        for segment_use in position.heads.iter().flat_map(|head| [head.current, head.next]).flatten() {
            let known = *segments.get(segment_use.segment);
            let same = known.generation == segment_use.generation && known.members != MemberSet::EMPTY;
            let members = if same { known.members } else { self.slots_for(segment_use.segment) };
            let last_batch = if same { known.last_batch } else { 0 };
            segments.observe(segment_use, members, last_batch);
        }
    }

    /// Collects the chain's headers to its end, and the highest acknowledged-through.
    pub(super) async fn follow(&mut self, segments: &mut SegmentTable) -> Result<(), RecoveryError> {
        let mut boundaries = self.boundaries.iter().peekable();
        loop {
            while let Some(boundary) =
                boundaries.next_if(|boundary| boundary.last_number == self.position().last_number)
            {
                if boundary.last_checksum != self.position().last_checksum {
                    return Err(RecoveryError::AcknowledgedBatchLost { number: boundary.last_number });
                }
                // The checkpoint may list batches that this recovery discarded. Their numbers were used again.
                if !mutant::is(Mutant::DiscardedBatchReturns) {
                    segments.end_at(boundary.last_number);
                }
                self.observe_heads(segments, boundary);
                let behind = self.positions.len() - 1;
                self.positions[behind] = *boundary;
            }
            let found = match self.next_header(self.array, segments).await? {
                None if self.should_reread().await? => continue,
                None => self.next_header_in_fallbacks(segments).await?,
                found => found,
            };
            let Some(Found { header, checksum, .. }) = found else { break };
            self.rereads = 0;
            self.proven = self.proven.max(header.acknowledged_through);
            // The first batch of a segment is a full stripe, and later ones may be narrow.
            let known = segments.get(header.place.segment);
            let is_narrow = header.first_row > 0
                && known.generation == header.place.generation
                && header.members.is_within(known.members)
                && !mutant::is(Mutant::NarrowStripeNarrowsSegment);
            let position = advance(&self.position(), &header, checksum);
            segments.observe(
                header.place,
                if is_narrow { known.members } else { header.members },
                header.number,
            );
            for next in position.heads.iter().filter_map(|head| head.next) {
                if segments.get(next.segment).generation != next.generation {
                    segments.observe(next, self.slots_for(next.segment), 0);
                }
            }
            self.headers.push(header);
            self.positions.push(position);
        }
        self.search_beyond_end(segments).await?;
        let last = self.position().last_number;
        if boundaries.peek().is_some() || self.proven > last {
            return Err(RecoveryError::AcknowledgedBatchLost { number: last + 1 });
        }
        Ok(())
    }

    /// The header of the next batch in the chain. It is in a head's shared row, at its first free row, or at the start of a head's next
    /// segment.
    async fn next_header(
        &mut self,
        array: &Array,
        segments: &SegmentTable,
    ) -> Result<Option<Found>, RecoveryError> {
        let position = self.position();
        let candidates = position.heads.iter().flat_map(|head| {
            let current = head.current.map(|segment_use| (segment_use, head.free_row(), head.taken()));
            [current, head.next.map(|segment_use| (segment_use, 0, 0))]
        });
        for (segment_use, row, taken) in candidates.flatten() {
            let image = image_of(array, &mut self.images, segment_use.segment.0).await?;
            let accept = |header: &BatchHeader| {
                header.kind == BatchKind::Log
                    && header.place == segment_use
                    && (header.incarnation == position.incarnation
                        || mutant::is(Mutant::AcceptOldIncarnation))
                    && header.number == position.last_number + 1
                    && header.previous == position.last_checksum
            };
            // A segment's members are known from its first batch on.
            let known = (row > 0).then(|| segments.get(segment_use.segment).members);
            let memberships =
                Vec::from_iter(known.into_iter().chain(memberships(array, segment_use.segment)));
            let beside = known.and_then(|members| image.header_beside((row - 1, taken), members, accept));
            if let Some(found) = beside.or_else(|| image.header_at(row, &memberships, accept)) {
                if found.is_ambiguous {
                    return Err(RecoveryError::AcknowledgedBatchLost { number: found.header.number });
                }
                if image.has_wrong_parity(&found.header) && !mutant::is(Mutant::ReplayNotVerified) {
                    self.damaged.push(self.headers.len());
                }
                self.forget_images(&position);
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// The same from the disks that have left. The chain proves that their header is current.
    async fn next_header_in_fallbacks(
        &mut self,
        segments: &SegmentTable,
    ) -> Result<Option<Found>, RecoveryError> {
        let named = self.position().heads.into_iter().flat_map(|head| [head.current, head.next]).flatten();
        let by_tier =
            BTreeMap::from_iter(named.map(|named| (self.array.tier_of(named.segment) as u8, named.segment)));
        for fallback in
            Vec::from_iter(by_tier.into_values().flat_map(|segment| self.array.fallbacks(segment)))
        {
            let of_members = std::mem::take(&mut self.images);
            let found = self.next_header(&fallback, segments).await;
            self.images = of_members;
            if let Ok(Some(found)) = found {
                self.damaged.push(self.headers.len());
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Whether to search for the next header again, because the segments that may hold it had read errors.
    async fn should_reread(&mut self) -> Result<bool, RecoveryError> {
        let image_count = self.images.len();
        self.images.retain(|(_, image)| !image.is_partial());
        if self.images.len() == image_count {
            return Ok(false);
        }
        check_disks_readable(self.array).await?;
        self.rereads += 1;
        Ok(self.rereads <= MAX_REREADS)
    }

    /// Searches beyond the end of the chain for proof that more batches were acknowledged, or that the log continued in
    /// an incarnation unknown to the superblock. It checks the segments that the heads name, and then those named by
    /// any headers that it finds, and the start of segments that the missing batches may have named.
    async fn search_beyond_end(&mut self, segments: &SegmentTable) -> Result<(), RecoveryError> {
        let position = self.position();
        let mut named: Vec<SegmentUse> =
            position.heads.iter().flat_map(|head| [head.current, head.next]).flatten().collect();
        // Data from a segment's earlier use is all before the end, and is not read. In a large pool it is hundreds of
        // gigabytes.
        let is_beyond = |header: &BatchHeader| {
            let is_later = header.number > position.last_number || header.incarnation > position.incarnation;
            header.kind == BatchKind::Log && is_later
        };
        let per_head =
            if self.array.is_read_only() { SEGMENTS_SEARCHED_BY_RESCUE } else { SEGMENTS_SEARCHED };
        let tops = likely_next(segments, &position, per_head);
        let tops = tops.into_iter().map(|segment| unverified_first_headers(self.array, segment));
        let mut tops = stream::iter(tops).buffered(CONCURRENT_HEADER_READS);
        while let Some(first) = tops.next().await {
            let places = first.map_err(offline)?.into_iter().filter(is_beyond).map(|header| header.place);
            add_new(&mut named, places);
        }
        let mut searched = 0;
        while let Some(segment_use) = named.get(searched).copied() {
            searched += 1;
            self.forget_images(&position);
            let image = image_of(self.array, &mut self.images, segment_use.segment.0).await?;
            for header in image.stray_headers() {
                let is_beyond = header.kind == BatchKind::Log
                    && header.number > position.last_number
                    && header.place == segment_use;
                if is_beyond && header.incarnation > position.incarnation {
                    return Err(RecoveryError::StaleSuperblock);
                }
                if is_beyond && header.incarnation == position.incarnation {
                    self.proven = self.proven.max(header.acknowledged_through);
                    let further = header.heads.iter().flat_map(|head| [head.current, head.next]).flatten();
                    add_new(&mut named, further);
                }
            }
        }
        Ok(())
    }

    /// Drops images that no head names any more.
    fn forget_images(&mut self, position: &LogPosition) {
        let named: Vec<u32> = position
            .heads
            .iter()
            .flat_map(|head| [head.current, head.next])
            .flatten()
            .map(|segment_use| segment_use.segment.0)
            .collect();
        self.images.retain(|(segment, _)| named.contains(segment));
    }

    /// Decides how many batches of the chain to keep: all proven ones, and the complete ones that follow. Repairs them
    /// where necessary.
    pub(super) async fn keep_complete_batches(mut self) -> Result<KeptBatches, RecoveryError> {
        let mut report = RecoveryReport::default();
        let mut kept = self.headers.iter().take_while(|header| header.number <= self.proven).count();
        for index in std::mem::take(&mut self.damaged).into_iter().filter(|index| *index < kept) {
            // Blocks that cannot be reconstructed are reported when they are read.
            self.repair_batch(index).await?;
        }
        while kept < self.headers.len() {
            if !self.try_repair_batch(kept).await? && !mutant::is(Mutant::ReplayPastBrokenBatch) {
                break;
            }
            report.kept_unproven += 1;
            kept += 1;
        }
        report.replayed_batches = kept as u64;
        report.discarded_batches = (self.headers.len() - kept) as u64;
        self.headers.truncate(kept);
        let incarnation = self.newest_incarnation + u64::from(!mutant::is(Mutant::KeepIncarnation));
        let position = LogPosition { incarnation, ..self.positions[kept] };
        Ok(KeptBatches { headers: self.headers, records: self.records, position, report })
    }

    /// Whether every block of a batch can be verified or reconstructed. If so, the batch is repaired to full redundancy,
    /// and the caller flushes.
    async fn try_repair_batch(&mut self, index: usize) -> Result<bool, RecoveryError> {
        for _ in 0..=MAX_REREADS {
            match self.repair_batch(index).await? {
                Some(is_whole) => return Ok(is_whole),
                None => check_disks_readable(self.array).await?,
            }
        }
        Ok(false)
    }

    /// Rewrites the missing or corrupt parts of a batch if all its blocks can be verified or reconstructed, and returns
    /// whether they can. Returns `None` if they cannot, but a disk that is present had a read error.
    async fn repair_batch(&mut self, index: usize) -> Result<Option<bool>, RecoveryError> {
        let repaired = self.repair_batch_from(self.array, index).await?;
        for fallback in self.array.fallbacks(self.headers[index].place.segment) {
            if repaired != Some(true) && self.repair_batch_from(&fallback, index).await? == Some(true) {
                return Ok(Some(true));
            }
        }
        Ok(repaired)
    }

    async fn repair_batch_from(
        &mut self,
        array: &Array,
        index: usize,
    ) -> Result<Option<bool>, RecoveryError> {
        let header = &self.headers[index];
        let (segment, first_row, height) = (header.place.segment, header.first_row, header.height);
        let read = async |slot| {
            (slot, array.read_rows(segment, slot, first_row, height).await.ok().map(AlignedBuf::freeze))
        };
        let raw: Vec<(Slot, Option<Bytes>)> = join_all(header.members.iter().map(read)).await;
        if array.is_offline() {
            return Err(RecoveryError::Offline);
        }
        let blocks = |slot: Slot, row: u32| {
            let column = raw.iter().find(|(other, _)| *other == slot)?.1.as_ref()?;
            let start = (row - first_row) as usize * BLOCK_SIZE;
            Some(column.slice(start..start + BLOCK_SIZE))
        };
        let Some(columns) =
            StoredStripe::new(header, &blocks, array.block_key()).columns(self.authenticator.as_ref())
        else {
            let is_readable =
                |(slot, found): &(Slot, Option<_>)| found.is_some() || !array.live().contains(*slot);
            return Ok(raw.iter().all(is_readable).then_some(false));
        };
        let payload = columns.iter().flatten().skip(header.header_blocks());
        let places = header.entries_with_places().filter_map(|(entry, place)| Some((entry, place?)));
        let records = places.zip(payload).filter(|((entry, _), _)| entry.has_record());
        self.records.extend(records.map(|((_, place), block)| (place, Bytes::copy_from_slice(block))));
        for (slot, found) in &raw {
            let expected = expected_column(header, *slot, &columns);
            let may_differ = found.as_ref() != Some(&expected) || array.is_fallback_for(*slot, segment);
            if may_differ && !mutant::is(Mutant::TailNotRepaired) {
                match header.number <= self.proven || mutant::is(Mutant::TornStripeCountsAsError) {
                    true => array.repair_rows(segment, *slot, first_row, expected).await,
                    false => array.complete_rows(segment, *slot, first_row, expected).await,
                }
            } else {
                array.repair_successor(Location::of_row(segment, *slot, first_row), expected).await;
            }
        }
        Ok(Some(true))
    }
}

fn add_new(named: &mut Vec<SegmentUse>, more: impl Iterator<Item = SegmentUse>) {
    for segment_use in more {
        if !named.contains(&segment_use) {
            named.push(segment_use);
        }
    }
}

/// The segments in which the log probably continues if the headers that named them are destroyed: `per_head` after each
/// head's next segment, or all free ones if a head has none. Free segments are allocated in ascending order.
fn likely_next(segments: &SegmentTable, position: &LogPosition, per_head: usize) -> Vec<SegmentIndex> {
    // A checkpoint with SSTables is captured after the start of replay. It may therefore list segments as in use that
    // the chain has not reached.
    let may_be = |info: &Segment| match info.state {
        SegmentState::Free => true,
        SegmentState::Sealed => info.last_batch == 0 || info.last_batch > position.last_number,
        SegmentState::Open | SegmentState::Checkpoint | SegmentState::Table => false,
    };
    let candidates: Vec<_> =
        segments.iter().filter(|(_, info)| may_be(info)).map(|(segment, _)| segment).collect();
    if position.heads.iter().any(|head| head.next.is_none()) {
        return candidates;
    }
    let after = |next: SegmentUse| {
        let (before, after) = candidates.split_at(candidates.partition_point(|other| *other < next.segment));
        after.iter().chain(before).take(per_head).copied()
    };
    BTreeSet::from_iter(position.heads.iter().filter_map(|head| head.next).flat_map(after))
        .into_iter()
        .collect()
}

async fn image_of<'i>(
    array: &Array,
    images: &'i mut Vec<(u32, SegmentImage)>,
    segment: u32,
) -> Result<&'i SegmentImage, RecoveryError> {
    let known = images.iter().position(|(known, _)| *known == segment);
    let index = match known {
        Some(index) => index,
        None => {
            let index = SegmentIndex(segment);
            images.push((segment, SegmentImage::read(array, index).await.map_err(offline)?));
            images.len() - 1
        }
    };
    Ok(&images[index].1)
}

/// The position after `header`, which follows `position`.
fn advance(position: &LogPosition, header: &BatchHeader, checksum: Crc32) -> LogPosition {
    let mut heads = position.heads;
    for (head, record) in heads.iter_mut().zip(&header.heads) {
        if head.current != record.current {
            head.current = record.current;
            head.row = 0;
        }
        if head.current == Some(header.place) {
            head.row = HeadPosition::row_below(header.first_row + header.height, narrow::taken_after(header));
        }
        head.next = record.next;
    }
    LogPosition { last_number: header.number, last_checksum: checksum, heads, ..*position }
}

/// The number of segments whose first headers are read concurrently.
const CONCURRENT_HEADER_READS: usize = 32;
/// For each head. Every segment costs a seek on each disk, so searching a large pool would take hours.
const SEGMENTS_SEARCHED: usize = 32;
/// Rescue must expect more damage, and has more time.
const SEGMENTS_SEARCHED_BY_RESCUE: usize = 512;
