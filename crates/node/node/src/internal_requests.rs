//! Parameters and replies of requests to the data plane: groups of volumes, migrations, credentials and the pool's outlook.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::engine::{ChapRule, EngineError, Reply, VolumeReport, VolumeSpec};
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::group::Phase;
use gemel_jobs::damage::VolumeDamage;
use gemel_message::Message;
use gemel_migration::{Step, StepError, Stepped};
use gemel_store_api::outlook::{CacheUsage, CompressionUsage, SpaceOutlook};
use gemel_store_api::source::{ForeignDisk, SourceLink};
use gemel_volume::recovery_line::{Candidate, CutNumbers};
use tokio::sync::oneshot;

/// A request within [`crate::engine::Request::Group`].
pub enum GroupRequest {
    /// Take a cut. Returns the cuts that this node knows, and the due volumes that have taken part.
    Cut(NewCut, Reply<(CutNumbers, BTreeSet<VolumeId>)>),
    /// List up to this many recovery points of a volume, ending with the given one.
    Candidates(VolumeId, Version, usize, Reply<Vec<Candidate>>),
    /// Carry out the current phase of the group rollback with this number, at this time, for the volumes that this node
    /// serves.
    RollBack(u64, u64, Reply<Option<PhaseResults>>),
    /// Open new local volumes, with one change of the control state.
    Open(Vec<VolumeSpec>, Reply<()>),
}

/// A request within [`crate::engine::Request::Migration`].
pub enum MigrationRequest {
    /// Set the disk from which a volume's uncopied blocks are read.
    Attach(VolumeId, Option<Box<dyn ForeignDisk + Send + Sync>>, Reply<()>),
    /// Set the volumes whose migration the cluster knows, also if their source is closed.
    SetKnown(BTreeSet<VolumeId>, Reply<()>),
    /// Take a step with this source. `None` if the replica is not ready for it.
    Step(VolumeId, Box<dyn ForeignDisk + Send + Sync>, Step, Reply<Option<Result<Stepped, StepError>>>),
    /// Remove a volume's link to its source. False if the replica is not ready for that.
    Unlink(VolumeId, Reply<bool>),
    /// Find what only the source has, and what only the volume has.
    Survey(VolumeId, Reply<gemel_migration::Survey>),
    /// Read these blocks as they were copied from the source, if they all were.
    ReadCopy(
        VolumeId,
        std::ops::Range<u64>,
        Reply<Option<Result<bytes::Bytes, gemel_store_api::source::SourceError>>>,
    ),
    /// Compare a disk with the copies before this block, for some seconds. Returns the blocks of equal data.
    Compare(VolumeId, Box<dyn ForeignDisk + Send + Sync>, u64, Reply<Result<u64, StepError>>),
    /// List the links in the pool.
    Links(Reply<BTreeMap<VolumeId, SourceLink>>),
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
