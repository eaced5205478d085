//! Where hosts reach a node: its network portals (RFC 7143), as the node itself says, so that discovery at the other one names them too.
//!
//! Nothing of the cluster's own depends on them. An address is text here: the daemon, which knows sockets, makes one of it.

use serde::{Deserialize, Serialize};

use super::{ControlState, Outcome, Rejection};
use crate::name::NodeName;

/// The format that knows portals of nodes.
pub const PORTALS_FORMAT: u32 = 14;

/// A place where hosts reach a node's targets.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodePortal {
    /// `ADDRESS:PORT`, with an IPv6 address in brackets.
    pub address: String,
    /// Of a portal on all addresses: bits of this one's prefix. It is for hosts in the same subnet. None where the configuration names
    /// the address: that is for all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<u8>,
}

impl NodePortal {
    fn is_sound(&self) -> bool {
        let Self { address, prefix } = self;
        let is_text =
            (1..=LONGEST_ADDRESS_BYTES).contains(&address.len()) && !address.contains(char::is_control);
        is_text && prefix.is_none_or(|prefix| prefix <= 128)
    }
}

/// Whether these can be the portals of a node.
pub(super) fn are_sound(portals: &[NodePortal]) -> bool {
    portals.len() <= MOST_PORTALS && portals.iter().all(NodePortal::is_sound)
}

impl ControlState {
    pub(super) fn set_portals(
        &mut self,
        name: NodeName,
        portals: Vec<NodePortal>,
    ) -> Result<Outcome, Rejection> {
        if !are_sound(&portals) {
            return Err(Rejection::BadPortals { limit: MOST_PORTALS });
        }
        let node = self.nodes.get_mut(&name).ok_or(Rejection::NoSuchNode(name))?;
        if node.portals == portals {
            return Ok(Outcome::Unchanged);
        }
        node.portals = portals;
        Ok(Outcome::Changed)
    }
}

/// Portals of a node: machines with many containers have an address for each of their networks.
pub const MOST_PORTALS: usize = 128;
/// Longest IPv6 address with a zone and a port.
const LONGEST_ADDRESS_BYTES: usize = 80;
