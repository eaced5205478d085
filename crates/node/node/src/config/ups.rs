//! The `[ups]` section: the UPS of the node's room, and what to do when its battery runs low.

use serde::Deserialize;

use crate::config::Bounded;
use crate::upsd::UpsAddress;

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpsConfig {
    /// The UPS of this node's room.
    pub name: UpsAddress,
    /// Polling interval.
    #[serde(default = "Bounded::of::<5>")]
    pub poll_s: Bounded<1, 60>,
    /// Charge at which the battery counts as low. 0 leaves the decision to the UPS.
    #[serde(default = "Bounded::of::<30>")]
    pub low_charge_percent: Bounded<0, 99>,
    /// Remaining runtime at which the battery counts as low. 0 leaves the decision to the UPS.
    #[serde(default = "Bounded::of::<300>")]
    pub low_runtime_s: Bounded<0, 86_400>,
    /// Command that shuts down the hosts before both nodes stop.
    #[serde(default)]
    pub warn_hosts: Vec<String>,
    /// Timeout of that command.
    #[serde(default = "Bounded::of::<300>")]
    pub warn_hosts_s: Bounded<1, 86_400>,
    /// Command that powers off the machine after the node has stopped.
    #[serde(default)]
    pub after_stop: Vec<String>,
    /// How long mains power must be back before a node that stopped for a power failure starts again.
    #[serde(default = "Bounded::of::<60>")]
    pub resume_after_s: Bounded<0, 86_400>,
}
