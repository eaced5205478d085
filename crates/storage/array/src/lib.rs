//! RAID 5 and RAID 6 over equal segments of up to 24 disks, with an optional fast tier: addressing, parity, degraded reads, disk
//! replacement, expansion, and the superblocks that record membership.
//!
//! Invariants:
//! - In every written row, the parity columns match the data columns (`parity`).
//! - A row is written once per use of its segment, except for repairs with identical bytes.
//! - A disk that failed a write or a flush is excluded by a new superblock generation. That generation is durable on
//!   all other disks before any write that the disk missed is acknowledged.
//!
//! The contents of blocks and their checksums belong to `store`.

pub mod disks;
pub mod expansion;
pub mod geometry;
pub mod layout;
pub mod mutant;
pub mod owner;
pub mod parity;
pub mod redundancy;
pub mod removal;
pub mod replacement;
pub mod superblock;

mod commit;
mod election;
mod fallback;
mod format;
mod galois;
mod hard_disks;
mod hints;
mod io;
mod labels;
mod membership;
mod next_failure;
pub mod operations;
mod planned;
mod read_errors;
mod read_only;
mod rebuilds;
mod record;
pub mod row_locks;
mod slow;
mod status;
pub mod stripe;
mod stripes;
mod successor;
mod watch;

pub use disks::{Array, ArrayError, DiskState, DiskStatus};
pub use election::{
    OpenError, OpenReport, Presence, find_lost, is_complete, pool_of, presence, read_superblock,
    refuse_unless_blank, reinstatable,
};
pub use expansion::{ExpandError, NewDisks};
pub use format::FormatOptions;
pub use geometry::{Geometry, Location, MemberSet, SegmentIndex, Slot};
pub use hints::read_hints;
pub use layout::Tier;
pub use rebuilds::RebuildProgress;
pub use redundancy::Parity;
pub use replacement::ReplaceError;

gemel_message::catalog!("array");
