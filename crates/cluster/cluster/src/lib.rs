//! The control plane: the state that the whole cluster agrees on.
//!
//! - [`state`] is a deterministic state machine. It holds the cluster, nodes, volumes with their primaries and in-sync
//!   replicas, access lists, CHAP credentials and reservations.
//! - [`raft`] delivers the same commands in the same order to both nodes and the witness.
//! - [`lease`] decides whether a node may serve at all, and [`role`] what it may do with one volume.
//! - [`quorum`] combines state, Raft and leases into one cluster member.
//! - [`name`] has the validated name types used in the state.
//! - [`versions`] decides which releases are compatible.
//! - [`sealing`] encrypts secrets so that the witness cannot read them.
//! - [`rotation`] decides which snapshots a schedule takes and deletes.
//!
//! On a single node, the daemon applies and persists commands itself.
//!
//! The crate uses no clock, randomness or I/O. Values that depend on them arrive inside commands.

pub mod lease;
pub mod mutant;
pub mod name;
pub mod quorum;
pub mod raft;
pub mod role;
pub mod rotation;
pub mod sealing;
pub mod state;
pub mod versions;

gemel_message::catalog!("cluster");

/// The allocator of `gemeld`; the simulations allocate heavily.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
