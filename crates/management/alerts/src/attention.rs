//! The kinds of active alerts. Each kind has a section of the same name in `docs/manual/runbook.md`, and a text in
//! `locales/en/safe.ftl` that says which data is safe.

use gemel_message::Message;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::text::encode;

/// A kind of active alert. Its name is stable, because notifications and the rules of monitoring systems rely on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A volume is offline.
    NotServed,
    /// A mirrored volume is in sync on only one node.
    NotRedundant,
    /// Another member is unreachable.
    MemberUnreachable,
    /// Another member is unreachable at some of its addresses, but not at all of them.
    LinkLost,
    /// This node has no quorum.
    NoMajority,
    /// This node cannot vote.
    NoVote,
    /// Another member has lost its Raft log, and with it its vote.
    VoteLost,
    /// A node is in maintenance.
    Maintenance,
    /// A volume was started after a planned shutdown.
    StartedAfterStop,
    /// A disk is out of service.
    DiskOutOfService,
    /// A disk in service is failing.
    DiskFailing,
    /// Encryption is configured, but some disks are unencrypted.
    DiskNotEncrypted,
    /// A node cannot read some data, or reconstruct it from parity.
    DataUnrecoverable,
    /// The data plane is not responding.
    DataServiceSilent,
    /// The pool is offline.
    PoolOffline,
    /// The pool is filling up.
    PoolFilling,
    /// A volume is near its quota or has reached it.
    VolumeQuota,
    /// A node is running on its UPS battery.
    OnBattery,
    /// A UPS is not responding.
    UpsSilent,
    /// The post-snapshot command failed, so hosts may still be quiesced.
    HostsMayHoldStill,
    /// The pool holds volumes that have no record.
    VolumesFound,
    /// A disk in service is not responding.
    DiskSlow,
    /// The state directory is not writable.
    StateUnwritable,
    /// A resync or a rebuild makes no progress.
    RecoveryStalled,
    /// A host reaches a mirrored volume through one node only.
    SinglePath,
    /// The last recovery point is older than its objective.
    ReplicationBehind,
    /// Replication cannot continue without an administrator.
    ReplicationFailed,
    /// A replica was promoted while its source is running.
    ReplicationDiverged,
}

impl Kind {
    /// All kinds.
    pub const ALL: [Self; 28] = [
        Self::NotServed,
        Self::NotRedundant,
        Self::MemberUnreachable,
        Self::LinkLost,
        Self::NoMajority,
        Self::NoVote,
        Self::VoteLost,
        Self::Maintenance,
        Self::StartedAfterStop,
        Self::DiskOutOfService,
        Self::DiskFailing,
        Self::DiskNotEncrypted,
        Self::DataUnrecoverable,
        Self::DataServiceSilent,
        Self::PoolOffline,
        Self::PoolFilling,
        Self::VolumeQuota,
        Self::OnBattery,
        Self::UpsSilent,
        Self::HostsMayHoldStill,
        Self::VolumesFound,
        Self::DiskSlow,
        Self::StateUnwritable,
        Self::RecoveryStalled,
        Self::SinglePath,
        Self::ReplicationBehind,
        Self::ReplicationFailed,
        Self::ReplicationDiverged,
    ];

    /// The kind's stable name.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::NotServed => "not-served",
            Self::NotRedundant => "not-redundant",
            Self::MemberUnreachable => "member-unreachable",
            Self::LinkLost => "link-lost",
            Self::NoMajority => "no-majority",
            Self::NoVote => "no-vote",
            Self::VoteLost => "vote-lost",
            Self::Maintenance => "maintenance",
            Self::StartedAfterStop => "started-after-stop",
            Self::DiskOutOfService => "disk-out-of-service",
            Self::DiskFailing => "disk-failing",
            Self::DiskNotEncrypted => "disk-not-encrypted",
            Self::DataUnrecoverable => "data-unrecoverable",
            Self::DataServiceSilent => "data-service-silent",
            Self::PoolOffline => "pool-offline",
            Self::PoolFilling => "pool-filling",
            Self::VolumeQuota => "volume-quota",
            Self::OnBattery => "on-battery",
            Self::UpsSilent => "ups-silent",
            Self::HostsMayHoldStill => "hosts-may-hold-still",
            Self::VolumesFound => "volumes-found",
            Self::DiskSlow => "disk-slow",
            Self::StateUnwritable => "state-unwritable",
            Self::RecoveryStalled => "recovery-stalled",
            Self::SinglePath => "single-path",
            Self::ReplicationBehind => "replication-behind",
            Self::ReplicationFailed => "replication-failed",
            Self::ReplicationDiverged => "replication-diverged",
        }
    }

    /// An active alert of this kind. `about` names the member, disk or volume if there can be several alerts of the
    /// kind. The alert concerns the whole cluster unless [`Attention::node`] is set.
    #[doc(hidden)]
    pub fn item(self, severity: Severity, about: &str, message: Message, action: Message) -> Attention {
        item(self.name(), severity, about, message, action)
    }
}

/// Something that is configured does not work.
pub const FEATURE_UNAVAILABLE: &str = "feature-unavailable";
/// A running node would not start again.
pub const START_BLOCKED: &str = "start-blocked";
/// A certificate expires soon, or is not valid.
pub const CERTIFICATE_EXPIRES: &str = "certificate-expires";
/// API tokens expire soon, or have just expired.
pub const TOKEN_EXPIRES: &str = "token-expires";
/// The nodes differ in something that matters after a failover.
pub const NODES_DIFFER: &str = "nodes-differ";
/// The two copies of a volume differ.
pub const COPIES_DIFFER: &str = "copies-differ";
/// A limit has turned a host away.
pub const HOST_LIMIT: &str = "host-limit";
/// A host has not moved to its present credentials.
pub const HOST_KEY: &str = "host-key";
/// An NVMe host has a volume in two subsystems.
pub const DUPLICATE_NAMESPACE: &str = "duplicate-namespace";
/// A snapshot or the replication of a policy has failed.
pub const POLICY_FAILED: &str = "policy-failed";
/// Scheduled snapshots fail, are late, or are taken without quiescing the hosts.
pub const SNAPSHOT_FAILED: &str = "snapshot-failed";
/// Hosts wait for the rollback of a group.
pub const GROUP_ROLLBACK: &str = "group-rollback";
/// A source has deleted volumes whose replicas are still here.
pub const REPLICAS_ORPHANED: &str = "replicas-orphaned";
/// The clones of a recovery rehearsal exist.
pub const REHEARSAL: &str = "rehearsal";
/// Long work other than a resync or a rebuild makes no progress.
pub const WORK_STALLED: &str = "work-stalled";

/// The kinds that [`Kind`] lacks, because the library has frozen it.
pub const OTHER_KINDS: [&str; 15] = [
    REPLICAS_ORPHANED,
    REHEARSAL,
    WORK_STALLED,
    COPIES_DIFFER,
    GROUP_ROLLBACK,
    HOST_LIMIT,
    HOST_KEY,
    DUPLICATE_NAMESPACE,
    POLICY_FAILED,
    SNAPSHOT_FAILED,
    FEATURE_UNAVAILABLE,
    START_BLOCKED,
    CERTIFICATE_EXPIRES,
    TOKEN_EXPIRES,
    NODES_DIFFER,
];

/// See [`Kind::item`].
pub fn item(kind: &str, severity: Severity, about: &str, message: Message, action: Message) -> Attention {
    let ((message, message_text), (action, action_text)) = (encode(&message), encode(&action));
    Attention {
        severity: severity.into(),
        message,
        message_text,
        action,
        action_text,
        node: String::new(),
        kind: kind.to_owned(),
        about: about.to_owned(),
        why: Vec::new(),
        safe: safe(kind),
    }
}

/// Which data is safe during an alert or event of this kind, in English and on one line. Empty if the kind has no such
/// text.
#[must_use]
pub fn safe(kind: &str) -> String {
    crate::CATALOG.label(&format!("safe-{kind}")).unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use super::{Kind, OTHER_KINDS, safe};

    #[test]
    fn each_kind_has_a_unique_name_and_says_what_is_safe() {
        let names: std::collections::BTreeSet<_> =
            Kind::ALL.map(Kind::name).into_iter().chain(OTHER_KINDS).collect();
        assert_eq!(names.len(), Kind::ALL.len() + OTHER_KINDS.len());
        names.iter().for_each(|name| assert!(!safe(name).is_empty(), "{name}"));
    }
}
