//! The target for a superblock and its root. Decoded values must survive a round trip, and stay within the pool.

use gemel_array::superblock::{SUPERBLOCK_BYTES, Superblock, sign};
use gemel_array::{Geometry, MemberSet};
use gemel_format::root::Root;

/// Fuzzes a superblock and its root. The first byte selects whether the checksum is corrected, and whether the rest is
/// only the root.
pub fn superblock(data: &[u8]) {
    let Some((choice, rest)) = data.split_first() else { return };
    if choice & ROOT_ALONE != 0 {
        decode_root(rest, &GEOMETRY);
    } else if let Some(superblock) = decode_superblock(rest, choice & REPAIR != 0) {
        decode_root(&superblock.record.root, &superblock.record.geometry);
    }
}

/// Decodes `data`, padded with zeros, as one copy of a superblock. If `repair` is set, corrects its checksum first.
pub fn decode_superblock(data: &[u8], repair: bool) -> Option<Superblock> {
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

/// Decodes the root of a pool with this geometry.
pub fn decode_root(bytes: &[u8], geometry: &Geometry) -> Option<Root> {
    let root = Root::decode(bytes)?;
    assert_eq!(Root::decode(&root.encode()).as_ref(), Some(&root));
    // These are the segments that recovery looks up first.
    if root.is_within(geometry) {
        let positions = root.replay.iter().chain(&root.joints);
        for head in positions.flat_map(|position| &position.heads) {
            assert!(head.current.is_none_or(|current| current.segment.0 < geometry.segment_count));
            assert!(head.next.is_none_or(|next| next.segment.0 < geometry.segment_count));
        }
    }
    Some(root)
}

const REPAIR: u8 = 1;
const ROOT_ALONE: u8 = 2;
const GEOMETRY: Geometry = Geometry { disk_count: 4, rows: 256, segment_count: Geometry::MIN_SEGMENTS };
