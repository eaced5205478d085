//! The table of the kinds of alerts and notices. Each kind has a section of the same name in `docs/manual/runbook.md`, and a text in
//! `locales/en/safe.ftl` that says which data is safe.

use gemel_message::Message;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::text::encode;

macro_rules! kinds {
    ($($(#[$doc:meta])* $kind:ident = ($name:literal, $check:literal, $risk:ident),)*) => {
        /// A kind of active alert. Its name is stable, because notifications and the rules of monitoring systems rely on it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $($(#[$doc])* $kind,)*
        }

        impl Kind {
            /// All kinds.
            pub const ALL: [Self; [$($name),*].len()] = [$(Self::$kind),*];

            /// The kind's name in the API and the runbook.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }

            /// The check of `gemel check` that it counts for.
            pub fn check(self) -> &'static str {
                match self {
                    $(Self::$kind => $check,)*
                }
            }

            /// What it means for a failover.
            pub fn risk(self) -> Risk {
                match self {
                    $(Self::$kind => Risk::$risk,)*
                }
            }
        }
    };
}

kinds! {
    /// A volume is offline.
    NotServed = ("not-served", "redundancy", Other),
    /// A mirrored volume is in sync on only one node.
    NotRedundant = ("not-redundant", "redundancy", Redundancy),
    /// Another member is unreachable.
    MemberUnreachable = ("member-unreachable", "redundancy", Redundancy),
    /// Another member is unreachable at some of its addresses, but not at all of them.
    LinkLost = ("link-lost", "redundancy", Redundancy),
    /// A link to another member loses packets, delays them, or passes only small ones.
    LinkDegraded = ("link-degraded", "redundancy", Other),
    /// This node has no quorum.
    NoMajority = ("no-majority", "redundancy", Redundancy),
    /// This node cannot vote.
    NoVote = ("no-vote", "redundancy", Redundancy),
    /// Another member has lost its Raft log, and with it its vote.
    VoteLost = ("vote-lost", "redundancy", Redundancy),
    /// A node is in maintenance.
    Maintenance = ("maintenance", "redundancy", Other),
    /// A volume was started after a planned shutdown.
    StartedAfterStop = ("started-after-stop", "other", Other),
    DiskOutOfService = ("disk-out-of-service", "redundancy", Other),
    /// A disk in service is failing.
    DiskFailing = ("disk-failing", "redundancy", Other),
    /// A node's disks have lost writes that they had confirmed.
    DiskCacheLost = ("disk-cache-lost", "redundancy", None),
    /// Encryption is configured, but some disks are unencrypted.
    DiskNotEncrypted = ("disk-not-encrypted", "other", Other),
    /// A node cannot read some data, or reconstruct it from parity.
    DataUnrecoverable = ("data-unrecoverable", "scrub", Other),
    /// The data plane is not responding.
    DataServiceSilent = ("data-service-silent", "redundancy", Redundancy),
    PoolOffline = ("pool-offline", "redundancy", Other),
    /// The pool is filling up.
    PoolFilling = ("pool-filling", "space", Other),
    /// A volume is near its quota or has reached it.
    VolumeQuota = ("volume-quota", "space", None),
    /// A node is running on its UPS battery.
    OnBattery = ("on-battery", "other", Other),
    /// A UPS is not responding.
    UpsSilent = ("ups-silent", "other", None),
    /// The post-snapshot command failed, so hosts may still be quiesced.
    HostsMayHoldStill = ("hosts-may-hold-still", "snapshots", Other),
    /// The pool holds volumes that have no record.
    VolumesFound = ("volumes-found", "other", Other),
    /// A disk in service is not responding.
    DiskSlow = ("disk-slow", "redundancy", Other),
    /// The state directory is not writable.
    StateUnwritable = ("state-unwritable", "other", Other),
    /// A resync or a rebuild makes no progress.
    RecoveryStalled = ("recovery-stalled", "redundancy", Other),
    /// A host reaches a mirrored volume through one node only.
    SinglePath = ("single-path", "paths", Redundancy),
    /// The last recovery point is older than its objective.
    ReplicationBehind = ("replication-behind", "replication", None),
    /// Replication cannot continue without an administrator.
    ReplicationFailed = ("replication-failed", "replication", Other),
    /// A replica was promoted while its source is running.
    ReplicationDiverged = ("replication-diverged", "replication", Other),
    /// Something that is configured does not work.
    FeatureUnavailable = ("feature-unavailable", "other", Other),
    /// A running node would not start again.
    StartBlocked = ("start-blocked", "other", Other),
    /// A certificate expires soon, or is not valid.
    CertificateExpires = ("certificate-expires", "expiry", None),
    /// API tokens expire soon, or have just expired.
    TokenExpires = ("token-expires", "expiry", None),
    /// The nodes differ in something that matters after a failover.
    NodesDiffer = ("nodes-differ", "other", Other),
    /// The two copies of a volume differ.
    CopiesDiffer = ("copies-differ", "scrub", Other),
    /// A limit has turned a host away.
    HostLimit = ("host-limit", "paths", Other),
    /// A host that has a volume keeps failing to authenticate.
    HostRefused = ("host-refused", "paths", Other),
    /// A host has not moved to its present credentials.
    HostKey = ("host-key", "other", Other),
    /// An NVMe host has a volume in two subsystems.
    DuplicateNamespace = ("duplicate-namespace", "paths", Other),
    /// A snapshot or the replication of a policy has failed.
    PolicyFailed = ("policy-failed", "snapshots", None),
    /// Scheduled snapshots fail, are late, or are taken without quiescing the hosts.
    SnapshotFailed = ("snapshot-failed", "snapshots", Other),
    /// Hosts wait for the rollback of a group.
    GroupRollback = ("group-rollback", "other", Other),
    /// A source has deleted volumes whose replicas are still here.
    ReplicasOrphaned = ("replicas-orphaned", "replication", Other),
    /// The clones of a recovery rehearsal exist.
    Rehearsal = ("rehearsal", "other", Other),
    /// A scheduled rehearsal has failed, or none has passed for too long.
    RehearsalOverdue = ("rehearsal-overdue", "replication", Other),
    /// A volume became a replica with writes that its remote has never received.
    WritesLeftBehind = ("writes-left-behind", "replication", Other),
    /// A policy wants a promoted volume replicated, and nothing sends it.
    NotReversed = ("not-reversed", "replication", Other),
    /// Long work other than a resync or a rebuild makes no progress.
    WorkStalled = ("work-stalled", "other", Other),
    /// An administrator has paused a job.
    JobPaused = ("job-paused", "other", Other),
    /// A volume depends on the disk that it is migrated from.
    Migrating = ("migrating", "other", Other),
    /// That disk is unavailable or has changed, or the copy cannot go on.
    MigrationStopped = ("migration-stopped", "other", Other),
    /// The certificate authority is being replaced.
    CaRotation = ("ca-rotation", "other", Other),
    /// The cluster sends its alerts to no one.
    NoRecipient = ("no-recipient", "other", Other),
    /// The file system under a disk is full, so writes wait.
    DiskNoSpace = ("disk-no-space", "space", Other),
    /// Writes wait because the cleaner cannot free space.
    PoolStuck = ("pool-stuck", "redundancy", Other),
    /// A pool has less parity than its configuration or its size calls for.
    PoolSingleParity = ("pool-single-parity", "redundancy", Other),
    /// No scrub has been completed in time.
    ScrubOverdue = ("scrub-overdue", "scrub", None),
    /// A retention window takes no recovery points.
    WindowInterrupted = ("window-interrupted", "snapshots", None),
    /// A retention window has lost its older recovery points for lack of space.
    WindowShortened = ("window-shortened", "snapshots", None),
    /// A spare is missing, or cannot be used.
    SpareUnusable = ("spare-unusable", "redundancy", None),
    /// Policies want a volume at different remotes.
    PoliciesConflict = ("policies-conflict", "replication", None),
    /// A replication that was set up or paused by hand does less than a policy wants.
    PolicyOverridden = ("policy-overridden", "replication", None),
    /// The disks of one machine are not replicated as one group.
    MachineSplit = ("machine-split", "replication", None),
    /// A node cannot read the health of some devices.
    DiskHealthUnknown = ("disk-health-unknown", "other", None),
    /// Volumes have no snapshot schedule, retention window or replication.
    Unprotected = ("unprotected", "snapshots", Other),
    /// A pair has volumes that are stored on one node only.
    NotMirrored = ("not-mirrored", "redundancy", Other),
    /// A node cannot decrypt a host's CHAP secrets.
    ChapUnreadable = ("chap-unreadable", "paths", Other),
    /// The configuration needs more memory than the machine has.
    MemoryTooSmall = ("memory-too-small", "other", Other),
}

/// What an alert means for a failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Risk {
    /// A copy, a vote or a path is missing.
    Redundancy,
    /// It speaks against stopping a member in another way.
    Other,
    /// It has nothing to do with one.
    None,
}

impl Kind {
    /// The kind with this name. A later release may have others.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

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
