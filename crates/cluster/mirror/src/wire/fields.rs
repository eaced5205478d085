//! Encodes and decodes the fields of mirror messages: versions, writes, coverage, snapshot lists and failure reasons.

use bytes::Bytes;

use super::WireError;
use crate::coverage::{Coverage, CoverageStep, MAX_STEPS};
use crate::message::ReplicaFailure;
use gemel_base::checksum::Crc32;
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_store_api::{
    BlockWrite, ChangedRun, Changes, Extent, MAX_SHARED_BLOCKS, MAX_SNAPSHOT_RECORD_BYTES, SharedBlocks,
    SnapshotEntry, StoreError,
};

pub(super) fn put_optional_version(header: &mut Vec<u8>, version: Option<Version>) {
    header.put_u8(u8::from(version.is_some()));
    header.put_version(version.unwrap_or_default());
}

pub(super) fn read_optional_version(fields: &mut Reader<'_>) -> Result<Option<Version>, WireError> {
    let (is_there, version) = (read_flag(fields)?, fields.version()?);
    Ok(is_there.then_some(version))
}

pub(super) fn put_snapshots(
    header: &mut Vec<u8>,
    after: Option<Version>,
    through: Option<Version>,
    list: &[SnapshotEntry],
) {
    put_optional_version(header, after);
    put_optional_version(header, through);
    for entry in list {
        header.put_version(entry.version);
        header.put_u16(entry.record.len() as u16);
        header.put(&entry.record);
    }
}

/// The range of versions that a list covers, and the list, which fills the rest of the header.
pub(super) type SnapshotList = (Option<Version>, Option<Version>, Vec<SnapshotEntry>);

pub(super) fn read_snapshots(fields: &mut Reader<'_>) -> Result<SnapshotList, WireError> {
    let (after, through) = (read_optional_version(fields)?, read_optional_version(fields)?);
    let (mut list, mut newest) = (Vec::new(), after);
    while fields.remaining() > 0 {
        let (version, length) = (fields.version()?, usize::from(fields.u16()?));
        let ascends = newest.is_none_or(|newest| version > newest);
        let is_within = through.is_none_or(|through| version <= through);
        if !ascends || !is_within || length > MAX_SNAPSHOT_RECORD_BYTES {
            return Err(WireError::Malformed);
        }
        list.push(SnapshotEntry { version, record: Bytes::copy_from_slice(fields.bytes(length)?) });
        newest = Some(version);
    }
    Ok((after, through, list))
}

/// Appends the writes to the header. An extent is listed block by block.
pub(super) fn put_writes(header: &mut Vec<u8>, writes: &[BlockWrite]) {
    let blocks = writes.iter().filter_map(BlockWrite::extent).map(|extent| extent.checksums().len());
    header.reserve(blocks.sum::<usize>() * MIN_CHANGE_BYTES);
    for write in writes {
        match write {
            BlockWrite::Data(extent) => {
                for (address, checksum) in extent.blocks().zip(extent.checksums()) {
                    header.put_u8(DATA);
                    header.put_u64(address);
                    header.put_u32(checksum.0);
                }
            }
            BlockWrite::Hole { address, count } => {
                header.put_u8(HOLE);
                header.put_u64(address.0);
                header.put_u64(*count);
            }
            BlockWrite::Unreadable { address, checksum } => {
                header.put_u8(if checksum.is_some() { UNREADABLE } else { UNKNOWN });
                header.put_u64(address.0);
                header.put_u32(checksum.map_or(0, |checksum| checksum.0));
            }
            BlockWrite::Shared { address, blocks } => {
                header.put_u8(SHARED);
                header.put_u64(address.0);
                header.put_u32(blocks.source.0);
                header.put_u64(blocks.from.0);
                header.put_u64(blocks.count);
                header.put_version(blocks.through);
                header.put_u32(blocks.digest.0);
            }
            BlockWrite::Snapshot { record } => {
                header.put_u8(SNAPSHOT);
                header.put_u16(record.len() as u16);
                header.put(record);
            }
            BlockWrite::SnapshotDropped { snapshot } => {
                header.put_u8(SNAPSHOT_DROPPED);
                header.put_version(*snapshot);
            }
        }
    }
}

/// Decodes writes, which must use up the rest of the header and all of the data.
pub(super) fn read_writes(fields: &mut Reader<'_>, mut data: Bytes) -> Result<Vec<BlockWrite>, WireError> {
    let mut writes = Vec::with_capacity(fields.remaining() / MIN_CHANGE_BYTES);
    let mut end = 0;
    while fields.remaining() > 0 {
        let tag = fields.u8()?;
        if let Some(write) = read_snapshot(tag, fields)? {
            writes.push(write);
            continue;
        }
        let address = fields.u64()?;
        if address < end {
            return Err(WireError::Malformed);
        }
        let (write, count) = match tag {
            DATA if address < MAX_BLOCKS => {
                let extent = read_extent(address, fields, &mut data)?;
                let count = extent.checksums().len() as u64;
                (BlockWrite::Data(extent), count)
            }
            HOLE => {
                let count = fields.u64()?;
                (BlockWrite::Hole { address: BlockAddress(address), count }, count)
            }
            UNREADABLE | UNKNOWN => {
                let checksum = (tag == UNREADABLE).then_some(Crc32(fields.u32()?));
                (BlockWrite::Unreadable { address: BlockAddress(address), checksum }, 1)
            }
            SHARED => {
                let (source, from) = (VolumeId(fields.u32()?), BlockAddress(fields.u64()?));
                let (count, through) = (fields.u64()?, fields.version()?);
                let digest = Crc32(fields.u32()?);
                let is_within = from.0 <= MAX_BLOCKS && (1..=MAX_SHARED_BLOCKS).contains(&count);
                if !is_within || !writes.is_empty() || fields.remaining() > 0 {
                    return Err(WireError::Malformed);
                }
                let blocks = SharedBlocks { source, from, count, through, digest };
                (BlockWrite::Shared { address: BlockAddress(address), blocks }, count)
            }
            _ => return Err(WireError::Malformed),
        };
        let behind = address.checked_add(count).filter(|behind| *behind > address && *behind <= MAX_BLOCKS);
        end = behind.ok_or(WireError::Malformed)?;
        writes.push(write);
    }
    if writes.is_empty() || !data.is_empty() {
        return Err(WireError::Malformed);
    }
    Ok(writes)
}

/// Decodes and verifies the block at `address`, whose checksum is the next field, and the blocks that continue it.
fn read_extent(address: u64, fields: &mut Reader<'_>, data: &mut Bytes) -> Result<Extent, WireError> {
    let (mut listed, mut count) = ([Crc32(fields.u32()?); Extent::MAX_BLOCKS], 1);
    let rest = fields.bytes(fields.remaining())?;
    for mut change in rest
        .as_chunks::<MIN_CHANGE_BYTES>()
        .0
        .iter()
        .take(Extent::MAX_BLOCKS - 1)
        .map(|change| Reader::new(change))
    {
        if (change.u8()?, change.u64()?) != (DATA, address + count as u64) {
            break;
        }
        listed[count] = Crc32(change.u32()?);
        count += 1;
    }
    *fields = Reader::new(&rest[(count - 1) * MIN_CHANGE_BYTES..]);
    if data.len() < count * BLOCK_SIZE {
        return Err(CutShort.into());
    }
    let extent = Extent::new(BlockAddress(address), data.split_to(count * BLOCK_SIZE));
    match extent.checksums().iter().zip(&listed).position(|(found, listed)| found != listed) {
        Some(index) => Err(WireError::Damaged(BlockAddress(address + index as u64))),
        None => Ok(extent),
    }
}

/// Decodes a snapshot creation or deletion, if the tag is one of those.
pub(super) fn read_snapshot(tag: u8, fields: &mut Reader<'_>) -> Result<Option<BlockWrite>, WireError> {
    Ok(match tag {
        SNAPSHOT => {
            let length = usize::from(fields.u16()?);
            if length > MAX_SNAPSHOT_RECORD_BYTES {
                return Err(WireError::Malformed);
            }
            Some(BlockWrite::Snapshot { record: Bytes::copy_from_slice(fields.bytes(length)?) })
        }
        SNAPSHOT_DROPPED => Some(BlockWrite::SnapshotDropped { snapshot: fields.version()? }),
        _ => None,
    })
}

/// Decodes an optional block with its checksum.
pub(super) fn read_block(fields: &mut Reader<'_>) -> Result<Option<Bytes>, WireError> {
    if fields.remaining() == 0 {
        return Ok(None);
    }
    let checksum = Crc32(fields.u32()?);
    let block = Bytes::copy_from_slice(fields.bytes(BLOCK_SIZE)?);
    if Crc32::of(&block) == checksum { Ok(Some(block)) } else { Err(WireError::Malformed) }
}

pub(super) fn put_coverage(header: &mut Vec<u8>, coverage: &Coverage) {
    let steps = match coverage {
        Coverage::Whole => &[][..],
        Coverage::Partial(steps) => steps,
    };
    for step in steps {
        header.put_u64(step.end.0);
        header.put_version(step.through);
    }
}

pub(super) fn read_coverage(fields: &mut Reader<'_>) -> Result<Coverage, WireError> {
    if fields.remaining() == 0 {
        return Ok(Coverage::Whole);
    }
    let mut steps = Vec::new();
    while fields.remaining() > 0 && steps.len() <= MAX_STEPS {
        steps.push(CoverageStep { end: BlockAddress(fields.u64()?), through: fields.version()? });
    }
    Coverage::of_steps(steps).ok_or(WireError::Malformed)
}

pub(super) fn put_changes(header: &mut Vec<u8>, changes: &Changes) {
    header.put_u8(u8::from(changes.next.is_some()));
    header.put_u64(changes.next.map_or(0, |next| next.0));
    for run in &changes.runs {
        header.put_u64(run.address.0);
        header.put_u64(run.count);
        header.put_version(run.version);
        header.put_u8(u8::from(run.is_mapped));
    }
}

pub(super) fn read_changes(fields: &mut Reader<'_>) -> Result<Changes, WireError> {
    let (has_next, next) = (read_flag(fields)?, BlockAddress(fields.u64()?));
    let mut changes = Changes { runs: Vec::new(), next: has_next.then_some(next) };
    while fields.remaining() > 0 {
        let (address, count) = (BlockAddress(fields.u64()?), fields.u64()?);
        let (version, is_mapped) = (fields.version()?, read_flag(fields)?);
        changes.runs.push(ChangedRun { address, count, version, is_mapped });
    }
    Ok(changes)
}

pub(super) fn read_flag(fields: &mut Reader<'_>) -> Result<bool, WireError> {
    match fields.u8()? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(WireError::Malformed),
    }
}

pub(super) fn put_failure(header: &mut Vec<u8>, reason: &ReplicaFailure) {
    match reason {
        ReplicaFailure::Store(StoreError::OutOfSpace) => header.put_u8(1),
        ReplicaFailure::Store(StoreError::Medium { volume, address }) => {
            header.put_u8(2);
            header.put_u32(volume.0);
            header.put_u64(address.0);
        }
        ReplicaFailure::Store(StoreError::Offline) => header.put_u8(3),
        ReplicaFailure::Store(StoreError::NoSuchVolume(volume)) => {
            header.put_u8(4);
            header.put_u32(volume.0);
        }
        ReplicaFailure::Gap { expected, found } => {
            header.put_u8(5);
            header.put_version(*expected);
            header.put_version(*found);
        }
        ReplicaFailure::Records => header.put_u8(6),
        ReplicaFailure::Protocol => header.put_u8(7),
        ReplicaFailure::Store(StoreError::NoSuchSnapshot { volume, snapshot }) => {
            header.put_u8(8);
            header.put_u32(volume.0);
            header.put_version(*snapshot);
        }
        ReplicaFailure::Store(StoreError::TooManySnapshots(volume)) => {
            header.put_u8(9);
            header.put_u32(volume.0);
        }
        ReplicaFailure::Store(StoreError::HasClones { volume, clone }) => {
            header.put_u8(10);
            header.put_u32(volume.0);
            header.put_u32(clone.0);
        }
        ReplicaFailure::Store(StoreError::NotShared(volume)) => {
            header.put_u8(12);
            header.put_u32(volume.0);
        }
        ReplicaFailure::Store(StoreError::LineageTooLong(volume)) => {
            header.put_u8(11);
            header.put_u32(volume.0);
        }
    }
}

pub(super) fn read_failure(fields: &mut Reader<'_>) -> Result<ReplicaFailure, WireError> {
    Ok(match fields.u8()? {
        1 => StoreError::OutOfSpace.into(),
        2 => {
            let (volume, address) = (VolumeId(fields.u32()?), BlockAddress(fields.u64()?));
            StoreError::Medium { volume, address }.into()
        }
        3 => StoreError::Offline.into(),
        4 => StoreError::NoSuchVolume(VolumeId(fields.u32()?)).into(),
        5 => ReplicaFailure::Gap { expected: fields.version()?, found: fields.version()? },
        6 => ReplicaFailure::Records,
        7 => ReplicaFailure::Protocol,
        8 => {
            let (volume, snapshot) = (VolumeId(fields.u32()?), fields.version()?);
            StoreError::NoSuchSnapshot { volume, snapshot }.into()
        }
        9 => StoreError::TooManySnapshots(VolumeId(fields.u32()?)).into(),
        10 => {
            let (volume, clone) = (VolumeId(fields.u32()?), VolumeId(fields.u32()?));
            StoreError::HasClones { volume, clone }.into()
        }
        11 => StoreError::LineageTooLong(VolumeId(fields.u32()?)).into(),
        12 => StoreError::NotShared(VolumeId(fields.u32()?)).into(),
        _ => return Err(WireError::Malformed),
    })
}

const DATA: u8 = 0;
const HOLE: u8 = 1;
const SNAPSHOT: u8 = 2;
const SNAPSHOT_DROPPED: u8 = 3;
const SHARED: u8 = 4;
const UNREADABLE: u8 = 5;
/// An unreadable block whose checksum is unknown.
const UNKNOWN: u8 = 6;
const MIN_CHANGE_BYTES: usize = 1 + 8 + 4;
/// Larger than any volume.
const MAX_BLOCKS: u64 = 1 << 48;
