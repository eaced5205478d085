//! What the data thread needs of a pool besides blocks: volumes, disks, space, and a clean end.

use std::collections::BTreeSet;

use bytes::Bytes;

use gemel_base::units::{BlockAddress, Version, VolumeId};
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::state::recovery::{Inventory, VolumeLabel};
use gemel_node::engine::{DiskChange, PoolReport};
use gemel_store_api::space::{Room, Rooms, SpaceRule};
use gemel_store_api::{ChangeLog, SnapshotStore, SnapshotSummary};

/// A store of blocks as the daemon runs it.
#[allow(async_fn_in_trait)] // single-threaded by design: no Send bound is wanted
pub trait Pool: SnapshotStore + ChangeLog + 'static {
    /// How it is.
    fn report(&self) -> PoolReport;
    /// How it is, for the lease and for the other node.
    fn health(&self) -> StoreHealth;
    /// Bytes of a volume's mapped blocks, before parity.
    fn used_bytes(&self, volume: VolumeId) -> u64;
    /// Bytes that are kept for a volume's snapshots alone, before parity.
    fn snapshot_bytes(&self, volume: VolumeId) -> u64;
    /// Gives the first sequence number for a volume's writes. A new volume is made known, as a clone of the
    /// snapshot `origin` if there is one; one that is not new and not known has lost its data, which is an error.
    async fn open_volume(
        &self,
        volume: VolumeId,
        is_new: bool,
        origin: Option<(VolumeId, Version)>,
    ) -> Result<u64, PoolError>;
    /// What there is of a volume's snapshots: cheap, however many moments it has.
    fn snapshot_summary(&self, volume: VolumeId) -> SnapshotSummary;
    /// Whether a volume may take so many bytes more now.
    fn has_room(&self, volume: VolumeId, bytes: u64) -> bool;
    /// The newest version of anything in a volume.
    fn newest(&self, volume: VolumeId) -> Version;
    /// Makes a mirrored volume known, with this record if it is new; as a clone of the snapshot `origin` if there is
    /// one, which has to be whole here.
    async fn create_replica(
        &self,
        volume: VolumeId,
        record: &[u8],
        origin: Option<(VolumeId, Version)>,
    ) -> Result<(), PoolError>;
    /// The record of a volume.
    fn volume_record(&self, volume: VolumeId) -> Option<Bytes>;
    /// Replaces it durably.
    async fn save_volume_record(&self, volume: VolumeId, record: &[u8]) -> Result<(), PoolError>;
    /// The label of a volume.
    fn label(&self, _volume: VolumeId) -> Option<VolumeLabel> {
        None
    }
    /// Stores the label of a volume durably, if the pool has that volume and no newer label.
    async fn set_label(&self, _volume: VolumeId, _label: VolumeLabel) -> Result<(), PoolError> {
        Ok(())
    }
    /// Refuses a volume under whose number the pool holds another one.
    fn check_label(&self, volume: VolumeId, label: Option<&VolumeLabel>) -> Result<(), PoolError> {
        match self.label(volume).zip(label) {
            Some((stored, label)) if !stored.is_same_volume(label) => Err(PoolError::Failed(format!(
                "the pool holds another volume ({}) under its number; that data is neither served nor overwritten",
                stored.name
            ))),
            _ => Ok(()),
        }
    }
    /// What the pool holds; none if it does not outlast the process.
    fn inventory(&self) -> Option<Inventory> {
        None
    }
    /// Whether any of its disks is a hard disk.
    fn is_rotational(&self) -> bool {
        false
    }
    /// Every replica of the volume has everything through this version.
    fn keep_holes_after(&self, volume: VolumeId, through: Version);
    /// All members know this format of the control state: older releases can't open a pool that has what came with it.
    fn allow_format(&self, format: u32);
    /// What a volume takes at most, and what is kept for it.
    fn set_space_rule(&self, volume: VolumeId, rule: SpaceRule);
    /// Whether such rules bind a volume, as it is served here.
    fn bind_space(&self, volume: VolumeId, is_bound: bool);
    /// Whether the other node has everything of a volume, so that its pool bounds what the volume takes.
    fn set_on_both(&self, volume: VolumeId, is_on_both: bool);
    /// How much room there is for what the other node writes to such volumes; none while that can't be said.
    fn room(&self) -> Option<Room>;
    /// What the other node says of its own pool.
    fn set_peer_room(&self, room: Option<Room>);
    /// All that bounds what a volume takes.
    fn rooms(&self, volume: VolumeId) -> Rooms;
    /// Frees everything of a volume that nothing uses any more. One that is not known has nothing.
    async fn delete_volume(&self, volume: VolumeId) -> Result<(), PoolError>;
    /// Blocks that were found damaged beyond parity since this was asked last.
    fn take_damaged(&self) -> Vec<(VolumeId, BlockAddress)>;
    /// Those that the other node had yet to give back when that was noted last, also before a restart.
    fn awaited(&self) -> BTreeSet<(VolumeId, BlockAddress)>;
    /// Notes durably which those are.
    async fn note_awaited(&self, blocks: &BTreeSet<(VolumeId, BlockAddress)>) -> Result<(), String>;
    /// Does something with the disks.
    async fn change_disks(&self, change: DiskChange) -> Result<(), PoolError>;
    /// Ends service so that the next start has nothing to recover.
    async fn close(&self) -> Result<(), PoolError>;
}

/// Why a pool could not do what it was asked.
#[derive(Debug, thiserror::Error)]
pub enum PoolError {
    /// No disk has this identity or path.
    #[error("the pool has no disk {0}; `gemel disk list` shows them")]
    NoSuchDisk(String),
    /// The pool is offline or failed.
    #[error("{0}")]
    Failed(String),
}
