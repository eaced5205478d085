//! The load that each host puts on each volume through this node, for `gemel top` and the console.
//!
//! There are two ring buffers in memory: one-second samples for five minutes, and one-minute samples for a day. A sample
//! keeps its busiest pairs of host and volume and adds up the others, so both take at most about 30 MiB.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::Hosts;
use crate::control::{Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::state::access::AllowedInitiator;
use gemel_message::message;
use gemel_node::sessions::{IoCounts, LoadReport};
use gemel_plan::hosts::names::host_name;
use gemel_rpc::management::{GetLoadRequest, IoLoad, Load};

/// The samples, oldest first.
#[derive(Default)]
pub(super) struct LoadHistory {
    seconds: VecDeque<Sample>,
    minutes: VecDeque<Sample>,
    /// The minute in progress, and the number of seconds in it.
    minute: (LoadReport, u64),
}

#[derive(Default)]
struct Sample {
    busiest: Vec<(Box<str>, VolumeId, IoCounts)>,
    rest: IoCounts,
}

impl Hosts {
    /// Takes the sample of this second.
    pub(crate) async fn sample_load(&self, missed_seconds: u32) {
        let load = self
            .data_plane
            .raw_report(gemel_node::engine::ReportScope::Load)
            .await
            .unwrap_or_default()
            .hosts
            .load;
        let mut history = self.load_history.lock();
        history.skip(missed_seconds.into());
        history.push(load);
    }

    /// The load through this node.
    pub fn load(&self, request: &GetLoadRequest) -> Result<Load, Refusal> {
        let seconds = if request.seconds == 0 { DEFAULT_SECONDS } else { request.seconds };
        if seconds > MINUTES as u64 * 60 {
            return Err(Refusal::Invalid(message!("load-period-too-long")));
        }
        let volume = (!request.volume.is_empty())
            .then(|| Ok::<_, Refusal>(self.core.record_of(&request.volume.parse()?)?.id))
            .transpose()?;
        let initiator = Some(request.initiator.trim().to_ascii_lowercase()).filter(|name| !name.is_empty());
        let initiators = initiator.map(|name| self.initiators_of(&name));
        let name = |id| self.core.look(|state| Some(state.volume_by_id(id)?.name.to_string()));
        Ok(self.load_history.lock().query(seconds, (initiators.as_ref(), volume), now_ms(), name))
    }

    /// The initiators that the name of an initiator, a host or a group stands for.
    fn initiators_of(&self, name: &str) -> BTreeSet<String> {
        let entry = name.parse::<AllowedInitiator>().or_else(|_| host_name(name).map(AllowedInitiator::Host));
        let state = self.core.state();
        entry.iter().flat_map(|entry| state.members(entry)).map(ToString::to_string).collect()
    }
}

impl LoadHistory {
    fn push(&mut self, load: LoadReport) {
        let keep = |ring: &mut VecDeque<Sample>, sample, most| {
            ring.push_back(sample);
            ring.drain(..ring.len().saturating_sub(most));
        };
        load.iter().for_each(|(pair, counts)| *self.minute.0.entry(pair.clone()).or_default() += *counts);
        keep(&mut self.seconds, Sample::of(load), SECONDS);
        self.minute.1 += 1;
        if self.minute.1 == 60 {
            keep(&mut self.minutes, Sample::of(std::mem::take(&mut self.minute).0), MINUTES);
        }
    }

    /// Keeps the samples aligned with the time after the machine was suspended.
    fn skip(&mut self, seconds: u64) {
        if seconds >= MINUTES as u64 * 60 {
            *self = Self::default();
        } else {
            (0..seconds).for_each(|_| self.push(LoadReport::default()));
        }
    }

    /// The last `seconds`, for one host and one volume if they are given.
    fn query(
        &self,
        seconds: u64,
        (host, volume): (Option<&BTreeSet<String>>, Option<VolumeId>),
        now_ms: u64,
        name: impl Fn(VolumeId) -> Option<String>,
    ) -> Load {
        let (ring, sample_seconds, lag_seconds) = if seconds <= SECONDS as u64 {
            (&self.seconds, 1, 0)
        } else {
            (&self.minutes, 60, self.minute.1)
        };
        let count = seconds.div_ceil(sample_seconds);
        let per_point = count.div_ceil(MAX_POINTS);
        let mut points = vec![IoCounts::default(); count.div_ceil(per_point) as usize];
        let (mut hosts, mut volumes) =
            (BTreeMap::<&str, IoCounts>::new(), BTreeMap::<VolumeId, IoCounts>::new());
        for (age, sample) in (0..count).zip(ring.iter().rev()) {
            let point = &mut points[(age / per_point) as usize];
            for (initiator, id, counts) in &sample.busiest {
                if host.is_none_or(|host| host.contains(&**initiator))
                    && volume.is_none_or(|volume| volume == *id)
                {
                    *point += *counts;
                    *hosts.entry(initiator).or_default() += *counts;
                    *volumes.entry(*id).or_default() += *counts;
                }
            }
            if host.is_none() && volume.is_none() {
                *point += sample.rest;
            }
        }
        let (seconds, step) = (count * sample_seconds, per_point * sample_seconds);
        let end_ms = now_ms.saturating_sub(lag_seconds * 1000);
        let row = |name: String, counts| IoLoad { name, ..figures(counts, seconds, end_ms) };
        let mut total = IoCounts::default();
        points.iter().for_each(|point| total += *point);
        let point = |(age, counts): (usize, &IoCounts)| {
            figures(*counts, step, end_ms.saturating_sub(age as u64 * step * 1000))
        };
        let mut load = Load {
            seconds,
            total: Some(row(String::new(), total)),
            volumes: volumes.into_iter().filter_map(|(id, counts)| Some(row(name(id)?, counts))).collect(),
            hosts: hosts.into_iter().map(|(host, counts)| row(host.to_owned(), counts)).collect(),
            series: points.iter().enumerate().rev().map(point).collect(),
            missing_nodes: Vec::new(),
        };
        load.sort();
        load
    }
}

impl Sample {
    fn of(load: LoadReport) -> Self {
        let mut busiest: Vec<_> = load
            .into_iter()
            .map(|((host, volume), counts)| (host.into_boxed_str(), volume, counts))
            .collect();
        // By the time in commands, which reflects both their number and their size.
        busiest.sort_by_key(|(_, _, counts)| std::cmp::Reverse(counts.busy_us[0] + counts.busy_us[1]));
        let mut rest = IoCounts::default();
        busiest.drain(MAX_PAIRS.min(busiest.len())..).for_each(|(_, _, counts)| rest += counts);
        busiest.shrink_to_fit();
        Self { busiest, rest }
    }
}

fn figures(counts: IoCounts, seconds: u64, time_ms: u64) -> IoLoad {
    let rate = |count: u64| (count + seconds / 2) / seconds;
    let latency_us = |kind: usize| counts.busy_us[kind].checked_div(counts.commands[kind]).unwrap_or(0);
    IoLoad {
        name: String::new(),
        time_ms,
        reads: counts.commands[0],
        writes: counts.commands[1],
        read_iops: rate(counts.commands[0]),
        write_iops: rate(counts.commands[1]),
        read_bytes_per_second: rate(counts.bytes[0]),
        write_bytes_per_second: rate(counts.bytes[1]),
        read_latency_us: latency_us(0),
        write_latency_us: latency_us(1),
    }
}

const DEFAULT_SECONDS: u64 = 4;
/// The number of samples in each ring.
const SECONDS: usize = 300;
const MINUTES: usize = 1440;
/// The pairs of host and volume that a sample keeps.
const MAX_PAIRS: usize = 128;
const MAX_POINTS: u64 = 300;

#[cfg(test)]
mod tests {
    use super::*;

    fn reads(count: u64) -> IoCounts {
        IoCounts { commands: [count, 0], bytes: [count * 4096, 0], busy_us: [count * 200, 0] }
    }

    fn query(
        history: &LoadHistory,
        seconds: u64,
        filter: (Option<&BTreeSet<String>>, Option<VolumeId>),
    ) -> Load {
        history.query(seconds, filter, 1_000_000_000, |id| Some(format!("v{}", id.0)))
    }

    #[test]
    fn a_suspension_ages_the_samples_at_a_bounded_cost() {
        let mut history = LoadHistory::default();
        history.push([(("esx".to_owned(), VolumeId(1)), reads(10))].into());
        history.skip(9);
        assert_eq!(history.seconds.len(), 10);
        history.skip(u64::MAX);
        assert!(history.seconds.is_empty());
    }

    #[test]
    fn load_is_attributed_to_hosts_and_volumes_now_and_earlier() {
        let mut history = LoadHistory::default();
        let pair = |host: &str, volume, count| ((host.to_owned(), VolumeId(volume)), reads(count));
        (0..600).for_each(|_| history.push([pair("backup", 1, 1000)].into()));
        (0..600).for_each(|_| history.push([pair("esx", 1, 10), pair("esx", 2, 30)].into()));
        let rates = |rows: &[IoLoad]| {
            rows.iter().map(|row| format!("{} {}", row.name, row.read_iops)).collect::<Vec<_>>()
        };
        let now = query(&history, 4, (None, None));
        assert_eq!(
            (rates(&now.volumes), rates(&now.hosts)),
            (vec!["v2 30".to_owned(), "v1 10".to_owned()], vec!["esx 40".to_owned()])
        );
        let total = now.total.unwrap();
        assert_eq!(
            (total.read_bytes_per_second, total.read_latency_us, now.series.len()),
            (40 * 4096, 200, 4)
        );
        let earlier = query(&history, 1200, (None, Some(VolumeId(1))));
        assert_eq!(rates(&earlier.hosts), ["backup 500", "esx 5"]);
        let series: Vec<u64> = earlier.series.iter().map(|point| point.read_iops).collect();
        assert_eq!(series, [[1000; 10], [10; 10]].concat());
        assert!(earlier.series.is_sorted_by_key(|point| point.time_ms));
    }

    #[test]
    fn memory_is_bounded_and_the_total_stays_right() {
        let mut history = LoadHistory::default();
        (0..=SECONDS).for_each(|_| {
            history.push((1..=200).map(|id| (("esx".to_owned(), VolumeId(id)), reads(1))).collect())
        });
        assert_eq!((history.seconds.len(), history.seconds[0].busiest.len()), (SECONDS, MAX_PAIRS));
        assert_eq!(query(&history, 10, (None, None)).total.unwrap().read_iops, 200);
        assert!(query(&history, 86_400, (None, None)).series.len() <= MAX_POINTS as usize);
    }
}
