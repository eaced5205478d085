//! What the command line and the node agree on for exports and imports, beyond the messages.

use std::time::Duration;

/// As the `volume` of the message that commits an import: keep the snapshot of the previous contents.
pub const KEEP_PREVIOUS: &str = "@keep-previous";
/// How the name of that snapshot begins.
pub const PREVIOUS_PREFIX: &str = "before-import-";
/// As the `offset` of an import's first message: if the volume's primary fails or changes, wait for [`FAILOVER_WAIT`].
pub const OUTLASTS_NODE: u64 = 1;
/// The same, but wait for an hour, and also if the stream ends early.
pub const OUTLASTS_CLIENT: u64 = 2;
/// As the `zeros` of that message: a later message with `clear` gives the offset from which to clear.
pub const CLEARS_LATER: u64 = 1;
/// As the `granularity` of a read: go on past unreadable ranges, and return them as not mapped.
pub const SKIPS_UNREADABLE: u32 = 1;
/// How long a node and the command line wait for each other after an import was interrupted.
pub const FAILOVER_WAIT: Duration = Duration::from_secs(60);
/// A node deletes an export's temporary snapshot that nothing has read for this long.
pub const EXPORT_LEASE: Duration = Duration::from_secs(120);

/// The name of an export's temporary snapshot. The process ID keeps concurrent exports apart.
pub fn temporary_name(unix_ms: u64, process_id: u32) -> String {
    format!("export-{}-{process_id}.tmp", crate::time::show_seconds(unix_ms))
}

/// Whether a name is a result of [`temporary_name`].
pub fn is_temporary_name(name: &str) -> bool {
    let parts = name.strip_prefix("export-").and_then(|rest| rest.strip_suffix(".tmp")?.rsplit_once('-'));
    parts.is_some_and(|(time, id)| humantime::parse_rfc3339(time).is_ok() && id.parse::<u32>().is_ok())
}
