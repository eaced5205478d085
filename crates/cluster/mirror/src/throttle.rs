//! The resync throttle: a rate limit and a window of bytes in flight. All resyncs that share a throttle observe these
//! limits together, however many volumes there are.
//!
//! All copies of a node share the links with the writes that hosts wait for. With per-volume windows alone, the data
//! queued on the links would grow with the number of volumes. The window adapts to the link: it grows while copies
//! are acknowledged within [`TARGET_DELAY`], and shrinks when they take longer.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_base::signal::Signal;
use gemel_base::units::BLOCK_SIZE;

/// Throttles resyncs. By default there is no rate limit, because restoring redundancy takes priority over performance.
#[derive(Default)]
pub struct ResyncThrottle {
    limit_bytes_per_second: Cell<Option<u64>>,
    /// When the rate limit allows the next copy.
    next_copy: Cell<Instant>,
    /// Bytes of copies that are in flight or about to be sent.
    taken_bytes: Cell<u64>,
    /// The window's size in excess of [`MIN_WINDOW_BYTES`].
    grown_bytes: Cell<u64>,
    released: Signal,
}

/// A copy's share of the window that all resyncs of a node use. Dropping it releases the share.
#[derive(Default)]
pub struct CopyPermit {
    pace: Rc<ResyncThrottle>,
    bytes: u64,
}

impl ResyncThrottle {
    /// Sets the combined rate limit of all resyncs that share this throttle.
    pub fn limit(&self, bytes_per_second: Option<u64>) {
        self.limit_bytes_per_second.set(bytes_per_second.map(|limit| limit.max(1)));
    }

    /// A throttle whose window is at its maximum.
    #[cfg(test)]
    pub(crate) fn wide_open() -> Self {
        Self { grown_bytes: Cell::new(COPY_BYTES - MIN_WINDOW_BYTES), ..Self::default() }
    }

    /// Waits until the window has room for a copy of up to `bytes`. One copy always fits an empty window.
    pub async fn place(self: &Rc<Self>, bytes: u64) -> CopyPermit {
        let has_room = |taken: u64| taken == 0 || taken + bytes <= MIN_WINDOW_BYTES + self.grown_bytes.get();
        self.released.until(|| has_room(self.taken_bytes.get())).await;
        self.taken_bytes.set(self.taken_bytes.get() + bytes);
        CopyPermit { pace: self.clone(), bytes }
    }

    /// Waits until the rate limit allows a copy of `bytes`.
    pub async fn keep(&self, runtime: &RuntimeHandle, bytes: u64) {
        let Some(limit) = self.limit_bytes_per_second.get() else { return };
        let now = runtime.now();
        let at = self.next_copy.get().max(now);
        let takes_ns = u128::from(bytes) * 1_000_000_000 / u128::from(limit);
        self.next_copy.set(Instant(at.0.saturating_add(u64::try_from(takes_ns).unwrap_or(u64::MAX))));
        let wait: Duration = at.since(now);
        if !wait.is_zero() {
            runtime.sleep(wait).await;
        }
    }
}

impl CopyPermit {
    /// Adjusts the window for a copy that was acknowledged `delay` after it was sent.
    pub(super) fn answered(self, delay: Duration) {
        let grown = self.pace.grown_bytes.get();
        self.pace.grown_bytes.set(match delay <= TARGET_DELAY {
            true => (grown + self.bytes).min(COPY_BYTES - MIN_WINDOW_BYTES),
            false => grown.saturating_sub(self.bytes / 2),
        });
    }

    /// Releases the bytes that the copy does not need.
    pub(super) fn shrink_to(&mut self, bytes: u64) {
        let surplus = self.bytes.saturating_sub(bytes);
        if surplus > 0 {
            self.bytes -= surplus;
            self.pace.taken_bytes.set(self.pace.taken_bytes.get() - surplus);
            self.pace.released.notify();
        }
    }
}

impl Drop for CopyPermit {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

/// How long copies may delay the messages queued behind them.
const TARGET_DELAY: Duration = Duration::from_millis(500);
const MIN_WINDOW_BYTES: u64 = CHUNK_BLOCKS * BLOCK_SIZE as u64;
/// Maximum number of blocks that are locked and copied together: 256 KiB.
pub(super) const CHUNK_BLOCKS: u64 = 64;
/// Maximum bytes of copies in flight, both per volume and for all volumes of a node together.
pub(super) const COPY_BYTES: u64 = 4 << 20;

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use gemel_testkit::executor::Executor;

    #[test]
    fn resyncs_share_the_rate_limit() {
        let executor = Executor::new(1);
        let world = executor.world("node");
        let pace = Rc::new(ResyncThrottle::default());
        let copied = Rc::new(Cell::new(0_u64));
        for _ in 0..5 {
            let (pace, runtime, copied): (_, RuntimeHandle, _) =
                (pace.clone(), world.clone(), copied.clone());
            let copying = runtime.clone();
            runtime.spawn(Box::pin(async move {
                for _ in 0..100 {
                    pace.keep(&copying, 1000).await;
                    copied.set(copied.get() + 1000);
                }
            }));
        }
        pace.limit(Some(100_000));
        executor.run_for(Duration::from_secs(1)).unwrap();
        assert!((95_000..=105_000).contains(&copied.get()), "{}", copied.get());
        // After the limit is lifted, waiting copies still follow those already scheduled.
        pace.limit(None);
        executor.run_for(Duration::from_millis(100)).unwrap();
        assert_eq!(copied.get(), 500_000);
    }

    #[test]
    fn the_window_follows_the_delay_of_answers() {
        let pace = Rc::new(ResyncThrottle::default());
        let round = |delay: Duration| {
            let places: Vec<_> = std::iter::from_fn(|| pace.place(MIN_WINDOW_BYTES).now_or_never()).collect();
            places.into_iter().map(|place| place.answered(delay)).count()
        };
        assert_eq!([(); 6].map(|()| round(TARGET_DELAY)), [1, 2, 4, 8, 16, 16]);
        assert_eq!([(); 6].map(|()| round(TARGET_DELAY * 2)), [16, 8, 4, 2, 1, 1]);
    }

    #[test]
    fn resyncs_share_the_window() {
        let pace = Rc::new(ResyncThrottle::wide_open());
        let place = |bytes| pace.place(bytes).now_or_never();
        let mut first = place(COPY_BYTES / 2).unwrap();
        let second = place(COPY_BYTES / 2).unwrap();
        assert!(place(1).is_none());
        first.shrink_to(100);
        let third = place(COPY_BYTES / 2 - 100).unwrap();
        assert!(place(1).is_none());
        drop((first, second, third));
        let large = place(COPY_BYTES * 2).unwrap();
        assert!(place(1).is_none());
        drop(large);
        assert_eq!(pace.taken_bytes.get(), 0);
    }
}
