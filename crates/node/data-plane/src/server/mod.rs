//! The server for hosts: sockets and tasks around the state machines of iSCSI and NVMe/TCP.
//!
//! One task per listener and one per connection, all on the ordering thread. Under load, a connection's socket and
//! state machine move to an I/O thread. The server limits the number of sessions, the number and duration of logins in
//! progress, and the memory for data in flight. Logins and discovery sessions, which anyone may start, are shared fairly
//! between source addresses.

mod accepting;
mod ahead;
mod commands;
mod connection;
mod credentials;
mod hosts;
mod linger;
mod listeners;
mod logins;
mod machine;
mod mailbox;
mod nvme;
mod placement;
mod policy;
mod portals;
mod prober;
mod reads;
mod refusals;
mod remote;
mod revocation;
mod stall_detector;
mod targets;
#[cfg(test)]
mod tests;
mod ticket;
mod transfers;
mod transport;
mod writes;

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::{LocalBoxFuture, Shared};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use crate::data::access::Access;
use crate::data::volumes::{Volumes, target_port};
use crate::memory::{available_bytes, command_bytes, max_sessions};
use accepting::Accepted;
use gemel_admission::Shares;
use gemel_base::buffer::BufferPool;
use gemel_base::nqn::is_nqn;
use gemel_base::runtime::RuntimeHandle;
use gemel_iscsi::DataBudget;
use gemel_iscsi::connection::{CloseReason, Connection, ConnectionContext};
use gemel_iscsi::login::{LoginClaim, LoginFailure, LoginRandom, SessionKind, SessionRequest};
use gemel_iscsi::pdu::login::LoginStatus;
use gemel_iscsi::policy::{LoginPolicy, Portal};
use gemel_iscsi::sessions::{Admission, ConnectionId, Sessions};
use gemel_iscsi::settings::TargetSettings;
use gemel_node::config::{Config, IscsiConfig};
use gemel_node::engine::EngineReport;
use gemel_node::event_log::EventReporter;
use gemel_node::last_errors::LastErrors;
use gemel_node::sessions::{LoadReport, SessionReport, SessionsReport, Validity};
use gemel_nvme::queue::Controllers;
use gemel_scsi::identity::TargetPort;
use gemel_service::listen::ListenError;
use hosts::Hosts;
use linger::Lingering;
use logins::Logins;
use mailbox::{Mailbox, Message};
use placement::{Placement, Workers};
use policy::Policy;
pub use portals::OtherNode;
use portals::Portals;
use refusals::{Cause, Refusals};
use stall_detector::{StallDetector, is_stalled_since};
use targets::{Attachment, Device, Target, Targets};
use transport::{Traffic, Transport};

/// The memory guaranteed to each connection's commands: enough for a read or write of 64 KiB.
const GUARANTEE_BYTES: u64 = 128 << 10;
/// How often to check whether this node has stalled.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// How many of those intervals pass between two checks for hosts that cannot fail over.
const STRANDED_CHECK_TICKS: u64 = 10;

/// Maximum discovery sessions. It is below the limit of [`Sessions`], which counts displaced ones until they have ended.
const MAX_DISCOVERIES: usize = 48;
const MAX_DISCOVERIES_OF_ONE_ADDRESS: usize = 16;

/// Maximum sessions of an initiator with a shared target, so that it cannot use up the node's paths.
const MAX_SHARED_SESSIONS: usize = 16;

/// The relative port of floating addresses. It is that of the first node, so that ALL_TG_PT includes it.
const FLOATING_PORT: u16 = 1;

/// The server of one node.
pub struct Server {
    config: IscsiConfig,
    nvme_portals: RefCell<Vec<SocketAddr>>,
    group_tag: u16,
    settings: Rc<TargetSettings>,
    targets: Rc<Targets>,
    /// The normal sessions, until their commands have ended.
    attachments: Rc<RefCell<HashMap<ConnectionId, Rc<Attachment>>>>,
    /// Changes of the access rules whose drains may not have completed.
    revocations: RefCell<Vec<Shared<LocalBoxFuture<'static, ()>>>>,
    controllers: Rc<Controllers<Device>>,
    workers: Rc<Workers>,
    buffers: BufferPool,
    budget: DataBudget,
    sessions: RefCell<Sessions>,
    /// The mailbox and local address of each connection.
    connections: RefCell<HashMap<ConnectionId, (Mailbox, IpAddr)>>,
    next_connection: Cell<u64>,
    logins: Logins,
    /// The admin queues of the NVMe sessions.
    admin_queues: RefCell<HashMap<ConnectionId, nvme::AdminQueue>>,
    /// Connections with a discovery session.
    discovering: RefCell<Shares<ConnectionId>>,
    portals: RefCell<Vec<SocketAddr>>,
    listeners: RefCell<Vec<JoinHandle<()>>>,
    errors: LastErrors,
    /// Notified whenever a connection ends.
    connection_ended: Rc<Notify>,
    /// Sockets of connections that have ended.
    lingering: Lingering,
    is_stopping: Cell<bool>,
    /// Addresses at which new sessions are rejected.
    leaving: RefCell<Vec<IpAddr>>,
    /// Only in a pair, where hosts fail over to another path while this node is stalled.
    stall_detector: Option<StallDetector>,
    counters: Counters,
    refusals: Rc<Refusals>,
    hosts: Rc<Hosts>,
}

#[derive(Default)]
struct Counters {
    logins: Cell<u64>,
    failed_logins: Cell<u64>,
    traffic: Arc<Traffic>,
}

impl Server {
    /// A server that does not listen yet.
    pub fn new(
        config: &Config,
        group_tag: u16,
        volumes: Rc<Volumes>,
        access: Rc<Access>,
        runtime: RuntimeHandle,
        buffers: BufferPool,
        events: EventReporter,
    ) -> Rc<Self> {
        let settings = settings(config);
        let max_sessions = usize::try_from(max_sessions(config, available_bytes())).unwrap_or(usize::MAX);
        let max_logins = usize::try_from(config.iscsi.max_logins_in_progress.get()).unwrap_or(usize::MAX);
        let errors = events.last_errors().clone();
        let refusals = Rc::new(Refusals::new(events, runtime.clone()));
        Rc::new(Self {
            config: config.iscsi.clone(),
            nvme_portals: RefCell::new(config.nvme.portals.clone()),
            group_tag,
            settings: Rc::new(settings),
            targets: Targets::new(volumes, access, refusals.clone()),
            attachments: Rc::default(),
            revocations: RefCell::default(),
            refusals,
            controllers: Controllers::new(runtime, group_tag, max_sessions),
            workers: Rc::new(Workers::current()),
            buffers,
            budget: DataBudget::new(command_bytes(config), GUARANTEE_BYTES),
            sessions: RefCell::new(Sessions::new(max_sessions)),
            connections: RefCell::default(),
            next_connection: Cell::new(0),
            logins: Logins::new(max_logins),
            admin_queues: RefCell::default(),
            discovering: RefCell::new(Shares::new(MAX_DISCOVERIES)),
            portals: RefCell::default(),
            listeners: RefCell::default(),
            errors,
            connection_ended: Rc::default(),
            lingering: Lingering::default(),
            is_stopping: Cell::new(false),
            leaving: RefCell::default(),
            stall_detector: config.pair.is_some().then(StallDetector::new),
            counters: Counters::default(),
            hosts: Rc::new(Hosts::new(config.floating_addresses())),
        })
    }

    /// Starts to accept connections on all portals. With `other`, discovery also returns the other node's portals.
    pub fn listen(self: &Rc<Self>, other: Option<OtherNode>) -> Result<(), ListenError> {
        let (what, key) = ("iSCSI", "iscsi.portals");
        let [sockets, nvme_sockets] = listeners::bind(&self.config.portals, &self.nvme_portals.borrow())?;
        let portals: Vec<_> = sockets.iter().map(|(address, _)| *address).collect();
        self.portals.replace(portals.clone());
        let mut random = [0; 32];
        getrandom::fill(&mut random).map_err(|error| ListenError::Other {
            address: portals[0],
            what,
            key,
            source: std::io::Error::other(error.to_string()),
        })?;
        self.nvme_portals.replace(nvme_sockets.iter().map(|(address, _)| *address).collect());
        let discovery =
            Rc::new(nvme::Discovery { listening: self.nvme_portals.borrow().clone(), other: other.clone() });
        let policy: Rc<dyn LoginPolicy> = Rc::new(Policy::new(
            self.targets.clone(),
            Portals::new(self.config.clone(), portals, self.group_tag, other),
            self.refusals.clone(),
            self.hosts.clone(),
            random,
        ));
        if self.stall_detector.is_some() {
            let server = Rc::downgrade(self);
            gemel_threads::spawn_local(async move {
                for tick in 0u64.. {
                    let Some(server) = server.upgrade() else { return };
                    server.stalls();
                    if tick.is_multiple_of(STRANDED_CHECK_TICKS) {
                        server.end_stranded();
                        server.confirm_sessions();
                    }
                    drop(server);
                    tokio::time::sleep(STALL_CHECK_INTERVAL).await;
                }
            });
        }
        for (_, listener) in sockets {
            let policy = policy.clone();
            self.spawn_listener(
                listener,
                |_, _| false,
                move |server, accepted| server.begin_iscsi(accepted, policy.clone()),
            );
        }
        for (_, listener) in nvme_sockets {
            let discovery = discovery.clone();
            self.spawn_listener(listener, nvme::expects_queue, move |server, accepted| {
                nvme::begin(server, accepted, discovery.clone())
            });
        }
        Ok(())
    }

    /// How often this node has stalled. Always zero on a single node.
    fn stalls(&self) -> u64 {
        self.stall_detector.as_ref().map_or(0, StallDetector::stalls)
    }

    /// Whether a connection must be dropped before anything more is executed, because its host may have failed over to another
    /// path: this node has stalled since it had `stalls`, or the connection's I/O thread has since `confirmed_ms`.
    fn has_stalled(&self, stalls: u64, confirmed_ms: Option<u64>, peer: SocketAddr) -> bool {
        let is_thread_stalled = || {
            let is_stalled = confirmed_ms.is_some_and(is_stalled_since);
            is_stalled
                .then(|| tracing::warn!(%peer, "an I/O thread was stalled: dropping a session"))
                .is_some()
        };
        self.stall_detector.is_some() && (self.stalls() != stalls || is_thread_stalled())
    }

    fn begin_iscsi(self: &Rc<Self>, accepted: Accepted, policy: Rc<dyn LoginPolicy>) {
        let Accepted { id, stream, peer, local, mailbox, .. } = accepted;
        let mut random = [0; LoginRandom::LENGTH];
        fill_random(&mut random);
        let context = |waker| ConnectionContext {
            settings: self.settings.clone(),
            policy: policy.clone(),
            pool: self.buffers.clone(),
            budget: self.budget.clone(),
            portal: Portal { address: local.to_string(), group_tag: self.group_tag },
            random: LoginRandom::from_bytes(random),
            // The transport sets a waker that works across threads.
            waker,
        };
        let transport =
            Transport::new(stream, self.buffers.clone(), self.counters.traffic.clone(), |now, waker| {
                Connection::new(context(waker), now)
            });
        let transport = Placement::new(transport, self.workers.clone(), policy);
        gemel_threads::spawn_local(connection::run(self.clone(), id, (peer, local), transport, mailbox));
    }

    /// Counts a discovery session, and drops the one that it displaces. A discovery takes only a few round trips, so that one
    /// is probably idle.
    fn add_discovery(&self, connection: ConnectionId, peer: SocketAddr) {
        let displaced = self.discovering.borrow_mut().insert(connection, peer.ip());
        if let Some(displaced) = displaced {
            self.send(displaced, Message::Drop(CloseReason::Dropped));
        }
    }

    /// Ends the sessions at addresses that this node is about to release, and rejects new ones there until the next
    /// call. Once an address is gone, hosts cannot even be told that their session has ended.
    pub(crate) fn refuse_at(&self, addresses: &[IpAddr]) {
        *self.leaving.borrow_mut() = addresses.to_vec();
        self.send_to_those(Message::Drop(CloseReason::Dropped), |local| addresses.contains(&local));
    }

    /// Stops accepting connections, asks initiators to log out, and drops the remaining ones after `timeout`.
    pub async fn stop(&self, timeout: Duration) {
        self.is_stopping.set(true);
        for listener in self.listeners.take() {
            listener.abort();
        }
        self.send_to_those(Message::AskForLogout, |_| true);
        if tokio::time::timeout(timeout, self.all_ended()).await.is_err() {
            self.send_to_those(Message::Drop(CloseReason::Dropped), |_| true);
            self.all_ended().await;
        }
        self.lingering.all_closed().await;
    }

    /// Adds the server's statistics to `report`.
    pub fn report(&self, report: &mut EngineReport) {
        let counters = &self.counters;
        report.portals = self.portals.borrow().clone();
        report.nvme_portals = self.nvme_portals.borrow().clone();
        report.logins_in_progress = self.logins.count() as u64;
        report.logins = counters.logins.get();
        report.failed_logins = counters.failed_logins.get();
        let Traffic { received_bytes, sent_bytes } = &*counters.traffic;
        report.network_bytes = (received_bytes.load(Ordering::Relaxed), sent_bytes.load(Ordering::Relaxed));
        report.write_memory_bytes = self.budget.used_bytes();
        report.initiators = self.refusals.initiators().into_iter().collect();
        let mut add = |volume, count| {
            if let Ok(index) = report.volumes.binary_search_by_key(&volume, |known| known.id) {
                report.volumes[index].sessions += count;
            }
        };
        let (attachments, mut shared) = (self.attachments.borrow(), HashMap::<_, u64>::new());
        for attachment in attachments.values() {
            report.sessions += 1;
            report.initiators.insert(attachment.initiator.to_string());
            match attachment.volume {
                Some(volume) => add(volume, 1),
                None => *shared.entry(attachment.target.as_str()).or_default() += 1,
            }
        }
        for (name, count) in shared {
            let target = self.targets.access.targets.borrow().get(name).cloned();
            target.iter().flat_map(|target| &target.luns).for_each(|(_, volume)| add(*volume, count));
        }
    }

    /// The sessions of hosts.
    pub fn sessions(&self) -> SessionsReport {
        SessionsReport {
            refused: self.refusals.turned_away(),
            ..self.hosts.report(|id, initiator| self.validity(id, initiator))
        }
    }

    /// The hosts' reads and writes since the last call.
    pub(crate) fn take_load(&self) -> LoadReport {
        self.hosts.take_load()
    }

    async fn all_ended(&self) {
        loop {
            let ended = self.connection_ended.notified();
            if self.connections.borrow().is_empty() {
                return;
            }
            ended.await;
        }
    }

    fn send_to_those(&self, message: Message, are_meant: impl Fn(IpAddr) -> bool) {
        let mailboxes: Vec<_> = self.connections.borrow().values().cloned().collect();
        let meant = mailboxes.iter().filter(|(_, local)| are_meant(*local));
        meant.for_each(|(mailbox, _)| mailbox.send(message));
    }
}

/// The server's interface for connection tasks.
impl Server {
    /// The port of a session at `portal`. Registrations belong to a port, so a floating address is the same one on both nodes,
    /// unless it redirects hosts to the nodes' own ports.
    fn port_at(&self, portal: SocketAddr) -> TargetPort {
        let own = target_port(self.group_tag);
        let floats = self.hosts.is_floating(portal) && self.config.redirection_at(portal).is_none();
        if floats { TargetPort { relative_id: FLOATING_PORT, ..own } } else { own }
    }

    fn request_session(
        &self,
        connection: ConnectionId,
        peer: SocketAddr,
        request: &SessionRequest,
    ) -> Admission {
        if self.is_stopping.get() {
            return Admission::Refused(LoginStatus::SERVICE_UNAVAILABLE);
        }
        if let SessionKind::Normal { target } = &request.kind
            && let Some(found) = self.targets.find(request.initiator.as_str(), target.as_str())
        {
            if self.targets.is_stranded(request.initiator.as_str(), &found) {
                return Admission::Refused(LoginStatus::SERVICE_UNAVAILABLE);
            }
            let sessions = self.sessions.borrow();
            let others = sessions.iter().filter(|(other, ..)| {
                other.initiator == request.initiator && other.target == *target && other.isid != request.isid
            });
            if matches!(found, Target::Shared(_)) && others.count() >= MAX_SHARED_SESSIONS {
                return Admission::Refused(LoginStatus::OUT_OF_RESOURCES);
            }
        }
        let is_discovery = request.kind == SessionKind::Discovery;
        if is_discovery && self.discovering.borrow().count_of(peer.ip()) >= MAX_DISCOVERIES_OF_ONE_ADDRESS {
            return Admission::Refused(LoginStatus::OUT_OF_RESOURCES);
        }
        let admission = self.sessions.borrow_mut().request(connection, request);
        if is_discovery && matches!(admission, Admission::Admitted(_)) {
            self.add_discovery(connection, peer);
        }
        if let Admission::Wait { drop: replaced } = admission {
            if let Some(old) = self.hosts.peer_of(replaced) {
                self.refusals.note_takeover(request.initiator.as_str(), old, peer);
            }
            // The connection is authenticated, and at most one waits per session.
            self.logins.remove(connection);
        }
        admission
    }

    fn send(&self, connection: ConnectionId, message: Message) {
        let mailbox = self.connections.borrow().get(&connection).cloned();
        if let Some((mailbox, _)) = mailbox {
            mailbox.send(message);
        }
    }

    /// Reports a failed login, if an administrator can fix its cause.
    fn login_failed(&self, claim: &LoginClaim, peer: SocketAddr, failure: LoginFailure) {
        let volume = match &claim.kind {
            SessionKind::Normal { target } => self.targets.volumes.of_target(target.as_str()),
            SessionKind::Discovery => None,
        };
        let chap = self.targets.access.chap(claim.initiator.as_str());
        let volume = volume.map(|volume| volume.name());
        if let Some(cause) = Cause::of(failure, volume.as_deref(), chap.as_ref()) {
            let target = if let SessionKind::Normal { target } = &claim.kind { target.as_str() } else { "" };
            self.report_refusal((claim.initiator.as_str(), target), peer, cause);
        }
    }

    /// A host is not told that a shared target exists if it may not use it, but the administrator is.
    fn report_refusal(&self, (initiator, target): (&str, &str), peer: SocketAddr, cause: Cause) {
        let exists =
            is_nqn(initiator) == is_nqn(target) && self.targets.access.targets.borrow().contains_key(target);
        let cause = if cause == Cause::NoTarget && exists { Cause::NotMember } else { cause };
        self.refusals.report_login((initiator, target), peer, &cause);
    }

    fn session_began(
        &self,
        connection: ConnectionId,
        (peer, portal): (SocketAddr, SocketAddr),
        attachment: &Rc<Attachment>,
    ) {
        let Attachment { initiator, target, volume, meter, .. } = &**attachment;
        let session = SessionReport {
            initiator: initiator.to_string(),
            target: target.to_string(),
            volume: *volume,
            peer: unmapped(peer),
            portal,
            is_floating: self.hosts.is_floating(portal),
            // An initiator that has credentials cannot log in without them.
            uses_chap: self.targets.access.chap(initiator.as_str()).is_some(),
            credentials: Validity::Current,
            since_unix_ms: gemel_peer::quorum::unix_ms(),
        };
        self.hosts.begin(connection, session, meter.clone());
        self.logins.note_session();
        self.refusals.note_login(initiator, target);
        self.attachments.borrow_mut().insert(connection, attachment.clone());
    }

    fn logged_in(&self, connection: ConnectionId) {
        self.logins.remove(connection);
        self.counters.logins.update(|count| count + 1);
    }

    /// Releases a connection whose commands have all ended, and closes its socket so that the last PDUs arrive.
    async fn finish(&self, connection: ConnectionId, was_logged_in: bool, stream: Option<TcpStream>) {
        // Register as lingering before counting as ended, so that a shutdown waits for it.
        let lingering = stream.and_then(|stream| Some((self.lingering.enter()?, stream)));
        self.ended(connection, was_logged_in);
        if let Some((slot, stream)) = lingering {
            slot.close(stream).await;
        }
    }

    fn ended(&self, connection: ConnectionId, was_logged_in: bool) {
        if !was_logged_in {
            self.logins.remove(connection);
            self.counters.failed_logins.update(|count| count + 1);
        }
        self.discovering.borrow_mut().remove(connection);
        self.connections.borrow_mut().remove(&connection);
        self.hosts.end(connection);
        self.admin_queues.borrow_mut().remove(&connection);
        self.attachments.borrow_mut().remove(&connection);
        let successor = self.sessions.borrow_mut().release(connection);
        if let Some((successor, tsih)) = successor {
            self.send(successor, Message::Admit(tsih));
        }
        self.connection_ended.notify_waiters();
    }
}

fn fill_random(bytes: &mut [u8]) {
    getrandom::fill(bytes).expect("the kernel has given random bytes at the start, and never runs out");
}

fn settings(config: &Config) -> TargetSettings {
    let iscsi = &config.iscsi;
    TargetSettings {
        // Bounded by the configuration to 1024.
        queue_depth: iscsi.queue_depth.get() as u32,
        transfer_length: gemel_scsi::limits::TRANSFER_BYTES,
        header_digest: iscsi.header_digest,
        data_digest: iscsi.data_digest,
        login_timeout: config.login_timeout(),
        ping_interval: Duration::from_secs(iscsi.keepalive_interval_s.get()),
        ping_timeout: Duration::from_secs(iscsi.keepalive_timeout_s.get()),
        logout_timeout: config.drain_timeout(),
        ..TargetSettings::default()
    }
}

/// Converts an IPv4-mapped IPv6 address to IPv4.
fn unmapped(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}
