//! A node's network portals (RFC 7143). Each node reports its own, so that discovery on the other node can list them
//! too.
//!
//! The cluster itself does not depend on them. Addresses are text here; the daemon parses them.

use serde::{Deserialize, Serialize};

use super::{ControlState, Outcome, Rejection};
use crate::name::NodeName;

/// An address at which hosts reach a node's targets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodePortal {
    /// `ADDRESS:PORT`, with an IPv6 address in brackets.
    pub address: String,
    /// For a portal that listens on all addresses: the prefix length of this address, which is offered to hosts in the
    /// same subnet. `None` for an explicitly configured address, which is offered to all hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<u8>,
}

impl NodePortal {
    fn is_valid(&self) -> bool {
        let Self { address, prefix } = self;
        let is_text = (1..=MAX_ADDRESS_BYTES).contains(&address.len()) && !address.contains(char::is_control);
        is_text && prefix.is_none_or(|prefix| prefix <= 128)
    }
}

/// Whether this is a valid list of portals for one node.
pub(super) fn are_valid(portals: &[NodePortal]) -> bool {
    portals.len() <= MAX_PORTALS && portals.iter().all(NodePortal::is_valid)
}

impl ControlState {
    pub(super) fn set_portals(
        &mut self,
        name: NodeName,
        portals: Vec<NodePortal>,
    ) -> Result<Outcome, Rejection> {
        if !are_valid(&portals) {
            return Err(Rejection::BadPortals { limit: MAX_PORTALS });
        }
        let node = self.nodes.get_mut(&name).ok_or(Rejection::NoSuchNode(name))?;
        Ok(Outcome::of_setting(&mut node.portals, portals))
    }
}

/// Maximum portals per node. Machines with many containers have one address per container network.
pub const MAX_PORTALS: usize = 128;
/// Longest IPv6 address with a zone and a port.
const MAX_ADDRESS_BYTES: usize = 80;
