//! How compressed blocks lie in a batch: directory blocks, and then pages that hold the frames back to back.
//!
//! To the header, both are payload blocks with checksums ([`Content::Page`]), so recovery, scrub and rebuild verify them like any
//! others. A frame may continue in the next row of its column, but never in another column.
//!
//! A directory block begins with the log key, so that no host can produce one, or predict its checksum.

use bytes::Bytes;

use crate::batch::{
    BatchHeader, Content, Entry, MAX_ADDRESS, NO_VOLUME, block_place, header_blocks, height, is_directory,
};
use gemel_array::Location;
use gemel_array::geometry::StripeLayout;
use gemel_array::superblock::LogKey;
use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_base::codec::{CutShort, Reader, Writer};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, BlockIdentity, Version, VolumeId};

use crate::block::{Block, Item};
use crate::frame::SECTOR_BYTES;

#[derive(Clone, Copy)]
pub struct BatchSize {
    /// Header entries.
    pub entries: usize,
    /// Payload blocks.
    pub payloads: usize,
}

/// The places of frames at the end of a batch.
pub struct Packing {
    /// The batch with them.
    pub size: BatchSize,
    pages: usize,
    /// The index in the stripe of the first page.
    first_page: usize,
    /// Of each frame, in sectors from there.
    starts: Vec<usize>,
}

impl Packing {
    /// Places `moves`, whose payloads are frames, at the end of a batch.
    pub fn of(moves: &[Item], before: BatchSize, columns: usize) -> Self {
        let directories = moves.len().div_ceil(ENTRIES_PER_DIRECTORY);
        let mut pages = moves.iter().map(sectors_of).sum::<usize>().div_ceil(SECTORS);
        // Where the columns end depends on the size, which depends on the sectors that are skipped there.
        loop {
            let size = BatchSize {
                entries: before.entries + directories + pages,
                payloads: before.payloads + directories + pages,
            };
            let first_page = header_blocks(size.entries) + before.payloads + directories;
            let (column, mut next) =
                (height(size.entries, size.payloads, columns) * SECTORS, first_page * SECTORS);
            let start = |sectors: usize| {
                let start =
                    if next % column + sectors > column { next.next_multiple_of(column) } else { next };
                next = start + sectors;
                start - first_page * SECTORS
            };
            let starts = moves.iter().map(sectors_of).map(start).collect();
            match next.div_ceil(SECTORS) - first_page {
                needed if needed <= pages => return Self { size, pages, first_page, starts },
                needed => pages = needed,
            }
        }
    }

    /// The records that stand for `moves` in the batch.
    pub fn into_items(self, moves: &[Item], key: LogKey) -> Vec<Item> {
        let directories = moves.len().div_ceil(ENTRIES_PER_DIRECTORY);
        let mut all = AlignedBuf::zeroed((directories + self.pages) * BLOCK_SIZE);
        let (lists, pages) = all.split_at_mut(directories * BLOCK_SIZE);
        let placed = moves.chunks(ENTRIES_PER_DIRECTORY).zip(self.starts.chunks(ENTRIES_PER_DIRECTORY));
        for ((moves, starts), directory) in placed.zip(lists.chunks_mut(BLOCK_SIZE)) {
            let mut bytes = key.0.to_vec();
            bytes.resize(ENTRY_BYTES, 0);
            for (item, start) in moves.iter().zip(starts) {
                let (Content::Moved { checksum }, Some(frame)) = (item.entry.content, &item.payload) else {
                    unreachable!("only moves are compressed");
                };
                pages[start * SECTOR_BYTES..][..frame.len()].copy_from_slice(frame);
                let Entry { volume, address, version, .. } = item.entry;
                [volume.0, version.epoch].into_iter().for_each(|field| bytes.put_u32(field));
                [version.sequence, address.0].into_iter().for_each(|field| bytes.put_u64(field));
                bytes.put_u32(checksum.0);
                bytes.put_u16((self.first_page + start / SECTORS) as u16);
                bytes.put(&[(start % SECTORS) as u8, sectors_of(item) as u8]);
            }
            directory[..bytes.len()].copy_from_slice(&bytes);
        }
        let all = all.freeze();
        let item = |(index, block): (usize, &[u8])| {
            let (address, content) =
                (BlockAddress((index < directories).into()), Content::Page { checksum: Crc32::of(block) });
            let entry = Entry { volume: NO_VOLUME, address, version: Version::default(), content };
            Item { entry, payload: Some(all.slice_ref(block)), new_blocks: 0 }
        };
        all.chunks(BLOCK_SIZE).enumerate().map(item).collect()
    }
}

/// The most blocks that one batch loses because frames do not continue in the next column.
pub fn max_skipped_blocks(columns: usize) -> usize {
    (columns * (SECTORS - 2)).div_ceil(SECTORS)
}

/// The location and checksum of each directory of a batch.
pub fn directories(header: &BatchHeader) -> impl Iterator<Item = (Location, Crc32)> {
    let own = header.entries_with_places().filter(|(entry, _)| is_directory(entry));
    own.filter_map(|(entry, place)| place.zip(entry.payload_checksum()))
}

/// The blocks that a directory of this batch lists; `None` if it is invalid.
pub fn listed(header: &BatchHeader, directory: &Bytes) -> Option<Vec<Block>> {
    let (head, entries) = directory.split_at_checked(ENTRY_BYTES)?;
    let (layout, used) = (
        header.layout(),
        entries.as_chunks::<ENTRY_BYTES>().0.iter().take_while(|entry| entry[ENTRY_BYTES - 1] != 0),
    );
    head.starts_with(&header.key.0).then_some(())?;
    used.map(|entry| read_entry(header, layout, Reader::new(entry)).ok()?).collect()
}

fn read_entry(
    header: &BatchHeader,
    layout: StripeLayout,
    mut reader: Reader<'_>,
) -> Result<Option<Block>, CutShort> {
    let (volume, version) =
        (VolumeId(reader.u32()?), Version { epoch: reader.u32()?, sequence: reader.u64()? });
    let (address, checksum) = (BlockAddress(reader.u64()?), Crc32(reader.u32()?));
    let (index, offset, count) =
        (usize::from(reader.u16()?), usize::from(reader.u8()?), usize::from(reader.u8()?));
    let rows = header.height as usize;
    let is_valid = address.0 < MAX_ADDRESS
        && offset.max(count) < SECTORS
        && index < rows * layout.data_columns()
        && index % rows * SECTORS + offset + count <= rows * SECTORS;
    Ok(is_valid.then(|| {
        let row = block_place(layout, header.place.segment, header.first_row, header.height, index);
        Block {
            identity: BlockIdentity { volume, address, version },
            place: row.packed(offset as u32, count as u32),
            checksum,
        }
    }))
}

fn sectors_of(item: &Item) -> usize {
    item.payload.as_ref().map_or(0, Bytes::len) / SECTOR_BYTES
}

/// The sectors of a block.
pub const SECTORS: usize = BLOCK_SIZE / SECTOR_BYTES;
const ENTRY_BYTES: usize = 32;
const ENTRIES_PER_DIRECTORY: usize = BLOCK_SIZE / ENTRY_BYTES - 1;
