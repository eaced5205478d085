//! Block sharing: a copy within the pool references the source's blocks instead of moving data.
//!
//! A copy logs the locations of its blocks, not their contents. Its log entries ([`Content::Shared`]) have records that
//! list locations and checksums, with the checksums bound to the blocks' new identities. The map takes these as extents
//! and returns them as ordinary entries, so reads, snapshots, resyncs and volume deletion are unaware of sharing. A
//! shared block counts as used for each volume that references it, so there is always space to unshare it. Two things
//! do depend on sharing:
//!
//! - A segment's headers list only the original writers of its blocks. The shared ranges are listed with the segment
//!   table (`segments`) and saved in checkpoints. Cleaning, scrubbing and rebuilding consult that list. A block that
//!   the cleaner moves is no longer shared.
//! - From the lookup in the source until the entry has settled, the locations are *pinned*. Their segments are not
//!   freed, and one that is cleaned in the meantime does not count as emptied. Only a few segments are pinned at a time
//!   so that the cleaner has other victims, because the entry itself may be waiting for the space that it frees.
//!
//! `volume` blocks writes to the source during a copy, and `mirror` handles a replica whose source differs.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use futures::future::join_all;

use super::append::record_block;
use super::batch::{Content, Entry};
use super::map::{Map, MapEntry, MapExtent, MapValue};
use super::pool::Store;
use super::read;
use super::runs::{Run, Runs, Source};
use super::segments::{CopyPin, SharedRange};
use super::shared::Shared;
use super::views;
use gemel_array::geometry::MAX_ROWS;
use gemel_array::{Array, Location, SegmentIndex};
use gemel_base::block_key::BlockKey;
use gemel_base::checksum::{Binder, Crc32};
use gemel_base::codec::{Reader, Writer};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_store_api::{BlockStore, MAX_SHARED_BLOCKS, Prepared, SharedBlocks, StoreError};

/// The copies in flight.
#[derive(Default)]
pub(super) struct Sharing {
    found: RefCell<Vec<Weak<PinnedBlocks>>>,

    /// Whether dead ranges are being pruned.
    is_sweeping: Cell<bool>,
    /// The number of ranges when the last full sweep began.
    ranges_at_last_sweep: Cell<usize>,
}

impl Sharing {
    /// The locations that were looked up for an append, if they are still pinned.
    pub(super) fn found(&self, blocks: &SharedBlocks) -> Option<Rc<PinnedBlocks>> {
        self.found.borrow().iter().filter_map(Weak::upgrade).find(|found| found.blocks == *blocks)
    }
}

/// The locations of blocks that are to be shared. Their segments are pinned until this is dropped.
pub(super) struct PinnedBlocks {
    pub(super) blocks: SharedBlocks,
    runs: Vec<Run>,
    pin: CopyPin,
}

/// The result of a lookup in the source.
struct SourceLookup {
    runs: Vec<Run>,
    segments: BTreeSet<SegmentIndex>,
    /// The newest version of any of the blocks.
    newest: Version,
}

/// Looks up blocks; `None` if they cannot be shared.
async fn look_up(
    shared: &Rc<Shared>,
    source: VolumeId,
    from: BlockAddress,
    count: u64,
) -> Result<Option<SourceLookup>, StoreError> {
    // During a rollback, the newest version of the blocks does not say since when the volume has shown them.
    let is_rolled_back = || {
        let contents = shared.contents.borrow();
        let state = contents.volumes.get(&source).filter(|state| !state.is_dropping);
        state.map(|state| state.snapshots.rollback().is_some()).ok_or(StoreError::NoSuchVolume(source))
    };
    if is_rolled_back()? {
        return Ok(None);
    }
    let Runs { all: runs, newest, .. } =
        views::query(&shared.contents, source, None, |map, lineage| map.runs(lineage, from, count)).await?;
    if is_rolled_back()? {
        return Ok(None);
    }
    let is_shareable = !runs.iter().any(|run| matches!(run.source, Source::Lost | Source::Compressed(_)));
    let segment = |run: &Run| Some(run.source.rows()?.0.segment());
    let segments = runs.iter().filter_map(segment).collect();
    Ok(is_shareable.then_some(SourceLookup { runs, segments, newest }))
}

/// Looks up blocks, and waits until their segments may be pinned, which the caller does without yielding. A lookup that exceeds the limit on pins must be the
/// only one. Returns `None` immediately if `is_wanted` rejects them.
async fn look_up_when_pinnable(
    shared: &Rc<Shared>,
    source: VolumeId,
    from: BlockAddress,
    count: u64,
    is_wanted: impl Fn(&SourceLookup) -> bool,
) -> Result<Option<SourceLookup>, StoreError> {
    let limit = shared.space.shape().max_pinned_segments();
    loop {
        let found = look_up(shared, source, from, count).await?;
        let Some(found) = found.filter(&is_wanted) else { return Ok(None) };
        let may_pin = || shared.segments.may_pin_for_copy(&found.segments, limit);
        if may_pin() {
            return Ok(Some(found));
        }
        shared.progress.until(|| shared.is_stopped() || may_pin()).await;
        if shared.is_stopped() {
            return Err(StoreError::Offline);
        }
    }
}

/// A checksum of the checksums that pinned blocks have with `key`. It reads only the blocks that are stored with other checksums.
async fn digest(
    shared: &Rc<Shared>,
    source: VolumeId,
    runs: &[Run],
    key: &BlockKey,
) -> Result<Crc32, StoreError> {
    let (zeros, mut checksums) = (key.checksum(&[0; BLOCK_SIZE]), Vec::new());
    let has_key = |place: Location| match shared.segments.table().is_unconverted(place) {
        true => !key.is_set(),
        false => key.is_same(shared.array.block_key()),
    };
    for run in runs {
        match run.source.rows() {
            None => checksums.extend((0..run.count).map(|_| zeros)),
            Some((place, rows)) if has_key(place) && has_key(place.down(rows - 1)) => {
                checksums.extend(run.source.checksums())
            }
            Some(_) => {
                let data = read::read_pinned(shared, source, run).await?;
                checksums.extend(data.chunks(BLOCK_SIZE).map(|block| key.checksum(block)));
            }
        }
    }
    Ok(Crc32::of(&Vec::from_iter(checksums.into_iter().flat_map(|checksum: Crc32| checksum.0.to_le_bytes()))))
}

/// The keys of digests: the one that this node uses, and the one that the other node may use around an upgrade.
fn digest_keys(shared: &Shared) -> [BlockKey; 2] {
    let own = shared.array.block_key();
    let keyed = shared.keying.pair_key().unwrap_or(own).clone();
    if own.is_set() { [keyed, BlockKey::default()] } else { [BlockKey::default(), keyed] }
}

/// Makes pinned blocks available to an append.
fn offer(shared: &Shared, found: PinnedBlocks) -> Rc<PinnedBlocks> {
    let (found, mut all) = (Rc::new(found), shared.sharing.found.borrow_mut());
    all.retain(|found| found.strong_count() > 0);
    all.push(Rc::downgrade(&found));
    found
}

/// Looks up and pins blocks for sharing. Returns `None` if they are better copied: scattered blocks would be listed for
/// every segment, and read faster once they are contiguous.
pub(super) async fn find(
    shared: &Rc<Shared>,
    source: VolumeId,
    from: BlockAddress,
    count: u64,
) -> Result<Option<Rc<PinnedBlocks>>, StoreError> {
    // This comes before the limit check: a sweep is needed most when there are too many ranges.
    sweep_if_many(shared);
    // The other node may have compressed these blocks already.
    let origins = shared.contents.borrow().ancestors(source).into_iter().map(|view| view.volume);
    let may_be_compressed =
        origins.chain([source]).any(|volume| shared.compressor.may_have_compressed(volume));
    if may_be_compressed
        || count == 0
        || count > MAX_SHARED_BLOCKS
        || shared.segments.table().sharers().len() >= MAX_SHARERS
    {
        return Ok(None);
    }
    let limit = shared.space.shape().max_pinned_segments().min(2 + (count / MIN_IN_SEGMENT) as usize);
    let is_contiguous = |lookup: &SourceLookup| lookup.segments.len() <= limit;
    let lookup = look_up_when_pinnable(shared, source, from, count, is_contiguous).await?;
    let Some(lookup) = lookup else { return Ok(None) };
    let through = shared.contents.borrow().volumes.get(&source).map_or(lookup.newest, |state| state.newest);
    let (runs, pin) = (lookup.runs, shared.segments.pin_for_copy(lookup.segments));
    let digest = digest(shared, source, &runs, &digest_keys(shared)[0]).await?;
    let found = offer(
        shared,
        PinnedBlocks { blocks: SharedBlocks { source, from, count, through, digest }, runs, pin },
    );
    Ok(can_add_ranges(shared, found.pin.segments()).await?.then_some(found))
}

impl Store {
    /// An upper bound on a segment's live blocks that its headers do not list, for tests and diagnosis.
    #[must_use]
    pub fn most_shared_blocks(&self, segment: SegmentIndex) -> u32 {
        self.shared().segments.table().sharers().of(segment).map(|range| u32::from(range.count)).sum()
    }

    /// Looks up and pins the blocks that another store found ([`find`]), if they are identical here.
    pub(super) async fn find_again(&self, blocks: &SharedBlocks) -> Prepared {
        let is_unchanged = |lookup: &SourceLookup| lookup.newest <= blocks.through;
        let [own, other] = digest_keys(self.shared());
        for (is_again, key) in [(false, &own), (true, &own), (false, &other)] {
            // Earlier writes may not have settled.
            if is_again && self.flush().await.is_err() {
                break;
            }
            let lookup =
                look_up_when_pinnable(self.shared(), blocks.source, blocks.from, blocks.count, is_unchanged)
                    .await;
            let Ok(Some(SourceLookup { runs, segments, .. })) = lookup else { continue };
            let pin = self.shared().segments.pin_for_copy(segments);
            if digest(self.shared(), blocks.source, &runs, key).await == Ok(blocks.digest) {
                let found = offer(self.shared(), PinnedBlocks { blocks: *blocks, runs, pin });
                // The primary has already decided to share. Here, exceeding the limit only triggers pruning of dead
                // ranges.
                let many = |segment: &SegmentIndex| {
                    self.shared().segments.table().sharers().of(*segment).count()
                        >= max_ranges_per_segment(self.array())
                };
                sweep(self.shared(), found.pin.segments().iter().copied().filter(many).collect());
                sweep_if_many(self.shared());
                return Prepared::holding(found);
            }
        }
        Prepared::NOTHING
    }
}

impl PinnedBlocks {
    /// The log entries, with their records, that map these blocks into another volume.
    pub(super) fn log_entries(
        &self,
        volume: VolumeId,
        address: BlockAddress,
        version: Version,
    ) -> Vec<(Entry, Option<Bytes>)> {
        let mut all = Vec::new();
        let mut record = Record { volume, version, address, blocks: 0, bytes: Vec::new() };
        for run in &self.runs {
            match &run.source {
                Source::Rows { place, checksums } => record.put(*place, checksums, &mut all),
                // A lookup that finds lost or compressed blocks is never shared.
                Source::Zeros | Source::Lost | Source::Compressed(_) => {
                    record.finish(&mut all);
                    let count = u64::from(run.count);
                    let content = Content::Hole { count };
                    all.push((Entry { volume, address: record.address, version, content }, None));
                    record.address = record.address.offset(count);
                }
            }
        }
        record.finish(&mut all);
        all
    }
}

/// A record that is being built. Each run has a location (8 bytes), a block count (2) and the checksums (4 each).
struct Record {
    volume: VolumeId,
    version: Version,
    /// The first block that it covers.
    address: BlockAddress,
    blocks: u16,
    bytes: Vec<u8>,
}

impl Record {
    fn put(&mut self, mut place: Location, mut checksums: &[Crc32], all: &mut Vec<(Entry, Option<Bytes>)>) {
        let mut binder = Binder::default();
        while !checksums.is_empty() {
            let capacity = BLOCK_SIZE.saturating_sub(self.bytes.len() + RUN_HEAD_BYTES) / 4;
            if capacity == 0 {
                self.finish(all);
                continue;
            }
            let (now, rest) = checksums.split_at(capacity.min(checksums.len()));
            self.bytes.put_u64(place.bits());
            self.bytes.put_u16(now.len() as u16);
            for checksum in now {
                let address = self.address.offset(u64::from(self.blocks));
                let identity = BlockIdentity { volume: self.volume, address, version: self.version };
                self.bytes.extend_from_slice(&binder.bind(*checksum, &identity).0.to_le_bytes());
                self.blocks += 1;
            }
            (place, checksums) = (place.down(now.len() as u32), rest);
        }
    }

    /// Completes the current entry unless it is empty, and begins the next.
    fn finish(&mut self, all: &mut Vec<(Entry, Option<Bytes>)>) {
        if self.blocks == 0 {
            return;
        }
        let block = record_block(&self.bytes);
        let (blocks, length) = (std::mem::take(&mut self.blocks), self.bytes.len() as u16);
        self.bytes.clear();
        let content = Content::Shared { blocks, length, checksum: Crc32::of(&block) };
        let entry = Entry { volume: self.volume, address: self.address, version: self.version, content };
        self.address = self.address.offset(u64::from(blocks));
        all.push((entry, Some(block)));
    }
}

/// Decodes a record into consecutive extents of this version; `None` if it is invalid.
pub(super) fn extents(record: &[u8], blocks: u16, version: Version) -> Option<Vec<MapExtent>> {
    let (mut reader, mut all) = (Reader::new(record), Vec::new());
    while reader.remaining() > 0 {
        let (place, count) = (Location::from_bits(reader.u64().ok()?), reader.u16().ok()?);
        if count == 0 || place.row() + u32::from(count) > MAX_ROWS {
            return None;
        }
        let (checksums, _) = reader.bytes(4 * usize::from(count)).ok()?.as_chunks();
        let checksums = checksums.iter().map(|bytes| Crc32(u32::from_le_bytes(*bytes))).collect();
        let place = Location::of_row(place.segment(), place.slot(), place.row());
        all.push(MapExtent { version, place, checksums });
    }
    (all.iter().map(MapExtent::blocks).sum::<u64>() == u64::from(blocks)).then_some(all)
}

/// The live blocks that share data in a segment, which its headers do not list.
pub(super) async fn live_in(
    shared: &Shared,
    segment: SegmentIndex,
) -> Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError> {
    let ranges: Vec<SharedRange> = shared.segments.table().sharers().of(segment).collect();
    let mut live = Vec::new();
    for range in ranges {
        live.extend(live_of(shared, segment, range).await?);
    }
    Ok(live)
}

/// The live blocks of one range.
async fn live_of(
    shared: &Shared,
    segment: SegmentIndex,
    range: SharedRange,
) -> Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError> {
    let (mut live, count) = (Vec::new(), u64::from(range.count));
    for first in (0..count).step_by(LOOKUPS_AT_A_TIME) {
        let some = first..count.min(first + LOOKUPS_AT_A_TIME as u64);
        live.extend(live_among(shared, segment, range, some).await?);
    }
    Ok(live)
}

/// The live blocks in part of a range.
async fn live_among(
    shared: &Shared,
    segment: SegmentIndex,
    range: SharedRange,
    some: Range<u64>,
) -> Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError> {
    let look_up = |offset| {
        let (volume, address) = (range.volume, range.address.offset(offset));
        let lookup = shared.contents.borrow().map.look_up_version(volume, address, range.version);
        async move { (address, lookup.await) }
    };
    let mut live = Vec::new();
    for (address, found) in join_all(some.map(look_up)).await {
        let is_here = |entry: &MapEntry| match entry.value {
            MapValue::Data { place, .. } => place.segment() == segment,
            MapValue::Hole | MapValue::Lost => false,
        };
        live.extend(found?.filter(is_here).map(|entry| (range.volume, address, entry)));
    }
    shared.runtime.give_way().await;
    Ok(live)
}

/// Whether any block of a range is still live in a segment. If one is, it is usually the first.
async fn is_live(shared: &Shared, segment: SegmentIndex, range: SharedRange) -> Result<bool, StoreError> {
    let (mut next, count) = (0, u64::from(range.count));
    while next < count {
        let end = if next == 0 { 1 } else { count.min(next + LOOKUPS_AT_A_TIME as u64) };
        if !live_among(shared, segment, range, next..end).await?.is_empty() {
            return Ok(true);
        }
        next = end;
    }
    Ok(false)
}

/// Whether more ranges may share blocks in these segments. Each range slows down cleaning and scrubbing, so their
/// number is limited. Dead ranges are pruned first.
async fn can_add_ranges(shared: &Shared, segments: &BTreeSet<SegmentIndex>) -> Result<bool, StoreError> {
    let (limit, mut has_room) = (max_ranges_per_segment(&shared.array), true);
    for segment in segments {
        let count = || shared.segments.table().sharers().of(*segment).count();
        if count() >= limit {
            prune_dead_ranges(shared, *segment).await?;
            has_room = has_room && count() < limit;
        }
    }
    Ok(has_room)
}

/// Prunes the ranges that have no live block in a segment.
async fn prune_dead_ranges(shared: &Shared, segment: SegmentIndex) -> Result<(), StoreError> {
    let all: Vec<SharedRange> = shared.segments.table().sharers().of(segment).collect();
    for range in all {
        if !is_live(shared, segment, range).await? {
            shared.segments.references().unshare(segment, &range);
        }
    }
    Ok(())
}

/// Prunes the dead ranges of several segments in the background.
fn sweep(shared: &Rc<Shared>, segments: BTreeSet<SegmentIndex>) {
    if segments.is_empty() || shared.sharing.is_sweeping.replace(true) {
        return;
    }
    let swept = shared.clone();
    shared.runtime.spawn(Box::pin(async move {
        for segment in segments {
            // A range that cannot be looked up stays listed.
            if swept.is_stopped() || prune_dead_ranges(&swept, segment).await == Err(StoreError::Offline) {
                break;
            }
        }
        swept.sharing.is_sweeping.set(false);
    }));
}

/// Prunes all segments when there are many ranges. The ranges of deleted copies otherwise stay listed until their
/// segments are cleaned.
fn sweep_if_many(shared: &Rc<Shared>) {
    let segments = shared.segments.table();
    let sharers = segments.sharers();
    let due =
        (shared.sharing.ranges_at_last_sweep.get() + MAX_SHARERS / 16).clamp(MAX_SHARERS / 2, MAX_SHARERS);
    if sharers.len() >= due {
        shared.sharing.ranges_at_last_sweep.set(sharers.len());
        sweep(shared, sharers.iter().map(|(segment, _)| segment).collect());
    }
}

/// Maximum ranges per segment. It grows with the segment size.
fn max_ranges_per_segment(array: &Array) -> usize {
    let geometry = array.geometry();
    MAX_IN_SEGMENT.max(geometry.data_blocks(geometry.all_slots()) as usize / 48)
}

/// Maximum ranges in the pool. Each takes about 40 bytes.
const MAX_SHARERS: usize = 1 << 20;
/// Maximum ranges of a small segment.
const MAX_IN_SEGMENT: usize = 256;
/// Blocks are copied instead of shared if they average fewer than this per segment.
const MIN_IN_SEGMENT: u64 = 64;
const LOOKUPS_AT_A_TIME: usize = 64;
const RUN_HEAD_BYTES: usize = 8 + 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::segments::{SegmentTable, Segments};
    use gemel_array::{Geometry, Slot};

    #[test]
    fn shared_entries_record_each_blocks_location() {
        let place = |segment, row| Location::of_row(SegmentIndex(segment), Slot(1), row);
        let checksums = |count: u32| (0..count).map(Crc32).collect::<Vec<_>>();
        let run = |count, source| Run { first: BlockAddress(0), count, source };
        let rows = |place, count| run(count, Source::Rows { place, checksums: checksums(count) });
        let runs = vec![rows(place(1, 9), 1500), run(3, Source::Zeros), rows(place(2, 0), 2)];
        let blocks = SharedBlocks {
            source: VolumeId(1),
            from: BlockAddress(0),
            count: 1505,
            through: Version::default(),
            digest: Crc32(0),
        };
        let table = SegmentTable::new(&Geometry { disk_count: 4, rows: 32, segment_count: 32 });
        let pin = Segments::new(table, Default::default(), Default::default()).pin_for_copy(BTreeSet::new());
        let found = PinnedBlocks { blocks, runs, pin };
        let version = Version { epoch: 1, sequence: 7 };
        let entries = found.log_entries(VolumeId(2), BlockAddress(100), version);
        let mut next = 100;
        let mut mapped = Vec::new();
        for (entry, payload) in &entries {
            assert_eq!(
                (entry.address, entry.volume, entry.version),
                (BlockAddress(next), VolumeId(2), version)
            );
            match entry.content {
                Content::Hole { count } => next += count,
                Content::Shared { blocks, length, .. } => {
                    let record = &payload.as_ref().unwrap()[..usize::from(length)];
                    let extents = extents(record, blocks, version).unwrap();
                    mapped.extend(extents.iter().flat_map(MapExtent::entries).map(|entry| entry.value));
                    assert_eq!(super::extents(&record[1..], blocks, version), None);
                    next += u64::from(blocks);
                }
                other => panic!("{other:?}"),
            }
        }
        assert_eq!((next, mapped.len()), (1605, 1502));
        let data = |place, checksum, address| {
            let identity = BlockIdentity { volume: VolumeId(2), address: BlockAddress(address), version };
            MapValue::Data { place, checksum: Crc32(checksum).bind(&identity) }
        };
        assert_eq!(mapped[1499], data(place(1, 1508), 1499, 1599));
        assert_eq!(mapped[1501], data(place(2, 1), 1, 1604));
    }
}
