//! Raft consensus among the two nodes and the witness: one log, identical on all three.
//!
//! [`Consensus`] is the interface to the rest of the product; [`member::Member`] implements it with the `raft` crate.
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

/// A replicated log.
pub trait Consensus {
    /// Advances time by one tick.
    ///
    /// # Errors
    /// [`ConsensusError::Failed`].
    fn handle_tick(&mut self) -> Result<(), ConsensusError>;

    /// Queues a message from another member. It has no effect before [`Self::sync`].
    ///
    /// # Errors
    /// [`ConsensusError::BadMessage`] if it is malformed; the caller should close the link. [`ConsensusError::Failed`].
    fn handle_message(&mut self, message: &[u8]) -> Result<(), ConsensusError>;

    /// Proposes an entry; only the leader may. [`Self::sync`] sends it. The entry is committed when
    /// [`Effect::Committed`] has the position returned here, and lost when another entry commits at or after its index.
    ///
    /// # Errors
    /// [`ConsensusError::NotLeader`], [`ConsensusError::Busy`], [`ConsensusError::TooLarge`],
    /// [`ConsensusError::Failed`].
    fn propose(&mut self, entry: Vec<u8>) -> Result<LogPosition, ConsensusError>;

    /// Makes everything proposed and received durable with a single sync (group commit), and produces the resulting
    /// effects. A tick does the same.
    ///
    /// # Errors
    /// [`ConsensusError::Failed`].
    fn sync(&mut self) -> Result<(), ConsensusError>;

    /// Requests [`Effect::BarrierReached`]. A caller that has handled all effects before it has applied everything that
    /// was committed at the time of this call. The effect may never come; retry after a while.
    ///
    /// # Errors
    /// [`ConsensusError::Failed`].
    fn read_barrier(&mut self, token: u64) -> Result<(), ConsensusError>;

    /// Adds a voter, removes one, or replaces one in a single change.
    ///
    /// # Errors
    /// As [`Self::propose`]; [`ConsensusError::BadChange`] if the change leaves no voter, adds an existing one, or
    /// gives two voters the same name.
    fn change_voters(
        &mut self,
        add: Option<(MemberId, String)>,
        remove: Option<MemberId>,
    ) -> Result<LogPosition, ConsensusError>;

    /// Transfers leadership to another voter. The transfer may fail, and nothing can be proposed while it is in
    /// progress.
    ///
    /// # Errors
    /// [`ConsensusError::NotLeader`], [`ConsensusError::Failed`].
    fn transfer_leadership(&mut self, to: MemberId) -> Result<(), ConsensusError>;

    /// Replaces the log up to `applied_index` with a snapshot of the state machine at that index.
    ///
    /// # Errors
    /// [`ConsensusError::Busy`] while voters change; [`ConsensusError::Failed`].
    fn compact(&mut self, applied_index: u64, snapshot: Vec<u8>) -> Result<(), ConsensusError>;

    /// The next effect, or `None` until there is new input.
    fn poll_effect(&mut self) -> Option<Effect>;

    /// The current leader and term.
    fn leadership(&self) -> Leadership;
}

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
        /// The snapshot, as passed to [`Consensus::compact`].
        snapshot: Vec<u8>,
    },
    /// Everything committed before the barrier was requested has been delivered.
    BarrierReached {
        /// The token passed to [`Consensus::read_barrier`].
        token: u64,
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
