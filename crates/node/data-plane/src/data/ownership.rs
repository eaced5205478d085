//! Verifies at startup that the disks hold this node's current pool, and records its identity.
//!
//! Guarantees: nothing is written to another node's pool. An older copy of the node's own pool is opened only if the
//! other node has every volume, or after `gemeld accept-pool`; its replicas are resynced before they count. The pool of a pair
//! is not opened by a single node without that command either, because the other node may be serving newer data.

use super::disk_registry::{DiskRegistry, PoolSeen};
use gemel_array::Array;
use gemel_array::owner::{Expected, Owner, Verdict};
use gemel_array::superblock::Uuid;
use gemel_cluster::state::ControlState;
use gemel_message::{Message, message};
use gemel_node::config::Config;
use gemel_node::volume_names::only_on;

/// The outcome of [`verify`].
pub(super) struct Verified {
    /// The owner to record in the pool.
    pub(super) owner: Owner,
    /// If the pool is stale, the evidence for that.
    pub(super) staleness: Option<Message>,
}

/// Compares the pool on `array` with the disk registry and the control state. An error says what to do.
pub(super) async fn verify(
    array: &Array,
    registry: &DiskRegistry,
    config: &Config,
    state: &ControlState,
) -> Result<Verified, Message> {
    let Verified { owner, staleness } = compare(array, registry, config, state)?;
    // A stale pool stays stale, whatever generation it reaches, until its replicas are marked.
    let generation = if staleness.is_some() { u64::MAX } else { array.confirmed_generation() };
    let seen = PoolSeen { id: array.pool().to_string(), generation };
    let recorded = registry.change(|pages| pages.pool = Some(seen)).await;
    if staleness.is_some() {
        recorded?;
    }
    Ok(Verified { owner, staleness })
}

/// Like [`verify`], but records nothing.
pub(super) fn compare(
    array: &Array,
    registry: &DiskRegistry,
    config: &Config,
    state: &ControlState,
) -> Result<Verified, Message> {
    let (node, cluster, pages) = (&config.node, &config.cluster, registry.pages());
    let owner = Owner {
        cluster_uuid: Uuid(state.cluster().map_or([0; 16], |cluster| cluster.uuid.0)),
        cluster: cluster.to_string(),
        node: node.to_string(),
        last_volume_id: 0,
    };
    let in_book = pages.pool.as_ref().and_then(|seen| Some((parse(&seen.id)?, seen.generation)));
    let in_cluster = state.nodes().find(|(name, _)| *name == node).and_then(|(_, node)| node.pool);
    let expected = Expected {
        owner: owner.clone(),
        last_used: in_book.or(in_cluster.map(|pool| (Uuid(pool.0), 0))),
        disks: pages.last_paths.keys().filter_map(|id| parse(id)).collect(),
        is_new_cluster: state.volumes().all(|record| record.uuid.is_some()),
    };
    let staleness = match array.verify(&expected) {
        Verdict::Own => None,
        Verdict::Stale(reason) => Some(reason),
        Verdict::Foreign(whose) => {
            return Err(Message::plain(format!(
                "this is node {node} of cluster {cluster}, but {whose}. Nothing was changed. Reinstall this node's own \
                 disks, or correct pool.disks"
            )));
        }
    };
    if array.is_paired()
        && config.pair.is_none()
        && !pages.accepts_older_pool
        && !gemel_node::pairing::is_being_undone(config)
    {
        return Err(needs_pair(config));
    }
    if let Some(reason) = &staleness
        && !pages.accepts_older_pool
        && let Some(only_here) =
            only_on(state, node).or_else(|| config.pair.is_none().then(|| "there is no other node".into()))
    {
        return Err(Message::plain(format!(
            "{reason}, and {only_here}. Nothing was changed. Reinstall the current disks. To use these disks and \
             permanently lose all later writes: gemeld accept-pool --confirm {cluster}/{node}"
        )));
    }
    Ok(Verified { owner, staleness })
}

/// The refusal to open the pool of a pair on a single node.
pub(super) fn needs_pair(config: &Config) -> Message {
    message!("pool-belongs-to-pair", node = config.node, name = format!("{}/{}", config.cluster, config.node))
}

/// Records the pool's generation, so that an older copy of it is detected.
pub(super) fn note_generation(array: &Array, pages: &mut super::disk_registry::RegistryContents) {
    pages.pool = Some(PoolSeen { id: array.pool().to_string(), generation: array.confirmed_generation() });
    pages.accepts_older_pool = false;
}

fn parse(uuid: &str) -> Option<Uuid> {
    let mut bytes = [0; 16];
    hex::decode_to_slice(uuid.replace('-', ""), &mut bytes).ok()?;
    Some(Uuid(bytes))
}
