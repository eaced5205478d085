//! A queue between one producer and one consumer, which may be on different threads.
//!
//! Guarantees: pushing never blocks. A task on another thread is woken at the end of the current turn of the event
//! loop, so that items cross in batches. Left to the producer: limiting the queue, with [`Queue::has_room`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use gemel_base::sync::Mutex;
use gemel_threads::Thread;

/// Items with their sizes in bytes. Clones refer to the same queue. A lock because the ends may be on two threads.
pub(super) struct Queue<T>(Arc<Mutex<State<T>>>);

struct State<T> {
    items: VecDeque<(T, usize)>,
    bytes: usize,
    is_closed: bool,
    consumer: Waiter,
    producer: Waiter,
}

/// One end of a queue.
#[derive(Default)]
struct Waiter {
    /// Its task and that one's thread, which are kept between waits.
    task: Option<(Waker, Option<Thread>)>,
    is_waiting: bool,
}

impl<T> Queue<T> {
    /// Appends an item, or drops it if the queue is closed.
    pub(super) fn push(&self, item: T, bytes: usize) {
        let mut state = self.0.lock();
        if !state.is_closed {
            state.items.push_back((item, bytes));
            state.bytes += bytes;
            state.consumer.wake();
        }
    }

    /// Takes the first item if `is_due` accepts it. `None` if there is no such item and the queue is closed.
    pub(super) fn poll_pop_if(
        &self,
        context: &Context<'_>,
        is_due: impl FnOnce(&T) -> bool,
    ) -> Poll<Option<(T, usize)>> {
        let mut state = self.0.lock();
        if state.items.front().is_some_and(|(item, _)| is_due(item)) {
            return Poll::Ready(state.pop());
        }
        if state.is_closed {
            return Poll::Ready(None);
        }
        state.consumer.register(context);
        Poll::Pending
    }

    /// Appends items to `taken` until their size reaches `max_bytes`. If there are none, the next one wakes the task.
    pub(super) fn take(&self, context: &Context<'_>, max_bytes: usize, taken: &mut Vec<T>) {
        let (mut state, mut taken_bytes) = (self.0.lock(), 0);
        if state.items.is_empty() {
            state.consumer.register(context);
        }
        while taken_bytes < max_bytes
            && let Some((item, bytes)) = state.pop()
        {
            taken.push(item);
            taken_bytes += bytes;
        }
    }

    /// Whether the queue holds at most `max_bytes`, or is closed. If not, the task is woken when that may have changed.
    pub(super) fn has_room(&self, context: &Context<'_>, max_bytes: usize) -> bool {
        let mut state = self.0.lock();
        let has_room = state.bytes <= max_bytes || state.is_closed;
        if !has_room {
            state.producer.register(context);
        }
        has_room
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.lock().items.is_empty()
    }

    /// Accepts no more items. Those already queued can still be taken.
    pub(super) fn close(&self) {
        let mut state = self.0.lock();
        state.is_closed = true;
        state.consumer.wake();
        state.producer.wake();
    }
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        let state = State {
            items: VecDeque::new(),
            bytes: 0,
            is_closed: false,
            consumer: Waiter::default(),
            producer: Waiter::default(),
        };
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
        self.producer.wake();
        Some((item, bytes))
    }
}

impl Waiter {
    #[inline]
    fn register(&mut self, context: &Context<'_>) {
        self.is_waiting = true;
        if !self.task.as_ref().is_some_and(|(known, _)| known.will_wake(context.waker())) {
            self.task = Some((context.waker().clone(), Thread::current()));
        }
    }

    #[inline]
    fn wake(&mut self) {
        match self.task.as_ref().filter(|_| std::mem::take(&mut self.is_waiting)) {
            Some((waker, Some(thread))) if !thread.is_current() => {
                let waker = waker.clone();
                thread.post(move || waker.wake());
            }
            Some((waker, _)) => waker.wake_by_ref(),
            None => {}
        }
    }
}

#[cfg(test)]
impl<T> Queue<T> {
    pub(super) fn take_now(&self, max_bytes: usize) -> Vec<T> {
        let mut taken = Vec::new();
        self.take(&Context::from_waker(Waker::noop()), max_bytes, &mut taken);
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_taken_in_order_and_up_to_a_size() {
        let queue = Queue::default();
        [(0, 10), (1, 10), (2, 100), (3, 10)].into_iter().for_each(|(item, bytes)| queue.push(item, bytes));
        queue.close();
        queue.push(4, 10);
        let take = || queue.take_now(100);
        assert_eq!([take(), take(), take()], [vec![0, 1, 2], vec![3], vec![]]);
    }

    #[test]
    fn a_full_queue_has_no_room_until_it_is_read_or_closed() {
        let queue = Queue::default();
        let has_room = |max_bytes| queue.has_room(&Context::from_waker(Waker::noop()), max_bytes);
        (0..2).for_each(|item| queue.push(item, 10));
        assert!(!has_room(10));
        queue.take_now(1);
        assert!(has_room(10) && !has_room(9));
        queue.close();
        assert!(has_room(9));
    }
}
