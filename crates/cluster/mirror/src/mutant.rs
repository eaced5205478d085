//! Seeded bugs that prove that the mirror's tests can find such bugs. They are never in a release build: outside tests,
//! [`is`] is the constant `false`.

use gemel_base::mutant::seeded_bugs;

seeded_bugs! {
    /// A plausible bug in the mirror.
    pub enum Mutant {
        /// The chain resumes although the replica lacks retired appends.
        GapTaken,
        /// An acknowledgement from an older epoch counts in the next one.
        OldConfirmationCounts,
        /// An append completes before the local store has it.
        LocalNotAwaited,
        /// A read does not wait for in-flight appends that it may have seen.
        ReadInFlight,
        /// Replies on an older stream count.
        OldStreamAnswers,
        /// Writes of an older stream are accepted.
        OldStreamWrites,
        /// Appends are acknowledged before they are durable.
        AnswerBeforeDurable,
        /// A write that the replica's store rejected counts as accepted.
        RefusedCountsAsTaken,
        /// The promise is not checked.
        NoFence,
        /// Blocks are copied without their lock.
        CopyPassesWrite,
        /// Blocks that only the replica has changed are not copied.
        ReplicaChangesKept,
        /// Versions beyond the common point are identified by comparing epochs first.
        CommonPointByOrder,
        /// The cursor passes copies that have not been acknowledged.
        CursorBeforeCopies,
        /// A replica with a gap claims to be complete.
        JoinNotRecorded,
        /// Blocks without data are not copied.
        HolesNotCopied,
        /// Writes mirrored since an older stream started count as mirrored on the current one.
        MirroredInOlderStream,
        /// Stores forget holes as if there were no peer.
        HolesForgotten,
        /// The newest append that a store recovered is assumed not to be torn.
        TornAppendWhole,
        /// A joining replica leaves its snapshot list unchanged.
        SnapshotNotReconciled,
        /// The content of snapshots is not copied.
        HistoryStageSkipped,
        /// Divergent data that only the replica has stays in its snapshots.
        VoidLeftInHistory,
        /// A hole is not sent again after snapshot data was inserted below it.
        HoleNotRestated,
        /// The content of older snapshots is not copied where newer ones have a large hole.
        HistoryUnderHoleSkipped,
        /// A replica that deleted a snapshot in a discarded epoch still counts as having its content.
        VoidDropCounts,
        /// A replica's last consistent state is deleted before it has a new one.
        KeptStateDroppedEarly,
        /// A protected snapshot is deleted along with the history that an administrator discarded.
        ProtectedGivenUp,
        /// The content of older snapshots shows through in set-aside snapshots.
        HistoryInSetAside,
        /// A replica that is forced to become primary during a resync keeps incomplete snapshots as the volume's.
        IncompleteAdopted,
        /// A rollback is visible before both nodes have it.
        RollbackInFlightShown,
        /// A replica that disconnects during a rollback keeps that state as its last consistent one.
        KeptStateInRollback,
        /// A full replica rejects writes that it could accept after a lookup.
        ReplicaUnprepared,
        /// A block fetched from the replica is written although an append has changed it in the meantime.
        HealStale,
        /// A snapshot's block is repaired with the block's current content.
        HistoryHealedWithNewest,
        /// A node that prepares to serve forgets a newer stream that begins meanwhile.
        NewerStreamForgotten,
        /// Two chains that end with the same version count as equally long.
        TornTailWins,
    }
}
