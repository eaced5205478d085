//! Rolls back and clones groups of volumes, all or none, whichever nodes serve them. The decisions are those of
//! [`gemel_cluster::state::group`]; any node takes the call.

pub mod clones;
pub mod names;
mod rollback;
pub(crate) mod sources;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Refusal;
use super::core::Core;
use super::data_plane::DataPlane;
use super::refusal::random_failed;
use super::snapshots::Snapshots;
use super::snapshots::groups::MAX_GROUP_VOLUMES;
use super::volumes::Volumes;
use gemel_cluster::name::VolumeName;
use gemel_jobs::group_rollback::abridged;
use gemel_message::message;

/// The operations on groups.
pub struct Groups {
    pub(super) core: Arc<Core>,
    pub(super) data_plane: Arc<DataPlane>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) volumes: Arc<Volumes>,
}

/// The volumes that a request names.
fn members(volumes: &[String]) -> Result<Vec<VolumeName>, Refusal> {
    if !(1..=MAX_GROUP_VOLUMES).contains(&volumes.len()) || BTreeSet::from_iter(volumes).len() < volumes.len()
    {
        return Err(Refusal::Invalid(message!("group-members-invalid", max = MAX_GROUP_VOLUMES)));
    }
    volumes.iter().map(|volume| Ok(volume.parse()?)).collect()
}

fn new_number() -> Result<u64, Refusal> {
    Ok(getrandom::u64().map_err(random_failed)?.max(1))
}
