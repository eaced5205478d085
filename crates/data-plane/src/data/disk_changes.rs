//! What an administrator does with disks while the pool serves: take one out, put another one in its place, keep
//! spares, scrub, and say how fast to rebuild.
//!
//! A path is written in the node's book before the disk at it joins, so that it is looked at after a restart. A disk
//! that is refused is left as it was.

use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use super::disk_pool::DiskPool;
use super::driver::DrivenDisk;
use super::new_pool;
use super::pool::PoolError;
use gemel_array::superblock::Uuid;
use gemel_array::{DiskState, DiskStatus, ReplaceError, Slot, pool_of};
use gemel_disk::encrypted::record::DATA_START;
use gemel_disk::{Disk, OpenOptions, Opened};
use gemel_node::disks::DiskChange;

impl DiskPool {
    pub(super) async fn do_change(&self, change: DiskChange) -> Result<(), PoolError> {
        match change {
            DiskChange::Fail { disk, force } => self.fail(&disk, force).await,
            DiskChange::Retire { disk, reason, is_read } => self.retire(&disk, &reason, is_read).await,
            DiskChange::Replace { disk, path, force } => self.replace(disk.as_deref(), path, force).await,
            DiskChange::AddSpare(path) => self.add_spare(path, false).await,
            DiskChange::RemoveSpare(path) => self.remove_spare(&path).await,
            DiskChange::SetPriority(priority) => {
                self.store.set_rebuild_priority(priority.into());
                self.book.change(|pages| pages.rebuild_priority = priority).await.map_err(PoolError::Failed)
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
        let reason = "it was failed by the administrator";
        let failed = if force {
            array.fail_regardless(status.slot, reason).await
        } else {
            array.fail(status.slot, reason).await
        };
        failed.or_else(|_| {
            if force {
                return Ok(()); // the pool is offline, as was wanted
            }
            Err(PoolError::Failed(format!(
                "the pool cannot do without disk {disk}: it has no redundancy left, and would go out of service. To do \
                 it all the same, give --confirm {disk}"
            )))
        })
    }

    async fn retire(&self, disk: &str, reason: &str, is_read: bool) -> Result<(), PoolError> {
        let slot = self.find(disk)?.slot;
        let retired = match is_read {
            true => self.store.retire_disk(slot, reason).await,
            false => self.store.array().fail(slot, reason).await,
        };
        retired
            .map_err(|_| PoolError::Failed(format!("the pool cannot do without disk {disk} at the moment")))
    }

    async fn replace(&self, disk: Option<&str>, path: PathBuf, force: bool) -> Result<(), PoolError> {
        let array = self.store.array();
        let slot = match disk {
            Some(disk) => self.find(disk)?.slot,
            None => self.empty_place()?,
        };
        let before = array.status()[slot.index()].path.clone().map(PathBuf::from);
        if array.live().contains(slot) {
            self.change_over(slot, &path, force).await?;
        } else {
            // The disk that left may come back at its path, or another one be there now.
            array.let_go(slot);
            let is_known = self.configured.contains(&path) || self.book.pages().disks.contains(&path);
            if !(is_known && self.discovery.readmit(&self.store, &path).await) {
                self.join(slot, &path, force).await?;
            }
        }
        // It may belong to somebody else when this is looked at again.
        if let Some(before) = before.filter(|before| *before != path) {
            let forgotten = self.book.change(|pages| pages.disks.retain(|known| *known != before)).await;
            forgotten.map_err(PoolError::Failed)?;
            if self.configured.contains(&before) {
                self.events.info(
                    "disk-configuration",
                    format!(
                        "disk {} was replaced by {}: write the new path in the place of the old one in pool.disks in the \
                         configuration of this node, of which alone a new pool would be made",
                        before.display(),
                        path.display()
                    ),
                    &[],
                );
            }
        }
        Ok(())
    }

    /// Puts the disk at a path into the place of one that works, which is read until the new one has everything.
    async fn change_over(&self, slot: Slot, path: &Path, force: bool) -> Result<(), PoolError> {
        let array = self.store.array();
        if !array.is_whole() {
            return Err(PoolError::Failed(
                "disks of this pool are missing or being rebuilt: one that works is replaced when that is over (`gemel disk list` \
                 shows how far it is)"
                    .to_owned(),
            ));
        }
        let new = path.display().to_string();
        self.add_spare(path.to_owned(), force).await?;
        let refused = match array.try_spare(&new).await {
            Err(error) => Some(format!("disk {new} takes no data ({error}): nothing was changed")),
            Ok(()) => {
                let retired = self.store.retire_disk(slot, "it was replaced by the administrator").await;
                let text =
                    || "the pool cannot do without that disk at the moment: nothing was changed".to_owned();
                retired.is_err().then(text)
            }
        };
        if let Some(refused) = refused {
            self.remove_spare(path).await?;
            return Err(PoolError::Failed(refused));
        }
        for _ in 0..JOINING.as_millis() / BETWEEN_LOOKS.as_millis() {
            if array.status()[slot.index()].path.as_ref() == Some(&new) {
                return Ok(());
            }
            tokio::time::sleep(BETWEEN_LOOKS).await;
        }
        Err(PoolError::Failed(format!(
            "disk {new} has not taken the place: `gemel event list` says why. The old one is out of service; to have it back: gemel \
             disk add PATH"
        )))
    }

    /// Puts the disk at a path into an empty place. A path is looked at after a restart unless its disk was refused: what
    /// is on that one would keep the node from starting.
    async fn join(&self, slot: Slot, path: &Path, force: bool) -> Result<(), PoolError> {
        let (disk, uuid) = (self.open_disk(path, force).await?, new_uuid()?);
        let is_encrypted = disk.properties().is_encrypted;
        let is_in = |paths: &[PathBuf]| paths.iter().any(|known| known == path);
        let known = self.book.pages();
        let (is_known, was_spare) = (is_in(&self.configured) || is_in(&known.disks), is_in(&known.spares));
        let written = self.book.change(|pages| {
            pages.spares.retain(|spare| spare != path);
            pages.disks.extend((!is_known).then(|| path.to_owned()));
        });
        written.await.map_err(PoolError::Failed)?;
        let Err(error) = self.store.array().replace(slot, disk, uuid, force).await else { return Ok(()) };
        // One that failed while it joined has this pool's superblock, and may be a member by what the others say.
        if !matches!(error, ReplaceError::Array) {
            let forgotten = self.book.change(|pages| {
                pages.disks.retain(|disk| is_known || disk != path);
                pages.spares.extend(was_spare.then(|| path.to_owned()));
            });
            forgotten.await.map_err(PoolError::Failed)?;
        }
        Err(with_hint(&error, is_encrypted))
    }

    fn empty_place(&self) -> Result<Slot, PoolError> {
        let status = self.store.array().status();
        let is_empty = |status: &&DiskStatus| matches!(status.state, DiskState::Failed | DiskState::Missing);
        status.iter().find(is_empty).map(|status| status.slot).ok_or_else(|| {
            PoolError::Failed(
                "all places of the pool are taken; `gemel disk spare add` keeps a disk for the next one that fails"
                    .to_owned(),
            )
        })
    }

    async fn add_spare(&self, path: PathBuf, force: bool) -> Result<(), PoolError> {
        let disk = self.open_disk(&path, force).await?;
        let is_encrypted = disk.properties().is_encrypted;
        // Written down first: from the moment that it is a spare it may join.
        let written = self.book.change(|pages| {
            pages.spares.retain(|spare| *spare != path);
            pages.spares.push(path.clone());
        });
        written.await.map_err(PoolError::Failed)?;
        let added = self.store.array().add_spare(disk, new_uuid()?, force).await;
        if added.is_err() {
            let forgotten = self.book.change(|pages| pages.spares.retain(|spare| *spare != path)).await;
            forgotten.map_err(PoolError::Failed)?;
        }
        added.map_err(|error| with_hint(&error, is_encrypted))
    }

    async fn remove_spare(&self, path: &Path) -> Result<(), PoolError> {
        let was_kept = self.store.array().remove_spare(&path.display().to_string());
        let members = self.store.array().status().into_iter().filter_map(|disk| disk.path);
        if !was_kept && members.map(PathBuf::from).any(|member| member == path) {
            return Err(PoolError::Failed(format!(
                "disk {0} is no spare: it belongs to the pool. To take it out of service: gemel disk fail {0}",
                path.display()
            )));
        }
        let was_known = self.book.pages().spares.iter().any(|spare| spare == path);
        if !was_kept && !was_known {
            return Err(PoolError::NoSuchDisk(path.display().to_string()));
        }
        self.book.change(|pages| pages.spares.retain(|spare| spare != path)).await.map_err(PoolError::Failed)
    }

    async fn open_disk(&self, path: &Path, force: bool) -> Result<Rc<dyn Disk>, PoolError> {
        let at = path.to_owned();
        // A claimed device is waited for, and one behind an adapter that recovers takes minutes: this thread has to serve.
        let opened = tokio::task::spawn_blocking(move || Opened::open(&at, &OpenOptions::default())).await;
        let opened =
            opened.map_err(|error| PoolError::Failed(format!("disk {}: {error}", path.display())))?;
        let opened = opened.map_err(|error| PoolError::Failed(format!("disk {error}")))?;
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
            return Err(PoolError::Failed(format!("{contents}; to destroy what is on it, use --force")));
        }
        let opened = self.encryption.open_new(disk, Some(array.pool()), force).await;
        let disk = opened.map_err(|refusal| PoolError::Failed(refusal.to_string()))?;
        if contents.is_some() {
            let fits = array.refuse_unfit(&disk, force).await;
            fits.map_err(|error| with_hint(&error, disk.properties().is_encrypted))?;
            new_pool::wipe_signatures(&disk.properties().path).map_err(PoolError::Failed)?;
        }
        Ok(disk)
    }
}

/// Longest that a disk takes to join.
const JOINING: Duration = Duration::from_secs(10);
const BETWEEN_LOOKS: Duration = Duration::from_millis(20);

fn failed(error: &ReplaceError) -> PoolError {
    PoolError::Failed(error.to_string())
}

/// Why a disk was not taken; in a pool that began in the clear one of equal size may be too small for its encryption.
fn with_hint(error: &ReplaceError, is_encrypted: bool) -> PoolError {
    match error {
        ReplaceError::TooSmall { path, bytes, needed } if is_encrypted => PoolError::Failed(format!(
            "disk {path} has {} bytes, and the pool's disks hold {needed}, besides the {DATA_START} that encryption takes: \
             it is too small. Take one that is larger",
            bytes + DATA_START
        )),
        _ => failed(error),
    }
}

pub(super) fn new_uuid() -> Result<Uuid, PoolError> {
    let mut uuid = [0; 16];
    getrandom::fill(&mut uuid)
        .map_err(|error| PoolError::Failed(format!("the system gives no random bytes: {error}")))?;
    Ok(Uuid(uuid))
}
