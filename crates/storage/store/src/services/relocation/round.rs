//! One round of cleaning: collects the live blocks of some victims, and then moves them.
//!
//! Moves are sorted by address, which makes adjacent blocks contiguous again.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use futures::future::{Either, select};

use gemel_array::mutant::{self, Mutant};
use gemel_array::{MemberSet, SegmentIndex};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_format::batch::{Content, Entry};
use gemel_format::block::Item;
use gemel_space::CLEANING;
use gemel_store_api::StoreError;

use super::{LookupTime, Relocator};
use crate::base::statistics::add;
use crate::io::log::{Completion, Meter};
use gemel_segments::{MAX_PAUSE as MAX_DEFERRAL, Victims};

/// A round in progress. Its victims count as being cleaned until it is dropped.
pub(crate) struct Round<'a> {
    relocator: &'a Rc<Relocator>,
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
        relocator: &'a Rc<Relocator>,
        segments: Vec<SegmentIndex>,
        gain: Option<u64>,
    ) -> Option<Self> {
        let victims = relocator.segments.begin_cleaning(segments.clone());
        let (members, meter) = (relocator.space.members_for_writing(), Meter::begin(&relocator.log, gain));
        let (collected, moves, not_looked_up, older) = Default::default();
        let mut round = Self {
            relocator,
            victims,
            collected,
            moves,
            not_looked_up,
            older,
            members,
            found_at: LookupTime::now(relocator),
            meter,
        };
        // Pin the victims: the data read and the map lookups must refer to the same generation, however slow the disks
        // are.
        let _pins: Vec<_> = segments.iter().map(|victim| relocator.segments.pin(*victim)).collect();
        add(&relocator.env.statistics.read_segments, segments.len() as u64);
        let geometry = relocator.env.array.geometry();
        let (read, all) = (Cell::new(0), segments.len() * members.width() * geometry.rows as usize);
        let on_read = |blocks: usize| {
            read.set(all.min(read.get() + blocks));
            round.meter.reach(read.get(), 2 * all);
        };
        for segment in segments {
            let victim = (segment, relocator.segments.get(segment).generation);
            match relocator.collect(segment, &on_read).await {
                Ok(found) if found.may_be_more && relocator.should_defer(&round.victims, victim).await => {}
                Ok(found) => {
                    round.victims.mark_collected(segment);
                    round.collected.push(victim);
                    round.moves.extend(found.moves);
                    round.not_looked_up.extend(found.not_looked_up);
                    let older = found.older.iter().map(|block| block.identity);
                    round.older.extend(older.map(|block| (block.volume, block.address, block.version)));
                }
                Err(StoreError::Offline) => return None,
                Err(_) if relocator.should_defer(&round.victims, victim).await => {}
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
        if !self.relocator.move_up(kept.clone(), self.found_at).await
            && !mutant::is(Mutant::DemotedBeforePromoted)
        {
            self.moves.extend(kept);
        }
    }

    /// Moves the collected blocks to the capacity tier. Returns false if the pool has stopped.
    pub(crate) async fn finish(mut self) -> bool {
        let relocator = self.relocator;
        // Once the store has stopped, nothing that is enqueued is ever written.
        if relocator.env.is_stopped() || self.collected.is_empty() || self.is_outdated() {
            return !relocator.env.is_stopped();
        }
        let mut moves = std::mem::take(&mut self.moves);
        let lost = moves.iter().filter(|item| item.entry.content == Content::Lost);
        let lost: Vec<_> = lost.map(|item| (item.entry.volume, item.entry.address)).collect();
        moves.sort_by_cached_key(|item| (item.entry.volume, item.entry.address, item.entry.version));
        let count = moves.len();
        add(&relocator.env.statistics.moved_blocks, count as u64);
        let done = relocator.log.append_moves(CLEANING, moves);
        if mutant::is(Mutant::EmptiedBeforeMoved) {
            self.mark_emptied();
        }
        let is_moved = self.until_moved(done, count).await;
        // Only now: a repair of these blocks no longer has to wait for the moves.
        relocator.damage.note_damaged(lost);
        if is_moved {
            self.mark_emptied();
            self.meter.reach(1, 1);
            add(&relocator.env.statistics.cleaned_segments, self.collected.len() as u64);
            relocator.env.progress.notify(); // a checkpoint can free them
        }
        is_moved || self.found_at.is_outdated(relocator) && !relocator.env.is_stopped()
    }

    /// Whether the round must be abandoned: its moves may no longer fit, or they need lookups after all.
    fn is_outdated(&self) -> bool {
        let is_narrower = self.relocator.space.members_for_writing().width() < self.members.width();
        is_narrower
            || self.found_at.is_outdated(self.relocator)
            || !self.relocator.segments.table().liveness.with_lost_blocks().is_disjoint(&self.not_looked_up)
    }

    /// The map drops the old locations only later, during compaction.
    fn mark_emptied(&self) {
        self.collected.iter().for_each(|victim| self.victims.mark_emptied(*victim));
    }

    /// Waits for `count` moves, and returns whether they are durable.
    async fn until_moved(&self, mut done: Completion, count: usize) -> bool {
        let relocator = self.relocator;
        loop {
            let progress = relocator.env.progress.wait();
            self.meter.reach(2 * count - relocator.log.queued_moves().min(count), 2 * count);
            if relocator.log.is_stalled(CLEANING) {
                if relocator.space.has_free_segment(CLEANING) {
                    relocator.env.work.notify();
                } else if !relocator.checkpointer.is_pending() {
                    relocator.checkpointer.report_if_stuck(CLEANING);
                }
            }
            done = match select(done, progress).await {
                Either::Left((moved, _)) => return moved.is_ok(),
                Either::Right(((), done)) => done,
            };
        }
    }
}

impl Relocator {
    /// Decides whether to defer a segment that has unrecoverable read errors on a disk that is present. If so, schedules
    /// the retry.
    async fn should_defer(&self, victims: &Victims<'_>, victim: (SegmentIndex, u64)) -> bool {
        let is_silent = self.env.array.is_silent().await;
        let found = victims.defer(victim, is_silent, self.env.runtime.now());
        // Writes do not count as stuck for a while after this, so the cleaner must look again then.
        let last_look = (!mutant::is(Mutant::NoLookAfterDeferral)).then_some(MAX_DEFERRAL);
        for pause in found.into_iter().chain(last_look) {
            let (progress, pause) = (self.env.progress.clone(), self.env.runtime.sleep(pause));
            self.env.runtime.spawn(Box::pin(async move {
                pause.await;
                progress.notify();
            }));
        }
        found.is_some()
    }

    /// Moves the live blocks of `victims`. Returns false if the pool has stopped.
    #[cfg(test)]
    pub(crate) async fn clean(self: &Rc<Self>, victims: Vec<SegmentIndex>) -> bool {
        let Some(round) = Round::collect(self, victims, None).await else { return false };
        round.finish().await
    }
}
