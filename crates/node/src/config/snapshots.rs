//! The `[snapshots]` section: the site's commands before and after snapshots.

use serde::Deserialize;

use crate::config::Bounded;

/// `[snapshots]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SnapshotsConfig {
    /// Command before snapshots.
    pub before: Vec<String>,
    /// Command after them.
    pub after: Vec<String>,
    /// How long each may take.
    pub limit_s: Bounded<1, 600>,
}

impl Default for SnapshotsConfig {
    fn default() -> Self {
        Self { before: Vec::new(), after: Vec::new(), limit_s: Bounded::new(30) }
    }
}
