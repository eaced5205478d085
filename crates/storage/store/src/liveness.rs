//! Liveness bitmaps: which blocks of a segment an on-disk map references. With one, the cleaner needs no lookups.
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
use std::rc::Rc;
use std::time::Duration;

use foldhash::HashMap;

use super::segments::{Segment, SegmentState};
use super::shared::Shared;
use gemel_array::mutant::{self, Mutant};
use gemel_array::{Location, SegmentIndex};
use gemel_base::runtime::Instant;
use gemel_base::units::VolumeId;

/// The bitmaps of all segments that have one.
#[derive(Default)]
pub(super) struct Liveness {
    bitmaps: HashMap<SegmentIndex, Tracked>,
    /// The rows of a segment, and the words of its bitmap.
    shape: (u32, usize),
    max_bitmaps: usize,
    /// The bytes taken from the map's cache.
    budget_bytes: usize,
    with_lost_blocks: BTreeSet<VolumeId>,
    scan: Scan,
}

struct Tracked {
    bitmap: Bitmap,
    /// False until the scan has added the references from before tracking began.
    is_complete: bool,
}

/// The state of the scan that rebuilds bitmaps.
#[derive(Clone, Copy, Default)]
enum Scan {
    #[default]
    NotStarted,
    FailedAt(Instant),
    RunningOrDone,
}

/// One bit for each block of a segment.
#[derive(Clone)]
pub(super) struct Bitmap {
    rows: u32,
    words: Box<[u64]>,
}

impl Bitmap {
    /// Whether the location is referenced.
    pub(super) fn has(&self, place: Location) -> bool {
        let bit = self.bit(place);
        self.words.get(bit / 64).is_some_and(|word| word >> (bit % 64) & 1 == 1)
    }

    /// The number of referenced locations.
    pub(super) fn count(&self) -> u32 {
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
    pub(super) fn track(&mut self, segment: SegmentIndex, is_complete: bool) {
        if self.has_room() {
            let (rows, words) = self.shape;
            let bitmap = || Bitmap { rows, words: vec![0; words].into() };
            self.bitmaps.entry(segment).or_insert_with(|| Tracked { bitmap: bitmap(), is_complete });
        }
    }

    pub(super) fn forget(&mut self, segment: SegmentIndex) {
        self.bitmaps.remove(&segment);
    }

    /// Records that `rows` consecutive locations have each gained or lost a reference.
    #[inline]
    pub(super) fn toggle(&mut self, first: Location, rows: u32) {
        if let Some(tracked) = self.bitmaps.get_mut(&first.segment()) {
            tracked.bitmap.toggle(first, rows);
        }
    }

    /// The referenced blocks of a segment, if they are known exactly.
    pub(super) fn of(&self, index: SegmentIndex, segment: &Segment) -> Option<&Bitmap> {
        let Tracked { bitmap, is_complete } = self.bitmaps.get(&index)?;
        let is_exact = *is_complete && bitmap.count() == segment.live_blocks;
        (is_exact || mutant::is(Mutant::BitmapUsedBeforeIndexed)).then_some(bitmap)
    }

    pub(super) fn note_lost_block(&mut self, volume: VolumeId) {
        if !mutant::is(Mutant::BlindMoveOverLostBlock) {
            self.with_lost_blocks.insert(volume);
        }
    }

    /// The volumes whose blocks must not be moved without a lookup.
    pub(super) fn with_lost_blocks(&self) -> &BTreeSet<VolumeId> {
        &self.with_lost_blocks
    }

    fn has_room(&self) -> bool {
        self.bitmaps.len() < self.max_bitmaps
    }

    /// Adds a reference that the scan has found.
    fn add_scanned(&mut self, first: Location, rows: u32) {
        let tracked = self.bitmaps.get_mut(&first.segment());
        if let Some(tracked) = tracked.filter(|tracked| !tracked.is_complete && !first.is_packed()) {
            tracked.bitmap.toggle(first, rows);
        }
    }
}

/// Sets the budget for bitmaps if the map is on disk, and takes it from the map's cache. Indexes have priority.
pub(super) fn enable(shared: &Shared) {
    let (geometry, contents) = (shared.array.geometry(), shared.contents.borrow());
    let Some(map) = contents.map.tree() else { return };
    let words = (geometry.disk_count * geometry.rows as usize).div_ceil(64);
    let bitmap_bytes = words * 8 + size_of::<(SegmentIndex, Tracked)>();
    let index_bytes = (shared.space.shape().usable_blocks() / BLOCKS_PER_INDEX_BYTE) as usize;
    let budget = shared.options.tree.cache_bytes.saturating_sub(index_bytes) / 4 * 3;
    let liveness = &mut shared.segments.references().liveness;
    liveness.shape = (geometry.rows, words);
    liveness.max_bitmaps = (budget / bitmap_bytes).min(geometry.segment_count as usize);
    // This is called again after an expansion.
    let more = (liveness.max_bitmaps * bitmap_bytes).saturating_sub(liveness.budget_bytes);
    liveness.budget_bytes += more;
    map.tree().shrink_cache(more);
}

/// Starts the scan that rebuilds bitmaps, if `segment` lacks one and the scan is due.
pub(super) fn rebuild_for(shared: &Rc<Shared>, segment: SegmentIndex) {
    let mut segments = shared.segments.references();
    let liveness = &mut segments.liveness;
    let is_due = match liveness.scan {
        Scan::NotStarted => true,
        Scan::FailedAt(then) => shared.runtime.now().since(then) >= RETRY,
        Scan::RunningOrDone => false,
    };
    if is_due && liveness.has_room() && !liveness.bitmaps.contains_key(&segment) {
        liveness.scan = Scan::RunningOrDone;
        drop(segments);
        shared.runtime.spawn(Box::pin(rebuild(shared.clone())));
    }
}

async fn rebuild(shared: Rc<Shared>) {
    let is_complete = scan(&shared).await;
    let liveness = &mut shared.segments.references().liveness;
    if is_complete {
        liveness.bitmaps.values_mut().for_each(|tracked| tracked.is_complete = true);
    } else {
        liveness.bitmaps.retain(|_, tracked| tracked.is_complete);
        liveness.scan = Scan::FailedAt(shared.runtime.now());
    }
    shared.progress.notify(); // the tables that the scan held can be freed
}

/// Adds the references that the map has now to new bitmaps. Later changes toggle them as usual, in any order. Returns
/// whether it got to the end.
async fn scan(shared: &Shared) -> bool {
    let mut tables = {
        let (contents, mut segments) = (shared.contents.borrow(), shared.segments.references());
        let Some(map) = contents.tree() else { return false };
        for index in (0..segments.count() as u32).map(SegmentIndex) {
            if matches!(segments.get(index).state, SegmentState::Open | SegmentState::Sealed) {
                segments.liveness.track(index, false);
            }
        }
        map.places_in_memory().for_each(|(first, rows)| segments.liveness.add_scanned(first, rows));
        map.tree().scan_references()
    };
    // The scan keeps merged tables from being freed, so it gives up before they can block compaction.
    while !shared.is_stopped() && shared.space.has_room_to_merge() {
        let found = match tables.next().await {
            Ok(Some(found)) => found,
            Ok(None) => return true,
            Err(_) => break,
        };
        {
            let (contents, mut segments) = (shared.contents.borrow(), shared.segments.references());
            let places = found.places.into_iter().filter_map(|place| contents.tree()?.physical(place));
            places.for_each(|place| segments.liveness.add_scanned(place, 1));
            found.with_lost_blocks.into_iter().for_each(|volume| segments.liveness.note_lost_block(volume));
        }
        shared.runtime.give_way().await;
    }
    false
}

/// The indexes of a full pool under random overwrites take about one byte for this many blocks.
const BLOCKS_PER_INDEX_BYTE: u64 = 11;
/// How long to wait after a scan has failed.
const RETRY: Duration = Duration::from_secs(600);
