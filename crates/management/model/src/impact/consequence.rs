//! One consequence of a change, and its text.

use std::sync::Arc;

use gemel_cluster::name::NodeName;
use gemel_cluster::state::scope::Scope;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_node::volume_names::list;
use gemel_rpc::management as messages;
use gemel_rpc::size::show as show_size;
use gemel_rpc::text::encode;

/// What a change can take away. The losses come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// A volume, a snapshot or writes.
    Data,
    /// A deleted volume that could be restored.
    DeletedVolume,
    RecoveryPoints,
    /// The service of a volume.
    Service,
    /// A connected host's last path to a volume.
    HostPath,
    /// The space that hosts' writes need.
    Space,
    /// A volume's second copy.
    Mirror,
    /// A pool's parity, or the pool.
    Parity,
    /// The ability of a node to take over.
    Failover,
    /// A window, the schedules or the replication of a volume.
    Protection,
    /// What a remote lacks of the volumes that stop.
    ThirdSite,
}

impl Effect {
    pub const ALL: [Self; 11] = [
        Self::Data,
        Self::DeletedVolume,
        Self::RecoveryPoints,
        Self::Service,
        Self::HostPath,
        Self::Space,
        Self::Mirror,
        Self::Parity,
        Self::Failover,
        Self::Protection,
        Self::ThirdSite,
    ];

    /// Whether something is lost. Otherwise only redundancy or protection is reduced.
    pub fn is_loss(self) -> bool {
        self <= Self::Space
    }

    /// Its name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::DeletedVolume => "deleted-volume",
            Self::RecoveryPoints => "recovery-points",
            Self::Service => "service",
            Self::HostPath => "host-path",
            Self::Space => "space",
            Self::Mirror => "mirror",
            Self::Parity => "parity",
            Self::Failover => "failover",
            Self::Protection => "protection",
            Self::ThirdSite => "third-site",
        }
    }
}

/// One consequence, for all volumes that it concerns.
#[derive(Clone, Debug)]
pub struct Consequence {
    pub(super) case: Case,
    pub(super) volumes: Vec<Arc<VolumeRecord>>,
    /// The message of [`Case::Discarded`] or [`Case::Widened`], or the age of [`Case::RemoteLacks`].
    pub(super) detail: Message,
}

/// What exactly happens, in the order of the effects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Case {
    Discarded,
    /// A host that may only read could write.
    Widened,
    Destroyed,
    Deleted,
    Truncated,
    /// With the node whose copy has more of a migration's source than the one that stays.
    FurthestCopy(NodeName),
    Purged,
    PurgedForSpace(NodeName),
    PointsExpire,
    ReplicaPointsExpire,
    FewerSnapshots,
    /// A new schedule takes over the snapshots of a former one, and keeps fewer.
    LeftSnapshotsExpire,
    PointsShed(NodeName),
    PointsOverQuota,
    Offline,
    WithoutSource(NodeName),
    /// With the host's name.
    HostCut(String),
    HostReadOnly(String),
    OverQuota,
    /// With the bytes that the pool lacks.
    Overfull(NodeName, u64),
    /// The same for data that the call writes itself.
    Filled(NodeName, u64),
    OneCopy,
    PoolOffline(NodeName),
    /// With the disks that may still fail.
    LessParity(NodeName, i64),
    NoFailover,
    /// The other node cannot continue an import.
    ImportEnds,
    ShorterWindow,
    NoSchedule,
    FewerSchedules,
    ShorterProtection,
    NoReplication,
    RarerReplication,
    Replaced,
    RemoteLacks(String),
    NoRemoteCopy,
}

impl Consequence {
    /// Data of these volumes is discarded, as `detail` says. The facts do not list snapshots or writes.
    pub fn discarding(volumes: Vec<Arc<VolumeRecord>>, detail: Message) -> Self {
        Self { case: Case::Discarded, volumes, detail }
    }

    /// A host that may only read these volumes could write to them, as `detail` says. No call intends that.
    pub fn widening(volumes: Vec<Arc<VolumeRecord>>, detail: Message) -> Self {
        Self { case: Case::Widened, volumes, detail }
    }

    /// What it takes away.
    pub fn effect(&self) -> Effect {
        match self.case {
            Case::Discarded
            | Case::Widened
            | Case::Destroyed
            | Case::Deleted
            | Case::Truncated
            | Case::FurthestCopy(_) => Effect::Data,
            Case::Purged | Case::PurgedForSpace(_) => Effect::DeletedVolume,
            Case::PointsExpire
            | Case::ReplicaPointsExpire
            | Case::FewerSnapshots
            | Case::LeftSnapshotsExpire
            | Case::PointsShed(_)
            | Case::PointsOverQuota => Effect::RecoveryPoints,
            Case::Offline | Case::WithoutSource(_) => Effect::Service,
            Case::HostCut(_) | Case::HostReadOnly(_) => Effect::HostPath,
            Case::Overfull(..) | Case::Filled(..) | Case::OverQuota => Effect::Space,
            Case::OneCopy => Effect::Mirror,
            Case::PoolOffline(_) | Case::LessParity(..) => Effect::Parity,
            Case::NoFailover | Case::ImportEnds => Effect::Failover,
            Case::ShorterWindow
            | Case::NoSchedule
            | Case::FewerSchedules
            | Case::ShorterProtection
            | Case::NoReplication
            | Case::RarerReplication
            | Case::Replaced => Effect::Protection,
            Case::RemoteLacks(_) | Case::NoRemoteCopy => Effect::ThirdSite,
        }
    }

    /// Its text. A caller with a `scope` learns no names outside it.
    pub fn message(&self, scope: Option<&Scope>) -> Message {
        let names = self.names(scope);
        if names.len() < self.volumes.len() {
            return message!("impact-outside-scope");
        }
        let volumes = list(&names);
        match &self.case {
            Case::Discarded | Case::Widened => self.detail.clone(),
            Case::Destroyed => message!("impact-destroyed", volumes),
            Case::Deleted => message!("impact-deleted", volumes),
            Case::Truncated => message!("impact-truncated", volumes),
            Case::FurthestCopy(node) => message!("impact-furthest-copy", volumes, node),
            Case::Replaced => message!("impact-replaced", volumes),
            Case::ReplicaPointsExpire => message!("impact-replica-points-expire", volumes),
            Case::Purged => message!("impact-purged", volumes),
            Case::PurgedForSpace(node) => message!("impact-purged-for-space", volumes, node),
            Case::PointsExpire => message!("impact-points-expire", volumes),
            Case::PointsShed(node) => message!("impact-points-shed", volumes, node),
            Case::Offline => message!("impact-offline", volumes),
            Case::WithoutSource(node) => message!("impact-without-source", volumes, node),
            Case::HostCut(host) => message!("impact-host-cut", host, volumes),
            Case::HostReadOnly(host) => message!("impact-host-read-only", host, volumes),
            Case::PointsOverQuota => message!("impact-points-over-quota", volumes),
            Case::OverQuota => message!("impact-over-quota", volumes),
            Case::Overfull(node, bytes) | Case::Filled(node, bytes) => {
                message!("impact-overfull", node, size = show_size(*bytes))
            }
            Case::OneCopy => message!("impact-one-copy", volumes),
            Case::PoolOffline(node) => message!("impact-pool-offline", node),
            Case::LessParity(node, 0) => message!("impact-no-parity", node),
            Case::LessParity(node, _) => message!("impact-single-parity", node),
            Case::NoFailover => message!("impact-no-failover"),
            Case::ImportEnds => message!("impact-import-ends", volumes),
            Case::ShorterWindow => message!("impact-shorter-window", volumes),
            Case::FewerSnapshots => message!("impact-fewer-snapshots", volumes),
            Case::LeftSnapshotsExpire => message!("impact-left-snapshots-expire", volumes),
            Case::RarerReplication => message!("impact-rarer-replication", volumes),
            Case::NoSchedule => message!("impact-no-schedule", volumes),
            Case::FewerSchedules => message!("impact-fewer-schedules", volumes),
            Case::ShorterProtection => message!("impact-shorter-protection", volumes),
            Case::NoReplication => message!("impact-no-replication", volumes),
            Case::RemoteLacks(remote) => message!("impact-remote-lacks", volumes, remote, age = self.detail),
            Case::NoRemoteCopy => message!("impact-no-remote-copy", volumes),
        }
    }

    /// Its protocol message.
    pub fn encode(&self, scope: Option<&Scope>, is_intended: bool) -> messages::Consequence {
        let ((message, message_text), volumes) = (encode(&self.message(scope)), self.names(scope));
        let host = match &self.case {
            Case::HostCut(host) | Case::HostReadOnly(host) if volumes.len() == self.volumes.len() => {
                host.clone()
            }
            _ => String::new(),
        };
        let effect = self.effect();
        messages::Consequence {
            effect: effect.name().to_owned(),
            loss: effect.is_loss(),
            intended: is_intended,
            volumes,
            host,
            message,
            message_text,
        }
    }

    fn names(&self, scope: Option<&Scope>) -> Vec<String> {
        let is_visible = |record: &&Arc<VolumeRecord>| {
            scope.is_none_or(|scope| record.labels.get(&scope.key) == Some(&scope.value))
        };
        self.volumes.iter().filter(is_visible).map(|record| record.name.to_string()).collect()
    }
}
