//! Seeded bugs of the control plane, which prove that its tests find such bugs. They are not in release builds: outside
//! tests, [`is`] is the constant `false`.

use gemel_base::mutant::seeded_bugs;

seeded_bugs! {
    /// A plausible bug in the control plane.
    pub enum Mutant {
        /// A damaged log is truncated at the damage, as if it were a torn tail.
        CutAtDamage,
        /// Messages are sent before the log is synced.
        MessagesBeforeSync,
        /// A vote is forgotten in a crash.
        VoteNotStored,
        /// A torn record counts as written.
        ChecksumIgnored,
        /// Entries of a deposed leader remain after those of the new leader.
        KeepConflictingEntries,
        /// A member that has lost its log keeps its old identity.
        ReuseIdentity,
        /// Voters are bound without a margin for clock drift.
        NoDriftMargin,
        /// A lease starts when the grant arrives.
        LeaseFromArrival,
        /// A restarted voter considers itself unbound.
        RestartedVoterDoesNotWait,
        /// A release also covers newer leases.
        GiveBackOfAnyRequest,
        /// Voters confirm for leaders that have been replaced.
        ConfirmForOldTerms,
        /// A restarted voter does not know its term.
        TermForgotten,
        /// Grants continue while the holder is being deposed.
        GrantWhileDeposing,
        /// A holder uses a lease before it has learned of its earlier deposition.
        GrantFromAnyIndex,
        /// A deposition is proposed without asking whether voters are bound.
        DeposeAtOnce,
        /// A clean-stop certificate (both replicas are identical) can be used twice.
        CertificateKept,
        /// An incarnation recognizes its own epoch by the contents, not by the proposer.
        ForeignEpochTaken,
        /// The format is raised when only a majority supports it.
        RaiseByMajority,
        /// An epoch that was handed to an earlier incarnation of a node is started again.
        HandedOverTwice,
        /// The age of scheduled snapshots is taken from the wall clock alone, even if it was changed.
        WallClockTrusted,
        /// A schedule counts the snapshots of all schedules as its own.
        SchedulesMixed,
    }
}
