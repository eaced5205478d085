//! Fetches and verifies the missing runs of a plan, and repairs those that fail.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;

use gemel_array::{Location, MemberSet};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_format::narrow;
use gemel_format::runs::{Run, Source};
use gemel_store_api::StoreError;

use super::plan::{Part, RunData};
use super::{BlockReader, degraded};
use crate::base::statistics::add;
use gemel_format::repair::read_verified;

impl BlockReader {
    /// Gives each missing part its data or its error. Runs that need whole rows come first and together, so that each row
    /// is read once. The rare steps are boxed.
    pub(super) async fn fetch(self: &Rc<Self>, volume: VolumeId, parts: &mut [Part]) {
        let unkeyed =
            Vec::from_iter(parts.iter_mut().filter(|part| part.is_missing() && self.is_unkeyed(&part.run)));
        if !unkeyed.is_empty() {
            Box::pin(self.confirm(volume, unkeyed)).await;
        }
        if degraded::is_needed(&self.env.array, parts) {
            Box::pin(self.reconstruct_runs(parts)).await;
        }
        let count = parts.iter().filter(|part| part.is_missing()).count();
        if self.env.options.has_hard_disks && count > MAX_UNORDERED_RUNS {
            self.request_scattered(parts.iter().filter(|part| part.is_missing()).map(|part| &part.run));
        }
        let mut missing = parts.iter_mut().filter(|part| part.is_missing());
        if !self.env.options.has_hard_disks && count >= MIN_SCATTERED_RUNS {
            return Box::pin(self.fetch_scattered(volume, missing.collect())).await;
        }
        let mut next = || self.fetch_part(volume, missing.next().expect("they were counted"));
        match count {
            1 => next().await,
            // With an exact count, a few futures take one allocation.
            _ => drop(join_all((0..count).map(|_| next())).await),
        }
    }

    /// Fetches runs that lack keyed checksums.
    async fn confirm(&self, volume: VolumeId, parts: Vec<&mut Part>) {
        let wanted = Vec::from_iter(parts.iter().flat_map(|part| part.run.source.blocks()));
        let mut found = wanted.iter().zip(self.unkeyed.read(&wanted).await);
        for Part { run, data, .. } in parts {
            let blocks = (run.first.0..run.first.0 + u64::from(run.count)).zip(&mut found);
            let blocks = Vec::from_iter(blocks.map(|(address, ((place, _), block))| {
                let block = block.filter(|_| !self.env.array.is_offline());
                Ok(block.ok_or_else(|| self.report_lost(volume, BlockAddress(address), *place))?.plain)
            }));
            *data = Some(blocks.into_iter().collect::<Result<_, _>>().map(RunData::Slices));
        }
    }

    pub(super) async fn fetch_part(self: &Rc<Self>, volume: VolumeId, part: &mut Part) {
        let data = match &part.run.source {
            Source::Rows { place, checksums } => self.read_plain(*place, checksums).await,
            Source::Compressed(frames) => Box::pin(self.read_frames(frames)).await.map(RunData::Buffer),
            Source::Zeros | Source::Lost | Source::Uncopied => None,
        };
        part.data = Some(match data {
            Some(data) => Ok(data),
            None => Box::pin(self.repair_run(volume, &part.run)).await.map(RunData::Slices),
        });
    }

    /// The verified blocks, from read-ahead, from their disk, or from parity if that disk lags.
    async fn read_plain(&self, place: Location, checksums: &[Crc32]) -> Option<RunData> {
        if self.read_ahead.has_any()
            && let Some(data) = Box::pin(self.take_fetched(place, checksums)).await
        {
            return Some(RunData::Slices(data));
        }
        let (array, expected) = (&self.env.array, Arc::<[Crc32]>::from(checksums));
        let key = array.block_key().clone();
        let is_good = move |rows: &[u8]| key.matches_all(rows, &expected);
        let from_parity = async || {
            let (runtime, members) = (&*self.env.runtime, self.segments.get(place.segment()).members);
            narrow::reconstruct(array, Some(runtime), members, (place, checksums.to_vec())).await.ok()?
        };
        let (column, rows) = ((place.segment(), place.slot()), (place.row(), checksums.len() as u32));
        // The array would reconstruct from all members, but only the store can tell which rows are full stripes.
        let data = array.read_rows_verified(column, rows, || MemberSet::EMPTY, is_good, from_parity).await?;
        Some(RunData::Buffer(data.freeze()))
    }

    /// Reads a run block by block. Those that are unreadable or corrupt are reconstructed and written back.
    async fn repair_run(&self, volume: VolumeId, run: &Run) -> Result<Vec<Bytes>, StoreError> {
        if run.source.rows().is_none() {
            self.damage.note(volume, run.first);
            return Err(StoreError::Medium { volume, address: run.first });
        }
        let mut blocks = Vec::with_capacity(run.count as usize);
        for (address, (place, checksum)) in (run.first.0..).zip(run.source.blocks()) {
            let members = self.segments.get(place.segment()).members;
            let block = match place.is_packed() {
                true => self.repair_frame(place, checksum).await,
                false => read_verified(&self.env.array, members, place, checksum).await,
            };
            blocks.push(block.ok_or_else(|| self.report_lost(volume, BlockAddress(address), place))?);
            add(&self.env.statistics.rebuilt_blocks, 1);
        }
        Ok(blocks)
    }
}

/// Fewer runs are rarely close to each other.
const MIN_SCATTERED_RUNS: usize = 4;
/// On hard disks, a read with more runs than this goes through the elevator.
const MAX_UNORDERED_RUNS: usize = 32;
