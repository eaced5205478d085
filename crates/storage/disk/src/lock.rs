//! The lock that keeps a second daemon off a disk.
//!
//! It is a BSD lock (flock) on the same open file that is used for I/O. The kernel releases it only when the last
//! reference to that open file is gone, so the next holder also waits for the in-flight I/O of a killed process. The
//! lock is advisory.
//!
//! It is used for files only. A block device is claimed with `O_EXCL` (see `device`), which lasts just as long. udev
//! treats a BSD lock on a device as a request to leave it alone, and would not maintain its `/dev/disk/by-id` links.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use gemel_message::{Message, message};

/// Locks `file` exclusively, waiting at most `timeout` for another process to release it. If that has exited, the wait
/// is extended by [`RELEASE_TIMEOUT`], unless `timeout` is zero.
///
/// # Errors
/// [`LockError`].
pub(super) fn lock(file: &File, timeout: Duration) -> Result<(), LockError> {
    let attempt = || loop {
        // SAFETY: no memory is passed, and the descriptor is open.
        if unsafe { libc::flock(file.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) } == 0 {
            return Ok(());
        }
        let error = std::io::Error::last_os_error();
        if error.kind() != std::io::ErrorKind::Interrupted {
            return Err(error);
        }
    };
    let is_running = |process: String| Path::new("/proc").join(process).exists();
    let mut locked = while_busy(libc::EWOULDBLOCK, timeout, attempt);
    if locked.is_err() && !timeout.is_zero() && !process_of(file).is_some_and(is_running) {
        locked = while_busy(libc::EWOULDBLOCK, RELEASE_TIMEOUT, attempt);
    }
    locked.map_err(|error| match error.raw_os_error() {
        Some(libc::EWOULDBLOCK) => LockError::Held { holder: holder_of(file) },
        _ => LockError::System(error),
    })
}

/// Retries `attempt` for about `timeout` while it fails with `busy`. Returns its last result.
pub(super) fn while_busy<T>(
    busy: i32,
    timeout: Duration,
    mut attempt: impl FnMut() -> std::io::Result<T>,
) -> std::io::Result<T> {
    let mut waited = Duration::ZERO;
    loop {
        match attempt() {
            Err(error) if error.raw_os_error() == Some(busy) && waited < timeout => {
                std::thread::sleep(RETRY_INTERVAL);
                waited += RETRY_INTERVAL;
            }
            result => return result,
        }
    }
}

/// Why a disk could not be locked.
pub(super) enum LockError {
    /// Another open file holds the lock.
    Held {
        /// The process that holds it, if known.
        holder: Option<String>,
    },
    /// The file system does not support locks, or returned an error.
    System(std::io::Error),
}

/// The ID of the process that locked `file`, according to /proc/locks. It may have exited since.
fn process_of(file: &File) -> Option<String> {
    let metadata = file.metadata().ok()?;
    let (major, minor) = (libc::major(metadata.dev()), libc::minor(metadata.dev()));
    let inode = format!("{major:02x}:{minor:02x}:{}", metadata.ino());
    let locks = std::fs::read_to_string("/proc/locks").ok()?;
    // "1: FLOCK  ADVISORY  WRITE 1234 fe:00:5678 0 EOF"
    locks.lines().find_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        (fields.get(1) == Some(&"FLOCK") && fields.get(5) == Some(&inode.as_str()))
            .then(|| fields[4].to_owned())
    })
}

/// The message for the holder in [`LockError::Held`].
pub(crate) fn holder_message(holder: &str) -> Message {
    let process = holder.strip_prefix(HOLDER_PREFIX);
    process.map_or_else(|| Message::plain(holder), |process| message!("disk-lock-holder", process))
}

const HOLDER_PREFIX: &str = "process ";

/// The lock holder of `file`, for messages.
fn holder_of(file: &File) -> Option<String> {
    let process = process_of(file)?;
    let name = std::fs::read_to_string(format!("/proc/{process}/comm")).unwrap_or_default();
    Some(format!("{HOLDER_PREFIX}{process} {name}").trim_end().to_owned())
}

/// Interval between attempts to take a held lock.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// On a busy machine, the kernel takes seconds to close the io_uring of a killed process.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lock_that_outlives_its_process_is_waited_for() {
        let disk = tempfile::NamedTempFile::new().unwrap();
        let held = disk.reopen().unwrap();
        let locked = std::process::Command::new("flock").arg("0").stdin(held.try_clone().unwrap()).status();
        assert!(locked.unwrap().success());
        assert!(lock(disk.as_file(), Duration::ZERO).is_err());
        std::thread::spawn(move || {
            std::thread::sleep(20 * RETRY_INTERVAL);
            drop(held);
        });
        assert!(lock(disk.as_file(), RETRY_INTERVAL).is_ok());
    }
}
