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
    /// Whether a write was refused since the last poll.
    is_starved: Cell<bool>,
}

impl SpaceWait {
    /// Notes a new snapshot, which may have to give way in its turn.
    pub(super) fn rearm(&self) {
        self.began_at.take();
    }

    /// Notes a refused write. Returns whether it should wait.
    fn refuse(&self, now: Instant) -> bool {
        if self.polled_at.get().is_none_or(|polled_at| now.since(polled_at) > MAX_POLL_INTERVAL) {
            return false;
        }
        self.is_starved.set(true);
        let began_at = self.began_at.get().unwrap_or(now);
        self.began_at.set(Some(began_at));
        now.since(began_at) < MAX_WAIT
    }
}

impl<S: BlockStore + 'static> Volume<S> {
    /// Whether a write has lacked space since the last call. While the calls go on, such writes wait for the caller to
    /// delete snapshots.
    #[doc(hidden)]
    #[must_use]
    pub fn poll_starved(&self) -> bool {
        let wait = &self.shared.space_wait;
        wait.polled_at.set(Some(self.shared.services.runtime.now()));
        wait.is_starved.take()
    }

    /// Runs `work`, and repeats it while it lacks space that may be freed. It must hold no locks in between.
    pub(super) async fn with_space<T>(
        &self,
        work: impl AsyncFn() -> Result<T, DeviceError>,
    ) -> Result<T, DeviceError> {
        let runtime = &self.shared.services.runtime;
        loop {
            match work().await {
                Err(DeviceError::OutOfSpace) if self.shared.space_wait.refuse(runtime.now()) => {}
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
        assert!(!wait.refuse(at(1)) && !wait.is_starved.get());
        wait.polled_at.set(Some(at(1)));
        assert_eq!([2, 6, 7, 9].map(|seconds| wait.refuse(at(seconds))), [true, true, false, false]);
        wait.rearm();
        assert!(wait.refuse(at(10)) && wait.is_starved.get());
        wait.rearm();
        assert!(!wait.refuse(at(40)), "the poller is gone");
    }
}
