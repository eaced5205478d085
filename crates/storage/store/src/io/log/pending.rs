//! Appends that have not settled: their log records, and the tracker that acknowledges them.

use std::cell::OnceCell;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use gemel_base::units::BLOCK_SIZE;
use gemel_format::batch::{Content, Entry};
use gemel_format::block::Item;
use gemel_store_api::{Checksums, StoreError};

use crate::state::copies::PinnedBlocks;

/// Queued log records that are acknowledged together.
pub(crate) struct Pending {
    pub(crate) records: VecDeque<Record>,
    /// The number of their entries.
    pub(super) entries: usize,
    pub(crate) tracker: Rc<Tracker>,
}

/// A queued log record, or the data records of an extent.
pub(crate) struct Record {
    /// For an extent: its first entry, and the payload and reservation of all its blocks.
    pub(crate) item: Item,
    /// The checksums of an extent, each bound to its block's identity.
    pub(super) checksums: Checksums,
}

impl Pending {
    pub(super) fn new(records: Vec<Record>, tracker: Rc<Tracker>) -> Self {
        Self { entries: records.iter().map(Record::entries).sum(), records: records.into(), tracker }
    }
}

impl Record {
    /// The extent that begins at the block of `entry`. `data` must be aligned.
    pub(crate) fn extent(entry: Entry, data: Bytes, checksums: Checksums, new_blocks: u32) -> Self {
        assert_eq!(data.len(), checksums.len() * BLOCK_SIZE, "blocks are written whole");
        let entry = Entry { content: Content::Data { checksum: checksums[0] }, ..entry };
        Self { item: Item { entry, payload: Some(data), new_blocks }, checksums }
    }

    /// The number of its entries in a header.
    pub(crate) fn entries(&self) -> usize {
        self.checksums.len().max(1)
    }

    /// Takes the first `count` blocks of a longer extent. The rest keeps as much of the reservation as it can need.
    pub(super) fn split_to(&mut self, count: usize) -> Self {
        let (entry, new_blocks, all) = (self.item.entry.clone(), self.item.new_blocks, self.checksums);
        let (first, rest) = all.split_at(count);
        let mut data = self.item.payload.take().expect("an extent has data");
        let (taken, kept) = (data.split_to(count * BLOCK_SIZE), new_blocks.min(rest.len() as u32));
        let next = Entry { address: entry.address.offset(count as u64), ..entry.clone() };
        *self = Self::extent(next, data, rest.iter().copied().collect(), kept);
        Self::extent(entry, taken, first.iter().copied().collect(), new_blocks - kept)
    }
}

impl From<Item> for Record {
    fn from(item: Item) -> Self {
        match item.entry.content {
            Content::Data { checksum } => Self { item, checksums: Checksums::from_iter([checksum]) },
            _ => Self { item, checksums: Checksums::NONE },
        }
    }
}

/// The result of an append. The append takes effect even if this is dropped.
pub(crate) struct Completion(Rc<Tracker>);

impl Future for Completion {
    type Output = Result<(), StoreError>;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(result) = self.0.result.get() {
            return Poll::Ready(result.clone());
        }
        let known = self.0.waker.take().filter(|known| known.will_wake(context.waker()));
        self.0.waker.set(known.or_else(|| Some(context.waker().clone())));
        Poll::Pending
    }
}

/// Tracks an append until all batches that hold parts of it are durable.
pub(crate) struct Tracker {
    /// Parts that are queued or in flight.
    parts: Cell<usize>,
    /// Pins the locations of shared blocks against reuse until the append has settled.
    pins: RefCell<Vec<Rc<PinnedBlocks>>>,
    result: OnceCell<Result<(), StoreError>>,
    waker: Cell<Option<Waker>>,
}

impl Tracker {
    /// A tracker, and the receiver of the append's result.
    pub(crate) fn new() -> (Rc<Self>, Completion) {
        let (pins, result, waker) = Default::default();
        let tracker = Rc::new(Self { parts: Cell::new(1), pins, result, waker });
        (tracker.clone(), Completion(tracker))
    }

    /// Keeps `pins` until the append has settled.
    pub(super) fn hold(&self, pins: Vec<Rc<PinnedBlocks>>) {
        *self.pins.borrow_mut() = pins;
    }

    /// Records that a batch has taken only some of the queued records, which makes one more part.
    pub(super) fn split_part(&self) {
        self.parts.set(self.parts.get() + 1);
    }

    /// Records that one part has settled. The last part completes the append.
    pub(super) fn part_settled(&self) {
        self.parts.set(self.parts.get() - 1);
        if self.parts.get() == 0 {
            self.complete(Ok(()));
        }
    }

    /// Completes the append with `result`, unless it was completed before.
    pub(super) fn complete(&self, result: Result<(), StoreError>) {
        self.result.get_or_init(|| result);
        self.pins.take();
        self.waker.take().into_iter().for_each(Waker::wake);
    }
}
