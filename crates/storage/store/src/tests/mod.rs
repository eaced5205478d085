//! Tests of the store: its state without disks, pools that are short of space, and disk replacement.

mod cache;
mod compaction;
mod compression;
mod dense;
mod double_parity;
mod forged_rows;
pub(crate) mod healing;
mod hostile;
mod large;
mod large_pool;
mod liveness;
mod map_repair;
mod mutants;
mod peer_space;
mod pool;
mod pressure;
mod read_errors;
mod recovery;
mod restore;
pub(crate) mod space;
mod stale_headers;
mod stuck;
mod superblocks;
pub(crate) mod versions;
mod views;
