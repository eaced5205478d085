//! The read path: map lookup, the cache, coalesced disk reads, checksum verification and repair.

mod ahead;
mod compressed;
mod degraded;
mod elevator;
mod planned;
mod row_locks;

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, Location, MemberSet};
use gemel_base::checksum::Crc32;
use gemel_base::event::Severity;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_format::narrow;
use gemel_format::stripe::zero_block;
use gemel_message::message;
use gemel_read_cache::{ReadCache, Rows};
use gemel_store_api::StoreError;

use crate::base::env::Env;
use crate::base::part;
use crate::base::statistics::add;
use crate::format::frames::Frames;
use crate::io::unkeyed::{UnkeyedReads, Wanted};
use crate::state::contents::{self, Contents};
use crate::state::damage::KnownDamage;
use crate::state::runs::{MAX_RUN_BLOCKS, Run, Source};
use crate::state::segments::{SegmentPin, Segments};
use crate::state::tiers::Tiers;
use ahead::ReadAhead;
use row_locks::RowLocks;

part! {
    /// Reads and verifies the blocks of volumes.
    pub(crate) struct BlockReader {
        /// Data that hosts have read.
        pub(crate) cache: RefCell<ReadCache>,
        read_ahead: ReadAhead,
        pub(crate) row_locks: RowLocks,
    }
    uses {
        env: Env, contents: RefCell<Contents>, segments: Segments, damage: KnownDamage, tiers: Tiers,
        unkeyed: UnkeyedReads,
    }
}

/// Which data a read returns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum View {
    /// The current data, from the cache where possible.
    Cached,
    /// The current data, or a snapshot's, from the disks. Repairs depend on a read to find damage.
    Stored(Option<Version>),
}

impl BlockReader {
    /// Reads `count` blocks of a volume.
    pub(crate) async fn read(
        self: &Rc<Self>,
        volume: VolumeId,
        view: View,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Bytes>, StoreError> {
        if self.env.array.is_offline() {
            return Err(StoreError::Offline);
        }
        let _command = self.env.budget.host_command();
        let (at, is_cached) = match view {
            View::Cached => (None, self.cache.borrow().is_on()),
            View::Stored(at) => (at, false),
        };
        let is_watched = self.env.options.has_hard_disks || self.tiers.is_on();
        // Boxed, because its state would enlarge the future of every read.
        let is_sequential = is_watched && Box::pin(self.follow((volume, at), address, count)).await;
        let mut runs = self.plan(volume, at, address, count).await?;
        add(&self.env.statistics.read_blocks, count);
        let mut hits = Vec::new();
        if is_cached {
            let mut cache = self.cache.borrow_mut();
            runs.retain(|run| {
                let hit = self.cached_rows(run).and_then(|rows| cache.get(rows));
                hit.map(|data| hits.push((run.first, data))).is_none()
            });
            if runs.is_empty() {
                return Ok(hits.into_iter().map(|(_, data)| data).collect());
            }
        }
        self.tiers.note_read(volume, &runs, is_sequential || at.is_some());
        // Pin the segments right after the lookup, without yielding, so that none is reused during the read.
        let _pins: Vec<SegmentPin> = runs.iter().filter_map(|run| pin(&self.segments, run)).collect();
        let pieces = match runs.as_slice() {
            runs if runs.iter().any(|run| self.is_unkeyed(run)) => {
                Box::pin(self.read_unkeyed(volume, runs)).await
            }
            runs if degraded::is_needed(&self.env.array, runs) => {
                Box::pin(self.read_degraded(volume, runs)).await
            }
            [run] => vec![self.read_run(volume, run).await],
            runs => join_all(runs.iter().map(|run| self.read_run(volume, run))).await,
        };
        let (mut data, mut hits) =
            (Vec::with_capacity(hits.len() + pieces.len()), hits.into_iter().peekable());
        for (run, piece) in runs.iter().zip(pieces) {
            data.extend(
                std::iter::from_fn(|| hits.next_if(|(first, _)| *first < run.first)).map(|(_, hit)| hit),
            );
            let piece = piece?;
            if is_cached && let Some(rows) = self.cached_rows(run) {
                self.cache.borrow_mut().offer(rows, count, || piece.to_buffer(&self.env.array));
            }
            match piece {
                RunData::Buffer(buffer) => data.push(buffer),
                RunData::Slices(slices) => data.extend(slices),
            }
        }
        data.extend(hits.map(|(_, hit)| hit));
        Ok(data)
    }

    /// How the cache knows a run. Its segment must have been pinned since the lookup, unless there was no await.
    pub(crate) fn cached_rows<'a>(&self, run: &'a Run) -> Option<Rows<'a>> {
        let place = match &run.source {
            Source::Rows { place, .. } => *place,
            Source::Compressed(frames) if frames.are_adjacent() => frames.places[0],
            Source::Compressed(_) | Source::Zeros | Source::Lost => return None,
        };
        Some(Rows {
            place,
            generation: self.segments.table().get(place.segment()).generation,
            checksums: run.source.checksums(),
        })
    }

    /// The checksum of a block's data, according to the map.
    pub(crate) async fn checksum(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
    ) -> Result<Option<Crc32>, StoreError> {
        let runs = self.plan(volume, at, address, 1).await?;
        Ok(runs.first().and_then(|run| run.source.checksums().first().copied()))
    }

    /// Those blocks in a range that hold data. Fails if one is lost.
    pub(crate) async fn blocks_with_data(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Range<u64>>, StoreError> {
        let mut all: Vec<Range<u64>> = Vec::new();
        for run in self.plan(volume, at, address, count).await? {
            let end = run.first.0 + u64::from(run.count);
            match (&run.source, all.last_mut()) {
                (Source::Lost, _) => return Err(StoreError::Medium { volume, address: run.first }),
                (Source::Zeros, _) => {}
                (_, Some(last)) if last.end == run.first.0 => last.end = end,
                _ => all.push(run.first.0..end),
            }
        }
        Ok(all)
    }

    /// `Crc32::of` those blocks in a range that hold data. The map does not have them, so the data is read.
    pub(crate) async fn checksums(
        self: &Rc<Self>,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<(BlockAddress, Crc32)>, StoreError> {
        let mut all = Vec::new();
        for blocks in self.blocks_with_data(volume, at, address, count).await? {
            for first in blocks.clone().step_by(MAX_RUN_BLOCKS) {
                let count = (blocks.end - first).min(MAX_RUN_BLOCKS as u64);
                let pieces = self.read(volume, View::Stored(at), BlockAddress(first), count).await?;
                let data = pieces.iter().flat_map(|piece| piece.chunks(BLOCK_SIZE));
                all.extend((first..).map(BlockAddress).zip(data.map(Crc32::of)));
            }
        }
        Ok(all)
    }

    /// The verified data of a run, whose segment must be pinned.
    pub(crate) async fn read_pinned(
        self: &Rc<Self>,
        volume: VolumeId,
        run: &Run,
    ) -> Result<Bytes, StoreError> {
        Ok(self.read_unkeyed(volume, std::slice::from_ref(run)).await.remove(0)?.to_buffer(&self.env.array))
    }

    /// Looks up the blocks and coalesces adjacent ones.
    pub(crate) async fn plan(
        &self,
        volume: VolumeId,
        at: Option<Version>,
        address: BlockAddress,
        count: u64,
    ) -> Result<Vec<Run>, StoreError> {
        let mut runs =
            contents::query(&self.contents, volume, at, |map, lineage| map.runs(lineage, address, count))
                .await?
                .all;
        let geometry = self.env.array.geometry();
        // The locations in a table are not checked when it is loaded.
        for run in &mut runs {
            let is_outside = |(place, rows): (Location, u32)| {
                !place.is_within(&geometry) || place.row() + rows > geometry.rows
            };
            if run.source.rows().is_some_and(is_outside) {
                run.source = Source::Lost;
            }
        }
        Ok(runs)
    }

    /// Whether the checksums of a run do not suffice to verify it.
    pub(crate) fn is_unkeyed(&self, run: &Run) -> bool {
        run.source.rows().is_some_and(|(place, _)| self.unkeyed.applies_to(place))
    }

    /// Reads runs of which some may lack keyed checksums.
    async fn read_unkeyed(
        self: &Rc<Self>,
        volume: VolumeId,
        runs: &[Run],
    ) -> Vec<Result<RunData, StoreError>> {
        let wanted = Vec::from_iter(
            runs.iter().map(|run| if self.is_unkeyed(run) { run.source.blocks() } else { Vec::new() }),
        );
        let mut found = self.unkeyed.read(&wanted.concat()).await.into_iter();
        let finish = |(run, wanted): (&Run, &Vec<Wanted>)| {
            let blocks = wanted.iter().zip(&mut found).zip(run.first.0..);
            Vec::from_iter(blocks.map(|(((place, _), block), address)| match block {
                _ if self.env.array.is_offline() => Err(StoreError::Offline),
                Some(block) => Ok(block.plain),
                None => Err(self.report_lost(volume, BlockAddress(address), *place)),
            }))
        };
        let or_keyed = async |(run, blocks): (&Run, Vec<Result<Bytes, StoreError>>)| match blocks.is_empty() {
            true => self.read_run(volume, run).await,
            false => blocks.into_iter().collect::<Result<_, _>>().map(RunData::Slices),
        };
        join_all(runs.iter().zip(runs.iter().zip(&wanted).map(finish)).map(or_keyed)).await
    }

    async fn read_degraded(
        self: &Rc<Self>,
        volume: VolumeId,
        runs: &[Run],
    ) -> Vec<Result<RunData, StoreError>> {
        let or_alone = async |(run, data): (&Run, Option<Bytes>)| match data {
            Some(data) => Ok(RunData::Slices(vec![data])),
            None => self.read_run(volume, run).await,
        };
        join_all(runs.iter().zip(self.reconstruct_runs(runs).await).map(or_alone)).await
    }

    async fn read_run(self: &Rc<Self>, volume: VolumeId, run: &Run) -> Result<RunData, StoreError> {
        let (place, checksums) = match &run.source {
            Source::Zeros => return Ok(RunData::Slices(vec![zero_block(); run.count as usize])),
            Source::Lost => {
                self.damage.note(volume, run.first);
                return Err(StoreError::Medium { volume, address: run.first });
            }
            Source::Compressed(frames) => {
                return Box::pin(self.read_compressed(volume, run.first, frames)).await;
            }
            Source::Rows { place, checksums } => (*place, checksums),
        };
        if self.read_ahead.has_any()
            && let Some(data) = Box::pin(self.take_fetched(place, checksums)).await
        {
            return Ok(RunData::Slices(data));
        }
        let array = &self.env.array;
        let members = || self.segments.get(place.segment()).members;
        let expected: Arc<[Crc32]> = checksums[..].into();
        let key = array.block_key().clone();
        let is_good = move |rows: &[u8]| key.matches_all(rows, &expected);
        let column = (place.segment(), place.slot());
        let from_parity = async || {
            narrow::reconstruct(array, Some(&*self.env.runtime), members(), (place, checksums.to_vec()))
                .await
                .ok()?
        };
        // The array would reconstruct from all members, but only the store can tell which rows are full stripes.
        let no_members = || MemberSet::EMPTY;
        if let Some(rows) =
            array.read_rows_verified(column, (place.row(), run.count), no_members, is_good, from_parity).await
        {
            return Ok(RunData::Buffer(rows.freeze()));
        }
        // Some blocks are unreadable or corrupt, so read them one by one.
        let mut blocks = Vec::with_capacity(checksums.len());
        for (offset, checksum) in (0u32..).zip(checksums) {
            let place = place.down(offset);
            let address = run.first.offset(u64::from(offset));
            match Box::pin(read_verified(array, members(), place, *checksum)).await {
                Some(block) => blocks.push(block),
                None if array.is_offline() => return Err(StoreError::Offline),
                None => return Err(self.report_lost(volume, address, place)),
            }
            add(&self.env.statistics.rebuilt_blocks, 1);
        }
        Ok(RunData::Slices(blocks))
    }

    async fn read_compressed(
        self: &Rc<Self>,
        volume: VolumeId,
        first: BlockAddress,
        frames: &Frames,
    ) -> Result<RunData, StoreError> {
        if let Some(data) = self.read_frames(frames).await {
            return Ok(RunData::Buffer(data));
        }
        let mut blocks = Vec::with_capacity(frames.places.len());
        for ((address, place), checksum) in
            (first.0..).map(BlockAddress).zip(&frames.places).zip(&frames.checksums)
        {
            match self.repair_frame(*place, *checksum).await {
                Some(block) => blocks.push(block),
                None if self.env.array.is_offline() => return Err(StoreError::Offline),
                None => return Err(self.report_lost(volume, address, *place)),
            }
            add(&self.env.statistics.rebuilt_blocks, 1);
        }
        Ok(RunData::Slices(blocks))
    }

    fn report_lost(&self, volume: VolumeId, address: BlockAddress, place: Location) -> StoreError {
        self.damage.note(volume, address);
        add(&self.env.statistics.lost_blocks, 1);
        let lost = self.env.statistics.lost_blocks.get();
        if lost > MAX_LOST_BLOCK_EVENTS && !lost.is_power_of_two() {
            return StoreError::Medium { volume, address };
        }
        self.env.report(
            Severity::Critical,
            "block-lost",
            message!("store-block-lost", block = address.0, volume = volume.0, slot = place.slot().0),
        );
        StoreError::Medium { volume, address }
    }
}

/// The verified data of a run.
enum RunData {
    /// A whole buffer.
    Buffer(Bytes),
    Slices(Vec<Bytes>),
}

impl RunData {
    fn to_buffer(&self, array: &Array) -> Bytes {
        match self {
            Self::Buffer(buffer) => buffer.clone(),
            Self::Slices(slices) => {
                let (mut buffer, mut done) = (array.buffers().get(slices.iter().map(Bytes::len).sum()), 0);
                for slice in slices {
                    buffer[done..][..slice.len()].copy_from_slice(slice);
                    done += slice.len();
                }
                buffer.freeze()
            }
        }
    }
}

/// Reads one block and verifies it against the checksum of its plain data. If that fails, reconstructs it from its row
/// and writes it back.
pub(crate) async fn read_verified(
    array: &Array,
    members: MemberSet,
    place: Location,
    checksum: Crc32,
) -> Option<Bytes> {
    let (segment, slot, row) = (place.segment(), place.slot(), place.row());
    if let Ok(block) = array.read_rows(segment, slot, row, 1).await {
        if array.block_key().matches(&block, checksum) {
            return Some(block.freeze());
        }
        array.note_corrupt_block(segment, slot);
    }
    let block = match narrow::reconstruct(array, None, members, (place, vec![checksum])).await {
        Ok(block) => block?.freeze(),
        // Since the first read, this column may have been rebuilt and another disk may have failed.
        Err(_) => {
            let block = array.read_rows(segment, slot, row, 1).await.ok()?;
            return array.block_key().matches(&block, checksum).then(|| block.freeze());
        }
    };
    array.repair_rows(segment, slot, row, block.clone()).await;
    Some(block)
}

/// Pins the segment that a run is read from.
fn pin<'a>(segments: &'a Segments, run: &Run) -> Option<SegmentPin<'a>> {
    let (place, _) = run.source.rows()?;
    (!mutant::is(Mutant::ReleaseUnderReaders)).then(|| segments.pin(place.segment()))
}

/// This many lost blocks are reported individually. After that, only each doubling of the count is reported.
const MAX_LOST_BLOCK_EVENTS: u64 = 16;
