//! RAID 5: geometry, parity, superblocks and disk replacement.

mod open_array;
mod record;

pub use self::open_array::{Array, FormatOptions};
pub use self::record::{is_older_copy, read_superblock};
pub use crate::adapters::array::{
    DiskStatus, ExpandError, OpenError, OpenReport, ReplaceError, find_lost, refuse_unless_blank,
};
pub use gemel_array::{
    ArrayError, DiskState, Geometry, Location, MemberSet, NewDisks, SegmentIndex, Slot, Tier, is_complete,
    pool_of, read_hints,
};

#[deprecated(note = "renamed to `Location`")]
pub use self::Location as Place;

pub mod disks {
    pub use super::Array;
    pub use crate::adapters::array::DiskStatus;
    pub use gemel_array::disks::{ArrayError, Counters, DiskState, STALL_LIMIT};
}

pub mod expansion {
    pub use crate::adapters::array::ExpandError;
    pub use gemel_array::expansion::NewDisks;
}

pub mod fuzzing {
    use super::superblock::Superblock;

    pub fn superblock(data: &[u8], repair: bool) -> Option<Superblock> {
        gemel_fuzzing::pool::decode_superblock(data, repair).map(Superblock::of)
    }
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
    pub use crate::adapters::array::Verdict;
    pub use gemel_array::owner::{Expected, Owner};
}

pub mod parity {
    use super::geometry::{MemberSet, Slot, StripeLayout};
    pub use gemel_array::parity::xor_into;

    /// Writes the XOR of `columns` into `parity`.
    pub fn of_columns(parity: &mut [u8], columns: &[Vec<bytes::Bytes>]) {
        gemel_array::parity::for_slot(StripeLayout::new(MemberSet::first(2), 0), Slot(0), parity, columns);
    }
}

pub mod replacement {
    pub use crate::adapters::array::ReplaceError;
}

pub mod superblock {
    pub use super::record::{PoolRecord, Superblock};
    pub use gemel_array::superblock::{
        COPY_OFFSETS, Cause, DiskRecord, EXPANSION_FORMAT, Exclusion, FORMAT_VERSION, LogKey,
        MAX_REASON_BYTES, MAX_ROOT_BYTES, MIN_FORMAT, RebuildRecord, SHARING_FORMAT, SUPERBLOCK_BYTES,
        SuperblockError, Uuid, copy_offset,
    };

    #[deprecated(note = "renamed to `MIN_FORMAT`")]
    pub const LEAST_FORMAT: u32 = MIN_FORMAT;
}
