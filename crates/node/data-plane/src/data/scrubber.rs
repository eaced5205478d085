//! Scrubs a node's pool segment by segment, on a schedule or on request. A scrub resumes after a restart.
//!
//! The store verifies each segment and sets the pace. The pair repairs the blocks that parity cannot.

use std::cell::{Cell, OnceCell};
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Notify;

use super::blocking;
use super::disk_registry::{DiskRegistry, RegistryContents};
use super::encryption::Encryption;
use super::labels;
use gemel_array::SegmentIndex;
use gemel_message::{Message, ToMessage, message};
use gemel_node::disks::ScrubProgress;
use gemel_node::event_log::EventReporter;
use gemel_service::now_ms;
use gemel_store::{ScrubReport, Store};

/// Scrubs a pool.
pub struct Scrubber {
    store: Store,
    registry: Rc<DiskRegistry>,
    events: EventReporter,
    /// The interval between scheduled scrubs; `None` disables them.
    interval: Option<Duration>,
    wake: Notify,
    pub(super) pace: Cell<gemel_cluster::state::job::Pace>,
    /// The bytes for which the limit still asks for a rest.
    unpaid_bytes: Cell<u64>,
    /// Has the keys of the disks, if any are encrypted.
    pub(super) encryption: OnceCell<Rc<Encryption>>,
}

impl Scrubber {
    /// A scrubber that resumes at the position in the disk registry.
    pub fn new(
        store: Store,
        registry: Rc<DiskRegistry>,
        events: EventReporter,
        interval: Option<Duration>,
    ) -> Rc<Self> {
        Rc::new(Self {
            store,
            registry,
            events,
            interval,
            wake: Notify::new(),
            pace: Cell::default(),
            unpaid_bytes: Cell::default(),
            encryption: OnceCell::new(),
        })
    }

    /// Starts a scrub, unless one is running.
    pub async fn start(&self) -> Result<(), Message> {
        let begin = |stored: &mut RegistryContents| {
            let scrub = &mut stored.scrub;
            if !scrub.is_running {
                stored.scrub_stopped_unix_ms = None;
                let ScrubProgress { finished_unix_ms, first_seen_unix_ms, .. } = *scrub;
                *scrub = ScrubProgress {
                    is_running: true,
                    started_unix_ms: Some(now_ms()),
                    finished_unix_ms,
                    first_seen_unix_ms,
                    ..ScrubProgress::default()
                };
            }
        };
        self.registry.change(begin).await?;
        self.wake.notify_one();
        Ok(())
    }

    /// Stops the running scrub. Its results so far are kept.
    pub async fn stop(&self) -> Result<(), Message> {
        let stop = |stored: &mut RegistryContents| {
            if std::mem::take(&mut stored.scrub.is_running) {
                stored.scrub_stopped_unix_ms = Some(now_ms());
            }
        };
        self.registry.change(stop).await
    }

    /// Runs scrubs when they are due, while the pool is online.
    pub async fn run(self: Rc<Self>) {
        self.drop_read_only_spares().await;
        while !self.store.is_offline() {
            let worked = if self.registry.pages().scrub.is_running {
                self.scrub_some().await
            } else {
                self.wait_until_due().await
            };
            if let Err(error) = worked {
                // Just retry: the status shows the progress, and nothing depends on the scrub.
                tracing::warn!(%error, "the scrub failed and will be retried");
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    async fn wait_until_due(&self) -> Result<(), Message> {
        let scrub = self.registry.pages().scrub;
        let Some(interval) = self.interval else {
            self.wake.notified().await;
            return Ok(());
        };
        // A scrub that was stopped may have outlasted the interval.
        let since = self
            .registry
            .pages()
            .scrub_stopped_unix_ms
            .or(scrub.started_unix_ms)
            .or(scrub.first_seen_unix_ms);
        let Some(since) = since else {
            return self.registry.change(|pages| pages.scrub.first_seen_unix_ms = Some(now_ms())).await;
        };
        let passed = Duration::from_millis(now_ms().saturating_sub(since));
        // A time in the future is from a clock that was wrong, and says nothing.
        if passed >= interval || Duration::from_millis(since.saturating_sub(now_ms())) > MAX_CLOCK_STEP {
            return self.start().await;
        }
        // Recheck periodically, because the clock may be adjusted.
        let wait = (interval - passed).min(MAX_WAIT);
        let _ = tokio::time::timeout(wait, self.wake.notified()).await;
        Ok(())
    }

    /// Scrubs until it is time to save the progress.
    async fn scrub_some(&self) -> Result<(), Message> {
        let ScrubProgress { next_segment: mut next, started_unix_ms, .. } = self.registry.pages().scrub;
        let count = self.store.array().geometry().segment_count;
        let (mut report, began, is_last) =
            (ScrubReport::default(), tokio::time::Instant::now(), next >= count);
        // A scrub may take days, and a restart may come at any time.
        if next == 0 && !self.pace.get().is_paused || is_last {
            let encryption = self.encryption.get().map(Rc::as_ref);
            report = labels::scrub(self.store.array(), &self.registry, encryption).await?;
        }
        while next < count && began.elapsed() < SAVE_AFTER && self.registry.pages().scrub.is_running {
            let pace = self.pace.get();
            if pace.is_paused
                || pace.bytes_per_second > 0 && self.unpaid_bytes.get() >= pace.bytes_per_second / 10
            {
                tokio::time::sleep(Duration::from_millis(100)).await;
                self.unpaid_bytes.update(|bytes| bytes.saturating_sub(pace.bytes_per_second / 10));
                continue;
            }
            let found =
                self.store.scrub_in_turn(SegmentIndex(next)).await.map_err(|error| error.to_message())?;
            let bytes = found.checked_blocks * gemel_base::units::BLOCK_SIZE as u64;
            self.unpaid_bytes.update(|unpaid| if pace.bytes_per_second > 0 { unpaid + bytes } else { 0 });
            report.add(found);
            next += 1;
        }
        self.registry
            .change(|pages| {
                let scrub = &mut pages.scrub;
                if scrub.started_unix_ms != started_unix_ms {
                    return; // another scrub has started meanwhile
                }
                scrub.next_segment = next;
                scrub.checked_blocks += report.checked_blocks;
                scrub.found += report.found;
                scrub.repaired += report.repaired;
                scrub.unrecoverable += report.unrecoverable.len() as u64;
                for (volume, address) in &report.unrecoverable {
                    if scrub.first_unrecoverable.len() < MAX_LISTED {
                        scrub.first_unrecoverable.push((volume.0, address.0));
                    }
                }
            })
            .await?;
        if is_last { self.finish(started_unix_ms).await } else { Ok(()) }
    }

    /// Completes the scrub that started at `started_unix_ms`, unless it was stopped.
    async fn finish(&self, started_unix_ms: Option<u64>) -> Result<(), Message> {
        // A restart must not depend on unreadable data, and the scrub does not see all the data that a restart reads.
        self.store.renew_checkpoint().await.map_err(|error| error.to_message())?;
        self.check_spares().await;
        let mut has_ended = false;
        let end = |pages: &mut RegistryContents| {
            let scrub = &mut pages.scrub;
            has_ended = scrub.is_running && scrub.started_unix_ms == started_unix_ms;
            if has_ended {
                scrub.is_running = false;
                scrub.finished_unix_ms = Some(now_ms());
            }
        };
        self.registry.change(end).await?;
        if has_ended {
            self.report_finished();
        }
        Ok(())
    }

    /// Reports and drops the spares that are write-protected.
    async fn drop_read_only_spares(&self) {
        let array = self.store.array();
        for path in array.spares().into_iter().map(|spare| spare.path) {
            if blocking::is_read_only(path.as_ref()).await && array.remove_spare(&path) {
                let message = message!("pool-spare-unusable", path, error = message!("disk-write-protected"));
                self.events.log_warning("spare-unusable", message, &[]);
            }
        }
    }

    /// Reports and drops the spares that cannot be read or written.
    async fn check_spares(&self) {
        self.drop_read_only_spares().await;
        let array = self.store.array();
        array.check_spares().await;
        let Some(encryption) = self.encryption.get() else { return };
        let paths = Vec::from_iter(array.spares().into_iter().map(|spare| spare.path));
        for (path, error) in encryption.unreadable(&paths, SPARE_TIMEOUT).await {
            if array.remove_spare(&path) {
                self.events.log_warning("spare-unusable", message!("pool-spare-unusable", path, error), &[]);
            }
        }
    }

    fn report_finished(&self) {
        let scrub = self.registry.pages().scrub;
        let message = message!(
            "pool-scrub-finished",
            checked = scrub.checked_blocks,
            damaged = scrub.found,
            repaired = scrub.repaired,
            unrecoverable = scrub.unrecoverable
        );
        match scrub.found {
            0 => self.events.log_info("scrub-finished", message, &[]),
            _ => self.events.log_warning("scrub-finished", message, &[]),
        }
    }
}

/// How often the progress is saved.
const SAVE_AFTER: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(10);
const MAX_WAIT: Duration = Duration::from_secs(60);
/// An idle hard disk may have to spin up.
const SPARE_TIMEOUT: Duration = Duration::from_secs(60);
/// A correction of the clock by less does not start a scrub.
const MAX_CLOCK_STEP: Duration = Duration::from_secs(86_400);
/// Maximum number of unrecoverable blocks that are listed.
const MAX_LISTED: usize = 32;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use gemel_array::superblock::{LogKey, Uuid};
    use gemel_array::{Array, FormatOptions};
    use gemel_base::buffer::BufferPool;
    use gemel_base::event::discard;
    use gemel_disk::Disk;
    use gemel_node::event_log;
    use gemel_node::state_directory::StateDirectory;
    use gemel_store::StoreOptions;
    use gemel_testkit::disk::SimulatedDisk;
    use gemel_testkit::executor::Executor;
    use gemel_testkit::medium::SimulatedMedium;

    #[test]
    fn a_scrub_that_has_outlasted_the_interval_stays_stopped() {
        let executor = Executor::new(1);
        let open = async {
            let world = executor.world("node");
            let disks: Vec<Rc<dyn Disk>> =
                vec![SimulatedDisk::open(&SimulatedMedium::new("disk", 64 << 20, 1), world.clone())];
            let options = FormatOptions { segment_bytes: Some(256 << 10), ..FormatOptions::default() };
            Array::format(&disks, &options, Uuid([1; 16]), LogKey([2; 16])).await.unwrap();
            let (array, _) = Array::open(disks, world.clone(), BufferPool::new(0), discard()).await.unwrap();
            Store::open(array, world, StoreOptions::default(), discard()).await.unwrap().0
        };
        let (store, place) = (executor.block_on(open).unwrap(), tempfile::tempdir().unwrap());
        let state = Arc::new(StateDirectory::open(&place.path().join("state")).unwrap());
        let (events, ..) = event_log::open(state, 100).unwrap();
        let restart = || {
            let registry = Rc::new(DiskRegistry::open(place.path()).unwrap());
            Scrubber::new(store.clone(), registry, events.clone(), Some(Duration::from_secs(3600)))
        };
        gemel_threads::event_loop().unwrap().block_on(async {
            let old =
                ScrubProgress { is_running: true, started_unix_ms: Some(1), ..ScrubProgress::default() };
            let first = restart();
            first.registry.change(|pages| pages.scrub = old).await.unwrap();
            first.stop().await.unwrap();
            for scrubber in [first, restart()] {
                scrubber.wake.notify_one();
                scrubber.wait_until_due().await.unwrap();
                assert!(!scrubber.registry.pages().scrub.is_running);
            }
        });
    }
}
