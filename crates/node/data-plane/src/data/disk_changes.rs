//! Disk administration while the pool is online: failing and replacing disks, spares, scrubs, and the rebuild priority.
//!
//! A path is added to the disk registry before its disk joins the pool, so that it is probed after a restart. A
//! rejected disk is not modified.

use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use super::discovery::open_failed;
use super::disk_pool::{DiskPool, note_disks};
use super::driver::DrivenDisk;
use super::new_pool;
use super::pool::PoolError;
use gemel_array::superblock::Uuid;
use gemel_array::{DiskState, DiskStatus, ReplaceError, Slot, Tier, pool_of};
use gemel_disk::encrypted::record::DATA_START;
use gemel_disk::{Disk, OpenOptions, Opened};
use gemel_message::{Message, ToMessage, message};
use gemel_node::disks::DiskChange;
use gemel_store::Store;

impl DiskPool {
    pub(super) async fn do_change(&self, change: DiskChange) -> Result<(), PoolError> {
        match change {
            DiskChange::Fail { disk, force } => self.fail(&disk, force).await,
            DiskChange::Retire { disk, reason, is_read } => self.retire(&disk, reason, is_read).await,
            DiskChange::Replace { disk, path, force } => self.replace(disk.as_deref(), path, force).await,
            DiskChange::AddSpare(path) => self.add_spare(path, None, false).await,
            DiskChange::RemoveSpare(path) => self.remove_spare(&path).await,
            DiskChange::SetPriority(priority) => {
                self.store.set_rebuild_priority(priority.into());
                self.registry
                    .change(|pages| pages.rebuild_priority = priority)
                    .await
                    .map_err(PoolError::Failed)
            }
            DiskChange::StartScrub => self.scrubber.start().await.map_err(PoolError::Failed),
            DiskChange::StopScrub => self.scrubber.stop().await.map_err(PoolError::Failed),
        }
    }

    fn find(&self, disk: &str) -> Result<DiskStatus, PoolError> {
        let is_it = |status: &DiskStatus| {
            status.uuid.to_string() == disk
                || status.slot.0.to_string() == disk
                || status.path.as_ref().is_some_and(|path| Path::new(path) == Path::new(disk))
        };
        let found = self.store.array().status().into_iter().find(is_it);
        found.ok_or_else(|| PoolError::NoSuchDisk(disk.to_owned()))
    }

    async fn fail(&self, disk: &str, force: bool) -> Result<(), PoolError> {
        let status = self.find(disk)?;
        let array = self.store.array();
        let reason = message!("disk-reason-failed-by-administrator");
        let failed = if force {
            array.fail_regardless(status.slot, reason).await
        } else {
            array.fail(status.slot, reason).await
        };
        failed.or_else(|_| {
            if force {
                return Ok(()); // the pool is offline, as requested
            }
            Err(message!("disk-fail-without-redundancy", disk).into())
        })
    }

    async fn retire(&self, disk: &str, reason: Message, is_read: bool) -> Result<(), PoolError> {
        let slot = self.find(disk)?.slot;
        let retired = match is_read {
            _ if self.store.array().tier_of_slot(slot) == Tier::Fast
                && !self.store.array().has_spare_for(slot) =>
            {
                Err(gemel_array::ArrayError::Offline)
            }
            true => self.store.retire_disk(slot, reason).await,
            false => self.store.array().fail(slot, reason).await,
        };
        retired.map_err(|_| message!("disk-still-needed", disk).into())
    }

    async fn replace(&self, disk: Option<&str>, path: PathBuf, force: bool) -> Result<(), PoolError> {
        let array = self.store.array();
        let slot = match disk {
            Some(disk) => self.find(disk)?.slot,
            None => self.empty_slot()?,
        };
        if array.live().contains(slot) {
            self.replace_online(slot, &path, force).await?;
        } else {
            // The path may hold the original disk again, or a different one.
            array.let_go(slot);
            let is_known = self.configured.contains(&path) || self.registry.pages().disks.contains(&path);
            if !(is_known && self.discovery.readmit(&self.store, &path).await) {
                self.join(slot, &path, force).await?;
            }
        }
        // This makes the old path optional: it may be used for something else by the next start.
        self.registry
            .change(|pages| note_disks(array, &self.configured, pages))
            .await
            .map_err(PoolError::Failed)
    }

    /// Replaces a working disk with the one at `path`. The old disk is still read until the rebuild is complete.
    async fn replace_online(&self, slot: Slot, path: &Path, force: bool) -> Result<(), PoolError> {
        let array = self.store.array();
        if !array.is_whole() {
            return Err(message!("disk-replace-while-degraded").into());
        }
        let new = path.display().to_string();
        self.add_spare(path.to_owned(), Some(array.tier_of_slot(slot)), force).await?;
        let refused = match array.try_spare(&new).await {
            Err(error) => Some(message!("disk-replacement-not-writable", new, error)),
            Ok(()) => {
                let reason = message!("disk-reason-replaced-by-administrator");
                let retired = self.store.retire_disk(slot, reason).await;
                retired.is_err().then(|| message!("disk-replace-still-needed"))
            }
        };
        if let Some(refused) = refused {
            self.remove_spare(path).await?;
            return Err(refused.into());
        }
        for _ in 0..JOIN_TIMEOUT.as_millis() / POLL_INTERVAL.as_millis() {
            if array.status().iter().any(|disk| disk.slot == slot && disk.path.as_ref() == Some(&new)) {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(message!("disk-replacement-did-not-join", new).into())
    }

    /// Adds the disk at `path` to an empty slot. The path stays in the registry unless the disk is rejected, because
    /// the contents of a rejected disk would prevent the node from starting.
    async fn join(&self, slot: Slot, path: &Path, force: bool) -> Result<(), PoolError> {
        let (disk, uuid) =
            (self.open_disk(path, Some(self.store.array().tier_of_slot(slot)), force).await?, new_uuid()?);
        let is_encrypted = disk.properties().is_encrypted;
        let is_in = |paths: &[PathBuf]| paths.iter().any(|known| known == path);
        let known = self.registry.pages();
        let (is_known, was_spare) = (is_in(&self.configured) || is_in(&known.disks), is_in(&known.spares));
        let written = self.registry.change(|pages| {
            pages.spares.retain(|spare| spare != path);
            pages.optional.retain(|optional| optional != path);
            pages.disks.extend((!is_known).then(|| path.to_owned()));
        });
        written.await.map_err(PoolError::Failed)?;
        let Err(error) = self.store.array().replace(slot, disk, uuid, force).await else { return Ok(()) };
        // A disk that failed while joining has this pool's superblock, and the other disks may list it as a member.
        if !matches!(error, ReplaceError::Array) {
            let forgotten = self.registry.change(|pages| {
                pages.disks.retain(|disk| is_known || disk != path);
                pages.spares.extend(was_spare.then(|| path.to_owned()));
            });
            forgotten.await.map_err(PoolError::Failed)?;
        }
        Err(with_hint(&error, is_encrypted))
    }

    fn empty_slot(&self) -> Result<Slot, PoolError> {
        let status = self.store.array().status();
        let is_empty = |status: &&DiskStatus| matches!(status.state, DiskState::Failed | DiskState::Missing);
        let slot = status.iter().find(is_empty).map(|status| status.slot);
        slot.ok_or_else(|| message!("pool-no-empty-slot").into())
    }

    /// Adds a spare for `tier`, or for the tier that it suits.
    async fn add_spare(&self, path: PathBuf, tier: Option<Tier>, force: bool) -> Result<(), PoolError> {
        let disk = self.open_disk(&path, tier, force).await?;
        let tier = tier.unwrap_or_else(|| tier_for_spare(&self.store, &disk));
        let is_encrypted = disk.properties().is_encrypted;
        // Record it first: a spare can join the pool at any time.
        let written = self.registry.change(|pages| {
            pages.spares.retain(|spare| *spare != path);
            pages.spares.push(path.clone());
        });
        written.await.map_err(PoolError::Failed)?;
        let added = self.store.array().add_spare_for(tier, disk, new_uuid()?, force).await;
        if added.is_err() {
            let forgotten = self.registry.change(|pages| pages.spares.retain(|spare| *spare != path)).await;
            forgotten.map_err(PoolError::Failed)?;
        }
        added.map_err(|error| with_hint(&error, is_encrypted))
    }

    async fn remove_spare(&self, path: &Path) -> Result<(), PoolError> {
        let was_kept = self.store.array().remove_spare(&path.display().to_string());
        let members = self.store.array().status().into_iter().filter_map(|disk| disk.path);
        if !was_kept && members.map(PathBuf::from).any(|member| member == path) {
            return Err(message!("disk-is-not-a-spare", path = path.display()).into());
        }
        let was_known = self.registry.pages().spares.iter().any(|spare| spare == path);
        if !was_kept && !was_known {
            return Err(PoolError::NoSuchDisk(path.display().to_string()));
        }
        self.registry
            .change(|pages| pages.spares.retain(|spare| spare != path))
            .await
            .map_err(PoolError::Failed)
    }

    /// Opens a disk that is to join the pool, and wipes the signatures of other software if it fits.
    async fn open_disk(
        &self,
        path: &Path,
        tier: Option<Tier>,
        force: bool,
    ) -> Result<Rc<dyn Disk>, PoolError> {
        let (disk, has_contents) = self.open_unchanged(path, force).await?;
        if has_contents {
            let tier = tier.unwrap_or_else(|| tier_for_spare(&self.store, &disk));
            let fits = self.store.array().refuse_unfit_for(tier, &disk, force).await;
            fits.map_err(|error| with_hint(&error, disk.properties().is_encrypted))?;
            new_pool::wipe_signatures(&disk.properties().path)?;
        }
        Ok(disk)
    }

    /// Opens a disk that is to join the pool, without writing to it. Also returns whether it has contents, which only
    /// `force` allows.
    pub(super) async fn open_unchanged(
        &self,
        path: &Path,
        force: bool,
    ) -> Result<(Rc<dyn Disk>, bool), PoolError> {
        let at = path.to_owned();
        // Opening must not block this thread: it waits for a claimed device, and takes minutes if the adapter is
        // recovering.
        let opened = tokio::task::spawn_blocking(move || Opened::open(&at, &OpenOptions::default())).await;
        let opened = opened.map_err(|error| message!("pool-disk-problem", path = path.display(), error))?;
        let opened = opened.map_err(|error| open_failed(&error))?;
        let disk = opened.carried_by(&self.discovery.engine);
        let disk: Rc<dyn Disk> = Rc::new(DrivenDisk::new(disk, self.discovery.kick.clone()));
        let array = self.store.array();
        let former_pool = match self.encryption.open(disk.clone()).await {
            Ok(unlocked) => pool_of(&unlocked).await,
            Err(_) => None,
        };
        let contents = match former_pool == Some(array.pool()) {
            true => None,
            false => new_pool::contents(&disk, &self.encryption).await,
        };
        if let Some(contents) = contents.as_ref().filter(|_| !force) {
            return Err(message!("disk-needs-force", contents).into());
        }
        let opened = self.encryption.open_new(disk, Some(array.pool()), force).await;
        Ok((opened.map_err(|refusal| refusal.to_message())?, contents.is_some()))
    }
}

/// The tier that a spare is for: the fast one if it fits only there, or if it is an SSD beside hard disks.
pub(super) fn tier_for_spare(store: &Store, disk: &Rc<dyn Disk>) -> Tier {
    let (array, path) = (store.array(), Path::new(&disk.properties().path));
    let fits =
        |tier| array.segment_count(tier) > 0 && disk.properties().size_bytes >= array.needed_bytes(tier);
    let is_device = std::fs::metadata(path).is_ok_and(|found| found.file_type().is_block_device());
    let is_flash = store.has_hard_disks() && is_device && !gemel_disk::is_rotational(path);
    if fits(Tier::Fast) && (is_flash || !fits(Tier::Capacity)) { Tier::Fast } else { Tier::Capacity }
}

/// Maximum time for a disk to join the pool.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Explains why a disk was rejected. In a pool that was created unencrypted, a disk of equal size may be too small once
/// it is encrypted.
pub(super) fn with_hint(error: &ReplaceError, is_encrypted: bool) -> PoolError {
    match error {
        ReplaceError::TooSmall { path, bytes, needed } if is_encrypted => {
            let bytes = bytes + DATA_START;
            message!("disk-too-small-for-encryption", path, bytes, needed, header = DATA_START).into()
        }
        _ => error.to_message().into(),
    }
}

pub(super) fn new_uuid() -> Result<Uuid, PoolError> {
    let mut uuid = [0; 16];
    getrandom::fill(&mut uuid).map_err(|error| message!("pool-no-random-bytes", error))?;
    Ok(Uuid(uuid))
}
