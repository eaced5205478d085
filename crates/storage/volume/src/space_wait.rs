//! Lets a write that lacks space wait for snapshots that will give way, such as those of asynchronous replication.
//!
//! Their owner polls the volume, and deletes them when a write has been refused. Guarantees: a volume that nobody polls
//! refuses at once. All writes together wait at most [`MAX_WAIT`] for each snapshot that is taken.

use std::cell::Cell;
use std::time::Duration;

use super::Volume;
use super::device::DeviceError;
use gemel_base::runtime::Instant;
use gemel_store_api::BlockStore;

#[derive(Default)]
pub(super) struct SpaceWait {
    polled_at: Cell<Option<Instant>>,
    /// When the first write was refused after the last snapshot.
    began_at: Cell<Option<Instant>>,
    /// Whether a write has failed since the last poll.
    has_failed: Cell<bool>,
    /// The writes that are waiting. One that has got its space no longer counts, or the next snapshot would give way too.
    waiting_count: Cell<usize>,
}

/// Counts a write as waiting until it is dropped.
struct Waiting<'a>(&'a SpaceWait);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.waiting_count.set(self.0.waiting_count.get() - 1);
    }
}

impl SpaceWait {
    /// Notes a new snapshot, which may have to give way in its turn.
    pub(super) fn rearm(&self) {
        self.began_at.take();
    }

    /// Notes a refused write. Returns `None` if it should fail instead of waiting.
    fn refuse(&self, now: Instant) -> Option<Waiting<'_>> {
        if self.polled_at.get().is_none_or(|polled_at| now.since(polled_at) > MAX_POLL_INTERVAL) {
            return None;
        }
        let began_at = self.began_at.get().unwrap_or(now);
        self.began_at.set(Some(began_at));
        if now.since(began_at) >= MAX_WAIT {
            self.has_failed.set(true);
            return None;
        }
        self.waiting_count.set(self.waiting_count.get() + 1);
        Some(Waiting(self))
    }

    fn poll(&self, now: Instant) -> bool {
        self.polled_at.set(Some(now));
        self.has_failed.take() || self.waiting_count.get() > 0
    }
}

impl<S: BlockStore + 'static> Volume<S> {
    /// Whether a write is waiting for space, or has failed for lack of it since the last call. While the calls go on, such writes wait for the caller to
    /// delete snapshots.
    pub fn poll_starved(&self) -> bool {
        self.shared.space_wait.poll(self.shared.services.runtime.now())
    }

    /// Lets writes that lack space wait, as [`Self::poll_starved`] does, for a caller that learns of them otherwise.
    pub fn expect_relief(&self) {
        self.shared.space_wait.polled_at.set(Some(self.shared.services.runtime.now()));
    }

    /// Runs `work`, and repeats it while it lacks space that may be freed. It must hold no locks in between.
    pub(super) async fn with_space<T>(
        &self,
        work: impl AsyncFn() -> Result<T, DeviceError>,
    ) -> Result<T, DeviceError> {
        let runtime = &self.shared.services.runtime;
        let mut waiting = None;
        loop {
            match work().await {
                Err(DeviceError::OutOfSpace) if !self.shared.services.store.is_starved() => {
                    waiting.replace(
                        self.shared.space_wait.refuse(runtime.now()).ok_or(DeviceError::OutOfSpace)?,
                    );
                }
                outcome => return outcome,
            }
            runtime.sleep(PAUSE).await;
            // A close or a move must not wait for this.
            self.shared.gate.enter().ok_or(DeviceError::Gone)?;
        }
    }
}

/// Well below the time after which hosts abort a command.
const MAX_WAIT: Duration = Duration::from_secs(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(20);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_wait_only_while_polled_and_once_for_each_snapshot() {
        let (wait, at) = (SpaceWait::default(), |seconds: u64| Instant(seconds * 1_000_000_000));
        let waits = |seconds| wait.refuse(at(seconds)).is_some();
        assert!(!waits(1) && !wait.poll(at(1)));
        assert_eq!([2, 6, 7, 9].map(waits), [true, true, false, false]);
        assert!(wait.poll(at(9)) && !wait.poll(at(9)), "a failed write is reported once");
        wait.rearm();
        assert!(waits(10));
        wait.rearm();
        assert!(!waits(40), "the poller is gone");
    }

    #[test]
    fn a_write_that_has_got_its_space_is_not_reported() {
        let (wait, now) = (SpaceWait::default(), Instant(0));
        assert!(!wait.poll(now));
        let first = wait.refuse(now);
        assert!(wait.poll(now));
        // It is refused once more while the snapshots are being deleted.
        drop((wait.refuse(now), first));
        assert!(!wait.poll(now));
    }
}
