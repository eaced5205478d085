//! Appends that have not settled: their log records, and the tracker that acknowledges them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use futures::channel::oneshot;

use gemel_base::units::{Version, VolumeId};
use gemel_store_api::StoreError;
use gemel_store_api::extent::Extent;

use crate::format::block::Item;
use crate::state::copies::PinnedBlocks;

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

/// The result of an append. It is cancelled only if the log is dropped.
pub(crate) type Completion = oneshot::Receiver<Result<(), StoreError>>;

/// Tracks an append until all batches that hold parts of it are durable.
pub(crate) struct Tracker {
    /// Parts that are queued or in flight.
    parts: Cell<usize>,
    /// Pins the locations of shared blocks against reuse until the append has settled.
    pins: RefCell<Vec<Rc<PinnedBlocks>>>,
    done: RefCell<Option<oneshot::Sender<Result<(), StoreError>>>>,
}

impl Tracker {
    /// A tracker, and the receiver of the append's result.
    pub(crate) fn new() -> (Rc<Self>, Completion) {
        let (sender, receiver) = oneshot::channel();
        let (parts, pins) = (Cell::new(1), RefCell::default());
        (Rc::new(Self { parts, pins, done: RefCell::new(Some(sender)) }), receiver)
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
        if let Some(sender) = self.done.borrow_mut().take() {
            // The caller may have dropped its future. The append takes effect regardless.
            let _ = sender.send(result);
        }
    }
}
