//! The transfers of a connection's planned reads, on the thread of its socket.
//!
//! Guarantees: each transfer ends exactly once, within [`TIMEOUT`] and one tick. Its end is due to be reported at once
//! after a failure, and otherwise within a tick. Until then it can travel with the next commands, which saves waking the
//! ordering thread.

use std::collections::VecDeque;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::time::Sleep;

use super::transport::Machine;
use gemel_base::buffer::BufferPool;
use gemel_base::read_plan::{Failure, Outcome, TIMEOUT, Transfer, Transferred};

/// Transfers that have ended, oldest first.
pub type Ended<M> = VecDeque<(<M as Machine>::Task, Outcome)>;

/// The transfers that have not been reported.
pub struct Transfers<M: Machine> {
    running: FuturesUnordered<Running<M>>,
    ended: Ended<M>,
    is_due: bool,
    tick: Pin<Box<Sleep>>,
}

struct Running<M: Machine> {
    task: M::Task,
    began: Instant,
    keeps_data: bool,
    data: LocalBoxFuture<'static, Result<Vec<Bytes>, Failure>>,
}

impl<M: Machine> Transfers<M> {
    /// Continues with the unreported transfers of another thread.
    pub fn new(ended: Ended<M>) -> Self {
        Self {
            running: FuturesUnordered::new(),
            ended,
            is_due: true,
            tick: Box::pin(tokio::time::sleep(TICK)),
        }
    }

    /// Starts a transfer at the next [`Self::poll`].
    pub fn start(&mut self, task: M::Task, transfer: Transfer, buffers: BufferPool) {
        let keeps_data = transfer.keeps_data;
        self.running.push(Running {
            task,
            began: Instant::now(),
            keeps_data,
            data: Box::pin(transfer.run(buffers)),
        });
    }

    /// Calls `respond` with the data of each transfer that has succeeded. Returns whether any has ended.
    pub fn poll(&mut self, context: &mut Context<'_>, mut respond: impl FnMut(M::Task, Vec<Bytes>)) -> bool {
        let before = self.ended.len();
        if self.running.is_empty() && before == 0 {
            return false;
        }
        while let Poll::Ready(Some((task, keeps_data, outcome))) = self.running.poll_next_unpin(context) {
            self.is_due |= outcome.is_err();
            let outcome = outcome.map(|Transferred { pieces, elapsed }| {
                let kept = if keeps_data { pieces.clone() } else { Vec::new() };
                respond(task, pieces);
                Transferred { pieces: kept, elapsed }
            });
            self.ended.push_back((task, outcome));
        }
        while self.tick.as_mut().poll(context).is_ready() {
            self.tick.as_mut().reset(tokio::time::Instant::now() + TICK);
            self.is_due = true;
            self.abandon(TIMEOUT);
        }
        self.ended.len() > before
    }

    /// Whether the transfers that have ended must be reported now.
    pub fn is_due(&self) -> bool {
        self.is_due
    }

    /// The next transfer that has ended.
    pub fn pop_ended(&mut self) -> Option<(M::Task, Outcome)> {
        self.is_due = false;
        self.ended.pop_front()
    }

    /// Gives up the running transfers, which cannot change threads.
    pub fn into_ended(mut self) -> Ended<M> {
        self.abandon(Duration::ZERO);
        self.ended
    }

    /// Gives up the transfers that have been running for `age`.
    fn abandon(&mut self, age: Duration) {
        let now = Instant::now();
        let is_old = |running: &Running<M>| now - running.began >= age;
        if self.running.iter().any(is_old) {
            let (old, young): (Vec<_>, Vec<_>) =
                std::mem::take(&mut self.running).into_iter().partition(is_old);
            self.running.extend(young);
            self.ended.extend(old.into_iter().map(|running| (running.task, Err(Failure::Abandoned))));
        }
    }
}

impl<M: Machine> Future for Running<M> {
    type Output = (M::Task, bool, Outcome);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let data = std::task::ready!(self.data.as_mut().poll(context));
        let outcome = data.map(|pieces| Transferred { pieces, elapsed: self.began.elapsed() });
        Poll::Ready((self.task, self.keeps_data, outcome))
    }
}

const TICK: Duration = Duration::from_millis(5);
