//! All replicas of a node. Dispatches the control state, mirror streams and replies to them.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use super::replica::{ForceRefused, LocalReplica, ReplicaReport, ReplicaState};
use super::stalls::PeerStalls;
use super::{ClusterContext, Hosts, Timeouts};
use gemel_base::buffer::BufferPool;
use gemel_base::histogram::Histogram;
use gemel_base::runtime::{Instant, LocalBoxFuture, RuntimeHandle};
use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::Act;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord, Watermark};
use gemel_message::Message;
use gemel_mirror::verify::Verified;
use gemel_mirror::{
    Fence, FromReplica, ReplicaLink, ReplicaMetadata, ReplicaStream, Replicas, ResyncThrottle, StoredVersions,
};
use gemel_store_api::{LocalStore, Restore};

/// Services shared by the replicas of a node.
pub struct NodeServices<S: Restore + 'static> {
    pub own: NodeName,
    pub peer: NodeName,
    /// The incarnation: a random number of this process, which identifies its proposals.
    pub incarnation: u64,
    /// The local store.
    pub store: Rc<S>,
    /// The replicas' records in the store.
    pub records: Rc<dyn ReplicaMetadata>,
    /// Returns the newest version of a volume in the store.
    pub newest: Box<dyn Fn(VolumeId) -> Version>,
    /// Clock and tasks.
    pub runtime: RuntimeHandle,
    /// Buffers for volume I/O.
    pub buffers: BufferPool,
    pub cluster: Rc<dyn ClusterContext>,
    /// Exports volumes to hosts.
    pub hosts: Rc<dyn Hosts<S>>,
    pub timeouts: Timeouts,
}

/// A node's replicas of all mirrored volumes. Clones are handles to the same node.
pub struct Node<S: Restore + 'static> {
    shared: Rc<Shared<S>>,
}

pub(super) struct Shared<S: Restore + 'static> {
    pub(super) services: NodeServices<S>,
    local_replicas: RefCell<BTreeMap<VolumeId, Rc<LocalReplica<S>>>>,
    /// Volumes whose number belongs to a different volume in the store.
    excluded: RefCell<BTreeSet<VolumeId>>,
    /// Volumes whose replica is being shut down.
    ending: RefCell<BTreeSet<VolumeId>>,
    pub(super) replicas: Replicas<S>,
    /// The connection that carries this node's mirror streams, and since when it has been down.
    link: RefCell<Option<Rc<dyn ReplicaLink>>>,
    unlinked_since: Cell<Instant>,
    /// When the peer last reported that data is arriving over that connection.
    pub(super) heartbeat_at: Cell<Instant>,
    /// When the link was last reported as flooded, and how much longer the primary may be unreachable meanwhile.
    pub(super) flood: Cell<(Instant, Duration)>,
    pub(super) peer_stalls: PeerStalls,
    /// Whether this node and the peer are in maintenance mode.
    pub(super) in_maintenance: Cell<(bool, bool)>,
    /// The volumes that do not fail back yet, because their home may be unable to read the source of their migration.
    pub(super) migrating: RefCell<BTreeSet<VolumeId>>,
    /// Until this time, volumes are stopped cleanly and none is started.
    stopping_until: Cell<Instant>,
    /// The rate limit shared by all resyncs.
    pub(super) resync_pace: Rc<ResyncThrottle>,
    /// The number of running resyncs.
    pub(super) resyncs: Rc<Cell<usize>>,
    /// See [`Node::mirror_latency`].
    pub(super) mirror_latency: Rc<RefCell<Histogram>>,
    /// The conditions when the replicas were last woken.
    seen: Cell<Option<Conditions>>,
}

/// Everything that a replica's decisions depend on, other than its record, the link and the time.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Conditions {
    has_lease: bool,
    may_learn: bool,
    is_peer_alive: bool,
    stores: (StoreHealth, StoreHealth),
    in_maintenance: (bool, bool),
    stopping_until: Instant,
}

impl<S: Restore + 'static> Clone for Node<S> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<S: LocalStore + 'static> Node<S> {
    /// A node that has just started: it has no control state and serves nothing.
    pub fn new(services: NodeServices<S>) -> Self {
        let shared = Rc::new_cyclic(|shared: &Weak<Shared<S>>| {
            let fence = Rc::new(Promises { shared: shared.clone() });
            let (store, records) = (services.store.clone(), services.records.clone());
            let replicas = Replicas::new(store, fence, records, services.runtime.clone());
            let unlinked_since = Cell::new(services.runtime.now());
            Shared {
                services,
                local_replicas: RefCell::default(),
                excluded: RefCell::default(),
                ending: RefCell::default(),
                replicas,
                link: RefCell::default(),
                unlinked_since,
                heartbeat_at: Cell::default(),
                flood: Cell::default(),
                peer_stalls: PeerStalls::default(),
                in_maintenance: Cell::default(),
                migrating: RefCell::default(),
                stopping_until: Cell::default(),
                resync_pace: Rc::default(),
                resyncs: Rc::default(),
                mirror_latency: Rc::default(),
                seen: Cell::default(),
            }
        });
        Self { shared }
    }

    /// The same, if only these volumes have changed since the last state.
    pub fn handle_changes(&self, state: &ControlState, changed: &BTreeSet<VolumeId>) {
        let services = &self.shared.services;
        let is_in_maintenance =
            |wanted: &NodeName| state.nodes().any(|(name, node)| name == wanted && node.is_in_maintenance);
        self.shared.in_maintenance.set((is_in_maintenance(&services.own), is_in_maintenance(&services.peer)));
        let is_any_migrating = state.active_migrations().next().is_some();
        let migrating = state
            .volumes()
            .take_while(|_| is_any_migrating)
            .filter(|volume| !state.allows(volume, Act::ReadAll));
        self.shared.migrating.replace(migrating.map(|record| record.id).collect());
        self.shared.resync_pace.limit(state.settings().resync_limit_bytes_per_second);
        let records = changed.iter().filter_map(|id| state.shared_volume(*id));
        let mirrored = records.filter(|record| record.redundancy == Redundancy::Mirrored);
        for record in mirrored.filter(|record| self.shared.may_replicate(record)) {
            self.shared.replica(record).take_record(record);
        }
        let has_ended = |id: &VolumeId| {
            state
                .volume_by_id(*id)
                .is_none_or(|record| record.recovery.is_some() || record.redundancy == Redundancy::Local)
        };
        for id in changed.iter().copied().filter(has_ended) {
            let Some(replica) = self.shared.local_replicas.borrow_mut().remove(&id) else { continue };
            let shared = self.shared.clone();
            shared.ending.borrow_mut().insert(id);
            services.runtime.spawn(Box::pin(async move {
                replica.end().await;
                // An error means that the store no longer accepts writes.
                let _ = shared.replicas.end(id).await;
                shared.ending.borrow_mut().remove(&id);
            }));
        }
    }

    /// Whether the node takes part in mirroring a volume, or still has I/O of that in flight.
    pub fn has_replica(&self, volume: VolumeId) -> bool {
        self.shared.local_replicas.borrow().contains_key(&volume)
            || self.shared.ending.borrow().contains(&volume)
    }

    /// Excludes a volume: the store's data under its number is neither served nor overwritten.
    pub fn exclude(&self, volume: VolumeId) {
        self.shared.excluded.borrow_mut().insert(volume);
    }

    /// Handles a new connection that carries this node's mirror streams to the peer.
    pub fn connected(&self, link: Rc<dyn ReplicaLink>) {
        *self.shared.link.borrow_mut() = Some(link.clone());
        self.shared.all_replicas().iter().for_each(|replica| replica.connected(link.clone()));
    }

    /// Handles the loss of that connection.
    pub fn disconnected(&self) {
        if self.shared.link.borrow_mut().take().is_some() {
            self.shared.unlinked_since.set(self.shared.services.runtime.now());
        }
        self.shared.all_replicas().iter().for_each(|replica| replica.disconnected());
    }

    /// Handles the peer's report that data is still arriving, so unanswered writes may still be in transit.
    pub fn heartbeat(&self) {
        let services = &self.shared.services;
        // A stuck store does not reply to the data that arrives.
        if services.cluster.stores().1 == StoreHealth::Well {
            self.shared.heartbeat_at.set(services.runtime.now());
        }
    }

    /// Handles a report that the link is flooded. That counts as a heartbeat. The cluster's connections may share the link,
    /// so a takeover waits up to `grace` longer while the reports go on.
    pub fn flooded(&self, grace: Duration) {
        self.heartbeat();
        self.shared.flood.set((self.shared.services.runtime.now(), grace));
    }

    /// Handles a reply from the peer.
    pub fn received(&self, answer: FromReplica) {
        let (volume, _) = answer.belongs_to();
        let replica = self.shared.local_replicas.borrow().get(&volume).cloned();
        if let Some(replica) = replica {
            replica.received(answer);
        }
    }

    /// Accepts a connection that carries the peer's mirror streams to this node. `answer` queues a reply.
    pub fn accept(&self, answer: impl Fn(FromReplica) + 'static) -> ReplicaStream<S> {
        self.shared.replicas.connect(answer)
    }

    /// Wakes the replicas, because the lease or the peer's reachability may have changed. Call it on every tick.
    pub fn look_again(&self) {
        let (shared, cluster) = (&self.shared, &self.shared.services.cluster);
        let is_peer_stuck = cluster.stores().1 == StoreHealth::Stuck;
        shared.peer_stalls.observe(is_peer_stuck, shared.services.runtime.now(), &shared.services.timeouts);
        let seen = Some(Conditions {
            has_lease: cluster.has_lease(),
            may_learn: cluster.may_learn(),
            is_peer_alive: cluster.is_peer_alive(),
            stores: cluster.stores(),
            in_maintenance: shared.in_maintenance.get(),
            stopping_until: shared.stopping_until.get(),
        });
        // Even without a change, a command may be waiting because the lease lapsed and came back since the last call.
        let look = if shared.seen.replace(seen) == seen {
            LocalReplica::wake_waiting_commands
        } else {
            LocalReplica::look_again
        };
        shared.all_replicas().iter().for_each(|replica| look(replica));
    }

    /// Moves a volume that this node serves to the peer, for the given reason. The control state shows whether the move
    /// succeeded. Returns false if the volume cannot be moved now.
    pub fn hand_over(&self, volume: VolumeId, reason: Message) -> bool {
        self.shared.local_replicas.borrow().get(&volume).is_some_and(|replica| replica.hand_over(reason))
    }

    /// Starts or advances the resync that repairs this node's map of a volume. Returns false unless the other node serves it.
    pub fn resync_damaged_map(&self, volume: VolumeId) -> bool {
        match self.report(volume).map(|report| report.state) {
            Some(ReplicaState::InSync) => self.shared.replicas.resync_damaged_map(volume),
            Some(ReplicaState::Behind) => {
                self.shared.replicas.discard_damaged_map(volume);
                true
            }
            _ => false,
        }
    }

    /// Cleanly stops the in-sync volumes that this node serves, each with the certificate that its replicas are
    /// identical, and starts none for `how_long`. The control state shows the progress. Another call restarts the
    /// period; zero ends it and starts the stopped volumes.
    pub fn stop_on_purpose(&self, how_long: Duration) {
        let nanos = u64::try_from(how_long.as_nanos()).unwrap_or(u64::MAX);
        let now = self.shared.services.runtime.now();
        self.shared.stopping_until.set(Instant(now.0.saturating_add(nanos)));
        self.look_again();
    }

    /// Forces this node to become primary of a volume for which it lacks acknowledged writes, at an administrator's
    /// request. The current primary must be fenced. The control state shows the outcome.
    ///
    /// # Errors
    /// [`ForceRefused`] if that is not possible now.
    pub async fn force(&self, volume: VolumeId) -> Result<(), ForceRefused> {
        let replica = self.shared.local_replicas.borrow().get(&volume).cloned();
        replica.ok_or(ForceRefused::Unknown)?.force(&self.shared).await
    }

    /// The acknowledged versions of the volumes that this node serves, where they are newer than the recorded ones.
    pub fn watermarks(&self) -> BTreeMap<VolumeId, Watermark> {
        let local_replicas = self.shared.all_replicas();
        local_replicas.iter().filter_map(|replica| Some((replica.id, replica.watermark()?))).collect()
    }

    /// Whether hosts may use a volume on this node now.
    pub fn may_serve(&self, volume: VolumeId) -> bool {
        self.shared.local_replicas.borrow().get(&volume).is_some_and(|replica| replica.may_serve())
    }

    /// Whether this node serves a volume and the peer has all of its writes.
    pub fn is_level(&self, volume: VolumeId) -> bool {
        self.shared.local_replicas.borrow().get(&volume).is_some_and(|replica| replica.is_level())
    }

    /// Repairs an unreadable block, including its versions in snapshots, from the peer's copy if there is one. If the
    /// peer serves the volume, notifies it instead. Returns whether the block is fully repaired.
    pub async fn heal(&self, volume: VolumeId, address: BlockAddress) -> bool {
        let replica = self.shared.local_replicas.borrow().get(&volume).cloned();
        match replica.and_then(|replica| replica.mirror()) {
            Some(mirror) => mirror.heal(address).await,
            None => self.shared.replicas.heal(volume, address).await,
        }
    }

    /// Compares the next part of a volume with the peer's copy. `None` unless this node serves it, and it is in sync throughout, as are
    /// the volumes that it inherits from. The caller ensures that the peer's release can verify.
    pub async fn verify(&self, volume: VolumeId, from: BlockAddress) -> Option<Verified> {
        let replica = |id: VolumeId| self.shared.local_replicas.borrow().get(&id).cloned();
        let epochs_in_sync = || {
            let record = |id| replica(id).map(|replica| replica.record.borrow().clone());
            let lineage =
                std::iter::successors(record(volume), |clone| record(clone.inherited_origin()?.volume));
            lineage
                .map(|record| (record.in_sync.len() == 2).then_some(record.epoch))
                .collect::<Option<Vec<_>>>()
        };
        let (before, mirror) = (epochs_in_sync()?, replica(volume)?.mirror()?);
        let verified = mirror.verify(from).await?;
        (epochs_in_sync()? == before).then_some(verified)
    }

    /// For each volume, the number of repair blocks received from and sent to the peer since this node started serving
    /// it.
    pub fn healed(&self) -> BTreeMap<VolumeId, (u64, u64)> {
        let local_replicas = self.shared.all_replicas();
        local_replicas.iter().filter_map(|replica| Some((replica.id, replica.mirror()?.healed()))).collect()
    }

    /// Nanoseconds from sending a mirrored write to the peer's acknowledgement, over all volumes.
    pub fn mirror_latency(&self) -> Histogram {
        self.shared.mirror_latency.borrow().clone()
    }

    /// The status of a volume on this node.
    pub fn report(&self, volume: VolumeId) -> Option<ReplicaReport> {
        self.shared.local_replicas.borrow().get(&volume).map(|replica| replica.report())
    }
}

impl<S: LocalStore + 'static> Shared<S> {
    /// A copy that is newer than the record is left alone until the record has caught up or was recovered from it.
    fn may_replicate(&self, record: &VolumeRecord) -> bool {
        let is_current = || {
            self.local_replicas.borrow().contains_key(&record.id)
                || (self.services.newest)(record.id).epoch <= record.epoch
        };
        record.recovery.is_none() && !self.excluded.borrow().contains(&record.id) && is_current()
    }

    fn replica(self: &Rc<Self>, record: &Arc<VolumeRecord>) -> Rc<LocalReplica<S>> {
        let known = self.local_replicas.borrow().get(&record.id).cloned();
        known.unwrap_or_else(|| {
            let replica = LocalReplica::start(self, record);
            self.local_replicas.borrow_mut().insert(record.id, replica.clone());
            replica
        })
    }

    fn all_replicas(&self) -> Vec<Rc<LocalReplica<S>>> {
        self.local_replicas.borrow().values().cloned().collect()
    }
}

impl<S: Restore + 'static> Shared<S> {
    pub(super) fn link(&self) -> Option<Rc<dyn ReplicaLink>> {
        self.link.borrow().clone()
    }

    /// Waits for a volume's replica. The primary may learn of a new volume slightly before this node does.
    async fn until_known(shared: &Weak<Self>, volume: VolumeId) -> Option<Rc<LocalReplica<S>>> {
        for _ in 0..MAX_POLLS {
            let strong = shared.upgrade()?;
            let known = strong.local_replicas.borrow().get(&volume).cloned();
            if known.is_some() {
                return known;
            }
            let look = strong.services.runtime.sleep(strong.services.timeouts.tick);
            drop(strong);
            look.await;
        }
        None
    }

    /// Whether a clean stop is in progress.
    pub(super) fn is_stopping(&self, now: Instant) -> bool {
        now < self.stopping_until.get()
    }

    /// Whether the peer was healthy when the replicas were last woken. If not, they are not woken when it is found
    /// unhealthy again, although one of them may have seen it healthy in between.
    pub(super) fn was_peer_healthy(&self) -> bool {
        self.seen.get().is_some_and(|seen| seen.is_peer_alive && seen.stores.1 == StoreHealth::Well)
    }

    /// How long a stream may take to start. The peer starts streams one at a time, and all are requested at once when
    /// it returns.
    pub(super) fn stream_start_timeout(&self) -> Duration {
        self.services.timeouts.replica * (1 + self.local_replicas.borrow().len() as u32 / STREAMS_PER_TIMEOUT)
    }

    /// Since when the connection has been down; `None` while it is up.
    pub(super) fn unlinked_since(&self) -> Option<Instant> {
        self.link.borrow().is_none().then(|| self.unlinked_since.get())
    }
}

/// Streams that can start within one reply timeout, even if each waits for a flush of slow disks.
const STREAMS_PER_TIMEOUT: u32 = 64;
/// How many times to poll for a volume that the peer already knows.
const MAX_POLLS: usize = 20;

/// Implements the fence for incoming streams with the promises of the node's replicas.
struct Promises<S: Restore + 'static> {
    shared: Weak<Shared<S>>,
}

impl<S: Restore + 'static> Promises<S> {
    fn replica(&self, volume: VolumeId) -> Option<Rc<LocalReplica<S>>> {
        self.shared.upgrade()?.local_replicas.borrow().get(&volume).cloned()
    }
}

impl<S: LocalStore + 'static> Fence for Promises<S> {
    fn promised(&self, volume: VolumeId) -> u32 {
        self.replica(volume).map_or(0, |replica| replica.promised())
    }

    fn promise(&self, volume: VolumeId, epoch: u32) -> LocalBoxFuture<'static, bool> {
        if let Some(replica) = self.replica(volume) {
            replica.raise_promise(epoch);
        }
        let shared = self.shared.clone();
        Box::pin(async move {
            let Some(replica) = Shared::until_known(&shared, volume).await else { return false };
            replica.promise(epoch).await
        })
    }

    fn held(&self, volume: VolumeId) -> StoredVersions {
        self.replica(volume)
            .map_or_else(|| StoredVersions::all_through(Version::default()), |replica| replica.held())
    }
}
