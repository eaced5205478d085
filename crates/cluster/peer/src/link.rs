//! Links between members: dialing, the exchange of hellos, and frames in both directions.
//!
//! Each member dials every other member, trying its addresses in turn, and also accepts connections. Two members
//! therefore usually have two links, and either is enough. A dialer leaves a bad address for a better one ([`super::health`]).
//! Guarantees: nothing but a ping is sent or received before
//! both hellos have been checked; a link that receives nothing for [`IDLE_TIMEOUT`] is closed; sending never blocks, and a
//! message to a full or broken link is dropped.
//!
//! Left to others: the contents of messages, and the choice between links ([`super::quorum`]).

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use futures::{Stream, StreamExt};
use rustls_pki_types::CertificateDer;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::dial::dial;
use super::health::LinkHealth;
use super::hello::{LocalIdentity, PeerIdentity};
use super::messages::control_frame::Content;
use super::messages::peer_client::PeerClient;
use super::messages::peer_server::{Peer, PeerServer};
use super::messages::{self, ControlFrame, Hello, Ping};
use super::settings::{PEER_PORT, PeerAddress, with_port};
use super::tls::Keys;
use crate::status;
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::message::Message;
use gemel_cluster::versions::Protocol;
use gemel_message::message;
use gemel_store_api::outlook::UnmirroredUsage;
use gemel_store_api::space::Headroom;

/// An event that a link reports to the quorum thread.
pub enum LinkEvent {
    /// A link was established.
    Up(Link),
    /// A message or a ping was received.
    Received {
        /// The sender.
        name: NodeName,
        /// The link's number.
        link: u64,
        inbound: InboundMessage,
    },
    /// A link was closed.
    Down {
        name: NodeName,
        /// The link's number.
        link: u64,
    },
    /// A link could not be established.
    Failed { name: NodeName, trouble: LinkFailure },
}

/// Why there is no connection to another member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkFailure {
    /// The message for the administrator.
    pub reason: gemel_message::Message,
    /// Whether the peer is reachable, but one side rejects the other.
    pub is_refusal: bool,
}

impl LinkFailure {
    /// The peer is unreachable.
    pub fn unreachable(reason: gemel_message::Message) -> Self {
        Self { reason, is_refusal: false }
    }

    /// The peer is reachable, but one side rejects the other.
    pub fn refused(reason: gemel_message::Message) -> Self {
        Self { reason, is_refusal: true }
    }

    /// Adds the address to the reason.
    pub fn at(self, address: &str) -> Self {
        Self { reason: message!("link-failure-at", address, reason = self.reason), ..self }
    }
}

impl From<Status> for LinkFailure {
    /// Classifies the status of a failed call.
    fn from(status: Status) -> Self {
        match status.code() {
            Code::PermissionDenied
            | Code::FailedPrecondition
            | Code::Unauthenticated
            | Code::InvalidArgument => {
                Self::refused(message!("link-rejected", reason = status::message(&status)))
            }
            // With TLS 1.3, the other end checks this member's certificate only after the connection seems made.
            _ if std::error::Error::source(&status)
                .is_some_and(|source| source.is::<tonic::transport::Error>()) =>
            {
                Self::unreachable(message!("link-closed-at-once"))
            }
            _ => Self::unreachable(status::message(&status)),
        }
    }
}

/// A frame received over a link.
pub enum InboundMessage {
    Message(Message),
    /// A keepalive.
    Ping {
        /// The health of the sender's store.
        store: StoreHealth,
        is_opening_pool: bool,
        /// Whether the sender has a link to a node other than this member.
        sees_other_node: bool,
        /// The capacity and free space of the sender's pool, if reported.
        room: Option<Headroom>,
        /// The rest of the pool's figures, which count only with `room`.
        usage: UnmirroredUsage,
    },
}

/// The sending side of a link.
pub struct Link {
    /// Distinguishes the links of this process.
    pub number: u64,
    /// The member at the other end.
    pub greeted: PeerIdentity,
    frames: mpsc::Sender<Result<ControlFrame, Status>>,
}

impl Link {
    /// Sends a message, or drops it if the link is full or broken.
    pub fn send(&self, message: &Message) {
        let _ = self.frames.try_send(Ok(frame(Content::Message(message.encode()))));
    }

    /// Sends a keepalive with the store's health, whether this member has a link to a node other than the receiver, and
    /// the pool's free space.
    pub fn ping(
        &self,
        (store, is_opening_pool): (StoreHealth, bool),
        sees_other_node: bool,
        room: Option<Headroom>,
        usage: UnmirroredUsage,
    ) {
        let store = match store {
            StoreHealth::Well => messages::StoreHealth::Well,
            StoreHealth::Stuck => messages::StoreHealth::Stuck,
            StoreHealth::Gone => messages::StoreHealth::Gone,
        };
        let room = room.unwrap_or_default();
        let ping = Ping {
            store: store.into(),
            is_opening_pool,
            sees_other_node: Some(sees_other_node),
            pool_capacity_bytes: room.capacity_bytes,
            pool_free_bytes: room.free_bytes,
            pool_local_bytes: usage.local_bytes,
            pool_deleted_bytes: usage.deleted_bytes,
        };
        let _ = self.frames.try_send(Ok(frame(Content::Ping(ping))));
    }
}

/// The state shared by all links of a member.
pub struct Links {
    introduction: LocalIdentity,
    /// The oldest protocol version that is still accepted.
    oldest_version: AtomicU32,
    keys: Keys,
    peers: Vec<PeerAddress>,
    events: mpsc::Sender<LinkEvent>,
    last_number: AtomicU64,
}

impl Links {
    /// Creates the state for the member that `introduction` identifies.
    pub fn new(
        introduction: LocalIdentity,
        keys: Keys,
        peers: Vec<PeerAddress>,
        events: mpsc::Sender<LinkEvent>,
    ) -> Arc<Self> {
        let (oldest_version, last_number) = Default::default();
        Arc::new(Self { introduction, oldest_version, keys, peers, events, last_number })
    }

    /// From now on, rejects peers that support only versions older than `version`.
    pub(crate) fn refuse_before(&self, version: u32) {
        self.oldest_version.store(version, Ordering::Relaxed);
    }

    fn introduction(&self) -> LocalIdentity {
        let own = self.introduction.clone();
        let oldest = self.oldest_version.load(Ordering::Relaxed);
        LocalIdentity { speaks: own.speaks.without_control_before(oldest), ..own }
    }

    /// The service that accepts connections.
    pub fn service(self: &Arc<Self>) -> PeerServer<ControlService> {
        PeerServer::new(ControlService { links: self.clone() })
            .max_decoding_message_size(MAX_FRAME_BYTES)
            .max_encoding_message_size(MAX_FRAME_BYTES)
    }

    /// Dials a peer, and redials for as long as this future is polled.
    pub async fn call(self: Arc<Self>, peer: PeerAddress, health: LinkHealth) {
        let (mut wait, mut steering, mut former) = (MIN_REDIAL_DELAY, health.steering(true), None);
        // Each failure is reported once per address, until a link has been established.
        let mut said = BTreeMap::new();
        for address in peer.addresses.iter().cycle() {
            let (keep, replaced) = oneshot::channel();
            let with_port = with_port(address, PEER_PORT);
            let call =
                tokio::spawn(self.clone().call_at(peer.clone(), with_port.clone(), former.take(), replaced));
            let ended = tokio::select! {
                Ok(ended) = call => ended,
                () = steering.until_better(&with_port) => {
                    former = Some(keep);
                    continue;
                }
            };
            match ended {
                Ok(()) => {
                    wait = MIN_REDIAL_DELAY;
                    said.clear();
                }
                Err(trouble) => {
                    let trouble = trouble.at(address);
                    if said.insert(address, trouble.clone()).as_ref() != Some(&trouble) {
                        let name = peer.name.clone();
                        if self.events.send(LinkEvent::Failed { name, trouble }).await.is_err() {
                            return;
                        }
                    }
                    tokio::time::sleep(wait).await;
                    wait = (wait * 2).min(MAX_REDIAL_DELAY);
                }
            }
        }
    }

    /// Runs one connection until it ends or is `replaced`. Returns an error if no link was established. Dropping `former` ends the
    /// connection that this one replaces.
    async fn call_at(
        self: Arc<Self>,
        peer: PeerAddress,
        address: String,
        former: Option<oneshot::Sender<()>>,
        replaced: oneshot::Receiver<()>,
    ) -> Result<(), LinkFailure> {
        let channel = dial(&self.keys, (&peer.name, peer.kind()), &address, |endpoint| endpoint).await;
        let channel = channel.map_err(LinkFailure::unreachable)?;
        let mut client = PeerClient::new(channel)
            .max_decoding_message_size(MAX_FRAME_BYTES)
            .max_encoding_message_size(MAX_FRAME_BYTES);
        let (frames, outgoing) = mpsc::channel(QUEUE);
        let hello = frame(Content::Hello(self.introduction().hello(Protocol::Control)));
        frames.try_send(Ok(hello)).map_err(|_| LinkFailure::unreachable(message!("link-queue-full")))?;
        // A rejection arrives as the call's error. Local errors are never put into the stream.
        let outgoing = ReceiverStream::new(outgoing).filter_map(|frame| async { frame.ok() });
        let called = timeout(HANDSHAKE_TIMEOUT, client.control(Request::new(outgoing))).await;
        let called = called.map_err(|_| LinkFailure::unreachable(message!("link-request-timeout")))?;
        let mut incoming = called?.into_inner();
        let hello = next_hello(&mut incoming).await?;
        let peer_identity = self
            .introduction()
            .check(&hello, Protocol::Control, &self.peers)
            .map_err(|status| LinkFailure::refused(status::message(&status)))?;
        if peer_identity.name != peer.name {
            let reason = message!("link-wrong-member", found = peer_identity.name, expected = peer.name);
            return Err(LinkFailure::refused(reason));
        }
        // The former link's task runs once this one has reported the new link, so the member stays reachable.
        drop(former);
        self.read(peer_identity, frames, incoming, replaced).await;
        Ok(())
    }

    /// Reports that a client was rejected, if its certificate proves that it is the member it claims to be.
    async fn report_rejection(
        &self,
        hello: &Hello,
        certificates: Option<&[CertificateDer<'static>]>,
        status: &Status,
    ) {
        let Some(peer) = self.peers.iter().find(|peer| peer.name.as_str() == hello.name) else { return };
        if self.keys.check_caller(certificates, &peer.name, peer.kind()).is_ok() {
            let trouble = LinkFailure::refused(status::message(status));
            let _ = self.events.send(LinkEvent::Failed { name: peer.name.clone(), trouble }).await;
        }
    }

    /// Reads from a link until it ends or is `replaced`.
    async fn read(
        &self,
        peer_identity: PeerIdentity,
        frames: mpsc::Sender<Result<ControlFrame, Status>>,
        mut incoming: Streaming<ControlFrame>,
        replaced: impl Future,
    ) {
        let mut replaced = std::pin::pin!(replaced);
        let link = self.last_number.fetch_add(1, Ordering::Relaxed);
        let name = peer_identity.name.clone();
        // A link does not outlast its CA. The two links between two members end at different times.
        let is_first = peer_identity.key.is_some() == (name < self.introduction.name);
        let (generation, mut ends_at) = (self.keys.generation(), None);
        let up = LinkEvent::Up(Link { number: link, greeted: peer_identity, frames: frames.clone() });
        if self.events.send(up).await.is_err() {
            return;
        }
        // `closed` fires when the transport drops its end of the queue. The loop also ends when the owner has dropped
        // its sender.
        loop {
            let received = tokio::select! {
                received = timeout(IDLE_TIMEOUT, incoming.message()) => received,
                () = frames.closed() => break,
                _ = &mut replaced => break,
            };
            let Ok(Ok(Some(frame))) = received else { break };
            if self.keys.generation() != generation {
                let now = tokio::time::Instant::now();
                if now >= *ends_at.get_or_insert(now + MAX_REDIAL_DELAY * if is_first { 1 } else { 4 }) {
                    break;
                }
            }
            let inbound = match frame.content {
                Some(Content::Ping(ping)) => InboundMessage::Ping {
                    store: store_of(&ping),
                    is_opening_pool: ping.is_opening_pool,
                    sees_other_node: ping.sees_other_node(),
                    room: room_of(&ping),
                    usage: usage_of(&ping),
                },
                Some(Content::Message(bytes)) => match Message::decode(&bytes) {
                    Ok(message) => InboundMessage::Message(message),
                    Err(error) => {
                        tracing::warn!(peer = %name, %error, "cannot decode a message");
                        break;
                    }
                },
                Some(Content::Hello(_)) | None => break,
            };
            let event = LinkEvent::Received { name: name.clone(), link, inbound };
            if self.events.send(event).await.is_err() {
                break;
            }
        }
        let _ = self.events.send(LinkEvent::Down { name, link }).await;
    }
}

/// Accepts connections from other members.
pub struct ControlService {
    links: Arc<Links>,
}

#[tonic::async_trait]
impl Peer for ControlService {
    type ControlStream = Pin<Box<dyn Stream<Item = Result<ControlFrame, Status>> + Send>>;

    async fn control(
        &self,
        request: Request<Streaming<ControlFrame>>,
    ) -> Result<Response<Self::ControlStream>, Status> {
        let certificates = request.peer_certs();
        let mut incoming = request.into_inner();
        let links = self.links.clone();
        let certificates = certificates.as_ref().map(|certificates| certificates.as_slice());
        // Reject unauthenticated clients before waiting for them or revealing anything.
        links
            .keys
            .caller(certificates)
            .map_err(|error| status::refusal(Code::Unauthenticated, gemel_message::argument!(error)))?;
        let hello = next_hello(&mut incoming).await?;
        let checked = links.introduction().check(&hello, Protocol::Control, &links.peers);
        if let Err(status) = &checked {
            links.report_rejection(&hello, certificates, status).await;
        }
        let peer_identity = checked?;
        let key = links.keys.check_caller(certificates, &peer_identity.name, peer_identity.kind).map_err(
            |error| {
                status::refusal(
                    Code::PermissionDenied,
                    message!("link-claimed-name", error, name = peer_identity.name),
                )
            },
        )?;
        let (frames, outgoing) = mpsc::channel(QUEUE);
        let hello = frame(Content::Hello(links.introduction().hello(Protocol::Control)));
        frames
            .try_send(Ok(hello))
            .map_err(|_| status::new(Code::ResourceExhausted, message!("link-queue-full")))?;
        let peer_identity = PeerIdentity { key: Some(key), ..peer_identity };
        tokio::spawn(async move {
            links.read(peer_identity, frames, incoming, std::future::pending::<()>()).await
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(outgoing))))
    }
}

async fn next_hello(incoming: &mut Streaming<ControlFrame>) -> Result<Hello, Status> {
    let first = timeout(HANDSHAKE_TIMEOUT, incoming.message()).await;
    match first.map_err(|_| status::new(Code::DeadlineExceeded, message!("link-hello-timeout")))?? {
        Some(ControlFrame { content: Some(Content::Hello(hello)) }) => Ok(hello),
        _ => Err(status::new(Code::InvalidArgument, message!("link-hello-expected"))),
    }
}

/// An unknown value counts as healthy: its sender still expects requests.
fn store_of(ping: &Ping) -> StoreHealth {
    match ping.store() {
        messages::StoreHealth::Well => StoreHealth::Well,
        messages::StoreHealth::Stuck => StoreHealth::Stuck,
        messages::StoreHealth::Gone => StoreHealth::Gone,
    }
}

fn room_of(ping: &Ping) -> Option<Headroom> {
    let room = Headroom { capacity_bytes: ping.pool_capacity_bytes, free_bytes: ping.pool_free_bytes };
    (room.capacity_bytes > 0).then_some(room)
}

fn usage_of(ping: &Ping) -> UnmirroredUsage {
    UnmirroredUsage { local_bytes: ping.pool_local_bytes, deleted_bytes: ping.pool_deleted_bytes }
}

fn frame(content: Content) -> ControlFrame {
    ControlFrame { content: Some(content) }
}

/// The text of the innermost source of an error.
pub fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(source) = cause.source() {
        cause = source;
    }
    cause.to_string()
}

/// The timeout for connecting, for the TLS handshake and for each hello.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a link may receive nothing. The other end pings much more often.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The first wait before dialing again after a failure.
pub const MIN_REDIAL_DELAY: Duration = Duration::from_millis(50);
/// The wait doubles after each failure, up to this.
pub const MAX_REDIAL_DELAY: Duration = Duration::from_secs(1);
/// Frames that may wait to be sent on a link.
const QUEUE: usize = gemel_cluster::quorum::MAX_PROPOSALS + 256;
/// Large enough for a snapshot of the control state.
const MAX_FRAME_BYTES: usize = 256 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_that_ends_before_the_hello_points_to_the_other_machine() {
        let error = tonic::transport::Endpoint::from_shared("not a URI").unwrap_err();
        let failure = LinkFailure::from(Status::from_error(Box::new(error)));
        assert_eq!((failure.reason.id(), failure.is_refusal), ("link-closed-at-once", false));
    }
}
