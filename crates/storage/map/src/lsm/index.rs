//! The index of an SSTable: the first key of each data block (fence pointers) and, above the bottom level, a filter of
//! the addresses that have rows.
//!
//! Keys take about two bytes per block on disk, where they are delta-encoded, and four in memory.
//! The [filter](super::filter) is exact, so a lookup reads only the
//! runs that do have the block.

use std::ops::Range;

use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::VolumeId;

use super::block::Stored;
use super::filter::{EncodedFilter, Filter};
use super::record::{Key, after, ordinal};

/// Finds the data blocks of a table that have rows for a volume's block.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Index {
    /// For each block: its distance from its group's key, and its reach in the low two bits.
    fences: Vec<u32>,
    groups: Vec<Group>,
    pub(super) filter: Filter,
}

/// Consecutive blocks of one volume whose distances fit in 30 bits.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Group {
    key: Key,
    blocks: Range<u32>,
}

/// The first key of a block, and how far the rows of earlier blocks reach: short of that key, to it, or beyond it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Fence {
    key: Key,
    reach: u8,
}

impl Index {
    /// Adds the next block. `end` is the key after all rows of earlier blocks.
    pub(super) fn push(&mut self, rows: &[Stored], end: Key, has_presence: bool) {
        let Some(key) = rows.first().map(Stored::key) else { return };
        let reach = match end {
            end if end > (key.0, key.1 + 1) => 2,
            end => u8::from(end > key),
        };
        self.put_fence(Fence { key, reach });
        if has_presence {
            self.filter.push(rows);
        }
    }

    fn put_fence(&mut self, Fence { key, reach }: Fence) {
        let (block, is_near) = (self.block_count(), |group: &&mut Group| {
            group.key.0 == key.0
                && key.1.checked_sub(group.key.1).is_some_and(|distance| distance <= MAX_DISTANCE)
        });
        if let Some(group) = self.groups.last_mut().filter(is_near) {
            group.blocks.end += 1;
            return self.fences.push(((key.1 - group.key.1) as u32) << 2 | u32::from(reach));
        }
        self.groups.push(Group { key, blocks: block..block + 1 });
        self.fences.push(reach.into());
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
            (block + 1..self.block_count()).map(|later| self.fence(later)).flat_map(|key| [key, after(key)]);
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
        let before = self.groups.partition_point(|group| ordinal(group.key) <= ordinal(key));
        let Some(Group { key: (volume, base), blocks }) = self.groups[..before].last() else {
            return (0..0, NO_KEY);
        };
        let distance =
            if *volume == key.0 { key.1.saturating_sub(*base).min(MAX_DISTANCE) } else { MAX_DISTANCE };
        let later = &self.fences[blocks.start as usize + 1..blocks.end as usize];
        let last = blocks.start + later.partition_point(|fence| fence >> 2 <= distance as u32) as u32;
        let is_reached = |block: &u32| match self.fences[*block as usize] & 3 {
            1 => self.fence(*block) == key,
            reach => reach == 2,
        };
        let first = (1..last + 1).rfind(|block| !is_reached(block)).unwrap_or(0);
        (first..last + 1, (*volume, base + u64::from(self.fences[last as usize] >> 2)))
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
        let (Some(Group { key: (volume, base), .. }), Some(fence)) = (
            self.groups.get(self.groups.partition_point(|group| group.blocks.end <= block)),
            self.fences.get(block as usize),
        ) else {
            return NO_KEY;
        };
        (*volume, base + u64::from(fence >> 2))
    }

    /// The number of data blocks.
    pub(super) fn block_count(&self) -> u32 {
        self.fences.len() as u32
    }

    /// Bytes that it takes in memory.
    pub(super) fn memory(&self) -> usize {
        size_of::<Self>()
            + size_of_val(&self.fences[..])
            + size_of_val(&self.groups[..])
            + self.filter.memory()
    }

    /// `filter` is as much of its filter as is encoded already.
    pub(super) fn encode(&self, bytes: &mut Vec<u8>, filter: EncodedFilter) {
        let (mut fences, mut before) = (Vec::new(), NO_KEY);
        for (block, fence) in (0..).zip(&self.fences) {
            let ((volume, address), reach) = (self.fence(block), u128::from(fence & 3) << 1);
            if volume == before.0 && address >= before.1 {
                fences.put_varint(u128::from(address - before.1) << 3 | reach);
            } else {
                fences.put_varint(u128::from(address) << 3 | reach | 1);
                fences.put_u32(volume.0);
            }
            before = (volume, address);
        }
        bytes.put_u32(self.block_count());
        bytes.put_u32(fences.len() as u32);
        bytes.put(&fences);
        self.filter.encode(bytes, filter);
    }

    /// Decodes what [`Self::encode`] wrote; `None` if it is invalid.
    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<Option<Self>, CutShort> {
        let (count, length) = (reader.u32()?, reader.u32()? as usize);
        let mut rest = reader.bytes(length)?;
        let mut index = Self::default();
        let mut before = NO_KEY;
        for _ in 0..count {
            let (fence, behind) = read_fence(before, rest)?;
            index.put_fence(fence);
            (before, rest) = (fence.key, behind);
        }
        index.fences.shrink_to_fit();
        index.groups.shrink_to_fit();
        Ok(Filter::decode(reader, count)?.map(|filter| Self { filter, ..index }))
    }
}

fn read_fence(before: Key, bytes: &[u8]) -> Result<(Fence, &[u8]), CutShort> {
    let mut reader = Reader::new(bytes);
    let value = reader.varint(MAX_VARINT_BYTES)?;
    let reach = (value >> 1 & 3) as u8;
    let number = (value >> 3) as u64;
    let key = match value & 1 {
        0 => (before.0, before.1.wrapping_add(number)),
        _ => (VolumeId(reader.u32()?), number),
    };
    Ok((Fence { key, reach }, &bytes[bytes.len() - reader.remaining()..]))
}

const MAX_VARINT_BYTES: u32 = 11;
const MAX_DISTANCE: u64 = (1 << 30) - 1;
const NO_KEY: Key = (VolumeId(0), 0);

#[cfg(test)]
mod tests {
    use super::super::record::{LogRecord, Row};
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
    fn fences_are_stored_as_differences_with_flags() {
        let (mut index, mut bytes) = (Index::default(), Vec::new());
        for (volume, address, end) in [(1, 5, 0), (1, 305, 306), (2, 0, 0)] {
            index.push(&[Stored::of(&row(volume, address), false)], (VolumeId(1), end), false);
        }
        index.encode(&mut bytes, EncodedFilter::default());
        assert_eq!(bytes, [3, 0, 0, 0, 12, 0, 0, 0, 41, 1, 0, 0, 0, 0xe2, 0x12, 1, 2, 0, 0, 0, 0, 0, 0, 0]);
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
                let stored = Vec::from_iter(rows.iter().map(|row| Stored::of(row, false)));
                index.push(&stored, last.map_or(NO_KEY, |last| (last.volume, last.end)), true);
                blocks.push(rows);
                match random.below(10) {
                    0 => (volume, address) = (volume + 1, random.below(1 << 40)),
                    1 => {}
                    _ => address += 1 + random.below(100),
                }
            }
            let mut bytes = Vec::new();
            index.encode(&mut bytes, EncodedFilter::default());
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
