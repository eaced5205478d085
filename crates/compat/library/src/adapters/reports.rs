//! Reports of the data plane, with reasons as text.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use crate::base::units::VolumeId;
use crate::convert::{adapt, convert, counterparts};
use crate::daemon::data::disk_registry::{Priority, ScrubProgress};
use crate::daemon::engine::{DiskState, FastTierReport, PerformanceReport, RebuildReport};
use crate::pair::ReplicaReport;
use crate::peer::mirror_stream::DirectionStatus;
use crate::rpc::management::Status;
use crate::store::MapDamage;
use crate::volume::statistics::VolumeStatistics;

#[derive(Clone, Debug, Default)]
pub struct EngineReport {
    pub is_silent: bool,
    pub engine: &'static str,
    pub portals: Vec<SocketAddr>,
    #[doc(hidden)]
    pub nvme_portals: Vec<SocketAddr>,
    pub sessions: u64,
    pub initiators: BTreeSet<String>,
    pub logins_in_progress: u64,
    pub logins: u64,
    pub failed_logins: u64,
    pub network_bytes: (u64, u64),
    pub write_memory_bytes: u64,
    pub volumes: Vec<VolumeReport>,
    pub pool: PoolReport,
    pub mirror: Option<DirectionStatus>,
    pub performance: PerformanceReport,
}

counterparts!(struct EngineReport = gemel_node::engine::EngineReport, {
    is_silent, engine, portals, nvme_portals, sessions, initiators, logins_in_progress, logins,
    failed_logins, network_bytes, write_memory_bytes, volumes, pool, mirror, performance,
});

impl EngineReport {
    #[must_use]
    pub fn volume(&self, id: VolumeId) -> Option<&VolumeReport> {
        // The data plane reports them in order.
        let found =
            self.volumes.binary_search_by_key(&id, |volume| volume.id).ok().map(|index| &self.volumes[index]);
        found.or_else(|| self.volumes.iter().find(|volume| volume.id == id))
    }
}

#[derive(Clone, Debug)]
pub struct VolumeReport {
    pub id: VolumeId,
    pub name: String,
    pub sessions: u64,
    pub commands: u64,
    pub used_bytes: u64,
    pub snapshots: u64,
    pub snapshot_bytes: u64,
    pub moments: u64,
    pub kept_since_unix_ms: Option<u64>,
    pub rollback: Option<(u64, u64)>,
    pub part: Option<ReplicaReport>,
    pub reserved_by: Option<String>,
    pub statistics: VolumeStatistics,
}

counterparts!(struct VolumeReport = gemel_node::engine::VolumeReport, {
    id, name, sessions, commands, used_bytes, snapshots, snapshot_bytes, moments, kept_since_unix_ms,
    rollback, part, reserved_by, statistics,
});

#[derive(Clone, Debug, Default)]
pub struct PoolReport {
    pub id: String,
    pub offline: bool,
    pub capacity_bytes: u64,
    pub used_bytes: u64,
    pub deleted_bytes: u64,
    pub redundancy: u32,
    pub cleaned_bytes: u64,
    pub repaired_blocks: u64,
    pub disks: Vec<DiskReport>,
    pub rebuild_priority: Priority,
    pub scrub: ScrubProgress,
    pub segments: u32,
    pub is_to_be_encrypted: bool,
    pub map_damage: Option<MapDamage>,
    pub awaited_blocks: usize,
    pub former_paths: Vec<std::path::PathBuf>,
    pub restripe: Option<RebuildReport>,
    pub fast_tier: Option<FastTierReport>,
    pub has_hard_disks: bool,
}

counterparts!(struct PoolReport = gemel_node::engine::PoolReport, {
    id, offline, capacity_bytes, used_bytes, deleted_bytes, redundancy, cleaned_bytes, repaired_blocks,
    disks, rebuild_priority, scrub, segments, is_to_be_encrypted, map_damage, awaited_blocks,
    former_paths, restripe, fast_tier, has_hard_disks,
});

#[derive(Clone, Debug, Default)]
pub struct DiskReport {
    pub id: String,
    pub path: String,
    pub state: DiskState,
    pub size_bytes: u64,
    pub is_encrypted: bool,
    pub reason: String,
    pub errors: [u64; 3],
    pub operations: (u64, Duration),
    pub slot: Option<u8>,
    pub rebuild: Option<RebuildReport>,
    pub silence: Option<Duration>,
    pub is_fast: bool,
}

counterparts!(struct DiskReport = gemel_node::engine::DiskReport, {
    id, path, state, size_bytes, is_encrypted, reason, errors, operations, slot, rebuild, silence,
    is_fast,
}, ..);

#[must_use]
pub fn page(report: &EngineReport, status: &Status) -> String {
    gemel_console::metrics::page(&convert(report.clone()), status)
}

adapt!(|report: Box<EngineReport>| -> Box<gemel_node::engine::EngineReport> { Box::new(convert(*report)) });
adapt!(|report: Box<gemel_node::engine::EngineReport>| -> Box<EngineReport> { Box::new(convert(*report)) });
