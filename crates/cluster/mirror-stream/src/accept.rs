//! Accepts the peer's connections, and passes their messages to the handlers.
//!
//! Until the peer has been recognized, a connection counts toward its address's limit and needs one of the [`Slots`].

use std::cell::RefCell;
use std::convert::Infallible;
use std::net::{SocketAddr, TcpListener};
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::connection::{Call, Connection, Role, spawn_lane};
use super::dispatch::LANE_BYTES;
use super::forwards::Forwards;
use super::frame::{Inbound, Outbox, Outgoing};
use super::merge::{Inbox, Merger};
use super::transport::Ending;
use super::{
    ForwardHandler, Handler, Handshake, MAX_TIMEOUT_DOUBLINGS, MirrorHandler, MirrorSetupError, Service,
    ServiceHandler,
};
use gemel_admission::{ConnectionLimiter, Slots};
use gemel_base::buffer::BufferPool;
use gemel_base::woken::when_woken;
use gemel_message::{Message, message};
use gemel_mirror::{FromReplica, ToReplica};
use gemel_peer::link::{HANDSHAKE_TIMEOUT, MIN_REDIAL_DELAY, root_cause};
use gemel_peer::tls::until_authority_is_replaced;
use gemel_peer::{probe, status};
use gemel_scsi::forward::message::ToServing;

/// The connections of one listener that have not been admitted or rejected yet.
const MAX_HANDSHAKES: usize = 128;
/// How long they may take: TLS, HTTP/2, the request and the hello together.
const GREETING_TIMEOUT: Duration = HANDSHAKE_TIMEOUT.saturating_mul(4);

/// The state that all listeners share. Dropping it ends the accepted connections.
struct Server {
    greeting: Arc<Handshake>,
    buffers: BufferPool,
    /// Each service, and a sender whose drop ends its newest connection.
    services: Vec<(ServiceHandler, RefCell<Option<oneshot::Sender<()>>>)>,
    /// The newest mirror session.
    session: RefCell<Weak<Session>>,
}

/// The connections that carry the peer's mirrored writes.
struct Session {
    /// The role of its main connection.
    role: Role,
    /// The queues of its main connection.
    inbox: Inbox,
    outbox: Outbox,
    merger: RefCell<Merger>,
    buffers: BufferPool,
    /// A connection is dead after receiving nothing for this long.
    silence: Duration,
}

/// Starts listening.
pub(super) fn start(
    greeting: &Arc<Handshake>,
    listeners: Vec<TcpListener>,
    services: &[ServiceHandler],
    buffers: BufferPool,
) -> Result<Vec<AbortHandle>, MirrorSetupError> {
    let services = services.iter().map(|service| (service.clone(), RefCell::default())).collect();
    let server =
        Rc::new(Server { greeting: greeting.clone(), buffers, services, session: RefCell::default() });
    let listeners: Result<Vec<_>, _> = listeners.into_iter().map(tokio::net::TcpListener::from_std).collect();
    let listeners = listeners.map_err(|error| MirrorSetupError(Message::plain(root_cause(&error))))?;
    let spawn = |listener| gemel_threads::spawn_local(listen(server.clone(), listener)).abort_handle();
    let closing = gemel_threads::spawn_local(close_after_rotations(server.clone())).abort_handle();
    Ok(listeners.into_iter().map(spawn).chain([closing]).collect())
}

async fn close_after_rotations(server: Rc<Server>) {
    loop {
        until_authority_is_replaced(&server.greeting.keys).await;
        server.services.iter().for_each(|(_, newest)| drop(newest.take()));
    }
}

async fn listen(server: Rc<Server>, listener: tokio::net::TcpListener) {
    let (slots, limiter) = (Slots::new(MAX_HANDSHAKES), ConnectionLimiter::default());
    loop {
        match listener.accept().await {
            Ok((stream, address)) => {
                let Some(permit) = limiter.enter(address.ip().to_canonical()) else { continue };
                let slot = slots.take(address.ip(), GREETING_TIMEOUT);
                let answering = answer(Rc::downgrade(&server), server.greeting.clone(), stream, address);
                gemel_threads::spawn_local(async move {
                    slot.run(answering).await;
                    drop(permit);
                });
            }
            // The process may be out of file descriptors.
            Err(_) => tokio::time::sleep(MIN_REDIAL_DELAY).await,
        }
    }
}

/// Answers a probe. Checks any other caller, and either hands its connection to the server or rejects it.
async fn answer(server: Weak<Server>, handshake: Arc<Handshake>, mut stream: TcpStream, address: SocketAddr) {
    if timeout(HANDSHAKE_TIMEOUT, probe::answer(&mut stream)).await.unwrap_or(true) {
        return;
    }
    let Some((call, greeting)) = Call::accept(&handshake, stream).await else { return };
    let admitted = greeting.and_then(|greeting| {
        let server = server
            .upgrade()
            .ok_or_else(|| status::new(Code::Unavailable, message!("mirror-link-node-stopping")))?;
        let index = server.services.iter().position(|(user, _)| user.handler.service() == greeting.service);
        let index =
            index.ok_or_else(|| status::new(Code::Unimplemented, message!("mirror-link-no-forwarding")))?;
        let lane = match greeting.role {
            Role::Lane { session, lane } if greeting.service == Service::Mirrors => {
                let newest = server.session.borrow().upgrade();
                let session = newest.filter(|newest| newest.role == Role::Main { session });
                Some((session.ok_or_else(replaced)?, lane))
            }
            _ => None,
        };
        Ok((server, greeting, index, lane))
    });
    let (server, greeting, index, lane) = match admitted {
        Ok(admitted) => admitted,
        Err(status) => return call.refuse(status).await,
    };
    match (call.admit(&handshake, greeting), lane) {
        (Some(connection), Some((session, lane))) => session.add_lane(connection, lane),
        (Some(connection), None) => server.serve(index, connection, address.to_string()),
        (None, _) => {}
    }
}

impl Server {
    /// Reads from the newest connection of the service at `index`, and closes the previous one.
    fn serve(&self, index: usize, connection: Connection, address: String) {
        let (ServiceHandler { handler, status }, newest) = &self.services[index];
        let ((keep, over), status) = (oneshot::channel(), status.clone());
        newest.replace(Some(keep));
        status.borrow_mut().from_peer.address = Some(address.clone());
        let (role, version, outbox) = (connection.role, connection.version, Outbox::default());
        let note_end = move |ending: &Status| {
            let reason = status::message(ending);
            tracing::warn!(address, reason = reason.as_str(), "connection from the peer closed");
            let from_peer = &mut status.borrow_mut().from_peer;
            from_peer.reason = message!("mirror-link-closed-at", address, reason);
            from_peer.address.take_if(|present| *present == address);
        };
        let timeout = self.greeting.timeout;
        match handler.clone() {
            Handler::Mirrors(handler) => {
                let (connection, inbox) =
                    (connection.start(&outbox, Some(self.buffers.clone())), Inbox::default());
                let merger = RefCell::new(Merger::new(inbox.clone(), outbox.clone()));
                // The client applies the real timeout: nothing on this node waits for these connections.
                let (silence, buffers) = (timeout * (1 << MAX_TIMEOUT_DOUBLINGS), self.buffers.clone());
                let session = Rc::new(Session { role, inbox, outbox, merger, buffers, silence });
                self.session.replace(Rc::downgrade(&session));
                gemel_threads::spawn_local(async move {
                    let mut connection = connection;
                    let ending = session.run(handler, &mut connection, over).await;
                    note_end(&ending);
                    connection.end(ending).await;
                })
            }
            Handler::Forwards(handler) => gemel_threads::spawn_local(async move {
                let forwards = Forwards::start(connection, outbox.clone(), timeout, ToServing::decode);
                let ending = tokio::select! {
                    biased;
                    _ = over => replaced(),
                    Err(status) = execute_forwarded(&*handler, &forwards, outbox, version) => status,
                };
                note_end(&ending);
                forwards.end(ending);
            }),
        };
    }
}

impl Session {
    /// Delivers messages until the main connection ends or `over` completes, and returns the reason.
    async fn run(
        self: Rc<Self>,
        handler: Rc<dyn MirrorHandler>,
        connection: &mut Connection,
        over: oneshot::Receiver<()>,
    ) -> Status {
        let mut delivering = gemel_threads::spawn_local(self.clone().deliver(handler, over));
        let ending = tokio::select! {
            biased;
            _ = when_woken(&mut delivering) => return replaced(),
            ending = decode(connection, (self.silence, None), &self.inbox) => ending,
        };
        // What has arrived is still delivered, and must not wait for the peer to read its responses.
        self.inbox.close();
        self.outbox.close();
        let _ = delivering.await;
        ending
    }

    async fn deliver(self: Rc<Self>, handler: Rc<dyn MirrorHandler>, over: oneshot::Receiver<()>) {
        let outbox = self.outbox.clone();
        let receiver = handler.accept(Box::new(move |answer| {
            match answer {
                FromReplica::Durable { .. } => outbox.push(Outgoing::Answer(answer), size_of::<Outgoing>()),
                // Only encoding tells the size of the others.
                _ => outbox.send(vec![answer.encode()]),
            }
        }));
        let mut over = pin!(when_woken(over));
        let mut messages = futures::stream::poll_fn(|context| match over.as_mut().poll(context) {
            Poll::Ready(_) => Poll::Ready(None),
            Poll::Pending if !self.outbox.has_room(context, MAX_BACKLOG_BYTES) => Poll::Pending,
            Poll::Pending => self.merger.borrow_mut().poll_next(context),
        });
        receiver.receive_all(&mut messages).await;
    }

    fn add_lane(&self, connection: Connection, lane: u64) {
        let (inbox, main, buffers) = (Inbox::default(), self.outbox.clone(), self.buffers.clone());
        let (over, silence) = (self.merger.borrow_mut().add_lane(lane, inbox.clone()), self.silence);
        drop(spawn_lane(lane, move || async move {
            let mut connection = connection.start(&Outbox::default(), Some(buffers));
            let ending = tokio::select! {
                biased;
                _ = when_woken(over) => replaced(),
                ending = decode(&mut connection, (silence, Some(main)), &inbox) => ending,
            };
            inbox.close();
            tracing::info!(lane, reason = ending.message(), "an additional connection from the peer closed");
            connection.end(ending).await;
        }));
    }
}

/// Decodes the messages of a mirror connection, which verifies their checksums, and queues them.
async fn decode(connection: &mut Connection, liveness: (Duration, Option<Outbox>), inbox: &Inbox) -> Status {
    let handle = |inbound: Inbound<'_>| match inbound {
        Inbound::Hello(_) => Err(second_hello()),
        Inbound::Message { start, blocks, positions } => {
            let message = ToReplica::decode_split(start, blocks).map_err(invalid)?;
            let bytes = start.len().max(message.size_bytes() as usize);
            inbox.push((message, positions), bytes);
            Ok(())
        }
        Inbound::Heartbeat | Inbound::Receipt(_) => Ok(()),
    };
    connection.run(liveness, handle, |context| inbox.has_room(context, LANE_BYTES)).await.into_status()
}

/// Passes forwarded commands to the handler. None has to wait, because the sender limits them and their responses.
async fn execute_forwarded(
    handler: &dyn ForwardHandler,
    forwards: &Forwards<ToServing>,
    outbox: Outbox,
    version: u32,
) -> Result<Infallible, Status> {
    let receiver = handler.accept(Rc::new(move |answer| outbox.send(answer.encode())), version);
    loop {
        receiver.receive(forwards.next().await.map_err(Ending::into_status)?).map_err(invalid)?;
    }
}

pub(super) fn replaced() -> Status {
    status::new(Code::Aborted, message!("mirror-link-replaced"))
}

pub(super) fn second_hello() -> Status {
    status::new(Code::InvalidArgument, message!("mirror-link-second-hello"))
}

pub(super) fn invalid(error: impl ToString) -> Status {
    status::new(Code::InvalidArgument, message!("mirror-link-invalid-message", error = error.to_string()))
}

/// No further message is delivered while more than this many bytes of responses are queued.
const MAX_BACKLOG_BYTES: usize = 4 << 20;
