//! Gives unconverted blocks their keyed checksums, as the cleaner moves them.
//!
//! Their CRC does not tell them from a host's older page that a dropped write has left in their place, and a keyed checksum
//! would make such a page permanent. So the payload MAC of its batch must confirm a block. If the batch has no MAC, or lacks
//! blocks, then parity must not contradict it. Otherwise the block is lost, and the other node repairs it.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;

use gemel_array::{Location, MemberSet};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::units::BLOCK_SIZE;

use crate::background::Block;
use crate::batch::{BatchHeader, Content};
use crate::compression::frame;
use crate::compression::read::bytes_of;
use crate::image::SegmentImage;
use crate::log::Item;
use crate::mutant::{self, Mutant};
use crate::stripe::StoredStripe;

/// What the payload MACs say about a segment's blocks: their right contents, or `None` if some block of the batch is wrong
/// although it passes its checksum.
#[derive(Default)]
pub(super) struct Verdicts(BTreeMap<Location, Option<Bytes>>);

impl Verdicts {
    /// Checks the payload of a batch, if its MAC can tell anything.
    pub(super) fn add(&mut self, image: &SegmentImage, header: &BatchHeader) {
        let blocks = image.blocks();
        let stripe = StoredStripe::new(header, &blocks, image.key());
        if !stripe.has_mac(image.authenticator()) || mutant::is(Mutant::ConvertedWithoutMac) {
            return;
        }
        let places = header.entries_with_places().filter_map(|(_, place)| place);
        match stripe.payload(image.authenticator()) {
            Some(payload) => self.0.extend(places.zip(payload.into_iter().map(Some))),
            // Otherwise parity tells which rows are wrong.
            None if stripe.payload(None).is_some() && !image.has_wrong_parity(header) => {
                self.0.extend(places.map(|place| (place, None)))
            }
            None => {}
        }
    }

    /// The move of a block with its keyed checksum; `None` if it is lost. `members` are the segment's.
    pub(super) fn convert(
        &self,
        (image, members): (&SegmentImage, MemberSet),
        block: &Block,
        buffers: &BufferPool,
    ) -> Option<Item> {
        let (place, checksum, key) = (block.place, block.plain_checksum(), image.key());
        let rows = (0..place.rows()).map(|offset| self.0.get(&place.first_row().down(offset)).cloned());
        let stored = match rows.collect::<Option<Option<Vec<Bytes>>>>() {
            Some(rows) => Bytes::from(rows?.concat()).slice(bytes_of(place, place.row())),
            None => undisputed(image, members, block)?,
        };
        let (plain, payload) = if place.is_packed() {
            let mut plain = AlignedBuf::zeroed(BLOCK_SIZE);
            frame::decompress(&stored, &mut plain, (key, checksum)).then_some(())?;
            (plain.freeze(), Bytes::copy_from_slice(&stored))
        } else {
            key.matches(&stored, checksum).then_some(())?;
            (stored.clone(), buffers.copy_of(&stored).freeze())
        };
        let checksum = key.checksum(&plain).bind(&block.identity);
        Some(block.item(Content::Moved { checksum }, Some(payload)))
    }
}

/// A block or frame that passes its CRC, unless parity gives only other data that passes it too.
fn undisputed(image: &SegmentImage, members: MemberSet, block: &Block) -> Option<Bytes> {
    let (place, checksum) = (block.place, block.plain_checksum());
    let found = match place.is_packed() {
        true => image.frame(members, place, checksum),
        false => image.verified(members, place.slot(), place.row(), checksum),
    }?;
    let (own, is_disputed) = (bytes_of(place, place.row()), Cell::new(false));
    let is_same = |rows: &[u8]| {
        let other = &rows[own.clone()];
        let passes = match place.is_packed() {
            true => frame::is_intact(other, (image.key(), checksum)),
            false => image.key().matches(other, checksum),
        };
        is_disputed.set(is_disputed.get() || passes);
        *other == found
    };
    // A frame lies in at most two rows.
    let row = |offset| place.first_row().down(offset);
    let confirmed = image.reconstructed(members, row(0), |first| match place.rows() {
        1 => is_same(first),
        _ => image.reconstructed(members, row(1), |second| is_same(&[first, second].concat())).is_some(),
    });
    (confirmed.is_some() || !is_disputed.get() || mutant::is(Mutant::ConvertedWithoutParity)).then_some(found)
}
