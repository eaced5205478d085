//! What the data plane reports about hosts: their sessions, and their reads and writes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use gemel_base::units::VolumeId;
use gemel_message::Message;

/// An initiator's name, and a volume that it uses.
pub type HostVolume = (String, VolumeId);

/// An iSCSI session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionReport {
    /// The initiator's name.
    pub initiator: String,
    /// The name of its target.
    pub target: String,
    /// The volume, if this is its own target.
    pub volume: Option<VolumeId>,
    /// The host's end of the connection.
    pub peer: SocketAddr,
    /// This node's end.
    pub portal: SocketAddr,
    /// Whether `portal` is a floating address.
    pub is_floating: bool,
    /// Whether the host has authenticated with CHAP.
    pub uses_chap: bool,
    /// What would become of the same login now.
    pub credentials: Validity,
    /// When the session began.
    pub since_unix_ms: u64,
}

/// The validity of the credentials that a session has used, from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Validity {
    /// They are the present ones, or none are needed.
    Current,
    /// They were replaced, and are still accepted.
    Former,
    /// The next login with them will fail.
    Refused,
}

/// The sessions of a node.
#[derive(Clone, Debug, Default)]
pub struct SessionsReport {
    /// If this is asked for, the other fields are empty.
    pub load: LoadReport,
    /// The current sessions.
    pub sessions: Vec<SessionReport>,
    /// The logins that were redirected from a floating address since the last report.
    pub redirected: Vec<HostVolume>,
    /// Ordered by initiator.
    pub refused: Vec<RefusedLogin>,
}

/// An initiator's refused logins to one target, since it last had one accepted.
#[derive(Clone, Debug)]
pub struct RefusedLogin {
    pub initiator: String,
    /// Why it has not been authenticated, and what to do. `None` if a limit has turned it away.
    pub reason: Option<[Message; 2]>,
    pub count: u32,
    /// The time since the last one.
    pub age: Duration,
}

/// Reads and writes, by host and volume.
pub type LoadReport = BTreeMap<HostVolume, IoCounts>;

/// Completed commands. Each array has the value for reads, then for writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoCounts {
    /// Their number.
    pub commands: [u64; 2],
    /// The data that they transferred.
    pub bytes: [u64; 2],
    /// The sum of their durations, in microseconds.
    pub busy_us: [u64; 2],
}

impl std::ops::AddAssign for IoCounts {
    fn add_assign(&mut self, other: Self) {
        for kind in 0..2 {
            self.commands[kind] += other.commands[kind];
            self.bytes[kind] += other.bytes[kind];
            self.busy_us[kind] += other.busy_us[kind];
        }
    }
}
