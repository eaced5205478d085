//! A quorum member, driven as `peer::quorum` drives it: its clock, its ticks, its log on a file that a power failure
//! truncates, and its notifications to the rest of the node.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;

use super::room::Incarnation;
use super::{Cluster, WITNESS, micros, name};
use gemel_base::runtime::Runtime;
use gemel_base::signal::Signal;
use gemel_cluster::lease::{LeaseTerms, StoreHealth};
use gemel_cluster::quorum::message::Message;
use gemel_cluster::quorum::{Effect, Lease, PeerInfo, ProposalError, Quorum, SeatKind, Setup, View};
use gemel_cluster::raft::MemberId;
use gemel_cluster::raft::log::{Identity, LogError, Medium, Recovered, recover};
use gemel_cluster::raft::member::Timing;
use gemel_cluster::state::{ClusterUuid, Command, ControlState, Outcome};
use gemel_testkit::executor::World;
use gemel_testkit::random::Random;

/// One consensus tick: a tenth of a second of cluster time.
const TICK: Duration = micros_const(1000);
/// Simulated nanoseconds per millisecond of cluster time.
const NANOS_PER_MILLI: u64 = 10_000;
const CLUSTER: [u8; 16] = [7; 16];

const fn micros_const(count: u64) -> Duration {
    Duration::from_micros(count)
}

/// The file of a member's log.
#[derive(Clone)]
pub(super) struct File {
    state: Rc<RefCell<FileState>>,
    random: Rc<Random>,
}

#[derive(Default)]
struct FileState {
    bytes: Vec<u8>,
    synced: usize,
    /// Writes fail.
    is_broken: bool,
}

impl File {
    pub(super) fn new(random: &Random) -> Self {
        Self { state: Rc::default(), random: Rc::new(random.fork()) }
    }

    /// Keeps a random prefix of the unsynced data. Its last sector may be torn.
    pub(super) fn lose_power(&self) {
        let state = &mut *self.state.borrow_mut();
        let unsynced = state.bytes.len() - state.synced;
        let kept = state.synced + self.random.index(unsynced + 1);
        state.bytes.truncate(kept);
        if kept > state.synced && self.random.below(4) == 0 {
            let torn = state.synced + self.random.index(kept - state.synced);
            state.bytes[torn] ^= 0xa5;
        }
        state.synced = state.bytes.len();
    }

    /// Discards all unsynced data.
    pub(super) fn forget_unsynced(&self) {
        let state = &mut *self.state.borrow_mut();
        state.bytes.truncate(state.synced);
    }

    /// The whole file, as a snapshot of a virtual machine would capture it.
    pub(super) fn contents(&self) -> Vec<u8> {
        self.state.borrow().bytes.clone()
    }

    /// Makes writes fail, as on a full or read-only file system, or succeed again.
    pub(super) fn set_broken(&self, is_broken: bool) {
        self.state.borrow_mut().is_broken = is_broken;
    }

    pub(super) fn put_back(&self, bytes: Vec<u8>) {
        let synced = bytes.len();
        *self.state.borrow_mut() = FileState { bytes, synced, is_broken: false };
    }
}

impl Medium for File {
    fn read(&mut self) -> Result<Vec<u8>, LogError> {
        Ok(self.state.borrow().bytes.clone())
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), LogError> {
        let state = &mut *self.state.borrow_mut();
        if state.is_broken {
            return Err(LogError::Medium("broken".to_owned()));
        }
        state.bytes.extend(bytes);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), LogError> {
        let state = &mut *self.state.borrow_mut();
        state.synced = state.bytes.len();
        Ok(())
    }

    fn replace(&mut self, bytes: &[u8]) -> Result<(), LogError> {
        let state = &mut *self.state.borrow_mut();
        if state.is_broken {
            return Err(LogError::Medium("broken".to_owned()));
        }
        *state = FileState { bytes: bytes.to_vec(), synced: bytes.len(), is_broken: false };
        Ok(())
    }
}

/// A machine's clock. It starts at a random value and drifts within the allowed bounds.
pub(super) struct Clock {
    /// Drift in parts per thousand.
    rate: i64,
    offset_ms: u64,
}

impl Clock {
    pub(super) fn new(random: &Random) -> Self {
        Self { rate: random.below(19) as i64 - 9, offset_ms: 1000 + random.below(1 << 30) }
    }

    fn now_ms(&self, world: &World) -> u64 {
        let nanos = world.now().0 as i64;
        self.offset_ms + (nanos + nanos / 1000 * self.rate) as u64 / NANOS_PER_MILLI
    }
}

/// A frame on a quorum connection.
pub(super) enum Frame {
    /// An encoded quorum message.
    Message(Vec<u8>),
    /// The health of the sender's store, and whether the sender has a link to a node other than the receiver.
    Ping(StoreHealth, bool),
}

const PING_TICKS: u32 = 3;

type Answer = Result<Outcome, ProposalError>;

/// One incarnation of a member.
pub(super) struct Member {
    index: usize,
    /// The random incarnation number that its proposals carry.
    pub incarnation_id: u64,
    cluster: Rc<Cluster>,
    world: Rc<World>,
    quorum: RefCell<Quorum<File>>,
    lease: Cell<Lease>,
    state: RefCell<Arc<ControlState>>,
    /// Signals a change of the control state, the lease or a link.
    pub changed: Signal,
    /// The health of this node's store, and the last reported health of the other members' stores.
    pub store: Cell<StoreHealth>,
    pub peer_stores: [Cell<StoreHealth>; 3],
    waiting: RefCell<BTreeMap<u64, oneshot::Sender<Answer>>>,
    is_linked: [Cell<bool>; 3],
    is_single: bool,
}

impl Member {
    /// Starts a member from its log, or as a new member if the log is blank. The first start of the first node creates
    /// the cluster.
    pub(super) fn start(cluster: &Rc<Cluster>, index: usize, world: &Rc<World>) -> Result<Rc<Self>, String> {
        let room = &cluster.rooms[index];
        // The administrator has freed space for the log before the start.
        room.file.set_broken(false);
        let timing = Timing { election_ticks: 10 + 3 * index, heartbeat_ticks: 2 };
        let identity = || Identity { member: MemberId(cluster.random.next().max(1)), cluster: CLUSTER };
        let newest_format = cluster.network.newest_format(index);
        use gemel_cluster::raft::member::Member as Consensus;
        let single = cluster.single.state();
        let founding = || cluster.single.founding_state().unwrap_or_else(founding_state);
        let opened = match recover(room.file.clone()) {
            // A single node has no log. This member stays idle.
            _ if single.is_some() => Consensus::join(File::new(&cluster.random), identity(), timing),
            Ok(Recovered::Whole(log, image)) => Consensus::open(log, image, timing),
            Ok(Recovered::Blank(medium)) if index == 0 && !room.was_started.get() => {
                Consensus::found(medium, identity(), super::NAMES[0], &founding().encode(), timing)
            }
            Ok(Recovered::Blank(medium)) => Consensus::join(medium, identity(), timing),
            Err(error) => return Err(format!("the log of {}: {error}", super::NAMES[index])),
        };
        let member = opened.map_err(|error| format!("the log of {}: {error}", super::NAMES[index]))?;
        room.was_started.set(single.is_none());
        let incarnation_id = cluster.random.next();
        let setup = Setup {
            name: name(index),
            kind: kind(index),
            life: incarnation_id,
            terms: LeaseTerms::LAN,
            newest_format,
        };
        let now_ms = room.clock.now_ms(world);
        let quorum = Quorum::new(member, setup, now_ms);
        let is_single = single.is_some();
        let state = RefCell::new(single.map_or_else(|| quorum.state().clone(), Arc::new));
        let member = Rc::new(Self {
            index,
            incarnation_id,
            cluster: cluster.clone(),
            world: world.clone(),
            quorum: RefCell::new(quorum),
            lease: Cell::default(),
            state,
            changed: Signal::default(),
            store: Cell::default(),
            peer_stores: Default::default(),
            waiting: RefCell::default(),
            is_linked: Default::default(),
            is_single,
        });
        if !is_single {
            member.take_effects();
            world.spawn(Box::pin(member.clone().run()));
        }
        Ok(member)
    }

    async fn run(self: Rc<Self>) {
        self.world.sleep(micros(self.cluster.random.below(1000))).await;
        let (mut reported, mut next_ping) = (StoreHealth::Well, 0);
        loop {
            let (now_ms, store) = (self.now_ms(), self.store.get());
            {
                let mut quorum = self.quorum.borrow_mut();
                quorum.set_store_health(store == StoreHealth::Well);
                quorum.handle_tick(now_ms);
            }
            self.take_effects();
            let store = self.quorum.borrow().reported_health(store);
            next_ping = (next_ping + 1) % PING_TICKS;
            if next_ping == 0 || store != reported {
                reported = store;
                for other in (0..3).filter(|other| *other != self.index) {
                    let sees_other_node = self.quorum.borrow().sees_node_beside(&name(other));
                    self.send(other, Frame::Ping(store, sees_other_node));
                }
            }
            self.world.sleep(TICK).await;
        }
    }

    /// The current time on this machine's clock, in milliseconds of cluster time.
    pub(super) fn now_ms(&self) -> u64 {
        self.cluster.rooms[self.index].clock.now_ms(&self.world)
    }

    pub(super) fn has_lease(&self, seen_index: u64) -> bool {
        self.lease.get().is_held(self.now_ms(), seen_index)
    }

    pub(super) fn state(&self) -> Arc<ControlState> {
        self.state.borrow().clone()
    }

    pub(super) fn view(&self) -> View {
        self.quorum.borrow().view()
    }

    pub(super) fn info(&self) -> PeerInfo {
        let newest_format = self.cluster.network.newest_format(self.index);
        PeerInfo { member: self.view().member, kind: kind(self.index), newest_format }
    }

    pub(super) fn is_linked_to(&self, other: usize) -> bool {
        self.is_linked[other].get()
    }

    pub(super) fn set_peer(&self, other: usize, info: Option<PeerInfo>) {
        if !self.is_linked[other].replace(info.is_some()) {
            self.peer_stores[other].set(StoreHealth::Well);
        }
        self.quorum.borrow_mut().handle_peer(name(other), info);
        self.take_effects();
        self.changed.notify();
    }

    pub(super) fn handle_frame(self: &Rc<Self>, from: usize, frame: Frame) {
        let message = match frame {
            Frame::Message(bytes) => Message::decode(&bytes),
            Frame::Ping(store, sees_other_node) => {
                self.peer_stores[from].set(store);
                self.quorum.borrow_mut().handle_sight(&name(from), sees_other_node);
                return self.changed.notify();
            }
        };
        let message = match message {
            Ok(message) => message,
            Err(error) => {
                return self.cluster.fail(format!("cannot decode a quorum message: {error}"));
            }
        };
        let now_ms = self.now_ms();
        let taken = self.quorum.borrow_mut().handle_message(now_ms, &name(from), message);
        if let Err(error) = taken {
            self.cluster.fail(format!("cannot decode a consensus message: {error}"));
        }
        if self.cluster.setting.is_orderly || self.cluster.random.below(8) > 0 {
            return self.take_effects();
        }
        // Defer the effects: later messages share the log sync, or a crash happens before it.
        let (member, later) = (self.clone(), self.world.sleep(micros(self.cluster.random.below(100))));
        self.world.spawn(Box::pin(async move {
            later.await;
            member.take_effects();
        }));
    }

    /// Proposes a command. The receiver gets the outcome unless this incarnation ends first.
    pub(super) fn propose(&self, command: Command) -> oneshot::Receiver<Answer> {
        let (sender, receiver) = oneshot::channel();
        if self.is_single {
            let applied = self.cluster.single.apply(command).map(|(state, outcome)| {
                self.publish(Arc::new(state));
                outcome
            });
            drop(sender.send(applied));
            return receiver;
        }
        let now_ms = self.now_ms();
        let number = self.quorum.borrow_mut().propose(now_ms, &command);
        self.waiting.borrow_mut().insert(number, sender);
        self.take_effects();
        receiver
    }

    pub(super) fn give_back(&self) {
        let now_ms = self.now_ms();
        self.quorum.borrow_mut().give_back(now_ms);
        self.take_effects();
    }

    pub(super) fn replace_member(&self, seat: usize) {
        self.quorum.borrow_mut().replace_member(name(seat));
        self.take_effects();
    }

    fn send(&self, to: usize, frame: Frame) {
        // During startup the incarnation is not registered yet, and there are no links.
        let incarnation = self.cluster.incarnation(self.index);
        if let Some(incarnation) =
            incarnation.filter(|incarnation| Rc::ptr_eq(&incarnation.world, &self.world))
        {
            self.cluster.network.send(&incarnation, to, frame);
        }
    }

    fn publish(&self, state: Arc<ControlState>) {
        self.cluster.record_state(self.index, &state);
        *self.state.borrow_mut() = state;
        self.changed.notify();
    }

    fn take_effects(&self) {
        loop {
            let effect = self.quorum.borrow_mut().poll_effect();
            match effect {
                None => break,
                Some(Effect::Send { to, message }) => {
                    self.send(super::member_named(&to), Frame::Message(message.encode()));
                }
                Some(Effect::StateChanged(state)) => self.publish(state),
                Some(Effect::LeaseChanged(lease)) => {
                    self.lease.set(lease);
                    self.changed.notify();
                }
                Some(Effect::Decided { number, result }) => {
                    if matches!(result, Err(ProposalError::Unknown)) {
                        self.cluster.count_event("proposals with unknown outcome");
                    }
                    if let Some(waiting) = self.waiting.borrow_mut().remove(&number) {
                        // The proposer of an epoch does not wait for the outcome.
                        let _ = waiting.send(result);
                    }
                }
            }
        }
        if let Some(failure) = self.quorum.borrow().view().failure {
            self.cluster.trace(|| format!("{} has no vote: {failure}", super::NAMES[self.index]));
        }
    }
}

impl Incarnation {
    /// Proposes a command for the data plane, after a queueing delay.
    pub(super) async fn propose(self: Rc<Self>, command: Command) -> Option<Answer> {
        let cluster = &self.cluster;
        let mut delay = micros(cluster.random.below(cluster.setting.handling));
        let is_watched =
            matches!(&command, Command::BeginEpoch { volume, .. } if *volume == super::VOLUMES[0]);
        if matches!(command, Command::BeginEpoch { .. }) {
            let of_first = if is_watched { cluster.hold_next_of_first[self.index].take() } else { None };
            if let Some(held) = of_first.or_else(|| cluster.hold_next_proposal[self.index].take()) {
                delay = held;
            } else if !cluster.setting.is_orderly && cluster.random.below(25) == 0 {
                cluster.count_event("late proposals");
                delay = micros(cluster.random.below(120_000));
            }
        }
        self.world.sleep(delay).await;
        cluster.trace(|| format!("{} proposes {command:?}", super::NAMES[self.index]));
        let decided = self.member.propose(command.clone());
        if is_watched && self.index == 0 {
            for (from, to) in cluster.cut_after_proposal.take() {
                cluster.set_one_way_link(*from, *to, false);
            }
        }
        let decided = decided.await.ok();
        if let Some(Err(error)) = &decided {
            cluster.trace(|| format!("{}: {error:?} of {command:?}", super::NAMES[self.index]));
        }
        decided
    }
}

fn kind(index: usize) -> SeatKind {
    if index == WITNESS { SeatKind::Witness } else { SeatKind::Node }
}

pub(super) fn founding_state() -> ControlState {
    let uuid = ClusterUuid(CLUSTER);
    let create = Command::CreateCluster { name: "demo".parse().unwrap(), uuid, created_unix_ms: 1 };
    ControlState::founded([create]).unwrap()
}
