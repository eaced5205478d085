//! The data plane of a node ([`data`], [`server`]), and the commands that write to its disks while it is stopped.
//!
//! This is the only crate in the programs that combines store, mirror, volumes and SCSI, so their generic code is
//! compiled once.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod clock;
pub mod data;
pub mod floating;
pub mod formatting;
pub mod memory;
pub mod pool_keys;
pub mod server;

gemel_message::catalog!("data-plane");
