//! Seeded bugs of the map that its unit tests find. The others are in `gemel_array::mutant`, whose list is part of the frozen
//! library.

use gemel_base::mutant::seeded_bugs;

seeded_bugs! {
    /// A plausible bug in the map.
    pub enum Mutant {
        /// A range merge leaves the rows that it has merged in force in their runs.
        MergedRangeKept,
        /// A manifest does not list the gaps of runs.
        GapsLostInManifest,
        /// A hole applies beyond the part of its run that is being read.
        HoleReachesIntoGap,
        /// A compressed block counts as allocated in full, so that overwriting it seems to need no space.
        CompressedBlockHasSpace,
    }
}
