//! Shared by `gemeld` and `gemel-witness`: configuration loading, listening sockets, logging and systemd notifications.

pub mod config;
pub mod listen;
pub mod logging;
pub mod notify;
