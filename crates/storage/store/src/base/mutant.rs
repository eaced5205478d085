//! Seeded bugs of the store that its unit tests find. Most of the store's are in `gemel_array::mutant`, whose list is part
//! of the frozen library.

use gemel_base::mutant::seeded_bugs;

seeded_bugs! {
    /// A plausible bug in the store.
    pub enum Mutant {
        /// The cleaner takes a discarded stripe for its segment's last batch, which has the same number.
        DiscardedStripeEndsSegment,
        /// Only the first recovery removes a discarded batch from the checkpoint's segment table.
        DiscardedBatchReturns,
        /// Restriping and conversion wait for more free segments than a full pool has.
        RewriteNeedsSpareSegments,
        /// A scrub moves blocks without parity only if the pool has segments to spare.
        RepairNeedsSpareSegments,
        /// A scrub leaves the intact blocks of an unrecoverable row without parity.
        SurvivorsNotMoved,
        /// Nothing wakes the cleaner when the grace period for a segment with read errors ends.
        NoLookAfterDeferral,
        /// Writes wait forever in a pool whose damaged map has no space for the merge that would fail.
        StuckDespiteDamagedMap,
        /// A staged batch joins the chain before its payload is written.
        ChainedBeforeStaged,
        /// A rebuild uses the first reconstruction of a row, although a second parity could correct it.
        RebuildIgnoresSpareParity,
        /// A conversion ends although the map's tables still have single parity.
        TablesNotConverted,
        /// A block gets a keyed checksum without a check of its batch's payload MAC.
        ConvertedWithoutMac,
        /// A block without a payload MAC gets a keyed checksum although parity contradicts it.
        ConvertedWithoutParity,
        /// A block without a keyed checksum is read or moved if it passes its CRC.
        UnkeyedReadTrustsCrc,
        /// The same, if other damage keeps its MAC from being checked.
        CrcTrustedBesideDamage,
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
        /// The reserves of a pool with pages are those of a pool with tables.
        NoReserveForPages,
        /// A pool that an earlier release left without spare segments gets tables at once.
        ConvertedWithoutRoom,
        /// Pages have an entry for every block of a hole.
        UnwrittenBlocksInPages,
        /// Tables join the holes over written blocks, which pages then leave out.
        HolesJoinedUnderPages,
        /// Pages leave out a clone's holes over its origin's blocks.
        InheritedBlocksNotHidden,
        /// The replay of an earlier release's log keeps all records in one memtable.
        ReplayNotSpilled,
        /// The cleaner rests between the segments that are on a single disk.
        RestOnOneDisk,
        /// Detaching a clone reports its extents as blocks.
        DetachCountsExtents,
        /// A merge takes the segments that the next checkpoint needs.
        MergeTakesLastSegments,
        /// Only a resync or a restart lets the cleaner try a segment again whose rows of the map were unreadable.
        SegmentsStayGivenUp,
        /// Completing a stripe that a crash has interrupted counts as an error of its disk.
        TornStripeCountsAsError,
        /// Work with a fixed share gets only one slice for each lone write.
        FixedShareYields,
    }
}
