//! The store: a log of full stripes, and a map from (volume, address, version) to a location in the log.
//!
//! Invariants:
//! - An append is acknowledged when its batch and all earlier batches are durable.
//! - Recovery restores every acknowledged append, or refuses to open the pool.
//! - Every block that is read has passed a keyed checksum bound to (volume, address, version).
//! - Host data is never taken for the store's own structures, also not through parity or in a reused segment.
//! - A segment is reused only when a durable checkpoint references nothing in it.
//!
//! Versions and locks belong to `volume`, and redundancy and disks to `array`.
//!
//! The folders are layers: `base`, `state`, `io`, `services`, `policies` and `pool`. None names a later one, and the
//! modules of a layer form no circle. All parts belong to one thread, and no borrow is held across an await.

mod base;
mod io;
mod policies;
mod pool;
mod services;
mod state;

pub use base::options::{IdleThreshold, StoreOptions, Stripes};
pub use base::statistics::Statistics;
pub use gemel_array::RebuildProgress;
pub use gemel_format::{batch, root};
pub use gemel_map as map;
pub use gemel_segments as segments;
pub use pool::PoolError;
pub use pool::Store;
pub use pool::activity::Activity;
pub use pool::fuzzing;
pub use pool::space::PoolUsage;
pub use services::recovery::RecoveryError;
pub use services::recovery::RecoveryReport;
pub use services::recovery::Salvage;
pub use services::scrub::ScrubReport;
pub use state::damage;

gemel_message::catalog!("store");

#[cfg(test)]
extern crate self as gemel_store;
#[cfg(test)]
mod tests;

/// The same allocator as in `gemeld`: simulations allocate heavily.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
