//! The superblock: a disk's pool and slot, the pool's membership, and the store's root.
//!
//! Each disk has two copies, at byte 0 and at 512 KiB. A new generation overwrites the disk's older copy, so a torn
//! write leaves the previous generation intact. The highest valid generation on any disk wins, so the membership and
//! the store's root change atomically. docs/internals/on-disk-format.md has the layout.
//!
//! Each version has only appended fields, and zeros mean "none" in all of them. So one decoder reads every version.

use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_message::{Message, ToMessage, message};

use super::geometry::{Geometry, MAX_ROWS, MAX_SLOTS, Slot};
use super::layout::{LAYOUT_BYTES, Layout};
use super::owner::Owner;
pub use super::record::{
    Cause, DiskRecord, Exclusion, MAX_REASON_BYTES, PoolRecord, RebuildRecord, Successor,
};
use super::redundancy::Parity;
use crate::mutant::{self, Mutant};
use crate::removal::Removal;

/// Bytes of one copy.
pub const SUPERBLOCK_BYTES: usize = 8192;

/// Format version of the superblock and of the whole pool. A disk with a newer one is rejected, and an older pool is
/// raised to it when it is opened for writing.
///
/// Version 1 has no [`LogKey`]; such pools use a key of zeros. Version 2 has no rebuild record; such pools have no disk
/// that is being rebuilt.
pub const FORMAT_VERSION: u32 = 8;

/// The first version with narrow stripes.
pub const NARROW_FORMAT: u32 = 5;

/// The first version with double parity.
pub(crate) const DOUBLE_PARITY_FORMAT: u32 = 7;

/// The first version with removed disks.
pub(crate) const SHRINK_FORMAT: u32 = 8;

/// The oldest version that a release has written. Earlier ones are read as this one.
pub const MIN_FORMAT: u32 = 3;

/// Maximum size of the store's root.
pub const MAX_ROOT_BYTES: usize = 6144;

/// Byte offset of copy 0 or 1.
pub fn copy_offset(copy: u64) -> u64 {
    COPY_OFFSETS[(copy % 2) as usize]
}

/// Byte offsets of the two copies on each disk.
pub const COPY_OFFSETS: [u64; 2] = [0, 512 << 10];

/// A universally unique identifier of a pool or of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Uuid(pub [u8; 16]);

impl std::fmt::Display for Uuid {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = hex::encode(self.0);
        write!(f, "{}-{}-{}-{}-{}", &text[..8], &text[8..12], &text[12..16], &text[16..20], &text[20..])
    }
}

impl std::fmt::Debug for Uuid {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{self}")
    }
}

/// A secret in every batch header of the pool. Hosts never see it, so host data cannot be mistaken for a header. It is
/// generated randomly when the pool is formatted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct LogKey(pub [u8; 16]);

impl std::fmt::Debug for LogKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LogKey(secret)")
    }
}

/// A valid superblock as found on a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Superblock {
    /// The slot of this disk.
    pub slot: Slot,
    /// The pool's state.
    pub record: PoolRecord,
}

/// Why a superblock could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum SuperblockError {
    /// All zeros.
    Blank,
    /// Foreign data.
    Foreign,
    /// Written by a newer release.
    NewerVersion {
        /// Version found.
        found: u32,
    },
    /// The superblock is corrupt.
    Damaged,
}

impl ToMessage for SuperblockError {
    fn to_message(&self) -> Message {
        match self {
            Self::Blank => message!("superblock-blank"),
            Self::Foreign => message!("superblock-foreign"),
            Self::NewerVersion { found } => message!("superblock-too-new", found, max = FORMAT_VERSION),
            Self::Damaged => message!("superblock-damaged"),
        }
    }
}

impl Superblock {
    /// The superblock of the record's successor. It names that disk in the slot, but not as a member, so a release that
    /// knows no successors does not use it.
    pub(crate) fn of_successor(mut record: PoolRecord, successor: Successor) -> Self {
        let slot = successor.progress.slot;
        record.disks[slot.index()] = DiskRecord { uuid: successor.uuid, member: false };
        record.successor = Some(successor);
        Self { slot, record }
    }

    /// The identity of the disk that has this superblock.
    pub fn disk(&self) -> Uuid {
        self.record.disks[self.slot.index()].uuid
    }

    /// Whether it was written to a successor. Its record then does not describe the pool.
    pub fn is_of_successor(&self) -> bool {
        self.record.successor.is_some_and(|successor| successor.uuid == self.disk())
    }

    /// The minimum size of the disk in this slot.
    pub fn needed_bytes(&self) -> u64 {
        self.record.needed_bytes(self.record.layout.tier_of_slot(self.slot))
    }

    /// Encodes one copy.
    pub fn encode(&self) -> AlignedBuf {
        let record = &self.record;
        assert!(record.root.len() <= MAX_ROOT_BYTES, "root of {} bytes", record.root.len());
        assert_eq!(record.disks.len(), record.geometry.disk_count);
        let mut bytes = Vec::with_capacity(SUPERBLOCK_BYTES);
        bytes.put(MAGIC);
        bytes.put_u32(record.format);
        bytes.put_u32(0); // checksum: `sign`
        bytes.put(&record.pool.0);
        bytes.put_u64(record.generation);
        bytes.put_u32(record.geometry.rows);
        bytes.put_u32(record.geometry.segment_count);
        bytes.put_u8(self.slot.0);
        bytes.put_u8(record.disks.len() as u8);
        for disk in &record.disks {
            bytes.put(&disk.uuid.0);
            bytes.put_u8(u8::from(disk.member));
        }
        bytes.put_u32(record.root.len() as u32);
        bytes.put(&record.root);
        bytes.put(&record.log_key.0);
        put_rebuild(&mut bytes, record.rebuilds[0]);
        bytes.put_u64(record.confirmed_generation);
        put_exclusion(&mut bytes, record.exclusions[0].as_ref());
        put_owner(&mut bytes, record.owner.as_ref());
        record.layout.encode(&mut bytes);
        put_exclusion(&mut bytes, record.exclusions[1].as_ref());
        put_rebuild(&mut bytes, record.rebuilds[1].filter(|_| !mutant::is(Mutant::SecondRebuildForgotten)));
        record.parity.encode(&mut bytes);
        record.removal.encode(&mut bytes);
        bytes.put_u8(u8::from(record.is_paired));
        put_successor(&mut bytes, record.successor);
        record.removal.cancelled.iter().for_each(|slots| bytes.put_u32(slots.0));
        bytes.resize(SUPERBLOCK_BYTES, 0);
        sign(&mut bytes);
        AlignedBuf::copy_of(&bytes)
    }

    /// Reads one copy of [`SUPERBLOCK_BYTES`] bytes.
    pub fn decode(bytes: &[u8]) -> Result<Self, SuperblockError> {
        if bytes.iter().all(|byte| *byte == 0) {
            return Err(SuperblockError::Blank);
        }
        if bytes.len() != SUPERBLOCK_BYTES || !bytes.starts_with(MAGIC) {
            return Err(SuperblockError::Foreign);
        }
        let mut unsigned = bytes.to_vec();
        unsigned[CHECKSUM_OFFSET..CHECKSUM_OFFSET + 4].fill(0);
        let mut reader = Reader::new(&bytes[MAGIC.len()..]);
        let version = reader.u32().map_err(damaged)?;
        let checksum = reader.u32().map_err(damaged)?;
        if Crc32::of(&unsigned).0 != checksum {
            return Err(SuperblockError::Damaged);
        }
        if version > FORMAT_VERSION {
            return Err(SuperblockError::NewerVersion { found: version });
        }
        Self::decode_body(&mut reader, version).map_err(damaged)?.ok_or(SuperblockError::Damaged)
    }

    /// Decodes the fields after the checksum; `None` if they are inconsistent.
    fn decode_body(reader: &mut Reader<'_>, version: u32) -> Result<Option<Self>, CutShort> {
        let pool = Uuid(reader.array()?);
        let generation = reader.u64()?;
        let (rows, segment_count) = (reader.u32()?, reader.u32()?);
        let slot = Slot(reader.u8()?);
        let disk_count = usize::from(reader.u8()?);
        if disk_count == 0
            || disk_count > MAX_SLOTS
            || slot.index() >= disk_count
            || rows == 0
            || rows >= MAX_ROWS
            || segment_count == 0
        {
            return Ok(None);
        }
        let mut disks = Vec::with_capacity(disk_count);
        for _ in 0..disk_count {
            disks.push(DiskRecord { uuid: Uuid(reader.array()?), member: reader.u8()? == 1 });
        }
        let root_length = reader.u32()? as usize;
        if root_length > MAX_ROOT_BYTES {
            return Ok(None);
        }
        let root = reader.bytes(root_length)?.to_vec();
        let (log_key, rebuild) = (LogKey(reader.array()?), read_rebuild(reader)?);
        let geometry = Geometry { disk_count, rows, segment_count };
        let (confirmed_generation, exclusion, owner) =
            (reader.u64()?, read_exclusion(reader)?, read_owner(reader)?);
        let layout = Layout::decode(reader)?;
        let (earlier_exclusion, second_rebuild) = (read_exclusion(reader)?, read_rebuild(reader)?);
        let mut record = PoolRecord {
            pool,
            log_key,
            format: version.max(MIN_FORMAT),
            generation,
            geometry,
            layout,
            disks,
            parity: Parity::decode(reader)?,
            removal: Removal::decode(reader)?,
            is_paired: reader.u8()? == 1,
            successor: read_successor(reader)?,
            rebuilds: [rebuild, None],
            root,
            confirmed_generation,
            exclusions: [exclusion, earlier_exclusion],
            owner,
        };
        for slots in &mut record.removal.cancelled {
            slots.0 = reader.u32().unwrap_or(0); // see `CANCELLED_BYTES`
        }
        let is_member =
            |rebuild: RebuildRecord| record.disks.get(rebuild.slot.index()).is_some_and(|disk| disk.member);
        let may_join = |second: RebuildRecord| {
            is_member(second)
                && rebuild.is_some_and(|first| first.slot != second.slot)
                && record.may_rebuild(second.slot)
        };
        let is_sound = record.layout.fits(&geometry, record.removal.removed)
            && record.removal.fits(&record)
            && record.parity.fits(&record)
            && rebuild.is_none_or(is_member)
            && second_rebuild.is_none_or(may_join)
            && record
                .successor
                .map(|successor| successor.progress.slot)
                .is_none_or(|slot| slot.index() < disk_count && record.all_slots().contains(slot));
        record.rebuilds[1] = second_rebuild;
        Ok(is_sound.then_some(Self { slot, record }))
    }
}

fn put_rebuild(bytes: &mut Vec<u8>, rebuild: Option<RebuildRecord>) {
    bytes.put_u8(u8::from(rebuild.is_some()));
    let RebuildRecord { slot, before_generation, cursor, has_through_batch } = rebuild
        .unwrap_or(RebuildRecord { slot: Slot(0), before_generation: 0, cursor: 0, has_through_batch: 0 });
    bytes.put_u8(slot.0);
    bytes.put_u64(before_generation);
    bytes.put_u32(cursor);
    bytes.put_u64(has_through_batch);
}

fn read_rebuild(reader: &mut Reader<'_>) -> Result<Option<RebuildRecord>, CutShort> {
    let is_rebuilding = reader.u8()? == 1;
    let rebuild = RebuildRecord {
        slot: Slot(reader.u8()?),
        before_generation: reader.u64()?,
        cursor: reader.u32()?,
        has_through_batch: reader.u64()?,
    };
    Ok(is_rebuilding.then_some(rebuild))
}

fn put_successor(bytes: &mut Vec<u8>, successor: Option<Successor>) {
    let Some(Successor { uuid, progress, failure }) = successor else { return bytes.put_u8(0) };
    bytes.put_u8(1 + failure.map_or(0, |cause| cause as u8));
    bytes.put(&uuid.0);
    bytes.put_u8(progress.slot.0);
    bytes.put_u64(progress.before_generation);
    bytes.put_u32(progress.cursor);
}

fn read_successor(reader: &mut Reader<'_>) -> Result<Option<Successor>, CutShort> {
    let Some(failure) = reader.u8()?.checked_sub(1).map(cause_of) else { return Ok(None) };
    let uuid = Uuid(reader.array()?);
    let (slot, before_generation, cursor) = (Slot(reader.u8()?), reader.u64()?, reader.u32()?);
    let progress = RebuildRecord { slot, before_generation, cursor, has_through_batch: 0 };
    Ok(Some(Successor { uuid, progress, failure }))
}

fn cause_of(byte: u8) -> Option<Cause> {
    match byte {
        0 => None,
        2 => Some(Cause::Stalled),
        3 => Some(Cause::Absent),
        _ => Some(Cause::Failed),
    }
}

fn put_exclusion(bytes: &mut Vec<u8>, exclusion: Option<&Exclusion>) {
    let Some(exclusion) = exclusion else { return bytes.put_u8(0) };
    bytes.put_u8(exclusion.cause as u8);
    bytes.put_u8(exclusion.slot.0);
    bytes.put_u64(exclusion.generation);
    put_text(bytes, &exclusion.reason);
}

fn read_exclusion(reader: &mut Reader<'_>) -> Result<Option<Exclusion>, CutShort> {
    let Some(cause) = cause_of(reader.u8()?) else { return Ok(None) };
    Ok(Some(Exclusion {
        cause,
        slot: Slot(reader.u8()?),
        generation: reader.u64()?,
        reason: read_text(reader)?,
    }))
}

fn put_owner(bytes: &mut Vec<u8>, owner: Option<&Owner>) {
    bytes.put_u8(u8::from(owner.is_some()));
    if let Some(owner) = owner {
        bytes.put(&owner.cluster_uuid.0);
        put_text(bytes, &owner.cluster);
        put_text(bytes, &owner.node);
        bytes.put_u32(owner.last_volume_id);
    }
}

fn read_owner(reader: &mut Reader<'_>) -> Result<Option<Owner>, CutShort> {
    if reader.u8()? == 0 {
        return Ok(None);
    }
    Ok(Some(Owner {
        cluster_uuid: Uuid(reader.array()?),
        cluster: read_text(reader)?,
        node: read_text(reader)?,
        last_volume_id: reader.u32()?,
    }))
}

/// Appends a length byte and the text, truncated to fit that length.
fn put_text(bytes: &mut Vec<u8>, text: &str) {
    let length = text.floor_char_boundary(MAX_REASON_BYTES);
    bytes.put_u8(length as u8);
    bytes.put(&text.as_bytes()[..length]);
}

fn read_text(reader: &mut Reader<'_>) -> Result<String, CutShort> {
    let length = usize::from(reader.u8()?);
    Ok(String::from_utf8_lossy(reader.bytes(length)?).into_owned())
}

/// Computes and stores the checksum of a copy.
pub fn sign(bytes: &mut [u8]) {
    bytes[CHECKSUM_OFFSET..CHECKSUM_OFFSET + 4].fill(0);
    let checksum = Crc32::of(bytes).0.to_le_bytes();
    bytes[CHECKSUM_OFFSET..CHECKSUM_OFFSET + 4].copy_from_slice(&checksum);
}

fn damaged(_: CutShort) -> SuperblockError {
    SuperblockError::Damaged
}

const MAGIC: &[u8; 8] = b"gemelSB\n";
const CHECKSUM_OFFSET: usize = 12;
const _: () = {
    let (fixed, disk, rebuild, exclusion, owner) = (87, 17, 22, 10 + 256, 21 + 2 * 256);
    let successor = 30;
    let members = MAX_SLOTS * disk + 2 * (rebuild + exclusion) + successor;
    assert!(fixed + members + owner + LAYOUT_BYTES + Removal::BYTES + MAX_ROOT_BYTES <= SUPERBLOCK_BYTES);
};
const _: () = assert!(COPY_OFFSETS[1] + SUPERBLOCK_BYTES as u64 <= Geometry::RESERVED_BYTES);

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Superblock {
        let disks = (0..4u8).map(|n| DiskRecord { uuid: Uuid([n; 16]), member: n != 2 }).collect();
        let geometry = Geometry { disk_count: 4, rows: 256, segment_count: 63 };
        let (pool, log_key) = (Uuid([9; 16]), LogKey([7; 16]));
        let rebuild =
            RebuildRecord { slot: Slot(1), before_generation: 1 << 40, cursor: 6, has_through_batch: 5 };
        let exclusion =
            Exclusion { slot: Slot(2), cause: Cause::Stalled, generation: 9, reason: "timeout".into() };
        let owner = Owner {
            cluster_uuid: Uuid([4; 16]),
            cluster: "main".into(),
            node: "a".into(),
            last_volume_id: 8,
        };
        let record = PoolRecord {
            pool,
            log_key,
            format: FORMAT_VERSION,
            generation: 17,
            geometry,
            layout: Layout::default(),
            disks,
            parity: Parity::default(),
            removal: Default::default(),
            rebuilds: [Some(rebuild), None],
            root: vec![1, 2, 3],
            confirmed_generation: 16,
            exclusions: [Some(exclusion), None],
            owner: Some(owner),
            is_paired: true,
            successor: Some(Successor {
                uuid: Uuid([6; 16]),
                progress: RebuildRecord { slot: Slot(0), has_through_batch: 0, ..rebuild },
                failure: Some(Cause::Absent),
            }),
        };
        Superblock { slot: Slot(3), record }
    }

    #[test]
    fn encoding_and_decoding_are_inverse() {
        assert_eq!(Superblock::decode(&sample().encode()), Ok(sample()));
    }

    #[test]
    fn any_flipped_byte_is_noticed() {
        let encoded = sample().encode();
        for index in 0..SUPERBLOCK_BYTES {
            let mut bytes = encoded.to_vec();
            bytes[index] ^= 0x40;
            assert!(Superblock::decode(&bytes).is_err(), "byte {index}");
        }
    }

    #[test]
    fn other_disks_are_recognized() {
        assert_eq!(Superblock::decode(&[0; SUPERBLOCK_BYTES]), Err(SuperblockError::Blank));
        assert_eq!(Superblock::decode(&[7; SUPERBLOCK_BYTES]), Err(SuperblockError::Foreign));
        let mut newer = sample().encode().to_vec();
        newer[8] = FORMAT_VERSION as u8 + 1;
        sign(&mut newer);
        let refusal = SuperblockError::NewerVersion { found: FORMAT_VERSION + 1 };
        assert_eq!(Superblock::decode(&newer), Err(refusal));
    }

    #[test]
    fn older_versions_are_read() {
        // Version 1 ends with the root, version 2 with the key. Zeros follow.
        for version in [1, 2] {
            let mut older = sample().encode().to_vec();
            let key = older.windows(16).rposition(|bytes| bytes == [7; 16]).unwrap();
            let end = key + if version == 1 { 0 } else { 16 };
            older[end..].fill(0);
            older[8] = version;
            sign(&mut older);
            let mut expected = sample();
            (expected.record.rebuilds[0], expected.record.format) = (None, MIN_FORMAT);
            (expected.record.confirmed_generation, expected.record.exclusions[0], expected.record.owner) =
                (0, None, None);
            (expected.record.is_paired, expected.record.successor) = (false, None);
            if version == 1 {
                expected.record.log_key = LogKey([0; 16]);
            }
            assert_eq!(Superblock::decode(&older), Ok(expected));
        }
    }

    #[test]
    fn a_disk_that_is_rebuilt_is_a_member() {
        for slot in [2, 4] {
            let mut superblock = sample();
            let rebuild =
                RebuildRecord { slot: Slot(slot), before_generation: 0, cursor: 0, has_through_batch: 0 };
            superblock.record.rebuilds[0] = Some(rebuild);
            assert_eq!(Superblock::decode(&superblock.encode()), Err(SuperblockError::Damaged));
        }
    }

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        let mut superblock = sample();
        superblock.record.root = vec![1; MAX_ROOT_BYTES];
        superblock.record.exclusions[0].as_mut().unwrap().reason = "é".repeat(1000);
        let decoded = Superblock::decode(&superblock.encode()).unwrap().record;
        assert_eq!(decoded.exclusions[0].as_ref().unwrap().reason, "é".repeat(127));
        assert_eq!(decoded.owner, superblock.record.owner);
    }

    #[test]
    fn the_key_is_not_shown() {
        assert_eq!(format!("{:?}", LogKey([7; 16])), "LogKey(secret)");
    }

    #[test]
    fn a_pool_larger_than_any_disk_needs_more_than_any_disk_has() {
        let mut superblock = sample();
        superblock.record.geometry = Geometry { disk_count: 4, rows: (1 << 21) - 1, segment_count: u32::MAX };
        let decoded = Superblock::decode(&superblock.encode()).unwrap();
        assert_eq!(decoded.needed_bytes(), u64::MAX);
    }
}
