//! What every part of an open store runs on: the disks, the runtime, the settings, and the signals between tasks.
//!
//! It refers to no part. A lower part notifies a signal here, and does not know which tasks wait for it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use gemel_array::{Array, MemberSet, Tier};
use gemel_base::event::{Event, EventSink, Severity};
use gemel_base::runtime::RuntimeHandle;
use gemel_base::signal::Signal;
use gemel_message::Message;

use crate::base::options::StoreOptions;
use crate::base::statistics::Statistics;
use gemel_budget::Budget;

/// The environment of a store's parts.
pub(crate) struct Env {
    pub(crate) array: Array,
    pub(crate) runtime: RuntimeHandle,
    pub(crate) options: StoreOptions,
    pub(crate) statistics: Statistics,
    pub(crate) budget: Rc<Budget>,
    pub(crate) slices: gemel_budget::slices::Slices,
    /// Notified when batches settle, segments are freed, or the store stops. Small host writes may delay it until the next seal.
    pub(crate) progress: Signal,
    /// Wakes the log's writer. Notify it when what kept a batch from starting has changed.
    pub(crate) work: Signal,
    events: EventSink,
    is_stopped: Cell<bool>,
    on_stop: RefCell<Vec<Signal>>,
}

impl Env {
    pub(crate) fn new(
        array: Array,
        runtime: RuntimeHandle,
        options: StoreOptions,
        events: EventSink,
    ) -> Rc<Self> {
        let progress = Signal::default();
        let budget = Budget::new(runtime.clone(), progress.clone());
        let (statistics, slices, work, is_stopped, on_stop) = Default::default();
        Rc::new(Self {
            array,
            runtime,
            options,
            statistics,
            budget,
            slices,
            progress,
            work,
            events,
            is_stopped,
            on_stop,
        })
    }

    /// Whether the tasks are to end. Nothing that is appended afterwards is ever written.
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.get()
    }

    /// Whether the pool has stopped serving.
    pub(crate) fn is_offline(&self) -> bool {
        self.array.is_offline() || self.is_stopped()
    }

    /// Stops the store, and wakes its tasks.
    pub(crate) fn stop(&self) {
        self.is_stopped.set(true);
        self.budget.stop();
        self.work.notify();
        self.on_stop.borrow().iter().for_each(Signal::notify);
        self.progress.notify();
    }

    /// Has `signal` notified when the store stops.
    pub(crate) fn wake_on_stop(&self, signal: &Signal) {
        self.on_stop.borrow_mut().push(signal.clone());
    }

    /// Stops the store as if the array had gone offline. The log then fails all appends and calls [`Self::stop`].
    pub(crate) fn abort(&self) {
        self.is_stopped.set(true);
        self.array.changed().notify();
    }

    /// Ends a slice of background work, and waits until the next one may begin.
    pub(crate) async fn next_slice(&self) {
        self.slices.next(&*self.runtime).await;
    }

    /// The data that background work verifies in one step: a job for an I/O thread, or else a slice.
    pub(crate) fn step_bytes(&self) -> usize {
        const JOB_BYTES: usize = 1 << 20;
        const SLICE_BYTES: usize = 64 << 10;
        if self.runtime.offloads(JOB_BYTES) { JOB_BYTES } else { SLICE_BYTES }
    }

    /// Emits an event.
    pub(crate) fn report(&self, severity: Severity, kind: &'static str, message: Message) {
        (self.events)(Event { severity, kind, message });
    }

    /// Whether a tier has hard disks.
    pub(crate) fn seeks(&self, tier: Tier) -> bool {
        self.options.has_hard_disks && tier == Tier::Capacity
    }

    /// The working disks of a tier.
    pub(crate) fn live(&self, tier: Tier) -> MemberSet {
        self.array.live().intersection(self.array.slots(tier))
    }
}
