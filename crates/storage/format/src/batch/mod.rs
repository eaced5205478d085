//! The batch: one full stripe of the log, described by its header.
//!
//! A header describes each block of the batch and links the batch into the log. It holds the incarnation, the batch
//! number, the checksum of the previous header, the segment's generation, and *acknowledged-through*, the only proof
//! that a batch was acknowledged. It also names the current and next segment of each log head, so replay always knows
//! where the next batch can be.
//!
//! This module checks only the checksum, which a host can forge. `mac` and `headers` decide whether a header is real.
//!
//! On disk, the header fills whole blocks at the top of the stripe's first data column. The payload blocks follow,
//! column by column. docs/internals/on-disk-format.md has the layout.

mod entry;

use self::entry::read_entry;
pub use self::entry::{
    Content, ENTRY_BYTES, Entry, NO_VOLUME, add_tags, is_directory, put_data_entries, put_entry,
};
use super::shape::Shape;
use gemel_array::geometry::{MAX_ROWS, StripeLayout};
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Geometry, Location, MemberSet, SegmentIndex};
use gemel_base::checksum::Crc32;
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::BLOCK_SIZE;
pub use gemel_map::record::{ENCODING_PLAIN, MAX_ADDRESS};

/// Number of log heads: open segments that are filled concurrently.
pub const HEADS: usize = gemel_space::HEADS;

/// Maximum number of entries in a batch.
pub const MAX_ENTRIES: usize = 4096;
/// The entries that a header of one block holds.
pub const ENTRIES_IN_FIRST_BLOCK: usize = (BLOCK_SIZE - FIXED_BYTES) / ENTRY_BYTES;

/// One use of a segment. Each reuse gives the segment a new generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct SegmentUse {
    pub segment: SegmentIndex,
    pub generation: u64,
}

impl SegmentUse {
    /// Whether the segment exists in this geometry, and the generation can be incremented without overflow.
    pub fn is_within(&self, geometry: &Geometry) -> bool {
        self.segment.0 < geometry.segment_count && self.generation < COUNTER_END
    }
}

/// The current and next segment of a log head.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct HeadRecord {
    /// Segment being filled.
    pub current: Option<SegmentUse>,
    /// Segment to be filled next.
    pub next: Option<SegmentUse>,
}

/// What a batch belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchKind {
    /// The log of changes.
    Log,
    /// A checkpoint; the incarnation field holds the checkpoint's identity.
    Checkpoint,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BatchHeader {
    /// Log or checkpoint.
    pub kind: BatchKind,
    pub pool: Uuid,
    /// The pool's log key, which hosts do not know.
    pub key: LogKey,
    /// The incarnation of the log that wrote it. Every recovery starts a new one.
    pub incarnation: u64,
    /// Position in the chain. It rotates the parity column of most batches.
    pub number: u64,
    /// The segment that it was written to, so that a misdirected header is detected.
    pub place: SegmentUse,
    /// First row in the segment.
    pub first_row: u32,
    /// Rows of the stripe.
    pub height: u32,
    /// Disks of the stripe: those of its segment, or some of them in a narrow stripe.
    pub members: MemberSet,
    /// Checksum of the previous header.
    pub previous: Crc32,
    /// All batches up to this number had been acknowledged when this one was written.
    pub acknowledged_through: u64,
    /// The log's heads after this batch.
    pub heads: [HeadRecord; HEADS],
    /// The batch's log records, in order. Each entry with a payload takes one block.
    pub entries: Vec<Entry>,
}

/// Why a header could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// Not a header, or a corrupt one.
    #[error("not a batch header")]
    NotAHeader,
    /// The header uses a feature that this release does not support.
    #[error("the batch uses a feature that this release does not support")]
    UnknownFeature,
}

/// Blocks that the header of a batch of `entries` entries takes.
pub fn header_blocks(entries: usize) -> usize {
    (FIXED_BYTES + entries * ENTRY_BYTES).div_ceil(BLOCK_SIZE)
}

/// The number of rows of a batch with `entries` entries and `payload` blocks over `data_columns` columns. The header
/// always fits in the first column.
pub fn height(entries: usize, payload: usize, data_columns: usize) -> usize {
    let header = header_blocks(entries);
    (header + payload).div_ceil(data_columns).max(header)
}

impl BatchHeader {
    /// Encodes the header as whole blocks. Also returns its checksum, which the next header refers to.
    pub fn encode(&self) -> (Vec<u8>, Crc32) {
        let mut bytes = Vec::with_capacity(self.header_blocks() * BLOCK_SIZE);
        let checksum = encode_with(self, self.entries.len(), &mut bytes, |bytes| {
            self.entries.iter().for_each(|entry| put_entry(bytes, entry))
        });
        bytes.resize(self.header_blocks() * BLOCK_SIZE, 0);
        (bytes, checksum)
    }

    /// The length in blocks of the header that begins with `first_block`, if it is a header.
    pub fn peek_blocks(first_block: &[u8]) -> Option<usize> {
        let mut reader = Reader::new(first_block);
        let magic = reader.array().ok()?;
        reader.u32().ok()?;
        let entries = reader.u32().ok()? as usize;
        (kind_of(&magic).is_some() && entries <= MAX_ENTRIES).then(|| header_blocks(entries))
    }

    /// Reads a header from its whole blocks.
    pub fn decode(bytes: &[u8]) -> Result<(Self, Crc32), HeaderError> {
        let blocks = Self::peek_blocks(bytes).ok_or(HeaderError::NotAHeader)?;
        if bytes.len() != blocks * BLOCK_SIZE {
            return Err(HeaderError::NotAHeader);
        }
        let (stored, rest) = bytes[CHECKSUM_OFFSET..].split_at(4);
        let checksum = Crc32::of_pieces(&[&bytes[..CHECKSUM_OFFSET], &[0; 4], rest]);
        if checksum.0.to_le_bytes() != stored {
            return Err(HeaderError::NotAHeader);
        }
        let header = Self::decode_fields(bytes, MAX_ENTRIES).map_err(|_| HeaderError::NotAHeader)??;
        if header.is_consistent() { Ok((header, checksum)) } else { Err(HeaderError::NotAHeader) }
    }

    fn decode_fields(bytes: &[u8], max_entries: usize) -> Result<Result<Self, HeaderError>, CutShort> {
        let mut reader = Reader::new(bytes);
        let magic = reader.array()?;
        let Some(kind) = kind_of(&magic) else { return Ok(Err(HeaderError::NotAHeader)) };
        reader.u32()?;
        let entry_count = max_entries.min(reader.u32()? as usize);
        let pool = Uuid(reader.array()?);
        let (incarnation, number) = (reader.u64()?, reader.u64()?);
        let Some(place) = read_segment_use(&mut reader)? else { return Ok(Err(HeaderError::NotAHeader)) };
        let (first_row, height) = (reader.u32()?, reader.u32()?);
        let members = MemberSet(reader.u32()?);
        let previous = Crc32(reader.u32()?);
        let acknowledged_through = reader.u64()?;
        let mut heads = [HeadRecord::default(); HEADS];
        for head in &mut heads {
            *head =
                HeadRecord { current: read_segment_use(&mut reader)?, next: read_segment_use(&mut reader)? };
        }
        let key = LogKey(reader.array()?);
        let mut entries = Vec::with_capacity(entry_count);
        let mut reader = Reader::new(&bytes[FIXED_BYTES..]);
        for _ in 0..entry_count {
            match read_entry(&mut reader)? {
                Ok(entry) => entries.push(entry),
                Err(error) => return Ok(Err(error)),
            }
        }
        let header = Self {
            kind,
            pool,
            key,
            incarnation,
            number,
            place,
            first_row,
            height,
            members,
            previous,
            acknowledged_through,
            heads,
            entries,
        };
        Ok(if header.is_possible() { Ok(header) } else { Err(HeaderError::NotAHeader) })
    }

    pub fn layout(&self) -> StripeLayout {
        Shape::of(self).layout(self.members, self.number)
    }

    /// Number of blocks that the header takes.
    pub fn header_blocks(&self) -> usize {
        header_blocks(self.entries.len())
    }

    /// The location of block `index` of the stripe, counting the header blocks first.
    pub fn block_place(&self, index: usize) -> Location {
        block_place(self.layout(), self.place.segment, self.first_row, self.height, index)
    }

    /// Every entry with the location of its payload, if it has one.
    pub fn entries_with_places(&self) -> impl Iterator<Item = (&Entry, Option<Location>)> {
        let (mut position, layout, mut last) = (self.header_blocks(), self.layout(), None::<Location>);
        self.entries.iter().map(move |entry| {
            let place = entry.has_payload().then(|| match last {
                Some(last) if last.row().wrapping_sub(self.first_row) < self.height - 1 => last.down(1),
                _ => block_place(layout, self.place.segment, self.first_row, self.height, position),
            });
            (position, last) = (position + usize::from(place.is_some()), place.or(last));
            (entry, place)
        })
    }

    /// Whether all disks, rows and segments that it names exist in this geometry.
    pub fn is_within(&self, geometry: &Geometry) -> bool {
        let named = self.heads.iter().flat_map(|head| [head.current, head.next]).flatten();
        self.members.difference(geometry.all_slots()) == MemberSet::EMPTY
            && self.first_row + self.height <= geometry.rows
            && named.chain([self.place]).all(|named| named.is_within(geometry))
    }

    fn is_consistent(&self) -> bool {
        let payload = self.entries.iter().filter(|entry| entry.has_payload()).count();
        self.height as usize == height(self.entries.len(), payload, self.layout().data_columns())
    }

    fn is_possible(&self) -> bool {
        let min_width = if Shape::of(self).is_double { 3 } else { 1 };
        self.members.width() >= min_width
            && self.members.width() <= gemel_array::geometry::MAX_DISKS
            && self.first_row.checked_add(self.height).is_some_and(|end| end < MAX_ROWS)
    }
}

/// Encodes a header with the `count` entries that `put_entries` appends, instead of its own. It replaces `bytes`, and
/// has no padding.
pub fn encode_with(
    header: &BatchHeader,
    count: usize,
    bytes: &mut Vec<u8>,
    put_entries: impl FnOnce(&mut Vec<u8>),
) -> Crc32 {
    assert!(count <= MAX_ENTRIES);
    bytes.clear();
    bytes.put(match header.kind {
        BatchKind::Log => LOG_MAGIC,
        BatchKind::Checkpoint => CHECKPOINT_MAGIC,
    });
    bytes.put_u32(0); // the checksum, once it is known
    bytes.put_u32(count as u32);
    bytes.put(&header.pool.0);
    bytes.put_u64(header.incarnation);
    bytes.put_u64(header.number);
    put_segment_use(bytes, Some(header.place));
    bytes.put_u32(header.first_row);
    bytes.put_u32(header.height);
    bytes.put_u32(header.members.0);
    bytes.put_u32(header.previous.0);
    bytes.put_u64(header.acknowledged_through);
    for head in &header.heads {
        put_segment_use(bytes, head.current);
        put_segment_use(bytes, head.next);
    }
    bytes.put(&header.key.0);
    bytes.resize(FIXED_BYTES, 0);
    put_entries(bytes);
    assert_eq!(bytes.len(), FIXED_BYTES + count * ENTRY_BYTES);
    sign(bytes)
}

/// What a block claims about the place of its batch: a header with only its first entry. Nothing is verified.
pub fn peek(first_block: &[u8]) -> Option<BatchHeader> {
    BatchHeader::decode_fields(first_block, 1).ok()?.ok()
}

/// The number that rotates a batch's parity column.
pub fn rotation(header: &BatchHeader) -> u64 {
    Shape::of(header).rotation.map_or(header.number, u64::from)
}

/// The location of block `index` of a stripe. Blocks are laid out column by column, `height` rows each.
pub fn block_place(
    layout: StripeLayout,
    segment: SegmentIndex,
    first_row: u32,
    height: u32,
    index: usize,
) -> Location {
    let slot = layout.data_slot(index / height as usize);
    Location::of_row(segment, slot, first_row + (index % height as usize) as u32)
}

/// Computes and stores the checksum of the header blocks.
pub fn sign(bytes: &mut [u8]) -> Crc32 {
    bytes[CHECKSUM_OFFSET..CHECKSUM_OFFSET + 4].fill(0);
    let checksum = crate::crc::of_padded(bytes);
    bytes[CHECKSUM_OFFSET..CHECKSUM_OFFSET + 4].copy_from_slice(&checksum.0.to_le_bytes());
    checksum
}

/// The length of an encoded header without its padding.
pub fn used_bytes(bytes: &[u8]) -> usize {
    let entries = Reader::new(&bytes[ENTRY_COUNT_OFFSET..]).u32().unwrap_or(0) as usize;
    (FIXED_BYTES + entries * ENTRY_BYTES).min(bytes.len())
}

fn kind_of(magic: &[u8; 8]) -> Option<BatchKind> {
    match magic {
        m if m == LOG_MAGIC => Some(BatchKind::Log),
        m if m == CHECKPOINT_MAGIC => Some(BatchKind::Checkpoint),
        _ => None,
    }
}

/// Appends a segment and its generation. Generation 0 encodes `None`.
pub fn put_segment_use(bytes: &mut Vec<u8>, value: Option<SegmentUse>) {
    bytes.put_u32(value.map_or(0, |value| value.segment.0));
    bytes.put_u64(value.map_or(0, |value| value.generation));
}

/// Reads what [`put_segment_use`] wrote.
pub fn read_segment_use(reader: &mut Reader<'_>) -> Result<Option<SegmentUse>, CutShort> {
    let (segment, generation) = (SegmentIndex(reader.u32()?), reader.u64()?);
    Ok((generation != 0).then_some(SegmentUse { segment, generation }))
}

/// Exclusive limit on batch numbers, incarnations and generations, so that incrementing them never overflows.
pub const COUNTER_END: u64 = 1 << 63;

const LOG_MAGIC: &[u8; 8] = b"gemelLG1";
const CHECKPOINT_MAGIC: &[u8; 8] = b"gemelCP1";
const CHECKSUM_OFFSET: usize = 8;
const ENTRY_COUNT_OFFSET: usize = 12;
/// The part of a header before its entries.
pub const FIXED_BYTES: usize = 192;
const _: () = assert!(8 + 4 + 4 + 16 + 8 + 8 + 12 + 4 * 4 + 8 + HEADS * 24 + 16 <= FIXED_BYTES);

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_base::units::{BlockAddress, Version, VolumeId};

    fn header(entries: Vec<Entry>) -> BatchHeader {
        let payload = entries.iter().filter(|entry| entry.has_payload()).count();
        let head = HeadRecord {
            current: Some(SegmentUse { segment: SegmentIndex(3), generation: 8 }),
            next: Some(SegmentUse { segment: SegmentIndex(5), generation: 9 }),
        };
        BatchHeader {
            kind: BatchKind::Log,
            pool: Uuid([4; 16]),
            key: LogKey([5; 16]),
            incarnation: 2,
            number: 77,
            place: SegmentUse { segment: SegmentIndex(3), generation: 8 },
            first_row: 12,
            height: height(entries.len(), payload, 3) as u32,
            members: MemberSet::first(4),
            previous: Crc32(0xdead_beef),
            acknowledged_through: 75,
            heads: [head, HeadRecord::default()],
            entries,
        }
    }

    fn data(address: u64) -> Entry {
        Entry {
            volume: VolumeId(1),
            address: BlockAddress(address),
            version: Version { epoch: 1, sequence: address },
            content: Content::Data { checksum: Crc32(address as u32) },
        }
    }

    #[test]
    fn encoding_and_decoding_are_inverse() {
        let mut entries: Vec<Entry> = (0..200).map(data).collect();
        entries.push(Entry { content: Content::Hole { count: 1 << 30 }, ..data(9) });
        entries.push(Entry { content: Content::Lost, ..data(10) });
        entries.push(Entry { content: Content::Unreadable, ..data(11) });
        entries.push(Entry { content: Content::VolumeDropped, ..data(0) });
        entries.push(Entry { content: Content::Volume { length: 4096, checksum: Crc32(5) }, ..data(0) });
        entries.push(Entry { content: Content::Snapshot { length: 7, checksum: Crc32(6) }, ..data(0) });
        let snapshot = Version { epoch: 3, sequence: 1 << 40 };
        entries.push(Entry { content: Content::SnapshotDropped { snapshot }, ..data(0) });
        let (origin, checksum) = (VolumeId(17), Crc32(9));
        let clone = Content::Clone { length: 9, checksum, origin, snapshot };
        entries.push(Entry { content: clone, ..data(0) });
        let shared = Content::Shared { blocks: 1000, length: 4010, checksum };
        entries.push(Entry { content: shared, ..data(1 << 40) });
        let header = header(entries);
        let (bytes, checksum) = header.encode();
        assert_eq!(BatchHeader::peek_blocks(&bytes[..BLOCK_SIZE]), Some(bytes.len() / BLOCK_SIZE));
        assert_eq!(BatchHeader::decode(&bytes), Ok((header, checksum)));
    }

    #[test]
    fn any_flipped_bit_is_noticed() {
        let (bytes, _) = header(vec![data(1), data(2)]).encode();
        for index in 0..bytes.len() {
            let mut bytes = bytes.clone();
            bytes[index] ^= 1;
            assert!(BatchHeader::decode(&bytes).is_err(), "byte {index}");
        }
    }

    #[test]
    fn payload_blocks_lie_behind_the_header_column_by_column() {
        let header = header(vec![data(1), Entry { content: Content::Lost, ..data(2) }, data(3)]);
        assert_eq!(header.height, 1);
        let layout = header.layout();
        let places: Vec<_> = header.entries_with_places().map(|(_, place)| place).collect();
        let place = |column| Location::of_row(SegmentIndex(3), layout.data_slot(column), 12);
        assert_eq!(places, [Some(place(1)), None, Some(place(2))]);
    }

    #[test]
    fn a_header_never_leaves_the_first_column() {
        let holes = (0..MAX_ENTRIES as u64).map(|n| Entry { content: Content::Hole { count: 1 }, ..data(n) });
        let header = header(holes.collect());
        assert_eq!(header.height as usize, header.header_blocks());
        assert!(BatchHeader::decode(&header.encode().0).is_ok());
    }
}
