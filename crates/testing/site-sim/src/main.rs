//! Runs one walk with all programs of the site in one thread, on a simulated kernel.
//!
//! It reads a task from standard input, and writes the report to standard output. `docs/internals/site-test.md` has the design.

// Rust's own start would prepare the process for real threads.
#![cfg_attr(target_arch = "x86_64", no_main)]
#![allow(clippy::unwrap_used)] // what fails here fails the test

#[cfg(target_arch = "x86_64")]
mod kernel;
#[cfg(target_arch = "x86_64")]
mod machines;

#[cfg(not(target_arch = "x86_64"))]
fn main() {
    panic!("the site's simulator needs x86-64");
}
