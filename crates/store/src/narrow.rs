//! Narrow stripes: a batch that fills only part of a row is written to only as many disks as it needs, with parity.
//!
//! It still takes the whole row. The other disks keep whatever they had there, so the XOR over the segment's members is
//! not zero in that row. The header, which is in the same row, names the disks that the stripe has.
//!
//! The first batch that an incarnation of the log writes to a segment is always a full stripe. A segment's members can
//! therefore be read from its first header, and a header left over beside a narrow stripe has an older incarnation than
//! the batch before it.

use bytes::Bytes;
use futures::future::join_all;

use gemel_array::geometry::MAX_SLOTS;
use gemel_array::superblock::{EXPANSION_FORMAT, LogKey, Uuid};
use gemel_array::{Array, Location, MemberSet, Slot, parity};
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;

use super::batch::BatchHeader;

/// Narrower segments have only full stripes. They would save at most one write of a host's block.
const MIN_SEGMENT_WIDTH: usize = 5;

/// The disks for a stripe of `blocks` blocks, header included, in `row` of a segment across `members`.
pub(super) fn members_for(members: MemberSet, row: u32, blocks: usize) -> MemberSet {
    let is_narrow = members.width() >= MIN_SEGMENT_WIDTH && blocks + 1 < members.width();
    if is_narrow { members.narrowed(row, blocks + 1) } else { members }
}

/// Reconstructs the block at `place` if it belongs to a narrow stripe. `block` gives the row's block on another disk.
pub(super) fn reconstruct(
    identity: (Uuid, LogKey),
    members: MemberSet,
    place: Location,
    checksum: Crc32,
    block: impl Fn(Slot) -> Option<Bytes>,
) -> Option<Bytes> {
    members.without(place.slot()).iter().find_map(|slot| {
        let (header, _) = BatchHeader::decode(&block(slot)?).ok()?;
        let is_it = (header.pool, header.key) == identity
            && (header.place.segment, header.first_row) == (place.segment(), place.row())
            && header.members.contains(place.slot());
        let mut sum = is_it.then(|| AlignedBuf::zeroed(BLOCK_SIZE))?;
        for other in header.members.without(place.slot()).iter() {
            parity::xor_into(&mut sum, &block(other)?);
        }
        (Crc32::of(&sum) == checksum).then(|| sum.freeze())
    })
}

/// Like [`reconstruct`], and reads the row.
pub(super) async fn read(
    array: &Array,
    members: MemberSet,
    place: Location,
    checksum: Crc32,
) -> Option<Bytes> {
    if array.format_version() < EXPANSION_FORMAT || members.width() < MIN_SEGMENT_WIDTH {
        return None;
    }
    let read = async |slot| {
        Some((slot, array.read_rows(place.segment(), slot, place.row(), 1).await.ok()?.freeze()))
    };
    let row = join_all(members.without(place.slot()).iter().map(read)).await;
    let block = |slot| row.iter().flatten().find(|(own, _)| *own == slot).map(|(_, block)| block.clone());
    reconstruct((array.pool(), array.log_key()), members, place, checksum, block)
}

/// The narrow stripes in `row` of a segment across `members` for which all blocks but one XOR to something that begins
/// like a header. `block` gives the row's block on a disk.
pub(super) fn stripes_with_header(
    members: MemberSet,
    row: u32,
    block: impl Fn(Slot) -> Option<Bytes>,
) -> impl Iterator<Item = MemberSet> {
    let mut beginnings = [0u128; MAX_SLOTS];
    for slot in members.iter() {
        let beginning = block(slot).and_then(|block| block.first_chunk().copied());
        beginnings[slot.index()] = beginning.map_or(0, u128::from_ne_bytes);
    }
    let widths = if members.width() >= MIN_SEGMENT_WIDTH { 2..members.width() } else { 0..0 };
    widths.map(move |width| members.narrowed(row, width)).filter(move |stripe| {
        let sum = stripe.iter().fold(0, |sum, slot| sum ^ beginnings[slot.index()]);
        let without = |slot: Slot| (sum ^ beginnings[slot.index()]).to_ne_bytes();
        stripe.iter().any(|slot| BatchHeader::peek_blocks(&without(slot)) == Some(1))
    })
}
