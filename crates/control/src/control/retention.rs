//! Retention windows: volumes as they were at any second of their last hours.
//!
//! The node that serves a volume takes a *moment* of it every second in which something is written, and drops those that are
//! older than the window (`gemel_volume`; [`super::window`] says what is due). A window that would have more moments than a volume
//! may have is coarser. The other node has to be given each one that it lacks, and redundancy comes first: so they become rarer when it is away
//! for long, are thinned out where it lacks many all the same, and few are taken while it is brought up to date.
//! When space is short, moments go before anything else does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use super::snapshots::refusal;
use super::window::{Due, Look, MOST_FOR_REPLICA, Progress};
use super::{Control, Refusal, now_ms};
use gemel_base::clocks::Clocks;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::retention::RetentionSeconds;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_node::engine::{EngineReport, Request, VolumeSnapshot};
use gemel_peer::quorum::clock_ms;
use gemel_rpc::management as messages;
use gemel_rpc::time::{show as show_time, show_duration, show_seconds};
use gemel_store_api::{MomentTimes, kept_since};
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};
use gemel_volume::{
    Moment, Surplus, moment_at, newer_half_since, seconds_between_moments, shown_before_clock_was_put_back,
};

/// A volume that this node serves, and its window.
#[derive(Clone, Debug)]
struct Kept {
    id: VolumeId,
    name: VolumeName,
    /// Zero without one.
    window_ms: u64,
    /// Between two moments.
    pace_ms: u64,
    /// The other node is not in sync.
    is_behind: bool,
    quota_bytes: u64,
}

impl Control {
    /// Sets for how long a volume is kept as it was at any second.
    pub async fn set_retention_window(
        &self,
        request: messages::SetRetentionWindowRequest,
    ) -> Result<messages::Volume, Refusal> {
        let volume: VolumeName = request.volume.parse()?;
        let seconds = request.seconds.ok_or_else(|| {
            Refusal::Invalid(
                "`seconds` is missing: how far back the volume can be had as it was, 28800 for 8 hours, or 0 for not at all"
                    .to_owned(),
            )
        })?;
        let seconds = RetentionSeconds::new(u32::try_from(seconds).unwrap_or(u32::MAX));
        let _turn = self.turn().await;
        let command = Command::SetRetentionWindow { volume: volume.clone(), seconds };
        if super::volumes::changed(&self.machine.apply(vec![command]).await?) {
            let message = match seconds {
                Some(seconds) => format!(
                    "volume {volume} is kept as it was at any time of the last {}",
                    show_duration(u64::from(seconds.get()))
                ),
                None => format!("volume {volume} is not kept as it was any more, but for its snapshots"),
            };
            self.events.info("retention-window", message, &[("volume", volume.to_string())]);
        }
        self.volume(volume.as_str()).await
    }

    /// What a volume that this node serves was at a time.
    pub(super) async fn moment_at(
        &self,
        id: VolumeId,
        volume: &VolumeName,
        at_ms: u64,
    ) -> Result<VolumeSnapshot, Refusal> {
        let moments = self.engine.ask(|reply| Request::ListMoments(id, reply)).await;
        let moments = moments.map_err(|error| refusal(volume, "", error))?;
        let now_ms = now_ms();
        if at_ms > now_ms {
            return Err(Refusal::Invalid(format!("{} is still to come", show_seconds(at_ms))));
        }
        // Of a window that was given up some may be left, for clones.
        let has_window = self
            .machine
            .read(|state| state.volume(volume).is_some_and(|record| record.retention_seconds.is_some()));
        let moments = if has_window { moments } else { Vec::new() };
        let Moment { version, times } = shown_at(volume, &moments, at_ms, now_ms)?;
        let MomentTimes { taken_unix_ms, kept_since_unix_ms } = times;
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

    /// Keeps the windows of the volumes that this node serves, until the task is ended.
    pub async fn keep_windows(self: Arc<Self>) {
        let mut all_progress: BTreeMap<VolumeId, Progress> = BTreeMap::new();
        for tick in 0u64.. {
            tokio::time::sleep(TICK).await;
            let all: Vec<Kept> = self.machine.read(|state| {
                state.volumes().filter(|record| record.primary == self.node).map(Kept::new).collect()
            });
            all_progress.retain(|id, _| all.iter().any(|kept| kept.id == *id));
            let report = if tick % TICKS_A_LOOK == 0 { self.report().await.ok() } else { None };
            let is_due = |kept: &&Kept| kept.window_ms > 0 || report.is_some();
            // One that waits for the other node does not hold up the others for longer than that may take.
            let turns = all.iter().filter(is_due).map(async |kept| {
                let mut progress = all_progress.get(&kept.id).copied().unwrap_or_default();
                self.keep_window(kept, &mut progress, report.as_deref()).await;
                (kept.id, progress)
            });
            let turns = join_all(turns).await;
            all_progress.extend(turns);
        }
    }

    /// Does for one window what is due; a part of that with a new report of the node alone.
    async fn keep_window(&self, kept: &Kept, progress: &mut Progress, report: Option<&EngineReport>) {
        let clocks = Clocks { unix_ms: now_ms(), steady_ms: self.protection_now_ms(), uptime_ms: clock_ms() };
        match kept.window_ms {
            0 => progress.ended(),
            _ => self.take_moment(kept, progress, clocks).await,
        }
        let Some(report) = report else { return };
        let resync = report.volume(kept.id).and_then(|volume| volume.part.as_ref()?.resync);
        progress.looked(clocks, kept.is_behind, resync.is_some());
        let Some(volume) = report.volume(kept.id).filter(|volume| volume.moments > 0) else { return };
        if let Some(common) = resync.and_then(|resync| resync.common)
            && volume.moments > MOST_FOR_REPLICA as u64
        {
            self.drop_moments(kept, Surplus::Lacked { common, most: MOST_FOR_REPLICA }).await;
        }
        let (is_short, used_bytes) = (self.is_short_of_space(kept, report), report.pool.used_bytes);
        let look = Look { window_ms: kept.window_ms, moments: volume.moments, is_short, used_bytes };
        match progress.due(clocks, look) {
            Due::Nothing => {}
            Due::Shorten => {
                if let Some(since_ms) = self.shorten(kept).await
                    && progress.shortened(clocks, used_bytes)
                {
                    let message = format!(
                        "space is short: volume {} is kept as it was from {} on only, and perhaps for less soon; snapshots \
                         stay, and writes go on. Add space, or set a shorter window",
                        kept.name,
                        show_seconds(since_ms)
                    );
                    self.events.warning("window-shortened", message, &[("volume", kept.name.to_string())]);
                }
            }
            Due::Drop(surplus) => {
                if self.drop_moments(kept, surplus).await.is_some() {
                    progress.dropped(clocks);
                }
            }
        }
    }

    /// Takes a moment if one is due, and gives the window up when there is no room for it.
    async fn take_moment(&self, kept: &Kept, progress: &mut Progress, clocks: Clocks) {
        let is_due = progress.is_moment_due(clocks, kept.pace_ms);
        let (due_ms, cloned) = (is_due.then_some(clocks.unix_ms), self.cloned_snapshots(kept.id));
        let asked = self.engine.ask(|reply| Request::TakeMoment(kept.id, due_ms, cloned, reply)).await;
        let volume = &kept.name;
        let evidence = [("volume", volume.to_string())];
        match asked.map_err(|error| refusal(volume, "", error)) {
            Ok(true) => {
                if progress.lacked_room(clocks) {
                    self.drop_moments(kept, Surplus::All).await;
                    let message = format!(
                        "there is no space left, here or on the other node: volume {volume} is not kept as it was any more, but for its \
                         snapshots, so that hosts can write. A new window begins when there has been space for a while"
                    );
                    self.events.warning("window-closed", message, &evidence);
                }
            }
            Ok(false) => {
                if is_due && progress.taken(clocks) {
                    let message =
                        format!("there is space again: volume {volume} is kept as it was from now on");
                    self.events.info("window-opened", message, &evidence);
                }
            }
            // It is being opened, or moved: nobody writes to it.
            Err(Refusal::Elsewhere(why)) => tracing::debug!(%volume, why, "no moment"),
            Err(why) => {
                if progress.failed(clocks) {
                    let message = format!("volume {volume} is not kept as it is at this time: {why}");
                    self.events.warning("window-stuck", message, &evidence);
                }
            }
        }
    }

    /// Gives up the older half of what a window has. From when on it is kept then, if something went.
    async fn shorten(&self, kept: &Kept) -> Option<u64> {
        let moments = self.engine.ask(|reply| Request::ListMoments(kept.id, reply)).await.ok()?;
        let since_ms = newer_half_since(&moments)?;
        self.drop_moments(kept, Surplus::Before(since_ms)).await.filter(|dropped| *dropped > 0)?;
        Some(since_ms)
    }

    /// Drops moments that no clone needs. How many it were; none when that was not possible.
    async fn drop_moments(&self, kept: &Kept, surplus: Surplus) -> Option<usize> {
        // None is cloned meanwhile.
        let _turn = self.turn().await;
        let needed = self.cloned_snapshots(kept.id);
        let dropped = self.engine.ask(|reply| Request::DropMoments(kept.id, surplus, needed, reply)).await;
        dropped.inspect_err(|error| tracing::debug!(volume = %kept.name, %error, "moments stay")).ok()
    }

    /// Whether moments have to go, so that hosts can write.
    fn is_short_of_space(&self, kept: &Kept, report: &EngineReport) -> bool {
        let is_above = |used: u64, all: u64, percent: u64| {
            all > 0 && u128::from(used) * 100 >= u128::from(all) * u128::from(percent)
        };
        let (_, error) = self.machine.read(|state| state.settings().space_thresholds_percent());
        let own = report.volume(kept.id).map_or(0, |volume| volume.used_bytes + volume.snapshot_bytes);
        is_above(report.pool.used_bytes, report.pool.capacity_bytes, u64::from(error))
            || is_above(own, kept.quota_bytes, QUOTA_PERCENT)
    }
}

impl Kept {
    fn new(record: &VolumeRecord) -> Self {
        let window_ms = record.retention_seconds.map_or(0, |seconds| u64::from(seconds.get()) * 1000);
        let pace_ms = seconds_between_moments(window_ms / 1000) * 1000 - SLACK_MS;
        Self {
            id: record.id,
            name: record.name.clone(),
            window_ms,
            pace_ms,
            is_behind: record.redundancy == Redundancy::Mirrored && record.in_sync.len() < 2,
            quota_bytes: record.limits.quota_bytes,
        }
    }
}

/// What a volume was at a time, of the moments in its window.
fn shown_at(volume: &VolumeName, moments: &[Moment], at_ms: u64, now_ms: u64) -> Result<Moment, Refusal> {
    let Some(since_ms) = kept_since(moments.iter().map(|moment| moment.times)) else {
        return Err(Refusal::NotFound(format!(
            "volume {volume} has no retention window, or nothing is in it at present: `gemel snapshot list {volume}` shows its \
             snapshots, `gemel snapshot window {volume} 8h` keeps it from now on"
        )));
    };
    let mut shown = moment_at(moments, at_ms).ok_or_else(|| {
        Refusal::NotFound(format!(
            "volume {volume} is kept as it was from {} on: name a later time, or a snapshot (`gemel snapshot list {volume}`)",
            show_seconds(since_ms)
        ))
    })?;
    if let Some(other) = shown_before_clock_was_put_back(moments, shown, at_ms, now_ms) {
        shown = named(moments, at_ms).ok_or_else(|| two_shown(volume, at_ms, other, shown))?;
    }
    if !shown.times.begins_gap() {
        return Ok(shown);
    }
    let next = moments.iter().find(|moment| moment.version > shown.version && !moment.times.begins_gap());
    let later = next.map_or_else(
        || "wait until that is done".to_owned(),
        |next| format!("one from {} on", show_seconds(next.times.taken_unix_ms + 999)),
    );
    Err(Refusal::NotFound(format!(
        "volume {volume} was being rolled back at that time, and what it was meanwhile is not kept: name a time before {}, or \
         {later}",
        show_seconds(shown.times.taken_unix_ms)
    )))
}

/// The moment that is named by its own time, to the millisecond. A whole second is a time that somebody has in mind.
fn named(moments: &[Moment], at_ms: u64) -> Option<Moment> {
    let mut named =
        moments.iter().filter(|moment| moment.times.taken_unix_ms == at_ms && !at_ms.is_multiple_of(1000));
    named.next().filter(|_| named.next().is_none()).copied()
}

fn two_shown(volume: &VolumeName, at_ms: u64, first: Moment, second: Moment) -> Refusal {
    let (first, second) = (show_time(first.times.taken_unix_ms), show_time(second.times.taken_unix_ms));
    Refusal::Impossible(format!(
        "a clock was put back, so it is not certain what volume {volume} was at {}: that of {first}, from before that, or that of \
         {second}, from after it. Name one of these times with its milliseconds; a clone shows whether it is the right one",
        show_seconds(at_ms)
    ))
}

/// Between two looks at what is due; also the finest pace.
const TICK: Duration = Duration::from_secs(1);
/// What a tick may be early.
const SLACK_MS: u64 = 100;
/// Ticks between two looks at how much space there is, and at what may go.
const TICKS_A_LOOK: u64 = 5;
/// From which part of its quota on a volume gives up moments.
const QUOTA_PERCENT: u64 = 95;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_base::units::Version;

    #[test]
    fn what_was_during_a_rollback_is_not_told() {
        let moment = |sequence, taken_unix_ms, kept_since_unix_ms| Moment {
            version: Version { epoch: 1, sequence },
            times: MomentTimes { taken_unix_ms, kept_since_unix_ms },
        };
        let volume = "v".parse().unwrap();
        let gap = moment(4, 30_000, u64::MAX);
        let moments = [moment(1, 10_000, 10_000), moment(2, 20_000, 10_000), gap, moment(5, 50_000, 10_000)];
        let shown = |moments: &[Moment], at_ms| {
            shown_at(&volume, moments, at_ms, 60_000)
                .map(|moment| moment.version.sequence)
                .map_err(|why| why.to_string())
        };
        assert_eq!([10_000, 29_999, 50_000].map(|at_ms| shown(&moments, at_ms)), [Ok(1), Ok(2), Ok(5)]);
        for (moments, later) in [(&moments[..], "one from 1970-01-01T00:00:50Z on"), (&moments[..3], "wait")]
        {
            let why = shown(moments, 49_999).unwrap_err();
            assert!(why.contains("before 1970-01-01T00:00:30Z") && why.contains(later), "{why}");
        }
        assert!(shown(&moments, 9_999).unwrap_err().contains("from 1970-01-01T00:00:10Z on"));
        assert!(shown(&[], 9_999).unwrap_err().contains("no retention window"));
    }

    #[test]
    fn a_time_that_the_clock_has_shown_twice_is_asked_for_again() {
        let dates = [10_001, 20_002, 30_003, 40_004, 15_005, 16_006, 50_007];
        let moments: Vec<Moment> = (1..)
            .zip(dates)
            .map(|(sequence, taken_unix_ms)| Moment {
                version: Version { epoch: 1, sequence },
                times: MomentTimes { taken_unix_ms, kept_since_unix_ms: 10_001 },
            })
            .collect();
        let volume = "v".parse().unwrap();
        let shown = |moments: &[Moment], at_ms, now_ms| {
            shown_at(&volume, moments, at_ms, now_ms)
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
        // Dates that are still to come were wrong.
        assert_eq!(shown(&moments[..6], 17_000, 18_000), Ok(6));
    }
}
