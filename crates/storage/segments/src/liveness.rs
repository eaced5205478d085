//! Liveness bitmaps: which blocks of a segment the map references. With one, the cleaner needs no lookups.
//!
//! A bit is toggled whenever its location gains or loses a reference. A bitmap is used only if the number of set bits
//! equals the segment's reference count. Then no location has two references, and a clear bit means none.
//! Compressed blocks have no bits, so a segment that has any needs lookups. A referenced
//! block may be dead, because the map learns of overwrites late. Moving it anyway is harmless: the map ignores a move
//! of a version that it no longer shows. To save that write, the cleaner looks for overwrites in mostly live victims.
//!
//! The exception is a version that was rewritten with other data and then lost, because any move replaces a lost block.
//! The cleaner therefore looks up the blocks of volumes that have lost blocks.
//!
//! Bitmaps take one bit per block, out of the map's memory, and segments beyond that budget have none. They are not
//! saved. After a restart, one scan of the map rebuilds them when the cleaner first needs them.

use std::collections::BTreeSet;

use foldhash::HashMap;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Location, SegmentIndex};
use gemel_base::runtime::Instant;
use gemel_base::units::VolumeId;

use super::table::Segment;

/// The bitmaps of all segments that have one.
#[derive(Default)]
pub struct Liveness {
    pub bitmaps: HashMap<SegmentIndex, Tracked>,
    /// The rows of a segment, and the words of its bitmap.
    pub shape: (u32, usize),
    pub max_bitmaps: usize,
    /// The bytes taken from the map's cache.
    pub budget_bytes: usize,
    with_lost_blocks: BTreeSet<VolumeId>,
    pub scan: Scan,
}

/// The live blocks of one segment.
pub struct Tracked {
    bitmap: Bitmap,
    /// False until the scan has added the references from before tracking began.
    pub is_complete: bool,
}

/// The state of the scan that rebuilds bitmaps.
#[derive(Clone, Copy, Default)]
pub enum Scan {
    /// No scan has run since the pool was opened.
    #[default]
    NotStarted,
    /// The last scan failed.
    FailedAt(Instant),
    /// No other scan is needed.
    RunningOrDone,
}

/// One bit for each block of a segment.
#[derive(Clone)]
pub struct Bitmap {
    rows: u32,
    words: Box<[u64]>,
}

impl Bitmap {
    /// Whether the location is referenced.
    pub fn has(&self, place: Location) -> bool {
        let bit = self.bit(place);
        self.words.get(bit / 64).is_some_and(|word| word >> (bit % 64) & 1 == 1)
    }

    /// The number of referenced locations.
    pub fn count(&self) -> u32 {
        self.words.iter().map(|word| word.count_ones()).sum()
    }

    fn toggle(&mut self, first: Location, rows: u32) {
        let first = self.bit(first);
        let words = (first + rows as usize).div_ceil(64);
        if words > self.words.len() {
            // Disks were added after the segment was allocated.
            self.words = self
                .words
                .iter()
                .copied()
                .chain(std::iter::repeat(0))
                .take(words.next_multiple_of(64))
                .collect();
        }
        (first..first + rows as usize).for_each(|bit| self.words[bit / 64] ^= 1 << (bit % 64));
    }

    fn bit(&self, place: Location) -> usize {
        place.slot().index() * self.rows as usize + place.row() as usize
    }
}

impl Liveness {
    /// Gives a segment an empty bitmap, if it has none and the budget allows.
    pub fn track(&mut self, segment: SegmentIndex, is_complete: bool) {
        if self.has_room() {
            let (rows, words) = self.shape;
            let bitmap = || Bitmap { rows, words: vec![0; words].into() };
            self.bitmaps.entry(segment).or_insert_with(|| Tracked { bitmap: bitmap(), is_complete });
        }
    }

    pub fn forget(&mut self, segment: SegmentIndex) {
        self.bitmaps.remove(&segment);
    }

    /// Records that `rows` consecutive locations have each gained or lost a reference.
    #[inline]
    pub(crate) fn toggle(&mut self, first: Location, rows: u32) {
        if let Some(tracked) = self.bitmaps.get_mut(&first.segment()) {
            tracked.bitmap.toggle(first, rows);
        }
    }

    /// The referenced blocks of a segment, if they are known exactly.
    pub fn of(&self, index: SegmentIndex, segment: &Segment) -> Option<&Bitmap> {
        let Tracked { bitmap, is_complete } = self.bitmaps.get(&index)?;
        let is_exact = *is_complete && bitmap.count() == segment.live_blocks;
        (is_exact || mutant::is(Mutant::BitmapUsedBeforeIndexed)).then_some(bitmap)
    }

    pub fn note_lost_block(&mut self, volume: VolumeId) {
        if !mutant::is(Mutant::BlindMoveOverLostBlock) {
            self.with_lost_blocks.insert(volume);
        }
    }

    /// The volumes whose blocks must not be moved without a lookup.
    pub fn with_lost_blocks(&self) -> &BTreeSet<VolumeId> {
        &self.with_lost_blocks
    }

    pub fn has_room(&self) -> bool {
        self.bitmaps.len() < self.max_bitmaps
    }

    /// Adds a reference that the scan has found.
    pub fn add_scanned(&mut self, first: Location, rows: u32) {
        let tracked = self.bitmaps.get_mut(&first.segment());
        if let Some(tracked) = tracked.filter(|tracked| !tracked.is_complete && !first.is_packed()) {
            tracked.bitmap.toggle(first, rows);
        }
    }
}
