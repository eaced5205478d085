//! Requests from the control thread to the data plane, and their replies.
//!
//! The data plane's thread owns the disks, store, volumes and sessions, and shares none of them. Requests go through
//! one bounded queue and carry their reply channel. They are never on the I/O path.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::disks::ScrubProgress;
pub use crate::disks::{DiskChange, Upkeep};
pub use crate::expansion::ExpandRequest;
pub use crate::internal_requests::{
    Following, NewPoint, Recount, ReportScope, Room, RoomQuery, Runs, View, VolumeFailures,
};
use crate::internal_requests::{NewCut, PhaseResults, PoolOutlook, Source};
use crate::sessions::SessionsReport;
use gemel_base::histogram::Histogram;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::state::recovery::VolumeLabel;
pub use gemel_iscsi::policy::{ChapCredential, Credentials};
use gemel_jobs::damage::VerifiedPart;
use gemel_message::{Message, ToMessage, message};
use gemel_migration::{Step, StepError, Stepped, Survey};
use gemel_mirror_stream::DirectionStatus;
use gemel_pair::ReplicaReport;
use gemel_scsi::rate_limit::RateLimits;
use gemel_store_api::BlockRun;
pub use gemel_store_api::pool::{ExpansionPlan, FastTierReport, RebuildReport};
use gemel_store_api::pool::{MapDamage, RebuildPriority, TierPolicy};
use gemel_store_api::source::SourceLink;
use gemel_store_api::space::SpaceRule;
use gemel_volume::device::DeviceError;
use gemel_volume::recovery_line::{Candidate, CutNumbers};
use gemel_volume::snapshot::SnapshotRecord;
use gemel_volume::statistics::VolumeStatistics;
use gemel_volume::{GroupParticipant, PruneRule, RecoveryPoint, RollbackStatus, SnapshotError};

/// Capacity of the request queue.
pub const QUEUE: usize = 64;

/// A volume that the data plane serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeSpec {
    pub id: VolumeId,
    pub name: String,
    /// iSCSI name of its target.
    pub target: String,
    /// Identifies the volume across all clusters.
    pub uuid: [u8; 16],
    /// Portal group tags of all nodes, ascending.
    pub portal_groups: Vec<u16>,
    /// Bytes, a multiple of 4096.
    pub size_bytes: u64,
    /// 512 or 4096.
    pub sector_bytes: u32,
    /// Physical sector size reported to hosts: 512 or 4096.
    pub physical_sector_bytes: u32,
    /// Whether it has never been served.
    pub is_new: bool,
    /// For a clone: the source volume and the version of the source snapshot.
    pub origin: Option<(VolumeId, Version)>,
    /// IOPS and bandwidth limits.
    pub limits: RateLimits,
    /// Quota and space reservation.
    pub space: SpaceRule,
    /// The tier on which its data is kept.
    pub tier: TierPolicy,
    /// Persistent reservations, as they were last saved.
    pub reservations: Option<Vec<u8>>,
    /// The label to store in the pool.
    pub label: VolumeLabel,
}

/// Which initiators may log in to which volumes. The data plane receives the complete rules after each change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessRules {
    /// The rules of each volume.
    pub volumes: Vec<(VolumeId, crate::volume_access::VolumeAccess)>,
    /// The initiators that must authenticate.
    pub chap: Vec<ChapRule>,
}

/// CHAP credentials of an initiator.
#[derive(Clone, PartialEq, Eq)]
pub struct ChapRule {
    /// The initiator's iSCSI name.
    pub initiator: String,
    /// `None` if this node cannot decrypt the secrets. The initiator is then refused.
    pub secrets: Option<Credentials>,
}

impl std::fmt::Debug for ChapRule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ChapRule({}, secrets withheld)", self.initiator)
    }
}

/// The reply channel of a request.
pub type Reply<T> = oneshot::Sender<Result<T, EngineError>>;

/// A request to the data plane. It takes no orders about the configuration, which it reads from the control state. Each request
/// reads, or is an action on a log or a superblock that can be repeated.
#[allow(clippy::large_enum_variant)] // requests are rare, and never on the I/O path
pub enum Request {
    /// Follow the control state up to this one at least. Returns the volumes that could not be opened or freed.
    Follow(Following, Reply<VolumeFailures>),

    Report(ReportScope, Reply<Box<EngineReport>>),

    /// Report the pool's space.
    Room(RoomQuery, Reply<Room>),
    /// List the snapshots of a served volume, oldest first. With a timeout, each has the bytes that dropping it would free. A
    /// measurement that takes longer goes on, and a later request finds its result.
    ListSnapshots(VolumeId, Option<Duration>, Reply<Vec<(VolumeSnapshot, Option<u64>)>>),
    /// List the window of a served volume, oldest first. With a point and a count, list as many candidates that end with it.
    RecoveryPoints(VolumeId, Option<(Version, usize)>, Reply<(Vec<RecoveryPoint>, Vec<Candidate>)>),
    /// Find block runs in a view of a served volume.
    Ranges(RangeQuery, Runs, Reply<RangeQueryResult>),
    /// Read blocks of a served volume, whichever view its hosts have.
    Read(VolumeId, View, Range<u64>, Reply<Vec<Bytes>>),
    /// Count the data that a rollback to this snapshot would write, in this node's copy of a volume. Without a snapshot,
    /// what the running one has yet to write, as far as that can be counted in a moment.
    RollbackBytes(VolumeId, Option<Version>, Reply<u64>),
    /// Verify a served volume, from this block on and for a moment. `None` if that is not possible now.
    Verify(VolumeId, u64, Reply<Option<VerifiedPart>>),
    /// Find what only a migration's source has, and what only the volume has. A disk and its size in blocks are compared with
    /// the copies for some seconds.
    Survey(VolumeId, Option<(Source, u64)>, Reply<Result<Survey, StepError>>),

    /// Write whole blocks to a served volume, starting at the given block.
    Write(VolumeId, u64, FillData, Reply<()>),
    /// Clear a served volume from its end up to this size, and make a new version of it durable.
    ClearBeyondEnd(VolumeId, u64, Reply<()>),
    /// Take the next step of copying what a volume still reads from this source, or else from its origin. Without a step, remove
    /// its link to them. `None` if the replica is not ready.
    Copy(VolumeId, Option<Step>, Option<Source>, Reply<Option<Result<Stepped, StepError>>>),
    /// Snapshot served volumes at one point in time, which may be shared with volumes that the other node serves. The names
    /// must be new within their volumes.
    TakeSnapshots(Vec<(VolumeId, SnapshotRecord)>, Option<GroupParticipant>, Reply<Vec<VolumeSnapshot>>),
    /// Delete a snapshot of a served volume, unless it is protected at this time. Without a time, delete one that is set aside.
    DropSnapshot(VolumeId, Version, Option<u64>, Reply<()>),
    /// Add to the window of a served volume, unless space is exhausted. The versions are those that clones need.
    TakeRecoveryPoint(VolumeId, NewPoint, Vec<Version>, Reply<WindowSpace>),
    /// Delete surplus recovery points, except for the given versions. Returns how many were deleted.
    DropRecoveryPoints(VolumeId, PruneRule, Vec<Version>, Reply<usize>),
    /// Take a cut. Returns the cuts that this node knows, and the due volumes that have taken part.
    Cut(NewCut, Reply<(CutNumbers, BTreeSet<VolumeId>)>),
    /// Roll a served volume back to a snapshot. Its contents are kept as a new snapshot with the given record.
    RollBack(VolumeId, Version, SnapshotRecord, Reply<VolumeSnapshot>),
    /// Carry out the current phase of the group rollback with this number, at this time, for the served volumes.
    RollBackGroup(u64, u64, Reply<Option<PhaseResults>>),

    /// Hand a volume over to the other node, for this reason. Without one, take it by force, although this node lacks
    /// acknowledged writes. Returns whether that has begun. The control state shows when it is complete.
    ChangePrimary(VolumeId, Option<Message>, Reply<bool>),
    /// Remove all reservations and registrations of a served volume.
    ClearReservations(VolumeId, Reply<()>),

    /// Change the pool's disks. With `true`, only check the change.
    ChangeDisks(DiskChange, bool, Reply<()>),
    /// Expand the pool, or only plan that, with the parity that the tier is to have.
    ExpandPool(ExpandRequest, Option<u32>, Reply<ExpansionPlan>),
    /// Make these the slots whose disks leave the pool. With `true`, only plan that. Returns the remaining capacity in bytes.
    ShrinkPool(Vec<u8>, bool, Reply<u64>),
    /// Start, stop or pace the pool's own background work.
    Upkeep(Upkeep, Reply<()>),
    /// Stop the mirrored volumes cleanly, and start none for this time; zero cancels that. Without a time, shut down: log out
    /// initiators, drain commands and close the pool.
    Stop(Option<Duration>, Reply<()>),
}

/// The usual reason of a [`Request::ChangePrimary`].
pub fn moved_by_administrator() -> Message {
    message!("move-reason-administrator")
}

/// The space for a volume's recovery points.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WindowSpace {
    Sufficient,
    /// What is free is within the margin for hosts' writes, and has halved this many times since it got there.
    Lacking(u32),
    /// A write has been refused since the last request, or there would be no room for a window even without its recovery points.
    Exhausted,
}

/// Failure of a request to the data plane.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum EngineError {
    /// The data plane's thread has exited.
    Ended,
    /// There is no such disk.
    NoSuchDisk(String),
    /// The volume is not open.
    NoSuchVolume(VolumeId),
    /// The volume is served by the other node, or currently by neither.
    NotServedHere(String),
    /// A snapshot operation failed.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// Reading or writing a volume failed.
    #[error(transparent)]
    Device(#[from] DeviceError),
    /// The volume or the pool failed.
    Failed(Message),
}

impl From<Message> for EngineError {
    fn from(reason: Message) -> Self {
        Self::Failed(reason)
    }
}

impl ToMessage for EngineError {
    fn to_message(&self) -> Message {
        match self {
            Self::Ended => message!("data-service-exited"),
            Self::NoSuchDisk(disk) => message!("disk-not-in-this-pool", disk),
            Self::NoSuchVolume(volume) => message!("volume-not-open", volume = volume.0),
            Self::NotServedHere(volume) => message!("volume-not-served-by-this-node", volume),
            Self::Snapshot(error) => error.to_message(),
            Self::Device(error) => error.to_message(),
            Self::Failed(reason) => reason.to_message(),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeSnapshot {
    pub volume: VolumeId,
    /// The version at which the snapshot was taken. It identifies the snapshot within the volume.
    pub version: Version,
    /// The snapshot's metadata.
    pub record: SnapshotRecord,
}

/// A query for block runs of a volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeQuery {
    pub volume: VolumeId,
    /// The snapshot to query. `None` for the live volume.
    pub at: Option<Version>,
    /// Return only blocks that changed after this snapshot.
    pub since: Option<Version>,
    /// The block range to search.
    pub blocks: Range<u64>,
}

/// Block runs in ascending order, and the block at which to continue if there may be more.
pub type RangeQueryResult = (Vec<BlockRun>, Option<u64>);

/// The contents to write to blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FillData {
    /// These bytes.
    Data(Bytes),
    /// This many blocks of zeros, which take no space.
    Zeros(u64),
}

/// The control thread's end of the queue.
#[derive(Clone, Debug)]
pub struct EngineHandle {
    queue: mpsc::Sender<Request>,
}

impl EngineHandle {
    /// Creates a handle and the data plane's receiver.
    pub fn channel() -> (Self, mpsc::Receiver<Request>) {
        let (queue, requests) = mpsc::channel(QUEUE);
        (Self { queue }, requests)
    }

    /// Builds a request around a reply channel with `make`, sends it, and waits for the reply.
    pub async fn ask<T>(&self, make: impl FnOnce(Reply<T>) -> Request) -> Result<T, EngineError> {
        self.start(make).await?.await.map_err(|_| EngineError::Ended)?
    }

    /// The snapshots of a served volume, oldest first.
    pub async fn snapshots(&self, id: VolumeId) -> Result<Vec<VolumeSnapshot>, EngineError> {
        let listed = self.ask(|reply| Request::ListSnapshots(id, None, reply)).await?;
        Ok(listed.into_iter().map(|(snapshot, _)| snapshot).collect())
    }

    /// Completes when the data plane's thread has exited.
    pub async fn closed(&self) {
        self.queue.closed().await;
    }

    /// Queues a request, which fixes its order, and returns the receiver for its reply.
    pub async fn start<T>(
        &self,
        make: impl FnOnce(Reply<T>) -> Request,
    ) -> Result<oneshot::Receiver<Result<T, EngineError>>, EngineError> {
        let (reply, answer) = oneshot::channel();
        self.queue.send(make(reply)).await.map_err(|_| EngineError::Ended)?;
        Ok(answer)
    }
}

/// The state of the data plane.
#[derive(Clone, Debug, Default)]
pub struct EngineReport {
    /// The data plane is not responding. `pool` is the last known state, and the other fields are unknown.
    pub is_silent: bool,
    /// The disk I/O engine.
    pub engine: &'static str,
    /// Where initiators can connect.
    pub portals: Vec<SocketAddr>,
    /// Where NVMe hosts can connect.
    pub nvme_portals: Vec<SocketAddr>,
    /// Number of normal (non-discovery) sessions.
    pub sessions: u64,
    /// Only with [`ReportScope::Sessions`] or [`ReportScope::Load`].
    pub hosts: SessionsReport,
    /// iSCSI names of the hosts that have a session or were recently refused.
    pub initiators: BTreeSet<String>,
    /// Connections that are still logging in.
    pub logins_in_progress: u64,
    /// Successful logins since startup.
    pub logins: u64,
    /// Refused or aborted logins since startup.
    pub failed_logins: u64,
    /// Bytes received from and sent to initiators since startup.
    pub network_bytes: (u64, u64),
    /// Memory in use for incoming write data.
    pub write_memory_bytes: u64,
    /// Volumes, by ID.
    pub volumes: Vec<VolumeReport>,
    pub pool: PoolReport,
    /// In a pair, the connection that mirrors this node's volumes to the other node.
    pub mirror: Option<DirectionStatus>,
    /// What limits throughput.
    pub performance: PerformanceReport,
    /// Not in the report of one volume.
    pub outlook: Arc<PoolOutlook>,
    pub failures: VolumeFailures,
    /// Why served volumes have not got the sizes in their records.
    pub resize_failures: VolumeFailures,
    /// In the report of one volume, served or not: the records of its snapshots in this pool, without recovery points.
    pub snapshot_records: Vec<Bytes>,
    /// In the same: the protected snapshots that a forced promotion has discarded, and that exist only on this node.
    pub set_aside: Vec<VolumeSnapshot>,
}

impl EngineReport {
    /// The report of one volume. `None` if this node does not know the volume.
    pub fn volume(&self, id: VolumeId) -> Option<&VolumeReport> {
        // The data plane reports them in order.
        let found =
            self.volumes.binary_search_by_key(&id, |volume| volume.id).ok().map(|index| &self.volumes[index]);
        found.or_else(|| self.volumes.iter().find(|volume| volume.id == id))
    }
}

/// Figures that show what limits a node's throughput. Counts are totals since startup.
#[derive(Clone, Debug, Default)]
pub struct PerformanceReport {
    /// The name and CPU time of each thread of the data path, excluding idle polling. The ordering thread is first.
    pub threads: Vec<(String, Duration)>,
    /// Blocks of the on-disk map that were found in its cache.
    pub map_cache_hits: u64,
    /// Blocks of the on-disk map that had to be read.
    pub map_cache_misses: u64,
    /// Space that the cleaner has yet to reclaim.
    pub cleaner_debt_bytes: u64,
    /// The duration of each flush of the log, in nanoseconds.
    pub flush_latency: Histogram,
    /// The time until the other node acknowledged each mirrored write, in nanoseconds.
    pub mirror_latency: Histogram,
}

/// The state of a volume.
#[derive(Clone, Debug)]
pub struct VolumeReport {
    pub id: VolumeId,
    pub name: String,
    /// Sessions logged in to it.
    pub sessions: u64,
    /// Commands in progress.
    pub commands: u64,
    /// Bytes of mapped blocks, before parity.
    pub used_bytes: u64,
    /// Number of snapshots on this node.
    pub snapshots: u64,
    /// Bytes used only by snapshots and recovery points, before parity.
    pub snapshot_bytes: u64,
    /// Number of recovery points, including those kept only for clones.
    pub moments: u64,
    /// The earliest time to which the volume can be restored, if it has a retention window.
    pub kept_since_unix_ms: Option<u64>,
    pub rollback: Option<RollbackStatus>,
    /// What the pool records of the disk that the volume is migrated from, and whether it has been given that disk.
    pub source: Option<(SourceLink, bool)>,
    /// Whether it is in service as a local volume.
    pub is_local: bool,
    /// The state of this node's replica, if the volume is mirrored.
    pub part: Option<ReplicaReport>,
    /// The initiator that holds a reservation made with RESERVE. Only the primary knows it.
    pub reserved_by: Option<String>,
    /// I/O statistics since startup.
    pub statistics: VolumeStatistics,
}

/// The state of the pool.
#[derive(Clone, Debug, Default)]
pub struct PoolReport {
    pub id: String,
    pub offline: bool,
    /// Capacity available to volumes.
    pub capacity_bytes: u64,
    /// Capacity in use.
    pub used_bytes: u64,
    /// The space of deleted volumes that are still kept. The control thread moves it here from `used_bytes`.
    pub deleted_bytes: u64,
    /// Number of disks that can fail without data loss.
    pub redundancy: u32,
    /// Bytes moved by the cleaner since startup.
    pub cleaned_bytes: u64,
    /// Blocks rebuilt from parity since startup.
    pub repaired_blocks: u64,
    /// Members, former members that have not been replaced, and spares.
    pub disks: Vec<DiskReport>,
    pub rebuild_priority: RebuildPriority,
    /// Progress and results of the scrub.
    pub scrub: ScrubProgress,
    /// Number of segments, which is the number of steps in a scrub.
    pub segments: u32,
    /// Whether encryption is configured. Some disks may not be encrypted yet.
    pub is_to_be_encrypted: bool,
    /// Permanent damage to the map, if any.
    pub map_damage: Option<MapDamage>,
    /// Blocks that are unrecoverable from the local disks and still have to be fetched from the other node.
    pub awaited_blocks: usize,
    /// The paths of replaced disks. The pool ignores them, even if the configuration still lists them.
    pub former_paths: Vec<std::path::PathBuf>,
    /// Progress of rewriting existing data across all disks after an expansion. Redundancy is not reduced meanwhile.
    pub restripe: Option<RebuildReport>,
    /// The fast tier, if the pool has one.
    pub fast_tier: Option<FastTierReport>,
    /// Whether the disks were detected as hard disks.
    pub has_hard_disks: bool,
}

/// The state of a disk.
#[derive(Clone, Debug, Default)]
pub struct DiskReport {
    pub id: String,
    /// The path at which it was opened. Empty if it is missing.
    pub path: String,
    pub state: DiskState,
    pub size_bytes: u64,
    /// Whether the disk is encrypted. False if it is missing.
    pub is_encrypted: bool,
    /// Why it is not in service.
    pub reason: Message,
    /// Counts since startup: failed or corrupt reads, failed writes, and blocks that were rebuilt and rewritten.
    pub errors: [u64; 3],
    /// Number of reads, writes and flushes since startup, and their total duration.
    pub operations: (u64, Duration),
    /// The share of reads in these.
    pub reads: (u64, Duration),
    /// The disk's slot. `None` for a spare.
    pub slot: Option<u8>,
    /// Progress of its rebuild, if one is running.
    pub rebuild: Option<RebuildReport>,
    /// How long it has been unresponsive, once that exceeds a few seconds.
    pub silence: Option<Duration>,
    /// Whether it belongs to the fast tier.
    pub is_fast: bool,
    /// What its own data and its behaviour say, unless it is out of service. The control thread adds it.
    pub health: Option<crate::disk_health::Health>,
}

impl DiskReport {
    /// Why it is expected to fail, if it is.
    pub fn failing(&self) -> Option<&Message> {
        match &self.health {
            Some(crate::disk_health::Health::Failing(reason)) => Some(reason),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum DiskState {
    /// In service.
    #[default]
    Ok,
    /// Out of service.
    Failed,
    /// Not found at startup.
    Missing,
    /// In service, but not fully rebuilt yet.
    Rebuilding,
    /// A spare, ready to replace a failed disk.
    Spare,
}
