//! The store on simulated disks: random seeds, named scenarios, seeded bugs, and write amplification.

#![allow(clippy::unwrap_used)] // a failure in a helper fails the test too

mod amplification;
mod hard_disks;
mod mutants;
mod scenarios;
mod search;
mod seeds;

/// The allocator of `gemeld`. Simulations allocate heavily.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
