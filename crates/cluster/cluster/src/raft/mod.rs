//! Raft consensus among the two nodes and the witness: one log, identical on all three.
//!
//! [`member::Member`] is the interface to the rest of the product, and is built on the `raft` crate.
//! Bytes and ticks go in and effects come out; it uses no clock, socket or thread. Durable state goes through
//! [`log::Medium`] and is synced before any message is sent.
//!
//! Guarantees: committed entries are delivered in order, identically on every member, and once each since the last
//! start. A member whose log is not provably intact never votes (I13). Its identity is a random number stored in the
//! log, so without the log it has no vote until the other members have replaced the old identity.
//!
//! The caller provides the meaning of entries, including compare-and-swap ([`crate::state`]), and leases, message
//! transport over mutual TLS, random numbers and time.

pub mod log;
pub mod member;
#[cfg(test)]
mod tests;
pub mod wire;

use std::collections::BTreeMap;

/// The identity of one incarnation of a member: random, never zero, and lost with its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MemberId(pub u64);

/// The voters, each with the name of its node or witness.
pub type Voters = BTreeMap<MemberId, String>;

/// An action for the caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a message; it may be lost.
    Send {
        /// The recipient.
        to: MemberId,
        message: Vec<u8>,
    },
    /// Apply an entry.
    Committed {
        place: LogPosition,
        /// The proposed entry.
        entry: Vec<u8>,
    },
    /// Replace the state machine with this snapshot.
    Restored {
        /// Index of the last entry that it contains.
        index: u64,
        /// The snapshot, as passed to [`member::Member::compact`].
        snapshot: Vec<u8>,
    },
    /// The leader, the term or the right to decide has changed.
    LeadershipChanged(Leadership),
    VotersChanged(Voters),
}

/// The position of an entry in the log. Two different entries with the same index have different terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    /// Index, starting at one.
    pub index: u64,
    /// Term of the leader that proposed it.
    pub term: u64,
}

/// The leader, as far as this member knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// The current term.
    pub term: u64,
    /// The leader of that term, if known.
    pub leader: Option<MemberId>,
    /// This member leads and no entry of an older term is undecided, so it may grant leases.
    pub may_decide: bool,
}

/// Why a call had no effect.
#[derive(Debug, thiserror::Error)]
pub enum ConsensusError {
    /// This member is not the leader.
    #[error("this member is not the Raft leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<MemberId>,
    },
    /// Too many entries are uncommitted, or voters are being changed.
    #[error("the Raft log is busy")]
    Busy,
    /// The entry is too large.
    #[error("an entry of {size_bytes} bytes exceeds the limit of {limit_bytes} bytes")]
    TooLarge { size_bytes: usize, limit_bytes: usize },
    /// An invalid change of voters.
    #[error("invalid change of voters")]
    BadChange,
    /// A malformed message.
    #[error("malformed Raft message")]
    BadMessage(#[from] wire::WireError),
    /// The log failed or proved incomplete. This member leaves the quorum; a restart checks the log again.
    #[error("this member's Raft log has failed")]
    Failed(#[source] log::LogError),
}

/// Maximum entry size: twice the largest reservations in hexadecimal.
pub(crate) const MAX_ENTRY_BYTES: usize = 4 << 20;
