//! Runs the disk engine inside the event loop of a data-path thread.
//!
//! A disk operation wakes the driver task. It runs after the tasks that were already ready, so all their requests are
//! submitted in one system call. Under load it busy-polls for completions and lets the event loop poll the network,
//! because waking an idle processor costs more than a short disk operation. Polling stops after the configured idle
//! time, and does not start if requests are too infrequent, so an idle node uses no processor time. While a kernel
//! worker executes a flush, the driver yields the processor before each poll. It also stops polling when other threads
//! compete for its processor, because the scheduler penalizes a thread that never sleeps.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::os::fd::{AsRawFd, RawFd};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

pub use super::driven_disk::DrivenDisk;
use gemel_disk::Engine;

/// Wakes the driver.
#[derive(Clone, Default)]
pub struct Kick {
    shared: Rc<Shared>,
}

#[derive(Default)]
struct Shared {
    waker: RefCell<Option<Waker>>,
    kicked: Cell<bool>,
    polled: Cell<Duration>,
}

impl Kick {
    /// Signals that there is something to submit or to poll for.
    pub(crate) fn kick(&self) {
        if !self.shared.kicked.replace(true)
            && let Some(waker) = self.shared.waker.borrow_mut().take()
        {
            waker.wake();
        }
    }

    /// The time that the driver has spent busy-polling while the thread had nothing else to do.
    pub(crate) fn polled(&self) -> Duration {
        self.shared.polled.get()
    }

    fn take(&self) -> bool {
        self.shared.kicked.replace(false)
    }

    async fn kicked(&self) {
        poll_fn(|context| {
            if self.shared.kicked.get() {
                return Poll::Ready(());
            }
            *self.shared.waker.borrow_mut() = Some(context.waker().clone());
            Poll::Pending
        })
        .await;
    }
}

thread_local! {
    static ENGINE: OnceCell<(Engine, Kick)> = const { OnceCell::new() };
}

/// Starts an operation on the calling thread's engine, if it has one.
pub(super) fn on_own_engine<T>(start: impl FnOnce(&Engine) -> T) -> Option<T> {
    ENGINE.with(|cell| {
        let (engine, kick) = cell.get()?;
        kick.kick();
        Some(start(engine))
    })
}

/// Whether `kick` is that of the calling thread's engine.
pub(super) fn drives_own_engine(kick: &Kick) -> bool {
    ENGINE.with(|cell| cell.get().is_some_and(|(_, known)| Rc::ptr_eq(&known.shared, &kick.shared)))
}

/// A completion interrupts the wait for sockets. Finding the ring readable would take a second wait.
fn check_completions() {
    ENGINE.with(|cell| {
        if let Some((_, kick)) = cell.get().filter(|(engine, _)| engine.has_completions()) {
            kick.kick();
        }
    });
}

/// Makes `engine` the calling thread's, starts a task that drives it, and returns the handle that wakes that.
pub(crate) fn spawn(engine: Engine, spin: Duration) -> Kick {
    let kick = Kick::default();
    ENGINE.with(|cell| _ = cell.set((engine.clone(), kick.clone())));
    gemel_threads::after_each_wait(check_completions);
    let driven = drive(engine, kick.clone(), spin);
    gemel_threads::spawn_local(async move {
        if let Err(error) = driven.await {
            // No I/O can complete without the engine. Acknowledged data is safe.
            tracing::error!(%error, "the disk engine cannot be polled");
            std::process::abort();
        }
    });
    kick
}

/// Drives `engine` until the task is dropped.
pub async fn drive(engine: Engine, kick: Kick, spin: Duration) -> std::io::Result<()> {
    // SAFETY: the descriptor belongs to the engine, and `Descriptor` holds a handle to the engine. So it stays open and
    // unchanged until the `AsyncFd` is dropped.
    let descriptor =
        unsafe { AsyncFd::register_with_interest(Descriptor(engine.clone()), Interest::READABLE)? };
    let mut pace = Pace::new(spin);
    loop {
        engine.submit();
        let reaped = engine.reap();
        let now = Instant::now();
        if kick.take() || reaped > 0 {
            pace.work(now);
        } else if let Some(idle) = pace.looked.map(|looked| now - looked).filter(|idle| *idle <= EMPTY_POLL) {
            kick.shared.polled.set(kick.polled() + idle);
        }
        if pace.is_worth_waiting_for(now) && engine.give_way() {
            // The event loop polls sockets and timers without sleeping, then returns here.
            tokio::task::yield_now().await;
            continue;
        }
        pace.sleep();
        tokio::select! {
            biased;
            () = kick.kicked() => {}
            ready = descriptor.readable() => {
                let mut ready = ready?;
                // Cleared first: a completion that comes after this makes it ready again.
                ready.clear_ready();
            }
        }
    }
}

/// Tracks the request rate, and decides whether busy-polling pays off.
struct Pace {
    spin: Duration,
    last: Option<Instant>,
    /// Moving average of the time between two pieces of work.
    gap: Duration,
    /// The last empty poll since the last sleep.
    looked: Option<Instant>,
    /// Other threads wanted the processor: no busy-polling before this time.
    yielded_until: Option<Instant>,
}

impl Pace {
    fn new(spin: Duration) -> Self {
        Self { spin, last: None, gap: Duration::MAX, looked: None, yielded_until: None }
    }

    fn work(&mut self, now: Instant) {
        if self.spin.is_zero() {
            return;
        }
        if let Some(last) = self.last.replace(now) {
            // Bounded, so that a long pause is forgotten after a few quick pieces of work.
            let gap = now.duration_since(last).min(self.spin * 16);
            self.gap = (self.gap.min(self.spin * 16) * 7 + gap) / 8;
        }
    }

    /// Whether to poll again instead of sleeping. Called after each poll.
    fn is_worth_waiting_for(&mut self, now: Instant) -> bool {
        if self.looked.take().is_some_and(|looked| now.duration_since(looked) > PREEMPTED) {
            self.yielded_until = Some(now + YIELD);
        }
        let Some(last) = self.last else { return false };
        let worth = self.gap <= self.spin * 2
            && now.duration_since(last) < self.spin
            && self.yielded_until.is_none_or(|until| until <= now);
        self.looked = worth.then_some(now);
        worth
    }

    /// Records a deliberate sleep, so that it is not mistaken for preemption.
    fn sleep(&mut self) {
        self.looked = None;
    }
}

/// An iteration that takes no longer ran no other task.
const EMPTY_POLL: Duration = Duration::from_micros(3);
/// An iteration that takes longer was preempted or had much to do. In both cases busy-polling wastes time.
const PREEMPTED: Duration = Duration::from_millis(1);

/// How long busy-polling is suspended after that.
const YIELD: Duration = Duration::from_millis(50);

/// Exposes the engine's file descriptor for polling.
struct Descriptor(Engine);

impl AsRawFd for Descriptor {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPIN: Duration = Duration::from_micros(50);

    fn paced(gap: Duration, count: u32) -> (Pace, Instant) {
        let mut pace = Pace::new(SPIN);
        let start = Instant::now();
        let mut now = start;
        for _ in 0..count {
            now += gap;
            pace.work(now);
        }
        (pace, now)
    }

    #[test]
    fn waits_for_frequent_work_only_and_not_for_long() {
        let (mut pace, now) = paced(Duration::from_micros(20), 50);
        assert!(pace.is_worth_waiting_for(now + Duration::from_micros(30)));
        assert!(!pace.is_worth_waiting_for(now + Duration::from_micros(60)));
        let (mut pace, now) = paced(Duration::from_millis(1), 50);
        assert!(!pace.is_worth_waiting_for(now));
        assert!(!Pace::new(SPIN).is_worth_waiting_for(now));
    }

    #[test]
    fn frequent_work_is_recognised_soon_after_a_pause() {
        let (mut pace, mut now) = paced(Duration::from_micros(20), 50);
        now += Duration::from_secs(10);
        pace.work(now);
        assert!(!pace.is_worth_waiting_for(now));
        (0..10).for_each(|_| {
            now += Duration::from_micros(20);
            pace.work(now);
        });
        assert!(pace.is_worth_waiting_for(now));
    }

    #[test]
    fn leaves_the_processor_to_others_for_a_while() {
        let (mut pace, mut now) = paced(Duration::from_micros(20), 50);
        assert!(pace.is_worth_waiting_for(now));
        now += PREEMPTED * 2;
        pace.work(now);
        assert!(!pace.is_worth_waiting_for(now));
        now += YIELD;
        (0..20).for_each(|_| {
            now += Duration::from_micros(20);
            pace.work(now);
        });
        assert!(pace.is_worth_waiting_for(now));
    }

    #[test]
    fn a_sleep_is_not_taken_for_a_lost_processor() {
        let (mut pace, mut now) = paced(Duration::from_micros(20), 50);
        assert!(pace.is_worth_waiting_for(now));
        pace.sleep();
        now += PREEMPTED * 2;
        (0..20).for_each(|_| {
            now += Duration::from_micros(20);
            pace.work(now);
        });
        assert!(pace.is_worth_waiting_for(now));
    }

    #[test]
    fn a_spin_of_zero_never_waits() {
        let mut pace = Pace::new(Duration::ZERO);
        let now = Instant::now();
        pace.work(now);
        pace.work(now);
        assert!(!pace.is_worth_waiting_for(now));
    }
}
