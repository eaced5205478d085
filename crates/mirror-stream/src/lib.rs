//! The connections between the two nodes for mirrored writes and forwarded commands. They run on the data thread.
//!
//! Each node dials the other, trying its addresses in turn, and accepts the other's connections. It opens one
//! connection to mirror the volumes that it serves, and a second to forward commands for the volumes that the peer
//! serves. Everything runs on the `LocalSet` in which [`MirrorConnections::start`] is called: there is no other thread
//! between the transport and the handlers, and no queue for received messages.
//!
//! Guarantees: nothing is sent or received before both hellos have been checked; messages are delivered in order, each
//! only after [`Incoming::receive`] has completed for the previous one; a link that receives nothing is closed
//! (`liveness`), and the other address is dialed. If the peer opens a second connection, only the newer one is read.
//!
//! Memory: messages queued for the replica share their data with the mirror's chain, and are bounded by its windows.
//! Nothing is read until the previous message has been handled, so received data is bounded by the HTTP/2 windows plus
//! one frame. No message is handled while too many responses are waiting for the peer to read them.
//!
//! Forwarded commands are accepted immediately, even if they have to wait, and the sender limits their number. They
//! share only the network with mirroring, so a mirrored write never waits for a forwarded command.
//!
//! Left to others: the contents of messages ([`gemel_mirror`], [`gemel_scsi::forward`]), and what to do without a
//! connection ([`gemel_pair`]).

mod accept;
mod call;
mod forwards;
mod frame;
mod liveness;
#[cfg(test)]
mod tests;

use std::cell::RefCell;
use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::task::AbortHandle;

use forwards::Forwards;
pub use forwards::{ForwardHandler, ForwardIncoming};
use frame::Outbox;

use gemel_base::runtime::LocalBoxFuture;
use gemel_cluster::versions::{MIRROR_EVERY_WRITE, MIRROR_HEALS_HISTORY, Protocol};
use gemel_message::{Message, ToMessage, message};
use gemel_mirror::{FromReplica, ReplicaLink, ReplicaStream, ToReplica};
use gemel_pair::Node;
use gemel_peer::hello::LocalIdentity;
use gemel_peer::settings::PeerAddress;
use gemel_peer::tls::Keys;
use gemel_store_api::{ChangeLog, SnapshotStore};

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
    /// Accepts the connection that carries the peer's mirrored writes to this node. `answer` queues a response, and
    /// returns whether the peer's release supports it.
    fn accept(&self, answer: Box<dyn Fn(FromReplica) -> bool>) -> Rc<dyn Incoming>;
}

/// A connection from the peer.
pub trait Incoming {
    /// Handles a message. Completes when the next one may be delivered.
    fn receive(&self, message: ToReplica) -> LocalBoxFuture<'_, ()>;
}

impl<S: SnapshotStore + ChangeLog + 'static> MirrorHandler for Node<S> {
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

    fn accept(&self, answer: Box<dyn Fn(FromReplica) -> bool>) -> Rc<dyn Incoming> {
        Rc::new(Node::accept(self, answer))
    }
}

impl<S: SnapshotStore + ChangeLog + 'static> Incoming for ReplicaStream<S> {
    fn receive(&self, message: ToReplica) -> LocalBoxFuture<'_, ()> {
        Box::pin(ReplicaStream::receive(self, message))
    }
}

/// Handles the events of a connection, with encoded messages.
trait EncodedHandler {
    /// A connection to the peer was established.
    fn connected(&self, sender: Sender);
    /// The connection was closed.
    fn disconnected(&self);
    /// Handles a response, or returns why it cannot be decoded.
    fn received(&self, answer: Bytes) -> Result<(), String>;
    /// The peer reports that it is still receiving data.
    fn heartbeat(&self) {}
    /// Accepts a connection from the peer. `sender` sends the responses.
    fn accept(&self, sender: Sender) -> Rc<dyn EncodedIncoming>;
}

/// A connection from the peer, with encoded messages.
trait EncodedIncoming {
    /// Handles a message, or returns why it cannot be decoded. Completes when the next one may be delivered.
    fn receive(&self, message: Bytes) -> LocalBoxFuture<'_, Result<(), String>>;

    /// Whether to stop reading while many responses are queued. Not needed if the sender limits both.
    fn applies_backpressure(&self) -> bool {
        true
    }
}

/// Sends over a connection while it is open. Never blocks.
#[derive(Clone)]
struct Sender {
    outbox: Rc<Outbox>,
    /// The negotiated protocol version.
    version: u32,
}

impl Sender {
    fn send(&self, message: Vec<Bytes>) {
        self.outbox.send(message);
    }
}

impl ReplicaLink for Sender {
    fn send(&self, message: ToReplica) {
        self.outbox.send(message.encode());
    }

    fn knows_every_write(&self) -> bool {
        self.version >= MIRROR_EVERY_WRITE
    }

    fn heals_history(&self) -> bool {
        self.version >= MIRROR_HEALS_HISTORY
    }
}

/// Adapts a [`MirrorHandler`] to encoded messages.
struct Mirrors(Rc<dyn MirrorHandler>);

impl EncodedHandler for Mirrors {
    fn connected(&self, sender: Sender) {
        self.0.connected(Rc::new(sender));
    }

    fn disconnected(&self) {
        self.0.disconnected();
    }

    fn received(&self, answer: Bytes) -> Result<(), String> {
        self.0.received(FromReplica::decode(&answer).map_err(|error| error.to_string())?);
        Ok(())
    }

    fn heartbeat(&self) {
        self.0.heartbeat();
    }

    fn accept(&self, sender: Sender) -> Rc<dyn EncodedIncoming> {
        let incoming = self.0.accept(Box::new(move |answer| {
            // An older release would close the connection on this response.
            let is_known = sender.heals_history() || !matches!(answer, FromReplica::DamagedAt { .. });
            if is_known {
                sender.send(vec![answer.encode()]);
            }
            is_known
        }));
        Rc::new(IncomingMirrors(incoming))
    }
}

struct IncomingMirrors(Rc<dyn Incoming>);

impl EncodedIncoming for IncomingMirrors {
    fn receive(&self, message: Bytes) -> LocalBoxFuture<'_, Result<(), String>> {
        match ToReplica::decode(&message) {
            Ok(message) => {
                let received = self.0.receive(message);
                Box::pin(async move {
                    received.await;
                    Ok(())
                })
            }
            Err(error) => Box::pin(std::future::ready(Err(error.to_string()))),
        }
    }
}

/// The purpose of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Service {
    Mirrors,
    Forwards,
}

impl Service {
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

/// The handler and the connection status of one service.
struct ServiceHandler {
    handler: Rc<dyn EncodedHandler>,
    status: Rc<RefCell<MirrorStatus>>,
}

/// The handlers of both services.
struct ServiceHandlers {
    mirrors: ServiceHandler,
    forwards: Option<ServiceHandler>,
}

/// A callback that receives the name of a service, and the reason why its connection was rejected.
pub type RejectionCallback = Arc<dyn Fn(&'static str, &str) + Send + Sync>;

/// The parameters for starting the connections.
pub struct MirrorSetup {
    /// This node's identity.
    pub introduction: LocalIdentity,
    /// This node's TLS credentials.
    pub keys: Keys,
    /// The other node.
    pub peer: PeerAddress,
    /// Non-blocking listening sockets.
    pub listeners: Vec<TcpListener>,
    /// Called when one node rejects the other: once per reason, until a connection has been established.
    pub tell_refused: RejectionCallback,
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

/// The status of one direction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirectionStatus {
    /// The remote address, while connected.
    pub address: Option<String>,
    /// Why the last connection ended or failed.
    pub reason: String,
    /// Whether one node rejects the other for `reason`.
    pub is_refused: bool,
}

/// The connections in both directions. They are closed on drop.
pub struct MirrorConnections {
    users: ServiceHandlers,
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
        Self::with_timeout(setup, mirrors, forwards, gemel_pair::Timeouts::LAN.replica)
    }

    /// Like [`Self::start`], but a connection is dead after receiving nothing for `timeout`.
    ///
    /// # Errors
    /// As [`Self::start`].
    pub fn with_timeout(
        setup: MirrorSetup,
        mirrors: Rc<dyn MirrorHandler>,
        forwards: Option<Rc<dyn ForwardHandler>>,
        timeout: Duration,
    ) -> Result<Self, MirrorSetupError> {
        let MirrorSetup { introduction, keys, peer, listeners, tell_refused } = setup;
        let greeting = Arc::new(Handshake { introduction, keys, peer, timeout });
        let user = |handler| ServiceHandler { handler, status: Rc::default() };
        let users = ServiceHandlers {
            mirrors: user(Rc::new(Mirrors(mirrors))),
            forwards: forwards.map(|handler| user(Rc::new(Forwards(handler)))),
        };
        let mut tasks = accept::start(&greeting, listeners, &users)?;
        let mut call = |service, user: &ServiceHandler| {
            let (handler, status) = (user.handler.clone(), user.status.clone());
            let (greeting, tell_refused) = (greeting.clone(), tell_refused.clone());
            let calls = call::Dialer { service, greeting, handler, status, tell_refused };
            tasks.push(tokio::task::spawn_local(calls.run()).abort_handle());
        };
        call(Service::Mirrors, &users.mirrors);
        if let Some(forwards) = &users.forwards {
            call(Service::Forwards, forwards);
        }
        Ok(Self { users, tasks })
    }

    /// The status of the mirror connections.
    #[must_use]
    pub fn status(&self) -> MirrorStatus {
        self.users.mirrors.status.borrow().clone()
    }

    /// The status of the connections for forwarded commands.
    #[must_use]
    pub fn forward_status(&self) -> MirrorStatus {
        self.users.forwards.as_ref().map(|user| user.status.borrow().clone()).unwrap_or_default()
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
}

/// An idle peer is pinged after this time.
const KEEPALIVE_INTERVAL: Duration = Duration::from_millis(250);
/// Long, because a ping may wait behind a whole window of data. `liveness` detects dead connections instead.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(600);
/// How often the timeout of mirror connections may double while they keep timing out.
const MAX_TIMEOUT_DOUBLINGS: u32 = 4;
/// Bytes that may be in flight or unread, in each direction.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// The size of HTTP/2 frames.
const TRANSPORT_FRAME_BYTES: u32 = 64 << 10;
/// Large enough for the largest append.
const MAX_FRAME_BYTES: usize = 32 << 20;
