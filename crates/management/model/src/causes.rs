//! The events that cause and clear each kind of alert. An event never stands in for a condition: each warning or error either
//! marks the beginning of one, or records an act that is over. A project check (`documents.rs`) holds that.

use crate::attention::Kind;

impl Kind {
    /// Whether events of kind `event` can cause an alert of this kind.
    pub fn is_caused_by(self, event: &str) -> bool {
        self.events().0.contains(&event)
    }

    /// Whether events of kind `event` can cause an alert of any kind.
    pub fn is_any_led_to_by(event: &str) -> bool {
        Self::ALL.into_iter().any(|kind| kind.is_caused_by(event))
    }

    /// The event kinds that cause an alert of this kind, and those that clear it. Events before a clearing event are
    /// unrelated.
    pub fn events(self) -> (&'static [&'static str], &'static [&'static str]) {
        match self {
            Self::NotServed | Self::NotRedundant => (
                &[
                    "volume-offline",
                    "volume-stopped",
                    "volume-solo",
                    "volume-taken-over",
                    "volume-yielded",
                    "volume-forced",
                    "member-lost",
                    "member-refused",
                    "pool-made-anew",
                    "pool-stale",
                ],
                &["volume-in-sync"],
            ),
            Self::MemberUnreachable | Self::NoMajority => {
                (&["member-lost", "member-refused"], &["member-reached"])
            }
            Self::LinkLost => (&["link-lost"], &["link-back"]),
            Self::LinkDegraded => (&["link-degraded"], &["link-recovered"]),
            Self::NoVote | Self::VoteLost => (&["member-reached", "member-replaced"], &[]),
            Self::Maintenance => (&["node-maintenance"], &[]),
            Self::StartedAfterStop => (&["volume-stopped", "volume-started"], &[]),
            Self::DiskOutOfService => (
                &["disk-failed", "disk-missing", "disk-failed-by-administrator", "disk-unused"],
                &["disk-rebuilt"],
            ),
            Self::DiskFailing => (&["disk-failing"], &["disk-well"]),
            Self::DiskCacheLost => (&["disk-cache-lost"], &[]),
            Self::DiskNotEncrypted => (&["disk-not-encrypted"], &[]),
            Self::DataServiceSilent => (&["disk-failed", "disk-failing"], &["disk-rebuilt", "disk-well"]),
            Self::PoolOffline => (&["pool-offline", "disk-failed", "disk-missing"], &[]),
            Self::DataUnrecoverable => (&["scrub-finished"], &[]),
            Self::PoolFilling => (&["pool-filling"], &["pool-space-back"]),
            Self::VolumeQuota => (&["volume-quota"], &["volume-space-back"]),
            Self::OnBattery => (&["power-lost", "power-low"], &["power-back"]),
            Self::UpsSilent => (&["ups-silent"], &[]),
            Self::HostsMayHoldStill => (&["snapshot-command-failed"], &[]),
            Self::VolumesFound => (&["volumes-found"], &[]),
            Self::DiskSlow => (&["disk-slow"], &[]),
            Self::StateUnwritable => (&["state-unwritable"], &["state-writable"]),
            Self::SinglePath => (&["login-refused"], &[]),
            Self::ReplicationBehind | Self::ReplicationFailed => (&["replication-changed"], &[]),
            Self::ReplicationDiverged => (&["replica-promoted"], &[]),
            Self::RecoveryStalled => {
                (&["disk-slow", "member-lost", "member-refused"], &["volume-in-sync", "disk-rebuilt"])
            }
            // The other alerts state their own cause.
            _ => (&[], &[]),
        }
    }
}
