//! Writes QEMU's qcow2 format (docs/interop/qcow2.txt of QEMU), in version 3 and sequentially, so that an image can go
//! to a pipe.
//!
//! The allocation is known before anything is written, so the tables come first, followed by the data in guest cluster
//! order, without gaps. All numbers are big-endian. The command line has the reader, which also tests these images.

use std::io::{self, Write};

use crate::BaseDigest;

/// The cluster size of written images, which is QEMU's default.
pub const CLUSTER_BYTES: u64 = 1 << CLUSTER_BITS;

/// A bitmap of clusters. It takes 2 MiB per TiB of the volume.
#[derive(Clone, Debug, Default)]
pub struct Clusters {
    words: Vec<u64>,
    count: u64,
}

impl Clusters {
    /// An empty set for a volume of this size.
    pub fn none(size_bytes: u64) -> Self {
        let words = size_bytes.div_ceil(CLUSTER_BYTES).div_ceil(64);
        Self { words: vec![0; usize::try_from(words).unwrap_or(usize::MAX)], count: 0 }
    }

    /// Adds the clusters of a byte range, which must be within the volume.
    pub fn add(&mut self, offset: u64, length: u64) {
        for cluster in offset / CLUSTER_BYTES..(offset + length).div_ceil(CLUSTER_BYTES) {
            let word = &mut self.words[(cluster / 64) as usize];
            self.count += u64::from(*word & 1 << (cluster % 64) == 0);
            *word |= 1 << (cluster % 64);
        }
    }

    /// Whether the set contains `cluster`.
    pub fn has(&self, cluster: u64) -> bool {
        self.words.get((cluster / 64) as usize).is_some_and(|word| word & 1 << (cluster % 64) != 0)
    }

    /// The number of clusters in the set.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The first cluster in the set at or after `cluster`.
    pub fn next(&self, cluster: u64) -> Option<u64> {
        let mut index = (cluster / 64) as usize;
        let mut word = self.words.get(index)? & (u64::MAX << (cluster % 64));
        loop {
            if word != 0 {
                return Some(index as u64 * 64 + u64::from(word.trailing_zeros()));
            }
            index += 1;
            word = *self.words.get(index)?;
        }
    }
}

/// The backing file of an overlay.
pub struct Backing {
    pub name: String,
    pub format: &'static str,
    /// The digest of its contents.
    pub digest: Option<BaseDigest>,
}

/// The layout of an image to be written.
pub struct Layout {
    size_bytes: u64,
    mapped: Clusters,
    /// The clusters that read as zeros, whatever the backing file contains.
    zeros: Clusters,
    backing: Option<Backing>,
    sector_sizes: Option<[u32; 2]>,
    /// The size in clusters of the refcount table, refcount blocks, L1 table and L2 tables, in file order.
    refcount_table: u64,
    refcount_blocks: u64,
    l1_clusters: u64,
    l2_clusters: u64,
}

impl Layout {
    /// The layout for these clusters. `zeros` and `mapped` must be disjoint.
    pub fn new(size_bytes: u64, mapped: Clusters, zeros: Clusters, backing: Option<Backing>) -> Self {
        let tables = size_bytes.div_ceil(TABLE_SPAN);
        let mut layout = Self {
            size_bytes,
            mapped,
            zeros,
            backing,
            sector_sizes: None,
            refcount_table: 1,
            refcount_blocks: 1,
            l1_clusters: (tables * ENTRY_BYTES).div_ceil(CLUSTER_BYTES).max(1),
            l2_clusters: 0,
        };
        layout.l2_clusters = (0..tables).filter(|table| layout.has_table(*table)).count() as u64;
        // The refcount structures count themselves too, so iterate until their size is stable.
        loop {
            let blocks = layout.clusters().div_ceil(REFCOUNTS_PER_CLUSTER);
            let table = (blocks * ENTRY_BYTES).div_ceil(CLUSTER_BYTES);
            if (blocks, table) == (layout.refcount_blocks, layout.refcount_table) {
                return layout;
            }
            (layout.refcount_blocks, layout.refcount_table) = (blocks, table);
        }
    }

    /// Records the volume's logical and physical sector size.
    #[must_use]
    pub fn with_sector_sizes(self, logical_bytes: u32, physical_bytes: u32) -> Self {
        Self { sector_sizes: Some([logical_bytes, physical_bytes]), ..self }
    }

    /// Bytes of the whole image.
    pub fn image_bytes(&self) -> u64 {
        self.clusters() * CLUSTER_BYTES
    }

    /// The clusters whose data follows the tables, in ascending order.
    pub fn mapped(&self) -> &Clusters {
        &self.mapped
    }

    /// Writes everything before the data.
    ///
    /// # Errors
    /// If writing fails.
    pub fn write_tables(&self, output: &mut impl Write) -> io::Result<()> {
        self.write_header(output)?;
        let mut table = Table::default();
        for block in 0..self.refcount_blocks {
            table.put((1 + self.refcount_table + block) * CLUSTER_BYTES, output)?;
        }
        table.finish(self.refcount_table, output)?;
        self.write_references(output)?;
        let mut table = Table::default();
        let mut second = self.second_level_at();
        for index in 0..self.size_bytes.div_ceil(TABLE_SPAN) {
            let is_there = self.has_table(index);
            table.put(if is_there { (second * CLUSTER_BYTES) | FLAG_COPIED } else { 0 }, output)?;
            second += u64::from(is_there);
        }
        table.finish(self.l1_clusters, output)?;
        let mut data = self.data_at();
        for index in (0..self.size_bytes.div_ceil(TABLE_SPAN)).filter(|index| self.has_table(*index)) {
            let mut table = Table::default();
            for cluster in index * ENTRIES_IN_CLUSTER..(index + 1) * ENTRIES_IN_CLUSTER {
                let entry = match (self.mapped.has(cluster), self.zeros.has(cluster)) {
                    (true, _) => {
                        data += 1;
                        ((data - 1) * CLUSTER_BYTES) | FLAG_COPIED
                    }
                    (false, true) => READS_AS_ZEROS,
                    (false, false) => 0,
                };
                table.put(entry, output)?;
            }
            table.finish(1, output)?;
        }
        Ok(())
    }

    fn write_header(&self, output: &mut impl Write) -> io::Result<()> {
        let mut header = Vec::with_capacity(CLUSTER_BYTES as usize);
        let name = self.backing.as_ref().map_or("", |backing| &backing.name);
        let mut extensions = Vec::new();
        let mut extend = |kind: u32, data: &[u8]| {
            extensions.extend([&kind.to_be_bytes(), &(data.len() as u32).to_be_bytes(), data].concat());
            extensions.resize(extensions.len().next_multiple_of(8), 0);
        };
        extend(IMAGE_LENGTH, &self.image_bytes().to_be_bytes());
        if let Some(backing) = &self.backing {
            extend(BACKING_FORMAT, backing.format.as_bytes());
            if let Some(digest) = backing.digest {
                extend(BASE_CRC_SUM, &digest.crc_sum.to_be_bytes());
                if let Some(hash) = digest.hash {
                    extend(BASE_HASH, &hash);
                }
            }
        }
        if let Some(sizes) = self.sector_sizes {
            extend(SECTOR_SIZES, sizes.map(u32::to_be_bytes).as_flattened());
        }
        extend(0, &[]);
        let name_at = HEADER_BYTES as usize + extensions.len();
        header.extend(MAGIC);
        header.extend(3u32.to_be_bytes());
        header.extend(if name.is_empty() { 0 } else { name_at as u64 }.to_be_bytes());
        header.extend((name.len() as u32).to_be_bytes());
        header.extend(CLUSTER_BITS.to_be_bytes());
        header.extend(self.size_bytes.to_be_bytes());
        header.extend(0u32.to_be_bytes()); // not encrypted
        header.extend((self.size_bytes.div_ceil(TABLE_SPAN) as u32).to_be_bytes());
        header.extend((self.first_level_at() * CLUSTER_BYTES).to_be_bytes());
        header.extend(CLUSTER_BYTES.to_be_bytes());
        header.extend((self.refcount_table as u32).to_be_bytes());
        header.extend([0; 12]); // no snapshots inside
        header.extend([0; 24]); // no features
        header.extend(REFCOUNT_ORDER.to_be_bytes());
        header.extend(HEADER_BYTES.to_be_bytes());
        header.extend(extensions);
        header.extend(name.as_bytes());
        header.resize(CLUSTER_BYTES as usize, 0);
        output.write_all(&header)
    }

    /// Writes the refcount blocks. Every cluster has a refcount of one.
    fn write_references(&self, output: &mut impl Write) -> io::Result<()> {
        let mut left = self.clusters();
        for _ in 0..self.refcount_blocks {
            let count = left.min(REFCOUNTS_PER_CLUSTER);
            let mut block = 1u16.to_be_bytes().repeat(count as usize);
            block.resize(CLUSTER_BYTES as usize, 0);
            output.write_all(&block)?;
            left -= count;
        }
        Ok(())
    }

    /// Whether the range of this L2 table contains any allocated or zero cluster.
    fn has_table(&self, table: u64) -> bool {
        let count = (ENTRIES_IN_CLUSTER / 64) as usize;
        let has_any =
            |set: &Clusters| set.words.iter().skip(table as usize * count).take(count).any(|word| *word != 0);
        has_any(&self.mapped) || has_any(&self.zeros)
    }

    fn first_level_at(&self) -> u64 {
        1 + self.refcount_table + self.refcount_blocks
    }

    fn second_level_at(&self) -> u64 {
        self.first_level_at() + self.l1_clusters
    }

    fn data_at(&self) -> u64 {
        self.second_level_at() + self.l2_clusters
    }

    fn clusters(&self) -> u64 {
        self.data_at() + self.mapped.count()
    }
}

/// Writes entries of 8 bytes, a cluster at a time.
#[derive(Default)]
struct Table {
    pending: Vec<u8>,
    written: u64,
}

impl Table {
    fn put(&mut self, entry: u64, output: &mut impl Write) -> io::Result<()> {
        self.pending.extend(entry.to_be_bytes());
        if self.pending.len() as u64 == CLUSTER_BYTES { self.flush(output) } else { Ok(()) }
    }

    fn finish(mut self, clusters: u64, output: &mut impl Write) -> io::Result<()> {
        while self.written < clusters {
            self.flush(output)?;
        }
        Ok(())
    }

    fn flush(&mut self, output: &mut impl Write) -> io::Result<()> {
        self.pending.resize(CLUSTER_BYTES as usize, 0);
        output.write_all(&self.pending)?;
        self.pending.clear();
        self.written += 1;
        Ok(())
    }
}

/// The first bytes of an image.
pub const MAGIC: [u8; 4] = *b"QFI\xfb";
/// The size of an entry in the L1, L2 and refcount tables.
pub const ENTRY_BYTES: u64 = 8;
/// The header size of written images.
pub const HEADER_BYTES: u32 = 104;
/// Header extension specific to gemel: the hash of the backing file's contents.
pub const BASE_HASH: u32 = u32::from_be_bytes(*b"gemh");
/// Header extension specific to gemel: their CRC sum.
pub const BASE_CRC_SUM: u32 = u32::from_be_bytes(*b"geml");
/// Header extension specific to gemel: the logical and the physical sector size in bytes, as two 32-bit numbers.
pub const SECTOR_SIZES: u32 = u32::from_be_bytes(*b"gems");
/// Header extension specific to gemel, always the first: the length of the file. It tells an export from a raw copy of
/// a volume that holds one.
pub const IMAGE_LENGTH: u32 = u32::from_be_bytes(*b"geme");
/// The flag of an L2 entry whose cluster reads as zeros.
pub const READS_AS_ZEROS: u64 = 1;
const CLUSTER_BITS: u32 = 16;
const ENTRIES_IN_CLUSTER: u64 = CLUSTER_BYTES / ENTRY_BYTES;
/// The bytes of the volume that one L2 table covers.
const TABLE_SPAN: u64 = ENTRIES_IN_CLUSTER * CLUSTER_BYTES;
/// Refcounts have 2^4 bits.
const REFCOUNT_ORDER: u32 = 4;
const REFCOUNTS_PER_CLUSTER: u64 = CLUSTER_BYTES / 2;
/// Header extension: the format of the backing file.
const BACKING_FORMAT: u32 = 0xe279_2aca;
/// The entry's cluster has a refcount of exactly one.
const FLAG_COPIED: u64 = 1 << 63;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_sparse_volume_has_only_the_tables_that_it_needs() {
        let size_bytes = 64 << 40;
        let mut mapped = Clusters::none(size_bytes);
        mapped.add(TABLE_SPAN - 1, 2);
        mapped.add(size_bytes - 1, 1);
        assert_eq!(Layout::new(size_bytes, mapped, Clusters::default(), None).l2_clusters, 3);
    }

    #[test]
    fn clusters_are_found_in_order() {
        let mut clusters = Clusters::none(300 * CLUSTER_BYTES);
        clusters.add(10, 1);
        clusters.add(64 * CLUSTER_BYTES - 1, 2);
        clusters.add(299 * CLUSTER_BYTES, CLUSTER_BYTES);
        let (mut found, mut from) = (Vec::new(), 0);
        while let Some(cluster) = clusters.next(from) {
            found.push(cluster);
            from = cluster + 1;
        }
        assert_eq!((found, clusters.count()), (vec![0, 63, 64, 299], 4));
    }
}
