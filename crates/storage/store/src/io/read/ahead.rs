//! Read-ahead for sequential readers on hard disks.
//!
//! Blocks that a reader is about to ask for are fetched through the [`Elevator`]. The data is kept by its
//! location, and a read uses it only after its own lookup and checksum verification, so it can never be stale. At most
//! [`MAX_BYTES`] are kept.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{self, Either, LocalBoxFuture, select};

use gemel_array::{Location, Tier};
use gemel_base::checksum::Crc32;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_format::runs::{Run, pieces};

use super::BlockReader;
use super::elevator::Elevator;

/// The readers, and what has been fetched for them.
#[derive(Default)]
pub(crate) struct ReadAhead {
    streams: RefCell<Vec<Stream>>,
    /// By first location.
    fetched: RefCell<BTreeMap<Location, Fetched>>,
    /// The same, oldest first.
    by_age: RefCell<BTreeMap<u64, Location>>,
    bytes: Cell<usize>,
    pub(crate) elevator: Elevator,
    /// The time of the last sequential read, until everything has been dropped for lack of one.
    last_use: Cell<Option<u64>>,
    /// Counts reads, to tell their order.
    clock: Cell<u64>,
}

/// A volume, either current or as of a snapshot.
type View = (VolumeId, Option<Version>);
type Lookup = future::Shared<LocalBoxFuture<'static, ()>>;
type Data = future::Shared<oneshot::Receiver<Bytes>>;

/// Reads that follow each other.
struct Stream {
    view: View,
    /// The time of its first read, which identifies it, and of its last.
    began: u64,
    used: u64,
    reads: u32,
    /// The blocks that it has read.
    blocks: Range<u64>,
    /// The end of what has been requested ahead.
    requested: u64,
    /// The maximum blocks to request at a time. It is low where the data is scattered.
    max_chunk: u64,
    /// The lookups of the requests that the reader has not passed yet.
    lookups: Vec<(Range<u64>, Lookup)>,
}

struct Fetched {
    generation: u64,
    rows: u32,
    /// The blocks that have yet to be read. It is dropped when there are none.
    wanted: u32,
    /// Its key in [`ReadAhead::by_age`].
    number: u64,
    data: Data,
}

impl ReadAhead {
    pub(crate) fn has_any(&self) -> bool {
        self.bytes.get() > 0
    }

    fn tick(&self) -> u64 {
        self.clock.replace(self.clock.get() + 1)
    }

    /// Starts to fetch rows for one reader, unless another has.
    fn fetch(&self, reader: &Rc<BlockReader>, first: Location, rows: u32) {
        let generation = reader.segments.get(first.segment()).generation;
        let is_same = |old: &&mut Fetched| (old.generation, old.rows) == (generation, rows);
        if let Some(old) = self.fetched.borrow_mut().get_mut(&first).filter(is_same) {
            old.wanted += rows;
            return;
        }
        self.remove(first);
        let number = self.by_age.borrow().last_key_value().map_or(0, |(newest, _)| newest + 1);
        let data = reader.queue_read(first, rows).shared();
        self.by_age.borrow_mut().insert(number, first);
        self.fetched.borrow_mut().insert(first, Fetched { generation, rows, wanted: rows, number, data });
        self.bytes.set(self.bytes.get() + rows as usize * BLOCK_SIZE);
        while self.bytes.get() > MAX_BYTES {
            let Some((_, oldest)) = self.by_age.borrow_mut().pop_first() else { break };
            self.remove(oldest);
        }
    }

    /// What has been fetched with the row at `place`, and which of its rows are the first of `rows` from there. With
    /// `keeps_last`, the last of them is still wanted afterwards.
    fn claim(
        &self,
        place: Location,
        generation: u64,
        (rows, keeps_last): (u32, bool),
    ) -> Option<(Data, Range<u32>)> {
        let first = self.covering(place, generation)?;
        let mut all = self.fetched.borrow_mut();
        let fetched = all.get_mut(&first)?;
        let start = place.row() - first.row();
        let kept = u32::from(keeps_last && start + rows <= fetched.rows);
        let (data, rows) = (fetched.data.clone(), start..fetched.rows.min(start + rows));
        fetched.wanted = fetched.wanted.saturating_sub(rows.len() as u32 - kept);
        if fetched.wanted == 0 {
            drop(all);
            self.remove(first);
        }
        Some((data, rows))
    }

    /// The first location of what has been fetched with the row at `place`.
    fn covering(&self, place: Location, generation: u64) -> Option<Location> {
        let covers = |(first, fetched): &(&Location, &Fetched)| {
            fetched.generation == generation && place.row() < first.row() + fetched.rows
        };
        let column = Location::of_row(place.segment(), place.slot(), 0)..=place;
        // Only those of different readers overlap.
        self.fetched.borrow().range(column).rev().take(MAX_STREAMS).find(covers).map(|(first, _)| *first)
    }

    fn remove(&self, first: Location) {
        let Some(old) = self.fetched.borrow_mut().remove(&first) else { return };
        self.by_age.borrow_mut().remove(&old.number);
        self.bytes.set(self.bytes.get() - old.rows as usize * BLOCK_SIZE);
    }
}

impl Stream {
    fn is_sequential(&self) -> bool {
        self.reads >= 3 && self.blocks.end - self.blocks.start >= MIN_CHUNK_BLOCKS
    }

    /// Whether a read continues it. Commands that are in flight together may arrive out of order.
    fn is_continued_by(&self, view: View, read: &Range<u64>) -> bool {
        let length = read.end - read.start;
        self.view == view
            && read.start > self.blocks.start
            && read.start.abs_diff(self.blocks.end) <= 8 * length
    }

    /// The next blocks to request, if this is one of `readers` sequential readers. Requests grow with the stream.
    fn next_chunk(&mut self, readers: u64) -> Option<Range<u64>> {
        let share = (MAX_CHUNK_BLOCKS / readers).min(self.max_chunk);
        let chunk = ((self.blocks.end - self.blocks.start) / 2).min(share).max(MIN_CHUNK_BLOCKS);
        let start = self.requested.max(self.blocks.end);
        (start + chunk <= self.blocks.end + CHUNKS_AHEAD * chunk).then(|| {
            // Aligned, so that few reads span two requests.
            let alignment = (1 << chunk.ilog2()).min(256);
            self.requested = (start + chunk) / alignment * alignment;
            start..self.requested
        })
    }
}

impl BlockReader {
    /// Notes a read, and reads ahead if it is part of a sequential stream. Returns whether it is, as soon as the requests
    /// that cover it have been issued.
    pub(crate) async fn follow(self: &Rc<Self>, view: View, address: BlockAddress, count: u64) -> bool {
        let (read, now) = (address.0..address.0 + count, self.read_ahead.tick());
        if self.read_ahead.last_use.get().is_some_and(|then| then + RECENT_READS < now) {
            self.set_last_use(None);
        }
        let lookups: Vec<_> = {
            let mut streams = self.read_ahead.streams.borrow_mut();
            let Some(index) = streams.iter().position(|stream| stream.is_continued_by(view, &read)) else {
                self.read_ahead.elevator.note_random_read(self.env.runtime.now());
                let (requested, max_chunk, lookups) = (0, MAX_CHUNK_BLOCKS, Vec::new());
                let new = Stream {
                    view,
                    began: now,
                    used: now,
                    reads: 1,
                    blocks: read,
                    requested,
                    max_chunk,
                    lookups,
                };
                // Random reads displace each other before they displace a recent stream.
                let age = |stream: &&mut Stream| {
                    stream.used + if stream.is_sequential() { RECENT_READS } else { 0 }
                };
                match streams.len() < MAX_STREAMS {
                    true => streams.push(new),
                    false => streams
                        .iter_mut()
                        .min_by_key(age)
                        .into_iter()
                        .zip([new])
                        .for_each(|(old, new)| *old = new),
                }
                return false;
            };
            // Measured by this stream's pace, so that a reader that has finished soon gives up its share.
            let window = ((now - streams[index].used) * ACTIVE_TURNS).min(RECENT_READS);
            let is_active = |stream: &&Stream| stream.is_sequential() && stream.used + window > now;
            let readers = streams.iter().filter(is_active).count().max(1) as u64;
            let stream = &mut streams[index];
            (stream.used, stream.reads, stream.blocks.end) =
                (now, stream.reads.saturating_add(1), stream.blocks.end.max(read.end));
            if !stream.is_sequential() {
                return false;
            }
            self.set_last_use(Some(now));
            stream.lookups.retain(|(blocks, lookup)| blocks.end > read.start && lookup.peek().is_none());
            while let Some(chunk) =
                self.env.options.has_hard_disks.then(|| stream.next_chunk(readers)).flatten()
            {
                let lookup =
                    self.clone().request_ahead((view, stream.began), chunk.clone()).boxed_local().shared();
                self.env.runtime.spawn(Box::pin(lookup.clone()));
                stream.lookups.push((chunk, lookup));
            }
            stream
                .lookups
                .iter()
                .filter(|(blocks, _)| blocks.start < read.end)
                .map(|(_, lookup)| lookup.clone())
                .collect()
        };
        future::join_all(lookups).await;
        true
    }

    /// While there are sequential readers, even the smallest cache keeps the map's blocks until they get there.
    fn set_last_use(&self, now: Option<u64>) {
        let read_ahead = &self.read_ahead;
        if read_ahead.last_use.replace(now).is_some() == now.is_some() {
            return;
        }
        read_ahead.fetched.take();
        read_ahead.by_age.take();
        read_ahead.bytes.set(0);
        self.contents.borrow().tree().extend_cache(if now.is_some() { MAP_BYTES } else { 0 });
    }

    /// Looks up `blocks` for the stream that began at `began`, and starts to read them.
    async fn request_ahead(self: Rc<Self>, ((volume, at), began): (View, u64), blocks: Range<u64>) {
        let (array, count) = (&self.env.array, blocks.end - blocks.start);
        let Ok(runs) = self.look_up(volume, at, BlockAddress(blocks.start), count).await else { return };
        let is_cached = |run| self.cached_rows(run).is_some_and(|rows| self.cache.borrow_mut().has(rows));
        let ranges =
            Vec::from_iter(runs.iter().filter(|run| !is_cached(run)).filter_map(|run| self.seek_of(run)));
        let (seeks, max_seeks) =
            (pieces(ranges.clone(), true).len(), SEEKS_PER_DISK * array.slots(Tier::Capacity).width());
        if let Some(stream) =
            self.read_ahead.streams.borrow_mut().iter_mut().find(|stream| stream.began == began)
        {
            // Scattered data gains from a large request, but a reader that stops wastes many seeks.
            let earned = (stream.blocks.end - stream.blocks.start) / SCATTERED_PART;
            stream.max_chunk = (count * max_seeks as u64 / seeks.max(1) as u64).max(earned);
            if count > 2 * stream.max_chunk.max(MIN_CHUNK_BLOCKS) {
                stream.requested = stream.requested.min(blocks.start);
                return;
            }
        }
        ranges.into_iter().for_each(|(first, rows)| self.read_ahead.fetch(&self, first, rows));
    }

    /// Requests the runs of a scattered read that were not requested ahead, so that other hosts do not wait behind all of them.
    pub(super) fn request_scattered<'a>(self: &Rc<Self>, runs: impl Iterator<Item = &'a Run>) {
        for (first, rows) in runs.filter_map(|run| self.seek_of(run)) {
            if self.read_ahead.covering(first, self.segments.get(first.segment()).generation).is_none() {
                self.read_ahead.fetch(self, first, rows);
            }
        }
    }

    /// The rows of a run, if a working disk of the capacity tier has them.
    fn seek_of(&self, run: &Run) -> Option<(Location, u32)> {
        let array = &self.env.array;
        run.source.rows().filter(|(place, _)| {
            array.tier_of(place.segment()) == Tier::Capacity
                && !array.lacks_column(place.slot(), place.segment())
                && !array.is_bypassed(place.slot())
        })
    }

    /// The verified data of consecutive blocks, if they have been requested ahead.
    pub(crate) async fn take_fetched(&self, place: Location, checksums: &[Crc32]) -> Option<Vec<Bytes>> {
        let (pieces, mut rest) = (self.take_rows((place, checksums.len() as u32), false).await?, checksums);
        let are_good = pieces.iter().all(|piece| {
            rest.split_off(..piece.len() / BLOCK_SIZE)
                .is_some_and(|checksums| self.env.array.block_key().matches_all(piece, checksums))
        });
        are_good.then_some(pieces)
    }

    /// Consecutive rows as read, if they have been requested ahead. `shares_last` tells that the next read needs the last one too.
    pub(crate) async fn take_rows(
        &self,
        (mut place, mut left): (Location, u32),
        shares_last: bool,
    ) -> Option<Vec<Bytes>> {
        let (generation, mut all) = (self.segments.get(place.segment()).generation, Vec::new());
        while left > 0 {
            let (mut data, rows) = self.read_ahead.claim(place, generation, (left, shares_last))?;
            let data = loop {
                if self.env.array.is_bypassed(place.slot()) {
                    return None;
                }
                if let Either::Left((data, _)) = select(&mut data, self.env.runtime.sleep(LAG_POLL)).await {
                    break data.ok()?.slice(rows.start as usize * BLOCK_SIZE..rows.end as usize * BLOCK_SIZE);
                }
            };
            all.push(data);
            (place, left) = (place.down(rows.len() as u32), left - rows.len() as u32);
        }
        Some(all)
    }
}

/// The maximum that is kept. With the gaps that were read along, it takes up to 128 MiB.
const MAX_BYTES: usize = 84 << 20;
/// The map of that much data, with a margin.
const MAP_BYTES: usize = 384 << 10;
/// The range of the size of a request: 128 KiB to 16 MiB.
const MIN_CHUNK_BLOCKS: u64 = 32;
const MAX_CHUNK_BLOCKS: u64 = 4096;
/// Requests are this far ahead, so that the disks stay busy while the map is read for the later ones.
const CHUNKS_AHEAD: u64 = 4;
/// A request that takes more seeks than this is at most [`SCATTERED_PART`] of what its stream has read.
const SEEKS_PER_DISK: usize = 4;
const SCATTERED_PART: u64 = 8;
const MAX_STREAMS: usize = 32;
/// A stream counts as active for this many reads of the pool, or of another stream.
const RECENT_READS: u64 = 1024;
const ACTIVE_TURNS: u64 = 64;
/// How often a waiting read checks whether its disk has fallen behind.
const LAG_POLL: Duration = Duration::from_millis(100);
