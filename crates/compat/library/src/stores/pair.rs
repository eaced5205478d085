//! A node of a pair, on a store that has the released traits.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use super::adapter::{Adapter, Own};
use super::messages::{Incoming, Link};
use super::mirror::ReplicaStream;
use crate::base::buffer::BufferPool;
use crate::base::histogram::Histogram;
use crate::cluster::name::NodeName;
use crate::cluster::state::ControlState;
use crate::cluster::state::volume::{VolumeRecord, Watermark};
use crate::convert::convert;
use crate::mirror::{FromReplica, Mirror, ReplicaLink, ReplicaMetadata};
use crate::pair::{ClusterContext, ForceRefused, Permit, ReplicaReport, Timeouts};
use crate::peer::mirror_stream::MirrorHandler;
use crate::store::interface::{ChangeLog, SnapshotStore};
use crate::volume::Volume;
use gemel_base::runtime::{LocalBoxFuture, RuntimeHandle};
use gemel_base::units::{BlockAddress, Version, VolumeId};

pub enum ServedStore<S> {
    Local(Rc<S>),
    Mirrored(Mirror<S>, Rc<Permit>),
}

impl<S> ServedStore<S> {
    pub(super) fn local(&self) -> &S {
        match self {
            Self::Local(store) => store,
            Self::Mirrored(mirror, _) => mirror.local.store(),
        }
    }
}

/// Exports volumes to hosts.
pub trait Hosts<S: SnapshotStore + 'static> {
    fn attach(
        &self,
        record: &VolumeRecord,
        volume: Volume<ServedStore<S>>,
    ) -> LocalBoxFuture<'static, Result<(), String>>;
    fn detach(&self, volume: VolumeId) -> LocalBoxFuture<'static, ()>;
    fn permitted(&self, volume: VolumeId);
}

impl<S: SnapshotStore + 'static> gemel_pair::Hosts<Own<S>> for Link<dyn Hosts<S>> {
    fn attach(
        &self,
        record: &gemel_cluster::state::volume::VolumeRecord,
        volume: Volume<ServedStore<S>>,
    ) -> LocalBoxFuture<'static, Result<(), gemel_message::Message>> {
        let attached = self.0.attach(&VolumeRecord::of(record), volume);
        Box::pin(async { attached.await.map_err(convert) })
    }

    fn detach(&self, volume: VolumeId) -> LocalBoxFuture<'static, ()> {
        self.0.detach(volume)
    }

    fn permitted(&self, volume: VolumeId) {
        self.0.permitted(volume);
    }
}

/// Services shared by the replicas of a node.
pub struct NodeServices<S: SnapshotStore + 'static> {
    pub own: NodeName,
    pub peer: NodeName,
    pub life: u64,
    pub store: Rc<S>,
    pub records: Rc<dyn ReplicaMetadata>,
    pub newest: Box<dyn Fn(VolumeId) -> Version>,
    pub runtime: RuntimeHandle,
    pub buffers: BufferPool,
    pub surroundings: Rc<dyn ClusterContext>,
    pub hosts: Rc<dyn Hosts<S>>,
    pub patience: Timeouts,
}

pub struct Node<S: SnapshotStore + 'static>(pub(crate) gemel_pair::Node<Own<S>>);

impl<S: SnapshotStore + ChangeLog + 'static> Node<S> {
    #[must_use]
    pub fn new(services: NodeServices<S>) -> Self {
        Self(gemel_pair::Node::new(gemel_pair::NodeServices {
            own: services.own,
            peer: services.peer,
            life: services.life,
            store: Adapter::own(services.store),
            records: services.records,
            newest: services.newest,
            runtime: services.runtime,
            buffers: services.buffers,
            surroundings: convert(services.surroundings),
            hosts: Rc::new(Link(services.hosts)),
            patience: services.patience,
        }))
    }

    pub fn handle_state(&self, state: &ControlState) {
        self.0.handle_state(state.product());
    }

    pub fn exclude(&self, volume: VolumeId) {
        self.0.exclude(volume);
    }

    pub fn connected(&self, link: Rc<dyn ReplicaLink>) {
        self.0.connected(Rc::new(Link(link)));
    }

    pub fn disconnected(&self) {
        self.0.disconnected();
    }

    pub fn heartbeat(&self) {
        self.0.heartbeat();
    }

    pub fn received(&self, answer: FromReplica) {
        self.0.received(answer);
    }

    pub fn accept(&self, answer: impl Fn(FromReplica) -> bool + 'static) -> ReplicaStream<S> {
        ReplicaStream(self.0.accept(answer))
    }

    pub fn look_again(&self) {
        self.0.look_again();
    }

    #[must_use]
    pub fn hand_over(&self, volume: VolumeId, reason: &str) -> bool {
        self.0.hand_over(volume, convert(reason))
    }

    pub fn stop_on_purpose(&self, how_long: Duration) {
        self.0.stop_on_purpose(how_long);
    }

    pub async fn force(&self, volume: VolumeId) -> Result<(), ForceRefused> {
        self.0.force(volume).await
    }

    #[must_use]
    pub fn watermarks(&self) -> BTreeMap<VolumeId, Watermark> {
        self.0.watermarks()
    }

    #[must_use]
    pub fn may_serve(&self, volume: VolumeId) -> bool {
        self.0.may_serve(volume)
    }

    #[must_use]
    pub fn is_level(&self, volume: VolumeId) -> bool {
        self.0.is_level(volume)
    }

    pub async fn heal(&self, volume: VolumeId, address: BlockAddress) -> bool {
        self.0.heal(volume, address).await
    }

    #[must_use]
    pub fn healed(&self) -> BTreeMap<VolumeId, (u64, u64)> {
        self.0.healed()
    }

    #[must_use]
    pub fn mirror_latency(&self) -> Histogram {
        self.0.mirror_latency()
    }

    #[must_use]
    pub fn report(&self, volume: VolumeId) -> Option<ReplicaReport> {
        convert(self.0.report(volume))
    }
}

impl<S: SnapshotStore + 'static> Clone for Node<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: SnapshotStore + ChangeLog + 'static> MirrorHandler for Node<S> {
    fn connected(&self, link: Rc<dyn ReplicaLink>) {
        self.0.connected(Rc::new(Link(link)));
    }

    fn disconnected(&self) {
        self.0.disconnected();
    }

    fn received(&self, answer: FromReplica) {
        self.0.received(answer);
    }

    fn heartbeat(&self) {
        self.0.heartbeat();
    }

    fn accept(&self, answer: Box<dyn Fn(FromReplica) -> bool>) -> Rc<dyn Incoming> {
        Rc::new(Link(gemel_mirror_stream::MirrorHandler::accept(&self.0, answer)))
    }
}
