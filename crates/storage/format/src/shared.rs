//! The log records that list the locations which a copy shares with its source.

use bytes::Bytes;

use gemel_array::Location;
use gemel_array::geometry::MAX_ROWS;
use gemel_base::checksum::{Binder, Crc32};
use gemel_base::codec::{Reader, Writer};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_map::MapExtent;

use crate::batch::{Content, Entry};
use crate::block::record_block;
use crate::runs::{Run, Source};

/// The log entries, with their records, that map these runs into another volume.
pub fn log_entries(
    runs: &[Run],
    volume: VolumeId,
    address: BlockAddress,
    version: Version,
) -> Vec<(Entry, Option<Bytes>)> {
    let mut all = Vec::new();
    let mut record = Record { volume, version, address, blocks: 0, bytes: Vec::new() };
    for run in runs {
        match &run.source {
            Source::Rows { place, checksums } => record.put(*place, checksums, &mut all),
            // A lookup that finds lost or compressed blocks is never shared.
            Source::Zeros | Source::Lost | Source::Uncopied | Source::Compressed(_) => {
                record.finish(&mut all);
                let count = u64::from(run.count);
                let content = Content::Hole { count };
                all.push((Entry { volume, address: record.address, version, content }, None));
                record.address = record.address.offset(count);
            }
        }
    }
    record.finish(&mut all);
    all
}

/// A record that is being built. Each run has a location (8 bytes), a block count (2) and the checksums (4 each).
struct Record {
    volume: VolumeId,
    version: Version,
    /// The first block that it covers.
    address: BlockAddress,
    blocks: u16,
    bytes: Vec<u8>,
}

impl Record {
    fn put(&mut self, mut place: Location, mut checksums: &[Crc32], all: &mut Vec<(Entry, Option<Bytes>)>) {
        let mut binder = Binder::default();
        while !checksums.is_empty() {
            let capacity = BLOCK_SIZE.saturating_sub(self.bytes.len() + RUN_HEAD_BYTES) / 4;
            if capacity == 0 {
                self.finish(all);
                continue;
            }
            let (now, rest) = checksums.split_at(capacity.min(checksums.len()));
            self.bytes.put_u64(place.bits());
            self.bytes.put_u16(now.len() as u16);
            for checksum in now {
                let address = self.address.offset(u64::from(self.blocks));
                let identity = BlockIdentity { volume: self.volume, address, version: self.version };
                self.bytes.extend_from_slice(&binder.bind(*checksum, &identity).0.to_le_bytes());
                self.blocks += 1;
            }
            (place, checksums) = (place.down(now.len() as u32), rest);
        }
    }

    /// Completes the current entry unless it is empty, and begins the next.
    fn finish(&mut self, all: &mut Vec<(Entry, Option<Bytes>)>) {
        if self.blocks == 0 {
            return;
        }
        let block = record_block(&self.bytes);
        let (blocks, length) = (std::mem::take(&mut self.blocks), self.bytes.len() as u16);
        self.bytes.clear();
        let content = Content::Shared { blocks, length, checksum: Crc32::of(&block) };
        let entry = Entry { volume: self.volume, address: self.address, version: self.version, content };
        self.address = self.address.offset(u64::from(blocks));
        all.push((entry, Some(block)));
    }
}

/// Decodes a record into consecutive extents of this version; `None` if it is invalid.
pub fn extents(record: &[u8], blocks: u16, version: Version) -> Option<Vec<MapExtent>> {
    let (mut reader, mut all) = (Reader::new(record), Vec::new());
    while reader.remaining() > 0 {
        let (place, count) = (Location::from_bits(reader.u64().ok()?), reader.u16().ok()?);
        if count == 0 || place.row() + u32::from(count) > MAX_ROWS {
            return None;
        }
        let (checksums, _) = reader.bytes(4 * usize::from(count)).ok()?.as_chunks();
        let checksums = checksums.iter().map(|bytes| Crc32(u32::from_le_bytes(*bytes))).collect();
        let place = Location::of_row(place.segment(), place.slot(), place.row());
        all.push(MapExtent { version, place, checksums });
    }
    (all.iter().map(MapExtent::blocks).sum::<u64>() == u64::from(blocks)).then_some(all)
}

const RUN_HEAD_BYTES: usize = 8 + 2;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_array::{SegmentIndex, Slot};
    use gemel_map::MapValue;

    #[test]
    fn shared_entries_record_each_blocks_location() {
        let place = |segment, row| Location::of_row(SegmentIndex(segment), Slot(1), row);
        let checksums = |count: u32| (0..count).map(Crc32).collect::<Vec<_>>();
        let run = |count, source| Run { first: BlockAddress(0), count, source };
        let rows = |place, count| run(count, Source::Rows { place, checksums: Vec::into(checksums(count)) });
        let runs = [rows(place(1, 9), 1500), run(3, Source::Zeros), rows(place(2, 0), 2)];
        let version = Version { epoch: 1, sequence: 7 };
        let entries = log_entries(&runs, VolumeId(2), BlockAddress(100), version);
        let mut next = 100;
        let mut mapped = Vec::new();
        for (entry, payload) in &entries {
            assert_eq!(
                (entry.address, entry.volume, entry.version),
                (BlockAddress(next), VolumeId(2), version)
            );
            match entry.content {
                Content::Hole { count } => next += count,
                Content::Shared { blocks, length, .. } => {
                    let record = &payload.as_ref().unwrap()[..usize::from(length)];
                    let extents = extents(record, blocks, version).unwrap();
                    mapped.extend(extents.iter().flat_map(MapExtent::entries).map(|entry| entry.value));
                    assert_eq!(super::extents(&record[1..], blocks, version), None);
                    next += u64::from(blocks);
                }
                other => panic!("{other:?}"),
            }
        }
        assert_eq!((next, mapped.len()), (1605, 1502));
        let data = |place, checksum, address| {
            let identity = BlockIdentity { volume: VolumeId(2), address: BlockAddress(address), version };
            MapValue::Data { place, checksum: Crc32(checksum).bind(&identity) }
        };
        assert_eq!(mapped[1499], data(place(1, 1508), 1499, 1599));
        assert_eq!(mapped[1501], data(place(2, 1), 1, 1604));
    }
}
