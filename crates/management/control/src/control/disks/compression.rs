//! The state of the compression of the node's pool.

use super::Disks;
use gemel_cluster::state::ControlState;
use gemel_node::engine::PoolReport;
use gemel_rpc::management::PoolCompression;
use gemel_rpc::pool::ratio_percent;

impl Disks {
    pub(super) fn compression(&self, state: &ControlState, pool: &PoolReport) -> Option<PoolCompression> {
        let usage = self.data_plane.outlook().compression;
        (usage.saved_bytes > 0 || state.has_compressed_volumes()).then(|| PoolCompression {
            saved_bytes: usage.saved_bytes,
            ratio_percent: ratio_percent(pool.used_bytes + pool.deleted_bytes, usage.saved_bytes),
            pending_bytes: usage.pending_bytes,
            running: usage.is_sweeping,
        })
    }
}
