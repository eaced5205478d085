//! The read path: map lookup, the cache, coalesced disk reads, checksum verification and repair.

use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, Location, MemberSet};
use gemel_base::checksum::Crc32;
use gemel_base::event::{Event, Severity};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_message::message;

use super::compression::read::{self as compressed, Frames};
use super::runs::{MAX_RUN_BLOCKS, Run, Source};
use super::segments::{SegmentPin, Segments};
use super::shared::Shared;
use super::statistics::add;
use super::stripe::zero_block;
use super::{degraded, narrow, read_ahead, tiering, unkeyed, views};
use gemel_read_cache::Rows;
use gemel_store_api::StoreError;

/// Which data a read returns.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum View {
    /// The current data, from the cache where possible.
    Cached,
    /// The current data, or a snapshot's, from the disks. Repairs depend on a read to find damage.
    Stored(Option<Version>),
}

/// Reads `count` blocks of a volume.
pub(super) async fn read(
    shared: &Rc<Shared>,
    volume: VolumeId,
    view: View,
    address: BlockAddress,
    count: u64,
) -> Result<Vec<Bytes>, StoreError> {
    if shared.array.is_offline() {
        return Err(StoreError::Offline);
    }
    let (at, is_cached) = match view {
        View::Cached => (None, shared.cache.borrow().is_on()),
        View::Stored(at) => (at, false),
    };
    let is_watched = shared.options.has_hard_disks || shared.tiering.is_on();
    // Boxed, because its state would enlarge the future of every read.
    let is_sequential =
        is_watched && Box::pin(read_ahead::follow(shared, (volume, at), address, count)).await;
    let mut runs = plan(shared, volume, at, address, count).await?;
    add(&shared.statistics.read_blocks, count);
    let mut hits = Vec::new();
    if is_cached {
        let mut cache = shared.cache.borrow_mut();
        runs.retain(|run| {
            let hit = cached_rows(shared, run).and_then(|rows| cache.get(rows));
            hit.map(|data| hits.push((run.first, data))).is_none()
        });
        if runs.is_empty() {
            return Ok(hits.into_iter().map(|(_, data)| data).collect());
        }
    }
    tiering::note_read(shared, volume, &runs, is_sequential || at.is_some());
    // Pin the segments right after the lookup, without yielding, so that none is reused during the read.
    let _pins: Vec<SegmentPin> = runs.iter().filter_map(|run| pin(&shared.segments, run)).collect();
    let pieces = match runs.as_slice() {
        runs if runs.iter().any(|run| is_unkeyed(shared, run)) => {
            Box::pin(read_unkeyed(shared, volume, runs)).await
        }
        runs if degraded::is_needed(&shared.array, runs) => {
            Box::pin(read_degraded(shared, volume, runs)).await
        }
        [run] => vec![read_run(shared, volume, run).await],
        runs => join_all(runs.iter().map(|run| read_run(shared, volume, run))).await,
    };
    let (mut data, mut hits) = (Vec::with_capacity(hits.len() + pieces.len()), hits.into_iter().peekable());
    for (run, piece) in runs.iter().zip(pieces) {
        data.extend(std::iter::from_fn(|| hits.next_if(|(first, _)| *first < run.first)).map(|(_, hit)| hit));
        let piece = piece?;
        if is_cached && let Some(rows) = cached_rows(shared, run) {
            shared.cache.borrow_mut().offer(rows, count, || piece.to_buffer(&shared.array));
        }
        match piece {
            RunData::Buffer(buffer) => data.push(buffer),
            RunData::Slices(slices) => data.extend(slices),
        }
    }
    data.extend(hits.map(|(_, hit)| hit));
    Ok(data)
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

/// How the cache knows a run. Its segment must have been pinned since the lookup, unless there was no await.
pub(super) fn cached_rows<'a>(shared: &Shared, run: &'a Run) -> Option<Rows<'a>> {
    let place = match &run.source {
        Source::Rows { place, .. } => *place,
        Source::Compressed(frames) if frames.are_adjacent() => frames.places[0],
        Source::Compressed(_) | Source::Zeros | Source::Lost => return None,
    };
    Some(Rows {
        place,
        generation: shared.segments.table().get(place.segment()).generation,
        checksums: run.source.checksums(),
    })
}

/// The checksum of a block's data, according to the map.
pub(super) async fn checksum(
    shared: &Shared,
    volume: VolumeId,
    at: Option<Version>,
    address: BlockAddress,
) -> Result<Option<Crc32>, StoreError> {
    let runs = plan(shared, volume, at, address, 1).await?;
    Ok(runs.first().and_then(|run| run.source.checksums().first().copied()))
}

/// Those blocks in a range that hold data. Fails if one is lost.
pub(super) async fn blocks_with_data(
    shared: &Shared,
    volume: VolumeId,
    at: Option<Version>,
    address: BlockAddress,
    count: u64,
) -> Result<Vec<Range<u64>>, StoreError> {
    let mut all: Vec<Range<u64>> = Vec::new();
    for run in plan(shared, volume, at, address, count).await? {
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
pub(super) async fn checksums(
    shared: &Rc<Shared>,
    volume: VolumeId,
    at: Option<Version>,
    address: BlockAddress,
    count: u64,
) -> Result<Vec<(BlockAddress, Crc32)>, StoreError> {
    let mut all = Vec::new();
    for blocks in blocks_with_data(shared, volume, at, address, count).await? {
        for first in blocks.clone().step_by(MAX_RUN_BLOCKS) {
            let count = (blocks.end - first).min(MAX_RUN_BLOCKS as u64);
            let pieces = read(shared, volume, View::Stored(at), BlockAddress(first), count).await?;
            let data = pieces.iter().flat_map(|piece| piece.chunks(BLOCK_SIZE));
            all.extend((first..).map(BlockAddress).zip(data.map(Crc32::of)));
        }
    }
    Ok(all)
}

/// The verified data of a run, whose segment must be pinned.
pub(super) async fn read_pinned(
    shared: &Rc<Shared>,
    volume: VolumeId,
    run: &Run,
) -> Result<Bytes, StoreError> {
    Ok(read_unkeyed(shared, volume, std::slice::from_ref(run)).await.remove(0)?.to_buffer(&shared.array))
}

/// Looks up the blocks and coalesces adjacent ones.
pub(super) async fn plan(
    shared: &Shared,
    volume: VolumeId,
    at: Option<Version>,
    address: BlockAddress,
    count: u64,
) -> Result<Vec<Run>, StoreError> {
    let mut runs =
        views::query(&shared.contents, volume, at, |map, lineage| map.runs(lineage, address, count))
            .await?
            .all;
    let geometry = shared.array.geometry();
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
pub(super) fn is_unkeyed(shared: &Shared, run: &Run) -> bool {
    run.source.rows().is_some_and(|(place, _)| unkeyed::applies_to(shared, place))
}

/// Reads runs of which some may lack keyed checksums.
async fn read_unkeyed(
    shared: &Rc<Shared>,
    volume: VolumeId,
    runs: &[Run],
) -> Vec<Result<RunData, StoreError>> {
    let wanted = Vec::from_iter(
        runs.iter().map(|run| if is_unkeyed(shared, run) { run.source.blocks() } else { Vec::new() }),
    );
    let mut found = unkeyed::read(shared, &wanted.concat()).await.into_iter();
    let finish = |(run, wanted): (&Run, &Vec<unkeyed::Wanted>)| {
        let blocks = wanted.iter().zip(&mut found).zip(run.first.0..);
        Vec::from_iter(blocks.map(|(((place, _), block), address)| match block {
            _ if shared.array.is_offline() => Err(StoreError::Offline),
            Some(block) => Ok(block.plain),
            None => Err(report_lost(shared, volume, BlockAddress(address), *place)),
        }))
    };
    let or_keyed = async |(run, blocks): (&Run, Vec<Result<Bytes, StoreError>>)| match blocks.is_empty() {
        true => read_run(shared, volume, run).await,
        false => blocks.into_iter().collect::<Result<_, _>>().map(RunData::Slices),
    };
    join_all(runs.iter().zip(runs.iter().zip(&wanted).map(finish)).map(or_keyed)).await
}

async fn read_degraded(
    shared: &Rc<Shared>,
    volume: VolumeId,
    runs: &[Run],
) -> Vec<Result<RunData, StoreError>> {
    let or_alone = async |(run, data): (&Run, Option<Bytes>)| match data {
        Some(data) => Ok(RunData::Slices(vec![data])),
        None => read_run(shared, volume, run).await,
    };
    join_all(runs.iter().zip(degraded::read(shared, runs).await).map(or_alone)).await
}

async fn read_run(shared: &Rc<Shared>, volume: VolumeId, run: &Run) -> Result<RunData, StoreError> {
    let (place, checksums) = match &run.source {
        Source::Zeros => return Ok(RunData::Slices(vec![zero_block(); run.count as usize])),
        Source::Lost => {
            shared.repair.known.note(volume, run.first);
            return Err(StoreError::Medium { volume, address: run.first });
        }
        Source::Compressed(frames) => {
            return Box::pin(read_compressed(shared, volume, run.first, frames)).await;
        }
        Source::Rows { place, checksums } => (*place, checksums),
    };
    if shared.read_ahead.has_any()
        && let Some(data) = Box::pin(read_ahead::take(shared, place, checksums)).await
    {
        return Ok(RunData::Slices(data));
    }
    let array = &shared.array;
    let members = || shared.segments.get(place.segment()).members;
    let expected: Arc<[Crc32]> = checksums[..].into();
    let key = array.block_key().clone();
    let is_good = move |rows: &[u8]| key.matches_all(rows, &expected);
    let column = (place.segment(), place.slot());
    let from_parity = async || {
        narrow::reconstruct(array, Some(&*shared.runtime), members(), (place, checksums.to_vec()))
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
            None => return Err(report_lost(shared, volume, address, place)),
        }
        add(&shared.statistics.rebuilt_blocks, 1);
    }
    Ok(RunData::Slices(blocks))
}

async fn read_compressed(
    shared: &Rc<Shared>,
    volume: VolumeId,
    first: BlockAddress,
    frames: &Frames,
) -> Result<RunData, StoreError> {
    if let Some(data) = compressed::read(shared, frames).await {
        return Ok(RunData::Buffer(data));
    }
    let mut blocks = Vec::with_capacity(frames.places.len());
    for ((address, place), checksum) in
        (first.0..).map(BlockAddress).zip(&frames.places).zip(&frames.checksums)
    {
        match compressed::repair(shared, *place, *checksum).await {
            Some(block) => blocks.push(block),
            None if shared.array.is_offline() => return Err(StoreError::Offline),
            None => return Err(report_lost(shared, volume, address, *place)),
        }
        add(&shared.statistics.rebuilt_blocks, 1);
    }
    Ok(RunData::Slices(blocks))
}

fn report_lost(shared: &Shared, volume: VolumeId, address: BlockAddress, place: Location) -> StoreError {
    shared.repair.known.note(volume, address);
    add(&shared.statistics.lost_blocks, 1);
    let lost = shared.statistics.lost_blocks.get();
    if lost > MAX_LOST_BLOCK_EVENTS && !lost.is_power_of_two() {
        return StoreError::Medium { volume, address };
    }
    (shared.events)(Event {
        severity: Severity::Critical,
        kind: "block-lost",
        message: message!("store-block-lost", block = address.0, volume = volume.0, slot = place.slot().0)
            .into(),
    });
    StoreError::Medium { volume, address }
}

/// Reads one block and verifies it against the checksum of its plain data. If that fails, reconstructs it from its row
/// and writes it back.
pub(super) async fn read_verified(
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
