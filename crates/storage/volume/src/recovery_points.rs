//! The retention window: recovery of a volume to any second of the last hours.
//!
//! A *recovery point* is an automatic snapshot. It is taken if something was written since the previous one, and
//! dropped when it falls out of the window. Like any snapshot, it is identical on all replicas, across crashes,
//! failovers and resyncs. None is taken while the volume is idle, so the state at a given time is that of the newest
//! point taken at or before that time. "Newest" means the highest version; timestamps increase with versions unless a
//! clock was set back.
//!
//! No recovery point can be taken during a rollback. When the rollback ends, a point that *begins a gap* is taken and
//! dated at the start of the rollback. It records that the time from there to the next point is not recoverable. The time that a
//! volume has spent at another site is a gap too.
//!
//! The node's control plane decides when a point is due, and which points must be kept because they are origins of
//! clones.

use std::rc::Rc;

use futures::future::{LocalBoxFuture, join_all};

use super::Volume;
use super::history::SnapshotError;
use super::mutant::{self, Mutant};
use super::range_lock::LockMode;
use super::recovery_line::surplus_points;
use gemel_base::units::Version;
use gemel_store_api::{
    BlockWrite, RecoveryPointTimes, SnapshotEntry, SnapshotStore, StoreError, kept_since, recovery_point_of,
    recovery_point_record,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecoveryPoint {
    /// Identifies it, like any snapshot.
    pub version: Version,
    /// Timestamps from the clock of the node that served the volume.
    pub times: RecoveryPointTimes,
}

/// Which recovery points to drop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PruneRule {
    /// All: the window is closed.
    All,
    /// Those not needed to recover to this time (Unix milliseconds) or later.
    Before(u64),
    /// Every second point in the older half, to bound their number.
    EverySecond,
    /// All but at most this many, spread over the window. The oldest and the newest stay.
    Beyond(usize),
    /// Of the points that a replica lacks and would receive one by one, all but an evenly spaced subset.
    Lacked {
        /// The replica is in sync up to this version. Points that it covers are kept.
        common: Version,
        /// The maximum number of points that the replica may lack. If it lacks more, half this number is kept.
        most: usize,
    },
}

/// The interval between recovery points: one second for windows of up to eight hours. That leaves a tenth of
/// [`MAX_RECOVERY_POINTS`](gemel_store_api::MAX_RECOVERY_POINTS) for origins of clones and for points that are dropped late.
pub fn recovery_point_interval_seconds(window_seconds: u64) -> u64 {
    window_seconds.div_ceil(8 * 3600).max(1)
}

/// The recovery point for a time: the newest one taken at or before it. `points` is the window, oldest first. `None`
/// if the time is before the start of the window. If the result begins a gap, the state at that time is unknown.
pub fn recovery_point_at(points: &[RecoveryPoint], at_unix_ms: u64) -> Option<RecoveryPoint> {
    let kept_since = kept_since(points.iter().map(|point| point.times))?;
    let newest = points.iter().rfind(|point| point.times.taken_unix_ms <= at_unix_ms);
    newest.filter(|_| at_unix_ms >= kept_since).copied()
}

/// Detects an ambiguous time: one that the clock passed twice because it was set back. `shown` is the result of
/// [`recovery_point_at`]. Returns the recovery point for the earlier occurrence, or the oldest point if that one is no longer
/// kept. `None` if the clock was not set back. Timestamps in the future come from a clock that was ahead, and are
/// ignored.
pub fn ambiguous_recovery_point(
    points: &[RecoveryPoint],
    shown: RecoveryPoint,
    at_unix_ms: u64,
    now_unix_ms: u64,
) -> Option<RecoveryPoint> {
    let taken_ms = |point: &RecoveryPoint| point.times.taken_unix_ms;
    let is_later = |date: u64| taken_ms(&shown) < date && date <= now_unix_ms;
    let last = points.iter().rposition(|point| point.version < shown.version && is_later(taken_ms(point)))?;
    let not_younger = points[..=last].iter().filter(|point| taken_ms(point) <= at_unix_ms);
    not_younger.max_by_key(|point| taken_ms(point)).or(points.first()).copied()
}

/// The start of the newer half of a window, for dropping the older half with [`PruneRule::Before`]. No timestamp in the
/// older half is later, except those from a clock that was ahead.
pub fn newer_half_since(points: &[RecoveryPoint]) -> Option<u64> {
    let newest_ms = points.last()?.times.taken_unix_ms;
    let half = Some(points.len() / 2).filter(|half| *half > 0)?;
    let is_right = |point: &&RecoveryPoint| point.times.taken_unix_ms <= newest_ms;
    let first = half + points[half..].iter().position(|point| is_right(&point))?;
    points[..=first].iter().filter(is_right).map(|point| point.times.taken_unix_ms).max()
}

impl<S: SnapshotStore + 'static> Volume<S> {
    /// Takes a recovery point if something was written since the last one, or if the window is starting. Returns
    /// whether it did; the point is then as durable as an acknowledged write. `cloned` lists the origins of clones.
    ///
    /// # Errors
    /// As [`Volume::take_snapshot`].
    pub async fn take_recovery_point(
        &self,
        now_unix_ms: u64,
        cloned: &[Version],
    ) -> Result<bool, SnapshotError> {
        let shared = &self.shared;
        let _operation = shared.gate.enter().ok_or(SnapshotError::Closed)?;
        if !self.needs_new_point(shared.last_point.get()) {
            return Ok(false);
        }
        let lock = shared.snapshot_lock.acquire(0..1, LockMode::Shared).await;
        let last = self.last_point(cloned)?;
        // Points that are taken during a rollback would each keep its target.
        if !self.needs_new_point(last) || self.is_rolled_back()? {
            return Ok(false);
        }
        let times = self.next_times(last, now_unix_ms);
        shared.cuts.tick(now_unix_ms);
        self.append_point(times, times.kept_since_unix_ms, lock).await?;
        Ok(true)
    }

    /// The timestamps of the point that follows `last`.
    pub(super) fn next_times(&self, last: Option<RecoveryPoint>, now_unix_ms: u64) -> RecoveryPointTimes {
        // A previous point far in the future was dated by a wrong clock.
        let next_ms = last.map_or(0, |last| last.times.taken_unix_ms + 1);
        let taken_unix_ms =
            if next_ms <= now_unix_ms + MAX_AHEAD_MS { next_ms.max(now_unix_ms) } else { now_unix_ms };
        let goes_on = last.filter(|_| !self.shared.is_window_closed.get());
        let kept_since_unix_ms =
            goes_on.map_or(taken_unix_ms, |last| last.times.kept_since_unix_ms.min(taken_unix_ms));
        RecoveryPointTimes { taken_unix_ms, kept_since_unix_ms }
    }

    /// Drops recovery points, except those in `needed` and the targets of rollbacks. Returns how many were dropped.
    ///
    /// # Errors
    /// As [`Volume::drop_snapshot`].
    pub async fn drop_recovery_points(
        &self,
        rule: PruneRule,
        needed: &[Version],
    ) -> Result<usize, SnapshotError> {
        let shared = &self.shared;
        let _operation = shared.gate.enter().ok_or(SnapshotError::Closed)?;
        let lock = Rc::new(shared.snapshot_lock.acquire(0..1, LockMode::Shared).await);
        let points = self.recovery_points()?;
        let past = match rule {
            PruneRule::All => {
                shared.is_window_closed.set(true);
                shared.last_point.set(None);
                points
            }
            PruneRule::Before(since) => {
                // Points after one inside the window were taken later, even if the clock was set back.
                let newest_ms = points.last().map_or(0, |point| point.times.taken_unix_ms);
                let is_inside = |date: u64| since < date && date <= newest_ms;
                let inside = points.iter().position(|point| is_inside(point.times.taken_unix_ms));
                let before = &points[..inside.unwrap_or(points.len())];
                // The newest point before the window still gives the state at its start.
                let first = before.iter().rposition(|point| point.times.taken_unix_ms <= since);
                if let (Some(first), Some(mut last)) = (first, self.last_point(needed)?) {
                    let first_ms = points[first].times.taken_unix_ms;
                    last.times.kept_since_unix_ms = last.times.kept_since_unix_ms.max(first_ms);
                    shared.last_point.set(Some(last));
                }
                points[..first.unwrap_or(0)].to_vec()
            }
            PruneRule::Beyond(most) => surplus_points(&points, most),
            PruneRule::EverySecond if shared.cuts.has_joined() => {
                surplus_points(&points[..points.len() / 2], points.len() / 4)
            }
            PruneRule::Lacked { common, most } if shared.cuts.has_joined() => {
                let lacked =
                    Vec::from_iter(points.into_iter().filter(|point| !point.version.is_covered_by(common)));
                if lacked.len() > most { surplus_points(&lacked, most / 2) } else { Vec::new() }
            }
            PruneRule::EverySecond => {
                let older = points[..points.len() / 2].iter().skip(1).step_by(2);
                older.filter(|point| !point.times.begins_gap()).copied().collect()
            }
            PruneRule::Lacked { common, most: max } => {
                let is_lacked = |point: &&RecoveryPoint| !point.version.is_covered_by(common);
                let lacked: Vec<&RecoveryPoint> = points.iter().filter(is_lacked).collect();
                let each_is = if lacked.len() > max { (2 * lacked.len()).div_ceil(max.max(1)) } else { 1 };
                let newest_first = lacked.into_iter().skip(1).rev().enumerate();
                let fine =
                    newest_first.filter(|(index, point)| index % each_is != 0 && !point.times.begins_gap());
                fine.map(|(_, point)| *point).collect()
            }
        };
        let targets = self.needed_by_rollbacks()?;
        let is_needed = |version: &Version| needed.contains(version) || targets.contains(version);
        let dropped = past.iter().map(|point| point.version).filter(|version| !is_needed(version));
        // Oldest first: the next primary may receive only some of the drops, and must not mistake an older point for a
        // dropped one.
        let mut dropped: Vec<Version> = dropped.collect();
        if mutant::is(Mutant::MomentsDroppedNewestFirst) {
            dropped.reverse();
        }
        for together in dropped.chunks(DROP_BATCH) {
            let log_records = together.iter().map(|snapshot| {
                self.settle(vec![BlockWrite::SnapshotDropped { snapshot: *snapshot }], lock.clone())
            });
            for outcome in join_all(log_records).await {
                match outcome {
                    // A clone that this node does not know about yet keeps its origin.
                    Ok(()) | Err(StoreError::HasClones { .. }) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        if matches!(rule, PruneRule::Before(_)) && !dropped.is_empty() && dropped.len() < past.len() {
            // A kept point says nothing about the time after it. Take the next point soon, so that the next primary
            // knows where the window starts.
            shared.last_change.set(self.latest_version());
        }
        Ok(dropped.len())
    }

    /// The existing recovery points, in version order.
    ///
    /// # Errors
    /// If the store fails.
    pub fn recovery_points(&self) -> Result<Vec<RecoveryPoint>, StoreError> {
        let entries = self.shared.services.store.snapshots(self.shared.id)?;
        let point = |entry: &SnapshotEntry| {
            Some(RecoveryPoint { version: entry.version, times: recovery_point_of(&entry.record)? })
        };
        let mut points: Vec<RecoveryPoint> = entries.iter().filter_map(point).collect();
        // The start of the window may have advanced since the newest point was taken.
        if let (Some(newest), Some(last)) = (points.last_mut(), self.shared.last_point.get())
            && newest.version == last.version
        {
            newest.times = last.times;
        }
        Ok(points)
    }

    /// The recovery points for [`recovery_point_at`]. Empty while the window is closed, even if clones keep some points. A
    /// rollback in progress adds a gap at the end.
    ///
    /// # Errors
    /// If the store fails.
    pub fn window(&self) -> Result<Vec<RecoveryPoint>, StoreError> {
        if self.shared.is_window_closed.get() {
            return Ok(Vec::new());
        }
        let mut points = self.recovery_points()?;
        if let (Some(last), Some((marker, _))) = (points.last(), self.rollbacks()?.first()) {
            points.push(self.gap_from(*marker, *last));
        }
        Ok(points)
    }

    /// The start of the window in Unix milliseconds, if there is one. `stored` is the store's value.
    pub fn kept_since(&self, stored: Option<u64>) -> Option<u64> {
        let known = self.shared.last_point.get().map(|last| last.times.kept_since_unix_ms);
        known.or(stored).filter(|_| !self.shared.is_window_closed.get())
    }

    /// The gap to record for the rollback with this marker. `None` if there is no window.
    pub(super) fn gap_since(&self, mark: Version) -> Result<Option<RecoveryPointTimes>, StoreError> {
        let last = self.last_point(&[])?.filter(|_| !self.shared.is_window_closed.get());
        Ok(last.map(|last| self.gap_from(mark, last).times))
    }

    /// Records the gap when the rollback ends.
    pub(super) async fn record_gap(
        &self,
        gap: Option<RecoveryPointTimes>,
        lock: impl Sized + 'static,
    ) -> Result<(), StoreError> {
        let (Some(gap), Some(last)) = (gap, self.shared.last_point.get()) else { return Ok(()) };
        self.append_point(gap, last.times.kept_since_unix_ms, lock).await
    }

    fn gap_from(&self, mark: Version, last: RecoveryPoint) -> RecoveryPoint {
        let began_ms = self.record_of(mark).map_or(0, |mark| mark.taken_unix_ms);
        let taken_unix_ms = began_ms.max(last.times.taken_unix_ms + 1);
        RecoveryPoint {
            version: mark,
            times: RecoveryPointTimes { taken_unix_ms, kept_since_unix_ms: u64::MAX },
        }
    }

    /// Appends a recovery point immediately. `kept_since_unix_ms` is the real start of the window, even for a point
    /// that begins a gap.
    pub(super) fn append_point(
        &self,
        times: RecoveryPointTimes,
        kept_since_unix_ms: u64,
        lock: impl Sized + 'static,
    ) -> LocalBoxFuture<'static, Result<(), StoreError>> {
        let shared = self.shared.clone();
        let before = (shared.last_point.get(), shared.is_window_closed.take(), shared.cuts.current.get());
        let record = [recovery_point_record(times), shared.cuts.order_of_next()].concat();
        let durable = self.settle(vec![BlockWrite::Snapshot { record: record.into() }], lock);
        shared.cuts.note_current(self.latest_version());
        shared.cuts.is_unsettled.set(true);
        shared.space_wait.rearm();
        // After a gap, take the next point even if nothing was written.
        let version = if times.begins_gap() { Version::default() } else { self.latest_version() };
        let last = Some(RecoveryPoint { version, times: RecoveryPointTimes { kept_since_unix_ms, ..times } });
        shared.last_point.set(last);
        shared.first_point_ms.update(|first| first.or(Some(times.taken_unix_ms)));
        Box::pin(async move {
            let appended = durable.await;
            shared.cuts.is_unsettled.set(appended.is_err());
            if appended.is_err() && shared.last_point.get() == last {
                shared.last_point.set(before.0);
                shared.is_window_closed.set(before.1);
                shared.cuts.current.set(before.2);
            }
            appended
        })
    }

    /// Whether a new recovery point would differ from `last`.
    pub(super) fn needs_new_point(&self, last: Option<RecoveryPoint>) -> bool {
        self.shared.is_window_closed.get()
            || self.shared.cuts.has_joined() && self.shared.cuts.is_unsettled.get()
            || last.is_none_or(|last| {
                last.version == Version::default()
                    || last.version.sequence < self.shared.last_change.get().sequence
            })
    }

    /// The newest recovery point, with the start of the window. Reads the snapshot list unless the result is cached.
    pub(super) fn last_point(&self, cloned: &[Version]) -> Result<Option<RecoveryPoint>, StoreError> {
        let shared = &self.shared;
        if let Some(known) = shared.last_point.get() {
            return Ok(Some(known));
        }
        let points = self.recovery_points()?;
        let Some(mut last) = points.last().copied() else { return Ok(None) };
        // If only origins of clones remain, the previous primary closed the window.
        if last.version.sequence < shared.last_change.get().sequence
            && points.iter().all(|point| cloned.contains(&point.version))
        {
            shared.is_window_closed.set(true);
        }
        if last.times.begins_gap() {
            last.version = Version::default();
        }
        let since = kept_since(points.iter().map(|point| point.times));
        let since = since.filter(|_| !mutant::is(Mutant::WindowBegunAnew));
        last.times.kept_since_unix_ms = since.unwrap_or(last.times.taken_unix_ms);
        shared.last_point.set(Some(last));
        Ok(Some(last))
    }

    /// Whether a rollback is in progress. The caller holds the snapshot lock, so no marker is in flight.
    pub(super) fn is_rolled_back(&self) -> Result<bool, StoreError> {
        let may_be = &self.shared.may_be_rolled_back;
        if may_be.get() {
            may_be.set(self.rollback()?.is_some());
        }
        Ok(may_be.get())
    }
}

/// Maximum number of drop records in flight.
const DROP_BATCH: usize = 512;
/// How far the last recovery point may be ahead of the clock. Within this limit, new points are dated just after it
/// until the clock catches up.
const MAX_AHEAD_MS: u64 = 10_000;

#[cfg(test)]
mod tests;
