//! The transfers of a connection's planned reads, on the thread of its socket.
//!
//! Guarantees: each transfer ends exactly once, within [`TIMEOUT`] and one tick. Its end is due to be reported at once
//! after a failure, and otherwise within a tick. Until then it can travel with the next commands, which saves waking the
//! ordering thread.

use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Sleep;

use super::transport::Machine;
use crate::clock;
use gemel_base::buffer::BufferPool;
use gemel_base::read_plan::{Failure, Outcome, Pieces, TIMEOUT, Transfer, Transferred};
use gemel_base::runtime::Instant;
use gemel_base::slots::Calls;

/// Transfers that have ended, oldest first.
pub type Ended<M> = VecDeque<(<M as Machine>::Task, Outcome)>;

/// The transfers that have not been reported.
pub struct Transfers<M: Machine> {
    running: Calls<Running<M>, Transfer, Result<Pieces, Failure>>,
    ended: Ended<M>,
    is_due: bool,
    tick: Pin<Box<Sleep>>,
}

struct Running<M: Machine> {
    task: M::Task,
    began: Instant,
    keeps_data: bool,
}

impl<M: Machine> Transfers<M> {
    /// Continues with the unreported transfers of another thread.
    pub fn new(ended: Ended<M>, buffers: BufferPool) -> Self {
        let buffers = Rc::new(buffers);
        Self {
            running: Calls::new(move |transfer: Transfer| transfer.run(buffers.clone())),
            ended,
            is_due: true,
            tick: Box::pin(tokio::time::sleep(TICK)),
        }
    }

    /// Starts a transfer. [`Self::poll`] must follow.
    pub fn start(&mut self, task: M::Task, transfer: Transfer, respond: impl FnMut(M::Task, &[Bytes])) {
        let running = Running { task, began: clock::now(), keeps_data: transfer.keeps_data };
        if let Some((running, data)) = self.running.start(running, transfer) {
            self.end(&running, data, respond);
        }
    }

    fn end(
        &mut self,
        running: &Running<M>,
        data: Result<Pieces, Failure>,
        mut respond: impl FnMut(M::Task, &[Bytes]),
    ) {
        self.is_due |= data.is_err();
        let outcome = data.map(|pieces| {
            respond(running.task, &pieces);
            let pieces = if running.keeps_data { pieces } else { Pieces::new() };
            Transferred { pieces, elapsed: clock::now().since(running.began) }
        });
        self.ended.push_back((running.task, outcome));
    }

    /// Calls `respond` with the data of each transfer that has succeeded. Returns whether any has ended.
    pub fn poll(&mut self, context: &mut Context<'_>, mut respond: impl FnMut(M::Task, &[Bytes])) -> bool {
        let before = self.ended.len();
        if self.running.is_empty() && before == 0 {
            return false;
        }
        while let Some((running, data)) = self.running.poll(context) {
            self.end(&running, data, &mut respond);
        }
        while self.tick.as_mut().poll(context).is_ready() {
            self.tick.as_mut().reset(tokio::time::Instant::now() + TICK);
            self.is_due = true;
            self.abandon(TIMEOUT);
        }
        self.ended.len() > before
    }

    /// Whether the transfers that have ended must be reported now.
    pub(crate) fn is_due(&self) -> bool {
        self.is_due
    }

    /// The next transfer that has ended.
    pub(crate) fn pop_ended(&mut self) -> Option<(M::Task, Outcome)> {
        self.is_due = false;
        self.ended.pop_front()
    }

    /// Gives up the running transfers, which cannot change threads.
    pub(crate) fn into_ended(mut self) -> Ended<M> {
        self.abandon(Duration::ZERO);
        self.ended
    }

    /// Gives up the transfers that have been running for `age`.
    fn abandon(&mut self, age: Duration) {
        let now = clock::now();
        let old = self.running.cancel(|running| now.since(running.began) >= age);
        self.ended.extend(old.into_iter().map(|running| (running.task, Err(Failure::Abandoned))));
    }
}

const TICK: Duration = Duration::from_millis(5);
