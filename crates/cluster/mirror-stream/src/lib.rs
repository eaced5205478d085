//! The connections between the two nodes for mirrored writes and forwarded commands.
//!
//! Each node dials the other, trying its addresses in turn, and accepts the other's connections. It opens a *session*
//! to mirror the volumes that it serves, and one connection to forward commands for the volumes that the peer serves.
//! A session is a main connection and several *lanes*: further connections, over all links, that carry large writes and
//! resync data towards the replica (`dispatch`, `merge`). It ends with its main connection, and survives the loss of a
//! lane. All connections leave a bad link while there is a better one ([`gemel_peer::health`]), and lanes return to it afterwards.
//!
//! Lanes and the connections for forwarded commands run on the I/O threads, if there are any. Everything else, including
//! the handlers, runs on the `LocalSet` in which [`MirrorConnections::start`] is called, so a lone small write never changes threads.
//!
//! Guarantees: nothing is sent or received before both hellos have been checked. The messages of a volume are delivered
//! in order, and a write that shares blocks also keeps its place among those of their source. All responses and all
//! forwarded commands are delivered in order. A message is delivered only when [`Incoming::receive_all`] asks for the
//! next one. A main connection that receives nothing is closed (`liveness`), and the other address is dialed.
//! If the peer opens a second session, only the newer one is read.
//!
//! Memory: messages queued for the replica share their data with the mirror's chain, and are bounded by its windows.
//! Each connection holds received data up to its HTTP/2 window, plus 2 MiB and one message. No message is handled while
//! too many responses are waiting for the peer to read them.
//!
//! Forwarded commands are accepted immediately, even if they have to wait, and the sender limits their number. They
//! share only the network with mirroring, so a mirrored write never waits for a forwarded command.
//!
//! Left to others: TLS records (rustls), HTTP/2 frames (`h2`), the contents of messages ([`gemel_mirror`],
//! [`gemel_scsi::forward`]), and what to do without a connection ([`gemel_pair`]).

mod accept;
mod call;
mod congestion;
mod connection;
mod dispatch;
mod forwards;
mod frame;
pub mod fuzzing;
mod liveness;
mod merge;
mod queue;
#[cfg(test)]
mod tests;
mod tls;
mod transport;
mod turn;

use std::any::Any;
use std::cell::RefCell;
use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use tokio::task::AbortHandle;

pub use forwards::{ForwardHandler, ForwardIncoming};

use congestion::Congestion;
use gemel_base::buffer::BufferPool;
use gemel_base::runtime::LocalBoxFuture;
use gemel_cluster::versions::Protocol;
use gemel_message::{Message, ToMessage, message};
use gemel_mirror::{FromReplica, ReplicaLink, ReplicaStream, ToReplica};
use gemel_pair::Node;
use gemel_peer::health::LinkHealth;
use gemel_peer::hello::LocalIdentity;
use gemel_peer::settings::PeerAddress;
use gemel_peer::tls::Keys;
use gemel_store_api::LocalStore;
use gemel_threads::IoThreads;

gemel_message::catalog!("mirror-stream");

/// Handles the events of the mirror connections.
pub trait MirrorHandler {
    /// The connection that carries this node's mirrored writes to the peer was established.
    fn connected(&self, link: Rc<dyn ReplicaLink>);
    /// The connection was closed.
    fn disconnected(&self);
    /// Handles a response received on the connection.
    fn received(&self, answer: FromReplica);
    /// The peer reports that it is still receiving data.
    fn heartbeat(&self) {}
    /// The link is flooded, and may be losing or delaying the peer's heartbeats. Repeated while that lasts.
    fn flooded(&self) {}
    /// Accepts the connection that carries the peer's mirrored writes to this node. `answer` queues a response.
    fn accept(&self, answer: Box<dyn Fn(FromReplica)>) -> Rc<dyn Incoming>;
}

/// The messages of a session, in the order of their delivery.
pub type Messages<'a> = &'a mut (dyn futures::Stream<Item = ToReplica> + Unpin);

/// A connection from the peer.
pub trait Incoming {
    /// Handles all messages in turn. The handling of a message is never cancelled midway.
    fn receive_all<'a>(&'a self, messages: Messages<'a>) -> LocalBoxFuture<'a, ()>;
}

impl<S: LocalStore + 'static> MirrorHandler for Node<S> {
    fn connected(&self, link: Rc<dyn ReplicaLink>) {
        Node::connected(self, link);
    }

    fn disconnected(&self) {
        Node::disconnected(self);
    }

    fn received(&self, answer: FromReplica) {
        Node::received(self, answer);
    }

    fn heartbeat(&self) {
        Node::heartbeat(self);
    }

    fn flooded(&self) {
        Node::flooded(self, congestion::GRACE);
    }

    fn accept(&self, answer: Box<dyn Fn(FromReplica)>) -> Rc<dyn Incoming> {
        Rc::new(Node::accept(self, answer).track_load(load_tracker()))
    }
}

impl<S: LocalStore + 'static> Incoming for ReplicaStream<S> {
    fn receive_all<'a>(&'a self, messages: Messages<'a>) -> LocalBoxFuture<'a, ()> {
        Box::pin(async {
            while let Some(message) = messages.next().await {
                ReplicaStream::receive(self, message).await;
            }
        })
    }
}

/// Counts work for the peer as load on this node, so that its disks use the I/O threads too.
fn load_tracker() -> Box<dyn Fn(usize) -> Box<dyn Any>> {
    let threads = IoThreads::current();
    Box::new(move |bytes| Box::new(threads.begin(bytes)))
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Service {
    Mirrors,
    Forwards,
}

impl Service {
    const ALL: [Self; 2] = [Self::Mirrors, Self::Forwards];

    /// The path of its gRPC method.
    fn path(self) -> &'static str {
        match self {
            Self::Mirrors => "/gemel.peer.v1.Mirror/Carry",
            Self::Forwards => "/gemel.peer.v1.Mirror/Forward",
        }
    }

    fn protocol(self) -> Protocol {
        match self {
            Self::Mirrors => Protocol::Mirror,
            Self::Forwards => Protocol::Forward,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Mirrors => "mirrors",
            Self::Forwards => "forwards",
        }
    }
}

/// The handler of one service.
#[derive(Clone)]
enum Handler {
    Mirrors(Rc<dyn MirrorHandler>),
    Forwards(Rc<dyn ForwardHandler>),
}

impl Handler {
    fn service(&self) -> Service {
        match self {
            Self::Mirrors(_) => Service::Mirrors,
            Self::Forwards(_) => Service::Forwards,
        }
    }
}

/// The handler and the connection status of one service.
#[derive(Clone)]
struct ServiceHandler {
    handler: Handler,
    status: Rc<RefCell<MirrorStatus>>,
}

/// A callback that receives the name of a service, and the reason why its connection was rejected.
pub type RejectionCallback = Arc<dyn Fn(&'static str, &Message) + Send + Sync>;

/// The parameters for starting the connections.
pub struct MirrorSetup {
    /// This node's identity.
    pub introduction: LocalIdentity,
    /// This node's TLS credentials.
    pub keys: Keys,
    /// The other node.
    pub peer: PeerAddress,
    /// The health of the links to it.
    pub health: LinkHealth,
    /// Non-blocking listening sockets.
    pub listeners: Vec<TcpListener>,
    /// Called when one node rejects the other: once per reason, until a connection has been established.
    pub tell_refused: RejectionCallback,
    /// A connection is dead after receiving nothing for this long.
    pub timeout: Duration,
    /// Mirrored blocks are received into these.
    pub buffers: BufferPool,
}

/// Why the connections could not be set up.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct MirrorSetupError(Message);

impl ToMessage for MirrorSetupError {
    fn to_message(&self) -> Message {
        message!("mirror-link-setup-failed", error = self.0)
    }
}

/// The status of both directions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorStatus {
    /// The connection that carries this node's writes.
    pub to_peer: DirectionStatus,
    /// The connection that carries the peer's writes.
    pub from_peer: DirectionStatus,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirectionStatus {
    /// The remote address, while connected.
    pub address: Option<String>,
    /// Why the last connection ended or failed.
    pub reason: Message,
    /// Whether one node rejects the other for `reason`.
    pub is_refused: bool,
}

/// The connections in both directions. They are closed on drop.
pub struct MirrorConnections {
    services: Vec<ServiceHandler>,
    tasks: Vec<AbortHandle>,
}

impl MirrorConnections {
    /// Starts listening for the peer and dialing it, on the caller's `LocalSet`.
    ///
    /// # Errors
    /// [`MirrorSetupError`] if the sockets or the keys are unusable.
    pub fn start(
        setup: MirrorSetup,
        mirrors: Rc<dyn MirrorHandler>,
        forwards: Option<Rc<dyn ForwardHandler>>,
    ) -> Result<Self, MirrorSetupError> {
        let MirrorSetup { introduction, keys, peer, health, listeners, tell_refused, timeout, buffers } =
            setup;
        let greeting = Arc::new(Handshake {
            introduction,
            keys,
            peer,
            health,
            timeout,
            congestion: Congestion::default(),
        });
        let handlers = [Handler::Mirrors(mirrors)].into_iter().chain(forwards.map(Handler::Forwards));
        let services: Vec<_> =
            handlers.map(|handler| ServiceHandler { handler, status: Rc::default() }).collect();
        let mut tasks = accept::start(&greeting, listeners, &services, buffers)?;
        for ServiceHandler { handler, status } in services.iter().cloned() {
            let (greeting, tell_refused) = (greeting.clone(), tell_refused.clone());
            let dialer = call::Dialer { greeting, handler, status, tell_refused };
            tasks.push(gemel_threads::spawn_local(dialer.run()).abort_handle());
        }
        Ok(Self { services, tasks })
    }

    pub fn status(&self) -> MirrorStatus {
        self.status_of(Service::Mirrors)
    }

    /// The status of the connections for forwarded commands.
    pub fn forward_status(&self) -> MirrorStatus {
        self.status_of(Service::Forwards)
    }

    fn status_of(&self, service: Service) -> MirrorStatus {
        let found = self.services.iter().find(|user| user.handler.service() == service);
        found.map(|user| user.status.borrow().clone()).unwrap_or_default()
    }
}

impl Drop for MirrorConnections {
    fn drop(&mut self) {
        self.tasks.iter().for_each(AbortHandle::abort);
    }
}

/// The parameters for the handshake of every connection.
struct Handshake {
    introduction: LocalIdentity,
    keys: Keys,
    peer: PeerAddress,
    /// A connection is dead after receiving nothing for this long.
    timeout: Duration,
    congestion: Congestion,
    health: LinkHealth,
}

/// How often the timeout of mirror connections may double while they keep timing out.
const MAX_TIMEOUT_DOUBLINGS: u32 = 4;
/// Bytes that may be in flight or unread, in each direction.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// The size of HTTP/2 frames.
const TRANSPORT_FRAME_BYTES: u32 = 256 << 10;
/// Large enough for the largest append.
const MAX_FRAME_BYTES: u32 = 32 << 20;
