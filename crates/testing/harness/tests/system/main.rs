//! What the programs do, as real processes, when something is left to the defaults.

#![allow(clippy::unwrap_used)] // in helpers too: what fails there fails the test

mod disk_names;
mod hooks;
