//! When the work of a schedule is late, and when it is tried again.

use std::time::{Duration, Instant};

/// Whether work that has been due `since` then calls for an alert.
pub(crate) fn is_late(since: Option<Instant>, every_seconds: u64) -> bool {
    since.is_some_and(|since| since.elapsed() >= MAX_DELAY.min(Duration::from_secs(every_seconds)))
}

/// The delay before the next attempt, after this many in a row have quiesced the hosts in vain. It ends by the time that the next
/// snapshot is due, in `next_ms`.
pub(crate) fn backoff(first: Duration, failures: u32, next_ms: u64) -> Duration {
    let doubled = first.saturating_mul(2u32.saturating_pow(failures.saturating_sub(1)));
    doubled.min(MAX_BACKOFF).min(Duration::from_millis(next_ms)).max(first)
}

/// The delay from which a snapshot of any schedule is late.
pub(crate) const MAX_DELAY: Duration = Duration::from_secs(900);
const MAX_BACKOFF: Duration = Duration::from_secs(300);
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_quiesced_ever_more_rarely_for_a_snapshot_that_fails() {
        let seconds = |failures, next_ms| backoff(Duration::from_secs(5), failures, next_ms).as_secs();
        assert_eq!([0, 1, 2, 4, 1000].map(|failures| seconds(failures, u64::MAX)), [5, 5, 10, 40, 300]);
        assert_eq!([0, 20_000].map(|next_ms| seconds(9, next_ms)), [5, 20]);
    }
}
