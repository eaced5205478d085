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
    #[serde(default = "default_poll_s")]
    pub poll_s: Bounded<1, 60>,
    /// Charge at which the battery counts as low. 0 leaves the decision to the UPS.
    #[serde(default = "default_low_charge_percent")]
    pub low_charge_percent: Bounded<0, 99>,
    /// Remaining runtime at which the battery counts as low. 0 leaves the decision to the UPS.
    #[serde(default = "default_low_runtime_s")]
    pub low_runtime_s: Bounded<0, 86_400>,
    /// Command that shuts down the hosts before both nodes stop.
    #[serde(default)]
    pub warn_hosts: Vec<String>,
    /// Timeout of that command.
    #[serde(default = "default_warn_hosts_s")]
    pub warn_hosts_s: Bounded<1, 86_400>,
    /// Command that powers off the machine after the node has stopped.
    #[serde(default)]
    pub after_stop: Vec<String>,
    /// How long mains power must be back before a node that stopped for a power failure starts again.
    #[serde(default = "default_resume_after_s")]
    pub resume_after_s: Bounded<0, 86_400>,
}

fn default_poll_s() -> Bounded<1, 60> {
    Bounded::new(5)
}

fn default_low_charge_percent() -> Bounded<0, 99> {
    Bounded::new(30)
}

fn default_low_runtime_s() -> Bounded<0, 86_400> {
    Bounded::new(300)
}

fn default_warn_hosts_s() -> Bounded<1, 86_400> {
    Bounded::new(300)
}

fn default_resume_after_s() -> Bounded<0, 86_400> {
    Bounded::new(60)
}
