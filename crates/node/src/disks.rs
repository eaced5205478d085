//! Changes to a pool's disks that the control thread requests, and the settings that the data thread reports.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use gemel_store_api::pool::RebuildPriority;

/// What is to be done.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskChange {
    /// Take a disk, named by identity, path or place, out of service.
    Fail {
        /// Which.
        disk: String,
        /// Although the pool goes out of service by that.
        force: bool,
    },
    /// Take a disk that still works out of service for a spare to take its place.
    Retire {
        /// Its identity.
        disk: String,
        /// Why.
        reason: String,
        /// It is read meanwhile where it has what the spare has not.
        is_read: bool,
    },
    /// Put the disk at a path into the place of one that is out of service, or that is to be.
    Replace {
        /// That one; without it, the one that is out of service.
        disk: Option<String>,
        /// The new one.
        path: PathBuf,
        /// Although there is something on it.
        force: bool,
    },
    /// Keep a disk for the next one that fails.
    AddSpare(PathBuf),
    /// Do not keep it any more.
    RemoveSpare(PathBuf),
    /// How fast to rebuild.
    SetPriority(Priority),
    /// Begin a scrub.
    StartScrub,
    /// End it.
    StopScrub,
}

/// [`RebuildPriority`] as it is written down.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Priority {
    /// Hosts first.
    Low,
    /// Redundancy first, with hosts served well enough.
    #[default]
    Normal,
    /// All that the disks give.
    High,
}

impl From<Priority> for RebuildPriority {
    fn from(priority: Priority) -> Self {
        match priority {
            Priority::Low => Self::Low,
            Priority::Normal => Self::Normal,
            Priority::High => Self::High,
        }
    }
}

/// How far the scrub is, and what it found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScrubPages {
    /// Whether one is under way.
    pub is_running: bool,
    /// Where it goes on.
    pub next_segment: u32,
    /// When it began, or the last one did; none before the first. Milliseconds since the Unix epoch, as all times here.
    pub started_unix_ms: Option<u64>,
    /// When the last whole one ended.
    pub finished_unix_ms: Option<u64>,
    /// From when on the first one is due after the interval.
    pub first_seen_unix_ms: Option<u64>,
    /// Blocks looked at, in the present or the last one.
    pub checked_blocks: u64,
    /// Of them, wrong or unreadable.
    pub found: u64,
    /// Of those, written again.
    pub repaired: u64,
    /// Of those, beyond what parity gives back.
    pub unrecoverable: u64,
    /// The first of those, as volume and block.
    pub first_unrecoverable: Vec<(u32, u64)>,
}
