//! A disk image in memory. Copies are cheap, reads complete at once, and a write fails the test.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::rc::Rc;

use bytes::Bytes;

use gemel_base::buffer::AlignedBuf;
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::{Disk, DiskError, DiskErrorKind, DiskFuture, DiskProperties, Operation};
use gemel_rescue::Survey;
use gemel_testkit::medium::SimulatedMedium;

/// The contents of a disk.
#[derive(Clone)]
pub struct Image {
    /// Its name and size.
    pub properties: DiskProperties,
    /// The blocks that are not all zeros, by offset.
    pub blocks: BTreeMap<u64, Bytes>,
    /// The offsets of bad sectors.
    pub unreadable: BTreeSet<u64>,
}

impl Image {
    /// A copy of `medium`.
    pub fn of(medium: &SimulatedMedium) -> Self {
        let (path, size_bytes) = (medium.name().to_owned(), medium.size_bytes());
        let block = |offset| (offset, Bytes::from(medium.peek(offset..offset + BLOCK_SIZE as u64)));
        let blocks =
            (0..size_bytes).step_by(BLOCK_SIZE).map(block).filter(|(_, data)| data[..] != [0; BLOCK_SIZE]);
        let properties = DiskProperties { path, size_bytes, flush_group: None, is_encrypted: false };
        Self { properties, blocks: blocks.collect(), unreadable: BTreeSet::new() }
    }
}

/// What rescue finds on these images.
pub fn survey<'i>(images: impl IntoIterator<Item = &'i Image>) -> Survey {
    Survey::of(images.into_iter().map(|image| Rc::new(image.clone()) as Rc<dyn Disk>).collect(), &[])
}

impl Disk for Image {
    fn properties(&self) -> &DiskProperties {
        &self.properties
    }

    fn read(&self, offset: u64, mut buffer: AlignedBuf) -> DiskFuture<AlignedBuf> {
        let length = buffer.len() as u64;
        if offset + length > self.properties.size_bytes
            || self.unreadable.range(offset..offset + length).next().is_some()
        {
            let (kind, path) = (DiskErrorKind::Io(5), self.properties.path.clone());
            return Box::pin(ready(Err(DiskError {
                kind,
                operation: Operation::Read,
                path,
                offset,
                length,
            })));
        }
        buffer.fill(0);
        for (at, block) in self.blocks.range(offset..offset + length) {
            buffer[(at - offset) as usize..][..BLOCK_SIZE].copy_from_slice(block);
        }
        Box::pin(ready(Ok(buffer)))
    }

    fn write(&self, offset: u64, _data: Vec<Bytes>) -> DiskFuture<()> {
        panic!("rescue writes to {} at {offset}", self.properties.path)
    }

    fn flush(&self) -> DiskFuture<()> {
        Box::pin(ready(Ok(())))
    }

    fn discard(&self, offset: u64, _length: u64) -> DiskFuture<()> {
        panic!("rescue discards on {} at {offset}", self.properties.path)
    }
}
