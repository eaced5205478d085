//! The portals that discovery returns: this node's, and in a pair those at which the same host can reach the other
//! node. So a host learns all paths from one address of either node, even while the other node is down.
//!
//! Guarantees: a host that connects to an address for hosts without multipath gets no second path. An address that the
//! other node's configuration does not list explicitly is returned only to hosts in its subnet, because a login to an
//! unreachable portal costs the host a timeout.
//!
//! Handled elsewhere: which targets a host may see, and which portals each node publishes
//! (`gemel_control::control::OwnPortals`).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tokio::sync::watch;

use crate::data::mirrored::PairSetup;
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::portals::NodePortal;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_iscsi::policy::Portal;
use gemel_node::config::floating::Address;
use gemel_node::config::{Config, IscsiConfig};

/// The other node, whose portals discovery also returns.
#[derive(Clone)]
pub struct OtherNode {
    name: NodeName,
    state: watch::Receiver<Arc<ControlState>>,
    /// The floating addresses, for hosts without multipath.
    floating: Vec<IpAddr>,
}

impl OtherNode {
    /// `None` if discovery is configured to return only this node.
    pub fn new(config: &Config, pair: &PairSetup) -> Option<Self> {
        let (name, state) = (pair.peer.clone(), pair.quorum.watch());
        config.iscsi.discover_both_nodes.then(|| Self { name, state, floating: config.floating_addresses() })
    }

    /// Its NVMe/TCP portals for a host that connected to `reached`, and its portal group.
    pub(super) fn nvme_portals(&self, reached: SocketAddr) -> (Vec<SocketAddr>, u16) {
        let state = self.state.borrow();
        let tag =
            state.nodes().find(|(name, _)| **name == self.name).map_or(0, |(_, node)| node.portal_group_tag);
        let portals =
            if self.floating.contains(&reached.ip()) { &[][..] } else { state.nvme_portals(&self.name) };
        (reachable(portals, reached).collect(), tag)
    }
}

/// The portals and targets of the other node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PeerPortals {
    /// The portals that the host can reach.
    pub portals: Vec<Portal>,
    /// The targets that the other node exports.
    pub targets: Vec<OtherTarget>,
}

/// A target of the other node.
#[derive(Debug, PartialEq, Eq)]
pub struct OtherTarget {
    pub volume: VolumeId,
    /// Its iSCSI name.
    pub name: String,
    /// Whether this node also exports it.
    pub is_on_both: bool,
}

/// The portals that this node returns to hosts.
pub struct Portals {
    config: IscsiConfig,
    listening: Vec<SocketAddr>,
    group_tag: u16,
    other: Option<OtherNode>,
}

impl Portals {
    /// The portals of a node that listens on `listening`.
    pub fn new(
        config: IscsiConfig,
        listening: Vec<SocketAddr>,
        group_tag: u16,
        other: Option<OtherNode>,
    ) -> Self {
        Self { config, listening, group_tag, other }
    }

    /// Where a login at `connected` is sent when the other node serves the volume.
    pub(crate) fn redirection(&self, connected: &Portal) -> Option<String> {
        let to = self.config.redirection_at(connected.address.parse().ok()?)?;
        Some(to.to_string())
    }

    /// This node's portals for an initiator at `connected`. A wildcard address is replaced with the address that the
    /// initiator connected to.
    pub fn own(&self, connected: &Portal) -> Vec<Portal> {
        let reached: Option<SocketAddr> = connected.address.parse().ok();
        if reached.is_some_and(|reached| self.is_without_multipath(reached)) {
            return vec![connected.clone()];
        }
        let named = self.listening.iter().map(|portal| match reached {
            Some(reached) if portal.ip().is_unspecified() => SocketAddr::new(reached.ip(), portal.port()),
            _ => *portal,
        });
        let named = named.filter(|address| !self.is_without_multipath(*address));
        let mut portals: Vec<_> =
            named.map(|address| Portal { address: address.to_string(), group_tag: self.group_tag }).collect();
        portals.dedup();
        portals
    }

    /// The other node's portals and targets for an initiator at `connected`. Empty for a host without multipath.
    pub fn elsewhere(&self, connected: &Portal) -> PeerPortals {
        let (Some(other), Ok(reached)) = (&self.other, connected.address.parse::<SocketAddr>()) else {
            return PeerPortals::default();
        };
        if self.is_without_multipath(reached) {
            return PeerPortals::default();
        }
        let state = other.state.borrow().clone();
        elsewhere(&state, &other.name, reached, &self.own(connected))
    }

    /// Whether a portal is for hosts without multipath.
    fn is_without_multipath(&self, portal: SocketAddr) -> bool {
        self.other.as_ref().is_some_and(|other| other.floating.contains(&portal.ip()))
            || self.config.redirection_at(portal).is_some()
    }
}

/// The portals and targets of `other` in the control state, for a host that connected to `reached` and also gets this
/// node's `own` portals.
fn elsewhere(state: &ControlState, other: &NodeName, reached: SocketAddr, own: &[Portal]) -> PeerPortals {
    let node = state.nodes().find(|(name, _)| *name == other);
    let mut portals = node.map_or_else(Vec::new, |(_, node)| {
        let portal =
            |address: SocketAddr| Portal { address: address.to_string(), group_tag: node.portal_group_tag };
        reachable(&node.portals, reached).map(portal).collect()
    });
    // An address that both machines have, such as that of a container bridge, would lead to this node.
    portals.retain(|portal| own.iter().all(|local| local.address != portal.address));
    if portals.is_empty() {
        return PeerPortals::default();
    }
    let target = |record: &VolumeRecord| {
        let is_on_both = record.redundancy == Redundancy::Mirrored;
        let is_there = is_on_both || record.primary == *other;
        let name = is_there.then(|| state.target_of(record))?;
        Some(OtherTarget { volume: record.id, name, is_on_both })
    };
    PeerPortals { portals, targets: state.volumes().filter_map(target).collect() }
}

/// The other node's portals that a host connected to `reached` can probably reach.
fn reachable(portals: &[NodePortal], reached: SocketAddr) -> impl Iterator<Item = SocketAddr> {
    let is_reachable = move |ip: IpAddr, prefix: Option<u8>| {
        (reached.ip().is_loopback() || !ip.is_loopback())
            && prefix.is_none_or(|prefix| Address { ip, prefix }.is_beside(reached.ip()))
    };
    portals.iter().filter_map(move |portal| {
        portal.address.parse().ok().filter(|parsed: &SocketAddr| is_reachable(parsed.ip(), portal.prefix))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::host::HostCommand;
    use gemel_cluster::state::portals::NodePortal;
    use gemel_cluster::state::volume::SectorSize;
    use gemel_cluster::state::{ClusterUuid, Command};

    /// Nodes `a` and `b`, with a mirrored volume and one local volume each.
    fn state(portals_of_b: &[(&str, Option<u8>)]) -> ControlState {
        let volume = |name: &str, redundancy, primary: &str| Command::CreateVolume {
            name: name.parse().unwrap(),
            size_bytes: 1 << 30,
            sector: SectorSize::Emulated512,
            redundancy,
            primary: primary.parse().unwrap(),
            created_unix_ms: 1,
        };
        let portal = |(address, prefix): &(&str, Option<u8>)| NodePortal {
            address: (*address).to_owned(),
            prefix: *prefix,
        };
        let commands = [
            Command::CreateCluster {
                name: "demo".parse().unwrap(),
                uuid: ClusterUuid([7; 16]),
                created_unix_ms: 1,
            },
            Command::AddNode { name: "a".parse().unwrap() },
            Command::AddNode { name: "b".parse().unwrap() },
            volume("both", Redundancy::Mirrored, "a"),
            volume("of-a", Redundancy::Local, "a"),
            volume("of-b", Redundancy::Local, "b"),
            Command::SetPortals {
                node: "b".parse().unwrap(),
                portals: portals_of_b.iter().map(portal).collect(),
            },
        ];
        let mut state = ControlState::new();
        for (index, command) in (1..).zip(commands) {
            state.apply(index, command).unwrap();
        }
        state
    }

    /// The discovery result of node `a`, which listens on all addresses. `more` extends its configuration.
    fn found(portals_of_b: &[(&str, Option<u8>)], reached: &str, more: &str) -> PeerPortals {
        let text = format!("node = \"a\"\ncluster = \"demo\"\n[pool]\ndisks = [\"/dev/x\"]\n[iscsi]\n{more}");
        let config = Config::parse("gemeld.toml".as_ref(), &text).unwrap();
        let (_, state) = watch::channel(Arc::new(state(portals_of_b)));
        let floating = vec!["192.0.2.10".parse().unwrap()];
        let other = OtherNode { name: "b".parse().unwrap(), state, floating };
        let portals = Portals::new(config.iscsi.clone(), config.iscsi.portals, 1, Some(other));
        portals.elsewhere(&Portal { address: reached.to_owned(), group_tag: 1 })
    }

    #[test]
    fn discovery_returns_reachable_portals_of_the_other_node() {
        let named = ("198.51.100.2:3260", None);
        let beside = ("192.0.2.2:3260", Some(24));
        let sixth = ("[2001:db8::2]:3260", Some(64));
        // Every machine with containers has this address.
        let bridge = ("172.17.0.1:3260", Some(16));
        let local = ("127.0.0.2:3260", None);
        let cases: [(&str, &[&str]); 6] = [
            ("192.0.2.1:3260", &[named.0, beside.0]),
            ("192.0.3.1:3260", &[named.0]),
            ("172.17.0.1:3260", &[named.0]),
            ("[2001:db8::1]:3260", &[named.0, sixth.0]),
            ("[2001:db8:0:1::1]:3260", &[named.0]),
            // A demo, whose nodes are on one machine.
            ("127.0.0.1:3260", &[named.0, local.0]),
        ];
        for (reached, expected) in cases {
            let portals = found(&[named, beside, sixth, bridge, local], reached, "").portals;
            assert!(portals.iter().all(|portal| portal.group_tag == 2), "{portals:?}");
            let addresses: Vec<&str> = portals.iter().map(|portal| portal.address.as_str()).collect();
            assert_eq!(addresses, expected, "{reached}");
        }
        // Both at one address, each at a port of its own.
        let listening = "portals = [\"127.0.0.2:3270\"]\n";
        assert_eq!(found(&[local], "127.0.0.2:3270", listening).portals.len(), 1);
    }

    #[test]
    fn discovery_returns_the_targets_of_the_other_node() {
        let targets = found(&[("192.0.2.2:3260", None)], "192.0.2.1:3260", "").targets;
        let targets: Vec<_> =
            targets.iter().map(|target| (target.name.as_str(), target.is_on_both)).collect();
        let both = "iqn.2026-11.io.gemel:demo:both";
        assert_eq!(targets, [(both, true), ("iqn.2026-11.io.gemel:demo:of-b", false)]);
        // The other node is omitted if the host cannot reach it, or if it runs an older release.
        assert_eq!(found(&[("192.0.2.2:3260", Some(24))], "198.51.100.1:3260", ""), PeerPortals::default());
        assert_eq!(found(&[("172.17.0.1:3260", Some(16))], "172.17.0.1:3260", ""), PeerPortals::default());
        assert_eq!(found(&[], "192.0.2.1:3260", ""), PeerPortals::default());
    }

    #[test]
    fn a_host_without_multipath_gets_one_path() {
        let of_b = [("192.0.2.2:3260", None)];
        assert_eq!(found(&of_b, "192.0.2.10:3260", ""), PeerPortals::default(), "an address that floats");
        let redirecting = "redirecting_portals = [\"192.0.2.1:3260\"]\nredirect_to = \"192.0.2.2:3260\"\n";
        assert_eq!(found(&of_b, "192.0.2.1:3260", redirecting), PeerPortals::default());
        assert_eq!(found(&of_b, "192.0.2.3:3260", redirecting).portals.len(), 1, "another portal");
    }

    #[test]
    fn hosts_with_and_without_multipath_get_only_their_own_portals() {
        let [plain, redirecting, of_b] = ["192.0.2.1:3260", "192.0.2.1:3270", "192.0.2.2:4420"];
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        let config = IscsiConfig {
            redirecting_portals: vec![address(redirecting)],
            redirect_to: Some(address("192.0.2.2:3260")),
            ..IscsiConfig::default()
        };
        let portals = Portals::new(config, vec![address(plain), address(redirecting)], 1, None);
        for reached in [plain, redirecting] {
            let connected = Portal { address: reached.to_owned(), group_tag: 1 };
            assert_eq!(portals.own(&connected), [connected]);
        }

        let (mut state, name) = (state(&[]), "b".parse::<NodeName>().unwrap());
        let portals = vec![NodePortal { address: of_b.to_owned(), prefix: None }];
        let publish = Command::Hosts(HostCommand::SetNvmePortals { node: name.clone(), portals });
        state.apply(state.applied_index() + 1, publish).unwrap();
        let floating = address("192.0.2.10:4420");
        let other =
            OtherNode { name, state: watch::channel(Arc::new(state)).1, floating: vec![floating.ip()] };
        assert_eq!(other.nvme_portals(address("192.0.2.1:4420")).0, [address(of_b)]);
        assert!(other.nvme_portals(floating).0.is_empty());
    }
}
