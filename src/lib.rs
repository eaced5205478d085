//! gemel: two ordinary servers as one iSCSI storage array that survives the loss of either room.
//!
//! **This library is frozen.** It keeps the items of release 0.2.0 for the programs that use them, and gains no new ones.
//! The interface for programs is the REST API, which every node describes at `/api/v1/openapi.json`.
//!
//! The code is in the crates under `crates/` (ARCHITECTURE.md), whose own paths may change in any release. The three
//! programs do not use this library: each links only the crates that it needs.

#![allow(unexpected_cfgs)] // Cargo.toml explains `programs_only`

#[cfg(not(programs_only))]
pub use gemel_library::{
    array, base, cli, cluster, daemon, disk, iscsi, message, mirror, pair, peer, rescue, rpc, scsi, sim,
    store, volume, witness,
};

// Cargo builds this library with every program and benchmark of the package, from the same features.
#[cfg(not(debug_assertions))]
const _: () = assert!(!gemel_base::mutant::ENABLED, "an optimized build must not contain seeded bugs");
