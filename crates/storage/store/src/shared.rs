//! The store's state, shared by its tasks: writer, flusher, cleaner, checkpoints and reads.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use gemel_array::{Array, MemberSet, Tier};
use gemel_base::event::EventSink;
use gemel_base::histogram::Histogram;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::signal::Signal;
use gemel_base::units::{Version, VolumeId};

use super::batch::HEADS;
use super::compaction::Merges;
use super::contents::Contents;
use super::log::Log;
use super::options::StoreOptions;
use super::root::Root;
use super::segments::Segments;
use super::sharing::Sharing;
use super::space::Space;
use super::statistics::Statistics;

/// Everything that the store's tasks share.
pub(super) struct Shared {
    pub(super) array: Array,
    pub(super) runtime: RuntimeHandle,
    pub(super) options: StoreOptions,
    pub(super) events: EventSink,
    pub(super) contents: Rc<RefCell<Contents>>,
    /// The state of its compaction.
    pub(super) merges: Merges,
    pub(super) salvage: super::recovery::Salvage,
    pub(super) log: RefCell<Log>,
    pub(super) root: RefCell<Root>,
    /// Log bytes since the last checkpoint.
    pub(super) log_bytes: Cell<u64>,
    /// Notified when there is something to write, or space for it.
    pub(super) work: Signal,
    /// A batch was written.
    pub(super) written: Signal,
    /// Notified when batches settle, segments are freed, or the store stops.
    pub(super) progress: Signal,
    pub(super) stopped: Cell<bool>,
    /// Per head: whether the last attempt to build a batch found no space.
    pub(super) stalled: [Cell<bool>; HEADS],
    /// Whether stuck writes have been reported.
    pub(super) reported_stuck: Cell<bool>,
    pub(super) pacing: super::pacing::Pacing,
    pub(super) segments: Rc<Segments>,
    // Serializes checkpoints: each frees the segments that only the previous one needed.
    pub(super) checkpointing: futures::lock::Mutex<()>,
    /// Per volume, if it has been set: the version through which holes may be purged.
    pub(super) hole_floors: RefCell<BTreeMap<VolumeId, Version>>,
    pub(super) statistics: Statistics,
    /// In nanoseconds.
    pub(super) flush_latency: RefCell<Histogram>,
    /// Copies that share blocks instead of moving data.
    pub(super) sharing: Sharing,
    pub(super) healing: super::rebuild::RepairState,
    pub(super) space: Space,
    /// Whether small batches may be written as narrow stripes.
    pub(super) allows_narrow_stripes: Cell<bool>,
    /// No batch may start, because the map is being converted.
    pub(super) is_paused: Cell<bool>,
    // Serializes expansions: each is planned on the result of the previous one.
    pub(super) expanding: futures::lock::Mutex<()>,
    pub(super) restripe: super::restripe::Restripe,
    pub(super) tiering: super::tiering::Tiering,
    pub(super) read_ahead: super::read_ahead::ReadAhead,
}

impl Shared {
    /// Whether the map is an LSM tree on disk.
    pub(super) fn has_tree(&self) -> bool {
        self.contents.borrow().tree().is_some()
    }

    /// The working disks of a tier.
    pub(super) fn live(&self, tier: Tier) -> MemberSet {
        self.array.live().intersection(self.array.slots(tier))
    }
}
