//! The control thread of a node: its state ([`control`]), the management service, accounts, alerts and monitors.
//!
//! It never accesses a pool disk. It sends requests to the data plane through [`gemel_node::engine`].

pub mod accounts;
pub mod alerts;
pub mod calls;
pub mod cluster_stop;
pub mod control;
pub mod disk_health;
pub mod history;
mod images;
pub mod management;
mod opaque;
pub mod pool_watch;
pub mod power;
mod quota_watch;
pub mod recreation_watch;
pub mod replication;

gemel_message::catalog!("control", "services");
