//! Fuzzing entry point for the data that the array reads from disks. Decoding must not panic, and decoded values must
//! survive a round trip. `store::fuzzing` continues with the root inside the superblock.

use super::geometry::MemberSet;
use super::superblock::{SUPERBLOCK_BYTES, Superblock, sign};

/// Decodes `data`, padded with zeros, as one copy of a superblock. If `repair` is set, corrects its checksum first.
pub fn superblock(data: &[u8], repair: bool) -> Option<Superblock> {
    let _ = Superblock::decode(data);
    let mut bytes = data[..data.len().min(SUPERBLOCK_BYTES)].to_vec();
    bytes.resize(SUPERBLOCK_BYTES, 0);
    if repair {
        sign(&mut bytes);
    }
    let superblock = Superblock::decode(&bytes).ok()?;
    assert_eq!(Superblock::decode(&superblock.encode()).as_ref(), Ok(&superblock));
    let record = &superblock.record;
    assert!(record.disks.get(superblock.slot.index()).is_some());
    assert_ne!(record.geometry.all_slots(), MemberSet::EMPTY);
    assert!(superblock.needed_bytes() > u64::from(record.geometry.segment_count));
    Some(superblock)
}
