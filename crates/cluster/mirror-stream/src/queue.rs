//! A queue between one producer and one consumer, which may be on different threads.
//!
//! Guarantees: pushing never blocks. A task on another thread is woken at the end of the current turn of the event
//! loop, so that items cross in batches. Left to the producer: limiting the queue, with [`Queue::room`].

use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

use gemel_threads::Thread;

/// Items with their sizes in bytes. Clones refer to the same queue. A lock because the ends may be on two threads.
pub(super) struct Queue<T>(Arc<Mutex<State<T>>>);

struct State<T> {
    items: VecDeque<(T, usize)>,
    bytes: usize,
    is_closed: bool,
    consumer: Option<Waiter>,
    producer: Option<Waiter>,
}

/// A waiting task, and its thread.
struct Waiter(Waker, Option<Thread>);

impl<T> Queue<T> {
    /// Appends an item, or drops it if the queue is closed.
    pub(super) fn push(&self, item: T, bytes: usize) {
        let mut state = self.lock();
        if !state.is_closed {
            state.items.push_back((item, bytes));
            state.bytes += bytes;
            Waiter::wake(&mut state.consumer);
        }
    }

    /// Takes the first item if `is_due` accepts it. `None` if there is no such item and the queue is closed.
    pub(super) fn poll_pop_if(
        &self,
        context: &Context<'_>,
        is_due: impl FnOnce(&T) -> bool,
    ) -> Poll<Option<(T, usize)>> {
        let mut state = self.lock();
        if state.items.front().is_some_and(|(item, _)| is_due(item)) {
            return Poll::Ready(state.pop());
        }
        if state.is_closed {
            return Poll::Ready(None);
        }
        Waiter::register(&mut state.consumer, context);
        Poll::Pending
    }

    /// Waits for items, and takes them until their size reaches `max_bytes`. Empty if the queue is empty and closed.
    pub(super) async fn take(&self, max_bytes: usize) -> Vec<T> {
        poll_fn(|context| {
            let mut state = self.lock();
            if state.items.is_empty() && !state.is_closed {
                Waiter::register(&mut state.consumer, context);
                return Poll::Pending;
            }
            let (mut items, mut taken_bytes) = (Vec::new(), 0);
            while taken_bytes < max_bytes {
                let Some((item, bytes)) = state.pop() else { break };
                items.push(item);
                taken_bytes += bytes;
            }
            Poll::Ready(items)
        })
        .await
    }

    /// Waits until the queue holds at most `max_bytes`, or is closed.
    pub(super) async fn room(&self, max_bytes: usize) {
        poll_fn(|context| {
            let mut state = self.lock();
            if state.bytes <= max_bytes || state.is_closed {
                return Poll::Ready(());
            }
            Waiter::register(&mut state.producer, context);
            Poll::Pending
        })
        .await;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lock().items.is_empty()
    }

    /// Accepts no more items. Those already queued can still be taken.
    pub(super) fn close(&self) {
        let mut state = self.lock();
        state.is_closed = true;
        Waiter::wake(&mut state.consumer);
        Waiter::wake(&mut state.producer);
    }

    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        let state =
            State { items: VecDeque::new(), bytes: 0, is_closed: false, consumer: None, producer: None };
        Self(Arc::new(Mutex::new(state)))
    }
}

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> State<T> {
    fn pop(&mut self) -> Option<(T, usize)> {
        let (item, bytes) = self.items.pop_front()?;
        self.bytes -= bytes;
        Waiter::wake(&mut self.producer);
        Some((item, bytes))
    }
}

impl Waiter {
    fn register(slot: &mut Option<Self>, context: &Context<'_>) {
        if !slot.as_ref().is_some_and(|waiter| waiter.0.will_wake(context.waker())) {
            *slot = Some(Self(context.waker().clone(), Thread::current()));
        }
    }

    fn wake(slot: &mut Option<Self>) {
        let Some(Self(waker, thread)) = slot.take() else { return };
        match thread.filter(|thread| Thread::current().as_ref() != Some(thread)) {
            Some(thread) => thread.post(move || waker.wake()),
            None => waker.wake(),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn items_are_taken_in_order_and_up_to_a_size() {
        let queue = Queue::default();
        [(0, 10), (1, 10), (2, 100), (3, 10)].into_iter().for_each(|(item, bytes)| queue.push(item, bytes));
        queue.close();
        queue.push(4, 10);
        let take = || queue.take(100).now_or_never().unwrap();
        assert_eq!([take(), take(), take()], [vec![0, 1, 2], vec![3], vec![]]);
    }

    #[test]
    fn a_full_queue_has_no_room_until_it_is_read_or_closed() {
        let queue = Queue::default();
        let has_room = |max_bytes| queue.room(max_bytes).now_or_never().is_some();
        (0..2).for_each(|item| queue.push(item, 10));
        assert!(!has_room(10));
        queue.take(1).now_or_never().unwrap();
        assert!(has_room(10) && !has_room(9));
        queue.close();
        assert!(has_room(9));
    }
}
