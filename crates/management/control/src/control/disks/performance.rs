//! The node's performance counters, as the management API returns them.

use super::Disks;
use crate::control::Refusal;
use gemel_base::histogram::Histogram;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Rejection;
use gemel_node::engine::DiskState;
use gemel_rpc::management::{Performance, ThreadTime, TimedOperations};
use gemel_volume::statistics::OperationKind;

impl Disks {
    /// This node's counters, with the reads and writes of `volume`, or of all volumes if it is empty.
    pub async fn performance(&self, volume: &str) -> Result<Performance, Refusal> {
        let only: Option<VolumeName> = if volume.is_empty() { None } else { Some(volume.parse()?) };
        if let Some(name) = only.filter(|name| self.core.state().volume(name).is_none()) {
            return Err(Rejection::NoSuchVolume(name).into());
        }
        let report = self.data_plane.current_report().await?;
        let served = |kind| {
            let volumes = report.volumes.iter().filter(|known| volume.is_empty() || known.name == volume);
            sum(volumes.map(|volume| timed(&volume.statistics.of(kind).latency_ns)))
        };
        let in_service = |state| matches!(state, DiskState::Ok | DiskState::Rebuilding);
        let disks = report.pool.disks.iter().filter(|disk| in_service(disk.state)).map(|disk| {
            let (count, total) = disk.operations;
            TimedOperations { count, total_us: total.as_micros() as u64 }
        });
        let counters = &report.performance;
        let threads = counters.threads.iter().cloned();
        Ok(Performance {
            node: self.core.node().to_string(),
            cores: std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32),
            threads: threads
                .map(|(name, busy)| ThreadTime { name, busy_us: busy.as_micros() as u64 })
                .collect(),
            map_cache_hits: counters.map_cache_hits,
            map_cache_misses: counters.map_cache_misses,
            cleaner_debt_bytes: counters.cleaner_debt_bytes,
            cleaned_bytes: report.pool.cleaned_bytes,
            flushes: Some(timed(&counters.flush_latency)),
            mirrored_writes: Some(timed(&counters.mirror_latency)),
            reads: Some(served(OperationKind::Read)),
            writes: Some(served(OperationKind::Write)),
            disks: disks.clone().count() as u32,
            disk_operations: Some(sum(disks)),
            read_cache: self.read_cache(),
        })
    }
}

fn timed(latency_ns: &Histogram) -> TimedOperations {
    TimedOperations { count: latency_ns.count(), total_us: latency_ns.sum() / 1000 }
}

fn sum(parts: impl Iterator<Item = TimedOperations>) -> TimedOperations {
    parts.fold(TimedOperations::default(), |sum, part| TimedOperations {
        count: sum.count + part.count,
        total_us: sum.total_us + part.total_us,
    })
}
