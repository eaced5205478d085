//! Resync: copies the blocks that differ to a replica, in address order, while hosts keep writing.
//!
//! The two nodes are identical through the *common point* of the replica's data and the volume's history. Only blocks
//! that either node changed beyond that point can differ: the source's newer versions, and the replica's divergent
//! versions, which are discarded. Of these blocks, those whose versions differ are overwritten with the source's
//! content, holes included. A copy holds a range lock from the read until the send, so it is never reordered with a
//! write to its blocks (rule 19 of docs/internals/protocol.md). Writes newer than the start of the stream need no copy, because
//! they are mirrored on the same stream.
//!
//! Guarantees:
//! - A block counts as copied only once it is on the replica's stable media.
//! - The replica saves the cursor, so a later [`Resync::run`] resumes there, even on another stream or after either
//!   node has restarted.
//! - Memory use is bounded by one report, one chunk and the window.
//! - The work follows the number of changes, not the size of the ranges that were unmapped.
//! - Hosts wait no longer than it takes to read [`CHUNK_BLOCKS`] or to look up an unmapped range.
//!
//! A block that the source cannot read is sent as unreadable, with the checksum of its data. A replica whose
//! copy matches, by its version or that checksum, keeps it, and repairs the source once both are in sync (`healing`). Otherwise the
//! block is lost, and reading it fails on both nodes. All other blocks regain their redundancy.
//!
//! **Snapshots.** Joining makes the replica's snapshot list match the source's. For each range of the volume, the
//! content of the snapshots newer than the common point is copied first, in ascending order, and then the current
//! content (`stages`). So everything before the cursor is correct in every view, and only the cursor has to be saved.
//! No snapshot is created or deleted while copies are selected and sent. If the list has changed since the stages were
//! planned, they are planned again. The volume is scanned once, however many snapshots it has: a snapshot costs only
//! the changes made before it.
//!
//! **The replica during a resync.** Blocks before the cursor are new and blocks after it are old, so the replica is
//! inconsistent until the resync ends. Its last consistent state is kept as a snapshot (`reconcile`).

mod contents;
mod holes_first;
mod snapshot_hold;
mod stages;
mod steps;

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use futures::FutureExt;
use futures::future::LocalBoxFuture;

use self::snapshot_hold::SnapshotHold;
use self::stages::{HistorySent, Report, StageChanges, Stages};
use super::coverage::{CoverageStep, VOLUME_END};
use super::mutant::{self, Mutant};
use super::primary::Mirror;
use super::primary::resync_target::{ResyncTarget, StreamEnded};
use super::throttle::{CHUNK_BLOCKS, ResyncThrottle};
use gemel_base::runtime::{Instant, RuntimeHandle, yield_now};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version};
use gemel_message::{Message, ToMessage, message};
use gemel_store_api::outlook::CopyTarget;
use gemel_store_api::{
    BlockStore, BlockWrite, ChangedRun, Changes, LocalStore, SnapshotStore, StoreError, overlay_of,
};
use gemel_volume::Volume;

/// The resync of a volume's replica, for as long as this node is the volume's primary.
pub struct Resync<S: BlockStore + 'static, V: BlockStore + 'static = Mirror<S>> {
    local: Rc<S>,
    volume: Volume<V>,
    runtime: RuntimeHandle,
    pace: Rc<ResyncThrottle>,
    progress: Cell<ResyncProgress>,
    /// Whether the last run has begun to copy, and has not finished.
    is_unfinished: Cell<bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ResyncProgress {
    /// Estimated number of blocks to copy when the current run started.
    pub to_copy_blocks: u64,
    /// Blocks that the replica has received in this run, including those of snapshots.
    pub copied_blocks: u64,
    /// Blocks that the replica has received in all runs.
    pub copied_in_all_blocks: u64,
    /// Every block before this one is done.
    pub cursor: BlockAddress,
    /// Blocks that the source cannot read.
    pub unreadable_blocks: u64,
    /// The first unreadable block found.
    pub first_unreadable: Option<BlockAddress>,
    /// While there is data to copy, the version through which the replica has the entire volume. Each snapshot that
    /// this version does not cover is copied.
    pub common: Option<Version>,
    /// Average rate of the current run.
    pub bytes_per_second: u64,
}

/// The reason why a resync did not finish.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ResyncError {
    /// The stream has ended. The resync resumes on the next one.
    StreamEnded(#[from] StreamEnded),
    /// The volume was closed.
    Closed,
    /// The local store failed.
    Store(#[from] StoreError),
}

impl ToMessage for ResyncError {
    fn to_message(&self) -> Message {
        match self {
            Self::StreamEnded(error) => error.to_message(),
            Self::Closed => message!("resync-volume-closed"),
            Self::Store(error) => message!("resync-source-failed", error),
        }
    }
}

impl<S: LocalStore + 'static, V: SnapshotStore + 'static> Resync<S, V> {
    /// Creates the resync of `volume`, which is open on a mirror backed by `local`. By default there is no rate limit,
    /// because restoring redundancy takes priority over performance.
    pub fn new(local: Rc<S>, volume: Volume<V>, runtime: RuntimeHandle) -> Self {
        Self {
            local,
            volume,
            runtime,
            pace: Rc::default(),
            progress: Cell::default(),
            is_unfinished: Cell::default(),
        }
    }

    /// Shares a throttle, with its rate limit and window, with other resyncs.
    #[must_use]
    pub fn paced_by(self, pace: Rc<ResyncThrottle>) -> Self {
        Self { pace, ..self }
    }

    /// Sets the combined rate limit of all resyncs that share this one's throttle.
    pub fn limit(&self, bytes_per_second: Option<u64>) {
        self.pace.limit(bytes_per_second);
    }

    /// The current progress.
    pub fn progress(&self) -> ResyncProgress {
        self.progress.get()
    }

    /// Resyncs `joiner`. Given the version through which the replica has everything, `common_point` returns the version
    /// through which it matches this node, or the lowest version if that is unknown. Completes when the replica has
    /// recorded the end of the resync. Dropping the future stops the resync.
    ///
    /// # Errors
    /// See [`ResyncError`]. Blocks already copied stay copied.
    pub async fn run(
        &self,
        joiner: &ResyncTarget<S>,
        common_point: impl Fn(Version) -> Version,
    ) -> Result<(), ResyncError> {
        // Clear any value left by a run for another replica.
        self.note(|progress| progress.common = None);
        let (mark, durable) = self.volume.append_mark().ok_or(ResyncError::Closed)?;
        drop(durable); // the append completes without being awaited
        joiner.until_sent(mark).await?;
        let parts = parts(&joiner.reconciled().await?, &common_point);
        self.note(|progress| {
            progress.common = parts.iter().map(|(_, common)| *common).reduce(Version::common_with)
        });
        self.begin_counting(&parts).await?;
        let began = self.runtime.now();
        let mut run = Run {
            resync: self,
            joiner,
            common_point: &common_point,
            began,
            copies: VecDeque::new(),
            reported_cursor: BlockAddress(0),
            unreported_blocks: 0,
        };
        if self.is_unfinished.replace(true) {
            run.send_holes_first(&parts).await?;
        }
        for (blocks, since) in parts {
            run.sweep(blocks, since).await?;
        }
        run.drain(0, VOLUME_END).await?;
        self.is_unfinished.set(false);
        self.note(|progress| progress.common = None);
        Ok(joiner.finish().await?)
    }

    /// Estimates the number of blocks to copy from this node's changes. Fails if it has lost some of those.
    async fn begin_counting(&self, parts: &[(Range<u64>, Version)]) -> Result<(), ResyncError> {
        let mut to_copy_blocks = 0;
        for (blocks, common) in parts {
            let stages = Stages::new(&self.snapshots()?, *common);
            self.check_suspects(blocks, &stages).await?;
            to_copy_blocks += self.count_changes(blocks, &stages).await?;
        }
        let ResyncProgress { copied_in_all_blocks, common, .. } = self.progress.get();
        self.progress.set(ResyncProgress {
            to_copy_blocks,
            copied_in_all_blocks,
            common,
            ..Default::default()
        });
        Ok(())
    }

    /// Fails if changes among `blocks` were discarded with part of the local map, unless they were overwritten in every view. The
    /// replica would keep old data or zeros for them.
    async fn check_suspects(&self, blocks: &Range<u64>, stages: &Stages) -> Result<(), StoreError> {
        let (local, volume) = (&self.local, self.volume.id());
        // The same holds for uncopied blocks whose source the cluster no longer knows.
        if let Err(error @ StoreError::Offline) = local.check_changes(volume, stages.common(), 0..0) {
            return Err(error);
        }
        let end = blocks.end.min(self.volume.size_bytes().div_ceil(BLOCK_SIZE as u64));
        let suspects = local
            .suspect_blocks(volume)
            .into_iter()
            .map(|suspect| suspect.start.max(blocks.start)..suspect.end.min(end));
        for suspect in
            suspects.filter(|suspect| local.check_changes(volume, stages.common(), suspect.clone()).is_err())
        {
            // What is overwritten in the oldest view is in the others too.
            for address in suspect.map(BlockAddress) {
                match stages.at(0) {
                    None => local.allocation(volume, address, 1, 1).await?,
                    Some(at) => local.allocation_at(volume, at, address, 1, 1).await?,
                };
                yield_now().await;
            }
        }
        Ok(())
    }

    /// Counts changed blocks. Changes in snapshots are extrapolated from a sample.
    async fn count_changes(&self, blocks: &Range<u64>, stages: &Stages) -> Result<u64, StoreError> {
        let mut counted = 0;
        let mut from = Some(BlockAddress(blocks.start));
        while let Some(address) = from.filter(|from| from.0 < blocks.end) {
            let changes = self.changed(stages.common(), address, COUNTED_RUNS).await?;
            let within = |run: &&ChangedRun| run.address.0 < blocks.end;
            let changed: u64 = changes.runs.iter().filter(within).map(|run| run.count).sum();
            counted += changed;
            if let Some(first) = changes.runs.first().filter(|_| changed > 0 && stages.head() > 0) {
                let (history, _) = self.history(stages, first.address.0, CHUNK_BLOCKS).await?;
                let mut known: Vec<BlockAddress> = history.iter().map(|entry| entry.address).collect();
                known.dedup();
                let more = stages.stage_changes(&history).count().saturating_sub(known.len() as u64);
                counted += changed * more / known.len().max(1) as u64;
            }
            from = changes.next;
        }
        Ok(counted)
    }

    /// The versions of the volume's local snapshots.
    fn snapshots(&self) -> Result<Rc<Vec<Version>>, StoreError> {
        self.local.snapshot_versions(self.volume.id())
    }

    /// The local changes in the current view. Yields to host I/O first, because many calls in a row may complete at
    /// once.
    async fn changed(&self, since: Version, from: BlockAddress, limit: usize) -> Result<Changes, StoreError> {
        yield_now().await;
        self.local.changed_since(self.volume.id(), since, from, limit).await
    }

    /// The local history of blocks since the common point, and the end of the range that the result covers.
    async fn history(
        &self,
        stages: &Stages,
        from: u64,
        count: u64,
    ) -> Result<(Vec<ChangedRun>, u64), StoreError> {
        yield_now().await;
        let volume = self.volume.id();
        let (entries, until) =
            self.local.history_since(volume, stages.common(), BlockAddress(from), count).await?;
        Ok((entries, until.0))
    }

    fn note(&self, change: impl FnOnce(&mut ResyncProgress)) {
        let mut progress = self.progress.get();
        change(&mut progress);
        self.progress.set(progress);
    }
}

/// The address ranges of the replica's coverage, each with its common point.
fn parts(steps: &[CoverageStep], common_point: impl Fn(Version) -> Version) -> Vec<(Range<u64>, Version)> {
    let mut start = 0;
    let part = |step: &CoverageStep| {
        let blocks = start..step.end.0;
        start = step.end.0;
        (blocks, common_point(step.through))
    };
    steps.iter().map(part).collect()
}

/// One run of a resync.
struct Run<'a, S: BlockStore + 'static, V: BlockStore + 'static> {
    resync: &'a Resync<S, V>,
    joiner: &'a ResyncTarget<S>,
    common_point: &'a dyn Fn(Version) -> Version,
    began: Instant,
    /// Copies in flight, in address order.
    copies: VecDeque<CopyInFlight>,
    /// The cursor last sent to the replica.
    reported_cursor: BlockAddress,
    /// The blocks that were copied since. With many snapshots, they are far more than the cursor has passed.
    unreported_blocks: u64,
}

/// A copy in flight: the first block of its chunk, its block count, and the replica's acknowledgement.
type CopyInFlight = (BlockAddress, u64, LocalBoxFuture<'static, Result<(), StreamEnded>>);

/// The copy plan from some block onward.
struct Plan {
    /// The snapshot list for which the plan is valid.
    snapshots: Rc<Vec<Version>>,
    hold: Option<SnapshotHold>,
    stages: Stages,
    /// The replica's changes.
    there: StageChanges,
    /// End of the range that the plan covers (exclusive).
    until: u64,
}

impl<S: LocalStore + 'static, V: SnapshotStore + 'static> Run<'_, S, V> {
    /// Resyncs a range in which both nodes are identical through `common`.
    async fn sweep(&mut self, blocks: Range<u64>, common: Version) -> Result<(), ResyncError> {
        let (mut at, mut restarts) = (blocks.start, 0);
        while at < blocks.end {
            let plan = self.plan(common, at, restarts >= SnapshotHold::MAX_RESTARTS).await?;
            let end = blocks.end.min(plan.until);
            let reached = self.sweep_by(&plan, at..end).await?;
            (at, restarts) = (reached, if reached > at { 0 } else { restarts + 1 });
            if at < end {
                // Drain first: the next plan does not know for which blocks history was sent, and the replica reports
                // only settled writes.
                self.drain(0, BlockAddress(at)).await?;
            }
        }
        Ok(())
    }

    /// Plans the stages and asks the replica for its changes. Every existing snapshot has been sent to it, and none is
    /// deleted in the meantime.
    async fn plan(&self, common: Version, from: u64, is_starved: bool) -> Result<Plan, ResyncError> {
        let held = self.resync.volume.hold_snapshots().await.ok_or(ResyncError::Closed)?;
        let snapshots = self.resync.snapshots()?;
        let stages = Stages::new(&snapshots, common);
        let (mut there, mut until) = (StageChanges::default(), u64::MAX);
        let mut overlays = self.resync.local.snapshots(self.resync.volume.id())?;
        overlays.retain(|entry| overlay_of(&entry.record).is_some());
        let mut view = Some(stages.head());
        while let Some(asked) = view {
            let reported = self.joiner.report(stages.common(), stages.at(asked), BlockAddress(from)).await?;
            until = until.min(reported.next.map_or(u64::MAX, |next| next.0));
            // Nothing changed between the newest entry and this view, so ask next for the view before that entry.
            let stage_of = |run: &ChangedRun| stages.of(run.version).min(asked);
            let Some(newest) = reported.runs.iter().map(stage_of).max() else { break };
            // A view that shows a rollback reports the holes of earlier views as data.
            if newest < asked && overlays.iter().any(|entry| Some(entry.version) == stages.at(asked)) {
                view = Some(newest);
                continue;
            }
            for run in reported.runs.iter().filter(|run| stage_of(run) == newest) {
                if !stages.is_overlooked(newest, run) {
                    there.add(newest, *run);
                }
            }
            view = newest.checked_sub(1);
        }
        let hold = is_starved.then(|| SnapshotHold::new(Rc::new(held), &self.resync.runtime));
        Ok(Plan { snapshots, hold, stages, there, until })
    }

    /// Copies for as long as the plan is valid, and returns the address reached.
    async fn sweep_by(&mut self, plan: &Plan, blocks: Range<u64>) -> Result<u64, ResyncError> {
        let mut at = blocks.start;
        while at < blocks.end {
            at = match self.next_difference(at..blocks.end, plan).await? {
                Some((first, hole_blocks)) => {
                    let (chunk, here) = self.chunk(first..blocks.end, hole_blocks, plan).await?;
                    match self.copy(chunk, &here, plan).await? {
                        Some(behind) => behind,
                        None => return Ok(at),
                    }
                }
                None => blocks.end,
            };
            plan.hold.iter().for_each(SnapshotHold::end);
            self.drain(MAX_COPIES, BlockAddress(at)).await?;
        }
        Ok(at)
    }

    /// Copies what differs in `chunk`, stage by stage, and returns the address reached. `here` has the source's changes
    /// in the snapshot views. Returns `None` if the plan is no longer valid, in which case the chunk must be restarted.
    async fn copy(
        &mut self,
        chunk: Range<u64>,
        here: &StageChanges,
        plan: &Plan,
    ) -> Result<Option<u64>, ResyncError> {
        let (resync, stages) = (self.resync, &plan.stages);
        let mut changed_stages = here.stages(&chunk);
        changed_stages.extend(plan.there.stages(&chunk));
        changed_stages.insert(stages.head());
        let mut history_sent = HistorySent::default();
        for stage in changed_stages {
            self.joiner.room().await?;
            // Acquired before any lock, because other volumes may keep the window full for a while.
            let place = resync.pace.place(CHUNK_BLOCKS * BLOCK_SIZE as u64).await;
            let snapshots = match plan.hold.as_ref().and_then(SnapshotHold::guard) {
                Some(guard) => guard,
                None => Rc::new(resync.volume.hold_snapshots().await.ok_or(ResyncError::Closed)?),
            };
            if resync.snapshots()? != plan.snapshots {
                return Ok(None);
            }
            let at = stages.at(stage);
            // Snapshots are immutable and need no range lock.
            let is_locked = at.is_none() && !mutant::is(Mutant::CopyPassesWrite);
            let held = match is_locked {
                true => Some(resync.volume.hold(chunk.clone()).await.ok_or(ResyncError::Closed)?),
                false => None,
            };
            let now = match at {
                None => Some(self.current_changes(&chunk, stages.since(stage)).await?),
                Some(_) => None,
            };
            // So much was written to a large hole that it no longer fits in one copy.
            if now.as_ref().is_some_and(|now| now.statements(&chunk) > CHUNK_BLOCKS) {
                return Ok(None);
            }
            let source = now.as_ref().unwrap_or(here.of(stage));
            let mut mirrored_after = self.joiner.mirrored_after();
            if mutant::is(Mutant::MirroredInOlderStream) {
                mirrored_after = stages.since(stage);
            }
            let wanted = source.wanted(&chunk, plan.there.of(stage), mirrored_after, &history_sent);
            history_sent.add_earlier(&chunk, plan.there.of(stage));
            let mut writes = self.contents(&wanted, at).await?;
            writes.retain(|write| match write {
                BlockWrite::Unreadable { address, .. } => {
                    !source.is_copied(address.0, plan.there.of(stage), self.common_point)
                }
                _ => true,
            });
            if writes.is_empty() {
                continue;
            }
            // A hole of any size costs the link and the disks no more than one block.
            let cost =
                |write: &BlockWrite| write.extent().map_or(BLOCK_SIZE, |extent| extent.data().len()) as u64;
            let cost_bytes: u64 = writes.iter().map(cost).sum();
            let copied = match at {
                None => self.joiner.copy(writes, place)?.boxed_local(),
                Some(at) => self.joiner.copy_history(at, writes, place)?.boxed_local(),
            };
            drop((held, snapshots));
            let blocks: u64 = wanted.iter().map(|run| run.end - run.start).sum();
            if at.is_some() {
                history_sent.add(&wanted);
            }
            self.copies.push_back((BlockAddress(chunk.start), blocks, copied));
            resync.pace.keep(&resync.runtime, cost_bytes).await;
            resync
                .local
                .pace_copy(resync.volume.id(), cost_bytes / BLOCK_SIZE as u64, CopyTarget::Peer)
                .await;
        }
        Ok(Some(chunk.end))
    }

    /// The changes to `chunk` in the current view.
    async fn current_changes(&self, chunk: &Range<u64>, since: Version) -> Result<Report, ResyncError> {
        let mut here = Report::default();
        let mut from = Some(BlockAddress(chunk.start));
        while let Some(address) = from.filter(|from| from.0 < chunk.end) {
            let changes = self.resync.changed(since, address, CHUNK_BLOCKS as usize).await?;
            here.0.extend(changes.runs);
            from = changes.next;
        }
        Ok(here)
    }

    /// Collects the available acknowledgements, and waits for more while over `max_copies` copies are in flight. `at` is the
    /// position of the sweep.
    async fn drain(&mut self, max_copies: usize, at: BlockAddress) -> Result<(), ResyncError> {
        while let Some((_, _, copied)) = self.copies.front_mut() {
            let answered = copied.as_mut().now_or_never();
            match answered {
                Some(outcome) => outcome?,
                None if self.copies.len() > max_copies => {
                    if let Some((_, _, copied)) = self.copies.front_mut() {
                        copied.await?;
                    }
                }
                None => break,
            }
            let blocks = self.copies.front().map_or(0, |(_, blocks, _)| *blocks);
            self.copies.pop_front();
            self.count(blocks);
            self.unreported_blocks += blocks;
        }
        let waiting = self.copies.front().map(|(first, ..)| *first);
        let mut cursor = waiting.map_or(at, |first| first.min(at));
        if mutant::is(Mutant::CursorBeforeCopies) {
            cursor = at;
        }
        self.resync.note(|progress| progress.cursor = cursor);
        let advance = cursor.0.saturating_sub(self.reported_cursor.0);
        let is_report_due = advance > 0
            && advance.max(self.unreported_blocks) >= CURSOR_REPORT_INTERVAL_BLOCKS
            && cursor < VOLUME_END;
        if is_report_due {
            (self.reported_cursor, self.unreported_blocks) = (cursor, 0);
            self.joiner.passed(cursor);
            // After a crash a store cannot vouch for its newest version. The marker ensures that this is not the
            // version under which blocks were copied. `None` means that the volume was closed, which is detected
            // elsewhere.
            drop(self.resync.volume.append_mark());
        }
        Ok(())
    }

    fn count(&self, blocks: u64) {
        let elapsed_ms = self.resync.runtime.now().since(self.began).as_millis().max(1);
        self.resync.note(|progress| {
            progress.copied_blocks += blocks;
            progress.copied_in_all_blocks += blocks;
            let bytes = u128::from(progress.copied_blocks) * BLOCK_SIZE as u128;
            progress.bytes_per_second = u64::try_from(bytes * 1000 / elapsed_ms).unwrap_or(u64::MAX);
        });
    }
}

/// Maximum number of copies in flight. The window limits their size in bytes.
const MAX_COPIES: usize = 256;
/// The cursor is sent to the replica each time it has advanced this far, or this much was copied. An interrupted stream loses
/// this much progress, plus the content of the window.
const CURSOR_REPORT_INTERVAL_BLOCKS: u64 = 256;
const COUNTED_RUNS: usize = 4096;
