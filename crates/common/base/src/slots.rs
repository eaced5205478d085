//! Memory that one command after the other uses: for its state, and for its future.
//!
//! Both keep as many slots as were ever in use together. Their owners' queue depths bound that.

use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures::task::AtomicWaker;

/// Boxes that are empty.
#[derive(Debug)]
pub struct Spares<T>(Vec<Slot<T>>);

/// A value in a box that can be used again.
#[derive(Debug)]
pub struct Slot<T>(Box<Option<T>>);

impl<T> Default for Spares<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Spares<T> {
    /// Boxes a value.
    #[inline(always)]
    pub fn fill(&mut self, value: impl FnOnce() -> T) -> Slot<T> {
        let mut slot = self.0.pop().unwrap_or_else(|| Slot(Box::new(None)));
        slot.0.get_or_insert_with(value);
        slot
    }

    /// Takes the value, and keeps its box.
    #[inline(always)]
    pub fn take(&mut self, slot: Slot<T>) -> T {
        self.0.push(slot);
        self.0.last_mut().and_then(|slot| slot.0.take()).expect("only spares are empty")
    }

    /// Drops the value, and keeps its box.
    #[inline]
    pub fn release(&mut self, mut slot: Slot<T>) {
        *slot.0 = None;
        self.0.push(slot);
    }
}

impl<T> Deref for Slot<T> {
    type Target = T;

    fn deref(&self) -> &T {
        (*self.0).as_ref().expect("only spares are empty")
    }
}

impl<T> DerefMut for Slot<T> {
    fn deref_mut(&mut self) -> &mut T {
        (*self.0).as_mut().expect("only spares are empty")
    }
}

/// Concurrent calls of one async function from `I` to `O`, each with a tag. Only those that were woken are polled.
pub struct Calls<T, I, O> {
    futures: Box<dyn Futures<I, O>>,
    /// A slot is free if it has no tag.
    slots: Vec<(Option<T>, Waker)>,
    free: Vec<usize>,
    /// One for each 64 slots.
    groups: Vec<Arc<Group>>,
    /// The slots to poll next, in reverse order.
    due: Vec<usize>,
}

#[derive(Default)]
struct Group {
    woken: AtomicU64,
    task: AtomicWaker,
}

struct SlotWaker(Arc<Group>, u64);

impl<T, I: 'static, O: 'static> Calls<T, I, O> {
    /// No call of `function` is running yet.
    pub fn new<F: Future<Output = O> + 'static>(function: impl Fn(I) -> F + 'static) -> Self {
        let (slots, free, groups, due) = Default::default();
        Self { futures: Box::new((function, Vec::new())), slots, free, groups, due }
    }

    /// Whether no call is running.
    pub fn is_empty(&self) -> bool {
        self.free.len() == self.slots.len()
    }

    /// Begins a call, and returns its result if it ends at once. Otherwise [`Self::poll`] or [`Self::register`] must follow.
    #[inline]
    pub fn start(&mut self, tag: T, input: I) -> Option<(T, O)> {
        let index = self.free.pop().unwrap_or_else(|| self.add_slot());
        self.slots[index].0 = Some(tag);
        self.futures.set(index, Some(input));
        self.poll_slot(index)
    }

    /// The next call that has ended. After `None`, the task is woken when any can continue.
    #[inline]
    pub fn poll(&mut self, context: &Context<'_>) -> Option<(T, O)> {
        // A second look could go on forever with a future that wakes itself. That has woken the task too.
        let mut has_looked = false;
        while !self.is_empty() {
            match self.due.pop() {
                Some(index) => match self.poll_slot(index) {
                    None => {}
                    ended => return ended,
                },
                None if has_looked => break,
                None => {
                    self.take_woken(context);
                    has_looked = true;
                }
            }
        }
        None
    }

    /// Has `task` woken when any call can continue.
    pub fn register(&self, task: &Waker) {
        for group in &self.groups {
            group.task.register(task);
            if group.woken.load(Ordering::Acquire) != 0 {
                group.task.wake();
            }
        }
    }

    /// Drops the calls that `is_due` selects, and returns their tags.
    pub fn cancel(&mut self, is_due: impl Fn(&T) -> bool) -> Vec<T> {
        let all = 0..self.slots.len();
        let cancel = |index: usize| {
            let tag = self.slots[index].0.take_if(|tag| is_due(tag))?;
            self.futures.set(index, None);
            self.free.push(index);
            Some(tag)
        };
        all.filter_map(cancel).collect()
    }

    fn take_woken(&mut self, context: &Context<'_>) {
        for (number, group) in self.groups.iter().enumerate().rev() {
            group.task.register(context.waker());
            let mut woken = group.woken.swap(0, Ordering::AcqRel);
            while let Some(bit) = woken.checked_ilog2() {
                self.due.push(number * 64 + bit as usize);
                woken ^= 1 << bit;
            }
        }
    }

    #[inline]
    fn poll_slot(&mut self, index: usize) -> Option<(T, O)> {
        let (tag, waker) = &mut self.slots[index];
        let Poll::Ready(output) = self.futures.poll(index, &mut Context::from_waker(waker)) else {
            return None;
        };
        self.free.push(index);
        Some((tag.take()?, output))
    }

    #[cold]
    fn add_slot(&mut self) -> usize {
        let index = self.slots.len();
        self.groups.resize_with(index / 64 + 1, Arc::default);
        self.slots
            .push((None, Arc::new(SlotWaker(self.groups[index / 64].clone(), 1 << (index % 64))).into()));
        index
    }
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        if self.0.woken.fetch_or(self.1, Ordering::AcqRel) == 0 {
            self.0.task.wake();
        }
    }
}

/// Hides the type of the futures, which has no name.
trait Futures<I, O> {
    fn set(&mut self, index: usize, input: Option<I>);
    /// Pending for a free slot, which a stale waker may name.
    fn poll(&mut self, index: usize, context: &mut Context<'_>) -> Poll<O>;
}

impl<I, F: Future, M: Fn(I) -> F> Futures<I, F::Output> for (M, Vec<Pin<Box<Option<F>>>>) {
    fn set(&mut self, index: usize, input: Option<I>) {
        if index == self.1.len() {
            self.1.push(Box::pin(None));
        }
        self.1[index].set(None);
        if let Some(input) = input {
            self.1[index].set(Some(self.0(input)));
        }
    }

    fn poll(&mut self, index: usize, context: &mut Context<'_>) -> Poll<F::Output> {
        let slot = &mut self.1[index];
        let polled = slot.as_mut().as_pin_mut().map_or(Poll::Pending, |future| future.poll(context));
        if polled.is_ready() {
            slot.set(None);
        }
        polled
    }
}

#[cfg(test)]
mod tests {
    use futures::channel::oneshot;

    use super::*;

    /// A waker, and a function that tells whether it was woken since the last time.
    fn task() -> (Waker, impl Fn() -> bool) {
        let group = Arc::new(Group::default());
        (Arc::new(SlotWaker(group.clone(), 1)).into(), move || group.woken.swap(0, Ordering::AcqRel) == 1)
    }

    #[test]
    fn each_call_ends_once_and_slots_are_used_again() {
        let (mut calls, (waker, was_woken)) = (Calls::new(|input: oneshot::Receiver<usize>| input), task());
        let context = Context::from_waker(&waker);
        for _ in 0..3 {
            let (senders, receivers): (Vec<_>, Vec<_>) = (0..150).map(|_| oneshot::channel()).unzip();
            assert!(receivers.into_iter().enumerate().all(|(tag, input)| calls.start(tag, input).is_none()));
            assert_eq!(calls.cancel(|tag| *tag == 7), [7]);
            for (tag, sender) in senders.into_iter().enumerate().rev() {
                assert_eq!(calls.poll(&context), None);
                assert_eq!((sender.send(tag).is_ok(), was_woken()), (tag != 7, tag != 7));
                assert_eq!(calls.poll(&context), (tag != 7).then_some((tag, Ok(tag))));
            }
            assert!(calls.is_empty() && calls.slots.len() == 150);
        }
    }

    #[test]
    fn a_call_that_yields_lets_the_task_yield() {
        let (waker, was_woken) = task();
        let mut calls = Calls::new(|count| async move {
            for _ in 0..count {
                crate::runtime::yield_now().await;
            }
        });
        assert_eq!((calls.start(1, 0), calls.start(2, 2)), (Some((1, ())), None));
        assert_eq!((calls.poll(&Context::from_waker(&waker)), was_woken()), (None, true));
        assert_eq!(calls.poll(&Context::from_waker(&waker)), Some((2, ())));
    }
}
