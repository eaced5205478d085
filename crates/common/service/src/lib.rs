//! Shared by the programs: reading configuration and other small files, listening sockets, logging, escaping for terminals,
//! and systemd notifications.

pub mod config;
pub mod listen;
pub mod logging;
pub mod notify;
pub mod small_file;
pub mod terminal;
