//! Decides what limited a case. It is a pure function of what was observed.
//!
//! The first rule that applies wins. Causes come before their effects: a busy cleaner or a cold map also loads the
//! processors and the disks, and a saturated thread also lengthens the disks' queues.

use serde::Serialize;

use super::figures::NodeFigures;
use gemel_load::Workload;
use gemel_rpc::size::show as size;

/// What was observed during a case.
#[derive(Clone, Debug)]
pub struct Observation {
    /// The load.
    pub workload: Workload,
    /// Completed commands per second.
    pub iops: f64,
    /// The mean latency that the load generator saw.
    pub latency_us: f64,
    /// The load generator's CPU time as a share of the elapsed time.
    pub generator_busy: f64,
    /// Whether the load generator ran on the node itself.
    pub is_on_node: bool,
    /// The volume's limit; 0 for none.
    pub iops_limit: u64,
    /// The volume's limit; 0 for none.
    pub bytes_per_second_limit: u64,
    /// The node that served the volume, if it reported figures.
    pub primary: Option<NodeFigures>,
    /// The node that received the mirrored writes, if there were any and it reported figures.
    pub replica: Option<NodeFigures>,
}

/// What limited a case.
#[derive(Clone, Debug, Serialize)]
pub struct Diagnosis {
    /// The kind of limit.
    pub limit: Limit,
    /// The evidence, as a sentence.
    pub reason: String,
    /// What to change, as a sentence.
    pub advice: String,
}

/// The kinds of limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Limit {
    /// The volume's own limit on operations or bandwidth.
    #[serde(rename = "rate-limit")]
    Rate,
    /// Reclaiming space.
    Cleaner,
    /// Reading the map from disk.
    MapCache,
    /// A thread of a node.
    Cpu,
    /// The benchmark itself.
    LoadGenerator,
    /// The network between the host and the node.
    HostNetwork,
    /// The pool's disks.
    Disks,
    /// The network between the nodes.
    MirrorLink,
    /// Too few commands in flight to saturate anything.
    QueueDepth,
    /// The node reported no figures.
    Unknown,
}

impl Limit {
    /// The name in the table.
    pub fn title(self) -> &'static str {
        match self {
            Self::Rate => "rate limit",
            Self::Cleaner => "cleaner",
            Self::MapCache => "map cache",
            Self::Cpu => "CPU",
            Self::LoadGenerator => "load generator",
            Self::HostNetwork => "host network",
            Self::Disks => "disks",
            Self::MirrorLink => "mirror link",
            Self::QueueDepth => "queue depth",
            Self::Unknown => "unknown",
        }
    }

    fn because(self, reason: String, advice: &str) -> Diagnosis {
        Diagnosis { limit: self, reason, advice: advice.to_owned() }
    }
}

/// Finds the limit.
pub(crate) fn diagnose(seen: &Observation) -> Diagnosis {
    let rules =
        [rate_limit, single_command, cleaner, map_cache, cpu, generator, outside_node, mirror_link, disks];
    rules.iter().find_map(|rule| rule(seen)).unwrap_or_else(|| match seen.primary {
        Some(_) => Limit::QueueDepth.because(
            format!("Nothing was saturated with {} commands in flight.", seen.workload.queue_depth),
            "More hosts or deeper queues get more throughput.",
        ),
        None => {
            Limit::Unknown.because("The node reported no performance figures.".to_owned(), "Repeat the run.")
        }
    })
}

impl Observation {
    fn nodes(&self) -> impl Iterator<Item = &NodeFigures> {
        self.primary.iter().chain(&self.replica)
    }

    fn bytes_per_second(&self) -> f64 {
        self.iops * f64::from(self.workload.block_bytes)
    }

    fn write_share(&self) -> f64 {
        f64::from(self.workload.write_percent) / 100.0
    }
}

fn rate_limit(seen: &Observation) -> Option<Diagnosis> {
    let is_reached = |rate: f64, limit: u64| limit > 0 && rate >= limit as f64 * SATURATED;
    let (limit, option) = if is_reached(seen.iops, seen.iops_limit) {
        (format!("{} IOPS", seen.iops_limit), "--iops")
    } else if is_reached(seen.bytes_per_second(), seen.bytes_per_second_limit) {
        (format!("{}/s", size(seen.bytes_per_second_limit)), "--bandwidth")
    } else {
        return None;
    };
    let advice = format!("Raise {option} with `gemel volume set`.");
    Some(Limit::Rate.because(format!("The volume is limited to {limit}."), &advice))
}

/// A lone command saturates nothing, so the reason tells where its time went.
fn single_command(seen: &Observation) -> Option<Diagnosis> {
    (seen.workload.queue_depth == 1).then(|| {
        let parts = seen.primary.iter().flat_map(|node| {
            let writes = [("flush", node.flush_latency_us), ("mirror", node.mirror_latency_us)];
            let writes = writes.into_iter().filter(|_| seen.write_share() > 0.0);
            [("in the node", node.latency_us), ("disk operation", node.disk_latency_us)]
                .into_iter()
                .chain(writes)
        });
        let parts =
            parts.filter(|(_, us)| *us > 0.0).map(|(part, us)| format!("{part} {}", milliseconds(us)));
        let parts = parts.collect::<Vec<_>>().join(", ");
        let parts = if parts.is_empty() { parts } else { format!(" ({parts})") };
        Limit::QueueDepth.because(
            format!("One command at a time took {}{parts}.", milliseconds(seen.latency_us)),
            "Hosts need deeper queues for more throughput.",
        )
    })
}

fn cleaner(seen: &Observation) -> Option<Diagnosis> {
    let written = seen.bytes_per_second() * seen.write_share();
    let is_behind =
        |node: &&NodeFigures| node.cleaner_debt_bytes > 0 && node.cleaned_bytes_per_second >= written / 2.0;
    let node = seen.nodes().find(is_behind).filter(|_| written > 0.0)?;
    let copied = node.cleaned_bytes_per_second / written;
    Some(Limit::Cleaner.because(
        format!("The cleaner of node {} copied {copied:.1} bytes for each byte written.", node.node),
        "Keep more of the pool free: delete snapshots, or let hosts unmap unused blocks.",
    ))
}

fn map_cache(seen: &Observation) -> Option<Diagnosis> {
    // A miss costs about as much as reading one block of data.
    let blocks = seen.bytes_per_second() / 4096.0;
    let node = seen.nodes().find(|node| blocks > 0.0 && node.map_cache_misses_per_second >= blocks / 4.0)?;
    let misses = node.map_cache_misses_per_second / seen.iops;
    Some(Limit::MapCache.because(
        format!("Node {} read {misses:.1} blocks of the map from disk for each command.", node.node),
        "Raise pool.map_memory, or add memory to the node.",
    ))
}

fn cpu(seen: &Observation) -> Option<Diagnosis> {
    let threads = seen.nodes().flat_map(|node| node.threads.iter().map(move |thread| (node, thread)));
    let saturated = threads.filter(|(_, thread)| thread.busy >= SATURATED);
    let (node, thread) = saturated.max_by(|(_, one), (_, other)| one.busy.total_cmp(&other.busy))?;
    // The first I/O threads come as a pair, beside the ordering thread.
    let has_free_core = node.cores as usize > node.threads.len().max(2);
    let advice = if thread.name == "data" && node.threads.len() > 1 {
        "This thread orders all I/O: serve some volumes from the other node, or use faster cores."
    } else if has_free_core {
        "Raise io_threads."
    } else {
        "Give the node more cores; io_threads follows them unless it is set."
    };
    let reason =
        format!("Thread {} of node {} was {:.0} % busy.", thread.name, node.node, thread.busy * 100.0);
    Some(Limit::Cpu.because(reason, advice))
}

fn generator(seen: &Observation) -> Option<Diagnosis> {
    (seen.generator_busy >= SATURATED).then(|| {
        Limit::LoadGenerator.because(
            format!("The load generator was {:.0} % busy.", seen.generator_busy * 100.0),
            "Run the benchmark on a faster machine, or on several at once.",
        )
    })
}

fn outside_node(seen: &Observation) -> Option<Diagnosis> {
    let node = seen.primary.as_ref().filter(|node| node.latency_us < seen.latency_us / 4.0)?;
    let (outside, total) = (milliseconds(seen.latency_us - node.latency_us), milliseconds(seen.latency_us));
    let reason = format!("Commands spent {outside} of {total} on their way to and from the volume.");
    Some(if seen.is_on_node {
        Limit::LoadGenerator.because(reason, "It shares the node's processors: run the benchmark on a host.")
    } else {
        Limit::HostNetwork
            .because(reason, "Use a faster network between the hosts and the nodes, or more paths.")
    })
}

/// The mirror's latency includes the other node's write, so the link is the limit only if those disks are not.
fn mirror_link(seen: &Observation) -> Option<Diagnosis> {
    let node = seen.primary.as_ref().filter(|_| seen.write_share() > 0.0)?;
    let is_waited_for = node.mirror_latency_us * seen.write_share() >= node.latency_us / 2.0;
    let writer = seen.replica.as_ref().unwrap_or(node);
    let is_slower = node.mirror_latency_us > 4.0 * (writer.disk_latency_us + writer.flush_latency_us);
    (is_waited_for && is_slower && writer.disk_queue_depth < BUSY_DISK_QUEUE_DEPTH).then(|| {
        Limit::MirrorLink.because(
            format!("Writes waited {} for the other node.", milliseconds(node.mirror_latency_us)),
            "Use a faster link between the nodes, or one that hosts do not share.",
        )
    })
}

fn disks(seen: &Observation) -> Option<Diagnosis> {
    let busy = seen.nodes().filter(|node| node.disk_queue_depth >= BUSY_DISK_QUEUE_DEPTH);
    let node = busy.max_by(|one, other| one.disk_queue_depth.total_cmp(&other.disk_queue_depth))?;
    let (depth, latency) = (node.disk_queue_depth, milliseconds(node.disk_latency_us));
    Some(Limit::Disks.because(
        format!("Each disk of node {} had {depth:.1} operations in flight, of {latency} each.", node.node),
        "Use more or faster disks.",
    ))
}

fn milliseconds(us: f64) -> String {
    format!("{:.2} ms", us / 1000.0)
}

/// The share of a thread or a rate limit from which it counts as used up.
const SATURATED: f64 = 0.85;
/// With this many operations in flight, a disk is rarely idle.
const BUSY_DISK_QUEUE_DEPTH: f64 = 0.7;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::figures::ThreadShare;

    fn node(name: &str, busy: &[f64]) -> NodeFigures {
        let thread = |(name, busy): (&str, &f64)| ThreadShare { name: name.to_owned(), busy: *busy };
        NodeFigures {
            node: name.to_owned(),
            cores: 8,
            threads: ["data", "io-0", "io-1"].into_iter().zip(busy).map(thread).collect(),
            latency_us: 3000.0,
            flush_latency_us: 100.0,
            disk_latency_us: 100.0,
            disk_queue_depth: 0.2,
            ..NodeFigures::default()
        }
    }

    /// Diagnoses mirrored writes that saturate nothing, after `change` to them and to both nodes.
    fn with(change: impl FnOnce(&mut Observation, &mut NodeFigures, &mut NodeFigures)) -> Diagnosis {
        let (mut primary, mut replica) = (node("a", &[0.3]), node("b", &[0.3]));
        let mut seen = Observation {
            workload: Workload::random(100, 4096, 32),
            iops: 10_000.0,
            latency_us: 3200.0,
            generator_busy: 0.1,
            is_on_node: false,
            iops_limit: 0,
            bytes_per_second_limit: 0,
            primary: None,
            replica: None,
        };
        change(&mut seen, &mut primary, &mut replica);
        // A node without a name stands for one that reports nothing.
        [seen.primary, seen.replica] = [primary, replica].map(|node| (!node.node.is_empty()).then_some(node));
        diagnose(&seen)
    }

    #[track_caller]
    fn check(diagnosis: &Diagnosis, limit: Limit, text: &str) {
        let is_said = diagnosis.reason.contains(text) || diagnosis.advice.contains(text);
        assert!(diagnosis.limit == limit && is_said, "{diagnosis:?}");
    }

    #[test]
    fn without_saturation_the_limit_is_the_queue_depth() {
        check(&with(|_, _, _| ()), Limit::QueueDepth, "32 commands");
        let single = with(|seen, a, _| (seen.workload.queue_depth, a.mirror_latency_us) = (1, 2900.0));
        check(&single, Limit::QueueDepth, "flush 0.10 ms, mirror 2.90 ms");
    }

    #[test]
    fn a_rate_limit_counts_only_when_it_is_reached() {
        check(&with(|seen, a, _| (seen.iops_limit, a.latency_us) = (10_000, 50.0)), Limit::Rate, "--iops");
        check(&with(|seen, _, _| seen.bytes_per_second_limit = 40 << 20), Limit::Rate, "--bandwidth");
        assert_eq!(with(|seen, _, _| seen.iops_limit = 20_000).limit, Limit::QueueDepth);
    }

    #[test]
    fn the_cleaner_limits_only_writes_and_only_while_it_has_debt() {
        let cleaning = |write_percent, debt_bytes| {
            with(|seen, _, b| {
                seen.workload.write_percent = write_percent;
                (b.cleaner_debt_bytes, b.cleaned_bytes_per_second, b.disk_queue_depth) =
                    (debt_bytes, 81.92e6, 4.0);
            })
        };
        check(&cleaning(100, 1 << 30), Limit::Cleaner, "node b copied 2.0 bytes");
        assert_eq!([cleaning(0, 1 << 30).limit, cleaning(100, 0).limit], [Limit::Disks; 2]);
    }

    #[test]
    fn map_misses_count_in_proportion_to_the_data() {
        let missing = |bytes| {
            with(|seen, a, _| (seen.workload.block_bytes, a.map_cache_misses_per_second) = (bytes, 9e3))
        };
        check(&missing(4096), Limit::MapCache, "pool.map_memory");
        assert_eq!(missing(1 << 20).limit, Limit::QueueDepth);
    }

    #[test]
    fn the_advice_for_a_busy_thread_depends_on_the_thread_and_the_cores() {
        let busy = |shares: &[f64], cores| with(|_, _, b| *b = NodeFigures { cores, ..node("b", shares) });
        check(&busy(&[0.97], 8), Limit::Cpu, "Raise io_threads");
        check(&busy(&[0.97], 2), Limit::Cpu, "more cores");
        check(&busy(&[0.2, 0.9, 0.95], 8), Limit::Cpu, "Thread io-1 of node b was 95 % busy");
        check(&busy(&[0.2, 0.9, 0.95], 3), Limit::Cpu, "more cores");
        check(&busy(&[0.99, 0.5, 0.5], 8), Limit::Cpu, "faster cores");
    }

    #[test]
    fn time_outside_the_node_is_the_network_or_the_generator() {
        check(&with(|_, a, _| a.latency_us = 200.0), Limit::HostNetwork, "3.00 ms of 3.20 ms");
        check(
            &with(|seen, a, _| (seen.is_on_node, a.latency_us) = (true, 200.0)),
            Limit::LoadGenerator,
            "on a host",
        );
        check(
            &with(|seen, a, _| (seen.generator_busy, a.latency_us) = (0.98, 200.0)),
            Limit::LoadGenerator,
            "98 %",
        );
    }

    #[test]
    fn a_slow_mirror_is_the_link_unless_the_other_nodes_disks_are_busy() {
        let mirrored = |depth| with(|_, a, b| (a.mirror_latency_us, b.disk_queue_depth) = (2900.0, depth));
        check(&mirrored(0.2), Limit::MirrorLink, "2.90 ms");
        check(&mirrored(3.0), Limit::Disks, "node b");
    }

    #[test]
    fn without_figures_only_what_the_generator_sees_is_diagnosed() {
        let blind = |change: fn(&mut Observation)| {
            with(|seen, a, b| {
                (a.node, b.node) = Default::default();
                change(seen);
            })
        };
        check(&blind(|_| ()), Limit::Unknown, "no performance figures");
        check(&blind(|seen| seen.iops_limit = 10_000), Limit::Rate, "10000 IOPS");
        check(&blind(|seen| seen.generator_busy = 1.0), Limit::LoadGenerator, "100 %");
        check(&blind(|seen| seen.workload.queue_depth = 1), Limit::QueueDepth, "took 3.20 ms.");
    }
}
