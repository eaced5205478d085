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
mod batch;
mod chain;
mod filling;
mod heads;
mod pacing;
mod pending;
mod placement;
mod queue;
mod settling;
mod starting;
mod writer;

use std::cell::{Cell, RefCell};
use std::future::Future;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;

use futures::FutureExt;
use gemel_base::histogram::Histogram;
use gemel_base::units::VolumeId;
use gemel_budget::pacing::Pacing;
use gemel_budget::stall::{Progress, WriteStall};
use gemel_format::batch::{Content, Entry, HEADS};
use gemel_format::block::Item;
use gemel_format::mac::{Authenticator, KeyRecord};
use gemel_format::root::LogPosition;
use gemel_segments::Segments;
use gemel_space::{CLEANING, FOREGROUND};
use gemel_store_api::StoreError;
use pending::{Pending, Tracker};

use crate::base::env::Env;
use crate::base::part;
use crate::base::statistics::add;
use crate::state::contents::Contents;
use crate::state::copies::PinnedBlocks;
use crate::state::space::Space;
use crate::state::tiers::Tiers;

pub(crate) use chain::Chain;
pub(crate) use pacing::Meter;
pub(crate) use pending::{Completion, Record};
#[cfg(test)]
pub(crate) use queue::tests;

/// The queue of moves to the fast tier. The other two queues have the numbers of their heads.
pub(crate) const PROMOTION: usize = 2;

/// Maximum payload blocks in a batch. 1 MiB bounds how long a small write waits behind a large one.
pub(crate) const MAX_BATCH_BLOCKS: usize = 256;

part! {
    /// The owner of the log's state. Only its own task (`writer`) builds, writes and settles batches.
    pub(crate) struct Log {
        /// Per head: whether the last attempt to build a batch found no space.
        stalled: [Cell<bool>; HEADS],
        /// Whether a stall has been found to be permanent.
        pub(crate) was_stuck: Cell<bool>,
        /// No batch may start.
        is_paused: Cell<bool>,
        pacing: Pacing,
        stall: WriteStall,
        /// In nanoseconds.
        flush_latency: RefCell<Histogram>,
        log_bytes: Cell<u64>,
        /// The blocks of host writes that have settled since progress was last signalled.
        unsignalled: Cell<usize>,
        /// The last batch whose progress must be signalled at once.
        awaited: Cell<u64>,
    }
    uses { env: Env, contents: RefCell<Contents>, segments: Segments, space: Space, tiers: Tiers }
    given { chain: RefCell<Chain> }
}

/// Keeps batches from starting while it exists.
pub(crate) struct Pause<'a> {
    log: &'a Log,
}

impl Log {
    /// Queues a foreground append, and keeps `pins` until it has settled. With `volume`, it may be reordered
    /// with the writes of other volumes. The store must not have stopped.
    pub(crate) fn append(
        &self,
        volume: Option<VolumeId>,
        records: Vec<Record>,
        pins: Vec<Rc<PinnedBlocks>>,
    ) -> Completion {
        let (tracker, done) = Tracker::new();
        tracker.hold(pins);
        self.chain.borrow_mut().enqueue_append(volume, Pending::new(records, tracker));
        self.env.work.notify();
        done
    }

    /// Queues moves, which keep their order with all other records of `queue`. The store must not have stopped.
    pub(crate) fn append_moves(&self, queue: usize, mut items: Vec<Item>) -> Completion {
        // They end a batch, so they must not alternate with others.
        items.sort_by_key(Item::is_compressed);
        let (tracker, done) = Tracker::new();
        self.chain
            .borrow_mut()
            .enqueue(queue, Pending::new(items.into_iter().map(Record::from).collect(), tracker));
        self.env.work.notify();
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

    /// See [`crate::Store::poll_write_stall`].
    pub(crate) fn poll_stall(&self) -> bool {
        let ((is_waiting, settled), array) = (self.chain.borrow().append_progress(), &self.env.array);
        let progress = (is_waiting || array.is_starved())
            .then(|| Progress { settled, disk_writes: array.completed_writes() });
        self.stall.observe(progress, self.env.runtime.now())
    }

    /// Whether hosts are throttled to the cleaner's rate, or wait for it.
    pub(crate) fn is_cleaning_urgent(&self) -> bool {
        self.pacing.is_on() || self.is_stalled(FOREGROUND)
    }

    /// Records that nothing can end a stall. Returns whether this is the first time.
    pub(crate) fn note_stuck(&self) -> bool {
        !self.was_stuck.replace(true)
    }

    /// Keeps batches from starting.
    pub(crate) fn pause(&self) -> Pause<'_> {
        self.is_paused.set(true);
        Pause { log: self }
    }

    /// Gives all later batches keyed checksums. None may be in flight.
    pub(crate) fn begin_keyed(&self, record: KeyRecord) {
        self.chain.borrow_mut().begin_keyed(record);
        self.stalled[CLEANING].set(false);
    }

    /// The pool's MAC key, which checkpoints use too.
    pub(crate) fn authenticator(&self) -> Arc<Authenticator> {
        self.chain.borrow().authenticator().clone()
    }

    /// The duration of each flush so far, in nanoseconds.
    pub(crate) fn flush_latency(&self) -> Histogram {
        self.flush_latency.borrow().clone()
    }

    /// Records that a checkpoint has taken `bytes` off the cost of replay.
    pub(crate) fn note_checkpoint(&self, bytes: u64) {
        self.log_bytes.update(|all| all - bytes);
    }

    /// Appends log records.
    pub(crate) fn submit(&self, items: Vec<Item>) -> impl Future<Output = Result<(), StoreError>> + use<> {
        self.submit_holding(items.into_iter().map(Record::from).collect(), Vec::new())
    }

    /// Appends log records, and keeps the shared blocks that they reference pinned until they have settled.
    pub(crate) fn submit_holding(
        &self,
        records: Vec<Record>,
        pins: Vec<Rc<PinnedBlocks>>,
    ) -> impl Future<Output = Result<(), StoreError>> + use<> {
        let mut done =
            (!self.env.is_offline()).then(|| self.append(self.reorderable_volume(&records), records, pins));
        let command = self.env.budget.host_command();
        poll_fn(move |context| {
            let _timed = &command;
            done.as_mut().map_or(Poll::Ready(Err(StoreError::Offline)), |done| done.poll_unpin(context))
        })
    }

    /// The volume of an append that only changes that volume's current blocks. No other volume depends on such an
    /// append, whereas clones read their origin's history.
    fn reorderable_volume(&self, records: &[Record]) -> Option<VolumeId> {
        let is_write = |record: &Record| {
            matches!(record.item.entry.content, Content::Data { .. } | Content::Hole { .. })
        };
        let Entry { volume, version, .. } =
            records.first().filter(|_| records.iter().all(is_write))?.item.entry;
        (self.contents.borrow().volumes.get(&volume)?.snapshots.newest() < Some(version)).then_some(volume)
    }

    /// The cost of a replay from the newest checkpoint, in log bytes.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log_bytes.get()
    }

    /// Adds to the cost of replay.
    pub(crate) fn add_log_bytes(&self, bytes: u64) {
        add(&self.log_bytes, bytes);
    }

    /// Waits until all earlier appends have settled.
    pub(crate) async fn flush(&self) -> Result<(), StoreError> {
        if self.is_idle() {
            return if self.env.is_offline() { Err(StoreError::Offline) } else { Ok(()) };
        }
        self.submit(Vec::new()).await
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.log.is_paused.set(false);
        self.log.env.work.notify();
        self.log.env.progress.notify();
    }
}
