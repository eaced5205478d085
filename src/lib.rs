//! gemel: two ordinary servers as one iSCSI storage array that survives the loss of either room.
//!
//! The code is in the crates under `crates/`, one for each layer (ARCHITECTURE.md). This library re-exports them under
//! stable paths. The three programs do not use it: each links only the crates that it needs.

mod compat;

pub use compat::{base, cli, daemon, peer, sim, store};
pub use gemel_array as array;
pub use gemel_cluster as cluster;
pub use gemel_disk as disk;
pub use gemel_iscsi as iscsi;
pub use gemel_message as message;
pub use gemel_mirror as mirror;
pub use gemel_pair as pair;
pub use gemel_rpc as rpc;
pub use gemel_scsi as scsi;
pub use gemel_volume as volume;
pub use gemel_witness as witness;

// Cargo builds this library with every program and benchmark of the package, from the same features.
#[cfg(not(debug_assertions))]
const _: () = assert!(!gemel_base::mutant::ENABLED, "an optimized build must not contain seeded bugs");
