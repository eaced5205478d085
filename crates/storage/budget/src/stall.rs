//! Detects that writes wait without progress, whatever the cause.

use std::cell::Cell;
use std::time::Duration;

use gemel_base::runtime::Instant;

/// Watches the progress of waiting writes.
#[derive(Default)]
pub struct WriteStall {
    last: Cell<Option<(Progress, Instant)>>,
    /// For how long no host write has settled, and for how long no disk has completed a write either.
    waited: Cell<(Duration, Duration)>,
}

/// Counters that grow while writes get on.
#[derive(Clone, Copy)]
pub struct Progress {
    /// Grows when a host's write settles.
    pub settled: u64,
    /// Grows with each write of a disk, also for the work that makes space for hosts.
    pub disk_writes: u64,
}

impl WriteStall {
    /// Takes a sample, which is `None` while no write waits. Returns whether writes are stalled.
    pub fn observe(&self, progress: Option<Progress>, now: Instant) -> bool {
        let before = self.last.replace(progress.map(|progress| (progress, now)));
        let (for_hosts, for_disks) = match before.zip(progress) {
            Some(((before, then), progress)) if before.settled == progress.settled => {
                // If the process itself was held up, the writes had no chance either.
                let (step, (for_hosts, for_disks)) = (now.since(then).min(MAX_STEP), self.waited.get());
                (
                    for_hosts + step,
                    if before.disk_writes == progress.disk_writes {
                        for_disks + step
                    } else {
                        Duration::ZERO
                    },
                )
            }
            _ => Default::default(),
        };
        // A stall ends only when a host's write settles.
        let for_hosts = if for_disks >= IDLE_LIMIT { for_hosts.max(BUSY_LIMIT) } else { for_hosts };
        self.waited.set((for_hosts, for_disks));
        for_hosts >= BUSY_LIMIT
    }
}

/// How long writes may wait while the disks write nothing, and while they do.
const IDLE_LIMIT: Duration = Duration::from_secs(2);
const BUSY_LIMIT: Duration = Duration::from_secs(10);
const MAX_STEP: Duration = Duration::from_millis(250);

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of samples, `step_ms` apart, after which a stall is reported.
    fn samples_until_stalled(step_ms: u64, progress: impl Fn(u64) -> Option<Progress>) -> Option<u64> {
        let stall = WriteStall::default();
        (0..1000).find(|n| stall.observe(progress(*n), Instant(n * step_ms * 1_000_000)))
    }

    #[test]
    fn writes_may_wait_longer_while_the_disks_work_for_them() {
        let at = |settled, disk_writes| Some(Progress { settled, disk_writes });
        assert_eq!(samples_until_stalled(100, |_| at(0, 0)), Some(20));
        assert_eq!(samples_until_stalled(100, |n| at(0, n)), Some(100));
        assert_eq!(samples_until_stalled(100, |n| at(n / 15, 0)), None);
        assert_eq!(samples_until_stalled(100, |_| None), None);
        assert_eq!(samples_until_stalled(60_000, |_| at(0, 0)), Some(8));
    }
}
