//! The task that compresses: it examines each volume's new blocks once they are cold, in address order, including those that only
//! snapshots keep.
//!
//! Incompressible blocks stay where they are. It yields to hosts, unless it follows a copy or space is low (`pressure`).

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::future::select;

use gemel_array::Tier;
use gemel_base::runtime::Instant;
use gemel_base::units::VolumeId;
use gemel_format::backlog::{Backlog, Writes};
use gemel_format::block::Block;
use gemel_store_api::StoreError;
use gemel_store_api::outlook::Compression;

use super::{Compressor, Urgency};
use crate::services::relocation::{Destination, LookupTime};
use gemel_budget::Share;

/// When a volume's generation was closed, and how long the pass before it took.
#[derive(Clone, Copy)]
struct Timing {
    closed_at: Instant,
    last_pass: Duration,
}

impl Compressor {
    pub(super) async fn run(self: Rc<Self>) {
        let mut timings = BTreeMap::new();
        let (counts, used_blocks) = (&self.pressure, || self.contents.borrow().used_blocks());
        while !self.env.is_stopped() {
            let (wanted, urgency) = (self.wanted.wait(), self.requested.take());
            self.is_sweeping.set(true);
            self.is_urgent.set(urgency.is_some());
            let (volumes, used_before) =
                (Vec::from_iter(self.volumes.borrow().keys().copied()), used_blocks());
            timings.retain(|volume, _| volumes.binary_search(volume).is_ok());
            counts.copied.borrow_mut().retain(|volume, _| volumes.binary_search(volume).is_ok());
            let urgent = match urgency {
                None => Vec::new(),
                Some(Urgency::Now) => self.candidates(),
                Some(Urgency::ForResync) => volumes.clone(),
            };
            for volume in volumes {
                let timing = Timing { closed_at: self.env.runtime.now(), last_pass: Duration::ZERO };
                let is_urgent = urgent.binary_search(&volume).is_ok() || self.has_long_copy(volume);
                let copied = if is_urgent { counts.copied_blocks(volume) } else { 0 };
                self.sweep(volume, timings.entry(volume).or_insert(timing), is_urgent).await;
                counts.copied.borrow_mut().entry(volume).and_modify(|blocks| *blocks -= copied);
            }
            let is_needed = urgency.is_some() || self.space.is_nearly_full();
            self.count_savings(if is_needed { 0 } else { used_blocks() / MERGE_PART }).await;
            self.is_sweeping.set(false);
            self.is_awaited.update(|is_awaited| is_awaited && self.requested.get().is_some());
            counts.note_sweep(self.is_urgent.take(), [used_before, used_blocks()], self.env.runtime.now());
            self.review();
            self.env.progress.notify();
            select(wanted, self.env.runtime.sleep(self.cold_age() / LOOKS_PER_AGE)).await;
            self.env.runtime.give_way().await;
        }
    }

    /// Merges the map if that would correct the space of more than `min_blocks`.
    async fn count_savings(self: &Rc<Self>, min_blocks: u64) {
        let unmerged = &self.pressure.unmerged;
        if unmerged.get() > min_blocks {
            // After an error, the savings count when later merges reach them.
            let _ = self.compaction.count_savings().await;
            unmerged.take();
        }
    }

    fn share(&self, volume: VolumeId) -> Share {
        if self.is_awaited.get() || self.space.is_nearly_full() || self.has_long_copy(volume) {
            Share::ALL
        } else if self.is_urgent.get() || self.requested.get().is_some() {
            Share::UpTo(1.0)
        } else {
            Share::UpTo(1.0 / 3.0)
        }
    }

    fn cold_age(&self) -> Duration {
        let age = self.cold_age.get().unwrap_or(COLD_AGE);
        if self.space.is_nearly_full() { age / 60 } else { age }
    }

    fn is_chosen(&self, volume: VolumeId, is_urgent: bool) -> bool {
        let is_on = |setting: &Compression| *setting == Compression::On || is_urgent;
        self.volumes.borrow().get(&volume).is_some_and(is_on)
            && self.contents.borrow().volumes.get(&volume).is_some_and(|state| !state.is_dropping)
            && !self.env.is_stopped()
    }

    /// Changes a volume's backlog, which begins with its first use.
    fn with_backlog<T>(&self, volume: VolumeId, change: impl FnOnce(&mut Backlog) -> T) -> Option<T> {
        let mut contents = self.contents.borrow_mut();
        let (blocks, state) = (contents.plain_blocks(volume), contents.volumes.get_mut(&volume)?);
        Some(change(state.backlog.get_or_insert_with(|| Backlog::of_all(state.newest, blocks))))
    }

    /// Examines the generations of a volume that are due.
    async fn sweep(self: &Rc<Self>, volume: VolumeId, timing: &mut Timing, is_urgent: bool) {
        for _ in (0..2).take_while(|_| self.is_chosen(volume, is_urgent)) {
            let began = self.env.runtime.now();
            if self.with_backlog(volume, Backlog::close) == Some(true) {
                timing.closed_at = began;
            }
            // A pass reads the volume's map, however few blocks are new.
            let age = self.cold_age().max(timing.last_pass * REST_FACTOR).min(MAX_AGE);
            if !is_urgent && began.since(timing.closed_at) < age {
                break;
            }
            while let Some(writes) = self.with_backlog(volume, |backlog| backlog.closed.clone()).flatten() {
                if !self.is_chosen(volume, is_urgent) {
                    return;
                }
                // Its moves fill memtables as writes do, and the log holds back only those.
                self.env
                    .progress
                    .until(|| !self.contents.borrow().is_map_behind() || self.env.is_stopped())
                    .await;
                let Ok(count) = self.step(volume, &writes).await else { return };
                timing.last_pass = self.env.runtime.now().since(began);
                self.pressure.unmerged.update(|blocks| blocks + count);
                if self.space.is_nearly_full() {
                    // Writes cannot wait for the end of a long pass.
                    self.count_savings(self.space.shape().usable_blocks() / MERGE_PART).await;
                }
            }
        }
    }

    /// Examines the first of the blocks that `writes` may have written. Returns how many it has compressed, or may have
    /// replaced compressed ones.
    async fn step(self: &Rc<Self>, volume: VolumeId, writes: &Writes) -> Result<u64, StoreError> {
        let share = || self.share(volume);
        let (turn, found_at) = (self.env.budget.turn(share()), LookupTime::now(&self.relocator));
        let lookup = self.contents.borrow().map.versions_from(volume, writes.blocks.start);
        let (mut blocks, next) = lookup.await?;
        blocks.retain(|block| {
            let is_new = (writes.versions.0..=writes.versions.1).contains(&block.identity.version);
            is_new && writes.blocks.contains(&block.identity.address.0) && !block.place.is_packed()
        });
        // A later pass examines these.
        for Block { identity, .. } in
            blocks.extract_if(.., |block| self.segments.table().is_unconverted(block.place))
        {
            self.pressure.note_examined(1, 0);
            self.with_backlog(volume, |backlog| {
                backlog.note_write(identity.address.0..identity.address.0 + 1, identity.version)
            });
        }
        turn.rest(share).await;
        let (mut compressed, window) = (0, WINDOW_BLOCKS.min(self.space.segment_blocks() as usize));
        // The fast tier keeps its blocks, if it has the space.
        for tier in [Tier::Fast, Tier::Capacity] {
            let own = blocks.iter().filter(|block| self.env.array.tier_of(block.place.segment()) == tier);
            for some in Vec::from_iter(own.copied()).chunks(window) {
                let turn = self.env.budget.turn(share());
                compressed +=
                    self.relocator.relocate(some, found_at, Destination::Compressed(tier)).await? as u64;
                turn.rest(share).await;
            }
        }
        self.with_backlog(volume, |backlog| {
            let count = writes.count.saturating_sub(blocks.len() as u64);
            let rest = next.map(|next| next..writes.blocks.end).filter(|rest| !rest.is_empty());
            backlog.closed = rest.map(|blocks| Writes { blocks, count, ..*writes });
        });
        self.pressure.note_examined(blocks.len() as u64, compressed);
        let has_savings = self.contents.borrow().saved_blocks(Some(volume)) > 0;
        Ok(if has_savings { blocks.len() as u64 } else { compressed })
    }
}

const COLD_AGE: Duration = Duration::from_secs(3600);
const MAX_AGE: Duration = Duration::from_secs(24 * 3600);
const LOOKS_PER_AGE: u32 = 60;
/// The next pass over a volume waits this many times as long as the last one took.
const REST_FACTOR: u32 = 8;
/// The map is merged for the savings once this part of the pool's blocks has been compressed.
const MERGE_PART: u64 = 64;
/// Blocks that are read and moved together: 4 MiB.
const WINDOW_BLOCKS: usize = 1024;
