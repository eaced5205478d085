//! The one budget of background work. A task works in turns, and rests after each for as long as its share requires.
//!
//! The budget compares the hosts' latency and rate during turns with those between turns. The more a turn slows them, the less
//! time all tasks get together. That time is divided equally.
//!
//! Guarantees:
//! - Tasks that yield to hosts cost them about [`MAX_HOST_LOSS`] of their speed at most, however many are due.
//! - No task waits for another, and none rests for longer than [`MAX_REST`].
//! - A rest ends as soon as the task's share becomes [`Share::ALL`].

pub mod pacing;
pub mod slices;
pub mod stall;

#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::select;

use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_base::signal::Signal;
use gemel_store_api::pool::RebuildPriority;

/// The budget of background work.
pub struct Budget {
    /// The administrator's choice between redundancy and the hosts' speed.
    pub priority: Cell<RebuildPriority>,
    runtime: RuntimeHandle,
    /// Notified when a share may have changed.
    progress: Signal,
    is_stopped: Cell<bool>,
    /// The tasks that are working or resting.
    tasks: Cell<u32>,
    /// The turns in progress with [`Share::Fixed`].
    fixed_turns: Cell<u32>,
    hosts: RefCell<HostSpeed>,
}

/// The part of the time that a task may work.
#[derive(Clone, Copy, PartialEq)]
pub enum Share {
    /// This much, or less if it slows hosts.
    UpTo(f64),
    /// The same for work that nobody has asked for, which may hardly slow hosts at all.
    Spare(f64),
    /// This much, because the hosts' own speed depends on it. Its [slices] still yield to lone writes.
    Sliced(f64),
    /// This much in any case, because redundancy or waiting hosts depend on it.
    Fixed(f64),
}

impl Share {
    /// For work that hosts are waiting for.
    pub const ALL: Self = Self::Fixed(1.0);
}

/// One step of a task. Drop it if there was nothing to do.
pub struct Turn<'a> {
    budget: &'a Budget,
    began: Instant,
    /// It is in progress, and yields to hosts.
    is_measured: bool,
    /// It is in progress with [`Share::Fixed`].
    is_fixed: bool,
}

/// Measures the latency of a host's command until it is dropped.
pub struct HostCommand {
    budget: Rc<Budget>,
    began: Instant,
}

impl Budget {
    /// A budget whose rests are reviewed at each `progress` signal.
    pub fn new(runtime: RuntimeHandle, progress: Signal) -> Rc<Self> {
        let (priority, is_stopped, tasks, fixed_turns) = Default::default();
        let hosts = RefCell::new(HostSpeed { updated: runtime.now(), ..HostSpeed::default() });
        Rc::new(Self { priority, runtime, progress, is_stopped, tasks, fixed_turns, hosts })
    }

    /// Ends all rests.
    pub fn stop(&self) {
        self.is_stopped.set(true);
    }

    /// The share that the rebuild priority gives a task. `kind` is a variant of [`Share`].
    pub fn at_priority(&self, kind: fn(f64) -> Share) -> Share {
        match self.priority.get() {
            RebuildPriority::Low => kind(1.0 / 5.0),
            RebuildPriority::Normal => kind(2.0 / 3.0),
            RebuildPriority::High => Share::ALL,
        }
    }

    /// Begins a step of a task that has `share` now.
    pub fn turn(&self, share: Share) -> Turn<'_> {
        let (began, is_measured) = (self.runtime.now(), matches!(share, Share::UpTo(_) | Share::Spare(_)));
        let is_fixed = matches!(share, Share::Fixed(_));
        self.fixed_turns.update(|turns| turns + u32::from(is_fixed));
        self.tasks.update(|tasks| tasks + 1);
        self.hosts.borrow_mut().at(began).turns += u32::from(is_measured);
        Turn { budget: self, began, is_measured, is_fixed }
    }

    /// Whether a task is working that must not yield to hosts.
    #[inline]
    pub fn has_fixed_turn(&self) -> bool {
        self.fixed_turns.get() > 0
    }

    /// Counts a host's command. Only a few are timed, and only while there is background work.
    #[inline]
    pub fn host_command(self: &Rc<Self>) -> Option<HostCommand> {
        let mut hosts = self.hosts.borrow_mut();
        hosts.commands += 1;
        (self.tasks.get() > 0 && hosts.commands.is_multiple_of(COMMANDS_PER_SAMPLE))
            .then(|| HostCommand { budget: self.clone(), began: self.runtime.now() })
    }

    fn rest_after(&self, worked: Duration, share: Share) -> Duration {
        let rest = |stretch: f64| worked.mul_f64((stretch - 1.0).max(0.0));
        let loss = || self.hosts.borrow_mut().at(self.runtime.now()).loss() * f64::from(self.tasks.get());
        let (part, for_hosts) = match share {
            Share::UpTo(part) => (part, rest(loss() / MAX_HOST_LOSS)),
            Share::Spare(part) => (part, rest(loss() / MAX_SPARE_LOSS)),
            Share::Sliced(part) | Share::Fixed(part) => (part, Duration::ZERO),
        };
        for_hosts.clamp(rest(1.0 / part).min(MAX_IDLE_REST), MAX_REST)
    }
}

impl Turn<'_> {
    /// Ends the step, and waits until the task may take the next. The task must hold no lock, pin or reservation.
    pub async fn rest(mut self, share: impl Fn() -> Share) {
        self.end();
        let Budget { runtime, progress, is_stopped, .. } = self.budget;
        let ended = runtime.now();
        runtime.give_way().await;
        loop {
            let current = share();
            let rest = self.budget.rest_after(ended.since(self.began), current);
            let left = rest.saturating_sub(runtime.now().since(ended));
            if left.is_zero() || is_stopped.get() {
                return;
            }
            let changed = progress.until(|| share() != current || is_stopped.get());
            select(pin!(changed), runtime.sleep(left.min(REVIEW_INTERVAL))).await;
        }
    }

    fn end(&mut self) {
        self.budget.fixed_turns.update(|turns| turns - u32::from(std::mem::take(&mut self.is_fixed)));
        if std::mem::take(&mut self.is_measured) {
            let (mut hosts, now) = (self.budget.hosts.borrow_mut(), self.budget.runtime.now());
            hosts.at(now).turns -= 1;
            hosts.turn_ended = now;
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.end();
        self.budget.tasks.update(|tasks| tasks - 1);
    }
}

impl Drop for HostCommand {
    fn drop(&mut self) {
        let hosts = &mut *self.budget.hosts.borrow_mut();
        let sums = &mut hosts.sums[usize::from(hosts.turns > 0 || hosts.turn_ended > self.began)];
        sums.samples += 1.0;
        sums.latency_seconds += self.budget.runtime.now().since(self.began).as_secs_f64();
    }
}

/// How fast hosts have been served recently.
#[derive(Default)]
struct HostSpeed {
    /// Between turns, and during them.
    sums: [Sums; 2],
    /// The measured turns in progress.
    turns: u32,
    turn_ended: Instant,
    commands: u64,
    /// The time and the commands that `sums` include.
    updated: Instant,
    counted: u64,
}

/// Sums that decay with time.
#[derive(Clone, Copy, Default)]
struct Sums {
    seconds: f64,
    commands: f64,
    samples: f64,
    latency_seconds: f64,
}

impl HostSpeed {
    /// Brings the sums up to date.
    fn at(&mut self, now: Instant) -> &mut Self {
        let elapsed = now.since(std::mem::replace(&mut self.updated, now)).as_secs_f64();
        let current = &mut self.sums[usize::from(self.turns > 0)];
        current.seconds += elapsed;
        current.commands += (self.commands - std::mem::replace(&mut self.counted, self.commands)) as f64;
        for Sums { seconds, commands, samples, latency_seconds } in &mut self.sums {
            for sum in [seconds, commands, samples, latency_seconds] {
                *sum *= MEMORY_SECONDS / (MEMORY_SECONDS + elapsed);
            }
        }
        self
    }

    /// The part of their speed that hosts lose during a turn, from 0 to 1.
    fn loss(&self) -> f64 {
        // Without recent samples between turns, all latency counts as added. That brings about the rests to take some.
        let [usual, slowed] = self.sums.map(|sums| sums.latency_seconds / (sums.samples + 1.0));
        let [usual_rate, rate] = self.sums.map(|sums| sums.commands / sums.seconds.max(1e-9));
        // Rate times latency is the number of commands in flight. Hosts that mostly have none lose little.
        let by_latency = rate * (slowed - usual) / (rate * slowed).max(1.0);
        // Commands also wait for the processor before they reach the store. Only their rate shows that.
        let by_rate = (usual_rate - rate) / usual_rate.max(MIN_BUSY_RATE);
        by_latency.max(by_rate).clamp(0.0, 1.0)
    }
}

/// Hosts should keep 0.7 of their speed. The margin is for the checkpoints, merges and cleaning that moves cause later.
const MAX_HOST_LOSS: f64 = 0.2;
const MAX_SPARE_LOSS: f64 = 0.02;
const MAX_REST: Duration = Duration::from_secs(30);
/// The longest rest that is not for the sake of hosts.
const MAX_IDLE_REST: Duration = Duration::from_secs(1);
/// How often a resting task checks whether hosts still need its rest.
const REVIEW_INTERVAL: Duration = Duration::from_millis(100);
const MEMORY_SECONDS: f64 = 5.0;
/// A prime, so that a periodic workload is sampled evenly.
const COMMANDS_PER_SAMPLE: u64 = 7;
/// Commands per second below which a change of the rate is mostly chance.
const MIN_BUSY_RATE: f64 = 100.0;
