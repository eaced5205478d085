//! Shared by the programs: reading configuration and other small files, listening sockets, logging, escaping for terminals,
//! and systemd notifications.

pub mod config;
pub mod listen;
pub mod logging;
pub mod notify;
pub mod small_file;
pub mod terminal;

/// Whether the administrator accepts the CRC alone for blocks that have no keyed checksum yet.
#[must_use]
pub fn trusts_old_crcs() -> bool {
    std::env::var_os("GEMEL_TRUST_OLD_CRCS").is_some_and(|value| value == "1")
}
