//! Finds out whether a mounted file system still works. One that has met an I/O error stays stopped when its disk is back.
//!
//! The list of mounts does not tell. xfs never shows a shutdown there. ext4 notices an aborted journal only at the next change,
//! and then shows `ro`, `emergency_ro` or nothing, depending on the kernel. So the probe removes an attribute that does not
//! exist, which needs the journal but changes nothing.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustix::io::Errno;
use tonic::Status;

use crate::access::FileSystem;
use crate::errors::host;
use gemel_initiator::{Mount, mounts};

/// What is wrong with a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// It refuses changes until it is mounted again.
    Stopped,
    /// It works, but has recorded errors. The kernel does not grow such an ext4.
    Errors,
    /// It is frozen, or waits for its disk.
    Unresponsive,
}

impl Fault {
    /// The fault of the file system of which this is one mount. A device file has none.
    pub(super) async fn of(mount: &Mount) -> Result<Option<Self>, Status> {
        if FileSystem::named(&mount.kind).is_none() {
            return Ok(None);
        }
        // A pod's own mount may be read-only.
        let is_writable = |other: &Mount| other.device == mount.device && !other.is_read_only;
        let mount = mounts().map_err(host)?.into_iter().find(is_writable).unwrap_or_else(|| mount.clone());
        let probing = async {
            let turn = probe_lock(&mount.device).lock_owned().await;
            let work = move || {
                let _turn = turn;
                probe(&mount)
            };
            tokio::task::spawn_blocking(work).await.map_err(|error| Status::internal(error.to_string()))
        };
        tokio::time::timeout(PROBE_TIMEOUT, probing).await.unwrap_or(Ok(Some(Self::Unresponsive)))
    }

    /// What has happened, and what to do.
    pub(super) fn text(self) -> &'static str {
        match self {
            Self::Stopped => {
                "the file system has stopped after an error: stop all pods that use it; it is recovered when the next one starts"
            }
            Self::Errors => {
                "the file system has recorded errors: stop all pods that use it; it is checked when it is next mounted for writing"
            }
            Self::Unresponsive => "the file system does not respond: it is frozen, or waits for its disk",
        }
    }
}

fn probe(mount: &Mount) -> Option<Fault> {
    let outcome = match mount.is_read_only {
        true => rustix::fs::getxattr(&mount.point, ATTRIBUTE, &mut [0_u8; 1][..]).map(drop),
        false => rustix::fs::removexattr(&mount.point, ATTRIBUTE),
    };
    match outcome {
        Err(Errno::IO | Errno::ROFS) => Some(Fault::Stopped),
        _ => (error_count(mount) > Some(0)).then_some(Fault::Errors),
    }
}

/// The errors of an ext4 since its last check.
fn error_count(mount: &Mount) -> Option<u64> {
    let device = std::fs::read_link(Path::new("/sys/dev/block").join(&mount.device)).ok()?;
    let file = Path::new("/sys/fs/ext4").join(device.file_name()?).join("errors_count");
    std::fs::read_to_string(file).ok()?.trim().parse().ok()
}

/// A probe that hangs keeps its thread, so a device has one at a time.
fn probe_lock(device: &str) -> Arc<tokio::sync::Mutex<()>> {
    static LOCKS: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>> = Mutex::new(BTreeMap::new());
    let mut locks = LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    locks.retain(|_, lock| Arc::strong_count(lock) > 1);
    locks.entry(device.to_owned()).or_default().clone()
}

/// Pods cannot set an attribute in this namespace.
const ATTRIBUTE: &str = "trusted.gemel.probe";
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
