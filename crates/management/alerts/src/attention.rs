//! The kinds of active alerts. Each kind has a section of the same name in `docs/manual/runbook.md`, and a text in
//! `locales/en/safe.ftl` that says which data is safe.

use gemel_message::Message;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::text::encode;

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = $name:literal,)*) => {
        /// A kind of active alert. Its name is stable, because notifications and the rules of monitoring systems rely on it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $($(#[$doc])* $kind,)*
        }

        impl Kind {
            /// All kinds.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$kind),*];

            /// The kind's name in the API and the runbook.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

kinds! {
    /// A volume is offline.
    NotServed = "not-served",
    /// A mirrored volume is in sync on only one node.
    NotRedundant = "not-redundant",
    /// Another member is unreachable.
    MemberUnreachable = "member-unreachable",
    /// Another member is unreachable at some of its addresses, but not at all of them.
    LinkLost = "link-lost",
    /// This node has no quorum.
    NoMajority = "no-majority",
    /// This node cannot vote.
    NoVote = "no-vote",
    /// Another member has lost its Raft log, and with it its vote.
    VoteLost = "vote-lost",
    /// A node is in maintenance.
    Maintenance = "maintenance",
    /// A volume was started after a planned shutdown.
    StartedAfterStop = "started-after-stop",
    /// A disk is out of service.
    DiskOutOfService = "disk-out-of-service",
    /// A disk in service is failing.
    DiskFailing = "disk-failing",
    /// Encryption is configured, but some disks are unencrypted.
    DiskNotEncrypted = "disk-not-encrypted",
    /// A node cannot read some data, or reconstruct it from parity.
    DataUnrecoverable = "data-unrecoverable",
    /// The data plane is not responding.
    DataServiceSilent = "data-service-silent",
    /// The pool is offline.
    PoolOffline = "pool-offline",
    /// The pool is filling up.
    PoolFilling = "pool-filling",
    /// A volume is near its quota or has reached it.
    VolumeQuota = "volume-quota",
    /// A node is running on its UPS battery.
    OnBattery = "on-battery",
    /// A UPS is not responding.
    UpsSilent = "ups-silent",
    /// The post-snapshot command failed, so hosts may still be quiesced.
    HostsMayHoldStill = "hosts-may-hold-still",
    /// The pool holds volumes that have no record.
    VolumesFound = "volumes-found",
    /// A disk in service is not responding.
    DiskSlow = "disk-slow",
    /// The state directory is not writable.
    StateUnwritable = "state-unwritable",
    /// A resync or a rebuild makes no progress.
    RecoveryStalled = "recovery-stalled",
    /// A host reaches a mirrored volume through one node only.
    SinglePath = "single-path",
    /// The last recovery point is older than its objective.
    ReplicationBehind = "replication-behind",
    /// Replication cannot continue without an administrator.
    ReplicationFailed = "replication-failed",
    /// A replica was promoted while its source is running.
    ReplicationDiverged = "replication-diverged",
    /// Something that is configured does not work.
    FeatureUnavailable = "feature-unavailable",
    /// A running node would not start again.
    StartBlocked = "start-blocked",
    /// A certificate expires soon, or is not valid.
    CertificateExpires = "certificate-expires",
    /// API tokens expire soon, or have just expired.
    TokenExpires = "token-expires",
    /// The nodes differ in something that matters after a failover.
    NodesDiffer = "nodes-differ",
    /// The two copies of a volume differ.
    CopiesDiffer = "copies-differ",
    /// A limit has turned a host away.
    HostLimit = "host-limit",
    /// A host has not moved to its present credentials.
    HostKey = "host-key",
    /// An NVMe host has a volume in two subsystems.
    DuplicateNamespace = "duplicate-namespace",
    /// A snapshot or the replication of a policy has failed.
    PolicyFailed = "policy-failed",
    /// Scheduled snapshots fail, are late, or are taken without quiescing the hosts.
    SnapshotFailed = "snapshot-failed",
    /// Hosts wait for the rollback of a group.
    GroupRollback = "group-rollback",
    /// A source has deleted volumes whose replicas are still here.
    ReplicasOrphaned = "replicas-orphaned",
    /// The clones of a recovery rehearsal exist.
    Rehearsal = "rehearsal",
    /// Long work other than a resync or a rebuild makes no progress.
    WorkStalled = "work-stalled",
    /// A volume depends on the disk that it is migrated from.
    Migrating = "migrating",
    /// That disk is unavailable or has changed, or the copy cannot go on.
    MigrationStopped = "migration-stopped",
    /// The certificate authority is being replaced.
    CaRotation = "ca-rotation",
    /// The cluster sends its alerts to no one.
    NoRecipient = "no-recipient",
}

impl Kind {
    /// An active alert of this kind. `about` names the member, disk or volume if there can be several alerts of the
    /// kind. The alert concerns the whole cluster unless [`Attention::node`] is set.
    pub fn item(self, severity: Severity, about: &str, message: Message, action: Message) -> Attention {
        let ((message, message_text), (action, action_text)) = (encode(&message), encode(&action));
        Attention {
            severity: severity.into(),
            message,
            message_text,
            action,
            action_text,
            node: String::new(),
            kind: self.name().to_owned(),
            about: about.to_owned(),
            why: Vec::new(),
            safe: safe(self.name()),
        }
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
    use super::{Kind, safe};

    #[test]
    fn each_kind_has_a_unique_name_and_says_what_is_safe() {
        let names: std::collections::BTreeSet<_> = Kind::ALL.map(Kind::name).into_iter().collect();
        assert_eq!(names.len(), Kind::ALL.len());
        names.iter().for_each(|name| assert!(!safe(name).is_empty(), "{name}"));
    }
}
