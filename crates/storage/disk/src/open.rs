//! Opening a disk: its file type, direct I/O, lock, size and flush group.
//!
//! Guarantees: an opened disk is a block device or a regular file, is locked exclusively, and has not been modified.
//! Block devices always use direct I/O. Files use it if their file system supports it, and otherwise the page cache,
//! with a warning. `array` checks the superblocks to see whether the disk belongs to a pool.

use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::engine::{Engine, OpenDisk};
use super::lock::{LockError, lock, while_busy};
use super::request::{DiscardMethod, OpenFile};
use super::write_cache::{CacheMode, WriteCache};
use super::{Disk, DiskProperties, device, file};
use gemel_base::units::BLOCK_SIZE;
use gemel_message::{Message, ToMessage, message};

/// Opens the block device or file at `path`. It stays locked until the disk is dropped and the kernel has completed its
/// last operation.
///
/// # Errors
/// [`OpenError`], whose message says what to do.
pub fn open(engine: &Engine, path: &Path, options: &OpenOptions) -> Result<Rc<dyn Disk>, OpenError> {
    Ok(Opened::open(path, options)?.carried_by(engine))
}

/// How to open a disk.
#[derive(Clone, Debug)]
pub struct OpenOptions {
    /// The lock timeout: how long to wait for another holder to release the lock. A killed process briefly keeps it
    /// while the kernel completes its operations.
    pub lock_patience: Duration,
}

impl Default for OpenOptions {
    fn default() -> Self {
        Self { lock_patience: Duration::from_secs(2) }
    }
}

/// A disk that could not be opened.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub struct OpenError {
    /// The path of the disk.
    pub path: PathBuf,
    pub reason: OpenRefusal,
}

impl ToMessage for OpenError {
    fn to_message(&self) -> Message {
        message!("disk-not-opened", path = self.path.display(), reason = self.reason)
    }
}

/// Matchable cause of an [`OpenError`].
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum OpenRefusal {
    /// The path does not exist.
    NotFound,
    /// Neither a regular file nor a block device that can be written anywhere.
    NotADisk {
        /// The type of file.
        what: &'static str,
    },
    /// Another process holds the lock.
    InUse {
        /// That process, if known.
        holder: Option<String>,
    },
    /// The device is mounted or claimed.
    Claimed,
    /// Smaller than one block.
    TooSmall {
        /// Size found.
        size_bytes: u64,
    },
    /// Sectors larger than a block.
    SectorSize {
        /// Size found.
        sector_bytes: u32,
    },
    /// A system call failed.
    System {
        /// The step that failed.
        action: &'static str,
        /// The system's error.
        source: io::Error,
    },
}

impl ToMessage for OpenRefusal {
    fn to_message(&self) -> Message {
        match self {
            Self::NotFound => message!("disk-path-not-found"),
            Self::NotADisk { what: HOST_MANAGED } => message!("disk-host-managed"),
            Self::NotADisk { what } => message!("disk-wrong-file-type", kind = selector(what)),
            Self::InUse { holder: Some(holder) } => {
                message!("disk-locked-by", holder = crate::lock::holder_message(holder))
            }
            Self::InUse { holder: None } => message!("disk-locked"),
            Self::Claimed => message!("disk-device-busy"),
            Self::TooSmall { size_bytes } => message!("disk-below-one-block", size_bytes, min = BLOCK_SIZE),
            Self::SectorSize { sector_bytes } => {
                message!("disk-sector-size-unsupported", sector_bytes, max = BLOCK_SIZE)
            }
            Self::System { action, source } => {
                message!("disk-system-call-failed", action = selector(action), source)
            }
        }
    }
}

/// A disk that is open and locked but has no engine yet. Opening can be slow, so it may be done on a thread other than
/// the engine's.
pub struct Opened {
    path: PathBuf,
    file: File,
    size_bytes: u64,
    flush_group: Option<u64>,
    discard: DiscardMethod,
    cache_mode: CacheMode,
}

impl Opened {
    /// Opens and locks `path`, as [`open`] does.
    ///
    /// # Errors
    /// [`OpenError`], whose message says what to do.
    pub fn open(path: &Path, options: &OpenOptions) -> Result<Self, OpenError> {
        Self::new(path, options).map_err(|reason| OpenError { path: path.to_owned(), reason })
    }

    /// Attaches the disk to an engine.
    pub fn carried_by(self, engine: &Engine) -> Rc<dyn Disk> {
        let properties = DiskProperties {
            path: self.path.display().to_string(),
            size_bytes: self.size_bytes,
            flush_group: self.flush_group,
            is_encrypted: false,
        };
        let cache = Arc::new(WriteCache::new(self.cache_mode));
        let file = OpenFile::new(self.file, self.discard, cache);
        Rc::new(OpenDisk::new(engine, file, properties))
    }

    fn new(path: &Path, options: &OpenOptions) -> Result<Self, OpenRefusal> {
        // Check the type first: opening a tape or a pipe has side effects.
        let kind = Kind::of(&std::fs::metadata(path).map_err(system("querying"))?)?;
        let (file, direct) = open_file(path, kind, options.lock_patience)?;
        let metadata = file.metadata().map_err(system("querying"))?;
        if Kind::of(&metadata)? != kind {
            return Err(OpenRefusal::NotADisk { what: "changing path" });
        }
        if kind == Kind::BlockDevice {
            return Self::block_device(path, file);
        }
        lock(&file, options.lock_patience).map_err(|error| match error {
            LockError::Held { holder } => OpenRefusal::InUse { holder },
            LockError::System(source) => OpenRefusal::System { action: "locking", source },
        })?;
        Self::file(path, file, direct, metadata.size())
    }

    fn block_device(path: &Path, file: File) -> Result<Self, OpenRefusal> {
        if device::is_host_managed(path) {
            return Err(OpenRefusal::NotADisk { what: HOST_MANAGED });
        }
        let sector_bytes = device::sector_bytes(&file).map_err(system("reading the sector size"))?;
        if sector_bytes as usize > BLOCK_SIZE {
            return Err(OpenRefusal::SectorSize { sector_bytes });
        }
        let size_bytes = usable(device::size_bytes(&file).map_err(system("reading the size"))?)?;
        let flush_group = Some(device::flush_group(&file).map_err(system("querying"))?);
        let (path, discard) = (path.to_owned(), DiscardMethod::BlockDiscard);
        let cache_mode = device::cache_mode(&file);
        Ok(Self { path, file, size_bytes, flush_group, discard, cache_mode })
    }

    fn file(path: &Path, file: File, direct: bool, size_bytes: u64) -> Result<Self, OpenRefusal> {
        let size_bytes = usable(size_bytes)?;
        let flush_group = if direct {
            file::flush_group(&file, size_bytes).map_err(system("reading the extents"))?
        } else {
            tracing::warn!(path = %path.display(), "the file system does not support direct I/O: using the page cache");
            None
        };
        let discard = if flush_group.is_some() { DiscardMethod::None } else { DiscardMethod::PunchHole };
        Ok(Self {
            path: path.to_owned(),
            file,
            size_bytes,
            flush_group,
            discard,
            cache_mode: if flush_group.is_some() { CacheMode::WriteBack } else { CacheMode::OwnWriteBack },
        })
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    BlockDevice,
    File,
}

impl Kind {
    fn of(metadata: &Metadata) -> Result<Self, OpenRefusal> {
        let kind = metadata.file_type();
        let what = match kind {
            kind if kind.is_file() => return Ok(Self::File),
            kind if kind.is_block_device() => return Ok(Self::BlockDevice),
            kind if kind.is_dir() => "directory",
            kind if kind.is_char_device() => "character device",
            kind if kind.is_fifo() => "pipe",
            kind if kind.is_socket() => "socket",
            _ => "file of unknown type",
        };
        Err(OpenRefusal::NotADisk { what })
    }
}

/// Opens the disk for direct I/O, waiting for a killed process to release a device. Falls back to buffered I/O for a
/// file whose file system does not support direct I/O. Also returns whether I/O is direct.
fn open_file(path: &Path, kind: Kind, timeout: Duration) -> Result<(File, bool), OpenRefusal> {
    let claim = if kind == Kind::BlockDevice { device::OPEN_FLAGS } else { 0 };
    let open = |flags| File::options().read(true).write(true).custom_flags(flags).open(path);
    match while_busy(libc::EBUSY, timeout, || open(libc::O_DIRECT | claim)) {
        Ok(file) => Ok((file, true)),
        Err(error) => match error.raw_os_error() {
            Some(libc::EINVAL) if kind == Kind::File => {
                let file = open(0).map_err(system("opening"))?;
                // After a failed flush, the page cache may have data that the file lacks.
                _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
                Ok((file, false))
            }
            Some(libc::EBUSY) => Err(OpenRefusal::Claimed),
            _ => Err(system("opening")(error)),
        },
    }
}

fn usable(size_bytes: u64) -> Result<u64, OpenRefusal> {
    match size_bytes / BLOCK_SIZE as u64 * BLOCK_SIZE as u64 {
        0 => Err(OpenRefusal::TooSmall { size_bytes }),
        usable => Ok(usable),
    }
}

fn system(action: &'static str) -> impl Fn(io::Error) -> OpenRefusal {
    move |source| match source.kind() {
        io::ErrorKind::NotFound => OpenRefusal::NotFound,
        _ => OpenRefusal::System { action, source },
    }
}

const HOST_MANAGED: &str = "host-managed zoned device";

/// The Fluent variant key for a file type or an action.
fn selector(words: &str) -> String {
    words.replace(' ', "-")
}
