//! Bringing a replica up to date: copying what differs, in the order of addresses, while hosts write.
//!
//! Both have the same through the *common point* of what the replica has and the volume's history. What
//! may differ is what either has beyond it: the source's newer versions, and what the replica alone has,
//! which is void. Of these blocks those are copied whose versions are not the same on both: they become
//! what they are here, holes included. A copy holds its blocks from the reading to the sending, so it
//! passes no write of them (rule 19 of docs/protocol.md). What is newer than the beginning of the stream
//! needs no copy: it goes over the same stream as a write.
//!
//! Guarantees: nothing is counted as copied before the replica has it on stable media; what was passed is
//! on the replica's record, so another [`Resync::run`], over another stream, in another life of either
//! side, goes on from there; memory is bounded by a report, a chunk and the window; hosts wait for no more
//! than the reading of [`CHUNK_BLOCKS`], or a look at what is unmapped.
//!
//! A block that can't be read here is copied as such, with the checksum that its data had: a replica that has that, as a copy
//! of an earlier run, keeps it, and gives it back when both are equal (`healing`). Else nobody has it any more, and reading
//! it is an error on both nodes. All other blocks are protected again.
//!
//! **Snapshots.** Joining has made the replica's list that of the source. For each part of the volume, what the
//! snapshots behind the common point show is copied first, in ascending order, then what the blocks are now (`stages`);
//! so everything before the cursor is right in every view, and the cursor is all that has to be on record. While copies
//! are chosen and sent no snapshot is taken or dropped; a list that has changed since the stages were laid out has them
//! laid out again. The volume is gone through once, however many snapshots there are: a snapshot costs what was changed before
//! it, and nothing else.
//!
//! **What the replica is in the meantime.** Blocks before the cursor are new, those behind it old, so until
//! the end it has no state of any one time. Its last consistent state is kept as a snapshot (`reconcile`).

use std::cell::Cell;
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use futures::FutureExt;
use futures::future::LocalBoxFuture;

use super::coverage::END;
use super::joiner::{Joiner, StreamEnded};
use super::mutant::{self, Mutant};
use super::pace::Pace;
use super::primary::Mirror;
use super::stages::{News, Report, Restated, Stages};
use gemel_base::checksum::Crc32;
use gemel_base::runtime::{Instant, RuntimeHandle, yield_now};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version};
use gemel_store_api::{
    BlockRun, BlockStore, BlockWrite, ChangeLog, ChangedRun, Changes, Reach, SnapshotStore, StoreError,
};
use gemel_volume::{HOLE_BLOCKS, Volume};

/// The resync of a volume's replica, for as long as this node is the volume's primary.
pub struct Resync<S: BlockStore + 'static, V: BlockStore + 'static = Mirror<S>> {
    local: Rc<S>,
    volume: Volume<V>,
    runtime: RuntimeHandle,
    pace: Rc<Pace>,
    progress: Cell<ResyncProgress>,
}

/// How far a resync is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct ResyncProgress {
    /// Blocks that were to be copied when the present run began, as far as this node knows.
    pub to_copy_blocks: u64,
    /// Blocks that the replica has got in this run, those of snapshots included.
    pub copied_blocks: u64,
    /// Blocks that the replica has got in all runs.
    pub copied_in_all_blocks: u64,
    /// Every block before this one is done.
    pub cursor: BlockAddress,
    /// Blocks that can't be read here.
    pub unreadable_blocks: u64,
    /// One of them.
    pub first_unreadable: Option<BlockAddress>,
    /// Through which version the replica has all of the volume, while there is something to copy: it is given each snapshot
    /// that this does not cover.
    pub common: Option<Version>,
    /// Speed of the present run so far.
    pub bytes_per_second: u64,
}

/// Why a resync did not reach its end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ResyncError {
    /// The stream has ended: it goes on over the next one.
    #[error(transparent)]
    StreamEnded(#[from] StreamEnded),
    /// The volume was closed.
    #[error("the volume is closed")]
    Closed,
    /// The local store.
    #[error("the source of the resync: {0}")]
    Store(#[from] StoreError),
    /// Everything else is copied, but a release is too old for the replica to be told of such blocks.
    #[error("{count} blocks can't be read at the source, the first is {}", first.0)]
    Unreadable {
        /// The first such block.
        first: BlockAddress,
        /// How many there are.
        count: u64,
    },
}

impl<S: SnapshotStore + ChangeLog + 'static, V: SnapshotStore + 'static> Resync<S, V> {
    /// For `volume`, which is open over a mirror that has `local` below it. No limit at first:
    /// redundancy comes before speed.
    pub fn new(local: Rc<S>, volume: Volume<V>, runtime: RuntimeHandle) -> Self {
        Self { local, volume, runtime, pace: Rc::default(), progress: Cell::default() }
    }

    /// Keeps to the limit, and to the window, of all resyncs that have this pace.
    #[must_use]
    pub fn paced_by(self, pace: Rc<Pace>) -> Self {
        Self { pace, ..self }
    }

    /// Copies no faster than this from now on, with all that have its pace.
    pub fn limit(&self, bytes_per_second: Option<u64>) {
        self.pace.limit(bytes_per_second);
    }

    /// How far it is.
    #[must_use]
    pub fn progress(&self) -> ResyncProgress {
        self.progress.get()
    }

    /// Brings `joiner` up to date. `common_point` says through which version a replica that has everything
    /// through another one has the same as this node; the least version where that is not known. Complete
    /// when the replica has put it on record. Dropping it stops it.
    ///
    /// # Errors
    /// As in [`ResyncError`]; what was copied stays copied.
    pub async fn run(
        &self,
        joiner: &Joiner<S>,
        common_point: impl Fn(Version) -> Version,
    ) -> Result<(), ResyncError> {
        // Not what another replica has lacked.
        self.note(|progress| progress.common = None);
        let (mark, durable) = self.volume.append_mark().ok_or(ResyncError::Closed)?;
        drop(durable); // it goes on by itself
        joiner.until_sent(mark).await?;
        let parts = parts(&joiner.reconciled().await?, common_point);
        self.note(|progress| {
            progress.common = parts.iter().map(|(_, common)| *common).reduce(Version::common_with)
        });
        self.begin_counting(&parts).await?;
        let began = self.runtime.now();
        let mut run = Run {
            resync: self,
            joiner,
            began,
            copies: VecDeque::new(),
            told: BlockAddress(0),
            first_untold: None,
        };
        for (blocks, since) in parts {
            run.sweep(blocks, since).await?;
        }
        run.drain(0, END).await?;
        self.note(|progress| progress.common = None);
        match run.first_untold {
            Some(first) => {
                Err(ResyncError::Unreadable { first, count: self.progress.get().unreadable_blocks })
            }
            None => Ok(joiner.finish().await?),
        }
    }

    /// Counts what is to be copied, as far as this node can tell.
    async fn begin_counting(&self, parts: &[(Range<u64>, Version)]) -> Result<(), ResyncError> {
        let mut to_copy_blocks = 0;
        for (blocks, common) in parts {
            let stages = Stages::new(&self.snapshots()?, *common);
            to_copy_blocks += self.count_news(blocks, &stages).await?;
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

    /// What snapshots show is counted in some blocks, which speak for all.
    async fn count_news(&self, blocks: &Range<u64>, stages: &Stages) -> Result<u64, StoreError> {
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
                let more = stages.news(&history).count().saturating_sub(known.len() as u64);
                counted += changed * more / known.len().max(1) as u64;
            }
            from = changes.next;
        }
        Ok(counted)
    }

    /// The versions of the volume's snapshots here.
    fn snapshots(&self) -> Result<Rc<Vec<Version>>, StoreError> {
        self.local.snapshot_versions(self.volume.id())
    }

    /// What is news here now. It may be answered at once, many times in a row: hosts have their turn in between.
    async fn changed(&self, since: Version, from: BlockAddress, limit: usize) -> Result<Changes, StoreError> {
        yield_now().await;
        self.local.changed_since(self.volume.id(), since, from, limit).await
    }

    /// What blocks have been here since the common point; and up to which one that is told.
    async fn history(
        &self,
        stages: &Stages,
        from: u64,
        count: u64,
    ) -> Result<(Vec<ChangedRun>, u64), StoreError> {
        yield_now().await;
        let volume = self.volume.id();
        let told = self.local.history_since(volume, stages.common(), BlockAddress(from), count).await?;
        Ok((told.0, told.1.0))
    }

    fn note(&self, change: impl FnOnce(&mut ResyncProgress)) {
        let mut progress = self.progress.get();
        change(&mut progress);
        self.progress.set(progress);
    }
}

/// What the replica has, by parts of the volume, as the point through which both have the same.
fn parts(
    steps: &[super::CoverageStep],
    common_point: impl Fn(Version) -> Version,
) -> Vec<(Range<u64>, Version)> {
    let mut start = 0;
    let part = |step: &super::CoverageStep| {
        let blocks = start..step.end.0;
        start = step.end.0;
        (blocks, common_point(step.through))
    };
    steps.iter().map(part).collect()
}

/// One run.
struct Run<'a, S: BlockStore + 'static, V: BlockStore + 'static> {
    resync: &'a Resync<S, V>,
    joiner: &'a Joiner<S>,
    began: Instant,
    /// Copies on their way, in the order of addresses.
    copies: VecDeque<OnItsWay>,
    /// The cursor that the replica was told.
    told: BlockAddress,
    /// The first unreadable block of which the replica could not be told.
    first_untold: Option<BlockAddress>,
}

/// A copy: the first block of its chunk, the number of its blocks, and the replica's answer.
type OnItsWay = (BlockAddress, u64, LocalBoxFuture<'static, Result<(), StreamEnded>>);

/// What is to be done from some block on.
struct Plan {
    /// The snapshots that it holds for.
    snapshots: Rc<Vec<Version>>,
    stages: Stages,
    /// What the replica has.
    there: News,
    /// Behind the last block that this speaks of.
    until: u64,
}

impl<S: SnapshotStore + ChangeLog + 'static, V: SnapshotStore + 'static> Run<'_, S, V> {
    /// Goes through blocks of which both have the same through `common`.
    async fn sweep(&mut self, blocks: Range<u64>, common: Version) -> Result<(), ResyncError> {
        let mut at = blocks.start;
        while at < blocks.end {
            let plan = self.plan(common, at).await?;
            let end = blocks.end.min(plan.until);
            at = self.sweep_by(&plan, at..end).await?;
            if at < end {
                // The next plan does not know of which blocks history was sent, and the replica tells of what it has settled.
                self.drain(0, BlockAddress(at)).await?;
            }
        }
        Ok(())
    }

    /// Lays out the stages, and asks the replica what it has. Every snapshot that is there has been sent to it, and none is
    /// dropped meanwhile.
    async fn plan(&self, common: Version, from: u64) -> Result<Plan, ResyncError> {
        let _held = self.resync.volume.hold_snapshots().await.ok_or(ResyncError::Closed)?;
        let snapshots = self.resync.snapshots()?;
        let stages = Stages::new(&snapshots, common);
        let (mut there, mut until) = (News::default(), u64::MAX);
        let mut view = Some(stages.head());
        while let Some(asked) = view {
            let reported = self.joiner.report(stages.common(), stages.at(asked), BlockAddress(from)).await?;
            until = until.min(reported.next.map_or(u64::MAX, |next| next.0));
            // Between the newest entry and this view nothing is news, so the view before that entry is the next one to ask for.
            let stage_of = |run: &ChangedRun| stages.of(run.version).min(asked);
            let Some(newest) = reported.runs.iter().map(stage_of).max() else { break };
            for run in reported.runs.iter().filter(|run| stage_of(run) == newest) {
                if !stages.is_overlooked(newest, run) {
                    there.add(newest, *run);
                }
            }
            view = newest.checked_sub(1);
        }
        Ok(Plan { snapshots, stages, there, until })
    }

    /// Goes on as long as the plan holds; how far that was.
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
            self.drain(MOST_COPIES, BlockAddress(at)).await?;
        }
        Ok(at)
    }

    /// The first block that either side has changed, in some view. What has not changed here now has not in any. Also how
    /// many from there on are known to be a hole here now.
    async fn next_difference(
        &self,
        blocks: Range<u64>,
        plan: &Plan,
    ) -> Result<Option<(u64, u64)>, ResyncError> {
        let there = plan.there.next_from(blocks.start).filter(|there| *there < blocks.end);
        let (mut from, end) = (blocks.start, there.unwrap_or(blocks.end));
        while from < end {
            let changes = self.resync.changed(plan.stages.common(), BlockAddress(from), 1).await?;
            match (changes.runs.first(), changes.next) {
                (Some(first), _) if first.address.0 < end => {
                    return Ok(Some((first.address.0, if first.is_mapped { 0 } else { first.count })));
                }
                (None, Some(next)) => from = next.0,
                _ => break,
            }
        }
        Ok(there.map(|first| (first, 0)))
    }

    /// The first of these blocks that are copied together, and what is news of them in the views of snapshots. Those of a hole,
    /// which may be terabytes, are many where no view has anything else to copy.
    async fn chunk(
        &self,
        blocks: Range<u64>,
        hole_blocks: u64,
        plan: &Plan,
    ) -> Result<(Range<u64>, News), ResyncError> {
        let (first, stages) = (blocks.start, &plan.stages);
        let up_to = |count: u64| blocks.end.min(first.saturating_add(count));
        let end = up_to(hole_blocks.min(HOLE_BLOCKS)).min(plan.there.next_from(first).unwrap_or(u64::MAX));
        if let Some(holes) = self.holes(first..end, stages).await? {
            return Ok(holes);
        }
        let end = up_to(CHUNK_BLOCKS);
        if stages.head() == 0 {
            return Ok((first..end, News::default()));
        }
        let (history, until) = self.resync.history(stages, first, end - first).await?;
        Ok((first..until, stages.news(&history)))
    }

    /// The first of these blocks of which all news in the views of snapshots is holes, and these; none unless they are more than
    /// a chunk.
    async fn holes(
        &self,
        mut blocks: Range<u64>,
        stages: &Stages,
    ) -> Result<Option<(Range<u64>, News)>, ResyncError> {
        let (local, volume, first) =
            (&self.resync.local, self.resync.volume.id(), BlockAddress(blocks.start));
        let is_wide = |blocks: &Range<u64>| blocks.end - blocks.start > CHUNK_BLOCKS;
        let (mut news, mut view) = (News::default(), stages.head().checked_sub(1));
        while let Some((asked, at)) =
            view.and_then(|view| Some((view, stages.at(view)?))).filter(|_| is_wide(&blocks))
        {
            let changes = match local.changed_between(volume, stages.common(), at, first, 1).await {
                Ok(changes) => changes,
                // The plan is made anew when that is seen.
                Err(StoreError::NoSuchSnapshot { .. }) => return Ok(None),
                Err(error) => return Err(error.into()),
            };
            let Some(run) = changes.runs.first().filter(|run| run.address == first) else {
                let next = changes.runs.first().map(|run| run.address).or(changes.next);
                blocks.end = next.map_or(blocks.end, |next| blocks.end.min(next.0));
                break;
            };
            if run.is_mapped {
                return Ok(None);
            }
            let stage = stages.of(run.version).min(asked);
            blocks.end = blocks.end.min(run.end().0);
            news.add(stage, *run);
            view = stage.checked_sub(1).filter(|_| !mutant::is(Mutant::HistoryUnderHoleSkipped));
        }
        Ok(is_wide(&blocks).then_some((blocks, news)))
    }

    /// Copies what differs in `chunk`, stage by stage; up to where that was. `here` is what snapshots show of it. None when the plan
    /// does not hold any more; then the chunk is to be begun again.
    async fn copy(
        &mut self,
        chunk: Range<u64>,
        here: &News,
        plan: &Plan,
    ) -> Result<Option<u64>, ResyncError> {
        let (resync, stages) = (self.resync, &plan.stages);
        let mut with_news = here.stages(&chunk);
        with_news.extend(plan.there.stages(&chunk));
        with_news.insert(stages.head());
        let mut restated = Restated::default();
        for stage in with_news {
            self.joiner.room().await?;
            // Before anything is held: other volumes may take their time.
            let place = resync.pace.place(CHUNK_BLOCKS * BLOCK_SIZE as u64).await;
            let snapshots = resync.volume.hold_snapshots().await.ok_or(ResyncError::Closed)?;
            if resync.snapshots()? != plan.snapshots {
                return Ok(None);
            }
            let at = stages.at(stage);
            // What a snapshot shows does not change.
            let is_locked = at.is_none() && !mutant::is(Mutant::CopyPassesWrite);
            let held = match is_locked {
                true => Some(resync.volume.hold(chunk.clone()).await.ok_or(ResyncError::Closed)?),
                false => None,
            };
            let now = match at {
                None => Some(self.news_now(&chunk, stages.since(stage)).await?),
                Some(_) => None,
            };
            // Much was written in what was a wide hole: that is too much for one copy.
            if now.as_ref().is_some_and(|now| now.statements(&chunk) > CHUNK_BLOCKS) {
                return Ok(None);
            }
            let source = now.as_ref().unwrap_or(here.of(stage));
            let mut mirrored_after = self.joiner.mirrored_after();
            if mutant::is(Mutant::MirroredInOlderStream) {
                mirrored_after = stages.since(stage);
            }
            let wanted = source.wanted(&chunk, plan.there.of(stage), mirrored_after, &restated);
            let writes = self.contents(&wanted, at).await?;
            if writes.is_empty() {
                continue;
            }
            // A hole costs the link and the disks no more than a block, however wide it is.
            let cost_bytes = (writes.len() * BLOCK_SIZE) as u64;
            let copied = match at {
                None => self.joiner.copy(writes, place)?.boxed_local(),
                Some(at) => self.joiner.copy_history(at, writes, place)?.boxed_local(),
            };
            drop((held, snapshots));
            let blocks: u64 = wanted.iter().map(|run| run.end - run.start).sum();
            if at.is_some() {
                restated.add(&wanted);
            }
            self.copies.push_back((BlockAddress(chunk.start), blocks, copied));
            resync.pace.keep(&resync.runtime, cost_bytes).await;
        }
        Ok(Some(chunk.end))
    }

    /// What is news in `chunk` now.
    async fn news_now(&self, chunk: &Range<u64>, since: Version) -> Result<Report, ResyncError> {
        let mut here = Report::default();
        let mut from = Some(BlockAddress(chunk.start));
        while let Some(address) = from.filter(|from| from.0 < chunk.end) {
            let changes = self.resync.changed(since, address, CHUNK_BLOCKS as usize).await?;
            here.0.extend(changes.runs);
            from = changes.next;
        }
        Ok(here)
    }

    /// What the blocks are now, or were at a snapshot.
    async fn contents(
        &mut self,
        wanted: &[Range<u64>],
        snapshot: Option<Version>,
    ) -> Result<Vec<BlockWrite>, ResyncError> {
        let mut writes = Vec::new();
        for blocks in wanted {
            let mut at = blocks.start;
            while at < blocks.end {
                let runs = self.allocation(snapshot, at..blocks.end).await?;
                let Some(last) = runs.last().map(|run| run.address.0 + run.count).filter(|end| *end > at)
                else {
                    return Err(ResyncError::Closed);
                };
                for run in runs {
                    if run.mapped {
                        self.read(snapshot, run.address, run.count, &mut writes).await?;
                    } else if !mutant::is(Mutant::HolesNotCopied) {
                        writes.push(BlockWrite::Hole { address: run.address, count: run.count });
                    }
                }
                at = last;
            }
        }
        Ok(writes)
    }

    async fn allocation(
        &self,
        snapshot: Option<Version>,
        blocks: Range<u64>,
    ) -> Result<Vec<BlockRun>, StoreError> {
        let (local, volume) = (&self.resync.local, self.resync.volume.id());
        let (first, count) = (BlockAddress(blocks.start), blocks.end - blocks.start);
        match snapshot {
            None => local.allocation(volume, first, count, count as usize).await,
            Some(at) => local.allocation_at(volume, at, first, count, count as usize).await,
        }
    }

    /// Reads mapped blocks; those that can't be read are counted.
    async fn read(
        &mut self,
        snapshot: Option<Version>,
        address: BlockAddress,
        count: u64,
        writes: &mut Vec<BlockWrite>,
    ) -> Result<(), ResyncError> {
        let (local, volume) = (self.resync.local.clone(), self.resync.volume.id());
        let read = async |address: BlockAddress, count: u64| match snapshot {
            None => local.read(volume, address, count).await,
            Some(at) => local.read_at(volume, at, address, count).await,
        };
        match read(address, count).await {
            Ok(pieces) => push_blocks(address, &pieces, writes),
            Err(StoreError::Medium { .. }) if count > 1 => {
                for block in address.0..address.0 + count {
                    let block = BlockAddress(block);
                    match read(block, 1).await {
                        Ok(pieces) => push_blocks(block, &pieces, writes),
                        Err(StoreError::Medium { .. }) => writes.extend(self.give_up(snapshot, block).await?),
                        Err(error) => return Err(error.into()),
                    }
                }
            }
            Err(StoreError::Medium { .. }) => writes.extend(self.give_up(snapshot, address).await?),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// A block can't be read here: what is to be said of it to the replica, if that understands it.
    async fn give_up(
        &mut self,
        snapshot: Option<Version>,
        address: BlockAddress,
    ) -> Result<Option<BlockWrite>, ResyncError> {
        self.resync.note(|progress| {
            progress.unreadable_blocks += 1;
            progress.first_unreadable.get_or_insert(address);
        });
        // Nor may it be told before all members are of a release that can open its pool then.
        if !self.joiner.knows_unreadable() || self.resync.local.reach() == Reach::Unequal {
            self.first_untold.get_or_insert(address);
            return Ok(None);
        }
        let volume = self.resync.volume.id();
        let checksum = self.resync.local.checksum(volume, snapshot, address).await?;
        Ok(Some(BlockWrite::Unreadable { address, checksum }))
    }

    /// Takes the answers that there are, and waits for more while over `most` copies are on their way.
    /// `at` is how far the sweep is.
    async fn drain(&mut self, most: usize, at: BlockAddress) -> Result<(), ResyncError> {
        while let Some((_, _, copied)) = self.copies.front_mut() {
            let answered = copied.as_mut().now_or_never();
            match answered {
                Some(outcome) => outcome?,
                None if self.copies.len() > most => {
                    if let Some((_, _, copied)) = self.copies.front_mut() {
                        copied.await?;
                    }
                }
                None => break,
            }
            let blocks = self.copies.front().map_or(0, |(_, blocks, _)| *blocks);
            self.copies.pop_front();
            self.count(blocks);
        }
        let waiting = self.copies.front().map(|(first, ..)| *first);
        let mut cursor = waiting.map_or(at, |first| first.min(at));
        if mutant::is(Mutant::CursorBeforeCopies) {
            cursor = at;
        }
        // A block that the replica could not be told of has not been passed.
        cursor = self.first_untold.map_or(cursor, |first| first.min(cursor));
        self.resync.note(|progress| progress.cursor = cursor);
        let is_news = cursor.0.saturating_sub(self.told.0) >= TOLD_EVERY_BLOCKS && cursor < END;
        if is_news {
            self.told = cursor;
            self.joiner.passed(cursor);
            // What a store has for sure after a crash ends before its newest version: so that this is not the one under
            // which blocks were copied. None when the volume was closed, which shows elsewhere.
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

fn push_blocks(address: BlockAddress, pieces: &[bytes::Bytes], writes: &mut Vec<BlockWrite>) {
    let mut block = address;
    for piece in pieces {
        for offset in (0..piece.len()).step_by(BLOCK_SIZE) {
            let data = piece.slice(offset..offset + BLOCK_SIZE);
            let checksum = Crc32::of(&data);
            writes.push(BlockWrite::Data { address: block, data, checksum });
            block = block.offset(1);
        }
    }
}

/// Blocks that are held and copied together, at most: 256 KiB.
pub const CHUNK_BLOCKS: u64 = 64;
/// Copies on their way, at most; the window bounds their bytes.
const MOST_COPIES: usize = 256;
/// The replica is told how far it is every so many blocks of the volume that were passed. With what the
/// window holds, that is what a stream that breaks costs.
const TOLD_EVERY_BLOCKS: u64 = 256;
const COUNTED_RUNS: usize = 4096;
