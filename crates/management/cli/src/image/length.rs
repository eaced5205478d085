//! Checks the length of a raw image. Such an image records none, so a truncated one looks like a smaller disk.

use std::io;

use super::header::field;
use super::refused;
use gemel_base::partitions::{PartitionTable, partitions_end};

/// What a raw image's length is compared with.
#[derive(Clone, Copy)]
pub struct ExpectedLength {
    /// From `--size`, which replaces all other evidence.
    pub given_bytes: Option<u64>,
    /// What the disk's contents or an OVF descriptor need.
    pub min_bytes: u64,
    pub evidence: Evidence,
}

/// Why an image that holds its `min_bytes` may be taken for whole.
#[derive(Clone, Copy)]
pub enum Evidence {
    /// It is a block device, or a member of an archive.
    Container,
    /// Only if it fills the volume that it overwrites, which has this many bytes.
    Volume(u64),
    /// Its name or `--format` declares it a raw image.
    Declaration,
    None,
}

impl ExpectedLength {
    /// Refuses an image that is truncated, or may be.
    pub fn check(self, length: u64) -> io::Result<()> {
        let Self { given_bytes, min_bytes, evidence } = self;
        let doubt = match (given_bytes, evidence) {
            (Some(given_bytes), _) if length == given_bytes => return Ok(()),
            (Some(given_bytes), _) => {
                let fault = if length < given_bytes { "truncated" } else { "too long" };
                return Err(refused(format!(
                    "it is {fault}: as a raw image it has {length} bytes, and --size gives {given_bytes}"
                )));
            }
            _ if length < min_bytes => format!(
                "it is truncated: its partitions, file system or descriptor need {min_bytes} bytes, and {} bytes of \
                 that are missing",
                min_bytes - length
            ),
            (_, Evidence::Container) => return Ok(()),
            _ if !length.is_multiple_of(SECTOR_BYTES) => {
                format!("it is truncated: it ends inside a sector, after {length} bytes")
            }
            _ if length == min_bytes => return Ok(()),
            (_, Evidence::Volume(volume_bytes)) if length < volume_bytes => {
                format!("it may be truncated: it has {length} bytes, and the volume has {volume_bytes}")
            }
            (_, Evidence::Volume(_) | Evidence::Declaration) => return Ok(()),
            (_, Evidence::None) => {
                format!("it may be truncated: it has {length} bytes, and records neither a format nor a size")
            }
        };
        Err(refused(format!("{doubt}; if it is a whole raw image, give the size of its disk with --size")))
    }
}

/// The size that a disk's partition table, or else its file system or LVM label, records. Zero if it has none of them.
pub fn recorded_bytes(head: &[u8]) -> u64 {
    let le32 = |at| u64::from(u32::from_le_bytes(field(head, at)));
    let le64 = |at| u64::from_le_bytes(field(head, at));
    if let Some(PartitionTable { sector_bytes, end_bytes }) = PartitionTable::find(head) {
        // The backup header is in the disk's last sector.
        let sectors = le64(sector_bytes as usize + 32).saturating_add(1);
        end_bytes.max(sectors.saturating_mul(sector_bytes.into()))
    } else if field(head, 0) == *b"XFSB" {
        u64::from_be_bytes(field(head, 8)).saturating_mul(u32::from_be_bytes(field(head, 4)).into())
    } else if field(head, 3) == *b"NTFS    " {
        // The copy of the boot sector follows the counted ones.
        le64(40).saturating_add(1).saturating_mul(u16::from_le_bytes(field(head, 11)).into())
    } else if let end_bytes @ 1.. = partitions_end(head) {
        end_bytes
    } else if field(head, 512) == *b"LABELONE" {
        // The physical volume's header has a UUID, and then the size.
        le64(512 + le32(512 + 20) as usize + 32)
    } else if field(head, EXT + 56) == [0x53, 0xef] && le32(EXT + 24) <= 6 {
        let high = if le32(EXT + 0x60) & EXT_64_BIT == 0 { 0 } else { le32(EXT + 0x150) };
        (high << 32 | le32(EXT + 4)).saturating_mul(1024 << le32(EXT + 24))
    } else {
        0
    }
}

/// The length of a disk is a multiple of this.
const SECTOR_BYTES: u64 = 512;
/// Where the superblock of ext2, ext3 and ext4 begins.
const EXT: usize = 1024;
const EXT_64_BIT: u64 = 0x80;
