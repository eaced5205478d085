//! Parameters and replies of requests to the data plane: what it follows, its views of volumes, and the pool's space.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::engine::{ChapRule, EngineError, VolumeReport};
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::group::Phase;
use gemel_jobs::damage::VolumeDamage;
use gemel_message::Message;
use gemel_store_api::outlook::{CacheUsage, CompressionUsage, SpaceOutlook};
use gemel_store_api::source::ForeignDisk;
use gemel_store_api::space::Headroom;
use gemel_volume::recovery_line::CutNumbers;
use tokio::sync::oneshot;

/// A control state, what only the control thread can add to it, and what the caller waits for. The reply always waits until hosts
/// that have lost access can change nothing.
#[derive(Default)]
pub struct Following {
    pub state: Arc<ControlState>,
    /// From the first one on, the access rules follow the state.
    pub chap: Option<ChapSource>,
    /// The sources of migrations that have been opened or closed.
    pub sources: Vec<(VolumeId, Option<Source>)>,
    /// The volumes with a damaged map whose copy on the other node is intact.
    pub repairable: Vec<VolumeId>,
    /// Free this node's replica of a volume that has become local to the other node. Nothing in it has to stay.
    pub dispensable: Option<VolumeId>,
    /// Wait until these volumes have their labels and sizes.
    pub labelled: Vec<VolumeId>,
    /// Wait until the pool is reported, and has tried to open its local volumes and to free the purged ones.
    pub awaits_pool: bool,
    /// Wait until this node executes or forwards the commands for this volume.
    pub usable: Option<VolumeId>,
}

/// Why local volumes could not be opened, and why purged ones could not be freed. Both are tried again.
pub type VolumeFailures = BTreeMap<VolumeId, Message>;

/// The disk from which a volume's uncopied blocks are read.
pub type Source = Box<dyn ForeignDisk + Send + Sync>;

/// What a report covers: the pool with none, one or all of its volumes, or else only the hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportScope {
    None,
    One(VolumeId),
    All,
    Sessions,
    /// The sessions' load since it was last taken.
    Load,
}

/// The contents of a volume that a read returns.
#[derive(Clone, Copy, Debug)]
pub enum View {
    /// Those of a snapshot, or else the current ones.
    At(Option<Version>),
    /// What a migration has copied from its source. The read is empty unless all its blocks still are such copies.
    Copied,
}

/// The runs that a query finds.
#[derive(Clone, Copy, Debug)]
pub enum Runs {
    All,
    /// Where a snapshot's map is damaged: those that hold data as mapped, and those that the damage hides.
    Readable,
    /// The whole range, if it begins at the volume's end and a shrink has cut off data of the snapshot there.
    CutOff,
}

/// What a window gains.
pub enum NewPoint {
    /// A recovery point at this time, if there is one and the volume was written since the last point.
    Due(Option<u64>),
    /// A gap, because the volume has been in use elsewhere.
    Gap(gemel_volume::Absence),
}

#[derive(Default)]
pub struct RoomQuery {
    /// The free space that is wanted. Compression starts if it can free that.
    pub wanted_bytes: u64,
    /// A served volume whose writes wait for the caller to free space, while such queries go on.
    pub relieved: Option<VolumeId>,
    pub recount: Option<Recount>,
}

/// How the used space is counted again.
#[derive(Clone, Copy)]
pub enum Recount {
    /// Find by how much the counts may be too high.
    Bound,
    /// Wait until they are exact, which rewrites a map that is on disk.
    Exact,
}

#[derive(Default)]
pub struct Room {
    /// The capacity, and the space that is neither used nor reserved. `None` while that is unknown.
    pub headroom: Option<Headroom>,
    /// What is lacking of the wanted space, beyond what compression is about to free.
    pub shortage_bytes: u64,
    /// Whether a write to the relieved volume waits for space, or has failed for lack of it since the last query.
    pub is_starved: bool,
    /// By how much the counts of used space may be too high. `None` until a recount has ended.
    pub overcount_bytes: Option<u64>,
}

/// A phase of a group rollback, and for each volume the epoch in which it has completed that phase.
pub type PhaseResults = (Phase, Vec<(VolumeId, Result<u32, EngineError>)>);

/// The parameters of a cut ([`gemel_volume::cuts`]).
pub struct NewCut {
    /// The volumes, each with whether a recovery point is due.
    pub volumes: Vec<(VolumeId, bool)>,
    pub now_unix_ms: u64,
    /// The cuts that the other node has reported.
    pub known: CutNumbers,
    /// The volumes whose hosts may have to wait for `answer`.
    pub held: BTreeSet<VolumeId>,
    /// On the leading node: the other node's answer.
    pub answer: Option<oneshot::Receiver<CutNumbers>>,
}

/// Decrypts the CHAP credentials that are in force in a state. An initiator's former credentials precede its present ones.
pub type ChapSource = Arc<dyn Fn(&ControlState) -> Vec<ChapRule> + Send + Sync>;

/// What the next read, write or disk failure would meet.
#[derive(Clone, Debug, Default)]
pub struct PoolOutlook {
    pub space: SpaceOutlook,
    /// Its read cache.
    pub cache: CacheUsage,
    /// The parity disks of the capacity tier and of the fast tier.
    pub parity: [u32; 2],
    /// Whether the capacity tier has so many or such large disks that it should have two.
    pub is_large: bool,
    /// Whether some data has yet to get its second parity.
    pub is_converting: bool,
    /// The IDs of the disks whose failure would take the pool offline.
    pub needed_disks: BTreeSet<String>,
    /// The same as a clause of a sentence.
    pub next_failure: Message,
    /// The IDs of the disks that a spare could replace.
    pub disks_with_spare: BTreeSet<String>,
    /// The paths that were added as spares, and are neither ready nor in a slot.
    pub lost_spares: Vec<String>,
    /// The slots of the disks that are leaving.
    pub leaving: Vec<u8>,
    /// What compression has achieved.
    pub compression: CompressionUsage,
    /// Whether either node is compressing data to free space.
    pub is_freeing_space: bool,
    /// The space that it has freed, for each volume that has any.
    pub saved_bytes: BTreeMap<VolumeId, u64>,
    /// The data that is known to be unreadable.
    pub damage: Vec<VolumeDamage>,
    /// The volumes whose map a resync would repair.
    pub damaged_maps: Vec<VolumeId>,
    /// Whether an administrator has taken the pool offline.
    pub is_stopped_on_request: bool,
    /// Whether writes wait because the file system under a disk is full.
    pub is_starved: bool,
    /// Whether writes wait for space that the cleaner cannot free.
    pub is_stuck: bool,
}

impl PoolOutlook {
    /// The space that a volume and its snapshots take in the pool.
    pub fn stored_bytes(&self, volume: &VolumeReport) -> u64 {
        (volume.used_bytes + volume.snapshot_bytes)
            .saturating_sub(self.saved_bytes.get(&volume.id).copied().unwrap_or(0))
    }
}
