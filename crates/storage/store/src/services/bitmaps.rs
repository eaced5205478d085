//! Gives the liveness bitmaps their memory, and rebuilds them from the map after a restart.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use gemel_array::SegmentIndex;

use crate::base::env::Env;
use crate::base::part;
use crate::state::contents::Contents;
use crate::state::space::Space;
use gemel_segments::{Scan, SegmentState, Segments, Tracked};

part! {
    /// The upkeep of the bitmaps.
    pub(crate) struct Bitmaps {}
    uses { env: Env, contents: RefCell<Contents>, segments: Segments, space: Space }
}

impl Bitmaps {
    /// Sets the budget for bitmaps, and takes it from the map's cache. Indexes have priority.
    pub(crate) fn enable(&self) {
        let (geometry, contents) = (self.env.array.geometry(), self.contents.borrow());
        let words = (geometry.disk_count * geometry.rows as usize).div_ceil(64);
        let bitmap_bytes = words * 8 + size_of::<(SegmentIndex, Tracked)>();
        let index_bytes = (self.space.shape().usable_blocks() / BLOCKS_PER_INDEX_BYTE) as usize;
        let budget = self.env.options.tree.cache_bytes.saturating_sub(index_bytes) / 4 * 3;
        let liveness = &mut self.segments.references().liveness;
        liveness.shape = (geometry.rows, words);
        liveness.max_bitmaps = (budget / bitmap_bytes).min(geometry.segment_count as usize);
        // This is called again after an expansion.
        let more = (liveness.max_bitmaps * bitmap_bytes).saturating_sub(liveness.budget_bytes);
        liveness.budget_bytes += more;
        contents.tree().shrink_cache(more);
    }

    /// Starts the scan that rebuilds bitmaps, if `segment` lacks one and the scan is due.
    pub(crate) fn rebuild_for(self: &Rc<Self>, segment: SegmentIndex) {
        let mut segments = self.segments.references();
        let liveness = &mut segments.liveness;
        let is_due = match liveness.scan {
            Scan::NotStarted => true,
            Scan::FailedAt(then) => self.env.runtime.now().since(then) >= RETRY,
            Scan::RunningOrDone => false,
        };
        if is_due && liveness.has_room() && !liveness.bitmaps.contains_key(&segment) {
            liveness.scan = Scan::RunningOrDone;
            drop(segments);
            self.env.runtime.spawn(Box::pin(self.clone().rebuild()));
        }
    }

    async fn rebuild(self: Rc<Self>) {
        let is_complete = self.scan().await;
        let liveness = &mut self.segments.references().liveness;
        if is_complete {
            liveness.bitmaps.values_mut().for_each(|tracked| tracked.is_complete = true);
        } else {
            liveness.bitmaps.retain(|_, tracked| tracked.is_complete);
            liveness.scan = Scan::FailedAt(self.env.runtime.now());
        }
        self.env.progress.notify(); // the tables that the scan held can be freed
    }

    /// Adds the references that the map has now to new bitmaps. Later changes toggle them as usual, in any order. Returns
    /// whether it got to the end.
    async fn scan(&self) -> bool {
        let mut tables = {
            let (contents, mut segments) = (self.contents.borrow(), self.segments.references());
            contents.map.release(usize::MAX, &mut segments);
            for index in (0..segments.count() as u32).map(SegmentIndex) {
                if matches!(segments.get(index).state, SegmentState::Open | SegmentState::Sealed) {
                    segments.liveness.track(index, false);
                }
            }
            contents
                .map
                .places_in_memory()
                .for_each(|(first, rows)| segments.liveness.add_scanned(first, rows));
            contents.tree().scan_references()
        };
        // The scan keeps merged tables from being freed, so it gives up before they can block compaction.
        while !self.env.is_stopped() && self.space.has_room_for_step(gemel_space::Step::Range, 1) {
            let found = match tables.next().await {
                Ok(Some(found)) => found,
                Ok(None) => return true,
                Err(_) => break,
            };
            {
                let (contents, mut segments) = (self.contents.borrow(), self.segments.references());
                let places = found.places.into_iter().filter_map(|place| contents.map.physical(place));
                places.for_each(|place| segments.liveness.add_scanned(place, 1));
                found
                    .with_lost_blocks
                    .into_iter()
                    .for_each(|volume| segments.liveness.note_lost_block(volume));
            }
            self.env.runtime.give_way().await;
        }
        false
    }
}

/// The indexes of a full pool under random overwrites take about one byte for this many blocks.
const BLOCKS_PER_INDEX_BYTE: u64 = 11;
/// How long to wait after a scan has failed.
const RETRY: Duration = Duration::from_secs(600);
