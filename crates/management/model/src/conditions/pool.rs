//! The conditions of a node's pool: whether it works, and its space.

use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::Redundancy;
use gemel_message::{Message, message};
use gemel_node::internal_requests::PoolOutlook;
use gemel_rpc::management::{Attention, Severity};
use gemel_rpc::size::show as show_size;
use gemel_store_api::space::Headroom;

use crate::attention::Kind;
use crate::facts::Facts;
use crate::space::{passed_threshold, unused_reservations};

impl Facts {
    pub(super) fn pool_alerts(&self) -> Vec<Attention> {
        let space = self.unreserved_space().or_else(|| self.filling()).or_else(|| self.savings());
        let all = [self.outage(), space, self.resync_reserve()];
        all.into_iter().flatten().collect()
    }

    /// Why the pool takes no writes.
    fn outage(&self) -> Option<Attention> {
        let node = &self.node;
        let (kind, message, action) = if self.own.report.pool.offline {
            let action = match self.other_node().is_some() {
                true => message!("action-restore-or-recreate-pool", node),
                false => message!("action-restore-pool", node),
            };
            (Kind::PoolOffline, message!("status-pool-offline", node), action)
        } else if self.own.report.outlook.is_starved {
            (Kind::DiskNoSpace, message!("status-disk-no-space", node), message!("action-free-file-system"))
        } else if self.own.report.outlook.is_stuck {
            (Kind::PoolStuck, message!("status-pool-stuck", node), message!("action-unblock-pool", node))
        } else {
            return None;
        };
        Some(kind.item(Severity::Error, "", message, action))
    }

    fn filling(&self) -> Option<Attention> {
        let (percent, severity) = passed_threshold(
            &self.state,
            self.own.report.pool.used_bytes,
            self.own.report.pool.capacity_bytes,
        )?;
        let (node, room) = (
            &self.node,
            Headroom { capacity_bytes: self.own.report.pool.capacity_bytes, free_bytes: self.free_bytes() },
        );
        let full = |message: Message| (message, message!("action-free-space-now"));
        let (message, action) = match self.other_node().is_some() {
            _ if !room.is_nearly_full() => {
                (message!("status-pool-filling", node, percent), message!("action-free-space-soon"))
            }
            true if self.is_behind(node) && !self.state.has_resync_reserve() => {
                full(message!("status-pool-full-without-reserve", node))
            }
            true => full(message!("status-pool-full-in-pair", node)),
            false => full(message!("status-pool-full", node)),
        };
        Some(Kind::PoolFilling.item(severity, "", message, action))
    }

    /// Reservations have taken most of the free space, and a volume may need more than it has reserved.
    fn unreserved_space(&self) -> Option<Attention> {
        let (node, pool) = (&self.node, &self.own.report.pool);
        let all = unused_reservations(&self.state, node, &self.own.report);
        let (largest, _) = all.iter().max_by_key(|(_, bytes)| *bytes)?;
        let unused_bytes: u64 = all.iter().map(|(_, bytes)| bytes).sum();
        let may_grow =
            all.iter().any(|(record, bytes)| *bytes == 0 || record.limits.reserved_bytes < record.size_bytes);
        let room = |free_bytes| Headroom { capacity_bytes: pool.capacity_bytes, free_bytes };
        if !may_grow || pool.offline || self.own.report.is_silent || room(self.free_bytes()).is_nearly_full()
        {
            return None;
        }
        let free_bytes = self.free_bytes().saturating_sub(unused_bytes);
        let severity = |used_bytes| {
            passed_threshold(&self.state, used_bytes, pool.capacity_bytes).map(|(_, severity)| severity)
        };
        let (free, reserved) = (show_size(free_bytes), show_size(unused_bytes));
        let (severity, message) = match (severity(pool.used_bytes), severity(pool.used_bytes + unused_bytes))
        {
            _ if room(free_bytes).is_nearly_full() => {
                (Severity::Error, message!("status-pool-full-beside-reservations", node, reserved))
            }
            (None, Some(Severity::Error)) => {
                (Severity::Warning, message!("status-pool-filling-beside-reservations", node, free, reserved))
            }
            _ => return None,
        };
        Some(Kind::PoolFilling.item(
            severity,
            "",
            message,
            message!("action-lower-reservations", volume = largest.name),
        ))
    }

    /// The pool would be full if hosts overwrote a quarter of the compressed data.
    fn savings(&self) -> Option<Attention> {
        let saved_bytes = self.own.report.outlook.compression.saved_bytes;
        (saved_bytes / 4 > self.free_bytes() && !self.own.report.pool.offline).then(|| {
            let (saved, free) = (show_size(saved_bytes), show_size(self.free_bytes()));
            let message = message!("status-savings-exceed-free-space", node = self.node, saved, free);
            Kind::PoolFilling.item(Severity::Warning, "", message, message!("action-free-space-soon"))
        })
    }

    /// The mirrored volumes approach or exceed what the other node's pool can hold. That node cannot tell, because it lacks
    /// their data.
    fn resync_reserve(&self) -> Option<Attention> {
        let (node, _) = self
            .state
            .nodes()
            .find(|(name, _)| *name != &self.node)
            .filter(|(name, _)| self.is_behind(name))?;
        let (space, is_on) = (&self.own.report.outlook.space, self.state.has_resync_reserve());
        let (used_bytes, capacity_bytes) = (space.mirrored_bytes, space.peer_capacity_bytes?);
        let room = Headroom { capacity_bytes, free_bytes: capacity_bytes.saturating_sub(used_bytes) };
        let (used, capacity) = (show_size(used_bytes), show_size(capacity_bytes));
        let (severity, message) = match (has_outgrown_peer(&self.own.report.outlook), is_on) {
            (true, true) => (Severity::Error, message!("status-resync-does-not-fit", node, used, capacity)),
            (true, false) => (Severity::Error, message!("status-resync-outgrown", node, used, capacity)),
            (false, true) if room.is_nearly_full() => {
                (Severity::Error, message!("status-resync-reserve-full", node, capacity))
            }
            // The alert about this node's own pool says the same.
            _ if self.free_bytes() <= room.free_bytes => return None,
            _ => {
                let (percent, severity) = passed_threshold(&self.state, used_bytes, capacity_bytes)?;
                (severity, message!("status-resync-reserve-filling", node, percent, capacity))
            }
        };
        let action = message!("action-make-room-for-resync", node);
        let action = if is_on { message!("action-or-lift-resync-reserve", action) } else { action };
        Some(Kind::PoolFilling.item(severity, node.as_str(), message, action))
    }

    fn free_bytes(&self) -> u64 {
        self.own.report.pool.capacity_bytes.saturating_sub(self.own.report.pool.used_bytes)
    }

    fn is_behind(&self, node: &NodeName) -> bool {
        let mut volumes = self.state.volumes_in_use();
        volumes.any(|record| record.redundancy == Redundancy::Mirrored && !record.in_sync.contains(node))
    }
}

/// Whether the mirrored volumes on a node exceed what the other node's pool can hold.
pub(super) fn has_outgrown_peer(outlook: &PoolOutlook) -> bool {
    outlook
        .space
        .peer_capacity_bytes
        .is_some_and(|capacity_bytes| outlook.space.mirrored_bytes > capacity_bytes)
}
