//! Keeps an import off files that something else writes, because their contents belong to no single moment.
//!
//! Locks are advisory, and not every writer takes one. [`Stamps`] notices the others afterwards.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use gemel_base::sync::Mutex;
use rustix::fs::{FlockOperation, flock};

/// The state in which each file of an import was opened. Clones share the list, which the reading thread checks.
#[derive(Clone, Default)]
pub struct Stamps(Arc<Mutex<Vec<(PathBuf, Stamp)>>>);

/// The inode, the length and the time of the last write.
type Stamp = (u64, u64, i64, i64);

impl Stamps {
    /// Opens a file, device or pipe that nothing is writing to. QEMU cannot start writing until it is closed.
    pub fn open(&self, path: &Path) -> io::Result<File> {
        let is_device = path.metadata()?.file_type().is_block_device();
        let opened =
            File::options().read(true).custom_flags(if is_device { libc::O_EXCL } else { 0 }).open(path);
        let file = opened.map_err(|error| match error.kind() {
            io::ErrorKind::ResourceBusy => in_use(path, "it is mounted, or claimed by a driver or a program"),
            _ => error,
        })?;
        self.claim(&file, path)?;
        Ok(file)
    }

    /// Like [`Self::open`], for a file that is open already.
    pub fn claim(&self, file: &File, path: &Path) -> io::Result<()> {
        let metadata = file.metadata()?;
        if !metadata.is_file() && !metadata.file_type().is_block_device() {
            return Ok(());
        }
        if !lock_for_reading(file) {
            return Err(in_use(path, "a virtual machine or another program has locked it for writing"));
        }
        if !metadata.is_file() {
            return Ok(());
        }
        let vmware_lock = PathBuf::from(format!("{}.lck", path.display()));
        if vmware_lock.read_dir().is_ok_and(|mut entries| entries.next().is_some()) {
            return Err(in_use(path, &format!("VMware has locked it with {}", vmware_lock.display())));
        }
        if let Some(device) = writable_loop_device(&metadata) {
            return Err(in_use(path, &format!("it is attached to /dev/{device}")));
        }
        self.0.lock().push((path.to_owned(), stamp(&metadata)));
        Ok(())
    }

    /// Fails if a file was written to or replaced since it was opened.
    pub(crate) fn check_unchanged(&self) -> io::Result<()> {
        let stamps = self.0.lock();
        match stamps.iter().find(|(path, before)| path.metadata().is_ok_and(|now| stamp(&now) != *before)) {
            Some((path, _)) => Err(in_use(path, "it changed while it was being read")),
            None => Ok(()),
        }
    }
}

fn stamp(metadata: &Metadata) -> Stamp {
    (metadata.ino(), metadata.len(), metadata.mtime(), metadata.mtime_nsec())
}

fn in_use(path: &Path, how: &str) -> io::Error {
    io::Error::other(format!("{} is in use: {how}; stop what uses it, then try again", path.display()))
}

/// Takes the locks of a QEMU reader, and returns whether no writer holds one. QEMU locks a byte for each permission
/// that it uses, and a byte for each that it denies to others. Other programs lock the whole file.
fn lock_for_reading(file: &File) -> bool {
    let is_held = |kind, range| {
        byte_lock(file, libc::F_OFD_GETLK, kind, range).is_ok_and(|found| found != libc::F_UNLCK)
    };
    for byte in [USES + READ, DENIES + WRITE, DENIES + RESIZE] {
        // A conflict is found below, and some file systems have no locks.
        let _ = byte_lock(file, libc::F_OFD_SETLK, libc::F_RDLCK, (byte, 1));
    }
    // Not kept: NFS turns it into a lock on every byte, which QEMU's tools would take for a writer's.
    let has_bsd_lock =
        flock(file, FlockOperation::NonBlockingLockShared) == Err(rustix::io::Errno::WOULDBLOCK);
    let _ = flock(file, FlockOperation::Unlock);
    let is_written = [USES + WRITE, USES + RESIZE].into_iter().any(|byte| is_held(libc::F_WRLCK, (byte, 1)));
    !(is_written || has_bsd_lock || is_held(libc::F_RDLCK, (0, 0)))
}

/// Sets or tests an open file description lock. Returns the kind of lock that a test has found.
fn byte_lock(file: &File, command: i32, kind: i32, (start, length): (i64, i64)) -> io::Result<i32> {
    let (l_type, l_whence) = (kind as i16, libc::SEEK_SET as i16);
    let mut lock = libc::flock { l_type, l_whence, l_start: start, l_len: length, l_pid: 0 };
    // SAFETY: both commands read and write one `flock`, which outlives the call.
    match unsafe { libc::fcntl(file.as_raw_fd(), command, &raw mut lock) } {
        0 => Ok(lock.l_type.into()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The loop driver takes no lock, and a mounted file system keeps its writes in memory.
fn writable_loop_device(file: &Metadata) -> Option<String> {
    Path::new("/sys/block").read_dir().ok()?.flatten().find_map(|device| {
        let read = |name| std::fs::read(device.path().join(name)).ok();
        let backing =
            std::fs::metadata(OsStr::from_bytes(read("loop/backing_file")?.strip_suffix(b"\n")?)).ok()?;
        let is_same = (backing.dev(), backing.ino()) == (file.dev(), file.ino());
        (is_same && read("ro")?.trim_ascii() == b"0")
            .then(|| device.file_name().to_string_lossy().into_owned())
    })
}

const USES: i64 = 100;
const DENIES: i64 = 200;
const READ: i64 = 0;
const WRITE: i64 = 1;
const RESIZE: i64 = 3;
