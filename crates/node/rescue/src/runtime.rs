//! Runs the store's asynchronous code on the calling thread. Rescue's disks complete each read before they return, so
//! nothing ever has to wait.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use gemel_base::runtime::{Instant, LocalBoxFuture, Runtime};

/// A runtime without time and without background tasks.
pub(crate) struct InlineRuntime;

impl Runtime for InlineRuntime {
    fn now(&self) -> Instant {
        Instant(0)
    }

    fn sleep(&self, _duration: Duration) -> LocalBoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    fn spawn(&self, _task: LocalBoxFuture<'static, ()>) {}

    fn random(&self) -> u64 {
        0
    }
}

/// Polls a future until it completes. It is pending only when it yields.
pub(crate) fn complete<T>(future: impl Future<Output = T>) -> T {
    let (mut future, mut context) = (pin!(future), Context::from_waker(Waker::noop()));
    loop {
        if let Poll::Ready(result) = future.as_mut().poll(&mut context) {
            return result;
        }
    }
}
