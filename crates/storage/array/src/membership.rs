//! The array's current membership, and the commit of superblock generations.
//!
//! A disk that fails is first *failing*: it gets no more I/O, and no write that it missed may be acknowledged. It is
//! *excluded* once a generation without it is durable on all other members. If more disks fail than parity covers,
//! before or after that point, the array goes offline without marking any of them. The disks of a failed controller are
//! therefore usable again when it returns.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{Either, join_all, select};

use crate::mutant::{self, Mutant};
use gemel_base::buffer::AlignedBuf;
use gemel_base::event::{Event, EventSink, Severity};
use gemel_base::runtime::RuntimeHandle;
use gemel_base::signal::Signal;
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::{Disk, DiskError, DiskErrorKind, DiskFuture, Operation};
use gemel_message::{Message, ToMessage, message};

use super::disks::ArrayError;
use super::geometry::{MAX_SLOTS, MemberSet, Slot};
use super::superblock::{
    Cause, DiskRecord, Exclusion, PoolRecord, RebuildRecord, Superblock, Uuid, copy_offset,
};
use super::watch::IoTracker;

/// The membership state, shared by the array's operations.
pub(super) struct Membership {
    disks: RefCell<Vec<Option<OpenDisk>>>,
    state: RefCell<State>,
    // Serializes commits: a generation is written to every disk before the next is built.
    committing: futures::lock::Mutex<()>,
    offline: Cell<bool>,
    /// Notified at every change of state.
    changed: Signal,
    runtime: RuntimeHandle,
    events: EventSink,
    /// Per slot: the number of writes that wait for space in the disk's file system.
    space_waits: Vec<Cell<u32>>,
    /// Per slot.
    watches: Vec<IoTracker>,
}

/// A disk that was found, and the position of its superblock.
#[derive(Clone)]
pub(super) struct OpenDisk {
    pub(super) disk: Rc<dyn Disk>,
    /// Which of the two copies is the newest valid one: 0 or 1.
    pub(super) newest_copy: Rc<Cell<u64>>,
    /// Whether that copy is known to be durable. A killed process may have left it in the disk's cache.
    is_flushed: Rc<Cell<bool>>,
    /// The handle that it was opened with. Others may hold it weakly, for example to change its key.
    _opened: Rc<dyn Disk>,
}

impl OpenDisk {
    pub(super) fn new(disk: Rc<dyn Disk>, newest_copy: u64) -> Self {
        let newest_copy = Rc::new(Cell::new(newest_copy));
        Self { _opened: disk.clone(), disk, newest_copy, is_flushed: Rc::default() }
    }
}

struct State {
    record: PoolRecord,
    /// The highest generation attempted. The number of a failed attempt is never reused.
    attempted: u64,
    failing: MemberSet,
    /// The newest generation that is durable on every member.
    confirmed: u64,
    /// Per slot: why the disk was excluded.
    reasons: Vec<Option<(Cause, Message)>>,
}

impl Membership {
    /// `disks` is indexed by slot. Members of `record` without a disk start out as failing, so the first commit
    /// excludes them.
    pub(super) fn new(
        record: PoolRecord,
        disks: Vec<Option<OpenDisk>>,
        runtime: RuntimeHandle,
        events: EventSink,
    ) -> Self {
        let slots = record.disks.len();
        let mut failing = MemberSet::EMPTY;
        let mut reasons = vec![None; slots];
        for slot in record.geometry.all_slots().iter() {
            if record.disks[slot.index()].member && disks[slot.index()].is_none() {
                failing = failing.with(slot);
                reasons[slot.index()] = Some((Cause::Absent, message!("array-disk-absent")));
            } else if let Some(exclusion) = record.exclusions().find(|exclusion| exclusion.slot == slot) {
                reasons[slot.index()] = Some((exclusion.cause, Message::plain(&exclusion.reason)));
            }
        }
        // A missing disk may hold a generation that the others never saw. That number must not be reused.
        let attempted = record.generation + if failing == MemberSet::EMPTY { 0 } else { UNSEEN_GENERATIONS };
        let confirmed = record.confirmed_generation;
        let state = RefCell::new(State { record, attempted, failing, confirmed, reasons });
        let (committing, offline, changed) = Default::default();
        let space_waits = vec![Cell::new(0); MAX_SLOTS];
        let watches = (0..MAX_SLOTS).map(|_| IoTracker::default()).collect();
        let disks = RefCell::new(disks);
        Self { disks, state, committing, offline, changed, runtime, events, space_waits, watches }
    }

    /// Members that can be read and written now.
    pub(super) fn live(&self) -> MemberSet {
        let state = self.state.borrow();
        state.record.members().difference(state.failing)
    }

    /// Members that are usable and fully rebuilt.
    pub(super) fn fully_rebuilt(&self) -> MemberSet {
        self.live().difference(self.state.borrow().record.rebuilding())
    }

    /// The members that are being rebuilt, and can be used now.
    pub(super) fn rebuilding(&self) -> MemberSet {
        self.live().intersection(self.state.borrow().record.rebuilding())
    }

    /// Members whose exclusion is not durable yet.
    pub(super) fn failing(&self) -> MemberSet {
        self.state.borrow().failing
    }

    pub(super) fn is_offline(&self) -> bool {
        self.offline.get()
    }

    pub(super) fn changed(&self) -> &Signal {
        &self.changed
    }

    pub(super) fn record(&self) -> PoolRecord {
        self.state.borrow().record.clone()
    }

    /// Reads the record without copying it.
    #[inline]
    pub(super) fn with_record<T>(&self, read: impl FnOnce(&PoolRecord) -> T) -> T {
        read(&self.state.borrow().record)
    }

    /// Why the disk in `slot` was excluded.
    pub(super) fn reason(&self, slot: Slot) -> Option<(Cause, Message)> {
        self.state.borrow().reasons[slot.index()].clone()
    }

    /// Replaces the reason why a member was not found.
    pub(super) fn explain(&self, slot: Slot, cause: Cause, reason: Message) {
        self.state.borrow_mut().reasons[slot.index()] = Some((cause, reason));
    }

    /// The disk in `slot`, if it is in use.
    pub(super) fn disk(&self, slot: Slot) -> Option<Rc<dyn Disk>> {
        self.is_live(slot).then(|| self.any_disk(slot))?
    }

    /// Whether a slot is among [`Self::live`].
    #[inline]
    pub(super) fn is_live(&self, slot: Slot) -> bool {
        let State { record, failing, .. } = &*self.state.borrow();
        slot.index() < record.geometry.disk_count
            && record.disks[slot.index()].member
            && !failing.contains(slot)
    }

    /// The disk in `slot`, even if it is not in use.
    pub(super) fn any_disk(&self, slot: Slot) -> Option<Rc<dyn Disk>> {
        self.disks.borrow()[slot.index()].as_ref().map(|member| member.disk.clone())
    }

    fn open_disk(&self, slot: Slot) -> Option<OpenDisk> {
        self.disks.borrow()[slot.index()].clone()
    }

    /// The I/O tracker of the disk in `slot`.
    pub(super) fn watch(&self, slot: Slot) -> &IoTracker {
        &self.watches[slot.index()]
    }

    /// Awaits an operation on the disk in `slot`. Returns `None` if the disk fails or the array goes offline first.
    pub(super) async fn watched<T>(
        &self,
        slot: Slot,
        kind: Operation,
        mut operation: DiskFuture<T>,
    ) -> Option<Result<T, DiskError>> {
        let watch = self.watch(slot);
        let outstanding = watch.begin(kind, self.runtime.now());
        let result = loop {
            let left = watch.left.wait();
            if !self.is_live(slot) || self.is_offline() {
                break None;
            }
            if let Either::Left((result, _)) = select(&mut operation, left).await {
                break Some(result);
            }
        };
        outstanding.end(self.runtime.now());
        result
    }

    /// Whether the block at `offset` can be read from the disk in `slot`, whatever its contents. Fails the disk if it
    /// was removed or truncated.
    pub(super) async fn can_read_block(&self, slot: Slot, offset: u64) -> bool {
        let Some(disk) = self.disk(slot) else { return false };
        let reading = disk.read(offset, AlignedBuf::zeroed(BLOCK_SIZE));
        match self.watched(slot, Operation::Read, reading).await {
            Some(Ok(_)) => true,
            Some(Err(error)) if matches!(error.kind, DiskErrorKind::Gone | DiskErrorKind::Short) => {
                self.disk_error(slot, &error);
                false
            }
            Some(Err(_)) | None => false,
        }
    }

    /// Waits before retrying a write that failed because the file system of the disk in `slot` is full. The write
    /// counts as blocked for as long as `space_waits` lives.
    pub(super) async fn await_space<'a>(
        &'a self,
        slot: Slot,
        offset: u64,
        space_waits: &mut Option<SpaceWait<'a>>,
    ) {
        // Linux also reports no space for a disk that was pulled out. Such a disk fails this read too.
        self.can_read_block(slot, offset).await;
        if self.live().contains(slot) {
            space_waits.get_or_insert_with(|| self.begin_space_wait(slot));
            self.runtime.sleep(NO_SPACE_RETRY).await;
        }
    }

    /// Closes an excluded disk, so that it can be opened again.
    pub(super) fn let_go(&self, slot: Slot) {
        if !self.state.borrow().record.members().contains(slot) {
            self.disks.borrow_mut()[slot.index()] = None;
        }
    }

    /// Adds a disk with `uuid` to an empty slot. A generation that records this is first made durable on all members.
    /// The disk is then in use, and `joined` is called. Every segment written after batch `has_through_batch` is
    /// unproven on it.
    ///
    /// The existing members are written first, so that the new disk never has a generation that they lack. Otherwise it
    /// would override them if it were removed and brought back.
    pub(super) async fn join(
        &self,
        slot: Slot,
        disk: OpenDisk,
        (uuid, has_through_batch): (Uuid, u64),
        joined: impl FnOnce(),
    ) -> Result<(), ArrayError> {
        {
            // Another disk may fail while this one waits for the lock.
            let _one_at_a_time = loop {
                self.settled().await?;
                let lock = self.committing.lock().await;
                if self.failing() == MemberSet::EMPTY || mutant::is(Mutant::AcknowledgeBeforeExclusion) {
                    break lock;
                }
            };
            let (mut record, excluded) = self.next_record(None);
            let is_empty =
                record.all_slots().difference(record.members()).contains(slot) && record.may_rebuild(slot);
            if !is_empty || excluded != MemberSet::EMPTY || self.is_offline() {
                return Err(ArrayError::Offline);
            }
            record.disks[slot.index()] = DiskRecord { uuid, member: true };
            record.set_rebuild(
                slot,
                Some(RebuildRecord { slot, before_generation: u64::MAX, cursor: 0, has_through_batch }),
            );
            record.forget_exclusion(slot);
            self.write_superblocks(self.live(), &record).await;
            if self.is_offline() {
                return Err(ArrayError::Offline);
            }
            self.disks.borrow_mut()[slot.index()] = Some(disk);
            {
                let mut state = self.state.borrow_mut();
                state.record = record.clone();
                state.reasons[slot.index()] = None;
            }
            joined();
            if let Err(error) = self.write_superblock(slot, &record).await {
                self.disk_error(slot, &error);
            }
        }
        self.changed.notify();
        self.settled().await?;
        if self.live().contains(slot) { Ok(()) } else { Err(ArrayError::Unreadable) }
    }

    /// Commits `change`, which adds slots for `disks`, segments, or both. `prepare` must first make the record that it is
    /// given durable on the new disks. `expanded` is called at the instant when the change takes effect.
    ///
    /// The new disks get the current generation, which loses against the existing disks' (`election`). The change
    /// therefore takes effect exactly when an existing disk has the next generation, and the new ones are not stale then.
    pub(super) async fn expand<E: From<ArrayError>>(
        &self,
        disks: Vec<OpenDisk>,
        change: impl Fn(&mut PoolRecord),
        prepare: impl AsyncFnOnce(PoolRecord) -> Result<(), E>,
        expanded: impl FnOnce(),
    ) -> Result<(), E> {
        self.commit_change(|_| {}).await?;
        {
            let _one_at_a_time = self.committing.lock().await;
            let is_whole = || self.fully_rebuilt() == self.with_record(PoolRecord::all_slots);
            let mut announced = self.record();
            announced.generation = self.state.borrow().confirmed;
            change(&mut announced);
            if mutant::is(Mutant::AddedDiskHasNoGeneration) {
                announced.generation = 0;
            }
            prepare(announced).await?;
            if !is_whole() || self.is_offline() {
                return Err(ArrayError::Unreadable.into());
            }
            let (record, _) = self.next_record(Some(&change));
            if !mutant::is(Mutant::ExpansionUsedBeforeCommit) {
                self.write_superblocks(self.live(), &record).await;
            }
            if self.is_offline() {
                return Err(ArrayError::Offline.into());
            }
            self.disks.borrow_mut().extend(disks.into_iter().map(Some));
            {
                let mut state = self.state.borrow_mut();
                state.reasons.resize(record.disks.len(), None);
                state.record = record;
            }
            expanded();
        }
        self.changed.notify();
        Ok(self.commit_confirmed(|_| {}).await?)
    }

    /// Exchanges the handle of the disk in `slot` for another one of the same disk.
    pub(super) fn exchange_handle(&self, slot: Slot, disk: Rc<dyn Disk>) {
        if let Some(open) = &mut self.disks.borrow_mut()[slot.index()] {
            open.disk = disk;
        }
    }

    /// Commits the progress of a rebuild; `None` means that it is complete. Changes nothing if another disk has since
    /// taken the slot.
    pub(super) async fn commit_rebuild(
        &self,
        (slot, disk): (Slot, Uuid),
        rebuild: Option<RebuildRecord>,
    ) -> Result<(), ArrayError> {
        self.commit_confirmed(|record| {
            let is_it = record.disks[slot.index()].uuid == disk;
            if is_it && record.rebuilding().contains(slot) {
                record.set_rebuild(slot, rebuild);
            }
        })
        .await
    }

    /// Fails the disk in `slot` because of an error that it returned.
    pub(super) fn disk_error(&self, slot: Slot, error: &DiskError) {
        let cause = if error.kind == DiskErrorKind::Gone { Cause::Absent } else { Cause::Failed };
        self.disk_failed(slot, cause, error.to_message());
    }

    /// Fails the disk in `slot`. If parity does not cover the failure, the array goes offline instead.
    pub(super) fn disk_failed(&self, slot: Slot, cause: Cause, reason: Message) {
        let tolerated = {
            let mut state = self.state.borrow_mut();
            if !state.record.members().contains(slot) || state.failing.contains(slot) {
                return;
            }
            state.failing = state.failing.with(slot);
            state.reasons[slot.index()] = Some((cause, reason.clone()));
            let mut whole = state.record.members().difference(state.failing);
            if !mutant::is(Mutant::RebuildingCountsAsWhole) {
                whole = whole.difference(state.record.rebuilding());
            }
            state.record.shortfall(whole).is_none()
        };
        let path = self.path(slot);
        if tolerated {
            (self.events)(Event {
                severity: Severity::Warning,
                kind: "disk-failed",
                message: message!(
                    "array-disk-failed",
                    slot = slot.0,
                    path,
                    reason,
                    next = self.next_failure()
                ),
            });
        } else {
            self.go_offline(&message!("array-last-disk-failed", slot = slot.0, path, reason));
        }
        self.changed.notify();
        self.watches.iter().for_each(|watch| watch.left.notify());
    }

    /// Stops all I/O until the pool is opened again. This marks no disk as failed.
    pub(super) fn go_offline(&self, reason: &Message) {
        if !self.offline.replace(true) {
            (self.events)(Event {
                severity: Severity::Critical,
                kind: "pool-offline",
                message: message!("array-went-offline", reason),
            });
            self.changed.notify();
        }
    }

    /// Whether writes are blocked because the file system that holds a disk is full.
    pub(super) fn is_starved(&self) -> bool {
        self.space_waits.iter().fold(0, |any, waiting| any | waiting.get()) > 0
    }

    /// Counts a write to the disk in `slot` as waiting for space, until the returned guard is dropped.
    fn begin_space_wait(&self, slot: Slot) -> SpaceWait<'_> {
        let waiting = &self.space_waits[slot.index()];
        waiting.set(waiting.get() + 1);
        if waiting.get() == 1 {
            (self.events)(Event {
                severity: Severity::Critical,
                kind: "disk-no-space",
                message: message!("array-file-system-full", slot = slot.0, path = self.path(slot)),
            });
        }
        SpaceWait { membership: self, slot }
    }

    pub(super) fn events(&self) -> &EventSink {
        &self.events
    }

    pub(super) fn path(&self, slot: Slot) -> String {
        self.any_disk(slot).map_or_else(|| "?".to_owned(), |disk| disk.properties().path.clone())
    }

    /// Returns when no member is failing: every exclusion is durable. A write that a failing disk missed may be
    /// acknowledged only after this.
    pub(super) async fn settled(&self) -> Result<(), ArrayError> {
        while !mutant::is(Mutant::AcknowledgeBeforeExclusion) && self.failing() != MemberSet::EMPTY {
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
                self.changed.notify();
                return Ok(());
            }
        }
    }

    /// The next record, with `change` applied, and the members that it newly excludes.
    fn next_record(&self, change: Option<&dyn Fn(&mut PoolRecord)>) -> (PoolRecord, MemberSet) {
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
        (record, excluded)
    }

    /// Makes `record` durable on `targets`, and fails any disk that returns an error. Returns whether all succeeded.
    async fn write_superblocks(&self, targets: MemberSet, record: &PoolRecord) -> bool {
        let write = async |slot| {
            let written = self.write_superblock(slot, record).await;
            // Fail it immediately, without waiting for the other disks: a failed flush may have dropped log writes, and
            // the log's own next flush would succeed.
            written.unwrap_or_else(|error| {
                self.disk_error(slot, &error);
                false
            })
        };
        join_all(targets.iter().map(write)).await.into_iter().all(|is_written| is_written)
    }

    /// Overwrites the older copy on the disk, whatever the generation, so the newest copy survives until this one is
    /// complete. Returns false if the disk was failed in the meantime.
    async fn write_superblock(&self, slot: Slot, record: &PoolRecord) -> Result<bool, DiskError> {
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

/// A write that waits for space in a file system.
pub(super) struct SpaceWait<'a> {
    membership: &'a Membership,
    slot: Slot,
}

impl Drop for SpaceWait<'_> {
    fn drop(&mut self) {
        let waiting = &self.membership.space_waits[self.slot.index()];
        waiting.set(waiting.get() - 1);
        if waiting.get() == 0 {
            let path = self.membership.path(self.slot);
            (self.membership.events)(Event {
                severity: Severity::Info,
                kind: "disk-space-back",
                message: message!("array-writes-unblocked", slot = self.slot.0, path),
            });
        }
    }
}

/// More generations than a commit can attempt: each failed attempt costs a disk.
const UNSEEN_GENERATIONS: u64 = 64;
/// Interval between retries of a write to a full file system.
const NO_SPACE_RETRY: Duration = Duration::from_millis(500);
