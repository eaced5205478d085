//! Finds the batch headers of a segment, as read or reconstructed from parity.
//!
//! Any block that is searched may be a host's, or the XOR of a host's and a header. So a header counts only with a valid
//! MAC. The exception is a place that was written before the pool had MACs: see [`legacy`].

mod legacy;
mod reconstruction;
mod sequence;
#[cfg(test)]
mod tests;

use bytes::Bytes;

use gemel_array::geometry::StripeLayout;
use gemel_array::mutant::{self, Mutant};
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Array, ArrayError, Geometry, MemberSet, Parity, SegmentIndex, Slot};
use gemel_base::block_key::BlockKey;
use gemel_base::checksum::Crc32;

use self::legacy::Candidates;
use super::batch::BatchHeader;
use super::mac::{Authenticator, KeyRecord};
use super::narrow;
use super::shape::Shape;
use super::stripe::Blocks;

/// What a header of one segment must satisfy.
pub struct HeaderSearch {
    segment: SegmentIndex,
    /// The pool's identity and log key, which every valid header contains.
    identity: (Uuid, LogKey),
    authenticator: Option<Authenticator>,
    key: BlockKey,
    /// `None` if the pool has no keyed checksums.
    last_unkeyed_batch: Option<u64>,
    geometry: Geometry,
    parity: Parity,
    /// The slots of the segment's tier.
    slots: MemberSet,
    /// The members that the segment can have.
    memberships: Vec<MemberSet>,
    may_have_narrow_stripes: bool,
}

/// A header that was found.
pub struct Found {
    pub header: BatchHeader,
    /// What the next header refers to.
    pub checksum: Crc32,
    /// It has no MAC, and another header explains its row as well.
    pub is_ambiguous: bool,
}

/// A block that decodes as a header of the row that it is in.
enum Decoded {
    Authentic(Found),
    /// It has no valid MAC, and names a place that can have none.
    Legacy(Found),
}

impl HeaderSearch {
    /// A search in this segment.
    pub fn new(array: &Array, segment: SegmentIndex) -> Self {
        Self {
            segment,
            identity: (array.pool(), array.log_key()),
            authenticator: Authenticator::of(array),
            key: array.block_key().clone(),
            last_unkeyed_batch: KeyRecord::of(array).map(|record| record.last_number),
            geometry: array.geometry(),
            parity: array.parity(),
            slots: array.slots(array.tier_of(segment)),
            memberships: memberships(array, segment),
            may_have_narrow_stripes: narrow::are_allowed(array),
        }
    }

    /// The pool's MAC key, if it has one yet.
    pub fn authenticator(&self) -> Option<&Authenticator> {
        self.authenticator.as_ref()
    }

    /// The key of the blocks' checksums.
    pub fn key(&self) -> &BlockKey {
        &self.key
    }

    /// Whether the pool's format has narrow stripes.
    pub fn may_have_narrow_stripes(&self) -> bool {
        self.may_have_narrow_stripes
    }

    /// The first header that begins in `row`, if `accept` accepts one. Tries every disk, and then reconstruction with each of
    /// `memberships`, of which the first is the most likely.
    pub fn header_at(
        &self,
        blocks: Blocks<'_>,
        row: u32,
        memberships: &[MemberSet],
        accept: &dyn Fn(&BatchHeader) -> bool,
    ) -> Option<Found> {
        let mut legacy = Candidates::new(blocks, memberships.first().copied().unwrap_or(MemberSet::EMPTY));
        let authentic = |decoded, legacy: &mut Candidates<'_>| match decoded {
            Decoded::Authentic(found) => (is_first(&found.header) && accept(&found.header)).then_some(found),
            Decoded::Legacy(found) => {
                legacy.add(found);
                None
            }
        };
        if let Some(found) = self.direct(blocks, row).find_map(|decoded| authentic(decoded, &mut legacy)) {
            return Some(found);
        }
        let needs_parity = !legacy.undoubted().any(accept);
        let mut rebuilt = needs_parity.then(|| self.rebuilt(blocks, row, memberships)).into_iter().flatten();
        rebuilt.find_map(|decoded| authentic(decoded, &mut legacy)).or_else(|| legacy.best(accept))
    }

    /// The same, if it has a valid MAC and needs no reconstruction.
    pub fn authentic_at(
        &self,
        blocks: Blocks<'_>,
        row: u32,
        accept: &dyn Fn(&BatchHeader) -> bool,
    ) -> Option<BatchHeader> {
        self.direct(blocks, row).find_map(|decoded| match decoded {
            Decoded::Authentic(Found { header, .. }) => Some(header).filter(is_first).filter(accept),
            Decoded::Legacy(_) => None,
        })
    }

    /// The header that continues a shared `row` of a segment across `members`, after `taken` of them.
    pub fn header_beside(
        &self,
        blocks: Blocks<'_>,
        (row, taken): (u32, u8),
        members: MemberSet,
        accept: &dyn Fn(&BatchHeader) -> bool,
    ) -> Option<Found> {
        let full = self.full_stripe(members)?;
        let stripes = (1..).map_while(move |count| narrow::stripe_beside(full, row, taken, count));
        let free = stripes.clone().last()?.members();
        let blocks = |slot, other| (free.contains(slot) && other == row).then(|| blocks(slot, row))?;
        let is_beside = |header: &BatchHeader| {
            let shape = Shape { is_shared: true, is_beside: true, taken, ..Shape::default() };
            Shape::of(header) == shape.with_layout(header.layout())
        };
        let authentic = |decoded| match decoded {
            Decoded::Authentic(found) if is_beside(&found.header) && accept(&found.header) => Some(found),
            _ => None,
        };
        let direct = self.direct(&blocks, row).find_map(authentic);
        direct.or_else(|| self.rebuilt_from(&blocks, row, stripes).find_map(authentic))
    }

    /// The headers in `row` that count as written by the pool, whether or not they are part of the chain.
    pub fn strays(&self, blocks: Blocks<'_>, row: u32) -> Vec<BatchHeader> {
        // Any disk will do: the parity of a header and padding is a copy of the header.
        let decoded = self.slots.iter().filter_map(|slot| self.decode(row, |row| blocks(slot, row)));
        // With double parity, a segment has all its full stripes' headers on one disk, which may be missing.
        let double = self.memberships.iter().filter(|members| self.parity.is_double(**members));
        let hidden = double
            .filter_map(|members| self.full_stripe(*members))
            .filter(|full| blocks(full.data_slot(0), row).is_none());
        let decoded = decoded.chain(self.rebuilt_from(blocks, row, hidden));
        let mut strays = Vec::from_iter(decoded.filter_map(|decoded| match decoded {
            Decoded::Authentic(found) => Some(found.header),
            Decoded::Legacy(_) => None,
        }));
        // After the first start with MACs, the log has no older header beyond its end.
        if self.authenticator.is_none() {
            strays.extend(self.legacy_strays(blocks, row));
        }
        strays
    }

    /// The layout of the full stripes if the segment lies across `members`.
    pub fn full_stripe(&self, members: MemberSet) -> Option<StripeLayout> {
        (members != MemberSet::EMPTY).then(|| self.parity.stripe(self.segment, members, 0))
    }

    /// The headers on the disks that their layouts name.
    fn direct<'a>(&'a self, blocks: Blocks<'a>, row: u32) -> impl Iterator<Item = Decoded> + 'a {
        let on = move |slot| self.decode(row, |row| blocks(slot, row)).filter(|decoded| decoded.is_on(slot));
        self.slots.iter().filter_map(on)
    }

    /// Decodes the header that begins in `row` of a column. Its first block gives its length.
    fn decode(&self, row: u32, column: impl Fn(u32) -> Option<Bytes>) -> Option<Decoded> {
        let first = column(row)?;
        let bytes: Bytes = match BatchHeader::peek_blocks(&first)? {
            1 => first,
            blocks => (row..row + blocks as u32).map(column).collect::<Option<Vec<_>>>()?.concat().into(),
        };
        let (header, checksum) = BatchHeader::decode(&bytes).ok()?;
        let key = if mutant::is(Mutant::HeaderWithoutKey) { self.identity.1 } else { header.key };
        let is_here = (header.pool, key) == self.identity
            && header.is_within(&self.geometry)
            && (header.place.segment, header.first_row) == (self.segment, row);
        let found = is_here.then_some(Found { header, checksum, is_ambiguous: false })?;
        match &self.authenticator {
            Some(authenticator) if authenticator.is_authentic(&bytes) => Some(Decoded::Authentic(found)),
            Some(authenticator) if !authenticator.is_newer_than(&found.header) => None,
            _ => self.is_plausible(&found.header, &bytes).then_some(Decoded::Legacy(found)),
        }
    }
}

impl Decoded {
    fn is_on(&self, slot: Slot) -> bool {
        let (Self::Authentic(found) | Self::Legacy(found)) = self;
        found.header.layout().data_slot(0) == slot
    }
}

fn is_first(header: &BatchHeader) -> bool {
    !Shape::of(header).is_beside
}

/// The possible member sets of a segment whose members are unknown: all disks that its tier had at some time, or all
/// but one that was missing when a segment with single parity was opened. That disk may have returned since, and another
/// may be missing now.
pub fn memberships(array: &Array, segment: SegmentIndex) -> Vec<MemberSet> {
    let with_one_missing = |all: MemberSet| all.iter().map(move |slot| all.without(slot));
    let widths = || array.widths(array.tier_of(segment));
    widths()
        .chain(widths().filter(|all| !array.parity().is_double(*all)).flat_map(with_one_missing))
        .collect()
}

/// What looks like a header at the top of a segment, on any disk. It is not authenticated, and may only suggest which
/// segments to search.
pub async fn unverified_first_headers(
    array: &Array,
    segment: SegmentIndex,
) -> Result<Vec<BatchHeader>, ArrayError> {
    let geometry = array.geometry();
    let slots = array.slots(array.tier_of(segment));
    let may_reconstruct = array.is_read_only() || array.parity().is_double(slots);
    let across = async |members, slot, is_reconstructed: &mut bool| {
        let mut top = async |count| match array.read_rows(segment, slot, 0, count).await {
            Err(_) if may_reconstruct => {
                *is_reconstructed = true;
                array.reconstruct_rows(segment, members, slot, 0, count).await.ok()
            }
            read => read.ok(),
        };
        let first = top(1).await?;
        let whole = match BatchHeader::peek_blocks(&first)? {
            1 => first,
            blocks => top((blocks as u32).min(geometry.rows)).await?,
        };
        let (header, _) = BatchHeader::decode(&whole).ok()?;
        let is_own = (header.pool, header.key) == (array.pool(), array.log_key());
        (is_own && header.place.segment == segment).then_some(header)
    };
    let on = async |slot| {
        for members in array.widths(array.tier_of(segment)).filter(|members| members.contains(slot)) {
            let mut is_reconstructed = false;
            let header = across(members, slot, &mut is_reconstructed).await;
            if header.is_some() || !is_reconstructed {
                return header;
            }
        }
        None
    };
    let headers = futures::future::join_all(slots.iter().map(on)).await;
    if array.is_offline() { Err(ArrayError::Offline) } else { Ok(headers.into_iter().flatten().collect()) }
}
