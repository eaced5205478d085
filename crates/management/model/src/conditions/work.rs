//! The conditions of recoveries and other long work that make no progress.

use std::time::Duration;

use gemel_cluster::name::NodeName;
use gemel_jobs::{Job, JobKind, Wait, name_of};
use gemel_message::{Message, message};
use gemel_node::engine::EngineReport;
use gemel_node::internal_requests::PoolOutlook;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::time::show_duration;

use super::NodeView;
use super::troubles::Trouble;
use crate::attention::Kind;

impl NodeView<'_> {
    pub(super) fn mirror_alert(&self) -> Option<Attention> {
        let node = self.node;
        self.reachable_peer().zip(self.mirror_failure()).map(|(peer, reason)| {
            let message = message!("status-mirror-connection-down", node, peer, reason);
            let action = message!("action-check-mirror-network", node, peer);
            Kind::LinkLost.item(Severity::Warning, &format!("{peer}/mirror"), message, action)
        })
    }

    pub(super) fn is_stalled(&self, kind: JobKind) -> bool {
        self.observed
            .troubles
            .iter()
            .any(|trouble| matches!(trouble, Trouble::JobStalled { job, .. } if job.id.kind == kind))
    }

    /// The advice to resume this node's job of that kind, if it is paused.
    pub(super) fn advice_if_paused(&self, kind: JobKind) -> Option<Message> {
        let job = name_of(kind, self.node.as_str());
        let is_it = |trouble: &Trouble| matches!(trouble, Trouble::JobPaused(paused) if *paused == job);
        self.observed.troubles.iter().any(is_it).then(|| message!("action-resume-needed-job", job))
    }

    pub(super) fn stall_alert(
        &self,
        job: &Job,
        lasted: Duration,
        Wait { reason: cause, remedy }: &Wait,
    ) -> Attention {
        let (node, subject, duration) = (self.node, &job.subject, show_duration(lasted.as_secs()));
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
        let mirror = self.report.mirror.as_ref().filter(|_| self.observed.is_mirror_down)?;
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
pub fn cause_in_pool(report: &EngineReport, outlook: &PoolOutlook) -> Message {
    match disk_trouble(report) {
        Some(trouble) => trouble,
        None if report.pool.map_damage.is_some() || !outlook.damaged_maps.is_empty() => {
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
