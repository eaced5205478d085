//! The store: a log of full stripes, and a map from (volume, address, version) to a location in the log.
//!
//! Invariants:
//! - An append is acknowledged when its batch and all earlier batches are durable.
//! - Recovery restores every acknowledged append, or refuses to open the pool.
//! - Every block that is read has passed a keyed checksum bound to (volume, address, version).
//! - Host data is never taken for the store's own structures, also not through parity or in a reused segment.
//! - A segment is reused only when a durable checkpoint references nothing in it.
//!
//! Versions and locks belong to `volume`, and redundancy and disks to `array`. `shared.rs` lists the parts of an open
//! store and the state that each one owns.

#[doc(hidden)]
pub mod damage;
pub mod fuzzing;
pub mod map;
#[doc(hidden)]
pub mod mutant;
pub mod segments;

mod activity;
mod append;
mod audit;
mod background;
mod changes;
mod checkpoint;
mod checkpoint_codec;
mod checkpoint_stream;
mod checkpointer;
mod cleaner;
mod compaction;
mod compression;
mod contents;
mod defragment;
mod degraded;
mod detach;
mod elevator;
mod expansion;
mod image;
mod keying;
mod liveness;
mod log;
pub mod map_repair;
mod options;
mod planned_read;
mod pool;
mod queue;
mod range_merges;
mod read;
mod read_ahead;
mod rebuild;
mod recovery;
mod restore;
mod restripe;
mod runs;
mod saved_table;
mod scrub;
mod shared;
mod sharing;
mod space;
mod statistics;
mod tables;
mod tiering;
mod unkeyed;
mod views;

use gemel_format::{headers, mac, narrow, shape, stripe};

pub use activity::Activity;
pub use defragment::IdleThreshold;
pub use expansion::Expansion;
pub use gemel_format::{batch, root};
pub use options::StoreOptions;
pub use pool::{PoolError, Store};
pub use rebuild::RebuildProgress;
pub use recovery::{RecoveryError, RecoveryReport, Salvage};
pub use restripe::RestripeProgress;
pub use scrub::ScrubReport;
pub use space::PoolUsage;
pub use statistics::Statistics;
pub use tiering::FastTierUsage;

gemel_message::catalog!("store");

#[cfg(test)]
mod tests;

/// The same allocator as in `gemeld`: simulations allocate heavily.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
