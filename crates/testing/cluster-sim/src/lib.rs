//! A deterministic simulation of the whole cluster in one process, on one thread, from one seed. It has two nodes
//! (disks, stores, mirrors, pair drivers and logical units), the witness, the real consensus code with its logs on
//! simulated files, the network, the clocks, and hosts that use both nodes.
//!
//! Time runs a hundred times faster than on a LAN: one millisecond of cluster time is ten microseconds here. The
//! product's code gets only the inputs that it gets in production: messages, connection changes, ticks, disk I/O and
//! commands. Small stand-ins replace the code around it in `daemon` and `peer`: [`member`] (the quorum thread),
//! [`network`] (quorum and mirror connections), [`forwarding`], [`room`] (a machine) and [`unit`] (logical units whose device is
//! attached and detached).
//!
//! The oracles:
//! - [`oracle`]: each sector's history is linearizable, no write takes effect after it has ended, and at most one node
//!   serves a volume;
//! - [`host_paths`]: an abandoned write never follows its host's newer one, and commands are answered in time;
//! - [`reservations`]: persistent reservations are linearizable and fence preempted hosts;
//! - [`snapshots`]: a snapshot shows one point in time and never changes;
//! - [`replication`]: a third site shows only states that its source had;
//! - [`lost_cache`]: an alert names the disks that have lost confirmed writes, and no others;
//! - [`progress`]: once the faults stop, every volume gets back in sync under load;
//! - at the end of a run, the cluster recovers unaided, every volume is served, and both replicas are equal.

#![cfg(test)]
// The futures of the replication scenarios nest deeply.
#![recursion_limit = "256"]

mod command;
mod faults;
mod features;
mod forwarding;
mod full_pool;
mod growth;
mod host_paths;
mod hosts;
mod identity;
mod jobs;
mod links;
mod local;
mod lost_cache;
mod map_repair;
mod member;
mod migration;
mod mutants;
mod pairing;
mod pool;
mod progress;
mod redundancy;
mod rotation;

mod network;
mod nvme;
mod oracle;
mod planned;
mod replication;
mod reservations;
mod room;
mod runs;
mod scenarios;
mod sessions;
mod snapshots;

mod transport;
mod unit;
mod verification;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use self::features::Feature;
use self::network::Network;
use self::oracle::Oracle;
use self::reservations::Reservations;
use self::room::{Incarnation, Room};
use self::snapshots::Snapshots;
use gemel_base::runtime::Runtime;
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::{Redundancy, SectorSize, Transition, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::random::Random;

/// The allocator of `gemeld`. Simulations allocate heavily.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The members: two nodes and the witness.
const NAMES: [&str; 3] = ["a", "b", "w"];
const WITNESS: usize = 2;
/// The volumes. Each has a different home node.
const VOLUMES: [VolumeId; 2] = [VolumeId(1), VolumeId(2)];
const SIZE_BYTES: u64 = 12 << 20;

fn name(member: usize) -> NodeName {
    NAMES[member].parse().unwrap()
}

fn member_named(name: &NodeName) -> usize {
    NAMES.iter().position(|known| *known == name.as_str()).unwrap()
}

fn micros(count: u64) -> Duration {
    Duration::from_micros(count)
}

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
struct RunSettings {
    /// No random faults or delays, so that a scenario runs as written.
    is_orderly: bool,
    /// Maximum message latency, in microseconds.
    latency: u64,
    /// Maximum delay between the quorum thread and the data plane, in microseconds.
    handling: u64,
}

/// The machines, their environment, and the record of a run.
struct Cluster {
    executor: Rc<Executor>,
    random: Random,
    /// Runs the tasks that never crash: hosts, the network and fault injection.
    clock: Rc<World>,
    rooms: [Room; 3],
    network: Network,
    oracle: Oracle,
    abandoned: host_paths::Abandoned,
    reservations: Reservations,
    snapshots: Snapshots,
    setting: RunSettings,
    features: Vec<Feature>,
    source: migration::SourceContents,
    single: pairing::SingleNode,
    caches: lost_cache::LostCaches,
    /// Whether random faults are being injected.
    has_faults: Cell<bool>,
    /// By node: how long its next epoch proposal is delayed.
    hold_next_proposal: [Cell<Option<Duration>>; 2],
    /// The same, for the first volume only.
    hold_next_of_first: [Cell<Option<Duration>>; 2],
    /// By node: how long its data plane takes to see the next control state.
    hold_next_state: [Cell<Option<Duration>>; 2],
    /// How long each node's pool takes to open at its next start.
    next_opening_time: [Cell<Option<Duration>>; 2],
    /// By node: how long it takes to save the next promise for the first volume.
    hold_next_promise: [Cell<Option<Duration>>; 2],
    /// Links (from, to) to cut as soon as the first node proposes a new epoch for the first volume.
    cut_after_proposal: Cell<&'static [(usize, usize)]>,
    /// The volume records that any member has applied, by volume and epoch.
    records: RefCell<BTreeMap<(VolumeId, u32), VolumeRecord>>,
    newest_state: RefCell<ControlState>,
    incarnations: Cell<u64>,
    problem: RefCell<Option<String>>,
    history: RefCell<Vec<String>>,
    coverage_counts: RefCell<BTreeMap<&'static str, u64>>,
}

impl Cluster {
    /// Three machines that are switched off.
    fn new(seed: u64, is_orderly: bool, features: &[Feature]) -> Rc<Self> {
        let executor = Rc::new(Executor::new(seed));
        let random = Random::new(seed ^ 0x9a12);
        let setting = RunSettings {
            is_orderly,
            latency: if is_orderly { 60 } else { [30, 100, 100, 500][random.index(4)] },
            handling: if is_orderly { 50 } else { [20, 200, 2000][random.index(3)] },
        };
        let cluster = Rc::new(Self {
            clock: executor.world("around"),
            executor,
            rooms: std::array::from_fn(|member| Room::new(member, seed, features, &random)),
            network: Network::default(),
            oracle: Oracle::default(),
            abandoned: Default::default(),
            reservations: Reservations::default(),
            snapshots: Snapshots::default(),
            setting,
            features: features.to_vec(),
            source: Default::default(),
            single: Default::default(),
            caches: Default::default(),
            has_faults: Cell::default(),
            random,
            hold_next_proposal: Default::default(),
            hold_next_of_first: Default::default(),
            hold_next_state: Default::default(),
            next_opening_time: Default::default(),
            hold_next_promise: Default::default(),
            cut_after_proposal: Cell::default(),
            records: RefCell::default(),
            newest_state: RefCell::new(ControlState::new()),
            incarnations: Cell::new(0),
            problem: RefCell::default(),
            history: RefCell::default(),
            coverage_counts: RefCell::default(),
        });
        if cluster.has(Feature::Pairing) {
            pairing::prepare(&cluster);
        }
        cluster.clock.spawn(Box::pin(network::maintain_connections(cluster.clone())));
        cluster.clock.spawn(Box::pin(oracle::watch(cluster.clone())));
        cluster
    }

    /// Starts all machines for the first time, and creates the cluster and the volumes.
    async fn bootstrap(self: &Rc<Self>) -> Result<(), String> {
        for member in 0..3 {
            self.start(member)?;
        }
        let is_single = self.has(Feature::Pairing);
        if !is_single {
            self.until_all_vote().await?;
        }
        for (home, volume) in ["x", "y"].into_iter().enumerate() {
            let create = Command::CreateVolume {
                name: volume.parse().unwrap(),
                size_bytes: SIZE_BYTES,
                sector: SectorSize::Emulated512,
                redundancy: if is_single { Redundancy::Local } else { Redundancy::Mirrored },
                primary: name(if is_single { 0 } else { home }),
                // A random value: nothing may depend on the wall clock.
                created_unix_ms: self.random.next() >> 20,
            };
            let incarnation = self.incarnation(0).ok_or("the first node is down")?;
            let is_migrated = home == 0 && self.has(Feature::Migration) && !self.starts_with_older_formats();
            let create = if is_migrated { migration::begin(self, VOLUMES[0], create) } else { create };
            drop(incarnation.member.propose(create));
        }
        let is_served = |volume: &VolumeId| self.server(*volume).is_some();
        self.until("volumes are served", 2000, || VOLUMES.iter().all(is_served)).await
    }

    async fn until_all_vote(&self) -> Result<(), String> {
        let is_seated = |member: usize| {
            self.incarnation(member).is_some_and(|incarnation| {
                let view = incarnation.member.view();
                view.voters.len() == 3 && view.is_voter()
            })
        };
        let is_named = || {
            let state = self.newest_state.borrow();
            state.nodes().count() == 2 && state.witness().is_some()
        };
        self.until("all members have a vote", 2000, || (0..3).all(is_seated) && is_named()).await
    }

    /// Waits until `condition` holds, for at most `millis` milliseconds.
    async fn until(&self, what: &str, millis: u64, condition: impl Fn() -> bool) -> Result<(), String> {
        self.poll_until(what, millis, &condition).await
    }

    /// Not generic, because the scenarios have hundreds of conditions.
    async fn poll_until(&self, what: &str, millis: u64, condition: &dyn Fn() -> bool) -> Result<(), String> {
        for _ in 0..millis * 4 {
            if condition() {
                return Ok(());
            }
            self.clock.sleep(micros(250)).await;
            self.check()?;
        }
        let show = |volume: &VolumeId| self.record(*volume).map(|record| describe(&record));
        Err(format!("timed out waiting until {what}: {:?}", VOLUMES.each_ref().map(show)))
    }

    // Machines.

    fn incarnation(&self, member: usize) -> Option<Rc<Incarnation>> {
        self.rooms[member].incarnation()
    }

    fn start(self: &Rc<Self>, member: usize) -> Result<(), String> {
        if self.incarnation(member).is_some() || !self.rooms[member].is_installed.get() {
            return Ok(());
        }
        self.trace(|| format!("{} starts", NAMES[member]));
        Incarnation::start(self, member)
    }

    /// Cuts a member's power. Data that is not on stable media may be lost.
    fn crash(&self, member: usize) {
        if self.rooms[member].end(room::End::PowerFails) {
            self.trace(|| format!("{} loses power", NAMES[member]));
            self.count_event("power failures");
        }
    }

    /// Cuts a member's power and discards all of its consensus log that was not synced.
    fn crash_hard(&self, member: usize) {
        self.rooms[member].file.forget_unsynced();
        self.crash(member);
    }

    /// Kills the process. The machine stays up.
    fn kill(&self, member: usize) {
        if self.rooms[member].end(room::End::Killed) {
            self.trace(|| format!("{} is killed", NAMES[member]));
            self.count_event("kills");
        }
    }

    /// Makes a member's log writable again. A member whose log has failed is killed, because only a restart lets it
    /// vote again.
    fn repair_log(&self, member: usize) {
        self.rooms[member].file.set_broken(false);
        if self.incarnation(member).is_some_and(|incarnation| incarnation.member.view().failure.is_some()) {
            self.kill(member);
        }
    }

    /// Pauses or resumes a machine.
    fn set_paused(&self, member: usize, is_paused: bool) {
        let incarnation =
            self.incarnation(member).filter(|incarnation| incarnation.world.is_paused() != is_paused);
        let Some(incarnation) = incarnation else { return };
        self.trace(|| format!("{} is paused: {is_paused}", NAMES[member]));
        if is_paused {
            self.count_event("pauses");
            incarnation.paused_since.set(Some(self.clock.now()));
            incarnation.world.pause();
        } else {
            incarnation.paused_since.set(None);
            incarnation.world.resume();
        }
    }

    /// Cuts a node or the witness off from the others, in one direction or in both.
    fn set_isolated(&self, member: usize, sends: bool, hears: bool) {
        for other in (0..3).filter(|other| *other != member) {
            self.set_one_way_link(member, other, sends);
            self.set_one_way_link(other, member, hears);
        }
    }

    /// Opens or cuts the link from one member to another, in that direction only.
    fn set_one_way_link(&self, from: usize, to: usize, passes: bool) {
        if self.network.set_one_way_link(from, to, passes) != passes {
            self.trace(|| format!("link from {} to {} is up: {passes}", NAMES[from], NAMES[to]));
            if !passes {
                self.count_event("cuts");
            }
        }
    }

    fn set_link(&self, one: usize, other: usize, is_up: bool) {
        self.set_one_way_link(one, other, is_up);
        self.set_one_way_link(other, one, is_up);
    }

    fn restore_network(&self) {
        for member in 0..3 {
            self.set_isolated(member, true, true);
            self.restore_quality(member, (member + 1) % 3);
        }
    }

    // Queries.

    fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Such a run gets the features of the newest formats at its end.
    fn starts_with_older_formats(&self) -> bool {
        self.has(Feature::Upgrade) || self.has(Feature::OlderMember)
    }

    /// The ranges of a volume that hosts use, as first block and block count. A block has eight sectors.
    fn used(&self) -> [(u64, u64); 2] {
        [(0, 12), if self.has(Feature::WideHosts) { (1800, 400) } else { (1500, 12) }]
    }

    /// Some of those blocks.
    fn some_used(&self) -> (u64, u64) {
        let (first, count) = self.used()[self.random.index(2)];
        let skipped = self.random.below(count);
        (first + skipped, (count - skipped).min(hosts::MAX_COMMAND_BLOCKS))
    }

    /// The newest record of a volume that any member has applied.
    fn record(&self, volume: VolumeId) -> Option<VolumeRecord> {
        self.newest_state.borrow().volume_by_id(volume).cloned()
    }

    fn in_sync(&self, volume: VolumeId) -> usize {
        self.record(volume).map_or(0, |record| record.in_sync.len())
    }

    /// The node that serves a volume.
    fn server(&self, volume: VolumeId) -> Option<usize> {
        (0..2).find(|node| self.serves(*node, volume))
    }

    fn serves(&self, node: usize, volume: VolumeId) -> bool {
        self.incarnation(node)
            .and_then(|incarnation| incarnation.data())
            .is_some_and(|data| data.may_serve(volume))
    }

    /// Checks and records a control state that a member has applied.
    fn record_state(&self, member: usize, state: &ControlState) {
        for record in state.volumes() {
            let key = (record.id, record.epoch);
            let mut records = self.records.borrow_mut();
            match records.get(&key) {
                Some(known) => {
                    let is_equal = (&known.primary, &known.in_sync) == (&record.primary, &record.in_sync);
                    if !is_equal {
                        drop(records);
                        return self
                            .fail(format!("two different records for one epoch: {} (I4)", describe(record)));
                    }
                }
                None => {
                    self.count_event(match record.began_by {
                        Some(Transition::TakeOver) => "failovers",
                        Some(Transition::Shrink) => "shrinks",
                        Some(Transition::Expand) => "expansions",
                        Some(Transition::Move) => "moves",
                        Some(Transition::Restart) => "restarts",
                        Some(Transition::Yield) => "yields",
                        Some(Transition::Stop) => "volume stops",
                        Some(Transition::Start) => "starts from a certificate",
                        _ => "other epochs",
                    });
                    self.trace(|| format!("{} applies {}", NAMES[member], describe(record)));
                    records.insert(key, record.clone());
                }
            }
        }
        if state.applied_index() > self.newest_state.borrow().applied_index() {
            *self.newest_state.borrow_mut() = state.clone();
            self.record_group_endings(state);
        }
    }

    // Failures, coverage counters and the trace.

    fn fail(&self, problem: String) {
        self.trace(|| format!("PROBLEM {problem}"));
        self.problem.borrow_mut().get_or_insert(problem);
    }

    fn check(&self) -> Result<(), String> {
        self.problem.borrow().clone().map_or(Ok(()), Err)
    }

    fn count_event(&self, what: &'static str) {
        let count =
            *self.coverage_counts.borrow_mut().entry(what).and_modify(|count| *count += 1).or_insert(1);
        if count.is_power_of_two() {
            self.trace(|| format!("{what}: {count} so far"));
        }
    }

    fn trace(&self, what: impl FnOnce() -> String) {
        if !is_tracing() {
            return;
        }
        let now = self.clock.now().0 / 1000;
        let line = format!("{now:>9} {}", what());
        if std::env::var("LIVE").is_ok() {
            println!("{line}");
        }
        self.history.borrow_mut().push(line);
    }

    /// Shuts everything down, which breaks the reference cycles between the machines and the cluster.
    fn end(&self) {
        for room in &self.rooms {
            room.end(room::End::PowerFails);
        }
        self.clock.crash();
        self.network.clear();
    }
}

fn describe(record: &VolumeRecord) -> String {
    let in_sync: Vec<_> = record.in_sync.iter().map(NodeName::as_str).collect();
    let (id, epoch, began_by) = (record.id.0, record.epoch, record.began_by);
    format!("epoch {epoch} of volume {id} by {began_by:?}: {} in {in_sync:?}", record.primary)
}

/// Whether tracing is on. `HISTORY=1` prints the trace of a failing seed, and `LIVE=1` prints each line as it happens.
fn is_tracing() -> bool {
    thread_local! {
        static IS_TRACING: bool = std::env::var("HISTORY").is_ok() || std::env::var("LIVE").is_ok();
    }
    IS_TRACING.with(|is_on| *is_on)
}
