//! `/metrics`: the data plane's report and the cluster status, in the Prometheus text format.

use std::collections::BTreeSet;

use prometheus::TextEncoder;
use prometheus::proto::{self, LabelPair, Metric, MetricFamily, MetricType};

use gemel_base::histogram::Histogram;
use gemel_node::engine::{
    DiskState, EngineReport, FastTierReport, PerformanceReport, PoolReport, VolumeReport,
};
use gemel_rpc::json::name;
use gemel_rpc::management::{
    Checks, Health, NodeState, ReadCache, Replication, Severity, Status, VolumeState, WitnessState,
};
use gemel_volume::statistics::{OperationKind, OperationStatistics};

/// Upper bounds of the latency buckets, as powers of two of nanoseconds (16 us to 34 s). The histogram's counts are
/// exact at these bounds.
const LATENCY_BUCKETS: std::ops::RangeInclusive<u32> = 14..=35;
/// A boundary of the histograms.
const SLOW_NS: u64 = 1 << 27;

/// Renders the report and the status as metrics.
pub fn page(report: &EngineReport, status: &Status) -> String {
    render(report, status, false)
}

/// The same for thousands of volumes: latency histograms are for the whole node, and a volume has only its reads and writes.
pub(crate) fn compact_page(report: &EngineReport, status: &Status) -> String {
    render(report, status, true)
}

/// The checks, and those of their measurements that the page lacks.
pub(crate) fn checks(checks: &Checks) -> String {
    let mut page = Page::default();
    let states = checks.checks.iter().map(|check| (vec![label("check", &check.name)], check.state.into()));
    page.gauge("gemel_check_state", "0 ok, 1 warning, 2 critical, as in `gemel check`.", states);
    page.gauge("gemel_time_seconds", "The node's clock.", unlabelled(checks.time_ms / 1000));
    for (name, subject, help) in [
        ("snapshot_age_seconds", Some("volume"), "Age of the newest snapshot of a volume with a schedule."),
        ("scrub_age_seconds", None, "Time since the last complete scrub."),
        ("rehearsal_age_seconds", Some("label"), "Time since the last recovery rehearsal that has passed."),
        ("token_left_seconds", None, "Time until the next API token expires."),
        ("alert_recipients", None, "Recipients of alerts by mail or webhook."),
    ] {
        let own = checks.measurements.iter().filter(|measurement| measurement.name == name);
        let series = own.map(|measurement| {
            (Vec::from_iter(subject.map(|subject| label(subject, &measurement.about))), measurement.value)
        });
        page.gauge(&format!("gemel_{name}"), help, series);
    }
    page.text
}

fn render(report: &EngineReport, status: &Status, is_compact: bool) -> String {
    let mut page = Page::default();
    cluster(&mut page, status);
    replication(&mut page, status);
    volumes(&mut page, report, is_compact);
    pool(&mut page, report);
    restripe(&mut page, &report.pool);
    tiers(&mut page, &report.pool);
    performance(&mut page, &report.performance);
    read_cache(&mut page, status);
    compression(&mut page, status);
    iscsi(&mut page, report);
    process(&mut page);
    page.text
}

/// The cluster's state, as in `gemel status`.
fn cluster(page: &mut Page, status: &Status) {
    let health = match status.health() {
        Health::Ok => 0,
        Health::Degraded => 1,
        Health::Down | Health::Unspecified => 2,
    };
    page.gauge(
        "gemel_health",
        "0 healthy, 1 redundancy reduced or another alert, 2 service lost.",
        unlabelled(health),
    );
    // Alerts may differ only in their texts, and a series must not repeat.
    let mut seen = BTreeSet::new();
    let distinct = status
        .attention
        .iter()
        .filter(|&item| seen.insert((&item.kind, item.severity, &item.about, &item.node)));
    let attention = distinct.map(|item| {
        let labels = vec![
            label("kind", &item.kind),
            label("severity", &name::<Severity>(item.severity)),
            label("about", &item.about),
            label("node", &item.node),
        ];
        (labels, 1)
    });
    page.gauge("gemel_attention", "Active alerts; docs/manual/runbook.md explains each kind.", attention);
    let member = |name: &str, is_reachable: bool| (vec![label("member", name)], u64::from(is_reachable));
    let nodes = status.nodes.iter().map(|node| member(&node.name, node.state() != NodeState::Down));
    let witness = status.witness.iter().map(|witness| member("witness", witness.state() == WitnessState::Up));
    page.gauge("gemel_member_reachable", "Whether the node or witness is reachable.", nodes.chain(witness));
    let volumes = || status.volumes.iter();
    let sizes = volumes().map(|it| (volume_label(&it.name), it.size_bytes));
    page.gauge("gemel_volume_size_bytes", "Volume size as seen by hosts.", sizes);
    let served = volumes().map(|it| (volume_label(&it.name), u64::from(it.state() != VolumeState::Offline)));
    page.gauge("gemel_volume_served", "Whether a node serves the volume.", served);
    let in_sync = volumes().map(|it| (volume_label(&it.name), u64::from(it.state() == VolumeState::InSync)));
    page.gauge("gemel_volume_in_sync", "Whether all replicas of the volume are in sync.", in_sync);
    let protected = volumes().filter_map(|it| Some((volume_label(&it.name), u64::from(it.protected?))));
    page.gauge(
        "gemel_volume_protected",
        "Whether the volume has a schedule, a window or unpaused replication, or needs none.",
        protected,
    );
    let left = volumes().filter_map(|it| {
        let resync = it.resync.as_ref()?;
        Some((volume_label(&it.name), resync.to_copy_bytes.saturating_sub(resync.copied_bytes)))
    });
    page.gauge("gemel_volume_resync_left_bytes", "Bytes that remain to be resynced.", left);
}

fn replication(page: &mut Page, status: &Status) {
    let each = |value: fn(&Replication) -> Option<u64>| -> Vec<Series> {
        let series = |replication: &Replication| {
            let labels = vec![
                label("volume", &replication.volume),
                label("remote", &replication.remote),
                label("role", &replication.role),
            ];
            Some((labels, value(replication)?))
        };
        status.volumes.iter().filter_map(|volume| series(volume.replication.as_ref()?)).collect()
    };
    let help = "Age of the last recovery point.";
    page.gauge("gemel_replication_age_seconds", help, each(|replication| replication.age_seconds));
    let help = "Age of the last recovery point at which an alert is raised.";
    page.gauge(
        "gemel_replication_objective_seconds",
        help,
        each(|replication| Some(replication.objective_seconds)),
    );
    let help = "Offset of the transfer in progress, in percent of the volume.";
    page.gauge(
        "gemel_replication_transfer_percent",
        help,
        each(|replication| Some(replication.transfer?.percent.into())),
    );
    let help = "Bytes that the volume's primary has sent or received, after compression.";
    page.counter("gemel_replication_bytes_total", help, each(|replication| Some(replication.wire_bytes)));
}

fn volumes(page: &mut Page, report: &EngineReport, is_compact: bool) {
    let each = |value: fn(&VolumeReport) -> u64| -> Vec<Series> {
        report.volumes.iter().map(|volume| (volume_label(&volume.name), value(volume))).collect()
    };
    let used = each(|volume| volume.used_bytes);
    page.gauge("gemel_volume_used_bytes", "Bytes of mapped blocks, before parity.", used);
    page.gauge("gemel_volume_sessions", "Sessions logged in to the volume.", each(|volume| volume.sessions));
    if !is_compact {
        page.gauge("gemel_volume_commands", "Commands in progress.", each(|volume| volume.commands));
    }
    for kind in OperationKind::ALL {
        let metric = |suffix: &str| format!("gemel_volume_{}_{suffix}", kind.name());
        let totals: Vec<_> =
            report.volumes.iter().map(|volume| (&volume.name, volume.statistics.of(kind))).collect();
        let each = |value: fn(&OperationStatistics) -> u64| -> Vec<Series> {
            totals.iter().map(|(volume, totals)| (volume_label(volume), value(totals))).collect()
        };
        let mut all = Histogram::default();
        totals.iter().for_each(|(_, totals)| all.merge(&totals.latency_ns));
        let help = "Time from receiving a command to its completion.";
        page.family(
            &format!("gemel_{}_latency_seconds", kind.name()),
            help,
            MetricType::HISTOGRAM,
            vec![latency(Vec::new(), &all)],
        );
        let rare =
            |series: Vec<Series>| series.into_iter().filter(move |(_, count)| *count > 0 || !is_compact);
        page.counter(&metric("errors_total"), "Failed operations.", rare(each(|totals| totals.errors)));
        if is_compact && !["read", "write"].contains(&kind.name()) {
            continue;
        }
        page.counter(&metric("operations_total"), "Completed operations.", each(|totals| totals.operations));
        page.counter(&metric("bytes_total"), "Bytes of successful operations.", each(|totals| totals.bytes));
        let slow = each(|totals| totals.latency_ns.count() - totals.latency_ns.count_at_most(SLOW_NS - 1));
        // An alert rule needs the series before the first slow write.
        let slow = slow.into_iter().filter(|(_, count)| *count > 0 || !is_compact || kind.name() == "write");
        page.counter(&metric("slow_total"), "Operations that took longer than 134 ms.", slow);
        let time = each(|totals| totals.latency_ns.sum() / 1000).into_iter();
        let time = time.map(|(labels, micros)| counter(labels, micros as f64 / 1e6)).collect();
        page.family(&metric("seconds_total"), "Sum of the operations' latencies.", MetricType::COUNTER, time);
        if !is_compact {
            let latencies = totals
                .iter()
                .map(|(volume, totals)| latency(volume_label(volume), &totals.latency_ns))
                .collect();
            page.family(&metric("latency_seconds"), help, MetricType::HISTOGRAM, latencies);
        }
    }
}

fn pool(page: &mut Page, report: &EngineReport) {
    let pool = &report.pool;
    page.gauge("gemel_pool_online", "Whether the pool is online.", unlabelled(u64::from(!pool.offline)));
    page.gauge(
        "gemel_pool_capacity_bytes",
        "Capacity available to volumes.",
        unlabelled(pool.capacity_bytes),
    );
    page.gauge("gemel_pool_used_bytes", "Capacity in use.", unlabelled(pool.used_bytes));
    let redundancy = unlabelled(u64::from(pool.redundancy));
    page.gauge("gemel_pool_redundancy_disks", "Disks that can fail without data loss.", redundancy);
    let cleaned = unlabelled(pool.cleaned_bytes);
    page.counter("gemel_pool_cleaned_bytes_total", "Bytes moved by the cleaner.", cleaned);
    let repaired = unlabelled(pool.repaired_blocks);
    page.counter("gemel_pool_repaired_blocks_total", "Blocks rebuilt from parity.", repaired);
    let is_up = |state| matches!(state, DiskState::Ok | DiskState::Rebuilding | DiskState::Spare);
    let up = pool.disks.iter().map(|disk| (vec![label("disk", &disk.id)], u64::from(is_up(disk.state))));
    page.gauge("gemel_disk_up", "Whether the disk is in service.", up);
    let errors = pool.disks.iter().flat_map(|disk| {
        let counts = ["read", "write", "checksum"].into_iter().zip(disk.errors);
        counts.map(move |(kind, count)| (vec![label("disk", &disk.id), label("kind", kind)], count))
    });
    page.counter("gemel_disk_errors_total", "Disk errors by kind.", errors);
}

fn restripe(page: &mut Page, pool: &PoolReport) {
    let is_running = unlabelled(u64::from(pool.restripe.is_some()));
    page.gauge("gemel_pool_restriping", "Whether data is being restriped after an expansion.", is_running);
    let left = pool.restripe.map_or(0, |restripe| restripe.total_bytes.saturating_sub(restripe.done_bytes));
    page.gauge("gemel_pool_restripe_left_bytes", "Bytes that remain to be restriped.", unlabelled(left));
    let estimate = pool.restripe.and_then(|restripe| restripe.remaining);
    let estimate = estimate.map(|remaining| (Vec::new(), remaining.as_secs()));
    page.gauge("gemel_pool_restripe_left_seconds", "Estimated time until the restripe ends.", estimate);
}

/// The kinds of disks, and the fast tier. Its metrics have no series in a pool without one.
fn tiers(page: &mut Page, pool: &PoolReport) {
    let hard_disks = unlabelled(u64::from(pool.has_hard_disks));
    page.gauge("gemel_pool_rotational", "Whether the disks were detected as hard disks.", hard_disks);
    let fast = pool.disks.iter().map(|disk| (vec![label("disk", &disk.id)], u64::from(disk.is_fast)));
    page.gauge("gemel_disk_fast", "Whether the disk belongs to the fast tier.", fast);
    let of = |value: fn(FastTierReport) -> u64| pool.fast_tier.map(|tier| (Vec::new(), value(tier)));
    page.gauge(
        "gemel_pool_fast_tier_capacity_bytes",
        "Size of the fast tier.",
        of(|tier| tier.capacity_bytes),
    );
    page.gauge(
        "gemel_pool_fast_tier_used_bytes",
        "Space in use on the fast tier.",
        of(|tier| tier.used_bytes),
    );
    let writable = of(|tier| u64::from(tier.is_writable));
    page.gauge(
        "gemel_pool_fast_tier_writable",
        "Whether the fast tier is redundant and takes writes.",
        writable,
    );
    let reads = pool.fast_tier.iter().flat_map(|tier| {
        let reads = [("fast", tier.fast_read_bytes), ("capacity", tier.capacity_read_bytes)];
        reads.map(|(tier, bytes)| (vec![label("tier", tier)], bytes))
    });
    page.counter("gemel_pool_tier_read_bytes_total", "Bytes read from each tier.", reads);
    let promoted = of(|tier| tier.promoted_bytes);
    page.counter("gemel_pool_tier_promoted_bytes_total", "Bytes moved to the fast tier.", promoted);
    let demoted = of(|tier| tier.demoted_bytes);
    page.counter("gemel_pool_tier_demoted_bytes_total", "Bytes moved to the capacity tier.", demoted);
}

fn compression(page: &mut Page, status: &Status) {
    let own = status.pools.first().and_then(|pool| pool.compression);
    let saved = own.map(|compression| (Vec::new(), compression.saved_bytes));
    page.gauge("gemel_pool_compression_saved_bytes", "Space that compression has freed.", saved);
    let pending = own.map(|compression| (Vec::new(), compression.pending_bytes));
    page.gauge(
        "gemel_pool_compression_pending_bytes",
        "Data that compression has yet to examine, at most.",
        pending,
    );
    let compressed = status.volumes.iter().filter(|volume| volume.saved_bytes > 0);
    let saved = compressed.map(|volume| (volume_label(&volume.name), volume.saved_bytes));
    page.gauge(
        "gemel_volume_compression_saved_bytes",
        "Space that compression has freed of the volume.",
        saved,
    );
}

fn read_cache(page: &mut Page, status: &Status) {
    let cache = status.pools.first().and_then(|pool| pool.read_cache);
    let of = |value: fn(ReadCache) -> u64| cache.map(|cache| (Vec::new(), value(cache)));
    page.gauge(
        "gemel_pool_cache_capacity_bytes",
        "Memory for the read cache.",
        of(|cache| cache.capacity_bytes),
    );
    page.gauge(
        "gemel_pool_cache_used_bytes",
        "Memory that the read cache takes.",
        of(|cache| cache.used_bytes),
    );
    page.counter(
        "gemel_pool_cache_hit_bytes_total",
        "Data read from the cache.",
        of(|cache| cache.hit_bytes),
    );
    page.counter(
        "gemel_pool_cache_missed_bytes_total",
        "Data that the cache lacked.",
        of(|cache| cache.missed_bytes),
    );
}

/// What limits throughput.
fn performance(page: &mut Page, report: &PerformanceReport) {
    let busy =
        report.threads.iter().map(|(name, busy)| counter(vec![label("thread", name)], busy.as_secs_f64()));
    let help = "CPU time of a thread of the data path, excluding idle polling.";
    page.family("gemel_thread_busy_seconds_total", help, MetricType::COUNTER, busy.collect());
    let hits = unlabelled(report.map_cache_hits);
    page.counter("gemel_pool_map_cache_hits_total", "Blocks of the on-disk map found in its cache.", hits);
    let misses = unlabelled(report.map_cache_misses);
    page.counter("gemel_pool_map_cache_misses_total", "Blocks of the on-disk map read from disk.", misses);
    let debt = unlabelled(report.cleaner_debt_bytes);
    page.gauge("gemel_pool_cleaner_debt_bytes", "Space that the cleaner has yet to reclaim.", debt);
    let flushes = vec![latency(Vec::new(), &report.flush_latency)];
    page.family("gemel_pool_flush_latency_seconds", "Time to flush the log.", MetricType::HISTOGRAM, flushes);
    let mirrored = vec![latency(Vec::new(), &report.mirror_latency)];
    let help = "Time until the other node acknowledges a mirrored write.";
    page.family("gemel_mirror_latency_seconds", help, MetricType::HISTOGRAM, mirrored);
}

fn iscsi(page: &mut Page, report: &EngineReport) {
    page.gauge("gemel_iscsi_sessions", "iSCSI sessions logged in.", unlabelled(report.sessions));
    let logins = [("success", report.logins), ("failure", report.failed_logins)];
    let logins = logins.map(|(result, count)| (vec![label("result", result)], count));
    page.counter("gemel_iscsi_logins_total", "iSCSI logins by result.", logins);
    let in_progress = unlabelled(report.logins_in_progress);
    page.gauge("gemel_iscsi_logins_in_progress", "iSCSI connections still logging in.", in_progress);
    let (received, sent) = report.network_bytes;
    page.counter("gemel_iscsi_received_bytes_total", "Bytes received from initiators.", unlabelled(received));
    page.counter("gemel_iscsi_sent_bytes_total", "Bytes sent to initiators.", unlabelled(sent));
    let memory = unlabelled(report.write_memory_bytes);
    page.gauge("gemel_iscsi_write_memory_bytes", "Memory in use for commands and their data.", memory);
}

fn process(page: &mut Page) {
    // The second field of statm is the resident set, in pages (proc(5)).
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let pages: Option<u64> = statm.split(' ').nth(1).and_then(|pages| pages.parse().ok());
    if let Some(pages) = pages {
        let bytes = pages * rustix::param::page_size() as u64;
        page.gauge("process_resident_memory_bytes", "Resident memory of gemeld.", unlabelled(bytes));
    }
}

/// The labels and the value of one time series.
type Series = (Vec<LabelPair>, u64);

/// Encoded metrics. The values come from a report, so each scrape builds them directly, without a registry.
#[derive(Default)]
struct Page {
    text: String,
}

impl Page {
    fn gauge(&mut self, name: &str, help: &str, series: impl IntoIterator<Item = Series>) {
        let metric = |(labels, value): Series| {
            let (mut metric, mut gauge) = (Metric::from_label(labels), proto::Gauge::default());
            gauge.set_value(value as f64);
            metric.set_gauge(gauge);
            metric
        };
        self.family(name, help, MetricType::GAUGE, series.into_iter().map(metric).collect());
    }

    fn counter(&mut self, name: &str, help: &str, series: impl IntoIterator<Item = Series>) {
        let metric = |(labels, value): Series| counter(labels, value as f64);
        self.family(name, help, MetricType::COUNTER, series.into_iter().map(metric).collect());
    }

    fn family(&mut self, name: &str, help: &str, kind: MetricType, metrics: Vec<Metric>) {
        if metrics.is_empty() {
            // The encoder refuses an empty family, but a metric is announced even while it has no series.
            let kind = format!("{kind:?}").to_lowercase();
            self.text.push_str(&format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
            return;
        }
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        family.set_metric(metrics);
        if let Err(error) = TextEncoder::new().encode_utf8(&[family], &mut self.text) {
            tracing::error!(%error, metric = name, "cannot encode a metric");
        }
    }
}

fn counter(labels: Vec<LabelPair>, value: f64) -> Metric {
    let (mut metric, mut counter) = (Metric::from_label(labels), proto::Counter::default());
    counter.set_value(value);
    metric.set_counter(counter);
    metric
}

/// A latency histogram, in seconds. The encoder adds the `+Inf` bucket.
fn latency(labels: Vec<LabelPair>, latency_ns: &Histogram) -> Metric {
    let bucket = |exponent: u32| {
        let (bound, mut bucket) = (1u64 << exponent, proto::Bucket::default());
        bucket.set_upper_bound(bound as f64 / 1e9);
        bucket.set_cumulative_count(latency_ns.count_at_most(bound - 1));
        bucket
    };
    let mut histogram = proto::Histogram::default();
    histogram.set_bucket(LATENCY_BUCKETS.map(bucket).collect());
    histogram.set_sample_count(latency_ns.count());
    histogram.set_sample_sum(latency_ns.sum() as f64 / 1e9);
    let mut metric = Metric::from_label(labels);
    metric.set_histogram(histogram);
    metric
}

fn unlabelled(value: u64) -> [Series; 1] {
    [(Vec::new(), value)]
}

fn volume_label(volume: &str) -> Vec<LabelPair> {
    vec![label("volume", volume)]
}

fn label(name: &str, value: &str) -> LabelPair {
    let mut pair = LabelPair::default();
    pair.set_name(name.to_owned());
    pair.set_value(value.to_owned());
    pair
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_base::units::VolumeId;

    #[test]
    fn label_values_are_escaped() {
        let item = gemel_rpc::management::Attention { about: "a\"b\\c\nd".to_owned(), ..Default::default() };
        let text = page(&EngineReport::default(), &Status { attention: vec![item], ..Status::default() });
        assert!(text.contains(r#",about="a\"b\\c\nd",node=""} 1"#), "{text}");
    }

    #[test]
    fn alerts_that_differ_only_in_their_texts_are_one_series() {
        let item =
            |text: &str| gemel_rpc::management::Attention { message: text.to_owned(), ..Default::default() };
        let status = Status { attention: vec![item("one"), item("other")], ..Status::default() };
        assert_eq!(page(&EngineReport::default(), &status).matches("gemel_attention{").count(), 1);
    }

    #[test]
    fn a_metric_without_series_is_announced() {
        let text = page(&EngineReport::default(), &Status::default());
        assert!(text.contains("\n# TYPE gemel_attention gauge\n# HELP "), "{text}");
        assert!(text.contains("\n# TYPE gemel_volume_read_latency_seconds histogram\n# HELP "), "{text}");
    }

    #[test]
    fn the_restripe_and_the_fast_tier_have_series_only_if_they_exist() {
        let text = page(&EngineReport::default(), &Status::default());
        assert!(
            text.contains("\ngemel_pool_restriping 0\n") && !text.contains("\ngemel_pool_fast_tier_"),
            "{text}"
        );
        let restripe = gemel_node::engine::RebuildReport {
            total_bytes: 9,
            done_bytes: 2,
            bytes_per_second: 1,
            remaining: Some(std::time::Duration::from_secs(6)),
        };
        let tier = FastTierReport { is_writable: true, fast_read_bytes: 5, ..FastTierReport::default() };
        let pool = PoolReport { restripe: Some(restripe), fast_tier: Some(tier), ..PoolReport::default() };
        let text = page(&EngineReport { pool, ..EngineReport::default() }, &Status::default());
        for line in [
            "gemel_pool_restriping 1",
            "gemel_pool_restripe_left_bytes 7",
            "gemel_pool_restripe_left_seconds 6",
            "gemel_pool_fast_tier_writable 1",
            "gemel_pool_tier_read_bytes_total{tier=\"fast\"} 5",
            "gemel_pool_tier_read_bytes_total{tier=\"capacity\"} 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }

    #[test]
    fn performance_figures_are_in_base_units() {
        let mut performance = PerformanceReport {
            threads: vec![("io-0".to_owned(), std::time::Duration::from_millis(1500))],
            map_cache_hits: 7,
            map_cache_misses: 3,
            cleaner_debt_bytes: 4096,
            ..PerformanceReport::default()
        };
        performance.flush_latency.record(250_000_000);
        performance.mirror_latency.record(500_000_000);
        let text = page(&EngineReport { performance, ..EngineReport::default() }, &Status::default());
        for line in [
            "gemel_thread_busy_seconds_total{thread=\"io-0\"} 1.5",
            "gemel_pool_map_cache_hits_total 7",
            "gemel_pool_map_cache_misses_total 3",
            "gemel_pool_cleaner_debt_bytes 4096",
            "gemel_pool_flush_latency_seconds_sum 0.25",
            "gemel_mirror_latency_seconds_sum 0.5",
        ] {
            assert!(text.lines().any(|found| found == line), "{line}\n{text}");
        }
    }

    #[test]
    fn every_line_is_a_comment_or_a_sample_of_an_announced_metric() {
        let volume = VolumeReport {
            source: None,
            is_local: false,
            id: VolumeId(1),
            name: "data".to_owned(),
            sessions: 2,
            reserved_by: None,
            commands: 0,
            snapshots: 0,
            snapshot_bytes: 0,
            moments: 0,
            kept_since_unix_ms: None,
            rollback: None,
            part: None,
            used_bytes: 4096,
            statistics: Default::default(),
        };
        let resync =
            gemel_rpc::management::Resync { to_copy_bytes: 9, copied_bytes: 2, ..Default::default() };
        let known = gemel_rpc::management::Volume {
            name: "data".to_owned(),
            resync: Some(resync),
            ..Default::default()
        };
        let item = gemel_rpc::management::Attention {
            severity: 2,
            kind: "not-redundant".to_owned(),
            ..Default::default()
        };
        let status = Status { volumes: vec![known], attention: vec![item], ..Status::default() };
        let text = page(&EngineReport { volumes: vec![volume], ..EngineReport::default() }, &status);
        let mut announced = String::new();
        let mut samples = 0;
        for line in text.lines() {
            if let Some(rest) = line.strip_prefix("# TYPE ") {
                announced = rest.split(' ').next().unwrap().to_owned();
            } else if !line.starts_with("# HELP ") {
                assert!(line.starts_with(&announced), "{line}");
                line.rsplit(' ').next().unwrap().parse::<f64>().unwrap();
                samples += 1;
            }
        }
        assert!(samples > 100);
        assert!(text.contains("gemel_volume_resync_left_bytes{volume=\"data\"} 7\n"));
        assert!(text.contains(
            "gemel_attention{kind=\"not-redundant\",severity=\"warning\",about=\"\",node=\"\"} 1\n"
        ));
        assert!(text.contains("gemel_volume_read_bytes_total{volume=\"data\"} 0\n"));
        assert!(text.contains("gemel_volume_write_latency_seconds_bucket{volume=\"data\",le=\"+Inf\"} 0\n"));
    }
}
