//! Disk replacement: adding a new disk to an empty slot, tracking which of its columns are valid, and hot spares.
//!
//! A disk that has joined receives all new writes. Each older segment is *unproven* on it until the store has rebuilt
//! that segment (`store/rebuild`). An unproven column is neither read nor used to reconstruct another. While any
//! segment is unproven, the disk counts as missing. A tier with double parity rebuilds two disks at a time.
//!
//! A disk that still works is replaced without losing redundancy (`successor`). One that has failed is still read where parity is
//! not enough (`fallback`).
//!
//! `store` knows which segments are in use and what they hold, and sets the rebuild rate.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, select};

use crate::mutant::{self, Mutant};
use gemel_base::buffer::AlignedBuf;
use gemel_base::event::Severity;
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::{Disk, DiskError, DiskProperties};
use gemel_message::{Message, ToMessage, message};

use super::disks::Array;
use super::election::{OpenError, read_superblock, refuse_unless_blank};
use super::geometry::{MemberSet, Slot};
use super::layout::Tier;
use super::membership::OpenDisk;
use super::superblock::{Cause, PoolRecord, RebuildRecord, SUPERBLOCK_BYTES, Superblock, Uuid, copy_offset};

/// The unproven segments of the disks that are being rebuilt, and the spares.
#[derive(Default)]
pub(super) struct Replacement {
    /// Per segment: the disks on which it is unproven. Empty if no disk is being rebuilt.
    pub(super) unproven: RefCell<Vec<MemberSet>>,
    spares: RefCell<Vec<Spare>>,
}

/// A disk that is ready to replace a failed one.
#[derive(Clone)]
struct Spare {
    disk: Rc<dyn Disk>,
    uuid: Uuid,
    tier: Tier,
}

/// Why a disk cannot join the array. Except for `Disk` and `Array`, the disk was not modified.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ReplaceError {
    /// The slot is occupied.
    InUse(Slot),
    /// Another disk is being rebuilt.
    Rebuilding,
    /// Smaller than the others.
    TooSmall {
        path: String,
        bytes: u64,
        /// The minimum size.
        needed: u64,
    },
    NotBlank(Message),
    /// It can't be read or written.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The array is offline, or the disk failed while it joined.
    Array,
}

impl ToMessage for ReplaceError {
    fn to_message(&self) -> Message {
        match self {
            Self::InUse(slot) => message!("array-slot-in-use", slot = slot.0),
            Self::Rebuilding => message!("array-rebuild-in-progress"),
            Self::TooSmall { path, bytes, needed } => {
                message!("array-replacement-too-small", path, bytes, needed)
            }
            Self::NotBlank(text) => text.to_message(),
            Self::Disk(error) => error.to_message(),
            Self::Array => message!("array-disk-join-failed"),
        }
    }
}

impl Array {
    /// Adds a disk to an empty slot, with `uuid` as its identity. On completion the disk is in use but lacks older
    /// data, which the store rebuilds.
    ///
    /// Unless `overwrite_foreign` is set, the disk must be blank or a former member of this pool. In its own former slot, its
    /// segments stay readable until they are rebuilt.
    pub async fn replace(
        &self,
        slot: Slot,
        disk: Rc<dyn Disk>,
        uuid: Uuid,
        overwrite_foreign: bool,
    ) -> Result<(), ReplaceError> {
        let membership = self.membership();
        if !membership.record().vacant_slots().contains(slot) {
            return Err(ReplaceError::InUse(slot));
        }
        if !membership.record().may_rebuild(slot) {
            return Err(ReplaceError::Rebuilding);
        }
        self.refuse_unfit_for(self.tier_of_slot(slot), &disk, overwrite_foreign).await?;
        prepare(&disk, slot, uuid, membership.record()).await?;
        let path = disk.properties().path.clone();
        self.join(slot, OpenDisk::new(disk, 0), (uuid, 0)).await?;
        membership.emit(Severity::Info, "disk-joined", message!("array-disk-joined", path, slot = slot.0));
        Ok(())
    }

    /// The empty slots whose disks were only disconnected or timed out, and which of the two happened.
    pub fn awaited_slots(&self) -> Vec<(Slot, Cause)> {
        let record = self.membership().record();
        let awaited = record.exclusions().filter(|exclusion| exclusion.cause != Cause::Failed);
        awaited.map(|exclusion| (exclusion.slot, exclusion.cause)).collect()
    }

    /// Readmits the disk of one of [`Array::awaited_slots`] with its contents, so that the store rebuilds only what it missed.
    /// `has_through_batch` takes the root on that disk and returns the batch through which the disk has the log.
    /// Returns false and writes nothing for any other disk, including outdated copies of that one.
    pub async fn readmit(
        &self,
        disk: Rc<dyn Disk>,
        has_through_batch: impl FnOnce(&[u8]) -> u64,
    ) -> Result<bool, ReplaceError> {
        let Ok((found, copy)) = read_superblock(&disk).await? else { return Ok(false) };
        let (record, slot) = (self.membership().record(), found.slot);
        let Some(exclusion) = record.exclusions().find(|exclusion| exclusion.slot == slot) else {
            return Ok(false);
        };
        let uuid = found.disk();
        let is_same_disk = found.record.pool == record.pool
            && record.disks.get(slot.index()).is_some_and(|known| known.uuid == uuid)
            && found.record.generation >= exclusion.generation
            && disk.properties().size_bytes >= found.needed_bytes();
        let is_complete = !found.record.rebuilding().contains(slot) && !found.is_of_successor();
        if !is_same_disk || exclusion.cause == Cause::Failed || !is_complete {
            return Ok(false);
        }
        if !record.may_rebuild(slot) {
            return Err(ReplaceError::Rebuilding);
        }
        let path = disk.properties().path.clone();
        self.join(slot, OpenDisk::new(disk, copy), (uuid, has_through_batch(&found.record.root))).await?;
        let message = message!("array-disk-rejoined", path, slot = slot.0);
        self.membership().emit(Severity::Info, "disk-joined", message);
        Ok(true)
    }

    async fn join(&self, slot: Slot, disk: OpenDisk, contents: (Uuid, u64)) -> Result<(), ReplaceError> {
        let joined = || {
            self.set_unproven_on(slot, |segment| self.tier_of(segment) == self.tier_of_slot(slot));
            self.membership().watch(slot).reset_counts();
        };
        self.membership().join(slot, disk, contents, joined).await.map_err(|_| ReplaceError::Array)
    }

    /// Rejects a disk that is too small for `tier`, or holds data that must not be destroyed.
    pub async fn refuse_unfit_for(
        &self,
        tier: Tier,
        disk: &Rc<dyn Disk>,
        overwrite_foreign: bool,
    ) -> Result<(), ReplaceError> {
        let (path, bytes) = (disk.properties().path.clone(), disk.properties().size_bytes);
        let record = self.membership().record();
        let needed = record.needed_bytes(tier);
        if bytes < needed {
            return Err(ReplaceError::TooSmall { path, bytes, needed });
        }
        let was_ours =
            matches!(read_superblock(disk).await?, Ok((found, _)) if found.record.pool == record.pool);
        if was_ours || overwrite_foreign {
            return Ok(());
        }
        refuse_unless_blank(disk).await.map_err(|error| match error {
            OpenError::Disk(error) => ReplaceError::Disk(error),
            OpenError::NotBlank { path, reason } => {
                ReplaceError::NotBlank(message!("array-replacement-not-blank", path, reason))
            }
            other => ReplaceError::NotBlank(other.to_message()),
        })
    }

    /// Closes the disks that have left a slot, so that they can be opened again.
    pub fn let_go(&self, slot: Slot) {
        self.membership().let_go(slot);
    }

    /// Like [`Self::begin_replacement`] with a spare: the one at `path`, or else any. Returns false if there is none.
    /// The one at `path` may also take an empty slot, as in [`Self::replace`]. It stays a spare if only this slot cannot have it.
    pub async fn replace_with_spare(&self, slot: Slot, path: Option<&str>) -> Result<bool, ReplaceError> {
        let Some(spare) = self.take_spare(slot, path) else { return Ok(false) };
        let Spare { disk, uuid, tier } = spare.clone();
        let begun = match path.is_some() && !self.live().contains(slot) {
            true => self.replace(slot, disk, uuid, false).await,
            false => self.begin_replacement(slot, disk, uuid, false).await,
        };
        let is_usable = match begun {
            Err(ReplaceError::Rebuilding | ReplaceError::InUse(_)) => true,
            Err(ReplaceError::TooSmall { .. }) => tier != self.tier_of_slot(slot),
            _ => false,
        };
        if is_usable {
            self.replacement().spares.borrow_mut().push(spare);
            self.changed().notify();
        }
        begun.map(|()| true)
    }

    fn take_spare(&self, slot: Slot, path: Option<&str>) -> Option<Spare> {
        let mut spares = self.replacement().spares.borrow_mut();
        let last = spares.iter().rposition(|spare| match path {
            Some(path) => spare.disk.properties().path == path,
            None => spare.tier == self.tier_of_slot(slot),
        });
        match mutant::is(Mutant::SpareTwice) {
            true => spares.first().cloned(),
            false => last.map(|last| spares.remove(last)),
        }
    }

    /// Adds a hot spare for `tier`, which must be blank unless `overwrite_foreign` is set. Nothing is written to it until it is
    /// used. The spare added last is used first.
    pub async fn add_spare_for(
        &self,
        tier: Tier,
        disk: Rc<dyn Disk>,
        uuid: Uuid,
    ) -> Result<(), ReplaceError> {
        self.refuse_unfit_for(tier, &disk, false).await?;
        self.replacement().spares.borrow_mut().push(Spare { disk, uuid, tier });
        self.changed().notify();
        Ok(())
    }

    /// Whether a spare could take `slot`.
    pub fn has_spare_for(&self, slot: Slot) -> bool {
        self.replacement().spares.borrow().iter().any(|spare| spare.tier == self.tier_of_slot(slot))
    }

    /// The tier of the spare at `path`.
    pub fn tier_of_spare(&self, path: &str) -> Option<Tier> {
        let spares = self.replacement().spares.borrow();
        spares.iter().find(|spare| spare.disk.properties().path == path).map(|spare| spare.tier)
    }

    /// Reads the last block of each spare, and removes those that fail or hang.
    pub async fn check_spares(&self) {
        let spares = self.replacement().spares.borrow().clone();
        for Spare { disk, .. } in spares {
            let DiskProperties { path, size_bytes, .. } = disk.properties();
            let reading = disk.read(size_bytes - BLOCK_SIZE as u64, AlignedBuf::zeroed(BLOCK_SIZE));
            let read = select(reading, self.runtime().sleep(SPARE_TIMEOUT)).await;
            if !matches!(read, Either::Left((Ok(_), _))) && self.remove_spare(path) {
                self.membership().emit(
                    Severity::Warning,
                    "spare-unusable",
                    message!("array-spare-unreadable", path),
                );
            }
        }
    }

    /// Removes a spare. Returns whether there was one at `path`.
    pub fn remove_spare(&self, path: &str) -> bool {
        let mut spares = self.replacement().spares.borrow_mut();
        let before = spares.len();
        spares.retain(|spare| spare.disk.properties().path != path);
        spares.len() < before
    }

    pub fn spares(&self) -> Vec<DiskProperties> {
        let describe = |spare: &Spare| spare.disk.properties().clone();
        self.replacement().spares.borrow().iter().map(describe).collect()
    }

    /// Puts a spare into an empty slot. Returns whether it attempted to.
    pub(super) async fn use_spare(&self) -> bool {
        let record = self.membership().record();
        let empty = record.vacant_slots().difference(self.leaving());
        let slot = empty.iter().find(|slot| self.has_spare_for(*slot) && record.may_rebuild(*slot));
        let Some(slot) = slot.filter(|_| !self.is_offline()) else {
            return false;
        };
        let Some(spare) = self.take_spare(slot, None) else { return false };
        let path = spare.disk.properties().path.clone();
        match self.replace(slot, spare.disk, spare.uuid, false).await {
            Ok(()) => self.membership().emit(
                Severity::Warning,
                "spare-used",
                message!("array-spare-used", path, slot = slot.0),
            ),
            Err(error) => self.membership().emit(
                Severity::Warning,
                "spare-unusable",
                message!("array-spare-unusable", path, slot = slot.0, error),
            ),
        }
        true
    }
}

/// Writes a superblock of generation 0 to a disk that is about to join. It identifies the disk's pool but never wins an
/// election. Any previous superblock is erased.
async fn prepare(
    disk: &Rc<dyn Disk>,
    slot: Slot,
    uuid: Uuid,
    mut record: PoolRecord,
) -> Result<(), DiskError> {
    (record.generation, record.successor) = (0, None);
    record.disks[slot.index()].uuid = uuid;
    record.disks[slot.index()].member = true;
    record.rebuilding().iter().for_each(|other| record.set_rebuild(other, None));
    record.set_rebuild(
        slot,
        Some(RebuildRecord { slot, before_generation: u64::MAX, cursor: 0, has_through_batch: 0 }),
    );
    write_first_superblock(disk, slot, record).await
}

/// Makes `record` durable as copy 0 of a disk, and erases copy 1.
pub(super) async fn write_first_superblock(
    disk: &Rc<dyn Disk>,
    slot: Slot,
    record: PoolRecord,
) -> Result<(), DiskError> {
    let superblock = Superblock { slot, record }.encode().freeze();
    if !matches!(read_superblock(disk).await, Ok(Ok(_))) {
        // A superblock that is torn without its first sector looks like foreign data, which keeps the pool from opening.
        let mut start = AlignedBuf::zeroed(SUPERBLOCK_BYTES);
        start[..SECTOR_BYTES].copy_from_slice(&superblock[..SECTOR_BYTES]);
        disk.write(copy_offset(0), vec![start.freeze()]).await?;
        disk.flush().await?;
    }
    disk.write(copy_offset(1), vec![AlignedBuf::zeroed(SUPERBLOCK_BYTES).freeze()]).await?;
    disk.write(copy_offset(0), vec![superblock]).await?;
    disk.flush().await
}

const SECTOR_BYTES: usize = 512;
/// An idle hard disk may have to spin up.
const SPARE_TIMEOUT: Duration = Duration::from_secs(60);
