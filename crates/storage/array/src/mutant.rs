//! Seeded bugs of the array and the store.

use gemel_base::mutant::seeded_bugs;

seeded_bugs! {
    /// A plausible bug in a store like this one. A seed finds each of them: see docs/internals/simulator.md.
    pub enum Mutant {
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
        AcceptOldIncarnation,
        KeepIncarnation,
        /// Opening the pool records no recovery boundary.
        ForgetJoint,
        TailNotRepaired,
        TailNotFlushed,
        HoleForgottenAtReplay,
        DropForgottenAtReplay,
        DiscardedBatchCounts,
        NextSegmentNotNamed,
        HeaderWithoutKey,
        SealOmitted,
        SealNeedsRoom,
        CheckpointPositionAfterMap,
        ReuseBeforeCheckpoint,
        ReleaseUnderReaders,
        MoveAppliedAlways,
        MoveUnverified,
        CleanForWorkingDisks,
        ReservationLeaks,
        OverwriteNeedsSpace,
        OlderVersionFreed,
        OlderVersionNotReserved,
        SnapshotForgottenAtReplay,
        SnapshotLostInCheckpoint,
        SnapshotsBeforeMapInCheckpoint,
        MoveOfOlderVersionIgnored,
        HoleForgottenOverHistory,
        HoleForgottenUnderLateWrite,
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
        RebuildFromUnproven,
        RebuildSkipsOpenSegment,
        RebuildForgetsGeneration,
        RebuildingCountsAsWhole,
        ScrubRepairsFromGarbage,
        ScrubNotFlushed,
        SpareTwice,
        TablesFreedTooEarly,
        SegmentsBeforeTablesInCheckpoint,
        EmptiedBeforeMoved,
        PlacesByNumber,
        WaitingMoveForgotten,
        /// A merge does not report the locations that it frees.
        LostPlacesNotTold,
        SpaceKnownUnderHole,
        MergePositionForgotten,
        HoleForgottenUnderMemtable,
        ExtentBetweenRows,
        JoinedRowsNotParted,
        ExtentsCountedInCheckpoint,
        LateSnapshotUnprepared,
        TableNotRepaired,
        TableNotRebuilt,
        SharersNotMoved,
        SharersLostInCheckpoint,
        SharedPlacesNotPinned,
        SharedWhileCleaned,
        AllPinned,
        OrderTakesAllRoom,
        HostsNotPaced,
        WrittenOverOneDisk,
        RestoredGivenUp,
        OwnerIgnored,
        RollbackIgnored,
        OlderCopyUsed,
        ReplayNotVerified,
        MissedWritesSkipped,
        BitmapUsedBeforeIndexed,
        BlindMoveOverLostBlock,
        WriteOvertakesBarrier,
        AddedDiskWinsTie,
        AddedDiskHasNoGeneration,
        ExpansionUsedBeforeCommit,
        ParityClaimedTooEarly,
        FlushCoversLaterWrites,
        NarrowStripeRebuiltAsFull,
        NarrowStripeNarrowsSegment,
        NarrowStripeOverOldHeader,
        DemotedBeforePromoted,
        FastUnusedTooEarly,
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
    }
}

/// The mutants that the store's unit tests must find, because they need a specific scenario. The store's simulator must
/// find those that no list names.
pub const FOUND_BY_UNIT_TESTS: &[Mutant] = &[
    Mutant::AcceptOldIncarnation,
    Mutant::KeepIncarnation,
    Mutant::OrderTakesAllRoom,
    Mutant::HostsNotPaced,
    Mutant::AllPinned,
    Mutant::SharedWhileCleaned,
    Mutant::SharedPlacesNotPinned,
    Mutant::MoveUnverified,
    Mutant::LateSnapshotUnprepared,
    Mutant::WrittenOverOneDisk,
    Mutant::RestoredGivenUp,
    Mutant::RebuildSkipsOpenSegment,
    Mutant::RebuildFromUnproven,
    Mutant::ScrubNotFlushed,
    Mutant::ScrubRepairsFromGarbage,
    Mutant::TableNotRebuilt,
    Mutant::SnapshotsBeforeMapInCheckpoint,
    Mutant::HoleForgottenUnderLateWrite,
    Mutant::BitmapUsedBeforeIndexed,
    Mutant::BlindMoveOverLostBlock,
    Mutant::WriteOvertakesBarrier,
    Mutant::SuperblockOverUnflushed,
    Mutant::HeaderOfFormerMember,
    Mutant::ViewNotCheckedAgain,
    Mutant::CheckpointsStarveCompaction,
    Mutant::CompactionStopsAtBudget,
    Mutant::HeaderWithoutKey,
    Mutant::HeaderMacNotVerified,
    Mutant::MacOptional,
    Mutant::PayloadMacNotVerified,
    Mutant::StaleBlockDiscardsBatch,
    Mutant::ScrubKeepsStaleBlock,
    Mutant::NarrowStripeReadAsFull,
    Mutant::LegacyHeaderBelieved,
    Mutant::AmbiguousHeaderBelieved,
    Mutant::TableNumbersPredictable,
    Mutant::SuperblockWithoutKey,
];

/// The mutants that the map's unit tests must find, because they need a map too large for a simulated pool.
pub const FOUND_BY_MAP_TESTS: &[Mutant] = &[
    Mutant::HoleForgottenUnderMemtable,
    Mutant::SpaceKnownUnderHole,
    Mutant::JoinedRowsNotParted,
    Mutant::ExtentBetweenRows,
    Mutant::ExtentsCountedInCheckpoint,
];

/// The mutants that the simulator's scenarios find: swapped and copied disks, and power cuts at exact moments.
pub const FOUND_BY_SCENARIOS: &[Mutant] = &[
    Mutant::OwnerIgnored,
    Mutant::RollbackIgnored,
    Mutant::OlderCopyUsed,
    Mutant::ReplayNotVerified,
    Mutant::MissedWritesSkipped,
    Mutant::ExpansionUsedBeforeCommit,
    Mutant::FastUnusedTooEarly,
    Mutant::NarrowStripeOverOldHeader,
];

/// Later mutants, which the list above cannot take because it is part of the frozen library. The store's tests find them.
pub mod own {
    gemel_base::mutant::seeded_bugs! {
        /// A plausible bug in double parity, or in the replacement of a disk.
        pub enum Mutant {
            /// A tier counts as having double parity before all its segments are converted.
            SecondParityClaimedTooEarly,
            /// Two of four disks open the pool, although the other two may have gone on without them.
            EitherHalfOpens,
            /// A superblock leaves out the second of two rebuilds.
            SecondRebuildForgotten,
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

    /// Those that the scenarios of the store's simulator find, instead of its unit tests.
    pub const FOUND_BY_SCENARIOS: [Mutant; 5] = [
        Mutant::ReturnedDiskRewritten,
        Mutant::SuccessorFailureNotRecorded,
        Mutant::SuccessorNotFlushed,
        Mutant::TailNotCopiedToSuccessor,
        Mutant::FormerDiskNotRead,
    ];
}
