//! The nodes that are counted, how their pools are aged, and the cases.

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use gemel_counterparts::ports::free_port;
use gemel_harness::cluster::{Cluster, ClusterSettings, NODES, holds_within};
use gemel_harness::node::{Node, NodeSettings};
use gemel_load::{Endpoint, Load, WHOLE_VOLUME, Workload};

use crate::{Result, lockstep};

/// Nodes with one volume for each protocol.
pub struct Scenario {
    pub name: &'static str,
    is_mirrored: bool,
    io_threads: usize,
    cases: &'static [(Protocol, Case)],
}

/// A workload, and how much of it is counted.
#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    workload: Workload,
    range_bytes: u64,
    length: Length,
}

#[derive(Clone, Copy)]
enum Length {
    /// From the end of one merge into the map's oldest run to the end of a later one. Writes thus pay for exactly their share of
    /// cleaning, checkpoints and merges.
    Cycles(usize),
    /// The same for writes that keep the merges busy. Waiting for the node to rest would count another merge, or not.
    BusyCycles(usize),
    /// This many commands while the map has two runs, after as many to fill the caches.
    Commands(u64),
}

#[derive(Clone, Copy)]
enum Protocol {
    Iscsi,
    Nvme,
}

use Protocol::{Iscsi, Nvme};

/// The longest comes first.
pub const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "mirrored",
        is_mirrored: true,
        io_threads: 1,
        cases: &[
            (Iscsi, READ),
            (Nvme, READ),
            (Iscsi, LONE_WRITE),
            (Nvme, LONE_WRITE),
            (Iscsi, WRITE),
            (Nvme, WRITE),
        ],
    },
    Scenario {
        name: "alone",
        is_mirrored: false,
        io_threads: 1,
        cases: &[
            (Iscsi, READ),
            (Nvme, READ),
            (Iscsi, CACHED_READ),
            (Iscsi, WRITE),
            (Nvme, WRITE),
            (Iscsi, Case { length: Length::Cycles(4), ..LONE_WRITE }),
            (Iscsi, LARGE_WRITE),
        ],
    },
    Scenario {
        name: "mirrored-large",
        is_mirrored: true,
        io_threads: 1,
        cases: &[(Iscsi, Case { length: Length::BusyCycles(6), ..LARGE_WRITE }), (Iscsi, BULK_WRITE)],
    },
    Scenario {
        name: "threads",
        is_mirrored: false,
        io_threads: 2,
        cases: &[(Iscsi, READ), (Iscsi, Case { length: Length::Cycles(5), ..WRITE })],
    },
];

const READ: Case = Case::new("read-4k-32", Workload::random(0, 4096, 32), Length::Commands(3072));
const CACHED_READ: Case = Case { name: "cached-4k-32", range_bytes: 1 << 20, ..READ };
const WRITE: Case = Case::new("write-4k-32", Workload::random(100, 4096, 32), Length::Cycles(2));
const LARGE_WRITE: Case =
    Case::new("write-64k-16", Workload::random(100, 64 << 10, 16), Length::BusyCycles(12));
const BULK_WRITE: Case = Case::new("write-1m-8", Workload::random(100, 1 << 20, 8), Length::BusyCycles(6));
const LONE_WRITE: Case = Case::new("write-8k-1", Workload::random(100, 8192, 1), Length::Cycles(3));

impl Case {
    const fn new(name: &'static str, workload: Workload, length: Length) -> Self {
        Self { name, workload, range_bytes: WHOLE_VOLUME, length }
    }
}

impl Scenario {
    /// The cases whose names contain one of the words, or all if there is none, with their periods and names.
    pub fn selected<'a>(&'a self, words: &'a [String]) -> impl Iterator<Item = (u32, String)> + 'a {
        let all = self.cases.iter().zip(FIRST_PERIOD..).map(|((protocol, case), period)| {
            (period, format!("{}/{}/{}", self.name, VOLUMES[*protocol as usize], case.name))
        });
        all.filter(|(_, name)| words.is_empty() || words.iter().any(|word| name.contains(word)))
    }
}

/// The periods in which a case may be counted. A short one is repeated, because the threads that take no turns disturb the
/// simulated caches now and then.
pub fn repetitions(period: u32) -> [u32; 3] {
    [period, period + 100, period + 200]
}

/// The number of commands that a scenario has counted in a period.
pub fn counted(folder: &Path, period: u32) -> Result<u64> {
    Ok(std::fs::read_to_string(folder.join(format!("commands-{period}")))?.parse()?)
}

/// Runs all cases of a scenario.
pub fn run(folder: &Path, name: &str) -> Result<()> {
    let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name).ok_or("unknown scenario")?;
    let began = Instant::now();
    let progress = |what: &str| {
        let (seconds, operations) = (began.elapsed().as_secs(), lockstep::disk_operations());
        println!("[{seconds:3} s, {operations:6} disk operations] {name}: {what}");
    };
    lockstep::create(folder)?;
    let disks = tempfile::tempdir_in("/dev/shm")?;
    let mut nodes = Nodes::start(scenario, disks.path());
    let endpoints = nodes.create_volumes()?;
    progress("ageing");
    age(&mut log_in(&endpoints)?)?;
    progress("aged");
    // Ageing under valgrind would take most of the time.
    std::fs::write(folder.join(AGED), "")?;
    nodes.restart();
    let mut loads = log_in(&endpoints)?;
    progress("warming up");
    for load in &mut loads {
        load.restart(WRITE.workload, WHOLE_VOLUME, 0);
        // A pair may still report the state that its restart has ended in.
        load.run_commands(1024)?;
        write_cycles(&nodes, load, WRITE, 1)?;
    }
    let cases = || scenario.cases.iter().zip(FIRST_PERIOD..);
    let record = |period, commands: u64| {
        std::fs::write(folder.join(format!("commands-{period}")), commands.to_string())
    };
    for (&(protocol, case), period) in cases() {
        let (Length::Cycles(cycles) | Length::BusyCycles(cycles)) = case.length else { continue };
        loads[protocol as usize].restart(case.workload, case.range_bytes, period.into());
        if let Length::BusyCycles(_) = case.length {
            lockstep::begin_period(WARM_UP_PERIOD);
            write_cycles(&nodes, &mut loads[protocol as usize], case, 2)?;
        }
        lockstep::begin_period(period);
        let commands = write_cycles(&nodes, &mut loads[protocol as usize], case, cycles)?;
        record(period, commands)?;
        progress(&format!("counted {commands} commands of {}", case.name));
    }
    lockstep::begin_period(WARM_UP_PERIOD);
    if cases().any(|((_, case), _)| matches!(case.length, Length::Commands(_))) {
        lockstep::settle();
        write_second_run(&nodes, &mut loads)?;
    }
    for (&(protocol, case), period) in cases() {
        let (Length::Commands(commands), load) = (case.length, &mut loads[protocol as usize]) else {
            continue;
        };
        load.restart(case.workload, case.range_bytes, period.into());
        for period in std::iter::once(WARM_UP_PERIOD).chain(repetitions(period)) {
            lockstep::begin_period(period);
            run_commands(load, commands)?;
        }
        record(period, commands)?;
    }
    lockstep::begin_period(WARM_UP_PERIOD);
    progress("done");
    Ok(())
}

fn log_in(endpoints: &[Endpoint; 2]) -> Result<[Load; 2]> {
    let [iscsi, nvme] =
        endpoints.each_ref().map(|endpoint| Load::open(endpoint, Workload::FILL, WHOLE_VOLUME));
    lockstep::seat_load();
    Ok([iscsi?, nvme?])
}

/// Writes until every node has ended `cycles` more cycles. Returns the number of commands.
fn write_cycles(nodes: &Nodes, load: &mut Load, case: Case, cycles: usize) -> Result<u64> {
    let step = ((1 << 20) / u64::from(case.workload.block_bytes)).max(MIN_STEP_COMMANDS);
    let before = nodes.cycles();
    for steps in 1..=4 * VOLUME_MIB {
        run_commands(load, step)?;
        if nodes.cycles().iter().zip(&before).all(|(now, before)| now - before >= cycles) {
            if let Length::Cycles(_) = case.length {
                lockstep::settle();
            }
            return Ok(steps * step);
        }
    }
    Err(format!("the logs show no merge during {}", case.name).into())
}

/// Writes to both volumes until node a rests with a new run above its oldest.
fn write_second_run(nodes: &Nodes, loads: &mut [Load; 2]) -> Result<()> {
    let before = nodes.logs()[0].len();
    let has_two =
        || nodes.logs()[0][before..].rsplit_once(" runs=").is_some_and(|(_, runs)| runs.starts_with("2\n"));
    loads.iter_mut().zip(2000..).for_each(|(load, seed)| load.restart(WRITE.workload, WHOLE_VOLUME, seed));
    // A cleaner that is behind causes another checkpoint. After one such attempt, it catches up in each step.
    let mut has_tried = false;
    for _ in 0..4 * VOLUME_MIB {
        loads.iter_mut().try_for_each(|load| run_commands(load, 128))?;
        has_tried |= has_two();
        if has_tried {
            lockstep::settle();
        }
        if has_two() {
            return Ok(());
        }
    }
    Err("the map never rests with two runs".into())
}

fn run_commands(load: &mut Load, commands: u64) -> Result<()> {
    match load.run_commands(commands)?.retries {
        0 => Ok(()),
        _ => Err("the nodes have changed state".into()),
    }
}

/// Fills the volumes, and overwrites them at random, in turns, until each has been written once more.
fn age(loads: &mut [Load; 2]) -> Result<()> {
    for (load, seed) in loads.iter_mut().zip(1000..) {
        load.restart(Workload::FILL, WHOLE_VOLUME, seed);
        load.run_once()?;
        load.restart(Workload::random(100, 4096, 128), WHOLE_VOLUME, seed);
    }
    for _ in 0..VOLUME_MIB / 4 {
        loads.iter_mut().try_for_each(|load| load.run_commands(1024).map(drop))?;
    }
    lockstep::settle();
    Ok(())
}

/// The running processes. They are killed when this is dropped.
enum Nodes {
    Single(Box<Node>, SocketAddr),
    Pair(Box<Cluster>),
}

impl Nodes {
    fn start(scenario: &Scenario, folder: &Path) -> Self {
        let (disk_bytes, io_threads, pool) = (DISK_BYTES, Some(scenario.io_threads), POOL.to_owned());
        if scenario.is_mirrored {
            let settings =
                ClusterSettings { disk_bytes, io_threads, pool, has_nvme: true, ..Default::default() };
            return Self::Pair(Box::new(Cluster::start_at(folder, settings)));
        }
        let portal = SocketAddr::from(([127, 0, 0, 1], free_port()));
        let iscsi = format!("[nvme]\nportals = [\"{portal}\"]");
        let settings = NodeSettings { disk_bytes, io_threads, pool, iscsi, ..Default::default() };
        Self::Single(Box::new(Node::start(folder, settings)), portal)
    }

    /// The cycles that each node has ended.
    fn cycles(&self) -> Vec<usize> {
        self.logs().iter().map(|log| log.matches("merged the map into its oldest run").count()).collect()
    }

    fn logs(&self) -> Vec<String> {
        match self {
            Self::Single(node, _) => vec![node.log()],
            Self::Pair(pair) => NODES.map(|node| pair.log(node)).into(),
        }
    }

    fn restart(&mut self) {
        match self {
            Self::Single(node, _) => {
                node.kill();
                lockstep::clear_seats();
                node.restart();
            }
            Self::Pair(pair) => {
                NODES.iter().for_each(|node| pair.kill(node));
                lockstep::clear_seats();
                NODES.iter().for_each(|node| pair.spawn(node));
                // Under valgrind, the start alone can take as long as the wait for a move allows.
                let has_restarted = |node: &&str| pair.log(node).matches("node-started").count() > 1;
                assert!(
                    holds_within(START_TIMEOUT, || NODES.iter().all(has_restarted)),
                    "a node has not started"
                );
                VOLUMES.iter().for_each(|volume| pair.move_volume(volume, "a"));
            }
        }
    }

    fn create_volumes(&self) -> Result<[Endpoint; 2]> {
        let (portals, primary): (_, &[&str]) = match self {
            Self::Single(node, nvme) => ([node.portals[0], *nvme], &[]),
            Self::Pair(pair) => ([pair.portal("a"), pair.nvme_portal("a")], &["--primary", "a"]),
        };
        let size = format!("{VOLUME_MIB}M");
        let open = |protocol: Protocol, host: &str| -> Result<Endpoint> {
            let name = VOLUMES[protocol as usize];
            self.ask(&[&["volume", "create", name, "--size", &size], primary].concat())?;
            self.ask(&["volume", "set", name, "--protocol", name])?;
            self.ask(&["host", "add", name, host])?;
            let allowed = self.ask(&["access", "allow", name, &format!("host:{name}"), "--lun", "0"])?;
            if let Self::Pair(pair) = self {
                pair.wait_in_sync("a", name);
            }
            let target = allowed["target"].as_str().ok_or("the host has no target")?;
            let endpoint = Endpoint::new(portals[protocol as usize], target);
            Ok(Endpoint { initiator_name: host.to_owned(), ..endpoint })
        };
        Ok([open(Iscsi, "iqn.2026-11.io.gemel:cost")?, open(Nvme, "nqn.2026-11.io.gemel:cost")?])
    }

    fn ask(&self, arguments: &[&str]) -> Result<serde_json::Value> {
        let output = match self {
            Self::Single(node, _) => node.gemel(&[&["--json"], arguments].concat()),
            Self::Pair(pair) => pair.gemel("a", arguments),
        };
        if !output.status.success() {
            return Err(format!("gemel {arguments:?}: {}", String::from_utf8_lossy(&output.stderr)).into());
        }
        Ok(serde_json::from_slice(&output.stdout).unwrap_or_default())
    }
}

/// This file is in a scenario's folder once its pools are aged.
pub const AGED: &str = "aged";
/// The volumes are named after their protocols.
const VOLUMES: [&str; 2] = ["iscsi", "nvme"];
/// Of each of four disks.
const DISK_BYTES: u64 = 256 << 20;
/// Together, three quarters of the pool.
const VOLUME_MIB: u64 = 200;
/// The map fits in its cache. The first reads fill the read cache.
const POOL: &str = "map_memory = \"8M\"\ncache_memory = \"6M\"\nspin_us = 0\ndefragment = false";

/// Fewer would not fill the queue of a case with large commands.
const MIN_STEP_COMMANDS: u64 = 8;
const START_TIMEOUT: Duration = Duration::from_secs(300);
const WARM_UP_PERIOD: u32 = 1;
const FIRST_PERIOD: u32 = 2;
