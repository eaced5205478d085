//! Time, timers, tasks and randomness for the data plane, based on tokio.

use std::rc::Rc;
use std::time::Duration;

use gemel_base::runtime::{Instant, Job, LocalBoxFuture, Runtime, RuntimeHandle};
use gemel_threads::IoThreads;

/// The runtime of the data plane. Tasks run on the caller's `LocalSet`.
pub struct TokioRuntime {
    start: Instant,
    threads: IoThreads,
}

impl TokioRuntime {
    /// A runtime whose clock starts now, with the calling thread's I/O threads.
    pub fn start() -> RuntimeHandle {
        Rc::new(Self { start: crate::clock::now(), threads: IoThreads::current() })
    }
}

impl Runtime for TokioRuntime {
    fn now(&self) -> Instant {
        Instant(crate::clock::now().0 - self.start.0)
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        tokio::task::spawn_local(task);
    }

    fn give_way(&self) -> LocalBoxFuture<'static, ()> {
        // A task that wakes itself runs about sixty times before tokio polls its sockets.
        Box::pin(tokio::task::yield_now())
    }

    fn offloads(&self, bytes: usize) -> bool {
        bytes >= MIN_OFFLOAD_BYTES && self.threads.offloads(bytes)
    }

    fn offload(&self, bytes: usize, job: Job) -> LocalBoxFuture<'static, ()> {
        Box::pin(self.threads.pick(bytes).run(bytes, job))
    }

    fn random(&self) -> u64 {
        // Keys are made from it, so there is no fallback. Linux does not fail a request of this size.
        getrandom::u64().expect("the system provides random numbers")
    }
}

/// A checksum over fewer bytes costs the ordering thread less than handing it over.
const MIN_OFFLOAD_BYTES: usize = 16 << 10;
