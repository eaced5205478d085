//! Synchronous mirroring: every write to a volume is on two nodes before it is acknowledged.
//!
//! - `message` defines the messages of a replication stream, and `wire` encodes them.
//! - `primary` is a block store whose appends complete on both nodes ([`Mirror`]). `chain` tracks the appends in
//!   flight, `window` does flow control, `stream` starts and ends streams, and `snapshots` serves the primary's
//!   snapshots.
//! - `replica` applies the writes in order, fenced by epochs ([`Replicas`]). `reconcile` updates its snapshot list, and
//!   `aside` preserves protected snapshots.
//! - `resync` copies the data that a replica lacks ([`Resync`]). [`ResyncTarget`] sends the copies, `stages` decides what to
//!   copy, and `coverage` records how far the replica is.
//! - `healing` repairs unreadable blocks from the other node, and `verify` compares the two copies.
//!
//! A replica is *complete* if it has every write up to its latest version. An append is *settled* once it is durable on
//! every node that it requires. A *view* is a volume's content, either current or in a snapshot.
//!
//! `cluster` decides which node is primary in each epoch and which nodes are in sync, by the rules in
//! `docs/internals/protocol.md`. The daemon provides the transport for streams.

mod aside;
mod chain;
mod coverage;
mod healing;
mod message;
pub mod mutant;
mod primary;
mod reconcile;
mod replica;
mod resync;
mod resync_target;
mod snapshot_hold;
mod snapshots;
mod stages;
mod stream;
#[cfg(test)]
mod tests;
mod throttle;
pub mod verify;
mod window;
mod wire;

pub use coverage::{Coverage, CoverageStep, MAX_STEPS, StoredVersions, VOLUME_END};
pub use message::{FromReplica, ReplicaFailure, StreamId, ToReplica, size_of_writes};
pub use primary::{Mirror, MirrorEvent, ReplicaLink, Requirement};
pub use replica::{Fence, MAX_IN_FLIGHT_BYTES, ReplicaMetadata, ReplicaStream, Replicas};
pub use resync::{Resync, ResyncError, ResyncProgress};
pub use resync_target::{ResyncTarget, StreamEnded};
pub use throttle::{CopyPermit, ResyncThrottle};
pub use window::WindowLimits;
pub use wire::WireError;

gemel_message::catalog!("mirror");

/// The same allocator as in `gemeld`, because simulations allocate heavily.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
