//! Answers the commands that a node cannot complete: its disks hang, or it has lost the right to serve.
//!
//! A command that has waited for [`LogicalUnit::answer_time`] on such a node is *cut off*. Its execution is dropped, so it
//! appends nothing more, and the host is told to retry. What it has appended may still become durable. Until that is decided,
//! the unit holds all writes, and the reads of those blocks, or all reads after a read. So no host sees the write take effect late (I16), and retries use
//! no memory in the store.
//!
//! Slow is not dead: a node that makes progress cuts nothing off, however long its queue. If stalls end by themselves and
//! follow each other closely, the time doubles, so that a retry succeeds even on the slowest disk.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures::future::{LocalBoxFuture, select};

use super::cdb::Cdb;
use super::fence::Blocks;
use super::logical_unit::LogicalUnit;
use super::medium::addressed;
use super::mutant::{self, Mutant};
use super::operation::{Kind, Operation};
use super::task_set::{Task, TaskState};
use gemel_base::runtime::{Instant, yield_now};
use gemel_base::signal::Signal;
use gemel_volume::device::BlockDevice;

/// The deadlines of one logical unit.
#[derive(Default)]
pub(super) struct Deadlines {
    is_watching: Cell<bool>,
    /// The blocks of the commands that were cut off, until the device has caught up.
    unsettled: RefCell<Vec<Blocks>>,
    detached: Signal,
    /// When the node was last seen unable to complete commands.
    stalled_at: Cell<Instant>,
    doublings: Cell<u32>,
}

/// The deadline of one task.
#[derive(Debug, Default)]
pub(super) struct TaskDeadline {
    /// When it was first seen. A command that ends sooner never reads the clock.
    since: Cell<Option<Instant>>,
    /// Present while its execution may be dropped.
    waker: RefCell<Option<Waker>>,
    is_cut_off: Cell<bool>,
    /// It will need the disks, but may not start yet.
    awaits_turn: Cell<bool>,
    /// It neither changes blocks nor holds memory.
    pub(super) is_flush: Cell<bool>,
}

impl Task {
    pub(super) fn is_cut_off(&self) -> bool {
        self.state().deadline.is_cut_off.get()
    }

    /// Polls `execution` to its end, or yields `None` if the task is cut off. The caller must then drop it.
    pub(super) fn unless_cut_off<F: Future>(
        &self,
        mut execution: Pin<&mut F>,
    ) -> impl Future<Output = Option<F::Output>> {
        let deadline = &self.state().deadline;
        poll_fn(move |context| {
            if deadline.is_cut_off.get() {
                return Poll::Ready(None);
            }
            let polled = execution.as_mut().poll(context);
            match (&polled, &mut *deadline.waker.borrow_mut()) {
                (Poll::Ready(_), waker) => *waker = None,
                (Poll::Pending, Some(waker)) => waker.clone_from(context.waker()),
                (Poll::Pending, waker) => *waker = Some(context.waker().clone()),
            }
            polled.map(Some)
        })
    }
}

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// How long a command may wait now, on a node that cannot complete it.
    pub fn answer_time(&self) -> Duration {
        self.services.node.answer_time() * (1 << self.deadlines.doublings.get())
    }

    /// How much longer a task may be held.
    pub(super) fn time_left(&self, task: &Task) -> Duration {
        let (since, now) = (&task.state().deadline.since, self.services.runtime.now());
        since.set(since.get().or(Some(now)));
        self.services.node.answer_time().saturating_sub(now.since(since.get().unwrap_or(now)))
    }

    /// Whether a command must wait for the outcome of those that were cut off.
    #[inline]
    pub(super) fn awaits_settling(&self, cdb: &Cdb) -> bool {
        let unsettled = self.deadlines.unsettled.borrow();
        !unsettled.is_empty()
            && Operation::find(cdb).is_ok_and(|operation| match operation.kind {
                Kind::Read => unsettled.iter().any(|blocks| blocks.overlap(addressed(cdb).into())),
                kind => kind.moves_blocks() || matches!(kind, Kind::PopulateToken | Kind::GetLbaStatus),
            })
    }

    /// Starts a task that is behind an ORDERED one. Returns false if it is cut off first: that one may wait for the quorum.
    pub(super) async fn wait_for_turn(&self, task: &Task, cdb: &Cdb) -> bool {
        let start = pin!(task.start());
        if !self.has_device() || !Operation::find(cdb).is_ok_and(|operation| operation.kind.moves_blocks()) {
            start.await;
            return true;
        }
        task.state().deadline.awaits_turn.set(true);
        let has_started = task.unless_cut_off(start).await.is_some();
        task.state().deadline.awaits_turn.set(false);
        has_started
    }

    /// Watches the tasks, for as long as there are any.
    #[inline]
    pub(super) fn watch_deadlines(&self) {
        if !self.deadlines.is_watching.replace(true) {
            self.services.runtime.spawn(Box::pin(Self::watch(Rc::downgrade(&self.shared()))));
        }
    }

    async fn watch(unit: Weak<Self>) {
        while let Some(tick) = unit.upgrade().map(|unit| unit.tick()) {
            tick.await;
            match unit.upgrade() {
                Some(unit) if unit.tasks.is_empty() => return unit.deadlines.is_watching.set(false),
                Some(unit) => unit.cut_off_overdue(),
                None => return,
            }
            yield_now().await;
        }
    }

    fn tick(&self) -> LocalBoxFuture<'static, ()> {
        self.services.runtime.sleep(self.services.node.answer_time() / TICKS)
    }

    fn cut_off_overdue(&self) {
        let (deadlines, now, tasks) = (&self.deadlines, self.services.runtime.now(), self.tasks.states());
        for deadline in tasks.iter().map(|task| &task.deadline) {
            deadline.since.set(deadline.since.get().or(Some(now)));
        }
        let serves = self.serves();
        if serves && !self.services.node.is_store_stuck() || mutant::is(Mutant::NeverCutOff) {
            return;
        }
        if now.since(deadlines.stalled_at.replace(now)) > self.services.node.answer_time() {
            deadlines.doublings.set(0);
        }
        // A reservation change needs no disk, and waits only for commands that are cut off.
        let is_overdue = |task: &&Rc<TaskState>| {
            task.deadline.since.get().is_some_and(|since| now.since(since) >= self.answer_time())
                && (task.conflicts.get() || task.deadline.awaits_turn.get() || !serves)
        };
        for task in tasks.iter().filter(is_overdue) {
            let Some(waker) = task.deadline.waker.take() else { continue };
            task.deadline.is_cut_off.set(true);
            waker.wake();
            if !task.deadline.is_flush.get() {
                self.hold_until_settled(task);
            }
        }
    }

    /// Holds the commands that a task which was cut off concerns, until the device has caught up or is detached.
    pub(super) fn hold_until_settled(&self, task: &TaskState) {
        let has_used_device =
            task.conflicts.get() && !task.withdrawn.get() && !mutant::is(Mutant::CutOffForgotten);
        let Some(device) = self.device().filter(|_| has_used_device) else { return };
        let mut unsettled = self.deadlines.unsettled.borrow_mut();
        unsettled.push(task.claim.get().map_or(Blocks::ALL, |claim| claim.blocks));
        if unsettled.len() > 1 {
            return;
        }
        // The backlog of a limited volume would otherwise be answered a few commands at a time.
        self.revoke_permits(|_| true);
        let (unit, detached) = (self.shared(), self.deadlines.detached.wait());
        self.services.runtime.spawn(Box::pin(async move {
            let settled = pin!(async {
                // This waits for the writes in flight. After an error, they have failed too.
                drop(device.watch(std::slice::from_ref(&(0..device.geometry().block_count))).await);
                while unit.services.node.is_store_stuck() {
                    unit.tick().await;
                    yield_now().await;
                }
                unit.deadlines.unsettled.take();
                unit.deadlines.doublings.update(|doublings| MAX_DOUBLINGS.min(doublings + 1));
                unit.look_again();
            });
            select(detached, settled).await;
        }));
    }
}

impl Deadlines {
    pub(super) fn has_unsettled(&self) -> bool {
        !self.unsettled.borrow().is_empty()
    }

    /// Ends the hold. The next serving node settles the writes before it runs a command.
    pub(super) fn device_detached(&self) {
        self.unsettled.take();
        self.doublings.set(0);
        self.detached.notify();
    }
}

/// The looks at the tasks in one answer time.
const TICKS: u32 = 25;
const MAX_DOUBLINGS: u32 = 5;

#[cfg(test)]
pub(super) mod tests;
