//! What an administrator should look at: the kinds of matters, each with a section of its name in `docs/runbook.md`, whose words
//! say what is safe.

use gemel_rpc::management::{Attention, Severity};

/// A kind of matter. Its name never changes its meaning: alerts and rules of other systems rely on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A volume is not served.
    NotServed,
    /// A mirrored volume is on one node alone.
    NotRedundant,
    /// Another member cannot be reached.
    MemberUnreachable,
    /// Another member is silent at one of its addresses and answers at others.
    LinkLost,
    /// This node is not in contact with a majority.
    NoMajority,
    /// This node takes no part in decisions.
    NoVote,
    /// Another member has lost its log.
    VoteLost,
    /// A node is in maintenance.
    Maintenance,
    /// A volume was started after a stop on purpose.
    StartedAfterStop,
    /// A disk is out of service.
    DiskOutOfService,
    /// A disk in service is not to be trusted.
    DiskFailing,
    /// Disks are in the clear, and are to be encrypted.
    DiskNotEncrypted,
    /// A scrub found blocks that parity can't give back.
    DataUnrecoverable,
    /// The data thread does not answer.
    DataServiceSilent,
    /// The pool is offline.
    PoolOffline,
    /// The pool is filling up.
    PoolFilling,
    /// A volume comes to its quota.
    VolumeQuota,
    /// A node's room has no power but its battery.
    OnBattery,
    /// A UPS says nothing.
    UpsSilent,
    /// The command after a snapshot has failed.
    HostsMayHoldStill,
    /// The pool holds volumes that have no record.
    VolumesFound,
    /// A disk in service does not answer.
    DiskSlow,
    /// The state directory can't be written.
    StateUnwritable,
    /// A resync or a rebuild makes no progress.
    RecoveryStalled,
}

impl Kind {
    /// All of them.
    pub const ALL: [Self; 24] = [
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
    ];

    /// Its name.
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
        }
    }

    /// A matter of this kind. `about` is the member, disk or volume, where there may be several of the kind; it concerns the
    /// cluster until [`Attention::node`] is set.
    pub(super) fn item(self, severity: Severity, about: &str, message: String, action: String) -> Attention {
        Attention {
            severity: severity.into(),
            message,
            action,
            node: String::new(),
            kind: self.name().to_owned(),
            about: about.to_owned(),
            why: Vec::new(),
            safe: safe(self.name()),
        }
    }
}

/// What is safe where this is the matter, or such an event has come: the runbook's own words, on one line. Empty where it has no
/// section of that name.
#[must_use]
pub fn safe(kind: &str) -> String {
    let mut sections = RUNBOOK.split("\n## ").filter_map(|section| section.split_once('\n'));
    let section = sections.find(|(name, _)| *name == kind).map_or("", |(_, text)| text);
    let said = section.split("\n- **Safe:** ").nth(1).and_then(|rest| rest.split("\n- ").next());
    said.unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ")
}

const RUNBOOK: &str = include_str!("../../../../docs/runbook.md");

#[cfg(test)]
mod tests {
    use super::{Kind, RUNBOOK};

    #[test]
    fn the_runbook_has_a_section_for_each_kind() {
        for kind in Kind::ALL {
            let heading = format!("\n## {}\n", kind.name());
            assert!(RUNBOOK.contains(&heading), "{heading}");
        }
        let names: std::collections::BTreeSet<_> = Kind::ALL.iter().map(|kind| kind.name()).collect();
        assert_eq!(names.len(), Kind::ALL.len());
    }
}
