//! Conditions: the differences between what is wanted and what is there. They are computed from facts, so they last exactly as long
//! as their causes.
//!
//! An alert is a condition that needs attention. A notice is only worth knowing, and a healthy cluster may have some.

pub mod damage;
mod disks;
pub mod escalation;
pub mod faults;
pub mod members;
pub mod next_loss;
pub mod nodes;
mod pool;
pub mod quotas;
pub mod replication;
mod site;
pub mod third_site;
pub mod troubles;
mod upkeep;
pub mod volumes;
pub mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_jobs::damage::AffectedData;
use gemel_message::Message;
use gemel_node::engine::EngineReport;
use gemel_node::faults::FaultsBySubject;
use gemel_node::internal_requests::PoolOutlook;
use gemel_peer::quorum::QuorumStatus;
use gemel_replication::{Activities, Failure};
use gemel_rpc::management::{Attention, Event, Health, PoolState, Severity, VolumeState};

pub use self::disks::replaced_by;
pub use self::site::{notices_of_site, of_site};
use self::troubles::Trouble;
pub use self::upkeep::{ScrubAge, WindowFault, shortened_windows};
use crate::attention::Kind;

/// What one node knows.
#[derive(Clone, Copy)]
pub struct NodeView<'a> {
    pub state: &'a ControlState,
    pub node: &'a NodeName,
    pub now_ms: u64,
    /// Its data plane's report.
    pub report: &'a EngineReport,
    /// What its pool's next read, write or disk failure would meet.
    pub outlook: &'a PoolOutlook,
    /// The other members. A single node has none.
    pub quorum: Option<&'a QuorumStatus>,
    /// Its state directory.
    pub state_dir: &'a Path,
    /// What its services have seen.
    pub observed: &'a Observations,
    /// Its event log.
    pub explain: &'a Explain<'a>,
}

/// Finds the events that have led to an alert about these volumes and this node.
pub type Explain<'a> = dyn Fn(Kind, &[&VolumeRecord], &str) -> Vec<Event> + 'a;

/// What a node's services have seen.
#[derive(Default)]
pub struct Observations {
    /// The time since the node started.
    pub uptime: Duration,
    /// Whether it is shutting down.
    pub is_stopping: bool,
    /// The age of its last scrub.
    pub scrub: ScrubAge,
    /// The windows of its volumes that do not work.
    pub windows: BTreeMap<VolumeId, WindowFault>,
    /// The initiators whose CHAP secrets it cannot decrypt, each with the reason.
    pub unreadable_chap: BTreeMap<String, Message>,
    /// Whether it needs a migration's source that it cannot read.
    pub lacks_source: bool,
    /// The local volumes that it has failed to open.
    pub unopened: BTreeSet<VolumeId>,
    /// What would stop with each node.
    pub stop_warnings: BTreeMap<NodeName, Message>,
    /// What is configured but cannot work.
    pub faults: FaultsBySubject,
    /// What the replicator is doing.
    pub replication: Activities,
    /// The sources whose replicas were writable when the remote last answered.
    pub divergences: BTreeMap<VolumeId, Failure>,
    /// Where the copies of volumes differ.
    pub differences: Vec<(VolumeId, AffectedData)>,
    /// The other node is reachable, and the mirror connection to it stays down.
    pub is_mirror_down: bool,
    /// Everything else that is wrong.
    pub troubles: Vec<Trouble>,
}

impl NodeView<'_> {
    /// The alerts that the node knows of.
    pub fn alerts(&self) -> Vec<Attention> {
        let own = |alerts: Vec<Attention>| Vec::from_iter(alerts.into_iter().map(|alert| self.own(alert)));
        let all = [
            self.member_alerts(),
            self.node_alerts(),
            self.volume_alerts(),
            own(Vec::from_iter(self.mirror_alert())),
            own(self.replication_alerts()),
            own(self.quota_alerts()),
            own(self.fault_alerts()),
            own(self.disk_alerts()),
            own(self.pool_alerts()),
            own(self.upkeep_alerts()),
            of_site(self.state, self.now_ms),
            own(self.damage_alerts()),
            self.observed.troubles.iter().filter_map(|trouble| self.alert_of(trouble)).collect(),
        ];
        all.into_iter().flatten().filter(|alert| !is_notice(alert)).collect()
    }

    /// Those that are only worth knowing. They need no report of the data plane.
    pub fn notices(&self) -> Vec<Attention> {
        let own = self.orphan_alerts().into_iter().chain(self.fault_alerts()).map(|notice| self.own(notice));
        own.chain(self.observed.troubles.iter().filter_map(|trouble| self.alert_of(trouble)))
            .filter(is_notice)
            .collect()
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
        self.state.nodes().map(|(name, _)| name).find(|name| *name != self.node)
    }

    fn reachable_peer(&self) -> Option<&NodeName> {
        self.other_node().filter(|name| self.is_reachable(name))
    }

    fn is_reachable(&self, node: &NodeName) -> bool {
        let mut peers = self.quorum.iter().flat_map(|quorum| &quorum.peers);
        node == self.node || peers.any(|peer| peer.name == *node && peer.is_reachable)
    }

    /// Whether the witness reports that the other node is up.
    fn is_told_of_other_node(&self) -> bool {
        self.quorum.is_some_and(|quorum| quorum.view.is_told_of_other_node)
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
