//! Mutants that each break one rule of the protocol, and the invariant that detects each.

use super::rules::Scope;

/// A broken rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// Acknowledge when the write is durable locally.
    AcknowledgeLocally,
    /// Acknowledge solo as soon as the smaller in-sync set is proposed.
    AcknowledgeOnProposal,
    /// Acknowledge solo while a larger in-sync set is proposed.
    AcknowledgeAloneWhileExpanding,
    /// Treat the proposal of a larger set as failed while it may still commit.
    GuessOutcome,
    /// A node outside the in-sync set proposes itself.
    PromoteStale,
    /// A change commits regardless of the current epoch.
    NoCompareAndSwap,
    /// Depose without waiting for the lease.
    NoLeaseWait,
    ServeWithoutLease,
    /// Count the lease from the arrival of the grant.
    LeaseFromArrival,
    /// Voters wait no longer than the holder's nominal time.
    NoDriftMargin,
    /// The holder's clock stops while the machine is suspended.
    ClockStopsInSuspend,
    /// A restarted voter does not wait for leases that it may have confirmed.
    RestartedVoterDoesNotWait,
    /// A late release message releases the lease of a newer epoch.
    GiveBackOfAnyEpoch,
    /// Keep serving after releasing the lease.
    ServeAfterGiveBack,
    /// Serve as the sole member although a larger set is proposed.
    SoleServerWhileProposing,
    /// The promised epoch does not survive a restart.
    VolatilePromise,
    /// Accept data from older epochs.
    NoFence,
    /// Local writes of an older epoch reach the disk after newer data.
    NoLocalDrain,
    /// A restarted primary continues in its old epoch.
    ResumeOldEpoch,
    /// Reads return data that is not yet durable on all replicas.
    ReadInFlight,
    /// A failover keeps the old primary in the set and settles nothing.
    KeepSetOnTakeOver,
    /// A restart with both in sync settles nothing.
    RestartUnsettled,
    /// A shutdown certificate stays valid for more than one epoch.
    CertificateKept,
    /// Move while writes are in flight.
    MoveUndrained,
    /// A replica keeps whichever version has the newer tag.
    NewestTagWins,
    /// A write acknowledged without the resync target does not invalidate the copy of its block.
    CopyNotInvalidated,
    /// The replica accepts messages in any order.
    AcceptReordered,
    /// Resync reads a block past a mirrored write in flight.
    ResyncPassesWrite,
    /// An acknowledgement by the peer counts for later epochs too.
    OldAckCounts,
    /// An operator's force without fencing the primary.
    ForceWithoutFence,
    /// A member serves or takes over although it is behind the watermark.
    LostTailServed,
    /// The primary sends to a replica in the in-sync set that lacks writes which are no longer in flight.
    BehindReplicaFed,
    /// A node serves an epoch that was yielded to it, although it has restarted since.
    YieldResumed,
    /// An identical proposal by an earlier incarnation of the node counts as the current incarnation's.
    ForeignEpochTaken,
    /// An epoch handed to an earlier incarnation of the node is served again.
    HandedOverTwice,
    /// A restarted member overwrites or excludes a peer whose chain is longer.
    ShorterChainWins,
    /// The replicas count as equal after a move or a stop, although one has lost its tail since.
    LostTailSettled,
}

use Mutant::*;

/// Enough for most mutants: one block, two writes, one crash, three epochs.
pub const SMALL: Scope = Scope {
    blocks: 1,
    epochs: 3,
    writes: 2,
    crashes: 1,
    forces: 0,
    losses: 0,
    lost_tails: 0,
    messages: 2,
    proposals: 1,
    is_clocked: false,
    has_plans: false,
    has_old_views: false,
};
const CLOCKED: Scope = Scope { is_clocked: true, ..SMALL };
const PLANNED: Scope = Scope { has_plans: true, proposals: 2, writes: 1, ..SMALL };

/// Disks may lose acknowledged writes, which is detected.
pub const LOSING: Scope = Scope { losses: 1, ..SMALL };

/// A power cut may cost a node its latest writes.
pub const CACHED: Scope = Scope { lost_tails: 1, ..SMALL };

/// A restarted node may have an outdated view of Raft.
pub const BEHIND: Scope = Scope { has_old_views: true, ..SMALL };

/// Every mutant, the invariant that its shortest trace violates, and a scope that contains the trace.
pub const ALL: &[(Mutant, &str, Scope)] = &[
    (AcknowledgeLocally, "I2", SMALL),
    (AcknowledgeOnProposal, "I2", SMALL),
    (AcknowledgeAloneWhileExpanding, "I1", SMALL),
    (GuessOutcome, "I1", SMALL),
    (PromoteStale, "I3", SMALL),
    (NoCompareAndSwap, "I4", SMALL),
    (NoLeaseWait, "I5", SMALL),
    (ServeWithoutLease, "I5", SMALL),
    (LeaseFromArrival, "I5", CLOCKED),
    (NoDriftMargin, "I5", CLOCKED),
    (ClockStopsInSuspend, "I5", CLOCKED),
    (RestartedVoterDoesNotWait, "I5", SMALL),
    (GiveBackOfAnyEpoch, "I5", PLANNED),
    (ServeAfterGiveBack, "I5", Scope { writes: 0, ..PLANNED }),
    (SoleServerWhileProposing, "I5", Scope { epochs: 4, ..SMALL }),
    (VolatilePromise, "I6", SMALL),
    (NoFence, "I6", SMALL),
    (NoLocalDrain, "I7", SMALL),
    (ResumeOldEpoch, "I8", SMALL),
    (ReadInFlight, "I9", SMALL),
    (KeepSetOnTakeOver, "I10", SMALL),
    (RestartUnsettled, "I10", SMALL),
    (CertificateKept, "I10", Scope { epochs: 4, proposals: 1, ..PLANNED }),
    (MoveUndrained, "I10", PLANNED),
    (NewestTagWins, "I11", SMALL),
    (CopyNotInvalidated, "I12", SMALL),
    (AcceptReordered, "I10", Scope { crashes: 0, ..SMALL }),
    (ResyncPassesWrite, "I12", Scope { crashes: 0, messages: 3, ..SMALL }),
    (OldAckCounts, "I2", Scope { crashes: 0, ..SMALL }),
    (ForceWithoutFence, "I5", Scope { crashes: 0, forces: 1, ..SMALL }),
    (LostTailServed, "I14", LOSING),
    (BehindReplicaFed, "I14", Scope { blocks: 2, ..LOSING }),
    (YieldResumed, "I8", Scope { writes: 1, crashes: 2, ..LOSING }),
    (ForeignEpochTaken, "I8", BEHIND),
    (HandedOverTwice, "I8", Scope { has_plans: true, proposals: 2, writes: 1, ..BEHIND }),
    (ShorterChainWins, "I27", CACHED),
    (LostTailSettled, "I10", Scope { has_plans: true, writes: 1, ..CACHED }),
];
