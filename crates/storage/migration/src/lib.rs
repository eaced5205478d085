//! Copies a foreign disk into one pool, and compares the two.
//!
//! The copies have the version [`INHERITED`], below every write and snapshot. So no view changes, hosts are not paused, and
//! each replica copies by itself. A step can be repeated or abandoned at any point.
//!
//! Guarantee: after a step, every view of the volume has a durable entry for each block that the step has passed. The control
//! state decides which pass is due (`gemel_cluster::state::migration`).

mod inspection;
pub mod mutant;

use std::ops::Range;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};

pub use crate::inspection::Survey;
use crate::mutant::Mutant;
use gemel_base::runtime::{Runtime, compute};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_message::Message;
use gemel_store_api::outlook::CopyTarget;
use gemel_store_api::source::{ForeignDisk, MAX_READ_BLOCKS, SourceError, read_around_errors};
use gemel_store_api::{BlockWrite, Extent, INHERITED, LocalStore, StoreError};

/// The result of the last check of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// There has been none yet.
    Opening,
    /// It can be read.
    Ready,
    /// It can be read, but something else seems to use it.
    Shared(Message),
    /// It cannot be read.
    Unavailable(Message),
    /// It must not be read, because it was written.
    Written,
}

/// What one pool has of a volume.
pub struct Copies<'a, S> {
    pub store: &'a S,
    pub volume: VolumeId,
}

/// A volume in one pool, and its source.
pub struct Copier<'a, S> {
    pub store: &'a S,
    /// Runs the work that costs by the byte.
    pub runtime: &'a dyn Runtime,
    pub volume: VolumeId,
    pub source: &'a dyn ForeignDisk,
    /// What to do.
    pub step: Step,
}

/// One step of a pass over the source. Every pass copies the blocks that are still uncopied.
#[derive(Clone, Debug, Default)]
pub struct Step {
    /// What is left of the pass.
    pub blocks: Range<u64>,
    /// The most to read from the source.
    pub max_blocks: u64,
    /// Whether earlier copies are compared with the source.
    pub compares: bool,
    /// The areas in which to go on although more is unreadable than bad sectors explain.
    pub given_up: Vec<Range<u64>>,
    /// Whether uncopied blocks become read errors, without the source being asked.
    pub is_rest_given_up: bool,
    /// Whether they become zeros instead.
    pub is_rest_zeroed: bool,
}

/// What a step has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stepped {
    /// Where the next one begins.
    pub next: u64,
    /// The blocks that it has read from the source.
    pub read_blocks: u64,
    /// Those that neither the source nor the copy has.
    pub unreadable_blocks: u64,
}

/// Why a step has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StepError {
    /// The source is unavailable.
    Source(Message),
    /// This block of the source has changed since it was copied.
    Differs(u64),
    /// Much of this area is unreadable.
    BadArea(Range<u64>),
    /// The pool has refused.
    Store(StoreError),
}

impl From<StoreError> for StepError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

/// What a volume's oldest view has for a range.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Uncopied,
    CopiedData,
    CopiedZeros,
    Written,
}

/// Whether a replica with this newest version may take copies. Otherwise its primary appends a mark first.
///
/// The copies must not become the newest version, and a replica that disowns its last one after a crash must still cover them.
pub fn may_copy(newest: Version) -> bool {
    newest.sequence > INHERITED.sequence + 1
}

impl<S: LocalStore> Copier<'_, S> {
    /// Takes the step.
    ///
    /// # Errors
    /// See [`StepError`].
    pub async fn run(&self) -> Result<Stepped, StepError> {
        let mut done = Stepped { next: self.step.blocks.start, ..Stepped::default() };
        let (mut pieces, mut rest) = (Vec::new(), None);
        // A step lies wholly inside or outside each area that is given up.
        let bounds = self.step.given_up.iter().flat_map(|area| [area.start, area.end]);
        let end = bounds.filter(|bound| *bound > done.next).fold(self.step.blocks.end, u64::min);
        for (blocks, state) in self.copies().states(done.next..end, RUNS_PER_STEP).await? {
            let is_wanted = state == State::Uncopied || (self.step.compares && state != State::Written);
            if is_wanted && self.step.is_rest_zeroed {
                let count = blocks.end - blocks.start;
                self.append(vec![BlockWrite::Hole { address: BlockAddress(blocks.start), count }]).await?;
                done.unreadable_blocks += count;
            }
            if !is_wanted || self.step.is_rest_zeroed {
                done.next = blocks.end;
                continue;
            }
            done.next = blocks.end.min(blocks.start + self.step.max_blocks - done.read_blocks);
            done.read_blocks += done.next - blocks.start;
            let starts = (blocks.start..done.next).step_by(MAX_READ_BLOCKS as usize);
            pieces.extend(starts.map(|start| (start..done.next.min(start + MAX_READ_BLOCKS), state)));
            if done.read_blocks == self.step.max_blocks {
                rest = Some((done.next..blocks.end, state));
                break;
            }
        }
        let taking = futures::stream::iter(pieces).map(|(blocks, state)| self.take(blocks, state));
        let taken: Vec<_> = taking.buffered(PIECES_IN_FLIGHT).try_collect().await?;
        done.unreadable_blocks += taken.iter().map(|(unreadable, _)| unreadable).sum::<u64>();
        if let (Some((blocks, state)), Some((_, true))) = (rest, taken.last()) {
            done.next = self.skip_zeros(blocks, state).await?;
        }
        Ok(done)
    }

    /// Passes what the source reports as zeros, if the report includes the preceding block, which was read as zeros.
    async fn skip_zeros(&self, blocks: Range<u64>, state: State) -> Result<u64, StepError> {
        if state == State::CopiedData {
            return Ok(blocks.start);
        }
        let end =
            self.source.zeros_until(blocks.start - 1).await.unwrap_or(0).clamp(blocks.start, blocks.end);
        if state == State::Uncopied && end > blocks.start {
            self.append(vec![BlockWrite::Hole {
                address: BlockAddress(blocks.start),
                count: end - blocks.start,
            }])
            .await?;
        }
        Ok(end)
    }

    /// Copies or compares a range. Returns the number of its unreadable blocks, and whether it ends in zeros.
    async fn take(&self, blocks: Range<u64>, state: State) -> Result<(u64, bool), StepError> {
        if self.step.is_rest_given_up {
            let lost = |block| BlockWrite::Unreadable { address: BlockAddress(block), checksum: None };
            self.append(blocks.clone().map(lost).collect()).await?;
            return Ok((blocks.end - blocks.start, false));
        }
        let is_given_up = self
            .step
            .given_up
            .iter()
            .any(|area| area.contains(&blocks.start) || mutant::is(Mutant::LaterAreaGivenUp));
        let max_errors = if is_given_up { usize::MAX } else { BAD_AREA_BLOCKS };
        let parts = read_around_errors(self.source, blocks, max_errors).await.map_err(StepError::Source)?;
        let bad =
            Vec::from_iter(parts.iter().filter(|(_, data)| data.is_none()).map(|(blocks, _)| blocks.start));
        if let Some(&last) = bad.last().filter(|_| !is_given_up) {
            // The piece may be small, or end just inside the area.
            let end = self.end_of_area(last).await?;
            if bad.len() as u64 + (end - last) > BAD_AREA_BLOCKS as u64 {
                return Err(StepError::BadArea(bad[0]..end));
            }
        }
        let (mut unreadable, mut ends_in_zeros) = (0, false);
        for (blocks, data) in parts {
            ends_in_zeros = data.as_ref().is_some_and(|data| data.ends_with(&ZEROS));
            match (data, state) {
                (Some(data), State::Uncopied) => self.copy(blocks.start, data).await?,
                (Some(data), _) => self.compare(blocks, data).await?,
                (None, State::Uncopied) if mutant::is(Mutant::BadSectorAsZeros) => {
                    self.copy(blocks.start, Bytes::from_static(&ZEROS)).await?
                }
                (None, State::Uncopied) => {
                    self.append(vec![BlockWrite::Unreadable {
                        address: BlockAddress(blocks.start),
                        checksum: None,
                    }])
                    .await?;
                    unreadable += 1;
                }
                (None, _) => unreadable += u64::from(self.copies().read_copy(blocks).await?.is_none()),
            }
        }
        Ok((unreadable, ends_in_zeros))
    }

    /// A readable block that follows an unreadable one, or the end. It is found by doubling the distance, and then by halving it.
    async fn end_of_area(&self, mut bad: u64) -> Result<u64, StepError> {
        let (mut good, mut distance) = (self.step.blocks.end, 1);
        while bad + 1 < good {
            let block = (bad + distance).min(bad.midpoint(good));
            match self.source.read(block..block + 1).await {
                Ok(_) => good = block,
                Err(SourceError::Medium) => (bad, distance) = (block, (block - bad) * 2),
                Err(SourceError::Unavailable(reason)) => return Err(StepError::Source(reason)),
            }
        }
        Ok(good)
    }

    async fn copy(&self, first: u64, data: Bytes) -> Result<(), StoreError> {
        let writes = compute(self.runtime, data.len(), move || writes_of(first, data)).await;
        let stored: usize =
            writes.iter().filter_map(BlockWrite::extent).map(|extent| extent.checksums().len()).sum();
        self.append(writes).await?;
        self.store.pace_copy(self.volume, stored as u64, CopyTarget::Volume).await;
        Ok(())
    }

    /// Also copies the blocks again that are unreadable in the pool.
    async fn compare(&self, blocks: Range<u64>, theirs: Bytes) -> Result<(), StepError> {
        let (ours, all) = (self.copies().read_copy(blocks.clone()).await?, theirs.clone());
        if compute(self.runtime, all.len(), move || ours.is_some_and(|ours| is_equal(&ours, &all))).await {
            return Ok(());
        }
        for (block, expected) in blocks.zip(theirs.chunks(BLOCK_SIZE)) {
            let ours = self.copies().read_copy(block..block + 1).await?;
            // A host may have written the block since the step began.
            if ours.as_ref().is_some_and(|ours| is_equal(ours, expected))
                || matches!(self.copies().states(block..block + 1, 1).await?[..], [(_, State::Written)])
            {
                continue;
            }
            match ours {
                Some(_) if mutant::is(Mutant::DifferenceIgnored) => {}
                Some(_) => return Err(StepError::Differs(block)),
                None => self.copy(block, theirs.slice_ref(expected)).await?,
            }
        }
        Ok(())
    }

    async fn append(&self, writes: Vec<BlockWrite>) -> Result<(), StoreError> {
        self.store.start_append_at(self.volume, INHERITED, writes)?.await
    }

    fn copies(&self) -> Copies<'_, S> {
        Copies { store: self.store, volume: self.volume }
    }
}

impl<S: LocalStore> Copies<'_, S> {
    /// The blocks in the oldest view; `None` if one is unreadable.
    async fn read_copy(&self, blocks: Range<u64>) -> Result<Option<Vec<Bytes>>, StoreError> {
        let (first, count) = (BlockAddress(blocks.start), blocks.end - blocks.start);
        let read = async |at| match at {
            Version::GREATEST => self.store.read(self.volume, first, count).await,
            at => self.store.read_at(self.volume, at, first, count).await,
        };
        match self.in_oldest_view(read).await {
            Err(StoreError::Medium { .. }) => Ok(None),
            read => read.map(Some),
        }
    }

    /// The states of the first of `blocks`. What has an entry in the oldest view has one in all views.
    async fn states(
        &self,
        blocks: Range<u64>,
        max_runs: usize,
    ) -> Result<Vec<(Range<u64>, State)>, StoreError> {
        let (volume, since) = (self.volume, Version::default());
        let list = async |at| {
            self.store.changed_between(volume, since, at, BlockAddress(blocks.start), max_runs).await
        };
        let changes = self.in_oldest_view(list).await?;
        let end = changes.next.map_or(blocks.end, |next| next.0.min(blocks.end));
        // Entries that were discarded with part of the map would look like uncopied blocks.
        self.store.check_changes(volume, since, blocks.start..end)?;
        let (mut states, mut next) = (Vec::new(), blocks.start);
        let mut extend = |until: u64, state| {
            let until = until.clamp(next, end);
            states.extend((until > next).then_some((next..until, state)));
            next = until;
        };
        for run in &changes.runs {
            extend(run.address.0, State::Uncopied);
            let copied = if run.is_mapped { State::CopiedData } else { State::CopiedZeros };
            extend(run.end().0, if run.version == INHERITED { copied } else { State::Written });
        }
        extend(end, State::Uncopied);
        Ok(states)
    }

    /// Runs a query, again if the oldest view is another one afterwards.
    async fn in_oldest_view<T>(
        &self,
        query: impl AsyncFn(Version) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let oldest = || {
            let listed =
                self.store.snapshot_versions(self.volume)?.first().copied().unwrap_or(Version::GREATEST);
            Ok(self.store.set_aside(self.volume).iter().map(|entry| entry.version).fold(listed, Version::min))
        };
        loop {
            let at = oldest()?;
            let answer =
                query(if mutant::is(Mutant::SnapshotsNotCopied) { Version::GREATEST } else { at }).await;
            if oldest()? == at {
                return answer;
            }
        }
    }
}

/// Extents for the data, and holes for its zero blocks.
fn writes_of(first: u64, mut data: Bytes) -> Vec<BlockWrite> {
    let (mut writes, mut address) = (Vec::new(), BlockAddress(first));
    while !data.is_empty() {
        let is_zero = data.starts_with(&ZEROS);
        let count = data.chunks(BLOCK_SIZE).take_while(|block| (*block == ZEROS) == is_zero).count();
        let run = data.split_to(count * BLOCK_SIZE);
        match is_zero {
            true => writes.push(BlockWrite::Hole { address, count: count as u64 }),
            false => writes.extend(Extent::covering(address, &[run]).map(BlockWrite::Data)),
        }
        address = address.offset(count as u64);
    }
    writes
}

fn is_equal(pieces: &[Bytes], data: &[u8]) -> bool {
    pieces.iter().try_fold(data, |rest, piece| rest.strip_prefix(&piece[..])).is_some_and(<[u8]>::is_empty)
}

static ZEROS: [u8; BLOCK_SIZE] = [0; BLOCK_SIZE];
const RUNS_PER_STEP: usize = 1024;
/// Of up to 1 MiB each.
const PIECES_IN_FLIGHT: usize = 8;
/// This many unreadable blocks in one piece suggest a failure of the source's array, which may be repaired.
const BAD_AREA_BLOCKS: usize = 32;
