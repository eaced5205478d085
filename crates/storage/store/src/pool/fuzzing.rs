//! Fuzzing entry points for the data that the store reads from disks. They are library functions so that tests on
//! stable Rust can replay the corpora.
//!
//! Each takes arbitrary bytes and must not panic. It asserts that decoded values survive a round trip, and that
//! recovery's use of them stays within the pool. Checksums would block a fuzzer, so the first byte selects whether they
//! are corrected before decoding.

use bytes::Bytes;

use futures::FutureExt;
use gemel_array::{Geometry, Location};
use gemel_base::checksum::Crc32;
use gemel_base::units::BLOCK_SIZE;
use gemel_format::batch::{BatchHeader, HeaderError, SegmentUse, sign};
use gemel_map::MapEntry;
use gemel_map::lsm::{ALL_KEYS, Key, TreeOptions};

use crate::state::codec::{CapturedTable, Decoder, PageEncoder, encode_end, encode_volumes};
use crate::state::contents::Contents;
use crate::state::map::StoreMap;
use crate::state::tables::PoolTables;
use gemel_segments::SegmentTable;

/// Fuzzes a batch header, padded with zeros to whole blocks, and replays its entries twice. The first byte selects
/// whether the checksum is corrected.
pub fn batch_header(data: &[u8]) {
    let Some((choice, rest)) = data.split_first() else { return };
    let Some((header, _)) = header(rest, choice & REPAIR != 0) else { return };
    let places = header.entries_with_places().filter_map(|(_, place)| place).collect::<Vec<_>>();
    assert!(places.is_sorted_by(|one, next| position(&header, *one) < position(&header, *next)));
    if !header.is_within(&GEOMETRY) {
        return;
    }
    assert!(places.iter().all(|place| place.is_within(&GEOMETRY)));
    let mut segments = SegmentTable::new(&GEOMETRY);
    let mut contents = Contents::new(StoreMap::new(PoolTables::default(), TreeOptions::default(), &segments));
    for next in header.heads.iter().filter_map(|head| head.next) {
        segments.observe(next, header.members, 0);
    }
    segments.observe(header.place, header.members, header.number);
    replay(&mut contents, &mut segments, &header);
    replay(&mut contents, &mut segments, &header);
    assert_counts(&contents, &mut segments, Vec::new());
}

/// Fuzzes the byte stream of a checkpoint. The first byte selects the size of the pieces in which it is read.
pub fn checkpoint(data: &[u8]) {
    let Some((choice, stream)) = data.split_first() else { return };
    let (in_pieces, at_once) =
        (contents(stream, 1 + usize::from(*choice) * 16), contents(stream, stream.len().max(1)));
    let encoded = at_once.as_ref().map(encode);
    assert_eq!(in_pieces.as_ref().map(encode), encoded);
    let Some(encoded) = encoded else { return };
    assert!(contents(&encoded, BLOCK_SIZE).is_some_and(|again| encode(&again) == encoded));
    // Only a stream with pages has entries. The rows of the others are on the disks.
    let Some((found, mut segments, entries)) = at_once.filter(|(.., entries)| !entries.is_empty()) else {
        return;
    };
    assert!(
        entries.iter().filter_map(|(_, entry)| entry.value.place()).all(|place| place.is_within(&GEOMETRY))
    );
    // The map tells segments apart by their generations.
    for (index, segment) in
        Vec::from_iter(segments.iter().map(|(index, segment)| (index, *segment))).repeat(2)
    {
        segments.observe(
            SegmentUse { segment: index, generation: u64::from(index.0) + 1 },
            segment.members,
            0,
        );
    }
    assert_counts(&found, &mut segments, entries);
}

/// A checkpoint, and the entries of its pages.
type Decoded = (Contents, SegmentTable, Vec<(Key, MapEntry)>);

fn header(data: &[u8], repair: bool) -> Option<(BatchHeader, Crc32)> {
    let blocks = BatchHeader::peek_blocks(data);
    let mut bytes = data.to_vec();
    bytes.resize(blocks.unwrap_or(1) * BLOCK_SIZE, 0);
    if repair {
        sign(&mut bytes);
    }
    let decoded = BatchHeader::decode(&bytes);
    assert!(blocks.is_some() || decoded == Err(HeaderError::NotAHeader));
    let (header, checksum) = decoded.ok()?;
    assert_eq!(Some(header.header_blocks()), blocks);
    let (encoded, encoded_checksum) = header.encode();
    let again = BatchHeader::decode(&encoded);
    assert!(again.is_ok_and(|again| again == (header.clone(), encoded_checksum)));
    Some((header, checksum))
}

/// The column and row of a location within its stripe.
fn position(header: &BatchHeader, place: Location) -> (usize, u32) {
    let layout = header.layout();
    let column = (0..layout.data_columns()).find(|column| layout.data_slot(*column) == place.slot());
    assert!((header.first_row..header.first_row + header.height).contains(&place.row()));
    (column.expect("payload lies in a data column"), place.row())
}

fn replay(contents: &mut Contents, segments: &mut SegmentTable, header: &BatchHeader) {
    let payload = Bytes::from_static(&[0; BLOCK_SIZE]);
    for (entry, place) in header.entries_with_places() {
        contents.apply(entry, place, Some(&payload), segments);
    }
}

fn contents(stream: &[u8], piece_bytes: usize) -> Option<Decoded> {
    let (mut decoder, mut entries) = (Decoder::new(GEOMETRY, Default::default()), Vec::new());
    for piece in stream.chunks(piece_bytes) {
        decoder.feed(piece).ok()?;
        entries.extend(decoder.take_entries());
    }
    decoder.finish().map(|(contents, segments)| (contents, segments, entries))
}

fn encode((contents, segments, entries): &Decoded) -> Vec<u8> {
    let mut bytes = Vec::from_iter(CapturedTable::of(contents, segments, &[]).for_pages().pieces().flatten());
    let (mut encoder, mut next) = (PageEncoder::default(), Some(ALL_KEYS.start));
    while let Some(from) = next {
        let rest = entries
            .iter()
            .filter(|(key, _)| *key >= from)
            .map(|&((volume, at), entry)| (volume, at..at + 1, entry));
        next = encoder.encode((rest.collect(), None), |_, _| false, &mut bytes);
    }
    encode_volumes(&mut bytes, contents);
    encode_end(&mut bytes);
    bytes
}

/// Imports `entries`, and asserts that the segments' live counts match the map.
fn assert_counts(contents: &Contents, segments: &mut SegmentTable, mut entries: Vec<(Key, MapEntry)>) {
    let map = &contents.map;
    map.adopt(&mut entries, segments);
    let step = map.tree.import(async || Ok(std::mem::take(&mut entries))).now_or_never();
    map.apply_merge_step(&step.and_then(Result::ok).expect("tables in memory work at once"), segments);
    let (mut scan, mut references) = (map.tree.scan_references(), 0);
    while let Some(Ok(Some(found))) = scan.next().now_or_never() {
        references += found.places.into_iter().filter_map(|place| map.physical(place)).count() as u64;
    }
    assert_eq!(segments.iter().map(|(_, segment)| u64::from(segment.live_blocks)).sum::<u64>(), references);
    assert!(references <= map.tree.total_mapped_blocks() + map.tree.total_held_blocks());
}

const REPAIR: u8 = 1;
const GEOMETRY: Geometry = Geometry { disk_count: 4, rows: 256, segment_count: Geometry::MIN_SEGMENTS };

#[cfg(test)]
mod tests {
    use super::*;

    /// The corpus files that begin with `valid`, without their first byte.
    fn valid(target: &str) -> Vec<Vec<u8>> {
        let folder = format!("{}/../../../fuzz/corpus/{target}", env!("CARGO_MANIFEST_DIR"));
        let files = std::fs::read_dir(folder).unwrap().map(|file| file.unwrap());
        let valid = files.filter(|file| file.file_name().to_string_lossy().starts_with("valid"));
        let inputs: Vec<_> = valid.map(|file| std::fs::read(file.path()).unwrap()[1..].to_vec()).collect();
        assert!(!inputs.is_empty());
        inputs
    }

    #[test]
    fn seeds_of_headers_decode_as_they_are() {
        for input in valid("batch_header") {
            let (header, _) = header(&input, false).unwrap();
            assert!(header.is_within(&GEOMETRY));
        }
    }

    #[test]
    fn seeds_of_checkpoints_decode() {
        valid("checkpoint").iter().for_each(|input| assert!(contents(input, 100).is_some()));
    }
}
