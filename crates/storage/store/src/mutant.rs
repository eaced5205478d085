//! Seeded bugs of the store that its unit tests find. Most of the store's are in `gemel_array::mutant`, whose list is part
//! of the frozen library.

use gemel_base::mutant::seeded_bugs;

seeded_bugs! {
    /// A plausible bug in the store.
    pub enum Mutant {
        /// A row's stripes count as complete although a header among them is lost.
        LostHeaderInRowUnnoticed,
        /// A stripe that a recovery discarded counts as part of its row.
        DiscardedStripeInRowKept,
        /// A staged batch joins the chain before its payload is written.
        ChainedBeforeStaged,
        /// With two disks missing, a narrow stripe whose header is on one of them is reconstructed as a full stripe.
        HiddenNarrowStripeReadAsFull,
        /// A rebuild uses the first reconstruction of a row, although a second parity could correct it.
        RebuildIgnoresSpareParity,
        /// A conversion ends although the map's tables still have single parity.
        TablesNotConverted,
        /// Replay skips the moves that compress blocks.
        DirectoryNotReplayed,
        /// The cleaner empties a segment although a directory of its compressed blocks is lost.
        LostDirectoryUnnoticed,
        /// The cleaner's estimate of its gain leaves out the sectors that compressed batches skip.
        SkippedSectorsIgnored,
        /// Space that compression would free counts as used.
        CompressionNotAwaited,
        /// A long copy is written like a host's data.
        CopyNotPaced,
        /// A checkpoint of changes frees its base.
        BaseFreed,
        /// A checkpoint of changes leaves out segments of which only the live count has changed.
        ChangedCountNotSaved,
    }
}
