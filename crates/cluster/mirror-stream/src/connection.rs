//! One connection between the nodes: mutual TLS, HTTP/2, one gRPC call, and the exchange of hellos.
//!
//! Guarantees: a [`Connection`] exists only after the peer's certificate and hello have been checked. The handshake
//! runs on the ordering thread; the connection then runs on the thread that starts it.

use std::future::poll_fn;
use std::task::Context;
use std::time::Duration;

use futures::FutureExt;
use h2::server::SendResponse;
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Request, Response};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::congestion::Congestion;
use super::frame::{Inbound, Outbox, Pieces, unavailable};
use super::liveness::Liveness;
use super::tls::Tls;
use super::transport::{Ending, Transport};
use super::{CONNECTION_WINDOW_BYTES, Handshake, STREAM_WINDOW_BYTES, Service, TRANSPORT_FRAME_BYTES};
use gemel_base::buffer::BufferPool;
use gemel_message::message;
use gemel_peer::health::LinkHealth;
use gemel_peer::link::{HANDSHAKE_TIMEOUT, LinkFailure};
use gemel_peer::settings::PeerAddress;
use gemel_peer::status;
use gemel_threads::IoThreads;

/// A call whose hellos have been exchanged.
pub(super) struct Connection {
    pub(super) role: Role,
    /// The agreed version of its protocol.
    pub(super) version: u32,
    transport: Result<Transport, Status>,
    congestion: Congestion,
    health: LinkHealth,
}

/// A connection's role in its session. The caller requests it in the call's metadata, and the server repeats it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// No session: the connection for forwarded commands.
    Single,
    /// The connection that opens a session.
    Main { session: u64 },
    /// A further connection of that session.
    Lane { session: u64, lane: u64 },
}

/// An incoming call that has not been answered yet.
pub(super) struct Call {
    transport: Transport,
    respond: SendResponse<Pieces>,
}

/// What an authenticated caller requests.
#[derive(Clone, Copy)]
pub(super) struct Greeting {
    pub(super) service: Service,
    pub(super) role: Role,
    version: u32,
}

impl Connection {
    /// Calls the peer at `address`.
    pub(super) async fn dial(
        handshake: &Handshake,
        address: &str,
        service: Service,
        role: Role,
    ) -> Result<Self, LinkFailure> {
        let Handshake { introduction, keys, peer, .. } = handshake;
        let connected = timeout(HANDSHAKE_TIMEOUT, Tls::connect(keys, peer, address)).await;
        let connected =
            connected.map_err(|_| LinkFailure::unreachable(message!("mirror-link-connect-timeout")))?;
        let tls = connected.map_err(unavailable)?;
        let opening = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(TRANSPORT_FRAME_BYTES)
            .handshake(tls.clone());
        let (mut client, mut http) = opening.await.map_err(unavailable)?;
        let pings = http.ping_pong().expect("the connection is new");
        let mut transport = Transport::new(tls, pings, http.map(drop).boxed());
        let request = Request::post(format!("http://{address}{}", service.path()));
        let mut request = request.header(TE, "trailers").body(()).map_err(unavailable)?;
        role.write(request.headers_mut());
        let (response, stream) = client.send_request(request, false).map_err(unavailable)?;
        transport.sending = Some(stream);
        transport.encoder.put_hello(&introduction.hello(service.protocol()));
        let response = timeout(HANDSHAKE_TIMEOUT, transport.read_response(response)).await;
        let headers =
            response.map_err(|_| LinkFailure::unreachable(message!("mirror-link-request-timeout")))??;
        if let Some(status) = Status::from_header_map(&headers) {
            return Err(status.into());
        }
        let hello = transport.read_hello().await?;
        let refused = |status| LinkFailure::refused(status::message(&status));
        if Role::read(&headers) != role {
            return Err(refused(too_old(peer)));
        }
        let version = introduction
            .check(&hello, service.protocol(), std::slice::from_ref(peer))
            .map_err(refused)?
            .version;
        Ok(Self::new(handshake, role, version, transport))
    }

    fn new(handshake: &Handshake, role: Role, version: u32, transport: Transport) -> Self {
        let (congestion, health) = (handshake.congestion.clone(), handshake.health.clone());
        Self { role, version, transport: Ok(transport), congestion, health }
    }

    /// Moves it to the calling thread, where it will send from `outbox`. With `buffers`, it receives mirrored writes into them.
    pub(super) fn start(mut self, outbox: &Outbox, buffers: Option<BufferPool>) -> Self {
        self.transport = self.transport.and_then(|mut transport| {
            transport.decoder.buffers = buffers;
            transport.adopt(outbox)
        });
        self
    }

    /// See [`Transport::run`]. The connection is dead after `silence`. Heartbeats are also sent to `main`, if there is one.
    pub(super) async fn run(
        &mut self,
        (silence, main): (Duration, Option<Outbox>),
        handle: impl FnMut(Inbound<'_>) -> Result<(), Status>,
        has_room: impl Fn(&Context<'_>) -> bool,
    ) -> Ending {
        match &mut self.transport {
            Ok(transport) => {
                let liveness = Liveness::new(silence, self.congestion.clone(), self.health.clone(), main);
                transport.run(liveness, handle, has_room).await
            }
            Err(status) => Ending::Closed(status.clone()),
        }
    }

    /// See [`Transport::end`].
    pub(super) async fn end(self, status: Status) {
        if let Ok(transport) = self.transport {
            transport.end(status).await;
        }
    }
}

impl Call {
    /// Completes the handshakes on an accepted socket, and checks the caller. `None` if there is no call to answer.
    pub(super) async fn accept(
        handshake: &Handshake,
        stream: TcpStream,
    ) -> Option<(Self, Result<Greeting, Status>)> {
        let Handshake { introduction, keys, peer, .. } = handshake;
        let (tls, caller) = timeout(HANDSHAKE_TIMEOUT, Tls::accept(keys, peer, stream)).await.ok()?.ok()?;
        let mut builder = h2::server::Builder::new();
        builder.max_concurrent_streams(1).max_header_list_size(MAX_HEADER_BYTES);
        // Any other holder of a certificate gets only enough memory to be told why it is rejected.
        if caller.is_ok() {
            builder
                .initial_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .max_frame_size(TRANSPORT_FRAME_BYTES);
        }
        let mut http = timeout(HANDSHAKE_TIMEOUT, builder.handshake(tls.clone())).await.ok()?.ok()?;
        let (request, respond) = timeout(HANDSHAKE_TIMEOUT, http.accept()).await.ok()??.ok()?;
        let (pings, (head, body)) = (http.ping_pong()?, request.into_parts());
        let mut transport =
            Transport::new(tls, pings, poll_fn(move |context| http.poll_closed(context).map(drop)).boxed());
        transport.receiving = Some(body);
        if caller.is_err() {
            transport.decoder.max_frame_bytes = MAX_HELLO_BYTES;
        }
        let greeting = async {
            let service = Service::ALL.into_iter().find(|service| service.path() == head.uri.path());
            let service = service.ok_or_else(|| Status::unimplemented(""))?;
            let hello = transport.read_hello().await?;
            let role = Role::read(&head.headers);
            if (service, role) == (Service::Mirrors, Role::Single) {
                return Err(too_old(peer));
            }
            let version = introduction.check(&hello, service.protocol(), std::slice::from_ref(peer))?.version;
            caller.map_err(|error| Status::permission_denied(format!("{error}: {}", peer.name)))?;
            Ok(Greeting { service, role, version })
        };
        let greeting = greeting.await;
        Some((Self { transport, respond }, greeting))
    }

    /// Answers with this node's hello. `None` if the caller has gone.
    pub(super) fn admit(mut self, handshake: &Handshake, greeting: Greeting) -> Option<Connection> {
        let Greeting { service, role, version } = greeting;
        let mut response = Response::new(());
        role.write(response.headers_mut());
        self.transport.sending = Some(self.respond.send_response(response, false).ok()?);
        self.transport.encoder.put_hello(&handshake.introduction.hello(service.protocol()));
        Some(Connection::new(handshake, role, version, self.transport))
    }

    /// Rejects the call, and gives the caller time to read why.
    pub(super) async fn refuse(mut self, status: Status) {
        if self.respond.send_response(status.into_http(), true).is_ok() {
            self.transport.linger(false).await;
        }
    }
}

impl Role {
    fn read(headers: &HeaderMap) -> Self {
        let number = |name| headers.get(name)?.to_str().ok()?.parse().ok();
        match (number(SESSION_HEADER), number(LANE_HEADER)) {
            (None, _) => Self::Single,
            (Some(session), None) => Self::Main { session },
            (Some(session), Some(lane)) => Self::Lane { session, lane },
        }
    }

    /// Writes the headers of a gRPC request or response in this role.
    fn write(self, headers: &mut HeaderMap) {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        if let Self::Main { session } | Self::Lane { session, .. } = self {
            headers.insert(SESSION_HEADER, session.into());
        }
        if let Self::Lane { lane, .. } = self {
            headers.insert(LANE_HEADER, lane.into());
        }
    }
}

/// The refusal of a peer that knows no sessions.
fn too_old(peer: &PeerAddress) -> Status {
    status::new(Code::FailedPrecondition, message!("mirror-link-release-too-old", peer = peer.name))
}

/// Runs the task of a lane on an I/O thread, or in place if there is none. The receiver completes when the task ends.
pub(super) fn spawn_lane<F: Future<Output = ()> + 'static>(
    lane: u64,
    start: impl FnOnce() -> F + Send + 'static,
) -> oneshot::Receiver<()> {
    let (running, ended) = oneshot::channel();
    let spawn = move || {
        gemel_threads::spawn_local(start().map(move |()| drop(running)));
    };
    let threads = IoThreads::current();
    let index = (lane % LANE_SLOTS).checked_rem(threads.all().len() as u64);
    match index.map(|index| &threads.all()[index as usize]) {
        Some(thread) => thread.post(spawn),
        None => spawn(),
    }
    ended
}

/// A lane's number modulo this is its slot, which selects its thread and stays the same when it is dialed again.
pub(super) const LANE_SLOTS: u64 = 8;
const MAX_HEADER_BYTES: u32 = 16 << 10;
const MAX_HELLO_BYTES: u32 = 4 << 10;
const SESSION_HEADER: &str = "gemel-session";
const LANE_HEADER: &str = "gemel-lane";
