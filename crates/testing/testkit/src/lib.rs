//! Simulation support: a seeded scheduler with virtual time, disks with fault injection, and an in-memory store.
//!
//! Guarantees: a seed determines every decision of a run, which [`executor::Executor::trace_hash`] verifies. Nothing in
//! a simulation reads a clock, a socket, a file or system entropy.

pub mod disk;
pub mod executor;
pub mod fault;
pub mod features;
pub mod linearizability;
pub mod medium;
pub mod memory_store;
pub mod planned;
pub mod random;
pub mod spindle;
