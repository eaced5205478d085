//! Takes the steps of jobs, and runs periodic work. It owns the order, the retries, the saving of cursors, pauses and limits.
//! The pool's budget, which follows the hosts' latency, is drawn on within each step.
//!
//! Guarantees: a job that waits or hangs holds up no other for long. A step is never dropped halfway while the runner runs.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{Either, select};
use futures::stream::FuturesUnordered;

use crate::{BLOCK_BYTES, JobId, Node, Wait};
use gemel_base::runtime::{Instant, Runtime};
use gemel_base::sync::Mutex;
use gemel_cluster::state::ControlState;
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
    /// The longest delay after a failure, in seconds.
    const MAX_RETRY_SECONDS: f64 = 0.5;

    /// The jobs that this node has to work on.
    fn due(&self, state: &ControlState) -> Vec<Due<Self::Pass>>;

    /// Takes one step, which can be repeated.
    async fn step(&self, pass: &Self::Pass, turn: Turn) -> Result<Stepped, Wait>;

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

/// The cursor of each job that is due, since when its pass is, and why its last step has failed.
// A lock because other threads list the jobs. Held only to copy.
#[derive(Default)]
pub struct Progress(Mutex<BTreeMap<JobId, Shown>>);

type Shown = (u64, Instant, Option<Wait>);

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

    /// Carries out the jobs of one kind, until it is dropped.
    pub async fn run<K: Steps>(&self, kind: K) {
        let (mut tasks, mut steps, mut count) = (Vec::new(), FuturesUnordered::new(), 0);
        loop {
            let (changed, state, now) = (self.node.changed(), self.node.state(), self.runtime.now());
            tasks = self.follow(tasks, kind.due(&state));
            let is_busy = |task: &Task| {
                task.running.is_some() && now.since(task.last.0) < self.second * MAX_TURN_SECONDS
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
                if now < ready_at {
                    pause = pause.min(ready_at.since(now));
                } else if busy < K::AT_ONCE {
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
                let task = tasks.iter_mut().find(|(_, task)| task.running == Some(number));
                task.into_iter().for_each(|(_, task)| self.record(task, &result, K::MAX_RETRY_SECONDS));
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
            shown.insert(due.id, (task.cursor.unwrap_or(due.from).block, task.since, task.failure.clone()));
            (due, task)
        }));
        shown.retain(|id, _| !known.contains_key(id));
        tasks.sort_by_key(|(due, task)| (due.rank, task.last.0));
        tasks
    }

    fn record(&self, task: &mut Task, result: &Result<Stepped, Wait>, max_retry_seconds: f64) {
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
            Err(_) => max_retry_seconds.min(f64::from(task.failures) / 2.0),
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
/// A step that hangs keeps the others waiting no longer than this.
const MAX_TURN_SECONDS: u32 = 15;
