//! The portals that discovery names: those of this node, and in a pair those at which the same host reaches the other one. So a host
//! knows all paths by one address, whichever node it asks, and while the other one is down.
//!
//! Guarantees: a host that came by an address for hosts without multipath is told of no second path; an address of the other node that
//! its configuration does not name is told only to hosts of its subnet, as a login to one that they don't reach costs them a time-out.
//!
//! Left to others: which targets a host may see, and what each node says of its own portals (`gemel_control::control::OwnPortals`).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use tokio::sync::watch;

use crate::data::mirrored::PairSetup;
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::node::Node;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_iscsi::policy::Portal;
use gemel_node::config::floating::Address;
use gemel_node::config::{Config, IscsiConfig};

/// The other node, whose portals discovery names too.
pub struct OtherNode {
    name: NodeName,
    state: watch::Receiver<Arc<ControlState>>,
    /// Where hosts come that know one path only.
    floating: Vec<IpAddr>,
}

impl OtherNode {
    /// None where discovery is to name this node alone.
    #[must_use]
    pub fn new(config: &Config, pair: &PairSetup) -> Option<Self> {
        let (name, state) = (pair.peer.clone(), pair.quorum.watch());
        config.iscsi.discover_both_nodes.then(|| Self { name, state, floating: config.floating_addresses() })
    }
}

/// What hosts find at the other node.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Elsewhere {
    /// Where they reach it.
    pub portals: Vec<Portal>,
    /// The targets that it lets them in to.
    pub targets: Vec<OtherTarget>,
}

/// A target of the other node.
#[derive(Debug, PartialEq, Eq)]
pub struct OtherTarget {
    /// Its volume.
    pub volume: VolumeId,
    /// Its iSCSI name.
    pub name: String,
    /// Whether this node presents it as well.
    pub is_on_both: bool,
}

/// The portals that hosts of this node are told of.
pub struct Portals {
    config: IscsiConfig,
    listening: Vec<SocketAddr>,
    group_tag: u16,
    other: Option<OtherNode>,
}

impl Portals {
    /// Those of a node that listens on these.
    #[must_use]
    pub fn new(
        config: IscsiConfig,
        listening: Vec<SocketAddr>,
        group_tag: u16,
        other: Option<OtherNode>,
    ) -> Self {
        Self { config, listening, group_tag, other }
    }

    /// Where a login at `connected` is sent when the other node serves the volume.
    pub fn redirection(&self, connected: &Portal) -> Option<String> {
        let to = self.config.redirection_at(connected.address.parse().ok()?)?;
        Some(to.to_string())
    }

    /// Those of this node, as an initiator is told that is connected to `connected`: a portal on all addresses is named by the one that
    /// the initiator has reached.
    pub fn own(&self, connected: &Portal) -> Vec<Portal> {
        let reached: Option<SocketAddr> = connected.address.parse().ok();
        let named = self.listening.iter().map(|portal| match reached {
            Some(reached) if portal.ip().is_unspecified() => SocketAddr::new(reached.ip(), portal.port()),
            _ => *portal,
        });
        let mut portals: Vec<_> =
            named.map(|address| Portal { address: address.to_string(), group_tag: self.group_tag }).collect();
        portals.dedup();
        portals
    }

    /// What such an initiator finds at the other node; nothing where it is to know one path only.
    pub fn elsewhere(&self, connected: &Portal) -> Elsewhere {
        let (Some(other), Ok(reached)) = (&self.other, connected.address.parse::<SocketAddr>()) else {
            return Elsewhere::default();
        };
        if other.floating.contains(&reached.ip()) || self.config.redirection_at(reached).is_some() {
            return Elsewhere::default();
        }
        let state = other.state.borrow().clone();
        elsewhere(&state, &other.name, reached, &self.own(connected))
    }
}

/// What a host finds at `other`, by the control state, that has reached this node at `reached` and is told of its `own` portals.
fn elsewhere(state: &ControlState, other: &NodeName, reached: SocketAddr, own: &[Portal]) -> Elsewhere {
    let node = state.nodes().find(|(name, _)| *name == other);
    let mut portals = node.map_or_else(Vec::new, |(_, node)| reachable(node, reached));
    // An address that both machines have, such as that of a bridge for containers, leads here.
    portals.retain(|portal| own.iter().all(|own| own.address != portal.address));
    if portals.is_empty() {
        return Elsewhere::default();
    }
    let target = |record: &VolumeRecord| {
        let is_on_both = record.redundancy == Redundancy::Mirrored;
        let is_there = is_on_both || record.primary == *other;
        let name = state.target_name(&record.name).filter(|_| is_there)?;
        Some(OtherTarget { volume: record.id, name, is_on_both })
    };
    Elsewhere { portals, targets: state.volumes().filter_map(target).collect() }
}

/// The portals of the other node that a host reaches, as far as can be known, which has reached this one at `reached`.
fn reachable(node: &Node, reached: SocketAddr) -> Vec<Portal> {
    let is_reachable = |ip: IpAddr, prefix: Option<u8>| {
        (reached.ip().is_loopback() || !ip.is_loopback())
            && prefix.is_none_or(|prefix| Address { ip, prefix }.is_beside(reached.ip()))
    };
    let portals = node.portals.iter().filter_map(|portal| {
        let address: SocketAddr = portal.address.parse().ok()?;
        is_reachable(address.ip(), portal.prefix)
            .then(|| Portal { address: address.to_string(), group_tag: node.portal_group_tag })
    });
    portals.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::portals::NodePortal;
    use gemel_cluster::state::volume::SectorSize;
    use gemel_cluster::state::{ClusterUuid, Command};

    /// Nodes `a` and `b`, a mirrored volume, and one on each node alone.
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

    /// What is found from node `a`, which listens on all addresses, with more lines of its configuration.
    fn found(portals_of_b: &[(&str, Option<u8>)], reached: &str, more: &str) -> Elsewhere {
        let text = format!("node = \"a\"\ncluster = \"demo\"\n[pool]\ndisks = [\"/dev/x\"]\n[iscsi]\n{more}");
        let config = Config::parse("gemeld.toml".as_ref(), &text).unwrap();
        let (_, state) = watch::channel(Arc::new(state(portals_of_b)));
        let floating = vec!["192.0.2.10".parse().unwrap()];
        let other = OtherNode { name: "b".parse().unwrap(), state, floating };
        let portals = Portals::new(config.iscsi.clone(), config.iscsi.portals, 1, Some(other));
        portals.elsewhere(&Portal { address: reached.to_owned(), group_tag: 1 })
    }

    #[test]
    fn a_host_is_told_where_it_reaches_the_other_node() {
        let named = ("198.51.100.2:3260", None);
        let beside = ("192.0.2.2:3260", Some(24));
        let sixth = ("[2001:db8::2]:3260", Some(64));
        // Each machine with containers has this one.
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
    fn a_host_is_told_of_the_targets_that_the_other_node_lets_it_in_to() {
        let targets = found(&[("192.0.2.2:3260", None)], "192.0.2.1:3260", "").targets;
        let targets: Vec<_> =
            targets.iter().map(|target| (target.name.as_str(), target.is_on_both)).collect();
        let both = "iqn.2026-11.io.gemel:demo:both";
        assert_eq!(targets, [(both, true), ("iqn.2026-11.io.gemel:demo:of-b", false)]);
        // Where it does not reach that node, or that is of an older release, it is as if there was none.
        assert_eq!(found(&[("192.0.2.2:3260", Some(24))], "198.51.100.1:3260", ""), Elsewhere::default());
        assert_eq!(found(&[("172.17.0.1:3260", Some(16))], "172.17.0.1:3260", ""), Elsewhere::default());
        assert_eq!(found(&[], "192.0.2.1:3260", ""), Elsewhere::default());
    }

    #[test]
    fn a_host_without_multipath_is_told_of_one_path() {
        let of_b = [("192.0.2.2:3260", None)];
        assert_eq!(found(&of_b, "192.0.2.10:3260", ""), Elsewhere::default(), "an address that floats");
        let redirecting = "redirecting_portals = [\"192.0.2.1:3260\"]\nredirect_to = \"192.0.2.2:3260\"\n";
        assert_eq!(found(&of_b, "192.0.2.1:3260", redirecting), Elsewhere::default());
        assert_eq!(found(&of_b, "192.0.2.3:3260", redirecting).portals.len(), 1, "another portal");
    }
}
