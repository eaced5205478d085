//! Lists of volume names in messages.

use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::migration::Phase;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};

/// Volume names as a phrase for a message, such as "volumes a, b".
pub fn list(names: &[String]) -> Message {
    let (named, more) = names.split_at(names.len().min(MAX_NAMED));
    match more.len() {
        0 => message!("volume-name-list", count = named.len(), names = named.join(", ")),
        more => message!("volume-name-list-truncated", names = named.join(", "), more),
    }
}

/// A message that lists the volumes whose only up-to-date copy is on `node`, if there are any.
pub fn only_on(state: &ControlState, node: &NodeName) -> Option<Message> {
    let volumes = state
        .volumes()
        .filter(|record| record.in_sync.iter().eq([node]) || furthest_copy(state, record) == Some(node));
    let all = Vec::from_iter(volumes);
    let names = Vec::from_iter(all.iter().map(|record| record.name.to_string()));
    let holds = message!("node-holds-only-copy", node, volumes = list(&names));
    let first = all.first()?;
    Some(match all.iter().all(|record| record.is_deleted()) {
        true => message!("node-holds-only-deleted-copy", holds, volume = first.name),
        false => holds,
    })
}

/// The node that has copied more of the source of a volume's migration than the other. Both count as in sync meanwhile, but the
/// source may fail.
pub fn furthest_copy<'s>(state: &'s ControlState, record: &VolumeRecord) -> Option<&'s NodeName> {
    let migration = state.migration(record.id).filter(|migration| migration.phase == Phase::Copying)?;
    let (nodes, copied) =
        (|| state.nodes().map(|(node, _)| node), |node: &NodeName| migration.position(record, node).block);
    nodes().find(|node| nodes().any(|other| copied(other) < copied(node)))
}

/// Maximum number of volumes that a message names.
const MAX_NAMED: usize = 5;
