//! One connection between the nodes: mutual TLS, HTTP/2, one gRPC call, and the exchange of hellos.
//!
//! Guarantees: a [`Connection`] exists only after the peer's certificate and hello have been checked. The handshake
//! runs on the ordering thread; the connection then runs on the thread that starts it.

use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, Fuse, FusedFuture};
use h2::server::SendResponse;
use h2::{PingPong, SendStream};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Request, Response};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::frame::{self, Inbound, Outbox, Outgoing, Pieces, Reader, unavailable};
use super::liveness::{self, Meter};
use super::socket::{Socket, Transport};
use super::{CONNECTION_WINDOW_BYTES, Handshake, STREAM_WINDOW_BYTES, Service, TRANSPORT_FRAME_BYTES};
use gemel_message::message;
use gemel_peer::link::{HANDSHAKE_TIMEOUT, LinkFailure};
use gemel_peer::messages::Hello;
use gemel_peer::status;
use gemel_threads::IoThreads;

/// A call whose hellos have been exchanged.
pub(super) struct Connection {
    /// The negotiated protocol version.
    pub(super) version: u32,
    /// The role that both ends have agreed on.
    pub(super) role: Role,
    http: Http,
    stream: SendStream<Pieces>,
    reader: Reader,
}

/// A connection's role in its session. The caller requests it in the call's metadata, and the server repeats it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// The only connection. An older release knows no other role.
    Single,
    /// The connection that opens a session.
    Main { session: u64 },
    /// A further connection of that session.
    Lane { session: u64, lane: u64 },
}

/// An incoming call that has not been answered yet.
pub(super) struct Call {
    http: Http,
    respond: SendResponse<Pieces>,
    reader: Reader,
}

/// What an authenticated caller requests.
#[derive(Clone, Copy)]
pub(super) struct Greeting {
    pub(super) service: Service,
    pub(super) role: Role,
    version: u32,
}

/// The sending and the I/O of a started connection. Dropping it closes the connection.
pub(super) struct Running {
    driver: JoinHandle<()>,
    writer: JoinHandle<()>,
    pings: PingPong,
    meter: Meter,
    outbox: Outbox,
}

/// The HTTP/2 connection below a call.
struct Http {
    /// Does all I/O.
    driver: Fuse<BoxFuture<'static, ()>>,
    pings: PingPong,
    meter: Meter,
}

impl Connection {
    /// Calls the peer at `address`.
    pub(super) async fn dial(
        handshake: &Handshake,
        address: &str,
        service: Service,
        role: Role,
    ) -> Result<Self, LinkFailure> {
        let Handshake { introduction, peer, .. } = handshake;
        let connected = timeout(HANDSHAKE_TIMEOUT, Http::connect(handshake, address)).await;
        let (mut http, mut client) =
            connected.map_err(|_| LinkFailure::unreachable(message!("mirror-link-connect-timeout")))??;
        let request = Request::post(format!("http://{address}{}", service.path()));
        let mut request = request.header(TE, "trailers").body(()).map_err(unavailable)?;
        role.write(request.headers_mut());
        let (response, mut stream) = client.send_request(request, false).map_err(unavailable)?;
        // If this fails, the response says why.
        let _ = stream.send_data(frame::hello(&introduction.hello(service.protocol())), false);
        let response = http.drive(response).await;
        let response =
            response.ok_or_else(|| LinkFailure::unreachable(message!("mirror-link-request-timeout")))?;
        let (head, body) = response.map_err(unavailable)?.into_parts();
        if let Some(status) = Status::from_header_map(&head.headers) {
            return Err(status.into());
        }
        let mut reader = Reader::new(body);
        let hello = http.read_hello(&mut reader).await?;
        let peer_identity = introduction.check(&hello, service.protocol(), std::slice::from_ref(peer));
        let version = peer_identity.map_err(|status| LinkFailure::refused(status::message(&status)))?.version;
        let role = if Role::read(&head.headers) == role { role } else { Role::Single };
        Ok(Self { version, role, http, stream, reader })
    }

    /// Starts sending from `outbox`, on the calling thread.
    pub(super) fn start(self, outbox: &Outbox) -> (Reader, Running) {
        let Self { http: Http { driver, pings, meter }, mut stream, reader, .. } = self;
        let queued = outbox.clone();
        let writer = gemel_threads::spawn_local(async move {
            // If the stream fails, the reader reports why.
            frame::write(&mut stream, &queued).await;
            queued.close();
        });
        let driver = gemel_threads::spawn_local(async move {
            // A fused future that has completed never does so again.
            if !driver.is_terminated() {
                driver.await;
            }
        });
        (reader, Running { driver, writer, pings, meter, outbox: outbox.clone() })
    }
}

impl Call {
    /// Completes the handshakes on an accepted socket, and checks the caller. `None` if there is no call to answer.
    pub(super) async fn accept(
        handshake: &Handshake,
        stream: TcpStream,
    ) -> Option<(Self, Result<Greeting, Status>)> {
        let Handshake { introduction, keys, peer, .. } = handshake;
        let meter = Meter::new(&handshake.congestion);
        let socket = Socket::unbuffered(stream, meter.clone()).ok()?;
        let mut encrypted = timeout(HANDSHAKE_TIMEOUT, keys.accept(socket)).await.ok()?.ok()?;
        let caller = keys.check_caller(encrypted.get_ref().1.peer_certificates(), &peer.name, peer.kind());
        let mut builder = h2::server::Builder::new();
        builder.max_concurrent_streams(1).max_header_list_size(MAX_HEADER_BYTES);
        // Any other holder of a certificate gets only enough memory to be told why it is rejected.
        if caller.is_ok() {
            Socket::add_buffer(encrypted.get_mut().0);
            builder
                .initial_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .max_frame_size(TRANSPORT_FRAME_BYTES);
        }
        let opening = builder.handshake(Transport::new(encrypted.into()));
        let mut server = timeout(HANDSHAKE_TIMEOUT, opening).await.ok()?.ok()?;
        let (request, respond) = timeout(HANDSHAKE_TIMEOUT, server.accept()).await.ok()??.ok()?;
        let pings = server.ping_pong()?;
        let driver = poll_fn(move |context| server.poll_closed(context)).map(drop).boxed().fuse();
        let (head, body) = request.into_parts();
        let mut call = Self { http: Http { driver, pings, meter }, respond, reader: Reader::new(body) };
        if caller.is_err() {
            call.reader.limit_frames(MAX_HELLO_BYTES);
        }
        let greeting = async {
            let service = Service::ALL.into_iter().find(|service| service.path() == head.uri.path());
            let service = service.ok_or_else(|| Status::unimplemented(""))?;
            let hello = call.http.read_hello(&mut call.reader).await?;
            let peer_identity = introduction.check(&hello, service.protocol(), std::slice::from_ref(peer))?;
            caller.map_err(|error| Status::permission_denied(format!("{error}: {}", peer.name)))?;
            Ok(Greeting { service, role: Role::read(&head.headers), version: peer_identity.version })
        };
        let greeting = greeting.await;
        Some((call, greeting))
    }

    /// Answers with this node's hello. `None` if the caller has gone.
    pub(super) fn admit(mut self, handshake: &Handshake, greeting: Greeting) -> Option<Connection> {
        let Greeting { service, role, version } = greeting;
        let mut response = Response::new(());
        role.write(response.headers_mut());
        let mut stream = self.respond.send_response(response, false).ok()?;
        stream.send_data(frame::hello(&handshake.introduction.hello(service.protocol())), false).ok()?;
        Some(Connection { version, role, http: self.http, stream, reader: self.reader })
    }

    /// Rejects the call, and gives the caller time to read why.
    pub(super) async fn refuse(mut self, status: Status) {
        if self.respond.send_response(status.into_http(), true).is_ok() {
            let _ = timeout(HANDSHAKE_TIMEOUT, &mut self.http.driver).await;
        }
    }
}

impl Running {
    /// Completes when nothing has arrived for `timeout`. Heartbeats are also sent to `main`, if there is one.
    pub(super) async fn until_silent(&mut self, timeout: Duration, main: Option<&Outbox>) {
        let outboxes: Vec<_> = [&self.outbox].into_iter().chain(main).collect();
        liveness::until_silent(&self.meter, &mut self.pings, &outboxes, timeout).await;
    }

    /// Ends an incoming call after the queued messages, and gives the caller time to read `status`.
    pub(super) async fn end(mut self, status: Status) {
        self.outbox.push(Outgoing::End(status), 0);
        self.outbox.close();
        let _ = timeout(HANDSHAKE_TIMEOUT, &mut self.driver).await;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.outbox.close();
        self.writer.abort();
        self.driver.abort();
    }
}

impl Http {
    async fn connect(
        handshake: &Handshake,
        address: &str,
    ) -> Result<(Self, h2::client::SendRequest<Pieces>), Status> {
        let (Handshake { keys, peer, .. }, meter) = (handshake, Meter::new(&handshake.congestion));
        let stream = TcpStream::connect(address).await.map_err(unavailable)?;
        let mut socket = Socket::unbuffered(stream, meter.clone()).map_err(unavailable)?;
        Socket::add_buffer(&mut socket);
        let encrypted = keys.encrypt(&peer.name, peer.kind(), socket).await.map_err(unavailable)?;
        let opening = h2::client::Builder::new()
            .enable_push(false)
            .initial_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(TRANSPORT_FRAME_BYTES)
            .handshake(Transport::new(encrypted.into()));
        let (client, mut connection) = opening.await.map_err(unavailable)?;
        let pings = connection.ping_pong().expect("taken only here");
        Ok((Self { driver: connection.map(drop).boxed().fuse(), pings, meter }, client))
    }

    /// Does the connection's I/O until `step` completes. `None` if that takes too long.
    async fn drive<T>(&mut self, step: impl Future<Output = T>) -> Option<T> {
        let mut step = pin!(step);
        let driven = poll_fn(|context| {
            // When the connection ends, its streams fail.
            let _ = self.driver.poll_unpin(context);
            step.as_mut().poll(context)
        });
        timeout(HANDSHAKE_TIMEOUT, driven).await.ok()
    }

    async fn read_hello(&mut self, reader: &mut Reader) -> Result<Hello, Status> {
        let first = self.drive(reader.next()).await;
        match first
            .ok_or_else(|| status::new(Code::DeadlineExceeded, message!("mirror-link-hello-timeout")))??
        {
            Inbound::Hello(hello) => Ok(hello),
            _ => Err(status::new(Code::InvalidArgument, message!("mirror-link-hello-expected"))),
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
