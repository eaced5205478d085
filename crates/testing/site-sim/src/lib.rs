//! Runs all programs of a site in one thread, on a simulated kernel: for a walk, or for a test.
//!
//! A program that links this crate has no real threads, sockets or clocks. `docs/internals/site-test.md` has the design.

#![cfg(target_arch = "x86_64")]
#![allow(clippy::unwrap_used)] // what fails here fails the test

mod kernel;
mod machines;
mod test_program;

pub use kernel::disks::set_failed;
pub use machines::run_walk;
pub use test_program::{Main, start_tests};
