//! The results of a benchmark, as JSON and as text. The JSON fields are a stable interface.

use std::fmt::Write;

use serde::Serialize;

use super::cases::Case;
use super::diagnosis::{Diagnosis, Observation};
use super::figures::NodeFigures;
use crate::show::table;
use gemel_load::Measurement;
use gemel_rpc::size::show as size;

/// The results of all cases.
#[derive(Debug, Serialize)]
pub struct Report {
    pub(super) cluster: String,
    /// When the benchmark ended, in RFC 3339 format.
    pub(super) time: String,
    pub(super) volume: String,
    pub(super) size_bytes: u64,
    pub(super) temporary: bool,
    pub(super) mirrored: bool,
    /// The node that served the volume.
    pub(super) node: String,
    pub(super) portal: String,
    pub(super) cases: Vec<CaseResult>,
    /// Reasons to distrust the results.
    pub(super) notes: Vec<String>,
}

#[derive(Debug, Serialize)]
pub struct CaseResult {
    name: &'static str,
    #[serde(skip)]
    title: &'static str,
    block_bytes: u32,
    queue_depth: usize,
    write_percent: u8,
    seconds: f64,
    iops: f64,
    bytes_per_second: f64,
    latency_mean_us: f64,
    latency_p99_us: f64,
    /// The estimated share of the accessed range that held data.
    written_percent: u32,
    #[serde(flatten)]
    diagnosis: Diagnosis,
    generator_busy: f64,
    primary: Option<NodeFigures>,
    replica: Option<NodeFigures>,
}

impl Report {
    /// A table of the cases, followed by the limit of each and the notes.
    pub fn text(&self) -> String {
        let Self { volume, node, portal, .. } = self;
        let kind = if self.mirrored { "mirrored" } else { "local" };
        let usage = if self.temporary { "temporary" } else { "only read" };
        let mut text = format!(
            "Volume {volume} ({}, {kind}, {usage}) on node {node}, through {portal}\n\n",
            size(self.size_bytes)
        );
        let row = |case: &CaseResult| {
            vec![
                case.title.to_owned(),
                format!("{:.0}", case.iops),
                format!("{:.1}", case.bytes_per_second / f64::from(1 << 20)),
                format!("{:.2}", case.latency_mean_us / 1000.0),
                format!("{:.2}", case.latency_p99_us / 1000.0),
                case.primary
                    .as_ref()
                    .and_then(|node| node.cache_hit_percent)
                    .map_or("-".to_owned(), |percent| format!("{percent} %")),
                case.diagnosis.limit.title().to_owned(),
            ]
        };
        text += &table(
            &["CASE", "IOPS", "MiB/s", "MEAN ms", "P99 ms", "CACHED", "LIMIT"],
            self.cases.iter().map(row),
        );
        for CaseResult { title, diagnosis: Diagnosis { reason, advice, .. }, .. } in &self.cases {
            let _ = write!(text, "\n{title}\n  {reason}\n  {advice}\n");
        }
        for note in &self.notes {
            let _ = write!(text, "\n{note}\n");
        }
        text
    }
}

impl CaseResult {
    /// Collects what is known about a case.
    pub fn new(
        case: &Case,
        measurement: &Measurement,
        written_percent: u32,
        diagnosis: Diagnosis,
        seen: Observation,
    ) -> Self {
        Self {
            name: case.name,
            title: case.title,
            block_bytes: case.workload.block_bytes,
            queue_depth: case.workload.queue_depth,
            write_percent: case.workload.write_percent,
            seconds: measurement.elapsed.as_secs_f64(),
            iops: seen.iops,
            bytes_per_second: measurement.bytes_per_second(),
            latency_mean_us: seen.latency_us,
            latency_p99_us: measurement.latency(0.99).as_secs_f64() * 1e6,
            written_percent,
            diagnosis,
            generator_busy: seen.generator_busy,
            primary: seen.primary,
            replica: seen.replica,
        }
    }
}

/// A warning if any case read mostly unwritten blocks.
pub(crate) fn unwritten_note(cases: &[CaseResult]) -> Option<String> {
    let sparse: Vec<_> =
        cases.iter().filter(|case| case.written_percent < 50).map(|case| case.title).collect();
    (!sparse.is_empty()).then(|| {
        format!(
            "These cases read mostly unwritten blocks, which need no disk, so their results are too high: {}.",
            sparse.join("; ")
        )
    })
}
