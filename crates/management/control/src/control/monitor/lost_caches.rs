//! Remembers for a day that a node's disks have lost confirmed writes. Nothing shows when their cache has been repaired.

use std::collections::BTreeMap;

use super::Monitor;
use crate::control::now_ms;
use gemel_message::Message;
use gemel_model::conditions::troubles::Trouble;
use gemel_node::faults::FaultKind;

/// By node: the latest loss, and when it was found.
pub(super) type LostCaches = BTreeMap<String, (Message, u64)>;

impl Monitor {
    /// Takes up the losses that the data plane has found, and returns the recent ones.
    pub(super) fn lost_caches(&self) -> Vec<Trouble> {
        let (events, remembered) = (&self.core.events, &self.observed.lost_caches);
        let found = events.faults().all().into_iter().filter(|((kind, _), _)| *kind == FaultKind::LostWrites);
        for ((kind, node), message) in found {
            events.faults().set(kind, &node, None);
            events.log_warning("disk-cache-lost", message.clone(), &[("node", node.clone())]);
            remembered.update(|known| known.insert(node, (message, now_ms())));
        }
        let known = remembered.lock().clone();
        let recent = known.into_iter().filter(|(_, (_, found_ms))| now_ms().abs_diff(*found_ms) < DAY_MS);
        recent.map(|(node, (message, _))| Trouble::CacheLost(node, message)).collect()
    }
}

const DAY_MS: u64 = 24 * 3_600_000;
