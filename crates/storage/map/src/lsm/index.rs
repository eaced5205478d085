//! The index of an SSTable: the first key of each data block (fence pointers) and, above the bottom level, a filter of
//! the addresses that have rows.
//!
//! Keys are delta-encoded, at about two bytes per block. The [filter](super::filter) is exact, so a lookup reads only the
//! runs that do have the block.

use std::ops::Range;

use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::VolumeId;

use super::filter::Filter;
use super::record::{Key, Row, after, ordinal};

/// Finds the data blocks of a table that have rows for a volume's block.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    fences: Vec<u8>,
    restarts: Vec<Restart>,
    count: u32,
    filter: Filter,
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
            self.filter.push(rows);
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
    #[inline]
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
        let mut restart =
            self.restarts.partition_point(|restart| ordinal(restart.first) < ordinal(key)).saturating_sub(1);
        loop {
            let Some(Restart { before, offset, .. }) = self.restarts.get(restart) else {
                return (0..0, NO_KEY);
            };
            let (mut start, mut end, mut last) = (None, restart as u32 * RESTART_BLOCKS, *before);
            let mut rest = &self.fences[*offset as usize..];
            while !rest.is_empty() {
                // In the oldest run, nearly all fences take two bytes and have no flags.
                let from = end;
                while let [low, high @ ..0x80, behind @ ..] = rest
                    && let address = last.1.wrapping_add(u64::from(low >> 3 & 0xf) | u64::from(*high) << 4)
                    && (low & 0x87 == 0x80 && (address <= key.1 || last.0 < key.0))
                    && last.0 <= key.0
                {
                    (end, last.1, rest) = (end + 1, address, behind);
                }
                start = if end > from { Some(end - 1) } else { start };
                let Ok((fence, behind)) = read_fence(last, rest) else { break };
                if ordinal(fence.key) > ordinal(key) {
                    break;
                }
                let is_reached = fence.reach == 2 || fence.reach == 1 && fence.key == key;
                start = if is_reached { start } else { Some(end) };
                (end, last, rest) = (end + 1, fence.key, behind);
            }
            match start {
                Some(start) => return (start..end, last),
                None if end == 0 || restart == 0 => return (0..end, last),
                None => restart -= 1,
            }
        }
    }

    /// Whether a block may have rows for any of these addresses. `first` is its first key, if that is known.
    #[inline]
    fn may_have(&self, block: u32, first: Option<Key>, volume: VolumeId, addresses: &Range<u64>) -> bool {
        if self.filter.is_empty() {
            return true;
        }
        let first = first.unwrap_or_else(|| self.fence(block));
        let distances = addresses.start.saturating_sub(first.1)..addresses.end.saturating_sub(first.1);
        first.0 == volume && !distances.is_empty() && self.filter.has(block, distances)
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
            + self.filter.memory()
    }

    pub(super) fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.put_u32(self.count);
        bytes.put_u32(self.fences.len() as u32);
        bytes.put(&self.fences);
        self.filter.encode(bytes);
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
        index.fences.shrink_to_fit();
        index.restarts.shrink_to_fit();
        Ok(Filter::decode(reader, count)?.map(|filter| Self { filter, ..index }))
    }
}

#[inline(always)]
fn read_fence(before: Key, bytes: &[u8]) -> Result<(Fence, &[u8]), CutShort> {
    // Most fences take up to three bytes.
    let (value, rest) = match bytes {
        [only @ 0..0x80, rest @ ..] => (u64::from(*only), rest),
        [low @ 0x80..=0xff, high @ 0..0x80, rest @ ..] => {
            (u64::from(low & 0x7f) | u64::from(*high) << 7, rest)
        }
        [low @ 0x80..=0xff, middle @ 0x80..=0xff, high @ 0..0x80, rest @ ..] => {
            (u64::from(low & 0x7f) | u64::from(middle & 0x7f) << 7 | u64::from(*high) << 14, rest)
        }
        _ => return read_any_fence(before, bytes),
    };
    let reach = (value >> 1 & 3) as u8;
    if value & 1 == 0 {
        return Ok((Fence { key: (before.0, before.1.wrapping_add(value >> 3)), reach }, rest));
    }
    let (volume, rest) = rest.split_first_chunk().ok_or(CutShort)?;
    Ok((Fence { key: (VolumeId(u32::from_le_bytes(*volume)), value >> 3), reach }, rest))
}

#[cold]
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
