//! A simulation of two nodes with real stores on simulated disks, the real control state, and an oracle. The stream
//! delays, breaks and delivers late. Either node can crash, volumes fail over and move, and epochs change under load.
//!
//! Each client has its own blocks and runs one operation at a time. So a block holds either its last acknowledged value
//! or one that was in flight when its server stopped, and keeps a value once that has been read. At the end the two
//! stores must be equal, block by block, in all snapshots (`snapshots`) and in the current view.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc::{UnboundedSender, unbounded};

use super::super::mutant::{self, Mutant};
use super::super::*;
use gemel_array::superblock::{LogKey, Uuid};
use gemel_array::{Array, FormatOptions};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::runtime::{LocalBoxFuture, Runtime};
use gemel_base::units::{BLOCK_SIZE, BlockAddress, Version, VolumeId};
use gemel_cluster::name::NodeName;
use gemel_cluster::state::history::CommonPoint;
use gemel_cluster::state::volume::{Redundancy, SectorSize, Transition, VolumeRecord};
use gemel_cluster::state::{ClusterUuid, Command, ControlState};
use gemel_disk::Disk;
use gemel_store::{Store, StoreOptions};
use gemel_store_api::space::SpaceRule;
use gemel_store_api::{BlockStore, ChangeLog};
use gemel_store_sim::options_in_a_pair;
use gemel_testkit::disk::SimulatedDisk;
use gemel_testkit::executor::{Executor, World};
use gemel_testkit::medium::SimulatedMedium;
use gemel_testkit::random::Random;
use gemel_volume::device::{BlockDevice, DeviceGeometry};
use gemel_volume::{Volume, VolumeParameters, VolumeServices};

mod client;
mod node;
mod snapshots;

use self::node::{Incarnation, Node, Primary, newest_in};

const VOLUME: VolumeId = VolumeId(1);
/// A volume for which all space can be reserved.
const OTHER: VolumeId = VolumeId(2);
const NAMES: [&str; 2] = ["a", "b"];
const CLIENTS: u64 = 5;
/// Blocks per client, and the distance between clients' ranges.
const BLOCKS: u64 = 24;
const APART: u64 = 3000;

/// Statistics of a run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Totals {
    pub(super) writes: u64,
    pub(super) reads: u64,
    pub(super) crashes: u64,
    pub(super) breaks: u64,
    pub(super) take_overs: u64,
    pub(super) moves: u64,
    pub(super) epochs: u64,
    pub(super) resyncs: u64,
    pub(super) broken_resyncs: u64,
    pub(super) copied_blocks: u64,
    pub(super) take_overs_behind: u64,
    pub(super) snapshots: u64,
    pub(super) views: u64,
    pub(super) shares: u64,
    pub(super) set_aside: u64,
    /// How often a replica had no space for a while.
    pub(super) full: u64,
}

struct Cluster {
    control: RefCell<ControlState>,
    sites: [Site; 2],
    /// The allowed values, by client and block.
    oracle: RefCell<Vec<Vec<u64>>>,
    /// The value of an unacknowledged write, by client and block.
    in_flight: RefCell<Vec<Option<u64>>>,
    /// The values of all writes so far, by client and block.
    submitted: RefCell<Vec<Vec<u64>>>,
    snapshots: RefCell<Vec<snapshots::Known>>,
    turns: Cell<u64>,
    /// No connection can be established.
    is_cut: Cell<bool>,
    random: Random,
    next_stamp: Cell<u64>,
    is_ending: Cell<bool>,
    problem: RefCell<Option<String>>,
    /// A trace for debugging a seed, printed when `HISTORY` is set.
    history: RefCell<Vec<String>>,
    totals: Cell<Totals>,
}

struct Site {
    media: Vec<Rc<SimulatedMedium>>,
    options: StoreOptions,
    /// Durable.
    promised: Cell<u32>,
    incarnation: RefCell<Option<Rc<Incarnation>>>,
}

fn micros(count: u64) -> Duration {
    Duration::from_micros(count)
}

fn name(node: usize) -> NodeName {
    NAMES[node].parse().unwrap()
}

/// Runs one seed.
pub(super) fn run(seed: u64) -> Result<(Totals, u64), String> {
    let executor = Executor::new(seed);
    let random = Random::new(seed ^ 0x3177);
    let cluster = Cluster::new(seed, &random);
    let outcome = executor.block_on(cluster.clone().live(&executor));
    let outcome = outcome.map_err(|stuck| format!("seed {seed}: {stuck}"))?;
    let outcome = cluster.problem.take().map_or(outcome, Err);
    if outcome.is_err() && std::env::var("HISTORY").is_ok() {
        cluster.history.borrow().iter().for_each(|line| println!("{line}"));
    }
    outcome.map_err(|problem| format!("seed {seed}: {problem}"))?;
    for site in &cluster.sites {
        // Break the reference cycles between incarnations and the cluster.
        if let Some(incarnation) = site.incarnation.take() {
            incarnation.primary.take();
            incarnation.replicas.take();
        }
    }
    Ok((cluster.totals.get(), executor.trace_hash()))
}

impl Cluster {
    fn new(seed: u64, random: &Random) -> Rc<Self> {
        let site = |node: usize| Site {
            media: (0..2)
                .map(|disk| SimulatedMedium::new(&format!("{node}{disk}"), 17 << 20, random.next()))
                .collect(),
            options: options_in_a_pair(seed, random),
            promised: Cell::new(0),
            incarnation: RefCell::default(),
        };
        let mut control = ControlState::new();
        let mut apply = |command| control.apply(control.applied_index() + 1, command).map(|_| ()).unwrap();
        let uuid = ClusterUuid([1; 16]);
        apply(Command::CreateCluster { name: "demo".parse().unwrap(), uuid, created_unix_ms: 0 });
        NAMES.iter().for_each(|name| apply(Command::AddNode { name: name.parse().unwrap() }));
        apply(Command::CreateVolume {
            name: "x".parse().unwrap(),
            size_bytes: CLIENTS * APART * BLOCK_SIZE as u64,
            sector: SectorSize::Emulated512,
            redundancy: Redundancy::Mirrored,
            primary: name(0),
            created_unix_ms: 0,
        });
        Rc::new(Self {
            control: RefCell::new(control),
            sites: [site(0), site(1)],
            oracle: RefCell::new(vec![vec![0]; (CLIENTS * BLOCKS) as usize]),
            in_flight: RefCell::new(vec![None; (CLIENTS * BLOCKS) as usize]),
            submitted: RefCell::new(vec![Vec::new(); (CLIENTS * BLOCKS) as usize]),
            snapshots: RefCell::default(),
            turns: Cell::default(),
            is_cut: Cell::new(false),
            random: random.fork(),
            next_stamp: Cell::new(1),
            is_ending: Cell::new(false),
            problem: RefCell::default(),
            history: RefCell::default(),
            totals: Cell::default(),
        })
    }

    async fn live(self: Rc<Self>, executor: &Executor) -> Result<(), String> {
        let clock = executor.world("clock");
        for node in 0..2 {
            self.start(executor, node, true).await?;
        }
        for _ in 0..10 + self.random.below(10) {
            self.tend().await;
            clock.sleep(micros(self.random.below(12_000))).await;
            self.tend().await;
            match self.random.below(11) {
                0..3 => self.break_wire(),
                3..5 => self.crash(executor, self.random.index(2)).await,
                5 => self.take_over().await,
                6 => self.take_over_from_a_new_epoch(&clock).await,
                7 => self.hand_over(&clock).await,
                8 => self.both_crash(executor).await?,
                9 => self.take_over_from_a_new_epoch(&clock).await,
                _ => self.fill_replica(&clock).await,
            }
            for node in 0..2 {
                if self.incarnation(node).is_none() && self.random.below(3) > 0 {
                    self.start(executor, node, false).await?;
                }
            }
            if let Some(problem) = self.problem.take() {
                return Err(problem);
            }
        }
        self.heal(executor, &clock).await
    }

    /// Ends the faults. Both nodes must return, become identical, and hold all acknowledged writes.
    async fn heal(self: &Rc<Self>, executor: &Executor, clock: &World) -> Result<(), String> {
        for node in 0..2 {
            if self.incarnation(node).is_none() {
                self.start(executor, node, false).await?;
            }
        }
        for turn in 0.. {
            self.tend().await;
            clock.sleep(micros(3000)).await;
            if let Some(problem) = self.problem.take() {
                return Err(problem);
            }
            if self.record().in_sync.len() == 2 && self.serving().is_some() {
                break;
            }
            if turn > 2000 {
                return Err(format!("does not heal: {:?}", self.record()));
            }
        }
        self.is_ending.set(true);
        let mut settled = 0;
        for turn in 0.. {
            self.tend().await;
            clock.sleep(micros(3000)).await;
            let is_quiet = self.record().in_sync.len() == 2
                && self.serving().is_some_and(|p| p.volume.in_flight_count() == 0 && p.mirror.is_level());
            settled = if is_quiet { settled + 1 } else { 0 };
            if settled == 3 {
                break;
            }
            if turn > 2000 {
                return Err(format!("does not get quiet: {:?}", self.record()));
            }
        }
        let serving = self.serving().ok_or("nobody serves")?;
        for index in 0..(CLIENTS * BLOCKS) as usize {
            serving.check_read(index, 1).await;
        }
        serving.check_all_views().await;
        if let Some(problem) = self.problem.take() {
            return Err(problem);
        }
        self.compare().await
    }

    /// I24.
    async fn compare(&self) -> Result<(), String> {
        let stores = [0, 1].map(|node| self.incarnation(node).map(|incarnation| incarnation.store.clone()));
        let [Some(one), Some(other)] = stores else { return Err("a node is gone".to_owned()) };
        self.compare_snapshots(&one, &other).await?;
        for client in 0..CLIENTS {
            let address = BlockAddress(client * APART);
            let read = async |store: &Store| {
                let pieces = store.read(VOLUME, address, BLOCKS).await.map_err(|error| error.to_string())?;
                let runs = store.allocation(VOLUME, address, APART, 10_000).await;
                Ok::<_, String>((pieces.concat(), runs.map_err(|error| error.to_string())?))
            };
            let (one, other) = (read(&one).await?, read(&other).await?);
            if one.0 != other.0 {
                let block =
                    one.0.chunks(BLOCK_SIZE).zip(other.0.chunks(BLOCK_SIZE)).position(|(a, b)| a != b);
                let at = address.offset(block.unwrap_or(0) as u64);
                let versions =
                    [0, 1].map(|node| self.incarnation(node).map(|incarnation| incarnation.store.clone()));
                for store in versions.into_iter().flatten() {
                    let changes = store.changed_since(VOLUME, Version::default(), at, 1).await;
                    self.tell(|| format!("{at:?}: {changes:?}"));
                }
                return Err(format!("the replicas differ, client {client}, block {block:?}"));
            }
            if one.1 != other.1 {
                return Err(format!("what is mapped differs: {:?} and {:?}", one.1, other.1));
            }
        }
        Ok(())
    }

    fn record(&self) -> VolumeRecord {
        self.control.borrow().volume_by_id(VOLUME).unwrap().clone()
    }

    /// Returns the new epoch if the proposal commits.
    fn commit(
        &self,
        expected_epoch: u32,
        transition: Transition,
        primary: usize,
        both: bool,
        first_sequence: u64,
    ) -> Option<u32> {
        let in_sync =
            if both { BTreeSet::from(NAMES.map(|n| n.parse().unwrap())) } else { [name(primary)].into() };
        let begin = Command::BeginEpoch {
            volume: VOLUME,
            expected_epoch,
            transition,
            primary: name(primary),
            in_sync,
            first_sequence,
            reason: String::new(),
        };
        let mut control = self.control.borrow_mut();
        let index = control.applied_index() + 1;
        let previous = control.volume_by_id(VOLUME)?.epoch_starts.values().next_back().copied();
        control.apply(index, begin).ok()?;
        self.tell(|| {
            format!("{transition:?} {primary} {both} from {first_sequence} -> {}", expected_epoch + 1)
        });
        self.note(|totals| {
            totals.epochs += 1;
            totals.take_overs_behind += u64::from(Some(first_sequence) < previous);
        });
        Some(expected_epoch + 1)
    }

    fn incarnation(&self, node: usize) -> Option<Rc<Incarnation>> {
        self.sites[node].incarnation.borrow().clone()
    }

    fn primary(&self, node: usize) -> Option<Rc<Primary>> {
        self.incarnation(node)?.primary.borrow().clone().filter(|primary| !primary.is_stopped.get())
    }

    fn serving(&self) -> Option<Rc<Primary>> {
        (0..2).find_map(|node| self.primary(node)).filter(|primary| primary.is_serving.get())
    }

    fn note(&self, change: impl FnOnce(&mut Totals)) {
        let mut totals = self.totals.get();
        change(&mut totals);
        self.totals.set(totals);
    }

    fn tell(&self, what: impl FnOnce() -> String) {
        self.history.borrow_mut().push(what());
    }

    fn fail(&self, problem: String) {
        self.problem.borrow_mut().get_or_insert(problem);
    }

    async fn start(self: &Rc<Self>, executor: &Executor, node: usize, is_new: bool) -> Result<(), String> {
        let world = executor.world(NAMES[node]);
        let disks = |world: &Rc<World>| -> Vec<Rc<dyn Disk>> {
            let open = |medium| -> Rc<dyn Disk> { SimulatedDisk::open(medium, world.clone()) };
            self.sites[node].media.iter().map(open).collect()
        };
        if is_new {
            let options = FormatOptions {
                segment_bytes: Some(1 << 17),
                overwrite_foreign: false,
                ..FormatOptions::default()
            };
            let uuid = Uuid([node as u8 + 1; 16]);
            let formatted = Array::format(&disks(&world), &options, uuid, LogKey([7; 16])).await;
            formatted.map_err(|error| format!("format: {error}"))?;
        }
        let sink = Rc::new(|_| {});
        let opened = Array::open(disks(&world), world.clone(), BufferPool::new(1 << 20), sink.clone()).await;
        let (array, _) = opened.map_err(|error| format!("open: {error}"))?;
        let mut options = self.sites[node].options.clone();
        if mutant::is(Mutant::HolesForgotten) {
            options.forget_holes_through = Version::GREATEST;
        }
        let opened = Store::open(array, world.clone(), options, sink).await;
        let (store, _) = opened.map_err(|error| format!("open: {error}"))?;
        store.use_keyed_checksums([8; 32]).await;
        if is_new {
            let created = store.put_volume(VOLUME, Version::default(), &Coverage::Whole.encode()).await;
            created.map_err(|error| error.to_string())?;
        }
        let store = Rc::new(store);
        let incarnation = Rc::new(Incarnation {
            cluster: self.clone(),
            node,
            world: world.clone(),
            store: store.clone(),
            replicas: RefCell::default(),
            promised: Cell::new(self.sites[node].promised.get()),
            recovered: newest_in(&store),
            record_number: Cell::new(executor.now().0),
            primary: RefCell::default(),
        });
        let (fence, records) = (Rc::new(Node(incarnation.clone())), Rc::new(Node(incarnation.clone())));
        *incarnation.replicas.borrow_mut() = Some(Replicas::new(store, fence, records, world));
        self.tell(|| {
            format!("{node} starts at {:?}, {:?}", incarnation.held(), incarnation.coverage_of_replica())
        });
        *self.sites[node].incarnation.borrow_mut() = Some(incarnation);
        Ok(())
    }

    async fn crash(&self, executor: &Executor, node: usize) {
        let Some(incarnation) = self.sites[node].incarnation.take() else { return };
        self.note(|totals| totals.crashes += 1);
        self.tell(|| format!("{node} crashes"));
        executor.trace(node as u64);
        incarnation.world.crash();
        if let Some(primary) = &*incarnation.primary.borrow() {
            self.end_turn(primary.turn);
        }
        self.sites[node].media.iter().for_each(|medium| medium.crash());
        incarnation.primary.take();
        incarnation.replicas.take();
        if let Some(peer) = self.primary(1 - node) {
            peer.break_wire(true);
        }
    }

    fn break_wire(&self) {
        for primary in (0..2).filter_map(|node| self.primary(node)) {
            self.note(|totals| totals.breaks += 1);
            primary.break_wire(self.random.coin());
        }
    }

    /// Makes the replica reject writes that need new space for a while.
    async fn fill_replica(&self, clock: &World) {
        let replica = usize::from(self.record().primary == name(0));
        let Some(incarnation) = self.incarnation(replica) else { return };
        self.note(|totals| totals.full += 1);
        self.tell(|| format!("{replica} is full"));
        let all = SpaceRule { reserved_bytes: u64::MAX, ..SpaceRule::default() };
        incarnation.store.bind_space(VOLUME, true);
        incarnation.store.set_space_rule(OTHER, all);
        clock.sleep(micros(self.random.below(12_000))).await;
        incarnation.store.set_space_rule(OTHER, SpaceRule::default());
        incarnation.store.bind_space(VOLUME, false);
    }

    /// Makes the primary named in the record serve, in a new epoch if it was not serving.
    async fn tend(self: &Rc<Self>) {
        for node in 0..2 {
            let record = self.record();
            let Some(incarnation) = self.incarnation(node).filter(|_| record.primary == name(node)) else {
                continue;
            };
            if self.primary(node).is_some() {
                continue;
            }
            incarnation.drain().await;
            let Ok(held) = incarnation.end_replica(record.epoch + 1).await else { continue };
            let first = held.whole_through.sequence + 1;
            let both = record.in_sync.len() == 2;
            if let Some(epoch) = self.commit(record.epoch, Transition::Restart, node, both, first) {
                Primary::begin(&incarnation, epoch, held, both);
            }
        }
    }

    /// Fails over to the other node, if it is in the in-sync set.
    async fn take_over(self: &Rc<Self>) {
        let record = self.record();
        let deposed = usize::from(record.primary == name(1));
        let Some(incarnation) = self.incarnation(1 - deposed).filter(|_| record.in_sync.len() == 2) else {
            return;
        };
        if let Some(old) = self.primary(deposed) {
            old.stop(); // its lease has expired
        }
        let Ok(held) = incarnation.end_replica(record.epoch + 1).await else { return };
        let first = held.whole_through.sequence + 1;
        let taken = self.commit(record.epoch, Transition::TakeOver, incarnation.node, false, first);
        if let Some(epoch) = taken {
            self.note(|totals| totals.take_overs += 1);
            assert_eq!(incarnation.recorded(), Coverage::Whole, "it was in the set");
            Primary::begin(&incarnation, epoch, held, false);
        }
    }

    /// Sometimes only the replica returns, and takes over because it is in the in-sync set.
    async fn both_crash(self: &Rc<Self>, executor: &Executor) -> Result<(), String> {
        let replica = usize::from(self.record().primary == name(0));
        self.crash(executor, 0).await;
        self.crash(executor, 1).await;
        if self.random.below(3) > 0 {
            self.start(executor, replica, false).await?;
            self.take_over().await;
        }
        Ok(())
    }

    /// A primary begins an epoch with writes in flight that do not reach the other node, which takes over.
    async fn take_over_from_a_new_epoch(self: &Rc<Self>, clock: &World) {
        self.is_cut.set(true);
        self.break_wire();
        clock.sleep(micros(self.random.below(600))).await;
        let record = self.record();
        let old = self.serving().filter(|old| record.in_sync.len() == 2 && record.epoch == old.epoch.get());
        if let Some(old) = old {
            old.change(Transition::Restart, true).await;
            clock.sleep(micros(self.random.below(1500))).await;
            self.take_over().await;
        }
        self.is_cut.set(false);
    }

    /// A planned move. It needs both nodes in sync, which is rare amid the faults, so it waits a little for that.
    async fn hand_over(self: &Rc<Self>, clock: &World) {
        for _ in (0..10).take_while(|_| self.record().in_sync.len() < 2) {
            clock.sleep(micros(3000)).await;
            self.tend().await;
        }
        let record = self.record();
        let from = usize::from(record.primary == name(1));
        let (Some(old), Some(incarnation)) = (self.primary(from), self.incarnation(1 - from)) else { return };
        if record.in_sync.len() < 2 || record.epoch != old.epoch.get() {
            return;
        }
        old.is_moving.set(true);
        let drained = old.volume.close();
        let timeout = old.incarnation.world.sleep(micros(20_000));
        let is_drained = matches!(
            futures::future::select(Box::pin(drained), timeout).await,
            futures::future::Either::Left(_)
        );
        let is_level = is_drained && old.mirror.is_level() && !old.is_stopped.get();
        let first = old.volume.latest_version().sequence + 1;
        old.stop();
        if !is_level {
            return;
        }
        let Ok(held) = incarnation.end_replica(record.epoch + 1).await else { return };
        if let Some(epoch) = self.commit(record.epoch, Transition::Move, incarnation.node, true, first) {
            self.note(|totals| totals.moves += 1);
            Primary::begin(&incarnation, epoch, held, true);
        }
    }
}
