//! Retention windows, which let a volume be restored to any second of its last few hours.
//!
//! A volume's primary takes a *recovery point* in every second in which the volume is written, and drops those that are
//! older than the window (`gemel_volume` stores them; [`super::window`] decides what is due). A window that would
//! exceed the maximum number of recovery points uses a longer interval.
//!
//! A resync has to copy every recovery point that the other node lacks, and redundancy comes first. So recovery points
//! are taken less often when that node is down for long, are thinned out if it still lacks too many, and are rare
//! during its resync. When space is low, recovery points are dropped before anything else.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use super::snapshots::refusal;
use super::window::{Due, MAX_RESYNC_POINTS, Progress, WindowUsage};
use super::{Control, Refusal, now_ms};
use gemel_base::clocks::Clocks;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::retention::RetentionSeconds;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::{Message, message};
use gemel_node::engine::{EngineReport, Request, VolumeSnapshot};
use gemel_peer::quorum::clock_ms;
use gemel_rpc::management as messages;
use gemel_rpc::time::{show as show_time, show_duration, show_seconds};
use gemel_store_api::{RecoveryPointTimes, kept_since};
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};
use gemel_volume::{
    PruneRule, RecoveryPoint, ambiguous_recovery_point, newer_half_since, recovery_point_at,
    recovery_point_interval_seconds,
};

/// A volume that this node serves, and its window.
#[derive(Clone, Debug)]
struct VolumeWindow {
    id: VolumeId,
    name: VolumeName,
    /// Zero if the volume has no window.
    window_ms: u64,
    /// The interval between recovery points.
    interval_ms: u64,
    /// The other node is not in sync.
    is_behind: bool,
    quota_bytes: u64,
}

impl Control {
    /// Sets the length of a volume's retention window.
    pub async fn set_retention_window(
        &self,
        request: messages::SetRetentionWindowRequest,
    ) -> Result<messages::Volume, Refusal> {
        let volume: VolumeName = request.volume.parse()?;
        let seconds =
            request.seconds.ok_or_else(|| Refusal::Invalid(message!("retention-seconds-required").into()))?;
        let seconds = RetentionSeconds::new(u32::try_from(seconds).unwrap_or(u32::MAX));
        let _change_lock = self.change_lock().await;
        let command = Command::SetRetentionWindow { volume: volume.clone(), seconds };
        if super::volumes::changed(&self.machine.apply(vec![command]).await?) {
            let message = describe_window(&volume, seconds);
            self.events.log_info("retention-window", message, &[("volume", volume.to_string())]);
        }
        self.volume(volume.as_str()).await
    }

    /// The recovery point for a given time, of a volume that this node serves.
    pub(super) async fn recovery_point_at(
        &self,
        id: VolumeId,
        volume: &VolumeName,
        at_ms: u64,
    ) -> Result<VolumeSnapshot, Refusal> {
        let moments = self.engine.ask(|reply| Request::ListMoments(id, reply)).await;
        let moments = moments.map_err(|error| refusal(volume, "", error))?;
        let now_ms = now_ms();
        if at_ms > now_ms {
            return Err(Refusal::Invalid(
                message!("recovery-time-in-future", time = show_seconds(at_ms)).into(),
            ));
        }
        // A disabled window may have left recovery points that clones need.
        let has_window = self
            .machine
            .read(|state| state.volume(volume).is_some_and(|record| record.retention_seconds.is_some()));
        let moments = if has_window { moments } else { Vec::new() };
        let RecoveryPoint { version, times } = select_recovery_point(volume, &moments, at_ms, now_ms)?;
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

    /// Maintains the retention windows of the volumes that this node serves, until the task is cancelled.
    pub async fn keep_windows(self: Arc<Self>) {
        let mut all_progress: BTreeMap<VolumeId, Progress> = BTreeMap::new();
        for tick in 0u64.. {
            tokio::time::sleep(TICK).await;
            let all: Vec<VolumeWindow> = self.machine.read(|state| {
                state
                    .live_volumes()
                    .filter(|record| record.primary == self.node && !state.is_replica(record.id))
                    .map(VolumeWindow::new)
                    .collect()
            });
            all_progress.retain(|id, _| all.iter().any(|kept| kept.id == *id));
            let report = if tick % TICKS_PER_CHECK == 0 { self.report().await.ok() } else { None };
            let is_due = |kept: &&VolumeWindow| kept.window_ms > 0 || report.is_some();
            // Run concurrently, so that a volume that waits for the other node delays the rest by at most that one
            // wait.
            let turns = all.iter().filter(is_due).map(async |kept| {
                let mut progress = all_progress.get(&kept.id).copied().unwrap_or_default();
                self.keep_window(kept, &mut progress, report.as_deref()).await;
                (kept.id, progress)
            });
            let turns = join_all(turns).await;
            all_progress.extend(turns);
        }
    }

    /// Does the work that is due for one window. Recovery points are thinned and expired only when there is a fresh
    /// `report`.
    async fn keep_window(&self, kept: &VolumeWindow, progress: &mut Progress, report: Option<&EngineReport>) {
        let clocks = Clocks { unix_ms: now_ms(), steady_ms: self.protection_now_ms(), uptime_ms: clock_ms() };
        match kept.window_ms {
            0 => progress.ended(),
            _ => {
                progress.finds_orphans(clocks, true, false);
                self.take_moment(kept, progress, clocks).await
            }
        }
        let Some(report) = report else { return };
        let resync = report.volume(kept.id).and_then(|volume| volume.part.as_ref()?.resync);
        progress.observe_replica(clocks, kept.is_behind, resync.is_some());
        let Some(volume) = report.volume(kept.id).filter(|volume| volume.moments > 0) else { return };
        let has_unneeded_points = volume.moments > self.cloned_snapshots(kept.id).len() as u64;
        if progress.finds_orphans(clocks, kept.window_ms > 0, has_unneeded_points) {
            let message = message!("retention-window-lost", volume = kept.name);
            self.events.log_warning("window-lost", message, &[("volume", kept.name.to_string())]);
        }
        if let Some(common) = resync.and_then(|resync| resync.common)
            && volume.moments > MAX_RESYNC_POINTS as u64
        {
            self.drop_moments(kept, PruneRule::Lacked { common, most: MAX_RESYNC_POINTS }).await;
        }
        let (is_short, used_bytes) = (self.is_short_of_space(kept, report), report.pool.used_bytes);
        let look = WindowUsage { window_ms: kept.window_ms, moments: volume.moments, is_short, used_bytes };
        match progress.due(clocks, look) {
            Due::Nothing => {}
            Due::Shorten if self.is_pool_short_of_space().await && self.discard_incoming_copies().await => {}
            Due::Shorten => {
                if let Some(since_ms) = self.shorten(kept).await
                    && progress.shortened(clocks, used_bytes)
                {
                    let message = message!(
                        "retention-window-shortened",
                        volume = kept.name,
                        since = show_seconds(since_ms)
                    );
                    self.events.log_warning(
                        "window-shortened",
                        message,
                        &[("volume", kept.name.to_string())],
                    );
                }
            }
            Due::Drop(surplus) => {
                if self.drop_moments(kept, surplus).await.is_some() {
                    progress.dropped(clocks);
                }
            }
        }
    }

    /// Takes a recovery point if one is due, and closes the window if there is no space for it.
    async fn take_moment(&self, kept: &VolumeWindow, progress: &mut Progress, clocks: Clocks) {
        let is_due = progress.is_point_due(clocks, kept.interval_ms);
        let (due_ms, cloned) = (is_due.then_some(clocks.unix_ms), self.cloned_snapshots(kept.id));
        let asked = self.engine.ask(|reply| Request::TakeMoment(kept.id, due_ms, cloned, reply)).await;
        let volume = &kept.name;
        let evidence = [("volume", volume.to_string())];
        match asked.map_err(|error| refusal(volume, "", error)) {
            Ok(true) => {
                if progress.ran_out_of_space(clocks) {
                    self.drop_moments(kept, PruneRule::All).await;
                    self.events.log_warning(
                        "window-closed",
                        message!("retention-window-closed", volume),
                        &evidence,
                    );
                }
            }
            Ok(false) => {
                if is_due && progress.taken(clocks) {
                    self.events.log_info(
                        "window-opened",
                        message!("retention-window-reopened", volume),
                        &evidence,
                    );
                }
            }
            // The volume is being opened or moved, so nothing writes to it.
            Err(Refusal::Elsewhere(why)) => tracing::debug!(%volume, why, "no recovery point taken"),
            Err(why) => {
                if progress.failed(clocks) {
                    let message = message!("retention-window-stuck", volume, reason = why);
                    self.events.log_warning("window-stuck", message, &evidence);
                }
            }
        }
    }

    /// Drops the older half of a window. Returns the window's new start if anything was dropped.
    async fn shorten(&self, kept: &VolumeWindow) -> Option<u64> {
        let moments = self.engine.ask(|reply| Request::ListMoments(kept.id, reply)).await.ok()?;
        let since_ms = newer_half_since(&moments)?;
        self.drop_moments(kept, PruneRule::Before(since_ms)).await.filter(|dropped| *dropped > 0)?;
        Some(since_ms)
    }

    /// Drops recovery points that no clone needs. Returns how many, or `None` on failure.
    async fn drop_moments(&self, kept: &VolumeWindow, surplus: PruneRule) -> Option<usize> {
        // The lock keeps them from being cloned meanwhile.
        let _change_lock = self.change_lock().await;
        let needed = self.cloned_snapshots(kept.id);
        let dropped = self.engine.ask(|reply| Request::DropMoments(kept.id, surplus, needed, reply)).await;
        dropped
            .inspect_err(|error| tracing::debug!(volume = %kept.name, %error, "cannot drop recovery points"))
            .ok()
    }

    /// Whether recovery points must be dropped so that hosts can keep writing.
    fn is_short_of_space(&self, kept: &VolumeWindow, report: &EngineReport) -> bool {
        let is_above = |used: u64, all: u64, percent: u64| {
            all > 0 && u128::from(used) * 100 >= u128::from(all) * u128::from(percent)
        };
        let (_, error) = self.machine.read(|state| state.settings().space_thresholds_percent());
        let own = report.volume(kept.id).map_or(0, |volume| volume.used_bytes + volume.snapshot_bytes);
        is_above(report.pool.used_bytes, report.pool.capacity_bytes, u64::from(error))
            || is_above(own, kept.quota_bytes, QUOTA_PERCENT)
    }
}

/// The event message for a changed window.
pub(super) fn describe_window(volume: &VolumeName, seconds: Option<RetentionSeconds>) -> Message {
    match seconds {
        Some(seconds) => {
            message!("retention-window-set", volume, length = show_duration(u64::from(seconds.get())))
        }
        None => message!("retention-window-disabled", volume),
    }
}

impl VolumeWindow {
    fn new(record: &VolumeRecord) -> Self {
        let window_ms = record.retention_seconds.map_or(0, |seconds| u64::from(seconds.get()) * 1000);
        let interval_ms = recovery_point_interval_seconds(window_ms / 1000) * 1000 - SLACK_MS;
        Self {
            id: record.id,
            name: record.name.clone(),
            window_ms,
            interval_ms,
            is_behind: record.redundancy == Redundancy::Mirrored && record.in_sync.len() < 2,
            quota_bytes: record.limits.quota_bytes,
        }
    }
}

/// Selects the recovery point that shows the volume as it was at `at_ms`.
fn select_recovery_point(
    volume: &VolumeName,
    moments: &[RecoveryPoint],
    at_ms: u64,
    now_ms: u64,
) -> Result<RecoveryPoint, Refusal> {
    let Some(since_ms) = kept_since(moments.iter().map(|moment| moment.times)) else {
        return Err(Refusal::NotFound(message!("retention-window-empty", volume).into()));
    };
    let mut shown = recovery_point_at(moments, at_ms).ok_or_else(|| {
        Refusal::NotFound(
            message!("recovery-time-before-window", volume, since = show_seconds(since_ms)).into(),
        )
    })?;
    if let Some(other) = ambiguous_recovery_point(moments, shown, at_ms, now_ms) {
        shown = named(moments, at_ms).ok_or_else(|| ambiguous_time(volume, at_ms, other, shown))?;
    }
    if !shown.times.begins_gap() {
        return Ok(shown);
    }
    let next = moments.iter().find(|moment| moment.version > shown.version && !moment.times.begins_gap());
    let before = show_seconds(shown.times.taken_unix_ms);
    let message = match next {
        Some(next) => {
            let after = show_seconds(next.times.taken_unix_ms + 999);
            message!("recovery-time-during-rollback", volume, before, after)
        }
        None => message!("recovery-time-during-running-rollback", volume, before),
    };
    Err(Refusal::NotFound(message.into()))
}

/// The one recovery point that was taken at exactly this millisecond. A whole second is treated as an approximate time,
/// and matches none.
fn named(moments: &[RecoveryPoint], at_ms: u64) -> Option<RecoveryPoint> {
    let mut named =
        moments.iter().filter(|moment| moment.times.taken_unix_ms == at_ms && !at_ms.is_multiple_of(1000));
    named.next().filter(|_| named.next().is_none()).copied()
}

fn ambiguous_time(volume: &VolumeName, at_ms: u64, first: RecoveryPoint, second: RecoveryPoint) -> Refusal {
    let (first, second) = (show_time(first.times.taken_unix_ms), show_time(second.times.taken_unix_ms));
    let time = show_seconds(at_ms);
    Refusal::Impossible(message!("recovery-time-ambiguous", volume, time, first, second).into())
}

/// How often to check what is due; also the shortest interval between recovery points.
const TICK: Duration = Duration::from_secs(1);
/// How early a tick may fire.
const SLACK_MS: u64 = 100;
/// Ticks between checks of free space and of expired recovery points.
const TICKS_PER_CHECK: u64 = 5;
/// The quota usage at which a volume starts to drop recovery points.
const QUOTA_PERCENT: u64 = 95;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_base::units::Version;

    #[test]
    fn a_time_during_a_rollback_is_refused() {
        let moment = |sequence, taken_unix_ms, kept_since_unix_ms| RecoveryPoint {
            version: Version { epoch: 1, sequence },
            times: RecoveryPointTimes { taken_unix_ms, kept_since_unix_ms },
        };
        let volume = "v".parse().unwrap();
        let gap = moment(4, 30_000, u64::MAX);
        let moments = [moment(1, 10_000, 10_000), moment(2, 20_000, 10_000), gap, moment(5, 50_000, 10_000)];
        let shown = |moments: &[RecoveryPoint], at_ms| {
            select_recovery_point(&volume, moments, at_ms, 60_000)
                .map(|moment| moment.version.sequence)
                .map_err(|why| why.to_string())
        };
        assert_eq!([10_000, 29_999, 50_000].map(|at_ms| shown(&moments, at_ms)), [Ok(1), Ok(2), Ok(5)]);
        for (moments, later) in [(&moments[..], "from 1970-01-01T00:00:50Z on"), (&moments[..3], "wait")] {
            let why = shown(moments, 49_999).unwrap_err();
            assert!(why.contains("before 1970-01-01T00:00:30Z") && why.contains(later), "{why}");
        }
        assert!(shown(&moments, 9_999).unwrap_err().contains("starts at 1970-01-01T00:00:10Z"));
        assert!(shown(&[], 9_999).unwrap_err().contains("no retention window"));
    }

    #[test]
    fn an_ambiguous_time_is_refused() {
        let dates = [10_001, 20_002, 30_003, 40_004, 15_005, 16_006, 50_007];
        let moments: Vec<RecoveryPoint> = (1..)
            .zip(dates)
            .map(|(sequence, taken_unix_ms)| RecoveryPoint {
                version: Version { epoch: 1, sequence },
                times: RecoveryPointTimes { taken_unix_ms, kept_since_unix_ms: 10_001 },
            })
            .collect();
        let volume = "v".parse().unwrap();
        let shown = |moments: &[RecoveryPoint], at_ms, now_ms| {
            select_recovery_point(&volume, moments, at_ms, now_ms)
                .map(|moment| moment.version.sequence)
                .map_err(|why| why.to_string())
        };
        for (at_ms, first) in [(15_500, "10.001"), (30_000, "20.002"), (39_000, "30.003"), (45_000, "40.004")]
        {
            let why = shown(&moments, at_ms, 60_000).unwrap_err();
            let second = if at_ms == 15_500 { "15.005" } else { "16.006" };
            assert!(why.contains(&format!(":{first}Z")) && why.contains(&format!(":{second}Z")), "{why}");
        }
        let why = shown(&moments[3..6], 17_000, 60_000).unwrap_err();
        assert!(why.contains(":40.004Z") && why.contains(":16.006Z"), "{why}");
        for (sequence, date) in (1..).zip(dates) {
            assert_eq!(shown(&moments, date, 60_000), Ok(sequence), "named by its own time");
        }
        assert_eq!([12_000, 55_000].map(|at_ms| shown(&moments, at_ms, 60_000)), [Ok(1), Ok(7)]);
        // Timestamps in the future came from a wrong clock.
        assert_eq!(shown(&moments[..6], 17_000, 18_000), Ok(6));
    }
}
