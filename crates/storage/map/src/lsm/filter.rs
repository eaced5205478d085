//! The exact filter of a table above the bottom level: for each data block, the addresses that have rows.
//!
//! Addresses are distances from the block's first. On disk they are gaps in Golomb-Rice code. If a run has one address in
//! g, that takes about 1.5 + log2 g bits per entry. Because volume addresses are dense, this is less than a Bloom filter
//! with a useful error rate, and it has no false positives. In memory they are in Elias-Fano code, which takes about a bit
//! more, and is searched without decoding the addresses before the wanted one.

use std::ops::Range;

use gemel_base::codec::{CutShort, Reader, Writer};

use super::super::bits::{self, BitWriter};
use super::block::MAX_ROWS;
use super::block::Stored;

/// The parts of the first blocks in their stored form, and the offset of each.
#[derive(Default)]
pub(super) struct EncodedFilter {
    parts: Vec<u8>,
    offsets: Vec<u32>,
}

/// The filters of a table's blocks. It is empty in the bottom level.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Filter {
    blocks: Vec<Code>,
    bits: Vec<u8>,
}

/// The Elias-Fano code of one block: the steps between the distances' high parts in unary, and then their low parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Code {
    /// Its first byte.
    offset: u32,
    /// The number of addresses, or zero if the block may hold any.
    count: u16,
    last_high: u16,
    low_bits: u8,
    /// The number of addresses below each further eighth of the high parts, where a search can begin.
    skips: [u16; SKIPS],
}

impl Filter {
    /// Adds the next block. One with range rows may hold any address.
    pub(super) fn push(&mut self, rows: &[Stored]) {
        let mut distances = Vec::with_capacity(2 * rows.len());
        for row in rows {
            let (start, first) = (row.key().1, rows[0].key().1);
            if row.end() > start + row.entries() {
                return self.push_distances(&[]);
            }
            (start..row.end()).for_each(|address| distances.push(address - first));
        }
        distances.dedup();
        self.push_distances(&distances);
    }

    fn push_distances(&mut self, distances: &[u64]) {
        let Some(span) = distances.last() else { return self.blocks.push(Code::default()) };
        let low_bits =
            bits::width_of(span / distances.len() as u64).saturating_sub(1).min(MAX_LOW_BITS.into());
        let (mut writer, mut high) = (BitWriter::default(), 0);
        for distance in distances {
            writer.put_unary((distance >> low_bits) - std::mem::replace(&mut high, distance >> low_bits));
        }
        writer.put_all(distances.iter().map(|distance| distance & ((1 << low_bits) - 1)), low_bits);
        // The high parts stay below twice the count.
        let (offset, count) = (self.bits.len() as u32, distances.len() as u16);
        let below = |high: u64| distances.partition_point(|distance| distance >> low_bits < high) as u16;
        let skips =
            std::array::from_fn(|index| below((index as u64 + 1) * u64::from(skip_step(high as u16))));
        self.blocks.push(Code { offset, count, last_high: high as u16, low_bits: low_bits as u8, skips });
        self.bits.extend(writer.finish());
    }

    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Whether a block may have an address at one of these distances.
    pub(super) fn has(&self, block: u32, wanted: Range<u64>) -> bool {
        let Some(code) = self.blocks.get(block as usize).filter(|code| code.count > 0) else { return true };
        self.distances_from(*code, wanted.start).next().is_some_and(|distance| distance < wanted.end)
    }

    /// A block's distances that are at least `from`.
    #[inline(always)]
    fn distances_from(&self, code: Code, from: u64) -> impl Iterator<Item = u64> {
        let (bytes, count, width) =
            (&self.bits[code.offset as usize..], usize::from(code.count), u32::from(code.low_bits));
        let low = move |index: usize| {
            bits::get(bytes, count + usize::from(code.last_high) + index * width as usize, width)
        };
        let (mut high, mut first) = (from >> width, count);
        if high <= code.last_high.into() {
            let step = skip_step(code.last_high);
            let (skipped, ones) = (high as u32 / step, high as u32 % step);
            let zeros = skipped.checked_sub(1).map_or(0, |index| code.skips[index as usize]);
            let at = bits::after_ones(bytes, (skipped * step) as usize + usize::from(zeros), ones);
            first = at - high as usize;
            // A cluster of addresses shares one high part.
            let mut end = first + bits::count_zeros(bytes, at, count - first);
            while first < end {
                let middle = (first + end) / 2;
                if low(middle) < from & ((1 << width) - 1) { first = middle + 1 } else { end = middle }
            }
        }
        (first..count).map(move |index| {
            high += bits::get_unary(bytes, index + high as usize).expect("each address has a code").0;
            high << width | low(index)
        })
    }

    /// Bytes that it takes in memory.
    pub(super) fn memory(&self) -> usize {
        self.blocks.len() * size_of::<Code>() + self.bits.len()
    }

    /// Encodes the offset of each block's part and the end, and then the parts. Each has the Rice parameter, the number of
    /// addresses and the gaps between them.
    pub(super) fn encode(&self, bytes: &mut Vec<u8>, mut begun: EncodedFilter) {
        self.encode_more(&mut begun);
        let EncodedFilter { parts, mut offsets } = begun;
        offsets.extend((!self.blocks.is_empty()).then_some(parts.len() as u32));
        bytes.put_u32(offsets.len() as u32);
        offsets.into_iter().for_each(|offset| bytes.put_u32(offset));
        bytes.put(&parts);
    }

    /// Encodes the parts that are missing.
    pub(super) fn encode_more(&self, EncodedFilter { parts, offsets }: &mut EncodedFilter) {
        for code in &self.blocks[offsets.len()..] {
            offsets.push(parts.len() as u32);
            if code.count == 0 {
                parts.put_u8(MAYBE);
                continue;
            }
            parts.put_u8(code.low_bits);
            parts.put_u16(code.count);
            let (mut writer, mut last, parameter) = (BitWriter::default(), 0u64, u32::from(code.low_bits));
            for distance in self.distances_from(*code, 1) {
                let gap = distance - std::mem::replace(&mut last, distance) - 1;
                writer.put_unary(gap >> parameter);
                writer.put(gap & ((1 << parameter) - 1), parameter);
            }
            parts.extend(writer.finish());
        }
    }

    /// Decodes the filter of a table with this many data blocks; `None` if it is invalid.
    pub(super) fn decode(reader: &mut Reader<'_>, blocks: u32) -> Result<Option<Self>, CutShort> {
        let count = reader.u32()?;
        if count != 0 && count != blocks + 1 {
            return Ok(None);
        }
        let offsets = (0..count).map(|_| Ok(reader.u32()? as usize)).collect::<Result<Vec<_>, _>>()?;
        let parts = reader.bytes(offsets.last().copied().unwrap_or(0))?;
        if !offsets.is_sorted() {
            return Ok(None);
        }
        let mut filter = Self::default();
        for part in offsets.windows(2) {
            filter.push_distances(&distances_in(&parts[part[0]..part[1]]).unwrap_or_default());
        }
        filter.blocks.shrink_to_fit();
        filter.bits.shrink_to_fit();
        Ok(Some(filter))
    }
}

/// The high parts from one skip to the next.
fn skip_step(last_high: u16) -> u32 {
    u32::from(last_high) / (SKIPS as u32 + 1) + 1
}

/// The distances in a block's encoded part; `None` if they are unknown.
fn distances_in(part: &[u8]) -> Option<Vec<u64>> {
    let [parameter @ 0..=MAX_LOW_BITS, low, high, gaps @ ..] = part else { return None };
    let count = Some(usize::from(u16::from_le_bytes([*low, *high]))).filter(|count| *count <= MAX_ROWS)?;
    let (mut distances, mut distance, mut at) = (Vec::with_capacity(count), 0u64, 0);
    distances.push(distance);
    for _ in 1..count {
        let (gap, length) = bits::get_rice(gaps, at, u32::from(*parameter))?;
        (distance, at) = (distance.checked_add(gap)?.checked_add(1)?, at + length);
        distances.push(distance);
    }
    Some(distances)
}

const SKIPS: usize = 7;
const MAX_LOW_BITS: u8 = 56;
/// In the place of the Rice parameter: the block may hold any address.
const MAYBE: u8 = 0xff;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_testkit::random::Random;

    #[test]
    fn the_stored_form_is_the_gaps_in_rice_code() {
        let mut filter = Filter::default();
        [&[0, 3, 4, 17][..], &[], &[0]].into_iter().for_each(|distances| filter.push_distances(distances));
        let mut bytes = Vec::new();
        filter.encode(&mut bytes, EncodedFilter::default());
        // The gaps 2, 0 and 12 with two low bits, in the order of the stream: 0 01, 0 00, 1110 00.
        let parts = [2, 4, 0, 0b1100_0100, 0b0001, MAYBE, 0, 1, 0];
        assert_eq!(bytes, [&[4, 0, 5, 6, 9].map(u32::to_le_bytes).concat()[..], &parts].concat());
        assert_eq!(Filter::decode(&mut Reader::new(&bytes), 3), Ok(Some(filter)));
    }

    #[test]
    fn it_has_exactly_the_addresses_of_dense_sparse_and_skewed_blocks() {
        for seed in 0..96 {
            let (random, mut distances, mut filter) = (Random::new(seed), vec![0], Filter::default());
            for _ in 0..random.below(MAX_ROWS as u64) {
                let widest = if random.below(500) == 0 { 50 } else { seed % 12 };
                distances.push(distances[distances.len() - 1] + 1 + random.below(1 << widest));
            }
            filter.push_distances(&[0, 5]);
            filter.push_distances(&distances);
            for start in distances
                .iter()
                .flat_map(|distance| [distance.saturating_sub(1), *distance, distance + 1, distance * 2])
            {
                let wanted = start..start + 1 + random.below(1 << random.below(12));
                let next = distances.get(distances.partition_point(|distance| *distance < start));
                assert_eq!(
                    filter.has(1, wanted.clone()),
                    next.is_some_and(|distance| wanted.contains(distance)),
                    "seed {seed}"
                );
            }
        }
    }

    #[test]
    fn arbitrary_parts_do_not_panic() {
        let random = Random::new(3);
        for _ in 0..3000 {
            let mut part = Vec::from_iter((0..3 + random.below(200)).map(|_| random.next() as u8));
            (part[0], part[1], part[2]) = (part[0] % 60, part[1] % 32, part[2] / 250);
            let bytes = [&[2, 0, part.len() as u32].map(u32::to_le_bytes).concat()[..], &part].concat();
            let filter = Filter::decode(&mut Reader::new(&bytes), 1).unwrap().unwrap();
            assert!(
                filter.has(0, 0..1) && filter.has(0, u64::MAX - 1..u64::MAX) == (filter.blocks[0].count == 0)
            );
        }
    }
}
