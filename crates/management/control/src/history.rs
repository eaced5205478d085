//! The node's recent performance, sampled for the console's charts.
//!
//! There are two ring buffers, of about 700 KiB at most: ten-second samples for an hour, and five-minute means for
//! thirty days. The second is also saved in the state directory, one line per sample, so that it survives a restart.
//! The file has at most twice as many lines as the ring has samples. Lost or damaged lines only leave gaps in a chart.

use std::collections::VecDeque;
use std::io::Write;
use std::path::{Path, PathBuf};

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::control::{Control, now_ms};
use gemel_base::sync::Mutex;
use gemel_node::engine::EngineReport;
use gemel_peer::authority::write_public;
use gemel_volume::statistics::OperationKind;

/// Sampling interval.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Number of fine samples kept.
const FINE: usize = 360;
/// Fine samples per coarse sample.
const FINE_PER_COARSE: usize = 30;
/// Number of coarse samples kept: thirty days.
const COARSE: usize = 8640;
/// The time that the coarse samples cover.
const KEPT_MS: u64 = COARSE as u64 * FINE_PER_COARSE as u64 * SAMPLE_INTERVAL.as_secs() * 1000;
/// Maximum number of samples in a chart.
const POINTS: usize = 360;
/// Name of the file.
const NAME: &str = "history.jsonl";
/// Upper bounds of latencies, as powers of two of nanoseconds.
const LATENCIES: std::ops::RangeInclusive<u32> = 14..=35;
/// The operations that are charted.
const KINDS: [OperationKind; 2] = [OperationKind::Read, OperationKind::Write];

/// Averages over one interval. Arrays have the value for reads, then for writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// End of the interval, in Unix milliseconds.
    pub time_ms: u64,
    /// Operations per second.
    pub operations: [f64; 2],
    /// Bytes per second.
    pub bytes: [f64; 2],
    /// 99th percentile latency in microseconds, or 0 if there were no operations.
    pub latency_us: [f64; 2],
    /// Median latency, likewise.
    pub median_us: [f64; 2],
    /// Share of the pool in use, from 0 to 1.
    pub pool_use: f64,
}

/// A node's recent samples, oldest first. Nodes exchange this as JSON, so fields may only be added.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// The node's name.
    pub node: String,
    /// The last hour.
    pub hour: Vec<Sample>,
    /// The last thirty days.
    pub month: Vec<Sample>,
}

/// The recorded samples.
pub struct History {
    // A lock because pages are rendered by tasks that may move between threads. Held only to copy samples.
    rings: Mutex<Rings>,
    file: PathBuf,
}

#[derive(Default)]
struct Rings {
    before: Option<(u64, Totals)>,
    fine: VecDeque<Sample>,
    pending: Vec<Sample>,
    coarse: VecDeque<Sample>,
    /// Number of lines in the file.
    lines: usize,
}

/// A pending update of the file.
enum FileUpdate {
    Append(Sample),
    /// The file has grown too long.
    Rewrite(Vec<Sample>),
}

/// Read and write totals since startup.
#[derive(Clone, Debug, Default, PartialEq)]
struct Totals {
    operations: [u64; 2],
    bytes: [u64; 2],
    /// Cumulative latency histograms: the number of operations within each bound.
    at_most: [Vec<u64>; 2],
}

impl History {
    /// Loads the saved history from the state directory.
    pub fn open(state_dir: &Path) -> Self {
        let file = state_dir.join(NAME);
        let rings = Mutex::new(Rings::load(&file, now_ms()));
        Self { rings, file }
    }

    /// Samples the node forever.
    pub async fn run(&self, control: &Control) {
        control
            .runner()
            .repeat(SAMPLE_INTERVAL, async || {
                if let Ok(report) = control.data_plane.report().await
                    && let Some(keep) = self.add(now_ms(), &report)
                {
                    let file = self.file.clone();
                    let kept = tokio::task::spawn_blocking(move || keep.apply(&file)).await;
                    if let Ok(Err(error)) = kept {
                        tracing::warn!(%error, "cannot save the performance history");
                    }
                }
            })
            .await;
    }

    /// This node's recent activity, labelled `node` and downsampled for a chart.
    pub fn activity(&self, node: &str) -> Activity {
        let rings = self.rings.lock();
        Activity { node: node.to_owned(), hour: downsampled(&rings.fine), month: downsampled(&rings.coarse) }
    }

    fn add(&self, now_ms: u64, report: &EngineReport) -> Option<FileUpdate> {
        let mut rings = self.rings.lock();
        let totals = Totals::of(report);
        let (before_ms, before) = rings.before.replace((now_ms, totals.clone()))?;
        let seconds = now_ms.saturating_sub(before_ms) as f64 / 1000.0;
        if seconds <= 0.0 {
            return None;
        }
        let pool_use = report.pool.used_bytes as f64 / report.pool.capacity_bytes.max(1) as f64;
        rings.push(Sample { time_ms: now_ms, pool_use, ..totals.since(&before, seconds) })
    }
}

impl Rings {
    /// Loads the file. Skips unreadable lines, expired samples, and samples in the future (after the clock was set
    /// back).
    fn load(file: &Path, now_ms: u64) -> Self {
        let text = gemel_service::files::read_or_set_aside(file).unwrap_or_default();
        let mut rings = Self::default();
        for line in text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
            rings.lines += 1;
            let Ok(sample) = serde_json::from_slice::<Sample>(line) else { continue };
            let last_ms = rings.coarse.back().map_or(0, |last: &Sample| last.time_ms);
            let is_kept = sample.time_ms > last_ms && sample.time_ms <= now_ms;
            if is_kept && now_ms - sample.time_ms <= KEPT_MS {
                keep(&mut rings.coarse, sample, COARSE);
            }
        }
        rings
    }

    fn push(&mut self, sample: Sample) -> Option<FileUpdate> {
        keep(&mut self.fine, sample, FINE);
        self.pending.push(sample);
        if self.pending.len() < FINE_PER_COARSE {
            return None;
        }
        let sample = mean(&self.pending);
        keep(&mut self.coarse, sample, COARSE);
        self.pending.clear();
        self.lines += 1;
        if self.lines <= 2 * COARSE {
            return Some(FileUpdate::Append(sample));
        }
        self.lines = self.coarse.len();
        Some(FileUpdate::Rewrite(self.coarse.iter().copied().collect()))
    }
}

impl FileUpdate {
    fn apply(self, file: &Path) -> std::io::Result<()> {
        match self {
            // The line break comes first, so that a line truncated by a crash does not corrupt the next one.
            Self::Append(sample) => {
                let line = format!("\n{}", serde_json::to_string(&sample)?);
                std::fs::File::options().create(true).append(true).open(file)?.write_all(line.as_bytes())
            }
            Self::Rewrite(samples) => {
                let mut lines = String::new();
                for sample in samples {
                    lines.push('\n');
                    lines.push_str(&serde_json::to_string(&sample)?);
                }
                write_public(file, &lines).map_err(std::io::Error::other)
            }
        }
    }
}

impl Totals {
    fn of(report: &EngineReport) -> Self {
        let mut totals = Self { at_most: KINDS.map(|_| vec![0; LATENCIES.count()]), ..Self::default() };
        for volume in &report.volumes {
            for (index, kind) in KINDS.into_iter().enumerate() {
                let done = volume.statistics.of(kind);
                totals.operations[index] += done.latency_ns.count();
                totals.bytes[index] += done.bytes;
                for (sum, exponent) in totals.at_most[index].iter_mut().zip(LATENCIES) {
                    *sum += done.latency_ns.count_at_most((1 << exponent) - 1);
                }
            }
        }
        totals
    }

    /// The activity since `before`, which was `seconds` ago. Totals drop when a volume is removed; that counts as zero.
    fn since(&self, before: &Self, seconds: f64) -> Sample {
        let mut sample = Sample::default();
        for index in 0..KINDS.len() {
            let count = self.operations[index].saturating_sub(before.operations[index]);
            sample.operations[index] = count as f64 / seconds;
            sample.bytes[index] = self.bytes[index].saturating_sub(before.bytes[index]) as f64 / seconds;
            let most_us = |percent: u64| {
                let most = self.at_most[index].iter().zip(&before.at_most[index]).zip(LATENCIES).find(
                    |((now, before), _)| count > 0 && now.saturating_sub(**before) * 100 >= count * percent,
                );
                most.map_or(0.0, |(_, exponent)| (1u64 << exponent) as f64 / 1000.0)
            };
            (sample.latency_us[index], sample.median_us[index]) = (most_us(99), most_us(50));
        }
        sample
    }
}

fn keep(ring: &mut VecDeque<Sample>, sample: Sample, most: usize) {
    if ring.len() == most {
        ring.pop_front();
    }
    ring.push_back(sample);
}

/// Downsamples evenly to the size of a chart, always including the newest sample.
fn downsampled(ring: &VecDeque<Sample>) -> Vec<Sample> {
    let step = ring.len().div_ceil(POINTS).max(1);
    ring.iter().skip(ring.len().saturating_sub(1) % step).step_by(step).copied().collect()
}

/// Combines samples: the mean of rates and medians, the maximum p99 latency, and the last pool usage.
fn mean(samples: &[Sample]) -> Sample {
    let count = samples.len().max(1) as f64;
    let mut mean = samples.last().copied().unwrap_or_default();
    for index in 0..KINDS.len() {
        mean.operations[index] = samples.iter().map(|sample| sample.operations[index]).sum::<f64>() / count;
        mean.bytes[index] = samples.iter().map(|sample| sample.bytes[index]).sum::<f64>() / count;
        mean.latency_us[index] = samples.iter().map(|sample| sample.latency_us[index]).fold(0.0, f64::max);
        let medians = samples.iter().map(|sample| sample.median_us[index]).filter(|median| *median > 0.0);
        mean.median_us[index] = medians.clone().sum::<f64>() / medians.count().max(1) as f64;
    }
    mean
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_base::units::VolumeId;
    use gemel_node::engine::VolumeReport;
    use gemel_volume::statistics::VolumeStatistics;

    fn report(latencies_us: &[u64]) -> EngineReport {
        let mut statistics = VolumeStatistics::default();
        latencies_us
            .iter()
            .for_each(|us| statistics.record(OperationKind::Write, 4096, Duration::from_micros(*us), false));
        let volume = VolumeReport {
            source: None,
            is_local: false,
            id: VolumeId(1),
            name: "v".to_owned(),
            sessions: 0,
            reserved_by: None,
            commands: 0,
            used_bytes: 0,
            snapshots: 0,
            snapshot_bytes: 0,
            moments: 0,
            kept_since_unix_ms: None,
            rollback: None,
            part: None,
            statistics,
        };
        let mut report = EngineReport { volumes: vec![volume], ..EngineReport::default() };
        (report.pool.used_bytes, report.pool.capacity_bytes) = (1, 4);
        report
    }

    #[test]
    fn rates_and_latencies_cover_one_interval() {
        let place = tempfile::tempdir().unwrap();
        let history = History::open(place.path());
        let mut latencies = vec![100; 50];
        assert!(history.add(1000, &report(&latencies)).is_none());
        latencies.extend([300; 90]);
        latencies.extend([3000; 10]);
        assert!(history.add(11_000, &report(&latencies)).is_none());
        let Activity { node, hour, month } = history.activity("a");
        assert_eq!((node.as_str(), hour.len(), month.len()), ("a", 1, 0));
        assert_eq!((hour[0].operations, hour[0].bytes), ([0.0, 10.0], [0.0, 40_960.0]));
        // The smallest powers of two of nanoseconds above 3 ms and 300 us.
        assert_eq!((hour[0].latency_us, hour[0].median_us), ([0.0, 4194.304], [0.0, 524.288]));
        assert_eq!(hour[0].pool_use, 0.25);
    }

    #[test]
    fn both_rings_are_bounded_and_a_volume_that_leaves_counts_as_nothing() {
        let place = tempfile::tempdir().unwrap();
        let history = History::open(place.path());
        for look in 0..20_000 {
            let _ = history.add(look * 10_000, &report(if look % 2 == 0 { &[100] } else { &[] }));
        }
        let rings = history.rings.lock();
        assert_eq!((rings.fine.len(), rings.coarse.len()), (FINE, 19_999 / FINE_PER_COARSE));
        assert!(rings.fine.iter().all(|sample| sample.operations[1] <= 0.1));
    }

    #[test]
    fn a_plot_gets_no_more_than_it_shows_and_the_newest() {
        for count in [0, 1, POINTS, POINTS + 1, 5000, COARSE] {
            let ring: VecDeque<_> =
                (0..count as u64).map(|time_ms| Sample { time_ms, ..Sample::default() }).collect();
            let shown = downsampled(&ring);
            assert!(shown.len() <= POINTS && shown.len() >= count.min(POINTS / 2), "{count}");
            assert_eq!(shown.last(), ring.back());
        }
    }

    #[test]
    fn a_restart_goes_on_with_what_was_kept_and_the_file_is_bounded() {
        let place = tempfile::tempdir().unwrap();
        let file = place.path().join(NAME);
        let now_ms = 100 * KEPT_MS;
        let sample = |time_ms| Sample { time_ms, pool_use: 0.5, ..Sample::default() };
        let day_ms = 24 * 3600 * 1000;
        let times = [now_ms - KEPT_MS - 1, now_ms - day_ms, now_ms - 2 * day_ms, now_ms - 1, now_ms + day_ms];
        times.into_iter().for_each(|time_ms| FileUpdate::Append(sample(time_ms)).apply(&file).unwrap());
        // A crash in the middle of a line, and another sample after it.
        let mut text = std::fs::read_to_string(&file).unwrap();
        text.push_str("\n{\"time_ms\":17");
        std::fs::write(&file, text).unwrap();
        FileUpdate::Append(sample(now_ms)).apply(&file).unwrap();
        let mut rings = Rings::load(&file, now_ms);
        let kept: Vec<u64> = rings.coarse.iter().map(|sample| sample.time_ms).collect();
        assert_eq!((kept, rings.lines), (vec![now_ms - day_ms, now_ms - 1, now_ms], 7));
        assert_eq!(rings.coarse[0], sample(now_ms - day_ms));

        for look in 0..2 * COARSE * FINE_PER_COARSE {
            if let Some(keep) = rings.push(sample(now_ms + look as u64)) {
                keep.apply(&file).unwrap();
            }
        }
        let lines = std::fs::read_to_string(&file).unwrap().lines().filter(|line| !line.is_empty()).count();
        assert!(lines <= 2 * COARSE && lines == rings.lines, "{lines}");
    }
}
