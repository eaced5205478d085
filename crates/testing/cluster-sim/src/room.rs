//! A machine in its room: its persistent state (disks, consensus log, promises, clock) and its running incarnation.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use super::forwarding::Forwarding;
use super::member::{Clock, File, Member};
use super::unit::ExportedLun;
use super::{Cluster, Feature, NAMES, VOLUMES, WITNESS, micros, name, network, pool};
use gemel_array::superblock::Uuid;
use gemel_base::buffer::BufferPool;
use gemel_base::runtime::{Instant, LocalBoxFuture, Runtime};
use gemel_base::signal::Signal;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::state::migration::OutdatedLinks;
use gemel_cluster::state::volume::{Transition, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_disk::Operation;
use gemel_mirror::{Coverage, ReplicaMetadata};
use gemel_pair::{ClusterContext, Node, NodeServices, Timeouts};
use gemel_store::{Store, StoreOptions};
use gemel_testkit::executor::World;
use gemel_testkit::fault::{Effect, Fault};
use gemel_testkit::medium::SimulatedMedium;
use gemel_testkit::random::Random;
use gemel_volume::cuts::CutClock;
use gemel_volume::snapshot::SnapshotRecord;

/// The state of a machine that survives a restart.
pub(super) struct Room {
    pub media: Vec<Rc<SimulatedMedium>>,
    /// How many of them the pool is formatted on. The others are for `growth`.
    pub disks: usize,
    /// The last incarnation that began to expand the pool.
    pub expanded_by: Cell<Option<u64>>,
    pub file: File,
    pub clock: Clock,
    pub was_started: Cell<bool>,
    pub is_installed: Cell<bool>,
    pub keys: super::rotation::Keys,
    /// The options with which the store is opened.
    pub options: StoreOptions,
    pub is_formatted: Cell<bool>,
    has_disks: Cell<bool>,
    stalled_until: Cell<Instant>,
    pub promised: RefCell<BTreeMap<VolumeId, u32>>,
    /// The pool that the node used last, and a generation that the pool had reached.
    pub pool_seen: Cell<Option<(Uuid, u64)>>,
    /// Whether an older copy has ever replaced its pool.
    pub was_rolled_back: Cell<bool>,
    /// The save that begins a map repair waits until rows are discarded, as if they blocked merges.
    pub has_blocked_merges: Cell<bool>,
    incarnation: RefCell<Option<Rc<Incarnation>>>,
}

/// How an incarnation ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    PowerFails,
    Killed,
}

/// One incarnation of a machine's process, from start to crash.
pub(super) struct Incarnation {
    /// Unique among all incarnations.
    pub number: u64,
    pub index: usize,
    pub cluster: Rc<Cluster>,
    pub world: Rc<World>,
    pub member: Rc<Member>,
    data: RefCell<Option<Rc<DataPlane>>>,
    pub paused_since: Cell<Option<Instant>>,
    /// A pool that is slow to open reports progress until then.
    opens_until: Cell<Instant>,
    pub ended: Signal,
}

/// A node's data plane: its pool, its replicas and its exported LUNs.
pub(super) struct DataPlane {
    pub cluster: Rc<Cluster>,
    incarnation: Weak<Incarnation>,
    pub name: gemel_cluster::name::NodeName,
    pub progress: gemel_jobs::Progress,
    pub verifications: RefCell<BTreeMap<VolumeId, gemel_jobs::verification::Verification>>,
    pub store: Rc<Store>,
    pub node: Node<Store>,
    pub forwarding: Forwarding,
    pub cut_clock: Rc<CutClock>,
    /// The control state by which the units are suspended, if it has a group rollback.
    pub suspending: RefCell<Option<ControlState>>,
    /// The control state index up to which the replicas have been updated.
    pub seen_index: Rc<Cell<u64>>,
    pub luns: Rc<RefCell<BTreeMap<VolumeId, ExportedLun>>>,
    /// The node is about to stop, so its store is reported as gone.
    pub is_leaving: Cell<bool>,
    has_released_lease: Cell<bool>,
    /// A volume in the control state could not be exported yet.
    pub is_awaiting: Cell<bool>,
    /// Volumes that the control state lists as in sync on this node, but that are missing from its disks.
    lost: gemel_pair::LostReplicas,
    pub outdated_links: RefCell<OutdatedLinks>,
    pub local: RefCell<BTreeMap<VolumeId, super::local::LocalService>>,
}

impl Room {
    pub(super) fn new(member: usize, seed: u64, features: &[Feature], random: &Random) -> Self {
        let (disks, bytes) =
            (3 + usize::from(features.contains(&Feature::DoubleParity)), pool::disk_bytes(features));
        let medium = |disk| SimulatedMedium::new(&format!("{}{disk}", NAMES[member]), bytes, random.next());
        let extra =
            |disk| SimulatedMedium::new(&format!("{}{disk}", NAMES[member]), bytes, seed ^ disk as u64);
        let media = (0..disks).map(medium).chain((disks..2 * disks).map(extra));
        Self {
            media: if member == WITNESS { Vec::new() } else { media.collect() },
            expanded_by: Cell::default(),
            file: File::new(random),
            clock: Clock::new(random),
            disks,
            options: pool::options(seed, features, random),
            was_started: Cell::new(false),
            is_installed: Cell::new(true),
            keys: Default::default(),
            is_formatted: Cell::new(false),
            has_disks: Cell::new(true),
            stalled_until: Cell::default(),
            promised: RefCell::default(),
            pool_seen: Cell::default(),
            was_rolled_back: Cell::default(),
            has_blocked_merges: Cell::default(),
            incarnation: RefCell::default(),
        }
    }

    pub(super) fn incarnation(&self) -> Option<Rc<Incarnation>> {
        self.incarnation.borrow().clone()
    }

    /// Ends the running incarnation. Returns whether there was one.
    pub(super) fn end(&self, how: End) -> bool {
        let Some(incarnation) = self.incarnation.take() else { return false };
        incarnation.world.crash();
        for medium in &self.media {
            match how {
                End::PowerFails => medium.crash(),
                End::Killed => medium.lose_user(),
            }
        }
        if how == End::PowerFails {
            self.file.lose_power();
        }
        incarnation.data.take();
        incarnation.ended.notify();
        true
    }

    /// Makes the disks acknowledge writes without storing them, or work correctly again.
    pub(super) fn set_dropping_writes(&self, are_lying: bool) {
        for medium in &self.media {
            medium.clear_faults();
            if are_lying {
                medium.inject(Fault::always(Operation::Write, Effect::Phantom));
            }
        }
    }

    /// Stalls all disks for a while: a grey failure.
    pub(super) fn stall(&self, until: Instant) {
        self.stalled_until.set(until);
        self.media.iter().for_each(|medium| medium.stall_until(until));
    }

    pub(super) fn stalled_until(&self) -> Instant {
        self.stalled_until.get()
    }

    /// Whether the node's disks are connected.
    pub(super) fn has_disks(&self) -> bool {
        self.has_disks.get()
    }

    /// Disconnects or reconnects all disks of the node.
    pub(super) fn set_disks(&self, are_there: bool) {
        self.has_disks.set(are_there);
        for medium in &self.media {
            if are_there { medium.reappear() } else { medium.disappear(false) }
        }
    }

    /// Replaces all disks with new, empty ones.
    pub(super) fn replace_disks(&self) {
        assert!(self.incarnation().is_none(), "the machine is on");
        for medium in &self.media {
            medium.truncate(0);
            medium.clear_faults();
        }
        self.is_formatted.set(false);
    }
}

/// How long a disk may complete no I/O: one second of cluster time.
const STALL_TIMEOUT: Duration = Duration::from_millis(10);

/// The interval between watermark updates: one second of cluster time.
const WATERMARK_PERIOD: Duration = Duration::from_millis(10);

/// The LAN timeouts, scaled to simulated time.
const TIMEOUTS: Timeouts = Timeouts {
    replica: hundredth(Timeouts::LAN.replica),
    primary: hundredth(Timeouts::LAN.primary),
    home: hundredth(Timeouts::LAN.home),
    hand_over: hundredth(Timeouts::LAN.hand_over),
    proposal: hundredth(Timeouts::LAN.proposal),
    settled: hundredth(Timeouts::LAN.settled),
    failed_resync: hundredth(Timeouts::LAN.failed_resync),
    tick: hundredth(Timeouts::LAN.tick),
};

const fn hundredth(of: Duration) -> Duration {
    Duration::from_nanos(of.as_nanos() as u64 / 100)
}

impl Incarnation {
    pub(super) fn start(cluster: &Rc<Cluster>, index: usize) -> Result<(), String> {
        let room = &cluster.rooms[index];
        let world = cluster.executor.world(NAMES[index]);
        if world.random().is_multiple_of(2) {
            world.use_io_threads();
        }
        let member = Member::start(cluster, index, &world)?;
        cluster.incarnations.set(cluster.incarnations.get() + 1);
        let incarnation = Rc::new(Self {
            number: cluster.incarnations.get(),
            index,
            cluster: cluster.clone(),
            world: world.clone(),
            member,
            data: RefCell::default(),
            paused_since: Cell::default(),
            opens_until: Cell::default(),
            ended: Signal::default(),
        });
        *room.incarnation.borrow_mut() = Some(incarnation.clone());
        if cluster.has(Feature::Rotation) {
            world.spawn(Box::pin(incarnation.clone().follow_rotations()));
        }
        if index != WITNESS {
            world.spawn(Box::pin(async move {
                if let Err(error) = DataPlane::start(&incarnation).await {
                    incarnation.cluster.trace(|| format!("{}: {error}", NAMES[index]));
                    incarnation.cluster.count_event("pools that could not be opened");
                    incarnation.member.store.set(StoreHealth::Gone);
                }
            }));
        }
        Ok(())
    }

    pub(super) fn data(&self) -> Option<Rc<DataPlane>> {
        self.data.borrow().clone()
    }
}

impl DataPlane {
    async fn start(incarnation: &Rc<Incarnation>) -> Result<(), String> {
        let (cluster, index) = (incarnation.cluster.clone(), incarnation.index);
        if let Some(time) = cluster.next_opening_time[index].take() {
            incarnation.opens_until.set(cluster.clock.now().after(time));
            incarnation.world.sleep(time).await;
        }
        let store = Rc::new(cluster.rooms[index].open_store(incarnation).await?);
        let seen_index = Rc::new(Cell::new(0));
        let luns: Rc<RefCell<BTreeMap<VolumeId, ExportedLun>>> = Rc::default();
        let newest = {
            let store = store.clone();
            move |id| store.newest(id).unwrap_or_default()
        };
        let node = Node::new(NodeServices {
            own: name(index),
            peer: name(1 - index),
            incarnation: incarnation.member.incarnation_id,
            store: store.clone(),
            records: Rc::new(ReplicaRecords {
                store: store.clone(),
                incarnation: Rc::downgrade(incarnation),
            }),
            newest: Box::new(newest),
            runtime: incarnation.world.clone(),
            buffers: BufferPool::new(1 << 20),
            cluster: Rc::new(NodeContext {
                incarnation: Rc::downgrade(incarnation),
                seen_index: seen_index.clone(),
            }),
            hosts: Rc::new(super::unit::HostAccess {
                incarnation: Rc::downgrade(incarnation),
                luns: luns.clone(),
            }),
            timeouts: TIMEOUTS,
        });
        let data = Rc::new(Self {
            cluster: cluster.clone(),
            incarnation: Rc::downgrade(incarnation),
            name: name(index),
            progress: Default::default(),
            verifications: Default::default(),
            store,
            node,
            forwarding: Forwarding::new(incarnation),
            cut_clock: CutClock::new(index > 0),
            suspending: RefCell::default(),
            seen_index,
            luns,
            is_leaving: Cell::default(),
            has_released_lease: Cell::default(),
            is_awaiting: Cell::default(),
            lost: gemel_pair::LostReplicas::default(),
            outdated_links: RefCell::default(),
            local: RefCell::default(),
        });
        *incarnation.data.borrow_mut() = Some(data.clone());
        incarnation.world.spawn(Box::pin(network::connect_mirrors(data.clone())));
        incarnation.world.spawn(Box::pin(data.clone().report_pool()));
        incarnation.world.spawn(Box::pin(data.clone().run_jobs()));
        if cluster.has(Feature::MirrorChanges) || cluster.has(Feature::Pairing) {
            incarnation.world.spawn(Box::pin(data.clone().open_local_volumes()));
        }
        if cluster.has(Feature::Forwarding) {
            incarnation.world.spawn(Box::pin(data.clone().connect_forwarding()));
        }
        if cluster.has(Feature::FullPool) {
            incarnation.world.spawn(Box::pin(data.clone().report_space()));
            incarnation.world.spawn(Box::pin(data.clone().fill_and_empty()));
        }
        incarnation.world.spawn(Box::pin(data.follow()));
        Ok(())
    }

    /// The owning incarnation. Only for its own tasks, which end with it.
    pub(super) fn incarnation(&self) -> Rc<Incarnation> {
        self.incarnation.upgrade().expect("a task outlived its incarnation")
    }

    /// Follows the control state, the lease and the reachability of the peer.
    async fn follow(self: Rc<Self>) {
        let incarnation = self.incarnation();
        let mut recorded_at = incarnation.world.now();
        loop {
            let changed = incarnation.member.changed.wait();
            let mut delay = micros(self.cluster.random.below(self.cluster.setting.handling));
            if incarnation.member.state().applied_index() > self.seen_index.get() {
                delay = self.cluster.hold_next_state[incarnation.index].take().unwrap_or(delay);
            }
            incarnation.world.sleep(delay).await;
            let state = incarnation.member.state();
            if state.applied_index() > self.seen_index.get() || self.is_awaiting.get() {
                self.take_state(&state).await;
            }
            self.publish_health();
            self.node.look_again();
            if incarnation.world.now().since(recorded_at) >= WATERMARK_PERIOD {
                recorded_at = incarnation.world.now();
                let watermarks = self.node.watermarks();
                if !watermarks.is_empty() {
                    drop(incarnation.member.propose(Command::RecordWatermarks { watermarks }));
                }
            }
            futures::future::select(changed, incarnation.world.sleep(TIMEOUTS.tick)).await;
        }
    }

    /// Publishes the store's health, and releases the lease if the store is gone.
    pub(super) fn publish_health(&self) {
        let is_ending = self.is_leaving.get() || self.store.is_offline();
        let (member, index) = (&self.incarnation().member, self.incarnation().index);
        let gives_way = || {
            member.is_linked_to(1 - index)
                && member.peer_stores[1 - index].get() == StoreHealth::Well
                && gemel_pair::should_give_way(&member.state(), &name(index))
        };
        let health = if is_ending || self.lost.awaits_peer(&member.state(), &name(index)) {
            StoreHealth::Gone
        } else if self.store.array().stalled_for() >= STALL_TIMEOUT
            || self.store.poll_write_stall() && gives_way()
        {
            StoreHealth::Stuck
        } else {
            StoreHealth::Well
        };
        let before = member.store.replace(health);
        if is_ending && !self.has_released_lease.replace(true) {
            member.give_back();
        }
        if health != before {
            self.cluster.trace(|| format!("the store of {} is {health:?}", NAMES[self.incarnation().index]));
        }
    }

    /// Creates a volume's replica in the pool. A new replica of an existing volume starts out empty. A clone is created
    /// only where its origin is complete.
    pub(super) async fn create_replica(
        &self,
        state: &ControlState,
        record: &VolumeRecord,
    ) -> Result<(), String> {
        self.adopt_local_copy(record).await.map_err(|error| error.to_string())?;
        let is_forced = record.began_by == Some(Transition::Force);
        let created = self.create(state, record).await;
        let is_whole = recorded_coverage(&self.store, record.id) == Coverage::Whole;
        if !is_whole && !is_forced && record.in_sync.contains(&name(self.incarnation().index)) {
            self.cluster.count_event("volumes missing from the disks");
            self.lost.add(record.id);
        }
        created
    }

    /// Forgets a lost replica once the other node has removed it from the in-sync set.
    pub(super) fn forget_lost(&self, state: &ControlState) {
        self.lost.handle_state(state, &name(self.incarnation().index));
    }

    async fn create(&self, state: &ControlState, record: &VolumeRecord) -> Result<(), String> {
        if self.store.newest(record.id).is_some() {
            return Ok(());
        }
        let incarnation = self.incarnation();
        let own = name(incarnation.index);
        let is_promised = self.cluster.rooms[incarnation.index].promised.borrow().contains_key(&record.id);
        let is_new = !is_promised && record.in_sync.contains(&own) && record.epoch <= 1;
        let coverage = if is_new { Coverage::Whole } else { Coverage::through(Version::default()) };
        let (version, coverage) = (Version::default(), coverage.encode());
        let created = match record.inherited_origin() {
            _ if self.store.has_remains_of(record.id) => {
                return Err("the former replica is not freed".to_owned());
            }
            None => match state.source_origin(record.id) {
                Some((source, at)) => {
                    self.store.clone_volume(record.id, version, &coverage, source, at).await
                }
                None => self.store.put_volume(record.id, version, &coverage).await,
            },
            Some(origin) => {
                let is_member = |of: &VolumeRecord| of.in_sync.contains(&own);
                let is_whole = state.volume_by_id(origin.volume).is_some_and(is_member)
                    && recorded_coverage(&self.store, origin.volume) == Coverage::Whole;
                if !is_whole {
                    return Err("the clone's origin is not in sync on this node".to_owned());
                }
                self.cluster.count_event("clones made");
                self.store.clone_volume(record.id, version, &coverage, origin.volume, origin.version()).await
            }
        };
        created.map_err(|error| error.to_string())
    }
}

/// The cluster as a node's data plane sees it.
struct NodeContext {
    incarnation: Weak<Incarnation>,
    seen_index: Rc<Cell<u64>>,
}

impl ClusterContext for NodeContext {
    fn propose(&self, command: Command) {
        if let Some(incarnation) = self.incarnation.upgrade() {
            incarnation.cluster.note_promise(incarnation.index, &command);
            incarnation.cluster.caches.note_proposal(&command);
            incarnation
                .world
                .clone()
                .spawn(Box::pin(async move { drop(incarnation.propose(command).await) }));
        }
    }

    fn has_lease(&self) -> bool {
        let has_lease = |incarnation: Rc<Incarnation>| {
            incarnation.member.store.get() != StoreHealth::Gone
                && incarnation.member.has_lease(self.seen_index.get())
        };
        self.incarnation.upgrade().is_some_and(has_lease)
    }

    fn may_learn(&self) -> bool {
        let is_well = |incarnation: Rc<Incarnation>| incarnation.member.view().failure.is_none();
        self.has_lease() && self.incarnation.upgrade().is_some_and(is_well)
    }

    fn is_peer_alive(&self) -> bool {
        let is_alive = |incarnation: Rc<Incarnation>| {
            incarnation.member.view().is_told_of_other_node
                || incarnation.member.is_linked_to(1 - incarnation.index)
        };
        self.incarnation.upgrade().is_some_and(is_alive)
    }

    fn is_peer_opening_pool(&self) -> bool {
        self.incarnation.upgrade().is_some_and(|own| {
            let peer =
                own.cluster.incarnation(1 - own.index).filter(|peer| own.member.is_linked_to(peer.index));
            peer.is_some_and(|peer| peer.opens_until.get() > own.cluster.clock.now())
        })
    }

    fn stores(&self) -> (StoreHealth, StoreHealth) {
        let Some(incarnation) = self.incarnation.upgrade() else { return Default::default() };
        (incarnation.member.store.get(), incarnation.member.peer_stores[1 - incarnation.index].get())
    }

    fn peer_trouble(&self) -> gemel_message::Message {
        gemel_message::Message::plain("is unreachable")
    }

    fn explain_epoch(&self, _: VolumeId, _: &gemel_message::Message) {}

    fn promised(&self, volume: VolumeId) -> u32 {
        let Some(incarnation) = self.incarnation.upgrade() else { return u32::MAX };
        incarnation.cluster.rooms[incarnation.index].promised.borrow().get(&volume).copied().unwrap_or(0)
    }

    fn save_promise(&self, volume: VolumeId, epoch: u32) -> LocalBoxFuture<'static, bool> {
        let incarnation = self.incarnation.upgrade();
        Box::pin(async move {
            let Some(incarnation) = incarnation else { return false };
            let at_random = micros(incarnation.world.random() % 300);
            let held = if volume == VOLUMES[0] {
                incarnation.cluster.hold_next_promise[incarnation.index].take()
            } else {
                None
            };
            incarnation.world.sleep(held.unwrap_or(at_random)).await;
            let mut promised = incarnation.cluster.rooms[incarnation.index].promised.borrow_mut();
            let saved = promised.entry(volume).or_insert(0);
            *saved = epoch.max(*saved);
            true
        })
    }

    fn report_lost_writes(&self, node: &gemel_cluster::name::NodeName, volume: &VolumeRecord) {
        if let Some(incarnation) = self.incarnation.upgrade() {
            incarnation.cluster.check_cache_alert(super::member_named(node), volume.id);
        }
    }

    fn event(&self, _volume: &VolumeRecord, message: gemel_message::Message) {
        if let Some(incarnation) = self.incarnation.upgrade() {
            incarnation.cluster.trace(|| format!("{} reports: {message}", NAMES[incarnation.index]));
        }
    }
}

/// The metadata that a replica keeps in its store.
struct ReplicaRecords {
    store: Rc<Store>,
    incarnation: Weak<Incarnation>,
}

pub(super) fn recorded_coverage(store: &Store, volume: VolumeId) -> Coverage {
    let record = store.volume_record(volume);
    let coverage = record.and_then(|(record, _)| Coverage::decode(&record));
    coverage.unwrap_or_else(|| Coverage::through(Version::default()))
}

impl ReplicaRecords {
    /// The volume's record in this node's copy of the control state.
    fn record(&self, volume: VolumeId) -> Option<VolumeRecord> {
        self.incarnation.upgrade()?.member.state().volume_by_id(volume).cloned()
    }
}

impl ReplicaMetadata for ReplicaRecords {
    fn coverage(&self, volume: VolumeId) -> Coverage {
        recorded_coverage(&self.store, volume)
    }

    fn save_coverage(&self, volume: VolumeId, coverage: Coverage) -> LocalBoxFuture<'static, bool> {
        let (store, known) = (self.store.clone(), self.store.volume_record(volume));
        let incarnation = self.incarnation.upgrade();
        Box::pin(async move {
            super::map_repair::wait_for_merges(incarnation, &store, volume, &coverage).await;
            let Some((_, before)) = known else { return false };
            let version = Version { sequence: before.sequence + 1, ..before };
            store.put_volume(volume, version, &coverage.encode()).await.is_ok()
        })
    }

    fn settled(&self, volume: VolumeId, version: Version) {
        self.store.keep_holes_after(volume, version);
    }

    fn unix_ms(&self) -> u64 {
        1
    }

    fn must_stay(
        &self,
        volume: VolumeId,
        epoch: u32,
        snapshot: Version,
        record: &SnapshotRecord,
    ) -> Option<bool> {
        if !record.is_protected(1) {
            return Some(false);
        }
        let of = self.record(volume).filter(|of| of.epoch >= epoch)?;
        Some(of.has_given_up(snapshot))
    }
}
