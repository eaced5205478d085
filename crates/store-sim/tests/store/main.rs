//! The store on simulated disks: random seeds, named scenarios, and write amplification.

#![allow(clippy::unwrap_used)] // in helpers too: what fails there fails the test

mod amplification;
mod scenarios;
mod seeds;

/// As in `gemeld`: simulated worlds allocate all the time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
