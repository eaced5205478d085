//! The storage service, `gemeld`: starts, connects and stops the components of a node.
//!
//! It has two threads, each with its own event loop. The *data plane* ([`gemel_data_plane`]) owns the disks, store,
//! volumes and iSCSI sessions. The *control thread* ([`start`]) owns the node's state, and serves management, the
//! console and metrics.

mod check_config;
mod features;
mod gateway;
mod joining;
mod pool_restart;
pub mod services;
pub mod start;

pub use start::run;

gemel_message::catalog!("daemon");
