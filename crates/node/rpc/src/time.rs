//! Parsing and formatting of times and durations.

use std::time::{Duration, SystemTime};

use gemel_message::{Message, message};
use jiff::tz::TimeZone;

/// The last millisecond that RFC 3339 can represent: the end of the year 9999.
const LAST_MS: u64 = 253_402_300_799_999;

/// Formats milliseconds since the Unix epoch as RFC 3339, in UTC.
pub fn show(unix_ms: u64) -> String {
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms.min(LAST_MS));
    humantime::format_rfc3339_millis(time).to_string()
}

/// Formats milliseconds since the Unix epoch as RFC 3339, in UTC, to the second.
pub fn show_seconds(unix_ms: u64) -> String {
    let time = SystemTime::UNIX_EPOCH + Duration::from_millis(unix_ms.min(LAST_MS));
    humantime::format_rfc3339_seconds(time).to_string()
}

/// Formats a duration in its two largest units.
pub fn show_duration(seconds: u64) -> String {
    let (days, hours, minutes) = (seconds / 86_400, seconds / 3600 % 24, seconds / 60 % 60);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m"),
        (0, _, _) => format!("{hours}h{minutes:02}m"),
        _ => format!("{days}d{hours:02}h"),
    }
}

/// Formats a duration in all its units, such as `1h 30m`.
pub fn show_full_duration(seconds: u64) -> String {
    humantime::format_duration(Duration::from_secs(seconds)).to_string()
}

/// Formats a duration in the largest unit that keeps it exact, such as `90m`.
pub fn show_interval(seconds: u64) -> String {
    let units = [(86_400, "d"), (3600, "h"), (60, "m")];
    let (unit_seconds, unit) =
        units.into_iter().find(|(unit, _)| seconds.is_multiple_of(*unit)).unwrap_or((1, "s"));
    format!("{}{unit}", seconds / unit_seconds)
}

/// The time of day to assume for a date without one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DefaultTime {
    /// 00:00:00.
    Start,
    /// 23:59:59.
    End,
}

/// Parses a date such as `2027-03-31`, with an optional time. It is in UTC unless an offset such as `+01:00` follows.
///
/// # Errors
/// A message with an example.
pub fn parse(text: &str, day: DefaultTime) -> Result<SystemTime, Message> {
    parse_normalized(&text.trim().to_ascii_uppercase(), day)
        .ok_or_else(|| message!("value-not-a-date", text = text.escape_debug()))
}

/// Like [`parse`], for the time of a restore. That needs its zone, unless this machine's clock shows UTC at that time.
///
/// # Errors
/// A message with an example, or with both readings of the time.
pub fn parse_unambiguous(text: &str, day: DefaultTime) -> Result<SystemTime, Message> {
    parse_in(&TimeZone::system(), text, day)
}

fn parse_in(zone: &TimeZone, text: &str, day: DefaultTime) -> Result<SystemTime, Message> {
    let time = parse(text, day)?;
    let Some(stamp) = jiff::Timestamp::try_from(time).ok().filter(|_| !has_zone(text)) else {
        return Ok(time);
    };
    let typed = TimeZone::UTC.to_datetime(stamp);
    // The clock shows an hour twice when summer time ends.
    let readings = [zone.to_ambiguous_timestamp(typed).earlier(), zone.to_ambiguous_timestamp(typed).later()];
    let others = readings.into_iter().flatten().filter(|reading| *reading != stamp);
    let mut local = Vec::from_iter(
        others.map(|reading| reading.display_with_offset(zone.to_offset(reading)).to_string()),
    );
    local.dedup();
    match local.is_empty() {
        true => Ok(time),
        false => Err(message!("value-time-without-zone", local = local.join(" / "), utc = stamp.to_string())),
    }
}

/// Whether a time that [`parse`] accepts ends with `Z`, `UTC` or an offset.
pub fn has_zone(text: &str) -> bool {
    let text = text.trim().to_ascii_uppercase();
    text.ends_with(['Z', 'C'])
        || text.split_once(['T', ' ']).is_some_and(|(_, time)| time.contains(['+', '-']))
}

fn parse_normalized(text: &str, day: DefaultTime) -> Option<SystemTime> {
    let text = text.strip_suffix("UTC").or_else(|| text.strip_suffix('Z')).unwrap_or(text).trim_end();
    let whole_day = if day == DefaultTime::Start { "00:00:00" } else { "23:59:59" };
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, whole_day));
    let (time, offset) = time.split_at(time.find(['+', '-']).unwrap_or(time.len()));
    let two_digits = |parts: &str, separators: &[char]| -> Vec<String> {
        parts.trim().split(separators).map(|part| format!("{part:0>2}")).collect()
    };
    let (date, mut time) = (two_digits(date, &['-', '/']), two_digits(time, &[':']));
    if time.len() == 2 {
        time.push("00".to_owned());
    }
    let local = humantime::parse_rfc3339(&format!("{}T{}Z", date.join("-"), time.join(":"))).ok()?;
    let Some((sign, digits)) = offset.split_at_checked(1) else { return Some(local) };
    let digits = digits.replace(':', "");
    let number: u64 = format!("{digits:0<4}").parse().ok().filter(|_| matches!(digits.len(), 2 | 4))?;
    let (hours, minutes) = (number / 100, number % 100);
    let offset = (hours < 24 && minutes < 60).then(|| Duration::from_secs(hours * 3600 + minutes * 60))?;
    if sign == "+" { local.checked_sub(offset) } else { local.checked_add(offset) }
}

/// Parses a duration such as `15min`, `1h 30m` or `7 days`.
///
/// # Errors
/// A message with an example.
pub fn parse_duration(text: &str) -> Result<Duration, Message> {
    humantime::parse_duration(text.trim())
        .or_else(|_| humantime::parse_duration(&text.trim().to_lowercase()))
        .map_err(|_| message!("value-not-a-duration", text = text.escape_debug()))
}

#[cfg(test)]
mod tests {
    use super::{DefaultTime, TimeZone, parse, parse_duration, parse_in};

    #[test]
    fn dates_are_read_as_people_type_them() {
        let noon = humantime::parse_rfc3339("2027-03-01T12:00:00Z").unwrap();
        for text in [
            "2027-03-01 12:00",
            " 2027-03-01T12:00:00Z ",
            "2027/3/1 12:00 utc",
            "2027-03-01 13:00+01:00",
            "2027-03-01 7:00 -0500",
            "2027-03-01T14:00:00+02",
        ] {
            assert_eq!(parse(text, DefaultTime::Start), Ok(noon), "{text}");
        }
        assert_eq!(parse("2027-03-01", DefaultTime::End), parse("2027-03-01 23:59:59", DefaultTime::Start));
    }

    #[test]
    fn what_is_ambiguous_or_impossible_is_refused_with_an_example() {
        for text in
            ["", "01/03/2027", "2027-02-30", "2027-03-01 12", "2027-03-01 12:00 CET", "2027-03-01 12:00+1"]
        {
            assert!(parse(text, DefaultTime::Start).unwrap_err().contains("2030-12-31 12:00"), "{text}");
        }
        assert!(parse_duration("5").unwrap_err().contains("15min"));
        assert_eq!(parse_duration("7 Days"), parse_duration("7d"));
    }

    #[test]
    fn the_time_of_a_restore_needs_a_zone_outside_utc() {
        let [paris, london] = ["CET-1CEST,M3.5.0,M10.5.0/3", "GMT0BST,M3.5.0/1,M10.5.0"]
            .map(|rule| TimeZone::posix(rule).unwrap());
        let read = |zone, text| parse_in(zone, text, DefaultTime::Start);
        for (zone, text, readings) in [
            (&paris, "2027-01-31 13:00", &["2027-01-31T13:00:00+01:00", "2027-01-31T13:00:00Z"][..]),
            (&paris, "2027-01-31", &["2027-01-31T00:00:00+01:00"]),
            (&paris, "2027-10-31T02:30", &["T02:30:00+02:00", "T02:30:00+01:00", "T02:30:00Z"]),
            (&london, "2027-07-31 13:00", &["T13:00:00+01:00"]),
        ] {
            let refusal = read(zone, text).unwrap_err();
            assert!(readings.iter().all(|reading| refusal.contains(reading)), "{refusal}");
        }
        for (zone, text) in [
            (&paris, "2027-01-31T13:00:00Z"),
            (&paris, "2027-01-31 13:00 utc"),
            (&paris, "2027-01-31T14:00:00+01:00"),
            (&paris, "2027-01-31 8:00 -05"),
            (&london, "2027-01-31 13:00"),
        ] {
            assert_eq!(read(zone, text), parse("2027-01-31 13:00", DefaultTime::Start), "{text}");
        }
    }

    #[test]
    fn every_number_can_be_shown() {
        assert_eq!(super::show(1_500), "1970-01-01T00:00:01.500Z");
        assert_eq!(super::show_seconds(1_500), "1970-01-01T00:00:01Z");
        assert_eq!(super::show(u64::MAX), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn durations_keep_two_units() {
        assert_eq!(super::show_duration(59), "59s");
        assert_eq!(super::show_duration(3_700), "1h01m");
        assert_eq!(super::show_duration(90_000), "1d01h");
    }
}
