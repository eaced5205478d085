//! The control thread of a node: the services around its state ([`control`]), accounts, alerts and monitors.
//! Management calls reach them through `gemel-api`.
//!
//! It never accesses a pool disk. It sends requests to the data plane through [`gemel_node::engine`].

pub mod accounts;
pub mod actor;
pub mod alerts;
pub mod cluster_stop;
pub mod control;
mod disk_health;
mod disk_records;
pub mod history;
pub mod opaque;
pub mod pool_watch;
pub mod power;
mod quota_watch;
pub mod recreation_watch;

gemel_message::catalog!("control", "services", "model");
