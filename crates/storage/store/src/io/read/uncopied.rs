//! Reads of blocks that a migration has not copied yet.
//!
//! Guarantees: they give the source's data or an error within a bounded time, and pin no segment while they wait. Only a bad
//! sector is a medium error, because callers give such a block up.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, select, try_join_all};

use gemel_base::read_plan::ReadMode;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_format::runs::{Run, Source};
use gemel_store_api::StoreError;
use gemel_store_api::source::{ForeignDisk, read_around_errors};

use super::BlockReader;
use super::plan::Plan;

impl BlockReader {
    /// The data of runs that have just been looked up.
    pub(super) async fn read_with_source(
        self: &Rc<Self>,
        volume: VolumeId,
        runs: Vec<Run>,
        mode: ReadMode,
    ) -> Result<Vec<Bytes>, StoreError> {
        let source = self.source_of(volume);
        let mut plan = Plan::new(self, runs.iter().filter(|run| !is_uncopied(run)).cloned().collect(), mode);
        self.fetch(volume, &mut plan.parts).await;
        let mut own = plan.finish()?.into_iter();
        let uncopied = runs.iter().filter(|run| is_uncopied(run));
        let reading = pin!(try_join_all(uncopied.map(|run| self.read_uncopied(volume, source.clone(), run))));
        let Either::Left((foreign, _)) = select(reading, self.env.runtime.sleep(TIMEOUT)).await else {
            return Err(StoreError::Offline);
        };
        let (mut foreign, mut pieces) = (foreign?.into_iter().flatten(), Vec::new());
        for run in &runs {
            let mut left = run.count as usize * BLOCK_SIZE;
            while left > 0 {
                let piece = if is_uncopied(run) { foreign.next() } else { own.next() }
                    .expect("each run has its data");
                left -= piece.len();
                pieces.push(piece);
            }
        }
        Ok(pieces)
    }

    /// The disk that the volume or an ancestor is migrated from, if it is attached.
    pub(crate) fn source_of(&self, volume: VolumeId) -> Option<Rc<dyn ForeignDisk>> {
        self.sources.borrow().get(&self.contents.borrow().source_of(volume)?.0).cloned()
    }

    async fn read_uncopied(
        &self,
        volume: VolumeId,
        source: Option<Rc<dyn ForeignDisk>>,
        run: &Run,
    ) -> Result<Vec<Bytes>, StoreError> {
        let unreadable = |block| StoreError::Medium { volume, address: BlockAddress(block) };
        if self.env.array.is_read_only() {
            // A rescue has only the pool.
            return Err(unreadable(run.first.0));
        }
        self.env.progress.until(|| source.is_some() || self.source_of(volume).is_some()).await;
        let source = source.or_else(|| self.source_of(volume)).ok_or(StoreError::Offline)?;
        let parts = read_around_errors(&*source, run.first.0..run.first.0 + u64::from(run.count), 1).await;
        let parts = parts.map_err(|_| StoreError::Offline)?.into_iter();
        parts.map(|(blocks, data)| data.ok_or_else(|| unreadable(blocks.start))).collect()
    }
}

pub(super) fn is_uncopied(run: &Run) -> bool {
    matches!(run.source, Source::Uncopied)
}

/// Shorter than hosts' command timeouts. They repeat a read that fails as not ready.
const TIMEOUT: Duration = Duration::from_secs(10);
