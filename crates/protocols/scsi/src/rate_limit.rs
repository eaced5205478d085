//! Per-unit rate limits on operations and bytes per second, so that one volume cannot starve the others.
//!
//! Each limit is a token bucket that holds the allowance for [`BURST`]. A command may start while no bucket is empty.
//! It takes its full cost even if that overdraws a bucket, and later commands wait longer to compensate. So a command
//! of any size can start, and the work done in any period is at most that period's allowance plus a burst and one
//! command.
//!
//! A host gives up a datastore whose heartbeat is late. So each [`Class`] has its own queue, and COMPARE AND WRITE may also
//! start while the buckets are empty. It is charged all the same, and the other commands make up for it. Each of its two
//! classes may overdraw at a third of the limits, so the debt is bounded and the other commands keep a share.
//!
//! Guarantees: commands of one nexus and class start in arrival order. Classes and their nexuses are served round-robin, so a
//! deep queue starves no other. An aborted command leaves the queue immediately and costs nothing. Without a limit,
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
use super::operation::{Kind, Operation};
use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_base::signal::Signal;
use gemel_throttle::Class;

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
    allowance: Allowance,
    /// By class.
    queues: [Queue; Class::ALL.len()],
    /// Counts the turns of the classes.
    turn: Cell<usize>,
    is_timing: Cell<bool>,
    changed: Signal,
}

#[derive(Default)]
struct Queue {
    waiting: RefCell<BTreeMap<NexusId, VecDeque<Waiting>>>,
    /// The nexus that was served last.
    last: Cell<Option<NexusId>>,
    /// What the class may take while the unit's allowance is used up.
    overdraft: Allowance,
}

#[derive(Default)]
struct Allowance {
    operations: Bucket,
    bytes: Bucket,
}

struct Waiting {
    bytes: u64,
    go: oneshot::Sender<()>,
}

impl RateLimiter {
    /// Sets the limits, which also apply to waiting commands.
    pub fn set(&self, limits: RateLimits) {
        if self.shared.limits.replace(limits) != limits {
            self.shared.allowance.fill();
            self.shared.queues.iter().for_each(|queue| queue.overdraft.fill());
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
    pub(super) fn try_take(&self, now: Instant, class: Class, bytes: u64) -> bool {
        let may_go = Class::ALL.into_iter().all(|class| !self.shared.has_waiting(class))
            && self.shared.ready(class) <= now;
        if may_go {
            self.shared.take(now, class, bytes);
        }
        may_go
    }

    /// Waits until a command may start, and charges it. Drop the future if the command is aborted.
    pub(super) async fn wait(&self, runtime: &RuntimeHandle, nexus: NexusId, class: Class, bytes: u64) {
        let (go, gone) = oneshot::channel();
        {
            let mut waiting = self.shared.queue(class).waiting.borrow_mut();
            let queue = waiting.entry(nexus).or_default();
            if queue.len() >= limits::TASKS_PER_NEXUS {
                queue.retain(|one| !one.go.is_canceled());
            }
            queue.push_back(Waiting { bytes, go });
        }
        if !self.shared.is_timing.replace(true) {
            runtime.spawn(Box::pin(self.shared.clone().release_waiters(runtime.clone())));
        } else if class != Class::Data {
            self.shared.changed.notify();
        }
        // An error would mean that the timer task is gone.
        let _ = gone.await;
    }
}

/// Whether the limits count a command.
pub fn counts(cdb: &Cdb) -> bool {
    class(cdb, 0).is_some()
}

/// The class of a command that transfers `bytes`, if the limits count it.
pub fn class(cdb: &Cdb, bytes: u64) -> Option<Class> {
    match Operation::find(cdb).ok()?.kind {
        Kind::CompareAndWrite => Some(Class::of_lock(bytes)),
        kind => kind.moves_blocks().then_some(Class::Data),
    }
}

impl Shared {
    /// Releases waiting commands as the limits allow, until none is left.
    async fn release_waiters(self: Rc<Self>, runtime: RuntimeHandle) {
        loop {
            let changed = self.changed.wait();
            let now = runtime.now();
            while let Some(class) = self.next_class(now) {
                if let Some(waiting) = self.queue(class).next_waiting()
                    && waiting.go.send(()).is_ok()
                {
                    self.take(now, class, waiting.bytes);
                }
            }
            let waiting = Class::ALL.into_iter().filter(|class| self.has_waiting(*class));
            let Some(next) = waiting.map(|class| self.ready(class)).min() else {
                return self.is_timing.set(false);
            };
            drop(select(changed, runtime.sleep(next.since(now).max(MIN_PAUSE))).await);
        }
    }

    /// A class whose first waiter may start. Only the unit's allowance is shared in turns.
    fn next_class(&self, now: Instant) -> Option<Class> {
        let mut classes = Class::ALL;
        classes.rotate_left(self.turn.get());
        let class =
            classes.into_iter().find(|class| self.has_waiting(*class) && self.ready(*class) <= now)?;
        if self.allowance.ready(self.limits.get()) <= now {
            self.turn.set((class as usize + 1) % classes.len());
        }
        Some(class)
    }

    /// The time from which a command of the class may start.
    fn ready(&self, class: Class) -> Instant {
        let limits = self.limits.get();
        let ready = self.allowance.ready(limits);
        if class == Class::Data { ready } else { ready.min(self.queue(class).overdraft.ready(limits)) }
    }

    fn take(&self, now: Instant, class: Class, bytes: u64) {
        let limits = self.limits.get();
        if self.allowance.ready(limits) > now {
            self.queue(class).overdraft.take(now, OVERDRAFT_WEIGHT, OVERDRAFT_WEIGHT * bytes, limits);
        }
        self.allowance.take(now, 1, bytes, limits);
    }

    fn has_waiting(&self, class: Class) -> bool {
        !self.queue(class).waiting.borrow().is_empty()
    }

    fn queue(&self, class: Class) -> &Queue {
        &self.queues[class as usize]
    }
}

impl Queue {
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
}

impl Allowance {
    fn fill(&self) {
        self.operations.fill();
        self.bytes.fill();
    }

    /// The time from which neither bucket is empty.
    fn ready(&self, limits: RateLimits) -> Instant {
        self.operations.ready(limits.operations_per_second).max(self.bytes.ready(limits.bytes_per_second))
    }

    fn take(&self, now: Instant, operations: u64, bytes: u64, limits: RateLimits) {
        self.operations.take(now, operations, limits.operations_per_second);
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
/// How many times a command counts in the overdraft of its class.
const OVERDRAFT_WEIGHT: u64 = Class::ALL.len() as u64;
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
        asked_as(executor, limiter, (nexus, Class::Data), count, bytes)
    }

    fn asked_as(
        executor: &Executor,
        limiter: &RateLimiter,
        (nexus, class): (u64, Class),
        count: usize,
        bytes: u64,
    ) -> Rc<RefCell<Vec<u64>>> {
        let went = Rc::new(RefCell::new(Vec::new()));
        let world = executor.world("node");
        for _ in 0..count {
            let (limiter, went, world) = (limiter.clone(), went.clone(), world.clone());
            let runtime: RuntimeHandle = world.clone();
            world.spawn(Box::pin(async move {
                if !limiter.try_take(runtime.now(), class, bytes) {
                    limiter.wait(&runtime, NexusId(nexus), class, bytes).await;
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
    fn a_heartbeat_passes_every_backlog_but_that_of_its_own_kind_and_nexus() {
        for (operations, bytes) in [(0, 1 << 20), (10, 0)] {
            let (executor, limiter) = (Executor::new(1), limiter(operations, bytes));
            asked(&executor, &limiter, 1, 100, 8 << 20);
            asked_as(&executor, &limiter, (1, Class::LargeLock), 100, 2 << 20);
            for _ in 0..5 {
                executor.run_for(Duration::from_secs(1)).unwrap();
                let heartbeat = asked_as(&executor, &limiter, (1, Class::Lock), 1, 1024);
                executor.run_for(Duration::from_millis(1)).unwrap();
                assert_eq!(heartbeat.borrow().len(), 1);
            }
            asked_as(&executor, &limiter, (2, Class::Lock), 1000, 8192);
            executor.run_for(Duration::from_secs(1)).unwrap();
            let heartbeat = asked_as(&executor, &limiter, (1, Class::Lock), 1, 1024);
            executor.run_for(Duration::from_millis(400)).unwrap();
            assert_eq!(heartbeat.borrow().len(), 1);
        }
    }

    #[test]
    fn locks_neither_evade_the_limit_nor_starve_the_other_commands() {
        for classes in [&Class::ALL[..1], &Class::ALL[1..], &Class::ALL] {
            for (operations, bytes) in [(100, 0), (0, 100 << 10)] {
                let (executor, limiter) = (Executor::new(1), limiter(operations, bytes));
                let ask = |class: &Class| asked_as(&executor, &limiter, (1, *class), 3000, 1024);
                let went = Vec::from_iter(classes.iter().map(ask));
                executor.run_for(Duration::from_secs(20)).unwrap();
                let counts = Vec::from_iter(went.iter().map(|went| went.borrow().len()));
                assert!((2090..2180).contains(&counts.iter().sum::<usize>()), "{counts:?}");
                assert!(counts.iter().all(|count| *count > 150), "{counts:?}");
            }
        }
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
            let mut waiting = Box::pin(limiter.wait(&runtime, NexusId(1), Class::Data, 0));
            let _ = futures::FutureExt::now_or_never(&mut waiting);
        }
        let kept =
            limiter.shared.queue(Class::Data).waiting.borrow().values().map(VecDeque::len).sum::<usize>();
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
