//! The services that storage code needs besides disks: time, timers, tasks and randomness.
//!
//! Production implements them with the daemon's event loop, and the simulator with virtual time and a seed. The layers
//! below the daemon therefore run the same code in both, and never use a real clock or a thread.

use std::rc::Rc;
use std::time::Duration;

pub use futures::future::LocalBoxFuture;

/// Nanoseconds on a monotonic clock with an arbitrary start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Instant(pub u64);

impl Instant {
    /// Time from `earlier` to this instant; zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// The clock, timers, tasks and randomness of one single-threaded executor.
pub trait Runtime {
    /// The current time on the monotonic clock.
    fn now(&self) -> Instant;
    /// Completes when `duration` has passed.
    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'static, ()>;
    /// Runs `task` to completion, concurrently with the caller and on the same thread.
    fn spawn(&self, task: LocalBoxFuture<'static, ()>);
    /// Sixty-four random bits; not for secrets.
    fn random(&self) -> u64;
    /// Like [`yield_now`], but also lets pending network and disk completions run. For background work that would
    /// otherwise delay host I/O.
    fn give_way(&self) -> LocalBoxFuture<'static, ()> {
        Box::pin(yield_now())
    }
}

/// A shared handle to a runtime.
pub type RuntimeHandle = Rc<dyn Runtime>;

/// Yields to the other tasks of the thread.
pub async fn yield_now() {
    let mut yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut yielded, true) {
            return std::task::Poll::Ready(());
        }
        context.waker().wake_by_ref();
        std::task::Poll::Pending
    })
    .await;
}
