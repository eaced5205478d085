//! A notification for tasks on one thread: a condition variable without a lock.

use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use slab::Slab;

/// Wakes all of its waiters. Each waiter rechecks its own condition.
#[derive(Clone, Default)]
pub struct Signal {
    waiters: Rc<RefCell<Waiters>>,
}

#[derive(Default)]
struct Waiters {
    round: u64,
    wakers: Slab<Waker>,
}

impl Signal {
    /// Wakes all current waiters.
    pub fn notify(&self) {
        let mut wakers = {
            let mut waiters = self.waiters.borrow_mut();
            waiters.round += 1;
            if waiters.wakers.is_empty() {
                return;
            }
            std::mem::take(&mut waiters.wakers)
        };
        wakers.drain().for_each(Waker::wake);
        // The list's memory serves the next round, unless a waker has begun that.
        let next = &mut self.waiters.borrow_mut().wakers;
        if next.is_empty() {
            *next = wakers;
        }
    }

    /// Completes at the first [`Signal::notify`] after this call (not after its first poll).
    #[inline]
    pub fn wait(&self) -> Wait {
        Wait { waiters: self.waiters.clone(), round: self.waiters.borrow().round, key: None }
    }

    /// Waits until `condition` holds; it is checked now and after every [`Signal::notify`].
    pub async fn until(&self, mut condition: impl FnMut() -> bool) {
        loop {
            let notified = self.wait();
            if condition() {
                return;
            }
            notified.await;
        }
    }
}

impl std::fmt::Debug for Signal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Signal({} waiting)", self.waiters.borrow().wakers.len())
    }
}

/// The future of [`Signal::wait`]. It occupies an entry in the waiter list from its first poll until it is dropped.
pub struct Wait {
    waiters: Rc<RefCell<Waiters>>,
    round: u64,
    /// Its key in the waiter list of this round.
    key: Option<usize>,
}

impl Future for Wait {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let this = &mut *self;
        let mut waiters = this.waiters.borrow_mut();
        if waiters.round != this.round {
            return Poll::Ready(());
        }
        match this.key {
            Some(key) => waiters.wakers[key].clone_from(context.waker()),
            None => this.key = Some(waiters.wakers.insert(context.waker().clone())),
        }
        Poll::Pending
    }
}

impl Drop for Wait {
    #[inline]
    fn drop(&mut self) {
        let mut waiters = self.waiters.borrow_mut();
        // A later round has a new list, in which this key belongs to another waiter.
        if let Some(key) = self.key.filter(|_| waiters.round == self.round) {
            waiters.wakers.remove(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn a_notification_between_wait_and_poll_is_not_lost() {
        let signal = Signal::default();
        let wait = signal.wait();
        assert!(signal.wait().now_or_never().is_none());
        signal.notify();
        assert!(wait.now_or_never().is_some());
        assert!(signal.wait().now_or_never().is_none());
    }

    #[test]
    fn a_dropped_waiter_leaves_no_waker() {
        let signal = Signal::default();
        let mut staying = signal.wait();
        assert!((&mut staying).now_or_never().is_none());
        (0..100).for_each(|_| assert!(signal.wait().now_or_never().is_none()));
        assert_eq!(signal.waiters.borrow().wakers.len(), 1);
        signal.notify();
        assert!(signal.wait().now_or_never().is_none());
        drop(staying);
        assert_eq!(signal.waiters.borrow().wakers.len(), 0);
    }
}
