//! The snapshots that replication takes: their names, and when they are deleted.
//!
//! A source keeps the last cut that the remote has, as the next base, and the pending one. A destination keeps recovery
//! points by its own clock and its own policy. A point's age counts from when the next one arrived, and no point is
//! deleted to make room for another. So a source can make a good point expire neither by sending many nor by waiting.

use std::time::{Duration, UNIX_EPOCH};

use super::frame::Point;
use super::incoming::{awaited_copy, origin_of};
use super::mutant::{self, Mutant};
use super::pairing::paired;
use super::records::record_in;
use super::{Event, Failure, Pressure, Replicator, Site, SiteVolume, Snapshot};
use gemel_base::units::VolumeId;
use gemel_cluster::state::replication::{Cut, ReceivedPoint, Replication, ReplicationRole};
use gemel_cluster::state::third_site::ThirdSiteCommand;
use gemel_volume::SnapshotError;
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

impl<S: Site> Replicator<S> {
    /// Deletes the volume's snapshots that replication no longer needs.
    pub(super) async fn tidy(&self, id: VolumeId) -> Result<(), Failure> {
        let volume = self.site.volume(id)?;
        let history = self.site.state(|state| state.role_history(id));
        Box::pin(self.show_unrecorded_cut(id)).await?;
        let ranges = self.site.state(|state| super::manifest::ranges(state, id));
        let snapshots = volume.snapshots().await?;
        self.expire_manifests(id, ranges, &snapshots).await?;
        if history.unsent.is_some_and(|(name, _)| snapshots.iter().all(|(_, snapshot)| snapshot.name != name))
        {
            self.site.apply_batch(vec![ThirdSiteCommand::Unsent(id, None).into()]).await?;
        }
        if history.allowance_bytes > 0
            && !snapshots.iter().any(|(_, snapshot)| is_recovery_point(snapshot) || is_own(SAVED, snapshot))
        {
            self.site.apply_batch(vec![ThirdSiteCommand::Allowance(id, 0).into()]).await?;
        }
        let (own, keep_seconds, origin) = self.site.state(|state| {
            let (_, own) = record_in(state, id)?;
            let keep_seconds = paired(state, &own.remote).ok().map(|remote| remote.policy.keep_seconds);
            let origin = origin_of(state, id).map(|(origin, _)| awaited_copy(state, origin.id).is_some());
            Ok::<_, Failure>((own.clone(), keep_seconds, origin))
        })?;
        if let Some(is_awaited) = origin {
            return self.tidy_copy(id, &snapshots, is_awaited).await;
        }
        let clocks = self.site.clocks();
        let mut surplus = unused_cuts(&own, &snapshots, clocks.unix_ms);
        surplus.extend(snapshots.iter().filter(|(_, snapshot)| is_own(DISCARDED, snapshot)));
        // Without its remote there is no policy, and everything is kept.
        if let Some(keep_ms) = keep_seconds.map(|seconds| seconds * 1000) {
            let before = |kept_ms: u64| self.cutoff.borrow_mut().before_ms(clocks, kept_ms.min(keep_ms));
            let tiers = [(1, before(DAY_MS)), (HOUR_MS, before(7 * DAY_MS)), (DAY_MS, before(keep_ms))];
            // Once the remote has a cut of this volume, the newest recovery point is no longer its base.
            let end_ms = own
                .source()
                .and_then(|source| source.last)
                .map(|_| history.reversed_unix_ms.unwrap_or(own.since_unix_ms));
            surplus.extend(expired_points(&snapshots, tiers, end_ms, clocks.unix_ms));
        }
        // A promotion may just have chosen an earlier point.
        let is_needed =
            |version| own.needs(version) || self.record(id).is_ok_and(|(_, now)| now.needs(version));
        for snapshot in surplus.into_iter().filter(|(version, _)| !is_needed(*version)) {
            volume.drop_snapshot(snapshot).await?;
        }
        Ok(())
    }

    /// Nobody here has agreed to store an incoming copy. It keeps one recovery point, until its origin has a newer one.
    async fn tidy_copy(&self, id: VolumeId, snapshots: &[Snapshot], is_awaited: bool) -> Result<(), Failure> {
        if !is_awaited && self.discard_copy(id).await.is_ok() {
            return Ok(());
        }
        let Some(shown) = self.record(id)?.1.shown().map(|shown| shown.version) else { return Ok(()) };
        for old in snapshots.iter().filter(|(version, point)| is_recovery_point(point) && *version < shown) {
            self.site.volume(id)?.drop_snapshot(old).await?;
        }
        Ok(())
    }

    /// Deletes a source's cuts and its incoming copy if they endanger host writes. The next transfer then compares all
    /// data.
    pub(super) async fn relieve(&self, id: VolumeId) -> Result<(), Failure> {
        let is_failing = self.activities.of(id).problem.is_some();
        let is_stuck = |replication: &Replication| {
            let source = replication.source()?;
            let age = age_ms(source.last.map_or(replication.since_unix_ms, |cut| cut.unix_ms), self.now_ms());
            Some(
                (is_failing || source.is_paused)
                    && age.is_none_or(|ms| ms / 1000 > replication.objective_seconds),
            )
        };
        let is_stuck = self.site.state(|state| state.replication(id).and_then(is_stuck)) == Some(true);
        let threshold = if is_stuck { Pressure::Short } else { Pressure::Critical };
        let pressure = self.site.pressure(id, Some(threshold)).await;
        if pressure == Pressure::Critical
            && let Some(copy) = self.site.state(|state| awaited_copy(state, id))
        {
            // If it is in use, the other cuts can still go.
            let _ = self.discard_copy(copy).await;
        }
        if pressure >= threshold && self.drop_cuts(id).await? {
            self.site.log(id, Event::SnapshotsReleased);
        }
        Ok(())
    }

    /// Deletes all cuts of a volume. Returns whether that changed anything.
    pub async fn drop_cuts(&self, id: VolumeId) -> Result<bool, Failure> {
        let volume = self.site.volume(id)?;
        let before = volume.snapshots().await?;
        for snapshot in before.iter().filter(|(_, snapshot)| is_own(CUT, snapshot)) {
            volume.drop_snapshot(snapshot).await?;
        }
        Ok(volume.snapshots().await?.len() < before.len())
    }
}

/// When the oldest of these cuts was taken. The remote has received it, unless it is the first.
pub(super) fn oldest_cut_ms(snapshots: &[Snapshot]) -> Option<u64> {
    snapshots.iter().find(|(_, snapshot)| is_own(CUT, snapshot)).map(|(_, snapshot)| snapshot.taken_unix_ms)
}

/// The cuts that are neither a base nor being sent.
fn unused_cuts<'a>(own: &Replication, snapshots: &'a [Snapshot], now_ms: u64) -> Vec<&'a Snapshot> {
    let cuts = snapshots.iter().filter(|(_, snapshot)| is_own(CUT, snapshot));
    match &own.role {
        ReplicationRole::Source(source) => {
            let (last, pending) = (source.last.map(cut_name), source.pending.map(cut_name));
            let base = snapshots.iter().find(|(_, snapshot)| Some(&snapshot.name) == last.as_ref());
            let is_unused = |(version, snapshot): &&Snapshot| match base {
                _ if [&last, &pending].iter().any(|name| name.as_ref() == Some(&snapshot.name)) => false,
                Some((base, _)) if version < base => true,
                // A cut from before the volume became a source may be the only common base.
                _ if last.is_none() && snapshot.taken_unix_ms < own.since_unix_ms => false,
                // A cut is recorded just after it is taken.
                _ => snapshot.taken_unix_ms + UNRECORDED_MS < now_ms,
            };
            cuts.filter(is_unused).collect()
        }
        // After a switch, the cut that it has handed over is the base.
        _ if let Some(shown) = own.shown().and_then(|shown| shown.cut) => {
            cuts.filter(|(_, cut)| !cut.name.ends_with(&format!("-{shown:08x}"))).collect()
        }
        _ => Vec::new(),
    }
}

/// The recovery points that no tier keeps. A tier `(step_ms, since_ms)` keeps each point that was the newest at a multiple
/// of `step_ms` from `since_ms` on. The last point counts as the newest until `end_ms`, if given.
///
/// The disks of a machine arrive at different times, so each could keep another cut. A tier therefore also keeps the point that
/// was the newest by the source's times, which they share.
///
/// Where the times show that the clock was wrong, a point is kept for the whole retention, counted from the first later
/// time that is plausible.
fn expired_points(
    snapshots: &[Snapshot],
    tiers: [(u64, u64); 3],
    end_ms: Option<u64>,
    now_ms: u64,
) -> Vec<&Snapshot> {
    let points: Vec<_> = snapshots.iter().filter(|(_, snapshot)| is_own(RECEIVED, snapshot)).collect();
    let times: Vec<_> = points.iter().map(|(_, point)| point.taken_unix_ms).chain(end_ms).collect();
    let source_ms = |index: usize| Some(parse_received(&points.get(index)?.1.name)?.0);
    let is_expired = |index: usize| {
        let (start_ms, later) = (times[index], &times[index + 1..]);
        let is_plausible = |end_ms: &u64| *end_ms <= now_ms && (*end_ms >= start_ms || start_ms > now_ms);
        match later.iter().position(is_plausible) {
            Some(0) if start_ms <= now_ms => {
                let end_ms = if mutant::is(Mutant::AgedFromCreation) { start_ms } else { later[0] };
                let at_source = source_ms(index).zip(source_ms(index + 1));
                tiers.iter().all(|(step_ms, since_ms)| {
                    let is_newest =
                        |from_ms: u64, to_ms: u64| from_ms.max(*since_ms).next_multiple_of(*step_ms) <= to_ms;
                    // The source's times are rounded down to seconds.
                    let is_shared = at_source.is_some_and(|(from_ms, to_ms)| is_newest(from_ms + 1, to_ms));
                    end_ms < *since_ms || !(is_newest(start_ms, end_ms) || is_shared)
                })
            }
            found => found.is_some_and(|at| tiers.iter().all(|(_, since_ms)| later[at] < *since_ms)),
        }
    };
    (0..points.len()).filter(|index| is_expired(*index)).map(|index| points[index]).collect()
}

/// The time since `unix_ms`. `None` if that is in the future: a clock was wrong, and the age is unknown.
pub fn age_ms(unix_ms: u64, now_ms: u64) -> Option<u64> {
    (unix_ms <= now_ms + MAX_SKEW_MS).then(|| now_ms.saturating_sub(unix_ms))
}

/// A volume's snapshots. Fails during a rollback, when the volume's changes cannot be listed.
pub(super) async fn settled_snapshots(volume: &impl SiteVolume) -> Result<Vec<Snapshot>, Failure> {
    let snapshots = volume.snapshots().await?;
    match snapshots.iter().any(|(_, snapshot)| matches!(snapshot.kind, SnapshotKind::Rollback { .. })) {
        true => Err(SnapshotError::RollingBack.into()),
        false => Ok(snapshots),
    }
}

/// Whether a volume still has the contents of a snapshot, if there is one.
pub(super) async fn is_unchanged(
    volume: &impl SiteVolume,
    record: &gemel_cluster::state::volume::VolumeRecord,
    snapshot: Option<&Snapshot>,
) -> Result<bool, Failure> {
    let (Some((version, _)), end) = (snapshot, record.size_bytes / super::BLOCK_BYTES) else {
        return Ok(false);
    };
    Ok(super::runs::Changes::new(volume, None, Some(*version), end).first_in(0..end).await?.is_none())
}

/// The record of a recovery point with the contents of one of this cluster's own cuts.
pub(super) fn point_of_own_cut(cut: Cut, random: u64, now_ms: u64) -> SnapshotRecord {
    record(random, name(RECEIVED, cut.unix_ms, cut.id), now_ms)
}

pub(super) fn cut_name(cut: Cut) -> String {
    name(CUT, cut.unix_ms, cut.id)
}

/// The record of a recovery point. It has the id of the source's snapshot, the source's time in its name, and the
/// destination's time for retention.
pub(super) fn received_record(point: &Point, known: &[Snapshot], now_ms: u64) -> SnapshotRecord {
    // The disks of a machine need the same name, also if the source's clock is somewhat ahead.
    let unix_ms = if point.unix_ms <= now_ms + DAY_MS { point.unix_ms } else { now_ms };
    let names = (0..).map(|offset| name(RECEIVED, unix_ms, point.cut.wrapping_add(offset)));
    let mut free = names.filter(|name| known.iter().all(|(_, snapshot)| snapshot.name != *name));
    record(point.snapshot, free.next().unwrap_or_default(), now_ms)
}

/// A recovery point, as far as the name of its snapshot tells.
pub(super) fn as_received((version, snapshot): &Snapshot) -> Option<ReceivedPoint> {
    let name = is_recovery_point(snapshot).then_some(&snapshot.name)?;
    let (source_ms, cut) = parse_received(name)?;
    let unix_ms = source_ms.min(snapshot.taken_unix_ms);
    Some(ReceivedPoint { name: name.clone(), version: *version, cut: Some(cut), unix_ms })
}

/// The source's time and the cut in the name of a recovery point.
fn parse_received(name: &str) -> Option<(u64, u32)> {
    let (time, cut) = name.strip_prefix(RECEIVED)?.rsplit_once('-')?;
    let unix_ms = humantime::parse_rfc3339(time).ok()?.duration_since(UNIX_EPOCH).ok()?.as_millis() as u64;
    Some((unix_ms, u32::from_str_radix(cut, 16).ok()?))
}

/// The record of a snapshot of this node's own making.
pub(super) fn new_record(prefix: &str, random: u64, now_ms: u64) -> SnapshotRecord {
    record(random, name(prefix, now_ms, random as u32), now_ms)
}

/// Whether the remote may have a snapshot with the same id and contents.
pub(super) fn is_base(snapshot: &SnapshotRecord) -> bool {
    is_own(CUT, snapshot) || is_own(RECEIVED, snapshot)
}

pub(super) fn is_cut(snapshot: &SnapshotRecord) -> bool {
    is_own(CUT, snapshot)
}

/// Whether a snapshot is the recovery point of this cut.
pub(super) fn is_of_cut(snapshot: &SnapshotRecord, cut: u32) -> bool {
    snapshot.name.ends_with(&format!("-{cut:08x}")) && is_own(RECEIVED, snapshot)
}

/// Whether a snapshot is a recovery point that was received from a remote.
pub fn is_recovery_point(snapshot: &SnapshotRecord) -> bool {
    is_own(RECEIVED, snapshot)
}

/// Whether replication has taken a snapshot of this volume's own data.
pub fn is_by_replication(snapshot: &SnapshotRecord) -> bool {
    [CUT, SAVED, DISCARDED].iter().any(|prefix| is_own(prefix, snapshot))
}

/// Whether a snapshot with this name is a source's cut.
pub fn is_cut_name(name: &str) -> bool {
    is_named(CUT, name)
}

fn record(id: u64, name: String, taken_unix_ms: u64) -> SnapshotRecord {
    let (id, kind) = (id.max(1), SnapshotKind::Manual);
    SnapshotRecord { id, name, taken_unix_ms, protected_until_unix_ms: None, kind, group: None }
}

fn name(prefix: &str, unix_ms: u64, number: u32) -> String {
    format!("{prefix}{}-{number:08x}", show_time(unix_ms))
}

pub(super) fn show_time(unix_ms: u64) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(unix_ms.min(MAX_UNIX_MS)))
        .to_string()
}

fn is_own(prefix: &str, snapshot: &SnapshotRecord) -> bool {
    snapshot.kind == SnapshotKind::Manual && is_named(prefix, &snapshot.name)
}

/// Whether a name is one that only replication gives.
fn is_named(prefix: &str, name: &str) -> bool {
    name.strip_prefix(prefix).and_then(|rest| rest.rsplit_once('-')).is_some_and(|(time, number)| {
        humantime::parse_rfc3339(time).is_ok() && number.len() == 8 && u32::from_str_radix(number, 16).is_ok()
    })
}

pub(super) const CUT: &str = "replication-";
const RECEIVED: &str = "received-";
/// A volume's contents from before it became a replica. Only an administrator deletes them.
pub(super) const SAVED: &str = "before-replication-";
/// The incomplete transfer that a promotion has rolled back.
pub(super) const DISCARDED: &str = "discarded-transfer-";
const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;
/// How far the clocks of a pair's nodes may differ.
const MAX_SKEW_MS: u64 = 30_000;
const UNRECORDED_MS: u64 = 300_000;
/// The end of the year 9999.
const MAX_UNIX_MS: u64 = 253_402_300_799_999;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_base::units::Version;

    /// Receives a point at each time, and expires points for 30 days' retention after each. Returns the remaining times.
    fn kept(times_ms: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let mut snapshots = Vec::new();
        for (sequence, now_ms) in (1..).zip(times_ms) {
            snapshots.push((Version { epoch: 1, sequence }, new_record(RECEIVED, sequence, now_ms)));
            let tiers =
                [(1, now_ms - DAY_MS), (HOUR_MS, now_ms - 7 * DAY_MS), (DAY_MS, now_ms - 30 * DAY_MS)];
            let expired: Vec<_> =
                expired_points(&snapshots, tiers, None, now_ms).iter().map(|point| point.0).collect();
            snapshots.retain(|(version, _)| !expired.contains(version));
        }
        snapshots.iter().map(|(_, snapshot)| snapshot.taken_unix_ms).collect()
    }

    const START_MS: u64 = 20_000 * DAY_MS + 7;

    #[test]
    fn points_are_thinned_to_hours_after_a_day_and_to_days_after_a_week() {
        let last_ms = START_MS + 40 * DAY_MS;
        let kept = kept((START_MS..=last_ms).step_by(HOUR_MS as usize / 2));
        let count = |from: u64, to: u64| {
            kept.iter().filter(|ms| (last_ms - to * DAY_MS..last_ms - from * DAY_MS).contains(*ms)).count()
        };
        assert_eq!([count(0, 1), count(2, 7), count(8, 30), count(31, 41)], [48, 5 * 24, 22, 0]);
    }

    /// The cuts that remain of a disk whose transfers take this long. One begins every 15 minutes for ten days.
    fn kept_cuts(transfer_ms: u64) -> Vec<u32> {
        let point = |cut: u32| {
            let unix_ms = START_MS + 600_000 + u64::from(cut) * 900_000;
            let record = record(1, name(RECEIVED, unix_ms, cut), unix_ms + transfer_ms);
            (Version { epoch: 1, sequence: cut.into() }, record)
        };
        let (snapshots, now_ms) = (Vec::from_iter((0..960).map(point)), START_MS + 11 * DAY_MS);
        let tiers = [(1, now_ms - DAY_MS), (HOUR_MS, now_ms - 7 * DAY_MS), (DAY_MS, now_ms - 30 * DAY_MS)];
        let expired = expired_points(&snapshots, tiers, None, now_ms);
        let kept = snapshots.iter().filter(|snapshot| expired.iter().all(|other| other.0 != snapshot.0));
        kept.filter_map(|snapshot| as_received(snapshot)?.cut).collect()
    }

    #[test]
    fn the_disks_of_a_machine_keep_a_common_cut_of_each_hour_and_day() {
        let (small, large) = (kept_cuts(1000), kept_cuts(400_000));
        assert!(small.len() > 6 * 24 && small.iter().all(|cut| large.contains(cut)));
        assert!(large.len() <= 2 * small.len());
    }

    #[test]
    fn neither_a_flood_nor_a_long_pause_expires_a_good_point() {
        let good_ms = START_MS + 1000;
        let attack = |from_ms: u64| (0..300).map(move |second| from_ms + second * 1000);
        for pause_ms in [1000, 90 * DAY_MS] {
            let times = || [START_MS, good_ms].into_iter().chain(attack(good_ms + pause_ms));
            assert!(kept(times()).contains(&good_ms), "{pause_ms}");
        }
        let waited = || kept([good_ms, good_ms + 90 * DAY_MS]).contains(&good_ms);
        assert!(waited() && !mutant::with(Mutant::AgedFromCreation, waited));
    }

    #[test]
    fn a_clock_that_was_wrong_neither_shortens_retention_nor_keeps_points_forever() {
        let good_ms = START_MS + DAY_MS;
        for wrong_ms in [START_MS - 900 * DAY_MS, START_MS + 900 * DAY_MS] {
            let after = |days: u64| {
                let mut times = vec![START_MS, good_ms, wrong_ms];
                times.extend((2..=days).map(|day| START_MS + day * DAY_MS));
                let point =
                    |(sequence, ms)| (Version { epoch: 1, sequence }, new_record(RECEIVED, sequence, ms));
                let (snapshots, now_ms): (Vec<_>, _) =
                    ((1..).zip(times).map(point).collect(), START_MS + days * DAY_MS);
                let tiers =
                    [(1, now_ms - DAY_MS), (HOUR_MS, now_ms - 7 * DAY_MS), (DAY_MS, now_ms - 30 * DAY_MS)];
                let expired = expired_points(&snapshots, tiers, None, now_ms);
                [good_ms, wrong_ms].map(|ms| expired.iter().any(|(_, point)| point.taken_unix_ms == ms))
            };
            assert_eq!([after(30), after(33)], [[false; 2], [true; 2]], "{wrong_ms}");
        }
    }

    #[test]
    fn the_points_of_a_cut_have_one_name_although_the_source_is_ahead() {
        let (members, bases) = Default::default();
        let unix_ms = START_MS + HOUR_MS;
        let point =
            Point { snapshot: 1, cut: 2, volumes: 2, members, unix_ms, size_bytes: 0, bases, entry: None };
        let [first, second] = [START_MS, START_MS + 9000].map(|now_ms| received_record(&point, &[], now_ms));
        assert_eq!(first.name, second.name);
        assert_eq!(as_received(&(Version::default(), first)).unwrap().unix_ms, START_MS);
    }

    #[test]
    fn a_time_in_the_future_has_no_age() {
        let ages = [START_MS - 5, START_MS + 1000, START_MS + HOUR_MS].map(|ms| age_ms(ms, START_MS));
        assert_eq!(ages, [Some(5), Some(0), None]);
    }

    #[test]
    fn an_administrators_snapshots_are_not_mistaken_for_cuts() {
        for name in ["replication-test", "replication-2026-12-27", "replication-2026-12-27T10:00:00Z-1"] {
            assert!(!is_base(&record(1, name.to_owned(), 0)), "{name}");
        }
        assert!(is_base(&new_record(CUT, 5, START_MS)) && !is_base(&new_record(SAVED, 5, START_MS)));
    }
}
