//! The log: it takes appends, writes them in batches, and acknowledges them in order.
//!
//! A batch is *settled* once it is durable and its records have been applied to the map. An append is acknowledged when
//! its last batch has settled. Admission happens before an append gets here.
//!
//! Foreground writes and the cleaner's moves go to different heads, to separate hot and cold data, but they form one
//! chain. The one exception: queued moves may fill the space that a foreground batch would pad with zeros.
//!
//! With a fast tier, the foreground head is on that tier whenever it has space. That head also takes promotions, and the
//! cleaner's head also takes the writes of volumes that are kept off the fast tier.

mod assembly;
mod chain;
mod filling;
mod heads;
mod pacing;
mod pending;
mod placement;
mod staging;
mod writer;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use gemel_array::Array;
use gemel_base::histogram::Histogram;
use gemel_base::signal::Signal;
use gemel_base::units::VolumeId;

use super::batch::HEADS;
use super::mac::{Authenticator, KeyRecord};
use super::root::LogPosition;
use super::segments::SegmentTable;
use super::sharing::PinnedBlocks;
use chain::Chain;
use pacing::Pacing;

pub(crate) use filling::BatchContents;
pub(crate) use pacing::Meter;
pub(crate) use pending::{Completion, DataRun, Item, Pending, Records, Tracker};
pub(crate) use writer::start;

pub(crate) use gemel_space::{CLEANING, FOREGROUND};

/// The queue of moves to the fast tier. The other two queues have the numbers of their heads.
pub(crate) const PROMOTION: usize = 2;

/// Maximum payload blocks in a batch. 1 MiB bounds how long a small write waits behind a large one.
pub(crate) const MAX_BATCH_BLOCKS: usize = 256;

/// The owner of the log's state. Only its own tasks (`writer`) build, write and settle batches.
pub(crate) struct Log {
    chain: RefCell<Chain>,
    /// Notified when there is something to write, or space for it.
    work: Signal,
    /// Notified when a batch has been written.
    written: Signal,
    /// Per head: whether the last attempt to build a batch found no space.
    stalled: [Cell<bool>; HEADS],
    /// Whether a stall has been found to be permanent.
    was_stuck: Cell<bool>,
    /// No batch may start.
    is_paused: Cell<bool>,
    pacing: Pacing,
    allows_narrow_stripes: Cell<bool>,
    allows_dense_format: Cell<bool>,
    /// In nanoseconds.
    flush_latency: RefCell<Histogram>,
}

/// Keeps batches from starting while it exists.
pub(crate) struct Pause<'a> {
    log: &'a Log,
    progress: &'a Signal,
}

impl Log {
    /// A log on `array` that continues at `position`. It writes only full stripes until narrow ones are allowed.
    pub(crate) fn new(
        array: &Array,
        authenticator: Arc<Authenticator>,
        position: &LogPosition,
        segments: &SegmentTable,
    ) -> Self {
        Self {
            chain: RefCell::new(Chain::new(
                (array.pool(), array.log_key()),
                authenticator,
                position,
                (segments, array.parity()),
            )),
            work: Signal::default(),
            written: Signal::default(),
            stalled: Default::default(),
            was_stuck: Cell::new(false),
            is_paused: Cell::new(false),
            pacing: Pacing::default(),
            allows_narrow_stripes: Cell::new(false),
            allows_dense_format: Cell::new(false),
            flush_latency: RefCell::default(),
        }
    }

    /// Queues a foreground append, and keeps `shared` pinned until it has settled. With `volume`, it may be reordered
    /// with the writes of other volumes. The store must not have stopped.
    pub(crate) fn append(
        &self,
        volume: Option<VolumeId>,
        records: Records,
        shared: Vec<Rc<PinnedBlocks>>,
    ) -> Completion {
        let (tracker, done) = Tracker::new();
        tracker.hold(shared);
        self.chain.borrow_mut().enqueue_append(volume, Pending { records, tracker });
        self.work.notify();
        done
    }

    /// Queues moves, which keep their order with all other records of `queue`. The store must not have stopped.
    pub(crate) fn append_moves(&self, queue: usize, mut items: Vec<Item>) -> Completion {
        // They end a batch, so they must not alternate with others.
        items.sort_by_key(Item::is_compressed);
        let (tracker, done) = Tracker::new();
        self.chain.borrow_mut().enqueue(queue, Pending { records: Records::Items(items.into()), tracker });
        self.work.notify();
        done
    }

    /// The position after the last batch built.
    pub(crate) fn position(&self) -> LogPosition {
        self.chain.borrow().position()
    }

    /// The number of the last batch that is durable and settled. All earlier ones are too.
    pub(crate) fn durable(&self) -> u64 {
        self.chain.borrow().durable()
    }

    /// Whether nothing is queued or in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.chain.borrow().is_idle()
    }

    /// Whether any batch has been built but has not settled.
    pub(crate) fn has_batches_in_flight(&self) -> bool {
        self.chain.borrow().has_batches_in_flight()
    }

    /// The number of the cleaner's moves that are in no batch yet.
    pub(crate) fn queued_moves(&self) -> usize {
        self.chain.borrow().queued_moves()
    }

    /// Whether `head` waits for a free segment.
    pub(crate) fn is_stalled(&self, head: usize) -> bool {
        self.stalled[head].get()
    }

    /// Whether hosts are throttled to the cleaner's rate, or wait for it.
    pub(crate) fn is_cleaning_urgent(&self) -> bool {
        self.pacing.is_on() || self.is_stalled(FOREGROUND)
    }

    /// Records that nothing can end a stall. Returns whether this is the first time.
    pub(crate) fn note_stuck(&self) -> bool {
        !self.was_stuck.replace(true)
    }

    /// Keeps batches from starting. `progress` is notified at the end of the pause.
    pub(crate) fn pause<'a>(&'a self, progress: &'a Signal) -> Pause<'a> {
        self.is_paused.set(true);
        Pause { log: self, progress }
    }

    /// The signal that makes the writer try again. Notify it when what kept a batch from starting has changed.
    pub(crate) fn work(&self) -> &Signal {
        &self.work
    }

    /// Wakes the log's tasks, so that they notice that the store has stopped.
    pub(crate) fn wake_tasks(&self) {
        self.work.notify();
        self.written.notify();
    }

    /// Sets whether small batches may be written as narrow stripes.
    pub(crate) fn allow_narrow_stripes(&self, is_allowed: bool) {
        self.allows_narrow_stripes.set(is_allowed);
    }

    /// Sets whether the pool may use shared rows, staged batches and tables with runs.
    pub(crate) fn allow_dense_format(&self, is_allowed: bool) {
        self.allows_dense_format.set(is_allowed);
    }

    /// Whether it may.
    pub(crate) fn allows_dense_format(&self) -> bool {
        self.allows_dense_format.get()
    }

    /// Gives all later batches keyed checksums. None may be in flight.
    pub(crate) fn begin_keyed(&self, record: KeyRecord) {
        self.chain.borrow_mut().begin_keyed(record);
        self.stalled[CLEANING].set(false);
    }

    /// The pool's MAC key, which checkpoints use too.
    pub(crate) fn authenticator(&self) -> Arc<Authenticator> {
        self.chain.borrow().authenticator()
    }

    /// The duration of each flush so far, in nanoseconds.
    pub(crate) fn flush_latency(&self) -> Histogram {
        self.flush_latency.borrow().clone()
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.log.is_paused.set(false);
        self.log.work.notify();
        self.progress.notify();
    }
}
