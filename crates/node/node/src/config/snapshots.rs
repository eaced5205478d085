//! The `[snapshots]` section: commands that run before and after a snapshot.

use serde::Deserialize;

use crate::config::Bounded;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SnapshotsConfig {
    /// The pre-snapshot command.
    pub before: Vec<String>,
    /// The post-snapshot command.
    pub after: Vec<String>,
    /// Timeout of each command.
    pub limit_s: Bounded<1, 600>,
}

impl Default for SnapshotsConfig {
    fn default() -> Self {
        Self { before: Vec::new(), after: Vec::new(), limit_s: Bounded::new(30) }
    }
}
