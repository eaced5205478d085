//! Which disks of a node are encrypted, and under which key: every disk of the pool is opened through this.
//!
//! With a key file, what comes new to the pool is encrypted. A disk that is in the clear stays so until it is replaced,
//! and is reported. A disk that is encrypted and can't be opened is refused, and left as it was. When the key file has
//! another key in front, the disks' records are written anew under it, while everything goes on. So is a record of which one
//! copy is out of date.
//!
//! Left to others: the cipher and the record (`disk::encrypted`), the file (`pool_keys`).

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::future::join_all;
use zeroize::Zeroizing;

use crate::pool_keys::{KeyFileError, PoolKeys};
use gemel_array::superblock::Uuid;
use gemel_array::{OpenError, pool_of, refuse_unless_blank};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::encrypted::record::{Found, KeyName, Record, RecordError};
use gemel_disk::encrypted::{EncryptedDisk, Fresh, read_record};
use gemel_disk::open::OpenRefusal;
use gemel_disk::{Disk, DiskError, Engine, OpenOptions};
use gemel_node::event_log::EventReporter;

/// Opens disks through their encryption.
pub struct Encryption {
    key_file: Option<PathBuf>,
    keys: RefCell<Option<PoolKeys>>,
    buffers: BufferPool,
    /// Those that are open, for a change of keys.
    disks: RefCell<Vec<Known>>,
}

/// An encrypted disk that was opened. Whoever uses it decides how long it is open.
struct Known {
    disk: Weak<EncryptedDisk>,
    /// The key under which its record could not be written: not tried again, as such a disk is to be replaced.
    given_up: Option<KeyName>,
}

/// Why a disk can't be opened. Nothing was written to it.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// It can't be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Both copies of its record are damaged: nobody can read it any more.
    #[error(
        "disk {path}: both copies of its encryption's record are damaged, so nobody can read it any more: replace it"
    )]
    Damaged {
        /// The disk.
        path: String,
    },
    /// It is under a key that is not here, or of a newer release.
    #[error("disk {path} {reason}")]
    Locked {
        /// The disk.
        path: String,
        /// Why, and what to do.
        reason: String,
    },
    /// It holds something, and is to become a new one.
    #[error("{0}; to destroy what is on it, use --force")]
    NotBlank(String),
    /// There are no random bytes.
    #[error("the system gives no random bytes: {0}")]
    Random(getrandom::Error),
}

impl Encryption {
    /// That of the keys in a file; without one, new disks are in the clear.
    pub fn load(key_file: Option<&Path>, buffers: BufferPool) -> Result<Self, KeyFileError> {
        let keys = key_file.map(PoolKeys::load).transpose()?;
        let key_file = key_file.map(Path::to_owned);
        Ok(Self { key_file, keys: RefCell::new(keys), buffers, disks: RefCell::default() })
    }

    /// Whether disks are to be encrypted.
    #[must_use]
    pub fn is_wanted(&self) -> bool {
        self.key_file.is_some()
    }

    /// A disk that may be in the pool already: as it is.
    pub async fn open(&self, disk: Rc<dyn Disk>) -> Result<Rc<dyn Disk>, Refusal> {
        // What can't be read here is not to be read above either, and one copy there may be enough.
        let Ok(found) = read_record(&disk).await else { return Ok(disk) };
        let path = disk.properties().path.clone();
        match found {
            Err(RecordError::None) => Ok(disk),
            Err(RecordError::Damaged) => Err(Refusal::Damaged { path }),
            Err(error @ RecordError::NewerVersion { .. }) => {
                Err(Refusal::Locked { path, reason: format!("is not read by this release: {error}") })
            }
            Ok(found) => match self.unlocked(disk, &found) {
                Some(disk) => Ok(self.known(disk)),
                None => Err(Refusal::Locked { path, reason: self.what_is_missing(&found.record) }),
            },
        }
    }

    /// A disk that is to come to the pool, `pool` if there is one already. It has to be blank or have been in that one,
    /// unless `force`; it is encrypted from the first write on, where there is a key, and under a key of its own that was
    /// never used before.
    pub async fn open_new(
        &self,
        disk: Rc<dyn Disk>,
        pool: Option<Uuid>,
        force: bool,
    ) -> Result<Rc<dyn Disk>, Refusal> {
        let found = match read_record(&disk).await {
            // A power cut in its first write may have left it so; writing mends that.
            Err(_) if force => Err(RecordError::None),
            found => found?,
        };
        let former_pool = self.pool_on(&disk, &found).await;
        let was_ours = pool.is_some() && former_pool == pool;
        if !force && !was_ours && !matches!(found, Err(RecordError::None)) {
            return self.open(disk).await.map_err(|refusal| Refusal::NotBlank(refusal.to_string()));
        }
        let Some(key) = self.keys.borrow().as_ref().map(|keys| keys.present().clone()) else {
            return Ok(disk);
        };
        if !force && !was_ours {
            let refused = refuse_unless_blank(&disk).await;
            refused.map_err(|error| match error {
                OpenError::NotBlank { path, reason } => Refusal::NotBlank(format!("disk {path}: {reason}")),
                other => Refusal::NotBlank(other.to_string()),
            })?;
        }
        let (generation, was_blank) = match found {
            // What it holds is encrypted, too.
            Ok(Found { record, .. }) if former_pool.is_some() => (record.generation + 1, record.was_blank),
            found => (found.map_or(1, |found| found.record.generation + 1), looks_blank(&disk).await),
        };
        let mut fresh = Fresh { generation, key: Zeroizing::default(), nonce: nonce()?, was_blank };
        getrandom::fill(&mut *fresh.key).map_err(Refusal::Random)?;
        Ok(self.known(EncryptedDisk::fresh(disk, &key, &fresh, self.buffers.clone())))
    }

    /// The pool that a disk was in, as far as it can be read.
    async fn pool_on(&self, disk: &Rc<dyn Disk>, found: &Result<Found, RecordError>) -> Option<Uuid> {
        match found {
            Ok(found) => {
                let unlocked: Rc<dyn Disk> = Rc::new(self.unlocked(disk.clone(), found)?);
                pool_of(&unlocked).await
            }
            Err(RecordError::None) => pool_of(disk).await,
            Err(_) => None,
        }
    }

    /// A disk that waits to come to `pool`, encrypted if it can be.
    pub async fn renewed(&self, disk: Rc<dyn Disk>, pool: Uuid) -> Result<Rc<dyn Disk>, Refusal> {
        match disk.properties().is_encrypted {
            true => Ok(disk),
            false => self.open_new(disk, Some(pool), false).await,
        }
    }

    /// Follows the key file for as long as the pool serves: a new key in front of it is that of all disks soon after.
    pub async fn follow(self: Rc<Self>, events: EventReporter) {
        let Some(path) = self.key_file.clone() else { return };
        let mut trouble = None;
        loop {
            let reading = path.clone();
            let read = tokio::task::spawn_blocking(move || PoolKeys::load(&reading));
            let problem = match read.await {
                Ok(Ok(keys)) => {
                    self.keys.replace(Some(keys));
                    None
                }
                Ok(Err(error)) => Some(error.to_string()),
                Err(_) => None,
            };
            if let Some(problem) = problem.as_ref().filter(|problem| trouble.as_ref() != Some(*problem)) {
                let message = format!(
                    "the key file of the pool is needed when this node starts again, and something is wrong with it: {problem}"
                );
                events.warning("pool-key-trouble", message, &[]);
            }
            trouble = problem;
            self.rewrap(&events, LONGEST_REWRAP).await;
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    /// Writes the records anew of those disks that need a former key, each within `limit`, and says which still do.
    async fn rewrap(&self, events: &EventReporter, limit: Duration) {
        let Some(keys) = self.keys.borrow().clone() else { return };
        let name = keys.present().name();
        let disks = self.disks_to_rewrap(name);
        let is_new_key = disks.iter().any(|disk| disk.record().key != name);
        let rewrap = async |disk: &Rc<EncryptedDisk>| {
            let nonce = nonce().map_err(|error| error.to_string())?;
            match tokio::time::timeout(limit, disk.rewrap(keys.present(), nonce)).await {
                Ok(rewrapped) => rewrapped.map_err(|error| error.to_string()),
                Err(_) => Err(format!("it has not done it within {} s", limit.as_secs())),
            }
        };
        let results = join_all(disks.iter().map(rewrap)).await;
        let mut left = Vec::new();
        for (disk, result) in disks.iter().zip(results) {
            let Err(error) = result else { continue };
            self.give_up(disk, name);
            left.push(format!("{} ({error})", disk.properties().path));
        }
        if !left.is_empty() {
            let message = format!(
                "these disks may still need a former key, as their records could not be written: {}. All others are under key \
                 {name}. Replace them; then: gemeld key forget",
                left.join(", ")
            );
            events.warning("pool-key-trouble", message, &[("key", name.to_string())]);
        } else if is_new_key {
            let message = format!(
                "all disks in use on this node are under key {name} now. Keep a copy of the key file elsewhere; the former \
                 keys are taken out of it by: gemeld key forget"
            );
            events.info("pool-key-changed", message, &[("key", name.to_string())]);
        }
    }

    /// Disks whose record is not under this key in both copies, but for those that were given up.
    fn disks_to_rewrap(&self, key: KeyName) -> Vec<Rc<EncryptedDisk>> {
        let disks = self.disks.borrow();
        let tried = disks.iter().filter(|known| known.given_up != Some(key));
        tried.filter_map(|known| known.disk.upgrade()).filter(|disk| !disk.is_under(key)).collect()
    }

    fn give_up(&self, disk: &Rc<EncryptedDisk>, key: KeyName) {
        let disk = Rc::downgrade(disk);
        for known in self.disks.borrow_mut().iter_mut().filter(|known| known.disk.ptr_eq(&disk)) {
            known.given_up = Some(key);
        }
    }

    fn unlocked(&self, disk: Rc<dyn Disk>, found: &Found) -> Option<EncryptedDisk> {
        let key = self.keys.borrow().as_ref()?.open(&found.record)?;
        Some(EncryptedDisk::existing(disk, found.clone(), key, self.buffers.clone()))
    }

    fn known(&self, disk: EncryptedDisk) -> Rc<dyn Disk> {
        let disk = Rc::new(disk);
        let mut disks = self.disks.borrow_mut();
        disks.retain(|known| known.disk.strong_count() > 0);
        disks.push(Known { disk: Rc::downgrade(&disk), given_up: None });
        disk
    }

    fn what_is_missing(&self, record: &Record) -> String {
        let wanted = record.key;
        let is_there = |keys: &PoolKeys| keys.names().contains(&wanted);
        let todo = match (&self.key_file, self.keys.borrow().as_ref()) {
            (Some(file), Some(keys)) if is_there(keys) => {
                return format!(
                    "has a record of its encryption that somebody has changed: key {wanted} of {} does not open it",
                    file.display()
                );
            }
            (Some(file), _) => {
                format!("put that key as a line into {}, from your copy of it", file.display())
            }
            (None, _) => "name the file that has it as pool.key_file in the configuration".to_owned(),
        };
        format!(
            "is encrypted under key {wanted}, which is not here: {todo}, and start gemeld again. Nothing is lost, and in a \
             pair the other node serves meanwhile. (If the disk is none of this pool, take it out of pool.disks.)"
        )
    }
}

/// Whether a disk seems never to have been used: nothing is at its beginning, nor in many places all over it.
async fn looks_blank(disk: &Rc<dyn Disk>) -> bool {
    if refuse_unless_blank(disk).await.is_err() {
        return false;
    }
    let blocks = disk.properties().size_bytes / BLOCK_SIZE as u64;
    let look = async |place: u64| {
        let offset = blocks * place / PLACES * BLOCK_SIZE as u64;
        let block = disk.read(offset, AlignedBuf::zeroed(BLOCK_SIZE)).await;
        block.is_ok_and(|block| block.iter().all(|byte| *byte == 0))
    };
    join_all((0..PLACES).map(look)).await.into_iter().all(|is_blank| is_blank)
}

/// Destroys the records of disks, or does nothing when one is in use. Gives how many keys were destroyed, and what is left to
/// be done.
pub fn erase(engine: &Engine, paths: &[PathBuf]) -> Result<(usize, Vec<String>), String> {
    let (mut disks, mut left) = (Vec::new(), Vec::new());
    for path in paths {
        match gemel_disk::open(engine, path, &OpenOptions::default()) {
            Ok(disk) => disks.push(disk),
            Err(error) if matches!(error.reason, OpenRefusal::InUse { .. } | OpenRefusal::Claimed) => {
                return Err(format!("disk {error}"));
            }
            Err(error) => left.push(format!("disk {error}")),
        }
    }
    let mut erased = 0;
    for disk in disks {
        let path = &disk.properties().path;
        match engine.block_on(erase_disk(&disk)) {
            Ok((keys, rest)) => {
                erased += keys;
                left.extend(
                    rest.map(|reason| {
                        format!("disk {path} {reason}: overwrite all of it (shred, blkdiscard)")
                    }),
                );
            }
            Err(error) => left.push(format!("disk {path}: {error}")),
        }
    }
    Ok((erased, left))
}

/// Destroys the record of a disk. Gives how many keys that were, and what is to be read all the same.
async fn erase_disk(disk: &Rc<dyn Disk>) -> Result<(usize, Option<&'static str>), DiskError> {
    let found = read_record(disk).await;
    if matches!(found, Ok(Err(RecordError::None))) {
        let is_blank = refuse_unless_blank(disk).await.is_ok();
        return Ok((0, (!is_blank).then_some("is in the clear")));
    }
    let was_blank = found.is_ok_and(|found| found.is_ok_and(|found| found.record.was_blank));
    gemel_disk::encrypted::erase(disk).await?;
    Ok((
        1,
        (!was_blank)
            .then_some("may still hold, in the clear, parts of what was on it before it was encrypted"),
    ))
}

/// A random one.
fn nonce() -> Result<[u8; 12], Refusal> {
    let mut nonce = [0; 12];
    getrandom::fill(&mut nonce).map_err(Refusal::Random)?;
    Ok(nonce)
}

/// How often the key file is looked at.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// How long a disk may take to write its record. It is written on while others wait for it.
const LONGEST_REWRAP: Duration = Duration::from_secs(30);

/// Blocks that are looked at to tell whether a disk was used.
const PLACES: u64 = 128;

#[cfg(test)]
mod tests;
