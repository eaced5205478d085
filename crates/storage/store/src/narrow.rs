//! Narrow stripes: a batch that fills only part of a row is written to only as many disks as it needs, with parity.
//!
//! The other disks keep whatever they had there, so the XOR over the segment's members is not zero in that row. The
//! header, which is in the same row, names the disks that the stripe has.
//!
//! From pool format 6 on, such a row is a *shared row*: the head's next narrow stripes take the following members while
//! they fit. The first header of the next row says how many were taken. A lost header is thus told from the end of a row,
//! and a stripe that a recovery discarded from one that it kept.
//!
//! The first batch that an incarnation of the log writes to a segment is always a full stripe. A segment's members can
//! therefore be read from its first header, and a header left over beside a narrow stripe has an older incarnation than
//! the batch before it.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::future::join_all;

use gemel_array::mutant::{self, Mutant};
use gemel_array::superblock::{EXPANSION_FORMAT, LogKey};
use gemel_array::{Array, ArrayError, Location, MemberSet, Slot, parity};
use gemel_base::buffer::AlignedBuf;
use gemel_base::runtime::{Runtime, compute};
use gemel_base::units::BLOCK_SIZE;

use super::batch::BatchHeader;
use super::headers::HeaderSearch;
use super::shape::Shape;
use super::statistics::add;

/// Narrower segments have only full stripes. They would save at most one write of a host's block.
const MIN_SEGMENT_WIDTH: usize = 5;

/// Whether the pool's format has narrow stripes.
pub(super) fn are_allowed(array: &Array) -> bool {
    array.format_version() >= EXPANSION_FORMAT
}

/// Whether a segment across `members` can have narrow stripes.
pub(super) fn are_possible(array: &Array, members: MemberSet) -> bool {
    members.width() >= MIN_SEGMENT_WIDTH && are_allowed(array)
}

/// The disks for a stripe of `blocks` blocks, header included, in `row` of a segment across `members`.
pub(super) fn members_for(members: MemberSet, row: u32, blocks: usize) -> MemberSet {
    let is_narrow = members.width() >= MIN_SEGMENT_WIDTH && blocks + 1 < members.width();
    if is_narrow { members.narrowed(row, blocks + 1) } else { members }
}

/// The disks for such a stripe in a shared `row` of which `taken` members are used, if it fits.
pub(super) fn members_beside(members: MemberSet, row: u32, taken: u8, blocks: usize) -> Option<MemberSet> {
    let fits = taken > 0 && usize::from(taken) + blocks < members.width();
    fits.then(|| members.narrowed(row + u32::from(taken), blocks + 1))
}

/// The members that are used in a header's row with its own, if that is a shared row, and otherwise 0.
pub(super) fn taken_after(header: &BatchHeader) -> u8 {
    let Shape { is_shared, is_beside, taken, .. } = Shape::of(header);
    let before = if is_beside { taken } else { 0 };
    if is_shared { before.saturating_add(header.members.width() as u8) } else { 0 }
}

/// The narrow stripes that `row` of a segment across `members` can hold.
pub(super) fn stripes(members: MemberSet, row: u32) -> impl Iterator<Item = MemberSet> {
    let widths = if members.width() >= MIN_SEGMENT_WIDTH { 2..members.width() } else { 0..0 };
    widths.map(move |width| members.narrowed(row, width))
}

/// Whether any of these blocks looks like the header of a narrow stripe in a segment across `members`. If no other disk
/// has one in a block's row, the block is part of a full stripe.
pub(super) fn has_header(blocks: &[u8], key: LogKey, members: MemberSet) -> bool {
    let is_narrow = |block| {
        BatchHeader::decode(block).is_ok_and(|(header, _)| header.key == key && header.members != members)
    };
    blocks.chunks(BLOCK_SIZE).any(is_narrow) && !mutant::is(Mutant::NarrowStripeReadAsFull)
}

/// Reconstructs `count` payload blocks of one column, each from the disks of its own stripe. The caller verifies them.
pub(super) async fn reconstruct(
    array: &Array,
    runtime: Option<&dyn Runtime>,
    members: MemberSet,
    (first, count): (Location, u32),
) -> Result<AlignedBuf, ArrayError> {
    let (segment, own) = (first.segment(), first.slot());
    if !are_possible(array, members) || !members.contains(own) {
        return array.reconstruct_rows(segment, members, own, first.row(), count).await;
    }
    let read =
        async |slot| Some((slot, array.read_rows(segment, slot, first.row(), count).await.ok()?.freeze()));
    let columns: BTreeMap<Slot, Bytes> =
        join_all(members.without(own).iter().map(read)).await.into_iter().flatten().collect();
    let is_any_narrow = columns.values().any(|column| has_header(column, array.log_key(), members));
    let search = is_any_narrow.then(|| HeaderSearch::new(array, segment));
    let mut rows = array.buffers().get(count as usize * BLOCK_SIZE);
    let bytes = columns.len() * rows.len();
    let work = move || {
        let blocks = |slot: Slot, row: u32| {
            let start = (row - first.row()) as usize * BLOCK_SIZE;
            Some(columns.get(&slot)?.slice(start..start + BLOCK_SIZE))
        };
        for (place, target) in (0..).map(|offset| first.down(offset)).zip(rows.chunks_mut(BLOCK_SIZE)) {
            let stripe = search.as_ref().map_or(members, |search| search.stripe_at(&blocks, members, place));
            target.fill(0);
            for other in stripe.without(own).iter() {
                parity::xor_into(target, &blocks(other, place.row())?);
            }
        }
        Some(rows)
    };
    let rows = match runtime {
        Some(runtime) => compute(runtime, bytes, work).await,
        None => work(),
    };
    let rows = rows.ok_or(ArrayError::Unreadable)?;
    add(&array.counters().reconstructed_rows, u64::from(count));
    Ok(rows)
}
