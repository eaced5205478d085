//! Path hints: where the pool's disks were last seen, kept on the disks themselves.
//!
//! Disks that were added later are in no configuration file. With the hints, a node that has lost its state directory
//! finds them through the disks that are. A hint only names a place to look; superblocks decide what belongs to the pool.

use std::rc::Rc;

use futures::future::join_all;

use gemel_base::buffer::AlignedBuf;
use gemel_base::checksum::Crc32;
use gemel_disk::Disk;

use super::disks::{Array, ArrayError};
use super::geometry::Geometry;

impl Array {
    /// Writes `paths` to every working disk, as many as fit.
    pub async fn write_hints(&self, paths: &[String]) -> Result<(), ArrayError> {
        let mut block = AlignedBuf::zeroed(HINT_BYTES);
        let mut end = TEXT_START;
        for path in paths.iter().map(String::as_bytes) {
            if let Some(target) = block.get_mut(end..end + path.len() + 1) {
                target[..path.len()].copy_from_slice(path);
                end += path.len() + 1;
            }
        }
        let checksum = Crc32::of(&block[TEXT_START..]).0.to_le_bytes();
        block[..TEXT_START].copy_from_slice(&[&MAGIC[..], &checksum].concat());
        let block = [block.freeze()];
        let write = |slot| self.write_column(slot, HINT_OFFSET, &block);
        join_all(self.live().iter().map(write)).await;
        self.flush().await
    }
}

/// The hints on a disk; none if they are absent or damaged.
pub async fn read_hints(disk: &Rc<dyn Disk>) -> Vec<String> {
    if disk.properties().size_bytes < Geometry::RESERVED_BYTES {
        return Vec::new();
    }
    let Ok(block) = disk.read(HINT_OFFSET, AlignedBuf::zeroed(HINT_BYTES)).await else { return Vec::new() };
    let (head, text) = block.split_at(TEXT_START);
    let is_valid = *head == [&MAGIC[..], &Crc32::of(text).0.to_le_bytes()].concat();
    let paths = text.split(|byte| *byte == 0).take_while(|path| is_valid && !path.is_empty());
    paths.map(|path| String::from_utf8_lossy(path).into_owned()).collect()
}

const MAGIC: &[u8; 8] = b"gemelPH1";
/// The magic and the checksum come first. Each path ends with a zero byte.
const TEXT_START: usize = 12;
const HINT_OFFSET: u64 = 768 << 10;
const HINT_BYTES: usize = 16 << 10;
