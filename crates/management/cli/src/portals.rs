//! Chooses the portals for the test host of a drill or a benchmark: one per node.
//!
//! A node that listens on a wildcard address reports no specific address. The host then uses the address at which the
//! command line reaches that node, or else the address at which the other node reaches it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::client::Endpoints;
use crate::client;
use crate::error::CliError;
use crate::test_host::Protocol;
use gemel_peer::settings::with_port;
use gemel_rpc::MANAGEMENT_PORT;
use gemel_rpc::management::{GetClusterRequest, Node};

/// A portal of each of `nodes`.
///
/// # Errors
/// If no portal address is known for a node.
pub(super) async fn find(
    nodes: &[Node],
    protocol: Protocol,
    endpoints: Endpoints<'_>,
) -> Result<Vec<SocketAddr>, CliError> {
    let addresses = addresses(endpoints).await;
    let portals = nodes.iter().map(|node| {
        let known = addresses.get(&node.name).or(addresses.get(SINGLE_NODE)).map_or(&[][..], Vec::as_slice);
        let portals = if protocol == Protocol::Nvme { &node.nvme_portals } else { &node.portals };
        if portals.is_empty() && protocol == Protocol::Nvme {
            return Err(CliError::Refused(format!("node {} does not listen for NVMe/TCP: set nvme.portals in its configuration", node.name)));
        }
        choose(portals, known).ok_or_else(|| {
            CliError::Usage(format!(
                "node {} listens on all its addresses, and none of them is known here: specify both nodes with \
                 --cluster A,B, or a portal for each with --portal",
                node.name
            ))
        })
    });
    portals.collect()
}

/// The addresses of each node, the best one first.
async fn addresses(endpoints: Endpoints<'_>) -> BTreeMap<String, Vec<IpAddr>> {
    let (mut reached, mut reported) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for endpoint in endpoints.addresses {
        // If the command line cannot reach this endpoint, the test host cannot either.
        let Ok(mut client) = client::connect(std::slice::from_ref(endpoint), endpoints.identity).await else {
            continue;
        };
        let Ok(cluster) = client.get_cluster(GetClusterRequest {}).await else { continue };
        let members = cluster.into_inner().members;
        if members.is_empty() {
            reached.entry(SINGLE_NODE.to_owned()).or_default().extend(resolve(endpoint).await);
        }
        for member in members {
            let is_itself = member.kind == "node" && member.since_ms == 0;
            if is_itself {
                reached.entry(member.name).or_default().extend(resolve(endpoint).await);
            } else {
                reported.push((member.name, member.addresses));
            }
        }
    }
    for (name, addresses) in reported {
        for address in addresses {
            reached.entry(name.clone()).or_default().extend(resolve(&address).await);
        }
    }
    reached
}

/// Resolves an endpoint to its IP addresses.
async fn resolve(endpoint: &str) -> Vec<IpAddr> {
    if endpoint.starts_with("unix:") {
        return vec![Ipv4Addr::LOCALHOST.into()];
    }
    let found = tokio::net::lookup_host(with_port(endpoint, MANAGEMENT_PORT)).await;
    found.map_or_else(|_| Vec::new(), |found| found.map(|address| address.ip()).collect())
}

/// Picks a portal with a specific address, or else combines a wildcard portal with the first compatible address.
fn choose(portals: &[String], addresses: &[IpAddr]) -> Option<SocketAddr> {
    let portals: Vec<SocketAddr> = portals.iter().filter_map(|portal| portal.parse().ok()).collect();
    let named = portals.iter().find(|portal| !portal.ip().is_unspecified()).copied();
    named.or_else(|| {
        portals.iter().find_map(|portal| {
            // [::] accepts IPv4 as well.
            let address = addresses.iter().find(|address| portal.is_ipv6() || address.is_ipv4())?;
            Some(SocketAddr::new(*address, portal.port()))
        })
    })
}

/// Stands for the name of a single node, whose cluster lists no members.
const SINGLE_NODE: &str = "";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_portal_on_all_addresses_is_taken_where_the_node_is_reached() {
        let cases: [(&[&str], &[&str], Option<&str>); 6] = [
            (&["[::]:3260"], &["192.0.2.1", "2001:db8::1"], Some("192.0.2.1:3260")),
            (&["[::]:3260"], &["2001:db8::1"], Some("[2001:db8::1]:3260")),
            (&["0.0.0.0:3270"], &["2001:db8::1", "192.0.2.1"], Some("192.0.2.1:3270")),
            (&["0.0.0.0:3260"], &["2001:db8::1"], None),
            (&["[::]:3260", "198.51.100.1:3260"], &["192.0.2.1"], Some("198.51.100.1:3260")),
            (&["[::]:3260"], &[], None),
        ];
        for (portals, addresses, expected) in cases {
            let portals: Vec<String> = portals.iter().map(ToString::to_string).collect();
            let addresses: Vec<IpAddr> = addresses.iter().map(|address| address.parse().unwrap()).collect();
            let chosen = choose(&portals, &addresses).map(|portal| portal.to_string());
            assert_eq!(chosen.as_deref(), expected, "{portals:?} {addresses:?}");
        }
    }
}
