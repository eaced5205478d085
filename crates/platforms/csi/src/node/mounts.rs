//! Mounting, unmounting and growing file systems. What is mounted is read from the kernel's list, because a look at a mount
//! point whose disk is gone fails or hangs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tonic::Status;

use crate::access::FileSystem;
use crate::errors::host;
use gemel_initiator::{Mount, device_of, mounts};

/// The topmost mount at a path.
pub(super) fn at(path: &str) -> Result<Option<Mount>, Status> {
    let path = resolved(path);
    Ok(mounts().map_err(host)?.into_iter().rfind(|mount| mount.point == path))
}

/// The mounts of a volume's file system or of its device file.
pub(super) fn of(wwid: &str) -> Result<Vec<Mount>, Status> {
    let Ok(device) = device_of(wwid).canonicalize() else { return Ok(Vec::new()) };
    let number = rustix::fs::stat(&device).map_err(|error| failed(&device, &error.into()))?.st_rdev;
    let number = format!("{}:{}", rustix::fs::major(number), rustix::fs::minor(number));
    let files = Vec::from_iter([device].into_iter().chain(super::read_only::find(wwid)));
    let is_own = |mount: &Mount| mount.device == number || files.iter().any(|file| is_file(mount, file));
    Ok(mounts().map_err(host)?.into_iter().filter(is_own).collect())
}

/// Whether it is a mount of this device file.
pub(super) fn is_file(mount: &Mount, device: &Path) -> bool {
    mount.kind == "devtmpfs" && mount.root.file_name() == device.file_name()
}

/// The mount of a volume at a path. Something else at that path is an error.
pub(super) fn of_at(wwid: &str, path: &str) -> Result<Option<Mount>, Status> {
    match at(path)? {
        Some(mount) if !of(wwid)?.contains(&mount) => {
            Err(Status::already_exists(format!("something else is mounted at {path}")))
        }
        found => Ok(found),
    }
}

pub(super) async fn mount(
    device: &Path,
    path: &str,
    file_system: FileSystem,
    flags: &[String],
    is_read_only: bool,
) -> Result<(), Status> {
    let own: &[&str] = match (file_system, is_read_only) {
        (FileSystem::Ext4, false) => &["rw"],
        (FileSystem::Ext4, true) => &["ro"],
        // A clone has the UUID of its origin.
        (FileSystem::Xfs, false) => &["nouuid"],
        (FileSystem::Xfs, true) => &["nouuid", "ro"],
    };
    let flags = flags.iter().map(String::as_str).filter(|flag| !(is_read_only && *flag == "rw"));
    let options = Vec::from_iter(own.iter().copied().chain(flags)).join(",");
    std::fs::create_dir_all(path).map_err(|error| failed(path.as_ref(), &error))?;
    let mounted =
        run(&["mount", "-t", file_system.name(), "-o", &options, &device.to_string_lossy(), path]).await;
    // Skipping the journal would hide files without an error.
    mounted.map_err(|status| match is_read_only {
        true => Status::failed_precondition(format!(
            "{}. {JOURNAL_ADVICE}",
            status.message().trim_end_matches('.')
        )),
        false => status,
    })
}

/// Mounts a directory or a file at a second path, which it creates.
pub(super) async fn bind(source: &Path, path: &str) -> Result<(), Status> {
    let create = || {
        std::fs::create_dir_all(Path::new(path).parent().unwrap_or("/".as_ref()))?;
        if source.is_dir() {
            std::fs::create_dir_all(path)
        } else {
            std::fs::File::options().create(true).append(true).open(path).map(drop)
        }
    };
    create().map_err(|error| failed(path.as_ref(), &error))?;
    run(&["mount", "-o", "bind", &source.to_string_lossy(), path]).await
}

pub(super) async fn make_read_only(path: &str) -> Result<(), Status> {
    run(&["mount", "-o", "remount,bind,ro", path]).await
}

pub(super) async fn unmount(path: &str) -> Result<(), Status> {
    while at(path)?.is_some() {
        run(&["umount", path]).await?;
    }
    Ok(())
}

/// Grows a mounted file system to the size of its disk. It does nothing to a device file.
pub(super) async fn grow(wwid: &str, mount: &Mount) -> Result<(), Status> {
    match FileSystem::named(&mount.kind) {
        Some(FileSystem::Ext4) => run(&["resize2fs", &device_of(wwid).to_string_lossy()]).await,
        Some(FileSystem::Xfs) => run(&["xfs_growfs", "-d", &mount.point.to_string_lossy()]).await,
        None => Ok(()),
    }
}

pub(super) async fn run(words: &[&str]) -> Result<(), Status> {
    gemel_initiator::run(words, &[], PROGRAM_TIMEOUT).await.map(drop).map_err(host)
}

pub(super) fn failed(path: &Path, error: &std::io::Error) -> Status {
    Status::unavailable(format!("{}: {error}", path.display()))
}

/// The path as the kernel lists it.
pub(super) fn resolved(path: &str) -> PathBuf {
    let path = Path::new(path);
    let parent = path.parent().and_then(|parent| parent.canonicalize().ok());
    parent.zip(path.file_name()).map_or_else(|| path.to_owned(), |(parent, name)| parent.join(name))
}

const JOURNAL_ADVICE: &str = "If it is a copy of a mounted file system, its journal must be replayed first, which a read-only \
    disk does not allow: use it once as ReadWriteOnce, where the mount option ro is enough";
/// Formatting or growing the largest volume takes minutes.
const PROGRAM_TIMEOUT: Duration = Duration::from_secs(1800);
