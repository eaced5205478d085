//! The store's state, shared by its tasks: writer, flusher, cleaner, checkpoints and reads.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use gemel_array::Array;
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
use super::statistics::Statistics;

/// Everything that the store's tasks share.
pub(super) struct Shared {
    pub(super) array: Array,
    pub(super) runtime: RuntimeHandle,
    pub(super) options: StoreOptions,
    pub(super) events: EventSink,
    pub(super) contents: RefCell<Contents>,
    /// Whether the map is an LSM tree on disk.
    pub(super) has_tree: Cell<bool>,
    /// The state of its compaction.
    pub(super) merges: Merges,
    pub(super) salvage: super::recovery::Salvage,
    pub(super) log: RefCell<Log>,
    pub(super) root: RefCell<Root>,
    /// Blocks reserved for appends that have not settled.
    pub(super) reserved_blocks: Cell<u64>,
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
    /// Segments that the cleaner should free for defragmentation, beyond those that writes need.
    pub(super) defragment_target: Cell<usize>,
    /// Additional segments that hosts must leave free for moves in flight that free none.
    pub(super) move_reserve: Cell<usize>,
    pub(super) pacing: super::pacing::Pacing,
    /// A disk has failed, and new segments are striped across the remaining disks only.
    pub(super) is_narrow: Cell<bool>,
    /// The segments budgeted for the newest checkpoint. The next checkpoint frees that many.
    pub(super) last_checkpoint: Cell<usize>,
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
    /// The volumes' quotas and reservations.
    pub(super) space: super::space::SpaceRules,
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
