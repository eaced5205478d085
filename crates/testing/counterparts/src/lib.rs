//! What the system tests put opposite the programs: clients, servers and disks. None of it uses gemel's own code.

#![allow(clippy::unwrap_used)] // what fails here fails the test

pub mod browser;
pub mod conformance;
pub mod host;
pub mod http;
pub mod initiator;
#[cfg(target_arch = "x86_64")] // as the virtual machine is
pub mod linux_host;
pub mod ports;
pub mod process;
pub mod rooms;
pub mod slow_link;
pub mod sparse;
pub mod tgtd;
pub mod volatile_disks;
pub mod web;
pub mod webhook;
