//! Hosts first: background work on the ordering thread runs in slices of some tens of microseconds.
//!
//! The event loop serves its sockets and disks between two slices. A lone write needs several turns of that loop, and would meet a
//! slice of every task in each. So while hosts send such writes, all tasks together get one slice for each write.

use std::cell::Cell;
use std::time::Duration;

use futures::future::{Either, select};
use gemel_base::runtime::{Instant, Runtime};
use gemel_base::signal::Signal;

/// Decides when the next slice may run.
#[derive(Default)]
pub struct Slices {
    /// Until when slices are rationed.
    rationed_until: Cell<Option<Instant>>,
    has_slice: Cell<bool>,
    changed: Signal,
}

impl Slices {
    /// Records that a batch of the hosts has begun. `is_lone` means that it is small, and that no background work is urgent.
    #[inline]
    pub fn note_batch(&self, is_lone: bool, now: Instant) {
        self.rationed_until.set(is_lone.then(|| now.after(MAX_GAP)));
        self.has_slice.set(true);
        self.changed.notify();
    }

    /// Ends a slice, and waits until the next one may begin.
    pub async fn next(&self, runtime: &dyn Runtime) {
        self.ration(runtime).await;
        runtime.give_way().await;
    }

    /// The same for work that waits for a disk in each slice.
    pub async fn ration(&self, runtime: &dyn Runtime) {
        // The time only moves later, so a timer that has not fired is still early enough.
        let mut timer = None;
        while let Some(until) = self.rationed_until.get().filter(|_| !self.has_slice.take()) {
            match until.since(runtime.now()) {
                Duration::ZERO => self.rationed_until.set(None),
                left => {
                    let tick = timer.take().unwrap_or_else(|| runtime.sleep(left));
                    if let Either::Left(((), tick)) = select(self.changed.wait(), tick).await {
                        timer = Some(tick);
                    }
                }
            }
        }
    }
}

/// Writes that are further apart are so slow, or so rare, that slices hardly delay them.
const MAX_GAP: Duration = Duration::from_millis(1);
