//! A read-only loop device for pods that may only read a writable raw disk. A read-only mount does not protect a device file.

use std::path::{Path, PathBuf};

use tonic::Status;

use super::mounts::{self, failed, run};
use gemel_initiator::device_of;

/// The volume's loop device, if it has one.
pub(super) fn find(wwid: &str) -> Option<PathBuf> {
    let device = device_of(wwid).canonicalize().ok()?;
    let is_own = |folder: &PathBuf| {
        let read = |name| std::fs::read_to_string(folder.join(name)).unwrap_or_default();
        // The path is as the container that made it saw it.
        Path::new(read("loop/backing_file").trim()).file_name() == device.file_name()
            && read("ro").trim() == "1"
    };
    let folder = std::fs::read_dir("/sys/block").ok()?.flatten().map(|entry| entry.path()).find(is_own)?;
    Some(Path::new("/dev").join(folder.file_name()?))
}

/// The same, which it creates if necessary.
pub(super) async fn ensure(wwid: &str) -> Result<PathBuf, Status> {
    if find(wwid).is_none() {
        let device = device_of(wwid).canonicalize().map_err(|error| failed(&device_of(wwid), &error))?;
        let file = Path::new("/sys/block")
            .join(device.file_name().unwrap_or_default())
            .join("queue/logical_block_size");
        let sector = std::fs::read_to_string(&file).map_err(|error| failed(&file, &error))?;
        // Without direct I/O it would not see what other pods write.
        let options = ["losetup", "--find", "--read-only", "--direct-io=on", "--sector-size", sector.trim()];
        run(&[&options[..], &[&device.to_string_lossy()]].concat()).await?;
    }
    find(wwid).ok_or_else(|| Status::internal("losetup made no device"))
}

/// Takes up the volume's new size.
pub(super) async fn grow(wwid: &str) -> Result<(), Status> {
    let Some(device) = find(wwid) else { return Ok(()) };
    run(&["losetup", "--set-capacity", &device.to_string_lossy()]).await
}

/// Removes the loop device, unless it is published.
pub(super) async fn remove_if_unused(wwid: &str) -> Result<(), Status> {
    match find(wwid) {
        Some(device) if !mounts::of(wwid)?.iter().any(|mount| mounts::is_file(mount, &device)) => {
            run(&["losetup", "--detach", &device.to_string_lossy()]).await
        }
        _ => Ok(()),
    }
}
