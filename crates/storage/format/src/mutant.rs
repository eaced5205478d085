//! Seeded bugs in finding headers, which the store's tests find.

gemel_base::seeded_bugs! {
    /// A plausible bug in finding headers.
    pub enum Mutant {
        /// A row's stripes count as complete although a header among them is lost.
        LostHeaderInRowUnnoticed,
        /// A stripe that a recovery discarded counts as part of its row.
        DiscardedStripeInRowKept,
        /// With two disks missing, a narrow stripe whose header is on one of them is reconstructed as a full stripe.
        HiddenNarrowStripeReadAsFull,
    }
}
