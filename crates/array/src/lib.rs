//! RAID 5 over equal segments of up to 24 disks: addressing, parity, degraded reads, disk replacement, and the
//! superblocks that record membership.
//!
//! Invariants:
//! - In every written row, the XOR over the segment's members is zero.
//! - A row is written once per use of its segment, except for repairs with identical bytes.
//! - A disk that failed a write or a flush is excluded by a new superblock generation. That generation is durable on
//!   all other disks before any write that the disk missed is acknowledged.
//!
//! The contents of blocks and their checksums belong to `store`.

pub mod disks;
pub mod fuzzing;
pub mod geometry;
pub mod mutant;
pub mod owner;
pub mod parity;
pub mod replacement;
pub mod superblock;

mod election;
mod membership;
mod slow;
mod watch;

pub use disks::{Array, ArrayError, DiskState, DiskStatus};
pub use election::{
    FormatOptions, OpenError, OpenReport, find_lost, is_complete, pool_of, refuse_unless_blank,
};
pub use geometry::{Geometry, Location, MemberSet, SegmentIndex, Slot};
pub use replacement::ReplaceError;

gemel_message::catalog!("array");
