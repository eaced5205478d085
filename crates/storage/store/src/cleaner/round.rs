//! One round of cleaning: collects the live blocks of some victims, and then moves them.
//!
//! Moves are sorted by address, which makes adjacent blocks contiguous again.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use futures::future::{Either, select};

use super::collect::collect;
use crate::segments::{MAX_DEFERRAL, Victims};

use super::report_if_stuck;
use crate::background::{self, LookupTime};
use crate::batch::{Content, Entry};
use crate::checkpointer;
use crate::log::{CLEANING, Completion, Item, Meter};
use crate::shared::Shared;
use crate::statistics::add;
use gemel_array::mutant::{self, Mutant};
use gemel_array::{MemberSet, SegmentIndex};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_store_api::StoreError;

/// A round in progress. Its victims count as being cleaned until it is dropped.
pub(crate) struct Round<'a> {
    shared: &'a Rc<Shared>,
    victims: Victims<'a>,
    /// The victims that the moves empty, with their generations: an empty victim may be freed and reused meanwhile.
    collected: Vec<(SegmentIndex, u64)>,
    moves: Vec<Item>,
    not_looked_up: BTreeSet<VolumeId>,
    /// The moves that lookups found to be only for snapshots.
    older: BTreeSet<(VolumeId, BlockAddress, Version)>,
    /// The victims were chosen for moves across these disks.
    members: MemberSet,
    found_at: LookupTime,
    /// Reading and moving each count for half.
    meter: Meter<'a>,
}

impl<'a> Round<'a> {
    /// Collects the live blocks of `segments`; `None` if the pool is offline. `gain` is as for [`Meter::begin`].
    pub(crate) async fn collect(
        shared: &'a Rc<Shared>,
        segments: Vec<SegmentIndex>,
        gain: Option<u64>,
    ) -> Option<Self> {
        let victims = shared.segments.begin_cleaning(segments.clone());
        let (members, meter) = (
            shared.space.members_for_writing(),
            Meter::begin(&shared.log, &shared.array, gain, shared.runtime.now()),
        );
        let (collected, moves, not_looked_up, older) = Default::default();
        let mut round = Self {
            shared,
            victims,
            collected,
            moves,
            not_looked_up,
            older,
            members,
            found_at: LookupTime::now(shared),
            meter,
        };
        // Pin the victims: the data read and the map lookups must refer to the same generation, however slow the disks
        // are.
        let _pins: Vec<_> = segments.iter().map(|victim| shared.segments.pin(*victim)).collect();
        add(&shared.statistics.read_segments, segments.len() as u64);
        let geometry = shared.array.geometry();
        let (read, all) = (Cell::new(0), segments.len() * members.width() * geometry.rows as usize);
        let on_read = |blocks: usize| {
            read.set(all.min(read.get() + blocks));
            round.meter.reach(read.get(), 2 * all);
        };
        for segment in segments {
            let victim = (segment, shared.segments.get(segment).generation);
            match collect(shared, segment, &on_read).await {
                Ok(found) if found.may_be_more && should_defer(shared, &round.victims, victim).await => {}
                Ok(found) => {
                    round.victims.mark_collected(segment);
                    round.collected.push(victim);
                    round.moves.extend(found.moves);
                    round.not_looked_up.extend(found.not_looked_up);
                    let older = found.older.iter().map(|block| block.identity);
                    round.older.extend(older.map(|block| (block.volume, block.address, block.version)));
                }
                Err(StoreError::Offline) => return None,
                Err(_) if should_defer(shared, &round.victims, victim).await => {}
                // Part of the map is unreadable, so the blocks that it describes stay where they are.
                Err(_) => round.victims.mark_unknown(segment),
            }
        }
        Some(round)
    }

    /// The number of blocks that are left to move.
    pub(crate) fn blocks(&self) -> usize {
        self.moves.len()
    }

    /// Moves the current blocks that `is_kept` selects to the fast tier. If it has no space, they stay in the round.
    pub(crate) async fn keep_on_fast_tier(&mut self, is_kept: impl Fn(&Entry) -> bool) {
        let name = |item: &Item| (item.entry.volume, item.entry.address, item.entry.version);
        let is_kept =
            |item: &Item| item.payload.is_some() && !self.older.contains(&name(item)) && is_kept(&item.entry);
        let (mut kept, others): (Vec<_>, _) = std::mem::take(&mut self.moves).into_iter().partition(is_kept);
        self.moves = others;
        kept.sort_by_key(name);
        if !background::move_up(self.shared, kept.clone(), self.found_at).await
            && !mutant::is(Mutant::DemotedBeforePromoted)
        {
            self.moves.extend(kept);
        }
    }

    /// Moves the collected blocks to the capacity tier. Returns false if the pool has stopped.
    pub(crate) async fn finish(mut self) -> bool {
        let shared = self.shared;
        // Once the store has stopped, nothing that is enqueued is ever written.
        if shared.is_stopped() || self.collected.is_empty() || self.is_outdated() {
            return !shared.is_stopped();
        }
        let mut moves = std::mem::take(&mut self.moves);
        let lost = moves.iter().filter(|item| item.entry.content == Content::Lost);
        let lost: Vec<_> = lost.map(|item| (item.entry.volume, item.entry.address)).collect();
        moves.sort_by_key(|item| (item.entry.volume, item.entry.address, item.entry.version));
        let count = moves.len();
        add(&shared.statistics.moved_blocks, count as u64);
        let done = shared.log.append_moves(CLEANING, moves);
        if mutant::is(Mutant::EmptiedBeforeMoved) {
            self.mark_emptied();
        }
        let is_moved = self.until_moved(done, count).await;
        // Only now: a repair of these blocks no longer has to wait for the moves.
        shared.repair.note_damaged(lost);
        if is_moved {
            self.mark_emptied();
            self.meter.reach(1, 1);
            add(&shared.statistics.cleaned_segments, self.collected.len() as u64);
            shared.progress.notify(); // a checkpoint can free them
        }
        is_moved || self.found_at.is_outdated(shared) && !shared.is_stopped()
    }

    /// Whether the round must be abandoned: its moves may no longer fit, or they need lookups after all.
    fn is_outdated(&self) -> bool {
        let is_narrower = self.shared.space.members_for_writing().width() < self.members.width();
        is_narrower
            || self.found_at.is_outdated(self.shared)
            || !self.shared.segments.table().liveness.with_lost_blocks().is_disjoint(&self.not_looked_up)
    }

    /// An on-disk map drops the old locations only later, during compaction.
    fn mark_emptied(&self) {
        if self.shared.has_tree() {
            self.collected.iter().for_each(|victim| self.victims.mark_emptied(*victim));
        }
    }

    /// Waits for `count` moves, and returns whether they are durable.
    async fn until_moved(&self, mut done: Completion, count: usize) -> bool {
        let shared = self.shared;
        loop {
            let progress = shared.progress.wait();
            self.meter.reach(2 * count - shared.log.queued_moves().min(count), 2 * count);
            if shared.log.is_stalled(CLEANING) {
                if shared.space.has_free_segment(CLEANING) {
                    shared.log.work().notify();
                } else if !checkpointer::is_pending(shared) {
                    report_if_stuck(shared, CLEANING);
                }
            }
            done = match select(done, progress).await {
                Either::Left((moved, _)) => return matches!(moved, Ok(Ok(()))),
                Either::Right(((), done)) => done,
            };
        }
    }
}

/// Decides whether to defer a segment that has unrecoverable read errors on a disk that is present. If so, schedules
/// the retry.
async fn should_defer(shared: &Shared, victims: &Victims<'_>, victim: (SegmentIndex, u64)) -> bool {
    let is_silent = shared.array.is_silent().await;
    let found = victims.defer(victim, is_silent, shared.runtime.now());
    // Writes do not count as stuck for a while after this, so the cleaner must look again then.
    let last_look =
        Some(MAX_DEFERRAL).filter(|_| !crate::mutant::is(crate::mutant::Mutant::NoLookAfterDeferral));
    for pause in found.into_iter().chain(last_look) {
        let (progress, pause) = (shared.progress.clone(), shared.runtime.sleep(pause));
        shared.runtime.spawn(Box::pin(async move {
            pause.await;
            progress.notify();
        }));
    }
    found.is_some()
}
