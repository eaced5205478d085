//! The members of a new pair, as an administrator names them.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use gemel_cluster::name::NodeName;
use gemel_peer::settings::{MIRROR_PORT, PEER_PORT, PeerAddress};

/// An IP address and port. The port defaults to `PEER_PORT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberAddress(pub SocketAddr);

impl FromStr for MemberAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let bare = text.parse::<IpAddr>().map(|address| SocketAddr::new(address, PEER_PORT));
        let address = bare.or_else(|_| text.parse::<SocketAddr>()).map_err(|_| {
            format!("{text:?} is not an IP address: use IP or IP:PORT, because DNS may be unavailable during an outage")
        })?;
        if address.ip().is_unspecified() || address.ip().is_multicast() {
            return Err(format!("{address} is not a unicast address"));
        }
        // The mirror port is this port plus two.
        if address.port() == 0 || address.port() > u16::MAX - 2 {
            return Err(format!("port {} cannot be used", address.port()));
        }
        Ok(Self(address))
    }
}

/// Another member and its addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberArgument {
    pub name: NodeName,
    /// One address per link.
    pub addresses: Vec<MemberAddress>,
}

impl FromStr for MemberArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, addresses) =
            text.split_once('=').ok_or("expected NAME=IP, or NAME=IP,IP for two links")?;
        let name = name.trim().parse::<NodeName>().map_err(|error| error.to_string())?;
        let addresses = addresses.split(',').map(str::trim).map(str::parse).collect::<Result<Vec<_>, _>>()?;
        Ok(Self { name, addresses })
    }
}

/// A member at these addresses. A node's mirror port is the address's port plus two.
pub fn member(name: &NodeName, addresses: &[SocketAddr], witness: bool) -> PeerAddress {
    let mirror = |address: &SocketAddr| {
        let port = address.port().saturating_add(MIRROR_PORT - PEER_PORT);
        SocketAddr::new(address.ip(), port).to_string()
    };
    PeerAddress {
        name: name.clone(),
        addresses: addresses.iter().map(ToString::to_string).collect(),
        mirror: if witness { Vec::new() } else { addresses.iter().map(mirror).collect() },
        witness,
    }
}

/// The host names and addresses of the nodes, as far as this machine knows them.
pub fn console_names(own: &PeerAddress, peers: &[PeerAddress], console: Option<SocketAddr>) -> Vec<String> {
    let nodes = || std::iter::once(own).chain(peers.iter().filter(|peer| !peer.witness));
    let addresses = nodes().flat_map(|node| &node.addresses).filter_map(|address| address.parse().ok());
    let addresses = addresses.chain(console).map(|address| address.ip()).filter(|ip| !ip.is_unspecified());
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let names = nodes().map(|node| node.name.to_string()).chain([host]);
    names.chain(addresses.map(|address| address.to_string())).collect()
}
