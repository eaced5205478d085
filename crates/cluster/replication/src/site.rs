//! What replication needs of its node. The daemon implements this with the control plane and the data plane, and the
//! simulator with simulated ones.

#![allow(async_fn_in_trait)] // replication runs on one thread

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;

use super::{Failure, Link, PolicyGroup};
use gemel_base::clocks::Clocks;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::{NodeName, RemoteName, VolumeName};
use gemel_cluster::state::replication::ReplicationCommand;
use gemel_cluster::state::{Command, ControlState};
use gemel_store_api::BlockRun;
use gemel_volume::snapshot::SnapshotRecord;

/// A node of a cluster.
pub trait Site: 'static {
    /// A volume that the node serves.
    type Volume: SiteVolume;

    fn node(&self) -> &NodeName;
    /// The node's clocks.
    fn clocks(&self) -> Clocks;
    /// Waits for a quorum, and returns whether no other node of the cluster has been running for longer.
    async fn is_first_to_start(&self) -> bool;
    /// The minutes since midnight, in local time.
    fn minute_of_day(&self) -> u32;
    /// Reads the node's copy of the control state.
    fn state<T>(&self, look: impl FnOnce(&ControlState) -> T) -> T;
    /// The same copy, to keep.
    fn shared_state(&self) -> std::sync::Arc<ControlState>;
    /// Applies a command durably. On success, it is in [`Self::state`], a new replica is being served, and hosts see
    /// the change.
    async fn apply(&self, command: ReplicationCommand) -> Result<(), Failure>;
    /// Like [`Self::apply`], for commands that create no volume. All are applied, or none.
    async fn apply_batch(&self, commands: Vec<Command>) -> Result<(), Failure>;
    /// The groups that the policies of `state` replicate.
    fn policy_groups(&self, state: &ControlState) -> Vec<PolicyGroup>;
    /// Opens a volume.
    fn volume(&self, id: VolumeId) -> Result<Self::Volume, Failure>;
    /// Enlarges a volume that the node serves.
    async fn grow(&self, id: VolumeId, size_bytes: u64) -> Result<(), Failure>;
    /// Clones a snapshot of a volume that the node serves. On success, the clone is being served.
    async fn clone_volume(&self, id: VolumeId, snapshot: &Snapshot, name: &VolumeName)
    -> Result<(), Failure>;
    /// Deletes a volume and frees its space, unless hosts or clones use it.
    async fn purge(&self, id: VolumeId) -> Result<(), Failure>;
    /// Makes this node the primary of a volume.
    async fn move_here(&self, id: VolumeId) -> Result<(), Failure>;
    /// When each recovery point of a volume arrived, oldest first, whichever node serves it.
    async fn recovery_point_times(&self, id: VolumeId) -> Result<Vec<u64>, Failure>;
    /// Takes a group snapshot, whichever nodes serve the volumes.
    async fn snapshot_group(&self, volumes: &[VolumeId], name: &str) -> Result<(), Failure>;
    /// Those of these volumes that hosts are logged in to, on any node, or that an import uses.
    async fn in_use(&self, volumes: &BTreeSet<VolumeId>) -> Result<BTreeSet<VolumeId>, Failure>;
    /// Waits until nothing can change the volumes that [`Self::state`] shows as closed.
    async fn await_closed(&self) -> Result<(), Failure>;
    /// Gives a volume that is being promoted room for its recovery points, beyond its quota.
    async fn fit_quota(&self, _: VolumeId) -> Result<(), Failure> {
        Ok(())
    }
    /// Logs that a switch has entered a phase.
    fn log_switch(
        &self,
        label: &str,
        remote: &RemoteName,
        phase: gemel_cluster::state::third_site::SwitchPhase,
    );
    /// The bytes that a remote may still write, given its quota and the pool.
    async fn room(&self, remote: &RemoteName) -> Result<u64, Failure>;
    /// Makes [`Self::room`] reflect all space that has been freed. This reads the pool's whole map.
    async fn recount(&self);
    /// How short of space a volume is. While this is asked regularly, a write that lacks space waits for a few seconds.
    /// From the level `acted_on`, the answer rests on counts that are certain.
    async fn pressure(&self, id: VolumeId, acted_on: Option<Pressure>) -> Pressure;
    /// The number of ways to reach a remote. Each leads to one of its nodes.
    fn routes(&self, remote: &RemoteName) -> usize;
    /// Opens a link, whose other end is passed to [`crate::Replicator::serve`].
    async fn connect(&self, remote: &RemoteName, route: usize) -> Result<Link, Failure>;
    /// Logs an event about a volume.
    fn log(&self, id: VolumeId, event: Event);
}

/// A volume, addressed in 4 KiB blocks. `at` selects a snapshot or, if `None`, the current contents.
pub trait SiteVolume {
    /// Its snapshots, oldest first, including the marker of a rollback in progress.
    async fn snapshots(&self) -> Result<Vec<Snapshot>, Failure>;
    async fn take_snapshot(&self, record: SnapshotRecord) -> Result<Version, Failure>;
    /// Deletes a snapshot, unless a clone needs it.
    async fn drop_snapshot(&self, snapshot: &Snapshot) -> Result<(), Failure>;
    /// See [`gemel_volume::Volume::roll_back`].
    async fn roll_back(&self, to: Version, before: SnapshotRecord) -> Result<(), Failure>;
    /// See [`gemel_volume::Volume::begin_gap`].
    async fn begin_gap(&self, absence: gemel_volume::Absence) -> Result<(), Failure>;
    /// See [`gemel_volume::Volume::ranges`].
    async fn ranges(
        &self,
        at: Option<Version>,
        since: Option<Version>,
        blocks: Range<u64>,
    ) -> Result<(Vec<BlockRun>, Option<u64>), Failure>;
    /// See [`gemel_volume::Volume::read_unpinned`].
    async fn read(&self, at: Option<Version>, blocks: Range<u64>) -> Result<Vec<Bytes>, Failure>;
    /// Writes whole blocks durably.
    async fn write(&self, first: u64, data: Bytes) -> Result<(), Failure>;
    /// Unmaps blocks durably.
    async fn unmap(&self, blocks: Range<u64>) -> Result<(), Failure>;
}

/// A snapshot's version and record.
pub type Snapshot = (Version, SnapshotRecord);

/// How short of space a volume is, in its pool or its quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// There is enough.
    None,
    /// The error threshold has been reached.
    Short,
    /// Host writes are about to fail, or are waiting for space.
    Critical,
}

/// A change that no local administrator has asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    ReplicaCreated(RemoteName),
    /// The replica had this name, and has been renamed because of the names at its source.
    Renamed(VolumeName),
    /// These volumes are now sent to the remote at one cut.
    GroupFormed(RemoteName, Vec<VolumeName>),
    /// The remote has reversed the replication: the volume is now a replica.
    Reversed(RemoteName),
    /// The remote has reversed the replication, and sends to this incoming copy of the volume.
    CopyCreated(RemoteName, VolumeName),
    /// The remote no longer has the volume's last recovery point.
    CopyLost(RemoteName),
    /// The volume's new remote has inherited the limits of the former one.
    LimitsInherited(RemoteName),
    /// The volume's contents were kept in this snapshot before it was overwritten.
    ContentsSaved(String),
    /// A received recovery point differed from the source's snapshot, and was discarded.
    VerificationFailed,
    /// The source's snapshots were deleted for lack of space.
    SnapshotsReleased,
}
