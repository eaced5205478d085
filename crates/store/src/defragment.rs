//! Defragmentation: what was overwritten at random lies scattered over the log, so a sequential read takes a disk read for
//! each of its blocks. When hosts write little for a while, this puts neighbours together again, in address order.
//!
//! It moves blocks as the cleaner does, and as safely: a move keeps version and checksum, the checksum is verified on the way, and
//! the move takes effect only where the block is still what it was. It looks once at what was written since it did so before, and
//! moves only what will lie much better than it does; at half the speed that the disks have, and not while hosts write or free
//! segments run short.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use gemel_array::Place;
use gemel_array::geometry::data_columns;
use gemel_array::mutant::{self, Mutant};
use gemel_base::checksum::Crc32;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};

use super::batch::{Content, Entry};
use super::cleaner::least_free;
use super::log::{CLEANING, FOREGROUND, Item, MAX_BATCH_BLOCKS, Pending, Tracker};
use super::map::{Lineage, Map, MapEntry, MapValue};
use super::read::read;
use super::shared::{Shared, add};
use gemel_store_api::StoreError;

/// When hosts count as writing little.
#[derive(Clone, Copy, Debug)]
pub struct Quiet {
    /// How often it is looked at.
    pub look: Duration,
    /// Looks in a row that have to find little.
    pub looks: u32,
    /// Most blocks that were written between two looks then.
    pub most_blocks: u64,
}

impl Default for Quiet {
    /// Ten seconds with at most 4 MiB in each.
    fn default() -> Self {
        Self { look: Duration::from_secs(1), looks: 10, most_blocks: 1024 }
    }
}

/// Starts the task.
pub(super) fn start(shared: &Rc<Shared>) {
    let Some(quiet) = shared.options.defragment else { return };
    let watch = Watch { shared: Rc::downgrade(shared), quiet, written: 0, quiet_looks: 0 };
    shared.runtime.spawn(Box::pin(run(watch, shared.runtime.clone())));
}

async fn run(mut watch: Watch, runtime: RuntimeHandle) {
    let mut order = Order::default();
    loop {
        // The store is not held meanwhile: else its disks would stay open behind it.
        runtime.sleep(watch.quiet.look).await;
        let Some(shared) = watch.shared.upgrade().filter(|shared| !shared.stopped.get()) else { return };
        let is_due = watch.look(&shared) && order.is_doubtful(&shared, watch.written);
        // Once the log has gone round, the cleaner frees no more than it is asked for.
        shared.segments_for_order.set(if is_due { window_segments(&shared) } else { 0 });
        if is_due && !has_room(&shared) {
            shared.progress.notify();
        } else if is_due {
            // What can't be read is not looked for again until something new is there.
            if pass(&shared, &watch, &mut order).await != Ok(false) {
                order.written = Some(watch.written);
            }
        }
    }
}

/// What is known to lie together.
#[derive(Default)]
struct Order {
    /// What had been written when all had been looked at.
    written: Option<u64>,
    /// By volume: what this covers has been looked at.
    through: BTreeMap<VolumeId, Version>,
    /// Where that was broken off: before this block it has been done, through this version.
    stopped_at: BTreeMap<VolumeId, (BlockAddress, Version)>,
}

impl Order {
    /// Whether enough was written since to look again: the whole map is read for that.
    fn is_doubtful(&self, shared: &Shared, written: u64) -> bool {
        let little = shared.contents.borrow().used_blocks() / LITTLE_PART;
        self.written.is_none_or(|then| written - then > little)
    }
}

/// What hosts write.
struct Watch {
    shared: Weak<Shared>,
    quiet: Quiet,
    written: u64,
    quiet_looks: u32,
}

impl Watch {
    /// Whether hosts write little.
    fn look(&mut self, shared: &Shared) -> bool {
        let written = shared.statistics.written_blocks.get();
        let is_little = written - std::mem::replace(&mut self.written, written) <= self.quiet.most_blocks;
        self.quiet_looks = if is_little { self.quiet_looks.saturating_add(1) } else { 0 };
        self.quiet_looks >= self.quiet.looks
    }

    fn is_over(&self, shared: &Shared) -> bool {
        let written = shared.statistics.written_blocks.get() - self.written;
        written > self.quiet.most_blocks * u64::from(self.quiet.looks) || shared.stopped.get()
    }
}

/// Goes through what is new in all volumes. Whether it came to the end.
async fn pass(shared: &Rc<Shared>, watch: &Watch, order: &mut Order) -> Result<bool, StoreError> {
    let volumes: BTreeMap<VolumeId, Version> = {
        let contents = shared.contents.borrow();
        contents.volumes.iter().map(|(volume, state)| (*volume, state.newest)).collect()
    };
    order.through.retain(|volume, _| volumes.contains_key(volume));
    order.stopped_at.retain(|volume, _| volumes.contains_key(volume));
    for (volume, newest) in volumes {
        let since = order.through.get(&volume).copied().unwrap_or_default();
        let (first, through) = order.stopped_at.get(&volume).copied().unwrap_or((BlockAddress(0), newest));
        let mut next = Some(first).filter(|_| since != through);
        while let Some(at) = next {
            if watch.is_over(shared) || !has_room(shared) {
                order.stopped_at.insert(volume, (at, through));
                return Ok(false);
            }
            let map_changes =
                shared.contents.borrow().map.changed_since(volume, since, Version::GREATEST, at, 1);
            let changes = map_changes.await?;
            let Some(changed) = changes.runs.first().filter(|run| run.is_mapped) else {
                next = changes.next;
                shared.runtime.give_way().await;
                continue;
            };
            let window = BlockAddress(changed.address.0 / WINDOW_BLOCKS * WINDOW_BLOCKS);
            let began = shared.runtime.now();
            next = Some(window.offset(WINDOW_BLOCKS));
            match put_together(shared, volume, window).await? {
                Outcome::Moved => shared.runtime.sleep(shared.runtime.now().since(began)).await,
                Outcome::AsItWas => shared.runtime.give_way().await,
                Outcome::NoRoom => {
                    order.stopped_at.insert(volume, (window, through));
                    return Ok(false);
                }
            }
        }
        order.through.insert(volume, through);
        order.stopped_at.remove(&volume);
    }
    Ok(true)
}

/// Whether as much is free as writing needs, and will be when a window has been moved.
fn has_room(shared: &Shared) -> bool {
    shared.contents.borrow().segments.free_count() >= least_free(shared) + window_segments(shared)
}

/// Segments that the blocks of a window fill.
fn window_segments(shared: &Shared) -> usize {
    let blocks = shared.array.geometry().data_blocks(shared.members_for_writing());
    WINDOW_BLOCKS.div_ceil(blocks.max(1)) as usize
}

/// In how many runs so many blocks lie when they have been moved: each batch puts one on each of its disks.
fn runs_when_moved(blocks: usize, rows: usize, columns: usize) -> usize {
    let batch = MAX_BATCH_BLOCKS.min(rows * columns).max(1);
    blocks / batch * columns + (blocks % batch).min(columns)
}

/// Segments that hosts leave free while a window is moved.
struct Room<'a>(&'a Shared);

impl<'a> Room<'a> {
    fn keep(shared: &'a Shared) -> Option<Self> {
        // With headers, a last segment that is not full, and the one behind it.
        let window = window_segments(shared);
        let needed = window + window / 8 + 2;
        let free = shared.contents.borrow().segments.free_count();
        if mutant::is(Mutant::OrderTakesAllRoom) {
            return Some(Self(shared));
        }
        (free >= shared.keep_free()[FOREGROUND] + needed).then(|| {
            shared.kept_for_order.set(needed);
            Self(shared)
        })
    }
}

impl Drop for Room<'_> {
    fn drop(&mut self) {
        self.0.kept_for_order.set(0);
        self.0.work.notify();
    }
}

/// What became of a window.
enum Outcome {
    AsItWas,
    Moved,
    /// Hosts took the room meanwhile.
    NoRoom,
}

/// Moves the blocks of a window next to each other if they are scattered.
async fn put_together(
    shared: &Rc<Shared>,
    volume: VolumeId,
    from: BlockAddress,
) -> Result<Outcome, StoreError> {
    let entries = Rc::new(std::cell::RefCell::new(Vec::new()));
    let lookup = {
        let entries = entries.clone();
        let found = move |address: BlockAddress, shown: Option<(VolumeId, MapEntry)>| {
            if let Some((_, MapEntry { version, value: MapValue::Data { place, checksum } })) = shown {
                entries.borrow_mut().push((address, version, place, checksum));
            }
        };
        shared.contents.borrow().map.look_up(&Lineage::newest(volume), from, WINDOW_BLOCKS, found)
    };
    lookup.await?;
    let entries = entries.take();
    let is_next =
        |place: Place, next: Place| next == Place::of_row(place.segment(), place.slot(), place.row() + 1);
    let breaks = entries.windows(2).filter(|pair| !is_next(pair[0].2, pair[1].2)).count();
    let (rows, columns) = (shared.array.geometry().rows, data_columns(shared.members_for_writing()));
    let at_best = runs_when_moved(entries.len(), rows as usize, columns);
    if breaks * SHORT_RUN_BLOCKS < entries.len() || breaks < CLEARLY_BETTER * at_best {
        return Ok(Outcome::AsItWas);
    }
    let pieces = match read(shared, volume, None, from, WINDOW_BLOCKS).await {
        Ok(pieces) => pieces,
        // What can't be read stays where it is, and what is around it.
        Err(StoreError::Medium { .. }) => return Ok(Outcome::AsItWas),
        Err(error) => return Err(error),
    };
    let blocks: Vec<_> = pieces
        .iter()
        .flat_map(|piece| (0..piece.len()).step_by(BLOCK_SIZE).map(|at| piece.slice(at..at + BLOCK_SIZE)))
        .collect();
    let mut items = Vec::with_capacity(entries.len());
    for (address, version, _, checksum) in entries {
        let entry = Entry { volume, address, version, content: Content::Moved { checksum } };
        let data = blocks[(address.0 - from.0) as usize].clone();
        // It may have been overwritten since it was looked up.
        if Crc32::of(&data).bind(&entry.identity()) == checksum {
            items.push(Item { entry, payload: Some(data), new_blocks: 0 });
        }
    }
    if items.is_empty() {
        return Ok(Outcome::AsItWas);
    }
    // From here on nothing that is enqueued would ever be written.
    if shared.stopped.get() {
        return Err(StoreError::Offline);
    }
    // Else hosts could take what the blocks still need, these what only the cleaner may take, and nothing would come free again.
    let Some(_room) = Room::keep(shared) else { return Ok(Outcome::NoRoom) };
    add(&shared.statistics.moved_blocks, items.len() as u64);
    let (tracker, done) = Tracker::new();
    shared.log.borrow_mut().enqueue(CLEANING, Pending { items: items.into(), tracker });
    shared.work.notify();
    if !matches!(done.await, Ok(Ok(()))) {
        return Err(StoreError::Offline);
    }
    Ok(Outcome::Moved)
}

/// Blocks that are looked at, and moved, together: 4 MiB.
const WINDOW_BLOCKS: u64 = 1024;
/// Blocks are scattered when fewer than these lie together, on average.
const SHORT_RUN_BLOCKS: usize = 16;
/// They are moved when they will lie in so many times fewer runs.
const CLEARLY_BETTER: usize = 4;
/// Less than this part of what the pool holds is not worth another look.
const LITTLE_PART: u64 = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_has_a_run_on_each_disk() {
        assert_eq!(runs_when_moved(1024, 4096, 17), 4 * 17);
        assert_eq!(runs_when_moved(1024, 32, 3), 10 * 3 + 3, "as many as a segment has");
        assert_eq!([0, 2, 300].map(|blocks| runs_when_moved(blocks, 4096, 4)), [0, 2, 8]);
    }
}
