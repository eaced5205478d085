//! Accepts the peer's connections, and passes their messages to the handlers.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::{Stream, TryStreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

use super::frame::{Outbox, queue};
use super::liveness::until_silent;
use super::{
    CONNECTION_WINDOW_BYTES, EncodedHandler, EncodedIncoming, Handshake, KEEPALIVE_INTERVAL,
    KEEPALIVE_TIMEOUT, MAX_FRAME_BYTES, MAX_TIMEOUT_DOUBLINGS, MirrorSetupError, MirrorStatus,
    STREAM_WINDOW_BYTES, Sender, Service, ServiceHandlers, TRANSPORT_FRAME_BYTES,
};
use gemel_message::{Message, message};
use gemel_peer::link::{HANDSHAKE_TIMEOUT, root_cause};
use gemel_peer::messages::MirrorFrame;
use gemel_peer::messages::mirror_server::{Mirror, MirrorServer};
use gemel_peer::metered::Meter;

/// The gRPC service. It exchanges hellos, then hands each connection's streams to the data thread.
struct MirrorService {
    greeting: Arc<Handshake>,
    mirrors: mpsc::Sender<Accepted>,
    forwards: Option<mpsc::Sender<Accepted>>,
    meters: Meters,
}

/// The meter of each connection of a listener, by client address. A lock because the transport's types must be `Send`.
#[derive(Clone, Default)]
struct Meters(Arc<Mutex<BTreeMap<Option<SocketAddr>, Meter>>>);

impl Meters {
    fn of(&self, caller: Option<SocketAddr>) -> Meter {
        let mut meters = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        meters.retain(|_, meter| !meter.is_detached());
        meters.entry(caller).or_default().clone()
    }
}

/// A connection from the peer, after the exchange of hellos.
struct Accepted {
    address: String,
    incoming: Streaming<MirrorFrame>,
    outbox: Outbox,
    /// The negotiated protocol version.
    version: u32,
    meter: Meter,
    /// The connection is dead after receiving nothing for this long.
    silence: Duration,
}

/// Starts listening.
pub(super) fn start(
    greeting: &Arc<Handshake>,
    listeners: Vec<TcpListener>,
    users: &ServiceHandlers,
) -> Result<Vec<AbortHandle>, MirrorSetupError> {
    let failed = |error: &dyn std::error::Error| MirrorSetupError(Message::plain(root_cause(error)));
    let mut tasks = Vec::new();
    let mut take = |user: &super::ServiceHandler| {
        let (sender, accepted) = mpsc::channel(1);
        let taking = accept_connections(accepted, user.handler.clone(), user.status.clone());
        tasks.push(tokio::task::spawn_local(taking).abort_handle());
        sender
    };
    let (mirrors, forwards) = (take(&users.mirrors), users.forwards.as_ref().map(&mut take));
    for listener in listeners {
        let listener = tokio::net::TcpListener::from_std(listener).map_err(|error| failed(&error))?;
        let mut server = Server::builder()
            .tls_config(greeting.keys.server())
            .map_err(|error| failed(&error))?
            .max_concurrent_streams(2)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(TRANSPORT_FRAME_BYTES)
            .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
            .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT));
        let meters = Meters::default();
        let service = MirrorService {
            meters: meters.clone(),
            greeting: greeting.clone(),
            mirrors: mirrors.clone(),
            forwards: forwards.clone(),
        };
        let service = MirrorServer::new(service).max_decoding_message_size(MAX_FRAME_BYTES);
        // Without this, responses wait for the ACK of earlier ones. The server's own setting applies only to listeners
        // it creates.
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        let incoming = incoming.map_ok(move |stream| meters.of(stream.peer_addr().ok()).attach(stream));
        let serving = server.add_service(service).serve_with_incoming(incoming);
        let task = tokio::spawn(async move {
            if let Err(error) = serving.await {
                tracing::error!(%error, "stopped accepting mirror connections");
            }
        });
        tasks.push(task.abort_handle());
    }
    Ok(tasks)
}

type Answers = Pin<Box<dyn Stream<Item = Result<MirrorFrame, Status>> + Send>>;

#[tonic::async_trait]
impl Mirror for MirrorService {
    type CarryStream = Answers;
    type ForwardStream = Answers;

    async fn carry(
        &self,
        request: Request<Streaming<MirrorFrame>>,
    ) -> Result<Response<Self::CarryStream>, Status> {
        self.greet(request, Service::Mirrors, &self.mirrors).await
    }

    async fn forward(
        &self,
        request: Request<Streaming<MirrorFrame>>,
    ) -> Result<Response<Self::ForwardStream>, Status> {
        let unsupported = || Status::unimplemented(message!("mirror-link-no-forwarding"));
        let taken = self.forwards.as_ref().ok_or_else(unsupported)?;
        self.greet(request, Service::Forwards, taken).await
    }
}

impl MirrorService {
    async fn greet(
        &self,
        request: Request<Streaming<MirrorFrame>>,
        service: Service,
        taken: &mpsc::Sender<Accepted>,
    ) -> Result<Response<Answers>, Status> {
        let Handshake { introduction, keys, peer, .. } = &*self.greeting;
        let certificates = request.peer_certs();
        let address = request.remote_addr().map(|address| address.to_string()).unwrap_or_default();
        let meter = self.meters.of(request.remote_addr());
        let mut incoming = request.into_inner();
        let first = timeout(HANDSHAKE_TIMEOUT, incoming.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded(message!("mirror-link-hello-timeout")))??;
        let hello = first.and_then(|frame| frame.hello);
        let hello = hello.ok_or_else(|| Status::invalid_argument(message!("mirror-link-hello-expected")))?;
        let greeted = introduction.check(&hello, service.protocol(), std::slice::from_ref(peer))?;
        let certificates = certificates.as_ref().map(|certificates| certificates.as_slice());
        keys.check_caller(certificates, &greeted.name, greeted.kind)
            .map_err(|error| Status::permission_denied(format!("{error}: {}", greeted.name)))?;
        let (outbox, frames) = queue(introduction.hello(service.protocol()));
        let silence = match service {
            // The client applies the real timeout: nothing on this node waits for this connection.
            Service::Mirrors => self.greeting.timeout * (1 << MAX_TIMEOUT_DOUBLINGS),
            Service::Forwards => self.greeting.timeout,
        };
        let accepted = Accepted { address, incoming, outbox, version: greeted.version, meter, silence };
        let handed = taken.send(accepted).await;
        handed.map_err(|_| Status::unavailable(message!("mirror-link-node-stopping")))?;
        Ok(Response::new(Box::pin(frames)))
    }
}

/// Reads from the peer's newest connection, and closes older ones.
async fn accept_connections(
    mut accepted: mpsc::Receiver<Accepted>,
    handler: Rc<dyn EncodedHandler>,
    status: Rc<RefCell<MirrorStatus>>,
) {
    let mut newest = None;
    while let Some(call) = accepted.recv().await {
        let (keep, over) = oneshot::channel();
        // Dropping the previous sender ends the previous connection.
        newest.replace(keep);
        let address = call.address.clone();
        status.borrow_mut().from_peer.address = Some(address.clone());
        let (handler, status) = (handler.clone(), status.clone());
        tokio::task::spawn_local(async move {
            let reason = call.read(&*handler, over).await;
            tracing::warn!(address, reason, "connection from the peer closed");
            let from_peer = &mut status.borrow_mut().from_peer;
            from_peer.reason = message!("mirror-link-closed-at", address, reason).into();
            from_peer.address.take_if(|present| *present == address);
        });
    }
}

impl Accepted {
    /// Reads until the connection ends, and returns the reason.
    async fn read(self, handler: &dyn EncodedHandler, over: oneshot::Receiver<()>) -> String {
        let Self { mut incoming, outbox, version, meter, silence, .. } = self;
        let outbox = Rc::new(outbox);
        let receiver = handler.accept(Sender { outbox: outbox.clone(), version });
        let (is_dead, dead) = oneshot::channel();
        let watching = async {
            until_silent(&meter, &outbox, silence).await;
            drop(is_dead);
            std::future::pending().await
        };
        // The handling of a message is never cancelled midway.
        let status = tokio::select! {
            status = read(&mut incoming, &*receiver, &outbox, over, dead) => status,
            never = watching => never,
        };
        let reason = status.message().to_owned();
        outbox.end(Some(status));
        reason
    }
}

async fn read(
    incoming: &mut Streaming<MirrorFrame>,
    receiver: &dyn EncodedIncoming,
    outbox: &Outbox,
    mut over: oneshot::Receiver<()>,
    mut dead: oneshot::Receiver<()>,
) -> Status {
    loop {
        let frame = tokio::select! {
            biased;
            _ = &mut over => return Status::aborted(message!("mirror-link-replaced")),
            _ = &mut dead => return Status::unavailable(message!("mirror-link-timed-out")),
            frame = incoming.message() => frame,
        };
        let frame = match frame {
            Ok(Some(frame)) => frame,
            Ok(None) => return Status::ok(message!("mirror-link-closed-by-peer")),
            Err(status) => return status,
        };
        if frame.hello.is_some() {
            return Status::invalid_argument(message!("mirror-link-second-hello"));
        }
        for message in frame.messages {
            if receiver.applies_backpressure() {
                outbox.room().await;
            }
            if over.try_recv() == Err(oneshot::error::TryRecvError::Closed) {
                return Status::aborted(message!("mirror-link-replaced"));
            }
            if let Err(error) = receiver.receive(message.into_bytes()).await {
                return Status::invalid_argument(message!("mirror-link-invalid-message", error));
            }
        }
    }
}
