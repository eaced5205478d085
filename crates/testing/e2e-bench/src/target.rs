//! What a case runs against, and how one round is measured over iSCSI.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use gemel_load::{Endpoint, Load, LoadError, Measurement, Workload};

use crate::Result;
use crate::case::{Case, RANDOM_WRITE_32};
use crate::process::Usage;
use crate::profile::Profile;

/// Something that a case can be run against.
pub trait Target {
    fn name(&self) -> &'static str;
    /// The processes that do its work.
    fn processes(&self) -> Vec<u32>;
    /// One round. `window` is its usual length.
    fn measure(&mut self, case: &Case, window: Duration, profile: &mut Profile) -> Result<Sample>;
}

/// The result of one round.
pub struct Sample {
    pub load: Measurement,
    pub usage: Usage,
    /// The rate of a bulk writer that ran at the same time. `usage` includes its work.
    pub bulk_bytes_per_second: Option<f64>,
}

impl Sample {
    /// Measures what `run` costs the processes.
    pub fn take(
        processes: &[u32],
        profile: &mut Profile,
        run: impl FnOnce() -> Result<Measurement>,
    ) -> Result<Self> {
        profile.resume()?;
        let before = Usage::of(processes)?;
        let load = run()?;
        let usage = Usage::of(processes)?.since(&before);
        profile.pause()?;
        Ok(Self { load, usage, bulk_bytes_per_second: None })
    }
}

/// A volume, and the processes that serve it.
#[derive(Clone)]
pub struct Portal {
    pub endpoint: Endpoint,
    /// Bytes that cases work on.
    pub bytes: u64,
    /// The processes whose CPU and disk usage is summed.
    pub processes: Vec<u32>,
}

impl Portal {
    pub fn open(&self, workload: Workload) -> Result<Load, LoadError> {
        Load::open(&self.endpoint, workload, self.bytes)
    }

    /// Writes all of the volume once, so that reads find data.
    pub fn fill(&self) -> Result<()> {
        let mut load = self.open(Workload::FILL)?;
        load.run_once()?;
        Ok(load.close()?)
    }

    /// One round, outside a comparison.
    pub fn run(&self, case: &Case, window: Duration) -> Result<Sample> {
        crate::process::check_interrupt()?;
        Volume::new("", self.clone()).measure(case, window, &mut Profile::default())
    }
}

/// A volume as a target.
pub struct Volume {
    name: &'static str,
    pub portal: Portal,
    pub condition: Condition,
    /// Where each sequential case continues in its next round.
    positions: BTreeMap<&'static str, u64>,
}

/// The conditions under which a volume is measured.
pub enum Condition {
    Plain,
    /// The pool is aged, and must stay so for this many rounds of a case.
    Aged {
        rounds: usize,
    },
    /// Long rounds, for the p99 at depth 1, with or without a bulk writer on another volume.
    Latency {
        bulk: Option<Portal>,
    },
}

impl Volume {
    pub fn new(name: &'static str, portal: Portal) -> Self {
        Self { name, portal, condition: Condition::Plain, positions: BTreeMap::new() }
    }

    /// The same volume under another name and condition.
    pub fn variant(&self, name: &'static str, condition: Condition) -> Self {
        Self { name, portal: self.portal.clone(), condition, positions: self.positions.clone() }
    }

    fn warm_up_and_measure(
        &self,
        load: &mut Load,
        window: Duration,
        profile: &mut Profile,
    ) -> Result<Sample> {
        load.run_for(window / 5)?;
        Sample::take(&self.portal.processes, profile, || Ok(load.run_for(window)?))
    }

    /// Uses up the free space that the cleaner gained while the pool was idle.
    fn wake_cleaner(&self, duration: Duration) -> Result<()> {
        let mut load = self.portal.open(RANDOM_WRITE_32.workload)?;
        load.run_for(duration)?;
        Ok(load.close()?)
    }
}

impl Target for Volume {
    fn name(&self) -> &'static str {
        self.name
    }

    fn processes(&self) -> Vec<u32> {
        self.portal.processes.clone()
    }

    fn measure(&mut self, case: &Case, window: Duration, profile: &mut Profile) -> Result<Sample> {
        let mut load = self.portal.open(case.workload)?;
        load.seek(self.positions.get(case.name).copied().unwrap_or(0));
        let sample = match &self.condition {
            Condition::Aged { rounds } if case.is_cleaner_bound() => {
                self.wake_cleaner(2 * window)?;
                // Overwriting sequential data would free whole segments without the cleaner. So the rounds of a
                // sequential case share one pass over the volume.
                let max_bytes =
                    if case.workload.random { u64::MAX } else { self.portal.bytes / *rounds as u64 };
                Sample::take(&self.portal.processes, profile, || {
                    let mut sum = Measurement::default();
                    while sum.elapsed < LONG_WINDOWS * window && sum.bytes < max_bytes {
                        sum.merge(&load.run_for(SLICE)?);
                    }
                    Ok(sum)
                })?
            }
            Condition::Plain | Condition::Aged { .. } => {
                self.warm_up_and_measure(&mut load, window, profile)?
            }
            Condition::Latency { bulk } => {
                let mut measure = || self.warm_up_and_measure(&mut load, LONG_WINDOWS * window, profile);
                match bulk {
                    Some(bulk) => beside_bulk_writer(bulk, measure)?,
                    None => measure()?,
                }
            }
        };
        self.positions.insert(case.name, load.position());
        load.close()?;
        Ok(sample)
    }
}

/// Runs `measure` while another thread writes to `bulk`.
fn beside_bulk_writer(bulk: &Portal, measure: impl FnOnce() -> Result<Sample>) -> Result<Sample> {
    let (mut load, is_done) = (bulk.open(BULK)?, AtomicBool::new(false));
    let (sample, written) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| -> Result<Measurement, LoadError> {
            // Both generators share a CPU, where the measured one must not wait. On Linux this affects one thread.
            rustix::process::nice(10).map_err(std::io::Error::from)?;
            let mut sum = Measurement::default();
            while !is_done.load(Ordering::Relaxed) {
                sum.merge(&load.run_for(SLICE)?);
            }
            Ok(sum)
        });
        let sample = measure();
        is_done.store(true, Ordering::Relaxed);
        (sample, writer.join())
    });
    let written = written.map_err(|_| "the bulk writer panicked")??;
    load.close()?;
    Ok(Sample { bulk_bytes_per_second: Some(written.bytes_per_second()), ..sample? })
}

/// The length of a long round, in usual ones.
const LONG_WINDOWS: u32 = 4;
/// How often a running load checks whether it is to end.
const SLICE: Duration = Duration::from_millis(20);
const BULK: Workload = Workload::sequential(100, 1 << 20, 16);
