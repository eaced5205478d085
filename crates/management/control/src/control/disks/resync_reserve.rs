//! The alert about the resync reserve, which keeps mirrored volumes within the other node's pool while that node is out
//! of sync. The store enforces it.

use super::Disks;
use super::pool_alerts::passed_threshold;
use crate::control::attention::Kind;
use crate::control::core::mirrored;
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_node::engine::PoolReport;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::size::show as show_size;
use gemel_store_api::space::Headroom;

impl Disks {
    /// The alert for mirrored volumes that approach or exceed what the other node's pool can hold. That node cannot tell,
    /// because it lacks their data.
    pub(crate) fn resync_reserve_alert(&self, state: &ControlState, pool: &PoolReport) -> Option<Attention> {
        let (node, _) = state.nodes().find(|(name, _)| **name != self.core.node)?;
        mirrored(state).find(|record| !record.in_sync.contains(node))?;
        let (outlook, is_on) = (self.data_plane.outlook(), state.has_resync_reserve());
        let (used_bytes, capacity_bytes) = (outlook.space.mirrored_bytes, outlook.space.peer_capacity_bytes?);
        let room = Headroom { capacity_bytes, free_bytes: capacity_bytes.saturating_sub(used_bytes) };
        let (used, capacity) = (show_size(used_bytes), show_size(capacity_bytes));
        let (severity, message) = match (self.has_outgrown_peer(), is_on) {
            (true, true) => (Severity::Error, message!("status-resync-does-not-fit", node, used, capacity)),
            (true, false) => (Severity::Error, message!("status-resync-outgrown", node, used, capacity)),
            (false, true) if room.is_nearly_full() => {
                (Severity::Error, message!("status-resync-reserve-full", node, capacity))
            }
            // The alert about this node's own pool says the same.
            _ if pool.capacity_bytes.saturating_sub(pool.used_bytes) <= room.free_bytes => return None,
            _ => {
                let (percent, severity) = passed_threshold(state, used_bytes, capacity_bytes)?;
                (severity, message!("status-resync-reserve-filling", node, percent, capacity))
            }
        };
        let action = message!("action-make-room-for-resync", node);
        let action = if is_on { message!("action-or-lift-resync-reserve", action) } else { action };
        Some(self.core.own_alert(Kind::PoolFilling.item(severity, node.as_str(), message, action)))
    }

    /// Whether the mirrored volumes on this node exceed what the other node's pool can hold.
    pub(crate) fn has_outgrown_peer(&self) -> bool {
        let space = &self.data_plane.outlook().space;
        space.peer_capacity_bytes.is_some_and(|capacity_bytes| space.mirrored_bytes > capacity_bytes)
    }
}
