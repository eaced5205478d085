//! Replaces a working disk. The old disk stays a full member until its *successor* has all of its data.
//!
//! The successor gets every write to the slot, and the store copies the older segments to it as in a rebuild. One superblock
//! generation then puts it into the slot. If the old disk fails earlier, the successor takes the slot as a disk that is being
//! rebuilt, with the segments that it has.
//!
//! Invariants:
//! - The pool never needs the successor. Whatever happens to it, the members and their redundancy stay the same.
//! - A write that the successor has missed is acknowledged only when a durable generation records its failure.

use std::rc::Rc;

use bytes::Bytes;
use futures::future::{Either, select};

use gemel_base::event::Severity;
use gemel_disk::{Disk, DiskErrorKind, DiskFuture, DiskProperties, Operation};
use gemel_message::{Message, ToMessage, message};

use super::disks::{Array, ArrayError};
use super::geometry::Slot;
use super::membership::{Membership, OpenDisk};
use super::replacement::{ReplaceError, write_first_superblock};
use super::superblock::{
    Cause, DiskRecord, PoolRecord, RebuildRecord, Successor, Superblock, Uuid, copy_offset,
};
use super::watch::IoTracker;
use crate::mutant::{self, Mutant};

/// A successor that gets every write.
pub(super) struct OpenSuccessor {
    pub(super) slot: Slot,
    pub(super) uuid: Uuid,
    pub(super) open: OpenDisk,
    pub(super) watch: IoTracker,
}

impl Array {
    /// Begins to replace the working disk in `slot` with `disk`, whose identity is `uuid`. Unless `overwrite_foreign` is set,
    /// the disk must be blank or a former member of this pool.
    pub async fn begin_replacement(
        &self,
        slot: Slot,
        disk: Rc<dyn Disk>,
        uuid: Uuid,
        overwrite_foreign: bool,
    ) -> Result<(), ReplaceError> {
        let (membership, tier) = (self.membership(), self.tier_of_slot(slot));
        let may_begin = || self.can_be_replaced(slot) && membership.successor().is_none();
        if !may_begin() {
            return Err(ReplaceError::Rebuilding);
        }
        self.refuse_unfit_for(tier, &disk, overwrite_foreign).await?;
        let progress = RebuildRecord { slot, before_generation: u64::MAX, cursor: 0, has_through_batch: 0 };
        let successor = Successor { uuid, progress, failure: None };
        let first = Superblock::of_successor(PoolRecord { generation: 0, ..membership.record() }, successor);
        write_first_superblock(&disk, slot, first.record).await?;
        let (path, size_bytes) = (disk.properties().path.clone(), disk.properties().size_bytes);
        if !may_begin() {
            return Err(ReplaceError::Rebuilding);
        }
        self.set_unproven_on(slot, |segment| self.tier_of(segment) == tier);
        membership.open_successor(successor, OpenDisk::new(disk, 0));
        let begin = |record: &mut PoolRecord| {
            // Another commit may have come first.
            let is_whole = record.members().difference(record.rebuilding()).contains(slot);
            if is_whole && size_bytes >= record.needed_bytes(tier) {
                record.successor = Some(successor);
            }
        };
        let committed = membership.commit_confirmed(begin).await;
        let has_begun = membership.with_record(|record| {
            record.active_successor().is_some_and(|successor| successor.uuid == uuid)
                || record.disks[slot.index()].uuid == uuid
        });
        if committed.is_err() || !has_begun {
            membership.successor.borrow_mut().take_if(|open| open.uuid == uuid);
            return Err(ReplaceError::Array);
        }
        let message = message!("array-replacement-started", path, slot = slot.0, old = membership.path(slot));
        membership.emit(Severity::Info, "disk-joined", message);
        Ok(())
    }

    /// Whether a slot has a disk with all of its data, and stays in the pool.
    pub fn can_be_replaced(&self, slot: Slot) -> bool {
        self.membership().fully_rebuilt().difference(self.leaving()).contains(slot)
    }

    /// Ends the replacement for which `uuid` is the successor, also one that has failed. Returns false if the disk has taken its
    /// slot by now.
    pub async fn cancel_replacement(&self, uuid: Uuid) -> Result<bool, ArrayError> {
        let membership = self.membership();
        let cancel =
            |record: &mut PoolRecord| _ = record.successor.take_if(|successor| successor.uuid == uuid);
        membership.commit_confirmed(cancel).await?;
        if membership.successor.borrow_mut().take_if(|open| open.uuid == uuid).is_some() {
            membership.left.notify();
        }
        self.changed().notify();
        Ok(membership.with_record(|record| record.disks.iter().all(|disk| disk.uuid != uuid)))
    }

    /// Gives the successor its slot if the old disk has failed. Returns whether it did.
    pub(super) async fn promote_early(&self) -> bool {
        let is_due = |open: &Rc<OpenSuccessor>| {
            !self.live().contains(open.slot)
                && self.membership().with_record(|record| record.may_rebuild(open.slot))
        };
        let Some(open) = self.membership().successor().filter(is_due) else { return false };
        self.membership().promote(open.uuid, false).await.unwrap_or(false)
    }
}

impl Membership {
    /// The successor, unless it has failed.
    #[inline]
    pub(super) fn successor(&self) -> Option<Rc<OpenSuccessor>> {
        self.successor.borrow().clone()
    }

    pub(super) fn open_successor(&self, Successor { uuid, progress, .. }: Successor, open: OpenDisk) {
        self.state.borrow_mut().successor_reason = None;
        let open = OpenSuccessor { slot: progress.slot, uuid, open, watch: IoTracker::default() };
        self.successor.replace(Some(Rc::new(open)));
    }

    /// Whether the successor has failed, and no generation says so yet.
    #[inline]
    pub(super) fn is_successor_failing(&self) -> bool {
        self.with_record(|record| record.active_successor().is_some())
            && self.successor.borrow().is_none()
            && !mutant::is(Mutant::SuccessorFailureNotRecorded)
    }

    /// Awaits an operation on a successor. Returns `None` if that fails, which ends the replacement, or if the disk leaves first.
    pub(super) async fn on_successor<T>(
        &self,
        successor: &OpenSuccessor,
        kind: Operation,
        mut operation: DiskFuture<T>,
    ) -> Option<T> {
        let OpenSuccessor { slot, uuid, watch, .. } = successor;
        // It may take its slot meanwhile.
        let is_member =
            || self.is_live(*slot) && self.with_record(|record| record.disks[slot.index()].uuid == *uuid);
        let outstanding = watch.begin(kind, self.runtime.now());
        let result = loop {
            let left = self.left.wait();
            if self.is_offline() || self.successor().is_none_or(|open| open.uuid != *uuid) && !is_member() {
                break None;
            }
            if let Either::Left((result, _)) = select(&mut operation, left).await {
                break Some(result);
            }
        };
        outstanding.end(self.runtime.now());
        result?
            .inspect_err(|error| match kind {
                Operation::Discard => {}
                _ if is_member() => self.disk_error(*slot, error),
                _ if error.kind == DiskErrorKind::Gone => {
                    self.fail_successor(*uuid, Cause::Absent, error.to_message())
                }
                _ => self.fail_successor(*uuid, Cause::Failed, error.to_message()),
            })
            .ok()
    }

    /// Writes to a successor.
    pub(super) async fn write_on(&self, successor: &OpenSuccessor, offset: u64, data: Vec<Bytes>) {
        if !self.check_size(successor, offset + data.iter().map(|piece| piece.len() as u64).sum::<u64>()) {
            return;
        }
        self.on_successor(successor, Operation::Write, successor.open.disk.write(offset, data)).await;
        // In case it has taken its slot meanwhile, the next flush of the slot must not be skipped either.
        [&successor.watch, self.watch(successor.slot)]
            .iter()
            .for_each(|watch| watch.written.update(|count| count + 1));
    }

    /// Whether a successor has `needed` bytes. If not, an expansion has overtaken its start, and the replacement ends.
    fn check_size(&self, successor: &OpenSuccessor, needed: u64) -> bool {
        let DiskProperties { path, size_bytes: bytes, .. } = successor.open.disk.properties();
        if *bytes < needed {
            let reason = message!("array-disk-too-small", path, bytes = *bytes, needed);
            self.fail_successor(successor.uuid, Cause::Failed, reason);
        }
        *bytes >= needed
    }

    /// Makes the completed writes to the successor durable, if there is one.
    pub(super) async fn flush_successor(&self) {
        let Some(successor) = self.successor().filter(|_| !mutant::is(Mutant::SuccessorNotFlushed)) else {
            return;
        };
        let (watch, covered) = (&successor.watch, Some(successor.watch.written.get()));
        if watch.flushed.get() != covered
            && self.on_successor(&successor, Operation::Flush, successor.open.disk.flush()).await.is_some()
        {
            watch.flushed.update(|flushed| flushed.max(covered));
        }
    }

    /// Makes a superblock durable on a successor, in place of the older copy. Returns whether that has succeeded.
    pub(super) async fn write_to_successor(&self, successor: &OpenSuccessor, superblock: Superblock) -> bool {
        let OpenDisk { disk, newest_copy, is_flushed, .. } = &successor.open;
        let flush = async || self.on_successor(successor, Operation::Flush, disk.flush()).await.is_some();
        let (copy, bytes) = (1 - newest_copy.get(), vec![superblock.encode().freeze()]);
        let is_written = (is_flushed.replace(true) || flush().await)
            && self
                .on_successor(successor, Operation::Write, disk.write(copy_offset(copy), bytes))
                .await
                .is_some()
            && flush().await;
        if is_written {
            newest_copy.set(copy);
        }
        is_written
    }

    /// Ends the replacement for which `uuid` is the successor.
    pub(super) fn fail_successor(&self, uuid: Uuid, cause: Cause, reason: Message) {
        let Some(failed) = self.successor.borrow_mut().take_if(|open| open.uuid == uuid) else { return };
        self.report_failed_successor(failed.slot, &failed.open.disk.properties().path, cause, reason);
        self.left.notify();
        self.changed().notify();
    }

    pub(super) fn report_failed_successor(&self, slot: Slot, path: &str, cause: Cause, reason: Message) {
        let message =
            message!("array-replacement-failed", path, slot = slot.0, old = self.path(slot), reason);
        self.state.borrow_mut().successor_reason = Some((cause, reason));
        self.emit(Severity::Warning, "disk-failed", message);
    }

    /// Puts the successor `uuid` into its slot. Unless it `is_complete`, the slot must be empty, and its rebuild goes on. Returns
    /// whether it has taken the slot.
    ///
    /// Both disks get every write until the new generation is durable, so either generation may win after a power failure.
    pub(super) async fn promote(&self, uuid: Uuid, is_complete: bool) -> Result<bool, ArrayError> {
        let lock = self.lock_when_settled().await?;
        let Some(successor) = self.successor().filter(|open| open.uuid == uuid) else { return Ok(false) };
        let (slot, (mut record, _)) = (successor.slot, self.next_record(None));
        if !self.check_size(&successor, record.needed_bytes(record.layout.tier_of_slot(slot))) {
            return Ok(false);
        }
        let may_join = is_complete || !record.members().contains(slot) && record.may_rebuild(slot);
        let Some(Successor { progress, .. }) =
            record.successor.take().filter(|successor| may_join && successor.uuid == uuid)
        else {
            return Ok(false);
        };
        record.disks[slot.index()] = DiskRecord { uuid, member: true };
        record.set_rebuild(slot, (!is_complete).then_some(progress));
        record.forget_exclusion(slot);
        // The other members come first, as in `join`. The old disk would take itself for the new one.
        self.write_superblocks(self.live().without(slot), &record).await;
        self.write_to_successor(&successor, Superblock { slot, record: record.clone() }).await;
        let is_promoted = !self.is_offline() && self.successor.borrow_mut().take().is_some();
        if is_promoted {
            self.disks.borrow_mut()[slot.index()] = Some(successor.open.clone());
            let mut state = self.state.borrow_mut();
            (state.record, state.failing, state.reasons[slot.index()]) =
                (record, state.failing.without(slot), None);
            let watch = self.watch(slot);
            watch.occupant.update(|occupant| occupant + 1);
            watch.reset_counts();
            self.left.notify();
        }
        drop(lock);
        self.changed().notify();
        // This confirms the new generation, or overrides it.
        self.commit_change(|_| {}).await?;
        Ok(is_promoted)
    }
}
