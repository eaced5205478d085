//! A consistency check of a store's map against its segment table. The store's own tests include this file too.

use std::collections::{BTreeMap, HashMap};

use gemel_array::Location;
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, BlockIdentity, VolumeId};
use gemel_store::Store;
use gemel_store::map::{MapEntry, MapValue, savings};
use gemel_store::segments::SegmentState;
use gemel_store_api::StoreError;

/// The checks. An error describes the first inconsistency.
pub trait Audit {
    /// Compares the segment table's live block counts with the map's references.
    fn audit(&self) -> impl Future<Output = Result<(), String>>;

    /// Like [`Self::audit`], but requires exact counts. Call it right after [`Store::merge_map`].
    fn audit_exactly(&self) -> impl Future<Output = Result<(), String>>;
}

impl Audit for Store {
    async fn audit(&self) -> Result<(), String> {
        audit_sums(self)?;
        let (last_number, _) = self.last_batches();
        for (index, segment) in self.segments() {
            if segment.last_batch > last_number {
                return Err(format!("{index:?} holds batch {} of {last_number}", segment.last_batch));
            }
        }
        audit_tree(self, false).await
    }

    async fn audit_exactly(&self) -> Result<(), String> {
        self.audit().await?;
        audit_tree(self, true).await
    }
}

/// Checks that the tree's entries point into segments in use, that no location is used twice, and that no segment's
/// live count is too low. No writes may run concurrently, but the cleaner may.
async fn audit_tree(store: &Store, is_exact: bool) -> Result<(), String> {
    // Blocks are counted as moved before the move, and segments as cleaned after it. Their batches settle in
    // between. A move that was already in flight at the start is therefore detected too.
    let (statistics, tree) = (store.statistics(), store.tree());
    let moved = || (statistics.moved_blocks.get(), store.last_batches().1, statistics.cleaned_segments.get());
    let moved_before = moved();
    let (mut live, mut places, mut lost) = (BTreeMap::new(), SeenLocations::default(), 0);
    let mut next = Some((VolumeId(0), 0));
    while let Some(from) = next {
        let (entries, rest) = match tree.data_entries(from).await {
            Ok(part) => part,
            // An unreadable map cannot be audited.
            Err(StoreError::Offline | StoreError::Medium { .. }) => return Ok(()),
            Err(error) => return Err(error.to_string()),
        };
        let segments = store.segments();
        for (volume, address, entry) in entries {
            if store.newest(volume).is_none() {
                return Err(format!("{address:?} belongs to {volume:?}, which does not exist"));
            }
            if entry.value == MapValue::Lost {
                lost += 1;
                continue;
            }
            let Some(place) = store.location_of(&entry) else {
                return Err(format!("{volume:?} {address:?} is in a past generation of its segment"));
            };
            let may_lie_there = places.take(store, (volume, address), &entry, place);
            if !may_lie_there && moved() == moved_before {
                return Err(format!("{place:?} of {volume:?} {address:?} is used twice"));
            }
            let (_, segment) = segments[place.segment().index()];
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
    let is_exact = is_exact && tree.is_one_run();
    for (index, segment) in store.segments().into_iter().filter(|(_, segment)| !segment.is_emptied) {
        let referenced: u32 = live.get(&index).copied().unwrap_or(0);
        if segment.live_blocks < referenced || is_exact && segment.live_blocks > referenced {
            return Err(format!("{index:?} counts {} blocks, has {referenced}", segment.live_blocks));
        }
    }
    let used = tree.total_mapped_blocks() + tree.total_held_blocks();
    let shown = places.entries + lost;
    if used < shown || is_exact && used > shown {
        return Err(format!("{used} blocks are counted, but {shown} exist"));
    }
    let (space, counted) =
        (shown - savings::free_blocks(places.savings), store.usage().used_bytes / BLOCK_SIZE as u64);
    if counted < space || is_exact && counted > space {
        return Err(format!("{counted} blocks count as used, but {space} are"));
    }
    Ok(())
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
        store: &Store,
        (volume, address): (VolumeId, BlockAddress),
        entry: &MapEntry,
        place: Location,
    ) -> bool {
        let MapValue::Data { checksum, .. } = entry.value else { return true };
        let plain = checksum.bind(&BlockIdentity { volume, address, version: entry.version });
        self.entries += 1;
        self.savings += savings::of(place);
        let other = self.data.insert(place, plain);
        let is_shared = || store.most_shared_blocks(place.segment()) > 0;
        other.is_none_or(|other| other == plain && is_shared())
    }
}

/// Checks that the per-volume counts add up to the totals.
fn audit_sums(store: &Store) -> Result<(), String> {
    let (tree, volumes) = (store.tree(), store.volumes());
    let mapped: u64 = volumes.iter().map(|(volume, ..)| tree.mapped_blocks(*volume)).sum();
    let held: u64 = volumes.iter().map(|(volume, ..)| tree.held_blocks(*volume)).sum();
    if held != tree.total_held_blocks() {
        return Err(format!("{held} blocks are held by volume, {} in all", tree.total_held_blocks()));
    }
    if mapped != tree.total_mapped_blocks() {
        return Err(format!("{mapped} blocks by volume, {} in all", tree.total_mapped_blocks()));
    }
    Ok(())
}
