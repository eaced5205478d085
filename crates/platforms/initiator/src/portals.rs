//! Chooses the portals at which this host logs in.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use crate::HostError;
use gemel_client::models::Portal;

/// The portals to use for a node. `wanted` are the addresses that the administrator has chosen, if any.
pub(crate) fn of_node(all: &[Portal], node: &str, wanted: &[String]) -> Result<Vec<SocketAddr>, HostError> {
    let own = Vec::from_iter(all.iter().filter(|portal| portal.node == node));
    let chosen = choose(&own, wanted, is_beside);
    if chosen.is_empty() {
        let known = Vec::from_iter(own.iter().map(|portal| portal.address.to_string())).join(", ");
        return Err(HostError::Local(format!(
            "none of the portals to use belongs to node {node}, which has: {known}"
        )));
    }
    Ok(chosen)
}

fn choose(portals: &[&Portal], wanted: &[String], is_beside: impl Fn(&Portal) -> bool) -> Vec<SocketAddr> {
    let select = |rule: &dyn Fn(&Portal) -> bool| {
        Vec::from_iter(portals.iter().filter(|portal| rule(portal)).map(|portal| portal.address))
    };
    if !wanted.is_empty() {
        let is_it = |text: &String, address: SocketAddr| {
            text.parse() == Ok(address) || text.trim_matches(['[', ']']).parse() == Ok(address.ip())
        };
        return select(&|portal| wanted.iter().any(|text| is_it(text, portal.address)));
    }
    let rules: [&dyn Fn(&Portal) -> bool; 3] =
        [&|portal| portal.preferred && is_beside(portal), &is_beside, &|portal| portal.preferred];
    rules.into_iter().map(select).find(|chosen| !chosen.is_empty()).unwrap_or_default()
}

/// Whether this host has an address in the portal's network. A portal that the node's configuration names is for all hosts.
fn is_beside(portal: &Portal) -> bool {
    let Some(prefix) = portal.prefix else { return true };
    let any = if portal.address.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    // This only looks up the route.
    let source = UdpSocket::bind(any)
        .and_then(|socket| socket.connect(portal.address).and_then(|()| socket.local_addr()));
    let shared_bits = match (source.map(|source| source.ip()), portal.address.ip()) {
        // An address that the host has itself does not lead to the node.
        (Ok(own), theirs) if own == theirs => return false,
        (Ok(IpAddr::V4(own)), IpAddr::V4(theirs)) => (own.to_bits() ^ theirs.to_bits()).leading_zeros(),
        (Ok(IpAddr::V6(own)), IpAddr::V6(theirs)) => (own.to_bits() ^ theirs.to_bits()).leading_zeros(),
        _ => return false,
    };
    shared_bits >= prefix.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_uses_its_own_networks_and_spares_the_links_of_the_cluster() {
        let portal = |address: &str, preferred| Portal {
            node: "a".to_owned(),
            address: format!("{address}:3260").parse().unwrap(),
            prefix: Some(24),
            preferred,
        };
        let [link, one, two] =
            [portal("10.0.0.1", false), portal("10.1.0.1", true), portal("10.2.0.1", true)];
        let chosen = |beside: &[&Portal], wanted: &[String]| {
            choose(&[&link, &one, &two], wanted, |portal| {
                beside.iter().any(|near| near.address == portal.address)
            })
        };
        assert_eq!(chosen(&[&link, &one], &[]), [one.address]);
        assert_eq!(chosen(&[&link], &[]), [link.address]);
        assert_eq!(chosen(&[], &[]), [one.address, two.address]);
        assert_eq!(
            chosen(&[&one], &["10.0.0.1".to_owned(), "10.2.0.1:3260".to_owned()]),
            [link.address, two.address]
        );
        assert_eq!(chosen(&[&one], &["10.9.0.1".to_owned()]), []);
    }
}
