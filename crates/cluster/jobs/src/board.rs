//! Watches the jobs of a node over time, for their rates and their stalls.
//!
//! Only a position that a job has never reached is progress, so one that fails and starts over counts as stalled.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::{Job, JobId, Wait};
use gemel_base::runtime::Instant;
use gemel_cluster::state::ControlState;

/// The jobs at the last look.
#[derive(Clone, Default)]
pub struct Board(BTreeMap<JobId, (Job, History)>);

#[derive(Clone, Copy)]
struct History {
    furthest: [u64; 2],
    advanced_at: Instant,
    /// The position at the start of the last two periods, and at the last look.
    samples: [(Instant, u64); 3],
}

impl Board {
    /// Takes the jobs as they are now.
    pub fn observe(&mut self, state: &ControlState, jobs: Vec<Job>, now: Instant) {
        let known = std::mem::take(&mut self.0);
        for job in jobs {
            let (position, sample, pace) =
                ([job.done_bytes, job.activity], (now, job.done_bytes), state.pace(job.id));
            let same = known.get(&job.id).filter(|(before, _)| {
                (before.phase, before.attempt) == (job.phase, job.attempt) && !pace.is_paused
            });
            let mut own = same.map_or(
                History { furthest: position, advanced_at: now, samples: [sample; 3] },
                |(_, entry)| *entry,
            );
            let furthest = [0, 1].map(|index| own.furthest[index].max(position[index]));
            // A low limit explains a long pause after one step.
            let is_held_back = pace.bytes_per_second > 0
                && job.wait.is_none()
                && pace.bytes_per_second < MAX_STEP_BYTES / STALL.as_secs();
            if std::mem::replace(&mut own.furthest, furthest) != furthest
                || job.timeout.is_none()
                || is_held_back
            {
                own.advanced_at = now;
            }
            let [older, newer, _] = own.samples;
            own.samples = if now.since(newer.0) >= RATE_PERIOD {
                [newer, sample, sample]
            } else {
                [older, newer, sample]
            };
            self.0.insert(job.id, (job, own));
        }
    }

    pub fn jobs(&self) -> impl Iterator<Item = &Job> {
        self.0.values().map(|(job, _)| job)
    }

    /// A job's recent rate, in bytes per second.
    pub fn rate(&self, id: JobId) -> u64 {
        let [(began, from), _, (ended, to)] =
            self.0.get(&id).map(|(_, entry)| entry.samples).unwrap_or_default();
        (to.saturating_sub(from) as f64 / ended.since(began).as_secs_f64().max(1.0)) as u64
    }

    /// For how long a job has made no progress and why, if that is too long.
    pub fn stall(&self, id: JobId, now: Instant) -> Option<(Duration, &Wait)> {
        let (job, own) = self.0.get(&id)?;
        let ((limit, likely), lasted) = (job.timeout.as_ref()?, now.since(own.advanced_at));
        (lasted >= *limit).then(|| (lasted, job.wait.as_ref().unwrap_or(likely)))
    }
}

/// Most work that makes no progress for this long raises an alert.
pub const STALL: Duration = Duration::from_secs(60);
const RATE_PERIOD: Duration = Duration::from_secs(15);
/// About the data of a wide segment.
const MAX_STEP_BYTES: u64 = 256 << 20;
