//! The monotonic clock of the data path. A connection reads it once for all commands of an iteration.
//!
//! Leases and the stall detector read a clock of their own, every time.

use std::cell::Cell;

use gemel_base::runtime::Instant;

thread_local! {
    /// The time of this iteration, during a turn.
    static HELD: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Holds this thread's clock until it is dropped. It must not outlast the poll that began it.
pub struct Turn(());

impl Turn {
    pub fn begin() -> Self {
        HELD.set(Some(read()));
        Self(())
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        HELD.set(None);
    }
}

/// The time since boot.
#[inline]
pub fn now() -> Instant {
    HELD.get().unwrap_or_else(read)
}

/// Brings a clock that is held up to date.
pub fn advance() {
    HELD.set(HELD.get().map(|_| read()));
}

fn read() -> Instant {
    Instant(gemel_service::clock::read_ns(libc::CLOCK_MONOTONIC))
}
