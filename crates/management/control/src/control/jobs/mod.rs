//! This node's long work in one form: it is listed, watched for stalls, paused, limited and cancelled here.

mod listing;

use std::sync::Arc;

use super::Refusal;
use super::core::Core;
use super::data_plane::{DataPlane, REPORT_TIMEOUT};
use super::imports::Imports;
use super::migrations::Migrations;
use super::verification::Verifications;
use gemel_base::runtime::Runtime;
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::state::{Command, ControlState};
use gemel_jobs::{Action, Board, Job, JobKind, Pace, name_of};
use gemel_message::{Message, message};
use gemel_node::engine::EngineReport;
use gemel_peer::runtime::ThreadRuntime;
use gemel_replication::Activities;
use gemel_rpc::management as messages;
use gemel_rpc::text::encode;
use gemel_volume::RollbackStatus;

/// The jobs of this node.
pub struct Jobs {
    pub(super) core: Arc<Core>,
    pub(super) data_plane: Arc<DataPlane>,
    pub(super) imports: Arc<Imports>,
    pub(super) migrations: Arc<Migrations>,
    pub(super) verifications: Arc<Verifications>,
    pub(super) activities: Activities,
    pub(super) board: Mutex<Board>,
    pub(super) resyncs: Mutex<listing::ResyncRuns>,
}

impl Jobs {
    /// All jobs, or the one of this kind and subject. That one is also returned if it has ended, and this node knows how. A transfer
    /// is reported as the one with the ID `followed`, which may be earlier or later than the running one.
    pub async fn list(
        &self,
        only: Option<(JobKind, &str)>,
        followed: &str,
    ) -> Result<Vec<messages::Job>, Refusal> {
        let report = self.data_plane.current_report().await?;
        let (state, mut jobs) = self.running(&report);
        // The volume may have been renamed since.
        let volume =
            followed.split_once('.').and_then(|(id, _)| state.volume_by_id(VolumeId(id.parse().ok()?)));
        let only = only.map(|(kind, subject)| {
            (
                kind,
                volume
                    .filter(|_| kind < JobKind::GroupRollback)
                    .map_or(subject, |record| record.name.as_str()),
            )
        });
        jobs.retain(|job| only.is_none_or(|only| only == (job.id.kind, &job.subject)));
        jobs.retain_mut(|Job { id, .. }| {
            let run = followed.strip_prefix(&format!("{}.", id.subject)).and_then(|run| run.parse().ok());
            let Some(run) = run.filter(|_| id.kind == JobKind::Replication) else { return true };
            id.run = run;
            state
                .replication(id.volume())
                .and_then(|own| own.source()?.last)
                .is_none_or(|last| last.unix_ms <= run)
        });
        let ended = only
            .filter(|_| jobs.is_empty())
            .and_then(|(kind, subject)| self.ended(&state, &report, kind, subject));
        Ok(jobs.iter().map(|job| self.message(&state, job)).chain(ended).collect())
    }

    /// The running job with this name, if the action is possible for it.
    pub async fn check(&self, name: &str, action: Action) -> Result<Job, Refusal> {
        let (_, jobs) = self.running(&*self.data_plane.current_report().await?);
        let job = jobs
            .into_iter()
            .find(|job| job.name() == name)
            .ok_or_else(|| Refusal::Impossible(message!("job-has-ended")))?;
        job.refusal(action).map_or(Ok(job), |reason| {
            Err(Refusal::Impossible(message!("job-action-refused", job = name, reason)))
        })
    }

    /// Makes a change of a job take effect. Returns the job as it is now.
    pub async fn follow(&self, job: &Job) -> Result<Option<messages::Job>, Refusal> {
        self.data_plane.catch_up().await?;
        self.observe(&*self.data_plane.current_report().await?).await;
        Ok(self.list(Some((job.id.kind, &job.subject)), "").await?.pop())
    }

    /// Notes how far the jobs are.
    pub(super) async fn observe(&self, report: &EngineReport) {
        let (state, jobs) = self.running(report);
        // These have nothing that tells one run from the next.
        let of_pool =
            [JobKind::Shrink, JobKind::Restripe].map(|kind| kind.on(self.core.portal_group_tag(), 0));
        let ended = of_pool.into_iter().find(|id| {
            !report.pool.offline && state.pace(*id) != Pace::default() && jobs.iter().all(|job| job.id != *id)
        });
        self.board.lock().observe(&state, jobs, ThreadRuntime.now());
        if let Some(id) = ended {
            // The next look tries again.
            let _ =
                tokio::time::timeout(REPORT_TIMEOUT, self.core.change(Command::SetPace(id, Pace::default())))
                    .await;
        }
    }

    /// Saves the cursors of rollbacks in the control state, so that the next primary resumes there.
    pub(super) async fn save_rollbacks(&self) -> Result<(), Refusal> {
        let mut outcome = Ok(());
        let served = self.data_plane.current_report().await?.volumes.into_iter();
        for (volume, RollbackStatus { epoch, mark, cursor, .. }) in
            served.filter_map(|served| Some((served.id, served.rollback?)))
        {
            if cursor > 0
                && self.core.state().volume_by_id(volume).and_then(|record| record.rollback)
                    < Some((mark, cursor))
            {
                let save = Command::SaveRollback { volume, expected_epoch: epoch, mark, cursor };
                outcome = outcome.and(self.core.change(save).await.map(drop));
            }
        }
        outcome
    }

    fn message(&self, state: &ControlState, job: &Job) -> messages::Job {
        let (board, mut pace) = (self.board.lock(), state.pace(job.id));
        match job.id.kind {
            JobKind::Resync => {
                pace.bytes_per_second = state.settings().resync_limit_bytes_per_second.unwrap_or(0)
            }
            JobKind::Replication => {
                let source = state.replication(job.id.volume()).and_then(|replication| replication.source());
                pace.is_paused = source.is_some_and(|source| source.is_paused && !source.is_requested);
            }
            _ => {}
        }
        let (word, wait) = match (board.stall(job.id, ThreadRuntime.now()), &job.wait) {
            _ if pace.is_paused => ("paused", None),
            (Some((_, wait)), _) => ("stalled", Some(wait)),
            (_, Some(wait)) => ("waiting", Some(wait)),
            _ => ("running", None),
        };
        let (wait, rate) =
            (wait.cloned().unwrap_or_default(), if word == "running" { board.rate(job.id) } else { 0 });
        let (advice, advice_text) = encode(&job.advice(wait.remedy));
        let actions = [("pause", Action::Pause), ("limit", Action::Limit), ("cancel", Action::Cancel)].map(
            |(word, action)| {
                let (refusal, refusal_text) = encode(&job.refusal(action).unwrap_or_default());
                messages::JobAction { action: word.to_owned(), refusal, refusal_text }
            },
        );
        messages::Job {
            id: format!("{}.{}", job.id.subject, job.id.run),
            phase: job.phase.to_owned(),
            done_bytes: job.done_bytes,
            total_bytes: job.total_bytes,
            bytes_per_second: rate,
            remaining_seconds: job.total_bytes.saturating_sub(job.done_bytes).checked_div(rate),
            limit_bytes_per_second: pace.bytes_per_second,
            advice,
            advice_text,
            actions: actions.into(),
            ..self.named(job.id.kind, &job.subject, word, &wait.reason)
        }
    }

    /// A job of which only its state is known.
    pub fn named(&self, kind: JobKind, subject: &str, state: &str, reason: &Message) -> messages::Job {
        let (waiting, waiting_text) = encode(reason);
        messages::Job {
            name: name_of(kind, subject),
            kind: name_of(kind, ""),
            subject: subject.to_owned(),
            node: self.core.node.to_string(),
            state: state.to_owned(),
            waiting,
            waiting_text,
            ..Default::default()
        }
    }
}
