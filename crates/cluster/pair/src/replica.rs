//! A node's replica of one mirrored volume, whether it is the primary or not.
//!
//! One task per volume takes the newest record from the control state, does what the role decides, and checks what to
//! propose (`proposals`). A *promise* is a durable commitment to accept no writes of older epochs.
//!
//! Invariants: the lock `transition_lock` is held from the end of one serving mode to the start of the next, so a promise that
//! arrives with a stream waits for both. `promised` is raised before anything is drained for it, and is saved before
//! anything is accepted or served in its epoch.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use futures::future::select;
use futures::lock::Mutex;

use super::mutant::{self, Mutant};
use super::node::Shared;
use super::proposals::CatchingUp;
use super::store::{Permit, ServedStore};
use super::tails::{Comparison, PeerWait};
use gemel_base::runtime::{Instant, RuntimeHandle, yield_now};
use gemel_base::signal::Signal;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::role::{Role, RoleChange};
use gemel_cluster::state::volume::{Transition, VolumeRecord, Watermark};
use gemel_message::{Message, ToMessage, message};
use gemel_mirror::{
    Coverage, FromReplica, Mirror, MirrorEvent, ReplicaFailure, ReplicaLink, Requirement, Resync,
    ResyncProgress, StoredVersions,
};
use gemel_store_api::{LocalStore, Restore, StoreError};
use gemel_volume::device::DeviceGeometry;
use gemel_volume::mutant as volume_mutant;
use gemel_volume::snapshot::SnapshotRecord;
use gemel_volume::{Volume, VolumeParameters, VolumeServices};

/// A node's replica of a volume.
pub(super) struct LocalReplica<S: Restore + 'static> {
    pub(super) id: VolumeId,
    pub(super) node: Weak<Shared<S>>,
    pub(super) runtime: RuntimeHandle,
    pub(super) role: Rc<RefCell<Role>>,
    pub(super) record: Rc<RefCell<Arc<VolumeRecord>>>,
    pub(super) serving: RefCell<Option<Serving<S>>>,
    pub(super) promised: Cell<u32>,
    pub(super) saved_promise: Cell<u32>,
    /// The newest version in the store when the node started.
    pub(super) recovered: Version,
    pub(super) transition_lock: Mutex<()>,
    pub(super) changed: Signal,
    pub(super) proposed_at: Cell<Option<Instant>>,
    pub(super) peer_missed_since: Cell<Option<Instant>>,
    pub(super) peer_wait: PeerWait,
    /// The newest version that the peer is known to have confirmed as durable.
    pub(super) peer_confirmed: Cell<Version>,
    /// A requested handover, while this node is primary.
    pub(super) hand_over: RefCell<Option<HandOver>>,
    /// Since when the volume has been in sync on both nodes.
    pub(super) on_both_since: Cell<Option<Instant>>,
    /// Why this node cannot serve the volume, if so.
    pub(super) problem: RefCell<Option<Message>>,
    /// Whether the problem is that its disks lost writes that they had confirmed.
    pub(super) has_lost_writes: Cell<bool>,
    pub(super) has_ended: Cell<bool>,
    pub(super) settled_reported_at: Cell<Instant>,
    /// Why the replica refused the last resync. The same reason is reported once.
    pub(super) resync_refusal: RefCell<Option<ReplicaFailure>>,
}

/// State that exists while this node is the volume's primary.
pub(super) struct Serving<S: Restore + 'static> {
    pub(super) mirror: Mirror<S>,
    pub(super) permit: Rc<Permit>,
    pub(super) volume: Volume<ServedStore<S>>,
    pub(super) resync: Rc<Resync<S, ServedStore<S>>>,
    pub(super) since: Instant,
    pub(super) is_attached: bool,
    /// Set once the replica has reported that it cannot continue in this epoch.
    pub(super) refused: Option<Refused>,
    /// When a stream was last started on the current link.
    pub(super) tried_at: Instant,
    /// Whether a resync is running.
    pub(super) is_resyncing: Rc<Cell<bool>>,
    /// Whether hosts wait for a replica that is not in the in-sync set yet.
    pub(super) catching_up: CatchingUp,
    /// The replicas may differ in the writes that were in flight when this epoch began.
    pub(super) is_unsettled: bool,
    pub(super) comparison: Rc<Cell<Comparison>>,
    /// Streams restarted after a timeout since the replica was last in the in-sync set.
    pub(super) restarts: u32,
    /// Since when the replica has been complete without being in the in-sync set.
    pub(super) complete_since: Option<Instant>,
    /// Since when this node has lacked the right to serve.
    pub(super) unpermitted_since: Option<Instant>,
}

/// A replica's refusal of the stream.
pub(super) struct Refused {
    pub(super) at: Instant,
    /// The failure, if the refusal is final.
    pub(super) failure: Option<ReplicaFailure>,
    /// Since when the replica has accepted only newer epochs, across any number of streams.
    pub(super) fenced_since: Option<Instant>,
}

/// A requested handover of a volume.
pub(super) struct HandOver {
    /// The reason, for administrators.
    pub(super) reason: Message,
    pub(super) asked_at: Instant,
    pub(super) tried_at: Option<Instant>,
}

/// The status of a volume on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    /// The state of the node's replica.
    pub state: ReplicaState,
    /// The epoch that the node has last seen.
    pub epoch: u32,
    /// Progress of the peer's resync, while one is running.
    pub resync: Option<ResyncProgress>,
    /// This node's last consistent state, kept as a snapshot while the node is being resynced: its version, and the
    /// snapshot record, which shows when the resync began.
    pub kept_state: Option<(Version, SnapshotRecord)>,
    /// Why this node cannot serve the volume, if so.
    pub problem: Option<Message>,
    /// Whether the problem is that its disks lost writes that they had confirmed. No local repair brings those back.
    pub has_lost_writes: bool,
    /// For a volume that this node serves solo: why the replica is not accepting writes.
    pub replica_trouble: Option<Message>,
}

/// Why a node cannot be forced to become primary.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ForceRefused {
    /// There is no such mirrored volume.
    Unknown,
    /// The node has all acknowledged writes.
    NotNeeded,
    /// The node that serves the volume, or may serve it, is reachable.
    PeerThere,
    /// The store or the state directory failed.
    Store,
}

impl ToMessage for ForceRefused {
    fn to_message(&self) -> Message {
        match self {
            Self::Unknown => message!("force-volume-unknown"),
            Self::NotNeeded => message!("force-not-needed"),
            Self::PeerThere => message!("force-peer-reachable"),
            Self::Store => message!("force-store-failed"),
        }
    }
}

/// The state of a node's replica of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// The node serves the volume.
    Serving,
    /// The node is primary, and waits for its lease or for the peer before it attaches hosts.
    Waiting,
    /// The node holds all acknowledged writes and accepts the primary's writes.
    InSync,
    /// The node is out of sync.
    Behind,
}

impl<S: LocalStore + 'static> LocalReplica<S> {
    /// Creates the replica and starts its task.
    pub(super) fn start(node: &Rc<Shared<S>>, record: &Arc<VolumeRecord>) -> Rc<Self> {
        let services = &node.services;
        let promised = services.cluster.promised(record.id);
        let replica = Rc::new(Self {
            id: record.id,
            node: Rc::downgrade(node),
            runtime: services.runtime.clone(),
            role: Rc::new(RefCell::new(Role::new(services.own.clone(), services.incarnation, promised))),
            record: Rc::new(RefCell::new(record.clone())),
            serving: RefCell::new(None),
            promised: Cell::new(promised),
            saved_promise: Cell::new(promised),
            recovered: (services.newest)(record.id),
            transition_lock: Mutex::default(),
            changed: Signal::default(),
            proposed_at: Cell::new(None),
            peer_missed_since: Cell::new(None),
            peer_wait: PeerWait::new(promised, (services.newest)(record.id)),
            peer_confirmed: Cell::default(),
            hand_over: RefCell::default(),
            on_both_since: Cell::new(None),
            problem: RefCell::default(),
            has_lost_writes: Cell::default(),
            has_ended: Cell::new(false),
            settled_reported_at: Cell::new(services.runtime.now()),
            resync_refusal: RefCell::new(None),
        });
        services.runtime.spawn(Box::pin(replica.clone().run()));
        replica
    }

    async fn run(self: Rc<Self>) {
        while !self.has_ended.get() {
            let changed = self.changed.wait();
            let Some(node) = self.node.upgrade() else { return };
            let record = self.record.borrow().clone();
            let role_change = self.role.borrow_mut().handle_record(&record);
            if role_change != RoleChange::Stay {
                self.proposed_at.set(None);
                self.problem.take();
            }
            match role_change {
                RoleChange::Stay => {}
                RoleChange::Begin { epoch, is_settled } => {
                    self.begin(&node, &record, epoch, is_settled).await
                }
                RoleChange::Continue { epoch } => self.continue_serving(&node, &record, epoch).await,
                RoleChange::Follow { epoch } => self.follow(epoch).await,
            }
            self.attach_hosts(&node).await;
            self.tell_settled(&node);
            let timeouts = &node.services.timeouts;
            if let Some(mirror) = self.mirror() {
                mirror.poll_deadlines(node.heartbeat_at.get(), timeouts.replica);
            }
            self.decide(&node).await;
            // Wake early enough to notice in time a write that starts now and gets no reply.
            let pause = if self.is_idle(&node) { timeouts.replica / 2 } else { timeouts.tick };
            drop(node);
            select(changed, self.runtime.sleep(pause)).await;
            // Let other tasks run, even if changes keep arriving.
            yield_now().await;
        }
    }

    /// Whether the replica is idle: there is nothing to do until the record, the link or the cluster context changes,
    /// or a host writes. With thousands of volumes, nearly all are idle.
    fn is_idle(&self, node: &Shared<S>) -> bool {
        let (record, own) = (self.record.borrow(), &node.services.own);
        let is_asked = self.proposed_at.get().is_some() || self.hand_over.borrow().is_some();
        let is_settled = match &*self.serving.borrow() {
            Some(serving) if record.in_sync.len() == 2 => {
                let is_level = serving.mirror.is_level() && serving.refused.is_none();
                serving.is_attached && is_level && node.link().is_some()
            }
            Some(serving) => serving.is_attached && node.link().is_none(),
            None if record.in_sync.contains(own) => {
                record.primary != *own && self.peer_missed_since.get().is_none() && node.was_peer_healthy()
            }
            None => true,
        };
        is_settled && !is_asked
    }

    // External events.

    pub(super) fn take_record(&self, record: &Arc<VolumeRecord>) {
        self.note_watermark(record);
        if *self.record.borrow() != *record {
            if self.record.borrow().primary != record.primary {
                self.hand_over.take(); // completed or superseded
            }
            *self.record.borrow_mut() = record.clone();
            self.look_again();
        }
    }

    pub(super) fn look_again(&self) {
        self.wake_waiting_commands();
        self.changed.notify();
    }

    /// Wakes the commands that are waiting for the right to serve.
    pub(super) fn wake_waiting_commands(&self) {
        let is_permitted = self.serving.borrow().as_ref().is_some_and(|serving| {
            serving.permit.look_again();
            serving.is_attached && serving.permit.is_given()
        });
        if let Some(node) = self.node.upgrade().filter(|_| is_permitted) {
            node.services.hosts.permitted(self.id);
        }
    }

    pub(super) fn connected(&self, link: Rc<dyn ReplicaLink>) {
        if let Some(serving) = &mut *self.serving.borrow_mut() {
            serving.refused = None;
            serving.tried_at = self.runtime.now();
            serving.mirror.connected(link);
        }
        self.changed.notify();
    }

    pub(super) fn disconnected(&self) {
        if let Some(serving) = &*self.serving.borrow() {
            serving.mirror.disconnected();
        }
        self.changed.notify();
    }

    pub(super) fn received(&self, answer: FromReplica) {
        if let FromReplica::Durable { version, .. } = answer {
            self.peer_confirmed.update(|confirmed| confirmed.max(version));
        }
        let Some(event) = self.mirror().and_then(|mirror| mirror.received(answer)) else { return };
        if let Some(node) = self.node.upgrade().filter(|_| event == MirrorEvent::Behind) {
            self.check_peer_tail(&node);
        }
        if let Some(serving) = &mut *self.serving.borrow_mut() {
            let at = self.runtime.now();
            let fenced_since = serving.refused.as_ref().and_then(|refused| refused.fenced_since);
            serving.refused = match event {
                MirrorEvent::ReplicaLost { reason } => {
                    if reason == ReplicaFailure::Store(StoreError::OutOfSpace) {
                        // Sacrifice a retention window rather than redundancy.
                        serving.volume.want_space();
                    }
                    Some(Refused { at, failure: Some(reason), fenced_since: None })
                }
                // This node may have been deposed, or may learn of its own next epoch later than the replica did.
                MirrorEvent::Fenced { .. } => {
                    Some(Refused { at, failure: None, fenced_since: fenced_since.or(Some(at)) })
                }
                MirrorEvent::Streaming | MirrorEvent::Behind | MirrorEvent::Whole => None,
            };
        }
        self.changed.notify();
    }

    /// The volume's mirror, while this node serves it.
    pub(super) fn mirror(&self) -> Option<Mirror<S>> {
        self.serving.borrow().as_ref().map(|serving| serving.mirror.clone())
    }

    /// Requests a handover. Returns false if it is not possible now.
    pub(super) fn hand_over(&self, reason: Message) -> bool {
        let is_possible = self.want_hand_over(reason);
        if is_possible {
            self.changed.notify();
        }
        is_possible
    }

    /// Records a handover request for the next decision. Returns false if it is not possible now.
    pub(super) fn want_hand_over(&self, reason: Message) -> bool {
        let is_both = self.record.borrow().in_sync.len() == 2;
        let is_attached = self.serving.borrow().as_ref().is_some_and(|serving| serving.is_attached);
        let stores = self.node.upgrade().map(|node| node.services.cluster.stores());
        let is_possible = is_both && is_attached && stores.is_some_and(|(_, peer)| peer == StoreHealth::Well);
        if is_possible {
            let mut hand_over = self.hand_over.borrow_mut();
            let tried_at = hand_over.as_ref().and_then(|earlier| earlier.tried_at);
            let asked_at = self.runtime.now();
            *hand_over = Some(HandOver { reason, asked_at, tried_at });
        }
        is_possible
    }

    /// Shuts the replica down after the volume was deleted or became local.
    pub(super) async fn end(&self) {
        let _guard = self.transition_lock.lock().await;
        self.stop_serving().await;
        self.has_ended.set(true);
        self.changed.notify();
    }

    pub(super) fn report(&self) -> ReplicaReport {
        let record = self.record.borrow();
        let serving = self.serving.borrow();
        let own = self.node.upgrade().map(|node| node.services.own.clone());
        let state = match &*serving {
            Some(_) if self.may_serve() => ReplicaState::Serving,
            Some(_) => ReplicaState::Waiting,
            None if own.is_some_and(|node| record.in_sync.contains(&node)) => ReplicaState::InSync,
            None => ReplicaState::Behind,
        };
        let resync = serving.as_ref().filter(|serving| serving.is_resyncing.get());
        ReplicaReport {
            state,
            epoch: record.epoch,
            resync: resync.map(|serving| serving.resync.progress()),
            kept_state: self.node.upgrade().and_then(|node| node.replicas.kept_state(self.id)),
            problem: self.problem.borrow().clone(),
            has_lost_writes: self.has_lost_writes.get(),
            replica_trouble: self
                .node
                .upgrade()
                .filter(|_| record.in_sync.len() == 1)
                .and_then(|node| self.replica_trouble(&node)),
        }
    }

    /// The acknowledged version, if it is newer than the recorded one.
    pub(super) fn watermark(&self) -> Option<Watermark> {
        let (record, serving) = (self.record.borrow(), self.serving.borrow());
        let acknowledged = serving.as_ref().filter(|serving| serving.is_attached)?.mirror.acknowledged();
        let watermark = acknowledged;
        (watermark.epoch <= record.epoch && watermark > record.watermark).then_some(watermark)
    }

    /// Describes the acknowledged writes that this node's disks have lost, if any.
    pub(super) fn lost_writes(&self, record: &VolumeRecord, held: StoredVersions) -> Option<Message> {
        let mark = record.watermark;
        if held.latest >= mark {
            return None;
        }
        let show = |version: Version| format!("{}/{}", version.epoch, version.sequence);
        Some(message!("replica-writes-lost", stored = show(held.latest), acknowledged = show(mark)))
    }

    // Fencing.

    pub(super) fn promised(&self) -> u32 {
        self.promised.get()
    }

    /// Rejects writes of older epochs from now on.
    pub(super) fn raise_promise(&self, epoch: u32) {
        self.promised.set(self.promised.get().max(epoch));
    }

    /// Ends this node's activity in epochs before `epoch`, and saves the promise.
    pub(super) async fn promise(&self, epoch: u32) -> bool {
        self.raise_promise(epoch);
        let _guard = self.transition_lock.lock().await;
        let serves_older = self.role.borrow().serving().is_none_or(|serving| serving < epoch);
        if serves_older && !mutant::is(Mutant::ServeAfterFollow) {
            self.stop_serving().await;
        }
        self.save_promise().await
    }

    /// What the store holds, assuming that none of this node's own writes are in flight.
    pub(super) fn held(&self) -> StoredVersions {
        let newest = self.node.upgrade().map(|node| (node.services.newest)(self.id));
        // After a clean stop the data is complete, provided that nothing was written since.
        let certified = self.record.borrow().certified_through();
        let is_whole = certified.is_some_and(|through| self.recovered.sequence <= through);
        match newest.filter(|newest| *newest != self.recovered) {
            Some(newest) => StoredVersions::all_through(newest),
            None if is_whole => StoredVersions::all_through(self.recovered),
            None => StoredVersions::recovered(self.recovered),
        }
    }

    pub(super) fn may_serve(&self) -> bool {
        self.serving.borrow().as_ref().is_some_and(|serving| serving.is_attached && serving.permit.is_given())
    }

    pub(super) fn is_level(&self) -> bool {
        self.serving.borrow().as_ref().is_some_and(|serving| serving.is_attached && serving.mirror.is_level())
    }

    async fn save_promise(&self) -> bool {
        let promised = self.promised.get();
        if self.saved_promise.get() >= promised {
            return true;
        }
        let Some(node) = self.node.upgrade() else { return false };
        if mutant::is(Mutant::PromiseNotSaved) {
            return true;
        }
        let is_saved = node.services.cluster.save_promise(self.id, promised).await;
        if is_saved {
            self.saved_promise.set(self.saved_promise.get().max(promised));
        }
        is_saved
    }

    // Reactions to a new record.

    /// Opens the volume in a new epoch.
    async fn begin(&self, node: &Rc<Shared<S>>, record: &VolumeRecord, epoch: u32, is_settled: bool) {
        let _guard = self.transition_lock.lock().await;
        self.raise_promise(epoch);
        self.stop_serving().await;
        if self.promised.get() > epoch || self.has_ended.get() {
            return; // a newer epoch is about to arrive
        }
        let refuse = |why: Message| self.report_problem(node, record, &why);
        if !self.save_promise().await {
            return refuse(message!("replica-epoch-not-saved"));
        }
        let Ok(held) = node.replicas.end(self.id).await else {
            return refuse(message!("replica-pool-offline"));
        };
        let is_whole = node.services.records.coverage(self.id) == Coverage::Whole;
        let is_forced = record.began_by == Some(Transition::Force);
        if let Some(lost) = self.lost_writes(record, held) {
            return refuse(lost);
        }
        let may_go_on = is_whole || (is_forced && node.replicas.adopt(self.id).await);
        if !may_go_on {
            return refuse(message!("replica-incomplete"));
        }
        let services = &node.services;
        let (store, runtime) = (services.store.clone(), services.runtime.clone());
        let is_both = record.in_sync.len() == 2;
        let needs_both = is_both && !mutant::is(Mutant::BeginAlone);
        let requirement = if needs_both { Requirement::Both } else { Requirement::Local };
        let mirror = Mirror::new(store.clone(), runtime.clone(), self.id, epoch, held, requirement);
        mirror.record_latency_in(node.mirror_latency.clone());
        let (role, newest) = (self.role.clone(), self.record.clone());
        let cluster = services.cluster.clone();
        let permit = Rc::new(Permit::new(move || {
            let has_lease = cluster.has_lease() || mutant::is(Mutant::LeaseIgnored);
            // A lease may belong to the state that deposes this node, and arrive before this replica has processed it.
            let is_present = role.borrow().serving() == Some(newest.borrow().epoch)
                || mutant::is(Mutant::LeaseForNewerRecord);
            is_present && role.borrow().may_serve(has_lease)
        }));
        let first = record.epoch_starts.get(&epoch).copied().unwrap_or(0);
        let parameters = VolumeParameters {
            id: self.id,
            epoch,
            next_sequence: first.max(held.latest.sequence + 1),
            geometry: DeviceGeometry::of_bytes(record.size_bytes, record.sector.bytes()),
        };
        let served = ServedStore::Mirrored(mirror.clone(), permit.clone());
        let pool = services.buffers.clone();
        let volume = Volume::open(
            parameters,
            VolumeServices { store: Rc::new(served), runtime: runtime.clone(), pool },
        );
        let resync = Resync::new(store, volume.clone(), runtime.clone());
        let resync = Rc::new(resync.paced_by(node.resync_pace.clone()));
        if let Some(link) = node.link() {
            mirror.connected(link);
        }
        *self.serving.borrow_mut() = Some(Serving {
            mirror,
            permit,
            volume,
            resync,
            since: self.runtime.now(),
            is_attached: false,
            refused: None,
            tried_at: self.runtime.now(),
            is_resyncing: Rc::default(),
            catching_up: CatchingUp::default(),
            // The disks may have lost writes since the move or the stop was proposed.
            is_unsettled: is_both && (!is_settled || held.latest.sequence + 1 < first),
            comparison: Rc::default(),
            restarts: 0,
            complete_since: None,
            unpermitted_since: None,
        });
        self.changed.notify();
    }

    /// Records why this node cannot serve the volume, and logs each reason once.
    pub(super) fn report_problem(&self, node: &Rc<Shared<S>>, record: &VolumeRecord, why: &Message) {
        self.has_lost_writes.set(false);
        if self.problem.replace(Some(why.clone())).as_ref() != Some(why) {
            let message =
                message!("replica-cannot-serve", node = node.services.own, volume = record.name, why);
            node.services.cluster.event(record, message);
        }
    }

    /// Continues serving in a newer epoch.
    async fn continue_serving(&self, node: &Rc<Shared<S>>, record: &VolumeRecord, epoch: u32) {
        let is_both = record.in_sync.len() == 2;
        let needs_both = is_both && !mutant::is(Mutant::GoOnAlone);
        let requirement = if needs_both { Requirement::Both } else { Requirement::Local };
        self.raise_promise(epoch);
        if let Some(serving) = &mut *self.serving.borrow_mut() {
            serving.mirror.next_epoch(epoch, requirement);
            serving.volume.begin_epoch(epoch);
            serving.is_unsettled &= is_both;
            (serving.restarts, serving.complete_since) = (0, None);
            serving.refused = None;
            if let Some(link) = node.link().filter(|_| !serving.mirror.is_connected()) {
                serving.mirror.connected(link);
            }
            serving.permit.look_again();
        }
        let _guard = self.transition_lock.lock().await;
        if !self.save_promise().await {
            self.stop_serving().await; // the state directory has failed: the peer must serve
        }
    }

    /// Stops serving. This node's writes in flight complete before any newer write is accepted (I7).
    async fn follow(&self, epoch: u32) {
        self.raise_promise(epoch);
        let _guard = self.transition_lock.lock().await;
        if !mutant::is(Mutant::ServeAfterFollow) {
            self.stop_serving().await;
        }
        // No write of the epoch is accepted without a saved promise; the stream calls `promise` again.
        let _ = self.save_promise().await;
    }

    /// Stops serving, and waits until no write is in flight to the disks. The caller holds `transition_lock`.
    pub(super) async fn stop_serving(&self) {
        let Some(node) = self.node.upgrade() else { return };
        let ended = self.serving.borrow_mut().take();
        let Some(ended) = ended else { return };
        // No command starts from here on, and a command that closing the mirror interrupts is not reported as a medium
        // error.
        let detached = ended.is_attached.then(|| node.services.hosts.detach(self.id));
        ended.mirror.close();
        ended.permit.end();
        if let Some(detached) = detached {
            detached.await;
        }
        if !mutant::is(Mutant::NoDrain) {
            ended.volume.close().await;
            // An error means that the store no longer accepts writes.
            let _ = node.services.store.flush().await;
        }
    }

    /// Attaches hosts as soon as that is allowed.
    async fn attach_hosts(&self, node: &Rc<Shared<S>>) {
        // A concurrent promise must wait; otherwise it would try to detach hosts that are not attached yet.
        let _guard = self.transition_lock.lock().await;
        let volume = match &*self.serving.borrow() {
            Some(serving)
                if !serving.is_attached
                    && !node.is_stopping(self.runtime.now())
                    && serving.permit.is_given()
                    && (!serving.is_unsettled
                        || serving.mirror.is_level()
                        || mutant::is(Mutant::AttachUnsettled)) =>
            {
                serving.volume.clone()
            }
            _ => return,
        };
        let record = self.record.borrow().clone();
        let is_attached = match node.services.hosts.attach(&record, volume.clone()).await {
            Ok(()) => {
                if !volume_mutant::is(volume_mutant::Mutant::RollbackForgotten) {
                    volume.go_on_with_rollback();
                }
                true
            }
            Err(why) => {
                self.report_problem(node, &record, &why);
                false
            }
        };
        if is_attached {
            self.problem.take();
            self.peer_wait.end();
        }
        if let Some(serving) = &mut *self.serving.borrow_mut() {
            serving.is_attached = is_attached;
            serving.is_unsettled = false;
        }
    }

    /// Lets both stores forget the holes that both of them have.
    fn tell_settled(&self, node: &Rc<Shared<S>>) {
        let now = self.runtime.now();
        if now.since(self.settled_reported_at.get()) < node.services.timeouts.settled {
            return;
        }
        self.settled_reported_at.set(now);
        let settled = self.serving.borrow().as_ref().and_then(|serving| {
            let latest = serving.volume.latest_version();
            serving.mirror.tell_settled().or(mutant::is(Mutant::SettledTooEarly).then_some(latest))
        });
        if let Some(settled) = settled {
            node.services.records.settled(self.id, settled);
        }
    }
}
