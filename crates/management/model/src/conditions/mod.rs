//! Conditions: the differences between what is wanted and what is there. They are computed from facts, so they last exactly as long
//! as their causes.
//!
//! An alert is a condition that needs attention. A notice is only worth knowing, and a healthy cluster may have some.

pub mod damage;
mod disks;
pub mod escalation;
pub mod features;
pub mod found;
pub mod hosts;
pub mod members;
pub mod next_loss;
pub mod nodes;
mod pool;
pub mod power;
pub mod quotas;
pub mod replication;
mod site;
pub mod third_site;
mod upkeep;
pub mod volumes;
pub mod work;

use std::time::Duration;

use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_rpc::management::{Attention, Event, Health, PoolState, Severity, VolumeState};

pub use self::disks::replaced_by;
pub use self::site::{notices_of_site, of_site};
pub use self::upkeep::{ScrubAge, WindowFault, failed_policy, shortest_interval};
use crate::attention::Kind;
use crate::facts::Facts;

/// Finds the events that have led to an alert about these volumes and this node.
pub type Explain<'a> = dyn Fn(Kind, &[&VolumeRecord], &str) -> Vec<Event> + 'a;

impl Facts {
    /// The alerts that this node knows of.
    pub fn alerts(&self, explain: &Explain<'_>) -> Vec<Attention> {
        let own = [
            Vec::from_iter(self.mirror_alert()),
            self.replication_alerts(),
            self.quota_alerts(),
            self.disk_alerts(),
            self.pool_alerts(),
            self.upkeep_alerts(),
            self.damage_alerts(),
            self.found_volumes(),
            self.power_alerts(),
        ];
        let all = [
            self.member_alerts(),
            self.node_alerts(),
            self.volume_alerts(explain),
            own.into_iter().flatten().map(|alert| self.own(alert)).collect(),
            of_site(&self.state, self.now_ms),
            self.host_alerts(),
            self.alerts_and_notices(),
        ];
        all.into_iter().flatten().filter(|alert| !is_notice(alert)).collect()
    }

    /// The conditions that are only worth knowing.
    pub fn notices(&self) -> Vec<Attention> {
        let own =
            self.pool_notices().into_iter().chain(self.shortened_windows()).map(|notice| self.own(notice));
        let orphans = self.orphan_alerts().into_iter().map(|notice| self.own(notice));
        let graded = orphans.chain(self.alerts_and_notices()).filter(is_notice);
        notices_of_site(&self.state, self.now_ms).into_iter().chain(own).chain(graded).collect()
    }

    /// The conditions that may be either.
    fn alerts_and_notices(&self) -> Vec<Attention> {
        [
            self.feature_alerts(),
            self.job_alerts(),
            self.difference_alerts(),
            Vec::from_iter(self.unknown_health()),
        ]
        .concat()
    }

    /// The health that goes with these alerts. In a pair, the other node serves while this pool is offline.
    pub fn health(&self, pool: PoolState, alerts: &[Attention]) -> Health {
        let is_offline = |record| self.volume_state(record) == VolumeState::Offline;
        if pool == PoolState::Offline && self.other_node().is_none()
            || self.state.live_volumes().any(is_offline)
        {
            Health::Down
        } else if pool != PoolState::Ok || alerts.iter().any(|alert| alert.severity() != Severity::Info) {
            Health::Degraded
        } else {
            Health::Ok
        }
    }

    /// Marks an alert that only this node can report.
    fn own(&self, alert: Attention) -> Attention {
        Attention { node: self.node.to_string(), ..alert }
    }

    fn other_node(&self) -> Option<&NodeName> {
        self.state.nodes().map(|(name, _)| name).find(|name| *name != &self.node)
    }

    fn reachable_peer(&self) -> Option<&NodeName> {
        self.other_node().filter(|name| self.is_reachable(name))
    }

    fn is_reachable(&self, node: &NodeName) -> bool {
        let mut peers = self.own.quorum.iter().flat_map(|quorum| &quorum.peers);
        node == &self.node || peers.any(|peer| peer.name == *node && peer.is_reachable)
    }

    /// Whether the witness reports that the other node is up.
    fn is_told_of_other_node(&self) -> bool {
        self.own.quorum.as_deref().is_some_and(|quorum| quorum.view.is_told_of_other_node)
    }
}

/// Whether a condition may last on a healthy cluster. Others of severity info are about to end, or to become warnings.
pub(crate) fn is_notice(condition: &Attention) -> bool {
    condition.severity() == Severity::Info
        && match Kind::named(&condition.kind) {
            Some(Kind::NodesDiffer) => {
                nodes::severity(&condition.about, Duration::MAX) == Some(Severity::Info)
            }
            kind => matches!(
                kind,
                Some(Kind::ReplicasOrphaned | Kind::StartBlocked | Kind::JobPaused | Kind::DiskHealthUnknown)
            ),
        }
}

/// The most alerts of one kind about hosts.
pub const MAX_HOST_ALERTS: usize = 16;
