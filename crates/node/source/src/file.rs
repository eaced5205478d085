//! A device or a raw file as a source. It is opened for reading, and all checks are made on the open file.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{FlockOperation, Mode, OFlags, SeekFrom, major, minor};
use rustix::io::Errno;

use crate::Description;
use crate::disk::{Fault, check_geometry};
use crate::watcher::was_written;
use gemel_base::buffer::AlignedBuf;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::migration::{MigrationSettings, SourceIdentity};
use gemel_message::{Message, message};

pub(crate) struct SourceFile {
    file: File,
    path: PathBuf,
    opened: Metadata,
    pub(crate) size_bytes: u64,
}

impl SourceFile {
    pub(crate) async fn open(path: &Path, protected: &[PathBuf]) -> Result<Arc<Self>, Message> {
        let (path, protected) = (path.to_owned(), protected.to_vec());
        blocking(move || Self::open_now(path, &protected).map(Arc::new)).await?
    }

    fn open_now(path: PathBuf, protected: &[PathBuf]) -> Result<Self, Message> {
        let failed = |error: Errno| failed_at(&path, error);
        let open = |path: &Path, flags| {
            rustix::fs::open(path, flags | OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()).map(File::from)
        };
        // Opening a pipe or a tape for reading has effects.
        let found = open(&path, OFlags::PATH).map_err(failed)?;
        let opened = found.metadata().map_err(|error| failed_at(&path, error))?;
        if !opened.is_file() && !opened.file_type().is_block_device() {
            return Err(message!("source-not-a-disk"));
        }
        let backing = backing_file(&opened).and_then(|file| std::fs::metadata(file).ok());
        if backing
            .iter()
            .chain([&opened])
            .any(|file| protected.iter().any(|path| contains(path, file, MAX_DEPTH)))
        {
            return Err(message!("source-is-own"));
        }
        let same = PathBuf::from(format!("/proc/self/fd/{}", found.as_raw_fd()));
        if !opened.is_file() && open(&same, OFlags::EXCL).err() == Some(Errno::BUSY) {
            return Err(message!("source-device-busy"));
        }
        // The page cache would hide a change from the comparison. Some file systems have no direct I/O.
        let file = open(&same, OFlags::DIRECT).or_else(|_| open(&same, OFlags::empty())).map_err(failed)?;
        let size_bytes = rustix::fs::seek(&file, SeekFrom::End(0)).map_err(failed)?;
        Ok(Self { file, path, opened, size_bytes })
    }

    pub(crate) async fn describe(self: &Arc<Self>) -> Result<Description, Message> {
        let own = self.clone();
        blocking(move || own.describe_now()).await?
    }

    fn describe_now(&self) -> Result<Description, Message> {
        let (file, failed) = (&self.file, |error: Errno| failed_at(&self.path, error));
        let now = file.metadata().map_err(|error| failed_at(&self.path, error))?;
        let (identifier, sector_bytes, physical) = match now.is_file() {
            true => (format!("inode {}", now.ino()), 512, 512),
            false => (
                device_identifier(&now).ok_or_else(|| message!("source-has-no-identifier"))?,
                rustix::fs::ioctl_blksszget(file).map_err(failed)?,
                rustix::fs::ioctl_blkpbszget(file).map_err(failed)?,
            ),
        };
        let size_bytes = rustix::fs::seek(file, SeekFrom::End(0)).map_err(failed)?;
        check_geometry(size_bytes, sector_bytes)?;
        Ok(Description {
            identity: SourceIdentity {
                identifier,
                size_bytes,
                sector_bytes,
                fingerprint: None,
                modified: modified(&now),
            },
            physical_sector_bytes: if physical > 512 { 4096 } else { 512 },
            partition_sector_bytes: None,
            partitions_end_bytes: 0,
            unusable_portals: Vec::new(),
            has_holes: false,
            is_deleted: now.is_file() && now.nlink() == 0,
            other_user: self.is_locked().then(|| message!("source-locked")),
        })
    }

    /// QEMU locks ranges of an image that it uses, and other programs the whole file.
    fn is_locked(&self) -> bool {
        use rustix::process::{FlockType, fcntl_getlk};
        let is_whole_locked =
            rustix::fs::flock(&self.file, FlockOperation::NonBlockingLockShared) == Err(Errno::WOULDBLOCK);
        // At worst the shared lock stays until the file is closed.
        let _ = rustix::fs::flock(&self.file, FlockOperation::Unlock);
        is_whole_locked || matches!(fcntl_getlk(&self.file, &FlockType::WriteLock.into()), Ok(Some(_)))
    }

    /// Fills the first `length` bytes of the buffer.
    pub(crate) async fn read(
        self: &Arc<Self>,
        offset: u64,
        length: usize,
        mut buffer: AlignedBuf,
    ) -> Result<AlignedBuf, Fault> {
        self.if_unchanged(move |file| {
            let mut done = 0;
            while done < length {
                match file.read_at(&mut buffer[done..], offset + done as u64) {
                    Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    read => done += read?,
                }
            }
            Ok(buffer)
        })
        .await
    }

    pub(crate) async fn zeros_until(self: &Arc<Self>, offset: u64) -> Result<u64, Fault> {
        let end = if self.opened.is_file() { self.size_bytes } else { return Ok(offset) };
        self.if_unchanged(move |file| match rustix::fs::seek(file, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => Ok(end),
            found => Ok(found.unwrap_or(offset)),
        })
        .await
    }

    /// The result of an operation, if the file has not been modified by its end.
    async fn if_unchanged<T: Send + 'static>(
        self: &Arc<Self>,
        operation: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Fault> {
        let own = self.clone();
        let run = move || {
            let result = operation(&own.file);
            let now = own.file.metadata().map_err(|error| Fault::Lost(failed_at(&own.path, error)))?;
            if (modified(&now), now.len()) != (modified(&own.opened), own.opened.len()) {
                return Err(Fault::Lost(was_written()));
            }
            result.map_err(|error| match Errno::from_io_error(&error) {
                Some(Errno::IO | Errno::NODATA | Errno::ILSEQ) => Fault::Failed(failed_at(&own.path, error)),
                _ => Fault::Lost(failed_at(&own.path, error)),
            })
        };
        blocking(run).await.map_err(Fault::Lost)?
    }
}

/// Refuses to give a pool any of `paths` that is, or overlaps, the source of a migration in progress. This may block.
pub fn check_unused(state: &ControlState, paths: &[PathBuf]) -> Result<(), Message> {
    for (record, migration) in state.active_migrations() {
        let taken = paths.iter().find(|path| is_source(path, &migration.settings));
        if let Some(path) = taken {
            return Err(message!("disk-is-migration-source", path = path.display(), volume = record.name));
        }
    }
    Ok(())
}

/// Whether two paths lead to one disk: through links, through loop devices, or as its two ports.
pub fn is_same_disk(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| {
        let own = path.metadata().ok()?;
        let file = attribute(&own, "loop/backing_file").and_then(|file| Path::new(&file).metadata().ok());
        let offset = attribute(&own, "loop/offset").unwrap_or_else(|| "0".to_owned());
        // Other kinds of identifier need not be unique.
        let unique = device_identifier(&own).map(|name| name.replace("mpath-3", "naa."));
        Some(match (file, unique.filter(|name| name.starts_with("naa.") || name.starts_with("eui."))) {
            (_, Some(name)) => name,
            (None, _) if !own.is_file() => format!("device {}", own.rdev()),
            (file, _) => {
                file.or(Some(own)).map(|file| format!("file {} {} {offset}", file.dev(), file.ino()))?
            }
        })
    };
    one == other || identity(one).is_some_and(|first| identity(other) == Some(first))
}

fn is_source(path: &Path, source: &MigrationSettings) -> bool {
    let with_backing = |path: &Path| {
        let backing = path.metadata().ok().and_then(|device| backing_file(&device));
        Vec::from_iter(backing.into_iter().chain([path.to_owned()]))
    };
    let Ok(own) = path.metadata() else { return false };
    let theirs = Some(Path::new(&source.address)).filter(|address| address.is_absolute()).map(with_backing);
    let overlaps = |theirs: Metadata| with_backing(path).iter().any(|file| contains(file, &theirs, 0));
    // The same logical unit may be attached here, under any name. A partition's identifier begins with that of its disk.
    let is_same_device = |identifier: String| {
        let is_part = |part: &str, whole: &str| {
            part.strip_prefix(whole).is_some_and(|rest| rest.is_empty() || rest.starts_with('+'))
        };
        let identifier =
            identifier.strip_prefix("mpath-3").map_or(identifier.clone(), |number| format!("naa.{number}"));
        is_part(&identifier, &source.identity.identifier) || is_part(&source.identity.identifier, &identifier)
    };
    theirs.iter().flatten().filter_map(|theirs| theirs.metadata().ok()).any(overlaps)
        || device_identifier(&own).is_some_and(is_same_device)
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, Message> {
    tokio::task::spawn_blocking(work).await.map_err(Message::plain)
}

fn failed_at(path: &Path, error: impl Into<io::Error>) -> Message {
    message!("source-failed-at", place = path.display(), error = error.into())
}

fn modified(file: &Metadata) -> Option<(i64, i64)> {
    file.is_file().then(|| (file.mtime(), file.mtime_nsec()))
}

/// Whether `path` is this file or device by any name, or a folder that has it.
fn contains(path: &Path, wanted: &Metadata, depth: u32) -> bool {
    let Ok(own) = path.metadata() else { return false };
    if own.is_dir() && depth > 0 {
        return path
            .read_dir()
            .into_iter()
            .flatten()
            .flatten()
            .any(|entry| contains(&entry.path(), wanted, depth - 1));
    }
    // The folder of a partition is in that of its disk.
    let overlap = |(a, b): (PathBuf, PathBuf)| a.starts_with(&b) || b.starts_with(a);
    (own.dev(), own.ino()) == (wanted.dev(), wanted.ino())
        || sysfs_folder(&own).zip(sysfs_folder(wanted)).is_some_and(overlap)
}

fn device_identifier(device: &Metadata) -> Option<String> {
    let start = attribute(device, "start");
    let folder = if start.is_some() { ".." } else { "." };
    let names = ["wwid", "device/wwid", "dm/uuid", "md/uuid", "serial", "loop/backing_file", "dm/name"];
    let disk = names.iter().find_map(|name| attribute(device, &format!("{folder}/{name}")))?;
    Some(start.map_or(disk.clone(), |start| format!("{disk}+{start}")))
}

/// The file of a loop device. Its name need not be UTF-8.
fn backing_file(device: &Metadata) -> Option<PathBuf> {
    let name = std::fs::read(sysfs_folder(device)?.join("loop/backing_file")).ok()?;
    Some(OsStr::from_bytes(name.strip_suffix(b"\n")?).into())
}

fn attribute(device: &Metadata, name: &str) -> Option<String> {
    let text = std::fs::read_to_string(sysfs_folder(device)?.join(name)).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

fn sysfs_folder(device: &Metadata) -> Option<PathBuf> {
    let number = device.file_type().is_block_device().then(|| device.rdev())?;
    std::fs::canonicalize(format!("/sys/dev/block/{}:{}", major(number), minor(number))).ok()
}

/// Deeper than a state directory.
const MAX_DEPTH: u32 = 3;
