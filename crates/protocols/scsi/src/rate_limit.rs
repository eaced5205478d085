//! Per-unit rate limits on operations and bytes per second, so that one volume cannot starve the others.
//!
//! Each limit is a token bucket that holds the allowance for [`BURST`]. A command may start while no bucket is empty.
//! It takes its full cost even if that overdraws a bucket, and later commands wait longer to compensate. So a command
//! of any size can start, and the work done in any period is at most that period's allowance plus a burst and one
//! command.
//!
//! Guarantees: commands of one nexus start in arrival order. Waiting nexuses are served round-robin, so a deep queue
//! does not starve another nexus. An aborted command leaves the queue immediately and costs nothing. Without a limit,
//! nothing waits and nothing is counted. One timer serves all waiters.
//!
//! Left to others: the cost of each command (`LogicalUnit::execute`).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::select;

use super::cdb::Cdb;
use super::identity::NexusId;
use super::limits;
use super::operation::Operation;
use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_base::signal::Signal;

/// Limits per second. Zero means unlimited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RateLimits {
    /// Commands that access the medium.
    pub operations_per_second: u64,
    /// Bytes that they transfer.
    pub bytes_per_second: u64,
}

/// The rate limits of a logical unit, and the commands that wait for them. Clones share the same state.
#[derive(Clone, Default)]
pub struct RateLimiter {
    shared: Rc<Shared>,
}

#[derive(Default)]
struct Shared {
    limits: Cell<RateLimits>,
    operations: Bucket,
    bytes: Bucket,
    waiting: RefCell<BTreeMap<NexusId, VecDeque<Waiting>>>,
    /// The nexus that was served last.
    last: Cell<Option<NexusId>>,
    is_timing: Cell<bool>,
    changed: Signal,
}

struct Waiting {
    bytes: u64,
    go: oneshot::Sender<()>,
}

impl RateLimiter {
    /// Sets the limits, which also apply to waiting commands.
    pub fn set(&self, limits: RateLimits) {
        if self.shared.limits.replace(limits) != limits {
            self.shared.operations.fill();
            self.shared.bytes.fill();
            self.shared.changed.notify();
        }
    }

    pub fn limits(&self) -> RateLimits {
        self.shared.limits.get()
    }

    /// Whether there is any limit.
    pub fn is_on(&self) -> bool {
        self.limits() != RateLimits::default()
    }

    /// Charges a command if it may start immediately. Returns false if it must [`Self::wait`].
    pub(super) fn try_take(&self, now: Instant, bytes: u64) -> bool {
        let may_go = self.shared.waiting.borrow().is_empty() && self.shared.next(now) <= now;
        if may_go {
            self.shared.take(now, bytes);
        }
        may_go
    }

    /// Waits until a command may start, and charges it. Drop the future if the command is aborted.
    pub(super) async fn wait(&self, runtime: &RuntimeHandle, nexus: NexusId, bytes: u64) {
        let (go, gone) = oneshot::channel();
        {
            let mut waiting = self.shared.waiting.borrow_mut();
            let queue = waiting.entry(nexus).or_default();
            if queue.len() >= limits::TASKS_PER_NEXUS {
                queue.retain(|one| !one.go.is_canceled());
            }
            queue.push_back(Waiting { bytes, go });
        }
        if !self.shared.is_timing.replace(true) {
            runtime.spawn(Box::pin(self.shared.clone().release_waiters(runtime.clone())));
        }
        // An error would mean that the timer task is gone.
        let _ = gone.await;
    }
}

/// Whether the limits count a command.
pub fn counts(cdb: &Cdb) -> bool {
    Operation::find(cdb).is_ok_and(|operation| operation.kind.moves_blocks())
}

impl Shared {
    /// Releases waiting commands as the limits allow, until none is left.
    async fn release_waiters(self: Rc<Self>, runtime: RuntimeHandle) {
        loop {
            let changed = self.changed.wait();
            let now = runtime.now();
            let mut next = self.next(now);
            while next <= now {
                let Some(waiting) = self.next_waiting() else {
                    self.is_timing.set(false);
                    return;
                };
                if waiting.go.send(()).is_ok() {
                    self.take(now, waiting.bytes);
                }
                next = self.next(now);
            }
            let pause = next.since(now).max(MIN_PAUSE);
            drop(select(changed, runtime.sleep(pause)).await);
        }
    }

    /// The next waiter in round-robin order, skipping cancelled ones.
    fn next_waiting(&self) -> Option<Waiting> {
        let mut waiting = self.waiting.borrow_mut();
        loop {
            let behind = self.last.get().and_then(|last| {
                let next = NexusId(last.0.checked_add(1)?);
                waiting.range(next..).next().map(|(nexus, _)| *nexus)
            });
            let nexus = behind.or_else(|| waiting.keys().next().copied())?;
            self.last.set(Some(nexus));
            let queue = waiting.get_mut(&nexus)?;
            let first = queue.pop_front();
            if queue.is_empty() {
                waiting.remove(&nexus);
            }
            if let Some(first) = first.filter(|first| !first.go.is_canceled()) {
                return Some(first);
            }
        }
    }

    /// When the next command may start.
    fn next(&self, now: Instant) -> Instant {
        let limits = self.limits.get();
        let operations = self.operations.ready(limits.operations_per_second);
        operations.max(self.bytes.ready(limits.bytes_per_second)).max(now)
    }

    fn take(&self, now: Instant, bytes: u64) {
        let limits = self.limits.get();
        self.operations.take(now, 1, limits.operations_per_second);
        self.bytes.take(now, bytes, limits.bytes_per_second);
    }
}

/// A token bucket, represented by the time at which it will be full again if nothing more is taken.
#[derive(Default)]
struct Bucket {
    full_at: Cell<Instant>,
}

impl Bucket {
    fn fill(&self) {
        self.full_at.set(Instant::default());
    }

    /// The time from which the bucket is not empty.
    fn ready(&self, per_second: u64) -> Instant {
        if per_second == 0 {
            return Instant::default();
        }
        // Just after the time at which it is exactly empty.
        Instant((self.full_at.get().0 + 1).saturating_sub(BURST.as_nanos() as u64))
    }

    fn take(&self, now: Instant, amount: u64, per_second: u64) {
        if per_second > 0 {
            let nanoseconds = u128::from(amount) * 1_000_000_000 / u128::from(per_second);
            let nanoseconds = u64::try_from(nanoseconds).unwrap_or(u64::MAX);
            self.full_at.set(Instant(self.full_at.get().max(now).0.saturating_add(nanoseconds)));
        }
    }
}

/// A bucket holds the allowance for this duration.
const BURST: Duration = Duration::from_secs(1);
/// Minimum timer interval. At higher rates, several commands are released per tick.
const MIN_PAUSE: Duration = Duration::from_millis(1);

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_base::runtime::Runtime;
    use gemel_testkit::executor::Executor;

    /// Submits `count` commands of the given size at once on one nexus, and records their start times in milliseconds.
    fn asked(
        executor: &Executor,
        limiter: &RateLimiter,
        nexus: u64,
        count: usize,
        bytes: u64,
    ) -> Rc<RefCell<Vec<u64>>> {
        let went = Rc::new(RefCell::new(Vec::new()));
        let world = executor.world("node");
        for _ in 0..count {
            let (limiter, went, world) = (limiter.clone(), went.clone(), world.clone());
            let runtime: RuntimeHandle = world.clone();
            world.spawn(Box::pin(async move {
                if !limiter.try_take(runtime.now(), bytes) {
                    limiter.wait(&runtime, NexusId(nexus), bytes).await;
                }
                went.borrow_mut().push(runtime.now().0 / 1_000_000);
            }));
        }
        went
    }

    fn limiter(operations_per_second: u64, bytes_per_second: u64) -> RateLimiter {
        let limiter = RateLimiter::default();
        limiter.set(RateLimits { operations_per_second, bytes_per_second });
        limiter
    }

    #[test]
    fn no_more_than_the_limit_and_a_burst_goes() {
        for (limiter, bytes) in
            [(limiter(100, 0), 4096), (limiter(0, 100 << 10), 1024), (limiter(100, 1 << 40), 1)]
        {
            let executor = Executor::new(1);
            let went = asked(&executor, &limiter, 1, 400, bytes);
            executor.run_for(Duration::from_secs(10)).unwrap();
            let went = went.borrow();
            assert_eq!(went.len(), 400);
            // A hundred start at once, then a hundred per second.
            for second in 0..3 {
                let gone = went.iter().filter(|at| **at < second * 1000 + 500).count() as u64;
                assert!((145..=155).contains(&(gone - second * 100)), "{gone} in {second}.5 s");
            }
            assert!((2950..=3050).contains(&went[399]), "{}", went[399]);
        }
    }

    #[test]
    fn a_large_command_goes_and_is_made_up_for() {
        let executor = Executor::new(1);
        let limiter = limiter(0, 1 << 20);
        let went = asked(&executor, &limiter, 1, 3, 4 << 20);
        executor.run_for(Duration::from_secs(20)).unwrap();
        let went = went.borrow();
        assert_eq!(went[0], 0);
        assert!((2990..=3010).contains(&went[1]) && (6990..=7010).contains(&went[2]), "{went:?}");
    }

    #[test]
    fn a_deep_queue_keeps_nobody_else_waiting() {
        let executor = Executor::new(1);
        let limiter = limiter(100, 0);
        let deep = asked(&executor, &limiter, 1, 1000, 0);
        executor.run_for(Duration::from_millis(500)).unwrap();
        let other = asked(&executor, &limiter, 2, 20, 0);
        executor.run_for(Duration::from_millis(500)).unwrap();
        let (deep, other) = (deep.borrow().len(), other.borrow().len());
        assert_eq!(other, 20, "they take turns: {deep} went meanwhile");
    }

    #[test]
    fn a_cancelled_command_costs_nothing_and_lifting_the_limit_releases_all() {
        let executor = Executor::new(1);
        let limiter = limiter(10, 0);
        let first = asked(&executor, &limiter, 1, 10, 0);
        executor.run_for(Duration::from_millis(1)).unwrap();
        assert_eq!(first.borrow().len(), 10);
        let runtime: RuntimeHandle = executor.world("node");
        for _ in 0..1000 {
            // Polled once, then dropped.
            let mut waiting = Box::pin(limiter.wait(&runtime, NexusId(1), 0));
            let _ = futures::FutureExt::now_or_never(&mut waiting);
        }
        let kept = limiter.shared.waiting.borrow().values().map(VecDeque::len).sum::<usize>();
        assert!(kept <= limits::TASKS_PER_NEXUS, "{kept}");
        let late = asked(&executor, &limiter, 1, 30, 0);
        executor.run_for(Duration::from_millis(1100)).unwrap();
        assert!((10..=12).contains(&late.borrow().len()), "{}", late.borrow().len());
        limiter.set(RateLimits::default());
        executor.run_for(Duration::from_millis(5)).unwrap();
        assert_eq!(late.borrow().len(), 30);
        assert!(!limiter.is_on() && executor.task_count() == 0);
    }
}
