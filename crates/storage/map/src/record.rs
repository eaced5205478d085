//! The checkpoint format of map entries: one record per 64 adjacent blocks.
//!
//! From stream version 2 on, an entry stores its block's encoding and the identity that its checksum is bound to, as
//! log entries do. Both are constant, and other values are rejected: the location alone tells that a block is compressed.
//! From version 3 on, a record can hold any number
//! of versions of its blocks.
//!
//! A packed record has the same header, followed by each field's minimum and the entries' offsets from it, as in
//! SSTable blocks. An entry then takes about 12 bytes instead of 29.

use gemel_array::{Geometry, Location, SegmentIndex, Slot};
use gemel_base::checksum::Crc32;
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};

use super::bits::{self, BitWriter, Column};
use super::{KIND_DATA, MapEntry, MapValue};

/// The highest block address. It allows volumes of 2^60 bytes.
pub const MAX_ADDRESS: u64 = 1 << 48;
/// The block is stored as the host wrote it.
pub const ENCODING_PLAIN: u8 = 0;

/// Consecutive blocks that share a record.
pub const PAGE_BLOCKS: usize = 64;
/// First byte of a record.
pub const TAG_PAGE: u8 = 3;
/// First byte of a packed record.
pub const TAG_PACKED_PAGE: u8 = 10;
/// The format of a packed record, whatever the version of the stream.
pub const PACKED: u32 = u32::MAX;
/// Bytes of a record before its entries.
pub const HEAD_BYTES: usize = 1 + 4 + 8 + 4;
/// Bytes of an entry, at most.
pub const ENTRY_BYTES: usize = 1 + 1 + FORM_BYTES + 4 + 8 + 4 + 8;

/// Encoding, stored sectors and origin, which version 1 did not have.
const FORM_BYTES: usize = 3;
const WHOLE_BLOCK: u8 = (BLOCK_SIZE / 512) as u8;
/// The checksum is bound to the entry's own identity.
const ORIGIN_OWN: u8 = 0;

/// Appends a record of `entries`, each with its position in the page. Of several entries for a block, the last is the
/// newest. The record is packed if that makes it shorter.
pub fn encode(
    bytes: &mut Vec<u8>,
    volume: VolumeId,
    page: u64,
    entries: impl Iterator<Item = (usize, MapEntry)> + Clone,
) {
    let (count, columns) = (entries.clone().count(), columns_of(entries.clone()));
    if packed_bytes(&columns, count) >= count * ENTRY_BYTES {
        return encode_plain(bytes, volume, page, entries);
    }
    put_head(bytes, TAG_PACKED_PAGE, volume, page, count);
    pack(bytes, &columns, entries);
}

fn encode_plain(
    bytes: &mut Vec<u8>,
    volume: VolumeId,
    page: u64,
    entries: impl Iterator<Item = (usize, MapEntry)> + Clone,
) {
    put_head(bytes, TAG_PAGE, volume, page, entries.clone().count());
    for (index, entry) in entries {
        let (kind, place, checksum) = entry.value.parts();
        bytes.put_u8(index as u8);
        bytes.put_u8(kind);
        bytes.put_u8(ENCODING_PLAIN);
        bytes.put_u8(stored_sectors(kind));
        bytes.put_u8(ORIGIN_OWN);
        bytes.put_u32(entry.version.epoch);
        bytes.put_u64(entry.version.sequence);
        bytes.put_u32(checksum.0);
        bytes.put_u64(place.bits());
    }
}

fn put_head(bytes: &mut Vec<u8>, tag: u8, volume: VolumeId, page: u64, count: usize) {
    bytes.put_u8(tag);
    bytes.put_u32(volume.0);
    bytes.put_u64(page);
    bytes.put_u32(count as u32);
}

fn stored_sectors(kind: u8) -> u8 {
    if kind == KIND_DATA { WHOLE_BLOCK } else { 0 }
}

type Fields = [u64; COLUMNS];

/// An entry's fields, and how many of them are used: holes have no location.
fn fields_of(index: usize, entry: &MapEntry) -> (Fields, usize) {
    let (kind, place, checksum) = entry.value.parts();
    let fields = [
        index as u64,
        u64::from(kind),
        u64::from(entry.version.epoch),
        entry.version.sequence,
        u64::from(place.segment().0),
        u64::from(place.slot().0) | packing_of(place) << 8,
        u64::from(place.row()),
        u64::from(checksum.0),
    ];
    (fields, if kind == KIND_DATA { COLUMNS } else { FIRST_OF_DATA })
}

/// For a compressed block: its sector count, and its first sector in the row. Zero otherwise.
fn packing_of(place: Location) -> u64 {
    let sectors = place.sectors();
    if place.is_packed() { (sectors.len() as u64) << 3 | u64::from(sectors.start % 8) } else { 0 }
}

fn columns_of(entries: impl Iterator<Item = (usize, MapEntry)>) -> [Column; COLUMNS] {
    let mut ranges = [(u64::MAX, 0); COLUMNS];
    for (index, entry) in entries {
        let (fields, count) = fields_of(index, &entry);
        for ((smallest, greatest), value) in ranges.iter_mut().zip(fields).take(count) {
            (*smallest, *greatest) = ((*smallest).min(value), (*greatest).max(value));
        }
    }
    ranges.map(|(smallest, greatest)| Column::between(smallest, greatest))
}

/// The size of `count` packed entries, including the column headers.
fn packed_bytes(columns: &[Column; COLUMNS], count: usize) -> usize {
    let heads: usize = columns.iter().map(|column| column.head_bytes()).sum();
    heads + row_bytes(columns, count)
}

fn row_bytes(columns: &[Column; COLUMNS], count: usize) -> usize {
    (columns.iter().map(|column| column.width as usize).sum::<usize>() * count).div_ceil(8)
}

fn pack(bytes: &mut Vec<u8>, columns: &[Column; COLUMNS], entries: impl Iterator<Item = (usize, MapEntry)>) {
    columns.iter().for_each(|column| column.put_head(bytes));
    let mut writer = BitWriter::default();
    for (index, entry) in entries {
        let (fields, count) = fields_of(index, &entry);
        for (number, (column, value)) in columns.iter().zip(fields).enumerate() {
            writer.put(if number < count { value - column.base } else { 0 }, column.width);
        }
    }
    bytes.extend(writer.finish());
}

fn unpack(reader: &mut Reader<'_>, count: u32, geometry: &Geometry) -> Result<Option<Entries>, CutShort> {
    let mut columns = [Column::default(); COLUMNS];
    for column in &mut columns {
        let Some(found) = Column::read_head(reader)? else { return Ok(None) };
        *column = found;
    }
    let rows = reader.bytes(row_bytes(&columns, count as usize))?;
    // Zero bytes would mean that all entries are identical, which is invalid for more than one.
    if rows.is_empty() && count > 1 {
        return Ok(None);
    }
    let (mut entries, mut at) = (Vec::new(), 0);
    for _ in 0..count {
        let mut fields = [0; COLUMNS];
        for (field, column) in fields.iter_mut().zip(&columns) {
            let Some(value) = column.base.checked_add(bits::get(rows, at, column.width)) else {
                return Ok(None);
            };
            (*field, at) = (value, at + column.width as usize);
        }
        let Some(entry) = entry_of(fields, geometry) else { return Ok(None) };
        entries.push(entry);
    }
    Ok(Some(entries))
}

fn entry_of(fields: Fields, geometry: &Geometry) -> Option<(u8, MapEntry)> {
    let [index, kind, epoch, sequence, segment, slot, row, checksum] = fields;
    let row = u32::try_from(row).ok().filter(|row| *row < geometry.rows)?;
    let own = Some(Slot(slot as u8)).filter(|slot| slot.index() < geometry.disk_count)?;
    let place = Location::of_row(SegmentIndex(segment.try_into().ok()?), own, row);
    let place = match slot >> 8 {
        0 => place,
        packing @ 8..64 => place.packed(packing as u32 % 8, packing as u32 / 8),
        _ => return None,
    };
    let version = Version { epoch: epoch.try_into().ok()?, sequence };
    let data = (place, Crc32(checksum.try_into().ok()?));
    checked(index.try_into().ok()?, version, kind.try_into().ok()?, data, geometry)
}

/// The entry, if it is valid for this geometry.
fn checked(
    index: u8,
    version: Version,
    kind: u8,
    (place, checksum): (Location, Crc32),
    geometry: &Geometry,
) -> Option<(u8, MapEntry)> {
    let value = MapValue::of_parts(kind, place, checksum)?;
    let is_sound =
        usize::from(index) < PAGE_BLOCKS && value.place().is_none_or(|place| place.is_valid(geometry));
    is_sound.then_some((index, MapEntry { version, value }))
}

const COLUMNS: usize = 8;
/// This and the following columns are used only by entries with data.
const FIRST_OF_DATA: usize = 4;

/// Entries with their positions in a page.
type Entries = Vec<(u8, MapEntry)>;

/// The contents of a record.
pub type Page = (VolumeId, Vec<(BlockAddress, MapEntry)>);

/// Decodes a record after its tag; `None` if it is invalid for this geometry.
///
/// # Errors
/// [`CutShort`] if the record is incomplete.
pub fn decode(reader: &mut Reader<'_>, format: u32, geometry: &Geometry) -> Result<Option<Page>, CutShort> {
    let (volume, page) = (VolumeId(reader.u32()?), reader.u64()?);
    let count = if format < 3 { u32::from(reader.u8()?) } else { reader.u32()? };
    let base = page.checked_mul(PAGE_BLOCKS as u64).filter(|base| *base < MAX_ADDRESS);
    let Some(base) = base else { return Ok(None) };
    let at = |(index, entry): (u8, MapEntry)| (BlockAddress(base + u64::from(index)), entry);
    if format == PACKED {
        let entries = unpack(reader, count, geometry)?;
        return Ok(entries.map(|entries| (volume, entries.into_iter().map(at).collect())));
    }
    let entry_bytes = if format == 1 { ENTRY_BYTES - FORM_BYTES } else { ENTRY_BYTES };
    if reader.remaining() < count as usize * entry_bytes {
        return Err(CutShort);
    }
    let mut entries = Vec::with_capacity(count as usize);
    for _ in 0..count {
        let Some(entry) = decode_entry(reader, format, geometry)? else { return Ok(None) };
        entries.push(at(entry));
    }
    Ok(Some((volume, entries)))
}

fn decode_entry(
    reader: &mut Reader<'_>,
    format: u32,
    geometry: &Geometry,
) -> Result<Option<(u8, MapEntry)>, CutShort> {
    let (index, kind) = (reader.u8()?, reader.u8()?);
    let plain = [ENCODING_PLAIN, stored_sectors(kind), ORIGIN_OWN];
    let form = if format == 1 { plain } else { reader.array()? };
    let version = Version { epoch: reader.u32()?, sequence: reader.u64()? };
    let (checksum, place) = (Crc32(reader.u32()?), Location::from_bits(reader.u64()?));
    Ok(checked(index, version, kind, (place, checksum), geometry).filter(|_| form == plain))
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_testkit::random::Random;

    const GEOMETRY: Geometry = Geometry { disk_count: 4, rows: 256, segment_count: 32 };

    fn entries() -> Vec<(usize, MapEntry)> {
        let place = Location::of_row(SegmentIndex(3), Slot(1), 7);
        let version = Version { epoch: 2, sequence: 9 };
        let values =
            [MapValue::Data { place, checksum: Crc32(5) }, MapValue::Hole, MapValue::Lost].into_iter();
        [0, 5, 63].into_iter().zip(values.map(|value| MapEntry { version, value })).collect()
    }

    fn encoded() -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_plain(&mut bytes, VolumeId(4), 2, entries().into_iter());
        bytes
    }

    fn decoded(bytes: &[u8], format: u32) -> Result<Option<Page>, CutShort> {
        decode(&mut Reader::new(&bytes[1..]), format, &GEOMETRY)
    }

    fn page() -> Page {
        let at = |(index, entry)| (BlockAddress(2 * PAGE_BLOCKS as u64 + index as u64), entry);
        (VolumeId(4), entries().into_iter().map(at).collect())
    }

    #[test]
    fn records_come_back() {
        let bytes = encoded();
        assert_eq!(bytes.len(), HEAD_BYTES + 3 * ENTRY_BYTES);
        assert_eq!(decoded(&bytes, 3), Ok(Some(page())));
        (1..bytes.len()).for_each(|end| assert_eq!(decoded(&bytes[..end], 3), Err(CutShort)));
    }

    #[test]
    fn packed_records_come_back_and_are_shorter() {
        for seed in 0..200 {
            let random = Random::new(seed);
            let entry = |index: usize| {
                let place = Location::of_row(
                    SegmentIndex(random.below(32) as u32),
                    Slot(random.below(4) as u8),
                    random.below(256) as u32,
                );
                let data = MapValue::Data { place, checksum: Crc32(random.next() as u32) };
                let value = [MapValue::Hole, MapValue::Lost, data, data, data][random.below(5) as usize];
                let version =
                    Version { epoch: random.below(3) as u32, sequence: random.next() >> random.below(64) };
                (index, MapEntry { version, value })
            };
            let entries: Vec<_> =
                (0..PAGE_BLOCKS).filter(|_| random.below(4) > seed % 4).map(entry).collect();
            let (mut plain, mut packed) = (Vec::new(), Vec::new());
            encode_plain(&mut plain, VolumeId(4), 2, entries.iter().copied());
            encode(&mut packed, VolumeId(4), 2, entries.iter().copied());
            assert!(packed.len() <= plain.len(), "seed {seed}");
            let format = if packed[0] == TAG_PACKED_PAGE { PACKED } else { 3 };
            assert_eq!(decoded(&packed, format), decoded(&plain, 3), "seed {seed}");
            assert!(
                decoded(&plain, 3)
                    .is_ok_and(|page| page.is_some_and(|(_, found)| found.len() == entries.len()))
            );
            (1..packed.len()).for_each(|end| assert_eq!(decoded(&packed[..end], format), Err(CutShort)));
        }
    }

    #[test]
    fn a_page_of_random_overwrites_takes_half_the_room() {
        let random = Random::new(1);
        let entry = |index| {
            let place =
                Location::of_row(SegmentIndex(random.below(32) as u32), Slot(1), random.below(256) as u32);
            let value = MapValue::Data { place, checksum: Crc32(random.next() as u32) };
            (index, MapEntry { version: Version { epoch: 7, sequence: random.below(1 << 26) }, value })
        };
        let (mut bytes, entries) = (Vec::new(), (0..PAGE_BLOCKS).map(entry).collect::<Vec<_>>());
        encode(&mut bytes, VolumeId(4), 2, entries.into_iter());
        assert!(bytes.len() * 2 < PAGE_BLOCKS * ENTRY_BYTES, "{} bytes", bytes.len());
    }

    #[test]
    fn records_of_earlier_versions_are_read() {
        let head = HEAD_BYTES - 3; // a count of one byte
        let second = [&encoded()[..head], &encoded()[HEAD_BYTES..]].concat();
        assert_eq!(decoded(&second, 2), Ok(Some(page())));
        let mut first = encoded()[..head].to_vec();
        for entry in encoded()[HEAD_BYTES..].chunks(ENTRY_BYTES) {
            first.put(&entry[..2]);
            first.put(&entry[2 + FORM_BYTES..]);
        }
        assert_eq!(decoded(&first, 1), Ok(Some(page())));
    }

    #[test]
    fn other_encodings_and_origins_are_not_misread() {
        for offset in 2..2 + FORM_BYTES {
            let mut bytes = encoded();
            bytes[HEAD_BYTES + offset] ^= 1;
            assert_eq!(decoded(&bytes, 3), Ok(None), "byte {offset} of an entry");
        }
    }
}
