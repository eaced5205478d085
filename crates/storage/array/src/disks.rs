//! Column writes, row reads and flushes across the member disks. They tolerate the failures that parity covers.

use std::cell::Cell;
use std::rc::Rc;

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;

use crate::mutant::{self, Mutant};
use gemel_base::block_key::BlockKey;
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::event::EventSink;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::signal::Signal;
use gemel_base::units::BLOCK_SIZE;
use gemel_disk::{Disk, DiskErrorKind, DiskFuture, Inspect, Operation};
use gemel_message::{Message, ToMessage, message};

use super::geometry::{Geometry, MemberSet, SegmentIndex, Slot};
use super::layout::{Layout, Tier};
use super::membership::{Membership, OpenDisk};

use super::replacement::Replacement;
pub use super::status::{DiskState, DiskStatus};
use super::superblock::{Cause, EXPANSION_FORMAT, FORMAT_VERSION, LogKey, PoolRecord, Uuid};

/// An open array. Cheap to clone; all clones refer to the same array.
#[derive(Clone)]
pub struct Array {
    shared: Rc<Shared>,
}

struct Shared {
    membership: Membership,
    runtime: RuntimeHandle,
    buffers: BufferPool,
    block_key: BlockKey,
    counters: Counters,
    failed_reads: Cell<u64>,
    replacement: Replacement,
    stall_limit: Cell<Duration>,
    allowed_format: Cell<u32>,
    is_read_only: bool,
}

/// Counts of the operations that the array has issued to its disks.
#[derive(Clone, Debug, Default)]
pub struct Counters {
    /// Disk reads.
    pub reads: Cell<u64>,
    /// Disk writes, excluding superblocks.
    pub writes: Cell<u64>,
    /// Flushes of backing devices.
    pub flushes: Cell<u64>,
    /// Bytes written, parity included.
    pub written_bytes: Cell<u64>,
    /// Rows reconstructed from the other members.
    pub reconstructed_rows: Cell<u64>,
}

/// Why an array operation failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ArrayError {
    /// More disks have failed than parity covers, or the array was closed.
    Offline,
    /// The rows cannot be read from this disk, temporarily or permanently. They may be recoverable from parity.
    Unreadable,
}

impl ToMessage for ArrayError {
    fn to_message(&self) -> Message {
        match self {
            Self::Offline => message!("array-offline"),
            Self::Unreadable => message!("array-rows-unreadable"),
        }
    }
}

impl Array {
    pub(super) fn new(
        record: PoolRecord,
        disks: Vec<Option<OpenDisk>>,
        runtime: RuntimeHandle,
        buffers: BufferPool,
        events: EventSink,
    ) -> Self {
        let membership = Membership::new(record, disks, runtime.clone(), events);
        let array = Self::without_tasks(membership, runtime, buffers, false);
        let watchdog = Rc::downgrade(&array.shared);
        let runtime = array.shared.runtime.clone();
        array.shared.runtime.spawn(Box::pin(async move {
            loop {
                runtime.sleep(WATCHDOG_PERIOD).await;
                let Some(shared) = watchdog.upgrade() else { return };
                Array { shared }.watch_disks();
            }
        }));
        let keeper = Rc::downgrade(&array.shared);
        let changed = array.changed().clone();
        array.shared.runtime.spawn(Box::pin(async move {
            loop {
                let change = changed.wait();
                let Some(shared) = keeper.upgrade() else { return };
                if !(Array { shared }).use_spare().await {
                    change.await;
                }
            }
        }));
        array
    }

    pub(super) fn without_tasks(
        membership: Membership,
        runtime: RuntimeHandle,
        buffers: BufferPool,
        is_read_only: bool,
    ) -> Self {
        let (block_key, counters, failed_reads, replacement) = Default::default();
        let shared = Shared {
            membership,
            runtime,
            buffers,
            block_key,
            counters,
            failed_reads,
            replacement,
            stall_limit: Cell::new(STALL_LIMIT),
            allowed_format: Cell::new(FORMAT_VERSION),
            is_read_only,
        };
        Self { shared: Rc::new(shared) }
    }

    /// Whether it was opened by [`Array::open_read_only`].
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.shared.is_read_only
    }

    pub(super) fn runtime(&self) -> &RuntimeHandle {
        &self.shared.runtime
    }

    pub(super) fn membership(&self) -> &Membership {
        &self.shared.membership
    }

    pub(super) fn replacement(&self) -> &Replacement {
        &self.shared.replacement
    }

    pub(super) fn stall_limit(&self) -> Duration {
        self.shared.stall_limit.get()
    }

    /// Sets how long writes wait for an unresponsive disk before it is failed. The default is [`STALL_LIMIT`].
    pub fn set_stall_limit(&self, limit: Duration) {
        self.shared.stall_limit.set(limit);
    }

    pub(super) async fn write_rows(&self, slot: Slot, segment: SegmentIndex, row: u32, data: Bytes) {
        let (offset, length) = (self.offset(segment, row), data.len());
        self.write_column(slot, (offset, length), move || vec![data.clone()]).await;
    }

    /// The array's geometry.
    #[inline]
    #[must_use]
    pub fn geometry(&self) -> Geometry {
        self.membership().with_record(|record| record.geometry)
    }

    /// What expansions have added.
    #[must_use]
    pub fn layout(&self) -> Layout {
        self.membership().with_record(|record| record.layout.clone())
    }

    /// The format version that a release must support to read the pool.
    #[inline]
    #[must_use]
    pub fn format_version(&self) -> u32 {
        self.membership().with_record(|record| record.format)
    }

    /// Sets the newest format version that may be written: the one that all members of the cluster read. The default is
    /// [`FORMAT_VERSION`].
    pub fn allow_format(&self, format: u32) {
        self.shared.allowed_format.set(format);
    }

    /// Whether the features of a format version may be written, after [`Array::require_format`].
    #[must_use]
    pub fn allows(&self, format: u32) -> bool {
        format <= self.shared.allowed_format.get()
    }

    /// Returns once the superblocks lock out releases that do not support `format`. Await it before writing anything in
    /// that format.
    pub async fn require_format(&self, format: u32) -> Result<(), ArrayError> {
        if self.format_version() >= format {
            return Ok(());
        }
        self.membership().commit_change(|record| record.format = record.format.max(format)).await
    }

    /// The slots of a tier, including empty ones.
    #[inline]
    #[must_use]
    pub fn slots(&self, tier: Tier) -> MemberSet {
        self.membership().with_record(|record| record.slots(tier))
    }

    /// The slots that a tier has now and had before each of its expansions, widest first.
    pub fn widths(&self, tier: Tier) -> impl Iterator<Item = MemberSet> + use<> {
        self.membership().with_record(|record| record.widths(tier))
    }

    /// The number of segments of a tier.
    #[inline]
    #[must_use]
    pub fn segment_count(&self, tier: Tier) -> u32 {
        self.membership().with_record(|record| {
            if record.slots(tier) == MemberSet::EMPTY { 0 } else { record.segment_count(tier) }
        })
    }

    /// The minimum size of a disk of a tier.
    #[must_use]
    pub fn needed_bytes(&self, tier: Tier) -> u64 {
        self.membership().with_record(|record| record.needed_bytes(tier))
    }

    /// The tier of a segment.
    #[inline]
    #[must_use]
    pub fn tier_of(&self, segment: SegmentIndex) -> Tier {
        self.membership().with_record(|record| record.layout.tier_of(segment))
    }

    /// The tier of a slot.
    #[inline]
    #[must_use]
    pub fn tier_of_slot(&self, slot: Slot) -> Tier {
        self.membership().with_record(|record| record.layout.tier_of_slot(slot))
    }

    /// The byte offset of a segment's row on the disks of its tier.
    #[must_use]
    pub fn offset(&self, segment: SegmentIndex, row: u32) -> u64 {
        self.membership().with_record(|record| record.offset(segment, row))
    }

    /// Whether the pool survives the loss of any one disk.
    #[must_use]
    pub fn is_redundant(&self) -> bool {
        self.is_whole() && self.live().iter().all(|slot| self.can_run_without(slot))
    }

    /// Whether every disk is present and fully rebuilt.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        self.shared.membership.fully_rebuilt() == self.all_slots()
    }

    /// The members that can be written, and can be read where they hold the data.
    #[must_use]
    pub fn live(&self) -> MemberSet {
        self.shared.membership.live()
    }

    /// Whether the exclusion of every failed disk is durable.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.shared.membership.failing() == MemberSet::EMPTY
    }

    /// Whether the array has stopped.
    #[must_use]
    pub fn is_offline(&self) -> bool {
        self.shared.membership.is_offline()
    }

    /// Whether writes are blocked because the file system that holds a disk is full.
    #[must_use]
    pub fn is_starved(&self) -> bool {
        self.shared.membership.is_starved()
    }

    /// Notified when a disk fails or the array goes offline.
    #[must_use]
    pub fn changed(&self) -> &Signal {
        self.shared.membership.changed()
    }

    /// The pool's identity.
    #[must_use]
    pub fn pool(&self) -> Uuid {
        self.membership().with_record(|record| record.pool)
    }

    /// The secret that distinguishes the pool's batch headers from host data.
    #[must_use]
    pub fn log_key(&self) -> LogKey {
        self.membership().with_record(|record| record.log_key)
    }

    /// The root that the store last committed.
    #[must_use]
    pub fn root(&self) -> Vec<u8> {
        self.membership().with_record(|record| record.root.clone())
    }

    /// The number of reads that a disk has failed or left unanswered.
    #[must_use]
    pub fn failed_reads(&self) -> u64 {
        self.shared.failed_reads.get()
    }

    /// The operation counters.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    /// Makes a new superblock generation with `root` durable on every live member.
    pub async fn commit(&self, root: Vec<u8>) -> Result<(), ArrayError> {
        self.shared.membership.commit_confirmed(|record| record.root.clone_from(&root)).await
    }

    /// The key of the blocks' checksums. The store sets it from its root.
    #[must_use]
    pub fn block_key(&self) -> &BlockKey {
        &self.shared.block_key
    }

    /// Fails a disk, and returns once its exclusion is durable. If the array cannot run without the disk, returns
    /// `Offline` and changes nothing.
    pub async fn fail(&self, slot: Slot, reason: impl Into<Message>) -> Result<(), ArrayError> {
        if !self.can_run_without(slot) {
            return Err(ArrayError::Offline);
        }
        self.membership().disk_failed(slot, Cause::Failed, reason.into());
        self.shared.membership.settled().await
    }

    /// Whether the disk is in use, and the others have all of the pool's data.
    pub(super) fn can_run_without(&self, slot: Slot) -> bool {
        let others = self.membership().fully_rebuilt().without(slot);
        self.live().contains(slot)
            && self.membership().with_record(|record| record.shortfall(others).is_none())
    }

    /// Fails a disk even if that takes the array offline.
    pub async fn fail_regardless(&self, slot: Slot, reason: impl Into<Message>) -> Result<(), ArrayError> {
        self.membership().disk_failed(slot, Cause::Failed, reason.into());
        self.shared.membership.settled().await
    }

    /// Writes the `length` bytes that `pieces` produces to one disk, if it is in use. An error fails the disk.
    pub(super) async fn write_column(
        &self,
        slot: Slot,
        (offset, length): (u64, usize),
        pieces: impl Fn() -> Vec<Bytes> + Clone + Send + 'static,
    ) {
        let mut space_waits = None;
        loop {
            let Some(disk) = self.shared.membership.disk(slot) else { return };
            add(&self.shared.counters.writes, 1);
            add(&self.shared.counters.written_bytes, length as u64);
            let writing = disk.write_prepared(offset, length, Box::new(pieces.clone()));
            match self.membership().watched(slot, Operation::Write, writing).await {
                Some(Err(error))
                    if error.kind == DiskErrorKind::NoSpace && !mutant::is(Mutant::NoSpaceFailsDisk) =>
                {
                    // A full file system is not a disk failure. Once there is space, write the same bytes to the same
                    // rows, which have not been acknowledged.
                    self.membership().await_space(slot, offset, &mut space_waits).await;
                    if self.is_offline() {
                        return;
                    }
                }
                Some(Err(error)) => return self.membership().disk_error(slot, &error),
                Some(Ok(())) => return add(&self.membership().watch(slot).written, 1),
                None => return,
            }
        }
    }

    /// Makes durable all writes that completed before this call. Completes only when every disk has either flushed or
    /// been durably excluded.
    pub async fn flush(&self) -> Result<(), ArrayError> {
        self.flush_where(|_| true).await
    }

    /// Like [`Array::flush`], but leaves out the disks that have had no write since their last flush.
    pub async fn flush_written(&self) -> Result<(), ArrayError> {
        let watch = |slot| self.membership().watch(slot);
        // In the earlier formats, every stripe is on every disk.
        let has_all = self.format_version() < EXPANSION_FORMAT;
        self.flush_where(|slot| has_all || watch(slot).flushed.get() != Some(watch(slot).written.get())).await
    }

    async fn flush_where(&self, is_needed: impl Fn(Slot) -> bool) -> Result<(), ArrayError> {
        let mut groups: Vec<(Option<u64>, MemberSet)> = Vec::new();
        for slot in self.live().iter() {
            let Some(disk) = self.shared.membership.disk(slot) else { continue };
            let group = disk.properties().flush_group;
            match groups.iter_mut().find(|(known, _)| group.is_some() && *known == group) {
                Some((_, slots)) => *slots = slots.with(slot),
                None => groups.push((group, MemberSet::EMPTY.with(slot))),
            }
        }
        groups.retain(|(_, slots)| slots.iter().any(&is_needed));
        if mutant::is(Mutant::FlushOneDisk) {
            groups.truncate(1);
        }
        join_all(groups.into_iter().map(|(_, slots)| self.flush_device(slots))).await;
        self.shared.membership.settled().await
    }

    /// Flushes the device that backs `slots`. If the flush fails, all of these disks fail.
    async fn flush_device(&self, slots: MemberSet) {
        let Some(first) = slots.iter().next() else { return };
        let Some(disk) = self.shared.membership.disk(first) else { return };
        add(&self.shared.counters.flushes, 1);
        let watches = || slots.iter().map(|slot| self.membership().watch(slot));
        let covered: smallvec::SmallVec<[u64; 2]> = watches().map(|watch| watch.written.get()).collect();
        let mut flushed = self.membership().watched(first, Operation::Flush, disk.flush()).await;
        if mutant::is(Mutant::RetryFailedFlush) && matches!(flushed, Some(Err(_))) {
            flushed = self.membership().watched(first, Operation::Flush, disk.flush()).await;
        }
        // If the disk was failed in the meantime, the commit that excludes it flushes the others.
        match flushed {
            Some(Err(error)) => slots.iter().for_each(|slot| self.membership().disk_error(slot, &error)),
            Some(Ok(())) => watches().zip(covered).for_each(|(watch, covered)| {
                let covered =
                    if mutant::is(Mutant::FlushCoversLaterWrites) { watch.written.get() } else { covered };
                watch.flushed.set(watch.flushed.get().max(Some(covered)));
            }),
            None => {}
        }
    }

    /// Reads `count` rows of one column.
    pub async fn read_rows(
        &self,
        segment: SegmentIndex,
        slot: Slot,
        row: u32,
        count: u32,
    ) -> Result<AlignedBuf, ArrayError> {
        let (offset, length) = (self.offset(segment, row), count as usize * BLOCK_SIZE);
        self.read_with((segment, slot), |disk| disk.read(offset, self.buffers().get(length))).await
    }

    /// Like [`Array::read_rows`], and runs `inspect` on the thread that did the I/O.
    pub async fn read_rows_inspected(
        &self,
        column: (SegmentIndex, Slot),
        rows: (u32, u32),
        inspect: Inspect,
    ) -> Result<(AlignedBuf, bool), ArrayError> {
        let (offset, length) = (self.offset(column.0, rows.0), rows.1 as usize * BLOCK_SIZE);
        self.read_with(column, |disk| disk.read_inspected(offset, self.buffers().get(length), inspect)).await
    }

    /// The same for several runs of rows, each as its first row and its count. They arrive in one buffer.
    pub async fn read_rows_gathered(
        &self,
        column: (SegmentIndex, Slot),
        runs: impl Iterator<Item = (u32, u32)>,
        inspect: Inspect,
    ) -> Result<(AlignedBuf, bool), ArrayError> {
        let start = self.offset(column.0, 0);
        let range = |(row, count)| (start + u64::from(row) * BLOCK_SIZE as u64, count as usize * BLOCK_SIZE);
        let ranges = runs.map(range).collect();
        self.read_with(column, |disk| disk.read_gathered(ranges, self.buffers().clone(), inspect)).await
    }

    /// Reads rows with the operation that `start` issues to the disk that has them.
    async fn read_with<T>(
        &self,
        (segment, slot): (SegmentIndex, Slot),
        start: impl FnOnce(&dyn Disk) -> DiskFuture<T>,
    ) -> Result<T, ArrayError> {
        if self.is_offline() {
            return Err(ArrayError::Offline);
        }
        if self.tier_of_slot(slot) != self.tier_of(segment) {
            return Err(ArrayError::Unreadable);
        }
        let Some(disk) = self.shared.membership.disk(slot).filter(|_| !self.lacks(slot, segment)) else {
            return self.read_predecessor(slot, segment, start).await;
        };
        add(&self.shared.counters.reads, 1);
        match self.membership().watched(slot, Operation::Read, start(&*disk)).await {
            Some(Ok(read)) => return Ok(read),
            Some(Err(error)) => {
                self.note_read_error(slot);
                if matches!(error.kind, DiskErrorKind::Gone | DiskErrorKind::Short) {
                    self.membership().disk_error(slot, &error);
                }
            }
            None => {}
        }
        add(&self.shared.failed_reads, 1);
        Err(ArrayError::Unreadable)
    }

    /// Whether more disks are completely unreadable than parity covers. Media damage is local; a disk that is
    /// unreadable everywhere will either recover or be failed. Until then, no data may be declared lost.
    pub async fn is_silent(&self) -> bool {
        let geometry = self.geometry();
        let is_readable = async |slot| {
            let segments = self.segment_count(self.tier_of_slot(slot));
            for part in 0..PROBES {
                let (position, row) = (segments / PROBES * part, geometry.rows / PROBES * part);
                if self.membership().can_read_block(slot, geometry.offset(SegmentIndex(position), row)).await
                {
                    return Some(slot);
                }
            }
            None
        };
        // Do not wait for a hung disk if the others are enough.
        let mut readable = MemberSet::EMPTY;
        let mut answers: FuturesUnordered<_> =
            self.membership().fully_rebuilt().iter().map(is_readable).collect();
        while self.membership().with_record(|record| record.shortfall(readable).is_some()) {
            match answers.next().await {
                Some(answer) => readable = answer.into_iter().fold(readable, MemberSet::with),
                None => return true,
            }
        }
        false
    }

    /// Writes back rows that were reconstructed and verified. Does nothing if the disk is not in use or is read-only.
    pub async fn repair_rows(&self, segment: SegmentIndex, slot: Slot, row: u32, data: Bytes) {
        if !self.is_read_only() && self.shared.membership.disk(slot).is_some() && !self.lacks(slot, segment) {
            add(&self.membership().watch(slot).repairs, (data.len() / BLOCK_SIZE) as u64);
            self.write_rows(slot, segment, row, data).await;
        }
    }

    /// Counts a corrupt block against its disk, unless that disk is out of service or has yet to receive the segment.
    pub fn note_corrupt_block(&self, segment: SegmentIndex, slot: Slot) {
        if self.live().contains(slot) && !self.lacks(slot, segment) {
            self.note_read_error(slot);
        }
    }

    /// Counts a read that returned corrupt data.
    pub fn note_read_error(&self, slot: Slot) {
        add(&self.membership().watch(slot).read_errors, 1);
    }

    /// Discards a segment on all disks of its tier.
    pub async fn discard_segment(&self, segment: SegmentIndex) {
        let offset = self.offset(segment, 0);
        let length = u64::from(self.geometry().rows) * BLOCK_SIZE as u64;
        let discards =
            self.live().intersection(self.slots(self.tier_of(segment))).iter().filter_map(|slot| {
                let disk = self.shared.membership.disk(slot)?;
                Some(self.membership().watched(slot, Operation::Discard, disk.discard(offset, length)))
            });
        // A discard is advisory, so its result is ignored.
        join_all(discards).await;
    }

    /// The pool of buffers that reads come from.
    #[must_use]
    pub fn buffers(&self) -> &BufferPool {
        &self.shared.buffers
    }
}

fn add(counter: &Cell<u64>, amount: u64) {
    counter.set(counter.get() + amount);
}

/// How long writes wait for an unresponsive disk before it is failed. Longer than a hard disk's error recovery (7 s or
/// more), and shorter than the 30 s after which hosts abort a command.
pub const STALL_LIMIT: Duration = Duration::from_secs(20);
const WATCHDOG_PERIOD: Duration = Duration::from_millis(250);
/// The number of locations probed to decide whether a disk is readable at all.
const PROBES: u32 = 8;
