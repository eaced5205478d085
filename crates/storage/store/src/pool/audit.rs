//! A consistency check of the map against the segment table, for tests and diagnosis.

use std::collections::{BTreeMap, HashMap};

use gemel_array::{Location, SegmentIndex};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BlockAddress, BlockIdentity, VolumeId};
use gemel_map::{MapEntry, MapValue, savings};
use gemel_store_api::StoreError;

use super::Store;
use crate::state::contents::Contents;
use crate::state::segments::{Segment, SegmentState, SegmentTable};

impl Store {
    /// Compares the segment table's live block counts with the map's references.
    ///
    /// # Errors
    /// A description of the first inconsistency.
    pub async fn audit(&self) -> Result<(), String> {
        audit_sums(&self.parts().contents.borrow())?;
        let last_number = self.parts().log.position().last_number;
        for (index, segment) in self.parts().segments.table().iter() {
            if segment.last_batch > last_number {
                return Err(format!("{index:?} holds batch {} of {last_number}", segment.last_batch));
            }
        }
        self.audit_tree(false).await
    }

    /// Like [`Store::audit`], but requires exact counts. Call it right after [`Store::merge_map`].
    ///
    /// # Errors
    /// As [`Store::audit`].
    pub async fn audit_exactly(&self) -> Result<(), String> {
        self.audit().await?;
        self.audit_tree(true).await
    }

    /// Checks that the tree's entries point into segments in use, that no location is used twice, and that no segment's
    /// live count is too low. No writes may run concurrently, but the cleaner may.
    async fn audit_tree(&self, is_exact: bool) -> Result<(), String> {
        // Blocks are counted as moved before the move, and segments as cleaned after it. Their batches settle in
        // between. A move that was already in flight at the start is therefore detected too.
        let (statistics, log) = (&self.parts().env.statistics, &self.parts().log);
        let moved = || (statistics.moved_blocks.get(), log.durable(), statistics.cleaned_segments.get());
        let moved_before = moved();
        let (mut live, mut places, mut lost) = (BTreeMap::new(), SeenLocations::default(), 0);
        let mut next = Some((VolumeId(0), 0));
        while let Some(from) = next {
            let part = self.parts().contents.borrow().tree().data_entries(from);
            let (entries, rest) = match part.await {
                Ok(part) => part,
                // An unreadable map cannot be audited.
                Err(StoreError::Offline | StoreError::Medium { .. }) => return Ok(()),
                Err(error) => return Err(error.to_string()),
            };
            let (contents, segments) = (self.parts().contents.borrow(), self.parts().segments.table());
            for (volume, address, entry) in entries {
                if !contents.volumes.contains_key(&volume) {
                    return Err(format!("{address:?} belongs to {volume:?}, which does not exist"));
                }
                if entry.value == MapValue::Lost {
                    lost += 1;
                    continue;
                }
                let Some(place) = contents.map.location_of(&entry) else {
                    return Err(format!("{volume:?} {address:?} is in a past generation of its segment"));
                };
                let may_lie_there = places.take(&segments, (volume, address), &entry, place);
                if !may_lie_there && moved() == moved_before {
                    return Err(format!("{place:?} of {volume:?} {address:?} is used twice"));
                }
                let segment = segments.get(place.segment());
                let may_be_live = matches!(segment.state, SegmentState::Open | SegmentState::Sealed);
                if !may_be_live || segment.is_emptied {
                    return Err(format!("{volume:?} {address:?} lies in {:?}, {segment:?}", place.segment()));
                }
                *live.entry(place.segment()).or_default() += 1;
            }
            next = rest;
        }
        if moved() != moved_before {
            return Ok(());
        }
        let (contents, segments) = (self.parts().contents.borrow(), self.parts().segments.table());
        let is_exact = is_exact && contents.tree().is_one_run();
        for (index, segment) in segments.iter().filter(|(_, segment)| !segment.is_emptied) {
            let referenced: u32 = live.get(&index).copied().unwrap_or(0);
            if segment.live_blocks < referenced || is_exact && segment.live_blocks > referenced {
                return Err(format!("{index:?} counts {} blocks, has {referenced}", segment.live_blocks));
            }
        }
        let used = contents.map.tree.total_mapped_blocks() + contents.map.tree.total_held_blocks();
        let shown = places.entries + lost;
        if used < shown || is_exact && used > shown {
            return Err(format!("{used} blocks are counted, but {shown} exist"));
        }
        let space = shown - savings::free_blocks(places.savings);
        if contents.used_blocks() < space || is_exact && contents.used_blocks() > space {
            return Err(format!("{} blocks count as used, but {space} are", contents.used_blocks()));
        }
        Ok(())
    }

    /// The current state of every segment.
    #[must_use]
    pub fn segments(&self) -> Vec<(SegmentIndex, Segment)> {
        self.parts().segments.table().iter().map(|(index, segment)| (index, *segment)).collect()
    }

    /// An upper bound on a segment's live blocks that its headers do not list, for tests and diagnosis.
    #[must_use]
    pub fn most_shared_blocks(&self, segment: SegmentIndex) -> u32 {
        self.parts().segments.table().sharers().of(segment).map(|range| u32::from(range.count)).sum()
    }
}

/// The data at each location, according to the entries seen so far.
#[derive(Default)]
struct SeenLocations {
    data: HashMap<Location, Crc32>,
    entries: u64,
    savings: u64,
}

impl SeenLocations {
    /// Records an entry's location, and returns whether it is valid: blocks that share a location must have the same
    /// data, and the segment must list shared ranges.
    fn take(
        &mut self,
        segments: &SegmentTable,
        (volume, address): (VolumeId, BlockAddress),
        entry: &MapEntry,
        place: Location,
    ) -> bool {
        let MapValue::Data { checksum, .. } = entry.value else { return true };
        let plain = checksum.bind(&BlockIdentity { volume, address, version: entry.version });
        self.entries += 1;
        self.savings += savings::of(place);
        let other = self.data.insert(place, plain);
        let is_shared = || segments.sharers().of(place.segment()).next().is_some();
        other.is_none_or(|other| other == plain && is_shared())
    }
}

/// Checks that the per-volume counts add up to the totals.
fn audit_sums(contents: &Contents) -> Result<(), String> {
    let mapped: u64 = contents.volumes.keys().map(|volume| contents.map.tree.mapped_blocks(*volume)).sum();
    let held: u64 = contents.volumes.keys().map(|volume| contents.map.tree.held_blocks(*volume)).sum();
    if held != contents.map.tree.total_held_blocks() {
        return Err(format!(
            "{held} blocks are held by volume, {} in all",
            contents.map.tree.total_held_blocks()
        ));
    }
    if mapped != contents.map.tree.total_mapped_blocks() {
        return Err(format!("{mapped} blocks by volume, {} in all", contents.map.tree.total_mapped_blocks()));
    }
    Ok(())
}
