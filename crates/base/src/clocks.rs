//! What a node knows of the time, whose clock may be wrong, and may be set by anybody who gets at it.
//!
//! Guarantees: [`SteadyTime`] never goes faster than time passes, so that nothing which is to last until a date ends sooner because a clock
//! was set forward; [`CertainPast`] makes nothing older than it is for that reason. Left to others: reading the clocks, and keeping
//! the steady time over restarts.

/// The clocks of a node, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// Since 1970, as the machine has it.
    pub unix_ms: u64,
    /// Since 1970, by a clock that is never set forward: behind the machine's by as much as that was, or as the machine was off.
    pub steady_ms: u64,
    /// Since the machine was started.
    pub uptime_ms: u64,
}

/// A clock that follows the machine's, but never goes faster than time passes, as it was when it was last read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SteadyTime {
    /// It, in milliseconds since 1970.
    pub unix_ms: u64,
    /// Time since the machine was started.
    pub uptime_ms: u64,
    /// What the clock was when it was begun; less if it was put back further since.
    pub began_ms: u64,
}

impl SteadyTime {
    /// The clock now.
    #[must_use]
    pub fn advanced(self, wall_ms: u64, uptime_ms: u64) -> Self {
        let passed_ms = uptime_ms.saturating_sub(self.uptime_ms);
        let unix_ms = wall_ms.min(self.unix_ms.saturating_add(passed_ms));
        Self { unix_ms, uptime_ms, began_ms: self.began_ms.min(unix_ms) }
    }

    /// The clock for a promise that was made at `made_ms`.
    #[must_use]
    pub fn since(self, made_ms: u64) -> u64 {
        if made_ms < self.began_ms { made_ms + (self.unix_ms - self.began_ms) } else { self.unix_ms }
    }
}

/// What is old enough for certain. Who begins to look after something begins with a new one.
#[derive(Clone, Copy, Debug, Default)]
pub struct CertainPast {
    /// By how much the steady clock is behind, and since when.
    behind_ms: u64,
    behind_since_ms: Option<u64>,
}

impl CertainPast {
    /// What is from before this time is older than `kept_ms`. When the machine's clock has run away from the steady one, what
    /// was there before is younger than it says: until that is past `kept_ms` for certain the steady one counts.
    pub fn before_ms(&mut self, clocks: Clocks, kept_ms: u64) -> u64 {
        let behind_ms = clocks.unix_ms.saturating_sub(clocks.steady_ms);
        if behind_ms > self.behind_ms + CLOCK_TOLERANCE_MS {
            (self.behind_ms, self.behind_since_ms) = (behind_ms, Some(clocks.uptime_ms));
        }
        self.behind_ms = self.behind_ms.min(behind_ms);
        let is_certain =
            self.behind_since_ms.is_none_or(|since_ms| clocks.uptime_ms.saturating_sub(since_ms) >= kept_ms);
        let now_ms = if is_certain { clocks.unix_ms } else { clocks.steady_ms.min(clocks.unix_ms) };
        now_ms.saturating_sub(kept_ms)
    }
}

/// The clocks are not read at the same time.
const CLOCK_TOLERANCE_MS: u64 = 1000;
