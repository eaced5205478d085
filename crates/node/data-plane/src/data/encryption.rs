//! Disk encryption and key selection. Every disk of the pool is opened through this module.
//!
//! If a key file is configured, new disks are encrypted. An unencrypted disk is reported and stays unencrypted until it
//! is replaced. An encrypted disk that cannot be unlocked is rejected and not modified. When the key file has a new
//! first key, the disks' encryption headers are rewrapped with it while the pool stays online. A header with an
//! outdated copy is rewritten too, and so is one that a scrub finds damaged.
//!
//! The cipher and the header are in `disk::encrypted`, and the key file is in `pool_keys`.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::future::join_all;
use zeroize::Zeroizing;

use super::blocking;
use super::discovery::open_failed;
use super::disk_registry::RegistryContents;
use crate::pool_keys::{KeyFileError, PoolKeys};
use gemel_array::superblock::Uuid;
use gemel_array::{OpenError, pool_of, refuse_unless_blank};
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::encrypted::record::{KeyName, Record, RecordError, StoredRecord};
use gemel_disk::encrypted::{EncryptedDisk, InitialKey, read_record};
use gemel_disk::open::OpenRefusal;
use gemel_disk::{Disk, DiskError, Engine, OpenOptions};
use gemel_message::{Message, ToMessage, message};
use gemel_node::config::Config;
use gemel_node::event_log::EventReporter;
use gemel_node::last_errors::Attempt;

/// Unlocks and encrypts disks.
pub struct Encryption {
    key_file: Option<PathBuf>,
    keys: RefCell<Option<PoolKeys>>,
    buffers: BufferPool,
    /// The open encrypted disks, for key rotation.
    disks: RefCell<Vec<OpenDisk>>,
}

/// An open encrypted disk. The reference is weak, so its user decides when it is closed.
struct OpenDisk {
    disk: Weak<EncryptedDisk>,
    /// The disk below it, which has the header.
    plain: Weak<dyn Disk>,
    /// The key with which rewrapping its header failed. It is not retried, because such a disk must be replaced.
    given_up: Option<KeyName>,
}

/// Why a disk cannot be opened. Nothing was written to it.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum Refusal {
    /// The disk is unreadable.
    Disk(#[from] DiskError),
    /// Both copies of its encryption header are damaged, so its data is permanently lost.
    Damaged { path: String },
    /// Its key is not available, or a newer release wrote its header.
    Locked(Message),
    /// It would be overwritten, but holds data.
    NotBlank(Message),
    /// The system's random number generator failed.
    Random(getrandom::Error),
}

impl ToMessage for Refusal {
    fn to_message(&self) -> Message {
        match self {
            Self::Disk(error) => error.to_message(),
            Self::Damaged { path } => message!("encryption-header-damaged", path),
            Self::Locked(reason) => reason.clone(),
            Self::NotBlank(contents) => message!("disk-needs-force", contents),
            Self::Random(error) => message!("pool-no-random-bytes", error),
        }
    }
}

impl Encryption {
    /// Loads the keys from `key_file`. Without a key file, new disks are not encrypted.
    pub fn load(key_file: Option<&Path>, buffers: BufferPool) -> Result<Self, KeyFileError> {
        let keys = key_file.map(PoolKeys::load).transpose()?;
        let key_file = key_file.map(Path::to_owned);
        Ok(Self { key_file, keys: RefCell::new(keys), buffers, disks: RefCell::default() })
    }

    /// Whether new disks are encrypted.
    pub fn is_wanted(&self) -> bool {
        self.key_file.is_some()
    }

    /// Opens a disk that may already be in the pool, without modifying it.
    pub async fn open(&self, disk: Rc<dyn Disk>) -> Result<Rc<dyn Disk>, Refusal> {
        // On a read error, let the array decide: one of its superblock copies may be enough.
        let Ok(found) = read_record(&disk).await else { return Ok(disk) };
        let path = disk.properties().path.clone();
        match found {
            Err(RecordError::None) => Ok(disk),
            Err(RecordError::Damaged) => Err(Refusal::Damaged { path }),
            Err(error @ RecordError::NewerVersion { .. }) => {
                Err(Refusal::Locked(message!("encryption-header-unsupported", path, error)))
            }
            Ok(found) => match self.unlocked(disk.clone(), &found) {
                Some(unlocked) => Ok(self.known(unlocked, &disk)),
                None => Err(Refusal::Locked(self.why_locked(&path, &found.record))),
            },
        }
    }

    /// Opens a disk that will join `pool`, or a new pool if that is `None`. Unless `force` is set, the disk must be
    /// blank or a former member of that pool. If there is a pool key, the disk is encrypted from its first write, with
    /// a new data key.
    pub(crate) async fn open_new(
        &self,
        disk: Rc<dyn Disk>,
        pool: Option<Uuid>,
        force: bool,
    ) -> Result<Rc<dyn Disk>, Refusal> {
        let found = match read_record(&disk).await {
            // A power failure during its first write may have left it unreadable. Writing repairs that.
            Err(_) if force => Err(RecordError::None),
            found => found?,
        };
        let former_pool = self.pool_on(&disk, &found).await;
        let was_ours = pool.is_some() && former_pool == pool;
        if !force && !was_ours && !matches!(found, Err(RecordError::None)) {
            return self.open(disk).await.map_err(|refusal| Refusal::NotBlank(refusal.to_message()));
        }
        let Some(key) = self.keys.borrow().as_ref().map(|keys| keys.present().clone()) else {
            return Ok(disk);
        };
        if !force && !was_ours {
            let refused = refuse_unless_blank(&disk).await;
            refused.map_err(|error| match error {
                OpenError::NotBlank { path, reason } => {
                    Refusal::NotBlank(message!("pool-disk-problem", path, error = reason))
                }
                other => Refusal::NotBlank(other.to_message()),
            })?;
        }
        let (generation, was_blank) = match found {
            // Its existing contents are encrypted too.
            Ok(StoredRecord { record, .. }) if former_pool.is_some() => {
                (record.generation + 1, record.was_blank)
            }
            found => (found.map_or(1, |found| found.record.generation + 1), looks_blank(&disk).await),
        };
        let mut fresh = InitialKey { generation, key: Zeroizing::default(), nonce: nonce()?, was_blank };
        getrandom::fill(&mut *fresh.key).map_err(Refusal::Random)?;
        Ok(self.known(EncryptedDisk::fresh(disk.clone(), &key, &fresh, self.buffers.clone()), &disk))
    }

    /// The pool that a disk belonged to, if that can be read.
    async fn pool_on(&self, disk: &Rc<dyn Disk>, found: &Result<StoredRecord, RecordError>) -> Option<Uuid> {
        match found {
            Ok(found) => {
                let unlocked: Rc<dyn Disk> = Rc::new(self.unlocked(disk.clone(), found)?);
                pool_of(&unlocked).await
            }
            Err(RecordError::None) => pool_of(disk).await,
            Err(_) => None,
        }
    }

    /// Prepares a spare for `pool`, with encryption if there is a key.
    pub(crate) async fn renewed(&self, disk: Rc<dyn Disk>, pool: Uuid) -> Result<Rc<dyn Disk>, Refusal> {
        match disk.properties().is_encrypted {
            true => Ok(disk),
            false => self.open_new(disk, Some(pool), false).await,
        }
    }

    /// Polls the key file while the pool is online, and rewraps all disks when it has a new first key.
    pub async fn follow(self: Rc<Self>, events: EventReporter) {
        let Some(path) = self.key_file.clone() else { return };
        let mut trouble = None;
        loop {
            let reading = path.clone();
            let read = blocking::run(move || PoolKeys::load(&reading)).await;
            let adopted = read.map(|keys| self.adopt(keys).err());
            // The daemon checks that the file can be read, but does not know the disks' keys.
            events.last_errors().set(
                Attempt::LoadFiles,
                "pool.key_file",
                adopted.as_ref().ok().cloned().flatten(),
            );
            let problem = adopted.unwrap_or_else(|error| Some(error.to_message()));
            if let Some(problem) = problem.as_ref().filter(|problem| trouble.as_ref() != Some(*problem)) {
                events.log_warning("pool-key-trouble", message!("key-file-unusable", problem), &[]);
            }
            trouble = problem;
            self.rewrap(&events, REWRAP_TIMEOUT).await;
            tokio::time::sleep(KEY_POLL_INTERVAL).await;
        }
    }

    /// Takes over the contents of the key file. A change of the key keeps the former one, so a file without the key in use is
    /// another node's, or an old backup.
    fn adopt(&self, keys: PoolKeys) -> Result<(), Message> {
        let present = self.keys.borrow().as_ref().map(|keys| keys.present().name());
        if let Some(key) = present.filter(|key| !keys.names().contains(key)) {
            let disks = Vec::from_iter(self.disks.borrow().iter().filter_map(|known| known.disk.upgrade()));
            if let Some(disk) = disks.iter().find(|disk| disk.record().key == key) {
                return Err(message!("key-file-lacks-key", key, path = disk.properties().path));
            }
        }
        self.keys.replace(Some(keys));
        Ok(())
    }

    /// Rewraps the headers that use an old key, each within `limit`, and reports the disks on which that failed.
    async fn rewrap(&self, events: &EventReporter, limit: Duration) {
        let Some(keys) = self.keys.borrow().clone() else { return };
        let name = keys.present().name();
        let disks = self.disks_to_rewrap(name);
        let is_new_key = disks.iter().any(|disk| disk.record().key != name);
        let rewrap = async |disk: &Rc<EncryptedDisk>| {
            let nonce = nonce().map_err(|error| error.to_message())?;
            match tokio::time::timeout(limit, disk.rewrap(keys.present(), nonce)).await {
                Ok(rewrapped) => rewrapped.map_err(|error| error.to_message()),
                Err(_) => Err(message!("key-rewrap-timed-out", seconds = limit.as_secs())),
            }
        };
        let results = join_all(disks.iter().map(rewrap)).await;
        let mut left = Vec::new();
        for (disk, result) in disks.iter().zip(results) {
            let Err(error) = result else { continue };
            self.mark_rewrap_failed(disk, name);
            left.push(message!("key-rewrap-disk-error", path = disk.properties().path, error));
        }
        if !left.is_empty() {
            let message = message!("key-rewrap-incomplete", disks = Message::list(left), key = name);
            events.log_warning("pool-key-trouble", message, &[("key", name.to_string())]);
        } else if is_new_key {
            let message = message!("key-rewrap-complete", key = name);
            events.log_info("pool-key-changed", message, &[("key", name.to_string())]);
        }
    }

    /// Reads the headers of the disks at `paths`, and rewrites the damaged ones, each within `limit`. Returns how many were
    /// damaged, and how many of those are repaired.
    pub(super) async fn scrub(&self, paths: &[String], limit: Duration) -> (u64, u64) {
        let Some(keys) = self.keys.borrow().clone() else { return (0, 0) };
        let open = |known: &OpenDisk| known.disk.upgrade().zip(known.plain.upgrade());
        let mut disks = Vec::from_iter(self.disks.borrow().iter().filter_map(open));
        disks.retain(|(disk, _)| paths.contains(&disk.properties().path));
        let scrub = async |(disk, plain): &(Rc<EncryptedDisk>, Rc<dyn Disk>)| {
            let is_intact = async || matches!(read_record(plain).await, Ok(Ok(found)) if found.is_in_both && found.record == disk.record());
            // A change of the key may be rewriting it. A disk that hangs is left to the pool.
            let checked = tokio::time::timeout(limit, async { is_intact().await || is_intact().await }).await;
            if checked != Ok(false) {
                return None;
            }
            let Ok(nonce) = nonce() else { return Some(false) };
            Some(matches!(tokio::time::timeout(limit, disk.rewrap(keys.present(), nonce)).await, Ok(Ok(()))))
        };
        let damaged = join_all(disks.iter().map(scrub)).await.into_iter().flatten();
        damaged.fold((0, 0), |(found, repaired), is_repaired| (found + 1, repaired + u64::from(is_repaired)))
    }

    /// The disks at `paths` whose last block cannot be read within `limit`, and why. This reads below the encryption, because a
    /// disk without a header reads as blank without any I/O.
    pub(super) async fn unreadable(&self, paths: &[String], limit: Duration) -> Vec<(String, Message)> {
        let open = |known: &OpenDisk| known.disk.upgrade().and(known.plain.upgrade());
        let mut disks = Vec::from_iter(self.disks.borrow().iter().filter_map(open));
        disks.retain(|disk| paths.contains(&disk.properties().path));
        let check = async |disk: &Rc<dyn Disk>| {
            let last = disk.properties().size_bytes - BLOCK_SIZE as u64;
            let error =
                match tokio::time::timeout(limit, disk.read(last, AlignedBuf::zeroed(BLOCK_SIZE))).await {
                    Ok(read) => read.err()?.to_message(),
                    Err(_) => message!("key-rewrap-timed-out", seconds = limit.as_secs()),
                };
            Some((disk.properties().path.clone(), error))
        };
        join_all(disks.iter().map(check)).await.into_iter().flatten().collect()
    }

    /// The disks on which a header copy does not use `key`, except those on which rewrapping has failed.
    fn disks_to_rewrap(&self, key: KeyName) -> Vec<Rc<EncryptedDisk>> {
        let disks = self.disks.borrow();
        let tried = disks.iter().filter(|known| known.given_up != Some(key));
        tried.filter_map(|known| known.disk.upgrade()).filter(|disk| !disk.is_under(key)).collect()
    }

    fn mark_rewrap_failed(&self, disk: &Rc<EncryptedDisk>, key: KeyName) {
        let disk = Rc::downgrade(disk);
        for known in self.disks.borrow_mut().iter_mut().filter(|known| known.disk.ptr_eq(&disk)) {
            known.given_up = Some(key);
        }
    }

    fn unlocked(&self, disk: Rc<dyn Disk>, found: &StoredRecord) -> Option<EncryptedDisk> {
        let key = self.keys.borrow().as_ref()?.open(&found.record)?;
        Some(EncryptedDisk::existing(disk, found.clone(), key, self.buffers.clone()))
    }

    fn known(&self, disk: EncryptedDisk, plain: &Rc<dyn Disk>) -> Rc<dyn Disk> {
        let disk = Rc::new(disk);
        let mut disks = self.disks.borrow_mut();
        disks.retain(|known| known.disk.strong_count() > 0);
        disks.push(OpenDisk { disk: Rc::downgrade(&disk), plain: Rc::downgrade(plain), given_up: None });
        disk
    }

    fn why_locked(&self, path: &str, record: &Record) -> Message {
        let key = record.key;
        let has_key = self.keys.borrow().as_ref().is_some_and(|keys| keys.names().contains(&key));
        match &self.key_file {
            Some(file) if has_key => message!("encryption-header-modified", path, key, file = file.display()),
            Some(file) => message!("encryption-key-missing", path, key, file = file.display()),
            None => message!("encryption-key-file-not-configured", path, key),
        }
    }
}

/// Whether a disk appears unused: its start and many sampled blocks are empty.
async fn looks_blank(disk: &Rc<dyn Disk>) -> bool {
    if refuse_unless_blank(disk).await.is_err() {
        return false;
    }
    let blocks = disk.properties().size_bytes / BLOCK_SIZE as u64;
    let look = async |place: u64| {
        let offset = blocks * place / SAMPLED_BLOCKS * BLOCK_SIZE as u64;
        let block = disk.read(offset, AlignedBuf::zeroed(BLOCK_SIZE)).await;
        block.is_ok_and(|block| block.iter().all(|byte| *byte == 0))
    };
    join_all((0..SAMPLED_BLOCKS).map(look)).await.into_iter().all(|is_blank| is_blank)
}

/// The disks to erase, each once: those at the `listed` paths, and the pool's disks at optional ones. Also returns why listed ones are
/// left out: another disk may have taken a path.
#[expect(clippy::disallowed_methods, reason = "the service is stopped")]
pub(super) fn disks_to_erase(
    engine: &Engine,
    config: &Config,
    known: &RegistryContents,
    listed: &[PathBuf],
) -> (Vec<PathBuf>, Vec<Message>) {
    // The key file may have been destroyed first.
    let load = |key_file: Option<&Path>| Encryption::load(key_file, BufferPool::new(0)).ok();
    let encryption = load(config.pool.key_file.as_deref()).or_else(|| load(None));
    let is_ours = |path: &PathBuf| {
        let disk = gemel_disk::open(engine, path, &OpenOptions::default()).ok()?;
        let encryption = encryption.as_ref()?;
        match engine.block_on(encryption.open(disk)) {
            Ok(disk) => Some(engine.block_on(pool_of(&disk))?.to_string() == known.pool.as_ref()?.id),
            Err(Refusal::Locked(_)) if encryption.is_wanted() || known.optional.contains(path) => Some(false),
            Err(_) => None,
        }
    };
    let (mut seen, mut disks, mut left) = (BTreeSet::new(), Vec::new(), Vec::new());
    for path in listed.iter().chain(&known.optional) {
        if !seen.insert(path.canonicalize().unwrap_or_else(|_| path.clone())) {
            continue;
        }
        match (is_ours(path), listed.contains(path)) {
            (Some(true), _) | (None, true) => disks.push(path.clone()),
            (Some(false), true) => left.push(message!("erase-disk-foreign", path = path.display())),
            (_, false) => {}
        }
    }
    (disks, left)
}

/// Destroys the encryption headers of disks. Does nothing if any disk is in use. Returns the number of destroyed keys,
/// and the disks that need further action.
#[expect(clippy::disallowed_methods, reason = "the service is stopped")]
pub fn erase(engine: &Engine, paths: &[PathBuf]) -> Result<(usize, Vec<Message>), Message> {
    let (mut disks, mut left) = (Vec::new(), Vec::<Message>::new());
    for path in paths {
        match gemel_disk::open(engine, path, &OpenOptions::default()) {
            Ok(disk) => disks.push(disk),
            Err(error) if matches!(error.reason, OpenRefusal::InUse { .. } | OpenRefusal::Claimed) => {
                return Err(open_failed(&error));
            }
            Err(error) => left.push(open_failed(&error)),
        }
    }
    let mut erased = 0;
    for disk in disks {
        let path = &disk.properties().path;
        match engine.block_on(erase_disk(&disk)) {
            Ok((keys, rest)) => {
                erased += keys;
                left.extend(rest);
            }
            Err(error) => left.push(message!("pool-disk-problem", path, error)),
        }
    }
    Ok((erased, left))
}

/// Destroys the encryption header of a disk. Returns the number of destroyed keys, and why data may still be readable.
async fn erase_disk(disk: &Rc<dyn Disk>) -> Result<(usize, Option<Message>), DiskError> {
    let path = &disk.properties().path;
    let found = read_record(disk).await;
    if matches!(found, Ok(Err(RecordError::None))) {
        let is_blank = refuse_unless_blank(disk).await.is_ok();
        return Ok((0, (!is_blank).then(|| message!("erase-disk-unencrypted", path))));
    }
    let was_blank = found.is_ok_and(|found| found.is_ok_and(|found| found.record.was_blank));
    gemel_disk::encrypted::erase(disk).await?;
    Ok((1, (!was_blank).then(|| message!("erase-disk-has-old-data", path))))
}

/// A random nonce.
fn nonce() -> Result<[u8; 12], Refusal> {
    let mut nonce = [0; 12];
    getrandom::fill(&mut nonce).map_err(Refusal::Random)?;
    Ok(nonce)
}

/// How often the key file is checked.
const KEY_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How long to wait for a disk to write its header. The write continues after the timeout.
const REWRAP_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of blocks sampled to decide whether a disk was used.
const SAMPLED_BLOCKS: u64 = 128;

#[cfg(test)]
mod tests;
