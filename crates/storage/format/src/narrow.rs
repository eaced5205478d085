//! Narrow stripes: a batch that fills only part of a row is written to only as many disks as it needs, with parity.
//!
//! The other disks keep whatever they had there, so the row is no stripe across the segment's members. The
//! header, which is in the same row, names the disks that the stripe has. With double parity, the header is on the first of
//! these disks, and P and Q are on the last two.
//!
//! From pool format 6 on, such a row is a *shared row*: the head's next narrow stripes take the following members while
//! they fit. The first header of the next row says how many were taken. A lost header is thus told from the end of a row,
//! and a stripe that a recovery discarded from one that it kept.
//!
//! The first batch that an incarnation of the log writes to a segment is always a full stripe. A segment's members can
//! therefore be read from its first header, and a header left over beside a narrow stripe has an older incarnation than
//! the batch before it.

use bytes::Bytes;

use gemel_array::geometry::StripeLayout;
use gemel_array::mutant::{self, Mutant};
use gemel_array::parity::{self, Reconstruction};
use gemel_array::superblock::{LogKey, NARROW_FORMAT};
use gemel_array::{Array, ArrayError, Location, MemberSet, Slot};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::runtime::{Runtime, compute};
use gemel_base::units::BLOCK_SIZE;

use super::batch::BatchHeader;
use super::headers::HeaderSearch;
use super::shape::Shape;

/// Narrower segments have only full stripes. They would save at most one write of a host's block.
const MIN_SEGMENT_WIDTH: usize = 5;

/// Whether the pool's format has narrow stripes.
pub(crate) fn are_allowed(array: &Array) -> bool {
    array.format_version() >= NARROW_FORMAT
}

/// Whether a segment across `members` can have narrow stripes.
pub fn are_possible(array: &Array, members: MemberSet) -> bool {
    members.width() >= MIN_SEGMENT_WIDTH && are_allowed(array)
}

/// The narrow stripe of `blocks` blocks, header included, that begins `row` of a segment whose full stripes are `full`.
pub fn stripe_for(full: StripeLayout, row: u32, blocks: usize) -> Option<StripeLayout> {
    let (all, width) = (full.members().width(), blocks + full.parity_columns());
    (all >= MIN_SEGMENT_WIDTH && width < all).then(|| stripe_from(full, row, width))
}

/// Such a stripe in a shared `row` of which `taken` members are used, if it fits.
pub fn stripe_beside(full: StripeLayout, row: u32, taken: u8, blocks: usize) -> Option<StripeLayout> {
    let width = blocks + full.parity_columns();
    let fits = taken > 0 && usize::from(taken) + width <= full.members().width();
    fits.then(|| stripe_from(full, row + u32::from(taken), width))
}

/// The stripe on `width` consecutive members, cyclically from member `start`. With single parity, its rotation is open.
fn stripe_from(full: StripeLayout, start: u32, width: usize) -> StripeLayout {
    let (members, all) = (full.members().narrowed(start, width), full.members().width());
    if full.q_slot().is_none() {
        return StripeLayout::new(members, 0);
    }
    let wrapped = (start as usize % all + width).saturating_sub(all);
    StripeLayout::double(members, (wrapped + width - 2) as u64)
}

/// The members that are used in a header's row with its own, if that is a shared row, and otherwise 0.
pub fn taken_after(header: &BatchHeader) -> u8 {
    let Shape { is_shared, is_beside, taken, .. } = Shape::of(header);
    let before = if is_beside { taken } else { 0 };
    if is_shared { before.saturating_add(header.members.width() as u8) } else { 0 }
}

/// The narrow stripes that can begin `row` of a segment whose full stripes are `full`.
pub fn stripes(full: StripeLayout, row: u32) -> impl Iterator<Item = StripeLayout> {
    (1..).map_while(move |blocks| stripe_for(full, row, blocks))
}

/// With double parity: the narrow stripes that can have their header on one of `slots`, in any row.
pub(crate) fn stripes_from(full: StripeLayout, slots: MemberSet) -> impl Iterator<Item = StripeLayout> {
    let is_wanted = move |slot| slots.contains(slot) && full.q_slot().is_some();
    let starts = (0..).zip(full.members().iter()).filter(move |(_, slot)| is_wanted(*slot));
    starts.flat_map(move |(start, _)| stripes(full, start))
}

/// Whether a reconstruction of the stripe's first block begins like a header. `beginning` gives those of a row's blocks.
pub(crate) fn may_have_header(stripe: StripeLayout, beginning: impl Fn(Slot) -> Option<Beginning>) -> bool {
    let is_header = |bytes: &[u8]| BatchHeader::peek_blocks(bytes).is_some();
    let found =
        parity::reconstruct((stripe, stripe.data_slot(0)), beginning, &mut Beginning::default(), is_header);
    found == Reconstruction::Good
}

/// The first bytes of a block, which tell whether it can be a header.
pub type Beginning = [u8; 16];

/// Whether the block of `own` may be part of a narrow stripe in any of some rows. `column` gives the other disks' rows.
pub fn may_be_among<'a>(
    (full, own): (StripeLayout, Slot),
    key: LogKey,
    column: impl Fn(Slot) -> Option<&'a [u8]>,
) -> bool {
    let others = full.members().without(own);
    if others.iter().filter_map(&column).any(|rows| has_header(rows, key, full.members())) {
        return true;
    }
    // With double parity, the header may be on a second disk that is missing.
    let missing =
        others.iter().filter(|slot| column(*slot).is_none()).fold(MemberSet::EMPTY, MemberSet::with);
    let length = others.iter().find_map(&column).map_or(0, <[u8]>::len);
    let mut hidden = stripes_from(full, missing).filter(|stripe| stripe.members().contains(own));
    !mutant::is(Mutant::HiddenNarrowStripeReadAsFull)
        && hidden.any(|stripe| {
            let beginning = |start| {
                let column = &column;
                move |slot| column(slot)?[start..].first_chunk().copied()
            };
            (0..length).step_by(BLOCK_SIZE).any(|start: usize| may_have_header(stripe, beginning(start)))
        })
}

/// Whether any of these blocks looks like the header of a narrow stripe in a segment across `members`.
fn has_header(blocks: &[u8], key: LogKey, members: MemberSet) -> bool {
    let is_narrow = |block| {
        BatchHeader::decode(block).is_ok_and(|(header, _)| header.key == key && header.members != members)
    };
    blocks.chunks(BLOCK_SIZE).any(is_narrow) && !mutant::is(Mutant::NarrowStripeReadAsFull)
}

/// Reconstructs the payload blocks from `first` on that have these `checksums`, each from the disks of its own stripe. `None`
/// if the result is corrupt.
pub async fn reconstruct(
    array: &Array,
    runtime: Option<&dyn Runtime>,
    members: MemberSet,
    (first, checksums): (Location, Vec<Crc32>),
) -> Result<Option<AlignedBuf>, ArrayError> {
    let (segment, own, count) = (first.segment(), first.slot(), checksums.len() as u32);
    if !members.contains(own) {
        return Err(ArrayError::Unreadable);
    }
    let (full, is_unverified) =
        (array.parity().stripe(segment, members, 0), mutant::is(Mutant::ReconstructUnverified));
    let key = array.block_key().clone();
    if !are_possible(array, members) {
        let is_good = move |rows: &[u8]| key.matches_all(rows, &checksums) || is_unverified;
        return array.reconstruct_verified((full, MemberSet::EMPTY), (first, count), is_good).await;
    }
    let columns = array.read_columns(members.without(own), (first, count)).await?;
    let needs_search = full.q_slot().is_some()
        || may_be_among((full, own), array.log_key(), |slot| columns.get(&slot).map(|rows| &rows[..]));
    let search = needs_search.then(|| HeaderSearch::new(array, segment));
    let mut rows = array.buffers().get(count as usize * BLOCK_SIZE);
    let (bytes, is_any_unread) = (columns.len() * rows.len(), columns.len() + 1 < members.width());
    let work = move || {
        let blocks = |slot: Slot, row: u32| {
            let start = (row - first.row()) as usize * BLOCK_SIZE;
            Some(columns.get(&slot)?.slice(start..start + BLOCK_SIZE))
        };
        for ((offset, checksum), target) in (0..).zip(checksums).zip(rows.chunks_mut(BLOCK_SIZE)) {
            let (place, is_good) =
                (first.down(offset), |block: &[u8]| key.matches(block, checksum) || is_unverified);
            let block: Bytes = match &search {
                Some(search) => search.payload_at(&blocks, members, place, is_good),
                None => super::stripe::reconstruct(&blocks, full, place, is_good),
            }?;
            target.copy_from_slice(&block);
        }
        Some(rows)
    };
    let rows = match runtime {
        Some(runtime) => compute(runtime, bytes, work).await,
        None => work(),
    };
    if rows.is_none() && is_any_unread {
        return Err(ArrayError::Unreadable);
    }
    array.counters().reconstructed_rows.update(|rows| rows + u64::from(count));
    Ok(rows)
}
