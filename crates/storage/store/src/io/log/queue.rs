//! The queue of foreground appends, in which volumes get fair shares of the log.
//!
//! Guarantees: the appends of one volume keep their order. Writes of different volumes may overtake each other. Any
//! other append is a barrier: it overtakes nothing, and nothing overtakes it.
//!
//! Volumes take turns, one append at a time. Small appends go first, in up to half of a batch. Batches settle in order,
//! so a small write also waits for the large ones in flight; [`BulkWindow`] limits those.

use std::collections::VecDeque;
use std::time::Duration;

use foldhash::HashMap;

use gemel_array::mutant::{self, Mutant};
use gemel_base::units::VolumeId;

use super::MAX_BATCH_BLOCKS;
use super::filling::BatchContents;
use super::pending::Pending;

/// The queued appends.
#[derive(Default)]
pub(crate) struct AppendQueue {
    /// The writes before the first barrier. No lane is empty.
    lanes: HashMap<VolumeId, VecDeque<Pending>>,
    /// The memory of the last lane that became empty.
    spare: VecDeque<Pending>,
    /// The volumes that have a lane, in the order of their next turns.
    turns: VecDeque<VolumeId>,
    /// The first barrier and everything after it. A barrier has no volume.
    behind: VecDeque<(Option<VolumeId>, Pending)>,
    records: usize,
    pub(crate) window: BulkWindow,
}

impl AppendQueue {
    /// Queues a write to `volume`, or a barrier if that is `None`.
    pub(crate) fn push(&mut self, volume: Option<VolumeId>, append: Pending) {
        self.records += append.entries;
        volume.into_iter().for_each(|volume| self.window.note_append(volume, is_small(&append)));
        match volume {
            Some(volume) if self.behind.is_empty() || mutant::is(Mutant::WriteOvertakesBarrier) => {
                self.push_to_lane(volume, append);
            }
            _ => self.behind.push_back((volume, append)),
        }
    }

    fn push_to_lane(&mut self, volume: VolumeId, append: Pending) {
        let lane = self.lanes.entry(volume).or_insert_with(|| std::mem::take(&mut self.spare));
        if lane.is_empty() {
            self.turns.push_back(volume);
        }
        lane.push_back(append);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.turns.is_empty() && self.behind.is_empty()
    }

    /// The number of queued log records.
    pub(crate) fn records(&self) -> usize {
        self.records
    }

    /// Whether the next batch would take anything, if `bulk_in_flight` blocks of large writes have not settled.
    pub(crate) fn is_ready(&self, bulk_in_flight: usize) -> bool {
        let has_small = || self.lanes.values().any(|lane| lane.front().is_some_and(is_small));
        match self.turns.is_empty() {
            true => !self.behind.is_empty(),
            false => self.window.allowed(bulk_in_flight) > 0 || has_small(),
        }
    }

    /// Removes all appends.
    pub(crate) fn drain(&mut self) -> Vec<Pending> {
        let Self { mut lanes, turns, behind, .. } = std::mem::take(self);
        let writes = turns.into_iter().filter_map(|volume| lanes.remove(&volume)).flatten();
        writes.chain(behind.into_iter().map(|(_, append)| append)).collect()
    }

    /// The volume whose write is next, if `bulk_in_flight` blocks of large writes have not settled.
    pub(crate) fn next_volume(&self, bulk_in_flight: usize) -> Option<VolumeId> {
        let takes_bulk = self.window.allowed(bulk_in_flight) > 0;
        self.turns.iter().copied().find(|volume| takes_bulk || is_small(&self.lanes[volume][0]))
    }

    /// Fills a batch with barriers, and with the writes of the volumes that `is_wanted` selects. Returns the number of
    /// blocks of large writes that it got.
    pub(crate) fn fill(
        &mut self,
        batch: &mut BatchContents,
        bulk_in_flight: usize,
        is_wanted: &impl Fn(VolumeId) -> bool,
    ) -> usize {
        let (before, allowed) = (batch.records(), self.window.allowed(bulk_in_flight));
        let mut bulk = 0;
        self.window.batches += 1;
        loop {
            self.take_turns(batch, batch.max_blocks / 2, 0, is_wanted);
            bulk += self.take_turns(batch, batch.max_blocks, allowed.saturating_sub(bulk), is_wanted);
            let Some((_, barrier)) = self.behind.front_mut().filter(|_| self.turns.is_empty()) else { break };
            if !batch.take_append(barrier, batch.max_blocks, |_| true) {
                break;
            }
            self.behind.pop_front();
            while let Some(volume) = self.behind.front().and_then(|(volume, _)| *volume)
                && let Some((_, append)) = self.behind.pop_front()
            {
                self.push_to_lane(volume, append);
            }
        }
        self.records -= batch.records() - before;
        bulk
    }

    /// Takes one append from each volume in turn, until the batch has `max_blocks` blocks. Takes at most `max_bulk`
    /// blocks of large writes, and returns their number.
    fn take_turns(
        &mut self,
        batch: &mut BatchContents,
        max_blocks: usize,
        max_bulk: usize,
        is_wanted: &impl Fn(VolumeId) -> bool,
    ) -> usize {
        // The volumes before this position have had to pass, and keep their places.
        let (mut position, mut bulk) = (0, 0);
        while let Some(volume) = self.turns.get(position).copied().filter(|_| batch.blocks() < max_blocks) {
            let lane = self.lanes.get_mut(&volume).expect("a volume with a turn has a lane");
            let (before, is_small) = ((batch.records(), batch.blocks()), is_small(&lane[0]));
            if (!is_small && bulk >= max_bulk) || !is_wanted(volume) {
                position += 1;
                continue;
            }
            let limit = if is_small { batch.max_blocks } else { before.1.saturating_add(max_bulk - bulk) };
            let is_complete = batch.take_append(&mut lane[0], limit.min(batch.max_blocks), |_| true);
            if batch.records() == before.0 {
                break; // the batch is full
            }
            bulk += if is_small { 0 } else { batch.blocks() - before.1 };
            if is_complete {
                lane.pop_front();
            }
            self.turns.remove(position);
            match lane.is_empty() {
                true => self.spare = self.lanes.remove(&volume).unwrap_or_default(),
                false => self.turns.push_back(volume),
            }
        }
        bulk
    }
}

fn is_small(append: &Pending) -> bool {
    append.entries <= SMALL_BLOCKS
}

/// Limits the blocks of large writes in flight while another volume has small writes.
///
/// The limit follows the disks: it shrinks while batches take several times as long as a small one alone does. Hard
/// disks, on which a large batch takes little longer than a small one, therefore keep their throughput.
pub(crate) struct BulkWindow {
    blocks: usize,
    /// The moving average of the latency of a small batch on idle disks.
    base: Option<Duration>,
    /// The number of foreground batches so far.
    batches: u64,
    /// The last two volumes with a small write, and the value of `batches` at that time.
    small: [Option<(VolumeId, u64)>; 2],
    /// The last volume with a large write.
    bulk: Option<VolumeId>,
}

impl Default for BulkWindow {
    fn default() -> Self {
        Self { blocks: MAX_BATCH_BLOCKS, base: None, batches: 0, small: [None; 2], bulk: None }
    }
}

impl BulkWindow {
    fn note_append(&mut self, volume: VolumeId, is_small: bool) {
        if !is_small {
            self.bulk = Some(volume);
            return;
        }
        if self.small[0].is_some_and(|(last, _)| last != volume) {
            self.small[1] = self.small[0];
        }
        self.small[0] = Some((volume, self.batches));
    }

    /// Whether one volume has recently had a small write, and another a large one.
    fn is_contended(&self) -> bool {
        let is_rival = |(volume, batch): &(VolumeId, u64)| {
            Some(*volume) != self.bulk && self.batches - batch < RECENT_BATCHES
        };
        self.small.iter().flatten().any(is_rival)
    }

    /// The blocks of large writes that the next batch may take.
    fn allowed(&self, in_flight: usize) -> usize {
        match self.blocks.saturating_sub(in_flight) {
            _ if !self.is_contended() => usize::MAX,
            blocks if blocks < MIN_WINDOW_BLOCKS / 2 => 0,
            blocks => blocks,
        }
    }

    /// Records the latency of a small batch that had the disks to itself.
    pub(crate) fn note_small_batch(&mut self, latency: Duration) {
        // One stall must not distort the average.
        self.base = Some(self.base.map_or(latency, |base| (base * 7 + latency.min(base * 2)) / 8));
    }

    /// Records the latency of a batch with large writes.
    pub(crate) fn note_bulk_batch(&mut self, latency: Duration) {
        if self.is_contended() {
            let is_slow = self.base.is_some_and(|base| latency > base * MAX_SLOWDOWN);
            let blocks = if is_slow { self.blocks * 3 / 4 } else { self.blocks + SMALL_BLOCKS };
            self.blocks = blocks.clamp(MIN_WINDOW_BLOCKS, MAX_WINDOW_BLOCKS);
        }
    }
}

/// Maximum blocks of a small write: 64 KiB.
pub(crate) const SMALL_BLOCKS: usize = 16;
const MIN_WINDOW_BLOCKS: usize = 64;
const MAX_WINDOW_BLOCKS: usize = 4 * MAX_BATCH_BLOCKS;
/// The window shrinks if a batch takes more than this multiple of a small batch's latency.
const MAX_SLOWDOWN: u32 = 3;
/// A small write limits large ones for this many batches.
const RECENT_BATCHES: u64 = 32;

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::batch::{Content, Entry};
    use crate::io::log::{Item, Record, Tracker};
    use gemel_base::checksum::Crc32;
    use gemel_base::units::{BlockAddress, Version};
    use gemel_format::stripe::zero_block;

    fn push(queue: &mut AppendQueue, volume: u32, blocks: u64, is_barrier: bool) {
        let (volume, content) = (VolumeId(volume), Content::Data { checksum: Crc32(0) });
        let entry =
            |address| Entry { volume, address: BlockAddress(address), version: Version::default(), content };
        let items = (0..blocks).map(|address| Item {
            entry: entry(address),
            payload: Some(zero_block()),
            new_blocks: 0,
        });
        queue.push(
            (!is_barrier).then_some(volume),
            Pending::new(items.map(Record::from).collect(), Tracker::new().0),
        );
    }

    /// The volumes in the next batch, with their numbers of consecutive blocks.
    fn next_batch(queue: &mut AppendQueue, bulk_in_flight: usize) -> Vec<(u32, usize)> {
        let mut batch = BatchContents::new(1000, 3);
        queue.fill(&mut batch, bulk_in_flight, &|_| true);
        let runs = batch.items.chunk_by(|one, other| one.item.entry.volume == other.item.entry.volume);
        runs.map(|run| (run[0].item.entry.volume.0, run.len())).collect()
    }

    #[test]
    fn a_small_write_overtakes_the_large_writes_of_another_volume() {
        let mut queue = AppendQueue::default();
        (0..8).for_each(|_| push(&mut queue, 1, 256, false));
        push(&mut queue, 2, 2, false);
        assert_eq!(next_batch(&mut queue, 0), [(2, 2), (1, 254)]);
    }

    #[test]
    fn large_writers_take_turns_however_much_each_has_queued() {
        let mut queue = AppendQueue::default();
        (0..8).for_each(|_| push(&mut queue, 1, 256, false));
        (0..2).for_each(|_| push(&mut queue, 2, 256, false));
        let volumes: Vec<u32> = (0..5).map(|_| next_batch(&mut queue, 0)[0].0).collect();
        assert_eq!(volumes, [1, 2, 1, 2, 1]);
    }

    #[test]
    fn small_writes_do_not_starve_a_large_one() {
        let mut queue = AppendQueue::default();
        (0..1000).for_each(|_| push(&mut queue, 2, 1, false));
        push(&mut queue, 1, 256, false);
        assert_eq!(next_batch(&mut queue, 0), [(2, 128), (1, 128)]);
    }

    #[test]
    pub(crate) fn nothing_crosses_a_barrier() {
        let mut queue = AppendQueue::default();
        push(&mut queue, 1, 300, false);
        push(&mut queue, 2, 1, true);
        push(&mut queue, 3, 1, false);
        assert_eq!(next_batch(&mut queue, 0), [(1, 256)]);
        assert_eq!(next_batch(&mut queue, 0), [(1, 44), (2, 1), (3, 1)]);
        assert!(queue.is_empty() && queue.records() == 0);
    }

    #[test]
    fn large_writes_are_limited_only_while_they_delay_small_ones() {
        let mut queue = AppendQueue::default();
        (0..64).for_each(|_| push(&mut queue, 1, 256, false));
        assert!(queue.is_ready(768));
        push(&mut queue, 2, 1, false);
        queue.window.note_small_batch(Duration::from_millis(1));
        (0..10).for_each(|_| queue.window.note_bulk_batch(Duration::from_millis(5)));
        assert_eq!(next_batch(&mut queue, 0), [(2, 1), (1, MIN_WINDOW_BLOCKS)]);
        assert!(!queue.is_ready(MIN_WINDOW_BLOCKS));
        (0..100).for_each(|_| queue.window.note_bulk_batch(Duration::from_millis(2)));
        assert!(queue.is_ready(768));
    }
}
