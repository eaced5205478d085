//! Block devices on a store, and their snapshots.

pub use crate::stores::adapter::{Volume, VolumeServices, take_group_snapshot};
pub use gemel_volume::{
    Freeze, GroupCoordinator, GroupParticipant, HOLE_BLOCKS, PruneRule, QuiescedBlocks, RecoveryPoint,
    ResizeError, Rollback, Shrinking, SnapshotError, SnapshotListGuard, VolumeParameters,
    ambiguous_recovery_point, coordinate_group, group_barrier, newer_half_since, recovery_point_at,
    recovery_point_interval_seconds,
};

#[deprecated(note = "renamed to `QuiescedBlocks`")]
pub type HeldBlocks = QuiescedBlocks;
#[deprecated(note = "renamed to `SnapshotListGuard`")]
pub type HeldSnapshots = SnapshotListGuard;
#[deprecated(note = "renamed to `GroupParticipant`")]
pub type InStep = GroupParticipant;
#[deprecated(note = "renamed to `GroupCoordinator`")]
pub type Lead = GroupCoordinator;
#[deprecated(note = "renamed to `RecoveryPoint`")]
pub type Moment = RecoveryPoint;
#[deprecated(note = "renamed to `PruneRule`")]
pub use self::PruneRule as Surplus;
#[deprecated(note = "renamed to `ambiguous_recovery_point`")]
pub use self::ambiguous_recovery_point as shown_before_clock_was_put_back;
#[deprecated(note = "renamed to `coordinate_group`")]
pub use self::coordinate_group as lead_group;
#[deprecated(note = "renamed to `group_barrier`")]
pub use self::group_barrier as in_step;
#[deprecated(note = "renamed to `recovery_point_at`")]
pub use self::recovery_point_at as moment_at;
#[deprecated(note = "renamed to `recovery_point_interval_seconds`")]
pub use self::recovery_point_interval_seconds as seconds_between_moments;

pub mod device {
    pub use gemel_volume::device::{AllocationRun, BlockDevice, CompareOutcome, DeviceError, DeviceGeometry};
}

pub mod digest {
    pub use gemel_volume::digest::of_data;
}

pub mod mutant {
    #[cfg(feature = "mutants")]
    pub use gemel_volume::mutant::with;
    pub use gemel_volume::mutant::{Mutant, is};
}

pub mod range_lock {
    pub use gemel_volume::range_lock::{Acquire, LockMode, RangeGuard, RangeLock};
}

pub mod snapshot {
    pub use gemel_volume::snapshot::{SnapshotKind, SnapshotRecord, SnapshotRecordError};
}

pub mod statistics {
    pub use gemel_volume::statistics::{OperationKind, OperationStatistics, VolumeStatistics};
}

pub mod watch {
    pub use gemel_volume::watch::{Watch, Watches};
}
