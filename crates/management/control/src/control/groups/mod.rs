//! What the plans of [`gemel_plan::groups`] need of both nodes, and what follows their commits.

mod clones;
mod rollback;
pub(crate) mod sources;

use std::sync::Arc;

use super::commit::Commits;
use super::core::Core;
use super::data_plane::DataPlane;
use super::snapshots::Snapshots;
use super::volumes::Volumes;

/// The operations on groups.
pub struct Groups {
    pub(super) core: Arc<Core>,
    pub(super) data_plane: Arc<DataPlane>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) commits: Arc<Commits>,
    pub(super) volumes: Arc<Volumes>,
}
