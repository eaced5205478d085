//! The pool's protocol message.

use std::path::PathBuf;

use super::fast_tier::fast_tier_message;
use super::{Disks, is_failed_successor, rebuild_message};
use crate::control::Refusal;
use crate::control::core::clamp;
use crate::pool_watch::Forecast;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_node::engine::{DiskState, PoolReport};
use gemel_node::unused_disks;
use gemel_rpc::management as messages;
use gemel_rpc::management::PoolState;
use gemel_rpc::pool::percent;
use gemel_store_api::pool::RebuildPriority;

impl Disks {
    /// Stores the pool's space forecast.
    pub(crate) fn set_forecast(&self, forecast: Option<Forecast>) {
        *self.forecast.lock() = forecast;
    }

    /// The node's pool, for a caller that has just changed it. Waits for the data plane without a timeout.
    pub async fn pool(&self) -> Result<messages::Pool, Refusal> {
        let report = self.data_plane.report().await?;
        Ok(self.core.look(|state| self.pool_message(state, &report.pool)))
    }

    /// The node's pool for read-only callers, with the unused disks that could be added. Never returns stale data,
    /// because the other node grants space reservations based on it.
    pub async fn look_at_pool(&self) -> Result<messages::Pool, Refusal> {
        let report = self.data_plane.current_report().await?;
        let disks = report.pool.disks.iter().filter(|disk| disk.state != DiskState::Missing);
        let taken: Vec<PathBuf> = disks.map(|disk| disk.path.clone().into()).collect();
        // This reads kernel files, which can block while a disk is dying.
        let unused = tokio::task::spawn_blocking(move || unused_disks::find(&taken)).await;
        let unused = unused.unwrap_or_default().into_iter();
        let message =
            |disk: unused_disks::UnusedDisk| messages::UnusedDisk { path: disk.path, size_bytes: disk.bytes };
        let pool = self.core.look(|state| self.pool_message(state, &report.pool));
        Ok(messages::Pool { unused_disks: unused.map(message).collect(), ..pool })
    }

    pub(crate) fn pool_message(&self, state: &ControlState, pool: &PoolReport) -> messages::Pool {
        let forecast = *self.forecast.lock();
        let outlook = self.data_plane.outlook();
        messages::Pool {
            node: self.core.node.to_string(),
            state: pool_state(pool).into(),
            capacity_bytes: pool.capacity_bytes,
            used_bytes: pool.used_bytes,
            disks: pool.disks.iter().map(|disk| self.disk_message(disk)).collect(),
            provisioned_bytes: state.live_volumes().map(|record| record.size_bytes).sum(),
            cleaned_bytes: pool.cleaned_bytes,
            rebuild_priority: match pool.rebuild_priority {
                RebuildPriority::Low => "low",
                RebuildPriority::Normal => "normal",
                RebuildPriority::High => "high",
            }
            .to_owned(),
            scrub: Some(scrub_message(&self.core.node, pool)),
            growth_bytes_per_day: forecast.map(|forecast| forecast.bytes_per_day.max(0.0) as u64),
            full_ms: forecast.and_then(|forecast| forecast.full_unix_ms),
            unused_disks: Vec::new(),
            map_damaged: pool.map_damage.is_some() || !outlook.damaged_maps.is_empty(),
            awaited_blocks: pool.awaited_blocks as u64,
            restripe: pool.restripe.map(rebuild_message),
            fast_tier: pool.fast_tier.map(fast_tier_message),
            hard_disks: Some(pool.has_hard_disks),
            deleted_bytes: pool.deleted_bytes,
            peer_capacity_bytes: outlook.space.peer_capacity_bytes,
            parity: Some(outlook.parity[0]),
            fast_parity: outlook.parity[1],
            converting: outlook.is_converting,
            redundancy: Some(pool.redundancy),
            read_cache: self.read_cache(),
            compression: self.compression(state, pool),
        }
    }

    /// The read cache as of the last report, if it is on.
    pub(super) fn read_cache(&self) -> Option<messages::ReadCache> {
        let cache = self.data_plane.outlook().cache;
        (cache.capacity_bytes > 0).then(|| messages::ReadCache {
            capacity_bytes: cache.capacity_bytes,
            used_bytes: cache.used_bytes,
            hit_bytes: cache.hit_bytes,
            missed_bytes: cache.missed_bytes,
            hit_percent: percent(cache.hit_bytes, cache.hit_bytes + cache.missed_bytes),
        })
    }
}

/// The protocol message for a pool's scrub.
pub(super) fn scrub_message(node: &NodeName, pool: &PoolReport) -> messages::Scrub {
    let scrub = &pool.scrub;
    let done = u64::from(scrub.next_segment) * 100 / u64::from(pool.segments.max(1));
    let name = |(volume, block): &(u32, u64)| format!("{volume}/{block}");
    messages::Scrub {
        node: node.to_string(),
        running: scrub.is_running,
        percent: if scrub.is_running { clamp(done) } else { 100 },
        started_ms: scrub.started_unix_ms.unwrap_or_default(),
        finished_ms: scrub.finished_unix_ms.unwrap_or_default(),
        checked_blocks: scrub.checked_blocks,
        found: scrub.found,
        repaired: scrub.repaired,
        unrecoverable: scrub.unrecoverable,
        first_unrecoverable: scrub.first_unrecoverable.iter().map(name).collect(),
    }
}

pub(crate) fn pool_state(pool: &PoolReport) -> PoolState {
    let is_any = |state: DiskState| {
        pool.disks.iter().any(|disk| disk.state == state && !is_failed_successor(pool, disk))
    };
    if pool.offline {
        PoolState::Offline
    } else if is_any(DiskState::Failed) || is_any(DiskState::Missing) {
        PoolState::Degraded
    } else if is_any(DiskState::Rebuilding) {
        PoolState::Rebuilding
    } else {
        PoolState::Ok
    }
}
