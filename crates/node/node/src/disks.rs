//! Changes to a pool's disks that the control thread requests, and the settings that the data plane reports.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use gemel_message::Message;
use gemel_store_api::pool::RebuildPriority;

/// An operation on the pool's disks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskChange {
    /// Take a disk out of service.
    Fail {
        /// The disk's ID, path or slot.
        disk: String,
        /// Proceed even if this takes the pool offline.
        force: bool,
    },
    /// Replace a disk that still works with a spare.
    Retire {
        /// The disk's ID.
        disk: String,
        /// The reason for retiring it.
        reason: Message,
        /// Whether the disk still serves reads of data that the spare does not have yet.
        is_read: bool,
    },
    /// Put a new disk into the slot of a disk that is out of service, or is to be taken out.
    Replace {
        /// The disk to replace. Defaults to the one that is out of service.
        disk: Option<String>,
        /// Path of the new disk. If it is empty, the replacement whose new disk is `disk` is cancelled.
        path: PathBuf,
        /// Proceed even if the new disk contains data.
        force: bool,
    },
    /// Add a spare, or remove one.
    Spare { path: PathBuf, is_kept: bool },
}

/// What is wanted of the pool's own background work. What is left out stays as it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Upkeep {
    pub rebuild_priority: Option<RebuildPriority>,
    pub scrubs: Option<bool>,
    /// Compress all blocks that wait for it, cold or not.
    pub compresses: bool,
}

/// Progress and results of the current or last scrub. Times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubProgress {
    pub is_running: bool,
    /// The segment at which it continues.
    pub next_segment: u32,
    /// When the current or last scrub started. `None` before the first scrub.
    pub started_unix_ms: Option<u64>,
    /// When the last complete scrub finished.
    pub finished_unix_ms: Option<u64>,
    /// When the pool was first seen. The first scrub is due one interval later.
    pub first_seen_unix_ms: Option<u64>,
    pub checked_blocks: u64,
    /// Blocks found corrupt or unreadable.
    pub found: u64,
    /// Damaged blocks that were repaired.
    pub repaired: u64,
    /// Damaged blocks that parity could not reconstruct.
    pub unrecoverable: u64,
    /// The first unrecoverable blocks, as volume and block number.
    pub first_unrecoverable: Vec<(u32, u64)>,
}
