//! A batch as a stripe: verified against its header after reading.
//!
//! The header and the padding are known, and are compared byte by byte. Checksums choose between a payload block as read
//! and as reconstructed, and the payload's MAC has the last word.

use bytes::Bytes;

use gemel_array::geometry::StripeLayout;
use gemel_array::mutant::{self, Mutant};
use gemel_array::parity::{self, Reconstruction};
use gemel_array::{Location, MemberSet, Slot};
use gemel_base::block_key::BlockKey;
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;

use super::batch::{BatchHeader, Entry};
use super::mac::Authenticator;

pub use gemel_array::parity::zero_block;

/// The block that a disk has in a row of one segment, or `None` if it cannot be read.
pub type Blocks<'a> = &'a dyn Fn(Slot, u32) -> Option<Bytes>;

/// A batch as the disks have it.
pub struct StoredStripe<'a> {
    header: &'a BatchHeader,
    layout: StripeLayout,
    blocks: Blocks<'a>,
    key: &'a BlockKey,
    header_bytes: Vec<u8>,
    /// Of the payload blocks.
    checksums: Vec<Crc32>,
}

impl<'a> StoredStripe<'a> {
    /// The batch of `header` among `blocks`.
    pub fn new(header: &'a BatchHeader, blocks: Blocks<'a>, key: &'a BlockKey) -> Self {
        let checksums = header.entries.iter().filter_map(Entry::payload_checksum).collect();
        Self { header, layout: header.layout(), blocks, key, header_bytes: header.encode().0, checksums }
    }

    /// Whether its payload has a MAC.
    pub fn has_mac(&self, authenticator: Option<&Authenticator>) -> bool {
        authenticator.is_some_and(|authenticator| authenticator.is_authentic(&self.header_bytes))
    }

    /// Whether `block` can be block `index` of the stripe, counting the header blocks first.
    pub fn matches(&self, index: usize, block: &[u8]) -> bool {
        match index.checked_sub(self.header.header_blocks()).map(|payload| self.checksums.get(payload)) {
            None => *block == self.header_bytes[index * BLOCK_SIZE..][..BLOCK_SIZE],
            Some(Some(checksum)) => self.key.matches(block, *checksum),
            Some(None) => *block == zero_block(),
        }
    }

    /// The data columns, if every block can be verified or reconstructed.
    pub fn columns(&self, authenticator: Option<&Authenticator>) -> Option<Vec<Vec<Bytes>>> {
        let (columns, height) = (self.layout.data_columns(), self.header.height as usize);
        let header_blocks = self.header.header_blocks();
        let mut known = (0..header_blocks).chain(header_blocks + self.checksums.len()..columns * height);
        known.all(|index| self.block(index, MemberSet::EMPTY).is_some()).then_some(())?;
        Some(lay_out(&self.header_bytes, self.payload(authenticator)?, columns, height))
    }

    /// The payload, if it can be verified or reconstructed.
    pub fn payload(&self, authenticator: Option<&Authenticator>) -> Option<Vec<Bytes>> {
        let without = |suspects: MemberSet| -> Option<Vec<Bytes>> {
            let indexes = (self.header.header_blocks()..).take(self.checksums.len());
            indexes.map(|index| self.block(index, suspects)).collect()
        };
        let payload = without(MemberSet::EMPTY)?;
        let Some(authenticator) = authenticator.filter(|_| self.has_mac(authenticator)) else {
            return Some(payload);
        };
        // A disk that dropped a write may still have a host's block with the same checksum.
        let members = self.header.members;
        let single = members.iter().map(|slot| MemberSet::EMPTY.with(slot));
        let pairs = members.iter().filter(|_| self.layout.q_slot().is_some()).flat_map(|one| {
            members
                .iter()
                .filter(move |other| *other > one)
                .map(move |other| MemberSet::EMPTY.with(one).with(other))
        });
        let suspects = single.chain(pairs).filter(|_| !mutant::is(Mutant::StaleBlockDiscardsBatch));
        let mut attempts = [payload].into_iter().chain(suspects.filter_map(without));
        attempts.find(|payload| authenticator.is_payload_of(&self.header_bytes, payload))
    }

    /// Block `index`: as read, or else reconstructed. On the disks in `suspects` the order is reversed.
    fn block(&self, index: usize, suspects: MemberSet) -> Option<Bytes> {
        let place = self.header.block_place(index);
        let (slot, row) = (place.slot(), place.row());
        let read = || (self.blocks)(slot, row).filter(|block| self.matches(index, block));
        let rebuilt = || {
            // With double parity, a second disk can be left out.
            let is_trusted = |other| self.layout.q_slot().is_none() || !suspects.contains(other);
            let blocks = |other, row| (self.blocks)(other, row).filter(|_| is_trusted(other));
            reconstruct(&blocks, self.layout, place, |block| self.matches(index, block))
        };
        if suspects.contains(slot) { rebuilt().or_else(read) } else { read().or_else(rebuilt) }
    }

    /// The number of blocks in the header's rows that contradict the header, with single parity. An unreadable block contradicts nothing.
    pub(crate) fn contradictions(&self) -> usize {
        (0..self.header.header_blocks()).map(|row| self.contradictions_in(row)).sum()
    }

    fn contradictions_in(&self, offset: usize) -> usize {
        let (layout, row) = (self.layout, self.header.first_row + offset as u32);
        let mut sum = self.header_bytes[offset * BLOCK_SIZE..][..BLOCK_SIZE].to_vec();
        let is_header_wrong = (self.blocks)(layout.data_slot(0), row).is_some_and(|block| block != sum);
        let (mut wrong, mut unreadable) = (0, Vec::new());
        for column in 1..layout.data_columns() {
            let index = column * self.header.height as usize + offset;
            match (self.blocks)(layout.data_slot(column), row) {
                Some(block) if self.matches(index, &block) => parity::xor_into(&mut sum, &block),
                Some(_) => wrong += 1,
                None => unreadable.push(index),
            }
        }
        if let Some(parity) =
            layout.parity_slot().and_then(|slot| (self.blocks)(slot, row)).filter(|_| wrong == 0)
        {
            parity::xor_into(&mut sum, &parity);
            wrong = match unreadable[..] {
                [] => usize::from(sum != zero_block()),
                [index] => usize::from(!self.matches(index, &sum)),
                _ => 0,
            };
        }
        wrong + usize::from(is_header_wrong)
    }
}

/// The block at `place` as the other disks of its stripe give it, if `is_good` accepts it.
pub fn reconstruct(
    blocks: Blocks<'_>,
    layout: StripeLayout,
    place: Location,
    is_good: impl FnMut(&[u8]) -> bool,
) -> Option<Bytes> {
    let mut block = AlignedBuf::zeroed(BLOCK_SIZE);
    let result =
        parity::reconstruct((layout, place.slot()), |slot| blocks(slot, place.row()), &mut block, is_good);
    (result == Reconstruction::Good).then(|| block.freeze())
}

/// Distributes the header and payload across the data columns, padded with zeros. Only the payload has pieces of more
/// than one block.
pub fn lay_out(header: &[u8], payload: Vec<Bytes>, columns: usize, height: usize) -> Vec<Vec<Bytes>> {
    let header = AlignedBuf::copy_of(header).freeze();
    let header_blocks =
        (0..header.len() / BLOCK_SIZE).map(|n| header.slice(n * BLOCK_SIZE..(n + 1) * BLOCK_SIZE));
    let (mut pieces, mut rest) = (header_blocks.chain(payload), None);
    let column = |_| {
        let (mut column, mut room) = (Vec::with_capacity(height), height * BLOCK_SIZE);
        while room > 0 {
            let mut piece = rest.take().or_else(|| pieces.next()).unwrap_or_else(zero_block);
            rest = (piece.len() > room).then(|| piece.split_off(room));
            room -= piece.len();
            column.push(piece);
        }
        column
    };
    (0..columns).map(column).collect()
}
