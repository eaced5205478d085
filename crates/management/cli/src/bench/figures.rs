//! What a node did during a case, from its counters before and after. The counters include the work of other hosts.

use std::time::Duration;

use serde::Serialize;

use gemel_rpc::management::{Performance, ThreadTime, TimedOperations};
use gemel_rpc::pool::percent;

/// A node's figures for one case. Latencies are means, and zero if there was no such operation.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct NodeFigures {
    /// The node's name.
    pub node: String,
    /// The processors that it may use.
    pub cores: u32,
    /// The ordering thread, then the I/O threads.
    pub threads: Vec<ThreadShare>,
    /// Map blocks per second that were found in the cache.
    pub map_cache_hits_per_second: f64,
    /// Map blocks per second that were read from disk.
    pub map_cache_misses_per_second: f64,
    /// The share of the data read that came from the read cache; `None` without either.
    pub cache_hit_percent: Option<u32>,
    /// The larger of the cleaner's debts before and after.
    pub cleaner_debt_bytes: u64,
    /// The rate at which the cleaner copied data.
    pub cleaned_bytes_per_second: f64,
    /// The time that the volume's reads and writes spent in the node.
    pub latency_us: f64,
    /// The time to flush the log.
    pub flush_latency_us: f64,
    /// The time until the other node acknowledged a write.
    pub mirror_latency_us: f64,
    /// The duration of a disk operation.
    pub disk_latency_us: f64,
    /// The mean number of operations in flight on each disk.
    pub disk_queue_depth: f64,
}

/// How busy a thread was.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct ThreadShare {
    /// `data`, or `io-0` and so on.
    pub name: String,
    /// Its CPU time as a share of the elapsed time.
    pub busy: f64,
}

impl NodeFigures {
    /// The figures between two readings. `None` if a counter decreased, because the node restarted.
    pub(crate) fn between(before: &Performance, after: &Performance, elapsed: Duration) -> Option<Self> {
        let seconds = elapsed.as_secs_f64().max(1e-6);
        let rate = |counter: fn(&Performance) -> u64| {
            Some(counter(after).checked_sub(counter(before))? as f64 / seconds)
        };
        let timed = |counter: fn(&Performance) -> Option<TimedOperations>| {
            let (before, after) = (counter(before).unwrap_or_default(), counter(after).unwrap_or_default());
            Some((after.count.checked_sub(before.count)?, after.total_us.checked_sub(before.total_us)?))
        };
        let mean = |(count, total_us): (u64, u64)| total_us as f64 / count.max(1) as f64;
        let share = |(before, after): (&ThreadTime, &ThreadTime)| {
            let busy = after.busy_us.checked_sub(before.busy_us)? as f64 / 1e6 / seconds;
            Some(ThreadShare { name: after.name.clone(), busy: busy.min(1.0) })
        };
        let (reads, writes) = (timed(|node| node.reads)?, timed(|node| node.writes)?);
        let disks = timed(|node| node.disk_operations)?;
        let [was, cache] = [before, after].map(|node| node.read_cache.unwrap_or_default());
        let (hit, missed) =
            (cache.hit_bytes.checked_sub(was.hit_bytes)?, cache.missed_bytes.checked_sub(was.missed_bytes)?);
        Some(Self {
            node: after.node.clone(),
            cores: after.cores,
            threads: before.threads.iter().zip(&after.threads).map(share).collect::<Option<_>>()?,
            map_cache_hits_per_second: rate(|node| node.map_cache_hits)?,
            map_cache_misses_per_second: rate(|node| node.map_cache_misses)?,
            cache_hit_percent: percent(hit, hit + missed),
            cleaner_debt_bytes: before.cleaner_debt_bytes.max(after.cleaner_debt_bytes),
            cleaned_bytes_per_second: rate(|node| node.cleaned_bytes)?,
            latency_us: mean((reads.0 + writes.0, reads.1 + writes.1)),
            flush_latency_us: mean(timed(|node| node.flushes)?),
            mirror_latency_us: mean(timed(|node| node.mirrored_writes)?),
            disk_latency_us: mean(disks),
            // Little's law.
            disk_queue_depth: disks.1 as f64 / 1e6 / seconds / f64::from(after.disks.max(1)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The counters of a node that has been under the same load for `seconds`.
    fn after(seconds: u64) -> Performance {
        let timed = |count: u64, us: u64| {
            Some(TimedOperations { count: count * seconds, total_us: count * us * seconds })
        };
        Performance {
            threads: vec![ThreadTime { name: "data".to_owned(), busy_us: 500_000 * seconds }],
            map_cache_misses: 30 * seconds,
            reads: timed(300, 100),
            writes: timed(100, 500),
            disk_operations: timed(1000, 8000),
            disks: 4,
            ..Performance::default()
        }
    }

    #[test]
    fn figures_cover_only_the_time_between_the_readings() {
        let figures = NodeFigures::between(&after(50), &after(52), Duration::from_secs(2));
        let expected = NodeFigures {
            threads: vec![ThreadShare { name: "data".to_owned(), busy: 0.5 }],
            map_cache_misses_per_second: 30.0,
            latency_us: 200.0,
            disk_latency_us: 8000.0,
            disk_queue_depth: 2.0,
            ..NodeFigures::default()
        };
        assert_eq!(figures, Some(expected));
    }

    #[test]
    fn a_restarted_node_has_no_figures() {
        assert_eq!(NodeFigures::between(&after(50), &after(1), Duration::from_secs(2)), None);
    }
}
