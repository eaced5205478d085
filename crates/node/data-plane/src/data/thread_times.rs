//! The CPU time of the data path's threads. It is read from their clocks, so a report waits for none of them.

use std::cell::Cell;
use std::time::Duration;

use gemel_threads::IoThreads;

/// The clocks of the ordering thread and its I/O threads.
pub(super) struct ThreadTimes(Vec<Clock>);

/// A thread's CPU clock.
struct Clock {
    name: String,
    id: libc::clockid_t,
    /// The last reported time.
    busy: Cell<Duration>,
}

impl ThreadTimes {
    /// Finds the clocks of the calling thread and its I/O threads.
    pub(super) async fn start() -> Self {
        let mut clocks = vec![Clock::current()];
        for thread in IoThreads::current().all() {
            clocks.push(thread.run(0, Clock::current).await);
        }
        Self(clocks.into_iter().flatten().collect())
    }

    /// The name and CPU time of each thread. `polled` is subtracted for the ordering thread. No time ever decreases.
    pub(super) fn busy(&self, polled: Duration) -> Vec<(String, Duration)> {
        let busy = |(index, clock): (usize, &Clock)| {
            let idle = if index == 0 { polled } else { Duration::ZERO };
            clock.busy.set(clock.read().saturating_sub(idle).max(clock.busy.get()));
            (clock.name.clone(), clock.busy.get())
        };
        self.0.iter().enumerate().map(busy).collect()
    }
}

impl Clock {
    /// The clock of the calling thread, if the system has one.
    fn current() -> Option<Self> {
        let mut id = 0;
        // SAFETY: the call has no preconditions.
        let thread = unsafe { libc::pthread_self() };
        // SAFETY: `thread` is running, and `id` is valid for writes.
        let result = unsafe { libc::pthread_getcpuclockid(thread, &raw mut id) };
        let name = std::thread::current().name().unwrap_or_default().to_owned();
        (result == 0).then(|| Self { name, id, busy: Cell::default() })
    }

    /// Zero if the thread has ended.
    fn read(&self) -> Duration {
        Duration::from_nanos(gemel_service::clock::read_ns(self.id))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_thread_is_reported_and_no_time_decreases() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let threads = IoThreads::start(2, || Ok(())).await.unwrap();
            let times = ThreadTimes::start().await;
            let polling = times.busy(Duration::MAX);
            assert_eq!(polling[0].1, Duration::ZERO);
            assert_eq!([&polling[1].0, &polling[2].0], ["io-0", "io-1"]);
            let working = times.busy(Duration::ZERO);
            assert_eq!(times.busy(Duration::MAX)[0], working[0]);
            threads.stop();
            assert!(times.busy(Duration::ZERO)[1].1 >= working[1].1);
        });
    }
}
