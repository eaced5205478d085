//! The mirrored volumes of a node: their logical units, which both nodes export, and this node's replicas
//! ([`gemel_pair`]). The primary replica provides the logical unit's device.
//!
//! Guarantees: control states are applied in order, and a state counts for the lease only after the replicas have
//! received it. A unit gets its device together with the reservations of the newest state. The replica logic is in
//! `gemel_pair`.

mod authority;
mod conversion;
mod floating;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::authority::Authority;
use self::floating::Floating;
use super::blocking::Records;
use super::cluster_context::NodeContext;
use super::disk_pool::DiskPool;
use super::follower::Follower;
use super::luns::{ExportedLun, ExportedLuns, HostAccess, reservations};
use super::peer_space;
use super::promises::PromiseSaver;
use super::replica_records::{ReplicaRecords, recorded_coverage};
use super::volumes::Volumes;
use gemel_base::buffer::BufferPool;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::{SeatKind, View};
use gemel_cluster::state::migration::OutdatedLinks;
use gemel_cluster::state::volume::{Redundancy, Transition, VolumeRecord};
use gemel_cluster::state::{Command, ControlState};
use gemel_message::{Message, ToMessage, argument, message};
use gemel_mirror::Coverage;
use gemel_mirror_stream::{MirrorConnections, MirrorSetup};
use gemel_node::engine::EngineError;
use gemel_node::event_log::EventReporter;
use gemel_node::state_directory::StateDirectory;
use gemel_node::steady_clock::SteadyClock;
use gemel_node::volume_spec::volume_spec;
use gemel_pair::{LostReplicas, Node, NodeServices, Timeouts};
use gemel_peer::hello::LocalIdentity;
use gemel_peer::quorum::PeerStatus;
use gemel_peer::quorum::{LeaseView, QuorumHandle, clock_ms};
use gemel_peer::settings::PeerSettings;
use gemel_peer::tls::Keys;
use gemel_scsi::forward::forwarder::ForwardingUnit;
use gemel_service::listen::listen_on_links;
use gemel_store::Store;
use gemel_volume::device::DeviceGeometry;

/// The startup parameters of a node in a pair.
pub struct PairSetup {
    pub own: NodeName,
    /// Name of the other node.
    pub peer: NodeName,
    pub quorum: QuorumHandle,
    /// Stores promised epochs.
    pub records: Arc<StateDirectory>,
    /// The clock against which snapshot protection is checked.
    pub clock: Arc<SteadyClock>,
    /// Whether hosts may move volumes.
    pub explicit_alua: bool,
    pub patience: Timeouts,
}

/// The mirrored volumes of a node.
pub struct Mirrored {
    own: NodeName,
    peer: NodeName,
    events: EventReporter,
    own_group: u16,
    node: Node<Store>,
    volumes: Rc<Volumes>,
    pub(super) follower: Rc<Follower>,
    pool: Rc<DiskPool>,
    buffers: BufferPool,
    records: Arc<StateDirectory>,
    quorum: QuorumHandle,
    explicit_alua: bool,
    timeouts: Timeouts,
    /// The index of the last control state that the replicas have received.
    seen_index: Rc<Cell<u64>>,
    /// The health of the store at the last check.
    health: Rc<Cell<StoreHealth>>,
    /// The node is about to stop: its store counts as gone.
    is_leaving: Cell<bool>,
    has_released_lease: Cell<bool>,
    /// The highest ID of a volume that predates this node's state directory, once known.
    older_volumes: Cell<Option<u32>>,
    /// Volumes that the control state lists as in sync on this node, but whose data was missing at startup.
    lost: LostReplicas,
    /// Volumes that could not be exported yet, such as clones that wait for their origin.
    awaited: RefCell<BTreeSet<VolumeId>>,
    outdated_links: RefCell<OutdatedLinks>,
    luns: Rc<ExportedLuns>,
    floating: RefCell<Option<Floating>>,
}

/// Ends the sessions at these addresses, and rejects new ones.
pub type RefuseAt = Box<dyn Fn(&[IpAddr])>;

impl Mirrored {
    /// Creates the state without any volumes.
    pub fn new(
        setup: PairSetup,
        own_group: u16,
        volumes: Rc<Volumes>,
        runtime: RuntimeHandle,
        buffers: BufferPool,
        events: EventReporter,
    ) -> Rc<Self> {
        let PairSetup { own, peer, quorum, records, clock, explicit_alua, patience: timeouts } = setup;
        let pool = volumes.pool().clone();
        volumes.access().may_be_outdated.set(true);
        volumes.is_in_pair.set(true);
        let seen_index = Rc::new(Cell::new(0));
        let health = Rc::new(Cell::new(StoreHealth::Well));
        let luns = ExportedLuns::new(own.clone(), runtime.clone(), volumes.access().clone());
        let context = NodeContext {
            own: own.clone(),
            peer: peer.clone(),
            quorum: quorum.clone(),
            records: records.clone(),
            promises: PromiseSaver::start(records.clone()),
            seen_index: seen_index.clone(),
            health: health.clone(),
            events: events.clone(),
        };
        let other = peer.clone();
        let newest = {
            let pool = pool.clone();
            move |id| pool.newest(id)
        };
        let kept = ReplicaRecords {
            own: own.clone(),
            pool: pool.clone(),
            quorum: quorum.clone(),
            clock,
            events: events.clone(),
        };
        let node = Node::new(NodeServices {
            own: own.clone(),
            peer,
            incarnation: quorum.incarnation(),
            store: pool.store().clone(),
            records: Rc::new(kept),
            newest: Box::new(newest),
            runtime,
            buffers: buffers.clone(),
            cluster: Rc::new(context),
            hosts: Rc::new(HostAccess {
                luns: luns.clone(),
                pool: pool.clone(),
                access: volumes.access().clone(),
            }),
            timeouts,
        });
        let is_leaving = Cell::new(false);
        Rc::new(Self {
            follower: Follower::new(own.clone(), volumes.clone()),
            own,
            peer: other,
            events,
            own_group,
            node,
            volumes,
            pool,
            buffers,
            records,
            quorum,
            explicit_alua,
            timeouts,
            seen_index,
            health,
            is_leaving,
            has_released_lease: Cell::new(false),
            older_volumes: Cell::new(None),
            lost: LostReplicas::default(),
            awaited: RefCell::default(),
            outdated_links: RefCell::default(),
            luns,
            floating: RefCell::default(),
        })
    }

    /// Connects the data planes of the two nodes. Dropping the result closes the connections.
    ///
    /// # Errors
    /// If the connections cannot be set up. The message says what to do.
    pub fn connect(&self, settings: &PeerSettings) -> Result<MirrorConnections, Message> {
        let keys = Keys::load(&settings.tls_dir, settings.cluster_uuid).map_err(|error| argument!(error))?;
        let keys = keys.knowing(self.quorum.watch());
        let (events, other) = (self.events.clone(), self.peer.clone());
        let tell_refused = Arc::new(move |service: &'static str, reason: &Message| {
            let message = message!("data-connection-refused", node = other, service, reason);
            events.log_warning("member-refused", message, &[("member", other.to_string())]);
        });
        let peer = settings.peers.iter().find(|peer| !peer.witness);
        let listeners =
            listen_on_links(&settings.mirror_listen(), "mirror connections", "pair.mirror_listen");
        let setup = MirrorSetup {
            introduction: LocalIdentity {
                cluster: settings.cluster_uuid,
                name: self.own.clone(),
                kind: SeatKind::Node,
                member: self.quorum.status().view.member,
                speaks: settings.speaks,
            },
            keys,
            peer: peer.cloned().ok_or_else(|| message!("pair-peers-has-no-node"))?,
            health: self.quorum.link_health(),
            listeners: listeners.map_err(Message::plain)?,
            tell_refused,
            timeout: self.timeouts.replica,
            buffers: self.buffers.clone(),
        };
        let forwards = Rc::new((self.luns.front.clone(), self.luns.service.clone()));
        MirrorConnections::start(setup, Rc::new(self.node.clone()), Some(forwards))
            .map_err(|error| error.to_message())
    }

    /// Stops forwarding at shutdown, so that no command waits for the other node.
    pub(crate) fn stop_forwarding(&self) {
        self.floating.take();
        self.luns.front.close();
    }

    /// The node's replicas.
    pub fn node(&self) -> &Node<Store> {
        &self.node
    }

    pub(super) fn has_majority(&self) -> bool {
        self.quorum.status().view.has_majority()
    }

    /// Whether the volume is mirrored.
    pub fn is_mirrored(&self, volume: VolumeId) -> bool {
        let state = self.quorum.state();
        state.volume_by_id(volume).is_some_and(|record| record.redundancy == Redundancy::Mirrored)
    }

    /// Follows the control state, the lease and the reachability of the peer until the quorum has ended.
    pub async fn follow(self: Rc<Self>) {
        gemel_threads::spawn_local(heartbeat(self.quorum.lease()));
        gemel_threads::spawn_local(self.follower.clone().run(self.quorum.watch()));
        let exchange = peer_space::exchange(
            self.pool.clone(),
            self.quorum.clone(),
            self.own.clone(),
            self.records.clone(),
        );
        gemel_threads::spawn_local(exchange);
        let mut recorded_at = tokio::time::Instant::now();
        let mut lease_seen_at = recorded_at;
        let mut contact_at = None;
        let (mut states, mut statuses) = (self.quorum.watch(), self.quorum.watch_status());
        // The last state that was taken, and the first since then that was taken only for its changes.
        let (mut taken, mut partial_since) = (None::<Arc<ControlState>>, None);
        let mut looked = None;
        loop {
            let state = states.borrow_and_update().clone();
            let (now, status) = (tokio::time::Instant::now(), statuses.borrow_and_update().clone());
            let is_full_due = partial_since.take_if(|since| now - *since >= FULL_PASS_DELAY).is_some();
            let is_new = state.applied_index() > self.seen_index.get();
            let before = taken.as_deref().filter(|before| before.nodes().eq(state.nodes()));
            // Commands wait while the lease needs a state that the replicas have not seen.
            let mut is_quiet =
                before.is_some() && self.quorum.lease().is_held(clock_ms(), self.seen_index.get());
            if is_new || is_full_due || !self.awaited.borrow().is_empty() {
                let mut changed = state.changed_volumes(taken.as_deref());
                changed.extend(&*self.awaited.borrow());
                if is_full_due || before.is_none() {
                    changed.extend(state.changed_volumes(None));
                } else if is_new {
                    partial_since.get_or_insert(now);
                }
                // No volume may be opened from a newer state than the follower's, which would give it an older size.
                self.follower.follow(&state);
                is_quiet &= self.take_state(&state, &changed).await;
                taken = Some(state.clone());
            }
            self.publish_health().await;
            if self.quorum.lease().is_held(clock_ms(), self.seen_index.get()) {
                lease_seen_at = tokio::time::Instant::now();
                contact_at = Some(lease_seen_at);
            } else if self.health.get() != StoreHealth::Well && status.view.leadership.leader.is_some() {
                // Such a node gets no lease, but still follows the state and forwards commands.
                contact_at = Some(now);
            }
            let may_be_outdated = contact_at.is_none_or(|at| at.elapsed() >= self.timeouts.isolation());
            self.volumes.access().may_be_outdated.set(may_be_outdated);
            let view = View { applied_index: 0, ..status.view.clone() };
            let seen = (view, status.peers.clone(), self.health.get());
            // A burst of changes to single volumes does not wake all others more often than the tick does.
            if !is_quiet
                || looked.as_ref().is_none_or(|(at, then)| now - *at >= self.timeouts.tick || *then != seen)
            {
                looked = Some((now, seen));
                // Set this before the replicas detach their devices, so that hosts are directed to the other node.
                self.luns
                    .is_isolated
                    .set(lease_seen_at.elapsed() >= self.timeouts.isolation() - self.timeouts.tick * 4);
                self.node.look_again();
                self.luns.update_all_states();
            }
            if recorded_at.elapsed() >= WATERMARK_PERIOD {
                recorded_at = tokio::time::Instant::now();
                self.record_watermarks();
            }
            self.tick_floating(&state);
            tokio::select! {
                changed = states.changed() => if changed.is_err() { return },
                changed = statuses.changed() => if changed.is_err() { return },
                () = tokio::time::sleep_until(looked.as_ref().map_or(now, |(at, _)| *at) + self.timeouts.tick) => {}
            }
        }
    }

    /// Records the acknowledged versions in the control state, to detect a node whose disks lose them.
    fn record_watermarks(&self) {
        let watermarks = self.node.watermarks();
        if !watermarks.is_empty() {
            let quorum = self.quorum.clone();
            // A failed proposal is superseded by the next one.
            gemel_threads::spawn_local(async move {
                quorum.apply(Command::RecordWatermarks { watermarks }).await
            });
        }
    }

    /// Publishes the health of the store. If the store is gone, releases the lease, so that the peer need not wait for
    /// it to expire.
    async fn publish_health(&self) {
        let gives_way = || {
            let is_well = |peer: &PeerStatus| {
                peer.name == self.peer && peer.is_reachable && peer.store == StoreHealth::Well
            };
            // A peer whose own disks take no writes reports no room, and could not take over.
            self.quorum.status().peers.iter().any(is_well)
                && self.quorum.watch_peer_room().borrow().is_some()
                && gemel_pair::should_give_way(&self.quorum.state(), &self.own)
        };
        let of_pool = match self.pool.health() {
            StoreHealth::Well if self.pool.store().poll_write_stall() && gives_way() => StoreHealth::Stuck,
            health => health,
        };
        let is_ending = self.is_leaving.get() || of_pool == StoreHealth::Gone;
        // A node that has lost data also counts as gone. It is resynced once the peer runs solo.
        let has_lost = self.lost.awaits_peer(&self.quorum.state(), &self.own);
        let health = if is_ending || has_lost { StoreHealth::Gone } else { of_pool };
        let before = self.health.replace(health);
        if health != before {
            tracing::warn!(?before, now = ?health, "store health changed");
            self.quorum.lease().set_store_health(health);
        }
        // The lease is released until the node restarts.
        if is_ending && !self.has_released_lease.replace(true) {
            self.quorum.give_back().await;
        }
    }

    /// Applies a state to the `changed` volumes. Returns whether the lease for the state before it has lasted.
    async fn take_state(self: &Rc<Self>, state: &ControlState, changed: &BTreeSet<VolumeId>) -> bool {
        if self.older_volumes.get().is_none() {
            let present = state.volumes().map(|record| record.id.0).max().unwrap_or(0);
            match Records(self.records.clone()).older_volumes(present).await {
                Ok(older) => self.older_volumes.set(Some(older)),
                Err(error) => {
                    tracing::error!(%error, "assuming that all volumes predate the state directory")
                }
            }
        }
        let groups: Vec<_> =
            state.nodes().map(|(name, node)| (name.clone(), node.portal_group_tag)).collect();
        let changed = &self.without_locally_served(state, changed);
        let records = changed.iter().filter_map(|id| state.shared_volume(*id));
        for record in
            records.filter(|record| record.redundancy == Redundancy::Mirrored && record.recovery.is_none())
        {
            let is_known = self.luns.known.borrow().contains_key(&record.id);
            if let Err(error) = self.prepare(state, record, is_known).await {
                if self.awaited.borrow_mut().insert(record.id) {
                    tracing::error!(volume = %record.name, error = error.as_str(), "cannot export the volume");
                }
                continue;
            }
            self.awaited.borrow_mut().remove(&record.id);
            self.update(record, &groups);
        }
        self.follower.follow_again(changed);
        let is_gone =
            |id: &VolumeId| state.volume_by_id(*id).is_none() && self.luns.known.borrow().contains_key(id);
        for id in changed.iter().copied().filter(is_gone) {
            self.luns.front.remove(id);
            self.luns.service.stop(id);
            self.luns.known.borrow_mut().remove(&id);
        }
        self.awaited.borrow_mut().retain(|id| state.volume_by_id(*id).is_some());
        self.lost.handle_state(state, &self.own);
        self.node.handle_changes(state, changed);
        self.release_local_volumes(state, changed);
        self.quorum.lease().is_held(clock_ms(), self.seen_index.replace(state.applied_index()))
    }

    /// Removes a link to an origin that the cluster has released, and exports the volume if it is not exported yet.
    async fn prepare(
        self: &Rc<Self>,
        state: &ControlState,
        record: &Arc<VolumeRecord>,
        is_exported: bool,
    ) -> Result<(), Message> {
        if record.must_unlink_first(is_exported) && self.pool.store().origin(record.id).is_some() {
            self.pool.unlink_clone(record.id).await.map_err(|error| error.to_message())?;
        }
        self.check_source_link(state, record, is_exported).await?;
        if is_exported { Ok(()) } else { self.present(state, record).await }
    }

    /// Creates a volume's replica in the pool, and exports its logical unit.
    async fn present(
        self: &Rc<Self>,
        state: &ControlState,
        record: &Arc<VolumeRecord>,
    ) -> Result<(), Message> {
        let spec = volume_spec(state, record);
        if let Err(error) = self.pool.check_label(record.id, &spec.label) {
            self.node.exclude(record.id);
            return Err(error.to_message());
        }
        self.adopt_local_copy(record).await?;
        // A new replica is complete only if the volume was never served. It is empty if the pool joins an older volume;
        // if this node has promised an epoch of the volume before, because its disks have then been replaced; or if the
        // volume predates the state directory, because this machine has then replaced another. (A new member's first
        // state is a snapshot that includes it, never an old log entry.)
        let is_older = self.older_volumes.get().is_none_or(|older| record.id.0 <= older);
        let is_promised = self.records.promise(record.id.0) > 0;
        // A clone created while its origin was out of sync on this node starts out of sync.
        let is_member = record.in_sync.contains(&self.own);
        let is_unserved =
            record.epoch == 0 || (record.epoch == 1 && !is_older) || record.is_forced_onto(&self.own);
        let is_new = !is_promised && is_member && is_unserved;
        let coverage = if is_new { Coverage::Whole } else { Coverage::through(Version::default()) };
        // A replica that an administrator forced to become primary counts as complete, although its record here may not
        // say so yet.
        let is_forced = record.began_by == Some(Transition::Force);
        let created = match self.origin(state, record) {
            Ok(origin) => self.pool.create_replica(record.id, &coverage.encode(), origin).await,
            Err(why) => Err(EngineError::from(why)),
        };
        let is_whole = recorded_coverage(&self.pool, record.id) == Coverage::Whole;
        if !is_whole && is_member && !is_forced && self.lost.add(record.id) {
            tracing::warn!(volume = %record.name, "the replica was in sync, but its data is not in the pool");
        }
        created.map_err(|error| error.to_message())?;
        let authority = Authority {
            own_group: self.own_group,
            volume: record.id,
            is_moved_by_hosts: self.explicit_alua,
            mirrored: Rc::downgrade(self),
        };
        self.pool.set_label(record.id, spec.label.clone()).await.map_err(|error| error.to_message())?;
        let (unit, saver_epoch) = self.volumes.begin_mirrored_service(spec, Rc::new(authority));
        saver_epoch.set(record.epoch);
        let mirrored = Rc::downgrade(self);
        unit.set_outdated_check(move || {
            mirrored.upgrade().is_none_or(|mirrored| mirrored.volumes.access().may_be_outdated.get())
        });
        let forwarding: Rc<dyn ForwardingUnit> = unit.clone();
        self.luns.front.add(record.id, Rc::downgrade(&forwarding));
        let lun = ExportedLun {
            unit,
            saver_epoch,
            record: record.clone(),
            had_device: false,
            groups: Vec::new(),
            reported: Vec::new(),
            unreached: Instant::now(),
        };
        self.luns.known.borrow_mut().insert(record.id, lun);
        Ok(())
    }

    /// The origin of a clone. Before the clone is created here, its origin must be in sync. After that, the origin
    /// snapshot can change only to match the other node.
    fn origin(
        &self,
        state: &ControlState,
        record: &VolumeRecord,
    ) -> Result<Option<(VolumeId, Version)>, Message> {
        let Some(origin) = record.inherited_origin() else { return Ok(state.source_origin(record.id)) };
        let is_known = self.pool.volume_record(record.id).is_some();
        let is_whole = state.volume_by_id(origin.volume).is_some_and(|of| of.in_sync.contains(&self.own))
            && recorded_coverage(&self.pool, origin.volume) == Coverage::Whole;
        if !is_known && !is_whole {
            return Err(message!("clone-origin-out-of-sync"));
        }
        Ok(Some((origin.volume, origin.version())))
    }

    /// Applies a changed volume record to its unit.
    fn update(&self, record: &Arc<VolumeRecord>, groups: &[(NodeName, u16)]) {
        {
            let mut luns = self.luns.known.borrow_mut();
            let Some(lun) = luns.get_mut(&record.id) else { return };
            if lun.record == *record && lun.groups == groups && lun.had_device == lun.unit.has_device() {
                return;
            }
            (lun.groups, lun.had_device) = (groups.to_vec(), lun.unit.has_device());
            lun.saver_epoch.set(record.epoch);
            if lun.record.primary != record.primary {
                lun.unreached = Instant::now();
            }
            lun.record = record.clone();
            self.pool.store().set_on_both(record.id, record.in_sync.len() == 2);
            if !lun.unit.has_device() {
                lun.unit.set_geometry(DeviceGeometry::of_bytes(record.size_bytes, record.sector.bytes()));
                if let Ok(saved) = reservations(record)
                    && let Err(error) = lun.unit.learn_reservations(&saved)
                {
                    tracing::error!(volume = %record.name, %error, "reservations cannot be read");
                }
            }
        }
        self.luns.update_states(record.id);
    }

    /// Prepares for shutdown, within a time limit: moves the volumes that are in sync to the other node, and lets that
    /// node run solo with the rest. Hosts then need not wait for a lease to expire or for this node to time out.
    pub async fn leave(&self) {
        let volumes: Vec<VolumeId> = self.luns.known.borrow().keys().copied().collect();
        let reason = message!("move-reason-node-stopping", node = self.own);
        let leaving: Vec<VolumeId> =
            volumes.iter().copied().filter(|id| self.node.hand_over(*id, reason.clone())).collect();
        self.until_none(&leaving, |record| record.primary == self.own).await;
        self.is_leaving.set(true);
        self.publish_health().await;
        let awaits_peer = |record: &VolumeRecord| {
            !record.is_certified() && record.primary != self.own && record.in_sync.contains(&self.own)
        };
        self.until_none(&volumes, awaits_peer).await;
    }

    async fn until_none(&self, volumes: &[VolumeId], is_so: impl Fn(&VolumeRecord) -> bool) {
        let is_peer_there =
            || self.quorum.status().peers.iter().any(|peer| peer.kind == SeatKind::Node && peer.is_reachable);
        for _ in 0..MAX_LEAVE_TICKS {
            let state = self.quorum.state();
            let mut records = volumes.iter().filter_map(|id| state.volume_by_id(*id));
            if !is_peer_there() || !records.any(&is_so) {
                return;
            }
            tokio::time::sleep(LEAVE_TICK).await;
        }
    }
}

/// How often the acknowledged versions are recorded.
const WATERMARK_PERIOD: Duration = Duration::from_secs(1);

/// Sends the data plane's heartbeat. It is a separate task, because the others may wait for disks.
async fn heartbeat(lease: LeaseView) {
    loop {
        lease.set_alive(clock_ms());
        tokio::time::sleep(Timeouts::LAN.tick).await;
    }
}

/// The polling interval and number of polls for each shutdown step: one second at most.
const LEAVE_TICK: Duration = Duration::from_millis(10);
const MAX_LEAVE_TICKS: u32 = 100;

/// How long after a change all volumes are compared with the state: a unit may have lost its device, which no record shows.
const FULL_PASS_DELAY: Duration = Duration::from_secs(1);
