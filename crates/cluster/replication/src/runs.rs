//! Walks the changed or allocated blocks of a volume in bounded memory.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use futures::stream::{self, Stream};
use sha2::{Digest, Sha256};

use super::frame::Hash;
use super::{Failure, SiteVolume};
use gemel_base::units::Version;

/// Consecutive blocks, and whether they hold data.
pub(super) type Run = (Range<u64>, bool);

/// The blocks below `end` in which a view differs from the snapshot `base` or, without one, from an empty volume.
pub(super) struct Changes<'a, V> {
    volume: &'a V,
    at: Option<Version>,
    base: Option<Version>,
    end: u64,
    found: VecDeque<Run>,
    /// `found` is complete below this block.
    scanned: u64,
}

impl<'a, V: SiteVolume> Changes<'a, V> {
    pub(super) fn new(volume: &'a V, at: Option<Version>, base: Option<Version>, end: u64) -> Self {
        Self { volume, at, base, end, found: VecDeque::new(), scanned: 0 }
    }

    /// The first run within `blocks`. Later calls must not start before earlier ones.
    pub(super) async fn first_in(&mut self, blocks: Range<u64>) -> Result<Option<Run>, Failure> {
        loop {
            while self.found.front().is_some_and(|(run, _)| run.end <= blocks.start) {
                self.found.pop_front();
            }
            if let Some((run, has_data)) = self.found.front() {
                let part = run.start.max(blocks.start)..run.end.min(blocks.end);
                return Ok((!part.is_empty()).then_some((part, *has_data)));
            }
            let from = self.scanned.max(blocks.start);
            if from >= blocks.end.min(self.end) {
                return Ok(None);
            }
            let until = if self.base.is_some() { self.end } else { self.end.min(from + QUERY_BLOCKS) };
            let (runs, next) = self.volume.ranges(self.at, self.base, from..until).await?;
            self.scanned = next.unwrap_or(until);
            // Consecutive writes have different versions, and so are separate runs.
            for run in runs.into_iter().filter(|run| run.mapped || self.base.is_some()) {
                let (start, end) = (run.address.0, run.address.0 + run.count);
                match self.found.back_mut() {
                    Some((last, has_data)) if (last.end, *has_data) == (start, run.mapped) => last.end = end,
                    _ => self.found.push_back((start..end, run.mapped)),
                }
            }
        }
    }

    /// All runs from block `from` on. Runs with data are split at multiples of `piece`, and holes so that one request
    /// handles them.
    pub(super) fn pieces(self, from: u64, piece: u64) -> impl Stream<Item = Result<Run, Failure>> + 'a {
        stream::try_unfold((self, from), move |(mut changes, from)| async move {
            let Some((run, has_data)) = changes.first_in(from..changes.end).await? else { return Ok(None) };
            let piece = if has_data { piece } else { QUERY_BLOCKS };
            let end = run.end.min((run.start / piece + 1) * piece);
            Ok(Some(((run.start..end, has_data), (changes, end))))
        })
    }
}

/// Unmaps blocks in requests of bounded size.
pub(super) async fn unmap(volume: &impl SiteVolume, blocks: Range<u64>) -> Result<(), Failure> {
    for first in blocks.clone().step_by(QUERY_BLOCKS as usize) {
        volume.unmap(first..blocks.end.min(first + QUERY_BLOCKS)).await?;
    }
    Ok(())
}

pub(super) fn hash(pieces: &[Bytes]) -> Hash {
    pieces.iter().fold(Sha256::new(), Sha256::chain_update).finalize().into()
}

/// Blocks that one request covers: 256 MiB.
pub(super) const QUERY_BLOCKS: u64 = 1 << 16;
/// Concurrent reads or map queries of one transfer.
pub(super) const QUERIES_AT_A_TIME: usize = 8;
