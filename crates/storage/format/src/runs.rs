//! Coalesces the results of a map lookup into runs that each take one operation, for reads and copies.

use crate::frames::Frames;
use gemel_array::Location;
use gemel_base::checksum::{Binder, Checksums, Crc32};
use gemel_base::units::{BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_map::{MapEntry, MapExtent, MapValue};

/// Consecutive blocks that one operation reads.
#[derive(Clone)]
pub struct Run {
    pub first: BlockAddress,
    /// The number of blocks.
    pub count: u32,
    /// Where their data is.
    pub source: Source,
}

/// Where the data of a run is.
#[derive(Clone)]
pub enum Source {
    /// The blocks are unmapped.
    Zeros,
    /// They are still on the disk that the volume is migrated from.
    Uncopied,
    /// Their data is lost.
    Lost,
    /// Consecutive rows of one column, and the blocks' own checksums.
    Rows {
        /// The first row.
        place: Location,
        /// One for each block.
        checksums: Checksums,
    },
    /// Compressed blocks that lie close together.
    Compressed(Frames),
}

impl Source {
    /// The first of the rows that hold the blocks, and their number.
    #[inline]
    pub fn rows(&self) -> Option<(Location, u32)> {
        match self {
            Self::Rows { place, checksums } => Some((*place, checksums.len() as u32)),
            Self::Compressed(frames) => Some(frames.rows()),
            Self::Zeros | Self::Uncopied | Self::Lost => None,
        }
    }

    /// The location and checksum of each block, if they have data.
    pub fn blocks(&self) -> Vec<(Location, Crc32)> {
        let checksums = self.checksums().iter().copied();
        match self {
            Self::Rows { place, .. } => {
                (0..).zip(checksums).map(|(row, checksum)| (place.down(row), checksum)).collect()
            }
            Self::Compressed(frames) => frames.places.iter().copied().zip(checksums).collect(),
            Self::Zeros | Self::Uncopied | Self::Lost => Vec::new(),
        }
    }

    /// The blocks' own checksums, if they have data.
    #[inline]
    pub fn checksums(&self) -> &[Crc32] {
        match self {
            Self::Rows { checksums, .. } => checksums,
            Self::Compressed(frames) => &frames.checksums,
            Self::Zeros | Self::Uncopied | Self::Lost => &[],
        }
    }
}

/// Collects the runs of a lookup in a volume, block by block.
pub struct Runs {
    /// In address order.
    pub all: Vec<Run>,
    /// The newest version among the volume's own entries, excluding those inherited from a clone's origin.
    pub newest: Version,
    /// Before this block, one without an entry is uncopied.
    pub source_blocks: u64,
    volume: VolumeId,
    binder: Binder,
}

impl Runs {
    /// No runs yet.
    pub fn new(volume: VolumeId) -> Self {
        Self {
            all: Vec::new(),
            newest: Version::default(),
            source_blocks: 0,
            volume,
            binder: Binder::default(),
        }
    }

    /// Adds the next block with its map entry.
    #[inline]
    pub fn push(&mut self, block: BlockAddress, shown: Option<(VolumeId, MapEntry)>) {
        let Some((volume, MapEntry { version, value })) = shown else { return self.push_absent(block) };
        self.note(volume, version);
        match value {
            MapValue::Hole => self.push_zeros(block),
            MapValue::Lost => self.all.push(Run { first: block, count: 1, source: Source::Lost }),
            MapValue::Data { place, checksum } => {
                let checksum = self.binder.bind(checksum, &BlockIdentity { volume, address: block, version });
                self.push_rows(block, place, &[checksum]);
            }
        }
    }

    /// Adds the next blocks, which are an extent of this volume.
    pub fn push_extent(&mut self, first: BlockAddress, volume: VolumeId, extent: MapExtent) {
        let MapExtent { version, place, mut checksums } = extent;
        self.note(volume, version);
        for (address, checksum) in (first.0..).map(BlockAddress).zip(&mut checksums) {
            *checksum = self.binder.bind(*checksum, &BlockIdentity { volume, address, version });
        }
        self.push_rows(first, place, &checksums);
    }

    #[inline]
    fn note(&mut self, volume: VolumeId, version: Version) {
        if volume == self.volume {
            self.newest = self.newest.max(version);
        }
    }

    fn push_absent(&mut self, block: BlockAddress) {
        match self.all.last_mut() {
            _ if block.0 >= self.source_blocks => self.push_zeros(block),
            Some(Run { count, source: Source::Uncopied, .. }) => *count += 1,
            _ => self.all.push(Run { first: block, count: 1, source: Source::Uncopied }),
        }
    }

    fn push_zeros(&mut self, block: BlockAddress) {
        match self.all.last_mut() {
            Some(Run { count, source: Source::Zeros, .. }) => *count += 1,
            _ => self.all.push(Run { first: block, count: 1, source: Source::Zeros }),
        }
    }

    fn push_compressed(&mut self, block: BlockAddress, place: Location, checksum: Crc32) {
        if let Some(Run { count, source: Source::Compressed(frames), .. }) = self.all.last_mut()
            && (*count as usize) < MAX_COMPRESSED_RUN_BLOCKS
            && frames.join(place, checksum)
        {
            return *count += 1;
        }
        self.all.push(Run {
            first: block,
            count: 1,
            source: Source::Compressed(Frames::one(place, checksum)),
        });
    }

    /// Extends the last run with the blocks that continue it, and starts new runs for the rest.
    #[inline]
    fn push_rows(&mut self, block: BlockAddress, place: Location, all: &[Crc32]) {
        if place.is_packed() {
            let each = |(offset, checksum): (u32, &Crc32)| {
                self.push_compressed(block.offset(offset.into()), place.down(offset), *checksum)
            };
            return (0..).zip(all).for_each(each);
        }
        let mut done = 0;
        if let Some(Run { count, source: Source::Rows { place: first, checksums }, .. }) = self.all.last_mut()
            && place == first.down(*count)
        {
            done = all.len().min(MAX_RUN_BLOCKS - checksums.len());
            checksums.extend_from_slice_copy(&all[..done]);
            *count += done as u32;
        }
        for some in all[done..].chunks(MAX_RUN_BLOCKS) {
            let source = Source::Rows { place: place.down(done as u32), checksums: Checksums::from(some) };
            self.all.push(Run { first: block.offset(done as u64), count: some.len() as u32, source });
            done += some.len();
        }
    }
}

/// Consecutive rows of one column that one disk read fetches.
pub struct Piece {
    /// The first row.
    pub first: Location,
    /// The number of rows.
    pub rows: u32,
    /// How many of them were asked for.
    pub wanted: u32,
}

impl Piece {
    /// Adds rows if they follow closely enough. On hard disks, a read includes gaps that take less time to transfer than
    /// to skip.
    pub fn join(&mut self, place: Location, rows: u32, is_on_hard_disks: bool) -> bool {
        let (max_gap, max_rows) = if is_on_hard_disks { (96, 1024) } else { (0, MAX_RUN_BLOCKS as u32) };
        let is_near = (self.first.segment(), self.first.slot()) == (place.segment(), place.slot())
            && (self.first.row()..=self.first.row() + self.rows + max_gap).contains(&place.row())
            && place.row() + rows <= self.first.row() + max_rows;
        if is_near {
            self.rows = self.rows.max(place.row() + rows - self.first.row());
            self.wanted += rows;
        }
        is_near
    }
}

/// The reads that cover `ranges` of rows, in the order of their locations.
pub fn pieces(mut ranges: Vec<(Location, u32)>, is_on_hard_disks: bool) -> Vec<Piece> {
    ranges.sort_unstable();
    let mut pieces: Vec<Piece> = Vec::new();
    for (place, rows) in ranges {
        if !pieces.last_mut().is_some_and(|piece| piece.join(place, rows, is_on_hard_disks)) {
            pieces.push(Piece { first: place, rows, wanted: rows });
        }
    }
    pieces
}

/// Maximum blocks per disk read: 1 MiB.
pub const MAX_RUN_BLOCKS: usize = 256;
/// Other I/O waits while a run is decompressed, for about a millisecond.
const MAX_COMPRESSED_RUN_BLOCKS: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_array::{SegmentIndex, Slot};

    #[test]
    fn extents_make_the_runs_that_their_blocks_do() {
        let (volume, first) = (VolumeId(3), BlockAddress(1000));
        let (mut whole, mut singly) = (Runs::new(volume), Runs::new(volume));
        let mut next = first;
        for (sequence, row, count) in [(5, 0, 200), (9, 200, 600), (7, 900, 4)] {
            let extent = MapExtent {
                version: Version { epoch: 1, sequence },
                place: Location::of_row(SegmentIndex(1), Slot(2), row),
                checksums: (0..count).map(Crc32).collect(),
            };
            whole.push_extent(next, volume, extent.clone());
            for entry in extent.entries() {
                singly.push(next, Some((volume, entry)));
                next = next.offset(1);
            }
        }
        let summary = |runs: &Runs| -> Vec<_> {
            let rows = |run: &Run| match &run.source {
                Source::Rows { place, checksums } => (run.first.0, run.count, place.row(), checksums.clone()),
                _ => panic!("all is plain data"),
            };
            runs.all.iter().map(rows).collect()
        };
        assert_eq!(summary(&whole), summary(&singly));
        let heads: Vec<_> =
            summary(&whole).into_iter().map(|(first, count, row, _)| (first, count, row)).collect();
        assert_eq!(
            heads,
            [(1000, 256, 0), (1256, 256, 256), (1512, 256, 512), (1768, 32, 768), (1800, 4, 900)]
        );
        assert_eq!((whole.newest.sequence, singly.newest.sequence), (9, 9));
    }
}
