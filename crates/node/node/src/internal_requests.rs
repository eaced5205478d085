//! Requests to the data plane that are no part of the `gemel` library's interface, and may change with any release.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use crate::damage::{VerifiedPart, VolumeDamage};
use crate::engine::{
    ChapRule, EngineError, EngineReport, ExpandRequest, ExpansionPlan, Reply, VolumeReport, VolumeSpec,
};
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::group::Phase;
use gemel_cluster::state::volume_settings::VolumeSettings;
use gemel_message::Message;
use gemel_store_api::outlook::{CacheUsage, CompressionUsage, SpaceOutlook};
use gemel_volume::RollbackStatus;
use gemel_volume::recovery_line::{Candidate, CutNumbers};
use tokio::sync::oneshot;

/// A request within [`crate::engine::Request::Internal`].
pub enum InternalRequest {
    /// Follow the control state up to this one at least, and wait until the pool has stored the labels of these volumes.
    Follow(Arc<ControlState>, Vec<VolumeId>, Reply<()>),
    /// Follow the control state up to this one at least, and wait until hosts that have lost access can change nothing. The
    /// first such request must bring a source of credentials; from then on, the access rules follow the state.
    CatchUp(Arc<ControlState>, Option<ChapSource>, Reply<()>),
    /// Wait until this node executes or forwards the commands for a volume. Returns false after the timeout.
    AwaitUsable(VolumeId, Duration, Reply<bool>),
    /// Report with only this volume.
    ReportVolume(VolumeId, Reply<Box<EngineReport>>),
    /// Start to move a volume to the other node, for this reason. Returns false if that is not possible now.
    HandOver(VolumeId, String, Reply<bool>),
    /// Report the pool's outlook.
    Outlook(Reply<PoolOutlook>),
    /// Like [`crate::engine::Request::ExpandPool`], with the parity that the tier is to have, if one is given. The answer
    /// includes the tier's parity before and after.
    Expand(ExpandRequest, Option<u32>, Reply<(ExpansionPlan, (u32, u32))>),
    /// Make the pool's space counts exact. This reads and writes a map that is on disk.
    Recount(Reply<()>),
    /// Start to compress all blocks that wait for it, cold or not.
    Compress(Reply<()>),
    /// Report what the pool lacks to have this many bytes free, beyond what compression is about to free.
    Shortage(u64, Reply<u64>),
    /// Report the rollbacks in progress, and pass them the cursors that this state has saved.
    Rollbacks(Arc<ControlState>, Reply<BTreeMap<VolumeId, RollbackStatus>>),
    /// A request for several volumes together.
    Group(GroupRequest),
    /// Report the settings that the pool has stored for a volume.
    StoredSettings(VolumeId, Reply<VolumeSettings>),
    /// Have the other node replace the damaged parts of this node's map of a volume, after moving the volume there. Returns
    /// whether the resync has started.
    RepairMap(VolumeId, Reply<bool>),
    /// Verify a volume that this node serves, from this block on and for a moment. `None` if that is not possible now.
    Verify(VolumeId, u64, Reply<Option<VerifiedPart>>),
    /// Report whether a write to a volume that this node serves is waiting for space, or has failed for lack of it since
    /// the last such request.
    PollStarved(VolumeId, Reply<bool>),
    /// Report the bytes that dropping a snapshot would free. If that takes longer than the timeout, the answer is `None`, and
    /// a later request finds the result.
    SnapshotSpace(VolumeId, Version, Duration, Reply<Option<u64>>),
}

/// A request within [`InternalRequest::Group`].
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

/// A phase of a group rollback, and for each volume the epoch in which it has completed that phase.
pub type PhaseResults = (Phase, Vec<(VolumeId, Result<u32, EngineError>)>);

/// The parameters of a cut ([`gemel_volume::cuts`]).
pub struct NewCut {
    /// The volumes, each with whether a recovery point is due.
    pub volumes: Vec<(VolumeId, bool)>,
    /// The time.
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
    /// The pool's space.
    pub space: SpaceOutlook,
    /// Its read cache.
    pub cache: CacheUsage,
    /// The parity disks of the capacity tier and of the fast tier.
    pub parity: [u32; 2],
    /// Whether some data has yet to get its second parity.
    pub is_converting: bool,
    /// The IDs of the disks whose failure would take the pool offline.
    pub needed_disks: BTreeSet<String>,
    /// The same as a clause of a sentence.
    pub next_failure: Message,
    /// The IDs of the disks that a spare could replace.
    pub disks_with_spare: BTreeSet<String>,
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
}

impl PoolOutlook {
    /// The space that a volume and its snapshots take in the pool.
    #[must_use]
    pub fn stored_bytes(&self, volume: &VolumeReport) -> u64 {
        (volume.used_bytes + volume.snapshot_bytes)
            .saturating_sub(self.saved_bytes.get(&volume.id).copied().unwrap_or(0))
    }
}
