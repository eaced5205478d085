//! The quorum thread: feeds input from the links and the node into consensus, and carries out the resulting effects.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::{mpsc, oneshot, watch};
use tonic::service::Routes;

use super::election::LastLeader;
use super::{
    ELECTION_TICKS, HEARTBEAT_TICKS, Input, LeaseView, PeerStatus, QUEUE, QuorumError, QuorumHandle,
    QuorumSetup, QuorumStatus, clock_ms, random, unix_ms,
};
use crate::health::LinkHealth;
use crate::hello::LocalIdentity;
use crate::incoming::Incoming;
use crate::link::{HANDSHAKE_TIMEOUT, InboundMessage, Link, LinkEvent, LinkFailure, Links};
use crate::log_file::LogFile;
use crate::settings::PeerAddress;
use crate::tls::Keys;
use gemel_admission::{ConnectionLimiter, limit_guests};
use gemel_cluster::lease::{LeaseTerms, StoreHealth};
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::{Effect, PeerInfo, ProposalError, Quorum, SeatKind, Setup};
use gemel_cluster::raft::MemberId;
use gemel_cluster::raft::log::{Identity, LogError, Recovered, recover};
use gemel_cluster::raft::member::{Member, Timing};
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::{ClusterUuid, Command, ControlState, Outcome, format};
use gemel_cluster::versions::Protocol;
use gemel_store_api::outlook::UnmirroredUsage;
use gemel_store_api::space::Headroom;

/// The state that the thread owns.
pub(super) struct Worker {
    quorum: Quorum<LogFile>,
    /// Establishes the links.
    connector: Arc<Links>,
    links: BTreeMap<NodeName, Vec<(Link, Instant)>>,
    peers: BTreeMap<NodeName, PeerStatus>,
    waiting: BTreeMap<u64, oneshot::Sender<Result<Outcome, ProposalError>>>,
    state: watch::Sender<Arc<ControlState>>,
    status: watch::Sender<Arc<QuorumStatus>>,
    last_leader: LastLeader,
    /// The free space that the other node reports.
    peer_room: watch::Sender<Option<Headroom>>,
    peer_usage: watch::Sender<UnmirroredUsage>,
    lease: LeaseView,
    link_health: LinkHealth,
    next_ping: u32,
    /// The store health last reported to the other members.
    reported_health: StoreHealth,
    own_key: (NodeName, SeatKind, KeyFingerprint),
    /// When a key was last proposed for the control state.
    key_proposed_at: Option<Instant>,
}

impl Worker {
    pub(super) fn start(
        setup: QuorumSetup,
        inputs: mpsc::Sender<Input>,
    ) -> Result<(Self, QuorumHandle), QuorumError> {
        let QuorumSetup { name, kind, directory, settings, listeners, services } = setup;
        let keys = Keys::load(&settings.tls_dir, settings.cluster_uuid)?;
        let member = open(&directory, settings.cluster_uuid, timing(&name, kind, &settings.peers))?;
        let introduction = LocalIdentity {
            cluster: settings.cluster_uuid,
            name: name.clone(),
            kind,
            member: member.identity().member,
            speaks: settings.speaks,
        };
        let incarnation = random()?;
        let newest_format = format::of_version(settings.speaks.of(Protocol::Control).newest());
        let setup =
            Setup { name: name.clone(), kind, life: incarnation, terms: LeaseTerms::LAN, newest_format };
        let quorum = Quorum::new(member, setup, clock_ms());
        let now_unix_ms = unix_ms();
        let peers = settings.peers.iter().map(|peer| {
            let status = PeerStatus {
                name: peer.name.clone(),
                kind: peer.kind(),
                is_reachable: false,
                since_unix_ms: now_unix_ms,
                member: None,
                build: String::new(),
                reason: gemel_message::Message::default(),
                is_refused: false,
                bad_links: Vec::new(),
                store: StoreHealth::Well,
                is_opening_pool: false,
            };
            (peer.name.clone(), status)
        });
        let peers: BTreeMap<_, _> = peers.collect();
        let status = QuorumStatus { view: quorum.view(), peers: peers.values().cloned().collect() };
        let (state, watched_state) = watch::channel(quorum.state().clone());
        let (status, watched_status) = watch::channel(Arc::new(status));
        let (peer_room, watched_room) = watch::channel(None);
        let (peer_usage, watched_usage) = watch::channel(UnmirroredUsage::default());
        let (lease, link_health) = (LeaseView::default(), LinkHealth::new(&settings.peers));
        let handle = QuorumHandle {
            inputs: inputs.clone(),
            state: watched_state,
            status: watched_status,
            peer_room: watched_room,
            peer_usage: watched_usage,
            lease: lease.clone(),
            link_health: link_health.clone(),
            incarnation,
            epoch_reasons: Arc::default(),
        };
        let own_key = (name, kind, keys.own_key().clone());
        let keys = keys.knowing(handle.watch());
        let connector =
            start_links(introduction, keys, (settings.peers, &link_health), (listeners, services), inputs)?;
        let (links, waiting) = (BTreeMap::new(), BTreeMap::new());
        let (next_ping, reported_health) = (0, StoreHealth::Well);
        let worker = Self {
            quorum,
            connector,
            links,
            peers,
            waiting,
            state,
            status,
            last_leader: LastLeader::default(),
            peer_room,
            peer_usage,
            lease,
            link_health,
            next_ping,
            reported_health,
            own_key,
            key_proposed_at: None,
        };
        Ok((worker, handle))
    }

    pub(super) async fn run(mut self, mut inputs: mpsc::Receiver<Input>) {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        self.take_effects();
        let mut come = Vec::new();
        loop {
            tokio::select! {
                _ = ticks.tick() => self.tick(),
                count = inputs.recv_many(&mut come, QUEUE) => if count == 0 { return },
            }
            // All queued inputs share one sync of the log.
            for input in come.drain(..) {
                if let Input::Stop(reply) = input {
                    self.quorum.give_back(clock_ms());
                    self.take_effects();
                    // Give the links time to send the release. If it is not sent, the other members wait for the lease
                    // to expire.
                    tokio::time::sleep(SHUTDOWN_GRACE).await;
                    let _ = reply.send(());
                    return;
                }
                self.take(input);
            }
            self.take_effects();
            self.publish_status();
        }
    }

    fn tick(&mut self) {
        let now_ms = clock_ms();
        let store = self.lease.store_health(now_ms);
        self.quorum.set_store_health(store == StoreHealth::Well);
        self.quorum.handle_tick(now_ms);
        self.next_ping = (self.next_ping + 1) % PING_TICKS;
        let store = self.quorum.reported_health(store);
        if self.next_ping == 0 || store != self.reported_health {
            self.reported_health = store;
            let store = (store, self.lease.is_opening_pool(now_ms));
            for (name, links) in &self.links {
                let sees_other_node = self.quorum.sees_node_beside(name);
                // The usage is read first. Otherwise deleted volumes that were just freed could be in neither figure.
                let (usage, room) = (self.lease.unmirrored_usage(), self.lease.room());
                links.iter().for_each(|(link, _)| link.ping(store, sees_other_node, room, usage));
            }
            self.peers.values_mut().for_each(|peer| peer.bad_links = self.link_health.bad_links(&peer.name));
            self.record_a_key();
        }
    }

    /// Records each member's key in the control state when the member first connects.
    fn record_a_key(&mut self) {
        let was_just_tried = self.key_proposed_at.is_some_and(|at| at.elapsed() < KEY_PERIOD);
        if was_just_tried || !self.quorum.view().leadership.may_decide {
            return;
        }
        let state = self.quorum.state();
        let others = self.links.values().flatten().filter_map(|(link, _)| {
            let peer_identity = &link.greeted;
            Some((&peer_identity.name, peer_identity.kind, peer_identity.key.as_ref()?))
        });
        let (name, kind, key) = &self.own_key;
        let unknown = std::iter::once((name, *kind, key)).chain(others).find_map(|(name, kind, key)| {
            let node = (kind == SeatKind::Node).then_some(name);
            let is_unknown = state.key_of(node).is_some_and(|known| !known.is_known());
            is_unknown.then(|| (node.cloned(), key.clone()))
        });
        if let Some((node, key)) = unknown {
            self.key_proposed_at = Some(Instant::now());
            self.quorum.propose(clock_ms(), &Command::SetKey { node, key, is_first: true });
        }
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Link(event) => self.take_event(event),
            Input::Propose(command, reply) => {
                let number = self.quorum.propose(clock_ms(), &command);
                self.waiting.insert(number, reply);
            }
            Input::GiveBack => self.quorum.give_back(clock_ms()),
            Input::Replace(seat) => self.quorum.replace_member(seat),
            Input::Remove(seat) => self.quorum.remove_member(seat),
            Input::Answer(reply) => {
                // The caller may have stopped waiting.
                let _ = reply.send(());
            }
            Input::Stop(_) => {}
        }
    }

    fn take_event(&mut self, event: LinkEvent) {
        match event {
            LinkEvent::Up(link) => self.add(link),
            LinkEvent::Received { name, link, inbound } => {
                let links = self.links.entry(name.clone()).or_default();
                let Some(known) = links.iter_mut().find(|(known, _)| known.number == link) else { return };
                known.1 = Instant::now();
                let message = match inbound {
                    InboundMessage::Message(message) => message,
                    InboundMessage::Ping { store, is_opening_pool, sees_other_node, room, usage } => {
                        if room.is_some() {
                            self.peer_usage.send_replace(usage);
                        }
                        if let Some(peer) = self.peers.get_mut(&name) {
                            (peer.store, peer.is_opening_pool) = (store, is_opening_pool);
                            if peer.kind == SeatKind::Node {
                                self.peer_room.send_replace(room);
                            }
                        }
                        return self.quorum.handle_sight(&name, sees_other_node);
                    }
                };
                if let Err(error) = self.quorum.handle_message(clock_ms(), &name, message) {
                    tracing::warn!(peer = %name, %error, "cannot decode a consensus message");
                    self.remove(&name, link);
                }
            }
            LinkEvent::Down { name, link } => self.remove(&name, link),
            LinkEvent::Failed { name, trouble } => self.record_link_failure(&name, trouble),
        }
    }

    fn record_link_failure(&mut self, name: &NodeName, LinkFailure { reason, is_refusal }: LinkFailure) {
        let Some(peer) = self.peers.get_mut(name) else { return };
        if peer.reason != reason {
            tracing::warn!(peer = %name, reason = reason.as_str(), "cannot establish a link");
        }
        // Both sides dial, and one link is enough.
        if !peer.is_reachable {
            (peer.reason, peer.is_refused) = (reason, is_refusal);
        }
    }

    fn add(&mut self, link: Link) {
        let peer_identity = link.greeted.clone();
        let links = self.links.entry(peer_identity.name.clone()).or_default();
        // Drop the links to the peer's previous incarnation.
        links.retain(|(known, _)| known.greeted.member == peer_identity.member);
        links.push((link, Instant::now()));
        if let Some(peer) = self.peers.get_mut(&peer_identity.name) {
            if !peer.is_reachable {
                tracing::info!(peer = %peer_identity.name, "link established");
                (peer.is_reachable, peer.since_unix_ms) = (true, unix_ms());
            }
            (peer.member, peer.build) = (Some(peer_identity.member), peer_identity.build);
            (peer.reason, peer.is_refused) = (gemel_message::Message::default(), false);
        }
        let newest_format = format::of_version(peer_identity.speaks.newest());
        let info = PeerInfo { member: peer_identity.member, kind: peer_identity.kind, newest_format };
        self.quorum.handle_peer(peer_identity.name, Some(info));
    }

    fn remove(&mut self, name: &NodeName, number: u64) {
        let Some(links) = self.links.get_mut(name) else { return };
        let before = links.len();
        links.retain(|(link, _)| link.number != number);
        if before > 0 && links.is_empty() {
            tracing::warn!(peer = %name, "link lost");
            if let Some(peer) = self.peers.get_mut(name) {
                (peer.is_reachable, peer.since_unix_ms) = (false, unix_ms());
                // It may come back as a new incarnation.
                (peer.store, peer.is_opening_pool) = (StoreHealth::Well, false);
                if peer.kind == SeatKind::Node {
                    self.peer_room.send_replace(None);
                }
            }
            self.quorum.handle_peer(name.clone(), None);
        }
    }

    fn take_effects(&mut self) {
        while let Some(effect) = self.quorum.poll_effect() {
            match effect {
                Effect::Send { to, message } => {
                    let links = self.links.get(&to).into_iter().flatten();
                    if let Some((link, _)) = links.max_by_key(|(_, received_at)| *received_at) {
                        link.send(&message);
                    }
                }
                Effect::StateChanged(state) => {
                    self.connector.refuse_before(format::version_of(state.format()));
                    drop(self.state.send_replace(state));
                }
                Effect::LeaseChanged(lease) => self.lease.publish(lease),
                Effect::Decided { number, result } => {
                    if let Some(reply) = self.waiting.remove(&number) {
                        // The caller may have timed out.
                        let _ = reply.send(result);
                    }
                }
            }
        }
    }

    fn publish_status(&mut self) {
        let mut view = self.quorum.view();
        view.leadership = self.last_leader.report(view.leadership, Instant::now());
        self.status.send_if_modified(|status| {
            let peers = self.peers.values();
            if status.view == view && status.peers.iter().eq(peers.clone()) {
                return false;
            }
            if status.view.failure != view.failure
                && let Some(reason) = &view.failure
            {
                tracing::error!(reason = reason.as_str(), "this member has stopped taking part in consensus");
            }
            if status.view.leadership.leader != view.leadership.leader {
                let leader = view.leader().unwrap_or("none");
                tracing::info!(leader, term = view.leadership.term, "leader changed");
            }
            *status = Arc::new(QuorumStatus { view, peers: peers.cloned().collect() });
            true
        });
    }
}

/// Starts listening and dialing on the current event loop.
fn start_links(
    introduction: LocalIdentity,
    keys: Keys,
    (peers, health): (Vec<PeerAddress>, &LinkHealth),
    (listeners, services): (Vec<TcpListener>, Option<Routes>),
    inputs: mpsc::Sender<Input>,
) -> Result<Arc<Links>, QuorumError> {
    let system = |error: &dyn std::error::Error| QuorumError::System(error.to_string());
    let (events, mut arriving) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        while let Some(event) = arriving.recv().await {
            if inputs.send(Input::Link(event)).await.is_err() {
                return;
            }
        }
    });
    let (own, admits_guests) = (keys.clone(), services.is_some());
    let tls = move || own.acceptor(admits_guests);
    let is_node = introduction.kind == SeatKind::Node;
    let links = Links::new(introduction, keys.clone(), peers.clone(), events.clone());
    let services = services.unwrap_or_default().add_service(links.service());
    let limiter = ConnectionLimiter::default();
    for listener in listeners {
        let listener = tokio::net::TcpListener::from_std(listener).map_err(|error| system(&error))?;
        let mut server = tonic::transport::Server::builder()
            .max_concurrent_streams(MAX_STREAMS)
            .http2_keepalive_interval(Some(Duration::from_secs(5)))
            .http2_keepalive_timeout(Some(Duration::from_secs(5)));
        let incoming =
            Incoming::new(listener, limiter.clone()).with_probes().encrypted(tls.clone(), HANDSHAKE_TIMEOUT);
        let keys = keys.clone();
        let incoming = limit_guests(incoming, move |certificates| keys.caller(Some(certificates)).is_ok());
        let serving = server.add_routes(services.clone()).serve_with_incoming(incoming);
        tokio::spawn(async move {
            if let Err(error) = serving.await {
                tracing::error!(%error, "stopped accepting connections from other members");
            }
        });
    }
    // A witness has nowhere to report faults, so it probes only where it has a choice.
    for address in health.addresses(is_node) {
        tokio::spawn(health.clone().watch(address));
    }
    for peer in peers {
        tokio::spawn(links.clone().call(peer, health.clone()));
    }
    Ok(links)
}

/// Opens the member whose log is in `directory`. If the log is missing or damaged, it starts a new incarnation, which
/// has no vote until the other members accept it (I13).
fn open(directory: &Path, cluster: ClusterUuid, timing: Timing) -> Result<Member<LogFile>, QuorumError> {
    let failed = |source| QuorumError::Log { directory: directory.to_owned(), source };
    let blank = match recover(LogFile::open(directory)?) {
        Ok(Recovered::Whole(_, image)) if image.identity.cluster != cluster.0 => {
            return Err(failed(LogError::OtherCluster));
        }
        Ok(Recovered::Whole(log, image)) => return Ok(Member::open(log, image, timing)?),
        Ok(Recovered::Blank(medium)) => medium,
        Err(error @ (LogError::Damaged { .. } | LogError::NotALog | LogError::Contradiction(_))) => {
            let mut medium = LogFile::open(directory)?;
            let aside = medium.set_aside(unix_ms())?;
            tracing::error!(%error, aside = %aside.display(), "the consensus log is damaged: starting without it");
            medium
        }
        Err(error) => return Err(failed(error)),
    };
    let identity = Identity { member: MemberId(random()?), cluster: cluster.0 };
    tracing::info!(member = identity.member.0, "new incarnation: the other members must accept it");
    Ok(Member::join(blank, identity, timing)?)
}

/// Staggers the election timeouts, so that two members rarely campaign at once. The witness has the longest.
fn timing(own: &NodeName, kind: SeatKind, peers: &[PeerAddress]) -> Timing {
    let before = peers.iter().filter(|peer| peer.kind() == SeatKind::Node && peer.name < *own).count();
    let seat = if kind == SeatKind::Witness { 2 } else { before };
    Timing { election_ticks: ELECTION_TICKS + STAGGER_TICKS * seat, heartbeat_ticks: HEARTBEAT_TICKS }
}

const TICK: Duration = Duration::from_millis(100);
const STAGGER_TICKS: usize = 3;
const PING_TICKS: u32 = 3;
/// The minimum interval between key proposals.
const KEY_PERIOD: Duration = Duration::from_secs(1);
/// Concurrent calls on one connection.
const MAX_STREAMS: u32 = 4;
const SHUTDOWN_GRACE: Duration = Duration::from_millis(50);
