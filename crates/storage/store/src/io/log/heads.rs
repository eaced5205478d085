//! The heads of the log: the segment that each one fills, and the one that it continues in.
//!
//! A head leaves a segment only when a batch or the superblock has named its next one, so that replay can follow it.

use gemel_array::geometry::StripeLayout;
use gemel_array::mutant::{self, Mutant};
use gemel_array::{MemberSet, Parity, Tier};
use gemel_format::batch::{BatchHeader, HEADS, HeadRecord, SegmentUse};
use gemel_format::narrow::taken_after;
use gemel_format::root::HeadPosition;
use gemel_space::FOREGROUND;

use super::chain::BatchResources;
use gemel_segments::{SegmentState, SegmentTable};

/// The positions at which batches are appended.
pub(super) struct Heads {
    heads: [Head; HEADS],
}

/// A log head: a position at which batches are appended.
#[derive(Clone, Copy, Default)]
struct Head {
    current: Option<OpenSegment>,
    next: Option<SegmentUse>,
    /// Whether a batch or the superblock names `next`, so that replay would find it.
    next_is_recorded: bool,
}

#[derive(Clone, Copy)]
pub(super) struct OpenSegment {
    pub(super) segment_use: SegmentUse,
    /// The layout of its full stripes, apart from their rotation.
    pub(super) stripe: StripeLayout,
    pub(super) row: u32,
    /// The members that are used in the row above, if that is a shared row.
    pub(super) taken: u8,
    /// The rotation of the last stripe that this incarnation has written to it.
    pub(super) rotation: u64,
    /// Whether this incarnation of the log has written to it.
    pub(super) has_batch: bool,
}

impl OpenSegment {
    pub(super) fn members(&self) -> MemberSet {
        self.stripe.members()
    }
}

impl Heads {
    /// Heads that continue at `positions`.
    pub(super) fn new(positions: &[HeadPosition; HEADS], segments: &SegmentTable, parity: Parity) -> Self {
        let head = |head: HeadPosition| {
            let current = head.current.map(|segment_use| OpenSegment {
                segment_use,
                stripe: parity.stripe(segment_use.segment, segments.get(segment_use.segment).members, 0),
                row: head.free_row(),
                taken: head.taken(),
                rotation: 0,
                has_batch: false,
            });
            Head { current, next: head.next, next_is_recorded: true }
        };
        Self { heads: positions.map(head) }
    }

    pub(super) fn positions(&self) -> [HeadPosition; HEADS] {
        self.heads.map(|head| HeadPosition {
            current: head.current.map(|open| open.segment_use),
            row: head.current.map_or(0, |open| HeadPosition::row_below(open.row, open.taken)),
            next: head.next,
        })
    }

    /// Makes the next batch of each head a full stripe.
    pub(super) fn end_shared_rows(&mut self) {
        self.heads
            .iter_mut()
            .filter_map(|head| head.current.as_mut())
            .for_each(|open| open.has_batch = false);
    }

    /// Records that `head` has appended a batch in `open`, whose header has [`Self::records`].
    pub(super) fn advance(&mut self, head: usize, open: OpenSegment, header: &BatchHeader) {
        let (row, taken, rotation) =
            (header.first_row + header.height, taken_after(header), gemel_format::batch::rotation(header));
        self.heads[head].current = Some(OpenSegment { row, taken, rotation, has_batch: true, ..open });
        self.heads.iter_mut().for_each(|head| head.next_is_recorded = true);
    }

    /// The segment that `head` writes to next, and the rows available for a batch. If the current segment is full or
    /// includes a failed disk, seals it and opens the next.
    pub(super) fn writable_rows(
        &mut self,
        head: usize,
        resources: &BatchResources<'_>,
    ) -> Option<(OpenSegment, u32)> {
        loop {
            self.name_next(head, resources);
            let next_is_named = self.heads[head].next.is_some();
            if let Some(open) = self.heads[head].current {
                let lost = open.members().difference(resources.live);
                let members =
                    resources.members[resources.segments.table().tier_of(open.segment_use.segment) as usize];
                let wanted = members == open.members() || !self.heads[head].next_is_recorded;
                // It was opened while only one of two disks was working.
                let is_on_one_disk = open.members().width() == 1 && members.width() > 1;
                // A next segment is released only by passing through it.
                let holds_fast_tier = !resources.is_fast_writable
                    && self.heads[head]
                        .next
                        .is_some_and(|next| resources.segments.table().tier_of(next.segment) == Tier::Fast);
                let is_left = self.heads[head].next_is_recorded
                    && (is_on_one_disk
                        || holds_fast_tier
                        || (resources.is_left)(head, open.segment_use.segment, open.members()));
                let usable = !(is_left && next_is_named)
                    && (lost == MemberSet::EMPTY
                        || (wanted && lost.width() <= open.stripe.parity_columns().max(1)));
                let left = resources.rows - open.row;
                // The last row is kept for the batch that names the next segment.
                let rows = if next_is_named { left } else { left.saturating_sub(1) };
                if usable && rows > 0 {
                    return Some((open, rows));
                }
                if !next_is_named || !self.heads[head].next_is_recorded {
                    return None;
                }
                resources.segments.seal(open.segment_use.segment);
            }
            let segment_use = self.heads[head].next.take()?;
            let members = resources.members[resources.segments.table().tier_of(segment_use.segment) as usize];
            resources.segments.open(segment_use.segment, members);
            let stripe = resources.parity.stripe(segment_use.segment, members, 0);
            self.heads[head].current =
                Some(OpenSegment { segment_use, stripe, row: 0, taken: 0, rotation: 0, has_batch: false });
        }
    }

    /// Allocates the next segment of `head` if it has none yet.
    fn name_next(&mut self, head: usize, resources: &BatchResources<'_>) {
        let is_fast = head == FOREGROUND && resources.has_fast_room;
        if self.heads[head].next.is_none() && (is_fast || (resources.may_allocate)(head)) {
            let tier = if is_fast { Tier::Fast } else { Tier::Capacity };
            self.heads[head].next =
                resources.segments.allocate(tier, SegmentState::Open, resources.members[tier as usize]);
            self.heads[head].next_is_recorded = false;
        }
    }

    /// The heads as a batch header names them.
    pub(super) fn records(&self) -> [HeadRecord; HEADS] {
        let record = |head: &Head| HeadRecord {
            current: head.current.map(|open| open.segment_use),
            next: head.next.filter(|_| !mutant::is(Mutant::NextSegmentNotNamed)),
        };
        [record(&self.heads[0]), record(&self.heads[1])]
    }
}
