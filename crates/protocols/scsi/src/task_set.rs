//! The task set of a logical unit (SAM-5 sections 5.5 and 8): its tasks, their start order, and aborts.
//!
//! A task enters at admission and leaves when its [`Task`] is dropped. Aborting sets a flag. An executing task checks
//! the flag before each device request, and a task that has not started never gets past it. Requests already submitted
//! to the device are awaited: once a [`Drain`] has completed, the aborted tasks can have no further effect.
//!
//! A forwarded task whose connection is lost is answered, but stays *in doubt* until the other node can no longer execute it.
//!
//! Ordering: SIMPLE tasks start at once unless an older ORDERED task is unfinished. An ORDERED task starts when all
//! older tasks have ended. HEAD OF QUEUE tasks start at once.

use std::cell::{Cell, Ref, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

use super::command::Status;
use super::deadline::TaskDeadline;
use super::fence::Claim;
use super::identity::NexusId;
use super::limits;
use super::mutant::{self, Mutant};

/// Task attribute (SAM-5 section 8.6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskAttribute {
    Simple,
    Ordered,
    HeadOfQueue,
    Aca,
}

/// The tasks of a logical unit. A handle; clones share the set.
#[derive(Clone, Debug, Default)]
pub struct TaskSet {
    shared: Rc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    /// Oldest first.
    tasks: RefCell<VecDeque<Rc<TaskState>>>,
    in_doubt: RefCell<Vec<Rc<TaskState>>>,
    /// The states of tasks that have ended, for their memory.
    spares: RefCell<Vec<Rc<TaskState>>>,
    /// Tasks in the set by nexus.
    per_nexus: RefCell<BTreeMap<NexusId, usize>>,
    next_sequence: Cell<u64>,
    /// Resets that are still draining.
    resets: Cell<usize>,
    ordered_tasks: Cell<usize>,
    /// Tasks that wait for older ones, and drains.
    waiting: RefCell<Vec<Waker>>,
}

impl TaskSet {
    /// Admits a task, unless the set or the nexus's share of it is full, or a reset is draining it.
    pub fn admit(&self, nexus: NexusId, tag: u64, attribute: TaskAttribute) -> Result<Task, Refusal> {
        let mut tasks = self.shared.tasks.borrow_mut();
        if self.shared.resets.get() > 0 {
            return Err(Refusal::Busy);
        }
        let mut counts = self.shared.per_nexus.borrow_mut();
        let of_nexus = counts.entry(nexus).or_insert(0);
        if tasks.len() >= limits::TASKS || *of_nexus >= limits::TASKS_PER_NEXUS {
            return Err(Refusal::Full);
        }
        *of_nexus += 1;
        let sequence = self.shared.next_sequence.get();
        self.shared.next_sequence.set(sequence + 1);
        if attribute == TaskAttribute::Ordered {
            self.shared.ordered_tasks.set(self.shared.ordered_tasks.get() + 1);
        }
        // A closure, so that it is built in place.
        let new = || TaskState {
            sequence,
            nexus,
            tag,
            attribute,
            phase: Cell::new(Phase::Admitted),
            aborted: Cell::new(None),
            conflicts: Cell::new(false),
            uses_device: Cell::new(false),
            withdrawn: Cell::new(false),
            abort_waker: RefCell::new(None),
            claim: Cell::new(None),
            deadline: TaskDeadline::default(),
        };
        let state = if let Some(mut spare) = self.shared.spares.borrow_mut().pop()
            // A drain may still be looking at it.
            && let Some(unused) = Rc::get_mut(&mut spare)
        {
            *unused = new();
            spare
        } else {
            Rc::new(new())
        };
        tasks.push_back(state.clone());
        Ok(Task { state, set: self.shared.clone() })
    }

    /// ABORT TASK. Returns `None` if there is no such task.
    pub(crate) fn abort_task(&self, nexus: NexusId, tag: u64) -> Option<Drain> {
        let found = self.abort_where(Abort::Silent, |task| task.nexus == nexus && task.tag == tag);
        (!found.is_empty()).then_some(found)
    }

    /// ABORT TASK SET, and the loss of a nexus: all of its tasks.
    pub(crate) fn abort_nexus(&self, nexus: NexusId) -> Drain {
        self.abort_where(Abort::Silent, |task| task.nexus == nexus)
    }

    /// A reset: aborts all tasks, and refuses new ones with BUSY until the drain is over.
    pub fn reset(&self, requester: Option<NexusId>) -> Drain {
        let (mut drain, _) = self.abort_all(requester);
        self.shared.resets.set(self.shared.resets.get() + 1);
        drain.is_reset = true;
        drain
    }

    /// CLEAR TASK SET: aborts all tasks. Those of nexuses other than `requester` end with TASK ABORTED, as the control
    /// mode page's TAS bit specifies. Also returns those nexuses.
    pub(crate) fn abort_all(&self, requester: Option<NexusId>) -> (Drain, Vec<NexusId>) {
        let drain = self.abort_where(Abort::Reported, |task| Some(task.nexus) != requester);
        let mut others: Vec<_> = drain.tasks.iter().map(|task| task.nexus).collect();
        others.sort_unstable();
        others.dedup();
        let own = self.abort_where(Abort::Silent, |task| Some(task.nexus) == requester);
        (drain.and(own), others)
    }

    /// PREEMPT AND ABORT: aborts all tasks of `nexuses` but `except`, which is the requesting task.
    pub(super) fn abort_preempted(&self, nexuses: &[NexusId], except: &Task) -> Drain {
        let sequence = except.state.sequence;
        self.abort_where(Abort::Reported, |task| task.sequence != sequence && nexuses.contains(&task.nexus))
    }

    /// A drain for the tasks that are accessing the medium, without aborting them. It excludes `except`, the requesting
    /// task.
    pub(super) fn drain_conflicting(&self, except: &Task) -> Drain {
        let sequence = except.state.sequence;
        let tasks = self.shared.tasks.borrow();
        let conflicting = tasks.iter().filter(|task| task.conflicts.get() && task.sequence != sequence);
        let tasks = conflicting.cloned().collect();
        Drain { tasks, set: self.shared.clone(), is_reset: false }
    }

    /// The same for all such tasks.
    pub(super) fn drain_medium(&self) -> Drain {
        let tasks = self.shared.tasks.borrow().iter().filter(|task| task.conflicts.get()).cloned().collect();
        Drain { tasks, set: self.shared.clone(), is_reset: false }
    }

    /// Handles the detach of the device. Tasks that passed their checks for it start no further request, and fail
    /// unless they have already succeeded. The same applies to forwarded tasks, even queued ones, because the next
    /// serving node will tell their hosts that they can no longer take effect. The drain completes when the tasks that
    /// access the medium have ended.
    pub(super) fn withdraw(&self, is_forwarded: impl Fn(NexusId) -> bool) -> Drain {
        let tasks = self.shared.tasks.borrow();
        let has_term = |task: &TaskState| {
            task.uses_device.get()
                || is_forwarded(task.nexus) && !mutant::is(Mutant::ForwardedOutlivesItsTerm)
        };
        let users = tasks.iter().filter(|task| has_term(task));
        let tasks = users.filter(|task| {
            task.withdrawn.set(!mutant::is(Mutant::DeviceNotWithdrawn));
            task.abort_waker.take().into_iter().for_each(Waker::wake);
            task.conflicts.get()
        });
        Drain { tasks: tasks.cloned().collect(), set: self.shared.clone(), is_reset: false }
    }

    /// Whether no task is in the set.
    pub fn is_empty(&self) -> bool {
        self.shared.tasks.borrow().is_empty()
    }

    /// The tasks, oldest first.
    pub(super) fn states(&self) -> Ref<'_, VecDeque<Rc<TaskState>>> {
        self.shared.tasks.borrow()
    }

    /// Completes when a task has ended, or earlier.
    pub(super) async fn changed(&self) {
        let mut is_first = true;
        poll_fn(|context| {
            if !std::mem::take(&mut is_first) {
                return Poll::Ready(());
            }
            self.shared.wait(context.waker());
            Poll::Pending
        })
        .await;
    }

    /// A drain for the tasks in doubt.
    pub(super) fn drain_doubts(&self) -> Drain {
        Drain { tasks: self.shared.in_doubt.borrow().clone(), set: self.shared.clone(), is_reset: false }
    }

    /// Records that the tasks in doubt can no longer take effect.
    pub(super) fn end_doubts(&self) {
        self.shared.in_doubt.take().iter().for_each(|task| task.phase.set(Phase::Ended));
        self.shared.wake();
    }

    fn abort_where(&self, how: Abort, matches: impl Fn(&TaskState) -> bool) -> Drain {
        let tasks: Vec<_> = {
            let (tasks, in_doubt) = (self.shared.tasks.borrow(), self.shared.in_doubt.borrow());
            tasks.iter().chain(&*in_doubt).filter(|task| matches(task)).cloned().collect()
        };
        for task in &tasks {
            // The first abort decides how the task ends.
            task.aborted.set(Some(task.aborted.get().unwrap_or(how)));
            if let Some(waker) = task.abort_waker.borrow_mut().take() {
                waker.wake();
            }
        }
        self.shared.wake();
        Drain { tasks, set: self.shared.clone(), is_reset: false }
    }
}

impl Shared {
    fn remove(&self, sequence: u64) {
        /// A node has thousands of logical units.
        const MAX_SPARES: usize = 64;
        let (mut tasks, mut spares) = (self.tasks.borrow_mut(), self.spares.borrow_mut());
        let removed = match tasks.front() {
            Some(oldest) if oldest.sequence == sequence => tasks.pop_front(),
            _ => tasks
                .binary_search_by_key(&sequence, |task| task.sequence)
                .ok()
                .and_then(|index| tasks.remove(index)),
        };
        if let Some(removed) = removed.filter(|_| spares.len() < MAX_SPARES) {
            spares.push(removed);
        }
    }

    /// Takes a task off its nexus's count.
    fn leave(&self, nexus: NexusId) {
        let mut counts = self.per_nexus.borrow_mut();
        match counts.get_mut(&nexus) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = counts.remove(&nexus),
        }
    }

    fn wake(&self) {
        if !self.waiting.borrow().is_empty() {
            self.waiting.take().into_iter().for_each(Waker::wake);
        }
    }

    fn wait(&self, waker: &Waker) {
        let mut waiting = self.waiting.borrow_mut();
        if !waiting.iter().any(|known| known.will_wake(waker)) {
            waiting.push(waker.clone());
        }
    }

    fn may_start(&self, task: &TaskState) -> bool {
        if task.aborted.get().is_some() {
            return true; // it starts only to notice the abort
        }
        match task.attribute {
            TaskAttribute::HeadOfQueue | TaskAttribute::Aca => true,
            _ if mutant::is(Mutant::OrderedAsSimple) => true,
            TaskAttribute::Ordered => {
                self.tasks.borrow().front().is_none_or(|oldest| oldest.sequence >= task.sequence)
            }
            TaskAttribute::Simple => {
                self.ordered_tasks.get() == 0
                    || !self
                        .tasks
                        .borrow()
                        .iter()
                        .take_while(|older| older.sequence < task.sequence)
                        .any(|older| older.attribute == TaskAttribute::Ordered)
            }
        }
    }
}

/// Why a task was not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// TASK SET FULL.
    Full,
    /// BUSY: a reset is waiting for tasks in flight.
    Busy,
}

impl Refusal {
    /// The status for the initiator.
    pub(super) fn status(self) -> Status {
        match self {
            Self::Full => Status::TaskSetFull,
            Self::Busy => Status::Busy,
        }
    }
}

/// One task, in its set until it is dropped.
#[derive(Debug)]
pub struct Task {
    state: Rc<TaskState>,
    set: Rc<Shared>,
}

#[derive(Debug)]
pub(super) struct TaskState {
    pub(super) sequence: u64,
    nexus: NexusId,
    tag: u64,
    attribute: TaskAttribute,
    phase: Cell<Phase>,
    aborted: Cell<Option<Abort>>,
    /// Whether it accesses the medium, so that a reservation change must wait for it.
    pub(super) conflicts: Cell<bool>,
    /// Whether it has passed its checks for the current device.
    uses_device: Cell<bool>,
    /// Whether that device was detached since.
    pub(super) withdrawn: Cell<bool>,
    abort_waker: RefCell<Option<Waker>>,
    pub(super) claim: Cell<Option<Claim>>,
    pub(super) deadline: TaskDeadline,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// In the set but not executing. Its data may still be arriving.
    Admitted,
    /// Executing. Device requests may be in flight.
    Executing,
    /// Answered, but the other node may still execute it.
    InDoubt,
    /// Removed from the set.
    Ended,
}

/// How an aborted task ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Abort {
    /// Without a response: its own nexus asked for it, or is gone.
    Silent,
    /// With TASK ABORTED status: another nexus caused it, and TAS is one.
    Reported,
}

impl Task {
    /// The nexus that the task came through.
    pub fn nexus(&self) -> NexusId {
        self.state.nexus
    }

    pub fn attribute(&self) -> TaskAttribute {
        self.state.attribute
    }

    /// Identifies the task within its nexus.
    pub fn tag(&self) -> u64 {
        self.state.tag
    }

    /// Whether the task has been aborted. A transport that is still collecting its data should then drop it.
    pub fn is_aborted(&self) -> bool {
        self.state.aborted.get().is_some()
    }

    /// Completes when the task is aborted, for a transport that waits for its data.
    pub async fn aborted(&self) {
        self.until(Self::is_aborted).await;
    }

    /// Completes when the task must not start further requests.
    pub(super) async fn stopped(&self) {
        self.until(Self::is_stopped).await;
    }

    async fn until(&self, condition: fn(&Self) -> bool) {
        poll_fn(|context| {
            if condition(self) {
                return Poll::Ready(());
            }
            *self.state.abort_waker.borrow_mut() = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }

    pub(super) fn state(&self) -> &TaskState {
        &self.state
    }

    /// Keeps drains waiting for the task until [`TaskSet::end_doubts`].
    pub(super) fn set_in_doubt(&self) {
        self.state.phase.set(Phase::InDoubt);
        self.set.in_doubt.borrow_mut().push(self.state.clone());
    }

    /// Waits until the task's attribute allows it to start, then marks it as executing.
    pub(super) async fn start(&self) {
        if !self.set.may_start(&self.state) {
            poll_fn(|context| {
                if self.set.may_start(&self.state) {
                    return Poll::Ready(());
                }
                self.set.wait(context.waker());
                Poll::Pending
            })
            .await;
        }
        self.set_executing();
    }

    /// Whether its attribute allows it to start now.
    pub(super) fn may_start(&self) -> bool {
        self.set.may_start(&self.state)
    }

    /// Marks a task that may start as executing.
    pub(super) fn set_executing(&self) {
        self.state.phase.set(Phase::Executing);
    }

    /// How the task was aborted, if it was.
    pub(super) fn abort(&self) -> Option<Abort> {
        self.state.aborted.get()
    }

    /// Whether the task must not start further requests.
    pub(super) fn is_stopped(&self) -> bool {
        self.is_aborted() || self.is_withdrawn()
    }

    /// Whether the device for which the task passed its checks was detached.
    pub(super) fn is_withdrawn(&self) -> bool {
        self.state.withdrawn.get()
    }

    /// Records that the task has passed its checks for the current device.
    pub(super) fn set_uses_device(&self) {
        self.state.uses_device.set(true);
    }

    /// Records that the task accesses the medium from here on.
    pub(super) fn set_conflicts(&self) {
        self.state.conflicts.set(true);
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.state.phase.update(|phase| if phase == Phase::InDoubt { phase } else { Phase::Ended });
        self.state.abort_waker.take();
        self.set.remove(self.state.sequence);
        self.set.leave(self.state.nexus);
        if self.state.attribute == TaskAttribute::Ordered {
            self.set.ordered_tasks.set(self.set.ordered_tasks.get() - 1);
        }
        self.set.wake();
    }
}

/// Waits for the end of the tasks that were executing when they were aborted.
#[must_use = "the answer to a management function has to wait for the drain"]
#[derive(Debug)]
pub struct Drain {
    tasks: Vec<Rc<TaskState>>,
    set: Rc<Shared>,
    is_reset: bool,
}

impl Drain {
    /// Completes when none of the tasks can have any further effect.
    pub async fn wait(self) {
        self.until_none(|phase| matches!(phase, Phase::Executing | Phase::InDoubt)).await;
    }

    /// Completes when this node has finished with the tasks. Yields false if one is in doubt.
    pub(crate) async fn wait_here(self) -> bool {
        self.until_none(|phase| phase == Phase::Executing).await;
        self.tasks.iter().all(|task| task.phase.get() != Phase::InDoubt) || mutant::is(Mutant::DoubtIgnored)
    }

    async fn until_none(&self, is_awaited: fn(Phase) -> bool) {
        poll_fn(|context| {
            let have_ended = !self.tasks.iter().any(|task| is_awaited(task.phase.get()));
            if have_ended || mutant::is(Mutant::AbortNotAwaited) {
                return Poll::Ready(());
            }
            self.set.wait(context.waker());
            Poll::Pending
        })
        .await;
    }

    /// Combines two drains of the same task set.
    pub(super) fn and(mut self, other: Self) -> Self {
        debug_assert!(Rc::ptr_eq(&self.set, &other.set));
        self.tasks.extend(std::mem::take(&mut { other }.tasks));
        self
    }

    fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }
}

impl Drop for Drain {
    fn drop(&mut self) {
        if self.is_reset {
            self.set.resets.set(self.set.resets.get() - 1);
        }
    }
}
