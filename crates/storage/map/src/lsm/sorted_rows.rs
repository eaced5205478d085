//! Single-block rows, sorted by key and within a block in log order. They are the bulk of a memtable.
//!
//! They are stored in short vectors, so a sequential insert needs no search and iteration runs at memory speed.
//! Invariant: all rows of a block are in one chunk.

use std::collections::BTreeMap;
use std::ops::Range;

use super::record::{END_OF_KEYS, Key, Row, ordinal};
use gemel_base::units::VolumeId;

/// The single-block rows of a memtable.
pub(super) struct SortedRows {
    chunks: Vec<Chunk>,
    /// Maps the ordinal of the first key of each chunk to its index.
    order: BTreeMap<u128, usize>,
    /// The chunk that was changed last.
    last: usize,
    count: usize,
}

struct Chunk {
    /// The key ranges of all chunks are contiguous.
    keys: Range<Key>,
    rows: Vec<Row>,
}

impl Default for SortedRows {
    fn default() -> Self {
        let all = Chunk { keys: (VolumeId(0), 0)..END_OF_KEYS, rows: Vec::new() };
        Self { order: BTreeMap::from([(0, 0)]), chunks: vec![all], last: 0, count: 0 }
    }
}

impl SortedRows {
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// The rows from a key on.
    pub(super) fn from(&self, key: Key) -> impl Iterator<Item = &Row> {
        let first = &self.chunks[self.chunk_of(key)];
        let later = std::iter::once(first.keys.end).flat_map(|end| self.order.range(ordinal(end)..));
        let here = &first.rows[first.rows.partition_point(|row| ordinal(row.key()) < ordinal(key))..];
        here.iter().chain(later.flat_map(|(_, chunk)| &self.chunks[*chunk].rows))
    }

    /// Inserts a row after the others of its block. If there are others, `thin_out` gets the last `max_rows` rows,
    /// including the new one, and returns their replacement.
    #[inline]
    pub(super) fn insert(&mut self, row: Row, max_rows: usize, thin_out: impl FnOnce(&[Row]) -> Vec<Row>) {
        let key = row.key();
        self.last = self.chunk_of(key);
        if self.chunks[self.last].rows.len() >= CHUNK_ROWS {
            self.split(key);
            self.last = self.chunk_of(key);
        }
        debug_assert!(self.chunks[self.last].keys.start <= key, "a row is before its chunk");
        let rows = &mut self.chunks[self.last].rows;
        if rows.len() == rows.capacity() {
            rows.reserve_exact(GROWTH_ROWS.max(rows.len() / 4));
        }
        self.count += 1;
        if rows.last().is_none_or(|last| last.key() < key) {
            return rows.push(row);
        }
        let end = rows.partition_point(|other| ordinal(other.key()) <= ordinal(key)) + 1;
        rows.insert(end - 1, row);
        let same = rows[..end].iter().rev().take(max_rows).take_while(|other| other.key() == key).count();
        if same > 1 {
            let kept = thin_out(&rows[end - same..end]);
            assert!(kept.len() <= same, "resolving has added rows");
            debug_assert!(kept.iter().all(|row| row.key() == key) && kept.is_sorted_by_key(|row| row.order));
            self.count -= same - kept.len();
            rows.splice(end - same..end, kept);
        }
    }

    #[inline]
    fn chunk_of(&self, key: Key) -> usize {
        if self.chunks[self.last].keys.contains(&key) {
            return self.last;
        }
        self.order.range(..=ordinal(key)).next_back().map_or(0, |(_, chunk)| *chunk)
    }

    /// Splits the chunk that `key` is about to go to: at its end if `key` follows its last block, otherwise in the
    /// middle.
    fn split(&mut self, key: Key) {
        let Chunk { keys, rows } = &mut self.chunks[self.last];
        debug_assert!(rows.is_sorted_by_key(|row| (row.key(), row.order)));
        let (first, last) = (rows[0].key(), rows[rows.len() - 1].key());
        let is_in_sequence = key == (last.0, last.1 + 1);
        let start = if is_in_sequence { key } else { rows[rows.len() / 2].key().max((first.0, first.1 + 1)) };
        if start >= keys.end {
            return; // all rows belong to one block
        }
        let mut behind = rows.split_off(rows.partition_point(|row| row.key() < start));
        rows.shrink_to_fit();
        if is_in_sequence {
            behind.reserve_exact(CHUNK_ROWS / 2);
        }
        let keys = start..std::mem::replace(&mut keys.end, start);
        self.order.insert(ordinal(start), self.chunks.len());
        self.chunks.push(Chunk { keys, rows: behind });
    }
}

const CHUNK_ROWS: usize = 32;
/// A chunk grows by this many rows instead of doubling. A row then takes at most 100 bytes, including spare capacity.
const GROWTH_ROWS: usize = 8;

#[cfg(test)]
mod tests {
    use super::super::record::LogRecord;
    use super::*;
    use crate::MapValue;
    use gemel_base::units::Version;
    use gemel_testkit::random::Random;

    #[test]
    fn rows_stand_by_key_and_in_the_order_in_which_they_came() {
        let record =
            LogRecord { version: Version::default(), value: MapValue::Lost, is_move: false, counts: false };
        for seed in 0..60 {
            let (random, blocks) = (Random::new(seed), 2 << (seed % 20));
            let (mut sorted, mut expected, mut key) =
                (SortedRows::default(), Vec::<Row>::new(), (VolumeId(1), 0));
            for order in 0..2000 {
                let jumps = random.below(1 + seed % 3 * 30) == 0;
                key = if jumps {
                    (VolumeId(random.below(2) as u32), random.below(blocks))
                } else {
                    (key.0, key.1 + 1)
                };
                let row = Row { volume: key.0, start: key.1, end: key.1 + 1, order, record };
                let replaces = random.coin();
                sorted.insert(row, 2, |last| last[usize::from(replaces)..].to_vec());
                let before = expected.iter().rposition(|other| replaces && other.key() == key);
                before.map(|index| expected.remove(index));
                expected.push(row);
            }
            expected.sort_by_key(Row::key);
            assert_eq!(sorted.len(), expected.len());
            for from in [(VolumeId(0), 0), key, (VolumeId(1), random.below(blocks))] {
                assert!(sorted.from(from).eq(expected.iter().filter(|row| row.key() >= from)), "seed {seed}");
            }
            let room: usize =
                sorted.chunks.iter().map(|chunk| chunk.rows.capacity() * size_of::<Row>()).sum();
            assert!(room <= 90 * expected.len(), "seed {seed}: {room} bytes");
        }
    }
}
