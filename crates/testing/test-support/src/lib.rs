//! Helpers shared by the tests of several crates. This crate is only ever a dev-dependency.
//!
//! Its manifest also names every outside dependency of the workspace. Cargo then picks the same features for
//! `cargo test -p` of any crate as for the whole workspace, and compiles each dependency once.

#![allow(clippy::unwrap_used)] // a failure here fails the test

pub mod mutant_search;
pub mod search;
mod skip;
pub mod sources;

pub use skip::skip;

/// The offset that random runs add to their seeds. `make test` derives `SEED_OFFSET` from the committed code.
pub fn seed_offset() -> u64 {
    std::env::var("SEED_OFFSET").map_or(0, |offset| offset.parse().unwrap())
}
