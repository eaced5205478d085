//! RAID 5: geometry, parity, superblocks and disk replacement.

pub use gemel_array::{
    Array, ArrayError, DiskState, DiskStatus, ExpandError, FormatOptions, Geometry, Location, MemberSet,
    NewDisks, OpenError, OpenReport, ReplaceError, SegmentIndex, Slot, Tier, find_lost, is_complete,
    is_older_copy, pool_of, read_hints, read_superblock, refuse_unless_blank,
};

#[deprecated(note = "renamed to `Location`")]
pub use self::Location as Place;

pub mod disks {
    pub use gemel_array::disks::{Array, ArrayError, Counters, DiskState, DiskStatus, STALL_LIMIT};
}

pub mod expansion {
    pub use gemel_array::expansion::{ExpandError, NewDisks};
}

pub mod fuzzing {
    pub use gemel_array::fuzzing::superblock;
}

pub mod geometry {
    pub use gemel_array::geometry::{
        Geometry, Location, MAX_DISKS, MAX_FAST_DISKS, MAX_ROWS, MAX_SLOTS, MemberSet, SegmentIndex, Slot,
        StripeLayout, data_columns,
    };

    #[deprecated(note = "renamed to `Location`")]
    pub use self::Location as Place;
}

pub mod layout {
    pub use gemel_array::layout::{Layout, MAX_FAST_RANGES, Tier};
}

pub mod mutant {
    #[cfg(feature = "mutants")]
    pub use gemel_array::mutant::with;
    pub use gemel_array::mutant::{FOUND_BY_MAP_TESTS, FOUND_BY_SCENARIOS, FOUND_BY_UNIT_TESTS, Mutant, is};
}

pub mod owner {
    pub use gemel_array::owner::{Expected, Owner, Verdict};
}

pub mod parity {
    pub use gemel_array::parity::{of_columns, xor_into};
}

pub mod replacement {
    pub use gemel_array::replacement::ReplaceError;
}

pub mod superblock {
    pub use gemel_array::superblock::{
        COPY_OFFSETS, Cause, DiskRecord, EXPANSION_FORMAT, Exclusion, FORMAT_VERSION, LogKey,
        MAX_REASON_BYTES, MAX_ROOT_BYTES, MIN_FORMAT, PoolRecord, RebuildRecord, SHARING_FORMAT,
        SUPERBLOCK_BYTES, Superblock, SuperblockError, Uuid, copy_offset,
    };

    #[deprecated(note = "renamed to `MIN_FORMAT`")]
    pub const LEAST_FORMAT: u32 = MIN_FORMAT;
}
