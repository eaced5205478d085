//! Rate-limits sign-in attempts. Each key starts with a burst of attempts and regains one every few seconds. A user
//! gets many more than an address, so that wrong passwords from one address cannot lock the user out.
//!
//! Pure: time is an argument. The caller refunds successful attempts. Memory is bounded: if there are too many keys,
//! those with the fewest attempts are evicted.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Initial number of attempts for an address.
const BURST: u32 = 10;
/// Time for an address to regain one attempt.
const INTERVAL: Duration = Duration::from_secs(6);
/// A user gets this many times more attempts, across all addresses.
const USER_FACTOR: u32 = 20;
/// Maximum number of tracked keys.
const MAX_KEYS: usize = 4096;

/// A key by which attempts are counted.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ThrottleKey {
    /// The client's address.
    Address(IpAddr),
    /// The user whose password is being tried.
    User(String),
    /// A signed-in user who has to re-enter their password.
    Member(String),
}

impl ThrottleKey {
    /// Time to regain one attempt.
    fn interval(&self) -> Duration {
        match self {
            Self::Address(_) | Self::Member(_) => INTERVAL,
            Self::User(_) => INTERVAL / USER_FACTOR,
        }
    }
}

/// The rate limiter's state.
#[derive(Debug, Default)]
pub struct Throttle {
    /// When each key will have regained all its attempts.
    free_at: BTreeMap<ThrottleKey, Duration>,
}

impl Throttle {
    /// Counts an attempt against each of `keys`. If any of them is over its limit, nothing is counted.
    ///
    /// # Errors
    /// How long to wait.
    pub fn admit(&mut self, now: Duration, keys: &[ThrottleKey]) -> Result<(), Duration> {
        let next = |throttle: &Self, key: &ThrottleKey| {
            throttle.free_at.get(key).copied().unwrap_or(now).max(now) + key.interval()
        };
        let wait = keys.iter().map(|key| next(self, key).saturating_sub(now + INTERVAL * BURST)).max();
        if let Some(wait) = wait.filter(|wait| !wait.is_zero()) {
            return Err(wait);
        }
        for key in keys {
            let next = next(self, key);
            self.free_at.insert(key.clone(), next);
        }
        if self.free_at.len() > MAX_KEYS {
            self.free_at.retain(|_, free_at| *free_at > now);
        }
        while self.free_at.len() > MAX_KEYS {
            let least = self.free_at.iter().min_by_key(|(_, free_at)| **free_at).map(|(key, _)| key.clone());
            least.map(|least| self.free_at.remove(&least));
        }
        Ok(())
    }

    /// Refunds the last attempt of each of `keys`.
    pub fn refund(&mut self, keys: &[ThrottleKey]) {
        for key in keys {
            if let Some(free_at) = self.free_at.get_mut(key) {
                *free_at = free_at.saturating_sub(key.interval());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(number: u32) -> ThrottleKey {
        ThrottleKey::Address(IpAddr::from(number.to_be_bytes()))
    }

    fn user(name: &str) -> ThrottleKey {
        ThrottleKey::User(name.to_owned())
    }

    #[test]
    fn repeated_failures_throttle_only_their_source() {
        let (mut throttle, start) = (Throttle::default(), Duration::from_secs(1000));
        let mallory = [from(1), user("anne")];
        (0..BURST).for_each(|_| throttle.admit(start, &mallory).unwrap());
        assert_eq!(throttle.admit(start, &mallory), Err(INTERVAL));
        assert_eq!(throttle.admit(start, &[from(1), user("bob")]), Err(INTERVAL));
        // The real Anne is at another address.
        throttle.admit(start, &[from(2), user("anne")]).unwrap();
        throttle.admit(start + INTERVAL, &mallory).unwrap();
        assert!(throttle.admit(start + INTERVAL, &mallory).is_err());
        (0..BURST).for_each(|_| throttle.admit(start + INTERVAL * 100, &mallory).unwrap());
    }

    #[test]
    fn a_user_is_not_tried_without_end_from_many_addresses() {
        let (mut throttle, start) = (Throttle::default(), Duration::from_secs(1000));
        let most = BURST * USER_FACTOR;
        (0..most).for_each(|number| throttle.admit(start, &[from(number), user("anne")]).unwrap());
        let wait = INTERVAL / USER_FACTOR;
        assert_eq!(throttle.admit(start, &[from(most), user("anne")]), Err(wait));
        throttle.admit(start + wait, &[from(most), user("anne")]).unwrap();
    }

    #[test]
    fn successes_are_refunded_and_memory_is_bounded() {
        let (mut throttle, start) = (Throttle::default(), Duration::from_secs(1000));
        for _ in 0..1000 {
            throttle.admit(start, &[from(0), user("a")]).unwrap();
            throttle.refund(&[from(0), user("a")]);
        }
        let bad = [ThrottleKey::Member("bad".to_owned())];
        (0..BURST).for_each(|_| throttle.admit(start, &bad).unwrap());
        (0..2 * MAX_KEYS).for_each(|number| throttle.admit(start, &[user(&number.to_string())]).unwrap());
        assert_eq!(throttle.free_at.len(), MAX_KEYS);
        assert!(throttle.admit(start, &bad).is_err(), "the worst are remembered");
    }
}
