//! Seeded bugs of replication, which prove that the simulator finds such bugs. Outside tests, [`is`] is the constant
//! `false`.

use gemel_base::mutant::seeded_bugs;

seeded_bugs! {
    /// A plausible bug in replication.
    pub enum Mutant {
        /// The progress of one cut is used for another.
        ProgressOfAnyCut,
        /// Progress is recorded before the data is written.
        ProgressBeforeWrites,
        /// The destination does not report what it changed since the common base.
        OwnChangesIgnored,
        /// A recovery point is shown before the rest of its group has arrived.
        GroupNotAwaited,
        /// A promoted replica keeps the part of a transfer that it had received.
        PartialTransferPromoted,
        /// A volume becomes a replica without a snapshot of its contents.
        ContentsNotSaved,
        /// A source becomes a replica because its remote says so.
        ReversedWithoutConsent,
        /// A promoted source keeps what its hosts wrote where its incoming copy has no changes.
        OwnChangesKept,
        /// A recovery point expires by its own age, although it was the newest until just now.
        AgedFromCreation,
    }
}
