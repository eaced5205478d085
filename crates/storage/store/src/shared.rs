//! The parts of an open store, which its tasks share. Each part owns one concern and keeps its state private.
//!
//! | Owner | Owns |
//! |---|---|
//! | [`Space`] | Capacity, reserves, watermarks, admission, quotas, the peer's limit, and the disks for new segments |
//! | [`Log`] | Queued appends, the heads, batch numbers, batches in flight, stalls and the throttling of hosts |
//! | [`Segments`] | The segment table with its free lists, pins, the cleaner's victims, deferred segments and discards |
//! | [`Checkpoints`] | The checkpoint lock, the start of replay and its cost |
//! | [`Compaction`] | Requests for full compactions, and known damage to the map |
//! | [`RangeMerges`] | Requests for merges of a large map's ranges |
//! | [`MapRepair`] | The unreadable rows of the map, and their replacement |
//! | [`Compressor`] | Which volumes are compressed, and requests for a sweep |
//! | [`HoleRetention`] | The versions through which holes may be purged |
//! | [`Sharing`] | The copies in flight, and the pruning of shared ranges |
//! | [`Repair`] | The rebuild's progress and priority, and the damaged blocks |
//! | [`ReadCache`] | Data that hosts have read |
//! | [`Keying`], [`UnkeyedReads`], [`Restripe`], [`Tiering`], [`ReadAhead`], [`Scans`] | The state of these tasks |
//!
//! The map and the volumes ([`Contents`]) are plain data that every part may read. All of this belongs to one thread,
//! and no borrow is held across an await.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use gemel_array::{Array, MemberSet, Tier};
use gemel_base::event::EventSink;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::signal::Signal;

use super::changes::HoleRetention;
use super::checkpoint::Checkpoints;
use super::cleaner::Scans;
use super::compaction::Compaction;
use super::compression::{Compressor, RowLocks};
use super::contents::Contents;
use super::keying::Keying;
use super::log::Log;
use super::map_repair::MapRepair;
use super::options::StoreOptions;
use super::range_merges::RangeMerges;
use super::read_ahead::ReadAhead;
use super::rebuild::Repair;
use super::restripe::Restripe;
use super::segments::{SegmentState, SegmentTable, Segments};
use super::sharing::Sharing;
use super::space::{OpenPool, Space};
use super::statistics::Statistics;
use super::tiering::Tiering;
use super::unkeyed::UnkeyedReads;
use gemel_read_cache::ReadCache;

/// The parts of an open store.
pub(super) struct Shared {
    pub(super) array: Array,
    pub(super) runtime: RuntimeHandle,
    pub(super) options: StoreOptions,
    pub(super) events: EventSink,
    pub(super) statistics: Statistics,
    /// Notified when batches settle, segments are freed, or the store stops.
    pub(super) progress: Signal,
    is_stopped: Cell<bool>,

    pub(super) contents: Rc<RefCell<Contents>>,
    pub(super) space: Space,
    pub(super) log: Log,
    pub(super) segments: Rc<Segments>,
    pub(super) checkpoints: Checkpoints,
    pub(super) compaction: Compaction,
    pub(super) ranges: RangeMerges,
    pub(super) map_repair: MapRepair,
    pub(super) compressor: Compressor,
    pub(super) row_locks: RowLocks,
    pub(super) scans: Scans,
    pub(super) holes: HoleRetention,
    pub(super) sharing: Sharing,
    pub(super) repair: Repair,
    pub(super) keying: Keying,
    pub(super) unkeyed: UnkeyedReads,
    pub(super) restripe: Restripe,
    pub(super) tiering: Tiering,
    pub(super) read_ahead: ReadAhead,
    pub(super) cache: RefCell<ReadCache>,
}

impl Shared {
    /// Connects the parts of a recovered pool. It starts no task.
    pub(super) fn new(
        array: Array,
        runtime: RuntimeHandle,
        options: StoreOptions,
        events: EventSink,
        (contents, table): (Contents, SegmentTable),
        log: Log,
        checkpoints: Checkpoints,
    ) -> Self {
        let last_checkpoint = table.iter().filter(|(_, info)| info.state == SegmentState::Checkpoint).count();
        let (contents, progress) = (Rc::new(RefCell::new(contents)), Signal::default());
        let segments = Segments::new(table, log.work().clone(), progress.clone());
        let pool = OpenPool::new(array.clone(), contents.clone(), segments.clone());
        Self {
            space: Space::new(pool, last_checkpoint, log.work().clone()),
            holes: HoleRetention::new(options.forget_holes_through),
            array,
            runtime,
            options,
            events,
            statistics: Statistics::default(),
            progress,
            is_stopped: Cell::new(false),
            contents,
            log,
            segments,
            checkpoints,
            compaction: Compaction::default(),
            ranges: RangeMerges::default(),
            map_repair: MapRepair::default(),
            compressor: Compressor::default(),
            row_locks: RowLocks::default(),
            scans: Scans::default(),
            sharing: Sharing::default(),
            repair: Repair::default(),
            keying: Keying::default(),
            unkeyed: UnkeyedReads::default(),
            restripe: Restripe::default(),
            tiering: Tiering::default(),
            read_ahead: ReadAhead::default(),
            cache: RefCell::default(),
        }
    }

    /// Whether the tasks are to end. Nothing that is appended afterwards is ever written.
    pub(super) fn is_stopped(&self) -> bool {
        self.is_stopped.get()
    }

    /// Stops the store, and wakes the log's tasks and those that wait for progress.
    pub(super) fn stop(&self) {
        self.is_stopped.set(true);
        self.log.wake_tasks();
        self.compressor.wake();
        self.progress.notify();
    }

    /// Stops the store as if the array had gone offline. The log then fails all appends and calls [`Self::stop`].
    pub(super) fn abort(&self) {
        self.is_stopped.set(true);
        self.array.changed().notify();
    }

    /// Whether the map is an LSM tree on disk.
    pub(super) fn has_tree(&self) -> bool {
        self.contents.borrow().tree().is_some()
    }

    /// Whether the pool merges ranges of its map, and writes checkpoints of changes. Earlier releases cannot read either.
    pub(super) fn is_large(&self) -> bool {
        self.log.allows_dense_format() && self.space.shape().is_large()
    }

    /// The working disks of a tier.
    pub(super) fn live(&self, tier: Tier) -> MemberSet {
        self.array.live().intersection(self.array.slots(tier))
    }
}
