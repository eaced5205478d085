//! The nodes that are counted, how their pools are aged, and the cases.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Instant;

use gemel_counterparts::ports::free_port;
use gemel_harness::cluster::{Cluster, ClusterSettings};
use gemel_harness::node::{Node, NodeSettings};
use gemel_load::{Endpoint, Load, WHOLE_VOLUME, Workload};

use crate::{Result, lockstep};

/// Nodes with one volume for each protocol. The cases take turns for several rounds, so that each meets the map
/// in several phases between two merges.
pub struct Scenario {
    pub name: &'static str,
    is_mirrored: bool,
    io_threads: usize,
    cases: &'static [(Protocol, Case)],
}

/// A fixed number of commands in each round.
#[derive(Clone, Copy)]
pub struct Case {
    name: &'static str,
    workload: Workload,
    range_bytes: u64,
    /// Commands before the counted ones, which fill the caches.
    warm_up: u64,
    commands: u64,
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
            (Iscsi, LONE_WRITE),
            (Iscsi, LARGE_WRITE),
        ],
    },
    Scenario { name: "threads", is_mirrored: false, io_threads: 2, cases: &[(Iscsi, READ), (Iscsi, WRITE)] },
];

const READ: Case = Case::new("read-4k-32", Workload::random(0, 4096, 32), 1024, 1024);
const CACHED_READ: Case = Case { name: "cached-4k-32", range_bytes: 1 << 20, warm_up: 1536, ..READ };
const WRITE: Case = Case::new("write-4k-32", Workload::random(100, 4096, 32), 0, 3072);
const LARGE_WRITE: Case = Case::new("write-64k-16", Workload::random(100, 64 << 10, 16), 0, 256);
const LONE_WRITE: Case = Case::new("write-8k-1", Workload::random(100, 8192, 1), 0, 512);
const ROUNDS: u64 = 3;

impl Case {
    const fn new(name: &'static str, workload: Workload, warm_up: u64, commands: u64) -> Self {
        Self { name, workload, range_bytes: WHOLE_VOLUME, warm_up, commands }
    }

    /// The commands that are counted in all rounds.
    pub fn counted(&self) -> u64 {
        ROUNDS * self.commands
    }
}

impl Scenario {
    /// The cases whose names contain one of the words, or all if there is none, with their periods and names.
    pub fn selected<'a>(&'a self, words: &'a [String]) -> impl Iterator<Item = (u32, String, Case)> + 'a {
        let all = self.cases.iter().zip(FIRST_PERIOD..).map(|((protocol, case), period)| {
            (period, format!("{}/{}/{}", self.name, VOLUMES[*protocol as usize], case.name), *case)
        });
        all.filter(|(_, name, _)| words.is_empty() || words.iter().any(|word| name.contains(word)))
    }
}

/// Runs all cases of a scenario.
pub fn run(folder: &Path, name: &str) -> Result<()> {
    let scenario = SCENARIOS.iter().find(|scenario| scenario.name == name).ok_or("unknown scenario")?;
    let began = Instant::now();
    let progress = |what: &str| println!("[{:3} s] {name}: {what}", began.elapsed().as_secs());
    lockstep::create(folder)?;
    let disks = tempfile::tempdir_in("/dev/shm")?;
    let nodes = Nodes::start(scenario, disks.path());
    let mut loads = nodes.open_volumes()?;
    lockstep::seat_load();

    progress("ageing");
    age(&mut loads)?;
    lockstep::settle();
    for round in 1..=ROUNDS {
        progress(&format!("round {round} of {ROUNDS}"));
        for ((protocol, case), period) in scenario.cases.iter().zip(FIRST_PERIOD..) {
            let load = &mut loads[*protocol as usize];
            load.restart(case.workload, case.range_bytes, round << 32 | u64::from(period));
            if case.warm_up > 0 {
                lockstep::begin_period(WARM_UP_PERIOD);
                load.run_commands(case.warm_up)?;
            }
            lockstep::begin_period(period);
            if load.run_commands(case.commands)?.retries > 0 {
                return Err(format!("the nodes changed state during {}", case.name).into());
            }
            if case.workload.write_percent > 0 {
                lockstep::settle();
            }
        }
    }
    lockstep::begin_period(WARM_UP_PERIOD);
    progress("done");
    Ok(())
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

    /// Creates the volumes, and logs in.
    fn open_volumes(&self) -> Result<[Load; 2]> {
        let (portals, primary): (_, &[&str]) = match self {
            Self::Single(node, nvme) => ([node.portals[0], *nvme], &[]),
            Self::Pair(pair) => ([pair.portal("a"), pair.nvme_portal("a")], &["--primary", "a"]),
        };
        let size = format!("{VOLUME_MIB}M");
        let open = |protocol: Protocol, host: &str| -> Result<Load> {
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
            Ok(Load::open(
                &Endpoint { initiator_name: host.to_owned(), ..endpoint },
                Workload::FILL,
                WHOLE_VOLUME,
            )?)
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

/// The volumes are named after their protocols.
const VOLUMES: [&str; 2] = ["iscsi", "nvme"];
/// Of each of four disks.
const DISK_BYTES: u64 = 256 << 20;
/// Together, three quarters of the pool.
const VOLUME_MIB: u64 = 200;
/// The map fits in its cache, and its memtable is small enough to give it several runs. The read cache holds a twelfth of
/// a volume.
const POOL: &str = "map_memory = \"8M\"\ncache_memory = \"16M\"\nspin_us = 0\ndefragment = false";

const WARM_UP_PERIOD: u32 = 1;
const FIRST_PERIOD: u32 = 2;
