//! The facts of a site as one value: the control state, what each node reports, the hosts' sessions, and what this node alone has seen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::observations::Observations;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, RemoteName};
use gemel_cluster::state::ControlState;
use gemel_node::engine::{DiskState, EngineReport};

use crate::conditions::replaced_by;
use crate::impact::Change;

/// The facts at one time.
#[derive(Clone)]
pub struct Facts {
    pub state: Arc<ControlState>,
    /// The node that has collected them.
    pub node: NodeName,
    /// Only conditions need these.
    pub own: Arc<Observations>,
    /// The nodes that are up.
    pub nodes: BTreeMap<NodeName, NodeFacts>,
    /// The witness's name, if there is one and it is up.
    pub witness: Option<NodeName>,
    /// Whether the nodes reach each other.
    pub is_linked: bool,
    /// The hosts' sessions.
    pub sessions: Arc<[Session]>,
    pub now_ms: u64,
    /// Whether a node that is gone has handed its volumes over, so that the other needs no quorum to keep them.
    pub(crate) has_handed_over: bool,
    pub(crate) lost_remotes: BTreeSet<RemoteName>,
    /// A volume that is to be served by another node than its record says.
    pub(crate) moved: Option<(VolumeId, NodeName)>,
}

/// What a node reports. The nodes exchange it as JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeFacts {
    /// `None` if the node has not reported.
    pub pool: Option<PoolFacts>,
    /// The volumes that are being migrated from a source which this node cannot read.
    pub without_source: BTreeSet<VolumeId>,
    /// The changes with which its running calls are about to take space.
    pub claims: Vec<Change>,
    /// What its jobs have yet to write to each volume, if they do not wait for space that others need.
    pub promised_bytes: BTreeMap<VolumeId, u64>,
    /// Whether it has dropped out of the quorum, as when it cannot write its Raft log.
    pub has_left_quorum: bool,
    /// Whether it cannot reach the witness, which the other node may still do.
    pub lacks_witness: bool,
    /// How far it has applied the control state.
    pub applied_index: u64,
    /// What former schedules have left of the volumes that it serves.
    pub left_snapshots: BTreeMap<VolumeId, LeftSnapshots>,
}

/// The snapshots of a volume's former schedules, by the key of [`crate::protection::rotations`]. Each is its time, oldest first, or
/// `None` if protection or a clone keeps it.
pub type LeftSnapshots = BTreeMap<u64, Vec<Option<u64>>>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PoolFacts {
    pub is_offline: bool,
    pub capacity_bytes: u64,
    /// Without deleted volumes, but with data that has no record or is not served.
    pub used_bytes: u64,
    /// The space that each volume takes with its snapshots, also if it is deleted.
    pub stored_bytes: BTreeMap<VolumeId, u64>,
    /// What counts towards each volume's quota: its data with its snapshots, before compression.
    pub counted_bytes: BTreeMap<VolumeId, u64>,
    /// The part of that which is current data, after compression, for the volumes that have recovery points.
    pub data_bytes: BTreeMap<VolumeId, u64>,
    /// Each volume's current data, before compression.
    pub current_bytes: BTreeMap<VolumeId, u64>,
    /// What is about to be written.
    pub incoming_bytes: u64,
    /// The volumes that have recovery points.
    pub with_points: BTreeSet<VolumeId>,
    /// The parity disks of the capacity tier and of the fast tier.
    pub parity: [u32; 2],
    pub disks: Vec<DiskFacts>,
}

/// A member of a pool.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskFacts {
    /// Its ID, its path and its slot, each of which names it.
    pub names: [String; 3],
    /// Whether it belongs to the fast tier.
    pub is_fast: bool,
    /// Whether it is in service, and has all its data.
    pub is_whole: bool,
    /// Whether its failure would take the pool offline.
    pub is_needed: bool,
}

/// A host's session.
#[derive(Clone, Debug)]
pub struct Session {
    pub initiator: String,
    pub node: NodeName,
    /// Whether it came through a floating address, which moves if that node fails.
    pub is_floating: bool,
    /// What it is logged in to.
    pub target: Target,
}

/// What a session is logged in to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    /// A volume's own target.
    Volume(VolumeId),
    /// The target or subsystem of a host or group.
    Shared(String),
}

impl Facts {
    /// The facts of a site whose nodes are up, have no sessions, and have not reported.
    pub fn new(state: Arc<ControlState>, node: NodeName, now_ms: u64) -> Self {
        Self {
            nodes: state.nodes().map(|(name, _)| (name.clone(), NodeFacts::default())).collect(),
            state,
            node,
            own: Arc::default(),
            witness: None,
            is_linked: true,
            sessions: Arc::new([]),
            now_ms,
            lost_remotes: BTreeSet::new(),
            moved: None,
            has_handed_over: false,
        }
    }

    pub(crate) fn pool(&self, node: &NodeName) -> Option<&PoolFacts> {
        self.nodes.get(node)?.pool.as_ref()
    }

    pub(crate) fn pool_mut(&mut self, node: &NodeName) -> Option<&mut PoolFacts> {
        self.nodes.get_mut(node)?.pool.as_mut()
    }
}

impl PoolFacts {
    /// The facts in the data plane's report.
    pub fn of(report: &EngineReport) -> Self {
        let EngineReport { pool, outlook, .. } = report;
        let live = report.volumes.iter().map(|volume| (volume.id, outlook.stored_bytes(volume)));
        let members = pool.disks.iter().filter(|disk| replaced_by(pool, disk).is_none());
        let disks = members.filter_map(|disk| {
            Some(DiskFacts {
                names: [disk.id.clone(), disk.path.clone(), disk.slot?.to_string()],
                is_fast: disk.is_fast,
                is_whole: disk.state == DiskState::Ok,
                is_needed: outlook.needed_disks.contains(&disk.id),
            })
        });
        Self {
            is_offline: pool.offline,
            capacity_bytes: pool.capacity_bytes,
            used_bytes: pool.used_bytes,
            stored_bytes: outlook
                .space
                .deleted_bytes
                .clone()
                .into_iter()
                .chain(live)
                .filter(|(_, bytes)| *bytes > 0)
                .collect(),
            counted_bytes: report
                .volumes
                .iter()
                .map(|volume| (volume.id, volume.used_bytes + volume.snapshot_bytes))
                .collect(),
            data_bytes: report
                .volumes
                .iter()
                .filter(|volume| volume.moments > 0)
                .map(|volume| (volume.id, volume.used_bytes.min(outlook.stored_bytes(volume))))
                .collect(),
            with_points: report
                .volumes
                .iter()
                .filter(|volume| volume.moments > 0)
                .map(|volume| volume.id)
                .collect(),
            current_bytes: report
                .volumes
                .iter()
                .filter(|volume| volume.used_bytes > 0)
                .map(|volume| (volume.id, volume.used_bytes))
                .collect(),
            incoming_bytes: 0,
            parity: outlook.parity,
            disks: disks.collect(),
        }
    }

    /// How many more disks can fail. It is negative if too many have.
    pub(crate) fn redundancy(&self) -> i64 {
        let of_tier = |is_fast: bool| {
            let mut disks = self.disks.iter().filter(|disk| disk.is_fast == is_fast).peekable();
            disks.peek()?;
            Some(
                i64::from(self.parity[usize::from(is_fast)])
                    - disks.filter(|disk| !disk.is_whole).count() as i64,
            )
        };
        [false, true].into_iter().filter_map(of_tier).min().unwrap_or(0)
    }

    pub(crate) fn stored(&self, volume: VolumeId) -> u64 {
        self.stored_bytes.get(&volume).copied().unwrap_or(0)
    }
}
