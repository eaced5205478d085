//! Lets a test scan a disk file without reading its holes.

use std::fs::File;
use std::ops::Range;

use rustix::fs::{SeekFrom, seek};
use rustix::io::Errno;

use super::host::BLOCK_BYTES;

/// The numbers of those `blocks` that are not in a hole. All others read as zeros.
pub fn allocated_blocks(file: &File, mut blocks: Range<u64>) -> impl Iterator<Item = u64> {
    std::iter::from_fn(move || {
        blocks.start = match seek(file, SeekFrom::Data(blocks.start * BLOCK_BYTES as u64)) {
            Ok(offset) => offset / BLOCK_BYTES as u64,
            Err(Errno::NXIO) => return None,
            Err(error) => panic!("cannot seek in a disk: {error}"),
        };
        blocks.next()
    })
}
