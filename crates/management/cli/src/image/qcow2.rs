//! Reads QEMU's qcow2 format (docs/interop/qcow2.txt of QEMU). [`gemel_image::qcow2`] writes it.
//!
//! All numbers are big-endian. Compressed clusters and subclusters are left to QEMU's tools.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::file::ImageFile;
use super::format::HEAD_BYTES;
use super::header::field;
use crate::args::Sector;
use gemel_image::BaseDigest;
use gemel_image::qcow2::{
    BASE_CRC_SUM, BASE_HASH, CLUSTER_BYTES, ENTRY_BYTES, HEADER_BYTES, IMAGE_LENGTH, MAGIC, READS_AS_ZEROS,
    SECTOR_SIZES,
};

/// Why a file cannot be read as a qcow2 image.
#[derive(Debug, thiserror::Error)]
pub enum ImageError {
    /// Reading failed.
    #[error("{0}")]
    File(#[from] io::Error),
    /// The file is not a qcow2 image.
    #[error("it is not a qcow2 image")]
    NoImage,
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
    Zeros {
        /// Bytes.
        length: u64,
    },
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
    base: Option<BaseDigest>,
    sector: Option<Sector>,
    tables: Vec<u64>,
}

impl Image {
    /// Reads the header and the L1 table.
    ///
    /// # Errors
    /// If the file is not a supported qcow2 image.
    pub fn open(file: &ImageFile) -> Result<Self, ImageError> {
        let mut header = file.bytes_at(0, CLUSTER_BYTES)?;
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
        let name = (u64_at(8) != 0)
            .then(|| file.bytes_at(u64_at(8), u64::from(u32_at(16).min(1023))))
            .transpose()?;
        let (mut at, mut base) = (if version == 3 { u32_at(100) as usize } else { OLD_HEADER_BYTES }, None);
        let (mut sector, mut hash) = (None, None);
        while at + 16 <= header.len() && u32_at(at) != 0 {
            base = base.or((u32_at(at) == BASE_CRC_SUM).then(|| u64_at(at + 8)));
            hash = hash.or((u32_at(at) == BASE_HASH).then(|| field(&header, at + 8)));
            if u32_at(at) == SECTOR_SIZES
                && let sizes @ ((512, 512 | 4096) | (4096, 4096)) = (u32_at(at + 8), u32_at(at + 12))
            {
                sector = Some(Sector { bytes: sizes.0, physical_bytes: sizes.1 });
            }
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
            base: base.map(|crc_sum| BaseDigest { crc_sum, hash }),
            sector,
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
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// The name of the backing file.
    pub fn backing(&self) -> Option<&str> {
        self.backing.as_deref()
    }

    /// The digest of the backing file's contents, if gemel exported this image.
    pub fn base(&self) -> Option<BaseDigest> {
        self.base
    }

    /// Whether gemel exported this image.
    pub fn is_export(&self) -> bool {
        self.sector.is_some() || self.base.is_some()
    }

    /// The sector sizes of the volume, if gemel exported this image.
    pub fn sector(&self) -> Option<Sector> {
        self.sector
    }

    /// The first bytes of the disk.
    ///
    /// # Errors
    /// When the image is damaged, or can't be read.
    pub fn head(&self) -> io::Result<Vec<u8>> {
        let mut head = vec![0; HEAD_BYTES as usize];
        // `Err(None)` ends the walk.
        let walked = self.parts(|offset, part| match part {
            _ if offset >= HEAD_BYTES => Err(None),
            ClusterMapping::Data { at, length } => {
                let data = self.read(at, length.min(HEAD_BYTES - offset)).map_err(ImageError::File)?;
                head[offset as usize..][..data.len()].copy_from_slice(&data);
                Ok(())
            }
            ClusterMapping::Zeros { .. } | ClusterMapping::Compressed => Ok(()),
        });
        walked.err().flatten().map_or(Ok(head), |error: ImageError| Err(error.into()))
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
                } else if !at.is_multiple_of(cluster_bytes) {
                    return Err(ImageError::Damaged("a cluster is not aligned").into());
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

/// The length of the file that begins with `head`, if it is a qcow2 image as gemel wrote it.
pub fn recorded_length(head: &[u8]) -> Option<u64> {
    let at = HEADER_BYTES as usize;
    (head.starts_with(&MAGIC) && field(head, at) == IMAGE_LENGTH.to_be_bytes())
        .then(|| u64::from_be_bytes(field(head, at + 8)))
}

/// The header size of version 2.
const OLD_HEADER_BYTES: usize = 72;
const COMPRESSED: u64 = 1 << 62;
const OFFSET_BITS: u64 = 0x00ff_ffff_ffff_fe00;
/// A PiB: more than any volume.
const MAX_BYTES: u64 = 1 << 50;

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::Command;

    use super::*;
    use crate::image::unpack::Spool;
    use gemel_image::qcow2::{Backing, Clusters, Layout};

    const BASE: BaseDigest = BaseDigest { crc_sum: 7, hash: Some([8; 32]) };

    fn made(size_bytes: u64, data: &[u64], zeros: &[u64], backing: Option<&str>) -> Vec<u8> {
        let (mut mapped, mut empty) = (Clusters::none(size_bytes), Clusters::none(size_bytes));
        data.iter().for_each(|cluster| mapped.add(cluster * CLUSTER_BYTES, 1));
        zeros.iter().for_each(|cluster| empty.add(cluster * CLUSTER_BYTES, 1));
        let backing =
            backing.map(|name| Backing { name: name.to_owned(), format: "raw", digest: Some(BASE) });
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
        let image = Image::open(&Spool::unpack(image, None).unwrap())?;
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
        let file = Spool::unpack(&made(1 << 20, &[0], &[], Some("base"))[..], None).unwrap();
        let image = Image::open(&file).unwrap();
        assert_eq!((image.backing(), image.base()), (Some("base"), Some(BASE)));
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
}
