//! Timekeeping on a node whose wall clock may be wrong, or may be set by anyone with access to it.
//!
//! Guarantees: [`SteadyTime`] never advances faster than real time, so setting the clock forward cannot end a retention
//! period early. For the same reason, [`ExpiryCutoff`] never overestimates an age. The caller reads the clocks and
//! persists the steady time across restarts.

/// The clocks of a node, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// Wall-clock time since 1970.
    pub unix_ms: u64,
    /// Time since 1970 by a clock that is never set forward. It lags the wall clock by that clock's forward jumps and
    /// by the time that the machine was off.
    pub steady_ms: u64,
    /// Time since boot.
    pub uptime_ms: u64,
}

/// The last reading of a clock that follows the wall clock but never advances faster than real time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SteadyTime {
    /// The steady time, in milliseconds since 1970.
    pub unix_ms: u64,
    /// Time since boot.
    pub uptime_ms: u64,
    /// The clock's initial value, or the lowest value that it has been set back to since.
    pub began_ms: u64,
}

impl SteadyTime {
    /// The clock, advanced to the present.
    #[must_use]
    pub fn advanced(self, wall_ms: u64, uptime_ms: u64) -> Self {
        let passed_ms = uptime_ms.saturating_sub(self.uptime_ms);
        let unix_ms = wall_ms.min(self.unix_ms.saturating_add(passed_ms));
        Self { unix_ms, uptime_ms, began_ms: self.began_ms.min(unix_ms) }
    }

    /// The current time, for checking a deadline that was set at `made_ms`.
    pub fn since(self, made_ms: u64) -> u64 {
        if made_ms < self.began_ms { made_ms + (self.unix_ms - self.began_ms) } else { self.unix_ms }
    }
}

/// Computes the cutoff before which data has certainly expired. Create a new one on taking over responsibility for that
/// data.
#[derive(Clone, Copy, Debug, Default)]
pub struct ExpiryCutoff {
    /// How far the steady clock lags the wall clock, and since when.
    behind_ms: u64,
    behind_since_ms: Option<u64>,
}

impl ExpiryCutoff {
    /// The time before which everything is older than `kept_ms`. After the wall clock has jumped ahead of the steady
    /// clock, existing data is younger than the wall clock says. The steady clock is then used until `kept_ms` has
    /// certainly elapsed.
    pub fn before_ms(&mut self, clocks: Clocks, kept_ms: u64) -> u64 {
        let behind_ms = clocks.unix_ms.saturating_sub(clocks.steady_ms);
        // A clock that is less ahead than before may have been right in between.
        if behind_ms.abs_diff(self.behind_ms) > CLOCK_TOLERANCE_MS {
            (self.behind_ms, self.behind_since_ms) = (behind_ms, Some(clocks.uptime_ms));
        }
        self.behind_ms = self.behind_ms.min(behind_ms);
        let is_certain =
            self.behind_since_ms.is_none_or(|since_ms| clocks.uptime_ms.saturating_sub(since_ms) >= kept_ms);
        let now_ms = if is_certain { clocks.unix_ms } else { clocks.steady_ms.min(clocks.unix_ms) };
        now_ms.saturating_sub(kept_ms)
    }
}

/// Allows for the clocks not being read at the same instant.
const CLOCK_TOLERANCE_MS: u64 = 1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_smaller_jump_after_a_larger_one_expires_nothing_early() {
        let at =
            |now_ms, ahead_ms| Clocks { unix_ms: now_ms + ahead_ms, steady_ms: now_ms, uptime_ms: now_ms };
        let mut cutoff = ExpiryCutoff::default();
        assert_eq!(cutoff.before_ms(at(100_000, 900_000), 60_000), 40_000);
        assert_eq!(cutoff.before_ms(at(200_000, 30_000), 60_000), 140_000);
        assert_eq!(cutoff.before_ms(at(260_000, 30_000), 60_000), 230_000);
    }
}
