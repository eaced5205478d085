//! Commits superblock generations. Each is durable on every live member before the next is built.

use bytes::Bytes;
use futures::future::{join, join_all};

use gemel_disk::{DiskError, DiskErrorKind, Operation};
use gemel_message::Message;

use super::disks::ArrayError;
use super::geometry::{MemberSet, Slot};
use super::membership::Membership;
use super::superblock::{Cause, Exclusion, PoolRecord, Superblock, copy_offset};
use crate::mutant::{self, Mutant};

impl Membership {
    /// Takes the lock of commits, at an instant when no member is failing.
    pub(super) async fn lock_when_settled(&self) -> Result<futures::lock::MutexGuard<'_, ()>, ArrayError> {
        // Another disk may fail while this waits for the lock.
        loop {
            self.settled().await?;
            let lock = self.committing.lock().await;
            if self.failing() == MemberSet::EMPTY || mutant::is(Mutant::AcknowledgeBeforeExclusion) {
                return Ok(lock);
            }
        }
    }

    /// Whether [`Self::settled`] would succeed at once.
    pub(super) fn is_settled(&self) -> bool {
        self.failing() == MemberSet::EMPTY && !self.is_successor_failing() && !self.is_offline()
    }

    /// Returns when every exclusion is durable, and so is the failure of a successor. A write that such a disk missed may be
    /// acknowledged only after this.
    pub(super) async fn settled(&self) -> Result<(), ArrayError> {
        while !mutant::is(Mutant::AcknowledgeBeforeExclusion)
            && (self.failing() != MemberSet::EMPTY || self.is_successor_failing())
        {
            self.commit_change(|_| {}).await?;
        }
        if self.is_offline() { Err(ArrayError::Offline) } else { Ok(()) }
    }

    /// Commits a change, and then a generation which records that every member has it. From then on a copy of a member
    /// from before the change is recognized as stale.
    pub(super) async fn commit_confirmed(&self, change: impl Fn(&mut PoolRecord)) -> Result<(), ArrayError> {
        self.commit_change(change).await?;
        self.commit_change(|_| {}).await
    }

    /// Commits a new generation to every live member. It applies `change` and excludes the members that are failing by
    /// then.
    pub(super) async fn commit_change(&self, change: impl Fn(&mut PoolRecord)) -> Result<(), ArrayError> {
        let _one_at_a_time = self.committing.lock().await;
        loop {
            if self.is_offline() {
                return Err(ArrayError::Offline);
            }
            let (record, excluded) = self.next_record(Some(&change));
            let complete = self.write_superblocks(record.members(), &record).await;
            if complete && !self.is_offline() {
                let mut state = self.state.borrow_mut();
                state.confirmed = record.generation;
                state.record = record;
                state.failing = state.failing.difference(excluded);
                drop(state);
                self.changed().notify();
                return Ok(());
            }
        }
    }

    /// The next record, with `change` applied, and the members that it newly excludes.
    pub(super) fn next_record(&self, change: Option<&dyn Fn(&mut PoolRecord)>) -> (PoolRecord, MemberSet) {
        let mut state = self.state.borrow_mut();
        state.attempted += 1;
        let excluded = state.failing;
        let mut record = state.record.clone();
        record.generation = state.attempted;
        record.confirmed_generation = state.confirmed;
        for slot in excluded.iter() {
            let (cause, reason) =
                state.reasons[slot.index()].clone().unwrap_or((Cause::Failed, Message::default()));
            // A disk that was still being rebuilt lacks older data too, not only later writes.
            let cause = if record.rebuilding().contains(slot) { Cause::Failed } else { cause };
            record.exclude(Exclusion {
                slot,
                cause,
                generation: state.confirmed,
                reason: reason.to_string(),
            });
        }
        if let Some(change) = change {
            change(&mut record);
        }
        if let Some(own) = &mut record.successor
            && self.successor().is_none_or(|open| open.uuid != own.uuid)
        {
            own.failure
                .get_or_insert(state.successor_reason.as_ref().map_or(Cause::Absent, |(cause, _)| *cause));
        }
        (record, excluded)
    }

    /// Makes `record` durable on `targets` and on its successor, and fails any disk that returns an error. Returns whether all
    /// succeeded.
    pub(super) async fn write_superblocks(&self, targets: MemberSet, record: &PoolRecord) -> bool {
        let write = async |slot| {
            let written = self.write_superblock(slot, record).await;
            // Fail it immediately, without waiting for the other disks: a failed flush may have dropped log writes, and
            // the log's own next flush would succeed.
            written.unwrap_or_else(|error| {
                self.disk_error(slot, &error);
                false
            })
        };
        let on_successor = async {
            let (Some(open), Some(own)) = (self.successor(), record.active_successor()) else { return true };
            open.uuid != own.uuid
                || self.write_to_successor(&open, Superblock::of_successor(record.clone(), own)).await
        };
        let (members, successor) = join(join_all(targets.iter().map(write)), on_successor).await;
        successor && members.into_iter().all(|is_written| is_written)
    }

    /// Overwrites the older copy on the disk, whatever the generation, so the newest copy survives until this one is
    /// complete. Returns false if the disk was failed in the meantime.
    pub(super) async fn write_superblock(&self, slot: Slot, record: &PoolRecord) -> Result<bool, DiskError> {
        let Some(member) = self.open_disk(slot) else { return Ok(true) };
        if !member.is_flushed.get() && !mutant::is(Mutant::SuperblockOverUnflushed) {
            let Some(flushed) = self.watched(slot, Operation::Flush, member.disk.flush()).await else {
                return Ok(false);
            };
            flushed?;
            member.is_flushed.set(true);
        }
        let bytes: Bytes = Superblock { slot, record: record.clone() }.encode().freeze();
        let copy = match member.newest_copy.get() {
            _ if mutant::is(Mutant::SuperblockByGeneration) => record.generation % 2,
            newest if mutant::is(Mutant::SuperblockOverNewest) => newest,
            newest => 1 - newest,
        };
        let mut space_waits = None;
        loop {
            let writing = member.disk.write(copy_offset(copy), vec![bytes.clone()]);
            match self.watched(slot, Operation::Write, writing).await {
                Some(Err(error)) if error.kind == DiskErrorKind::NoSpace && !self.is_offline() => {
                    self.await_space(slot, copy_offset(copy), &mut space_waits).await;
                }
                Some(written) => break written?,
                None => return Ok(false),
            }
        }
        if !mutant::is(Mutant::SuperblockNotFlushed) {
            match self.watched(slot, Operation::Flush, member.disk.flush()).await {
                Some(flushed) => flushed?,
                None => return Ok(false),
            }
        }
        member.newest_copy.set(copy);
        Ok(true)
    }
}
