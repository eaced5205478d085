//! Rebuild: reconstructs the contents of a replacement disk from the other disks, segment by segment, while the pool is
//! online.
//!
//! Only segments that are in use and striped across the disk are rebuilt. A segment does not change during its rebuild:
//! it is sealed and settled, or part of a complete checkpoint. An open segment is first closed by its head. A segment
//! is proven in memory once its column is written, and durably once that is flushed and the cursor in the superblock
//! has passed it. A restart therefore repeats a few segments, but never trusts one that was not rebuilt.
//!
//! With double parity, two disks are rebuilt in the same pass, and so is the successor of a working disk. `segment` computes
//! their columns.
//!
//! A read error on another disk may be transient. The segment is retried after the others, and again for as long as the
//! disks are completely unreadable.
//!
//! Recovery needs the checkpoint and the log after it. Their contents are also in memory, so they need not wait for the
//! rebuild: a checkpoint is written when a disk fails, when one joins, and before the rebuild counts as complete.
//!
//! `array::replacement` handles joining the disk, and reads from it during the rebuild.

mod segment;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures::future::join;

use gemel_array::mutant::{self, Mutant};
use gemel_array::superblock::{RebuildRecord, Uuid};
use gemel_array::{MemberSet, RebuildProgress, SegmentIndex, Slot};
use gemel_base::event::Severity;
use gemel_base::runtime::Instant;
use gemel_base::units::BLOCK_SIZE;
use gemel_message::message;

use crate::base::env::Env;
use crate::base::part;
use crate::io::log::Log;
use crate::services::checkpoint::Checkpoints;
use crate::services::relocation::Relocator;
use crate::services::scrub::Scrubber;
use crate::state::contents::Contents;
use crate::state::damage::KnownDamage;
use crate::state::space::Space;
use gemel_budget::Share;
use gemel_segments::{SegmentState, Segments};
use segment::Outcome;

part! {
    /// The state of the rebuild.
    pub(crate) struct Rebuilder {
        /// The disks that the current pass rebuilds.
        runs: RefCell<BTreeMap<Uuid, Run>>,
    }
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, space: Space, damage: KnownDamage,
        log: Log, checkpoints: Checkpoints, relocator: Relocator, scrubber: Scrubber,
    }
}

#[derive(Clone, Copy)]
struct Run {
    total: u64,
    since: Instant,
}

impl Rebuilder {
    pub(crate) fn rebuild_progress_of(&self, slot: Slot) -> Option<RebuildProgress> {
        let (_, disk) = self.env.array.rebuilds().find(|(rebuild, _)| rebuild.slot == slot)?;
        let left = self.env.array.unproven_count_on(MemberSet::EMPTY.with(slot)) as u64;
        let Some(run) = self.runs.borrow().get(&disk).copied() else {
            return Some(RebuildProgress { slot, segments: (left, 0), bytes_per_second: 0, remaining: None });
        };
        let done = run.total.saturating_sub(left);
        let elapsed = self.env.runtime.now().since(run.since).as_secs_f64().max(0.001);
        let segment_bytes = u64::from(self.env.array.geometry().rows) * BLOCK_SIZE as u64;
        let remaining = (done > 0).then(|| Duration::from_secs_f64(elapsed * left as f64 / done as f64));
        let bytes_per_second = ((done * segment_bytes) as f64 / elapsed) as u64;
        Some(RebuildProgress { slot, segments: (run.total, done), bytes_per_second, remaining })
    }

    /// Starts the task.
    pub(crate) fn start(self: &Rc<Self>) {
        let own = self.clone();
        self.env.runtime.spawn(Box::pin(async move {
            join(own.begin_rebuilds(), own.run()).await;
        }));
    }

    /// Marks the unproven segments. Recovery may read any block that it can verify, but afterwards only proven columns may
    /// be read. Call this before serving I/O.
    pub(crate) fn resume(&self) {
        self.env.array.rebuilds().for_each(|(rebuild, _)| self.mark_unproven(&rebuild));
    }

    /// Determines the unproven segments of each disk as soon as it has joined. Until then, that is all of them, and the log finds
    /// no segment to stay in.
    async fn begin_rebuilds(&self) {
        loop {
            let change = self.env.array.changed().wait();
            if self.env.is_offline() {
                return;
            }
            let joined = self.env.array.rebuilds().find(|(rebuild, _)| rebuild.before_generation == u64::MAX);
            let Some((rebuild, disk)) = joined else {
                change.await;
                continue;
            };
            self.mark_unproven(&rebuild);
            // Segments opened from now on include the disk.
            let before_generation = self.segments.table().next_generation();
            let _ = self.env.array.commit_rebuild(disk, RebuildRecord { before_generation, ..rebuild }).await;
        }
    }

    async fn run(self: &Rc<Self>) {
        loop {
            let change = self.env.array.changed().wait();
            if self.env.is_offline() {
                return;
            }
            if self.adopt_disks().await {
                self.rebuild_disks().await;
                self.runs.take();
                self.env.runtime.sleep(RETRY).await;
                continue;
            }
            if self.env.array.rebuild().is_none() {
                self.protect_restart().await;
            }
            change.await;
        }
    }

    /// Writes a checkpoint if recovery would depend on data without redundancy, where one unreadable sector would keep the
    /// pool from opening. If there is no space for it, the cleaner writes one after it has freed some.
    async fn protect_restart(self: &Rc<Self>) {
        if self.is_restart_at_risk() {
            let _ = self.checkpoints.write().await;
        }
    }

    /// Whether the checkpoint or the log after it is partly on a failed or not yet rebuilt disk, and a new checkpoint would
    /// not be.
    fn is_restart_at_risk(&self) -> bool {
        let (array, live) = (&self.env.array, self.env.array.live());
        // Until its exclusion is durable, a disk may return unchanged, together with all others that vanished.
        if array.is_whole()
            || !array.is_settled()
            || self.space.members_for_writing().difference(live) != MemberSet::EMPTY
        {
            return false;
        }

        let replay_from = self.checkpoints.replay_from();
        self.segments.table().iter().any(|(index, segment)| {
            let is_needed = match segment.state {
                SegmentState::Checkpoint => true,
                SegmentState::Open | SegmentState::Sealed => segment.last_batch > replay_from,
                SegmentState::Free | SegmentState::Table => false,
            };
            is_needed && segment.members.iter().any(|slot| array.lacks_column(slot, index))
        })
    }

    fn mark_unproven(&self, rebuild: &RebuildRecord) {
        // A head's next segment is still empty, and will be written to all disks.
        let next = self.log.position().heads.map(|head| head.next.map(|next| next.segment));
        let before = if mutant::is(Mutant::RebuildForgetsGeneration) && rebuild.before_generation != u64::MAX
        {
            0
        } else {
            rebuild.before_generation
        };
        self.env.array.set_unproven_on(rebuild.slot, |index| {
            let segment = self.segments.get(index);
            let is_on_disk = segment.state == SegmentState::Sealed
                && ((1..=rebuild.has_through_batch).contains(&segment.last_batch)
                    || (rebuild.has_through_batch > 0 && mutant::is(Mutant::MissedWritesSkipped)));
            segment.state != SegmentState::Free
                && self.env.array.tier_of(index) == self.env.array.tier_of_slot(rebuild.slot)
                && !is_on_disk
                && segment.generation < before
                && index.0 >= rebuild.cursor
                && !next.contains(&Some(index))
        });
    }

    /// Includes the disks that have joined in the current pass, and forgets those that have left. Returns whether any is new.
    async fn adopt_disks(self: &Rc<Self>) -> bool {
        let (mut known, mut is_any_new) = (self.runs.take(), false);
        for (RebuildRecord { slot, .. }, disk) in
            self.env.array.rebuilds().filter(|(rebuild, _)| rebuild.before_generation != u64::MAX)
        {
            let run = known.remove(&disk).unwrap_or_else(|| {
                is_any_new = true;
                let total = self.env.array.unproven_count_on(MemberSet::EMPTY.with(slot)) as u64;
                Run { total, since: self.env.runtime.now() }
            });
            self.runs.borrow_mut().insert(disk, run);
        }
        if is_any_new {
            self.protect_restart().await;
        }
        is_any_new
    }

    /// The disks of the current pass that are still being rebuilt. If one fails, another may take its slot immediately.
    fn disks(&self) -> Vec<(RebuildRecord, Uuid)> {
        let is_in_pass = |(_, disk): &(RebuildRecord, Uuid)| {
            self.runs.borrow().contains_key(disk) && !self.env.is_offline()
        };
        self.env.array.rebuilds().filter(is_in_pass).collect()
    }

    fn slots(&self) -> MemberSet {
        self.disks().iter().fold(MemberSet::EMPTY, |slots, (rebuild, _)| slots.with(rebuild.slot))
    }

    /// Runs the rebuilds until they are complete or cannot continue.
    async fn rebuild_disks(self: &Rc<Self>) -> Option<()> {
        let mut unread = BTreeSet::new();
        while self.slots() != MemberSet::EMPTY {
            self.pass(&mut unread).await?;
            self.finish_rebuilt_disks().await?;
        }
        Some(())
    }

    /// Tries each unproven segment once. `unread` has the segments in which another disk has had read errors.
    async fn pass(self: &Rc<Self>, unread: &mut BTreeSet<SegmentIndex>) -> Option<()> {
        let (mut from, mut unsaved, mut is_waiting, mut is_any_unread) = (SegmentIndex(0), 0, false, false);
        let mut live = self.env.array.live();
        loop {
            if self.env.array.is_settled() && std::mem::replace(&mut live, self.env.array.live()) != live {
                self.protect_restart().await;
            }
            // A later disk joins the pass where it is, so that the first is complete soonest. Its progress is then durable only
            // from the next pass on, which is too late if they have joined together.
            if self.adopt_disks().await && from.0 < self.env.array.geometry().segment_count / 8 {
                from = SegmentIndex(0);
            }
            let Some(index) = self.env.array.next_unproven_on(self.slots(), from) else { break };
            let share = || self.env.budget.at_priority(Share::Fixed);
            let turn = self.env.budget.turn(share());
            match self.rebuild_segment(index, unread.contains(&index)).await? {
                Outcome::Done => {}
                Outcome::NotYet if !is_waiting => {
                    // Do not leave this to the end of the pass: the durable cursor cannot move past this segment.
                    is_waiting = true;
                    self.leave_open_segments().await;
                    continue;
                }
                Outcome::NotYet => {}
                Outcome::Unread { is_permanent } => {
                    unread.extend(is_permanent.then_some(index));
                    is_any_unread = true;
                }
            }
            from = SegmentIndex(index.0 + 1);
            unsaved += 1;
            if unsaved % SAVE_AFTER_SEGMENTS == 0 {
                self.save().await?;
            }
            turn.rest(share).await;
        }
        if is_waiting {
            self.leave_open_segments().await;
        }
        if is_any_unread {
            self.env.runtime.sleep(UNREAD_PAUSE).await;
        }
        Some(())
    }

    /// Commits the end of the rebuild for each disk that has all segments.
    async fn finish_rebuilt_disks(self: &Rc<Self>) -> Option<()> {
        let mut rebuilt = self.disks();
        rebuilt.retain(|(rebuild, _)| self.first_unproven(rebuild.slot).is_none());
        if rebuilt.is_empty() {
            return Some(());
        }
        // Data that recovery needs may have been unreadable on another disk. Its row was then rebuilt as zeros.
        let _ = self.checkpoints.write().await;
        self.env.array.flush().await.ok()?;
        for (RebuildRecord { slot, .. }, disk) in rebuilt {
            if self.disks().iter().any(|(_, other)| *other == disk) {
                let (array, is_successor) = (&self.env.array, !self.env.array.rebuilding().contains(slot));
                let in_slot = || array.status().into_iter().find(|status| status.slot == slot);
                let old = in_slot().and_then(|status| status.path).filter(|_| is_successor);
                array.finish_rebuild(slot, disk).await.ok()?;
                let message = match old {
                    // It has failed at the last moment.
                    _ if in_slot().is_none_or(|status| status.uuid != disk) => continue,
                    Some(old) => message!("store-disk-replaced", slot = slot.0, old),
                    None => message!("store-disk-rebuilt", slot = slot.0, next = array.next_failure()),
                };
                self.env.report(Severity::Info, "disk-rebuilt", message);
            }
        }
        Some(())
    }

    fn first_unproven(&self, slot: Slot) -> Option<SegmentIndex> {
        self.env.array.next_unproven_on(MemberSet::EMPTY.with(slot), SegmentIndex(0))
    }

    /// Commits the progress so far.
    async fn save(&self) -> Option<()> {
        let count = self.env.array.geometry().segment_count;
        let ahead = if mutant::is(Mutant::RebuildCountedTooEarly) { 8 } else { 0 };
        let cursor = |slot| (self.first_unproven(slot).map_or(count, |segment| segment.0) + ahead).min(count);
        let progress = self
            .disks()
            .into_iter()
            .map(|(rebuild, disk)| (disk, RebuildRecord { cursor: cursor(rebuild.slot), ..rebuild }));
        let progress = Vec::from_iter(progress);
        self.env.array.flush().await.ok()?;
        for (disk, rebuild) in progress.into_iter().filter(|_| !self.env.is_offline()) {
            self.env.array.commit_rebuild(disk, rebuild).await.ok()?;
        }
        Some(())
    }

    /// Makes the log heads continue in segments that were opened after the disks joined.
    async fn leave_open_segments(self: &Rc<Self>) {
        let is_unproven =
            |index| self.env.array.unproven_on(index).intersection(self.slots()) != MemberSet::EMPTY;
        self.relocator.leave(is_unproven).await;
        self.env.runtime.sleep(RETRY).await;
    }
}

/// Progress is committed after this many segments.
const SAVE_AFTER_SEGMENTS: u32 = 8;

/// Delay before retrying segments with read errors.
const UNREAD_PAUSE: Duration = Duration::from_millis(100);
const RETRY: Duration = Duration::from_millis(10);
