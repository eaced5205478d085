//! Turns the contents of a batch into its encoded header, its payload, and the records that settle with it.

use bytes::Bytes;

use gemel_array::Location;
use gemel_array::geometry::StripeLayout;
use gemel_array::superblock::{LARGE_FORMAT, MIN_FORMAT};
use gemel_base::checksum::{Binder, Crc32};
use gemel_base::units::{BlockAddress, BlockIdentity};
use gemel_format::batch::{
    BatchHeader, Content, Entry, block_place, header_blocks, is_directory, put_data_entries, put_entry,
};

use super::pending::DataRun;
use crate::format::block::{Block, Item};
use crate::format::pack;

/// A log record that takes effect when its batch is durable.
pub(super) struct Settling {
    pub(super) entry: Entry,
    pub(super) place: Option<Location>,
    /// The payload of a metadata record. Data payloads are no longer needed.
    pub(super) payload: Option<Bytes>,
    pub(super) new_blocks: u32,
    /// If it stands for the data records of an extent from `entry` on: their checksums.
    pub(super) checksums: Vec<Crc32>,
}

impl Settling {
    /// Adds the next of `tags` to the checksum of each data record that it stands for.
    pub(super) fn add_tags(&mut self, tags: &mut impl Iterator<Item = u32>) {
        let Content::Data { checksum } = &mut self.entry.content else { return };
        let own =
            if self.checksums.is_empty() { std::slice::from_mut(checksum) } else { &mut self.checksums };
        own.iter_mut().for_each(|checksum| checksum.0 ^= tags.next().expect("each data record has a tag"));
    }
}

/// The parts of a batch.
pub(super) struct Assembly<'a> {
    header: &'a BatchHeader,
    layout: StripeLayout,
    /// The index in the stripe of the next payload block.
    position: usize,
    pub(super) payload: Vec<Bytes>,
    pub(super) settling: Vec<Settling>,
    /// The format version that its records need.
    pub(super) format: u32,
}

impl<'a> Assembly<'a> {
    /// Also returns `header`, encoded with `entries` entries (its own first one, `items` and `runs`), and its checksum.
    pub(super) fn of(
        header: &'a BatchHeader,
        entries: usize,
        items: Vec<Item>,
        runs: Vec<(usize, DataRun)>,
    ) -> (Self, (Vec<u8>, Crc32)) {
        let (payload, settling) = (Vec::with_capacity(items.len()), Vec::with_capacity(items.len()));
        let mut assembly = Self {
            header,
            layout: header.layout(),
            position: header_blocks(entries),
            payload,
            settling,
            format: MIN_FORMAT,
        };
        let encoded = gemel_format::batch::encode_with(header, entries, |bytes| {
            put_entry(bytes, &header.entries[0]);
            let (mut items, mut done) = (items.into_iter(), 0);
            for (before, run) in runs {
                items.by_ref().take(before - done).for_each(|item| assembly.add_item(item, bytes));
                assembly.add_run(run, bytes);
                done = before;
            }
            items.for_each(|item| assembly.add_item(item, bytes));
        });
        (assembly, encoded)
    }

    fn add_item(&mut self, Item { entry, payload, new_blocks }: Item, bytes: &mut Vec<u8>) {
        put_entry(bytes, &entry);
        self.format = self.format.max(entry.content.format());
        let place = entry.has_payload().then(|| self.place(1));
        let record = payload.as_ref().filter(|_| entry.has_record()).cloned();
        self.payload.extend(payload);
        let Some(directory) = record.as_ref().filter(|_| is_directory(&entry)) else {
            return self.settling.push(Settling {
                entry,
                place,
                payload: record,
                new_blocks,
                checksums: Vec::new(),
            });
        };
        self.format = LARGE_FORMAT;
        let settling = |block: Block| Settling {
            entry: block.as_move(),
            place: Some(block.place),
            payload: None,
            new_blocks,
            checksums: Vec::new(),
        };
        self.settling.extend(
            pack::listed(self.header, directory)
                .expect("it was made for this batch")
                .into_iter()
                .map(settling),
        );
    }

    /// Adds a run as one extent in each column that it reaches.
    fn add_run(&mut self, mut run: DataRun, bytes: &mut Vec<u8>) {
        self.payload.extend(run.extent.slices(run.blocks.clone()));
        let (height, mut binder) = (self.header.height as usize, Binder::default());
        while !run.blocks.is_empty() {
            let count = run.blocks.len().min(height - self.position % height);
            let DataRun { volume, version, extent, blocks, new_blocks } =
                run.split_off(if count < MIN_EXTENT_BLOCKS { 1 } else { count });
            let address = BlockAddress(extent.blocks().start + blocks.start as u64);
            let bind = |(checksum, offset): (&Crc32, u64)| {
                binder.bind(*checksum, &BlockIdentity { volume, address: address.offset(offset), version })
            };
            let mut checksums = Vec::from_iter(extent.checksums()[blocks].iter().zip(0..).map(bind));
            let entry = Entry { volume, address, version, content: Content::Data { checksum: checksums[0] } };
            put_data_entries(bytes, &entry, &checksums);
            let place = Some(self.place(checksums.len()));
            if checksums.len() == 1 {
                checksums.clear();
            }
            self.settling.push(Settling { entry, place, payload: None, new_blocks, checksums });
        }
    }

    /// Takes the next `count` blocks of the stripe, and returns the location of the first.
    fn place(&mut self, count: usize) -> Location {
        let BatchHeader { place, first_row, height, .. } = *self.header;
        self.position += count;
        block_place(self.layout, place.segment, first_row, height, self.position - count)
    }
}

/// Fewer blocks are cheaper to apply to the map one by one.
pub(super) const MIN_EXTENT_BLOCKS: usize = 8;
