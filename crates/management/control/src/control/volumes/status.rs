//! A volume's state, and its protocol message.

use super::Volumes;
use crate::control::core::clamp;
use crate::control::now_ms;
use gemel_base::units::BLOCK_SIZE;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::schedule::SnapshotSchedule;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_model::conditions::replication::replication_message;
use gemel_model::conditions::volumes::{resync, state_of, tier_note};
use gemel_node::engine::EngineReport;
use gemel_plan::volumes::identity;
use gemel_rpc::management as messages;
use gemel_rpc::management::VolumeState;
use gemel_rpc::pool::ratio_percent;
use gemel_rpc::text::encode;

impl Volumes {
    /// The protocol message for a volume.
    pub(crate) fn volume_message(
        &self,
        state: &ControlState,
        record: &VolumeRecord,
        report: &EngineReport,
    ) -> messages::Volume {
        let served = report.volume(record.id);
        let part = served.and_then(|served| served.part.as_ref());
        let (reason, reason_text) = encode(&self.core.epoch_reason(record));
        let (trouble, trouble_text) = encode(&match part.and_then(|part| part.problem.clone()) {
            None if report.is_silent && record.primary == self.core.node => {
                self.core.not_responding_message()
            }
            problem => problem.unwrap_or_default(),
        });
        let (tier_note, tier_note_text) = encode(&tier_note(record, &self.core.node, report));
        let window = state.retention_of(record);
        let outlook = self.data_plane.outlook();
        let saved_bytes = outlook.saved_bytes.get(&record.id).copied().unwrap_or(0);
        messages::Volume {
            name: record.name.to_string(),
            size_bytes: record.size_bytes,
            used_bytes: served.map_or(0, |served| served.used_bytes),
            state: self.volume_state(record, report).into(),
            primary: record.primary.to_string(),
            epoch: record.epoch,
            id: record.id.0,
            sector_bytes: record.sector.bytes(),
            physical_sector_bytes: record.sector.physical_bytes(),
            sessions: clamp(
                served.map_or(0, |served| served.sessions) + self.hosts.other_session_count(record.id),
            ),
            created_ms: record.created_unix_ms,
            reason,
            reason_text,
            resync: part.and_then(|part| part.resync.as_ref()).map(resync),
            home: record.home.as_ref().map_or_else(String::new, ToString::to_string),
            snapshots: clamp(
                served
                    .map_or(0, |served| served.snapshots)
                    .saturating_sub(state.deleted_snapshots(record.id).len() as u64),
            ),
            snapshot_bytes: served.map_or(0, |served| served.snapshot_bytes),
            snapshot_schedule: record.snapshot_schedules.iter().map(schedule_message).next(),
            snapshot_schedules: record.snapshot_schedules.iter().map(schedule_message).collect(),
            rollback_percent: served.and_then(|served| served.rollback.as_ref()).map(|rollback| {
                clamp((rollback.reached * 100 / (record.size_bytes / BLOCK_SIZE as u64).max(1)).min(100))
            }),
            trouble,
            trouble_text,
            origin: origin(state, record),
            iops_limit: record.limits.iops,
            bytes_per_second_limit: record.limits.bytes_per_second,
            quota_bytes: record.limits.quota_bytes,
            reserved_bytes: record.limits.reserved_bytes,
            retention_seconds: window.map_or(0, |seconds| u64::from(seconds.get())),
            kept_since_ms: state.window_in_effect(record).and_then(|_| served?.kept_since_unix_ms),
            mirrored: Some(record.redundancy == Redundancy::Mirrored),
            tier: record.tier.name().to_owned(),
            tier_note,
            tier_note_text,
            description: record.description.clone(),
            labels: record.shown_labels().into_owned(),
            deleted_ms: record.deleted_unix_ms(),
            purge_ms: gemel_plan::volumes::deletion::purge_ms(record),
            detach: self.detach_message(record),
            snapshot_export: record.is_snapshot_export,
            replication: replication_message(&self.replication_activities, state, record, now_ms()),
            policies: state.policies_of(record).map(|(name, _)| name.to_string()).collect(),
            protected: Some(state.is_protected(record)),
            protocol: if record.is_nvme { "nvme" } else { "iscsi" }.to_owned(),
            compress: Some(record.is_compressed()),
            saved_bytes,
            compression_ratio_percent: served
                .filter(|_| saved_bytes > 0)
                .map(|served| ratio_percent(outlook.stored_bytes(served), saved_bytes)),
            ..identity(state, record)
        }
    }

    /// A volume's state, as far as this node knows.
    pub(crate) fn volume_state(&self, record: &VolumeRecord, report: &EngineReport) -> VolumeState {
        let is_primary_up =
            || self.core.is_in_service(&record.primary) || self.core.witness_reaches_other_node();
        state_of(record, &self.core.node, report, &self.hosts.served_by_other.lock(), &is_primary_up)
    }

    /// The progress of a clone that is being made independent.
    fn detach_message(&self, record: &VolumeRecord) -> Option<messages::Detach> {
        let job = gemel_jobs::detach::job(record, self.core.worker())?;
        let (waiting, waiting_text) = encode(&job.waiting(&self.core.state()));
        Some(messages::Detach { percent: job.percent(), waiting, waiting_text })
    }
}

/// A clone's origin as `volume@snapshot`; empty for other volumes.
fn origin(state: &ControlState, record: &VolumeRecord) -> String {
    let of = record.origin.as_ref().and_then(|origin| Some((origin, state.volume_by_id(origin.volume)?)));
    of.map_or_else(String::new, |(origin, of)| format!("{}@{}", of.name, origin.snapshot_name))
}

/// The protocol message for a schedule.
fn schedule_message(schedule: SnapshotSchedule) -> messages::SnapshotSchedule {
    let SnapshotSchedule { every_seconds, keep, protect_seconds } = schedule;
    messages::SnapshotSchedule { every_seconds, keep, protect_seconds }
}
