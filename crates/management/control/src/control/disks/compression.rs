//! The compression of the node's pool: its state, a sweep on request, and the alert for savings that overwrites would undo.

use super::Disks;
use super::pool_alerts::passed_threshold;
use crate::control::Refusal;
use crate::control::attention::Kind;
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_node::engine::{PoolReport, Request};
use gemel_rpc::management::{Attention, Pool, PoolCompression, Severity};
use gemel_rpc::pool::ratio_percent;
use gemel_rpc::size::show as show_size;

impl Disks {
    /// Starts a sweep over all data that waits for compression.
    pub async fn compress(&self) -> Result<Pool, Refusal> {
        if !self.core.state().compressed_volumes().values().any(|is_on| *is_on) {
            return Err(Refusal::Impossible(message!("compression-not-chosen")));
        }
        self.data_plane.catch_up().await?;
        self.data_plane.ask(Request::Compress).await?;
        self.pool().await
    }

    pub(super) fn compression(&self, state: &ControlState, pool: &PoolReport) -> Option<PoolCompression> {
        let usage = self.data_plane.outlook().compression;
        (usage.saved_bytes > 0 || !state.compressed_volumes().is_empty()).then(|| PoolCompression {
            saved_bytes: usage.saved_bytes,
            ratio_percent: ratio_percent(pool.used_bytes + pool.deleted_bytes, usage.saved_bytes),
            pending_bytes: usage.pending_bytes,
            running: usage.is_sweeping,
        })
    }

    /// The alert for a pool that is below its thresholds, but would be full if hosts overwrote a quarter of the compressed data.
    pub(crate) fn savings_alert(&self, state: &ControlState, pool: &PoolReport) -> Option<Attention> {
        let (node, saved_bytes) = (&self.core.node, self.data_plane.outlook().compression.saved_bytes);
        let free_bytes = pool.capacity_bytes.saturating_sub(pool.used_bytes);
        let is_filling = passed_threshold(state, pool.used_bytes, pool.capacity_bytes).is_some();
        (saved_bytes / 4 > free_bytes && !is_filling && !pool.offline).then(|| {
            let (saved, free) = (show_size(saved_bytes), show_size(free_bytes));
            let message = message!("status-savings-exceed-free-space", node, saved, free);
            self.core.own_alert(Kind::PoolFilling.item(
                Severity::Warning,
                "",
                message,
                message!("action-free-space-soon"),
            ))
        })
    }
}
