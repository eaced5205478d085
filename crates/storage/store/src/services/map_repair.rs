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

use gemel_array::SegmentIndex;
use gemel_array::mutant::{self, Mutant};
use gemel_base::event::Severity;
use gemel_base::runtime::Instant;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_format::batch::{Content, Entry};
use gemel_format::block::Item;
use gemel_map::MapValue;
use gemel_map::lsm::{LostRows, TableId};
use gemel_message::message;
use gemel_store_api::StoreError;
use gemel_store_api::pool::MapDamage;

use crate::base::env::Env;
use crate::base::part;
use crate::io::log::Log;
use crate::services::checkpoint::Checkpoints;
use crate::state::contents::Contents;
use gemel_segments::{SegmentState, Segments};

part! {
    /// The unreadable rows, and their replacement.
    pub(crate) struct MapRepair {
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
        /// The last merge step failed because a block of the map is unreadable.
        pub(crate) has_failed: Cell<bool>,
        /// Since when every step has met such a block.
        pub(crate) failing_since: Cell<Option<Instant>>,
        was_reported: Cell<bool>,
        /// SSTable segments in which a scrub found unrecoverable blocks.
        beyond_parity: RefCell<BTreeSet<SegmentIndex>>,
    }
    uses { env: Env, contents: RefCell<Contents>, segments: Segments, log: Log, checkpoints: Checkpoints }
}

impl MapRepair {
    /// The tables that have unreadable rows.
    pub(crate) fn tables(&self) -> BTreeSet<TableId> {
        self.lost.borrow().iter().map(|rows| rows.table).collect()
    }

    /// Whether merges are about to be able to continue.
    pub(crate) fn is_discarding(&self) -> bool {
        self.is_locating.get() || self.prepared.borrow().values().any(|is_done| !is_done)
    }

    pub(crate) fn volumes_with_damaged_map(&self) -> Vec<VolumeId> {
        let mut all = self.contents.borrow().tree().suspect_volumes();
        all.extend(self.lost_rows().iter().map(|rows| rows.volume));
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The rows that are known to be unreadable.
    pub(crate) fn lost_rows(&self) -> Vec<LostRows> {
        self.lost.borrow().clone()
    }

    /// Whether any rows are known to be unreadable.
    pub(crate) fn has_lost_rows(&self) -> bool {
        !self.lost.borrow().is_empty()
    }

    /// The blocks whose rows are unreadable or were discarded.
    pub(crate) fn damaged_rows(&self) -> Vec<(VolumeId, Range<u64>)> {
        let mut all =
            Vec::from_iter(self.lost.borrow().iter().map(|rows| (rows.volume, rows.blocks.clone())));
        for volume in BTreeSet::from_iter(self.contents.borrow().tree().suspect_volumes()) {
            all.extend(
                self.contents
                    .borrow()
                    .tree()
                    .suspect_blocks(volume)
                    .into_iter()
                    .map(|blocks| (volume, blocks)),
            );
        }
        all
    }

    /// Handles a table block that parity could not repair, whoever has read it.
    pub(crate) fn note_unreadable(self: &Rc<Self>, table: TableId, block: u32) {
        let failed = &self.failed_reads;
        let has_room = failed.borrow().len() < MAX_FAILED_READS;
        if has_room && !self.env.array.is_read_only() && failed.borrow_mut().insert((table, block)) {
            self.note_damaged(Some(table));
        }
    }

    /// Looks for the unreadable rows of `table`, and of the tables at which merges have failed.
    pub(crate) fn note_damaged(self: &Rc<Self>, table: Option<TableId>) {
        let contents = self.contents.borrow();
        table.into_iter().for_each(|table| contents.tree().note_damaged(table));
        let is_needed = |rows: &LostRows| contents.volumes.contains_key(&rows.volume);
        if table.is_some() || !self.lost.borrow().iter().any(is_needed) {
            self.look_again();
        }
    }

    /// Starts to update the list of unreadable rows.
    pub(crate) fn look_again(self: &Rc<Self>) {
        self.is_outdated.set(true);
        if !self.is_locating.replace(true) {
            let own = self.clone();
            self.env.runtime.spawn(Box::pin(async move {
                while own.is_outdated.take() && own.locate().await.is_ok() {}
                let tables = own.tables();
                own.failed_reads.borrow_mut().retain(|(table, _)| tables.contains(table));
                own.is_locating.set(false);
            }));
        }
    }

    /// Updates the list of unreadable rows.
    pub(crate) async fn locate(&self) -> Result<(), StoreError> {
        let _turn = self.searching.lock().await;
        let locating = self.contents.borrow().tree().locate_damage();
        let lost = locating.await?;
        // Disks that answer no read at all may come back.
        if !lost.is_empty() && self.env.array.is_silent().await {
            return Err(StoreError::Offline);
        }
        if lost.is_empty() && !self.is_outdated.get() {
            self.note_no_lost_rows();
            self.failed_reads.take();
        }
        self.set_lost(lost);
        self.discard_if(|rows| !self.contents.borrow().volumes.contains_key(&rows.volume));
        Ok(())
    }

    pub(crate) fn discard_if(&self, is_meant: impl Fn(&LostRows) -> bool) {
        let (meant, others): (Vec<_>, Vec<_>) = self.lost.borrow().iter().cloned().partition(is_meant);
        meant.iter().for_each(|rows| self.contents.borrow().tree().discard(rows));
        if others.is_empty() && !meant.is_empty() {
            self.note_repaired();
            self.env.progress.notify();
        }
        self.set_lost(others);
    }

    /// The cleaner gives up segments because of unreadable rows, and tries them again once there are none.
    fn set_lost(&self, lost: Vec<LostRows>) {
        let had_lost_rows = !self.lost.replace(lost).is_empty();
        if had_lost_rows && !self.has_lost_rows() && !mutant::is(Mutant::SegmentsStayGivenUp) {
            self.segments.mark_all_known();
        }
    }

    /// Implements [`LocalStore::suspect_blocks`](gemel_store_api::LocalStore::suspect_blocks).
    pub(crate) fn suspect_blocks(&self, volume: VolumeId) -> Vec<Range<u64>> {
        let mut all = self.contents.borrow().tree().suspect_blocks(volume);
        all.extend(self.lost_rows().into_iter().filter(|rows| rows.volume == volume).map(|rows| rows.blocks));
        all
    }

    /// Implements [`SnapshotStore::check_changes`](gemel_store_api::SnapshotStore::check_changes).
    pub(crate) fn check_changes(
        &self,
        volume: VolumeId,
        since: Version,
        blocks: Range<u64>,
    ) -> Result<(), StoreError> {
        let lost = self.contents.borrow().tree().lost_changes(volume, since);
        let common = lost.into_iter().map(|lost| lost.start.max(blocks.start)..lost.end.min(blocks.end));
        let first = common.filter(|common| !common.is_empty()).map(|common| common.start).min();
        first.map_or(Ok(()), |first| Err(StoreError::Medium { volume, address: BlockAddress(first) }))
    }

    /// Implements [`LocalStore::discard_damaged_map`](gemel_store_api::LocalStore::discard_damaged_map).
    pub(crate) async fn discard(self: &Rc<Self>, volume: VolumeId, blocks: Vec<Range<u64>>) -> bool {
        let prepared = &self.prepared;
        let state = || prepared.borrow().get(&volume).copied();
        let has_lost_rows = self.lost.borrow().iter().any(|rows| rows.volume == volume);
        if state().is_none_or(|is_done| is_done && has_lost_rows) {
            prepared.borrow_mut().insert(volume, false);
            let own = self.clone();
            self.env.runtime.spawn(Box::pin(async move {
                let is_done = own.prepare(volume, &blocks).await.is_ok();
                let mut prepared = own.prepared.borrow_mut();
                let _ = if is_done { prepared.insert(volume, true) } else { prepared.remove(&volume) };
                own.env.progress.notify();
            }));
        }
        select(
            Box::pin(self.env.progress.until(|| state() != Some(false))),
            self.env.runtime.sleep(MAX_WAIT),
        )
        .await;
        state() == Some(true)
    }

    /// Discards the rows for `blocks` that are still unreadable. They may have been moves, so the entries that remain may point to
    /// data that is gone. Those become holes, for the resync to find them different.
    async fn prepare(self: &Rc<Self>, volume: VolumeId, blocks: &[Range<u64>]) -> Result<(), StoreError> {
        self.locate().await?;
        self.discard_if(|rows| rows.volume == volume && blocks.contains(&rows.blocks));
        for suspect in blocks {
            let mut next = Some(suspect.start);
            while let Some(from) = next.filter(|from| suspect.contains(from)) {
                let lookup = self.contents.borrow().tree().data_entries((volume, from));
                let (mut entries, rest) = lookup.await?;
                entries.retain(|(_, address, entry)| {
                    let contents = self.contents.borrow();
                    let map = &contents.map;
                    let is_gone = map.location_of(entry).map(|place| place.segment()).is_none_or(|segment| {
                        // The cleaner may have found the block dead before the rows were discarded.
                        let is_victim = self.segments.victims().contains(&segment);
                        self.segments.get(segment).is_emptied
                            || is_victim && map.tree.is_suspect(volume, *address, entry.version)
                    });
                    suspect.contains(&address.0) && entry.value != MapValue::Lost && is_gone
                });
                let holes = entries.into_iter().map(|(volume, address, entry)| {
                    let entry = Entry {
                        volume,
                        address,
                        version: entry.version,
                        content: Content::Hole { count: 1 },
                    };
                    Item { entry, payload: None, new_blocks: 0 }
                });
                let holes = Vec::from_iter(holes);
                if !holes.is_empty() {
                    // The suspicion must be durable before any hole is.
                    self.checkpoints.write_changes().await?;
                    self.log.submit(holes).await?;
                }
                next = rest.filter(|rest| rest.0 == volume).map(|rest| rest.1);
            }
        }
        self.checkpoints.write_changes().await
    }

    /// Implements [`LocalStore::trust_map`](gemel_store_api::LocalStore::trust_map).
    pub(crate) async fn trust(self: &Rc<Self>, volume: VolumeId) -> Result<(), StoreError> {
        let blocks = self.contents.borrow().tree().suspect_blocks(volume);
        self.contents.borrow().tree().trust(volume);
        self.prepared.borrow_mut().remove(&volume);
        self.checkpoints.write_changes().await?;
        if let Some(first) = blocks.iter().map(|blocks| blocks.start).min() {
            self.segments.mark_all_known();
            let message =
                message!("store-map-repaired", volume = volume.0, offset = first * BLOCK_SIZE as u64);
            self.env.report(Severity::Info, "map-repaired", message);
        }
        Ok(())
    }

    /// Whether compaction cannot continue, because a block of the map is unreadable.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.get()
    }

    /// Since when every step has met an unreadable block.
    pub(crate) fn failing_since(&self) -> Option<Instant> {
        self.failing_since.get()
    }

    /// Records that all known damage has been discarded.
    pub(crate) fn note_repaired(&self) {
        self.beyond_parity.take();
        self.has_failed.set(false);
        self.was_reported.set(false);
    }

    /// Records that the map needs none of the blocks that scrubs have found unrecoverable.
    pub(crate) fn note_no_lost_rows(&self) {
        self.beyond_parity.take();
    }

    /// Records whether a scrub has found unrecoverable blocks in an SSTable's segment.
    pub(crate) fn note_scrubbed(&self, segment: SegmentIndex, is_damaged: bool) {
        let mut beyond_parity = self.beyond_parity.borrow_mut();
        let _ = if is_damaged { beyond_parity.insert(segment) } else { beyond_parity.remove(&segment) };
    }

    pub(crate) fn map_damage(&self) -> Option<MapDamage> {
        let segments = &self.segments;
        if self.has_failed.get() {
            return Some(MapDamage::StopsMerges);
        }
        let is_table = |index: &SegmentIndex| segments.get(*index).state == SegmentState::Table;
        self.beyond_parity.borrow().iter().any(is_table).then_some(MapDamage::Found)
    }

    pub(crate) fn report_failure(&self, error: &StoreError) {
        if *error == StoreError::Offline || self.was_reported.replace(true) {
            return;
        }
        self.env.report(Severity::Critical, "map-damaged", message!("store-map-damaged"));
    }
}

const MAX_FAILED_READS: usize = 1 << 16;
/// The primary waits only a second for a replica.
const MAX_WAIT: Duration = Duration::from_millis(500);
