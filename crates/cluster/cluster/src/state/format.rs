//! Formats of the control state and its commands, and the one gate of an upgrade: the raising of the format.
//!
//! A cluster keeps its format until every voter is present and supports a newer one; then the leader raises it
//! ([`Command::RaiseFormat`]). Until then [`ControlState::check_format`] keeps what is new out of the log, so members can be
//! upgraded or downgraded one at a time. Afterwards, a release that does not support the format is refused.
//!
//! To add a format, raise [`NEWEST_FORMAT`] and the newest control version, and list its commands in `Command::format`.
//! What formats before [`BASE_FORMAT`] did differently is in `legacy.rs`.

use super::catalog::CatalogCommand;
use super::replication::{Replication, ReplicationCommand};
use super::{Command, ControlState, Outcome, Rejection, legacy, revision};

/// The newest format that this release supports.
pub const NEWEST_FORMAT: u32 = 24;

/// The format of 1.1.0, which every member supports. A state in an older one takes only the commands that keep its volumes
/// served and its members complete.
pub const BASE_FORMAT: u32 = 23;

/// The newest format supported by a release with this control protocol version.
pub const fn of_version(control_version: u32) -> u32 {
    control_version.saturating_add(VERSION_OFFSET)
}

/// The oldest control protocol version that supports this format.
pub const fn version_of(format: u32) -> u32 {
    format.saturating_sub(VERSION_OFFSET)
}

/// The format of a state. A new state has the newest.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(transparent)]
pub(super) struct Format(pub u32);

impl Default for Format {
    fn default() -> Self {
        Self(NEWEST_FORMAT)
    }
}

impl ControlState {
    pub fn format(&self) -> u32 {
        self.format.0
    }

    /// The initial state of a cluster whose founder supports formats up to `newest_known`.
    pub fn in_format(newest_known: u32) -> Self {
        Self { format: Format(newest_known.clamp(legacy::OLDEST_FORMAT, NEWEST_FORMAT)), ..Self::new() }
    }

    /// Checks that a command may be proposed in the state's format.
    ///
    /// # Errors
    /// [`Rejection::NewerFormat`] if the command must wait until the format is raised.
    pub fn check_format(&self, command: &Command) -> Result<(), Rejection> {
        let needed = if self.would_purge_namesake(command) { BASE_FORMAT } else { command.format() };
        if needed <= self.format.0 || matches!(command, Command::RaiseFormat { .. }) {
            return Ok(());
        }
        Err(Rejection::NewerFormat { needed, present: self.format.0 })
    }

    pub(super) fn raise_format(&mut self, format: u32) -> Outcome {
        if format <= self.format.0 {
            return Outcome::Unchanged;
        }
        self.end_catalog_history(format);
        self.format.0 = format;
        Outcome::Changed
    }
}

impl Command {
    /// The oldest format in which this command may be proposed.
    pub(crate) fn format(&self) -> u32 {
        legacy::format_of_essential(self).unwrap_or_else(|| match self {
            Self::RaiseFormat { format } => *format,
            Self::Batch(commands) => commands.iter().map(Self::format).fold(BASE_FORMAT, u32::max),
            Self::Commit { commands, .. } => {
                commands.iter().map(Self::format).fold(revision::FORMAT, u32::max)
            }
            Self::KeepLabels(_) | Self::Catalog(CatalogCommand::Manifest(_) | CatalogCommand::Expire(..)) => {
                24
            }
            Self::Replicate(ReplicationCommand::Swap(changes))
                if changes.values().flat_map(|(_, new)| new).any(Replication::needs_format_24) =>
            {
                24
            }
            _ => BASE_FORMAT,
        })
    }
}

/// Control version 1 had format 8, and each later version has added one.
const VERSION_OFFSET: u32 = 7;
