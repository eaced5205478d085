//! Appends that have not settled: their log records, and the tracker that acknowledges them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use futures::channel::oneshot;

use gemel_base::units::{BLOCK_SIZE, Version, VolumeId};
use gemel_store_api::StoreError;
use gemel_store_api::extent::Extent;

use crate::batch::Entry;
use crate::sharing::PinnedBlocks;

/// Queued log records that are acknowledged together.
pub(crate) struct Pending {
    pub(crate) records: Records,
    pub(crate) tracker: Rc<Tracker>,
}

/// The log records of an append.
pub(crate) enum Records {
    Items(VecDeque<Item>),
    Run(DataRun),
}

/// The data records of consecutive blocks of an extent.
pub(crate) struct DataRun {
    pub(crate) volume: VolumeId,
    pub(crate) version: Version,
    pub(super) extent: Extent,
    /// Their indexes in the extent.
    pub(super) blocks: Range<usize>,
    /// As in [`Item`].
    pub(super) new_blocks: u32,
}

impl Records {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Items(items) => items.len(),
            Self::Run(run) => run.blocks.len(),
        }
    }
}

impl DataRun {
    pub(crate) fn new(volume: VolumeId, version: Version, extent: Extent, new_blocks: u32) -> Self {
        Self { volume, version, blocks: 0..extent.checksums().len(), extent, new_blocks }
    }

    /// Takes the first `count` blocks. The rest keeps as much of the reservation as it can need.
    pub(super) fn split_off(&mut self, count: usize) -> Self {
        let blocks = self.blocks.start..self.blocks.start + count;
        self.blocks.start = blocks.end;
        let new_blocks = self.new_blocks.saturating_sub(self.blocks.len() as u32);
        self.new_blocks -= new_blocks;
        Self { extent: self.extent.clone(), blocks, new_blocks, ..*self }
    }
}

/// One queued log record.
#[derive(Clone)]
pub(crate) struct Item {
    pub(crate) entry: Entry,
    /// The payload block, if the entry has one: `BLOCK_SIZE` bytes, block-aligned. A move may have a shorter
    /// [frame](crate::compression::frame) instead.
    pub(crate) payload: Option<Bytes>,
    /// The number of blocks for which new space was reserved.
    pub(crate) new_blocks: u32,
}

impl Item {
    pub(crate) fn is_compressed(&self) -> bool {
        self.payload.as_ref().is_some_and(|payload| payload.len() < BLOCK_SIZE)
    }
}

/// The result of an append. It is cancelled only if the log is dropped.
pub(crate) type Completion = oneshot::Receiver<Result<(), StoreError>>;

/// Tracks an append until all batches that hold parts of it are durable.
pub(crate) struct Tracker {
    /// Parts that are queued or in flight.
    parts: Cell<usize>,
    /// Pins the locations of shared blocks against reuse until the append has settled.
    shared: RefCell<Vec<Rc<PinnedBlocks>>>,
    done: RefCell<Option<oneshot::Sender<Result<(), StoreError>>>>,
}

impl Tracker {
    /// A tracker, and the receiver of the append's result.
    pub(crate) fn new() -> (Rc<Self>, Completion) {
        let (sender, receiver) = oneshot::channel();
        let (parts, shared) = (Cell::new(1), RefCell::default());
        (Rc::new(Self { parts, shared, done: RefCell::new(Some(sender)) }), receiver)
    }

    /// Keeps `shared` pinned until the append has settled.
    pub(super) fn hold(&self, shared: Vec<Rc<PinnedBlocks>>) {
        *self.shared.borrow_mut() = shared;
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
        if let Some(sender) = self.done.borrow_mut().take() {
            // The caller may have dropped its future. The append takes effect regardless.
            let _ = sender.send(result);
        }
    }
}
