//! Takes the steps of jobs, and runs periodic work. It owns the order, the retries, the saving of cursors, pauses and limits.
//! The pool's budget, which follows the hosts' latency, is drawn on within each step.
//!
//! Guarantees: a job that waits or hangs holds up no other for long. A step is never dropped halfway while the runner runs.

use futures::FutureExt;
use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{Either, select};
use futures::stream::FuturesUnordered;

use crate::{BLOCK_BYTES, JobId, Node, Wait};
use gemel_base::runtime::{Instant, Runtime};
use gemel_base::sync::Mutex;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::job::JobKind;
use gemel_cluster::state::migration::Position;
use gemel_message::Message;

/// The runner of one node.
pub struct Runner<'a> {
    pub node: &'a dyn Node,
    pub runtime: &'a dyn Runtime,
    /// How long a second is on that clock.
    pub second: Duration,
    /// Where it shows how far each job is.
    pub progress: &'a Progress,
}

/// One kind of job.
#[allow(async_fn_in_trait)] // the runner has one thread
pub trait Steps {
    /// What a job works on. Its cursor counts until this changes.
    type Pass: Clone + PartialEq;
    /// The steps that run at once.
    const AT_ONCE: usize = 1;
    /// How long a step that hangs keeps the others waiting, in seconds.
    const MAX_TURN_SECONDS: u32 = 15;
    /// The longest delay after a failure, in seconds.
    const MAX_RETRY_SECONDS: f64 = 0.5;

    /// The jobs that this node has to work on.
    fn due(&self, state: &ControlState) -> Vec<Due<Self::Pass>>;

    /// Takes one step, which can be repeated.
    async fn step(&self, pass: &Self::Pass, turn: Turn) -> Result<Stepped, Wait>;

    /// Whether a step begins although [`Self::AT_ONCE`] are running.
    fn is_urgent(_: &Self::Pass) -> bool {
        false
    }

    /// The delay after this many failures in a row, in seconds.
    fn retry_seconds(&self, _: JobId, failures: u32) -> f64 {
        Self::MAX_RETRY_SECONDS.min(f64::from(failures) / 2.0)
    }

    /// Makes a cursor durable, if the kind keeps one.
    async fn save(&self, _: JobId, _: &Self::Pass, _: Position) -> Result<(), Message> {
        Ok(())
    }
}

/// A job that has a step to take.
pub struct Due<P> {
    pub id: JobId,
    /// What it works on.
    pub pass: P,
    /// The saved cursor.
    pub from: Position,
    /// The lowest goes first. Equal ones take turns.
    pub rank: u64,
}

/// The parameters of one step.
#[derive(Clone, Copy)]
pub struct Turn {
    pub id: JobId,
    pub from: Position,
    /// The most that suits its limit.
    pub max_blocks: u64,
    /// For how long this node has worked on the pass.
    pub age: Duration,
}

/// The result of a step.
pub enum Stepped {
    /// It has reached this cursor, by working on this many blocks.
    Moved(Position, u64),
    /// The pass has ended, or cannot go on yet. The next step begins at the saved cursor.
    Idle,
}

/// The cursor of each job that is due, since when its pass is, why its last step has failed, and whether it waits for its turn.
// A lock because other threads list the jobs. Held only to copy.
#[derive(Default)]
pub struct Progress(Mutex<BTreeMap<JobId, Shown>>);

type Shown = (u64, Instant, Option<Wait>, bool);

impl Progress {
    /// The block that a job has reached, if it is due.
    pub fn block(&self, id: JobId) -> Option<u64> {
        Some(self.0.lock().get(&id)?.0)
    }

    /// Since when its pass is due.
    pub fn since(&self, id: JobId) -> Option<Instant> {
        Some(self.0.lock().get(&id)?.1)
    }

    /// Why its last step has failed.
    pub fn failure(&self, id: JobId) -> Option<Wait> {
        self.0.lock().get(&id)?.2.clone()
    }

    /// Whether a job of this kind waits for the step of another to end.
    pub fn is_any_queued(&self, kind: JobKind) -> bool {
        self.0.lock().iter().any(|(id, shown)| id.kind == kind && shown.3)
    }
}

/// The runner's memory of one pass.
#[derive(Default)]
struct Task {
    since: Instant,
    /// `None` for the saved one.
    cursor: Option<Position>,
    saved_at: Instant,
    /// The number of the step that runs.
    running: Option<u64>,
    /// When the last step began, and the blocks that it has worked on.
    last: (Instant, u64),
    /// The limit under which it began. A new limit does not apply to it.
    limit: Option<u64>,
    is_queued: bool,
    failure: Option<Wait>,
    failures: u32,
    retry_at: Instant,
}

impl Runner<'_> {
    /// Does periodic work now, and again after each pause, until it is dropped.
    pub async fn repeat(&self, pause: Duration, mut work: impl AsyncFnMut()) {
        loop {
            work().await;
            self.runtime.sleep(self.second.mul_f64(pause.as_secs_f64())).await;
        }
    }

    /// Does periodic work, with a pause before each time. A failure is left to the next time.
    pub async fn every<E: std::fmt::Display>(
        &self,
        seconds: f64,
        what: &str,
        mut work: impl AsyncFnMut() -> Result<(), E>,
    ) {
        loop {
            self.runtime.sleep(self.second.mul_f64(seconds)).await;
            if let Err(error) = work().await {
                tracing::debug!(%error, "cannot {what}");
            }
        }
    }

    /// Does periodic work at each whole second from now on. It is told how many it has missed.
    pub async fn each_second(&self, mut work: impl AsyncFnMut(u32)) {
        let mut due = self.runtime.now();
        loop {
            let missed = self.runtime.now().since(due).div_duration_f64(self.second) as u32;
            work(missed).await;
            due = due.after(self.second * (missed + 1));
            self.runtime.sleep(due.since(self.runtime.now())).await;
        }
    }

    /// Does work now, and again when the state has changed or the pause that it returns has passed.
    pub async fn on_change(&self, mut work: impl AsyncFnMut() -> Duration) {
        loop {
            let changed = self.node.changed();
            let pause = work().await;
            select(changed, self.runtime.sleep(self.second.mul_f64(pause.as_secs_f64()))).await;
        }
    }

    /// Starts the work that `due` returns once a second, beside what still runs. `due` gets the results of what has ended.
    /// Work that is due together begins in portions, so that it does not flood the data plane. A slow piece holds up no other.
    pub async fn fan_out<F: Future>(&self, mut due: impl FnMut(Vec<F::Output>) -> Vec<F>) {
        let (mut queued, mut ended) = (VecDeque::new(), Vec::new());
        let (mut quick, mut slow) = (FuturesUnordered::new(), FuturesUnordered::<Pin<Box<F>>>::new());
        let mut tick = self.runtime.sleep(self.second).fuse();
        loop {
            while quick.len() < SLOTS
                && let Some(work) = queued.pop_front()
            {
                quick.push(select(Box::pin(work), self.runtime.sleep(self.second / 4)));
            }
            futures::select_biased! {
                first = quick.select_next_some() => match first {
                    Either::Left((result, _)) => ended.push(result),
                    Either::Right((_, work)) => slow.push(work),
                },
                result = slow.select_next_some() => ended.push(result),
                () = tick => {
                    queued.extend(due(std::mem::take(&mut ended)));
                    tick = self.runtime.sleep(self.second).fuse();
                }
            }
        }
    }

    /// Carries out the jobs of one kind, until it is dropped.
    pub async fn run<K: Steps>(&self, kind: K) {
        let (mut tasks, mut steps, mut count) = (Vec::new(), FuturesUnordered::new(), 0);
        loop {
            let (changed, state, now) = (self.node.changed(), self.node.state(), self.runtime.now());
            tasks = self.follow(tasks, kind.due(&state));
            let is_busy = |task: &Task| {
                task.running.is_some() && now.since(task.last.0) < self.second * K::MAX_TURN_SECONDS
            };
            let (mut busy, mut pause) =
                (tasks.iter().filter(|(_, task)| is_busy(task)).count(), self.second / 4);
            for (due, task) in
                tasks.iter_mut().filter(|(due, task)| task.running.is_none() && !state.pace(due.id).is_paused)
            {
                let limit =
                    Some(state.pace(due.id).bytes_per_second / BLOCK_BYTES).filter(|blocks| *blocks > 0);
                let rest = limit
                    .filter(|_| limit == task.limit)
                    .map_or(Duration::ZERO, |limit| self.second.mul_f64(task.last.1 as f64 / limit as f64));
                let ready_at = task.retry_at.max(task.last.0.after(rest));
                task.is_queued = now >= ready_at && busy >= K::AT_ONCE && !K::is_urgent(&due.pass);
                if now < ready_at {
                    pause = pause.min(ready_at.since(now));
                } else if !task.is_queued {
                    let turn = Turn {
                        id: due.id,
                        from: task.cursor.unwrap_or(due.from),
                        max_blocks: limit.map_or(u64::MAX, |blocks| (blocks / 4).max(1)),
                        age: now.since(task.since).div_f64(self.second.as_secs_f64()),
                    };
                    let saves = turn.from != due.from
                        && (task.failures > 0 || now.since(task.saved_at) >= self.second * SAVE_SECONDS);
                    task.saved_at = if saves { now } else { task.saved_at };
                    (busy, count) = (busy + 1, count + 1);
                    (task.running, task.last, task.limit) = (Some(count), (now, 0), limit);
                    steps.push(take_step(&kind, due.pass.clone(), turn, saves, count));
                }
            }
            let mut results = (&mut steps).chain(futures::stream::pending());
            if let Either::Left((Some((number, result)), _)) =
                select(results.next(), select(changed, self.runtime.sleep(pause))).await
            {
                if let Some((due, task)) = tasks.iter_mut().find(|(_, task)| task.running == Some(number)) {
                    self.record(task, &result, |failures| kind.retry_seconds(due.id, failures));
                }
                self.runtime.give_way().await;
            }
        }
    }

    /// The tasks for the jobs that are due now, in the order of their turns.
    fn follow<P: PartialEq>(&self, tasks: Vec<(Due<P>, Task)>, due: Vec<Due<P>>) -> Vec<(Due<P>, Task)> {
        let mut known = BTreeMap::from_iter(tasks.into_iter().map(|(due, task)| (due.id, (due.pass, task))));
        let (mut shown, now) = (self.progress.0.lock(), self.runtime.now());
        let mut tasks = Vec::from_iter(due.into_iter().map(|due| {
            let same = known.remove(&due.id).filter(|(pass, _)| *pass == due.pass);
            let task = same.map_or(Task { since: now, saved_at: now, ..Task::default() }, |(_, task)| task);
            shown.insert(
                due.id,
                (task.cursor.unwrap_or(due.from).block, task.since, task.failure.clone(), task.is_queued),
            );
            (due, task)
        }));
        shown.retain(|id, _| !known.contains_key(id));
        tasks.sort_by_key(|(due, task)| (due.rank, task.last.0));
        tasks
    }

    fn record(&self, task: &mut Task, result: &Result<Stepped, Wait>, retry_seconds: impl Fn(u32) -> f64) {
        (task.running, task.failure) = (None, result.as_ref().err().cloned());
        task.failures = if result.is_ok() { 0 } else { task.failures.saturating_add(1) };
        let seconds = match result {
            Ok(Stepped::Moved(cursor, blocks)) => {
                (task.cursor, task.last.1) = (Some(*cursor), *blocks);
                0.0
            }
            Ok(Stepped::Idle) => {
                task.cursor = None;
                0.1
            }
            Err(_) => retry_seconds(task.failures),
        };
        task.retry_at = self.runtime.now().after(self.second.mul_f64(seconds));
    }
}

async fn take_step<K: Steps>(
    kind: &K,
    pass: K::Pass,
    turn: Turn,
    saves: bool,
    number: u64,
) -> (u64, Result<Stepped, Wait>) {
    if saves && let Err(reason) = kind.save(turn.id, &pass, turn.from).await {
        return (number, Err(reason.into()));
    }
    (number, kind.step(&pass, turn).await)
}

const SAVE_SECONDS: u32 = 2;
/// The pieces of periodic work that begin at once.
const SLOTS: usize = 16;
