//! The pool interface of the data plane beyond block I/O: volumes, disks, space and shutdown.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::state::recovery::{Inventory, VolumeLabel};
use gemel_cluster::state::volume_settings::VolumeSettings;
use gemel_message::{Message, ToMessage, message};
use gemel_node::engine::{DiskChange, ExpandRequest, ExpansionPlan, PerformanceReport, PoolReport};
use gemel_node::internal_requests::PoolOutlook;
use gemel_store_api::outlook::Compression;
use gemel_store_api::pool::TierPolicy;
use gemel_store_api::space::{Headroom, SpaceLimits, SpaceRule};
use gemel_store_api::{LocalStore, SnapshotSummary};

/// A block store with the management operations that the daemon needs.
#[allow(async_fn_in_trait)] // single-threaded by design: no Send bound is wanted
pub trait Pool: 'static {
    type Store: LocalStore + 'static;

    /// The store that holds its blocks.
    fn store(&self) -> &Rc<Self::Store>;
    /// The same if it is on disks. Only such a store takes migrations.
    fn disk_store(&self) -> Option<&gemel_store::Store> {
        None
    }

    /// The status of the pool.
    fn report(&self) -> PoolReport;
    /// The pool's share of the performance counters: map cache, cleaner and flushes.
    fn performance(&self) -> PerformanceReport {
        PerformanceReport::default()
    }
    /// The time that the ordering thread has spent polling for disk I/O with nothing else to do.
    fn polled(&self) -> Duration {
        Duration::ZERO
    }
    /// The health of the pool, for the lease and for the other node.
    fn health(&self) -> StoreHealth;
    /// Whether writes have been waiting without progress, for any reason. Call it several times a second.
    fn is_write_stalled(&self) -> bool {
        false
    }
    /// Bytes in a volume's mapped blocks, excluding parity.
    fn used_bytes(&self, volume: VolumeId) -> u64;
    /// Bytes used only by a volume's snapshots, excluding parity.
    fn snapshot_bytes(&self, volume: VolumeId) -> u64;
    /// Opens a volume and returns the first sequence number for its writes. A new volume is created, as a clone of the
    /// snapshot `origin` if given. An existing volume that is not in the pool has lost its data, which is an error.
    async fn open_volume(
        &self,
        volume: VolumeId,
        is_new: bool,
        origin: Option<(VolumeId, Version)>,
    ) -> Result<u64, PoolError>;
    /// A summary of a volume's snapshots. Cheap even with many recovery points.
    fn snapshot_summary(&self, volume: VolumeId) -> SnapshotSummary;
    /// Whether a volume can currently allocate `bytes` more.
    fn has_room(&self, volume: VolumeId, bytes: u64) -> bool;
    /// The newest version of anything in a volume.
    fn newest(&self, volume: VolumeId) -> Version;
    /// Creates a replica with `record`, unless it exists. With `origin`, it is a clone of that snapshot, which must be
    /// in sync here.
    async fn create_replica(
        &self,
        volume: VolumeId,
        record: &[u8],
        origin: Option<(VolumeId, Version)>,
    ) -> Result<(), PoolError>;
    /// Copies the next part of what a clone inherits, from the given block on. Returns where to continue.
    async fn copy_inherited(
        &self,
        _clone: VolumeId,
        _from: BlockAddress,
    ) -> Result<Option<BlockAddress>, PoolError> {
        Err(cannot_detach().into())
    }
    /// Copies whatever a clone still inherits, and durably removes its link to its origin.
    async fn unlink_clone(&self, _clone: VolumeId) -> Result<(), PoolError> {
        Err(cannot_detach().into())
    }
    /// Makes the space counts exact.
    async fn recount(&self) -> Result<(), PoolError>;
    /// By how much the counts of used space may be too high. `None` until a recount, which this starts, has ended.
    async fn overcount_bytes(&self) -> Option<u64> {
        Some(0)
    }
    /// Lets the map do without the unreadable rows of a local volume, if they block the merges that other volumes need.
    async fn unblock_merges(&self, volume: VolumeId) -> Result<(), PoolError>;
    /// Whether a volume is a clone that is linked to its origin in this pool.
    fn is_linked(&self, volume: VolumeId) -> bool;
    fn volume_record(&self, volume: VolumeId) -> Option<Bytes>;
    /// Replaces the record durably.
    async fn save_volume_record(&self, volume: VolumeId, record: &[u8]) -> Result<(), PoolError>;
    fn label(&self, volume: VolumeId) -> Option<VolumeLabel>;
    /// Stores the label of a volume durably, if the pool has that volume and no newer label.
    async fn set_label(&self, volume: VolumeId, label: VolumeLabel) -> Result<(), PoolError>;
    /// Fails if the pool holds a different volume with the same ID.
    fn check_label(&self, volume: VolumeId, label: Option<&VolumeLabel>) -> Result<(), PoolError> {
        match self.label(volume).zip(label) {
            Some((stored, label)) if !stored.is_same_volume(label) => Err(id_conflict(&stored).into()),
            _ => Ok(()),
        }
    }
    /// The volumes in the pool; `None` if the pool is not persistent.
    fn inventory(&self) -> Option<Inventory>;
    /// Whether any of its disks is a hard disk.
    fn is_rotational(&self) -> bool {
        false
    }
    /// Reports that all replicas of the volume are in sync up to this version.
    fn keep_holes_after(&self, volume: VolumeId, through: Version);
    /// Enables the features of a control state format that all members support. Older releases cannot open a pool that
    /// uses them.
    fn allow_format(&self, format: u32);
    /// Sets a volume's quota and reservation.
    fn set_space_rule(&self, volume: VolumeId, rule: SpaceRule);
    /// Sets the tier on which a volume's data is kept. The policy is not stored: it is set whenever the volume is opened.
    fn set_tier_policy(&self, _volume: VolumeId, _policy: TierPolicy) {}
    /// Sets whether a volume's cold blocks are compressed. The setting is not stored.
    fn set_compression(&self, _volume: VolumeId, _compression: Compression) {}
    /// Starts to compress all blocks that wait for it.
    fn begin_compressing(&self) {}
    /// What the pool lacks to have `free_bytes` free, beyond what compression is about to free.
    fn shortage_bytes(&self, free_bytes: u64) -> u64 {
        self.room().map_or(0, |room| free_bytes.saturating_sub(room.free_bytes))
    }
    /// Whether it is compressing data to free space.
    fn is_freeing_space(&self) -> bool {
        false
    }
    /// Sets whether the other node is.
    fn set_peer_freeing_space(&self, _is_freeing: bool) {}
    /// The settings that are stored with a volume's label.
    fn settings(&self, volume: VolumeId) -> VolumeSettings;
    /// Like [`Self::set_label`], and stores the settings with it.
    async fn set_settings(
        &self,
        volume: VolumeId,
        label: VolumeLabel,
        settings: VolumeSettings,
    ) -> Result<(), PoolError>;
    /// The space that compression has freed of a volume and its snapshots.
    fn saved_bytes(&self, _volume: VolumeId) -> u64 {
        0
    }
    /// Sets whether space limits are enforced for a volume. They are while this node serves it.
    fn bind_space(&self, volume: VolumeId, is_bound: bool);
    /// Marks a volume as mirrored, so that the other node's pool also limits its space, and sets whether it is in sync there.
    fn set_on_both(&self, volume: VolumeId, is_on_both: bool);
    /// Marks a volume as no longer mirrored.
    fn set_local(&self, volume: VolumeId);
    /// The space available for the other node's writes to such volumes; `None` while unknown.
    fn room(&self) -> Option<Headroom>;
    /// Sets the space that the other node reports for its pool.
    fn set_peer_room(&self, room: Option<Headroom>);
    /// Sets what the other node's pool can hold of mirrored volumes, and whether that limits them while they are out of
    /// sync.
    fn set_peer_capacity(&self, capacity_bytes: Option<u64>, is_enforced: bool);
    /// Sets the space that the other node could free by purging deleted volumes.
    fn set_peer_deleted(&self, bytes: u64);
    /// Sets the cluster's deleted volumes. A write that needs their space waits for it.
    fn set_deleted(&self, volumes: BTreeSet<VolumeId>);
    /// The space that purging the deleted volumes would free.
    fn deleted_bytes(&self) -> u64 {
        0
    }
    /// What the next write or the next disk failure would meet.
    fn outlook(&self) -> PoolOutlook;
    /// All limits on a volume's space.
    fn rooms(&self, volume: VolumeId) -> SpaceLimits;
    /// Frees all space of a volume that is no longer in use. An unknown volume is not an error.
    async fn delete_volume(&self, volume: VolumeId) -> Result<(), PoolError>;
    /// The blocks found since the last call that parity cannot repair.
    fn take_damaged(&self) -> Vec<(VolumeId, BlockAddress)>;
    /// The last saved list of blocks to fetch from the other node. It survives restarts.
    fn awaited(&self) -> BTreeSet<(VolumeId, BlockAddress)>;
    /// Saves that list durably.
    async fn note_awaited(&self, blocks: &BTreeSet<(VolumeId, BlockAddress)>) -> Result<(), Message>;
    /// Applies a change to the disks.
    async fn change_disks(&self, change: DiskChange) -> Result<(), PoolError>;
    /// Refuses what [`Self::change_disks`] would, as far as that is known without writing.
    async fn check_disks(&self, _change: &DiskChange) -> Result<(), PoolError> {
        Ok(())
    }
    /// Adds disks, or takes the space of disks that have grown. A dry run only returns the plan. Also returns the tier's
    /// parity before and after.
    async fn expand_with_parity(
        &self,
        _request: ExpandRequest,
        _parity: Option<u32>,
    ) -> Result<(ExpansionPlan, (u32, u32)), PoolError> {
        Err(gemel_node::expansion::unsupported().into())
    }
    /// Begins to take disks out, unless it is a dry run. Returns the remaining capacity in bytes.
    async fn shrink(&self, _slots: &[u8], _is_dry_run: bool) -> Result<u64, PoolError> {
        Err(gemel_node::expansion::unsupported().into())
    }

    /// Makes the leaving disks ordinary members again.
    async fn cancel_shrink(&self) -> Result<(), PoolError> {
        Err(gemel_node::expansion::unsupported().into())
    }
    /// Pauses or limits the scrub, and restriping.
    fn set_paces(&self, _: [gemel_cluster::state::job::Pace; 2]) {}

    /// Closes the pool cleanly, so that the next start needs no recovery.
    async fn close(&self) -> Result<(), PoolError>;
}

/// The error of a pool that cannot detach clones.
pub fn cannot_detach() -> Message {
    message!("pool-cannot-detach-clones")
}

/// The error for a volume whose ID belongs to the `stored` one.
pub fn id_conflict(stored: &VolumeLabel) -> Message {
    message!("pool-volume-id-conflict", name = stored.name)
}

/// Why a pool operation failed.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum PoolError {
    /// No disk has this identity or path.
    NoSuchDisk(String),
    /// The pool is offline or failed.
    Failed(Message),
}

impl ToMessage for PoolError {
    fn to_message(&self) -> Message {
        match self {
            Self::NoSuchDisk(disk) => message!("pool-has-no-such-disk", disk),
            Self::Failed(reason) => reason.to_message(),
        }
    }
}

impl From<Message> for PoolError {
    fn from(message: Message) -> Self {
        Self::Failed(message)
    }
}
