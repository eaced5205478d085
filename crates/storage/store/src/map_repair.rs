//! Replaces unreadable rows of the map with what the other node has for their blocks.
//!
//! The store finds the blocks that such rows may be for, and discards the rows when a resync is about to compare those blocks.
//! Until the resync has ended, reading them fails, also after a restart. Rows of a deleted volume are discarded at once, and
//! those of a local volume when they block the merges that other volumes need.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use futures::future::select;
use futures::lock::Mutex;

use gemel_base::event::{Event, Severity};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_message::message;
use gemel_store_api::StoreError;

use super::batch::{Content, Entry};
use super::checkpoint;
use super::log::Item;
use super::map::MapValue;
use super::map::lsm::{LostRows, TableId};
use super::pool::Store;
use super::shared::Shared;

/// The unreadable rows, and their replacement.
#[derive(Default)]
pub(super) struct MapRepair {
    lost: RefCell<Vec<LostRows>>,
    /// The table blocks at which reads have failed. Each starts one search.
    failed_reads: RefCell<BTreeSet<(TableId, u32)>>,
    is_locating: Cell<bool>,
    /// Damage was noted since the last search began.
    is_outdated: Cell<bool>,
    /// One search at a time, because each takes the map's list of damaged tables and replaces `lost`.
    searching: Mutex<()>,
    /// The volumes that are being prepared for a resync, and whether that is done.
    prepared: RefCell<BTreeMap<VolumeId, bool>>,
}

impl MapRepair {
    /// The tables that have unreadable rows.
    pub(super) fn tables(&self) -> BTreeSet<TableId> {
        self.lost.borrow().iter().map(|rows| rows.table).collect()
    }

    /// Whether merges are about to be able to continue.
    pub(super) fn is_discarding(&self) -> bool {
        self.is_locating.get() || self.prepared.borrow().values().any(|is_done| !is_done)
    }
}

impl Store {
    /// The volumes whose map a resync would repair.
    #[doc(hidden)]
    #[must_use]
    pub fn volumes_with_damaged_map(&self) -> Vec<VolumeId> {
        let mut all =
            self.shared().contents.borrow().tree().map_or(Vec::new(), |map| map.tree().suspect_volumes());
        all.extend(replaceable(self.shared()).iter().map(|rows| rows.volume));
        all.sort_unstable();
        all.dedup();
        all
    }
}

/// For how long unreadable rows have been blocking merges.
#[must_use]
pub fn merges_blocked_for(store: &Store) -> Duration {
    let since = store.shared().compaction.failing_since();
    since.map_or(Duration::ZERO, |since| store.shared().runtime.now().since(since))
}

/// Lets merges continue without the unreadable rows of a volume that has no other copy. Reading their blocks keeps failing until
/// they are overwritten. Only corrupt rows go: a disk that is missing, or fails a read, may still have them.
///
/// # Errors
/// [`StoreError::Offline`].
pub async fn abandon_lost_rows(store: &Store, volume: VolumeId) -> Result<(), StoreError> {
    let (shared, array) = (store.shared(), store.array());
    let has_all_disks = || array.live().difference(array.rebuilding()) == array.geometry().all_slots();
    if has_all_disks() && replaceable(shared).iter().any(|rows| rows.volume == volume) {
        let failed_reads = array.failed_reads();
        locate(shared).await?;
        let are_corrupt = has_all_disks() && array.failed_reads() == failed_reads;
        discard_if(shared, |rows| rows.volume == volume && are_corrupt);
    }
    Ok(())
}

/// The unreadable rows that may be discarded. Earlier releases cannot read a map with discarded rows.
fn replaceable(shared: &Shared) -> Vec<LostRows> {
    if shared.log.allows_dense_format() { shared.map_repair.lost.borrow().clone() } else { Vec::new() }
}

/// Whether any rows are known to be unreadable.
pub(super) fn has_lost_rows(shared: &Shared) -> bool {
    !shared.map_repair.lost.borrow().is_empty()
}

/// The blocks whose rows are unreadable or were discarded.
pub(super) fn damaged_rows(shared: &Shared) -> Vec<(VolumeId, Range<u64>)> {
    let mut all =
        Vec::from_iter(shared.map_repair.lost.borrow().iter().map(|rows| (rows.volume, rows.blocks.clone())));
    if let Some(map) = shared.contents.borrow().tree() {
        for volume in BTreeSet::from_iter(map.tree().suspect_volumes()) {
            all.extend(map.tree().suspect_blocks(volume).into_iter().map(|blocks| (volume, blocks)));
        }
    }
    all
}

/// Handles a table block that parity could not repair, whoever has read it.
pub(super) fn note_unreadable(shared: &Rc<Shared>, table: TableId, block: u32) {
    let failed = &shared.map_repair.failed_reads;
    let has_room = failed.borrow().len() < MAX_FAILED_READS;
    if has_room && !shared.array.is_read_only() && failed.borrow_mut().insert((table, block)) {
        note_damaged(shared, Some(table));
    }
}

/// Looks for the unreadable rows of `table`, and of the tables at which merges have failed.
pub(super) fn note_damaged(shared: &Rc<Shared>, table: Option<TableId>) {
    let contents = shared.contents.borrow();
    table.zip(contents.tree()).into_iter().for_each(|(table, map)| map.tree().note_damaged(table));
    let is_needed = |rows: &LostRows| contents.volumes.contains_key(&rows.volume);
    if table.is_some() || !shared.map_repair.lost.borrow().iter().any(is_needed) {
        look_again(shared);
    }
}

/// Starts to update the list of unreadable rows.
pub(super) fn look_again(shared: &Rc<Shared>) {
    shared.map_repair.is_outdated.set(true);
    if !shared.map_repair.is_locating.replace(true) {
        let own = shared.clone();
        shared.runtime.spawn(Box::pin(async move {
            while own.map_repair.is_outdated.take() && locate(&own).await.is_ok() {}
            let tables = own.map_repair.tables();
            own.map_repair.failed_reads.borrow_mut().retain(|(table, _)| tables.contains(table));
            own.map_repair.is_locating.set(false);
        }));
    }
}

/// Updates the list of unreadable rows.
pub(super) async fn locate(shared: &Shared) -> Result<(), StoreError> {
    let _turn = shared.map_repair.searching.lock().await;
    let Some(locating) = shared.contents.borrow().tree().map(|map| map.tree().locate_damage()) else {
        return Ok(());
    };
    let lost = locating.await?;
    // Disks that answer no read at all may come back.
    if !lost.is_empty() && shared.array.is_silent().await {
        return Err(StoreError::Offline);
    }
    if lost.is_empty() && !shared.map_repair.is_outdated.get() {
        shared.compaction.note_no_lost_rows();
        shared.map_repair.failed_reads.take();
    }
    shared.map_repair.lost.replace(lost);
    if shared.log.allows_dense_format() {
        discard_if(shared, |rows| !shared.contents.borrow().volumes.contains_key(&rows.volume));
    }
    Ok(())
}

fn discard_if(shared: &Shared, is_meant: impl Fn(&LostRows) -> bool) {
    let (meant, others): (Vec<_>, Vec<_>) = shared.map_repair.lost.take().into_iter().partition(is_meant);
    if let Some(map) = shared.contents.borrow().tree() {
        meant.iter().for_each(|rows| map.tree().discard(rows));
    }
    if others.is_empty() && !meant.is_empty() {
        shared.compaction.note_repaired();
        shared.progress.notify();
    }
    shared.map_repair.lost.replace(others);
}

/// Implements [`SnapshotStore::suspect_blocks`](gemel_store_api::SnapshotStore::suspect_blocks).
pub(super) fn suspect_blocks(shared: &Shared, volume: VolumeId) -> Vec<Range<u64>> {
    let mut all = shared.contents.borrow().tree().map_or(Vec::new(), |map| map.tree().suspect_blocks(volume));
    all.extend(replaceable(shared).into_iter().filter(|rows| rows.volume == volume).map(|rows| rows.blocks));
    all
}

/// Implements [`SnapshotStore::check_changes`](gemel_store_api::SnapshotStore::check_changes).
pub(super) fn check_changes(
    shared: &Shared,
    volume: VolumeId,
    since: Version,
    blocks: Range<u64>,
) -> Result<(), StoreError> {
    let lost =
        shared.contents.borrow().tree().map_or(Vec::new(), |map| map.tree().lost_changes(volume, since));
    let common = lost.into_iter().map(|lost| lost.start.max(blocks.start)..lost.end.min(blocks.end));
    let first = common.filter(|common| !common.is_empty()).map(|common| common.start).min();
    first.map_or(Ok(()), |first| Err(StoreError::Medium { volume, address: BlockAddress(first) }))
}

/// Implements [`SnapshotStore::discard_damaged_map`](gemel_store_api::SnapshotStore::discard_damaged_map).
pub(super) async fn discard(store: &Store, volume: VolumeId, blocks: Vec<Range<u64>>) -> bool {
    let (shared, prepared) = (store.shared(), &store.shared().map_repair.prepared);
    let state = || prepared.borrow().get(&volume).copied();
    let has_lost_rows = shared.map_repair.lost.borrow().iter().any(|rows| rows.volume == volume);
    if state().is_none_or(|is_done| is_done && has_lost_rows) {
        prepared.borrow_mut().insert(volume, false);
        let store = store.clone();
        shared.runtime.spawn(Box::pin(async move {
            let is_done = prepare(&store, volume, &blocks).await.is_ok();
            let mut prepared = store.shared().map_repair.prepared.borrow_mut();
            let _ = if is_done { prepared.insert(volume, true) } else { prepared.remove(&volume) };
            store.shared().progress.notify();
        }));
    }
    select(Box::pin(shared.progress.until(|| state() != Some(false))), shared.runtime.sleep(MAX_WAIT)).await;
    state() == Some(true)
}

/// Discards the rows for `blocks` that are still unreadable. They may have been moves, so the entries that remain may point to
/// data that is gone. Those become holes, for the resync to find them different.
async fn prepare(store: &Store, volume: VolumeId, blocks: &[Range<u64>]) -> Result<(), StoreError> {
    let shared = store.shared();
    locate(shared).await?;
    discard_if(shared, |rows| rows.volume == volume && blocks.contains(&rows.blocks));
    for suspect in blocks {
        let mut next = Some(suspect.start);
        while let Some(from) = next.filter(|from| suspect.contains(from)) {
            let Some(lookup) = shared.contents.borrow().tree().map(|map| map.data_entries((volume, from)))
            else {
                break;
            };
            let (mut entries, rest) = lookup.await?;
            entries.retain(|(_, address, entry)| {
                let contents = shared.contents.borrow();
                let Some(map) = contents.tree() else { return false };
                let is_gone = map.location_of(entry).map(|place| place.segment()).is_none_or(|segment| {
                    // The cleaner may have found the block dead before the rows were discarded.
                    let is_victim = shared.segments.victims().contains(&segment);
                    shared.segments.get(segment).is_emptied
                        || is_victim && map.tree().is_suspect(volume, *address, entry.version)
                });
                suspect.contains(&address.0) && entry.value != MapValue::Lost && is_gone
            });
            let holes = entries.into_iter().map(|(volume, address, entry)| {
                let entry =
                    Entry { volume, address, version: entry.version, content: Content::Hole { count: 1 } };
                Item { entry, payload: None, new_blocks: 0 }
            });
            let holes = Vec::from_iter(holes);
            if !holes.is_empty() {
                // The suspicion must be durable before any hole is.
                checkpoint::write_changes(shared).await?;
                store.submit(holes).await?;
            }
            next = rest.filter(|rest| rest.0 == volume).map(|rest| rest.1);
        }
    }
    checkpoint::write_changes(shared).await
}

/// Implements [`SnapshotStore::trust_map`](gemel_store_api::SnapshotStore::trust_map).
pub(super) async fn trust(shared: &Rc<Shared>, volume: VolumeId) -> Result<(), StoreError> {
    let Some(blocks) = shared.contents.borrow().tree().map(|map| {
        let blocks = map.tree().suspect_blocks(volume);
        map.tree().trust(volume);
        blocks
    }) else {
        return Ok(());
    };
    shared.map_repair.prepared.borrow_mut().remove(&volume);
    checkpoint::write_changes(shared).await?;
    if let Some(first) = blocks.iter().map(|blocks| blocks.start).min() {
        let unknown = Vec::from_iter(
            shared.segments.table().iter().filter(|(_, segment)| segment.is_unknown).map(|(index, _)| index),
        );
        unknown.into_iter().for_each(|index| shared.segments.mark_known(index));
        let message =
            message!("store-map-repaired", volume = volume.0, offset = first * BLOCK_SIZE as u64).into();
        (shared.events)(Event { severity: Severity::Info, kind: "map-repaired", message });
    }
    Ok(())
}

const MAX_FAILED_READS: usize = 1 << 16;
/// The primary waits only a second for a replica.
const MAX_WAIT: Duration = Duration::from_millis(500);
