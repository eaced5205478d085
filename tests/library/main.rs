//! Tests of what this package builds: what the programs link.

#![allow(clippy::unwrap_used)] // in helpers too: what fails there fails the test

mod programs;
