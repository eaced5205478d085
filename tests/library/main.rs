//! Tests of what this package builds: the fuzz corpus, and what the programs link.

#![allow(clippy::unwrap_used)] // in helpers too: what fails there fails the test

mod fuzz_corpus;
mod programs;
