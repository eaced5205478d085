//! The summary at the end of a status: what would happen if a node or the witness failed now.

use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::state::VolumeKind;
use gemel_cluster::state::volume::Redundancy;
use gemel_message::{Message, ToMessage, message};
use gemel_rpc::management::VolumeState;

use crate::facts::Facts;

/// The effect of the next failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextLoss {
    /// Some volumes are already offline.
    LostInPart,
    /// Both nodes are up, but cannot reach each other.
    NodesApart,
    /// No single failure interrupts service.
    StopsNothing,
    /// As `StopsNothing`, except for the volumes that are not mirrored.
    StopsLocalVolumes,
    /// As `StopsNothing`, except for these hosts, which reach only one node.
    NodeStopsHosts(Vec<String>),
    /// A node failure stops service, because the witness is unreachable.
    NodeStopsService,
    /// A node failure may stop service, because one member cannot vote.
    VoteMissing,
    /// Some volumes are in sync on only one node, and go offline if it fails.
    OneHasAll,
    /// This node is the only one running; its failure stops all service.
    Alone(NodeName),
    /// As `Alone`, and this node cannot resume service after a restart without the other node or the witness.
    LastOne(NodeName, NodeName),
}

impl Facts {
    /// The effect of the next failure. `None` unless the cluster has two nodes and a witness.
    pub fn next_loss(&self) -> Option<NextLoss> {
        let witness = self.own.quorum.as_deref()?.peers.iter().find(|peer| peer.kind == SeatKind::Witness)?;
        let other = self.other_node()?;
        let mirrored =
            || self.state.volumes_in_use().filter(|record| record.redundancy == Redundancy::Mirrored);
        if mirrored().any(|record| self.volume_state(record) == VolumeState::Offline) {
            return Some(NextLoss::LostInPart);
        }
        let mut hosts = Vec::from_iter(self.single_paths().map(|path| path.host.clone()));
        hosts.extend(self.own.unreadable_chap.keys().cloned());
        let has_local = self.state.volumes_of(VolumeKind::Local).any(|record| !record.is_deleted());
        let lacks_source =
            |id| self.nodes.get(&self.node).is_some_and(|own| own.without_source.contains(&id));
        let is_on_both = mirrored().all(|record| record.in_sync.len() == 2 && !lacks_source(record.id));
        Some(match (self.is_reachable(other), is_on_both, witness.is_reachable) {
            (false, ..) if self.is_told_of_other_node() => NextLoss::NodesApart,
            (true, true, true) if !self.do_all_vote() => NextLoss::VoteMissing,
            (true, true, true) if hosts.is_empty() && has_local => NextLoss::StopsLocalVolumes,
            (true, true, true) if hosts.is_empty() => NextLoss::StopsNothing,
            (true, true, true) => NextLoss::NodeStopsHosts(hosts),
            (true, true, false) => NextLoss::NodeStopsService,
            (true, false, _) => NextLoss::OneHasAll,
            (false, _, true) => NextLoss::Alone(self.node.clone()),
            (false, _, false) => NextLoss::LastOne(self.node.clone(), other.clone()),
        })
    }
}

impl NextLoss {
    /// Its stable name, which programs rely on.
    pub fn name(&self) -> &'static str {
        match self {
            Self::LostInPart => "lost-in-part",
            Self::NodesApart => "nodes-apart",
            Self::StopsNothing => "stops-nothing",
            Self::StopsLocalVolumes => "stops-local-volumes",
            Self::NodeStopsHosts(_) => "node-stops-hosts",
            Self::NodeStopsService | Self::VoteMissing => "node-stops-service",
            Self::OneHasAll => "one-has-all",
            Self::Alone(_) => "alone",
            Self::LastOne(..) => "last-one",
        }
    }
}

impl ToMessage for NextLoss {
    fn to_message(&self) -> Message {
        match self {
            Self::LostInPart => message!("next-loss-volumes-offline"),
            Self::NodesApart => message!("next-loss-nodes-disconnected"),
            Self::StopsNothing => message!("next-loss-no-outage"),
            Self::StopsLocalVolumes => message!("next-loss-local-volumes"),
            Self::NodeStopsHosts(hosts) => message!("next-loss-single-path-hosts", hosts = hosts.join(", ")),
            Self::NodeStopsService => message!("next-loss-witness-unreachable"),
            Self::VoteMissing => message!("next-loss-vote-missing"),
            Self::OneHasAll => message!("next-loss-single-copy"),
            Self::Alone(node) => message!("next-loss-single-node", node),
            Self::LastOne(node, other) => message!("next-loss-single-member", node, other),
        }
    }
}

impl std::fmt::Display for NextLoss {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.to_message().fmt(f)
    }
}
