//! Decides which data a block without a keyed checksum has.
//!
//! The payload MAC of its batch has the last word. If the batch has no MAC, or lacks blocks, then parity must not contradict the
//! block. Otherwise it is lost, and the other node repairs it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use gemel_array::{Location, MemberSet};
use gemel_base::block_key::BlockKey;
use gemel_base::buffer::AlignedBuf;
use gemel_base::units::BLOCK_SIZE;

use super::Wanted;
use crate::batch::{BatchHeader, BatchKind};
use crate::compression::frame;
use crate::compression::read::bytes_of;
use crate::image::SegmentImage;
use crate::mutant::{self, Mutant};
use crate::segments::Segment;
use crate::stripe::StoredStripe;

/// The right data of a block, in buffers of its own.
#[derive(Clone)]
pub(crate) struct Confirmed {
    pub(crate) plain: Bytes,
    /// The same, or its frame if it is compressed.
    pub(crate) stored: Bytes,
}

impl Confirmed {
    /// `None` unless `stored` passes the checksum.
    fn of(stored: &[u8], (place, checksum): Wanted, key: &BlockKey) -> Option<Self> {
        if !place.is_packed() {
            let plain = key.matches(stored, checksum).then(|| AlignedBuf::copy_of(stored).freeze())?;
            return Some(Self { stored: plain.clone(), plain });
        }
        let mut plain = AlignedBuf::zeroed(BLOCK_SIZE);
        frame::decompress(stored, &mut plain, (key, checksum))
            .then(|| Self { plain: plain.freeze(), stored: Bytes::copy_from_slice(stored) })
    }
}

/// What the payload MACs say about a segment's blocks: their right contents, or `None` if some block of the batch is wrong
/// although it passes its checksum.
#[derive(Default)]
pub(crate) struct Verdicts(BTreeMap<Location, Option<Bytes>>);

impl Verdicts {
    /// Checks the payload of a batch. Returns whether its MAC is valid, if it has one.
    pub(crate) fn add(&mut self, image: &SegmentImage, header: &BatchHeader) -> Option<bool> {
        let blocks = image.blocks();
        let stripe = StoredStripe::new(header, &blocks, image.key());
        (stripe.has_mac(image.authenticator()) && !mutant::is(Mutant::ConvertedWithoutMac)).then_some(())?;
        let places = header.entries_with_places().filter_map(|(_, place)| place);
        if let Some(payload) = stripe.payload(image.authenticator()) {
            self.0.extend(places.zip(payload.into_iter().map(Some)));
            return Some(true);
        }
        // Otherwise parity tells which rows are wrong.
        if stripe.payload(None).is_some() && !image.has_wrong_parity(header) {
            for place in places {
                self.0.entry(place).or_default();
            }
        }
        Some(false)
    }

    /// The data of a block; `None` if it is lost. `members` are the segment's.
    pub(crate) fn confirm(
        &self,
        image: &SegmentImage,
        members: MemberSet,
        block: Wanted,
    ) -> Option<Confirmed> {
        let stored = match self.0.contains_key(&block.0.first_row()) {
            true => stored_at(block.0, |row| self.0.get(&row)?.clone()),
            false => undisputed(image, members, block),
        };
        Confirmed::of(&stored?, block, image.key())
    }
}

/// What some rows of a segment tell about blocks in them.
pub(super) struct Findings {
    pub(super) blocks: Vec<Option<Confirmed>>,
    /// Parity or a MAC has confirmed every block.
    pub(super) are_proven: bool,
    /// The batch of an unconfirmed block may extend beyond the rows.
    pub(super) needs_more_rows: bool,
    /// A disk that is present lacks the right data of a block.
    pub(super) needs_repair: bool,
}

/// Examines blocks in `rows`, which `image` has.
pub(super) fn examine(
    image: &SegmentImage,
    (info, rows): (&Segment, Range<u32>),
    wanted: &[Wanted],
) -> Findings {
    let as_read = |place| stored_at(place, |row| image.raw(row.slot(), row.row()));
    let by_parity = |block: &Wanted| {
        let read = Confirmed::of(&as_read(block.0)?, *block, image.key())?;
        any_reconstruction(image, info.members, block.0, |other| *other == read.stored).then_some(read)
    };
    let mut blocks = Vec::from_iter(wanted.iter().map(by_parity));
    let mut open = Vec::from_iter(
        wanted.iter().zip(&blocks).filter(|(_, found)| found.is_none()).map(|((place, _), _)| *place),
    );
    let (mut verdicts, mut have_macs) = (Verdicts::default(), true);
    let has = |header: &BatchHeader, place: &Location| {
        header.members.contains(place.slot())
            && (header.first_row..header.first_row + header.height).contains(&place.row())
    };
    for row in rows.clone().rev() {
        if open.iter().all(|place| place.row() < row) {
            continue;
        }
        let accept = |header: &BatchHeader| {
            (header.kind == BatchKind::Log && info.has_header(header) && header.number <= info.last_batch)
                && header.first_row + header.height <= rows.end
                && open.iter().any(|place| has(header, place))
        };
        for header in image.headers_in(row, info.members, &accept) {
            let is_valid = verdicts.add(image, &header);
            // An invalid MAC may be that of a batch that a recovery has discarded.
            open.retain(|place| is_valid == Some(false) || !has(&header, place));
            have_macs &= is_valid.is_some();
        }
    }
    let mut needs_repair = false;
    for (block, found) in wanted.iter().zip(&mut blocks).filter(|(_, found)| found.is_none()) {
        *found = verdicts.confirm(image, info.members, *block);
        needs_repair |= image.has_column(block.0.slot())
            && found.as_ref().is_some_and(|found| as_read(block.0).as_ref() != Some(&found.stored));
    }
    let are_proven = have_macs && open.is_empty() && blocks.iter().all(Option::is_some);
    Findings { blocks, are_proven, needs_more_rows: !open.is_empty(), needs_repair }
}

/// The block or frame at `place`, from the contents of its rows.
fn stored_at(place: Location, contents: impl Fn(Location) -> Option<Bytes>) -> Option<Bytes> {
    let rows = match place.rows() {
        1 => contents(place.first_row())?,
        // A frame lies in at most two rows.
        _ => [contents(place.first_row())?, contents(place.first_row().down(1))?].concat().into(),
    };
    Some(rows.slice(bytes_of(place, place.row())))
}

/// A block or frame that passes its CRC, unless parity gives only other data that passes it too.
fn undisputed(image: &SegmentImage, members: MemberSet, block @ (place, checksum): Wanted) -> Option<Bytes> {
    let found = match place.is_packed() {
        true => image.frame(members, place, checksum),
        false => image.verified(members, place.slot(), place.row(), checksum),
    }?;
    let is_disputed = Cell::new(false);
    let is_confirmed = any_reconstruction(image, members, place, |other| {
        is_disputed.set(is_disputed.get() || Confirmed::of(other, block, image.key()).is_some());
        *other == found
    });
    (is_confirmed || !is_disputed.get() || mutant::is(Mutant::ConvertedWithoutParity)).then_some(found)
}

/// Whether the other disks give a block or frame for `place` that `accept` accepts.
fn any_reconstruction(
    image: &SegmentImage,
    members: MemberSet,
    place: Location,
    accept: impl Fn(&[u8]) -> bool,
) -> bool {
    let accept = |rows: &[u8]| accept(&rows[bytes_of(place, place.row())]);
    let row = |offset| place.first_row().down(offset);
    let found = image.reconstructed(members, row(0), |first| match place.rows() {
        1 => accept(first),
        _ => image.reconstructed(members, row(1), |second| accept(&[first, second].concat())).is_some(),
    });
    found.is_some()
}
