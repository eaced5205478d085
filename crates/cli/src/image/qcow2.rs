//! Reads and writes QEMU's qcow2 format (docs/interop/qcow2.txt of QEMU). Images are written in version 3,
//! sequentially, so that they can go to a pipe.
//!
//! The allocation is known before anything is written, so the tables come first, followed by the data in guest cluster
//! order, without gaps. All numbers are big-endian. Compressed clusters and subclusters are left to QEMU's tools.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use super::file::ImageFile;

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
    #[must_use]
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
    #[must_use]
    pub fn has(&self, cluster: u64) -> bool {
        self.words.get((cluster / 64) as usize).is_some_and(|word| word & 1 << (cluster % 64) != 0)
    }

    /// The number of clusters in the set.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The first cluster in the set at or after `cluster`.
    #[must_use]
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
    /// Its file.
    pub name: String,
    /// Its format.
    pub format: &'static str,
    /// The digest of its contents.
    pub digest: Option<u64>,
}

/// The layout of an image to be written.
pub struct Layout {
    size_bytes: u64,
    mapped: Clusters,
    /// The clusters that read as zeros, whatever the backing file contains.
    zeros: Clusters,
    backing: Option<Backing>,
    /// The size in clusters of the refcount table, refcount blocks, L1 table and L2 tables, in file order.
    refcount_table: u64,
    refcount_blocks: u64,
    l1_clusters: u64,
    l2_clusters: u64,
}

impl Layout {
    /// The layout for these clusters. `zeros` and `mapped` must be disjoint.
    #[must_use]
    pub fn new(size_bytes: u64, mapped: Clusters, zeros: Clusters, backing: Option<Backing>) -> Self {
        let tables = size_bytes.div_ceil(TABLE_SPAN);
        let mut layout = Self {
            size_bytes,
            mapped,
            zeros,
            backing,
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

    /// Bytes of the whole image.
    #[cfg(test)]
    fn image_bytes(&self) -> u64 {
        self.clusters() * CLUSTER_BYTES
    }

    /// The clusters whose data follows the tables, in ascending order.
    #[must_use]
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
        if let Some(backing) = &self.backing {
            extend(BACKING_FORMAT, backing.format.as_bytes());
            if let Some(digest) = backing.digest {
                extend(BASE_DIGEST, &digest.to_be_bytes());
            }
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
        let (first, end) = (table * ENTRIES_IN_CLUSTER, (table + 1) * ENTRIES_IN_CLUSTER);
        [&self.mapped, &self.zeros].iter().any(|set| set.next(first).is_some_and(|next| next < end))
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

/// Why a file cannot be read as a qcow2 image.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// Reading failed.
    #[error("{0}")]
    File(#[from] io::Error),
    /// The file is not a qcow2 image.
    #[error("it is not a qcow2 image")]
    NoImage,
    /// The image is damaged.
    #[error("the image is damaged or truncated: {0}; run `qemu-img check` for details")]
    Damaged(&'static str),
    /// The image uses an unsupported feature.
    #[error("it {0}: convert it to a plain image with `qemu-img convert -O qcow2`")]
    Unknown(&'static str),
    /// It has compressed clusters or subclusters.
    #[error("it can only be read with qemu-img")]
    NeedsQemu,
}

impl From<ImageError> for io::Error {
    fn from(error: ImageError) -> Self {
        match error {
            ImageError::File(error) => error,
            error => super::refused(error.to_string()),
        }
    }
}

/// The contents of one guest cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterMapping {
    /// Data stored in the file.
    Data {
        /// Offset in the file.
        at: u64,
        /// Bytes.
        length: u64,
    },
    /// Zeros.
    Zeros {
        /// Bytes.
        length: u64,
    },
    /// A compressed cluster.
    Compressed,
}

/// An image opened for reading.
pub struct Image {
    file: File,
    /// Where the image begins in the file.
    file_offset: u64,
    file_bytes: u64,
    size_bytes: u64,
    cluster_bits: u32,
    is_version_3: bool,
    has_subclusters: bool,
    backing: Option<String>,
    base: Option<u64>,
    tables: Vec<u64>,
}

impl Image {
    /// Reads the header and the L1 table.
    ///
    /// # Errors
    /// If the file is not a supported qcow2 image.
    pub fn open(file: &ImageFile) -> Result<Self, ImageError> {
        let mut header = file.bytes(0, CLUSTER_BYTES)?;
        let length = header.len();
        header.resize(CLUSTER_BYTES as usize, 0);
        let u32_at =
            |at: usize| u32::from_be_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]);
        let u64_at = |at: usize| u64::from(u32_at(at)) << 32 | u64::from(u32_at(at + 4));
        let version = u32_at(4);
        if header[..4] != MAGIC || !matches!(version, 2 | 3) || length < OLD_HEADER_BYTES {
            return Err(ImageError::NoImage);
        }
        let features = if version == 3 { u64_at(72) } else { 0 };
        let (cluster_bits, first_level_entries) = (u32_at(20), u32_at(36));
        for (is_so, what) in [
            (u32_at(32) != 0, "is encrypted"),
            (features & 1 << 2 != 0, "has its data in another file"),
            (features >> 5 != 0, "uses unsupported features"),
        ] {
            if is_so {
                return Err(ImageError::Unknown(what));
            }
        }
        let size_bytes = u64_at(24);
        if features & 1 << 1 != 0 {
            return Err(ImageError::Damaged("it is marked as corrupt"));
        }
        if !(9..=21).contains(&cluster_bits) || size_bytes > MAX_BYTES {
            return Err(ImageError::Damaged("its sizes are out of bounds"));
        }
        let has_subclusters = features & 1 << 4 != 0;
        let span = 1u64 << (2 * cluster_bits - 3);
        if u64::from(first_level_entries) < size_bytes.div_ceil(span) {
            return Err(ImageError::Damaged("its L1 table is too short"));
        }
        let name =
            (u64_at(8) != 0).then(|| file.bytes(u64_at(8), u64::from(u32_at(16).min(1023)))).transpose()?;
        let (mut at, mut base) = (if version == 3 { u32_at(100) as usize } else { OLD_HEADER_BYTES }, None);
        while at + 16 <= header.len() && u32_at(at) != 0 {
            base = base.or((u32_at(at) == BASE_DIGEST).then(|| u64_at(at + 8)));
            at += 8 + (u32_at(at + 4) as usize).next_multiple_of(8);
        }
        let mut image = Self {
            file: file.file.try_clone()?,
            file_offset: file.offset,
            file_bytes: file.length,
            size_bytes,
            cluster_bits,
            is_version_3: version == 3,
            has_subclusters,
            backing: name.map(|name| String::from_utf8_lossy(&name).into_owned()),
            base,
            tables: Vec::new(),
        };
        image.tables = image.entries(u64_at(40), size_bytes.div_ceil(span))?;
        Ok(image)
    }

    /// Checks that every cluster is within the file, and that the image can be read without QEMU.
    ///
    /// # Errors
    /// [`ImageError::NeedsQemu`] if nothing worse was found.
    pub fn check(&self) -> Result<(), ImageError> {
        let mut is_compressed = false;
        self.parts(|_, part| {
            is_compressed |= part == ClusterMapping::Compressed;
            Ok::<_, ImageError>(())
        })?;
        if is_compressed { Err(ImageError::NeedsQemu) } else { Ok(()) }
    }

    /// Bytes of the volume.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// The name of the backing file.
    #[must_use]
    pub fn backing(&self) -> Option<&str> {
        self.backing.as_deref()
    }

    /// The digest of the backing file's contents, if gemel exported this image.
    #[must_use]
    pub fn base(&self) -> Option<u64> {
        self.base
    }

    /// Calls `found` for each allocated or zero cluster, in ascending order, until it fails.
    ///
    /// # Errors
    /// When the image is damaged, or `found` fails.
    pub fn parts<E: From<ImageError>>(
        &self,
        mut found: impl FnMut(u64, ClusterMapping) -> Result<(), E>,
    ) -> Result<(), E> {
        if self.has_subclusters {
            return Err(ImageError::NeedsQemu.into());
        }
        let cluster_bytes = 1u64 << self.cluster_bits;
        let entries = cluster_bytes / ENTRY_BYTES;
        for (index, table) in (0..).zip(&self.tables) {
            let at = table & OFFSET_BITS;
            if at == 0 {
                continue;
            }
            let first = index * entries * cluster_bytes;
            let count = entries.min((self.size_bytes - first).div_ceil(cluster_bytes));
            for (number, entry) in (0..).zip(self.entries(at, count)?) {
                let offset = first + number * cluster_bytes;
                let length = cluster_bytes.min(self.size_bytes - offset);
                let at = entry & OFFSET_BITS;
                let (part, end) = if entry & COMPRESSED != 0 {
                    // The file has to reach into the last of its sectors.
                    let shift = 62 - (self.cluster_bits - 8);
                    let (at, more_sectors) =
                        (entry & ((1 << shift) - 1), (entry & (COMPRESSED - 1)) >> shift);
                    (ClusterMapping::Compressed, (at / 512 + more_sectors) * 512 + 1)
                } else if entry & READS_AS_ZEROS != 0 && self.is_version_3 {
                    (ClusterMapping::Zeros { length }, 0)
                } else if at != 0 {
                    (ClusterMapping::Data { at, length }, at + length)
                } else {
                    continue;
                };
                if end > self.file_bytes {
                    return Err(ImageError::Damaged("data lies beyond the end of the file").into());
                }
                found(offset, part)?;
            }
        }
        Ok(())
    }

    /// Reads the data of a cluster.
    ///
    /// # Errors
    /// When the file can't be read.
    pub fn read(&self, at: u64, length: u64) -> io::Result<Vec<u8>> {
        let mut data = vec![0; length as usize];
        self.file.read_exact_at(&mut data, self.file_offset + at)?;
        Ok(data)
    }

    fn entries(&self, at: u64, count: u64) -> Result<Vec<u64>, ImageError> {
        let length = count.saturating_mul(ENTRY_BYTES);
        if at.checked_add(length).is_none_or(|end| end > self.file_bytes) {
            return Err(ImageError::Damaged("a table lies beyond the end of the file"));
        }
        let bytes = self.read(at, length)?;
        Ok(bytes.as_chunks::<8>().0.iter().map(|entry| u64::from_be_bytes(*entry)).collect())
    }
}

const MAGIC: [u8; 4] = *b"QFI\xfb";
const CLUSTER_BITS: u32 = 16;
const ENTRY_BYTES: u64 = 8;
const ENTRIES_IN_CLUSTER: u64 = CLUSTER_BYTES / ENTRY_BYTES;
/// The bytes of the volume that one L2 table covers.
const TABLE_SPAN: u64 = ENTRIES_IN_CLUSTER * CLUSTER_BYTES;
/// Refcounts have 2^4 bits.
const REFCOUNT_ORDER: u32 = 4;
const REFCOUNTS_PER_CLUSTER: u64 = CLUSTER_BYTES / 2;
const HEADER_BYTES: u32 = 104;
/// The header size of version 2.
const OLD_HEADER_BYTES: usize = 72;
/// Header extension: the format of the backing file.
const BACKING_FORMAT: u32 = 0xe279_2aca;
/// Header extension specific to gemel: the digest of the backing file's contents.
const BASE_DIGEST: u32 = u32::from_be_bytes(*b"geml");
/// The entry's cluster has a refcount of exactly one.
const FLAG_COPIED: u64 = 1 << 63;
const COMPRESSED: u64 = 1 << 62;
const READS_AS_ZEROS: u64 = 1;
const OFFSET_BITS: u64 = 0x00ff_ffff_ffff_fe00;
/// A PiB: more than any volume.
const MAX_BYTES: u64 = 1 << 50;

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn made(size_bytes: u64, data: &[u64], zeros: &[u64], backing: Option<&str>) -> Vec<u8> {
        let (mut mapped, mut empty) = (Clusters::none(size_bytes), Clusters::none(size_bytes));
        data.iter().for_each(|cluster| mapped.add(cluster * CLUSTER_BYTES, 1));
        zeros.iter().for_each(|cluster| empty.add(cluster * CLUSTER_BYTES, 1));
        let backing = backing.map(|name| Backing { name: name.to_owned(), format: "raw", digest: Some(7) });
        let layout = Layout::new(size_bytes, mapped, empty, backing);
        let mut image = Vec::new();
        layout.write_tables(&mut image).unwrap();
        for cluster in data {
            image.extend(vec![*cluster as u8 + 1; CLUSTER_BYTES as usize]);
        }
        assert_eq!(image.len() as u64, layout.image_bytes());
        image
    }

    fn file_of(image: &[u8]) -> tempfile::NamedTempFile {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(image).unwrap();
        file
    }

    fn parts(image: &[u8]) -> Result<Vec<(u64, ClusterMapping)>, ImageError> {
        let image = Image::open(&ImageFile::unpacked(image).unwrap())?;
        let mut all = Vec::new();
        image.parts(|offset, part| {
            all.push((offset, part));
            Ok::<_, ImageError>(())
        })?;
        Ok(all)
    }

    #[test]
    fn what_is_made_is_read_again() {
        let size = (600 << 20) + 4096;
        let image = made(size, &[0, 7, 8192, 9600], &[3, 9000], None);
        let at = |cluster: u64| cluster * CLUSTER_BYTES;
        let first = image.len() as u64 - 4 * CLUSTER_BYTES;
        let data = |number, length| ClusterMapping::Data { at: first + number * CLUSTER_BYTES, length };
        let expected = [
            (0, data(0, CLUSTER_BYTES)),
            (at(3), ClusterMapping::Zeros { length: CLUSTER_BYTES }),
            (at(7), data(1, CLUSTER_BYTES)),
            (at(8192), data(2, CLUSTER_BYTES)),
            (at(9000), ClusterMapping::Zeros { length: CLUSTER_BYTES }),
            (at(9600), data(3, 4096)),
        ];
        assert_eq!(parts(&image).unwrap(), expected);
    }

    /// `qemu-img check` accepts the written images.
    #[test]
    fn qemu_takes_them() {
        for (size, data) in
            [(4096, vec![]), (1 << 20, vec![0, 15]), (3 << 30, (0..200).map(|n| n * 240).collect())]
        {
            let image = file_of(&made(size, &data, &[1], None));
            let checked =
                Command::new("qemu-img").args(["check", "-f", "qcow2"]).arg(image.path()).output().unwrap();
            assert!(checked.status.success(), "{size}: {}", String::from_utf8_lossy(&checked.stdout));
        }
    }

    #[test]
    fn an_overlay_names_its_backing_file_and_its_digest() {
        let file = ImageFile::unpacked(&made(1 << 20, &[0], &[], Some("base"))[..]).unwrap();
        let image = Image::open(&file).unwrap();
        assert_eq!((image.backing(), image.base()), (Some("base"), Some(7)));
    }

    #[test]
    fn damage_is_no_panic() {
        let image = made(1 << 20, &[0, 5], &[3], Some("base"));
        for length in (0..120).chain([CLUSTER_BYTES as usize, image.len() - 2 * CLUSTER_BYTES as usize - 1]) {
            assert!(parts(&image[..length]).is_err(), "{length}");
        }
        for at in 0..HEADER_BYTES as usize {
            let mut damaged = image.clone();
            damaged[at] ^= 0x80;
            let _ = parts(&damaged);
        }
    }

    #[test]
    fn what_is_not_known_is_refused() {
        let image = made(1 << 20, &[0], &[], None);
        let with = |at: usize, value: u8| {
            let mut other = image.clone();
            other[at] = value;
            parts(&other)
        };
        assert!(matches!(with(35, 1), Err(ImageError::Unknown("is encrypted"))));
        assert!(matches!(with(79, 4), Err(ImageError::Unknown("has its data in another file"))));
        assert!(matches!(with(79, 16), Err(ImageError::NeedsQemu)));
        assert!(matches!(with(79, 32), Err(ImageError::Unknown(_))));
        assert!(matches!(with(79, 2), Err(ImageError::Damaged(_))));
        assert!(matches!(with(7, 4), Err(ImageError::NoImage)));
        assert!(with(79, 1).is_ok(), "counts of references that are not up to date do not matter");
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
