//! Seeded bugs of the copy, which the cluster simulator must find.

gemel_base::mutant::seeded_bugs! {
    /// A plausible bug in a migration.
    pub enum Mutant {
        /// A block that a host has overwritten is not copied, although a snapshot still needs it.
        SnapshotsNotCopied,
        /// A bad sector of the source becomes zeros.
        BadSectorAsZeros,
        /// The comparison passes over a difference.
        DifferenceIgnored,
        /// Giving one unreadable area up also gives up all others.
        LaterAreaGivenUp,
    }
}
