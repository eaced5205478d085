//! The array's current membership.
//!
//! A disk that fails is first *failing*: it gets no more I/O, and no write that it missed may be acknowledged. It is
//! *excluded* once a generation without it is durable on all other members. If more disks fail than parity covers,
//! before or after that point, the array goes offline without marking any of them. The disks of a failed controller are
//! therefore usable again when it returns.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, select};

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
use super::successor::OpenSuccessor;
use super::superblock::{Cause, DiskRecord, PoolRecord, RebuildRecord, Uuid};
use super::watch::IoTracker;

/// The membership state, shared by the array's operations.
pub(super) struct Membership {
    pub(super) disks: RefCell<Vec<Option<OpenDisk>>>,
    /// The successor, while it gets every write.
    pub(super) successor: RefCell<Option<Rc<OpenSuccessor>>>,
    /// Disks that have left a slot and can still be read, the latest last ([`crate::fallback`]).
    pub(super) former: RefCell<Vec<(Slot, Rc<dyn Disk>)>>,
    /// An excluded disk that an administrator has accepted as a member at this opening.
    pub(super) reinstated: Cell<Option<Slot>>,
    pub(super) state: RefCell<State>,
    // Serializes commits: a generation is written to every disk before the next is built.
    pub(super) committing: futures::lock::Mutex<()>,
    offline: Cell<bool>,
    /// Notified at every change of state.
    changed: Signal,
    pub(super) runtime: RuntimeHandle,
    events: EventSink,
    /// Per slot: the number of writes that wait for space in the disk's file system.
    space_waits: Vec<Cell<u32>>,
    /// Per slot.
    watches: Vec<IoTracker>,
    /// Notified when any disk fails or is replaced.
    pub(super) left: Signal,
}

/// A disk that was found, and the position of its superblock.
#[derive(Clone)]
pub(super) struct OpenDisk {
    pub(super) disk: Rc<dyn Disk>,
    /// Which of the two copies is the newest valid one: 0 or 1.
    pub(super) newest_copy: Rc<Cell<u64>>,
    /// Whether that copy is known to be durable. A killed process may have left it in the disk's cache.
    pub(super) is_flushed: Rc<Cell<bool>>,
    /// The handle that it was opened with. Others may hold it weakly, for example to change its key.
    _opened: Rc<dyn Disk>,
}

impl OpenDisk {
    pub(super) fn new(disk: Rc<dyn Disk>, newest_copy: u64) -> Self {
        let newest_copy = Rc::new(Cell::new(newest_copy));
        Self { _opened: disk.clone(), disk, newest_copy, is_flushed: Rc::default() }
    }
}

pub(super) struct State {
    pub(super) record: PoolRecord,
    /// The highest generation attempted. The number of a failed attempt is never reused.
    pub(super) attempted: u64,
    pub(super) failing: MemberSet,
    /// The newest generation that is durable on every member.
    pub(super) confirmed: u64,
    /// Per slot: why the disk was excluded.
    pub(super) reasons: Vec<Option<(Cause, Message)>>,
    /// Why the last successor has failed.
    pub(super) successor_reason: Option<(Cause, Message)>,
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
        let has_seen_all = failing == MemberSet::EMPTY && record.active_successor().is_none();
        let attempted = record.generation + if has_seen_all { 0 } else { UNSEEN_GENERATIONS };
        let confirmed = record.confirmed_generation;
        let state =
            RefCell::new(State { record, attempted, failing, confirmed, reasons, successor_reason: None });
        let (committing, offline, changed, successor, former, reinstated) = Default::default();
        let space_waits = vec![Cell::new(0); MAX_SLOTS];
        let watches = (0..MAX_SLOTS).map(|_| IoTracker::default()).collect();
        let disks = RefCell::new(disks);
        Self {
            disks,
            successor,
            former,
            reinstated,
            state,
            committing,
            offline,
            changed,
            runtime,
            events,
            space_waits,
            watches,
            left: Signal::default(),
        }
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

    pub(super) fn open_disk(&self, slot: Slot) -> Option<OpenDisk> {
        self.disks.borrow()[slot.index()].clone()
    }

    /// The I/O tracker of the disk in `slot`.
    pub(super) fn watch(&self, slot: Slot) -> &IoTracker {
        &self.watches[slot.index()]
    }

    /// Awaits an operation on the disk in `slot`. Returns `None` if the disk fails or is replaced, or the array goes offline first.
    pub(super) async fn watched<T>(
        &self,
        slot: Slot,
        kind: Operation,
        mut operation: DiskFuture<T>,
    ) -> Option<Result<T, DiskError>> {
        let watch = self.watch(slot);
        let (outstanding, occupant) = (watch.begin(kind, self.runtime.now()), watch.occupant.get());
        let result = loop {
            let left = self.left.wait();
            if !self.is_live(slot) || self.is_offline() || watch.occupant.get() != occupant {
                break None;
            }
            if let Either::Left((result, _)) = select(&mut operation, left).await {
                break (watch.occupant.get() == occupant).then_some(result);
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

    /// Closes the disks that have left a slot, so that they can be opened again.
    pub(super) fn let_go(&self, slot: Slot) {
        self.former.borrow_mut().retain(|(former_slot, _)| *former_slot != slot);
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
            let _one_at_a_time = self.lock_when_settled().await?;
            let (mut record, excluded) = self.next_record(None);
            let is_empty = record.vacant_slots().contains(slot) && record.may_rebuild(slot);
            if !is_empty || excluded != MemberSet::EMPTY || self.is_offline() {
                return Err(ArrayError::Offline);
            }
            record.disks[slot.index()] = DiskRecord { uuid, member: true };
            record.set_rebuild(
                slot,
                Some(RebuildRecord { slot, before_generation: u64::MAX, cursor: 0, has_through_batch }),
            );
            record.forget_exclusion(slot);
            record.successor.take_if(|failed| failed.progress.slot == slot);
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
            let is_whole = || {
                self.fully_rebuilt() == self.with_record(PoolRecord::all_slots) && self.successor().is_none()
            };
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
            if let Some((own, progress)) =
                record.successor.as_mut().filter(|successor| successor.uuid == disk).zip(rebuild)
            {
                own.progress = progress;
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
        // A disk that is gone or hangs has nothing to give.
        if let Some(disk) = self.any_disk(slot).filter(|_| cause == Cause::Failed) {
            self.former.borrow_mut().push((slot, disk));
        }
        if tolerated {
            self.emit(
                Severity::Warning,
                "disk-failed",
                message!("array-disk-failed", slot = slot.0, path, reason, next = self.next_failure()),
            );
        } else {
            self.go_offline(&message!("array-last-disk-failed", slot = slot.0, path, reason));
        }
        self.changed.notify();
        self.left.notify();
    }

    /// Stops all I/O until the pool is opened again. This marks no disk as failed.
    pub(super) fn go_offline(&self, reason: &Message) {
        if !self.offline.replace(true) {
            self.emit(Severity::Critical, "pool-offline", message!("array-went-offline", reason));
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
            self.emit(
                Severity::Critical,
                "disk-no-space",
                message!("array-file-system-full", slot = slot.0, path = self.path(slot)),
            );
        }
        SpaceWait { membership: self, slot }
    }

    pub(super) fn emit(&self, severity: Severity, kind: &'static str, message: Message) {
        (self.events)(Event { severity, kind, message });
    }

    pub(super) fn path(&self, slot: Slot) -> String {
        self.any_disk(slot).map_or_else(|| "?".to_owned(), |disk| disk.properties().path.clone())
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
            self.membership.emit(
                Severity::Info,
                "disk-space-back",
                message!("array-writes-unblocked", slot = self.slot.0, path),
            );
        }
    }
}

/// More generations than a commit can attempt: each failed attempt costs a disk.
const UNSEEN_GENERATIONS: u64 = 64;
/// Interval between retries of a write to a full file system.
const NO_SPACE_RETRY: Duration = Duration::from_millis(500);
