//! Publishes this node's iSCSI and NVMe/TCP portals in the control state, so that discovery on the other node lists them too.
//!
//! Guarantees: addresses meant for hosts without multipath (`[floating]`, `iscsi.redirecting_portals`) are never published.
//!
//! Left to others: which portals are advertised to which host (the other node's server).

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use super::Members;
use gemel_cluster::state::Command;
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::portals::{MAX_PORTALS, NodePortal};
use gemel_node::config::{Config, IscsiConfig};
use gemel_node::own_addresses::{self, NamedPortal};

/// This node's portals, derived from its configuration and the machine's addresses.
pub struct OwnPortals {
    config: IscsiConfig,
    nvme: Vec<SocketAddr>,
    floating: Vec<IpAddr>,
    /// When the published portals were last known to be current.
    known_at: Option<Instant>,
}

impl OwnPortals {
    /// The portals of this configuration.
    pub fn new(config: &Config) -> Self {
        Self {
            config: config.iscsi.clone(),
            nvme: config.nvme.portals.clone(),
            floating: config.floating_addresses(),
            known_at: None,
        }
    }

    fn is_due(&self) -> bool {
        self.known_at.is_none_or(|at| at.elapsed() >= POLL_PERIOD)
    }

    /// The portals to publish, given those that are `present` and those already published (`known`). An address that
    /// disappears while the node runs stays published: a cable or switch may be down, and hosts should keep that path.
    /// It is removed at the next start.
    fn to_publish(&self, present: &[NamedPortal], known: &[NodePortal]) -> Vec<NodePortal> {
        let present = present.iter().filter(|(address, _)| self.is_for_multipath(*address));
        let mut portals: Vec<NodePortal> = present
            .map(|(address, prefix)| NodePortal { address: address.to_string(), prefix: *prefix })
            .collect();
        if self.known_at.is_some() {
            let is_gone = |known: &&NodePortal| portals.iter().all(|portal| portal.address != known.address);
            let gone: Vec<NodePortal> = known.iter().filter(is_gone).cloned().collect();
            portals.extend(gone);
        }
        portals.sort_unstable();
        portals.truncate(MAX_PORTALS);
        portals
    }

    /// Whether multipath hosts should use this address.
    fn is_for_multipath(&self, address: SocketAddr) -> bool {
        let is_link_local = match address.ip() {
            IpAddr::V4(ip) => ip.is_link_local(),
            IpAddr::V6(ip) => ip.is_unicast_link_local(),
        };
        // Port 0 gives a different port after each start.
        let is_lasting = address.port() != 0 && !is_link_local;
        is_lasting && !self.floating.contains(&address.ip()) && self.config.redirection_at(address).is_none()
    }
}

impl Members {
    /// Publishes this node's portals if they have changed.
    pub(crate) async fn publish_portals(&self, own: &mut OwnPortals) {
        if !own.is_due() {
            return;
        }
        let (state, node) = (self.core.state(), &self.core.node);
        let Some((_, known)) = state.nodes().find(|(name, _)| *name == node) else {
            return;
        };
        let changed = |configured, known| {
            Some(own.to_publish(&own_addresses::expand_portals(configured), known))
                .filter(|portals| portals != known)
        };
        let iscsi = changed(&own.config.portals, &known.portals)
            .map(|portals| Command::SetPortals { node: node.clone(), portals });
        let nvme = changed(&own.nvme, state.nvme_portals(node))
            .map(|portals| Command::Hosts(HostCommand::SetNvmePortals { node: node.clone(), portals }));
        for command in iscsi.into_iter().chain(nvme) {
            if let Err(refusal) = self.core.apply(vec![command]).await {
                // Retried on the next pass.
                tracing::debug!(%refusal, "this node's portals are not published yet");
                return;
            }
        }
        own.known_at = Some(Instant::now());
    }
}

/// How often to check for new addresses.
const POLL_PERIOD: Duration = Duration::from_secs(60);

#[cfg(test)]
mod tests {
    use super::*;

    fn own(more: &str) -> OwnPortals {
        let text = format!("node = \"a\"\ncluster = \"demo\"\n[pool]\ndisks = [\"/dev/x\"]\n[iscsi]\n{more}");
        let floating = vec!["192.0.2.10".parse().unwrap()];
        let config = Config::parse("gemeld.toml".as_ref(), &text).unwrap();
        OwnPortals { floating, ..OwnPortals::new(&config) }
    }

    fn present(portals: &[&str]) -> Vec<NamedPortal> {
        portals.iter().map(|portal| (portal.parse().unwrap(), Some(24))).collect()
    }

    fn addresses(portals: &[NodePortal]) -> Vec<&str> {
        portals.iter().map(|portal| portal.address.as_str()).collect()
    }

    #[test]
    fn single_path_and_link_local_addresses_are_not_published() {
        let all = present(&[
            "192.0.2.2:3260",
            "192.0.2.1:3260",
            "192.0.2.10:3260",
            "169.254.1.1:3260",
            "[fe80::1]:3260",
            "192.0.2.3:0",
        ]);
        assert_eq!(addresses(&own("").to_publish(&all, &[])), ["192.0.2.1:3260", "192.0.2.2:3260"]);
        let redirecting = "redirecting_portals = [\"192.0.2.1:3260\"]\nredirect_to = \"192.0.2.9:3260\"\n";
        assert_eq!(addresses(&own(redirecting).to_publish(&all, &[])), ["192.0.2.2:3260"]);
    }

    #[test]
    fn an_address_that_goes_away_is_forgotten_with_the_next_start() {
        let mut own = own("");
        let (one, other) = (present(&["192.0.2.1:3260"]), present(&["198.51.100.1:3260"]));
        let known = own.to_publish(&one, &own.to_publish(&other, &[]));
        assert_eq!(addresses(&known), ["192.0.2.1:3260"], "the portals of an earlier process are replaced");
        own.known_at = Some(Instant::now());
        let known = own.to_publish(&other, &known);
        assert_eq!(addresses(&known), ["192.0.2.1:3260", "198.51.100.1:3260"]);
        assert_eq!(own.to_publish(&one, &known), known, "nothing is published again");
    }
}
