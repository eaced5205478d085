//! Fills a batch with queued log records, as far as its height and its header allow.

use std::collections::VecDeque;
use std::rc::Rc;

use gemel_array::geometry::StripeLayout;
use gemel_array::superblock::LogKey;
use gemel_format::batch::{MAX_ENTRIES, header_blocks, height};
use gemel_format::mac::MAC_ENTRIES;
use gemel_format::new_stripe::NewStripe;
use gemel_format::pack::{BatchSize, Packing, SECTORS};

use super::MAX_BATCH_BLOCKS;
use super::pending::{Pending, Record, Tracker};

/// The contents of a batch that is being built.
pub(crate) struct BatchContents {
    pub(crate) items: Vec<Record>,
    /// The number of their entries, and how many of those have a payload.
    records: usize,
    payloads: usize,
    pub(super) trackers: Vec<Rc<Tracker>>,
    /// The maximum height, and the data columns.
    rows: usize,
    columns: usize,
    /// The maximum number of payload blocks.
    pub(crate) max_blocks: usize,
    /// The log key, while it may take compressed blocks.
    key: Option<LogKey>,
    /// It ends with compressed blocks, whose places depend on its size.
    is_closed: bool,
}

impl BatchContents {
    pub(crate) fn new(rows: usize, columns: usize) -> Self {
        Self {
            items: Vec::new(),
            records: 0,
            payloads: 0,
            trackers: Vec::new(),
            rows,
            columns,
            max_blocks: MAX_BATCH_BLOCKS,
            key: None,
            is_closed: false,
        }
    }

    pub(super) fn with_max_blocks(self, max_blocks: usize) -> Self {
        Self { max_blocks, ..self }
    }

    pub(crate) fn records(&self) -> usize {
        self.records
    }

    /// The number of entries in its header.
    pub(super) fn entries(&self) -> usize {
        MAC_ENTRIES + self.records
    }

    /// The number of payload blocks.
    pub(crate) fn blocks(&self) -> usize {
        self.payloads
    }

    /// Moves the payload into `stripe`. Records that settling reads keep theirs.
    pub(super) fn lay_out(&mut self, layout: StripeLayout, stripe: &mut NewStripe) {
        let rows =
            (height(self.entries(), self.payloads, layout.data_columns()), header_blocks(self.entries()));
        let payload = self.items.iter_mut().filter_map(|Record { item, .. }| {
            let piece = if item.entry.has_record() { item.payload.clone() } else { item.payload.take() };
            Some((piece?, &item.entry.content))
        });
        stripe.begin(layout, rows, payload);
    }

    /// Takes queued records while they fit, and while `may_go` accepts the remaining records of the first append.
    pub(super) fn take(&mut self, queue: &mut VecDeque<Pending>, may_go: impl Fn(&VecDeque<Record>) -> bool) {
        while let Some(pending) = queue.front_mut().filter(|pending| may_go(&pending.records))
            && self.take_append(pending, self.max_blocks, &may_go)
        {
            queue.pop_front();
        }
    }

    /// Takes queued moves while they fit, compressed or not.
    pub(super) fn take_moves(&mut self, moves: &mut VecDeque<Pending>, key: LogKey) {
        self.key = Some(key);
        self.take(moves, |_| true);
    }

    /// Fills the rest of the last row with moves.
    pub(super) fn pad_with(&mut self, moves: &mut VecDeque<Pending>) {
        if self.records > 0 {
            self.rows = height(self.entries(), self.payloads, self.columns);
            // They may overtake a staged batch, which a loss must not.
            self.take(moves, |moves| is_isolated_move(moves) && moves[0].item.payload.is_some());
        }
    }

    /// Takes the records of one append while they fit, the batch has at most `max_blocks` blocks, and `may_go` accepts
    /// the remaining ones. Returns whether it took all.
    pub(crate) fn take_append(
        &mut self,
        pending: &mut Pending,
        max_blocks: usize,
        may_go: impl Fn(&VecDeque<Record>) -> bool,
    ) -> bool {
        let (before, records) = (self.records, &mut pending.records);
        self.items.reserve(records.len().min(MAX_BATCH_BLOCKS));
        while let Some(record) =
            records.front().filter(|record| !record.item.is_compressed() && may_go(records))
        {
            let (entries, each) = (record.entries(), usize::from(record.item.payload.is_some()));
            let Some(count) = (1..=entries).rfind(|count| self.count_in(*count, count * each, max_blocks))
            else {
                break;
            };
            self.items.extend(if count < entries {
                Some(records[0].split_to(count))
            } else {
                records.pop_front()
            });
            pending.entries -= count;
        }
        if let Some(key) = self
            .key
            .filter(|_| !self.is_closed && records.front().is_some_and(|record| record.item.is_compressed()))
        {
            self.take_compressed(records, key, max_blocks);
            pending.entries = records.len();
        }
        let is_complete = records.is_empty();
        if is_complete || self.records > before {
            if !is_complete {
                pending.tracker.split_part();
            }
            self.trackers.push(pending.tracker.clone());
        }
        is_complete
    }

    /// Ends the batch with as many of these compressed blocks as fit.
    fn take_compressed(&mut self, moves: &mut VecDeque<Record>, key: LogKey, max_blocks: usize) {
        let before = BatchSize { entries: self.entries(), payloads: self.payloads };
        let all = Vec::from_iter(moves.iter().take(max_blocks * SECTORS).map(|record| record.item.clone()));
        let mut best = None;
        // The counts between these are undecided.
        let (mut fitting, mut too_many) = (0, all.len() + 1);
        let mut count = too_many - 1;
        while count > fitting {
            let packing = Packing::of(&all[..count], before, self.columns);
            match self.has_room(packing.size, max_blocks) {
                true => (fitting, best) = (count, Some(packing)),
                false => too_many = count,
            }
            count = fitting.midpoint(too_many);
        }
        let Some(packing) = best else { return };
        let items = packing.into_items(&all[..fitting], key);
        (self.records, self.payloads, self.is_closed) =
            (self.records + items.len(), self.payloads + items.len(), true);
        self.items.extend(items.into_iter().map(Record::from));
        moves.drain(..fitting);
    }

    fn has_room(&self, BatchSize { entries, payloads }: BatchSize, max_blocks: usize) -> bool {
        let header = header_blocks(entries);
        header <= self.rows
            && header + payloads <= self.rows * self.columns
            && payloads <= max_blocks
            && entries <= MAX_ENTRIES
    }

    /// Counts more records and payload blocks, if they fit.
    fn count_in(&mut self, records: usize, payloads: usize, max_blocks: usize) -> bool {
        let (entries, payloads) = (self.entries() + records, self.payloads + payloads);
        let fits = !self.is_closed && self.has_room(BatchSize { entries, payloads }, max_blocks);
        if fits {
            (self.records, self.payloads) = (self.records + records, payloads);
        }
        fits
    }
}

/// Whether the first move is neither the last one nor followed by the adjacent block. Adjacent blocks must stay
/// together.
fn is_isolated_move(moves: &VecDeque<Record>) -> bool {
    let name =
        |index: usize| moves.get(index).map(|Record { item, .. }| (item.entry.volume, item.entry.address));
    matches!((name(0), name(1)), (Some((volume, address)), Some(next)) if next != (volume, address.offset(1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::batch::{Content, Entry};
    use crate::io::log::Completion;
    use gemel_base::checksum::Crc32;
    use gemel_base::units::{BlockAddress, Version, VolumeId};
    use gemel_format::block::Item;
    use gemel_format::stripe::zero_block;

    fn waiting(addresses: &[u64]) -> (VecDeque<Pending>, Completion) {
        let item = |address: &u64| {
            let (volume, address, version) = (VolumeId(1), BlockAddress(*address), Version::default());
            let entry = Entry { volume, address, version, content: Content::Moved { checksum: Crc32(0) } };
            Item { entry, payload: Some(zero_block()), new_blocks: 0 }
        };
        let (tracker, done) = Tracker::new();
        ([Pending::new(addresses.iter().map(item).map(Record::from).collect(), tracker)].into(), done)
    }

    #[test]
    fn moves_fill_a_row_except_adjacent_ones_and_the_last() {
        for (moves, taken) in
            [(&[10, 20, 30, 40, 50][..], 3), (&[10, 20, 21, 40], 1), (&[10, 20], 1), (&[10], 0)]
        {
            let (mut contents, (mut moves, done)) = (BatchContents::new(100, 5), waiting(moves));
            contents.take(&mut waiting(&[1]).0, |_| true);
            contents.pad_with(&mut moves);
            assert_eq!(contents.items.len(), 1 + taken);
            contents.trackers.iter().for_each(|tracker| tracker.part_settled());
            assert_eq!(futures::FutureExt::now_or_never(done), None, "the others are still to be moved");
        }
    }

    /// A rebuild sends an empty append to make the cleaner's head leave its segment.
    #[test]
    fn an_empty_append_waits_for_a_batch_of_its_own_head() {
        let (mut contents, (mut moves, _done)) = (BatchContents::new(100, 5), waiting(&[]));
        contents.take(&mut moves, is_isolated_move);
        assert_eq!((moves.len(), contents.trackers.len()), (1, 0));
        contents.take(&mut moves, |_| true);
        assert_eq!((moves.len(), contents.trackers.len()), (0, 1));
    }
}
