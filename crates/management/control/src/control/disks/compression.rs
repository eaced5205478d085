//! The compression of the node's pool: its state, and a sweep on request.

use super::Disks;
use crate::control::Refusal;
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_node::engine::{PoolReport, Request};
use gemel_rpc::management::{Pool, PoolCompression};
use gemel_rpc::pool::ratio_percent;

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
}
