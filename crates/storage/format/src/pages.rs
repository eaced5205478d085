//! The map in stream versions 1 to 3: every entry, in pages of adjacent blocks ([`record`]), in the order of their keys.

use gemel_array::Geometry;
use gemel_base::codec::{CutShort, Reader};
use gemel_base::units::{Version, VolumeId};
use gemel_map::MapEntry;
use gemel_map::lsm::{Entries, Key};
use gemel_map::record::{self, PACKED, PAGE_BLOCKS, TAG_PACKED_PAGE, TAG_PAGE};

/// Turns pages into sorted entries.
#[derive(Default)]
pub struct PageDecoder {
    /// The entries that have been read and not taken.
    pub entries: Vec<(Key, MapEntry)>,
    last: Option<Key>,
}

impl PageDecoder {
    /// Reads a record after its tag. Returns whether it is a valid page that follows the last one.
    pub fn read(
        &mut self,
        reader: &mut Reader<'_>,
        (tag, version): (u8, u32),
        geometry: &Geometry,
    ) -> Result<bool, CutShort> {
        let format = match tag {
            TAG_PAGE => version,
            TAG_PACKED_PAGE => PACKED,
            _ => return Ok(false),
        };
        let Some((volume, mut entries)) = record::decode(reader, format, geometry)? else { return Ok(false) };
        entries.sort_by_key(|(address, _)| *address);
        let is_next = entries.first().is_none_or(|(first, _)| self.last < Some((volume, first.0)));
        self.entries.extend(entries.into_iter().map(|(address, entry)| ((volume, address.0), entry)));
        self.last = self.last.max(self.entries.last().map(|(key, _)| *key));
        Ok(is_next)
    }
}

/// Turns the tree's entries into pages.
#[derive(Default)]
pub struct PageEncoder {
    /// The incomplete page, and its entries.
    page: Option<(VolumeId, u64)>,
    entries: Vec<(usize, MapEntry)>,
}

impl PageEncoder {
    /// Appends the complete pages, with an entry for each block of a hole, and returns the key at which to continue. It leaves out the
    /// holes that hide nothing and that `may_forget` allows.
    pub fn encode(
        &mut self,
        (entries, next): Entries,
        may_forget: impl Fn(VolumeId, Version) -> bool,
        bytes: &mut Vec<u8>,
    ) -> Option<Key> {
        for versions in entries.chunk_by(|one, other| (one.0, &one.1) == (other.0, &other.1)) {
            let (volume, blocks, _) = versions[0].clone();
            let is_needed = |(.., entry): &(_, _, MapEntry)| {
                entry.value.is_mapped() || !may_forget(volume, entry.version)
            };
            let Some(first) = versions.iter().position(is_needed) else { continue };
            for address in blocks {
                self.turn_to(Some((volume, address / PAGE_BLOCKS as u64)), bytes);
                self.entries.extend(
                    versions[first..].iter().map(|(.., entry)| (address as usize % PAGE_BLOCKS, *entry)),
                );
            }
        }
        if next.is_none() {
            self.turn_to(None, bytes);
        }
        next
    }

    fn turn_to(&mut self, page: Option<(VolumeId, u64)>, bytes: &mut Vec<u8>) {
        if let Some((volume, number)) =
            std::mem::replace(&mut self.page, page).filter(|last| Some(*last) != page)
        {
            record::encode(bytes, volume, number, self.entries.iter().copied());
            self.entries.clear();
        }
    }
}
