//! Both ends of a mirrored volume's write stream.

pub use crate::stores::messages::{ReplicaLink, ToReplica, size_of_writes};
pub use crate::stores::mirror::{Mirror, ReplicaStream, Replicas, Resync, ResyncTarget};
pub use gemel_mirror::{
    CopyPermit, Coverage, CoverageStep, Fence, FromReplica, MAX_IN_FLIGHT_BYTES, MAX_STEPS, MirrorEvent,
    ReplicaFailure, ReplicaMetadata, Requirement, ResyncError, ResyncProgress, ResyncThrottle,
    StoredVersions, StreamEnded, StreamId, VOLUME_END, WindowLimits, WireError,
};

#[deprecated(note = "renamed to `VOLUME_END`")]
pub use self::VOLUME_END as END;
#[deprecated(note = "renamed to `StoredVersions`")]
pub type Held = StoredVersions;
#[deprecated(note = "renamed to `ResyncTarget`")]
pub use self::ResyncTarget as Joiner;
#[deprecated(note = "renamed to `MAX_IN_FLIGHT_BYTES`")]
pub const MOST_IN_FLIGHT_BYTES: u64 = MAX_IN_FLIGHT_BYTES;
#[deprecated(note = "renamed to `MAX_STEPS`")]
pub const MOST_STEPS: usize = MAX_STEPS;
#[deprecated(note = "renamed to `ResyncThrottle`")]
pub type Pace = ResyncThrottle;
#[deprecated(note = "renamed to `CopyPermit`")]
pub type Place = CopyPermit;
#[deprecated(note = "renamed to `ReplicaMetadata`")]
pub use self::ReplicaMetadata as Records;

pub mod mutant {
    #[cfg(feature = "mutants")]
    pub use gemel_mirror::mutant::with;
    pub use gemel_mirror::mutant::{Mutant, is};
}
