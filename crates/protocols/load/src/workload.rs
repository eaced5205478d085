//! What a load does: its addresses, its mix of reads and writes, and its data. Equal seeds give equal sequences.

use bytes::Bytes;

/// One kind of load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Workload {
    /// The share of writes: 0 only reads, 100 only writes.
    pub write_percent: u8,
    /// Uniformly random addresses; otherwise sequential.
    pub random: bool,
    /// The share of random accesses that go to the first tenth of the range in any case.
    pub hot_percent: u8,
    /// Bytes per command, a multiple of the logical block size.
    pub block_bytes: u32,
    /// Commands in flight in each session.
    pub queue_depth: usize,
    /// The number of sessions.
    pub sessions: usize,
}

impl Workload {
    /// Sequential writes of 1 MiB, for [`Load::run_once`](crate::Load::run_once).
    pub const FILL: Self = Self::sequential(100, 1 << 20, 8);

    /// Random addresses in one session.
    pub const fn random(write_percent: u8, block_bytes: u32, queue_depth: usize) -> Self {
        Self { write_percent, random: true, hot_percent: 0, block_bytes, queue_depth, sessions: 1 }
    }

    /// Sequential addresses in one session.
    pub const fn sequential(write_percent: u8, block_bytes: u32, queue_depth: usize) -> Self {
        Self { random: false, ..Self::random(write_percent, block_bytes, queue_depth) }
    }
}

/// One read or write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Access {
    /// The address, in bytes.
    pub offset: u64,
    /// The length, in bytes.
    pub bytes: u32,
    /// A write; otherwise a read.
    pub writes: bool,
}

/// The endless sequence of a workload's accesses. A sequential one wraps around, and the last access of each pass may
/// be short.
#[derive(Debug)]
pub struct Accesses {
    workload: Workload,
    range_bytes: u64,
    position: u64,
    random: Random,
}

impl Accesses {
    /// Accesses to the first `range_bytes`.
    ///
    /// # Panics
    /// If the range is smaller than a block, or the block size is zero.
    pub fn new(workload: Workload, range_bytes: u64, seed: u64) -> Self {
        assert!((1..=range_bytes).contains(&workload.block_bytes.into()), "the range holds a block");
        Self { workload, range_bytes, position: 0, random: Random(seed) }
    }

    pub fn next_access(&mut self) -> Access {
        let block_bytes = u64::from(self.workload.block_bytes);
        let writes = self.random.below(100) < self.workload.write_percent.into();
        let is_hot =
            self.workload.hot_percent > 0 && self.random.below(100) < self.workload.hot_percent.into();
        let offset = match self.workload.random {
            true if is_hot => self.random.below((self.range_bytes / block_bytes / 10).max(1)) * block_bytes,
            true => self.random.below(self.range_bytes / block_bytes) * block_bytes,
            false => self.position,
        };
        let bytes = block_bytes.min(self.range_bytes - offset);
        self.position = if offset + bytes == self.range_bytes { 0 } else { offset + bytes };
        Access { offset, bytes: bytes as u32, writes }
    }

    /// The offset of the next sequential access.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Continues at the block that contains `offset`, modulo the range.
    pub fn seek(&mut self, offset: u64) {
        let offset = offset % self.range_bytes;
        self.position = offset - offset % u64::from(self.workload.block_bytes);
    }
}

/// Incompressible data that does not repeat within a write. Writes are slices of one buffer, so they cost no copy.
#[derive(Debug)]
pub struct Contents {
    pool: Bytes,
    block_bytes: usize,
    next: usize,
}

impl Contents {
    /// Data for writes of `block_bytes`.
    pub fn new(block_bytes: u32, seed: u64) -> Self {
        let (block_bytes, mut random) = (block_bytes as usize, Random(seed));
        let mut pool = vec![0; block_bytes.next_multiple_of(8) + (1 << 20)];
        pool.as_chunks_mut::<8>()
            .0
            .iter_mut()
            .for_each(|chunk| chunk.copy_from_slice(&random.next().to_le_bytes()));
        Self { pool: Bytes::from(pool), block_bytes, next: 0 }
    }

    /// The data of the next write.
    pub fn next_block(&mut self) -> Bytes {
        // The step is an odd multiple of 512 bytes, so that a write rarely repeats the data that it overwrites.
        self.next = (self.next + 9 * 512) % (1 << 20);
        self.pool.slice(self.next..self.next + self.block_bytes)
    }
}

/// The SplitMix64 generator.
#[derive(Debug)]
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    fn below(&mut self, limit: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(limit)) >> 64) as u64
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn take(workload: Workload, range_bytes: u64, count: usize) -> Vec<Access> {
        let mut accesses = Accesses::new(workload, range_bytes, 1);
        (0..count).map(|_| accesses.next_access()).collect()
    }

    #[test]
    fn random_accesses_reach_every_whole_block_of_the_range_and_no_other() {
        let accesses = take(Workload::random(0, 4096, 1), 10 * 4096 + 512, 1000);
        let offsets: BTreeSet<u64> = accesses.iter().map(|access| access.offset).collect();
        assert_eq!(offsets, (0..10).map(|block| block * 4096).collect());
        assert!(accesses.iter().all(|access| access.bytes == 4096));
    }

    #[test]
    fn a_sequential_pass_covers_the_range_exactly_and_wraps_around() {
        let accesses = take(Workload::sequential(100, 4096, 1), 2 * 4096 + 512, 4);
        let extents: Vec<_> = accesses.iter().map(|access| (access.offset, access.bytes)).collect();
        assert_eq!(extents, [(0, 4096), (4096, 4096), (8192, 512), (0, 4096)]);
    }

    #[test]
    fn a_skewed_workload_prefers_the_first_tenth() {
        let accesses = take(Workload { hot_percent: 89, ..Workload::random(0, 4096, 1) }, 4_096_000, 10_000);
        assert!((8900..9100).contains(&accesses.iter().filter(|access| access.offset < 409_600).count()));
    }

    #[test]
    fn the_share_of_writes_is_the_workloads() {
        let writes = |percent| {
            let accesses = take(Workload::random(percent, 4096, 1), 1 << 20, 10_000);
            accesses.iter().filter(|access| access.writes).count()
        };
        assert_eq!((writes(0), writes(100)), (0, 10_000));
        assert!((2800..3200).contains(&writes(30)));
    }

    #[test]
    fn no_sector_of_a_write_is_zero_or_repeats() {
        let mut contents = Contents::new(1 << 20, 0);
        let (first, second) = (contents.next_block(), contents.next_block());
        let sectors: BTreeSet<&[u8]> = first.chunks(512).collect();
        assert_eq!(sectors.len(), 2048);
        assert!(!sectors.contains([0; 512].as_slice()));
        assert_ne!(first, second);
    }
}
