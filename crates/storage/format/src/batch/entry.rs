//! The entries of a batch header: one log record each, in 64 bytes.

use gemel_base::checksum::Crc32;
use gemel_base::codec::{CutShort, Reader};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, BlockIdentity, Version, VolumeId};

use super::{ENCODING_PLAIN, FIXED_BYTES, HeaderError, MAX_ADDRESS, used_bytes};

/// One log record in a batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The volume that it applies to.
    pub volume: VolumeId,
    /// The first block that it applies to.
    pub address: BlockAddress,
    /// The version of the change.
    pub version: Version,
    pub content: Content,
}

/// The change that an [`Entry`] records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    /// New contents of a block.
    Data {
        /// Checksum of the uncompressed block, bound to its identity.
        checksum: Crc32,
    },
    /// The same version of a block at a new location, moved by the cleaner.
    Moved {
        /// As in `Data`.
        checksum: Crc32,
    },
    /// `count` blocks read as zeros from this version on.
    Hole {
        /// Number of blocks.
        count: u64,
    },
    /// The cleaner found this version of the block unrecoverable.
    Lost,
    /// A new version of a block that is unreadable, as in `BlockWrite::Unreadable`.
    Unreadable,
    /// The volume's record: `length` bytes in a block of its own.
    Volume {
        /// Bytes of the record.
        length: u16,
        /// Checksum of the whole block.
        checksum: Crc32,
    },
    /// The volume and all its blocks are deleted.
    VolumeDropped,
    /// A snapshot: the volume's blocks as of this version are retained. Its record takes `length` bytes in a block of
    /// its own.
    Snapshot {
        /// Bytes of the record.
        length: u16,
        /// Checksum of the whole block.
        checksum: Crc32,
    },
    /// The volume is a clone of another volume's snapshot. Its record takes `length` bytes in a block of its own.
    Clone {
        /// Bytes of the record.
        length: u16,
        /// Checksum of the whole block.
        checksum: Crc32,
        origin: VolumeId,
        /// The origin's snapshot.
        snapshot: Version,
    },
    /// `blocks` blocks share data that is elsewhere in the log (a copy). A record of `length` bytes in a
    /// block of its own lists the locations.
    Shared {
        /// Number of blocks.
        blocks: u16,
        /// Bytes of the record.
        length: u16,
        /// Checksum of the whole block.
        checksum: Crc32,
    },
    /// A snapshot is deleted.
    SnapshotDropped { snapshot: Version },
    /// A block of a checkpoint. In the log: a block with compressed data, or one that lists such data.
    Page {
        /// Checksum of the whole block.
        checksum: Crc32,
    },
}

impl Entry {
    /// The identity that a block's checksum is bound to.
    pub fn identity(&self) -> BlockIdentity {
        BlockIdentity { volume: self.volume, address: self.address, version: self.version }
    }

    /// Whether its payload is a record, which replay has to read.
    pub fn has_record(&self) -> bool {
        matches!(
            self.content,
            Content::Volume { .. }
                | Content::Snapshot { .. }
                | Content::Clone { .. }
                | Content::Shared { .. }
        ) || is_directory(self)
    }

    /// Whether it has a payload block.
    pub fn has_payload(&self) -> bool {
        self.stored_checksum().is_some()
    }

    /// The checksum of the payload: its `Crc32::of`, unless the pool has keyed checksums.
    pub fn payload_checksum(&self) -> Option<Crc32> {
        let stored = self.stored_checksum()?;
        match self.content {
            Content::Data { .. } | Content::Moved { .. } => Some(stored.bind(&self.identity())),
            _ => Some(stored),
        }
    }

    fn stored_checksum(&self) -> Option<Crc32> {
        match self.content {
            Content::Data { checksum }
            | Content::Moved { checksum }
            | Content::Volume { checksum, .. }
            | Content::Snapshot { checksum, .. }
            | Content::Clone { checksum, .. }
            | Content::Shared { checksum, .. }
            | Content::Page { checksum } => Some(checksum),
            Content::Hole { .. }
            | Content::Lost
            | Content::Unreadable
            | Content::VolumeDropped
            | Content::SnapshotDropped { .. } => None,
        }
    }
}

/// The volume of records that belong to none.
pub const NO_VOLUME: VolumeId = VolumeId(u32::MAX);

/// Whether a log record's payload is a directory of compressed blocks.
pub fn is_directory(entry: &Entry) -> bool {
    matches!(entry.content, Content::Page { .. })
        && (entry.volume, entry.address) == (NO_VOLUME, BlockAddress(1))
}

/// Appends the data entry `first` with each of `checksums`, for consecutive blocks.
pub fn put_data_entries(bytes: &mut Vec<u8>, first: &Entry, checksums: &[Crc32]) {
    let start = bytes.len();
    put_entry(bytes, first);
    let mut entry: [u8; ENTRY_BYTES] = bytes[start..].try_into().expect("one entry");
    bytes.truncate(start);
    for (address, checksum) in (first.address.0..).map(u64::to_le_bytes).zip(checksums) {
        entry[4..8].copy_from_slice(&checksum.0.to_le_bytes());
        entry[24..32].copy_from_slice(&address);
        entry[56..].copy_from_slice(&address);
        bytes.extend_from_slice(&entry);
    }
}

/// Makes the checksums in an encoded header keyed, given the tags of its payload without the moves. Leaves those of the data entries.
pub fn add_tags(header: &mut [u8], tags: &mut Vec<u32>) {
    let used = used_bytes(header);
    let has_none = |kind| {
        matches!(
            kind,
            TAG_MOVED | TAG_HOLE | TAG_LOST | TAG_UNREADABLE | TAG_VOLUME_DROPPED | TAG_SNAPSHOT_DROPPED
        )
    };
    let mut entries = header[FIXED_BYTES..used]
        .as_chunks_mut::<ENTRY_BYTES>()
        .0
        .iter_mut()
        .filter(|entry| !has_none(entry[0]));
    tags.retain(|tag| {
        entries.next().is_some_and(|entry| {
            entry[4..8].iter_mut().zip(tag.to_le_bytes()).for_each(|(byte, tag)| *byte ^= tag);
            entry[0] == TAG_DATA
        })
    });
}

/// Appends an entry to an encoded header.
pub fn put_entry(bytes: &mut Vec<u8>, entry: &Entry) {
    let (tag, count, checksum) = match entry.content {
        Content::Data { checksum } => (TAG_DATA, 1, checksum),
        Content::Moved { checksum } => (TAG_MOVED, 1, checksum),
        Content::Hole { count } => (TAG_HOLE, count, Crc32(0)),
        Content::Lost => (TAG_LOST, 1, Crc32(0)),
        Content::Unreadable => (TAG_UNREADABLE, 1, Crc32(0)),
        Content::Volume { length, checksum } => (TAG_VOLUME, u64::from(length), checksum),
        Content::VolumeDropped => (TAG_VOLUME_DROPPED, 0, Crc32(0)),
        Content::Snapshot { length, checksum } => (TAG_SNAPSHOT, u64::from(length), checksum),
        Content::SnapshotDropped { .. } => (TAG_SNAPSHOT_DROPPED, 0, Crc32(0)),
        Content::Clone { length, checksum, .. } => (TAG_CLONE, u64::from(length), checksum),
        Content::Shared { blocks, length, checksum } => {
            (TAG_SHARED, u64::from(length) << 16 | u64::from(blocks), checksum)
        }
        Content::Page { checksum } => (TAG_PAGE, 1, checksum),
    };
    // The origin identity, to which the checksum is bound. Normally it is the block's own. For a deleted or cloned
    // snapshot it holds the snapshot's version and volume.
    let (origin, version) = match entry.content {
        Content::SnapshotDropped { snapshot } => (entry.volume, snapshot),
        Content::Clone { origin, snapshot, .. } => (origin, snapshot),
        _ => (entry.volume, entry.version),
    };
    let pair = |low: u32, high: u32| u64::from(low) | u64::from(high) << 32;
    let stored_sectors = (BLOCK_SIZE / 512) as u8;
    let words: [u64; ENTRY_BYTES / 8] = [
        pair(u32::from_le_bytes([tag, ENCODING_PLAIN, stored_sectors, 0]), checksum.0),
        pair(entry.volume.0, entry.version.epoch),
        entry.version.sequence,
        entry.address.0,
        count,
        pair(origin.0, version.epoch),
        version.sequence,
        entry.address.0,
    ];
    bytes.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
}

#[inline(always)]
pub(super) fn read_entry(reader: &mut Reader<'_>) -> Result<Result<Entry, HeaderError>, CutShort> {
    // With a known length, the fields need no checks.
    let mut reader = Reader::new(reader.bytes(ENTRY_BYTES)?);
    let (tag, encoding, sectors) = (reader.u8()?, reader.u8()?, reader.u16()?);
    let checksum = Crc32(reader.u32()?);
    let volume = VolumeId(reader.u32()?);
    let version = Version { epoch: reader.u32()?, sequence: reader.u64()? };
    let address = BlockAddress(reader.u64()?);
    let count = reader.u64()?;
    let origin_volume = VolumeId(reader.u32()?);
    let origin_version = Version { epoch: reader.u32()?, sequence: reader.u64()? };
    let origin_address = BlockAddress(reader.u64()?);
    let is_version_own = origin_version == version || matches!(tag, TAG_SNAPSHOT_DROPPED | TAG_CLONE);
    let is_volume_own = origin_volume == volume || tag == TAG_CLONE;
    let own = is_volume_own && is_version_own && origin_address == address;
    if encoding != ENCODING_PLAIN || usize::from(sectors) * 512 != BLOCK_SIZE || !own {
        return Ok(Err(HeaderError::UnknownFeature));
    }
    let content = match tag {
        TAG_DATA => Content::Data { checksum },
        TAG_MOVED => Content::Moved { checksum },
        TAG_HOLE => Content::Hole { count },
        TAG_LOST => Content::Lost,
        TAG_UNREADABLE => Content::Unreadable,
        TAG_VOLUME if count <= BLOCK_SIZE as u64 => Content::Volume { length: count as u16, checksum },
        TAG_VOLUME_DROPPED => Content::VolumeDropped,
        TAG_SNAPSHOT if count <= BLOCK_SIZE as u64 => Content::Snapshot { length: count as u16, checksum },
        TAG_SNAPSHOT_DROPPED => Content::SnapshotDropped { snapshot: origin_version },
        TAG_CLONE if count <= BLOCK_SIZE as u64 => {
            let (length, origin, snapshot) = (count as u16, origin_volume, origin_version);
            Content::Clone { length, checksum, origin, snapshot }
        }
        TAG_SHARED if count >> 16 <= BLOCK_SIZE as u64 => {
            Content::Shared { blocks: count as u16, length: (count >> 16) as u16, checksum }
        }
        TAG_PAGE => Content::Page { checksum },
        _ => return Ok(Err(HeaderError::UnknownFeature)),
    };
    // Single-block entries have a count of 1, but this check does not rely on that.
    if address.0.checked_add(count.max(1)).is_none_or(|end| end > MAX_ADDRESS) {
        return Ok(Err(HeaderError::NotAHeader));
    }
    Ok(Ok(Entry { volume, address, version, content }))
}

/// The size of an encoded entry.
pub const ENTRY_BYTES: usize = 64;
const TAG_DATA: u8 = 1;
const TAG_MOVED: u8 = 2;
const TAG_HOLE: u8 = 3;
const TAG_LOST: u8 = 4;
const TAG_VOLUME: u8 = 5;
const TAG_VOLUME_DROPPED: u8 = 6;
const TAG_PAGE: u8 = 7;
const TAG_SNAPSHOT: u8 = 8;
const TAG_SNAPSHOT_DROPPED: u8 = 9;
const TAG_CLONE: u8 = 10;
const TAG_SHARED: u8 = 11;
const TAG_UNREADABLE: u8 = 12;
