//! The `[replication]` section: where remote clusters connect to this node.

use std::net::{Ipv4Addr, SocketAddr};

use serde::Deserialize;

use gemel_peer::remote::REPLICATION_PORT;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ReplicationConfig {
    /// Addresses and ports to listen on, while the cluster has a pairing token or a remote that used one.
    pub listen: Vec<SocketAddr>,
}

impl Default for ReplicationConfig {
    fn default() -> Self {
        Self { listen: vec![(Ipv4Addr::UNSPECIFIED, REPLICATION_PORT).into()] }
    }
}
