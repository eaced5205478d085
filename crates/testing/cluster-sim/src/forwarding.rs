//! Both ends of command forwarding on a node, and the connection that carries its messages.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc::UnboundedReceiver;

use super::links::Transit;
use super::network::{Lane, is_over};
use super::oracle::Operation;
use super::room::{DataPlane, Incarnation};
use super::unit::Device;
use super::{Cluster, micros};
use gemel_base::runtime::{Instant, LocalBoxFuture, Runtime};
use gemel_cluster::versions::Protocol;
use gemel_scsi::forward::forwarder::{ForwardLink, Forwarder};
use gemel_scsi::forward::message::{FromServing, ToServing};
use gemel_scsi::forward::service::{Connection, Service};
use gemel_testkit::executor::World;

pub(super) struct Forwarding {
    pub front: Forwarder,
    pub service: Service<Device>,
}

/// A connection from the forwarding node to the serving node.
struct Wire {
    ends: [Rc<Incarnation>; 2],
    to_serving: Lane<Request>,
    /// Whether each end still receives. Messages in flight may arrive long after the other end has closed.
    is_open: [Cell<bool>; 2],
    sent: RefCell<Vec<Rc<Operation>>>,
}

/// A message, and the commands that it carries.
type Request = (Bytes, Vec<Rc<Operation>>);

/// Runs a task as the work of the commands that spawn it.
struct InheritingRuntime(Rc<World>, Rc<Cluster>);

impl Forwarding {
    pub(super) fn new(incarnation: &Rc<Incarnation>) -> Self {
        let own = Rc::downgrade(incarnation);
        let changed = move |volume| {
            let unit = Weak::upgrade(&own).and_then(|own| own.data()?.unit(volume));
            unit.inspect(|unit| unit.look_again());
        };
        let runtime = InheritingRuntime(incarnation.world.clone(), incarnation.cluster.clone());
        Self { front: Forwarder::new(changed), service: Service::new(Rc::new(runtime), || {}) }
    }
}

impl DataPlane {
    /// Connects to the other node whenever this node has no connection.
    pub(super) async fn connect_forwarding(self: Rc<Self>) {
        let (own, cluster) = (self.incarnation(), &self.cluster);
        loop {
            own.world.sleep(micros(100 + cluster.random.below(2000))).await;
            let peer = cluster.incarnation(1 - own.index).filter(|peer| !peer.world.is_paused());
            if let Some(peer) = peer
                && let Some(serving) = peer.data()
                && cluster.network.passes_both_ways(0, 1)
                && cluster.network.fit(&own, &peer, Protocol::Forward)
                && let Some(version) = cluster.network.agreed(&own, &peer, Protocol::Forward)
            {
                self.forward_to(&serving, version).await;
            }
        }
    }

    /// Lasts as long as the connection.
    async fn forward_to(self: &Rc<Self>, serving: &DataPlane, version: u32) {
        let (own, peer, cluster) = (self.incarnation(), serving.incarnation(), &self.cluster);
        let ((to_serving, at_serving), (to_front, at_front)) = (Lane::new(), Lane::new());
        let (ends, is_open) = ([own.clone(), peer.clone()], [true; 2].map(Cell::new));
        let wire = Rc::new(Wire { ends, to_serving, is_open, sent: RefCell::default() });
        let sender = Rc::downgrade(&peer);
        let answer = move |message: FromServing| {
            sender.upgrade().inspect(|sender| to_front.send(sender, message.encode().concat().into()));
        };
        let connection = serving.forwarding.service.accept(Rc::new(answer), version);
        peer.world.spawn(Box::pin(wire.clone().carry_requests(at_serving, connection)));
        own.world.spawn(Box::pin(wire.clone().carry_answers(at_front, self.forwarding.front.clone())));
        self.forwarding.front.connected(wire.clone(), version);
        let held_up_since = Cell::default();
        while !is_over(cluster, &wire.ends, &held_up_since) {
            own.world.sleep(micros(1000)).await;
            wire.sent.borrow_mut().retain(|operation| !operation.is_answered.get());
        }
        wire.is_open[0].set(false);
        for operation in wire.sent.take().iter().filter(|operation| !operation.is_answered.get()) {
            cluster.count_event("forwarded commands in doubt");
            operation.is_in_doubt.set(true);
        }
        self.forwarding.front.disconnected();
        wire.is_open[1].set(cluster.random.coin());
        wire.to_serving.close();
    }
}

impl Wire {
    /// Ends after the last message. So the serving node closes the connection late, or when the next one replaces it.
    async fn carry_requests(
        self: Rc<Self>,
        mut sent: UnboundedReceiver<(Instant, Request)>,
        connection: Rc<Connection<Device>>,
    ) {
        let ([front, serving], is_open) = (&self.ends, &self.is_open[1]);
        while let Some((due, (message, operations))) = sent.next().await {
            let bytes = message.len() as u64;
            Transit { from: front.index, due, bytes, is_open }.until_arrived(serving).await;
            if !is_open.get() {
                return;
            }
            operations.iter().for_each(|_| serving.cluster.count_event("forwarded commands"));
            let received = async { connection.receive(ToServing::decode(&message).unwrap()).unwrap() };
            serving.cluster.oracle.execute(operations, received).await;
        }
    }

    async fn carry_answers(self: Rc<Self>, mut sent: UnboundedReceiver<(Instant, Bytes)>, front: Forwarder) {
        let ([own, serving], is_open) = (&self.ends, &self.is_open[0]);
        while let Some((due, message)) = sent.next().await {
            let bytes = message.len() as u64;
            Transit { from: serving.index, due, bytes, is_open }.until_arrived(own).await;
            if !is_open.get() {
                return;
            }
            front.received(FromServing::decode(&message).unwrap());
        }
    }
}

impl ForwardLink for Wire {
    fn send(&self, message: Vec<Bytes>) {
        let operations = self.ends[0].cluster.oracle.executing();
        self.sent.borrow_mut().extend(operations.iter().cloned());
        self.to_serving.send(&self.ends[0], (message.concat().into(), operations));
    }
}

impl Runtime for InheritingRuntime {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'static, ()> {
        self.0.sleep(duration)
    }

    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        let (cluster, operations) = (self.1.clone(), self.1.oracle.executing());
        self.0.spawn(Box::pin(async move { cluster.oracle.execute(operations, task).await }));
    }

    fn random(&self) -> u64 {
        self.0.random()
    }
}
