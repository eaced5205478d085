//! Rolls back and clones groups of volumes, all or none, whichever nodes serve them. The decisions are those of
//! [`gemel_cluster::state::group`]; any node takes the call.

pub mod clones;
pub mod names;
mod rollback;
pub(crate) mod sources;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::Notify;

use super::core::Core;
use super::data_plane::DataPlane;
use super::refusal::random_failed;
use super::snapshots::Snapshots;
use super::snapshots::groups::MAX_GROUP_VOLUMES;
use super::volumes::Volumes;
use super::{Control, Refusal};
use gemel_base::sync::Mutex;
use gemel_cluster::name::VolumeName;
use gemel_message::message;
use gemel_node::peer_clients::PeerClients;

/// The operations on groups.
pub struct Groups {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    snapshots: Arc<Snapshots>,
    volumes: Arc<Volumes>,
    /// The rollbacks and holds in the control state, by number.
    seen: Mutex<BTreeMap<u64, worker::Seen>>,
    /// Wakes the worker of a single node, which has no quorum to watch.
    changed: Notify,
}

impl Groups {
    pub(super) fn new(
        core: &Arc<Core>,
        data_plane: &Arc<DataPlane>,
        snapshots: &Arc<Snapshots>,
        volumes: &Arc<Volumes>,
    ) -> Self {
        Self {
            core: core.clone(),
            data_plane: data_plane.clone(),
            snapshots: snapshots.clone(),
            volumes: volumes.clone(),
            seen: Mutex::default(),
            changed: Notify::new(),
        }
    }
}

impl Control {
    /// Completes group rollbacks and takes the cuts of recovery points, until the task is cancelled.
    pub async fn follow_groups(self: Arc<Self>, others: Option<PeerClients>) {
        tokio::join!(self.groups.work(), self.retention.cuts.run(others));
    }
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

/// The first names of a list, for a message.
pub(super) fn abridged(names: impl IntoIterator<Item = impl ToString>) -> String {
    let mut names = names.into_iter();
    let first = Vec::from_iter(names.by_ref().take(LISTED_NAMES).map(|name| name.to_string())).join(", ");
    match names.count() {
        0 => first,
        more => format!("{first}, … (+{more})"),
    }
}

const LISTED_NAMES: usize = 16;
