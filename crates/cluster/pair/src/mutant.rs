//! Seeded bugs of this crate, which prove that the simulator finds such bugs. They are not in release builds: outside
//! tests, [`is`] is the constant `false`.

use gemel_base::mutant::seeded_bugs;

seeded_bugs! {
    /// A plausible bug in failover or mirroring.
    pub enum Mutant {
        /// A replica takes over without a promise, and keeps accepting the old primary's writes.
        TakeOverWithoutPromise,
        /// Promises are kept only in memory.
        PromiseNotSaved,
        /// Hosts are attached before the peer has the writes that were in flight.
        AttachUnsettled,
        /// A restarted primary acknowledges writes solo although both nodes are in the in-sync set.
        BeginAlone,
        /// The larger set is proposed while acknowledgements require only one node.
        ExpandWithoutBoth,
        /// The smaller set takes effect before it is committed.
        ShrinkOnProposal,
        /// A primary continues into the next epoch as if it were solo.
        GoOnAlone,
        /// Reads do not check the right to serve.
        ReadWithoutPermit,
        /// A primary without a lease serves.
        LeaseIgnored,
        /// A lease is used before the replica has processed the record that it depends on.
        LeaseForNewerRecord,
        /// A deposed primary keeps serving.
        ServeAfterFollow,
        /// A deposed primary's writes in flight are not drained.
        NoDrain,
        /// A volume is handed over with writes in flight.
        HandOverUndrained,
        /// Writes that only a returning replica has count as common history.
        CommonPointIgnored,
        /// Holes are forgotten before the peer has them.
        SettledTooEarly,
        /// Data that reaches the peer for any volume counts as an answer to every request.
        AnyTrafficAnswers,
        /// A restarted primary resyncs its replica, although that has the longer chain.
        PrimaryWins,
        /// A restarted node excludes its peer as soon as a running node would.
        PeerNotAwaited,
    }
}
