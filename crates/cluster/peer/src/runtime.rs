//! The runtime of the threads outside the data plane.

use std::sync::LazyLock;
use std::time::Duration;

use gemel_base::runtime::{Instant, LocalBoxFuture, Runtime};

/// One clock for the process, and tasks on the thread's `LocalSet`.
pub struct ThreadRuntime;

impl Runtime for ThreadRuntime {
    fn now(&self) -> Instant {
        static START: LazyLock<tokio::time::Instant> = LazyLock::new(tokio::time::Instant::now);
        Instant(START.elapsed().as_nanos() as u64)
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        tokio::task::spawn_local(task);
    }

    fn random(&self) -> u64 {
        getrandom::u64().unwrap_or_else(|_| self.now().0)
    }
}
