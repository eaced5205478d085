//! Rate limiting of invalid join tokens, per source address.
//!
//! A secret has 128 random bits, so it cannot be guessed at any rate. The limit only keeps such attempts from using up
//! this machine's time and filling its event log. Attempts from one address do not lock out other addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// Counts invalid tokens.
#[derive(Debug, Default)]
pub struct RateLimiter {
    /// For each address, the failures in the current period and the period's start.
    wrong: BTreeMap<IpAddr, (u32, u64)>,
}

impl RateLimiter {
    /// Whether an address may try now.
    pub(crate) fn may_try(&self, from: IpAddr, now_ms: u64) -> bool {
        let counted = self.wrong.get(&from).is_some_and(|(count, since_ms)| {
            *count >= MAX_WRONG && now_ms < since_ms.saturating_add(PERIOD_MS)
        });
        !counted
    }

    /// Counts an invalid token. Returns true if the address has just reached its limit.
    pub(crate) fn handle_wrong(&mut self, from: IpAddr, now_ms: u64) -> bool {
        self.wrong.retain(|_, (_, since_ms)| now_ms < since_ms.saturating_add(PERIOD_MS));
        if self.wrong.len() >= MAX_ADDRESSES && !self.wrong.contains_key(&from) {
            // Too many addresses: evict the first.
            self.wrong.pop_first();
        }
        let (count, _) = self.wrong.entry(from).or_insert((0, now_ms));
        *count += 1;
        *count == MAX_WRONG
    }
}

/// Maximum invalid tokens from one address in a period.
pub(crate) const MAX_WRONG: u32 = 5;
const PERIOD_MS: u64 = 60_000;
const MAX_ADDRESSES: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_blocked_for_a_minute_and_others_are_not() {
        let mut guard = RateLimiter::default();
        let [one, other] = ["192.0.2.1", "192.0.2.2"].map(|address| address.parse().unwrap());
        let reports = (0..MAX_WRONG).map(|n| guard.handle_wrong(one, u64::from(n))).collect::<Vec<_>>();
        assert_eq!(reports, [false, false, false, false, true]);
        assert!(!guard.may_try(one, 59_000) && guard.may_try(other, 59_000));
        assert!(guard.may_try(one, 60_001));
        for n in 0..10_000u32 {
            guard.handle_wrong(IpAddr::V4(n.into()), 61_000);
        }
        assert!(guard.wrong.len() <= MAX_ADDRESSES);
    }
}
