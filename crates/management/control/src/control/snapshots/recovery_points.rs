//! Finds the point that shows a volume as it was at a given time: one of its window, or else a snapshot or a received point.

use super::{Snapshots, maker, refusal};
use crate::control::{Refusal, now_ms};
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::policy::DAY_SECONDS;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Act, ControlState, Rejection};
use gemel_message::message;
use gemel_node::engine::NewPoint;
use gemel_node::engine::{Request, VolumeSnapshot};
use gemel_rpc::time::{show as show_time, show_seconds};
use gemel_store_api::{RecoveryPointTimes, kept_since};
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};
use gemel_volume::{RecoveryPoint, ambiguous_recovery_point, recovery_point_at};

impl Snapshots {
    /// The recovery point for a given time, of a volume that this node serves.
    pub(crate) async fn recovery_point_at(
        &self,
        id: VolumeId,
        volume: &VolumeName,
        at_ms: u64,
    ) -> Result<VolumeSnapshot, Refusal> {
        let points = self.data_plane.recovery_points(id).await;
        let points = points.map_err(|error| refusal(volume, "", error))?;
        let now_ms = now_ms();
        if at_ms > now_ms {
            return Err(Refusal::Invalid(message!("recovery-time-in-future", time = show_seconds(at_ms))));
        }
        // A disabled window may have left recovery points that clones need.
        let has_window = self.core.look(|state| {
            state.volume(volume).is_some_and(|record| state.window_in_effect(record).is_some())
        });
        let points = if has_window { points } else { Vec::new() };
        let is_covered = recovery_point_at(&points, at_ms).is_some();
        if !is_covered && let Some(snapshot) = self.snapshot_at(id, volume, at_ms).await? {
            return Ok(snapshot);
        }
        let RecoveryPoint { version, times } = select_recovery_point(volume, &points, at_ms, now_ms)?;
        let RecoveryPointTimes { taken_unix_ms, kept_since_unix_ms } = times;
        let record = SnapshotRecord {
            id: taken_unix_ms.max(1),
            name: format!("moment-{}", show_seconds(taken_unix_ms)),
            taken_unix_ms,
            protected_until_unix_ms: None,
            kind: SnapshotKind::Moment { kept_since_unix_ms },
            group: None,
        };
        Ok(VolumeSnapshot { volume: id, version, record })
    }

    /// The newest snapshot that was taken, or point that had arrived, by a time. `None` if there is no such one.
    async fn snapshot_at(
        &self,
        id: VolumeId,
        volume: &VolumeName,
        at_ms: u64,
    ) -> Result<Option<VolumeSnapshot>, Refusal> {
        let (listed, state) = (self.list(id, volume).await?, self.core.state());
        let record = state.volume_by_id(id).ok_or(Rejection::NoSuchVolumeId(id))?;
        let shown = record.replication.as_ref().and_then(|own| own.shown());
        let points = listed.iter().filter(|snapshot| {
            let is_complete = shown.is_none_or(|shown| snapshot.version <= shown.version);
            is_complete && ["manual", "schedule", "received"].contains(&maker(&snapshot.record))
        });
        let (earlier, later): (Vec<_>, Vec<_>) =
            points.partition(|snapshot| snapshot.record.taken_unix_ms <= at_ms);
        let Some(newest) = earlier.into_iter().max_by_key(|snapshot| snapshot.record.taken_unix_ms) else {
            return Ok(None);
        };
        let taken_ms = newest.record.taken_unix_ms;
        // These keep what the volume had before it got other contents.
        let is_replacement = |other: &VolumeSnapshot| {
            let is_undo = ["rollback", "import", "replication"].contains(&maker(&other.record))
                && !gemel_replication::is_cut_name(&other.record.name);
            is_undo && other.version > newest.version && other.record.taken_unix_ms < at_ms
        };
        let is_in_gap =
            listed.iter().any(is_replacement) || record.role_history.was_promoted_between(taken_ms, at_ms);
        if !is_in_gap
            && interval_seconds(&state, record, &newest.record)
                .is_none_or(|seconds| (at_ms - taken_ms) / 1000 <= seconds)
        {
            return Ok(Some(newest.clone()));
        }
        let nearest = std::iter::once(newest)
            .chain(later.into_iter().min_by_key(|snapshot| snapshot.record.taken_unix_ms));
        let nearest = nearest.map(|VolumeSnapshot { record, .. }| {
            format!("{} ({})", record.name, show_time(record.taken_unix_ms))
        });
        let (time, nearest) = (show_seconds(at_ms), Vec::from_iter(nearest).join(", "));
        Err(Refusal::NotFound(message!("recovery-time-without-point", volume, time, nearest)))
    }

    /// Takes another point before the last one that no clone needs can become an origin. The next primary would take a window of
    /// nothing but origins for closed.
    pub(crate) async fn outlast_clone(&self, id: VolumeId, origin: Version) {
        let Ok(points) = self.data_plane.recovery_points(id).await else {
            return;
        };
        let cloned = self.cloned_snapshots(id);
        let origins = [cloned.as_slice(), &[origin]].concat();
        let is_whole = self
            .core
            .look(|state| state.volume_by_id(id).is_some_and(|record| state.allows(record, Act::Capture)));
        if is_whole && points.iter().all(|point| origins.contains(&point.version)) {
            // A primary that has just begun must first judge the window by the clones that exist.
            for cloned in [cloned, origins] {
                // The restore matters more than the window.
                let _ = self
                    .data_plane
                    .ask(|reply| Request::TakeRecoveryPoint(id, NewPoint::Due(Some(now_ms())), cloned, reply))
                    .await;
            }
        }
    }
}

/// For how long a snapshot stands for its volume: until the next one is due. That of a volume without a schedule has no such end.
fn interval_seconds(state: &ControlState, volume: &VolumeRecord, snapshot: &SnapshotRecord) -> Option<u64> {
    let longest = state.schedules_of(volume).map(|(_, schedule)| schedule.spacing().every_seconds).max();
    match (snapshot.kind, snapshot.group.and_then(|mark| state.policy_schedule(mark)), &volume.replication) {
        (SnapshotKind::Schedule { every_seconds: seconds @ 1.. }, ..) => Some(seconds),
        (_, Some((_, schedule)), _) => Some(schedule.spacing().every_seconds),
        (.., Some(own)) if gemel_replication::is_recovery_point(snapshot) => {
            // Of older points, one is kept for each hour, and then for each day.
            let step = match now_ms().saturating_sub(snapshot.taken_unix_ms) / 1000 / DAY_SECONDS {
                0 => 0,
                1..7 => 3600,
                _ => DAY_SECONDS,
            };
            Some(own.objective_seconds + step)
        }
        _ => longest,
    }
}

/// Selects the recovery point that shows the volume as it was at `at_ms`.
fn select_recovery_point(
    volume: &VolumeName,
    points: &[RecoveryPoint],
    at_ms: u64,
    now_ms: u64,
) -> Result<RecoveryPoint, Refusal> {
    let Some(since_ms) = kept_since(points.iter().map(|point| point.times)) else {
        return Err(Refusal::NotFound(message!("retention-window-empty", volume)));
    };
    let mut shown = recovery_point_at(points, at_ms).ok_or_else(|| {
        Refusal::NotFound(message!("recovery-time-before-window", volume, since = show_seconds(since_ms)))
    })?;
    if let Some(other) = ambiguous_recovery_point(points, shown, at_ms, now_ms) {
        // A gap may begin before points that were taken while the volume was in use elsewhere.
        let gap = Some(shown).filter(|shown| shown.times.begins_gap());
        shown = named(points, at_ms).or(gap).ok_or_else(|| ambiguous_time(volume, at_ms, other, shown))?;
    }
    if !shown.times.begins_gap() {
        return Ok(shown);
    }
    let next = points.iter().find(|point| point.version > shown.version && !point.times.begins_gap());
    // A gap may begin a millisecond after the last point.
    let before = show_time(shown.times.taken_unix_ms);
    let message = match next {
        Some(next) => {
            let after = show_seconds(next.times.taken_unix_ms + 999);
            message!("recovery-time-during-rollback", volume, before, after)
        }
        None => message!("recovery-time-during-running-rollback", volume, before),
    };
    Err(Refusal::NotFound(message))
}

/// The one recovery point that was taken at exactly this millisecond. A whole second is treated as an approximate time,
/// and matches none.
fn named(points: &[RecoveryPoint], at_ms: u64) -> Option<RecoveryPoint> {
    let mut named =
        points.iter().filter(|point| point.times.taken_unix_ms == at_ms && !at_ms.is_multiple_of(1000));
    named.next().filter(|_| named.next().is_none()).copied()
}

fn ambiguous_time(volume: &VolumeName, at_ms: u64, first: RecoveryPoint, second: RecoveryPoint) -> Refusal {
    let (first, second) = (show_time(first.times.taken_unix_ms), show_time(second.times.taken_unix_ms));
    let time = show_seconds(at_ms);
    Refusal::Impossible(message!("recovery-time-ambiguous", volume, time, first, second))
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_base::units::Version;

    #[test]
    fn a_time_during_a_rollback_is_refused() {
        let point = |sequence, taken_unix_ms, kept_since_unix_ms| RecoveryPoint {
            version: Version { epoch: 1, sequence },
            times: RecoveryPointTimes { taken_unix_ms, kept_since_unix_ms },
        };
        let volume = "v".parse().unwrap();
        let gap = point(4, 30_000, u64::MAX);
        let points = [point(1, 10_000, 10_000), point(2, 20_000, 10_000), gap, point(5, 50_000, 10_000)];
        let shown = |points: &[RecoveryPoint], at_ms| {
            select_recovery_point(&volume, points, at_ms, 60_000)
                .map(|point| point.version.sequence)
                .map_err(|why| why.to_string())
        };
        assert_eq!([10_000, 29_999, 50_000].map(|at_ms| shown(&points, at_ms)), [Ok(1), Ok(2), Ok(5)]);
        for (points, later) in [(&points[..], "from 1970-01-01T00:00:50Z on"), (&points[..3], "wait")] {
            let why = shown(points, 49_999).unwrap_err();
            assert!(why.contains("before 1970-01-01T00:00:30.000Z") && why.contains(later), "{why}");
        }
        assert!(shown(&points, 9_999).unwrap_err().contains("starts at 1970-01-01T00:00:10Z"));
        assert!(shown(&[], 9_999).unwrap_err().contains("no retention window"));
    }

    #[test]
    fn an_ambiguous_time_is_refused() {
        let dates = [10_001, 20_002, 30_003, 40_004, 15_005, 16_006, 50_007];
        let points: Vec<RecoveryPoint> = (1..)
            .zip(dates)
            .map(|(sequence, taken_unix_ms)| RecoveryPoint {
                version: Version { epoch: 1, sequence },
                times: RecoveryPointTimes { taken_unix_ms, kept_since_unix_ms: 10_001 },
            })
            .collect();
        let volume = "v".parse().unwrap();
        let shown = |points: &[RecoveryPoint], at_ms, now_ms| {
            select_recovery_point(&volume, points, at_ms, now_ms)
                .map(|point| point.version.sequence)
                .map_err(|why| why.to_string())
        };
        for (at_ms, first) in [(15_500, "10.001"), (30_000, "20.002"), (39_000, "30.003"), (45_000, "40.004")]
        {
            let why = shown(&points, at_ms, 60_000).unwrap_err();
            let second = if at_ms == 15_500 { "15.005" } else { "16.006" };
            assert!(why.contains(&format!(":{first}Z")) && why.contains(&format!(":{second}Z")), "{why}");
        }
        let why = shown(&points[3..6], 17_000, 60_000).unwrap_err();
        assert!(why.contains(":40.004Z") && why.contains(":16.006Z"), "{why}");
        for (sequence, date) in (1..).zip(dates) {
            assert_eq!(shown(&points, date, 60_000), Ok(sequence), "named by its own time");
        }
        assert_eq!([12_000, 55_000].map(|at_ms| shown(&points, at_ms, 60_000)), [Ok(1), Ok(7)]);
        // Timestamps in the future came from a wrong clock.
        assert_eq!(shown(&points[..6], 17_000, 18_000), Ok(6));
    }
}
