//! The node's state directory: an embedded database with the control state and the event log, locked by one daemon at a
//! time.
//!
//! Guarantees: saved data is on stable storage when the call returns, and a crash leaves either the old record or the
//! new one. After a failure, such as a full disk, the next call reopens the database. Callers interpret the records.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

use gemel_base::sync::Mutex;
use gemel_message::{Message, ToMessage, message};

pub(crate) type EventTable = TableDefinition<'static, u64, &'static [u8]>;

/// The control state, under a single key.
const CONTROL: TableDefinition<'_, &str, &[u8]> = TableDefinition::new("control");
/// Events by sequence number.
pub(crate) const EVENTS: EventTable = TableDefinition::new("events");
/// Copies of the other node's events, in the order of their arrival.
pub(crate) const PEER_EVENTS: EventTable = TableDefinition::new("peer-events");
/// The same for the events of this node's earlier machines.
pub(crate) const FORMER_EVENTS: EventTable = TableDefinition::new("former-events");
/// The newest epoch promised, by volume.
const PROMISES: TableDefinition<'_, u32, u32> = TableDefinition::new("promises");
/// Numbers by name.
const NUMBERS: TableDefinition<'_, &str, u64> = TableDefinition::new("numbers");
/// The highest volume ID that existed before this directory was created.
const OLDER_VOLUMES: &str = "older-volumes";
const LOCK_NAME: &str = "gemeld.lock";
const DATABASE_NAME: &str = "gemel.redb";
const CONTROL_KEY: &str = "state";
/// A number that is saved only to test whether writes work.
const WRITE_TEST: &str = "write-test";
/// With less free space than this the next write may fail.
const MIN_FREE_BYTES: u64 = 1 << 20;

/// The open, locked state directory.
pub struct StateDirectory {
    path: PathBuf,
    // Locks because calls come from several threads. Each is held only to copy a value or to open the database.
    /// `None` after a failure: the database refuses all operations until it is reopened.
    database: Mutex<Option<Arc<Database>>>,
    /// The saved promises, cached because they are needed even while the database is failing.
    promises: Mutex<BTreeMap<u32, u32>>,
    /// Why the last access failed, if it did.
    failure: Mutex<Option<Message>>,
    /// Holds the lock for as long as it is open.
    _lock: File,
}

/// Failure to use the state directory.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum StateError {
    /// The directory cannot be created or accessed.
    Directory {
        /// The directory, or the file in it.
        path: PathBuf,
        /// Cause.
        source: std::io::Error,
    },
    /// Another daemon has locked the directory.
    Locked {
        path: PathBuf,
        /// The process that holds the lock, if known.
        pid: Option<u32>,
    },
    /// The database failed.
    Records {
        path: PathBuf,
        /// Cause.
        source: Box<redb::Error>,
    },
}

impl ToMessage for StateError {
    fn to_message(&self) -> Message {
        match self {
            Self::Directory { path, source } => {
                message!("state-directory-inaccessible", path = path.display(), error = source)
            }
            Self::Locked { path, pid } => Message::plain(format!(
                "the state directory {} is in use by another gemeld{}; stop that process first",
                path.display(),
                of_pid(pid)
            )),
            Self::Records { path, source } => {
                message!("state-database-failed", path = path.display(), cause = cause(path, source))
            }
        }
    }
}

impl StateDirectory {
    /// Opens and locks the directory, creating it if necessary.
    pub fn open(path: &Path) -> Result<Self, StateError> {
        let directory_error = |path: &Path| {
            let path = path.to_owned();
            move |source| StateError::Directory { path, source }
        };
        fs::create_dir_all(path).map_err(directory_error(path))?;
        let lock_path = path.join(LOCK_NAME);
        let lock = File::options().read(true).write(true).create(true).truncate(false).open(&lock_path);
        let mut lock = lock.map_err(directory_error(&lock_path))?;
        if !gemel_service::files::lock_in_time(&lock) {
            return Err(StateError::Locked { path: path.to_owned(), pid: read_pid(&mut lock) });
        }
        write_pid(&mut lock).map_err(directory_error(&lock_path))?;
        let (database, promises, failure) = Default::default();
        let directory = Self { path: path.to_owned(), database, promises, failure, _lock: lock };
        let saved = directory.write(|transaction| {
            transaction.open_table(CONTROL)?;
            transaction.open_table(EVENTS)?;
            transaction.open_table(PEER_EVENTS)?;
            transaction.open_table(FORMER_EVENTS)?;
            let mut saved = BTreeMap::new();
            for entry in transaction.open_table(PROMISES)?.iter()? {
                let (volume, epoch) = entry?;
                saved.insert(volume.value(), epoch.value());
            }
            Ok(saved)
        })?;
        *directory.promises.lock() = saved;
        Ok(directory)
    }

    /// Why the directory is not writable, if it is not. After a failure this retries a write, so the result is current.
    pub fn trouble(&self) -> Option<Message> {
        if let Some(trouble) = file_system_problem(&self.path) {
            return Some(trouble);
        }
        if self.failure.lock().is_some() {
            // The outcome is kept in `failure`.
            let _ = self.save_numbers(&[(WRITE_TEST, 0)]);
        }
        self.failure.lock().clone()
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The saved control state. `None` in a new directory.
    pub fn control(&self) -> Result<Option<Vec<u8>>, StateError> {
        self.access(saved_control)
    }

    /// Removes the saved control state, once a Raft log has it.
    pub fn remove_control(&self) -> Result<(), StateError> {
        self.write(|transaction| Ok(transaction.open_table(CONTROL)?.remove(CONTROL_KEY).map(drop)?))
    }

    /// Replaces the saved control state.
    pub fn save_control(&self, state: &[u8]) -> Result<(), StateError> {
        self.write(|transaction| Ok(transaction.open_table(CONTROL)?.insert(CONTROL_KEY, state).map(drop)?))
    }

    /// The highest volume ID that existed before this directory was created. The first call saves `present`, and later
    /// calls return that value.
    pub fn older_volumes(&self, present: u32) -> Result<u32, StateError> {
        let saved = self.write(|transaction| {
            let mut table = transaction.open_table(NUMBERS)?;
            if let Some(known) = table.get(OLDER_VOLUMES)? {
                return Ok(known.value());
            }
            table.insert(OLDER_VOLUMES, u64::from(present))?;
            Ok(u64::from(present))
        })?;
        Ok(u32::try_from(saved).unwrap_or(u32::MAX))
    }

    /// Reads a saved number.
    pub fn number(&self, name: &str) -> Result<Option<u64>, StateError> {
        self.access(|database| {
            let table = match database.begin_read()?.open_table(NUMBERS) {
                Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
                table => table?,
            };
            Ok(table.get(name)?.map(|number| number.value()))
        })
    }

    /// Saves named numbers atomically.
    pub fn save_numbers(&self, numbers: &[(&str, u64)]) -> Result<(), StateError> {
        self.write(|transaction| {
            let mut table = transaction.open_table(NUMBERS)?;
            for (name, number) in numbers {
                table.insert(name, number)?;
            }
            Ok(())
        })
    }

    /// The newest epoch promised for a volume, or zero if there is none.
    pub fn promise(&self, volume: u32) -> u32 {
        self.promises.lock().get(&volume).copied().unwrap_or(0)
    }

    /// Saves promises, given as volume and epoch. A promise never replaces a newer one.
    pub fn save_promises(&self, promises: &[(u32, u32)]) -> Result<(), StateError> {
        self.write(|transaction| {
            let mut table = transaction.open_table(PROMISES)?;
            for (volume, epoch) in promises {
                let known = table.get(volume)?.map_or(0, |known| known.value());
                table.insert(volume, known.max(*epoch))?;
            }
            Ok(())
        })?;
        let mut saved = self.promises.lock();
        for (volume, epoch) in promises {
            let known = saved.entry(*volume).or_default();
            *known = (*known).max(*epoch);
        }
        Ok(())
    }

    pub(crate) fn rows(&self, table: EventTable) -> Result<Vec<(u64, Vec<u8>)>, StateError> {
        self.access(|database| {
            let table = database.begin_read()?.open_table(table)?;
            let mut events = Vec::new();
            for entry in table.iter()? {
                let (sequence, event) = entry?;
                events.push((sequence.value(), event.value().to_vec()));
            }
            Ok(events)
        })
    }

    pub(crate) fn append(
        &self,
        table: EventTable,
        events: &[(u64, Vec<u8>)],
        oldest_kept: u64,
    ) -> Result<(), StateError> {
        self.write(|transaction| {
            let mut table = transaction.open_table(table)?;
            for (sequence, event) in events {
                table.insert(sequence, event.as_slice())?;
            }
            table.retain_in(..oldest_kept, |_, _| false)?;
            Ok(())
        })
    }

    /// Runs `work` in a transaction, and commits it unless it fails.
    fn write<T>(
        &self,
        work: impl FnOnce(&WriteTransaction) -> Result<T, redb::Error>,
    ) -> Result<T, StateError> {
        self.access(|database| {
            let transaction = database.begin_write()?;
            let done = work(&transaction)?;
            transaction.commit()?;
            Ok(done)
        })
    }

    fn access<T>(&self, work: impl FnOnce(&Database) -> Result<T, redb::Error>) -> Result<T, StateError> {
        let outcome = self.opened().and_then(|database| work(&database));
        *self.failure.lock() = outcome.as_ref().err().map(|error| cause(&self.path, error));
        outcome.map_err(|source| {
            self.database.lock().take();
            StateError::Records { path: self.path.clone(), source: Box::new(source) }
        })
    }

    fn opened(&self) -> Result<Arc<Database>, redb::Error> {
        let mut database = self.database.lock();
        if let Some(open) = &*database {
            return Ok(open.clone());
        }
        Ok(database.insert(Arc::new(Database::create(self.path.join(DATABASE_NAME))?)).clone())
    }
}

/// What a state directory shows to a process that does not use it.
#[derive(Debug, Default)]
pub struct Inspection {
    /// The daemon that uses it.
    pub pid: Option<u32>,
    /// The control state of a single node. It is unknown while a daemon runs, and after a crash.
    pub control: Option<Vec<u8>>,
}

/// Reads a state directory without changing it.
pub fn inspect(path: &Path) -> Result<Inspection, StateError> {
    // While this is locked, a daemon that starts waits.
    let mut lock = match File::open(path.join(LOCK_NAME)) {
        Ok(lock) => lock,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Inspection::default()),
        Err(source) => return Err(StateError::Directory { path: path.to_owned(), source }),
    };
    if rustix::fs::flock(&lock, rustix::fs::FlockOperation::NonBlockingLockShared).is_err() {
        return Ok(Inspection { pid: read_pid(&mut lock), control: None });
    }
    let file = path.join(DATABASE_NAME);
    if !file.metadata().is_ok_and(|file| file.len() > 0) {
        return Ok(Inspection::default());
    }
    match redb::ReadOnlyDatabase::open(&file)
        .map_err(redb::Error::from)
        .and_then(|database| saved_control(&database))
    {
        Ok(control) => Ok(Inspection { pid: None, control }),
        Err(redb::Error::RepairAborted | redb::Error::TableDoesNotExist(_)) => Ok(Inspection::default()),
        Err(source) => Err(StateError::Records { path: path.to_owned(), source: Box::new(source) }),
    }
}

fn saved_control(database: &impl ReadableDatabase) -> Result<Option<Vec<u8>>, redb::Error> {
    let table = database.begin_read()?.open_table(CONTROL)?;
    Ok(table.get(CONTROL_KEY)?.map(|value| value.value().to_vec()))
}

/// The cause of a failure, for administrators. The database's own error often refers only to an earlier failure.
fn cause(path: &Path, error: &redb::Error) -> Message {
    match error {
        redb::Error::Io(error) if error.kind() == std::io::ErrorKind::StorageFull => {
            message!("state-file-system-full")
        }
        _ => file_system_problem(path).unwrap_or_else(|| Message::plain(error)),
    }
}

fn file_system_problem(path: &Path) -> Option<Message> {
    let found = rustix::fs::statvfs(path).ok()?;
    let lacks_space = found.f_blocks > 0 && found.f_bavail.saturating_mul(found.f_frsize) < MIN_FREE_BYTES;
    let lacks_inodes = found.f_files > 0 && found.f_favail == 0;
    match found.f_flag.contains(rustix::fs::StatVfsMountFlags::RDONLY) {
        true => Some(message!("state-file-system-read-only")),
        false => (lacks_space || lacks_inodes).then(|| message!("state-file-system-full")),
    }
}

fn read_pid(lock: &mut File) -> Option<u32> {
    let mut text = String::new();
    lock.take(32).read_to_string(&mut text).ok()?;
    text.trim().parse().ok()
}

fn write_pid(lock: &mut File) -> std::io::Result<()> {
    lock.set_len(0)?;
    lock.rewind()?;
    writeln!(lock, "{}", std::process::id())
}

fn of_pid(pid: &Option<u32>) -> String {
    pid.map_or_else(String::new, |pid| format!(" (pid {pid})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_survive_and_the_directory_has_one_user() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("new/state");
        let state = StateDirectory::open(&path).unwrap();
        assert_eq!(state.control().unwrap(), None);
        state.save_control(b"one").unwrap();
        state.save_control(b"two").unwrap();
        let error = StateDirectory::open(&path).err().unwrap();
        assert!(error.to_string().contains(&format!("pid {}", std::process::id())), "{error}");
        drop(state);
        assert_eq!(StateDirectory::open(&path).unwrap().control().unwrap(), Some(b"two".to_vec()));
    }

    #[test]
    fn what_was_there_before_is_remembered() {
        let place = tempfile::tempdir().unwrap();
        let state = StateDirectory::open(place.path()).unwrap();
        assert_eq!((state.older_volumes(3).unwrap(), state.older_volumes(7).unwrap()), (3, 3));
        drop(state);
        assert_eq!(StateDirectory::open(place.path()).unwrap().older_volumes(9).unwrap(), 3);
    }

    #[test]
    fn promises_only_grow() {
        let place = tempfile::tempdir().unwrap();
        let state = StateDirectory::open(place.path()).unwrap();
        assert_eq!(state.promise(1), 0);
        [3, 2].iter().for_each(|epoch| state.save_promises(&[(1, *epoch), (1, 1)]).unwrap());
        drop(state);
        let state = StateDirectory::open(place.path()).unwrap();
        assert_eq!((state.promise(1), state.promise(2)), (3, 0));
    }

    #[test]
    fn old_events_are_dropped() {
        let place = tempfile::tempdir().unwrap();
        let state = StateDirectory::open(place.path()).unwrap();
        let event = |sequence: u64| (sequence, vec![0]);
        state.append(EVENTS, &[event(1), event(2), event(3)], 0).unwrap();
        state.append(EVENTS, &[event(4)], 3).unwrap();
        assert_eq!(state.rows(EVENTS).unwrap(), vec![event(3), event(4)]);
    }
}
