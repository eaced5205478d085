//! A replica's persistent state in its pool: how much of the volume it has, and which snapshots it must keep.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;

use super::disk_pool::DiskPool;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::NodeName;
use gemel_message::message;
use gemel_mirror::{Coverage, ReplicaMetadata};
use gemel_node::event_log::EventReporter;
use gemel_node::steady_clock::SteadyClock;
use gemel_peer::quorum::{QuorumHandle, clock_ms, unix_ms};
use gemel_volume::snapshot::SnapshotRecord;

/// Implements [`ReplicaMetadata`] on the pool.
pub(super) struct ReplicaRecords {
    pub(super) own: NodeName,
    pub(super) pool: Rc<DiskPool>,
    pub(super) quorum: QuorumHandle,
    pub(super) clock: Arc<SteadyClock>,
    pub(super) events: EventReporter,
}

pub(super) fn recorded_coverage(pool: &DiskPool, volume: VolumeId) -> Coverage {
    let record = pool.volume_record(volume);
    let coverage = record.and_then(|record| Coverage::decode(&record));
    // A missing or undecodable record counts as an empty replica.
    coverage.unwrap_or_else(|| Coverage::through(Version::default()))
}

impl ReplicaMetadata for ReplicaRecords {
    fn coverage(&self, volume: VolumeId) -> Coverage {
        recorded_coverage(&self.pool, volume)
    }

    fn save_coverage(&self, volume: VolumeId, coverage: Coverage) -> LocalBoxFuture<'static, bool> {
        let pool = self.pool.clone();
        Box::pin(async move { pool.save_volume_record(volume, &coverage.encode()).await.is_ok() })
    }

    fn settled(&self, volume: VolumeId, version: Version) {
        self.pool.store().keep_holes_after(volume, version);
    }

    fn unix_ms(&self) -> u64 {
        unix_ms()
    }

    fn must_stay(
        &self,
        volume: VolumeId,
        epoch: u32,
        snapshot: Version,
        record: &SnapshotRecord,
    ) -> Option<bool> {
        if !record.is_protected(self.clock.read_for(record.taken_unix_ms, unix_ms(), clock_ms())) {
            return Some(false);
        }
        let state = self.quorum.state();
        let of = state.volume_by_id(volume).filter(|of| of.epoch >= epoch)?;
        let must_stay = of.has_given_up(snapshot);
        if must_stay {
            let (own, name) = (&self.own, &of.name);
            let message =
                message!("protected-snapshot-set-aside", volume = name, snapshot = record.name, node = own);
            self.events.log_warning("snapshot-set-aside", message, &[("volume", name.to_string())]);
        }
        Some(must_stay)
    }
}
