//! The revision of the configuration, which makes the commit of a plan conditional.
//!
//! Epochs, the progress of work and the claims of running calls are no configuration. They change too often, and commands that depend on them check them.

use std::mem::discriminant;

use super::catalog::CatalogCommand;
use super::migration::MigrationCommand;
use super::replication::{Replication, ReplicationCommand};
use super::scope::ScopeCommand;
use super::{Command, ControlState};

impl ControlState {
    /// The number of changes of the configuration.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Whether every member knows [`Command::Commit`].
    pub fn counts_revisions(&self) -> bool {
        self.format() >= FORMAT
    }

    pub(super) fn is_progress(&self, command: &Command) -> bool {
        match command {
            Command::Batch(commands) => commands.iter().all(|command| self.is_progress(command)),
            Command::Replicate(ReplicationCommand::Swap(changes)) => {
                changes.iter().all(|(id, (_, new))| self.replication(*id).map(role) == new.as_ref().map(role))
            }
            Command::Catalog(CatalogCommand::Manifest(_) | CatalogCommand::Expire(..))
            | Command::BeginEpoch { .. }
            | Command::RecordWatermarks { .. }
            | Command::SaveReservations { .. }
            | Command::SaveRollback { .. }
            | Command::ReportDetach { .. }
            | Command::VolumePurged { .. }
            | Command::SnapshotDropped { .. }
            | Command::UseCode { .. }
            | Command::Scopes(ScopeCommand::Claim { .. } | ScopeCommand::Release { .. })
            | Command::Migration(MigrationCommand::Advance { .. }) => true,
            _ => false,
        }
    }
}

fn role(replication: &Replication) -> impl PartialEq {
    (&replication.remote, replication.group, discriminant(&replication.role))
}

pub(super) const FORMAT: u32 = 24;
