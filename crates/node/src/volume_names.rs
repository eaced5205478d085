//! Lists of volume names in messages.

use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;

/// Names of volumes in a sentence.
#[must_use]
pub fn list(names: &[String]) -> String {
    match names {
        [one] => format!("volume {one}"),
        few if few.len() <= MAX_NAMED => format!("volumes {}", few.join(", ")),
        many => {
            let (named, more) = (&many[..MAX_NAMED], many.len() - MAX_NAMED);
            format!("volumes {} and {more} more", named.join(", "))
        }
    }
}

/// That no other node has all data of some volumes, if that is so.
#[must_use]
pub fn only_on(state: &ControlState, node: &NodeName) -> Option<String> {
    let volumes = state.volumes().filter(|record| record.in_sync.iter().eq([node]));
    let names: Vec<String> = volumes.map(|record| record.name.to_string()).collect();
    (!names.is_empty()).then(|| format!("node {node} alone has all data of {}", list(&names)))
}

/// Volumes that a message names.
const MAX_NAMED: usize = 5;
