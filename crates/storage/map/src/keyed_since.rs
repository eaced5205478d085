//! The point in the log from which blocks have keyed checksums ([`gemel_base::block_key`]).
//!
//! A block gets its keyed checksum when it is moved across that point. Such a move cannot show by its checksum that it has
//! the data of the entry that it replaces. It does have it: the store looks the block up after that point, and whatever
//! rewrites the same version afterwards lies beyond that point too.

use super::MapValue;
use gemel_array::Location;

/// The places that were written after the pool got its key. Segments are named by the low 32 bits of their generation. The
/// default has no older places.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyedSince {
    /// All segments from this generation on.
    pub generation: u32,
    /// The segments that the log's heads had then, each from this row on. Generation 0 means none.
    pub heads: [(u32, u32); 4],
}

impl KeyedSince {
    /// Whether a row of a segment was written before the pool got its key.
    pub fn is_before(&self, generation: u32, row: u32) -> bool {
        generation < self.generation && !self.heads.iter().any(|head| head.0 == generation && row >= head.1)
    }

    /// Whether `moved` replaces `old` with a keyed checksum. Their locations have generations in place of segments.
    pub fn converts(&self, old: &MapValue, moved: &MapValue) -> bool {
        let is_before = |place: Location| self.is_before(place.segment().0, place.row());
        (old.place().map(is_before), moved.place().map(is_before)) == (Some(true), Some(false))
            && (moved.is_compressed() || !old.is_compressed())
    }
}
