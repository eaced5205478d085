//! The `[ups]` section: the UPS of the node's room, and what to do when its battery runs low.

use serde::Deserialize;

use crate::config::Bounded;
use crate::upsd::UpsAddress;

/// `[ups]`
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpsConfig {
    /// The UPS of this node's room.
    pub name: UpsAddress,
    /// How often it is asked.
    #[serde(default = "default_poll_s")]
    pub poll_s: Bounded<1, 60>,
    /// At this charge its battery counts as nearly empty; 0 leaves that to the UPS.
    #[serde(default = "default_low_charge_percent")]
    pub low_charge_percent: Bounded<0, 99>,
    /// With this time left too; 0 leaves that to the UPS.
    #[serde(default = "default_low_runtime_s")]
    pub low_runtime_s: Bounded<0, 86_400>,
    /// Command that has hosts stop, before both nodes end.
    #[serde(default)]
    pub warn_hosts: Vec<String>,
    /// How long that may take.
    #[serde(default = "default_warn_hosts_s")]
    pub warn_hosts_s: Bounded<1, 86_400>,
    /// Command that switches the machine off, when the node has ended.
    #[serde(default)]
    pub after_stop: Vec<String>,
    /// How long there has to be power before a node that ended for want of it begins again.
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
