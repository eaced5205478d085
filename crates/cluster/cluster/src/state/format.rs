//! Formats of the control state and its commands, and how a cluster upgrades to a newer one.
//!
//! A release reads its own format and all older ones. A cluster keeps its format until every voter supports a newer
//! one; then the leader raises it ([`Command::RaiseFormat`]). Until then, no command or snapshot contains anything that
//! an older voter cannot read, so members can be upgraded or downgraded one at a time. Afterwards, a release that does
//! not support the format is refused.

use super::access::AllowedInitiator;
use super::alert::AlertTarget;
use super::host::HostCommand;
use super::migration::MigrationCommand;
use super::node::ROOMS_FORMAT;
use super::portals::PORTALS_FORMAT;
use super::recovery::IDENTITY_FORMAT;
use super::retention::RETENTION_FORMAT;
use super::schedule::SCHEDULES_FORMAT;
use super::scope::ScopeCommand;
use super::secret::{SEALING_FORMAT, Secret, URL_SEALING_FORMAT};
use super::{Command, ControlState, Outcome, Rejection};

/// The newest format that this release supports.
pub const NEWEST_FORMAT: u32 = 23;

/// The first format in which pools may share blocks. It adds nothing to the state; it only proves that every member can
/// open such a pool.
pub const SHARING_FORMAT: u32 = 11;

/// The first format in which pool checkpoints may pack the map, which earlier releases cannot read.
pub const PACKING_FORMAT: u32 = 12;

/// The first format with tier policies. It also proves that every member can open an expanded or tiered pool.
pub const TIERING_FORMAT: u32 = 17;

/// The first format with undeletion, renaming, labels, read-only access and independent clones.
pub const LIFECYCLE_FORMAT: u32 = 18;

/// The first format with remotes and asynchronous replication.
pub const REPLICATION_FORMAT: u32 = 19;

/// The first format in which no new volume purges a deleted one, the resync reserve can be turned off, and labels show
/// undeletions and promotions.
pub const RESERVE_FORMAT: u32 = 20;

/// The first format with named hosts, shared targets, NVMe, policies, scoped tokens, second factors, deferred deletions and
/// batches. It also proves that every member can open a pool with more than eight levels of clones.
pub const SITE_FORMAT: u32 = 21;

/// The first format that proves that every member can open a pool with keyed checksums, and compares copies by a
/// cryptographic hash. It also has former CHAP credentials, migrations and changes of redundancy.
pub const INTEGRITY_FORMAT: u32 = 22;

/// The first format in which jobs can be paused and limited, a migration can end without its source, and the key for remotes can be
/// replaced. It also has switches, the settings in catalogues, the rosters of group snapshots, and the mark of a shrunk volume.
pub const JOBS_FORMAT: u32 = 23;

/// The oldest format that this release writes. Fields missing from older formats are filled in on reading.
const OLDEST_WRITTEN: u32 = 8;

/// The newest format supported by a release with this control protocol version.
pub fn of_version(control_version: u32) -> u32 {
    control_version.saturating_add(OLDEST_WRITTEN - 1)
}

/// The oldest control protocol version that supports this format.
pub fn version_of(format: u32) -> u32 {
    format.saturating_sub(OLDEST_WRITTEN - 1).max(1)
}

impl ControlState {
    pub fn format(&self) -> u32 {
        self.format
    }

    /// The initial state of a cluster whose founder supports formats up to `newest_known`.
    pub fn in_format(newest_known: u32) -> Self {
        Self { format: newest_known.clamp(OLDEST_WRITTEN, NEWEST_FORMAT), ..Self::new() }
    }

    /// The format that a state has after being read in format `read`.
    pub(super) fn kept_format(read: u32) -> u32 {
        read.max(OLDEST_WRITTEN)
    }

    /// Checks that the state's format supports the command.
    pub(crate) fn check_format(&self, command: &Command) -> Result<(), Rejection> {
        let needed = command.format();
        if needed <= self.format || matches!(command, Command::RaiseFormat { .. }) {
            return Ok(());
        }
        Err(Rejection::NewerFormat { needed, present: self.format })
    }

    pub(super) fn raise_format(&mut self, format: u32) -> Outcome {
        if format <= self.format {
            return Outcome::Unchanged;
        }
        self.format = format;
        Outcome::Changed
    }
}

impl Command {
    /// The oldest format that can express this command.
    pub fn format(&self) -> u32 {
        match self {
            Self::RaiseFormat { format } => *format,
            Self::SetPace(..)
            | Self::ThirdSite(_)
            | Self::AddRoster(_)
            | Self::Catalog(super::catalog::CatalogCommand::Record(..))
            | Self::DiscardRemoteIdentity {}
            | Self::Migration(
                MigrationCommand::BadArea { .. }
                | MigrationCommand::Decide(..)
                | MigrationCommand::Repaired(_),
            ) => JOBS_FORMAT,
            Self::Migration(MigrationCommand::Set { settings, .. }) if settings.accepted_user.is_some() => {
                JOBS_FORMAT
            }
            Self::Batch(commands) if commands.iter().any(|own| own.format() == JOBS_FORMAT) => JOBS_FORMAT,
            Self::Group(_) => INTEGRITY_FORMAT,
            _ if self.names_nvme_host() => SITE_FORMAT,
            Self::RetainVolume { .. }
            | Self::SaveRollback { .. }
            | Self::Catalog(_)
            | Self::Migration(_)
            | Self::Redundancy(_)
            | Self::Authority(..)
            | Self::Hosts(HostCommand::FormerChap(_))
            | Self::Scopes(ScopeCommand::LimitVolumes { .. } | ScopeCommand::MarkChap { .. }) => {
                INTEGRITY_FORMAT
            }
            Self::Batch(commands) if commands.iter().any(|own| own.format() == INTEGRITY_FORMAT) => {
                INTEGRITY_FORMAT
            }
            Self::Hosts(_)
            | Self::DeferDeletion { .. }
            | Self::DeleteSnapshot { .. }
            | Self::SnapshotDropped { .. }
            | Self::Scopes(_)
            | Self::SetSecondFactor { .. }
            | Self::UseCode { .. }
            | Self::SetRebalance { .. }
            | Self::SetCompression { .. }
            | Self::Batch(_)
            | Self::AllowInitiator { initiator: AllowedInitiator::Host(_), .. }
            | Self::AllowReading { initiator: AllowedInitiator::Host(_), .. }
            | Self::DenyInitiator { initiator: AllowedInitiator::Host(_), .. }
            | Self::AcceptSinglePath { host: AllowedInitiator::Host(_), .. } => SITE_FORMAT,
            Self::SealSecrets { alerts, .. } if alerts.values().any(AlertTarget::has_sealed_url) => {
                URL_SEALING_FORMAT
            }
            Self::SealSecrets { .. } => SEALING_FORMAT,
            Self::SetChap { incoming, mutual, .. }
                if incoming.secret.is_sealed()
                    || mutual.as_ref().is_some_and(|mutual| mutual.secret.is_sealed()) =>
            {
                SEALING_FORMAT
            }
            Self::SetAlert { target, .. } if target.has_sealed_url() => URL_SEALING_FORMAT,
            Self::SetAlert { target, .. } if target.secret().is_some_and(Secret::is_sealed) => SEALING_FORMAT,
            Self::ChangeSettings { settings } if settings.space_error_percent.is_some() => 9,
            Self::ChangeHostGroup { .. }
            | Self::RemoveHostGroup { .. }
            | Self::RevokeAdministrator { .. }
            | Self::AllowInitiator { initiator: AllowedInitiator::Group(_), .. }
            | Self::DenyInitiator { initiator: AllowedInitiator::Group(_), .. } => 9,
            Self::Policies(command) => command.format(),
            Self::SetRetentionWindow { .. } => RETENTION_FORMAT,
            Self::AddSnapshotSchedule { .. } | Self::RemoveSnapshotSchedule { .. } => SCHEDULES_FORMAT,
            Self::SetSnapshotSchedule { schedule: Some(schedule), .. } if schedule.protect_seconds > 0 => {
                SCHEDULES_FORMAT
            }
            Self::SetPortals { .. } => PORTALS_FORMAT,
            Self::SetRoom { .. } => ROOMS_FORMAT,
            Self::AdoptVolume { label, .. } if label.target.is_some() => LIFECYCLE_FORMAT,
            Self::ReportPool { .. }
            | Self::AdoptVolume { .. }
            | Self::ForceRecovery { .. }
            | Self::SetImport { .. }
            | Self::ReserveVolumeIds { .. } => IDENTITY_FORMAT,
            Self::SetVolumeTier { .. } => TIERING_FORMAT,
            Self::TrashVolume { .. }
            | Self::UndeleteVolume { .. }
            | Self::PurgeDeletedVolume { .. }
            | Self::RenameVolume { .. }
            | Self::DescribeVolume { .. }
            | Self::SetDetaching { .. }
            | Self::ReportDetach { .. }
            | Self::AllowReading { .. }
            | Self::ExportSnapshot { .. }
            | Self::AcceptSinglePath { .. } => LIFECYCLE_FORMAT,
            Self::Replicate(_) => REPLICATION_FORMAT,
            Self::SetResyncReserve { .. } => RESERVE_FORMAT,
            _ => OLDEST_WRITTEN,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::versions::{Protocol, SupportedVersions};

    #[test]
    fn the_control_version_determines_the_format() {
        let newest = SupportedVersions::default().of(Protocol::Control).newest();
        assert_eq!(of_version(newest), NEWEST_FORMAT);
        assert_eq!(version_of(NEWEST_FORMAT), newest);
        assert_eq!((of_version(1), version_of(1), version_of(8)), (8, 1, 1));
    }
}
