//! Snapshot rotation: when a volume's schedules take a snapshot, and which of their snapshots may be deleted.
//!
//! Guarantees: each schedule takes one snapshot per period, whichever node serves the volume. It deletes only its own
//! snapshots, oldest first, once it has as many newer ones as it keeps. No snapshot is deleted before its protection
//! ends, or before it reaches the minimum age of the oldest snapshot that the schedule keeps. A clock that jumps
//! forward, or was wrong when a snapshot was dated, causes at most one extra snapshot and no early deletion.
//!
//! The caller creates and deletes the snapshots, and keeps those that clones need.

use super::mutant::{self, Mutant};
use super::state::schedule::{SnapshotSchedule, SnapshotSchedules};
use gemel_base::clocks::{Clocks, ExpiryCutoff};
use gemel_base::units::Version;
use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord};

/// A snapshot of the volume.
pub type ListedSnapshot = (Version, SnapshotRecord);

/// The schedules that are due now. `taken` lists the volume's snapshots, oldest first.
pub fn due(
    schedules: &SnapshotSchedules,
    taken: &[ListedSnapshot],
    now_unix_ms: u64,
) -> Vec<SnapshotSchedule> {
    let is_due = |schedule: &SnapshotSchedule| {
        let mut own = taken.iter().filter(|(_, record)| is_of(*schedule, schedules, record));
        schedule.is_due(own.next_back().map(|(_, record)| record.taken_unix_ms), now_unix_ms)
    };
    schedules.iter().filter(is_due).collect()
}

/// The scheduled snapshots that have expired. `taken` lists the volume's snapshots, oldest first. `past` belongs to the
/// serving node and covers the time since it started serving. `time_for` returns the time against which a snapshot's
/// protection is checked when a user deletes it.
///
/// A schedule protects a snapshot for the configured duration, regardless of dates written by a wrong clock or of how
/// far the steady clock lags. Otherwise such snapshots would stay for years and fill the pool. For the same reason, an age
/// that `time_for` confirms is enough: `past` starts again at each restart or move, and one wrong date makes the steady clock
/// lag permanently.
pub fn expired_snapshots<'a>(
    schedules: &SnapshotSchedules,
    taken: &'a [ListedSnapshot],
    (past, clocks): (&mut ExpiryCutoff, Clocks),
    time_for: impl Fn(&SnapshotRecord) -> u64,
) -> Vec<&'a ListedSnapshot> {
    let dated = taken.iter().zip(taken_before(taken, clocks.unix_ms));
    let dated: Vec<(&ListedSnapshot, u64)> = dated.collect();
    let mut may_go = Vec::new();
    for schedule in schedules.iter() {
        let own = dated.iter().filter(|((_, record), _)| is_of(schedule, schedules, record));
        let own: Vec<_> = own.collect();
        let too_many = own.len().saturating_sub(schedule.keep as usize);
        for (snapshot, taken_before_ms) in own.into_iter().take(too_many) {
            let record = &snapshot.1;
            let protected_until_ms = record.protected_until_unix_ms.unwrap_or(0);
            let kept_ms = schedule.span_ms().max(protected_until_ms.saturating_sub(record.taken_unix_ms));
            let is_old = match mutant::is(Mutant::WallClockTrusted) {
                true => record.taken_unix_ms <= clocks.unix_ms.saturating_sub(kept_ms),
                false => *taken_before_ms <= past.before_ms(clocks, kept_ms),
            };
            let time_ms = time_for(record);
            let has_aged = *taken_before_ms == record.taken_unix_ms
                && time_ms >= record.taken_unix_ms.saturating_add(kept_ms);
            let is_held = record.is_protected(time_ms) && time_ms < clocks.steady_ms;
            if (is_old || has_aged) && !is_held {
                may_go.push(*snapshot);
            }
        }
    }
    may_go
}

/// The schedule that has the snapshots from a release with one schedule per volume, which do not record theirs. It is the one that
/// reaches back furthest, so that adding a schedule deletes none of them early.
pub fn heir(schedules: &SnapshotSchedules) -> Option<SnapshotSchedule> {
    schedules.iter().max_by_key(|schedule| schedule.span_ms())
}

/// Whether this schedule took the snapshot.
fn is_of(schedule: SnapshotSchedule, schedules: &SnapshotSchedules, record: &SnapshotRecord) -> bool {
    let SnapshotKind::Schedule { every_seconds } = record.kind else { return false };
    match every_seconds {
        _ if mutant::is(Mutant::SchedulesMixed) => true,
        0 => heir(schedules) == Some(schedule),
        every_seconds => every_seconds == schedule.every_seconds,
    }
}

/// For each snapshot, oldest first, a time by which it had certainly been taken. A date that is in the future, or
/// earlier than a preceding one, came from a wrong clock; such a snapshot is only known to be older than the next one.
fn taken_before(taken: &[ListedSnapshot], now_unix_ms: u64) -> Vec<u64> {
    let mut latest_ms = 0;
    let mut dates: Vec<Option<u64>> = Vec::with_capacity(taken.len());
    for (_, SnapshotRecord { taken_unix_ms, .. }) in taken {
        let is_possible = (latest_ms..=now_unix_ms).contains(taken_unix_ms);
        dates.push(is_possible.then_some(*taken_unix_ms));
        latest_ms = if is_possible { *taken_unix_ms } else { latest_ms };
    }
    let mut next_ms = now_unix_ms;
    let mut before: Vec<u64> = Vec::with_capacity(taken.len());
    for date in dates.into_iter().rev() {
        next_ms = date.unwrap_or(next_ms);
        before.push(next_ms);
    }
    before.reverse();
    before
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;
    const BEGIN: u64 = 1_800_000_000_000 / (24 * HOUR) * (24 * HOUR);

    fn schedules(all: &[(u64, u32, u64)]) -> SnapshotSchedules {
        all.iter().fold(SnapshotSchedules::default(), |schedules, (hours, keep, protect_hours)| {
            schedules.with(SnapshotSchedule {
                every_seconds: hours * 3600,
                keep: *keep,
                protect_seconds: protect_hours * 3600,
            })
        })
    }

    /// A snapshot taken by the schedule with an interval of `hours`.
    fn taken(
        sequence: u64,
        hours: u64,
        taken_unix_ms: u64,
        protected_until_unix_ms: Option<u64>,
    ) -> ListedSnapshot {
        let record = SnapshotRecord {
            id: sequence,
            name: format!("auto-{sequence}"),
            taken_unix_ms,
            protected_until_unix_ms,
            kind: SnapshotKind::Schedule { every_seconds: hours * 3600 },
            group: None,
        };
        (Version { epoch: 1, sequence }, record)
    }

    fn right(unix_ms: u64) -> Clocks {
        Clocks { unix_ms, steady_ms: unix_ms, uptime_ms: unix_ms - BEGIN + HOUR }
    }

    /// Sequence numbers of the expired snapshots.
    fn going(
        schedules: &SnapshotSchedules,
        taken: &[ListedSnapshot],
        past: &mut ExpiryCutoff,
        clocks: Clocks,
    ) -> Vec<u64> {
        let expired = expired_snapshots(schedules, taken, (past, clocks), |_| clocks.steady_ms);
        expired.iter().map(|(version, _)| version.sequence).collect()
    }

    fn hourly(count: u64) -> Vec<ListedSnapshot> {
        (1..=count).map(|hour| taken(hour, 1, BEGIN + hour * HOUR, None)).collect()
    }

    #[test]
    fn each_schedule_takes_and_keeps_its_own() {
        let both = schedules(&[(1, 3, 0), (24, 2, 0)]);
        let now = BEGIN + 24 * HOUR;
        let mut listed = hourly(23);
        let which =
            |due: Vec<SnapshotSchedule>| due.iter().map(|due| due.every_seconds / 3600).collect::<Vec<_>>();
        assert_eq!(which(due(&both, &listed, now)), [1, 24]);
        listed.push(taken(24, 24, now, None));
        assert_eq!(which(due(&both, &listed, now)), [1]);
        listed.push(taken(25, 1, now, None));
        assert!(due(&both, &listed, now + HOUR - 1).is_empty());
        let go = |schedules: &SnapshotSchedules| {
            going(schedules, &listed, &mut ExpiryCutoff::default(), right(now))
        };
        assert_eq!(go(&both), (1..=21).collect::<Vec<_>>());
        // Neither a removed schedule nor a new one deletes anything.
        assert!(go(&schedules(&[(24, 2, 0)])).is_empty() && go(&schedules(&[(2, 1, 0)])).is_empty());
    }

    #[test]
    fn protected_snapshots_stay_beyond_the_keep_count() {
        let kept = schedules(&[(1, 2, 0)]);
        let mut listed = hourly(5);
        listed[1].1.protected_until_unix_ms = Some(BEGIN + 50 * HOUR);
        let at = |hour| going(&kept, &listed, &mut ExpiryCutoff::default(), right(BEGIN + hour * HOUR));
        assert_eq!((at(5), at(49), at(50)), (vec![1, 3], vec![1, 3], vec![1, 2, 3]));
        // A clock that was a year behind dated this one. By that date its protection is over, but it has not lasted
        // long enough.
        let wrong_ms = BEGIN - 365 * 24 * HOUR;
        listed[1] = taken(2, 1, wrong_ms, Some(wrong_ms + 6 * HOUR));
        let at = |hour| going(&kept, &listed, &mut ExpiryCutoff::default(), right(BEGIN + hour * HOUR));
        assert_eq!((at(8), at(9)), (vec![1, 3], vec![1, 2, 3]));
    }

    /// One snapshot is dated by a clock far in the future. Then a machine boots with a clock years behind, which the
    /// steady clock still follows.
    #[test]
    fn protected_snapshots_expire_despite_wrong_clocks() {
        let (week, years) = (7 * 24, 16 * 365 * 24 * HOUR);
        let kept = schedules(&[(1, 2, week)]);
        let protected = |sequence, taken_ms| taken(sequence, 1, taken_ms, Some(taken_ms + week * HOUR));
        let mut listed: Vec<ListedSnapshot> =
            (1..=5).map(|hour| protected(hour, BEGIN + hour * HOUR)).collect();
        listed[2] = protected(3, BEGIN + years);
        let at = |hour| going(&kept, &listed, &mut ExpiryCutoff::default(), right(BEGIN + hour * HOUR));
        assert_eq!((at(week + 1), at(week + 3), at(week + 4)), (vec![1], vec![1, 2], vec![1, 2, 3]));
        let mut past = ExpiryCutoff::default();
        let mut at = |hour| {
            let now = right(BEGIN + hour * HOUR);
            going(&kept, &listed, &mut past, Clocks { steady_ms: now.unix_ms - years, ..now })
        };
        assert_eq!((at(5), at(week + 4), at(week + 5)), (vec![], vec![], vec![1, 2, 3]));
    }

    /// The node once booted with a clock years behind, and has just restarted.
    #[test]
    fn a_clock_that_was_wrong_once_does_not_stop_the_expiry() {
        let (kept, mut listed) = (schedules(&[(1, 3, 0)]), hourly(6));
        listed[1].1.taken_unix_ms = BEGIN - HOUR;
        let gone = |certain_hour: u64| {
            let now = right(BEGIN + 6 * HOUR);
            let clocks = Clocks { steady_ms: now.unix_ms - 10 * 365 * 24 * HOUR, ..now };
            let time_for = |_: &SnapshotRecord| BEGIN + certain_hour * HOUR;
            let expired = expired_snapshots(&kept, &listed, (&mut ExpiryCutoff::default(), clocks), time_for);
            Vec::from_iter(expired.iter().map(|(version, _)| version.sequence))
        };
        assert_eq!((gone(2), gone(4), gone(6)), (vec![], vec![1], vec![1, 3]));
    }

    #[test]
    fn snapshots_of_an_earlier_release_go_with_the_schedule_that_reaches_back_furthest() {
        let mut listed = hourly(30);
        listed.iter_mut().for_each(|(_, record)| record.kind = SnapshotKind::Schedule { every_seconds: 0 });
        let go = |all: &[(u64, u32, u64)]| {
            going(&schedules(all), &listed, &mut ExpiryCutoff::default(), right(BEGIN + 30 * HOUR))
        };
        assert_eq!(go(&[(1, 24, 0)]), [1, 2, 3, 4, 5, 6], "the one that the volume has had");
        assert!(go(&[(1, 24, 0), (24, 7, 0)]).is_empty(), "none is a week old");
        assert!(due(&schedules(&[(1, 24, 0)]), &listed, BEGIN + 30 * HOUR + 5).is_empty());
    }

    /// The clock is repeatedly set forward and corrected. Each time, one more snapshot is taken.
    #[test]
    fn a_clock_jump_expires_nothing_early() {
        let kept = schedules(&[(1, 24, 0)]);
        let mut listed = hourly(24);
        let (mut past, noon) = (ExpiryCutoff::default(), BEGIN + 24 * HOUR);
        let year = 365 * 24 * HOUR;
        for minute in 1..60 {
            let steady_ms = noon + minute * 60_000;
            let unix_ms = if minute % 2 == 1 { steady_ms + minute * year } else { steady_ms };
            assert_eq!(due(&kept, &listed, unix_ms).len(), 1, "{minute}");
            listed.push(taken(24 + minute, 1, unix_ms, None));
            let clocks = Clocks { unix_ms, steady_ms, uptime_ms: steady_ms - BEGIN };
            let gone = going(&kept, &listed, &mut past, clocks);
            assert!(gone.is_empty() || gone == [1], "{minute}: {gone:?}");
        }
        // A day later all snapshots are old, and the wall clock is trusted whatever it says.
        for ahead_ms in [0, year] {
            let mut past = past;
            let steady_ms = noon + 25 * HOUR;
            let clocks = Clocks { unix_ms: steady_ms + ahead_ms, steady_ms, uptime_ms: steady_ms - BEGIN };
            let gone = going(&kept, &listed, &mut past, clocks);
            assert!(gone.len() >= 24, "{ahead_ms}: {gone:?}");
        }
    }

    /// A machine boots with a clock years behind, takes a snapshot, and has its clock corrected.
    #[test]
    fn an_impossible_date_makes_nothing_older() {
        let dates = [10, 20, 5, 30, 99, 40, 3];
        let listed: Vec<ListedSnapshot> =
            (1..).zip(dates).map(|(sequence, date)| taken(sequence, 1, date, None)).collect();
        assert_eq!(taken_before(&listed, 50), [10, 20, 30, 30, 40, 40, 50]);
        // The clock is set back: snapshots dated in the future are only known to exist.
        assert_eq!(taken_before(&listed, 15), [10, 15, 15, 15, 15, 15, 15]);
    }
}
