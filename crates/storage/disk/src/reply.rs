//! Passes the result of an operation from its engine to its future. Both are on one thread, which uses the memory again.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::DiskErrorKind;
use super::request::Finished;

pub(super) struct Sender(Rc<Shared>);

/// The result, when it has arrived.
pub(super) struct Reply(Rc<Shared>);

#[derive(Default)]
struct Shared {
    finished: Cell<Option<Finished>>,
    waker: Cell<Option<Waker>>,
}

thread_local! {
    static SPARES: RefCell<Vec<Rc<Shared>>> = const { RefCell::new(Vec::new()) };
}

#[inline]
pub(super) fn channel() -> (Sender, Reply) {
    let shared = SPARES.with_borrow_mut(Vec::pop).unwrap_or_default();
    (Sender(shared.clone()), Reply(shared))
}

impl Sender {
    /// The caller may have stopped waiting. The operation is complete regardless.
    #[inline]
    pub(super) fn send(self, finished: Finished) {
        self.0.finished.set(Some(finished));
    }
}

impl Drop for Sender {
    #[inline]
    fn drop(&mut self) {
        self.0.waker.take().into_iter().for_each(Waker::wake);
    }
}

impl Future for Reply {
    type Output = Finished;

    #[inline]
    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Finished> {
        if Rc::strong_count(&self.0) == 1 {
            let finished = self.0.finished.take();
            // The engine replies before it shuts down, so a missing reply means that it panicked.
            return Poll::Ready(
                finished.unwrap_or(Finished { buffer: None, outcome: Err(DiskErrorKind::Gone) }),
            );
        }
        let known = self.0.waker.take().filter(|known| known.will_wake(context.waker()));
        self.0.waker.set(known.or_else(|| Some(context.waker().clone())));
        Poll::Pending
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        self.0.waker.take();
        if Rc::strong_count(&self.0) == 1 {
            self.0.finished.take();
            // The spares are gone if the thread is exiting.
            let _ = SPARES.try_with(|spares| {
                let mut spares = spares.borrow_mut();
                if spares.len() < MAX_SPARES {
                    spares.push(self.0.clone());
                }
            });
        }
    }
}

const MAX_SPARES: usize = 4096;
