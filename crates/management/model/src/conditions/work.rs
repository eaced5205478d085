//! The conditions of long work: recoveries and jobs that make no progress, and what keeps hosts out or depends on a source.

use std::time::Duration;

use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::Act;
use gemel_jobs::{Job, JobKind, Wait, name_of};
use gemel_jobs::{Remedy, group_rollback};
use gemel_message::{Message, message};
use gemel_node::engine::EngineReport;
use gemel_node::importing::resumable;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::time::show_duration;

use crate::attention::Kind;
use crate::facts::Facts;

impl Facts {
    pub(super) fn mirror_alert(&self) -> Option<Attention> {
        let node = &self.node;
        self.reachable_peer().zip(self.mirror_failure()).map(|(peer, reason)| {
            let message = message!("status-mirror-connection-down", node, peer, reason);
            let action = message!("action-check-mirror-network", node, peer);
            Kind::LinkLost.item(Severity::Warning, &format!("{peer}/mirror"), message, action)
        })
    }

    pub(super) fn job_alerts(&self) -> Vec<Attention> {
        let (node, own) = (&self.node, &self.own);
        let of_job = |job: &Job| match own.board.stall(job.id, own.board_time) {
            _ if self.state.pace(job.id).is_paused => {
                let job = job.name();
                Some(Kind::JobPaused.item(
                    Severity::Info,
                    &job,
                    message!("status-job-paused", job, node),
                    message!("action-resume-job", job),
                ))
            }
            stall => stall.map(|(lasted, wait)| self.stall_alert(job, lasted, wait)),
        };
        let imports =
            own.abandoned_imports.iter().filter_map(|(id, error)| self.import_alert(*id, error.as_ref()));
        let resizes = own.report.resize_failures.iter().filter_map(|(id, reason)| {
            let volume = &self.state.volume_by_id(*id)?.name;
            let message = message!("status-resize-failed", volume, reason);
            Some(Kind::WorkStalled.item(
                Severity::Warning,
                &format!("resize:{volume}"),
                message,
                message!("action-unblock-resize"),
            ))
        });
        let alone =
            own.board.jobs().filter_map(of_job).chain(imports).chain(resizes).map(|alert| self.own(alert));
        let groups =
            own.group_rollbacks.iter().filter_map(|(job, lasted)| self.group_rollback_alert(job, *lasted));
        alone.chain(groups).chain(self.migration_alerts()).collect()
    }

    /// Hosts wait for it.
    fn group_rollback_alert(&self, job: &Job, lasted: Duration) -> Option<Attention> {
        let (plan, cause) =
            (&self.state.group_rollbacks().get(&job.id.subject)?.plan, &job.wait.as_ref()?.reason);
        let (volumes, snapshot) =
            (group_rollback::names(&self.state, plan.targets.keys()), &plan.target_name);
        let severity = if lasted > MAX_ROLLBACK_WAIT { Severity::Error } else { Severity::Info };
        let message = message!("status-group-rollback", volumes, snapshot, cause);
        Some(Kind::GroupRollback.item(severity, &job.subject, message, job.advice(Remedy::Abandon)))
    }

    /// The volume is closed, because its import cannot be undone or waits for the client.
    fn import_alert(&self, id: VolumeId, error: Option<&Message>) -> Option<Attention> {
        let record = self.state.volume_by_id(id)?;
        let (volume, unfinished) = (&record.name, self.state.obstacle(record, Act::Capture)?);
        let (message, action) = match error {
            Some(reason) => (
                message!("status-import-undo-failed", volume, reason),
                message!("action-unblock-import-undo"),
            ),
            None => resumable(&self.state, id).map(|_| (unfinished, message!("action-resume-import")))?,
        };
        Some(Kind::NotServed.item(Severity::Error, volume.as_str(), message, action))
    }

    fn migration_alerts(&self) -> Vec<Attention> {
        let (node, state, mut alerts) = (&self.node, &self.state, Vec::new());
        let stopped = |volume: &str, cause: &Message, action| {
            self.own(Kind::MigrationStopped.item(
                Severity::Error,
                volume,
                message!("status-migration-stopped", volume, node, cause),
                action,
            ))
        };
        for (job, is_deleted) in &self.own.migrations {
            let Some(source) = state.migration(job.id.volume()).map(|own| &own.settings.address) else {
                continue;
            };
            let volume = &job.subject;
            alerts.push(Kind::Migrating.item(
                Severity::Warning,
                volume,
                migrating(volume, source),
                message!("action-follow-migration", volume),
            ));
            alerts.extend(is_deleted.then(|| {
                let message = message!("status-source-deleted", volume, source, node);
                self.own(Kind::Migrating.item(
                    Severity::Error,
                    volume,
                    message,
                    message!("action-keep-source-open", volume, node),
                ))
            }));
            // A missing copy has its own alert.
            let wait = job.wait.as_ref().filter(|wait| wait.remedy != Remedy::RestoreMirror);
            alerts.extend(wait.map(|wait| stopped(volume, &wait.reason, job.advice(wait.remedy))));
        }
        let unattached =
            self.own.report.volumes.iter().filter(|served| matches!(served.source, Some((_, false))));
        for record in unattached.filter_map(|served| state.volume_by_id(served.id)) {
            let is_known = record.is_migrating();
            if !is_known && (!record.is_deleted() || state.may_be_needed(record.id)) {
                let volume = record.name.as_str();
                alerts.push(stopped(
                    volume,
                    &message!("migration-source-unknown"),
                    message!("action-name-source", volume),
                ));
            }
        }
        alerts
    }

    pub(super) fn is_stalled(&self, kind: JobKind) -> bool {
        let (board, now) = (&self.own.board, self.own.board_time);
        board.jobs().any(|job| job.id.kind == kind && board.stall(job.id, now).is_some())
    }

    /// The advice to resume this node's job of that kind, if it is paused.
    pub(super) fn advice_if_paused(&self, kind: JobKind) -> Option<Message> {
        let paused =
            self.own.board.jobs().find(|job| job.id.kind == kind && self.state.pace(job.id).is_paused)?;
        Some(message!("action-resume-needed-job", job = paused.name()))
    }

    fn stall_alert(&self, job: &Job, lasted: Duration, Wait { reason: cause, remedy }: &Wait) -> Attention {
        let (node, subject, duration) = (&self.node, &job.subject, show_duration(lasted.as_secs()));
        let recovery = |about: &str, message| {
            Kind::RecoveryStalled.item(
                Severity::Error,
                about,
                message,
                message!("action-unblock-recovery", node),
            )
        };
        let about = match job.id.kind {
            JobKind::Resync => {
                return recovery(subject, message!("status-resync-stalled", node = subject, duration, cause));
            }
            JobKind::Rebuild => {
                return recovery("", message!("status-rebuild-stalled", node, duration, cause));
            }
            JobKind::Shrink | JobKind::Restripe => "restripe".to_owned(),
            JobKind::Scrub => "scrub".to_owned(),
            kind => format!("{subject}/{}", name_of(kind, "")),
        };
        let keeps_hosts_out =
            job.id.kind == JobKind::Switch && ["comparing", "promoting"].contains(&job.phase);
        Kind::WorkStalled.item(
            if keeps_hosts_out { Severity::Error } else { Severity::Warning },
            &about,
            message!("status-work-stalled", work = job.name(), duration, cause),
            job.advice(*remedy),
        )
    }

    /// Why the mirror connection to the other node stays down.
    pub(super) fn mirror_failure(&self) -> Option<Message> {
        let mirror =
            self.own.report.mirror.as_ref().filter(|_| self.own.mirror_down >= Some(MIRROR_GRACE))?;
        mirror.address.is_none().then(|| mirror.reason.clone())
    }
}

/// The most likely reason why the resync of `peer` makes no progress.
pub fn cause_of_resync(report: &EngineReport, peer: &NodeName) -> Message {
    let of_link =
        report.mirror.as_ref().filter(|mirror| mirror.address.is_none()).map(|mirror| mirror.reason.clone());
    let of_replica =
        || report.volumes.iter().find_map(|volume| volume.part.as_ref()?.replica_trouble.clone());
    of_link
        .or_else(of_replica)
        .or_else(|| disk_trouble(report))
        .unwrap_or_else(|| message!("stall-peer-slow", node = peer))
}

/// The most likely reason why work in a pool makes no progress.
pub fn cause_in_pool(report: &EngineReport) -> Message {
    match disk_trouble(report) {
        Some(trouble) => trouble,
        None if report.pool.map_damage.is_some() || !report.outlook.damaged_maps.is_empty() => {
            message!("stall-map-unreadable")
        }
        None => message!("stall-no-space-or-unreadable"),
    }
}

/// A disk that does not respond.
fn disk_trouble(report: &EngineReport) -> Option<Message> {
    let silent = report.pool.disks.iter().find(|disk| disk.silence.is_some());
    silent.map(|disk| message!("stall-disk-not-responding", path = disk.path))
}

/// The message that a volume depends on its source.
pub fn migrating(volume: &str, source: &str) -> Message {
    message!("status-migrating", volume, source)
}

const MAX_ROLLBACK_WAIT: Duration = Duration::from_secs(10);
/// Longer than a node needs to start once its quorum links are up, unless it has a long log to replay.
const MIRROR_GRACE: Duration = Duration::from_secs(10);
