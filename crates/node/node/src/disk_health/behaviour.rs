//! Detects failing disks from their behaviour in the pool: how many of their blocks had to be rebuilt, and their
//! latency compared with the other disks.
//!
//! A disk is flagged only if it is far worse than a healthy disk and than the other disks of its tier. Those carry
//! the same load, so load slows them all equally.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use crate::engine::{DiskReport, DiskState};
use gemel_message::{Message, message};

/// The observed behaviour of the disks.
#[derive(Default)]
pub struct DiskBehaviour {
    /// By disk ID.
    disks: BTreeMap<String, Record>,
}

#[derive(Default)]
struct Record {
    /// Samples of the cumulative error count over the last day.
    errors: VecDeque<(Instant, u64)>,
    /// Whether the disk has been out of service since the last sample.
    was_away: bool,
    /// The errors in the samples that its counter lost when it returned.
    carried: u64,
    /// Of all operations, and of reads alone: a disk's cache keeps its writes quick while its reads need retries.
    latencies: [Latency; 2],
}

#[derive(Default)]
struct Latency {
    /// Operation count and total time at the last poll.
    operations: (u64, Duration),
    /// Consecutive polls in which the disk was much slower than the others (`slow`), or was not (`well`).
    slow: u32,
    well: u32,
    /// While the disk is flagged as slow: its time per operation, and that of the others.
    slowness: Option<(Duration, Duration)>,
}

impl DiskBehaviour {
    /// Records the disks' counters. Returns the failing disks by ID, each with the reason.
    pub fn observe(&mut self, now: Instant, disks: &[DiskReport]) -> BTreeMap<String, Message> {
        let members: Vec<&DiskReport> = disks.iter().filter(|disk| disk.state == DiskState::Ok).collect();
        self.disks.retain(|id, _| disks.iter().any(|disk| disk.id == *id));
        // A disk that is away may return, and still has the errors of the last day then.
        for disk in disks.iter().filter(|disk| disk.state != DiskState::Ok) {
            let record = self.disks.entry(disk.id.clone()).or_default();
            record.latencies = Default::default();
            record.was_away = true;
            if record.errors.is_empty() {
                record.errors.push_back((now, disk.errors[0]));
            }
        }
        let lately: Vec<[Option<Duration>; 2]> = members
            .iter()
            .map(|disk| self.disks.entry(disk.id.clone()).or_default().note(now, disk))
            .collect();
        let mut blamed = BTreeMap::new();
        for (index, disk) in members.iter().enumerate() {
            let is_comparable = |other: usize| other != index && members[other].is_fast == disk.is_fast;
            let others = lately.iter().enumerate().filter(|(other, _)| is_comparable(*other));
            let Some(record) = self.disks.get_mut(&disk.id) else { continue };
            for (kind, latency) in record.latencies.iter_mut().enumerate() {
                let others = median(others.clone().filter_map(|(_, times)| times[kind]).collect());
                if let (Some(own), Some(others)) = (lately[index][kind], others) {
                    latency.compare(own, others);
                }
            }
            if let Some(reason) = record.failure_reason() {
                blamed.insert(disk.id.clone(), reason);
            }
        }
        blamed
    }

    /// Whether a disk is flagged as slow.
    pub fn is_slow(&self, disk: &DiskReport) -> bool {
        self.disks.get(&disk.id).is_some_and(|record| record.slowness().is_some())
    }
}

impl Record {
    /// Records one poll. Returns the mean of each latency.
    fn note(&mut self, now: Instant, disk: &DiskReport) -> [Option<Duration>; 2] {
        if std::mem::take(&mut self.was_away) {
            self.carried = self.errors.back().map_or(0, |(_, before)| before.saturating_sub(disk.errors[0]));
        }
        let errors = disk.errors[0] + self.carried;
        if self.errors.back().is_some_and(|(_, before)| *before > errors) {
            self.errors.clear(); // the counter was reset
        }
        while self.errors.get(1).is_some_and(|(at, _)| now.duration_since(*at) >= WINDOW) {
            self.errors.pop_front();
        }
        // The newest sample is overwritten until it is old enough to keep.
        let last = self.errors.len().checked_sub(2).and_then(|before| self.errors.get(before));
        if last.is_some_and(|(at, _)| now.duration_since(*at) < STEP) {
            self.errors.pop_back();
        }
        self.errors.push_back((now, errors));
        [self.latencies[0].note(disk.operations), self.latencies[1].note(disk.reads)]
    }

    fn slowness(&self) -> Option<(Duration, Duration)> {
        self.latencies.iter().find_map(|latency| latency.slowness)
    }

    fn failure_reason(&self) -> Option<Message> {
        let errors = match (self.errors.front(), self.errors.back()) {
            (Some((_, first)), Some((_, last))) => last - first,
            _ => 0,
        };
        if errors >= MANY_ERRORS {
            return Some(message!("disk-health-many-errors", count = errors));
        }
        let (own, others) = self.slowness()?;
        let (own, others) = (own.as_secs_f64() * 1e3, others.as_secs_f64() * 1e3);
        Some(message!("disk-health-slow", own = format!("{own:.0}"), others = format!("{others:.1}")))
    }
}

impl Latency {
    /// Returns the mean time per operation since the previous poll, if there were enough operations.
    fn note(&mut self, (count, busy): (u64, Duration)) -> Option<Duration> {
        let (count_before, busy_before) = std::mem::replace(&mut self.operations, (count, busy));
        let count = u32::try_from(count.checked_sub(count_before)?).ok()?;
        let busy = busy.checked_sub(busy_before)?;
        (count >= MIN_OPERATIONS).then(|| busy / count)
    }

    fn compare(&mut self, own: Duration, others: Duration) {
        if own >= SLOW && own >= others * TIMES_SLOWER {
            (self.slow, self.well) = (self.slow + 1, 0);
            if self.slow >= POLLS_TO_FLAG {
                self.slowness = Some((own, others));
            }
        } else {
            (self.slow, self.well) = (0, self.well + 1);
            if self.well >= POLLS_TO_CLEAR {
                self.slowness = None;
            }
        }
    }
}

fn median(mut times: Vec<Duration>) -> Option<Duration> {
    times.sort_unstable();
    times.get(times.len() / 2).copied()
}

/// The period over which errors are counted.
const WINDOW: Duration = Duration::from_secs(24 * 3600);
/// Interval between retained error samples.
const STEP: Duration = Duration::from_secs(600);
/// More errors per day than a healthy disk has: manufacturers specify fewer than one per 10^14 bits read.
const MANY_ERRORS: u64 = 100;
/// Minimum number of operations between two polls for a meaningful mean.
const MIN_OPERATIONS: u32 = 20;
/// A disk with a lower latency is never flagged as slow.
const SLOW: Duration = Duration::from_millis(50);
const TIMES_SLOWER: u32 = 8;
const POLLS_TO_FLAG: u32 = 30;
const POLLS_TO_CLEAR: u32 = 360;

#[cfg(test)]
mod tests {
    use super::super::POLL_INTERVAL;
    use super::*;

    struct Pool {
        now: Instant,
        conduct: DiskBehaviour,
        disks: Vec<DiskReport>,
    }

    impl Pool {
        fn new() -> Self {
            let disk = |n: u64| DiskReport { id: format!("disk{n}"), ..DiskReport::default() };
            Self { now: Instant::now(), conduct: DiskBehaviour::default(), disks: (0..3).map(disk).collect() }
        }

        /// Simulates one poll interval in which each disk did `count` operations of the given duration.
        fn poll(&mut self, count: u64, millis: [u64; 3]) -> Vec<String> {
            self.now += POLL_INTERVAL;
            for (disk, millis) in self.disks.iter_mut().zip(millis) {
                disk.operations.0 += count;
                disk.operations.1 += Duration::from_millis(millis * count);
            }
            self.conduct.observe(self.now, &self.disks).values().map(Message::to_string).collect()
        }
    }

    #[test]
    fn a_hard_disk_is_not_compared_with_the_fast_tier() {
        let mut pool = Pool::new();
        (pool.disks[0].is_fast, pool.disks[2].is_fast) = (true, true);
        for _ in 0..2 * POLLS_TO_FLAG {
            assert!(pool.poll(100, [1, 80, 1]).is_empty());
        }
    }

    #[test]
    fn a_disk_that_alone_is_slow_for_minutes_is_flagged_and_cleared() {
        let mut pool = Pool::new();
        let (well, slow) = ([5, 5, 5], [5, 400, 5]);
        for _ in 0..29 {
            assert!(pool.poll(100, slow).is_empty());
        }
        assert!(pool.poll(100, well).is_empty());
        for _ in 0..29 {
            assert!(pool.poll(100, slow).is_empty());
        }
        let blamed = "high latency: 400 ms per operation, compared with 5.0 ms on the other disks";
        assert_eq!(pool.poll(100, slow), [blamed]);
        assert!(pool.conduct.is_slow(&pool.disks[1]) && !pool.conduct.is_slow(&pool.disks[0]));
        assert_eq!(pool.poll(10, well), [blamed], "too little to tell");
        for _ in 0..359 {
            assert_eq!(pool.poll(100, well), [blamed]);
        }
        assert!(pool.poll(100, well).is_empty());
    }

    #[test]
    fn quick_writes_do_not_hide_slow_reads() {
        let mut pool = Pool::new();
        for _ in 0..POLLS_TO_FLAG {
            for (disk, millis) in pool.disks.iter_mut().zip([5, 250, 5]) {
                disk.reads = (disk.reads.0 + 30, disk.reads.1 + Duration::from_millis(30 * millis));
            }
            pool.poll(1000, [1, 8, 1]);
        }
        assert!(pool.conduct.is_slow(&pool.disks[1]) && !pool.conduct.is_slow(&pool.disks[0]));
    }

    #[test]
    fn load_makes_nobody_slow() {
        let mut pool = Pool::new();
        for _ in 0..100 {
            assert!(pool.poll(1000, [400, 380, 600]).is_empty());
            assert!(pool.poll(1000, [1, 40, 1]).is_empty(), "it is fast enough");
        }
    }

    #[test]
    fn errors_count_for_a_day() {
        let mut pool = Pool::new();
        let minutes = |pool: &mut Pool, count: u64| (0..6 * count).map(|_| pool.poll(0, [0; 3])).last();
        pool.disks[2].errors[0] = 70;
        assert_eq!(minutes(&mut pool, 10), Some(vec![]), "they were there at the start");
        pool.disks[2].errors[0] = 170;
        let blamed = "100 unreadable or corrupt blocks in 24 hours";
        assert_eq!(minutes(&mut pool, 1), Some(vec![blamed.to_owned()]));
        assert_eq!(minutes(&mut pool, 23 * 60), Some(vec![blamed.to_owned()]));
        assert_eq!(minutes(&mut pool, 2 * 60), Some(vec![]));
        assert!(pool.conduct.disks["disk2"].errors.len() < 200, "bounded");
        // The disk has been replaced.
        pool.disks[2].errors[0] = 0;
        assert_eq!(minutes(&mut pool, 1), Some(vec![]));
    }

    #[test]
    fn a_disk_that_returns_keeps_its_errors() {
        let mut pool = Pool::new();
        let mut poll = |state, errors| {
            (pool.disks[2].state, pool.disks[2].errors[0]) = (state, errors);
            pool.poll(0, [0; 3]).len()
        };
        // It is late at a start, which first observes the errors of a day ago.
        assert_eq!(
            [poll(DiskState::Missing, 0), poll(DiskState::Missing, 300), poll(DiskState::Ok, 300)],
            [0, 0, 1]
        );
        // Its counter starts again when it rejoins.
        assert_eq!(
            [poll(DiskState::Rebuilding, 0), poll(DiskState::Ok, 0), poll(DiskState::Ok, 1)],
            [0, 1, 1]
        );
    }
}
