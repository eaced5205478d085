//! Reconstructs headers from the other disks of their stripes, and payload blocks from the stripes that headers name.

use std::iter::once;

use bytes::Bytes;

use gemel_array::geometry::{MAX_SLOTS, StripeLayout};
use gemel_array::{Location, MemberSet, Slot};
use gemel_base::checksum::Crc32;

use super::legacy::Candidates;
use super::{Decoded, HeaderSearch};
use crate::batch::{BatchHeader, BatchKind, Content, Entry};
use crate::narrow::{self, Beginning};
use crate::stripe::{Blocks, reconstruct};

impl HeaderSearch {
    /// Reconstructs the payload block at `place` in a segment across `members`, if `is_good` accepts it. It uses only the
    /// disks of the block's own stripe. More would add blocks from the segment's earlier use, which a host may have chosen to
    /// leave the checksum intact. The exception is double parity, where the full stripe is tried if a narrow one fails,
    /// unless the narrow one may be the block's own and only a CRC would judge the result.
    pub fn payload_at(
        &self,
        blocks: Blocks<'_>,
        members: MemberSet,
        place: Location,
        is_good: impl Fn(&[u8]) -> bool,
    ) -> Option<Bytes> {
        let (full, others) = (self.full_stripe(members)?, members.without(place.slot()));
        if !self.may_have_narrow_stripes {
            return reconstruct(blocks, full, place, is_good);
        }
        let mut row = [const { None }; MAX_SLOTS];
        others.iter().for_each(|slot| row[slot.index()] = blocks(slot, place.row()));
        let blocks = |slot: Slot, number| row[slot.index()].clone().filter(|_| number == place.row());
        let mut stripe = full;
        if narrow::may_be_among((full, place.slot()), self.identity.1, |slot| row[slot.index()].as_deref()) {
            let missing = others.iter().filter(|slot| row[slot.index()].is_none());
            stripe = self
                .narrow_header_at(&blocks, (full, place), missing.fold(MemberSet::EMPTY, MemberSet::with))
                .map_or(full, |header| header.layout());
        }
        reconstruct(&blocks, stripe, place, &is_good).or_else(|| {
            // Double parity also covers a corrupt header, and an old one that a dropped write has left in a full stripe.
            full.q_slot()?;
            let header = self.narrow_header_at(&blocks, (full, place), others)?;
            [header.layout(), full].into_iter().filter(|other| *other != stripe).find_map(|other| {
                let is_safe =
                    |block: &[u8]| other == header.layout() || !self.may_pass_for(&header, place, block);
                reconstruct(&blocks, other, place, |block| is_safe(block) && is_good(block))
            })
        })
    }

    /// Whether a reader who wants the block that `header` has at `place` could accept `block` by a CRC alone.
    fn may_pass_for(&self, header: &BatchHeader, place: Location, block: &[u8]) -> bool {
        let is_keyed = self.last_unkeyed_batch.is_some_and(|last| header.number > last);
        // The header does not have the CRCs of compressed data.
        let passes = |entry: &Entry| {
            matches!(entry.content, Content::Page { .. })
                || entry.payload_checksum() == Some(Crc32::of(block))
        };
        !is_keyed
            && header
                .entries_with_places()
                .any(|(entry, entry_place)| entry_place == Some(place) && passes(entry))
    }

    /// The header of the one-row stripe that has a payload block at `place`. It is on another disk, and is reconstructed on the
    /// disks in `suspects`.
    fn narrow_header_at(
        &self,
        blocks: Blocks<'_>,
        (full, place): (StripeLayout, Location),
        suspects: MemberSet,
    ) -> Option<BatchHeader> {
        let hidden =
            narrow::stripes_from(full, suspects).filter(|stripe| stripe.members().contains(place.slot()));
        let (mut authentic, mut legacy) = (Vec::new(), Candidates::new(blocks, full.members()));
        for decoded in self.direct(blocks, place.row()).chain(self.rebuilt_from(blocks, place.row(), hidden))
        {
            match decoded {
                Decoded::Authentic(found) => authentic.push(found.header),
                Decoded::Legacy(found) => legacy.add(found),
            }
        }
        // Older headers may remain beside a narrow stripe.
        let newest = |headers: Vec<BatchHeader>| {
            let own = headers.into_iter().filter(|header| header.kind == BatchKind::Log);
            let own = own.filter(|header| header.members.contains(place.slot()));
            own.max_by_key(|header| (header.incarnation, header.number))
        };
        newest(authentic).or_else(|| newest(legacy.undoubted().cloned().collect()))
    }

    /// The headers that the other disks of a stripe give. Tries the full stripes of each of `memberships`, and then the
    /// narrow stripes of the first.
    pub(super) fn rebuilt<'a>(
        &'a self,
        blocks: Blocks<'a>,
        row: u32,
        memberships: &'a [MemberSet],
    ) -> impl Iterator<Item = Decoded> + 'a {
        let all = memberships.iter().map(|members| members.intersection(self.slots));
        let narrow = all.clone().take(1).flat_map(move |members| self.narrow_stripes(members, row));
        self.rebuilt_from(blocks, row, all.filter_map(|members| self.full_stripe(members)).chain(narrow))
    }

    /// The same from the given stripes. With single parity, the header may be on any of their disks.
    pub(super) fn rebuilt_from<'a>(
        &'a self,
        blocks: Blocks<'a>,
        row: u32,
        stripes: impl Iterator<Item = StripeLayout> + 'a,
    ) -> impl Iterator<Item = Decoded> + 'a {
        // The first bytes tell whether a reconstruction is worth doing.
        let mut beginnings: [Option<Beginning>; MAX_SLOTS] = [None; MAX_SLOTS];
        for slot in self.slots.iter() {
            beginnings[slot.index()] = blocks(slot, row).and_then(|block| block.first_chunk().copied());
        }
        stripes.flat_map(move |stripe| {
            let is_double = stripe.q_slot().is_some();
            // A later block of the header may be the only damaged one.
            let is_begun = || {
                beginnings[stripe.data_slot(0).index()]
                    .is_some_and(|block| BatchHeader::peek_blocks(&block) > Some(1))
            };
            let is_likely =
                is_double && (is_begun() || narrow::may_have_header(stripe, |slot| beginnings[slot.index()]));
            let double = is_likely.then(|| self.rebuilt_double(blocks, row, stripe)).into_iter().flatten();
            let members = if is_double { MemberSet::EMPTY } else { stripe.members() };
            let word = move |slot: Slot| beginnings[slot.index()].map_or(0, u128::from_ne_bytes);
            let sum = members.iter().fold(0, |sum, slot| sum ^ word(slot));
            double.chain(members.iter().filter_map(move |slot| {
                BatchHeader::peek_blocks(&(sum ^ word(slot)).to_ne_bytes())?;
                let column =
                    |row| reconstruct(blocks, stripe, Location::of_row(self.segment, slot, row), |_| true);
                self.decode(row, column).filter(|decoded| decoded.is_on(slot))
            }))
        })
    }

    /// The headers of a stripe with double parity: a disk that missed it may have an older one. A header's blocks have no checksums of their own, and each may have its own
    /// corrupt input, so the possible blocks of its rows are combined.
    fn rebuilt_double(&self, blocks: Blocks<'_>, row: u32, stripe: StripeLayout) -> Vec<Decoded> {
        let first_row = row;
        let possible = |row: u32| {
            let place = Location::of_row(self.segment, stripe.data_slot(0), row);
            let mut all = Vec::from_iter(blocks(place.slot(), row));
            let confirmed = reconstruct(blocks, stripe, place, |block| {
                let is_known = all.iter().any(|known| known == block);
                all.extend((!is_known).then(|| Bytes::copy_from_slice(block)));
                // Two disks that have both missed the stripe agree too: on zeros, or on an older header.
                is_known && row > first_row && block.iter().any(|byte| *byte != 0)
            });
            confirmed.map_or(all, |block| vec![block])
        };
        let headers = possible(row).into_iter().filter_map(|first| {
            let end = self.geometry.rows.min(row + BatchHeader::peek_blocks(&first)? as u32);
            let rows = Vec::from_iter(once(vec![first]).chain((row + 1..end).map(possible)));
            let combinations = rows.iter().fold(1, |count, row| row.len().saturating_mul(count));
            (0..combinations.min(MAX_COMBINATIONS)).find_map(|mut number| {
                let chosen = Vec::from_iter(rows.iter().map(|row| {
                    let block = row[number % row.len()].clone();
                    number /= row.len();
                    block
                }));
                let decoded = self.decode(row, |other| chosen.get((other - row) as usize).cloned());
                decoded.filter(
                    |decoded| matches!(decoded, Decoded::Authentic(found) if found.header.layout() == stripe),
                )
            })
        });
        headers.collect()
    }

    pub(super) fn narrow_stripes(
        &self,
        members: MemberSet,
        row: u32,
    ) -> impl Iterator<Item = StripeLayout> + use<> {
        let full = self.full_stripe(members).filter(|_| self.may_have_narrow_stripes);
        full.into_iter().flat_map(move |full| narrow::stripes(full, row))
    }
}

/// Enough for three corrupt rows of a header on 24 disks, after its first.
const MAX_COMBINATIONS: usize = 1 << 14;
