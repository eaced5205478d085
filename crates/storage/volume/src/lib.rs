//! Volumes: the block devices behind logical units.
//!
//! A [`Volume`] turns the logical blocks of a [`device::BlockDevice`] into versioned 4 KiB blocks of
//! a [`BlockStore`]. It guarantees:
//! - Each write has one version, assigned when it is appended, so versions increase in log order.
//! - Partial writes to a 4 KiB block and COMPARE AND WRITE lock their blocks exclusively from the read until the result
//!   is durable, even if the caller is dropped. Plain writes run concurrently with each other, but never with such a
//!   read-modify-write, so no update is lost.
//! - Checksums are computed here, once, over the memory that the store receives.
//! - Blocks of zeros use no space.
//! - After [`Volume::close`] nothing is in flight, and every operation fails with [`DeviceError::Gone`].
//!
//! Handled elsewhere: durability and the meaning of versions (`store`), which node may open a volume and in which epoch
//! (`cluster`), and limits on the number and size of operations (`iscsi`, `scsi`).
//!
//! [`DeviceError::Gone`]: device::DeviceError::Gone

mod absence;
mod blocks;
mod copying;
pub mod cuts;
pub mod device;
pub mod digest;
mod gate;
mod group;
mod history;
pub mod mutant;
mod operations;
mod pin;
pub mod range_lock;
pub mod recovery_line;
mod recovery_points;
mod resize;
mod rollback;
mod rollback_cursor;
mod rollback_member;
mod rollback_renewal;
mod sharing;
pub mod snapshot;
mod snapshot_space;
mod space_wait;
pub mod statistics;
mod together;
pub mod watch;

use std::cell::{Cell, RefCell};
use std::fmt;
use std::rc::Rc;

pub use self::absence::Absence;
pub use self::copying::{HOLE_BLOCKS, QuiescedBlocks};
pub use self::gate::Freeze;
pub use self::group::{
    GroupCoordinator, GroupParticipant, coordinate_group, group_barrier, take_group_snapshot,
};
pub use self::history::{SnapshotError, SnapshotListGuard};
pub use self::recovery_points::{
    PruneRule, RecoveryPoint, ambiguous_recovery_point, newer_half_since, recovery_point_at,
    recovery_point_interval_seconds,
};
pub use self::resize::ResizeError;
pub use self::rollback::Rollback;
pub use self::rollback_cursor::RollbackStatus;

use self::blocks::BLOCK_BYTES;
use self::device::DeviceGeometry;
use self::gate::Gate;
use self::range_lock::RangeLock;
use self::statistics::VolumeStatistics;
use self::watch::Watches;
use gemel_base::buffer::BufferPool;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::{Version, VolumeId};
use gemel_store_api::BlockStore;

gemel_message::catalog!("volume");

/// A thin volume on a store. Cloning gives another handle to the same volume. Open each volume only once, because all
/// handles must share its locks and sequence numbers.
pub struct Volume<S> {
    shared: Rc<Shared<S>>,
}

impl<S: BlockStore + 'static> Volume<S> {
    /// Opens a volume of `store`.
    ///
    /// # Panics
    /// When the logical block is neither 512 nor 4096 bytes, or the size is not whole 4 KiB blocks.
    pub fn open(parameters: VolumeParameters, services: impl Into<VolumeServices<S>>) -> Self {
        let VolumeParameters { id, epoch, next_sequence, geometry } = parameters;
        let logical_block_bytes = u64::from(geometry.logical_block_bytes);
        assert!(matches!(logical_block_bytes, 512 | BLOCK_BYTES), "logical block of {logical_block_bytes}");
        let size_bytes = geometry.block_count.checked_mul(logical_block_bytes);
        let Some(size_bytes) = size_bytes.filter(|size| size.is_multiple_of(BLOCK_BYTES)) else {
            panic!("{} blocks of {logical_block_bytes} are not whole blocks", geometry.block_count)
        };
        Self {
            shared: Rc::new(Shared {
                id,
                logical_block_bytes,
                epoch: Cell::new(epoch),
                services: services.into(),
                size_bytes: Cell::new(size_bytes),
                stale_end_block: Cell::new(size_bytes / BLOCK_BYTES),
                next_sequence: Cell::new(next_sequence),
                locks: Rc::default(),
                watches: Watches::default(),
                resizing: Rc::default(),
                snapshot_lock: Rc::default(),
                last_change: Cell::new(Version { epoch, sequence: next_sequence.saturating_sub(1) }),
                last_point: Cell::new(None),
                first_point_ms: Cell::new(None),
                is_window_closed: Cell::new(false),
                cuts: cuts::Membership::default(),
                group_rollback: Cell::default(),
                may_be_rolled_back: Cell::new(true),
                wants_space: Cell::new(false),
                space_wait: space_wait::SpaceWait::default(),
                is_restoring: Cell::new(false),
                restored_until: Cell::new(0),
                rollback_cursor: Default::default(),
                renewal: Default::default(),
                deleted_snapshots: RefCell::default(),
                is_superseded: Cell::default(),
                pin: RefCell::default(),
                gate: Rc::default(),
                statistics: RefCell::default(),
            }),
        }
    }

    /// Which volume this is.
    pub fn id(&self) -> VolumeId {
        self.shared.id
    }

    /// The current size in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.shared.size_bytes.get()
    }

    /// The version of the latest append, durable or not.
    pub fn latest_version(&self) -> Version {
        Version {
            epoch: self.shared.epoch.get(),
            sequence: self.shared.next_sequence.get().saturating_sub(1),
        }
    }

    /// Stops admitting operations and waits until none is in flight. The volume may then be deleted, moved or reopened.
    /// A [`Freeze`] delays this.
    pub async fn close(&self) {
        self.shared.gate.close().await;
    }

    /// Delays the completion of all operations, including reads, until the returned value is dropped. Meanwhile no host
    /// sees anything that [`Volume::latest_version`] does not cover.
    pub fn freeze(&self) -> Freeze {
        self.shared.gate.freeze()
    }

    /// Records that the volume's replica is out of space, for [`Self::take_want_of_space`].
    pub fn want_space(&self) {
        self.shared.wants_space.set(true);
    }

    /// Whether this node or the replica has rejected a write for lack of pool space since the last call.
    #[must_use]
    pub fn take_want_of_space(&self) -> bool {
        self.shared.wants_space.take()
    }

    /// Operations in flight.
    pub fn in_flight_count(&self) -> usize {
        self.shared.gate.in_flight()
    }

    /// Totals since the volume was opened.
    pub fn statistics(&self) -> VolumeStatistics {
        self.shared.statistics.borrow().clone()
    }
}

impl<S> Clone for Volume<S> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<S> fmt::Debug for Volume<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Volume({}, {} bytes)", self.shared.id.0, self.shared.size_bytes.get())
    }
}

/// The identity, epoch and size of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeParameters {
    /// Its number in the cluster and in the store.
    pub id: VolumeId,
    /// Epoch under which it is served.
    pub epoch: u32,
    /// First sequence number to assign: one more than the highest that the store has recovered.
    pub next_sequence: u64,
    /// Size and sector size. The size in bytes is a multiple of 4096.
    pub geometry: DeviceGeometry,
}

/// The services that a volume uses.
pub struct VolumeServices<S> {
    /// The store that holds its blocks.
    pub store: Rc<S>,
    /// The clock, and background tasks for operations whose caller was dropped.
    pub runtime: RuntimeHandle,
    /// Memory for merged and unaligned blocks.
    pub pool: BufferPool,
}

/// State of an open volume.
struct Shared<S> {
    id: VolumeId,
    logical_block_bytes: u64,
    epoch: Cell<u32>,
    services: VolumeServices<S>,
    size_bytes: Cell<u64>,
    /// Blocks between the end of the volume and this address may still hold data that a shrink truncated.
    stale_end_block: Cell<u64>,
    next_sequence: Cell<u64>,
    locks: Rc<RangeLock>,
    watches: Watches,
    /// Serializes resizes.
    resizing: Rc<RangeLock>,
    /// Held in shared mode to take or drop snapshots, and exclusively to keep the snapshot list stable.
    snapshot_lock: Rc<RangeLock>,
    /// The version of the latest write, or a newer one.
    last_change: Cell<Version>,
    /// The newest recovery point, cached on first use, with the current start of the retention window.
    last_point: Cell<Option<RecoveryPoint>>,
    /// The time of the first recovery point since the volume was opened.
    first_point_ms: Cell<Option<u64>>,
    /// All recovery points were dropped: the next one starts a new window.
    is_window_closed: Cell<bool>,
    cuts: cuts::Membership,
    /// The last group rollback that this volume has done its part of.
    group_rollback: Cell<Option<u64>>,
    /// A rollback marker exists, or this has not been checked yet.
    may_be_rolled_back: Cell<bool>,
    /// This node or the replica rejected a write for lack of space.
    wants_space: Cell<bool>,
    space_wait: space_wait::SpaceWait,
    /// A background task is completing a rollback.
    is_restoring: Cell<bool>,
    /// The block that this task has reached.
    restored_until: Cell<u64>,
    rollback_cursor: rollback_cursor::RollbackCursor,
    renewal: rollback_renewal::Renewal,
    /// The IDs of snapshots that are deleted but still needed. Their names are free.
    deleted_snapshots: RefCell<std::collections::BTreeSet<u64>>,
    /// A rollback has begun after the rewrite that is in progress.
    is_superseded: Cell<bool>,
    /// The snapshot that hosts read instead of the current contents.
    pin: RefCell<Option<pin::Pin>>,
    gate: Rc<Gate>,
    statistics: RefCell<VolumeStatistics>,
}
