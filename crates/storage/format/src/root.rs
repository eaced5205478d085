//! The store's root in the superblock: the checkpoint to load, the start of replay, and the recovery boundaries between
//! incarnations of the log. The MAC key follows it (`mac`).

use gemel_array::Geometry;
use gemel_base::checksum::Crc32;
use gemel_base::codec::{CutShort, Reader, Writer};

use super::batch::{COUNTER_END, HEADS, SegmentUse, put_segment_use, read_segment_use};

/// The root. An empty byte string is the root of a pool that was just formatted.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Root {
    /// The newest complete checkpoint.
    pub checkpoint: Option<CheckpointReference>,
    /// Where replay begins; `None` before the pool was first opened.
    pub replay: Option<LogPosition>,
    /// The boundaries of the recoveries since the checkpoint, oldest first.
    pub joints: Vec<RecoveryBoundary>,
}

/// Where a checkpoint begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointReference {
    /// Its random identity, in the incarnation field of its batches.
    pub identity: u64,
    /// First segment; each names the next.
    pub first: SegmentUse,
    /// Number of batches.
    pub batches: u64,
}

/// A position in the chain of batches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPosition {
    /// The incarnation that continues the log from here.
    pub incarnation: u64,
    /// Number of the previous batch.
    pub last_number: u64,
    /// Checksum of that batch's header.
    pub last_checksum: Crc32,
    pub heads: [HeadPosition; HEADS],
}

impl LogPosition {
    fn is_within(&self, geometry: &Geometry) -> bool {
        let named = self.heads.iter().flat_map(|head| [head.current, head.next]).flatten();
        self.incarnation.max(self.last_number) < COUNTER_END
            && self.heads.iter().all(|head| {
                (u32::from(head.taken() > 0)..=geometry.rows).contains(&head.free_row())
                    && usize::from(head.taken()) <= geometry.disk_count
            })
            && named.into_iter().all(|named| named.is_within(geometry))
    }
}

/// The position of a log head.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct HeadPosition {
    /// Segment being filled.
    pub current: Option<SegmentUse>,
    /// First free row in it. From pool format 6 on, the top byte describes the row above.
    pub row: u32,
    /// Segment to be filled next.
    pub next: Option<SegmentUse>,
}

impl HeadPosition {
    /// The value of `row` for a first free row, below a [shared row](super::narrow) of which `taken` members are used.
    pub fn row_below(row: u32, taken: u8) -> u32 {
        row | u32::from(taken) << ROW_BITS
    }

    /// The first free row.
    pub fn free_row(&self) -> u32 {
        self.row & ((1 << ROW_BITS) - 1)
    }

    /// The members that are used in the row above, if that is a shared row, and otherwise 0.
    pub fn taken(&self) -> u8 {
        (self.row >> ROW_BITS) as u8
    }
}

/// A recovery boundary: the position at which a recovery continued the chain. Anything that the earlier incarnation
/// wrote after it was discarded and never reappears.
pub type RecoveryBoundary = LogPosition;

/// Maximum number of recovery boundaries. Beyond it, a recovery must write a checkpoint.
pub const MAX_RECOVERY_BOUNDARIES: usize = 16;

impl Root {
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u32(VERSION);
        bytes.put_u8(u8::from(self.checkpoint.is_some()));
        if let Some(checkpoint) = &self.checkpoint {
            bytes.put_u64(checkpoint.identity);
            put_segment_use(&mut bytes, Some(checkpoint.first));
            bytes.put_u64(checkpoint.batches);
        }
        bytes.put_u8(u8::from(self.replay.is_some()));
        self.replay.iter().for_each(|position| put_position(&mut bytes, position));
        bytes.put_u16(self.joints.len() as u16);
        self.joints.iter().for_each(|boundary| put_position(&mut bytes, boundary));
        bytes
    }

    /// Decodes a root; `None` if it is not in this format.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }
        let mut reader = Reader::new(bytes);
        (reader.u32().ok()? == VERSION).then_some(())?;
        Self::decode_fields(&mut reader).ok()?
    }

    /// Whether all segments and rows that it names exist in this geometry.
    pub fn is_within(&self, geometry: &Geometry) -> bool {
        self.checkpoint.is_none_or(|checkpoint| checkpoint.first.is_within(geometry))
            && self.replay.iter().chain(&self.joints).all(|position| position.is_within(geometry))
    }

    fn decode_fields(reader: &mut Reader<'_>) -> Result<Option<Self>, CutShort> {
        let mut root = Self::default();
        if reader.u8()? == 1 {
            let identity = reader.u64()?;
            let Some(first) = read_segment_use(reader)? else { return Ok(None) };
            root.checkpoint = Some(CheckpointReference { identity, first, batches: reader.u64()? });
        }
        if reader.u8()? == 1 {
            root.replay = Some(read_position(reader)?);
        }
        let boundaries = usize::from(reader.u16()?);
        if boundaries > MAX_RECOVERY_BOUNDARIES {
            return Ok(None);
        }
        for _ in 0..boundaries {
            root.joints.push(read_position(reader)?);
        }
        Ok(Some(root))
    }
}

pub(crate) fn put_position(bytes: &mut Vec<u8>, position: &LogPosition) {
    bytes.put_u64(position.incarnation);
    bytes.put_u64(position.last_number);
    bytes.put_u32(position.last_checksum.0);
    for head in &position.heads {
        put_segment_use(bytes, head.current);
        bytes.put_u32(head.row);
        put_segment_use(bytes, head.next);
    }
}

pub(crate) fn read_position(reader: &mut Reader<'_>) -> Result<LogPosition, CutShort> {
    let (incarnation, last_number) = (reader.u64()?, reader.u64()?);
    let last_checksum = Crc32(reader.u32()?);
    let mut heads = [HeadPosition::default(); HEADS];
    for head in &mut heads {
        let current = read_segment_use(reader)?;
        let row = reader.u32()?;
        *head = HeadPosition { current, row, next: read_segment_use(reader)? };
    }
    Ok(LogPosition { incarnation, last_number, last_checksum, heads })
}

const VERSION: u32 = 1;
const ROW_BITS: u32 = 24;
pub(crate) const POSITION_BYTES: usize = 8 + 8 + 4 + HEADS * 28;
const _: () = assert!(
    4 + 1 + 28 + 1 + POSITION_BYTES * (MAX_RECOVERY_BOUNDARIES + 1) + 2 + super::mac::KEY_RECORD_BYTES
        <= gemel_array::superblock::MAX_ROOT_BYTES - gemel_array::removal::CANCELLED_BYTES
);

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_array::SegmentIndex;

    #[test]
    fn encoding_and_decoding_are_inverse() {
        let at = |segment, generation| Some(SegmentUse { segment: SegmentIndex(segment), generation });
        let heads = [HeadPosition { current: at(1, 5), row: 7, next: at(2, 6) }, HeadPosition::default()];
        let position = LogPosition { incarnation: 3, last_number: 99, last_checksum: Crc32(1), heads };
        let checkpoint = CheckpointReference { identity: 4, first: at(9, 8).unwrap(), batches: 12 };
        let root = Root {
            checkpoint: Some(checkpoint),
            replay: Some(position),
            joints: vec![position; MAX_RECOVERY_BOUNDARIES],
        };
        assert_eq!(Root::decode(&root.encode()), Some(root.clone()));
        assert_eq!(Root::decode(&[]), Some(Root::default()));
        assert_eq!(Root::decode(&root.encode()[..40]), None);
    }
}
