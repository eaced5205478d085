//! The data plane's runtime as 0.1.0 had it: `Send`, so it cannot hold the I/O threads of the thread that made it.

use std::rc::Rc;
use std::time::Duration;

use gemel_base::runtime::{Instant, Job, LocalBoxFuture, Runtime, RuntimeHandle};
use gemel_data_plane::data::runtime::TokioRuntime as Local;

/// The runtime of the data plane. Tasks run on the caller's `LocalSet`.
pub struct TokioRuntime {
    start: std::time::Instant,
}

impl TokioRuntime {
    /// A runtime whose clock starts now.
    #[must_use]
    pub fn start() -> Rc<Self> {
        Rc::new(Self { start: std::time::Instant::now() })
    }

    /// A handle for the lower layers.
    #[must_use]
    pub fn handle(self: &Rc<Self>) -> RuntimeHandle {
        self.clone()
    }
}

impl Runtime for TokioRuntime {
    fn now(&self) -> Instant {
        Instant(self.start.elapsed().as_nanos() as u64)
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'static, ()> {
        LOCAL.with(|local| local.sleep(duration))
    }

    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        LOCAL.with(|local| local.spawn(task));
    }

    fn give_way(&self) -> LocalBoxFuture<'static, ()> {
        LOCAL.with(|local| local.give_way())
    }

    fn offloads(&self, bytes: usize) -> bool {
        LOCAL.with(|local| local.offloads(bytes))
    }

    fn offload(&self, bytes: usize, job: Job) -> LocalBoxFuture<'static, ()> {
        LOCAL.with(|local| local.offload(bytes, job))
    }

    fn random(&self) -> u64 {
        LOCAL.with(|local| local.random())
    }
}

thread_local! {
    static LOCAL: Rc<Local> = Local::start();
}
