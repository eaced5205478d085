//! The order in which snapshots run their commands, one at a time.
//!
//! Manual snapshots go first. Volumes whose commands failed last time go last, after the others of a class in which one has
//! just failed. Otherwise the order is that of arrival.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use gemel_base::sync::Mutex;
use tokio::sync::oneshot;

/// The waiting snapshots. A lock because calls are tasks that move between threads.
#[derive(Default)]
pub(super) struct Queue(Mutex<State>);

/// What decides a snapshot's place.
pub(super) struct Ticket {
    pub is_scheduled: bool,
    pub volumes: String,
    pub class: String,
}

/// The right to run commands. Dropping it passes it on.
pub(super) struct Permit {
    queue: Arc<Queue>,
    ticket: Ticket,
    pub has_failed: bool,
}

#[derive(Default)]
struct State {
    waiting: Vec<(Ticket, oneshot::Sender<Permit>)>,
    held_since: Option<Instant>,
    /// The total time of all permits whose commands have failed.
    lost: Duration,
    /// When commands last failed, unless they have succeeded since.
    failed_volumes: BTreeMap<String, Instant>,
    failed_classes: BTreeMap<String, Instant>,
}

impl Queue {
    /// Waits for the permit. `None` if a scheduled snapshot has waited `max_stall` for commands that have failed or still run.
    /// Those that have succeeded do not count, so that a long queue alone costs no snapshot its commands.
    pub(super) async fn enter(self: &Arc<Self>, ticket: Ticket, max_stall: Duration) -> Option<Permit> {
        let (is_scheduled, entered) = (ticket.is_scheduled, Instant::now());
        let (sender, mut receiver) = oneshot::channel();
        let lost_before = {
            let mut state = self.0.lock();
            state.waiting.push((ticket, sender));
            state.lost
        };
        self.admit_next();
        loop {
            if let Ok(permit) = tokio::time::timeout(CHECK_INTERVAL, &mut receiver).await {
                return permit.ok();
            }
            let stalled = self.0.lock().stalled().saturating_sub(lost_before);
            if is_scheduled && stalled.min(entered.elapsed()) >= max_stall {
                return None;
            }
        }
    }

    fn admit_next(self: &Arc<Self>) {
        let next = self.0.lock().take_next();
        if let Some((ticket, sender)) = next {
            // If the snapshot has just left, this drops the permit.
            let _ = sender.send(Permit { queue: self.clone(), ticket, has_failed: false });
        }
    }
}

impl State {
    fn stalled(&self) -> Duration {
        self.lost + self.held_since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn take_next(&mut self) -> Option<(Ticket, oneshot::Sender<Permit>)> {
        self.waiting.retain(|(_, sender)| !sender.is_closed());
        if self.held_since.is_some() {
            return None;
        }
        let (index, _) = self.waiting.iter().enumerate().min_by_key(|(_, (ticket, _))| {
            (
                ticket.is_scheduled,
                self.failed_volumes.get(&ticket.volumes),
                self.failed_classes.get(&ticket.class),
            )
        })?;
        self.held_since = Some(Instant::now());
        Some(self.waiting.remove(index))
    }

    fn release(&mut self, ticket: &Ticket, has_failed: bool) {
        if has_failed {
            self.lost = self.stalled();
        }
        self.held_since = None;
        for (failed, key) in
            [(&mut self.failed_volumes, &ticket.volumes), (&mut self.failed_classes, &ticket.class)]
        {
            failed.remove(key);
            if failed.len() >= MAX_FAILURES {
                failed.clear();
            }
            failed.extend(has_failed.then(|| (key.clone(), Instant::now())));
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.queue.0.lock().release(&self.ticket, self.has_failed);
        self.queue.admit_next();
    }
}

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const MAX_FAILURES: usize = 4096;
