//! Dials the peer, and sends this node's mirrored writes or forwarded commands over the connection.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use tokio::sync::oneshot;
use tonic::{Code, Status};

use super::accept::second_hello;
use super::connection::{Connection, LANE_SLOTS, Role, spawn_lane};
use super::dispatch::{Dispatcher, LaneKind};
use super::forwards::{ForwardHandler, Forwards};
use super::frame::{Inbound, Outbox};
use super::transport::Ending;
use super::{
    Handler, Handshake, MAX_TIMEOUT_DOUBLINGS, MirrorHandler, MirrorStatus, RejectionCallback, Service,
};
use gemel_base::woken::when_woken;
use gemel_message::message;
use gemel_mirror::{FromReplica, ReplicaLink, ToReplica, WireError};
use gemel_peer::link::{LinkFailure, MAX_REDIAL_DELAY, MIN_REDIAL_DELAY};
use gemel_peer::status;
use gemel_peer::tls::until_authority_is_replaced;
use gemel_scsi::forward::message::FromServing;
use gemel_threads::IoThreads;

/// Keeps a connection to the peer, redialing as needed.
pub(super) struct Dialer {
    pub(super) greeting: Arc<Handshake>,
    pub(super) handler: Handler,
    pub(super) status: Rc<RefCell<MirrorStatus>>,
    pub(super) tell_refused: RejectionCallback,
}

/// An established connection. Dropping it notifies the handler, however it ended.
struct Connected<'a> {
    caller: &'a Dialer,
    link: Rc<Link>,
}

/// Sends to the replica while the main connection is open. Never blocks.
struct Link {
    outbox: Outbox,
    /// `None` once the connection has ended.
    dispatcher: RefCell<Option<Dispatcher>>,
    threads: IoThreads,
}

impl Dialer {
    pub(super) async fn run(self) {
        let addresses = self.greeting.peer.mirror_addresses();
        let mut wait = MIN_REDIAL_DELAY;
        // Each failure is reported once, until a connection has been established.
        let mut said = BTreeSet::new();
        // Consecutive connections that timed out early. If that happens on every address, the peer is slow and the
        // links are not dead.
        let mut timeouts = 0;
        // Hosts must repeat the forwarded commands that are under way.
        let mut steering = self.greeting.health.steering(self.handler.service() == Service::Mirrors);
        for (index, address) in addresses.iter().enumerate().cycle() {
            let began = Instant::now();
            let doublings = (timeouts / addresses.len() as u32).min(MAX_TIMEOUT_DOUBLINGS);
            let silence = self.greeting.timeout * (1 << doublings);
            let ended = tokio::select! {
                biased;
                () = when_woken(until_authority_is_replaced(&self.greeting.keys)) => {
                    Err(LinkFailure::unreachable(message!("mirror-link-replaced")))
                }
                () = when_woken(steering.until_better(address)) => {
                    Err(LinkFailure::unreachable(message!("mirror-link-left-for-better")))
                }
                ended = self.call(&addresses, index, silence) => ended,
            };
            let trouble = ended.err().unwrap_or_else(|| {
                timeouts += 1;
                let seconds = format!("{:.1}", silence.as_secs_f64());
                LinkFailure::unreachable(message!("mirror-link-nothing-received", seconds))
            });
            if began.elapsed() >= STABLE {
                timeouts = 0;
            }
            let LinkFailure { reason, is_refusal } = trouble.at(address);
            let was_connected = {
                let to_peer = &mut self.status.borrow_mut().to_peer;
                to_peer.reason.clone_from(&reason);
                to_peer.is_refused = is_refusal;
                to_peer.address.take().is_some()
            };
            if was_connected {
                said.clear();
            }
            if said.insert(reason.to_string()) {
                let (peer, service) = (&self.greeting.peer.name, self.handler.service().name());
                tracing::warn!(%peer, service, reason = reason.as_str(), "no connection to the peer");
                if is_refusal {
                    (self.tell_refused)(service, &reason);
                }
            }
            if was_connected && began.elapsed() > MAX_REDIAL_DELAY {
                wait = MIN_REDIAL_DELAY; // try the other address at once
            } else {
                tokio::time::sleep(wait).await;
                wait = (wait * 2).min(MAX_REDIAL_DELAY);
            }
        }
    }

    /// Runs one connection. Returns `Ok` if it received nothing for `silence`, and an error if it ended otherwise.
    async fn call(&self, addresses: &[String], index: usize, silence: Duration) -> Result<(), LinkFailure> {
        let (address, service) = (&addresses[index], self.handler.service());
        let role = match service {
            Service::Mirrors => Role::Main { session: RandomState::new().hash_one(address) },
            Service::Forwards => Role::Single,
        };
        let connection = Connection::dial(&self.greeting, address, service, role).await?;
        {
            let to_peer = &mut self.status.borrow_mut().to_peer;
            (to_peer.address, to_peer.is_refused) = (Some(address.clone()), false);
        }
        let outbox = Outbox::default();
        let connected = Connected::begin(self, outbox.clone(), connection.version);
        let handler = match &self.handler {
            Handler::Mirrors(handler) => &**handler,
            Handler::Forwards(handler) => {
                return read_forwarded(
                    &**handler,
                    Forwards::start(connection, outbox, silence, FromServing::decode),
                )
                .await;
            }
        };
        let mut connection = connection.start(&outbox, None);
        let running = connection.run((silence, None), |inbound| connected.handle(handler, inbound), |_| true);
        let beside = futures::future::join(
            connected.keep_lanes(role, addresses, index),
            self.excuse_congestion(handler),
        );
        tokio::select! {
            biased;
            ending = running => outcome_of(ending),
            (never, _) = when_woken(beside) => match never {},
        }
    }

    /// Stands in for the peer's heartbeats while a flooded link may be losing them.
    async fn excuse_congestion(&self, handler: &dyn MirrorHandler) -> Infallible {
        loop {
            tokio::time::sleep(super::liveness::TICK).await;
            if self.greeting.congestion.is_recent() {
                handler.flooded();
            }
        }
    }
}

impl<'a> Connected<'a> {
    fn begin(caller: &'a Dialer, outbox: Outbox, version: u32) -> Self {
        let dispatcher = RefCell::new(Some(Dispatcher::new(outbox.clone())));
        let link = Rc::new(Link { outbox, dispatcher, threads: IoThreads::current() });
        match &caller.handler {
            Handler::Mirrors(handler) => handler.connected(link.clone()),
            Handler::Forwards(handler) => handler.connected(Rc::new(link.outbox.clone()), version),
        }
        Self { caller, link }
    }

    fn handle(&self, handler: &dyn MirrorHandler, inbound: Inbound<'_>) -> Result<(), Status> {
        let invalid = |error: WireError| {
            status::new(
                Code::InvalidArgument,
                message!("mirror-link-invalid-response", error = error.to_string()),
            )
        };
        match inbound {
            Inbound::Hello(_) => return Err(second_hello()),
            Inbound::Receipt(receipt) => self.link.dispatch(|to| to.handle_receipt(receipt)),
            Inbound::Heartbeat => handler.heartbeat(),
            Inbound::Message { start, .. } => handler.received(FromReplica::decode(start).map_err(invalid)?),
        }
        Ok(())
    }

    /// Keeps the lanes of a session open: a bulk lane for each link or I/O thread, whichever are more, and with I/O
    /// threads one for small messages. `main` is the index of the main connection's address.
    async fn keep_lanes(&self, role: Role, addresses: &[String], main: usize) -> Infallible {
        if let Role::Main { session } = role {
            let thread_count = self.link.threads.all().len();
            let bulk_count = addresses.len().max(thread_count).min(MAX_BULK_LANES);
            let bulk =
                (0..bulk_count).map(|slot| (LaneKind::Bulk, &addresses[(main + slot) % addresses.len()]));
            let small = (thread_count > 0).then_some((LaneKind::Small, &addresses[main]));
            let lanes = (0..).zip(bulk.chain(small));
            join_all(lanes.map(|(slot, (kind, address))| self.keep_lane(session, slot, kind, address))).await;
        }
        std::future::pending().await
    }

    /// Dials a lane at `home`, or at a better address while there is one, and again whenever it has ended. The session does not
    /// depend on it.
    async fn keep_lane(&self, session: u64, mut lane: u64, kind: LaneKind, home: &str) -> Infallible {
        let (health, mut wait) = (&self.caller.greeting.health, MAX_REDIAL_DELAY);
        loop {
            let (address, began) = (health.choose(home), Instant::now());
            let use_and_wait = async {
                self.use_lane(session, lane, kind, &address).await;
                if began.elapsed() >= STABLE {
                    wait = MAX_REDIAL_DELAY;
                }
                tokio::time::sleep(wait).await;
            };
            wait = tokio::select! {
                biased;
                () = use_and_wait => (wait * 2).min(STABLE),
                () = when_woken(health.until_choice_changes(home, &address)) => MAX_REDIAL_DELAY,
            };
            self.link.dispatch(|to| to.handle_lane_closed(lane));
            lane += LANE_SLOTS;
        }
    }

    /// Dropping the future closes the lane's connection.
    async fn use_lane(&self, session: u64, lane: u64, kind: LaneKind, address: &str) {
        let (greeting, role) = (&self.caller.greeting, Role::Lane { session, lane });
        let Ok(connection) = Connection::dial(greeting, address, Service::Mirrors, role).await else {
            return;
        };
        let (outbox, (_keep, over)) = (Outbox::default(), oneshot::channel());
        self.link.dispatch(|to| to.handle_lane_opened(lane, kind, outbox.clone()));
        // Half the timeout leaves time to send its messages again before mirroring is suspended.
        let silence = greeting.timeout / 2;
        let _ = spawn_lane(lane, move || run_lane(connection, outbox, silence, over)).await;
        self.link.dispatch(|to| to.handle_lane_closed(lane));
        tracing::info!(address, lane, "an additional mirror connection closed");
    }
}

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        // Anything still sent on this link is dropped.
        self.link.outbox.close();
        self.link.dispatcher.take();
        match &self.caller.handler {
            Handler::Mirrors(handler) => handler.disconnected(),
            Handler::Forwards(handler) => handler.disconnected(),
        }
    }
}

impl Link {
    fn dispatch(&self, event: impl FnOnce(&mut Dispatcher)) {
        if let Some(dispatcher) = &mut *self.dispatcher.borrow_mut() {
            event(dispatcher);
        }
    }
}

impl ReplicaLink for Link {
    fn send(&self, message: ToReplica) {
        self.dispatch(|to| to.send(message, self.threads.is_loaded()));
    }
}

/// Passes the responses to forwarded commands to the handler. Ends as [`Dialer::call`] does.
async fn read_forwarded(
    handler: &dyn ForwardHandler,
    forwards: Forwards<FromServing>,
) -> Result<(), LinkFailure> {
    loop {
        match forwards.next().await {
            Ok(answer) => handler.received(answer),
            Err(ending) => return outcome_of(ending),
        }
    }
}

fn outcome_of(ending: Ending) -> Result<(), LinkFailure> {
    match ending {
        Ending::Silence => Ok(()),
        Ending::Closed(status) => Err(status.into()),
        Ending::Invalid(status) => Err(LinkFailure::refused(status::message(&status))),
    }
}

/// Sends on a lane until it fails or `over` completes. A lane receives only heartbeats.
async fn run_lane(connection: Connection, outbox: Outbox, silence: Duration, over: oneshot::Receiver<()>) {
    let mut connection = connection.start(&outbox, None);
    let handle = |inbound: Inbound<'_>| {
        matches!(inbound, Inbound::Heartbeat).then_some(()).ok_or_else(|| Status::aborted(""))
    };
    tokio::select! {
        biased;
        _ = when_woken(over) => {}
        _ = connection.run((silence, None), handle, |_| true) => {}
    }
}

const MAX_BULK_LANES: usize = 4;
const _: () = assert!(MAX_BULK_LANES < LANE_SLOTS as usize);
/// A connection that lasted this long did not end because the timeout is too short.
const STABLE: Duration = Duration::from_secs(30);
