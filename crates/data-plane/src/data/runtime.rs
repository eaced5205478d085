//! Time, timers, tasks and randomness for the data plane, based on tokio.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use gemel_base::runtime::{Instant, Job, LocalBoxFuture, Runtime, RuntimeHandle};
use gemel_threads::IoThreads;

/// The runtime of the data plane. Tasks run on the caller's `LocalSet`.
pub struct TokioRuntime {
    start: std::time::Instant,
    random: Cell<u64>,
    threads: IoThreads,
}

impl TokioRuntime {
    /// A runtime whose clock starts now, with the calling thread's I/O threads.
    #[must_use]
    pub fn start() -> Rc<Self> {
        let start = std::time::Instant::now();
        // Fall back to the process ID if the system has no randomness: this is not for secrets.
        let seed = getrandom::u64().unwrap_or_else(|_| u64::from(std::process::id()) << 32 | 1);
        Rc::new(Self { start, random: Cell::new(seed | 1), threads: IoThreads::current() })
    }

    /// A handle for the lower layers.
    #[must_use]
    pub fn handle(self: &Rc<Self>) -> RuntimeHandle {
        self.clone()
    }
}

impl Runtime for TokioRuntime {
    fn now(&self) -> Instant {
        // 2^64 ns are 584 years.
        Instant(self.start.elapsed().as_nanos() as u64)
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
        // xorshift64* (Marsaglia 2003; Vigna 2016).
        let mut state = self.random.get();
        state ^= state >> 12;
        state ^= state << 25;
        state ^= state >> 27;
        self.random.set(state);
        state.wrapping_mul(0x2545_f491_4f6c_dd1d)
    }
}

/// A checksum over fewer bytes costs the ordering thread less than handing it over.
const MIN_OFFLOAD_BYTES: usize = 16 << 10;
