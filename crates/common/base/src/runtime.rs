//! The services that storage code needs besides disks: time, timers, tasks and randomness.
//!
//! Production implements them with the daemon's event loop, and the simulator with virtual time and a seed. The layers
//! below the daemon therefore run the same code in both, and never use a real clock or a thread.

use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::Either;
pub use futures::future::LocalBoxFuture;

/// Nanoseconds on a monotonic clock with an arbitrary start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Instant(pub u64);

impl Instant {
    /// Time from `earlier` to this instant; zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    /// The instant that is `duration` later.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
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
    /// Sixty-four random bits. Outside simulations they must be unpredictable, because keys and copy tokens use them.
    fn random(&self) -> u64;
    /// Like [`yield_now`], but also lets pending network and disk completions run. For background work that would
    /// otherwise delay host I/O.
    fn give_way(&self) -> LocalBoxFuture<'static, ()> {
        Box::pin(yield_now())
    }

    /// Whether work on `bytes` bytes should go to an I/O thread at the moment.
    fn offloads(&self, _bytes: usize) -> bool {
        false
    }

    /// Runs `job`, which works on `bytes` bytes, on an I/O thread. Completes when it has run. Use [`compute`].
    fn offload(&self, _bytes: usize, job: Job) -> LocalBoxFuture<'static, ()> {
        job();
        Box::pin(std::future::ready(()))
    }
}

/// Work that any thread can do.
pub type Job = Box<dyn FnOnce() + Send>;

/// Runs `work`, whose cost is that of copying `bytes` bytes: on an I/O thread, or in place if that is cheaper. Other
/// tasks may run before the result is ready.
pub fn compute<T: Send + 'static, W: FnOnce() -> T + Send + 'static>(
    runtime: &dyn Runtime,
    bytes: usize,
    work: W,
) -> impl Future<Output = T> + use<T, W> {
    if !runtime.offloads(bytes) {
        return Either::Left(std::future::ready(work()));
    }
    let (sender, receiver) = oneshot::channel();
    let done = runtime.offload(bytes, Box::new(move || drop(sender.send(work()))));
    Either::Right(async move {
        done.await;
        receiver.await.expect("the job has run")
    })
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
