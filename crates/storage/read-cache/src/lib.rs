//! The read cache: verified data in memory, by location, so that clones and copies share it.
//!
//! Invariant: an entry is returned only for the generation of the segment and the checksums with which it was read.
//! Sealed rows never change within a generation, so nothing has to be invalidated.
//!
//! Eviction is S3-FIFO. New entries go to a small queue, and move on to the main queue only if they are read again, so a
//! scan displaces only the small one. Large reads are admitted only the second time.
//!
//! New memory can cost more than the read that fills it, above all in a virtual machine. So the cache grows at a limited rate.

pub mod heat;
mod history;

use std::cell::Cell;
use std::collections::{BTreeSet, VecDeque, hash_map};

use bytes::Bytes;
use foldhash::HashMap;

use gemel_array::{Location, SegmentIndex};
use gemel_base::checksum::{Checksums, Crc32};
use gemel_base::runtime::Instant;
use gemel_base::units::BLOCK_SIZE;
use gemel_store_api::outlook::CacheUsage;

use history::History;

/// The cache of one pool. The default is off.
#[derive(Default)]
pub struct ReadCache {
    /// By segment, because rehashing one table of millions of entries would stall all I/O.
    entries: HashMap<SegmentIndex, HashMap<Location, Entry>>,
    /// The entries that can also be found by a row other than their first.
    long: BTreeSet<Location>,
    /// Each entry is in one of them.
    queues: [Queue; 2],
    history: History,
    /// The new memory that it has taken ahead of its rate, and when that was last reduced.
    growth_debt: (u64, Instant),
    usage: CacheUsage,
}

/// Consecutive rows of one column, as the map describes them.
#[derive(Clone, Copy)]
pub struct Rows<'a> {
    /// The first of them.
    pub place: Location,
    /// Of their segment.
    pub generation: u64,
    /// Of their blocks.
    pub checksums: &'a [Crc32],
}

struct Entry {
    data: Bytes,
    checksums: Checksums,
    generation: u64,
    /// The hits that will each save it from eviction once.
    hits: Cell<u8>,
    queue: u8,
}

#[derive(Default)]
struct Queue {
    places: VecDeque<Location>,
    bytes: u64,
}

impl ReadCache {
    /// A cache that takes at most `bytes` of memory.
    pub fn new(bytes: u64) -> Self {
        let usage = CacheUsage { capacity_bytes: bytes, ..CacheUsage::default() };
        Self { history: History::new(bytes), usage, ..Self::default() }
    }

    /// Whether it may take any memory.
    pub fn is_on(&self) -> bool {
        self.usage.capacity_bytes > 0
    }

    /// Its size and counters.
    pub fn usage(&self) -> CacheUsage {
        CacheUsage { used_bytes: self.used_bytes(), ..self.usage }
    }

    /// Whether it has the rows. This does not count as a use.
    pub fn has(&mut self, rows: Rows<'_>) -> bool {
        self.find(rows).is_some()
    }

    /// The data of the rows, if one entry has all of them.
    pub fn get(&mut self, rows: Rows<'_>) -> Option<Bytes> {
        let bytes = rows.checksums.len() * BLOCK_SIZE;
        let data = self.find(rows).map(|(entry, skipped)| {
            // Reading a large entry in parts is one use.
            entry.hits.update(|hits| (hits + u8::from(skipped == 0)).clamp(1, MAX_HITS));
            entry.data.slice(skipped * BLOCK_SIZE..skipped * BLOCK_SIZE + bytes)
        });
        *if data.is_some() { &mut self.usage.hit_bytes } else { &mut self.usage.missed_bytes } +=
            bytes as u64;
        data
    }

    /// Offers rows that were missed and have passed their checksums, as part of a read of `read_blocks`. `data` must return
    /// a whole buffer of the pool, because a slice would keep more memory than is counted.
    pub fn offer(
        &mut self,
        rows: Rows<'_>,
        read_blocks: u64,
        now: impl FnOnce() -> Instant,
        data: impl FnOnce() -> Bytes,
    ) {
        let cost = cost(rows.checksums.len());
        let is_repeated = self.history.take(rows.place, rows.generation);
        let is_wanted =
            (is_repeated || read_blocks < LARGE_BLOCKS) && cost <= self.usage.capacity_bytes / SMALL_PART;
        if !is_wanted || !self.has_memory(cost, is_repeated, now) {
            return self.history.add(rows.place, rows.generation, cost);
        }
        let Rows { place, generation, checksums } = rows;
        // Compressed blocks are found only by the first of an entry.
        if checksums.len() > 1 && !place.is_packed() {
            self.long.insert(place);
        }
        let queue = if is_repeated { MAIN } else { SMALL };
        let mut entry = Entry {
            data: data(),
            checksums: Checksums::from(checksums),
            generation,
            hits: Cell::new(0),
            queue,
        };
        let entry = match self.entries.entry(place.segment()).or_default().entry(place) {
            hash_map::Entry::Occupied(mut replaced) => {
                entry.queue = replaced.get().queue;
                self.queues[usize::from(replaced.get().queue)].bytes -= replaced.insert(entry).cost();
                replaced.into_mut()
            }
            hash_map::Entry::Vacant(vacant) => {
                self.queues[usize::from(queue)].places.push_back(place);
                vacant.insert(entry)
            }
        };
        self.queues[usize::from(entry.queue)].bytes += cost;
        self.evict();
    }

    /// Whether an entry takes the memory of others, or may take new memory. Repeated reads have half of that to themselves.
    fn has_memory(&mut self, cost: u64, is_repeated: bool, now: impl FnOnce() -> Instant) -> bool {
        if self.used_bytes() + cost > self.usage.capacity_bytes {
            return true;
        }
        let (limit, (debt, since)) =
            (MAX_GROWTH_DEBT / if is_repeated { 1 } else { 2 }, &mut self.growth_debt);
        if *debt >= limit {
            let now = now();
            let earned = now.since(std::mem::replace(since, now)).as_secs_f64() * GROWTH_PER_SECOND as f64;
            *debt = debt.saturating_sub(earned as u64);
        }
        let may_grow = *debt < limit;
        *debt += if may_grow { cost } else { 0 };
        may_grow
    }

    /// The entry that has the rows, and the number of its rows before them.
    fn find(&self, rows: Rows<'_>) -> Option<(&Entry, usize)> {
        let Rows { place, generation, checksums } = rows;
        let entries = self.entries.get(&place.segment())?;
        let within = |first: &Location| {
            let (entry, skipped) = (entries.get(first)?, (place.row() - first.row()) as usize);
            let is_it = entry.generation == generation
                && entry.data.len() >= (skipped + checksums.len()) * BLOCK_SIZE
                && entry.checksums[skipped..].starts_with(checksums);
            is_it.then_some((entry, skipped))
        };
        within(&place).or_else(|| {
            let column = (!place.is_packed() && !self.long.is_empty())
                .then(|| Location::of_row(place.segment(), place.slot(), 0))?;
            self.long.range(column..place).rev().take(MAX_CANDIDATES).find_map(within)
        })
    }

    fn used_bytes(&self) -> u64 {
        self.queues.iter().map(|queue| queue.bytes).sum()
    }

    fn evict(&mut self) {
        let capacity = self.usage.capacity_bytes;
        // In a cache full of entries that were hit, finding one that was not could take seconds.
        let mut chances = MAX_CHANCES;
        while self.used_bytes() > capacity {
            let is_small = self.queues[usize::from(SMALL)].bytes > capacity / SMALL_PART;
            let queue = &mut self.queues[usize::from(if is_small { SMALL } else { MAIN })];
            let place = queue.places.pop_front().expect("a queue that has bytes has entries");
            let entries = self.entries.get_mut(&place.segment()).expect("a queued entry exists");
            let hash_map::Entry::Occupied(mut found) = entries.entry(place) else {
                unreachable!("a queued entry exists")
            };
            let entry = found.get_mut();
            let (cost, generation) = (entry.cost(), entry.generation);
            queue.bytes -= cost;
            if entry.hits.get() > 0 && chances > 0 {
                (entry.hits, entry.queue, chances) = (Cell::new(entry.hits.get() - 1), MAIN, chances - 1);
                self.queues[usize::from(MAIN)].places.push_back(place);
                self.queues[usize::from(MAIN)].bytes += cost;
                continue;
            }
            found.remove();
            self.long.remove(&place);
            if entries.len() < entries.capacity() / 3 {
                entries.shrink_to(entries.len() + 4);
            }
            if entries.is_empty() {
                self.entries.remove(&place.segment());
            }
            if is_small {
                self.history.add(place, generation, cost);
            }
        }
    }
}

impl Entry {
    fn cost(&self) -> u64 {
        cost(self.checksums.len())
    }
}

/// The memory of an entry. The sizes of buffers are powers of two.
fn cost(blocks: usize) -> u64 {
    (blocks.next_power_of_two() * BLOCK_SIZE + blocks * BLOCK_OVERHEAD + ENTRY_OVERHEAD) as u64
}

/// Its node in the index, its place in a queue, and the header of its buffer.
const ENTRY_OVERHEAD: usize = 248;
/// A checksum, and a slot of the history.
const BLOCK_OVERHEAD: usize = 8;
const SMALL: u8 = 0;
const MAIN: u8 = 1;
/// The small queue keeps a tenth of the cache.
const SMALL_PART: u64 = 10;
const MAX_HITS: u8 = 3;
/// The entries that one eviction may pass over.
const MAX_CHANCES: u32 = 1024;
/// Entries may overlap. A lookup tries this many that begin before its first row.
const MAX_CANDIDATES: usize = 4;
/// Reads from 128 KiB on are mostly parts of a scan.
const LARGE_BLOCKS: u64 = 32;
/// The cache may grow by this much at once.
const MAX_GROWTH_DEBT: u64 = 32 << 20;
/// More than hard disks deliver in small reads.
const GROWTH_PER_SECOND: u64 = 8 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_array::Slot;

    const CAPACITY: u64 = 1000;

    fn cache() -> ReadCache {
        ReadCache::new(CAPACITY * cost(1))
    }

    fn place(block: u32) -> Location {
        Location::of_row(SegmentIndex(block / 256), Slot(1), block % 256)
    }

    /// Reads blocks whose bytes and checksums are their numbers. Returns whether it was a hit.
    fn read(cache: &mut ReadCache, first: u32, count: u32) -> bool {
        let checksums = Vec::from_iter((first..first + count).map(Crc32));
        let data = || Bytes::from_iter(checksums.iter().flat_map(|checksum| [checksum.0 as u8; BLOCK_SIZE]));
        let rows = Rows { place: place(first), generation: 1, checksums: &checksums };
        let found = cache.get(rows);
        match &found {
            Some(found) => assert!(*found == data()),
            None => cache.offer(rows, count.into(), Instant::default, data),
        }
        assert!(cache.usage().used_bytes <= cache.usage().capacity_bytes);
        found.is_some()
    }

    fn hits(cache: &mut ReadCache, blocks: std::ops::Range<u32>, count: u32) -> usize {
        blocks.step_by(count as usize).filter(|first| read(cache, *first, count)).count()
    }

    #[test]
    fn only_the_same_generation_and_checksums_are_a_hit() {
        let mut cache = cache();
        assert_eq!(
            [(8, 8), (10, 2), (15, 2), (8, 8)].map(|(first, count)| read(&mut cache, first, count)),
            [false, true, false, true]
        );
        let rows = Rows { place: place(9), generation: 1, checksums: &[Crc32(9)] };
        assert!(cache.has(rows) && !cache.has(Rows { generation: 2, ..rows }));
        assert!(!cache.has(Rows { checksums: &[Crc32(10)], ..rows }));
        assert!(!cache.has(Rows { place: Location::of_row(SegmentIndex(0), Slot(2), 9), ..rows }));
        assert_eq!((cache.usage().hit_bytes, cache.usage().missed_bytes), (10 * 4096, 10 * 4096));
    }

    #[test]
    fn repeated_scans_leave_the_working_set_in_the_cache() {
        for count in [1, 16, 64] {
            let mut cache = cache();
            assert_eq!([(); 2].map(|()| hits(&mut cache, 0..800, 1)), [0, 800]);
            for _ in 0..3 {
                hits(&mut cache, 1024..6144, count);
            }
            assert_eq!(hits(&mut cache, 0..800, 1), 800, "reads of {count} blocks");
        }
    }

    #[test]
    fn large_reads_are_kept_from_the_second_time_on() {
        let mut cache = cache();
        assert_eq!((hits(&mut cache, 0..512, 64), cache.usage().used_bytes), (0, 0));
        assert_eq!([(); 2].map(|()| hits(&mut cache, 0..512, 64)), [0, 8]);
    }

    #[test]
    fn it_grows_at_a_limited_rate_and_repeated_reads_go_first() {
        let (mut cache, data) = (ReadCache::new(1 << 30), Bytes::from(vec![0; BLOCK_SIZE]));
        let mut scan = |blocks: std::ops::Range<u32>, second: u64| {
            for first in blocks {
                let rows = Rows { place: place(first), generation: 1, checksums: &[Crc32(0)] };
                if cache.get(rows).is_none() {
                    cache.offer(rows, 1, || Instant(second * 1_000_000_000), || data.clone());
                }
            }
            cache.usage().used_bytes >> 20
        };
        assert_eq!(scan(0..20_000, 0), 16);
        assert_eq!(scan(20_000..40_000, 1), 24);
        assert_eq!(scan(20_000..40_000, 1), 40);
        assert_eq!(scan(20_000..40_000, 3), 56);
    }

    #[test]
    fn a_new_working_set_replaces_the_old_one() {
        let mut cache = cache();
        for first in [0, 2000, 4000] {
            let rounds = [(); 10].map(|()| hits(&mut cache, first..first + 800, 1));
            assert_eq!(rounds[9], 800, "{rounds:?}");
        }
    }

    #[test]
    fn overlapping_entries_are_counted_exactly() {
        let (mut cache, mut random) = (cache(), 1u64);
        for _ in 0..20_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let first = (random >> 40) as u32 % 4096;
            read(&mut cache, first, (1 + (random >> 33) as u32 % 5).min(256 - first % 256));
        }
        let entries = || cache.entries.values().flat_map(HashMap::values);
        assert_eq!(entries().map(Entry::cost).sum::<u64>(), cache.used_bytes());
        assert_eq!(entries().count(), cache.queues.iter().map(|queue| queue.places.len()).sum::<usize>());
    }
}
