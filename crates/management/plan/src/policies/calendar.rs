//! The times of a policy's schedule, in its time zone, and their written form.
//!
//! A time that the clocks skip is due after the change. A daily time that they repeat is due once, and shorter intervals go on
//! through the repeated hour.

use std::collections::BTreeSet;

use jiff::civil::Date;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, ToSpan};

use crate::Refusal;
use gemel_cluster::state::policy::{DAY_SECONDS, PolicySchedule};
use gemel_cluster::state::schedule::SnapshotSchedule;
use gemel_message::message;
use gemel_rpc::management as messages;

/// The latest time at which a snapshot was due, and the next one, in milliseconds since 1970.
pub fn due_times(schedule: &PolicySchedule, zone: &TimeZone, now_ms: u64) -> (u64, u64) {
    let now = Timestamp::from_millisecond(now_ms.cast_signed()).unwrap_or_default();
    let today = zone.to_datetime(now).date();
    let times = |direction: i64| {
        // A change of the clocks can move a time into the next day.
        let days = (-1..=32).filter_map(move |days| today.checked_add((days * direction).days()).ok());
        days.map(|day| times_on(schedule, zone, day))
    };
    let last = times(-1).find_map(|times| times.into_iter().filter(|time| *time <= now_ms).max());
    let next = times(1).find_map(|times| times.into_iter().filter(|time| *time > now_ms).min());
    (last.unwrap_or(0), next.unwrap_or(u64::MAX))
}

/// When the oldest of the snapshots that a schedule keeps was due, if the newest was due at `due_ms`.
pub fn kept_since_ms(schedule: &PolicySchedule, zone: &TimeZone, due_ms: u64) -> u64 {
    let due = Timestamp::from_millisecond(due_ms.cast_signed()).unwrap_or_default();
    let days = std::iter::successors(Some(zone.to_datetime(due).date()), |day| day.yesterday().ok());
    let times = days.flat_map(|day| BTreeSet::from_iter(times_on(schedule, zone, day)).into_iter().rev());
    times.filter(|time| *time <= due_ms).nth(schedule.rotation().keep.saturating_sub(1) as usize).unwrap_or(0)
}

fn times_on(schedule: &PolicySchedule, zone: &TimeZone, day: Date) -> Vec<u64> {
    let (every_seconds, weekdays, day_of_month) = schedule.frequency();
    let is_weekday = weekdays == 0 || weekdays & 1 << day.weekday().to_monday_zero_offset() != 0;
    if !is_weekday || ![0, day.day().unsigned_abs()].contains(&day_of_month) {
        return Vec::new();
    }
    let step = (every_seconds / 60).max(1);
    let mut times = Vec::new();
    for minute in schedule.minutes().flat_map(|at| (u64::from(at) % step..24 * 60).step_by(step as usize)) {
        let local = zone.to_ambiguous_timestamp(day.at((minute / 60) as i8, (minute % 60) as i8, 0, 0));
        let is_repeated = matches!(local.offset(), AmbiguousOffset::Fold { .. }) && step <= 60;
        times.extend(local.compatible().into_iter().chain(local.later().ok().filter(|_| is_repeated)));
    }
    times.into_iter().map(|time| time.as_millisecond().max(0).unsigned_abs()).collect()
}

/// The time zone with this name.
pub fn zone(name: &str) -> Result<TimeZone, Refusal> {
    match name {
        "UTC" => Ok(TimeZone::UTC),
        name => TimeZone::get(name)
            .map_err(|_| Refusal::Invalid(message!("time-zone-unknown", zone = name.escape_debug()))),
    }
}

/// Reads a schedule as people write it.
pub(super) fn parse(given: &messages::PolicySchedule) -> Result<PolicySchedule, Refusal> {
    let messages::PolicySchedule { every_seconds, at, days, keep, protect_seconds, .. } = given;
    let times = at.split([',', ';']).filter(|time| !time.trim().is_empty());
    let mut later_minutes = times
        .map(minute_of)
        .collect::<Option<BTreeSet<_>>>()
        .ok_or_else(|| Refusal::Invalid(message!("time-of-day-invalid", text = at.escape_debug())))?;
    let at_minute = later_minutes.pop_first().unwrap_or(0);
    let bad_days = || Refusal::Invalid(message!("weekdays-invalid", text = days.escape_debug()));
    let (weekdays, day_of_month) = match days.trim().parse::<u8>() {
        Ok(0) => return Err(bad_days()),
        Ok(day) => (0, day),
        Err(_) => (weekdays_of(days).ok_or_else(bad_days)?, 0),
    };
    let (every_seconds, weekdays) = match *every_seconds {
        0 => (DAY_SECONDS, weekdays),
        WEEK_SECONDS if weekdays.is_power_of_two() => (DAY_SECONDS, weekdays),
        seconds => (seconds, weekdays),
    };
    let interval = SnapshotSchedule { every_seconds, keep: *keep, protect_seconds: *protect_seconds };
    Ok(PolicySchedule { interval, at_minute, later_minutes, weekdays, day_of_month })
}

/// Reads a new schedule, or a change to one of the `known` ones, whose omitted settings stay.
pub(super) fn parse_change(
    given: &messages::PolicySchedule,
    known: &[PolicySchedule],
) -> Result<PolicySchedule, Refusal> {
    let new = parse(given)?;
    let (has_interval, has_time, has_days) =
        (given.every_seconds > 0, !given.at.trim().is_empty(), !given.days.trim().is_empty());
    let fits = |schedule: &&PolicySchedule| match given.keep {
        0 => {
            (!has_interval || schedule.interval.every_seconds == new.interval.every_seconds)
                && (!has_days
                    || (schedule.weekdays, schedule.day_of_month) == (new.weekdays, new.day_of_month))
        }
        // With a count, the request can also mean a new daily schedule. No snapshot is deleted on a guess.
        keep => !(has_interval || has_time || has_days) && known.len() == 1 && keep >= schedule.interval.keep,
    };
    let only = known.iter().find(fits).filter(|_| known.iter().filter(fits).count() == 1);
    let Some(old) = known.iter().find(|schedule| schedule.frequency() == new.frequency()).or(only) else {
        return match given.keep == 0 && !known.is_empty() {
            true => Err(Refusal::Invalid(message!("policy-schedule-unclear"))),
            false => Ok(new),
        };
    };
    let mut changed = old.clone();
    if has_time {
        (changed.at_minute, changed.later_minutes) = (new.at_minute, new.later_minutes);
    }
    if given.keep > 0 {
        changed.interval.keep = given.keep;
    }
    changed.interval.protect_seconds = given.protection().unwrap_or(old.interval.protect_seconds);
    Ok(changed)
}

/// What remains of a schedule without the times of `removed`.
pub(super) fn without_times(
    known: PolicySchedule,
    removed: &PolicySchedule,
) -> Result<Option<PolicySchedule>, Refusal> {
    let mut later_minutes = BTreeSet::from_iter(known.minutes());
    if !removed.minutes().all(|minute| later_minutes.remove(&minute)) {
        let times = show(&known).at;
        return Err(Refusal::NotFound(message!("policy-time-not-found", times)));
    }
    let Some(at_minute) = later_minutes.pop_first() else { return Ok(None) };
    Ok(Some(PolicySchedule { at_minute, later_minutes, ..known }))
}

/// Joins the daily schedules that differ only in their times.
pub(super) fn merged(mut schedules: Vec<PolicySchedule>) -> Vec<PolicySchedule> {
    schedules.sort_by_key(|schedule| (schedule.frequency(), schedule.at_minute));
    schedules.dedup_by(|later, first| {
        let is_alike = (later.frequency(), later.interval) == (first.frequency(), first.interval)
            && first.interval.every_seconds == DAY_SECONDS
            && later.at_minute > first.at_minute;
        if is_alike {
            first.later_minutes.extend(later.minutes());
        }
        is_alike
    });
    schedules
}

/// The protocol message for a schedule.
pub fn show(schedule: &PolicySchedule) -> messages::PolicySchedule {
    let SnapshotSchedule { every_seconds, keep, protect_seconds } = schedule.interval;
    let at =
        Vec::from_iter(schedule.minutes().map(|minute| format!("{:02}:{:02}", minute / 60, minute % 60)))
            .join(",");
    let weekdays = WEEKDAYS.iter().enumerate().filter(|(index, _)| schedule.weekdays & 1 << index != 0);
    let days = match schedule.day_of_month {
        0 => weekdays.map(|(_, [name, _])| &name[..3]).collect::<Vec<_>>().join(","),
        day => day.to_string(),
    };
    messages::PolicySchedule { every_seconds, at, days, keep, protect_seconds, unprotect: false }
}

/// `2:30`, `02:30:00`, `2h30`, `14`, `2.30 pm`.
fn minute_of(text: &str) -> Option<u16> {
    let text = text.trim().to_lowercase();
    let half =
        [("am", 0), ("pm", 12)].into_iter().find_map(|(word, hours)| Some((text.strip_suffix(word)?, hours)));
    let numbers = half
        .map_or(&*text, |(time, _)| time)
        .split([':', 'h', '.'])
        .map(str::trim)
        .filter(|part| !part.is_empty());
    let numbers: Vec<u16> = numbers.map(|part| part.parse().ok()).collect::<Option<_>>()?;
    let (hour, minute) = match numbers[..] {
        [hour] => (hour, 0),
        [hour, minute] | [hour, minute, 0] => (hour, minute),
        _ => return None,
    };
    let hour = half.map_or(Some(hour), |(_, hours)| (1..=12).contains(&hour).then_some(hour % 12 + hours))?;
    (hour < 24 && minute < 60).then(|| hour * 60 + minute)
}

/// `mon-fri`, `sat,sun`, `Sunday`, `lun-ven`. Zero for every day.
fn weekdays_of(text: &str) -> Option<u8> {
    let day = |word: &str| {
        WEEKDAYS.iter().position(|names| word.len() >= 3 && names.iter().any(|name| name.starts_with(word)))
    };
    let mut days = 0;
    for part in text.to_lowercase().split([',', ' ', ';']).filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once(['-', '–']).unwrap_or((part, part));
        let (first, last) = (day(first)?, day(last)?);
        (0..=(last + 7 - first) % 7).for_each(|offset| days |= 1 << ((first + offset) % 7));
    }
    Some(days % 0x7f)
}

const WEEK_SECONDS: u64 = 7 * DAY_SECONDS;
const WEEKDAYS: [[&str; 2]; 7] = [
    ["monday", "lundi"],
    ["tuesday", "mardi"],
    ["wednesday", "mercredi"],
    ["thursday", "jeudi"],
    ["friday", "vendredi"],
    ["saturday", "samedi"],
    ["sunday", "dimanche"],
];

#[cfg(test)]
mod tests {
    use super::*;

    fn schedule(every_seconds: u64, at: &str, days: &str) -> Result<PolicySchedule, Refusal> {
        parse(&messages::PolicySchedule {
            every_seconds,
            at: at.into(),
            days: days.into(),
            keep: 1,
            ..Default::default()
        })
    }

    /// The next times in Paris after `from`, as day and time in UTC.
    fn times(schedule: PolicySchedule, from: &str, count: usize) -> Vec<String> {
        let paris = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let mut now_ms = from.parse::<Timestamp>().unwrap().as_millisecond().unsigned_abs();
        let next = |_| {
            now_ms = due_times(&schedule, &paris, now_ms).1;
            assert_eq!(due_times(&schedule, &paris, now_ms + 5).0, now_ms);
            gemel_rpc::time::show_seconds(now_ms)[5..16].to_owned()
        };
        (0..count).map(next).collect()
    }

    #[test]
    fn a_daily_snapshot_is_taken_once_on_the_days_when_the_clocks_change() {
        let nightly = schedule(0, "02:30", "").unwrap();
        assert_eq!(
            times(nightly.clone(), "2027-03-27T00:00Z", 3),
            ["03-27T01:30", "03-28T01:30", "03-29T00:30"]
        );
        assert_eq!(times(nightly, "2027-10-30T00:00Z", 3), ["10-30T00:30", "10-31T00:30", "11-01T01:30"]);
    }

    #[test]
    fn an_hourly_schedule_has_no_gap_when_the_clocks_change() {
        let hourly = schedule(3600, "00:15", "").unwrap();
        assert_eq!(
            times(hourly.clone(), "2027-10-31T00:00Z", 3),
            ["10-31T00:15", "10-31T01:15", "10-31T02:15"]
        );
        assert_eq!(times(hourly, "2027-03-28T00:00Z", 3), ["03-28T00:15", "03-28T01:15", "03-28T02:15"]);
    }

    #[test]
    fn each_time_of_day_is_due_and_keeps_its_snapshots_under_the_same_mark() {
        let (twice, policy) = (schedule(0, "2 pm, 02:30,", "").unwrap(), "p".parse().unwrap());
        assert_eq!((show(&twice).at.as_str(), twice.rotation().keep), ("02:30,14:00", 2));
        assert_eq!(twice.mark(&policy), schedule(0, "", "").unwrap().mark(&policy));
        assert_eq!(times(twice, "2027-01-01T00:00Z", 3), ["01-01T01:30", "01-01T13:00", "01-02T01:30"]);
    }

    #[test]
    fn a_change_keeps_what_it_omits() {
        let read = |text: &str| serde_json::from_str::<messages::PolicySchedule>(text).unwrap();
        let known = [parse(&read(r#"{"at":"02:30","days":"sun","keep":30,"protect_seconds":9}"#)).unwrap()];
        for (given, expected) in [
            (r#"{"keep":60}"#, "02:30 sun 60 9"),
            (r#"{"days":"sun","keep":5}"#, "02:30 sun 5 9"),
            (r#"{"at":"00:00"}"#, "00:00 sun 30 9"),
            (r#"{"unprotect":true}"#, "02:30 sun 30 0"),
            // These add a daily schedule.
            (r#"{"at":"04:00","keep":60}"#, "04:00  60 0"),
            (r#"{"keep":5}"#, "00:00  5 0"),
        ] {
            let own = show(&parse_change(&read(given), &known).unwrap());
            assert_eq!(format!("{} {} {} {}", own.at, own.days, own.keep, own.protect_seconds), expected);
        }
        assert!(parse_change(&read(r#"{"days":"mon"}"#), &known).is_err());
    }

    #[test]
    fn times_are_joined_and_removed_one_by_one() {
        let daily = |at: &str| schedule(0, at, "").unwrap();
        let weekly = schedule(0, "9", "sun").unwrap();
        assert_eq!(merged(vec![daily("14"), weekly.clone(), daily("2")]), [daily("2,14"), weekly]);
        assert_eq!(without_times(daily("2,14"), &daily("2")).unwrap(), Some(daily("14")));
        assert_eq!(without_times(daily("2,14"), &daily("14,2")).unwrap(), None);
        assert_eq!(without_times(daily("2"), &daily("2")).unwrap(), None);
        assert!(without_times(daily("2"), &daily("3")).is_err());
        assert!(without_times(daily("2,14"), &daily("3")).is_err());
    }

    #[test]
    fn days_without_a_snapshot_do_not_count_as_kept() {
        let monday_ms = "2027-02-01T00:00Z".parse::<Timestamp>().unwrap().as_millisecond().unsigned_abs();
        for (every_seconds, at, days, expected) in [
            (0, "", "", "2027-01-30T00:00"),
            (0, "", "mon-fri", "2027-01-28T00:00"),
            (0, "0,14", "mon-fri", "2027-01-27T14:00"),
            (3600, "", "mon-fri", "2027-01-29T22:00"),
            (0, "", "1", "2026-12-01T00:00"),
        ] {
            let mut own = schedule(every_seconds, at, days).unwrap();
            own.interval.keep = 3;
            let since = gemel_rpc::time::show_seconds(kept_since_ms(&own, &TimeZone::UTC, monday_ms));
            assert!(since.starts_with(expected), "{at} {days}: {since}");
        }
    }

    #[test]
    fn days_are_local() {
        assert_eq!(
            times(schedule(0, "0:30", "mon").unwrap(), "2027-01-01T00:00Z", 2),
            ["01-03T23:30", "01-10T23:30"]
        );
        assert_eq!(
            times(schedule(0, "12", "28").unwrap(), "2027-01-29T00:00Z", 2),
            ["02-28T11:00", "03-28T10:00"]
        );
    }

    #[test]
    fn times_and_days_are_read_as_people_write_them() {
        let read = |at, days| {
            schedule(0, at, days)
                .ok()
                .map(|parsed| show(&parsed))
                .map(|shown| format!("{} {}", shown.at, shown.days))
        };
        assert_eq!(read("2h30", "Lun-Mer").unwrap(), "02:30 mon,tue,wed");
        assert_eq!(read("12 am", "Saturday, sunday").unwrap(), "00:00 sat,sun");
        assert_eq!(read("2.05 PM", "sat-mon").unwrap(), "14:05 mon,sat,sun");
        assert_eq!(read(" 23:59:00", "mon-sun").unwrap(), "23:59 ");
        for (at, days) in
            [("24:00", ""), ("13pm", ""), ("noon", ""), ("1:2:3", ""), ("", "m"), ("", "0"), ("", "mon-")]
        {
            assert_eq!(read(at, days), None, "{at} {days}");
        }
    }
}
