//! Which of a node's portals a host should use.

use std::net::{IpAddr, SocketAddr};

use gemel_cluster::state::ControlState;
use gemel_cluster::state::portals::NodePortal;
use gemel_node::config::floating::Address;

/// The portals of a node that a host at the addresses `from` can use. `all` is for a node that has published none.
pub fn usable_portals(
    state: &ControlState,
    (name, is_nvme): (&str, bool),
    all: &[String],
    from: &[IpAddr],
) -> Vec<String> {
    match state.nodes().find(|(member, _)| member.as_str() == name).zip(own_portals(state, name, is_nvme)) {
        Some(((_, node), own)) => choose(own, &node.description.addresses, from),
        None => all.to_vec(),
    }
}

/// The portals of a node, if it has published any. An address that both machines have belongs to a container bridge.
pub(super) fn own_portals<'a>(
    state: &'a ControlState,
    name: &str,
    is_nvme: bool,
) -> Option<Vec<&'a NodePortal>> {
    let all = || {
        state.nodes().map(|(member, node)| {
            (member, if is_nvme { state.nvme_portals(member) } else { &node.portals[..] })
        })
    };
    let (_, own) = all().find(|(member, portals)| member.as_str() == name && !portals.is_empty())?;
    Some(own.iter().filter(|portal| all().filter(|(_, other)| other.contains(portal)).count() == 1).collect())
}

/// Prefers the portals in the host's networks, then those that are no cluster `links`, then those that are not the mirror
/// link, which comes first. A portal that the configuration names is always kept.
fn choose(portals: Vec<&NodePortal>, links: &[String], from: &[IpAddr]) -> Vec<String> {
    let is_link =
        |ip: IpAddr, links: &[String]| links.iter().any(|link| host_and_port(link).0.parse() == Ok(ip));
    let rules: [&dyn Fn(Address) -> bool; 4] = [
        &|portal| from.iter().any(|host| portal.is_beside(*host)),
        &|portal| !is_link(portal.ip, links) && !portal.ip.is_loopback(),
        &|portal| !is_link(portal.ip, &links[..links.len().min(1)]) && !portal.ip.is_loopback(),
        &|_| true,
    ];
    let select = |rule: &dyn Fn(Address) -> bool| {
        let is_usable = |portal: &&&NodePortal| match (portal.address.parse::<SocketAddr>(), portal.prefix) {
            (Ok(address), Some(prefix)) => rule(Address { ip: address.ip(), prefix }),
            _ => true,
        };
        Vec::from_iter(portals.iter().filter(is_usable).map(|portal| portal.address.clone()))
    };
    rules.into_iter().map(select).find(|chosen| !chosen.is_empty()).unwrap_or_default()
}

/// Splits `HOST:PORT`. The default port is that of iSCSI.
pub fn host_and_port(portal: &str) -> (&str, &str) {
    let (host, port) = portal.rsplit_once(':').unwrap_or((portal, "3260"));
    (host.trim_matches(['[', ']']), port)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_not_sent_to_the_mirror_link() {
        let portal = |ip: &str| NodePortal { address: format!("{ip}:3260"), prefix: Some(24) };
        let [mirror, office, storage] = ["10.0.0.1", "192.168.1.1", "172.16.0.1"].map(portal);
        let links = ["10.0.0.1:3261", "192.168.1.1"].map(str::to_owned);
        let chosen =
            |portals: &[&NodePortal], from: &[IpAddr]| choose(portals.to_vec(), &links, from).join(" ");
        assert_eq!(chosen(&[&mirror, &office, &storage], &[]), storage.address);
        assert_eq!(chosen(&[&mirror, &office, &storage], &["192.168.1.9".parse().unwrap()]), office.address);
        assert_eq!(chosen(&[&mirror, &office], &[]), office.address);
        assert_eq!(chosen(&[&mirror], &[]), mirror.address);
    }
}
