//! Disk administration while the pool is online: failing and replacing disks, spares, scrubs, and the rebuild priority.
//!
//! A path is added to the disk registry before its disk joins the pool, so that it is probed after a restart. A
//! rejected disk is not modified.

use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use super::blocking;
use super::discovery::{let_go_of, open_failed};
use super::disk_pool::{DiskPool, note_disks};
use super::encryption::Refusal;
use super::new_pool;
use gemel_array::superblock::Uuid;
use gemel_array::{DiskState, DiskStatus, ReplaceError, Slot, Tier, pool_of};
use gemel_disk::encrypted::record::DATA_START;
use gemel_disk::{Disk, DiskProperties};
use gemel_message::{Message, ToMessage, message};
use gemel_node::disks::DiskChange;
use gemel_node::disks::Upkeep;
use gemel_node::engine::EngineError;
use gemel_store::Store;

/// A disk that an administrator has offered. Nothing was written to it.
pub(super) struct Offered {
    plain: Rc<dyn Disk>,
    /// If it has been in this pool: the disk as the pool has used it.
    unlocked: Option<Rc<dyn Disk>>,
    /// The same with its slot, unless that has been removed.
    former: Option<(Slot, Rc<dyn Disk>)>,
    /// Whether it has other contents, which only `force` allows.
    pub(super) has_contents: bool,
}

impl DiskPool {
    pub(super) async fn do_change(&self, change: DiskChange) -> Result<(), EngineError> {
        match change {
            DiskChange::Fail { disk, force } => self.fail(&disk, force).await,
            DiskChange::Retire { disk, reason, is_read } => self.retire(&disk, reason, is_read).await,
            DiskChange::Replace { disk: Some(disk), path, .. } if path.as_os_str().is_empty() => {
                self.cancel_replacement(&disk).await
            }
            DiskChange::Replace { disk, path, force } => self.replace(disk.as_deref(), path, force).await,
            DiskChange::Spare { path, is_kept: true } => self.add_spare(path).await,
            DiskChange::Spare { path, is_kept: false } => self.remove_spare(&path).await,
        }
    }

    pub(super) async fn change_upkeep(&self, wanted: Upkeep) -> Result<(), EngineError> {
        if wanted.compresses {
            self.store.begin_compressing();
        }
        if let Some(priority) = wanted.rebuild_priority {
            self.store.set_rebuild_priority(priority);
            self.registry.change(|pages| pages.rebuild_priority = priority).await?;
        }
        match wanted.scrubs {
            Some(true) => Ok(self.scrubber.start().await?),
            Some(false) => Ok(self.scrubber.stop().await?),
            None => Ok(()),
        }
    }

    /// Refuses what [`Self::change_disks`] would, as far as that is known without writing.
    pub(super) async fn check_disks(&self, change: &DiskChange) -> Result<(), EngineError> {
        let array = self.store.array();
        match change {
            DiskChange::Fail { disk, force: false }
                if array.needed_disks().contains(self.find(disk)?.slot) =>
            {
                Err(message!("disk-fail-without-redundancy", disk).into())
            }
            DiskChange::Replace { disk, path, force } if !path.as_os_str().is_empty() => {
                let slot = disk.as_deref().map(|disk| self.find(disk)).transpose()?.map(|status| status.slot);
                slot.filter(|slot| array.live().contains(*slot))
                    .map_or(Ok(()), |slot| self.check_replaceable(slot))?;
                let tier = slot.or(self.empty_slots().first().copied()).map(|slot| array.tier_of_slot(slot));
                if let Some(DiskProperties { path, size_bytes: bytes, is_encrypted, .. }) =
                    self.spare_at(path).await
                {
                    let needed = array.needed_bytes(tier.ok_or_else(no_slot)?);
                    let refusal = ReplaceError::TooSmall { path, bytes, needed };
                    return if bytes < needed { Err(with_hint(&refusal, is_encrypted)) } else { Ok(()) };
                }
                let (is_former, own) = self.check_offered(path, tier, *force).await?;
                // Without a slot, a disk that is needed takes its own, or is only read.
                self.refuse_needed(path, own.filter(|_| slot.is_some() && !*force), slot)?;
                if tier.is_some() || is_former { Ok(()) } else { Err(no_slot()) }
            }
            DiskChange::Spare { path, is_kept: true } => {
                let (_, own) = self.check_offered(path, None, false).await?;
                self.refuse_needed(path, own, own)
            }
            DiskChange::Spare { path, is_kept: false } => self.check_spare(path),
            _ => Ok(()),
        }
    }

    /// Refuses a disk that could not join this tier, or the one that it suits. Returns whether it has been in this pool, and
    /// in which slot.
    async fn check_offered(
        &self,
        path: &Path,
        tier: Option<Tier>,
        force: bool,
    ) -> Result<(bool, Option<Slot>), EngineError> {
        let array = self.store.array();
        let left = array.status().into_iter().filter(|disk| !array.live().contains(disk.slot));
        let held =
            Vec::from_iter(left.filter_map(|disk| Some((disk.slot, disk.path?))).chain(array.former_disks()));
        for (slot, held) in held {
            if blocking::is_same_file(Path::new(&held), path).await {
                return Ok((true, Some(slot)));
            }
        }
        let (disk, own, _) = self.examine(path, force).await?;
        let tier = match tier {
            Some(tier) => tier,
            None => tier_for_spare(&self.store, &disk).await,
        };
        array.refuse_unfit_for(tier, &disk, true).await.map_err(|error| with_hint(&error, false))?;
        Ok(match own {
            Some(own) => (true, array.former_slot(&own).await),
            None => (false, None),
        })
    }

    /// Refuses to overwrite a disk that has held the slot `own`, and may have data that the pool lacks. It keeps that data only if
    /// `slot` is its own, and empty.
    fn refuse_needed(&self, path: &Path, own: Option<Slot>, slot: Option<Slot>) -> Result<(), EngineError> {
        let keeps_data =
            |former_slot: Slot| slot == Some(former_slot) && !self.store.array().live().contains(former_slot);
        if own.is_some_and(|former_slot| self.may_need_former(former_slot) && !keeps_data(former_slot)) {
            let contents = message!("disk-may-have-lost-data", path = path.display());
            return Err(message!("disk-needs-force", contents).into());
        }
        Ok(())
    }

    /// Whether a former disk of `slot` may have data that the pool has lost, or that a rebuild is going to lack.
    fn may_need_former(&self, slot: Slot) -> bool {
        let array = self.store.array();
        let is_whole = array.live().difference(array.rebuilding()).contains(slot);
        if is_whole { !self.damage.report().is_empty() } else { self.has_damage() }
    }

    fn check_replaceable(&self, slot: Slot) -> Result<(), EngineError> {
        let array = self.store.array();
        if let Some(other) = array.successor_status().filter(|_| array.is_replacing()) {
            return Err(message!("disk-replacement-in-progress", slot = other.slot.0).into());
        }
        if !array.can_be_replaced(slot) {
            return Err(message!("disk-cannot-be-replaced-now", slot = slot.0).into());
        }
        Ok(())
    }

    fn check_spare(&self, path: &Path) -> Result<(), EngineError> {
        let array = self.store.array();
        let is_kept = array.spares().iter().any(|spare| Path::new(&spare.path) == path);
        let mut members =
            array.status().into_iter().chain(array.successor_status()).filter_map(|disk| disk.path);
        if !is_kept && members.any(|member| Path::new(&member) == path) {
            return Err(message!("disk-is-not-a-spare", path = path.display()).into());
        }
        match is_kept || self.registry.pages().spares.iter().any(|spare| spare == path) {
            true => Ok(()),
            false => Err(EngineError::NoSuchDisk(path.display().to_string())),
        }
    }

    fn empty_slots(&self) -> Vec<Slot> {
        let is_empty = |status: &DiskStatus| matches!(status.state, DiskState::Failed | DiskState::Missing);
        self.store.array().status().into_iter().filter(is_empty).map(|status| status.slot).collect()
    }

    fn find(&self, disk: &str) -> Result<DiskStatus, EngineError> {
        let is_it = |status: &DiskStatus| {
            status.uuid.to_string() == disk
                || status.slot.0.to_string() == disk
                || status.path.as_ref().is_some_and(|path| Path::new(path) == Path::new(disk))
        };
        let array = self.store.array();
        let found = array.status().into_iter().chain(array.successor_status()).find(is_it);
        found.ok_or_else(|| EngineError::NoSuchDisk(disk.to_owned()))
    }

    /// Ends the replacement whose new disk is `disk`. This never fails a member.
    async fn cancel_replacement(&self, disk: &str) -> Result<(), EngineError> {
        let cancelled = self.store.array().cancel_replacement(self.find(disk)?.uuid).await;
        match cancelled.map_err(|error| error.to_message())? {
            true => Ok(()),
            false => Err(message!("disk-replacement-is-over", disk).into()),
        }
    }

    async fn fail(&self, disk: &str, force: bool) -> Result<(), EngineError> {
        let status = self.find(disk)?;
        let array = self.store.array();
        if array.successor_status().is_some_and(|successor| successor.uuid == status.uuid) {
            return self.cancel_replacement(disk).await;
        }
        let (reason, was_offline) =
            (message!("disk-reason-failed-by-administrator"), self.store.is_offline());
        let failed = if force {
            array.fail_regardless(status.slot, reason).await
        } else {
            array.fail(status.slot, reason).await
        };
        failed.or_else(|_| {
            if force {
                self.is_stopped_on_request.update(|is_stopped| is_stopped || !was_offline);
                return Ok(());
            }
            Err(message!("disk-fail-without-redundancy", disk).into())
        })
    }

    /// Has a spare replace a failing disk. If that `is_read`, it stays a member until the spare is complete.
    async fn retire(&self, disk: &str, reason: Message, is_read: bool) -> Result<(), EngineError> {
        let (array, slot) = (self.store.array(), self.find(disk)?.slot);
        let is_retired = match is_read {
            true => array.replace_with_spare(slot, None).await.map_err(|error| error.to_message())?,
            false if !array.has_spare_for(slot) => false,
            false => array.fail(slot, reason).await.is_ok(),
        };
        if is_retired { Ok(()) } else { Err(message!("disk-still-needed", disk).into()) }
    }

    async fn replace(&self, disk: Option<&str>, path: PathBuf, force: bool) -> Result<(), EngineError> {
        let array = self.store.array();
        let slot = disk.map(|disk| self.find(disk)).transpose()?.map(|status| status.slot);
        let is_known = self.configured.contains(&path) || self.registry.pages().disks.contains(&path);
        match (slot, self.spare_at(&path).await) {
            (_, Some(spare)) => self.replace_with_spare(slot, spare.path).await?,
            (Some(slot), None) if array.live().contains(slot) => {
                self.replace_online(slot, &path, force).await?
            }
            // The path may hold the original disk again, or a different one.
            _ if is_known && self.discovery.readmit(&self.store, &path).await == Some(true) => {}
            _ => self.add(slot, &path, force).await?,
        }
        // This makes the old path optional: it may be used for something else by the next start.
        self.registry
            .change(|pages| note_disks(array, &self.configured, pages))
            .await
            .map_err(EngineError::Failed)
    }

    /// The spare that `path` leads to.
    async fn spare_at(&self, path: &Path) -> Option<DiskProperties> {
        let spares = self.store.array().spares();
        let paths = Vec::from_iter(spares.iter().map(|spare| spare.path.clone()));
        let own = blocking::find_same(paths, path).await?;
        spares.into_iter().find(|spare| spare.path == own)
    }

    /// Has a spare of either tier take `slot`, or any empty one.
    async fn replace_with_spare(&self, slot: Option<Slot>, spare: String) -> Result<(), EngineError> {
        let array = self.store.array();
        let slot = slot.or(self.empty_slots().first().copied()).ok_or_else(no_slot)?;
        if array.live().contains(slot) {
            self.check_replaceable(slot)?;
        }
        let begun = array.replace_with_spare(slot, Some(&spare)).await;
        let has_begun = begun.map_err(|error| self.refusal_of(Path::new(&spare), error))?;
        if has_begun { Ok(()) } else { Err(EngineError::NoSuchDisk(spare)) }
    }

    fn refusal_of(&self, new: &Path, error: ReplaceError) -> EngineError {
        match error {
            ReplaceError::Disk(error) => {
                message!("disk-replacement-not-writable", new = new.display(), error).into()
            }
            error => with_hint(&error, self.encryption.is_wanted()),
        }
    }

    /// Begins to replace a working disk with the new disk at `path`.
    async fn replace_online(&self, slot: Slot, path: &Path, force: bool) -> Result<(), EngineError> {
        let array = self.store.array();
        self.check_replaceable(slot)?;
        let offered = self.open_offered(path, force).await?;
        let (disk, uuid) = (self.open_disk(offered, slot, force).await?, new_uuid()?);
        self.registry.change(|pages| pages.make_optional(path)).await?;
        array.begin_replacement(slot, disk, uuid, force).await.map_err(|error| self.refusal_of(path, error))
    }

    /// Adds a disk to `slot`, or to any empty one. A disk that was in the pool prefers its own, where it still has data.
    async fn add(&self, slot: Option<Slot>, path: &Path, force: bool) -> Result<(), EngineError> {
        let (array, empty) = (self.store.array(), self.empty_slots());
        let offered = self.open_offered(path, force).await;
        let former = offered.as_ref().ok().and_then(|offered| offered.former.clone());
        let own = former
            .as_ref()
            .map(|(former_slot, _)| *former_slot)
            .filter(|former_slot| empty.contains(former_slot));
        // In another slot, it would lose data that the pool may lack.
        let is_needed =
            !force && former.as_ref().is_some_and(|(former_slot, _)| self.may_need_former(*former_slot));
        match (slot.or(own).or(empty.first().copied().filter(|_| !is_needed)), former) {
            (Some(slot), _) => self.join(slot, path, offered?, force).await,
            (None, Some((own, disk))) if array.rebuilding().contains(own) || self.has_damage() => {
                self.read_former(own, disk);
                Ok(())
            }
            (None, _) => Err(no_slot()),
        }
    }

    /// Whether the pool has data that it cannot read, or a disk with errors.
    fn has_damage(&self) -> bool {
        !self.damage.report().is_empty()
            || self.store.array().status().iter().any(|disk| disk.read_errors > 0)
    }

    /// Repairs what parity cannot from a disk whose slot another has taken. The disk is read until the end of the rebuild and of
    /// a scrub.
    fn read_former(&self, slot: Slot, disk: Rc<dyn Disk>) {
        let (array, scrubber, registry) =
            (self.store.array().clone(), self.scrubber.clone(), self.registry.clone());
        array.add_former_disk(slot, disk.clone());
        gemel_threads::spawn_local(async move {
            array.changed().until(|| !array.rebuilding().contains(slot) || array.is_offline()).await;
            let path = disk.properties().path.clone();
            array.let_go_of(&path);
            array.add_former_disk(slot, disk);
            if let Err(error) = scrubber.stop().await.and(scrubber.start().await) {
                tracing::warn!(%error, path, "cannot start the scrub that reads the former disk");
                return;
            }
            while registry.pages().scrub.is_running && !array.is_offline() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            array.let_go_of(&path);
        });
    }

    /// Adds the disk at `path` to an empty slot. The path stays in the registry unless the disk is rejected, because
    /// the contents of a rejected disk would prevent the node from starting.
    async fn join(&self, slot: Slot, path: &Path, offered: Offered, force: bool) -> Result<(), EngineError> {
        let (disk, uuid) = (self.open_disk(offered, slot, force).await?, new_uuid()?);
        let is_encrypted = disk.properties().is_encrypted;
        let is_in = |paths: &[PathBuf]| paths.iter().any(|known| known == path);
        let known = self.registry.pages();
        let (is_known, was_spare) = (is_in(&self.configured) || is_in(&known.disks), is_in(&known.spares));
        let written = self.registry.change(|pages| {
            pages.spares.retain(|spare| spare != path);
            pages.optional.retain(|optional| optional != path);
            pages.disks.extend((!is_known).then(|| path.to_owned()));
        });
        written.await?;
        let Err(error) = self.store.array().replace(slot, disk, uuid, force).await else { return Ok(()) };
        // A disk that failed while joining has this pool's superblock, and the other disks may list it as a member.
        if !matches!(error, ReplaceError::Array) {
            let forgotten = self.registry.change(|pages| {
                pages.disks.retain(|disk| is_known || disk != path);
                pages.spares.extend(was_spare.then(|| path.to_owned()));
            });
            forgotten.await?;
        }
        Err(with_hint(&error, is_encrypted))
    }

    /// Adds a spare for the tier that it suits.
    async fn add_spare(&self, path: PathBuf) -> Result<(), EngineError> {
        let disk = self.open_spare(&path).await?;
        let tier = tier_for_spare(&self.store, &disk).await;
        let is_encrypted = disk.properties().is_encrypted;
        // Record it first: a spare can join the pool at any time.
        let written = self.registry.change(|pages| {
            pages.spares.retain(|spare| *spare != path);
            pages.spares.push(path.clone());
        });
        written.await?;
        let added = self.store.array().add_spare_for(tier, disk, new_uuid()?).await;
        if added.is_err() {
            let forgotten = self.registry.change(|pages| pages.spares.retain(|spare| *spare != path)).await;
            forgotten?;
        }
        added.map_err(|error| with_hint(&error, is_encrypted))
    }

    /// Opens a disk that is to be a spare, without writing to it.
    pub(super) async fn open_spare(&self, path: &Path) -> Result<Rc<dyn Disk>, EngineError> {
        let offered = self.open_offered(path, false).await?;
        // It would take its own slot at once if that is empty.
        let own = offered.former.as_ref().map(|(former_slot, _)| *former_slot);
        self.refuse_needed(path, own, own)?;
        // A new data key would reach the header only when the spare joins, so changes of the pool key would pass it by.
        if let Some(unlocked) = offered.unlocked.clone().filter(|disk| disk.properties().is_encrypted) {
            return Ok(unlocked);
        }
        self.ready_to_join(offered, own, false).await
    }

    async fn remove_spare(&self, path: &Path) -> Result<(), EngineError> {
        self.check_spare(path)?;
        self.store.array().remove_spare(&path.display().to_string());
        self.registry
            .change(|pages| pages.spares.retain(|spare| spare != path))
            .await
            .map_err(EngineError::Failed)
    }

    /// Prepares a disk for a slot, and wipes the signatures of other software if it fits.
    async fn open_disk(
        &self,
        offered: Offered,
        slot: Slot,
        force: bool,
    ) -> Result<Rc<dyn Disk>, EngineError> {
        let (array, has_contents) = (self.store.array(), offered.has_contents);
        let disk = self.ready_to_join(offered, Some(slot), force).await?;
        if has_contents {
            let fits = array.refuse_unfit_for(array.tier_of_slot(slot), &disk, force).await;
            fits.map_err(|error| with_hint(&error, disk.properties().is_encrypted))?;
            new_pool::wipe_signatures(&disk.properties().path).await?;
        }
        Ok(disk)
    }

    /// Opens a disk that is to join the pool, without writing to it.
    pub(super) async fn open_offered(&self, path: &Path, force: bool) -> Result<Offered, EngineError> {
        let array = self.store.array();
        let_go_of(array, path).await;
        let (plain, unlocked, has_contents) = self.examine(path, force).await?;
        let former = match unlocked.clone() {
            Some(unlocked) => array.keep_if_former(&unlocked).await.map(|slot| (slot, unlocked)),
            None => None,
        };
        Ok(Offered { plain, unlocked, former, has_contents })
    }

    /// Refuses another path to a working member or a spare. The claim on a disk covers only one of its paths.
    async fn refuse_second_name(&self, path: &Path) -> Result<(), EngineError> {
        let (array, empty) = (self.store.array(), self.empty_slots());
        let members = array.status().into_iter().filter(|disk| !empty.contains(&disk.slot));
        let used = members.chain(array.successor_status()).filter_map(|disk| disk.path);
        match blocking::find_same_disk(used.chain(array.spares().into_iter().map(|spare| spare.path)), path)
            .await
        {
            Some(other) if !blocking::is_same_file(other.as_ref(), path).await => {
                Err(message!("format-disk-twice", path = path.display(), other).into())
            }
            _ => Ok(()),
        }
    }

    /// Returns the disk, the same unlocked if it has been in this pool, and whether it has other contents.
    async fn examine(
        &self,
        path: &Path,
        force: bool,
    ) -> Result<(Rc<dyn Disk>, Option<Rc<dyn Disk>>, bool), EngineError> {
        let plain = self.discovery.driven(blocking::open(path).await.map_err(|error| open_failed(&error))?);
        self.refuse_second_name(path).await?;
        if blocking::is_read_only(path).await {
            return Err(message!(
                "pool-disk-problem",
                path = path.display(),
                error = message!("disk-write-protected")
            )
            .into());
        }
        let opened = self.encryption.open(plain.clone()).await;
        // The reason is worded for a member of the pool that keeps the node from starting.
        if matches!(opened, Err(Refusal::Locked(_))) && !force {
            let contents = message!("disk-is-locked", path = path.display());
            return Err(message!("disk-needs-force", contents).into());
        }
        if let Ok(unlocked) = opened
            && pool_of(&unlocked).await == Some(self.store.array().pool())
        {
            return Ok((plain, Some(unlocked), false));
        }
        match new_pool::contents(&plain, &self.encryption).await {
            Some(contents) if !force => Err(message!("disk-needs-force", contents).into()),
            contents => Ok((plain, None, contents.is_some())),
        }
    }

    /// The disk as the pool is to use it, with a new key if there is a pool key. A disk that returns to its own empty slot keeps its
    /// key, and so its data. An unencrypted one stays so, because a rebuild does not overwrite all of its data.
    pub(super) async fn ready_to_join(
        &self,
        Offered { plain, former, .. }: Offered,
        slot: Option<Slot>,
        force: bool,
    ) -> Result<Rc<dyn Disk>, EngineError> {
        let array = self.store.array();
        let own = former.as_ref().map(|(former_slot, _)| *former_slot).filter(|_| !force);
        self.refuse_needed(Path::new(&plain.properties().path), own, slot)?;
        if let Some((former_slot, disk)) = former {
            if slot == Some(former_slot) && !array.live().contains(former_slot) {
                return Ok(disk);
            }
            if self.encryption.is_wanted() && !disk.properties().is_encrypted && !force {
                return Err(message!("disk-holds-plain-data", path = disk.properties().path).into());
            }
        }
        let opened = self.encryption.open_new(plain, Some(array.pool()), force).await;
        Ok(opened.map_err(|refusal| refusal.to_message())?)
    }
}

fn no_slot() -> EngineError {
    message!("pool-no-empty-slot").into()
}

/// The tier that a spare is for: the fast one if it fits only there, or if it is an SSD beside hard disks.
pub(super) async fn tier_for_spare(store: &Store, disk: &Rc<dyn Disk>) -> Tier {
    let (array, path) = (store.array(), Path::new(&disk.properties().path));
    let fits =
        |tier| array.segment_count(tier) > 0 && disk.properties().size_bytes >= array.needed_bytes(tier);
    let is_device = blocking::metadata(path).await.is_some_and(|found| found.file_type().is_block_device());
    let is_flash = store.has_hard_disks() && is_device && !blocking::is_rotational(path).await;
    if fits(Tier::Fast) && (is_flash || !fits(Tier::Capacity)) { Tier::Fast } else { Tier::Capacity }
}

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Explains why a disk was rejected. In a pool that was created unencrypted, a disk of equal size may be too small once
/// it is encrypted.
pub(super) fn with_hint(error: &ReplaceError, is_encrypted: bool) -> EngineError {
    match error {
        ReplaceError::TooSmall { path, bytes, needed } if is_encrypted => {
            let bytes = bytes + DATA_START;
            message!("disk-too-small-for-encryption", path, bytes, needed, header = DATA_START).into()
        }
        _ => error.to_message().into(),
    }
}

pub(super) fn new_uuid() -> Result<Uuid, EngineError> {
    let mut uuid = [0; 16];
    getrandom::fill(&mut uuid).map_err(|error| message!("pool-no-random-bytes", error))?;
    Ok(Uuid(uuid))
}
