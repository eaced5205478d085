//! What the system tests put opposite the programs: clients, servers and disks. None of it uses gemel's own code.

#![allow(missing_docs, clippy::unwrap_used)] // what fails here fails the test

pub mod browser;
pub mod conformance;
pub mod initiator;
pub mod ports;
pub mod process;
pub mod volatile_disks;
pub mod web;
pub mod webhook;
