//! Why each disk that is out of service left the pool.
//!
//! The superblocks record that only for the disk that left last, but a pool with a fast tier runs without several. So the
//! reasons are also kept in a file in the state directory. It only feeds the status; a damaged one is started again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use futures::lock::Mutex;
use serde::{Deserialize, Serialize};

use super::blocking;
use gemel_array::{Array, DiskState, DiskStatus};
use gemel_message::{Message, message};

/// The reasons, by the UUID of the disk.
pub(super) struct Departures {
    path: PathBuf,
    saved: RefCell<BTreeMap<String, Departure>>,
    // One writer at a time, so that the newest contents are written last.
    writing: Mutex<()>,
}

/// How a disk left.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Departure {
    /// It was not found, as opposed to failed.
    pub(super) is_missing: bool,
    pub(super) reason: Message,
}

impl Departures {
    pub(super) async fn load(state_dir: &Path) -> Self {
        let path = state_dir.join(NAME);
        let saved =
            blocking::read_or_set_aside(&path).await.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self { path, saved: RefCell::new(saved.unwrap_or_default()), writing: Mutex::new(()) }
    }

    /// How a disk left; `None` while it is in service.
    pub(super) fn of(&self, disk: &DiskStatus) -> Option<Departure> {
        if matches!(disk.state, DiskState::Ok | DiskState::Rebuilding) {
            return None;
        }
        let saved = self.saved.borrow().get(&disk.uuid.to_string()).cloned();
        let Some(reason) = &disk.reason else {
            let unknown = || Departure { is_missing: false, reason: message!("disk-reason-not-recorded") };
            return Some(saved.unwrap_or_else(unknown));
        };
        // A superblock has only the beginning of the English text.
        let whole = saved.map(|saved| saved.reason).filter(|whole| whole.starts_with(reason.as_str()));
        let reason = whole.unwrap_or_else(|| reason.clone());
        Some(Departure { is_missing: disk.state == DiskState::Missing, reason })
    }

    /// Saves the reasons of the disks that are out of service now. A failed attempt is repeated by the next call.
    pub(super) async fn save(&self, array: &Array) {
        let _one_at_a_time = self.writing.lock().await;
        let disks = Vec::from_iter(array.status().into_iter().chain(array.successor_status()));
        let now: BTreeMap<_, _> =
            disks.iter().filter_map(|disk| Some((disk.uuid.to_string(), self.of(disk)?))).collect();
        if array.is_offline() || now == *self.saved.borrow() {
            return;
        }
        let (path, text) =
            (self.path.clone(), serde_json::to_string(&now).expect("plain values always encode"));
        if blocking::write_file(path, text).await.is_ok() {
            self.saved.replace(now);
        }
    }
}

/// Name of the file.
const NAME: &str = "disks-out-of-service.json";
