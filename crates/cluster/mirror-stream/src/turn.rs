//! Divides one direction of a connection into turns, between which the thread's other tasks run.
//!
//! Received data is then used while it is in the CPU cache, and bulk data does not delay the other connections.

use std::pin::pin;
use std::task::{Context, Poll, ready};

use gemel_base::woken::Woken;

use super::TRANSPORT_FRAME_BYTES;

#[derive(Default)]
pub(super) struct Turn {
    bytes: usize,
    has_yielded: bool,
    /// `h2` wakes the task whenever it is given work. Only this wake-up begins the next turn.
    next: Woken,
}

impl Turn {
    pub(super) fn add(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Once a turn is full, pending until the event loop has polled its sockets.
    #[inline]
    pub(super) fn poll_ready(&mut self, context: &Context<'_>) -> Poll<()> {
        if self.bytes >= TURN_BYTES {
            let is_due = self.next.take(context).is_some();
            if !std::mem::replace(&mut self.has_yielded, true) {
                ready!(pin!(tokio::task::yield_now()).poll(&mut Context::from_waker(self.next.waker())));
            } else if !is_due {
                return Poll::Pending;
            }
            (self.bytes, self.has_yielded) = (0, false);
        }
        Poll::Ready(())
    }
}

const TURN_BYTES: usize = TRANSPORT_FRAME_BYTES as usize;
