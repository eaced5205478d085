//! Answers what a plan asks of this node's pool.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::Commits;
use crate::control::Refusal;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Rejection;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;
use gemel_model::conditions::found::FoundVolume;
use gemel_node::engine::ReportScope;
use gemel_node::engine::{EngineError, EngineReport, ExpandRequest, ExpansionPlan, Request, VolumeSnapshot};
use gemel_plan::questions::Pool;
use gemel_volume::snapshot::SnapshotRecord;

impl Commits {
    fn record(&self, id: VolumeId) -> Result<Arc<VolumeRecord>, Rejection> {
        self.core.state().shared_volume(id).cloned().ok_or(Rejection::NoSuchVolumeId(id))
    }
}

impl Pool for Commits {
    async fn report(&self) -> Result<Arc<EngineReport>, Refusal> {
        Ok(self.data_plane.report().await?.into())
    }

    async fn report_in_time(&self) -> Result<Arc<EngineReport>, Refusal> {
        Ok(self.data_plane.report_in_time().await?.into())
    }

    async fn report_with_deleted(&self) -> Result<Arc<EngineReport>, Refusal> {
        Ok(self.data_plane.raw_report(ReportScope::All).await?.into())
    }

    async fn await_inventory(&self) -> Result<(), Refusal> {
        self.inventory.until_reported().await
    }

    async fn check_not_source(&self, paths: Vec<PathBuf>) -> Result<(), Refusal> {
        self.disks.check_not_source(paths).await
    }

    async fn capacity_without(&self, slots: Vec<u8>) -> Result<u64, Refusal> {
        Ok(self.data_plane.ask(|reply| Request::ShrinkPool(slots, true, reply)).await?)
    }

    async fn expansion(&self, request: ExpandRequest, parity: Option<u32>) -> Result<ExpansionPlan, Refusal> {
        self.expand(ExpandRequest { is_dry_run: true, ..request }, parity).await
    }

    async fn free_bytes(&self) -> Result<Option<u64>, Refusal> {
        Ok(self.data_plane.headroom().await?.map(|room| room.free_bytes))
    }

    async fn is_short_of_space(&self) -> Result<bool, Refusal> {
        Ok(self.data_plane.certain_excess_bytes().await > 0)
    }

    async fn room_for_copies(&self) -> Result<u64, Refusal> {
        Ok(self.data_plane.room_for_copies().await)
    }

    async fn snapshots(&self, volume: VolumeId) -> Result<Arc<[VolumeSnapshot]>, Refusal> {
        Ok(self.snapshots.list(volume, &self.record(volume)?.name).await?.into())
    }

    async fn stored_snapshots(&self, id: VolumeId) -> Result<Vec<SnapshotRecord>, Refusal> {
        readable(
            &self.record(id)?.name,
            &self.data_plane.raw_report(ReportScope::One(id)).await?.snapshot_records,
        )
    }

    async fn protection_time(&self, taken_unix_ms: u64) -> Result<u64, Refusal> {
        Ok(self.snapshots.time_since(taken_unix_ms))
    }

    async fn is_being_cloned(&self, snapshot: VolumeSnapshot) -> Result<bool, Refusal> {
        Ok(self.snapshots.is_cloning(&snapshot))
    }

    async fn recovery_point_at(&self, volume: VolumeId, at_ms: u64) -> Result<VolumeSnapshot, Refusal> {
        self.snapshots.recovery_point_at(volume, &self.record(volume)?.name, at_ms).await
    }

    async fn check_fits(&self, snapshot: VolumeSnapshot) -> Result<(), Refusal> {
        let record = self.record(snapshot.volume)?;
        self.snapshots.check_snapshot_fits(&record.name, record.size_bytes, &snapshot).await
    }

    async fn rollback_bytes(&self, volume: VolumeId, to: Version, frees_space: bool) -> Result<u64, Refusal> {
        let written_bytes = self.snapshots.rollback_bytes(volume, to).await;
        Ok(match frees_space {
            true => written_bytes.saturating_sub(
                self.snapshots.discarded_bytes(&*self.record(volume)?).await.unwrap_or(u64::MAX),
            ),
            false => written_bytes,
        })
    }

    async fn found_volumes(&self) -> Result<Vec<FoundVolume>, Refusal> {
        Ok(self.inventory.unadopted(&self.core.state()))
    }

    async fn clear_beyond_end(&self, id: VolumeId, size_bytes: u64, _: u32) -> Result<(), Refusal> {
        match self.data_plane.ask(|reply| Request::ClearBeyondEnd(id, size_bytes, reply)).await {
            // It is being opened, or closed for a move.
            Err(EngineError::NoSuchVolume(_)) => Err(Refusal::Elsewhere(message!(
                "volume-temporarily-not-served",
                volume = self.record(id)?.name
            ))),
            prepared => Ok(prepared?),
        }
    }

    async fn take_clone_snapshot(
        &self,
        volume: VolumeId,
        clone: VolumeName,
    ) -> Result<VolumeSnapshot, Refusal> {
        self.snapshots.take_clone_snapshot(volume, &self.record(volume)?.name, &clone).await
    }

    async fn outlast_clone(&self, volume: VolumeId, origin: Version) -> Result<(), Refusal> {
        self.snapshots.outlast_clone(volume, origin).await;
        Ok(())
    }

    async fn expand(&self, request: ExpandRequest, parity: Option<u32>) -> Result<ExpansionPlan, Refusal> {
        Ok(self.data_plane.ask(|reply| Request::ExpandPool(request, parity, reply)).await?)
    }
}

/// Decodes a volume's snapshot records. Refuses if one is unreadable, because that snapshot may be protected.
fn readable(volume: &VolumeName, records: &[Bytes]) -> Result<Vec<SnapshotRecord>, Refusal> {
    let read = records.iter().map(|record| SnapshotRecord::decode(record)).collect::<Result<_, _>>();
    read.map_err(|error| Refusal::Impossible(message!("snapshot-protection-unknown", volume, error)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_volume::snapshot::SnapshotKind;

    #[test]
    fn protection_is_read_from_the_snapshot_records_in_the_pool() {
        let record = SnapshotRecord {
            id: 1,
            name: "kept".to_owned(),
            taken_unix_ms: 1000,
            protected_until_unix_ms: Some(9000),
            kind: SnapshotKind::Manual,
            group: None,
        };
        let volume = "v".parse().unwrap();
        let bytes = Bytes::from(record.encode());
        assert!(readable(&volume, &[]).unwrap().is_empty());
        assert_eq!(readable(&volume, std::slice::from_ref(&bytes)).unwrap(), [record]);
        let of_another_release = Bytes::from_static(&[99]);
        let why = readable(&volume, &[bytes, of_another_release]).unwrap_err().to_string();
        assert!(why.contains("cannot determine whether"), "{why}");
    }
}
