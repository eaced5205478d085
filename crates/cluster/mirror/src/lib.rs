//! Synchronous mirroring: every write to a volume is on two nodes before it is acknowledged.
//!
//! From the lowest layer to the highest:
//! - `coverage` records how far a replica is. `views` and `hashes` read a node's own copy.
//! - `message` defines the messages of a replication stream, and `wire` encodes them. `throttle` limits copies.
//! - `replica` applies the writes in order, fenced by epochs ([`Replicas`]).
//! - `primary` is a block store whose appends complete on both nodes ([`Mirror`]). It also repairs and compares the copies.
//! - `resync` copies the data that a replica lacks ([`Resync`]).
//!
//! A replica is *complete* if it has every write up to its latest version. An append is *settled* once it is durable on
//! every node that it requires. A *view* is a volume's content, either current or in a snapshot.
//!
//! `cluster` decides which node is primary in each epoch and which nodes are in sync, by the rules in
//! `docs/internals/protocol.md`. The daemon provides the transport for streams.

mod coverage;
mod hashes;
mod message;
pub mod mutant;
mod primary;
mod replica;
mod resync;
#[cfg(test)]
mod tests;
mod throttle;
mod views;
pub mod wire;

pub use coverage::{Coverage, CoverageStep, MAX_STEPS, StoredVersions, VOLUME_END};
pub use message::{FromReplica, ReplicaFailure, StreamId, ToReplica, size_of_writes};
pub use primary::resync_target::{ResyncTarget, StreamEnded};
pub use primary::stream::{MirrorEvent, ReplicaLink};
pub use primary::{Mirror, chain::Requirement, verify, window::WindowLimits};
pub use replica::Replicas;
pub use replica::connection::{MAX_IN_FLIGHT_BYTES, ReplicaStream};
pub use replica::volumes::{Fence, ReplicaMetadata};
pub use resync::{Resync, ResyncError, ResyncProgress};
pub use throttle::{CopyPermit, ResyncThrottle};
pub use wire::WireError;

gemel_message::catalog!("mirror");

/// The same allocator as in `gemeld`, because simulations allocate heavily.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
