//! Lists of volume names in messages.

use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_message::{Message, message};

/// Volume names as a phrase for a message, such as "volumes a, b".
#[must_use]
pub fn list(names: &[String]) -> Message {
    let (named, more) = names.split_at(names.len().min(MAX_NAMED));
    match more.len() {
        0 => message!("volume-name-list", count = named.len(), names = named.join(", ")),
        more => message!("volume-name-list-truncated", names = named.join(", "), more),
    }
}

/// A message that lists the volumes whose only up-to-date copy is on `node`, if there are any.
#[must_use]
pub fn only_on(state: &ControlState, node: &NodeName) -> Option<Message> {
    let volumes = state.volumes().filter(|record| record.in_sync.iter().eq([node]));
    let names: Vec<String> = volumes.map(|record| record.name.to_string()).collect();
    (!names.is_empty()).then(|| message!("node-holds-only-copy", node, volumes = list(&names)))
}

/// Maximum number of volumes that a message names.
const MAX_NAMED: usize = 5;
