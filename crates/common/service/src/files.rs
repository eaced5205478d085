//! Files that may be absent, and locks. Only a file that does not exist counts as empty.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::{Duration, Instant};

/// Locks the file, waiting briefly for a killed holder: its files stay open until its in-flight I/O completes.
pub fn lock_in_time(lock: &File) -> bool {
    let started = Instant::now();
    while rustix::fs::flock(lock, rustix::fs::FlockOperation::NonBlockingLockExclusive).is_err() {
        if started.elapsed() >= Duration::from_secs(2) {
            return false;
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    true
}

/// Removes a file, unless it is absent.
pub fn remove(path: &Path) -> io::Result<()> {
    std::fs::remove_file(path)
        .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// The bytes of a file; `None` if it is absent.
pub fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// The text of a file of the kernel or of another program; empty if it is absent. Its names and comments may be in any encoding.
pub fn read_lossy(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(crate::text::decode_lossy(&read(path.as_ref())?.unwrap_or_default()).into_owned())
}

/// The bytes of a file that a service can start without, such as its statistics. One that cannot be read is reported, and
/// renamed so that it is not overwritten.
pub fn read_or_set_aside(path: &Path) -> Option<Vec<u8>> {
    read(path).unwrap_or_else(|error| {
        let is_set_aside = std::fs::rename(path, path.with_extension("unreadable")).is_ok();
        tracing::warn!(path = %path.display(), %error, is_set_aside, "cannot read a file; going on without it");
        None
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_absent_file_is_empty() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("file");
        assert_eq!(read_lossy(&path).unwrap(), "");
        std::fs::create_dir(&path).unwrap();
        assert_eq!(read_lossy(&path).unwrap_err().kind(), ErrorKind::IsADirectory);
        assert_eq!(read_or_set_aside(&path), None);
        assert!(!path.exists() && path.with_extension("unreadable").exists());
    }
}
