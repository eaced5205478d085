//! Reads what a pool has of a source, for the other node and for an administrator's decisions. Nothing here writes.

use std::ops::Range;

use bytes::Bytes;

use crate::{Copies, RUNS_PER_STEP, State, StepError};
use gemel_base::runtime::{Instant, Runtime};
use gemel_base::units::{BlockAddress, Version};
use gemel_store_api::source::{ForeignDisk, MAX_READ_BLOCKS, SourceError};
use gemel_store_api::{INHERITED, LocalStore, StoreError};

/// What only the source has, and what only the volume has.
#[derive(Debug, Default)]
pub struct Survey {
    /// The uncopied blocks.
    pub missing_blocks: u64,
    /// From the first of them to the last.
    pub missing_within: Range<u64>,
    /// The blocks that hosts have written.
    pub written_blocks: u64,
    /// The blocks in which a disk that was compared has the same data.
    pub equal_blocks: u64,
}

impl<S: LocalStore> Copies<'_, S> {
    /// Goes through the map of a volume whose source ends at the block `end`.
    ///
    /// # Errors
    /// If the map is unreadable.
    pub async fn survey(&self, runtime: &dyn Runtime, end: u64) -> Result<Survey, StoreError> {
        let (mut survey, mut next) = (Survey::default(), 0);
        while next < end {
            for (blocks, state) in self.states(next..end, RUNS_PER_STEP).await? {
                next = blocks.end;
                if state == State::Uncopied {
                    let first =
                        if survey.missing_blocks == 0 { blocks.start } else { survey.missing_within.start };
                    survey.missing_within = first..blocks.end;
                    survey.missing_blocks += blocks.end - blocks.start;
                }
            }
            runtime.give_way().await;
        }
        let mut next = Some(BlockAddress(0));
        while let Some(from) = next {
            let changes = self
                .store
                .changed_between(self.volume, INHERITED, Version::GREATEST, from, RUNS_PER_STEP)
                .await?;
            // A mark is a hole beyond the end.
            survey.written_blocks += changes
                .runs
                .iter()
                .filter(|run| run.is_mapped || run.address.0 < end)
                .map(|run| run.end().0 - run.address.0)
                .sum::<u64>();
            next = changes.next;
            runtime.give_way().await;
        }
        Ok(survey)
    }

    /// The source's data, if the pool has a copy of all these blocks. One that is unreadable is a bad sector.
    pub async fn read(&self, blocks: Range<u64>) -> Option<Result<Bytes, SourceError>> {
        let is_copied = async || {
            let states = self.states(blocks.clone(), RUNS_PER_STEP).await.unwrap_or_default();
            states.last().is_some_and(|(last, _)| last.end == blocks.end)
                && states.iter().all(|(_, state)| matches!(state, State::CopiedData | State::CopiedZeros))
        };
        is_copied().await.then_some(())?;
        let pieces = self.read_copy(blocks.clone()).await.ok()?.ok_or(SourceError::Medium);
        // A host may have written meanwhile.
        is_copied().await.then(|| pieces.map(|pieces| pieces.concat().into()))
    }

    /// Compares `disk` with the copies before the block `end`, spread evenly over them, until all are compared or the time is over.
    /// Returns the blocks of data that are equal.
    ///
    /// # Errors
    /// If a block differs, or the disk or the map is unavailable.
    pub async fn compare_with(
        &self,
        disk: &dyn ForeignDisk,
        end: u64,
        runtime: &dyn Runtime,
        deadline: Instant,
    ) -> Result<u64, StepError> {
        let (pieces, mut equal) = (end.div_ceil(MAX_READ_BLOCKS).max(2).next_power_of_two(), 0);
        let starts =
            (0..pieces).map(|index| (index.reverse_bits() >> (u64::BITS - pieces.ilog2())) * MAX_READ_BLOCKS);
        for start in starts.filter(|start| *start < end).take_while(|_| runtime.now() < deadline) {
            for (blocks, state) in self.states(start..end.min(start + MAX_READ_BLOCKS), RUNS_PER_STEP).await?
            {
                let Some(Ok(ours)) = self.read(blocks.clone()).await else { continue };
                match disk.read(blocks.clone()).await {
                    Ok(theirs) if theirs != ours => return Err(StepError::Differs(blocks.start)),
                    Ok(_) if state == State::CopiedData => equal += blocks.end - blocks.start,
                    Ok(_) | Err(SourceError::Medium) => {}
                    Err(SourceError::Unavailable(reason)) => return Err(StepError::Source(reason)),
                }
            }
            runtime.give_way().await;
        }
        Ok(equal)
    }
}
