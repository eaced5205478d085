//! The sections for the protocols of hosts: `[iscsi]` and `[nvme]`.

use std::net::SocketAddr;

use serde::Deserialize;

use super::{Bounded, ByteSize};
use gemel_iscsi::settings::DigestOffer;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct IscsiConfig {
    /// Addresses and ports to listen on.
    pub portals: Vec<SocketAddr>,
    /// Maximum number of outstanding commands per session.
    pub queue_depth: Bounded<1, 1024>,
    pub header_digest: DigestOffer,
    pub data_digest: DigestOffer,
    /// Refuses initiators for which no CHAP secret is set.
    pub require_chap: bool,
    /// Maximum number of sessions, excluding discovery sessions. Without the key, the limit follows the memory.
    pub max_sessions: Option<Bounded<1, 65536>>,
    /// Maximum number of connections that are still logging in.
    pub max_logins_in_progress: Bounded<1, 65536>,
    pub login_timeout_s: Bounded<1, 600>,
    /// Idle time after which an initiator is pinged.
    pub keepalive_interval_s: Bounded<1, 3600>,
    /// How long the initiator has to answer the ping.
    pub keepalive_timeout_s: Bounded<1, 3600>,
    /// Memory for commands and their data, shared by all sessions.
    pub memory: ByteSize,
    /// Whether a host may move a volume to the other node with SET TARGET PORT GROUPS.
    pub explicit_alua: bool,
    /// Portals that redirect a login to the other node if that node serves the volume. For hosts without multipath.
    pub redirecting_portals: Vec<SocketAddr>,
    /// The other node's portal, to which logins are redirected.
    pub redirect_to: Option<SocketAddr>,
    /// Whether discovery on this node also returns the other node's portals.
    pub discover_both_nodes: bool,
    /// TCP congestion control of the connections; the system's default when absent.
    pub congestion_control: Option<String>,
}

/// `[nvme]`. The limits and `require_chap` of `[iscsi]` apply too.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct NvmeConfig {
    /// Addresses and ports to listen on. Without any, NVMe/TCP is off.
    pub portals: Vec<SocketAddr>,
}

impl Default for IscsiConfig {
    fn default() -> Self {
        Self {
            portals: vec![SocketAddr::from(([0u16; 8], 3260))],
            queue_depth: Bounded::new(128),
            header_digest: DigestOffer::Allow,
            data_digest: DigestOffer::Allow,
            require_chap: false,
            max_sessions: None,
            max_logins_in_progress: Bounded::new(64),
            login_timeout_s: Bounded::new(15),
            keepalive_interval_s: Bounded::new(15),
            keepalive_timeout_s: Bounded::new(15),
            memory: ByteSize(128 << 20),
            explicit_alua: false,
            redirecting_portals: Vec::new(),
            redirect_to: None,
            discover_both_nodes: true,
            congestion_control: None,
        }
    }
}

impl IscsiConfig {
    /// Where to redirect a login that arrived at `reached` if the other node serves the volume. `None` for portals that
    /// do not redirect, as used by hosts with multipath.
    pub fn redirection_at(&self, reached: SocketAddr) -> Option<SocketAddr> {
        let is_named = |named: &SocketAddr| {
            named.port() == reached.port() && (named.ip().is_unspecified() || named.ip() == reached.ip())
        };
        self.redirect_to.filter(|_| self.redirecting_portals.iter().any(is_named))
    }
}
