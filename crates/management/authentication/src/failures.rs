//! Limits the failed sign-ins that reach the event log. Anyone can cause them, and each pushes out an older event, such as an
//! audit entry.
//!
//! Pure: time is an argument. Guarantee: a few hundred are logged in a day at most.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// The failures of the present period, by source. `None` stands for all sources beyond the limit.
#[derive(Debug, Default)]
pub struct Failures {
    since: Duration,
    counts: BTreeMap<Option<IpAddr>, u32>,
}

/// How a failure is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Logging {
    Plain,
    /// With the number of failures so far, because the next ones are left out.
    Counted(u32),
    /// Not at all.
    Omitted,
}

impl Failures {
    /// Counts a failure. After a source's first ones, one is logged each time that their number has doubled.
    pub fn count(&mut self, now: Duration, from: IpAddr) -> Logging {
        if self.counts.is_empty() || now.saturating_sub(self.since) >= PERIOD {
            *self = Self { since: now, counts: BTreeMap::new() };
        }
        let has_place = self.counts.len() < MAX_SOURCES || self.counts.contains_key(&Some(from));
        let count = self.counts.entry(has_place.then_some(from)).or_default();
        *count = count.saturating_add(1);
        match *count {
            ..FIRST_COUNTED => Logging::Plain,
            count if count.is_power_of_two() => Logging::Counted(count),
            _ => Logging::Omitted,
        }
    }
}

const PERIOD: Duration = Duration::from_secs(24 * 3600);
const MAX_SOURCES: usize = 16;
/// A power of two.
const FIRST_COUNTED: u32 = 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_day_of_failed_sign_ins_takes_a_small_part_of_the_event_log() {
        let from = |number: u32| IpAddr::from(number.to_be_bytes());
        for (sources, most) in [(1, 25), (1000, 300)] {
            let mut failures = Failures::default();
            let all = (0..14_400).map(|at| failures.count(Duration::from_secs(6) * at, from(at % sources)));
            assert!(all.filter(|logging| *logging != Logging::Omitted).count() <= most);
            assert_eq!(failures.count(PERIOD, from(0)), Logging::Plain);
        }
    }

    #[test]
    fn one_source_does_not_hide_another() {
        let mut failures = Failures::default();
        let all = [(); 17].map(|()| failures.count(Duration::ZERO, [192, 0, 2, 1].into()));
        assert_eq!(all[14..], [Logging::Plain, Logging::Counted(16), Logging::Omitted]);
        assert_eq!(failures.count(Duration::ZERO, [192, 0, 2, 2].into()), Logging::Plain);
    }
}
