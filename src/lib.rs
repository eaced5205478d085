//! gemel: two ordinary servers as one iSCSI storage array that survives the loss of either room.
//!
//! The code is in the crates under `crates/`, one for each layer (ARCHITECTURE.md). This library re-exports them under
//! stable paths. The three programs do not use it: each links only the crates that it needs.

mod compat;
mod deprecated;

pub use deprecated::*;

// Cargo builds this library with every program and benchmark of the package, from the same features.
#[cfg(not(debug_assertions))]
const _: () = assert!(!gemel_base::mutant::ENABLED, "an optimized build must not contain seeded bugs");
