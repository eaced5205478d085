//! NVMe/TCP: one task for each queue. A controller is a session of the server, under the connection of its admin queue.

mod connection;
mod machine;

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use socket2::{SockRef, TcpKeepalive};

use super::credentials::for_nvme;
use super::placement::Placement;
use super::portals::OtherNode;
use super::refusals::Cause;
use super::targets::Device;
use super::transport::Transport;
use super::{Accepted, Server, fill_random};
use gemel_iscsi::sessions::ConnectionId;
use gemel_nvme::authentication::{Failure, Keys};
use gemel_nvme::connection::Connection;
use gemel_nvme::discovery::Record;
use gemel_nvme::queue::{Node, Queue, Refusal};
use gemel_scsi::identity::Nexus;
use gemel_scsi::session::Session;

/// The portals that discovery returns.
pub struct Discovery {
    pub listening: Vec<SocketAddr>,
    pub other: Option<OtherNode>,
}

/// The node as one connection sees it.
struct View {
    server: Rc<Server>,
    discovery: Rc<Discovery>,
    id: ConnectionId,
    peer: SocketAddr,
    local: SocketAddr,
}

/// The address of a controller's host, and its admin queue.
pub(super) type AdminQueue = (IpAddr, Rc<Queue<Device>>);

/// Whether the controllers of the hosts at `address` have granted more queues than those hosts have opened.
pub(super) fn expects_queue(server: &Server, address: IpAddr) -> bool {
    let queues = server.admin_queues.borrow();
    let awaited =
        queues.values().filter(|(peer, _)| *peer == address).map(|(_, queue)| queue.awaited_queues());
    awaited.sum::<usize>() > server.logins.expected_from(address)
}

/// Starts the task of a connection.
pub(super) fn begin(server: &Rc<Server>, accepted: Accepted, discovery: Rc<Discovery>) {
    let Accepted { id, stream, peer, local, mailbox, is_expected } = accepted;
    let timeout = server.settings.login_timeout * if is_expected { QUEUE_TIMEOUT_FACTOR } else { 1 };
    // A host may turn its keep-alive off, and the controller sends nothing by itself.
    if let Err(error) = SockRef::from(&stream)
        .set_tcp_keepalive(&TcpKeepalive::new().with_time(server.settings.ping_interval))
    {
        tracing::warn!(%peer, %error, "cannot turn TCP keepalive on");
    }
    let transport =
        Transport::new(stream, server.buffers.clone(), server.counters.traffic.clone(), |now, waker| {
            Connection::new(server.buffers.clone(), (&server.budget, waker), now.after(timeout))
        });
    let view = Rc::new(View { server: server.clone(), discovery, id, peer, local });
    gemel_threads::spawn_local(connection::run(
        view,
        Placement::new(transport, server.workers.clone(), ()),
        mailbox,
    ));
}

impl Node<Device> for View {
    fn keys(&self, host: &str, subsystem: &str) -> Result<Option<Keys>, Refusal> {
        let access = &self.server.targets.access;
        access.target_for(host, subsystem).ok_or(Refusal::NoSubsystem)?;
        let Some(rule) = access.chap(host) else {
            return if access.require_chap { Err(Refusal::NoKey) } else { Ok(None) };
        };
        rule.secrets.and_then(for_nvme).map(Some).ok_or(Refusal::NoKey)
    }

    fn former_keys(&self, host: &str) -> Vec<Keys> {
        self.server.targets.access.former_chap(host).into_iter().filter_map(for_nvme).collect()
    }

    fn may_be_outdated(&self) -> bool {
        self.server.targets.access.may_be_outdated.get()
    }

    fn attach(&self, host: &str, subsystem: &str, nexus: Nexus) -> Option<Rc<Session<Device>>> {
        let attachment = Rc::new(self.server.targets.attach((host, subsystem), nexus, self.peer)?);
        self.server.session_began(self.id, (self.peer, self.local), &attachment);
        tracing::info!(initiator = host, target = subsystem, peer = %self.peer, "session begins");
        Some(attachment.session.clone())
    }

    fn records(&self, host: &str) -> Vec<Record> {
        let Discovery { listening, other } = &*self.discovery;
        let named = |portal: &SocketAddr| {
            if portal.ip().is_unspecified() {
                SocketAddr::new(self.local.ip(), portal.port())
            } else {
                *portal
            }
        };
        let is_floating = self.server.hosts.is_floating(self.local);
        let listening = if is_floating { std::slice::from_ref(&self.local) } else { &listening[..] };
        let own = (Vec::from_iter(listening.iter().map(named)), self.server.group_tag);
        let mut portals: Vec<(SocketAddr, u16)> = Vec::new();
        for (addresses, group) in
            [own].into_iter().chain(other.iter().map(|other| other.nvme_portals(self.local)))
        {
            for (address, index) in addresses.into_iter().zip(0..) {
                // An address that both machines have would lead to this node.
                portals.extend(
                    portals
                        .iter()
                        .all(|(known, _)| *known != address)
                        .then_some((address, group << 8 | index)),
                );
            }
        }
        let targets = self.server.targets.access.targets.borrow();
        let subsystems = targets.iter().filter(|(_, target)| target.members.contains(host));
        let records = subsystems.flat_map(|(name, _)| {
            portals.iter().map(|(address, port_id)| Record {
                subsystem: name.clone(),
                address: address.ip().to_string(),
                port: address.port(),
                port_id: *port_id,
            })
        });
        let records = Vec::from_iter(records);
        if records.is_empty() {
            self.server.refusals.report_empty_discovery(host, &self.local.to_string());
        }
        records
    }

    fn refused(&self, host: &str, subsystem: &str, refusal: Refusal) {
        tracing::info!(peer = %self.peer, initiator = host, ?refusal, "login failed");
        let cause = match refusal {
            Refusal::InvalidName => return self.server.refusals.report_invalid_name(self.peer),
            Refusal::NoSubsystem => Cause::NoTarget,
            Refusal::NoKey => match self.server.targets.access.chap(host).map(|rule| rule.secrets) {
                None => Cause::NoSecrets,
                Some(None) => Cause::SealedSecrets,
                Some(Some(_)) => Cause::NoKey,
            },
            Refusal::Limit => Cause::TooManySessions,
            Refusal::Authentication(Failure::NoControllerKey) => Cause::NoMutualSecret,
            Refusal::Authentication(_) => Cause::WrongSecret,
        };
        self.server.report_refusal((host, subsystem), self.peer, cause);
    }

    fn fill_random(&self, bytes: &mut [u8]) {
        fill_random(bytes);
    }
}

/// A host's last queue has to wait until all its others have authenticated.
const QUEUE_TIMEOUT_FACTOR: u32 = 4;

const _: () = assert!(gemel_nvme::limits::NAMESPACES == gemel_cluster::state::nvme::NAMESPACES as u32);
