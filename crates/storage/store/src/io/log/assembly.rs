//! Turns the contents of a batch into its encoded header, and the records that settle with it.

use bytes::Bytes;

use gemel_array::Location;
use gemel_array::geometry::StripeLayout;
use gemel_base::checksum::Crc32;
use gemel_format::batch::{
    BatchHeader, Content, Entry, block_place, header_blocks, is_directory, put_data_entries, put_entry,
};
use gemel_format::block::{Block, Item};
use gemel_format::pack;
use gemel_store_api::Checksums;

use super::pending::Record;

/// A log record that takes effect when its batch is durable.
pub(super) struct Settling {
    pub(super) entry: Entry,
    pub(super) place: Option<Location>,
    /// The payload of a metadata record. Data payloads are no longer needed.
    pub(super) payload: Option<Bytes>,
    pub(super) new_blocks: u32,
    /// If it stands for the data records or plain moves of an extent from `entry` on: their checksums.
    pub(super) checksums: Checksums,
}

impl Settling {
    /// Adds the next of `tags` to the checksum of each data record that it stands for.
    pub(super) fn add_tags(&mut self, tags: &mut impl Iterator<Item = u32>) {
        let Content::Data { checksum } = &mut self.entry.content else { return };
        self.checksums
            .iter_mut()
            .for_each(|checksum| checksum.0 ^= tags.next().expect("each data record has a tag"));
        *checksum = self.checksums[0];
    }
}

/// The parts of a batch.
pub(super) struct Assembly<'a> {
    header: &'a BatchHeader,
    layout: StripeLayout,
    /// The index in the stripe of the next payload block.
    position: usize,
    /// Its location, and the rows from there to the end of its column, unless it begins a column.
    next: Option<(Location, u32)>,
    pub(super) settling: Vec<Settling>,
}

impl<'a> Assembly<'a> {
    /// Encodes `header` with `entries` entries (its own first one and `records`) into `bytes`, and also returns its checksum.
    /// `settling` is an empty list.
    pub(super) fn of(
        header: &'a BatchHeader,
        (entries, records): (usize, impl Iterator<Item = Record>),
        settling: Vec<Settling>,
        bytes: &mut Vec<u8>,
    ) -> (Self, Crc32) {
        let mut assembly =
            Self { header, layout: header.layout(), position: header_blocks(entries), next: None, settling };
        let checksum = gemel_format::batch::encode_with(header, entries, bytes, |bytes| {
            put_entry(bytes, &header.entries[0]);
            for record in records {
                match record.checksums.is_empty() {
                    true => assembly.add_item(record.item, bytes),
                    false => assembly.add_extent(record, bytes),
                }
            }
        });
        (assembly, checksum)
    }

    fn add_item(&mut self, Item { entry, payload: record, new_blocks }: Item, bytes: &mut Vec<u8>) {
        put_entry(bytes, &entry);
        let place = entry.has_payload().then(|| self.place(1));
        let Some(directory) = record.as_ref().filter(|_| is_directory(&entry)) else {
            let checksums = match entry.content {
                Content::Moved { checksum } => Checksums::from_iter([checksum]),
                _ => Checksums::NONE,
            };
            return self.settling.push(Settling { entry, place, payload: record, new_blocks, checksums });
        };
        let settling = |block: Block| Settling {
            entry: block.as_move(),
            place: Some(block.place),
            payload: None,
            new_blocks,
            checksums: Checksums::NONE,
        };
        self.settling.extend(
            pack::listed(self.header, directory)
                .expect("it was made for this batch")
                .into_iter()
                .map(settling),
        );
    }

    /// Adds an extent, which settles as one part in each column that it reaches.
    fn add_extent(&mut self, Record { item, checksums }: Record, bytes: &mut Vec<u8>) {
        let Item { mut entry, new_blocks: mut reserved, .. } = item;
        put_data_entries(bytes, &entry, &checksums);
        let (height, mut rest) = (self.header.height as usize, &checksums[..]);
        while !rest.is_empty() {
            let fitting = rest.len().min(height - self.position % height);
            let (part, later) = rest.split_at(if fitting < MIN_EXTENT_BLOCKS { 1 } else { fitting });
            let (place, new_blocks) =
                (Some(self.place(part.len())), reserved.saturating_sub(later.len() as u32));
            entry.content = Content::Data { checksum: part[0] };
            self.settling.push(Settling {
                entry: entry.clone(),
                place,
                payload: None,
                new_blocks,
                checksums: part.iter().copied().collect(),
            });
            (entry.address, reserved, rest) =
                (entry.address.offset(part.len() as u64), reserved - new_blocks, later);
        }
    }

    /// Takes the next `count` blocks of the stripe, and returns the location of the first.
    fn place(&mut self, count: usize) -> Location {
        let BatchHeader { place, first_row, height, .. } = *self.header;
        let (first, left) = self.next.unwrap_or_else(|| {
            (
                block_place(self.layout, place.segment, first_row, height, self.position),
                height - self.position as u32 % height,
            )
        });
        self.position += count;
        self.next = (left > count as u32).then(|| (first.down(count as u32), left - count as u32));
        first
    }
}

/// Fewer blocks are cheaper to apply to the map one by one.
pub(super) const MIN_EXTENT_BLOCKS: usize = 8;
