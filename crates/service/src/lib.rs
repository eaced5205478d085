//! What `gemeld` and `gemel-witness` both need as system services: listening sockets, the log, and systemd notifications.

pub mod listen;
pub mod logging;
pub mod notify;
