//! The consensus log file: an implementation of [`Medium`] on a file system.
//!
//! Guarantees: data covered by [`Medium::sync`] survives a power failure, and so does the file's directory entry; a
//! replacement is atomic; two processes never have the same log open, even through different paths. After an error
//! nothing more is written: a failed write or sync is never retried (I21).
//!
//! Left to others: the meaning and the integrity of the bytes ([`gemel_cluster::raft::log`]).

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use gemel_cluster::raft::log::{LogError, Medium};

/// A log file, locked until this value is dropped.
#[derive(Debug)]
pub struct LogFile {
    path: PathBuf,
    /// None until something has been written.
    file: Option<File>,
    failure: Option<LogError>,
    /// The lock is on a separate file, because replacing the log creates a new inode.
    _lock: File,
}

/// Why a log file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum LogFileError {
    /// Another process holds the lock.
    #[error("{path} is in use by another process; stop that process first")]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// A file system operation failed.
    #[error("cannot use {path}: {source}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl LogFile {
    /// Opens and locks the log in `directory`, creating the directory if needed. The log need not exist yet.
    ///
    /// # Errors
    /// [`LogFileError`].
    pub fn open(directory: &Path) -> Result<Self, LogFileError> {
        let failed = |path: &Path| {
            let path = path.to_owned();
            move |source| LogFileError::Io { path, source }
        };
        fs::create_dir_all(directory).map_err(failed(directory))?;
        let lock_path = directory.join(LOCK_NAME);
        let lock = File::options().write(true).create(true).truncate(false).open(&lock_path);
        let lock = lock.map_err(failed(&lock_path))?;
        if !gemel_service::files::lock_in_time(&lock) {
            return Err(LogFileError::Locked { path: lock_path });
        }
        let path = directory.join(LOG_NAME);
        let file = match File::options().read(true).append(true).open(&path) {
            Ok(file) => Some(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(source) => return Err(LogFileError::Io { path, source }),
        };
        Ok(Self { path, file, failure: None, _lock: lock })
    }

    /// Renames an unusable log, so that a new incarnation can start without one. Returns the new path.
    ///
    /// # Errors
    /// [`LogFileError::Io`].
    pub fn set_aside(&mut self, suffix: u64) -> Result<PathBuf, LogFileError> {
        let aside = self.path.with_extension(format!("damaged-{suffix}"));
        let moved = fs::rename(&self.path, &aside).and_then(|()| self.sync_directory());
        moved.map_err(|source| LogFileError::Io { path: self.path.clone(), source })?;
        (self.file, self.failure) = (None, None);
        Ok(aside)
    }

    fn sync_directory(&self) -> io::Result<()> {
        let directory = self.path.parent().unwrap_or(Path::new("/"));
        File::open(directory)?.sync_all()
    }

    fn read_all(&mut self) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        if self.file.is_some() {
            // Open the file again, so that the append position does not matter.
            File::open(&self.path)?.read_to_end(&mut bytes)?;
        }
        Ok(bytes)
    }

    fn replace_contents(&mut self, bytes: &[u8]) -> io::Result<()> {
        let new_path = self.path.with_extension("new");
        let mut new = File::options().write(true).create(true).truncate(true).open(&new_path)?;
        new.write_all(bytes)?;
        new.sync_all()?;
        fs::rename(&new_path, &self.path)?;
        self.sync_directory()?;
        self.file = Some(File::options().read(true).append(true).open(&self.path)?);
        Ok(())
    }

    /// Runs an operation unless an earlier one has failed, and remembers a failure.
    fn attempt<T>(
        &mut self,
        what: &str,
        act: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> Result<T, LogError> {
        if let Some(failure) = &self.failure {
            return Err(failure.clone());
        }
        act(self).map_err(|error| {
            let failure = LogError::Medium(format!("{what} {}: {error}", self.path.display()));
            self.failure = Some(failure.clone());
            failure
        })
    }
}

impl Medium for LogFile {
    fn read(&mut self) -> Result<Vec<u8>, LogError> {
        self.attempt("reading", Self::read_all)
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), LogError> {
        self.attempt("writing", |log| match &mut log.file {
            Some(file) => file.write_all(bytes),
            None => Err(io::Error::other("there is no log to append to")),
        })
    }

    fn sync(&mut self) -> Result<(), LogError> {
        self.attempt("syncing", |log| log.file.as_ref().map_or(Ok(()), File::sync_data))
    }

    fn replace(&mut self, bytes: &[u8]) -> Result<(), LogError> {
        self.attempt("replacing", |log| log.replace_contents(bytes))
    }
}

/// An in-memory copy of a log file, for inspection. Nothing is written to the file.
pub struct LogCopy(Vec<u8>);

impl LogCopy {
    /// Reads the log in `directory`. The copy is empty if there is no log.
    ///
    /// # Errors
    /// [`LogFileError::Io`].
    pub fn of(directory: &Path) -> Result<Self, LogFileError> {
        let path = directory.join(LOG_NAME);
        match fs::read(&path) {
            Ok(bytes) => Ok(Self(bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self(Vec::new())),
            Err(source) => Err(LogFileError::Io { path, source }),
        }
    }
}

impl Medium for LogCopy {
    fn read(&mut self) -> Result<Vec<u8>, LogError> {
        Ok(self.0.clone())
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), LogError> {
        self.0.extend(bytes);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), LogError> {
        Ok(())
    }

    fn replace(&mut self, bytes: &[u8]) -> Result<(), LogError> {
        self.0 = bytes.to_vec();
        Ok(())
    }
}

/// The log's file name.
pub const LOG_NAME: &str = "consensus.log";
const LOCK_NAME: &str = "consensus.lock";

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::raft::log::{Identity, Recovered, recover};
    use gemel_cluster::raft::member::{Member, Timing};
    use gemel_cluster::raft::{Effect, MemberId};

    const TIMING: Timing = Timing { election_ticks: 4, heartbeat_ticks: 1 };

    fn entries(member: &mut Member<LogFile>) -> Vec<Vec<u8>> {
        member.sync().unwrap();
        std::iter::from_fn(|| member.poll_effect())
            .filter_map(|effect| match effect {
                Effect::Committed { entry, .. } => Some(entry),
                _ => None,
            })
            .collect()
    }

    fn founder(place: &Path) -> Member<LogFile> {
        let identity = Identity { member: MemberId(7), cluster: [3; 16] };
        let mut member =
            Member::found(LogFile::open(place).unwrap(), identity, "a", b"state", TIMING).unwrap();
        (0..12).for_each(|_| member.handle_tick().unwrap());
        member
    }

    fn reopened(place: &Path) -> Member<LogFile> {
        match recover(LogFile::open(place).unwrap()).unwrap() {
            Recovered::Whole(log, image) => Member::open(log, image, TIMING).unwrap(),
            Recovered::Blank(_) => panic!("the log is gone"),
        }
    }

    #[test]
    fn entries_survive_a_torn_tail() {
        let place = tempfile::tempdir().unwrap();
        let mut member = founder(place.path());
        for number in 0..20u8 {
            member.propose(vec![1, number]).unwrap();
        }
        assert_eq!(entries(&mut member).len(), 20);
        drop(member);
        // A crash in the middle of a record that was never synced.
        let path = place.path().join(LOG_NAME);
        let before = fs::read(&path).unwrap();
        let torn = [before.as_slice(), &[40, 0, 0, 0, 1, 2, 3]].concat();
        fs::write(&path, torn).unwrap();
        let mut member = reopened(place.path());
        assert_eq!(fs::read(&path).unwrap(), before, "the torn end is cut off");
        (0..12).for_each(|_| member.handle_tick().unwrap());
        member.propose(vec![2]).unwrap();
        assert_eq!(entries(&mut member).len(), 21);
        drop(member);
        let mut member = reopened(place.path());
        (0..12).for_each(|_| member.handle_tick().unwrap());
        assert_eq!(entries(&mut member).last(), Some(&vec![2]));
    }

    #[test]
    fn a_replacement_is_appended_to_and_left_overs_do_no_harm() {
        let place = tempfile::tempdir().unwrap();
        let mut log = LogFile::open(place.path()).unwrap();
        assert!(log.append(b"x").is_err() && log.replace(b"one").is_err(), "an error is for good");
        drop(log);
        fs::write(place.path().join("consensus.new"), b"half of a replace").unwrap();
        let mut log = LogFile::open(place.path()).unwrap();
        assert_eq!(log.read().unwrap(), b"");
        log.replace(b"one").unwrap();
        log.append(b" two").unwrap();
        log.sync().unwrap();
        log.replace(b"three").unwrap();
        log.append(b" four").unwrap();
        assert_eq!(log.read().unwrap(), b"three four");
        drop(log);
        let mut log = LogFile::open(place.path()).unwrap();
        assert_eq!(log.read().unwrap(), b"three four");
        let aside = log.set_aside(5).unwrap();
        assert_eq!((log.read().unwrap(), fs::read(aside).unwrap()), (vec![], b"three four".to_vec()));
    }

    #[test]
    fn a_log_has_one_user() {
        let place = tempfile::tempdir().unwrap();
        let first = LogFile::open(place.path()).unwrap();
        let error = LogFile::open(&place.path().join("../").join(place.path())).unwrap_err();
        assert!(matches!(error, LogFileError::Locked { .. }), "{error}");
        drop(first);
        LogFile::open(place.path()).unwrap();
    }
}
