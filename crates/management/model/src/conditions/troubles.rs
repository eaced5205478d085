//! What only one of a node's services can see, and the alert that each of these raises.

use std::path::Path;
use std::time::Duration;

use gemel_cluster::name::{NodeName, PolicyName, VolumeName};
use gemel_cluster::state::ControlState;
use gemel_message::{Message, message};
use gemel_node::sessions::Validity;
use gemel_node::volume_names::list;
use gemel_rpc::management::{Attention, Severity};

use super::NodeView;
use super::nodes::{difference_alert, remote_alert};
use crate::attention::Kind;
use gemel_jobs::{Job, Remedy, Wait, group_rollback};

/// Something that is wrong now. A [`Message`] in it is the cause, and `lasted` says for how long it has been so.
pub enum Trouble {
    /// The state directory cannot be written.
    StateUnwritable(Message),
    /// This file of the state directory was damaged, so the faults that it recorded are unknown.
    RecordsLost(String),
    /// The pool holds volumes that have no record. Some are `replacing` an older volume of their name.
    VolumesFound { names: Vec<String>, replacing: Vec<String> },
    /// The disk with this ID is failing.
    DiskFailing(String, Message),
    /// The health of the devices at these paths is unknown. The cause is that of the first.
    DiskHealthUnknown(Vec<String>, Message),
    /// The disks of this node have recently lost writes that they had confirmed.
    CacheLost(String, Message),
    /// The spare at this path is missing, or cannot be used.
    SpareLost(String),
    /// A job makes no progress.
    JobStalled { job: Box<Job>, lasted: Duration, wait: Wait },
    /// The job with this name is paused.
    JobPaused(String),
    /// Hosts have waited this long for the rollback of a group.
    GroupRollback(Box<Job>, Duration),
    /// A volume is closed because its import cannot be undone.
    ImportNotUndone(VolumeName, Message),
    /// A volume is closed because its import waits for the client.
    ImportUnfinished(VolumeName, Message),
    /// A volume depends on this source.
    Migrating(VolumeName, String),
    /// That source is a deleted file, which this node still has open.
    SourceDeleted(VolumeName, String),
    /// A migration cannot go on.
    MigrationStopped(Box<Job>),
    /// A volume needs a source that the control state does not name.
    SourceUnknown(VolumeName),
    /// A policy is not carried out.
    PolicyFailed(PolicyName, Message),
    /// The volumes' own schedules are not carried out.
    ScheduleFailed(Message),
    /// The last scheduled snapshots of `count` volumes are only crash-consistent.
    NotQuiesced { volume: VolumeName, reason: Message, count: usize },
    /// Hosts may still be quiesced after a snapshot.
    HostsQuiesced(Message),
    /// A host reaches these mirrored volumes through one node only.
    SinglePath { host: String, node: String, volumes: Vec<String>, lasted: Duration },
    /// A limit has turned this initiator away.
    TurnedAway(String),
    /// An initiator has logged in with such credentials. With its current ones, it has not on all paths.
    HostKey(String, Validity),
    /// The nodes differ in the setting with this key.
    NodesDiffer { key: String, message: Message, lasted: Duration },
    /// A remote, the node that has a link to it, and the node that has none.
    RemoteOnOneNode([String; 3], Duration),
    /// The node's UPS is on battery, which may be low, or it is silent.
    Power { is_silent: bool, is_low: bool, message: Message, action: Message },
}

impl Trouble {
    /// The jobs that are stalled or paused, and the group rollbacks for which hosts wait.
    pub fn of_jobs(
        state: &ControlState,
        board: &gemel_jobs::Board,
        progress: &gemel_jobs::Progress,
        now: gemel_base::runtime::Instant,
    ) -> Vec<Self> {
        let of_job = |job: &Job| match board.stall(job.id, now) {
            _ if state.pace(job.id).is_paused => Some(Self::JobPaused(job.name())),
            stall => stall.map(|(lasted, wait)| Self::JobStalled {
                job: Box::new(job.clone()),
                lasted,
                wait: wait.clone(),
            }),
        };
        let groups = group_rollback::jobs(state, progress).map(|job| {
            let lasted = now.since(progress.since(job.id).unwrap_or(now));
            Self::GroupRollback(Box::new(job), lasted)
        });
        board.jobs().filter_map(of_job).chain(groups).collect()
    }

    /// What stops a migration. A missing copy has its own alert.
    pub fn of_migration(job: Job) -> Option<Self> {
        (job.wait.as_ref()?.remedy != Remedy::RestoreMirror).then(|| Self::MigrationStopped(Box::new(job)))
    }
}

impl NodeView<'_> {
    pub(super) fn alert_of(&self, trouble: &Trouble) -> Option<Attention> {
        use Severity::{Error, Info, Warning};
        let node = self.node;
        let own = |kind: Kind, severity, about: &str, message: &Message, action| {
            Some(self.own(kind.item(severity, about, message.clone(), action)))
        };
        let stopped = |volume: &str, cause: &Message, action| {
            let message = message!("status-migration-stopped", volume, node, cause);
            own(Kind::MigrationStopped, Error, volume, &message, action)
        };
        match trouble {
            Trouble::StateUnwritable(reason) => {
                let (message, action) =
                    (unwritable(node, self.state_dir, reason), message!("action-repair-system-disk", node));
                own(Kind::StateUnwritable, Error, node.as_str(), &message, action)
            }
            Trouble::RecordsLost(path) => {
                let message = message!("status-records-lost", node, path);
                own(Kind::FeatureUnavailable, Warning, path, &message, message!("action-records-lost"))
            }
            Trouble::VolumesFound { names, replacing } => {
                let action = match replacing.is_empty() {
                    true => message!("action-adopt-volumes", node),
                    false => message!("action-adopt-replacements", node, volumes = list(replacing)),
                };
                own(Kind::VolumesFound, Warning, "", &volumes_found(node, names), action)
            }
            Trouble::DiskFailing(id, detail) => Some(self.own(self.failing_disk(id, detail)?)),
            Trouble::DiskHealthUnknown(paths, cause) => Some(self.own(self.unknown_health(paths, cause))),
            Trouble::CacheLost(node, message) => {
                own(Kind::DiskCacheLost, Warning, node, message, message!("action-check-disk-cache", node))
            }
            Trouble::SpareLost(path) => {
                let action = message!("action-replace-failing-spare", path, node);
                own(Kind::SpareUnusable, Warning, path, &message!("status-spare-lost", path, node), action)
            }
            Trouble::JobStalled { job, lasted, wait } => Some(self.own(self.stall_alert(job, *lasted, wait))),
            Trouble::JobPaused(job) => own(
                Kind::JobPaused,
                Info,
                job,
                &message!("status-job-paused", job, node),
                message!("action-resume-job", job),
            ),
            Trouble::GroupRollback(job, lasted) => {
                let (plan, cause) =
                    (&self.state.group_rollbacks().get(&job.id.subject)?.plan, &job.wait.as_ref()?.reason);
                let (volumes, snapshot) =
                    (group_rollback::names(self.state, plan.targets.keys()), &plan.target_name);
                let severity = if *lasted > MAX_ROLLBACK_WAIT { Error } else { Info };
                let message = message!("status-group-rollback", volumes, snapshot, cause);
                Some(Kind::GroupRollback.item(severity, &job.subject, message, job.advice(Remedy::Abandon)))
            }
            Trouble::ImportNotUndone(volume, reason) => {
                let message = message!("status-import-undo-failed", volume, reason);
                own(Kind::NotServed, Error, volume.as_str(), &message, message!("action-unblock-import-undo"))
            }
            Trouble::ImportUnfinished(volume, message) => {
                own(Kind::NotServed, Error, volume.as_str(), message, message!("action-resume-import"))
            }
            Trouble::Migrating(volume, source) => {
                let action = message!("action-follow-migration", volume);
                Some(Kind::Migrating.item(Warning, volume.as_str(), migrating(volume, source), action))
            }
            Trouble::SourceDeleted(volume, source) => {
                let message = message!("status-source-deleted", volume, source, node);
                own(
                    Kind::Migrating,
                    Error,
                    volume.as_str(),
                    &message,
                    message!("action-keep-source-open", volume, node),
                )
            }
            Trouble::MigrationStopped(job) => {
                let wait = job.wait.as_ref()?;
                stopped(&job.subject, &wait.reason, job.advice(wait.remedy))
            }
            Trouble::SourceUnknown(volume) => stopped(
                volume.as_str(),
                &message!("migration-source-unknown"),
                message!("action-name-source", volume),
            ),
            Trouble::PolicyFailed(policy, message) => own(
                Kind::PolicyFailed,
                Warning,
                policy.as_str(),
                message,
                message!("action-check-policy", policy),
            ),
            Trouble::ScheduleFailed(message) => {
                own(Kind::SnapshotFailed, Warning, "", message, message!("action-check-schedule"))
            }
            Trouble::NotQuiesced { volume, reason, count } => {
                let message = message!("status-snapshots-not-quiesced", volume, reason, count);
                own(
                    Kind::SnapshotFailed,
                    Warning,
                    "snapshots.before",
                    &message,
                    message!("action-check-snapshot-command"),
                )
            }
            Trouble::HostsQuiesced(message) => {
                own(Kind::HostsMayHoldStill, Error, "", message, message!("action-resume-hosts"))
            }
            Trouble::SinglePath { host, .. } if self.state.is_single_path_accepted(host) => None,
            Trouble::SinglePath { host, node, volumes, lasted } => {
                let severity = if *lasted < MAX_LOGIN_TIME { Info } else { Warning };
                let message = message!("status-single-path", host, node, volumes = list(volumes));
                Some(Kind::SinglePath.item(severity, host, message, message!("action-add-path", host)))
            }
            Trouble::TurnedAway(initiator) => {
                let message = message!("status-host-limit", host = shown_name(self.state, initiator), node);
                own(Kind::HostLimit, Warning, initiator, &message, message!("action-host-limit"))
            }
            Trouble::HostKey(initiator, validity) => Some(self.own(self.host_key(initiator, *validity))),
            Trouble::NodesDiffer { key, message, lasted } => difference_alert(key, message, *lasted),
            Trouble::RemoteOnOneNode(link, lasted) => {
                remote_alert(link.each_ref().map(String::as_str), *lasted)
            }
            Trouble::Power { is_silent, is_low, message, action } => {
                let kind = if *is_silent { Kind::UpsSilent } else { Kind::OnBattery };
                own(kind, if *is_low { Error } else { Warning }, node.as_str(), message, action.clone())
            }
        }
    }

    fn host_key(&self, initiator: &str, validity: Validity) -> Attention {
        let (host, node, action) =
            (shown_name(self.state, initiator), self.node, message!("action-host-key"));
        let (severity, message, action) = match validity {
            Validity::Refused => (Severity::Warning, message!("status-host-key-refused", host, node), action),
            Validity::Former => (Severity::Warning, message!("status-host-key-former", host, node), action),
            Validity::Current => (
                Severity::Info,
                message!("status-host-key-awaited", host, node),
                message!("action-host-key-revoke", initiator),
            ),
        };
        Kind::HostKey.item(severity, initiator, message, action)
    }
}

/// The message that a node's state directory cannot be written.
pub fn unwritable(node: &NodeName, directory: &Path, reason: &Message) -> Message {
    message!("status-state-directory-unwritable", node, path = directory.display(), reason)
}

/// The message that a node's pool holds these volumes without a record.
pub fn volumes_found(node: &NodeName, names: &[String]) -> Message {
    message!("status-volumes-found", node, volumes = list(names))
}

/// The message that a volume depends on its source.
pub fn migrating(volume: &VolumeName, source: &str) -> Message {
    message!("status-migrating", volume, source)
}

/// An initiator's name, after that of its host if it has one.
pub fn shown_name(state: &ControlState, initiator: &str) -> String {
    let name = initiator.parse().ok().and_then(|initiator| state.host_of(&initiator));
    name.map_or_else(|| initiator.to_owned(), |name| format!("{name} ({initiator})"))
}

const MAX_ROLLBACK_WAIT: Duration = Duration::from_secs(10);
/// Hosts log in to their paths one after the other, and need time to return to a restarted node.
const MAX_LOGIN_TIME: Duration = Duration::from_secs(300);
