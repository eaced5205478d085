//! The network between the members: quorum connections and mirror connections.
//!
//! A connection is ordered and lossless while it is open. A message delayed by a partition arrives if the partition
//! ends in time; otherwise it is lost with the connection. Each end detects a closed connection independently, and two
//! members may briefly have two connections, so messages on different connections can overtake each other.
//! A mirror connection stands for a whole session: towards the replica, it keeps only the order of each volume.
//! [`super::links`] decides how long a message takes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::{FutureExt, StreamExt};

use super::links::{HEARTBEAT_PERIOD, Heartbeats, Link, Quality, Transit};
use super::member::Frame;
use super::room::{DataPlane, Incarnation};
use super::{Cluster, Feature, NAMES, VOLUMES, micros};
use gemel_base::buffer::AlignedBuf;
use gemel_base::runtime::{Instant, Runtime};
use gemel_base::signal::Signal;
use gemel_base::units::VolumeId;
use gemel_cluster::state::format;
use gemel_cluster::versions::{Protocol, SupportedVersions};
use gemel_mirror::{FromReplica, ReplicaLink, ReplicaStream, StreamId, ToReplica};
use gemel_store::Store;

/// The state of the links, and the open connections.
#[derive(Default)]
pub(super) struct Network {
    links: [[Link; 3]; 3],
    channels: RefCell<Vec<Rc<QuorumConnection>>>,
    wires: RefCell<Vec<Rc<MirrorConnection>>>,
    /// Quorum traffic between the two nodes is blocked, while the separate mirror network works.
    is_quorum_partitioned: Cell<bool>,
    /// The protocol versions that each member's release supports.
    supports: [Cell<SupportedVersions>; 3],
}

impl Network {
    pub(super) fn link(&self, from: usize, to: usize) -> &Link {
        &self.links[from][to]
    }

    /// The longer of the queues that a flood keeps between two members.
    fn flood(&self, one: usize, other: usize) -> Option<Duration> {
        let queue = |link: &Link| match link.quality.get() {
            Quality::Flooded { queue } if !link.is_cut.get() => Some(queue),
            _ => None,
        };
        queue(self.link(one, other)).max(queue(self.link(other, one)))
    }

    /// Returns the previous setting.
    pub(super) fn set_one_way_link(&self, from: usize, to: usize, passes: bool) -> bool {
        !self.link(from, to).is_cut.replace(!passes)
    }

    pub(super) fn set_quorum_partitioned(&self, are_apart: bool) {
        self.is_quorum_partitioned.set(are_apart);
    }

    fn is_quorum_reachable(&self, one: usize, other: usize) -> bool {
        !self.is_quorum_partitioned.get() || one.max(other) == 2
    }

    /// Breaks the reference cycles between connections and machines.
    pub(super) fn clear(&self) {
        self.channels.take();
        self.wires.take();
    }

    fn passes(&self, from: usize, to: usize) -> bool {
        !self.link(from, to).is_cut.get()
    }

    /// Installs another release on a stopped member.
    pub(super) fn install(&self, member: usize, supports: SupportedVersions) {
        self.supports[member].set(supports);
    }

    /// The newest control state format that a member's release supports.
    pub(super) fn newest_format(&self, member: usize) -> u32 {
        format::of_version(self.supports[member].get().of(Protocol::Control).newest())
    }

    /// Whether two members accept each other's certificates, and a common version of a protocol.
    pub(super) fn fit(&self, one: &Incarnation, other: &Incarnation, protocol: Protocol) -> bool {
        self.agreed(one, other, protocol).is_some() && one.accepts(other) && other.accepts(one)
    }

    pub(super) fn close_connections_of(&self, own: &Incarnation) {
        let has_end = |ends: &[Rc<Incarnation>; 2]| ends.iter().any(|end| end.number == own.number);
        self.channels
            .borrow()
            .iter()
            .filter(|channel| has_end(&channel.ends))
            .for_each(|channel| channel.end(&own.cluster));
        self.wires.borrow().iter().filter(|wire| has_end(&wire.ends)).for_each(|wire| wire.end(&own.cluster));
    }

    pub(super) fn agreed(&self, one: &Incarnation, other: &Incarnation, protocol: Protocol) -> Option<u32> {
        let of = |incarnation: &Incarnation| {
            let oldest = format::version_of(incarnation.member.state().format());
            self.supports[incarnation.index].get().without_control_before(oldest).of(protocol)
        };
        of(one).agree(of(other))
    }

    pub(super) fn passes_both_ways(&self, one: usize, other: usize) -> bool {
        self.passes(one, other) && self.passes(other, one)
    }

    /// Sends a quorum frame over the newest connection, or occasionally over an older one.
    pub(super) fn send(&self, incarnation: &Incarnation, to: usize, frame: Frame) {
        let channels = self.channels.borrow();
        let mut usable = channels.iter().filter_map(|channel| channel.end_of(incarnation, to)).rev();
        let newest = usable.next();
        let older = usable.next().filter(|_| incarnation.cluster.random.below(3) == 0);
        if let Some((channel, end)) = older.or(newest) {
            channel.lanes[1 - end].send(incarnation, frame);
        }
    }
}

/// One direction of a connection. Messages arrive in order.
pub(super) struct Lane<T> {
    sender: UnboundedSender<(Instant, T)>,
    last: Cell<Instant>,
}

impl<T> Lane<T> {
    pub(super) fn new() -> (Self, UnboundedReceiver<(Instant, T)>) {
        let (sender, receiver) = unbounded();
        (Self { sender, last: Cell::default() }, receiver)
    }

    pub(super) fn send(&self, sender: &Incarnation, message: T) {
        self.last.update(|last| earliest_arrival(sender).max(last));
        // The receiving end may be gone.
        let _ = self.sender.unbounded_send((self.last.get(), message));
    }

    pub(super) fn close(&self) {
        self.sender.close_channel();
    }
}

/// When a message would arrive if no other were ahead of it.
fn earliest_arrival(sender: &Incarnation) -> Instant {
    let cluster = &sender.cluster;
    Instant(cluster.clock.now().0 + 10_000 + cluster.random.below(cluster.setting.latency * 1000))
}

/// A quorum connection between two machines.
struct QuorumConnection {
    ends: [Rc<Incarnation>; 2],
    /// Whether the connection is open at each end.
    is_open: [Cell<bool>; 2],
    /// Towards each end.
    lanes: [Lane<Frame>; 2],
    held_up_since: Cell<Option<Instant>>,
    /// The connection is closing.
    is_ending: Cell<bool>,
}

impl QuorumConnection {
    /// This connection and the number of `incarnation`'s end, if it leads from there to `to` and is open.
    fn end_of(&self, incarnation: &Incarnation, to: usize) -> Option<(&Self, usize)> {
        let end = self.ends.iter().position(|end| end.number == incarnation.number)?;
        (self.is_open[end].get() && self.ends[1 - end].index == to).then_some((self, end))
    }

    fn open(cluster: &Rc<Cluster>, ends: [Rc<Incarnation>; 2]) {
        let (one, at_first) = Lane::new();
        let (other, at_second) = Lane::new();
        let channel = Rc::new(Self {
            ends,
            is_open: Default::default(),
            lanes: [one, other],
            held_up_since: Cell::default(),
            is_ending: Cell::default(),
        });
        cluster.network.channels.borrow_mut().push(channel.clone());
        for (end, arriving) in [at_first, at_second].into_iter().enumerate() {
            let (channel, incarnation) = (channel.clone(), channel.ends[end].clone());
            let delay = micros(50 + cluster.random.below(cluster.setting.latency));
            let world = incarnation.world.clone();
            world.spawn(Box::pin(async move {
                incarnation.world.sleep(delay).await;
                channel.is_open[end].set(true);
                let peer = &channel.ends[1 - end];
                incarnation.member.set_peer(peer.index, Some(peer.member.info()));
                channel.carry(end, arriving).await;
            }));
        }
    }

    /// Delivers the frames that arrive at one end.
    async fn carry(&self, end: usize, mut arriving: UnboundedReceiver<(Instant, Frame)>) {
        let (incarnation, from) = (&self.ends[end], self.ends[1 - end].index);
        while let Some((due, frame)) = arriving.next().await {
            let bytes = if let Frame::Message(bytes) = &frame { bytes.len() as u64 } else { 0 };
            Transit { from, due, bytes, is_open: &self.is_open[end] }.until_arrived(incarnation).await;
            if !self.is_open[end].get() {
                return;
            }
            incarnation.member.handle_frame(from, frame);
        }
    }

    /// Closes the connection. Each end notices after its own delay.
    fn end(self: &Rc<Self>, cluster: &Cluster) {
        if self.is_ending.replace(true) {
            return;
        }
        cluster.count_event("broken connections");
        for end in 0..2 {
            let (channel, incarnation) = (self.clone(), self.ends[end].clone());
            let delay = micros(cluster.random.below(3000));
            incarnation.world.clone().spawn(Box::pin(async move {
                incarnation.world.sleep(delay).await;
                channel.is_open[end].set(false);
                let peer = channel.ends[1 - end].index;
                let channels = incarnation.cluster.network.channels.borrow();
                let is_last = !channels.iter().any(|other| other.end_of(&incarnation, peer).is_some());
                drop(channels);
                if is_last {
                    incarnation.member.set_peer(peer, None);
                }
            }));
        }
    }
}

/// A mirror connection from one node to the other.
pub(super) struct MirrorConnection {
    ends: [Rc<Incarnation>; 2],
    to_replica: UnboundedSender<(Instant, ToReplica)>,
    to_primary: Lane<Reply>,
    /// When the latest message that involves each volume arrives.
    arrivals: RefCell<BTreeMap<VolumeId, Instant>>,
    /// Nothing more is sent.
    is_broken: Cell<bool>,
    /// The receiving ends are open. Messages in flight when the connection broke may arrive until this is false.
    is_open: Cell<bool>,
    broken: Signal,
    held_up_since: Cell<Option<Instant>>,
}

enum Reply {
    Answer(FromReplica),
    Heartbeat,
}

impl ReplicaLink for MirrorConnection {
    fn send(&self, message: ToReplica) {
        if let ToReplica::Begin { volume, stream } = message
            && stream != StreamId::PROBE
        {
            self.ends[0].cluster.check_epoch(&self.ends[0], volume, stream.epoch);
        }
        if !self.is_broken.get() {
            let (own, source) = (message.belongs_to().0, message.shares_from());
            let volumes = [own].into_iter().chain(source);
            let mut arrivals = self.arrivals.borrow_mut();
            let earlier = volumes.clone().filter_map(|volume| arrivals.get(&volume).copied());
            let at = earlier.fold(earliest_arrival(&self.ends[0]), Instant::max);
            arrivals.extend(volumes.map(|volume| (volume, at)));
            let _ = self.to_replica.unbounded_send((at, message));
        }
    }
}

impl MirrorConnection {
    fn reply(&self, reply: Reply) {
        if !self.is_broken.get() {
            self.to_primary.send(&self.ends[1], reply);
        }
    }

    async fn carry_messages(
        self: Rc<Self>,
        mut sent: UnboundedReceiver<(Instant, ToReplica)>,
        stream: ReplicaStream<Store>,
    ) {
        let ([primary, replica], is_open) = (&self.ends, &self.is_open);
        let (mut in_transit, heartbeats) = (Vec::new(), Heartbeats::default());
        let arrived = |bytes| {
            if heartbeats.is_due(replica.world.now(), bytes) {
                self.reply(Reply::Heartbeat);
            }
        };
        while let Some((due, message)) = next_to_arrive(&mut sent, &mut in_transit).await {
            let pieces = message.encode();
            let bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
            Transit { from: primary.index, due, bytes, is_open }.until_arrived_with(replica, arrived).await;
            if !is_open.get() {
                return;
            }
            if self.is_broken.get() {
                replica.cluster.count_event("late mirror messages");
            }
            let blocks = AlignedBuf::copy_of(&pieces[1..].concat()).freeze();
            stream.receive(ToReplica::decode_split(&pieces[0], blocks).unwrap()).await;
        }
    }

    async fn carry_replies(
        self: Rc<Self>,
        mut sent: UnboundedReceiver<(Instant, Reply)>,
        data: Rc<DataPlane>,
    ) {
        let ([primary, replica], is_open) = (&self.ends, &self.is_open);
        while let Some((due, reply)) = sent.next().await {
            Transit { from: replica.index, due, bytes: REPLY_BYTES, is_open }.until_arrived(primary).await;
            match reply {
                _ if !is_open.get() => return,
                Reply::Heartbeat => data.node.heartbeat(),
                Reply::Answer(answer) => {
                    primary.cluster.trace(|| format!("{} receives {}", NAMES[primary.index], short(&answer)));
                    if let FromReplica::Reported { volume, .. } = &answer {
                        *primary.cluster.oracle.reports.borrow_mut().entry(*volume).or_default() += 1;
                    }
                    data.node.received(answer);
                }
            }
        }
    }

    fn end(&self, cluster: &Cluster) {
        if !self.is_broken.replace(true) {
            // Messages in flight arrive late or never.
            self.is_open.set(cluster.random.coin());
            self.broken.notify();
        }
    }
}

/// Connects to the other node whenever this node has no mirror connection.
pub(super) async fn connect_mirrors(data: Rc<DataPlane>) {
    let (incarnation, cluster) = (data.incarnation(), data.cluster.clone());
    let other = 1 - incarnation.index;
    loop {
        incarnation.world.sleep(micros(100 + cluster.random.below(2000))).await;
        let peer = cluster.incarnation(other).filter(|peer| !peer.world.is_paused());
        let Some(peer) = peer.filter(|_| cluster.network.passes_both_ways(incarnation.index, other)) else {
            continue;
        };
        if !cluster.network.fit(&incarnation, &peer, Protocol::Mirror) {
            cluster.count_event("refused releases");
            continue;
        }
        let Some(peer_data) = peer.data() else { continue };
        let wire = connect(&data, &incarnation, &peer_data, &peer);
        while cluster.has(Feature::FloodedLinks) && !wire.is_broken.get() {
            if cluster.network.flood(0, 1).is_some() {
                cluster.count_event("floods noticed");
                data.node.flooded(FLOOD_GRACE);
            }
            incarnation.world.sleep(HEARTBEAT_PERIOD).await;
        }
        wire.broken.until(|| wire.is_broken.get()).await;
        incarnation.world.sleep(micros(cluster.random.below(1000))).await;
        data.node.disconnected();
        cluster.network.wires.borrow_mut().retain(|other| !Rc::ptr_eq(other, &wire));
    }
}

fn connect(
    data: &Rc<DataPlane>,
    incarnation: &Rc<Incarnation>,
    peer_data: &Rc<DataPlane>,
    peer: &Rc<Incarnation>,
) -> Rc<MirrorConnection> {
    let ((to_replica, at_replica), (to_primary, at_primary)) = (unbounded(), Lane::new());
    let wire = Rc::new(MirrorConnection {
        ends: [incarnation.clone(), peer.clone()],
        to_replica,
        to_primary,
        arrivals: RefCell::default(),
        is_broken: Cell::new(false),
        is_open: Cell::new(true),
        broken: Signal::default(),
        held_up_since: Cell::default(),
    });
    let cluster = &incarnation.cluster;
    cluster.network.wires.borrow_mut().push(wire.clone());
    cluster.trace(|| format!("{} mirrors to {}", NAMES[incarnation.index], NAMES[peer.index]));
    let answering = wire.clone();
    let stream = peer_data.node.accept(move |answer| {
        let replica = &answering.ends[1];
        replica.cluster.check_promise(replica.index, &answer);
        if !replica.cluster.loses(&answer) {
            answering.reply(Reply::Answer(answer));
        }
    });
    peer.world.spawn(Box::pin(wire.clone().carry_messages(at_replica, stream)));
    data.node.connected(wire.clone());
    incarnation.world.spawn(Box::pin(wire.clone().carry_replies(at_primary, data.clone())));
    wire
}

/// Takes the message that arrives first, or the one sent first if several arrive together.
async fn next_to_arrive<T>(
    sent: &mut UnboundedReceiver<(Instant, T)>,
    in_transit: &mut Vec<(Instant, T)>,
) -> Option<(Instant, T)> {
    if in_transit.is_empty() {
        in_transit.push(sent.next().await?);
    }
    in_transit.extend(std::iter::from_fn(|| sent.next().now_or_never().flatten()));
    let first = (0..in_transit.len()).min_by_key(|index| in_transit[*index].0)?;
    Some(in_transit.remove(first))
}

pub(super) fn short(answer: &FromReplica) -> String {
    format!("{answer:?}").chars().take(120).collect()
}

/// Opens connections between running machines, and closes those whose ends cannot reach each other.
pub(super) async fn maintain_connections(cluster: Rc<Cluster>) {
    loop {
        cluster.clock.sleep(micros(700 + cluster.random.below(600))).await;
        let channels = cluster.network.channels.borrow().clone();
        for channel in &channels {
            let [one, other] = [0, 1].map(|end: usize| channel.ends[end].index);
            // Its pings wait in the queue of a flooded link. A mirror connection is given more time.
            let is_flooded = cluster.network.flood(one, other).is_some_and(|queue| queue > micros(10_000));
            let is_cut = !cluster.network.is_quorum_reachable(one, other)
                || is_flooded && cluster.random.below(10) == 0;
            if is_cut || is_over(&cluster, &channel.ends, &channel.held_up_since) {
                channel.end(&cluster);
            }
        }
        let is_left = |channel: &Rc<QuorumConnection>| {
            !channel.is_ending.get()
                || channel.is_open.iter().any(Cell::get) && both_live(&cluster, &channel.ends)
        };
        cluster.network.channels.borrow_mut().retain(is_left);
        let wires = cluster.network.wires.borrow().clone();
        wires
            .iter()
            .filter(|wire| is_over(&cluster, &wire.ends, &wire.held_up_since))
            .for_each(|wire| wire.end(&cluster));
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            let (Some(near), Some(far)) = (cluster.incarnation(one), cluster.incarnation(other)) else {
                continue;
            };
            let between = |channel: &&Rc<QuorumConnection>| {
                !channel.is_ending.get()
                    && channel.ends[0].number == near.number
                    && channel.ends[1].number == far.number
            };
            let count = channels.iter().filter(between).count();
            let is_wanted =
                count == 0 || (count == 1 && !cluster.setting.is_orderly && cluster.random.below(400) == 0);
            let can_connect = !near.world.is_paused()
                && !far.world.is_paused()
                && cluster.network.is_quorum_reachable(one, other);
            let fit = cluster.network.fit(&near, &far, Protocol::Control);
            if is_wanted && can_connect && fit && cluster.network.passes_both_ways(one, other) {
                QuorumConnection::open(&cluster, [near, far]);
            } else if count > 1 && cluster.random.below(30) == 0 {
                // Close the older of the two.
                if let Some(elder) = channels.iter().find(between) {
                    elder.end(&cluster);
                }
            }
        }
    }
}

fn both_live(cluster: &Cluster, ends: &[Rc<Incarnation>; 2]) -> bool {
    ends.iter()
        .all(|end| cluster.incarnation(end.index).is_some_and(|incarnation| incarnation.number == end.number))
}

/// Whether a connection must close: a machine is down, or traffic has been blocked for too long.
pub(super) fn is_over(
    cluster: &Cluster,
    ends: &[Rc<Incarnation>; 2],
    held_up_since: &Cell<Option<Instant>>,
) -> bool {
    if !both_live(cluster, ends) {
        return true;
    }
    let is_held_up = !cluster.network.passes_both_ways(ends[0].index, ends[1].index)
        || ends.iter().any(|end| end.world.is_paused());
    let now = cluster.clock.now();
    let since = held_up_since.get().unwrap_or(now);
    held_up_since.set(is_held_up.then_some(since));
    // Keep-alives time out after about a second of cluster time.
    is_held_up && now.since(since) > micros(6000 + cluster.random.below(6000))
}

/// Whether the mirrors of all volumes have a connection in both directions.
pub(super) fn are_mirrors_connected(cluster: &Cluster) -> bool {
    debug_assert!(VOLUMES.len() == 2);
    cluster.network.wires.borrow().iter().filter(|wire| !wire.is_broken.get()).count() >= 2
}

/// Five seconds of cluster time, as in `mirror-stream`.
const FLOOD_GRACE: Duration = Duration::from_millis(50);
const REPLY_BYTES: u64 = 40;
