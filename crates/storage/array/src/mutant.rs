//! Seeded bugs of a pool: the array, the log's format, the map and the store.

use gemel_base::mutant::seeded_bugs;

seeded_bugs! {
    /// A plausible bug in a store like this one: see docs/internals/simulator.md.
    pub enum Mutant {
        // Found by a seed of the store's simulator.
        AcknowledgeBeforeFlush,
        FlushOneDisk,
        AcknowledgeBeforeExclusion,
        AcknowledgeOutOfOrder,
        RetryFailedFlush,
        ParityMissesLastRow,
        ReconstructWithoutOneMember,
        ReconstructUnverified,
        ReadUnverified,
        ReadBeforeWrite,
        ElectLowestGeneration,
        UseStaleDisk,
        SuperblockNotFlushed,
        SuperblockByGeneration,
        SuperblockOverNewest,
        NoSpaceFailsDisk,
        ReplayPastBrokenBatch,
        /// Opening the pool records no recovery boundary.
        ForgetJoint,
        TailNotRepaired,
        TailNotFlushed,
        HoleForgottenAtReplay,
        DropForgottenAtReplay,
        DiscardedBatchCounts,
        NextSegmentNotNamed,
        SealOmitted,
        SealNeedsRoom,
        CheckpointPositionAfterMap,
        ReuseBeforeCheckpoint,
        ReleaseUnderReaders,
        MoveAppliedAlways,
        CleanForWorkingDisks,
        ReservationLeaks,
        OverwriteNeedsSpace,
        OlderVersionFreed,
        OlderVersionNotReserved,
        SnapshotForgottenAtReplay,
        SnapshotLostInCheckpoint,
        MoveOfOlderVersionIgnored,
        HoleForgottenOverHistory,
        DropFreesShared,
        DropFreesNothing,
        CloneForgetsOrigin,
        CloneLostInCheckpoint,
        CloneHoleNotRecorded,
        CloneHoleForgotten,
        DetachIgnoresSnapshots,
        OriginDropped,
        RollbackNotShown,
        RollbackReturnsLaterWrites,
        RollbackAllocationNotShown,
        RebuildCountedTooEarly,
        RebuildForgetsGeneration,
        RebuildingCountsAsWhole,
        SpareTwice,
        TablesFreedTooEarly,
        SegmentsBeforeTablesInCheckpoint,
        EmptiedBeforeMoved,
        PlacesByNumber,
        WaitingMoveForgotten,
        /// A merge does not report the locations that it frees.
        LostPlacesNotTold,
        MergePositionForgotten,
        TableNotRepaired,
        SharersNotMoved,
        SharersLostInCheckpoint,
        AddedDiskWinsTie,
        AddedDiskHasNoGeneration,
        ParityClaimedTooEarly,
        FlushCoversLaterWrites,
        NarrowStripeRebuiltAsFull,
        NarrowStripeNarrowsSegment,
        DemotedBeforePromoted,

        // Found by the store's unit tests.
        AcceptOldIncarnation,
        KeepIncarnation,
        HeaderWithoutKey,
        MoveUnverified,
        SnapshotsBeforeMapInCheckpoint,
        HoleForgottenUnderLateWrite,
        RebuildFromUnproven,
        RebuildSkipsOpenSegment,
        ScrubRepairsFromGarbage,
        ScrubNotFlushed,
        LateSnapshotUnprepared,
        TableNotRebuilt,
        SharedPlacesNotPinned,
        SharedWhileCleaned,
        AllPinned,
        OrderTakesAllRoom,
        HostsNotPaced,
        WrittenOverOneDisk,
        RestoredGivenUp,
        BitmapUsedBeforeIndexed,
        BlindMoveOverLostBlock,
        WriteOvertakesBarrier,
        SuperblockOverUnflushed,
        HeaderOfFormerMember,
        ViewNotCheckedAgain,
        CheckpointsStarveCompaction,
        CompactionStopsAtBudget,
        HeaderMacNotVerified,
        MacOptional,
        PayloadMacNotVerified,
        StaleBlockDiscardsBatch,
        ScrubKeepsStaleBlock,
        NarrowStripeReadAsFull,
        LegacyHeaderBelieved,
        AmbiguousHeaderBelieved,
        TableNumbersPredictable,
        SuperblockWithoutKey,
        /// A tier counts as having double parity before all its segments are converted.
        SecondParityClaimedTooEarly,
        /// Two of four disks open the pool, although the other two may have gone on without them.
        EitherHalfOpens,
        /// A superblock leaves out the second of two rebuilds.
        SecondRebuildForgotten,
        /// A row's stripes count as complete although a header among them is lost.
        LostHeaderInRowUnnoticed,
        /// A stripe that a recovery discarded counts as part of its row.
        DiscardedStripeInRowKept,
        /// With two disks missing, a narrow stripe whose header is on one of them is reconstructed as a full stripe.
        HiddenNarrowStripeReadAsFull,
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

        // Found by the map's tests.
        SpaceKnownUnderHole,
        HoleForgottenUnderMemtable,
        ExtentBetweenRows,
        JoinedRowsNotParted,
        ExtentsCountedInCheckpoint,
        /// A range merge leaves the rows that it has merged in force in their runs.
        MergedRangeKept,
        /// A manifest does not list the gaps of runs.
        GapsLostInManifest,
        /// A hole applies beyond the part of its run that is being read.
        HoleReachesIntoGap,
        /// A compressed block counts as allocated in full, so that overwriting it seems to need no space.
        CompressedBlockHasSpace,

        // Found by the simulator's scenarios.
        OwnerIgnored,
        RollbackIgnored,
        OlderCopyUsed,
        ReplayNotVerified,
        MissedWritesSkipped,
        ExpansionUsedBeforeCommit,
        NarrowStripeOverOldHeader,
        FastUnusedTooEarly,

        // Found by its scenarios of disk replacement.
        /// A write that a successor has missed is acknowledged before its failure is recorded.
        SuccessorFailureNotRecorded,
        /// A flush leaves out the successor.
        SuccessorNotFlushed,
        /// Recovery repairs the end of the log only on the members.
        TailNotCopiedToSuccessor,
        /// What parity cannot give is lost, although a disk that has left still has it.
        FormerDiskNotRead,
        /// A rebuild rewrites the rows that a returned disk already has.
        ReturnedDiskRewritten,
    }
}

/// The mutants that the store's unit tests must find, because they need a specific scenario. The store's simulator must
/// find those that no section has.
pub const FOUND_BY_UNIT_TESTS: &[Mutant] = section(Mutant::AcceptOldIncarnation, Mutant::FixedShareYields);

/// The mutants that the map's tests must find, because they need a map too large for a simulated pool.
pub const FOUND_BY_MAP_TESTS: &[Mutant] =
    section(Mutant::SpaceKnownUnderHole, Mutant::CompressedBlockHasSpace);

/// The mutants that the simulator's scenarios find: swapped and copied disks, and power cuts at exact moments.
pub const FOUND_BY_SCENARIOS: &[Mutant] = section(Mutant::OwnerIgnored, Mutant::FastUnusedTooEarly);

/// The same for the scenarios of disk replacement, which take longer.
pub const FOUND_BY_REPLACEMENTS: &[Mutant] =
    section(Mutant::SuccessorFailureNotRecorded, Mutant::ReturnedDiskRewritten);

const fn section(first: Mutant, last: Mutant) -> &'static [Mutant] {
    Mutant::ALL.split_at(last as usize + 1).0.split_at(first as usize).1
}
