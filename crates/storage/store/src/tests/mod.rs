//! Tests of the store: its state without disks, pools that are short of space, and disk replacement.

#[path = "../../../../testing/store-sim/src/audit.rs"]
mod audit;
mod compaction;
mod compression;
mod damage;
mod dense;
mod discarded;
mod double_parity;
mod forged_rows;
pub(crate) mod healing;
mod hostile;
mod keying;
mod large;
mod large_pool;
mod liveness;
mod map_repair;
mod mutants;
mod pool;
mod pressure;
mod recovery;
mod released;
#[path = "../../../../testing/store-sim/src/removal.rs"]
mod removal;
mod restore;
mod scattered;
mod scrub;
pub(crate) mod small_pool;
mod space;
mod stale_headers;
mod stuck;
mod superblocks;
pub(crate) mod versions;
mod views;
