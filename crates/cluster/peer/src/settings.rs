//! The configuration shared by nodes and witness: the other members, and how to reach them.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::state::ClusterUuid;
use gemel_cluster::versions::SupportedVersions;

/// Default port between members.
pub const PEER_PORT: u16 = 3261;

/// Default port for mirroring.
pub const MIRROR_PORT: u16 = 3263;

/// Maximum addresses of a peer: one per link.
pub(crate) const MAX_ADDRESSES: usize = 2;

/// The addresses and certificates for communication between members.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerSettings {
    /// Addresses and ports to listen on for other members.
    pub listen: Vec<SocketAddr>,
    /// Addresses and ports to listen on for mirroring. Default: the addresses of `listen` with [`MIRROR_PORT`].
    #[serde(default)]
    pub mirror_listen: Vec<SocketAddr>,
    /// The cluster's UUID, as in the certificates.
    pub cluster_uuid: ClusterUuid,
    /// Directory of keys and certificates.
    #[serde(default = "default_tls_dir")]
    pub tls_dir: PathBuf,
    /// The other members.
    pub peers: Vec<PeerAddress>,
    /// The protocol versions that this program supports. Not read from the configuration file.
    #[serde(skip)]
    pub speaks: SupportedVersions,
}

/// Another member.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PeerAddress {
    /// The member's name.
    pub name: NodeName,
    /// HOST or HOST:PORT, one per link, preferred first.
    pub addresses: Vec<String>,
    /// Its mirroring addresses, in the same form. Default: the hosts of `addresses` with [`MIRROR_PORT`].
    #[serde(default)]
    pub mirror: Vec<String>,
    #[serde(default)]
    pub witness: bool,
}

impl PeerAddress {
    /// Node or witness.
    pub fn kind(&self) -> SeatKind {
        if self.witness { SeatKind::Witness } else { SeatKind::Node }
    }

    /// Its mirroring addresses, each with a port.
    pub fn mirror_addresses(&self) -> Vec<String> {
        if self.mirror.is_empty() {
            self.addresses.iter().map(|address| with_port(host(address), MIRROR_PORT)).collect()
        } else {
            self.mirror.iter().map(|address| with_port(address, MIRROR_PORT)).collect()
        }
    }
}

impl PeerSettings {
    /// Validates the settings for a member of this name and kind, and returns the first problem.
    pub fn conflict(&self, own: &NodeName, own_kind: SeatKind) -> Option<String> {
        if self.listen.is_empty() {
            return Some("listen is empty: the other members would be unable to connect".to_owned());
        }
        let mut names: Vec<&NodeName> = self.peers.iter().map(|peer| &peer.name).chain([own]).collect();
        names.sort_unstable();
        if names.windows(2).any(|pair| pair[0] == pair[1]) {
            return Some("two members have the same name".to_owned());
        }
        let witnesses = self.peers.iter().filter(|peer| peer.witness).count();
        let nodes = self.peers.len() - witnesses + usize::from(own_kind == SeatKind::Node);
        if witnesses + usize::from(own_kind == SeatKind::Witness) > 1 || nodes > 2 || self.peers.is_empty() {
            return Some(
                "a cluster has two nodes and one witness: list the other members as peers".to_owned(),
            );
        }
        let bad = self.peers.iter().find(|peer| !(1..=MAX_ADDRESSES).contains(&peer.addresses.len()));
        if let Some(peer) = bad {
            return Some(format!("peer {} must have one or two addresses", peer.name));
        }
        let bad =
            self.peers.iter().find(|peer| peer.mirror.len() > if peer.witness { 0 } else { MAX_ADDRESSES });
        bad.map(|peer| {
            format!("peer {}: a node can have at most two mirror addresses, and a witness none", peer.name)
        })
    }

    /// The addresses on which this member listens for mirroring.
    pub fn mirror_listen(&self) -> Vec<SocketAddr> {
        if self.mirror_listen.is_empty() {
            self.listen.iter().map(|address| SocketAddr::new(address.ip(), MIRROR_PORT)).collect()
        } else {
            self.mirror_listen.clone()
        }
    }
}

/// Adds `port` to an address that has none.
pub fn with_port(address: &str, port: u16) -> String {
    if address.parse::<std::net::Ipv6Addr>().is_ok() {
        format!("[{address}]:{port}")
    } else if host(address).len() < address.len() {
        address.to_owned()
    } else {
        format!("{address}:{port}")
    }
}

/// An address without its port.
fn host(address: &str) -> &str {
    let is_ipv6 = address.parse::<std::net::Ipv6Addr>().is_ok();
    match address.rsplit_once(':') {
        Some((host, port)) if !is_ipv6 && !port.ends_with(']') => host,
        _ => address,
    }
}

fn default_tls_dir() -> PathBuf {
    PathBuf::from("/etc/gemel/tls")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_get_a_port_when_they_have_none() {
        let cases = [
            ("b", "b:3263"),
            ("b:1", "b:1"),
            ("192.0.2.2", "192.0.2.2:3263"),
            ("2001:db8::2", "[2001:db8::2]:3263"),
            ("[2001:db8::2]", "[2001:db8::2]:3263"),
            ("[2001:db8::2]:1", "[2001:db8::2]:1"),
        ];
        for (address, expected) in cases {
            assert_eq!(with_port(address, MIRROR_PORT), expected);
        }
    }

    #[test]
    fn mirrors_have_the_hosts_of_the_other_service_unless_said_otherwise() {
        let text = "name = \"b\"\naddresses = [\"192.0.2.2:1\", \"[2001:db8::2]:1\"]\n";
        let peer: PeerAddress = toml::from_str(text).unwrap();
        assert_eq!(peer.mirror_addresses(), ["192.0.2.2:3263", "[2001:db8::2]:3263"]);
        let peer: PeerAddress = toml::from_str(&format!("{text}mirror = [\"c\", \"d:2\"]")).unwrap();
        assert_eq!(peer.mirror_addresses(), ["c:3263", "d:2"]);
    }
}
