//! The storage service, `gemeld`: starts, connects and stops the parts of a node.
//!
//! Two threads, each with an event loop of its own. The *data thread* ([`gemel_data_plane`]) owns disks, store,
//! volumes and iSCSI sessions. The *control thread* ([`start`]) owns the node's records and answers
//! management, console and metrics.

pub mod gateway;
pub mod services;
pub mod start;

pub use start::run;
