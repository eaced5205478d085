//! The sessions of hosts, and the reads and writes that each makes. Commands are counted on the node that has the
//! session, so a forwarded command's latency includes the trip to the primary.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use gemel_base::units::VolumeId;
use gemel_iscsi::sessions::ConnectionId;
use gemel_node::sessions::{HostVolume, IoCounts, LoadReport, SessionReport, SessionsReport, Validity};

/// The hosts of a node.
#[derive(Default)]
pub struct Hosts {
    floating: Vec<IpAddr>,
    sessions: RefCell<BTreeMap<ConnectionId, (SessionReport, Rc<Meter>)>>,
    /// The unreported load of sessions that have ended.
    ended: RefCell<LoadReport>,
    redirected: RefCell<BTreeSet<HostVolume>>,
}

/// The reads and writes of one session since they were last reported.
#[derive(Default)]
pub struct Meter(RefCell<BTreeMap<VolumeId, IoCounts>>);

impl Hosts {
    pub fn new(floating: Vec<IpAddr>) -> Self {
        Self { floating, ..Self::default() }
    }

    pub(crate) fn is_floating(&self, portal: SocketAddr) -> bool {
        self.floating.contains(&portal.ip())
    }

    pub fn begin(&self, connection: ConnectionId, session: SessionReport, meter: Rc<Meter>) {
        // An NVMe controller that is enabled again has a new session on the same connection.
        self.end(connection);
        self.sessions.borrow_mut().insert(connection, (session, meter));
    }

    /// The address of a session's host.
    pub(crate) fn peer_of(&self, connection: ConnectionId) -> Option<SocketAddr> {
        self.sessions.borrow().get(&connection).map(|(session, _)| session.peer)
    }

    pub fn end(&self, connection: ConnectionId) {
        let Some((session, meter)) = self.sessions.borrow_mut().remove(&connection) else { return };
        let mut ended = self.ended.borrow_mut();
        if ended.len() < MAX_UNREPORTED {
            meter.move_into(&mut ended, &session);
        }
    }

    /// Records that a login at `portal` was sent to the other node.
    pub(crate) fn note_redirection(&self, login: HostVolume, portal: SocketAddr) {
        let mut redirected = self.redirected.borrow_mut();
        if self.is_floating(portal) && redirected.len() < MAX_UNREPORTED {
            redirected.insert(login);
        }
    }

    pub fn report(&self, validity: impl Fn(ConnectionId, &str) -> Validity) -> SessionsReport {
        let report = |(id, (session, _)): (&ConnectionId, &(SessionReport, _))| SessionReport {
            credentials: validity(*id, &session.initiator),
            ..session.clone()
        };
        SessionsReport {
            sessions: self.sessions.borrow().iter().map(report).collect(),
            redirected: self.redirected.take().into_iter().collect(),
            ..SessionsReport::default()
        }
    }

    pub(crate) fn take_load(&self) -> LoadReport {
        let mut load = self.ended.take();
        self.sessions.borrow().values().for_each(|(session, meter)| meter.move_into(&mut load, session));
        load
    }
}

impl Meter {
    /// Counts a completed command, if it is a read or a write (SBC-3 table 33).
    pub fn count(&self, volume: VolumeId, opcode: u8, bytes: u64, duration: Duration) {
        let kind = match opcode {
            0x08 | 0x28 | 0x88 | 0xa8 => 0,
            0x0a | 0x2a | 0x8a | 0xaa | 0x2e | 0x8e | 0xae | 0x89 | 0x8b | 0x41 | 0x93 => 1,
            _ => return,
        };
        let mut volumes = self.0.borrow_mut();
        let counts = volumes.entry(volume).or_default();
        counts.commands[kind] += 1;
        counts.bytes[kind] += bytes;
        counts.busy_us[kind] += duration.as_micros() as u64;
    }

    fn move_into(&self, load: &mut LoadReport, session: &SessionReport) {
        for (volume, counts) in self.0.take() {
            *load.entry((session.initiator.clone(), volume)).or_default() += counts;
        }
    }
}

/// Bounds the memory between two reports.
const MAX_UNREPORTED: usize = 8192;
