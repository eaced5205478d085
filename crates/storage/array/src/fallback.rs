//! Reads what parity cannot give from the other disks that have held a slot.
//!
//! A disk that has failed keeps its old segments, and so does one that is being rebuilt in its own former slot. A successor has
//! those that were copied to it. Nothing tells which of their rows are current, so they are only a last resort, and the store
//! verifies every block. They get no I/O otherwise.

use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, select};

use gemel_disk::{Disk, DiskErrorKind, DiskFuture};

use super::disks::{Array, ArrayError};
use super::election::read_superblock;
use super::geometry::{SegmentIndex, Slot};
use crate::mutant::{self, Mutant};

impl Array {
    /// The same array, but reading a segment from other disks where its slots have any. Try each in turn where parity has not
    /// been enough. Writes still go to the members.
    pub fn fallbacks(&self, segment: SegmentIndex) -> impl Iterator<Item = Self> + use<> {
        let slots = self.slots(self.tier_of(segment)).iter();
        let count = slots.map(|slot| self.other_disks(slot, segment).len()).max().unwrap_or(0);
        let together = (0..FIRST_SINGLE).take(count);
        let singly = (FIRST_SINGLE..=u8::MAX).take(self.former_of_whole_slots().len());
        let (array, is_read) = (self.clone(), !mutant::is(Mutant::FormerDiskNotRead));
        together.chain(singly).filter(move |_| is_read).map(move |index| array.with_fallback(index))
    }

    /// Whether this is one of the [`Self::fallbacks`], and reads the column from another disk than the member.
    pub fn is_fallback_for(&self, slot: Slot, segment: SegmentIndex) -> bool {
        self.fallback_disk(slot, segment).is_some()
    }

    /// The slot that `disk` has held in this pool, if any.
    pub async fn former_slot(&self, disk: &Rc<dyn Disk>) -> Option<Slot> {
        let (found, _) = read_superblock(disk).await.ok()?.ok()?;
        let is_ours = (found.record.pool, found.record.log_key) == (self.pool(), self.log_key());
        (is_ours && self.all_slots().contains(found.slot)).then_some(found.slot)
    }

    /// Keeps a disk that has held `slot` as a fallback, until the slot's rebuild is complete. It is never written.
    pub fn add_former_disk(&self, slot: Slot, disk: Rc<dyn Disk>) {
        let mut former = self.membership().former.borrow_mut();
        former.retain(|(_, other)| other.properties().path != disk.properties().path);
        former.push((slot, disk));
    }

    /// Like [`Self::former_slot`], and keeps the disk as a fallback if its slot lacks data. A disk that was closed to be offered
    /// again then stays a fallback, even if it is refused.
    pub async fn keep_if_former(&self, disk: &Rc<dyn Disk>) -> Option<Slot> {
        let slot = self.former_slot(disk).await?;
        if !self.membership().fully_rebuilt().contains(slot) {
            self.add_former_disk(slot, disk.clone());
        }
        Some(slot)
    }

    /// The slots and paths of the disks that are kept as fallbacks.
    pub fn former_disks(&self) -> Vec<(Slot, String)> {
        let former = self.membership().former.borrow();
        former.iter().map(|(slot, disk)| (*slot, disk.properties().path.clone())).collect()
    }

    /// Whether a slot counts as complete, and a disk that has held it before is kept.
    pub(super) fn has_former_disk(&self, slot: Slot) -> bool {
        self.former_of_whole_slots().iter().any(|(former_slot, _)| *former_slot == slot)
    }

    /// Closes the disk at `path` if it has left the pool, so that it can be opened again.
    pub fn let_go_of(&self, path: &str) {
        let membership = self.membership();
        membership.former.borrow_mut().retain(|(_, disk)| disk.properties().path != path);
        let empty = self.all_slots().difference(membership.with_record(|record| record.members()));
        for slot in empty.iter() {
            membership.disks.borrow_mut()[slot.index()].take_if(|open| open.disk.properties().path == path);
        }
    }

    /// The disk from which this array reads a column in place of the member.
    #[inline]
    pub(super) fn fallback_disk(&self, slot: Slot, segment: SegmentIndex) -> Option<Rc<dyn Disk>> {
        let index = self.fallback()?;
        let disk = match index.checked_sub(FIRST_SINGLE) {
            None => self.other_disks(slot, segment).into_iter().nth(index.into())?,
            Some(single) => {
                self.former_of_whole_slots()
                    .into_iter()
                    .nth(single.into())
                    .filter(|(former_slot, _)| *former_slot == slot)?
                    .1
            }
        };
        // The pool may have grown since the disk has left.
        (self.offset(segment, self.geometry().rows - 1) < disk.properties().size_bytes).then_some(disk)
    }

    /// The former disks of slots whose members should have all data, newest first. They may be long outdated, and would then spoil
    /// the rows that other fallbacks complete. So each is tried alone.
    fn former_of_whole_slots(&self) -> Vec<(Slot, Rc<dyn Disk>)> {
        let (former, whole) = (self.membership().former.borrow(), self.membership().fully_rebuilt());
        former.iter().rev().filter(|(slot, _)| whole.contains(*slot)).cloned().collect()
    }

    /// The disks that may have a column, other than a member that is known to. The likeliest comes first.
    fn other_disks(&self, slot: Slot, segment: SegmentIndex) -> Vec<Rc<dyn Disk>> {
        let membership = self.membership();
        let has_it = !self.unproven_on(segment).contains(slot);
        let successor = membership.successor().filter(|open| open.slot == slot && has_it);
        let (former, is_whole) = (membership.former.borrow(), membership.fully_rebuilt().contains(slot));
        let former = former
            .iter()
            .rev()
            .filter(|(former_slot, _)| *former_slot == slot && !is_whole)
            .map(|(_, disk)| disk.clone());
        let unproven = membership.disk(slot).filter(|_| self.lacks(slot, segment));
        successor.map(|open| open.open.disk.clone()).into_iter().chain(former).chain(unproven).collect()
    }

    pub(super) async fn read_fallback<T>(
        &self,
        disk: Rc<dyn Disk>,
        reading: DiskFuture<T>,
    ) -> Result<T, ArrayError> {
        match select(reading, self.runtime().sleep(READ_TIMEOUT)).await {
            Either::Left((Ok(read), _)) => return Ok(read),
            Either::Left((Err(error), _))
                if matches!(error.kind, DiskErrorKind::Io(_) | DiskErrorKind::Short) => {}
            // It was removed or hangs. Do not wait for it again.
            _ => self.membership().former.borrow_mut().retain(|(_, other)| !Rc::ptr_eq(other, &disk)),
        }
        Err(ArrayError::Unreadable)
    }
}

/// The index of the first fallback that replaces a single member.
const FIRST_SINGLE: u8 = 128;
/// Longer than a hard disk's error recovery.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
