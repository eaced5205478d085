//! Where a walk runs: on real processes, or inside the simulator. Acts and oracles are the same in both.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::act::Act;

/// The machines under a site.
#[derive(Clone, Copy)]
pub enum World<'a> {
    /// The directory of `gemel`, `gemeld` and `gemel-witness`, and an empty one for the site.
    Real { binaries: &'a Path, directory: &'a Path },
    /// The caller runs in it, in an empty working directory.
    Simulated(&'static dyn Simulator),
}

/// What only simulated machines can do.
pub trait Simulator: Sync {
    /// Sets the wall clocks of all programs ahead of the caller's.
    fn set_clocks_ahead(&self, seconds: i64);
    /// Lets time pass on all clocks, during which nothing runs.
    fn skip(&self, time: Duration);
    /// Loses some of what a machine has written and not flushed. Its programs have been killed.
    fn cut_power(&self, machine: &str);
    /// From now on, a write to a hole of these files fails for lack of space.
    fn set_full(&self, files: &[String]);
    /// From now on, every write to these files fails.
    fn set_failed(&self, files: &[String]);
    /// From now on, these files are as slow as a busy hard disk.
    fn set_slow(&self, files: &[String]);
    /// The machines that have added this address to their interface.
    fn holders(&self, address: IpAddr) -> Vec<String>;
    /// A number that is the same only if two runs were.
    fn trace(&self) -> u64;
}

/// A walk, and how it is run.
#[derive(Clone, Serialize, Deserialize)]
pub struct Task {
    /// What is done.
    pub acts: Vec<Act>,
    /// Decides the timing in the simulator.
    pub seed: u64,
    /// How long anything may take that should happen by itself.
    pub deadline: Duration,
    /// End at the first violation with this signature.
    pub until: Option<String>,
}

impl Task {
    /// Whether the disks' caches matter.
    pub fn cuts_power(&self) -> bool {
        self.acts.iter().any(|act| act.verb() == "power-failure")
    }
}
