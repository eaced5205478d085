//! Decides what the source sends, from its own changes and the destination's survey.
//!
//! Where the survey lists nothing, the destination equals the base, and needs the source's changes since then. Where it
//! lists a hole, it needs the source's data. Where it lists data, it needs the source's contents unless the hashes match.

use std::collections::VecDeque;
use std::ops::Range;

use futures::StreamExt;
use futures::channel::mpsc;

use super::frame::{Hash, MAX_DATA_BLOCKS, MAX_RUNS, invalid};
use super::link::closed;
use super::runs::Changes;
use super::{Failure, SiteVolume};
use gemel_base::units::Version;

/// The contents of a survey frame.
pub(super) type Survey = (u64, Vec<(Range<u64>, Option<Hash>)>);

/// The contents of one data frame, and the block that it reaches.
pub(super) type Batch = (u64, Vec<(Range<u64>, Piece)>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Piece {
    Hole,
    Data,
    DataUnless(Hash),
}

pub(super) struct Plan<'a, V> {
    changed: Changes<'a, V>,
    allocated: Changes<'a, V>,
    surveys: mpsc::Receiver<Survey>,
    theirs: VecDeque<(Range<u64>, Option<Hash>)>,
    /// The survey is known below this block.
    surveyed: u64,
    /// The blocks that are left.
    blocks: Range<u64>,
}

impl<'a, V: SiteVolume> Plan<'a, V> {
    pub(super) fn new(
        volume: &'a V,
        (at, base): (Version, Option<Version>),
        blocks: Range<u64>,
        surveys: mpsc::Receiver<Survey>,
    ) -> Self {
        let changes = |base| Changes::new(volume, Some(at), base, blocks.end);
        let (changed, allocated) = (changes(base), changes(None));
        Self { changed, allocated, surveys, theirs: VecDeque::new(), surveyed: blocks.start, blocks }
    }

    /// The next batch, or `None` at the end.
    pub(super) async fn next(&mut self) -> Result<Option<Batch>, Failure> {
        if self.blocks.is_empty() {
            return Ok(None);
        }
        let (mut pieces, mut room) = (Vec::new(), MAX_DATA_BLOCKS);
        while !self.blocks.is_empty() && room > 0 && pieces.len() < MAX_RUNS {
            let Some((mut blocks, piece)) = self.step().await? else { continue };
            match piece {
                Piece::DataUnless(_) if blocks.end - blocks.start > room => break,
                Piece::Data => blocks.end = blocks.end.min(blocks.start + room),
                Piece::Hole | Piece::DataUnless(_) => {}
            }
            room -= if piece == Piece::Hole { 0 } else { blocks.end - blocks.start };
            self.blocks.start = blocks.end;
            pieces.push((blocks, piece));
        }
        Ok(Some((self.blocks.start, pieces)))
    }

    /// Returns the next piece without consuming it, or else skips ahead or reads more of the survey.
    async fn step(&mut self) -> Result<Option<(Range<u64>, Piece)>, Failure> {
        let position = self.blocks.start;
        if position >= self.surveyed {
            let (through, runs) = self.surveys.next().await.ok_or_else(closed)?;
            let first = runs.first().map_or(through, |(run, _)| run.start);
            if first < self.surveyed || through > self.blocks.end {
                return Err(invalid());
            }
            (self.surveyed, self.theirs) = (through, runs.into());
            return Ok(None);
        }
        while self.theirs.front().is_some_and(|(run, _)| run.end <= position) {
            self.theirs.pop_front();
        }
        let (own, until) = match self.theirs.front() {
            Some((run, _)) if run.start > position => (&mut self.changed, run.start),
            Some((run, Some(hash))) => return Ok(Some((run.clone(), Piece::DataUnless(*hash)))),
            Some((run, None)) => (&mut self.allocated, run.end),
            None => (&mut self.changed, self.surveyed),
        };
        let found = own.first_in(position..until).await?;
        if found.is_none() {
            self.blocks.start = until;
        }
        Ok(found.map(|(blocks, has_data)| (blocks, if has_data { Piece::Data } else { Piece::Hole })))
    }
}
