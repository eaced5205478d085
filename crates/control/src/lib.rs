//! The control thread of a node: its records ([`control`]), the management service, accounts, alerts, metrics and monitors.
//!
//! It never touches a disk of the pool: it asks the data thread, through [`gemel_node::engine`].

pub mod accounts;
pub mod alerts;
pub mod calls;
pub mod cluster_stop;
pub mod control;
pub mod disk_health;
pub mod history;
mod images;
pub mod management;
pub mod metrics;
pub mod pool_watch;
pub mod power;
mod quota_watch;
pub mod renewal_watch;
pub mod snapshot_commands;
