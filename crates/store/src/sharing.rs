//! Blocks that lie at one place for several volumes: how a copy inside the pool moves no data.
//!
//! A copy says where its blocks lie, not what is in them. Its statements ([`Content::Shared`]) have records that name
//! places and checksums, these bound to the blocks' new identities; the map takes them as extents, and shows them as entries like all others. So reads,
//! snapshots, resyncs and the end of volumes know nothing of sharing. Blocks count as taken for each volume that has them, so
//! there is room for all when they part. What has to know:
//!
//! - The headers of a segment say only who wrote its blocks. Who shares them is listed beside the segment table
//!   ([`Sharers`]), and kept in checkpoints. Cleaning, scrubbing and rebuilding ask for them. What the cleaner moves is
//!   shared no more.
//! - From the look at the source until the statement has settled the places are *pinned*: their segments are not given back,
//!   and one that is being cleaned meanwhile does not count as emptied. Few are at a time, so that the cleaner finds others:
//!   the statement itself may wait for the room that it makes.
//!
//! Left to others: that nothing is written to the source meanwhile (`volume`), and what a replica does that does not have the
//! same there (`mirror`).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use futures::future::join_all;

use super::batch::{Content, Entry};
use super::map::{Map, MapEntry, MapExtent, MapValue};
use super::pool::{Store, record_block};
use super::runs::{Run, Runs, Source};
use super::shared::Shared;
use gemel_array::geometry::MAX_ROWS;
use gemel_array::mutant::{self, Mutant};
use gemel_array::{Place, SegmentIndex};
use gemel_base::checksum::{Binder, Crc32};
use gemel_base::codec::{Reader, Writer};
use gemel_base::signal::Signal;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, BlockIdentity, Version, VolumeId};
use gemel_store_api::{BlockStore, MAX_SHARED_BLOCKS, Prepared, SharedBlocks, StoreError};

/// Blocks of a volume, some of which lie in a segment whose headers do not name them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharedRange {
    /// The volume.
    pub volume: VolumeId,
    /// First block.
    pub address: BlockAddress,
    /// Version of the statement.
    pub version: Version,
    /// Number of blocks.
    pub count: u16,
}

/// Which blocks lie in segments that do not name them.
#[derive(Clone, Debug, Default)]
pub(super) struct Sharers {
    ranges: BTreeMap<SegmentIndex, BTreeSet<SharedRange>>,
    /// Of all segments: it is asked for with each batch.
    count: usize,
}

impl Sharers {
    /// Some of these blocks lie there.
    pub(super) fn add(&mut self, segment: SegmentIndex, range: SharedRange) {
        self.count += usize::from(self.ranges.entry(segment).or_default().insert(range));
    }

    /// The present use of the segment is over.
    pub(super) fn forget(&mut self, segment: SegmentIndex) {
        self.count -= self.ranges.remove(&segment).map_or(0, |ranges| ranges.len());
    }

    /// Nothing of this lies there any more.
    pub(super) fn remove(&mut self, segment: SegmentIndex, range: &SharedRange) {
        let ranges = self.ranges.get_mut(&segment);
        self.count -= usize::from(ranges.is_some_and(|ranges| ranges.remove(range)));
    }

    pub(super) fn of(&self, segment: SegmentIndex) -> impl Iterator<Item = SharedRange> {
        self.ranges.get(&segment).into_iter().flatten().copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (SegmentIndex, SharedRange)> {
        self.ranges.iter().flat_map(|(segment, ranges)| ranges.iter().map(|range| (*segment, *range)))
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }
}

/// Copies on their way.
pub(super) struct Sharing {
    found: RefCell<Vec<Weak<Found>>>,
    pins: Rc<Pins>,
    /// Ranges are being forgotten.
    is_sweeping: Cell<bool>,
    /// How many there were when it was last begun to look at all.
    looked_at: Cell<usize>,
}

struct Pins {
    pinned: RefCell<BTreeMap<SegmentIndex, u32>>,
    /// Segments that are being cleaned, and were not pinned since that began.
    cleaned: RefCell<BTreeSet<SegmentIndex>>,
    /// Of the store: a segment may have come free.
    progress: Signal,
}

impl Sharing {
    pub(super) fn new(progress: Signal) -> Self {
        let (pinned, cleaned) = Default::default();
        let pins = Rc::new(Pins { pinned, cleaned, progress });
        Self { found: RefCell::default(), pins, is_sweeping: Cell::new(false), looked_at: Cell::new(0) }
    }

    /// Whether so few segments are pinned that these may be too, or none is.
    fn may_pin(&self, segments: &BTreeSet<SegmentIndex>, most: usize) -> bool {
        let pinned = self.pins.pinned.borrow();
        let new = segments.iter().filter(|segment| !pinned.contains_key(segment)).count();
        pinned.is_empty() || pinned.len() + new <= most || mutant::is(Mutant::AllPinned)
    }

    /// Whether an append on its way refers to a segment.
    pub(super) fn is_pinned(&self, segment: SegmentIndex) -> bool {
        self.pins.pinned.borrow().contains_key(&segment) && !mutant::is(Mutant::SharedPlacesNotPinned)
    }

    /// The cleaner begins to move what lives in these segments.
    pub(super) fn begin_cleaning(&self, segments: &[SegmentIndex]) {
        *self.pins.cleaned.borrow_mut() = segments.iter().copied().collect();
    }

    /// Whether what was found live in a segment when its cleaning began is all.
    pub(super) fn is_cleaned(&self, segment: SegmentIndex) -> bool {
        self.pins.cleaned.borrow().contains(&segment) || mutant::is(Mutant::SharedWhileCleaned)
    }

    /// What was found for an append, if that is held still.
    pub(super) fn found(&self, blocks: &SharedBlocks) -> Option<Rc<Found>> {
        self.found.borrow().iter().filter_map(Weak::upgrade).find(|found| found.blocks == *blocks)
    }
}

/// Where blocks lie that are to be shared. Their segments stay while this does.
pub(super) struct Found {
    pub(super) blocks: SharedBlocks,
    runs: Vec<Run>,
    segments: BTreeSet<SegmentIndex>,
    pins: Rc<Pins>,
}

impl Drop for Found {
    fn drop(&mut self) {
        let mut pinned = self.pins.pinned.borrow_mut();
        for segment in &self.segments {
            let left = pinned.remove(segment).unwrap_or(1) - 1;
            if left > 0 {
                pinned.insert(*segment, left);
            }
        }
        drop(pinned);
        self.pins.progress.notify();
    }
}

/// What a look at the source shows.
struct Look {
    runs: Vec<Run>,
    segments: BTreeSet<SegmentIndex>,
    digest: Crc32,
    /// Newest version of one of the blocks.
    newest: Version,
}

/// Looks blocks up; none when they can't be shared.
async fn look(
    shared: &Rc<Shared>,
    source: VolumeId,
    from: BlockAddress,
    count: u64,
) -> Result<Option<Look>, StoreError> {
    let lookup = {
        let contents = shared.contents.borrow();
        let state = contents.volumes.get(&source).filter(|state| !state.is_dropping);
        // One that is being rolled back shows otherwise than it has it.
        if state.ok_or(StoreError::NoSuchVolume(source))?.snapshots.rollback().is_some() {
            return Ok(None);
        }
        let lineage = contents.lineage(source, None)?;
        contents.map.runs(&lineage, from, count)
    };
    let Runs { all: runs, newest, .. } = lookup.await?;
    let is_damaged = runs.iter().any(|run| matches!(run.source, Source::Lost));
    let segment = |run: &Run| match run.source {
        Source::Rows { place, .. } => Some(place.segment()),
        Source::Zeros | Source::Lost => None,
    };
    let segments = runs.iter().filter_map(segment).collect();
    Ok((!is_damaged).then(|| Look { digest: digest(&runs), runs, segments, newest }))
}

/// The same, at a moment at which what was found may be pinned; none at once when it is not wanted.
async fn look_in_turn(
    shared: &Rc<Shared>,
    source: VolumeId,
    from: BlockAddress,
    count: u64,
    is_wanted: impl Fn(&Look) -> bool,
) -> Result<Option<Look>, StoreError> {
    let most = most_pinned(shared);
    loop {
        let found = look(shared, source, from, count).await?;
        let Some(found) = found.filter(&is_wanted) else { return Ok(None) };
        let may_pin = || shared.sharing.may_pin(&found.segments, most);
        if may_pin() {
            return Ok(Some(found));
        }
        shared.progress.until(|| shared.stopped.get() || may_pin()).await;
        if shared.stopped.get() {
            return Err(StoreError::Offline);
        }
    }
}

/// Most segments that are pinned at a time; a look that finds more has to be alone. What is counted on in the proof that
/// cleaning always gains something (`super::shared`).
fn most_pinned(shared: &Shared) -> usize {
    (shared.contents.borrow().segments.count() / 16).max(3)
}

/// A checksum over those of all blocks.
fn digest(runs: &[Run]) -> Crc32 {
    let zeros = Crc32::of(&[0; BLOCK_SIZE]);
    let mut hasher = crc32fast::Hasher::new();
    for run in runs {
        match &run.source {
            Source::Rows { checksums, .. } => {
                let bytes: Vec<[u8; 4]> = checksums.iter().map(|checksum| checksum.0.to_le_bytes()).collect();
                hasher.update(bytes.as_flattened());
            }
            Source::Zeros | Source::Lost => {
                (0..run.count).for_each(|_| hasher.update(&zeros.0.to_le_bytes()));
            }
        }
    }
    Crc32(hasher.finalize())
}

/// Pins what was found, right after it was.
fn pin(shared: &Shared, look: Look, blocks: SharedBlocks) -> Rc<Found> {
    let (pins, segments) = (&shared.sharing.pins, look.segments);
    for segment in &segments {
        *pins.pinned.borrow_mut().entry(*segment).or_default() += 1;
        pins.cleaned.borrow_mut().remove(segment);
    }
    let found = Rc::new(Found { blocks, runs: look.runs, segments, pins: pins.clone() });
    let mut all = shared.sharing.found.borrow_mut();
    all.retain(|found| found.strong_count() > 0);
    all.push(Rc::downgrade(&found));
    found
}

/// Finds what is to be said of blocks that others are to share; none when they are better copied: as what lies all over the pool
/// would be listed for each segment, and reads better when it was put together.
pub(super) async fn find(
    shared: &Rc<Shared>,
    source: VolumeId,
    from: BlockAddress,
    count: u64,
) -> Result<Option<Rc<Found>>, StoreError> {
    // Also where there are too many: that is when it has to be done.
    sweep_if_many(shared);
    if count == 0
        || count > MAX_SHARED_BLOCKS
        || shared.contents.borrow().segments.sharers().len() >= MOST_SHARERS
    {
        return Ok(None);
    }
    let most = most_pinned(shared).min(2 + (count / LEAST_IN_SEGMENT) as usize);
    let lies_together = |look: &Look| look.segments.len() <= most;
    let look = look_in_turn(shared, source, from, count, lies_together).await?;
    let Some(look) = look else { return Ok(None) };
    let through = shared.contents.borrow().volumes.get(&source).map_or(look.newest, |state| state.newest);
    let blocks = SharedBlocks { source, from, count, through, digest: look.digest };
    let found = pin(shared, look, blocks);
    Ok(have_room(shared, &found.segments).await?.then_some(found))
}

impl Store {
    /// Most blocks that may live in a segment beside those that its headers name, for tests and diagnosis.
    #[must_use]
    pub fn most_shared_blocks(&self, segment: SegmentIndex) -> u32 {
        let contents = self.shared().contents.borrow();
        contents.segments.sharers().of(segment).map(|range| u32::from(range.count)).sum()
    }

    /// Finds what another store has found ([`find`]), if it is the same here.
    pub(super) async fn find_again(&self, blocks: &SharedBlocks) -> Prepared {
        let is_same = |look: &Look| look.digest == blocks.digest && look.newest <= blocks.through;
        for is_again in [false, true] {
            // What was written before may not have settled.
            if is_again && self.flush().await.is_err() {
                break;
            }
            let look = look_in_turn(self.shared(), blocks.source, blocks.from, blocks.count, is_same).await;
            if let Ok(Some(look)) = look {
                let found = pin(self.shared(), look, *blocks);
                // Whoever has found it before has decided: here it is only an occasion to forget what is over.
                let many = |segment: &SegmentIndex| {
                    let contents = self.shared().contents.borrow();
                    contents.segments.sharers().of(*segment).count() >= most_in_segment(self.shared())
                };
                sweep(self.shared(), found.segments.iter().copied().filter(many).collect());
                sweep_if_many(self.shared());
                return Prepared::holding(found);
            }
        }
        Prepared::NOTHING
    }
}

impl Found {
    /// What the log says of these blocks as those of another volume, with the records of the statements.
    pub(super) fn statements(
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
                // Nothing is found where blocks are lost.
                Source::Zeros | Source::Lost => {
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

/// A record on its way: runs of a place (8), a number of blocks (2) and their checksums (4 each).
struct Record {
    volume: VolumeId,
    version: Version,
    /// First block that it is about.
    address: BlockAddress,
    blocks: u16,
    bytes: Vec<u8>,
}

impl Record {
    fn put(&mut self, mut place: Place, mut checksums: &[Crc32], all: &mut Vec<(Entry, Option<Bytes>)>) {
        let mut binder = Binder::default();
        while !checksums.is_empty() {
            let room = BLOCK_SIZE.saturating_sub(self.bytes.len() + RUN_HEAD_BYTES) / 4;
            if room == 0 {
                self.finish(all);
                continue;
            }
            let (now, rest) = checksums.split_at(room.min(checksums.len()));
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

    /// Ends the statement, if there is anything in it, and begins the next one.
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

/// Where the blocks of a statement of this version lie, one extent behind the other; none when the record makes no sense.
pub(super) fn extents(record: &[u8], blocks: u16, version: Version) -> Option<Vec<MapExtent>> {
    let (mut reader, mut all) = (Reader::new(record), Vec::new());
    while reader.remaining() > 0 {
        let (place, count) = (Place::from_bits(reader.u64().ok()?), reader.u16().ok()?);
        if count == 0 || place.row() + u32::from(count) > MAX_ROWS {
            return None;
        }
        let (checksums, _) = reader.bytes(4 * usize::from(count)).ok()?.as_chunks();
        let checksums = checksums.iter().map(|bytes| Crc32(u32::from_le_bytes(*bytes))).collect();
        let place = Place::of_row(place.segment(), place.slot(), place.row());
        all.push(MapExtent { version, place, checksums });
    }
    (all.iter().map(MapExtent::blocks).sum::<u64>() == u64::from(blocks)).then_some(all)
}

/// The blocks that lie in a segment under names that its headers do not have.
pub(super) async fn live_in(
    shared: &Shared,
    segment: SegmentIndex,
) -> Result<Vec<(VolumeId, BlockAddress, MapEntry)>, StoreError> {
    let ranges: Vec<SharedRange> = shared.contents.borrow().segments.sharers().of(segment).collect();
    let mut live = Vec::new();
    for range in ranges {
        live.extend(live_of(shared, segment, range).await?);
    }
    Ok(live)
}

/// Those of one range.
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

/// Those of some blocks of a range.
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

/// Whether anything of a range lives in a segment still. Where it does, as a rule the first block tells.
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

/// Whether more blocks may share what lies in these segments. Each range makes cleaning and scrubbing them longer, so there are
/// not too many; those that have nothing there any more are forgotten first.
async fn have_room(shared: &Shared, segments: &BTreeSet<SegmentIndex>) -> Result<bool, StoreError> {
    let (most, mut has_room) = (most_in_segment(shared), true);
    for segment in segments {
        let count = || shared.contents.borrow().segments.sharers().of(*segment).count();
        if count() >= most {
            forget_dead(shared, *segment).await?;
            has_room = has_room && count() < most;
        }
    }
    Ok(has_room)
}

/// Forgets the ranges that have nothing in a segment any more.
async fn forget_dead(shared: &Shared, segment: SegmentIndex) -> Result<(), StoreError> {
    let all: Vec<SharedRange> = shared.contents.borrow().segments.sharers().of(segment).collect();
    for range in all {
        if !is_live(shared, segment, range).await? {
            shared.contents.borrow_mut().segments.share_no_more(segment, &range);
        }
    }
    Ok(())
}

/// The same for several, beside everything else.
fn sweep(shared: &Rc<Shared>, segments: BTreeSet<SegmentIndex>) {
    if segments.is_empty() || shared.sharing.is_sweeping.replace(true) {
        return;
    }
    let swept = shared.clone();
    shared.runtime.spawn(Box::pin(async move {
        for segment in segments {
            // What can't be looked up stays listed.
            if swept.stopped.get() || forget_dead(&swept, segment).await == Err(StoreError::Offline) {
                break;
            }
        }
        swept.sharing.is_sweeping.set(false);
    }));
}

/// Copies that are long gone leave their ranges with what has stayed where it was: looks at all when they have become many.
fn sweep_if_many(shared: &Rc<Shared>) {
    let contents = shared.contents.borrow();
    let sharers = contents.segments.sharers();
    let due = (shared.sharing.looked_at.get() + MOST_SHARERS / 16).clamp(MOST_SHARERS / 2, MOST_SHARERS);
    if sharers.len() >= due {
        shared.sharing.looked_at.set(sharers.len());
        sweep(shared, sharers.iter().map(|(segment, _)| segment).collect());
    }
}

/// Most ranges of a segment: more in larger ones.
fn most_in_segment(shared: &Shared) -> usize {
    let geometry = shared.array.geometry();
    MOST_IN_SEGMENT.max(geometry.data_blocks(geometry.all_slots()) as usize / 48)
}

/// Most ranges that are listed: some 40 bytes each.
const MOST_SHARERS: usize = 1 << 20;
/// Most ranges of a small segment.
const MOST_IN_SEGMENT: usize = 256;
/// Blocks to a segment, on average, below which they are copied.
const LEAST_IN_SEGMENT: u64 = 64;
const LOOKUPS_AT_A_TIME: usize = 64;
const RUN_HEAD_BYTES: usize = 8 + 2;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_array::Slot;

    #[test]
    fn statements_say_where_each_block_lies() {
        let place = |segment, row| Place::of_row(SegmentIndex(segment), Slot(1), row);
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
        let pins = Sharing::new(Signal::default()).pins;
        let found = Found { blocks, runs, segments: BTreeSet::new(), pins };
        let version = Version { epoch: 1, sequence: 7 };
        let statements = found.statements(VolumeId(2), BlockAddress(100), version);
        let mut next = 100;
        let mut said = Vec::new();
        for (entry, payload) in &statements {
            assert_eq!(
                (entry.address, entry.volume, entry.version),
                (BlockAddress(next), VolumeId(2), version)
            );
            match entry.content {
                Content::Hole { count } => next += count,
                Content::Shared { blocks, length, .. } => {
                    let record = &payload.as_ref().unwrap()[..usize::from(length)];
                    let extents = extents(record, blocks, version).unwrap();
                    said.extend(extents.iter().flat_map(MapExtent::entries).map(|entry| entry.value));
                    assert_eq!(super::extents(&record[1..], blocks, version), None);
                    next += u64::from(blocks);
                }
                other => panic!("{other:?}"),
            }
        }
        assert_eq!((next, said.len()), (1605, 1502));
        let data = |place, checksum, address| {
            let identity = BlockIdentity { volume: VolumeId(2), address: BlockAddress(address), version };
            MapValue::Data { place, checksum: Crc32(checksum).bind(&identity) }
        };
        assert_eq!(said[1499], data(place(1, 1508), 1499, 1599));
        assert_eq!(said[1501], data(place(2, 1), 1, 1604));
    }
}
