//! Decides which data a block without a keyed checksum has.
//!
//! The payload MAC of its batch has the last word. If silent damage keeps the MAC from being checked, that may be a dropped write,
//! and parity must confirm the blocks that it can have hit. Any other block counts unless parity contradicts it. The other node
//! repairs the rest.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Location, MemberSet};
use gemel_base::block_key::BlockKey;
use gemel_base::buffer::AlignedBuf;
use gemel_base::units::BLOCK_SIZE;
use gemel_format::batch::{BatchHeader, BatchKind, SegmentUse};
use gemel_format::frame;
use gemel_format::frames::bytes_of;
use gemel_format::stripe::StoredStripe;

use super::Wanted;
use crate::io::image::SegmentImage;
use gemel_segments::Segment;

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

/// What the payload MACs say about the rows of a segment's columns.
#[derive(Default)]
pub(crate) struct Verdicts(BTreeMap<Location, Verdict>);

enum Verdict {
    Proven(Bytes),
    /// Some block of the batch is wrong, although all pass their checksums and parity.
    Refuted,
    /// A dropped write may have hit it.
    Doubted,
    Unknown,
}

impl Verdicts {
    /// Checks the payload of a batch. Returns whether a MAC has proven it.
    pub(crate) fn add(&mut self, image: &SegmentImage, header: &BatchHeader) -> bool {
        let blocks = image.blocks();
        let stripe = StoredStripe::new(header, &blocks, image.key());
        let has_mac = stripe.has_mac(image.authenticator()) && !mutant::is(Mutant::ConvertedWithoutMac);
        let places = Vec::from_iter(header.entries_with_places().filter_map(|(_, place)| place));
        if let Some(payload) = has_mac.then(|| stripe.payload(image.authenticator())).flatten() {
            self.0.extend(places.into_iter().zip(payload.into_iter().map(Verdict::Proven)));
            return true;
        }
        // With wrong parity, that tells which rows are wrong.
        let is_refuted = has_mac && stripe.payload(None).is_some() && !image.has_wrong_parity(header);
        let read = |place: &Location| image.raw(place.slot(), place.row());
        let corrupt = (header.header_blocks()..)
            .zip(&places)
            .filter(|(index, place)| {
                has_mac && read(place).is_some_and(|block| !stripe.matches(*index, &block))
            })
            .fold(MemberSet::EMPTY, |slots, (_, place)| slots.with(place.slot()));
        let is_silent = corrupt != MemberSet::EMPTY
            || has_mac
                && !image.lacks_more_than_parity(
                    header.members,
                    header.first_row..header.first_row + header.height,
                );
        for place in places {
            let is_doubted = corrupt.contains(place.slot()) || is_silent && read(&place).is_none();
            let verdict = match (is_refuted, is_doubted) {
                (true, _) => Verdict::Refuted,
                (false, true) => Verdict::Doubted,
                (false, false) => Verdict::Unknown,
            };
            self.0.entry(place).or_insert(verdict);
        }
        false
    }

    /// The data of each block of a whole segment, unless it is lost. It searches for the batches that were not added.
    pub(crate) fn confirm_all(
        &self,
        image: &SegmentImage,
        info: &Segment,
        wanted: &[Wanted],
    ) -> Vec<Option<Confirmed>> {
        let is_known = |block: &Wanted| self.0.contains_key(&block.0.first_row());
        let others = Vec::from_iter(wanted.iter().copied().filter(|block| !is_known(block)));
        let mut others = examine(image, info, &others).blocks.into_iter();
        wanted
            .iter()
            .map(|block| if is_known(block) { self.confirm(image, info, *block) } else { others.next()? })
            .collect()
    }

    fn confirm(&self, image: &SegmentImage, info: &Segment, block @ (place, _): Wanted) -> Option<Confirmed> {
        let has_corrupt_header = || {
            let segment = SegmentUse { segment: place.segment(), generation: info.generation };
            image.authenticator().is_some_and(|key| key.covers(segment, place.row()))
                && !image.lacks_more_than_parity(info.members, image.rows().start..place.row() + 1)
        };
        let proven = |row| match self.0.get(&row)? {
            Verdict::Proven(data) => Some(data.clone()),
            _ => None,
        };
        let stored = match self
            .0
            .get(&place.first_row())
            .unwrap_or_else(|| if has_corrupt_header() { &Verdict::Doubted } else { &Verdict::Unknown })
        {
            Verdict::Proven(_) => stored_at(place, proven),
            Verdict::Refuted => None,
            Verdict::Doubted if !mutant::is(Mutant::CrcTrustedBesideDamage) => {
                return by_parity(image, info.members, block);
            }
            Verdict::Doubted | Verdict::Unknown => undisputed(image, info.members, block),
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

/// Examines blocks in the rows that `image` has.
pub(super) fn examine(image: &SegmentImage, info: &Segment, wanted: &[Wanted]) -> Findings {
    let rows = image.rows();
    let mut blocks = Vec::from_iter(wanted.iter().map(|block| by_parity(image, info.members, *block)));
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
            (header.kind == BatchKind::Log
                && gemel_segments::has_header(info, header)
                && header.number <= info.last_batch)
                && header.first_row + header.height <= rows.end
                && open.iter().any(|place| has(header, place))
        };
        for header in image.headers_in(row, info.members, &accept) {
            let is_proven = verdicts.add(image, &header);
            // With wrong parity, it may be a batch that a recovery has discarded.
            if is_proven || !image.has_wrong_parity(&header) {
                open.retain(|place| !has(&header, place));
                have_macs &= is_proven;
            }
        }
    }
    let mut needs_repair = false;
    for (block, found) in wanted.iter().zip(&mut blocks).filter(|(_, found)| found.is_none()) {
        *found = verdicts.confirm(image, info, *block);
        needs_repair |= image.has_column(block.0.slot())
            && found.as_ref().is_some_and(|found| as_read(image, block.0).as_ref() != Some(&found.stored));
    }
    let are_proven = have_macs && open.is_empty() && blocks.iter().all(Option::is_some);
    Findings { blocks, are_proven, needs_more_rows: !open.is_empty(), needs_repair }
}

/// A block as read, if it passes its checksum and the other disks give the same.
fn by_parity(image: &SegmentImage, members: MemberSet, block: Wanted) -> Option<Confirmed> {
    let read = Confirmed::of(&as_read(image, block.0)?, block, image.key())?;
    any_reconstruction(image, members, block.0, |other| *other == read.stored).then_some(read)
}

fn as_read(image: &SegmentImage, place: Location) -> Option<Bytes> {
    stored_at(place, |row| image.raw(row.slot(), row.row()))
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
