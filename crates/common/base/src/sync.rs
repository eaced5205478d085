//! A mutex that stays usable after a panic.

use std::fmt;
use std::sync::{MutexGuard, PoisonError};

/// Like the standard mutex, without poisoning. It is for data that a panic cannot leave inconsistent, so that the panic of
/// one task does not spread to every other user of the data.
#[derive(Default)]
pub struct Mutex<T>(std::sync::Mutex<T>);

impl<T> Mutex<T> {
    /// An unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(std::sync::Mutex::new(value))
    }

    /// Blocks until the data is free.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T: fmt::Debug> fmt::Debug for Mutex<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_stays_usable_after_a_panic() {
        let count = Mutex::new(1);
        let panicked = std::panic::catch_unwind(|| {
            let _held = count.lock();
            panic!("while locked");
        });
        assert!(panicked.is_err());
        assert_eq!(*count.lock(), 1);
    }
}
