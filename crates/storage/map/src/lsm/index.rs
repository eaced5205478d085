//! The index of an SSTable: the first key of each data block (fence pointers) and, above the bottom level, a filter of
//! the addresses that have rows.
//!
//! Keys are delta-encoded, at about two bytes per block. The filter is exact: it stores the gaps between addresses in
//! Golomb-Rice code. If a run has one address in g, that takes about 1.5 + log2 g bits per entry. Because volume
//! addresses are dense, this is less than a Bloom filter with a useful error rate, and it has no false positives. A
//! lookup therefore reads only the runs that do have the block.

use std::ops::Range;

use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::VolumeId;

use super::super::bits::{self, BitWriter};
use super::record::{Key, Row, after};

/// Finds the data blocks of a table that have rows for a volume's block.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    fences: Vec<u8>,
    restarts: Vec<Restart>,
    count: u32,
    /// The offset of each block's part of `gaps`, and the end. Empty in tables without a filter.
    offsets: Vec<u32>,
    gaps: Vec<u8>,
    /// For each block.
    marks: Vec<Marks>,
}

/// A restart point, one per [`RESTART_BLOCKS`] blocks: the previous key, and the offset at which the fences continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Restart {
    before: Key,
    first: Key,
    offset: u32,
}

/// The first key of a block, and how far the rows of earlier blocks reach: short of that key, to it, or beyond it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Fence {
    key: Key,
    reach: u8,
}

impl Index {
    /// Adds the next block. `end` is the key after all rows of earlier blocks.
    pub(super) fn push(&mut self, rows: &[Row], end: Key, has_presence: bool) {
        let Some(first) = rows.first() else { return };
        let key = (first.volume, first.start);
        let before = self.last_key();
        let reach = match end {
            end if end > (key.0, key.1 + 1) => 2,
            end => u8::from(end > key),
        };
        self.put_fence(before, Fence { key, reach });
        if has_presence {
            if self.offsets.is_empty() {
                self.offsets.push(0);
            }
            let start = self.gaps.len();
            encode_gaps(rows, &mut self.gaps);
            self.offsets.push(self.gaps.len() as u32);
            self.marks.push(Marks::of(&self.gaps[start..]));
        }
    }

    fn last_key(&self) -> Key {
        let mut last = NO_KEY;
        let from = self.count.saturating_sub(1) / RESTART_BLOCKS * RESTART_BLOCKS;
        self.walk(from, |_, fence| {
            last = fence.key;
            true
        });
        last
    }

    fn put_fence(&mut self, before: Key, fence: Fence) {
        if self.count.is_multiple_of(RESTART_BLOCKS) {
            let offset = self.fences.len() as u32;
            self.restarts.push(Restart { before, first: fence.key, offset });
        }
        let (volume, address) = fence.key;
        let is_same = volume == before.0 && address >= before.1;
        let flags = u64::from(fence.reach) << 1 | u64::from(!is_same);
        if is_same {
            put_varint(&mut self.fences, u128::from(address - before.1) << 3 | u128::from(flags));
        } else {
            put_varint(&mut self.fences, u128::from(address) << 3 | u128::from(flags));
            self.fences.put_u32(volume.0);
        }
        self.count += 1;
    }

    /// Iterates over the fences from the restart point of block `from`, while `each` returns true.
    fn walk(&self, from: u32, mut each: impl FnMut(u32, Fence) -> bool) {
        let Some(restart) = self.restarts.get((from / RESTART_BLOCKS) as usize) else { return };
        let (mut before, mut rest) = (restart.before, &self.fences[restart.offset as usize..]);
        for block in from / RESTART_BLOCKS * RESTART_BLOCKS..self.count {
            let Ok((fence, behind)) = read_fence(before, rest) else { return };
            if !each(block, fence) {
                return;
            }
            (before, rest) = (fence.key, behind);
        }
    }

    /// The data blocks that would hold the rows for a key. Later blocks hold greater keys.
    pub(super) fn blocks_of(&self, key: Key) -> Range<u32> {
        self.search(key).0
    }

    /// The number of data blocks that begin before a key.
    pub(super) fn blocks_before(&self, key: Key) -> u32 {
        match key {
            (VolumeId(0), 0) => 0,
            (volume, 0) => self.blocks_of((VolumeId(volume.0 - 1), u64::MAX)).end,
            (volume, address) => self.blocks_of((volume, address - 1)).end,
        }
    }

    /// The keys whose lookups may need a data block. Without an end, they reach to the end of the table.
    pub(super) fn keys_of(&self, block: u32) -> (Key, Option<Key>) {
        let candidates =
            (block + 1..self.count).map(|later| self.fence(later)).flat_map(|key| [key, after(key)]);
        (self.fence(block), { candidates }.find(|key| self.blocks_of(*key).start > block))
    }

    /// The data blocks that may have rows for any of these addresses.
    pub(super) fn blocks_with(&self, volume: VolumeId, addresses: &Range<u64>) -> impl Iterator<Item = u32> {
        let (mut blocks, mut last) = self.search((volume, addresses.start));
        if addresses.end > addresses.start + 1 {
            let more;
            (more, last) = self.search((volume, addresses.end - 1));
            blocks.end = more.end;
        }
        let end = blocks.end;
        blocks
            .filter(move |block| self.may_have(*block, (block + 1 == end).then_some(last), volume, addresses))
    }

    /// The result of [`Self::blocks_of`], and the first key of the last of these blocks.
    fn search(&self, key: Key) -> (Range<u32>, Key) {
        let mut restart = self.restarts.partition_point(|restart| restart.first < key).saturating_sub(1);
        loop {
            let (mut start, mut end, mut last) = (None, 0, NO_KEY);
            self.walk(restart as u32 * RESTART_BLOCKS, |block, fence| {
                if fence.key > key {
                    return false;
                }
                let is_reached = fence.reach == 2 || fence.reach == 1 && fence.key == key;
                start = if is_reached { start } else { Some(block) };
                (end, last) = (block + 1, fence.key);
                true
            });
            match start {
                Some(start) => return (start..end, last),
                None if end == 0 || restart == 0 => return (0..end, last),
                None => restart -= 1,
            }
        }
    }

    /// Whether a block may have rows for any of these addresses. `first` is its first key, if that is known.
    fn may_have(&self, block: u32, first: Option<Key>, volume: VolumeId, addresses: &Range<u64>) -> bool {
        let (Some(gaps), Some(marks)) = (self.gaps_of(block as usize), self.marks.get(block as usize)) else {
            return true;
        };
        let first = first.unwrap_or_else(|| self.fence(block));
        let distances = addresses.start.saturating_sub(first.1)..addresses.end.saturating_sub(first.1);
        first.0 == volume && !distances.is_empty() && gaps_have(gaps, marks, distances)
    }

    fn gaps_of(&self, block: usize) -> Option<&[u8]> {
        let (start, end) = (self.offsets.get(block)?, self.offsets.get(block + 1)?);
        Some(&self.gaps[*start as usize..*end as usize])
    }

    /// The first key of a block.
    fn fence(&self, block: u32) -> Key {
        let mut key = NO_KEY;
        self.walk(block, |at, fence| {
            key = fence.key;
            at < block
        });
        key
    }

    /// The number of data blocks.
    pub(super) fn block_count(&self) -> u32 {
        self.count
    }

    /// Bytes that it takes in memory.
    pub(super) fn memory(&self) -> usize {
        size_of::<Self>()
            + self.fences.len()
            + self.restarts.len() * size_of::<Restart>()
            + self.offsets.len() * size_of::<u32>()
            + self.gaps.len()
            + self.marks.len() * size_of::<Marks>()
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.put_u32(self.count);
        bytes.put_u32(self.fences.len() as u32);
        bytes.put(&self.fences);
        bytes.put_u32(self.offsets.len() as u32);
        self.offsets.iter().for_each(|offset| bytes.put_u32(*offset));
        bytes.put(&self.gaps);
    }

    /// Decodes what [`Self::encode`] wrote; `None` if it is invalid.
    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Option<Self>, CutShort> {
        let (count, length) = (reader.u32()?, reader.u32()? as usize);
        let mut rest = reader.bytes(length)?;
        let mut index = Self::default();
        let mut before = NO_KEY;
        for _ in 0..count {
            let (fence, behind) = read_fence(before, rest)?;
            index.put_fence(before, fence);
            (before, rest) = (fence.key, behind);
        }
        let offsets = reader.u32()?;
        if offsets != 0 && offsets != count + 1 {
            return Ok(None);
        }
        for _ in 0..offsets {
            index.offsets.push(reader.u32()?);
        }
        index.gaps = reader.bytes(index.offsets.last().map_or(0, |end| *end as usize))?.to_vec();
        index.fences.shrink_to_fit();
        index.restarts.shrink_to_fit();
        if !index.offsets.is_sorted() {
            return Ok(None);
        }
        index.marks = (0..).map_while(|block| index.gaps_of(block)).map(Marks::of).collect();
        Ok(Some(index))
    }
}

#[inline]
fn read_fence(before: Key, bytes: &[u8]) -> Result<(Fence, &[u8]), CutShort> {
    // Most fences are in the same volume as the previous one, and take two or three bytes.
    let (value, rest) = match bytes {
        [low @ 0x80..=0xff, high @ 0..0x80, rest @ ..] => {
            (u64::from(low & 0x7f) | u64::from(*high) << 7, rest)
        }
        [low @ 0x80..=0xff, middle @ 0x80..=0xff, high @ 0..0x80, rest @ ..] => {
            (u64::from(low & 0x7f) | u64::from(middle & 0x7f) << 7 | u64::from(*high) << 14, rest)
        }
        _ => return read_any_fence(before, bytes),
    };
    let fence = Fence { key: (before.0, before.1.wrapping_add(value >> 3)), reach: (value >> 1 & 3) as u8 };
    if value & 1 == 0 { Ok((fence, rest)) } else { read_any_fence(before, bytes) }
}

fn read_any_fence(before: Key, bytes: &[u8]) -> Result<(Fence, &[u8]), CutShort> {
    let mut reader = Reader::new(bytes);
    let value = read_varint(&mut reader)?;
    let reach = (value >> 1 & 3) as u8;
    let number = (value >> 3) as u64;
    let key = match value & 1 {
        0 => (before.0, before.1.wrapping_add(number)),
        _ => (VolumeId(reader.u32()?), number),
    };
    Ok((Fence { key, reach }, &bytes[bytes.len() - reader.remaining()..]))
}

/// Encodes the Rice parameter, the number of addresses and the gaps between them. A block with range rows gets only a
/// marker that it may hold any address.
fn encode_gaps(rows: &[Row], bytes: &mut Vec<u8>) {
    if rows.iter().any(|row| row.end != row.start + 1) {
        bytes.put_u8(MAYBE);
        return;
    }
    let mut addresses: Vec<u64> = rows.iter().map(|row| row.start).collect();
    addresses.dedup();
    let span = addresses[addresses.len() - 1] - addresses[0];
    let mean = span / addresses.len() as u64;
    let parameter = bits::width_of(mean).saturating_sub(1).min(MAX_RICE_PARAMETER.into());
    bytes.put_u8(parameter as u8);
    bytes.put_u16(addresses.len() as u16);
    let mut writer = BitWriter::default();
    for pair in addresses.windows(2) {
        let gap = pair[1] - pair[0] - 1;
        writer.put_unary(gap >> parameter);
        writer.put(gap & ((1 << parameter) - 1), parameter);
    }
    bytes.extend(writer.finish());
}

/// Skip pointers, spread evenly over a block's gaps, so that a search need not decode from the start. Each has an
/// address as its distance from the first, and the bit offset after its gap. Both are 0 if they do not fit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Marks {
    distances: [u32; MARKS],
    bits: [u16; MARKS],
}

impl Marks {
    /// The skip pointers for the output of [`encode_gaps`].
    fn of(bytes: &[u8]) -> Self {
        let mut marks = Self::default();
        let Some((parameter, count, gaps)) = split_gaps(bytes) else { return marks };
        let (step, mut distance, mut at) = (mark_step(count), 0, 0);
        for index in 1..=MARKS * step {
            let Some((gap, length)) = bits::get_rice(gaps, at, parameter) else { break };
            (distance, at) = (gap.saturating_add(distance).saturating_add(1), at + length);
            if index % step == 0
                && let (Ok(distance), Ok(at)) = (distance.try_into(), at.try_into())
            {
                (marks.distances[index / step - 1], marks.bits[index / step - 1]) = (distance, at);
            }
        }
        marks
    }
}

/// How many gaps there are from one mark to the next.
fn mark_step(count: usize) -> usize {
    count / (MARKS + 1)
}

/// The Rice parameter, the number of addresses and the gaps; `None` if the addresses are unknown.
fn split_gaps(bytes: &[u8]) -> Option<(u32, usize, &[u8])> {
    let [parameter @ 0..=MAX_RICE_PARAMETER, low, high, gaps @ ..] = bytes else { return None };
    Some((u32::from(*parameter), usize::from(u16::from_le_bytes([*low, *high])), gaps))
}

/// Whether there is an address at one of these distances from the first.
fn gaps_have(bytes: &[u8], marks: &Marks, wanted: Range<u64>) -> bool {
    let Some((parameter, count, gaps)) = split_gaps(bytes) else { return true };
    let passed = (0..MARKS).rev().find(|mark| u64::from(marks.distances[*mark]) <= wanted.start);
    let (mut distance, at, mut index) = match passed {
        Some(mark) if marks.bits[mark] > 0 => {
            (u64::from(marks.distances[mark]), usize::from(marks.bits[mark]), (mark + 1) * mark_step(count))
        }
        _ => (0, 0, 0),
    };
    let mut gaps = bits::RiceCodes::new(gaps, at, parameter);
    while distance < wanted.start && index + 1 < count {
        let Some(gap) = gaps.next() else { return true };
        (distance, index) = (gap.saturating_add(distance).saturating_add(1), index + 1);
    }
    wanted.contains(&distance)
}

fn put_varint(bytes: &mut Vec<u8>, mut value: u128) {
    while value >= 0x80 {
        bytes.push(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.push(value as u8);
}

fn read_varint(reader: &mut Reader<'_>) -> Result<u128, CutShort> {
    let (mut value, mut shift) = (0u128, 0);
    loop {
        let byte = reader.u8()?;
        value |= u128::from(byte & 0x7f) << shift;
        shift += 7;
        if byte < 0x80 || shift > 70 {
            return Ok(value);
        }
    }
}

const RESTART_BLOCKS: u32 = 16;
/// Skip pointers per block. A few are enough to shorten the search, and each costs a sixth of a bit per row.
const MARKS: usize = 4;
const MAX_RICE_PARAMETER: u8 = 56;
const MAYBE: u8 = 0xff;
const NO_KEY: Key = (VolumeId(0), 0);

#[cfg(test)]
mod tests {
    use super::super::record::LogRecord;
    use super::*;
    use crate::MapValue;
    use gemel_base::units::Version;
    use gemel_testkit::random::Random;

    fn row(volume: u32, start: u64) -> Row {
        let version = Version::default();
        let record = LogRecord { version, value: MapValue::Lost, is_move: false, counts: false };
        Row { volume: VolumeId(volume), start, end: start + 1, order: 0, record }
    }

    #[test]
    fn blocks_are_found_and_what_is_not_there_is_known() {
        for seed in 0..300 {
            let random = Random::new(seed);
            let (mut index, mut blocks) = (Index::default(), Vec::<Vec<Row>>::new());
            let (mut volume, mut address) = (1 + random.below(3) as u32, random.below(1 << 40));
            for _ in 0..random.below(60) + 1 {
                let mut rows = vec![row(volume, address)];
                let widest = if random.below(8) == 0 { 36 } else { 12 };
                for _ in 0..random.below(20) {
                    address += random.below(1 << random.below(widest));
                    rows.push(row(volume, address));
                }
                let last = blocks.last().and_then(|rows| rows.last()).copied();
                index.push(&rows, last.map_or(NO_KEY, |last| (last.volume, last.end)), true);
                blocks.push(rows);
                match random.below(10) {
                    0 => (volume, address) = (volume + 1, random.below(1 << 40)),
                    1 => {}
                    _ => address += 1 + random.below(100),
                }
            }
            let mut bytes = Vec::new();
            index.encode(&mut bytes);
            let decoded = Index::decode(&mut Reader::new(&bytes)).unwrap().unwrap();
            assert_eq!(decoded, index, "seed {seed}");
            for (volume, address) in blocks.iter().flatten().flat_map(|row| {
                [
                    (row.volume, row.start),
                    (row.volume, row.start + 1),
                    (row.volume, row.start.saturating_sub(1)),
                ]
            }) {
                let found = index.blocks_of((volume, address));
                for (number, rows) in (0u32..).zip(&blocks) {
                    let has = rows.iter().any(|row| (row.volume, row.start) == (volume, address));
                    assert!(!has || found.contains(&number), "seed {seed}");
                    if rows[0].volume == volume && found.contains(&number) {
                        assert_eq!(index.fence(number), (volume, rows[0].start));
                        for addresses in [address..address + 1, address..address + 100] {
                            let has = rows.iter().any(|row| addresses.contains(&row.start));
                            assert_eq!(index.may_have(number, None, volume, &addresses), has, "seed {seed}");
                        }
                    }
                }
                assert!(found.len() <= 3, "seed {seed}: {found:?}");
            }
        }
    }
}
