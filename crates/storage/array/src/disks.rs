//! The open array: its shape, its state, and the store's root.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use gemel_base::block_key::BlockKey;
use gemel_base::buffer::BufferPool;
use gemel_base::event::EventSink;
use gemel_base::runtime::{LocalBoxFuture, RuntimeHandle};
use gemel_base::signal::Signal;
use gemel_message::{Message, ToMessage, message};

use super::geometry::{Geometry, MemberSet, SegmentIndex, Slot};
use super::layout::{Layout, Tier};
use super::membership::{Membership, OpenDisk};
use super::replacement::Replacement;
pub use super::status::{DiskState, DiskStatus};
use super::superblock::{Cause, LogKey, PoolRecord, Uuid};

/// An open array. Cheap to clone; all clones refer to the same array.
#[derive(Clone)]
pub struct Array {
    shared: Rc<Shared>,
    /// Which of a slot's other disks it reads, if it is one of the [`Self::fallbacks`].
    fallback: Option<u8>,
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
                Array { shared, fallback: None }.watch_disks();
            }
        }));
        let keeper = Rc::downgrade(&array.shared);
        let changed = array.changed().clone();
        array.shared.runtime.spawn(Box::pin(async move {
            loop {
                let change = changed.wait();
                let Some(shared) = keeper.upgrade() else { return };
                let array = Array { shared, fallback: None };
                if !array.promote_early().await && !array.use_spare().await {
                    drop(array);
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
            is_read_only,
        };
        Self { shared: Rc::new(shared), fallback: None }
    }

    pub(super) fn with_fallback(&self, index: u8) -> Self {
        Self { shared: self.shared.clone(), fallback: Some(index) }
    }

    #[inline]
    pub(super) fn fallback(&self) -> Option<u8> {
        self.fallback
    }

    /// Whether it was opened by [`Array::open_read_only`].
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

    /// Sets how long writes wait for an unresponsive disk before it is failed. The default is `STALL_LIMIT`.
    pub fn set_stall_limit(&self, limit: Duration) {
        self.shared.stall_limit.set(limit);
    }

    #[inline]
    pub fn geometry(&self) -> Geometry {
        self.membership().with_record(|record| record.geometry)
    }

    /// What expansions have added.
    pub fn layout(&self) -> Layout {
        self.membership().with_record(|record| record.layout.clone())
    }

    /// The format version that a release must support to read the pool.
    #[inline]
    pub fn format_version(&self) -> u32 {
        self.membership().with_record(|record| record.format)
    }

    /// Returns once the superblocks lock out releases that do not support `format`. Await it before writing anything in
    /// that format. It is one generation, so a crash leaves the pool in the former format or in this one.
    pub async fn raise_format(&self, format: u32) -> Result<(), ArrayError> {
        if self.format_version() >= format {
            return Ok(());
        }
        self.commit_in_task(async move |array| {
            array.membership().commit_change(|record| record.format = record.format.max(format)).await
        })
        .await
    }

    /// Runs a commit to its end even if the caller is dropped. Otherwise the next commit could overtake its writes.
    pub(super) fn commit_in_task(
        &self,
        commit: impl AsyncFnOnce(Self) -> Result<(), ArrayError> + 'static,
    ) -> LocalBoxFuture<'static, Result<(), ArrayError>> {
        let ((sender, result), array) = (oneshot::channel(), self.clone());
        self.runtime().spawn(Box::pin(async move { _ = sender.send(commit(array).await) }));
        Box::pin(async { result.await.unwrap_or(Err(ArrayError::Offline)) })
    }

    /// The slots of a tier, including empty ones.
    #[inline]
    pub fn slots(&self, tier: Tier) -> MemberSet {
        self.membership().with_record(|record| record.slots(tier))
    }

    /// The slots that a tier has now and had before each of its expansions, widest first.
    pub fn widths(&self, tier: Tier) -> impl Iterator<Item = MemberSet> + use<> {
        self.membership().with_record(|record| record.widths(tier))
    }

    /// The number of segments of a tier.
    #[inline]
    pub fn segment_count(&self, tier: Tier) -> u32 {
        self.membership().with_record(|record| {
            if record.slots(tier) == MemberSet::EMPTY { 0 } else { record.segment_count(tier) }
        })
    }

    /// The minimum size of a disk of a tier.
    pub fn needed_bytes(&self, tier: Tier) -> u64 {
        self.membership().with_record(|record| record.needed_bytes(tier))
    }

    /// The tier of a segment.
    #[inline]
    pub fn tier_of(&self, segment: SegmentIndex) -> Tier {
        self.membership().with_record(|record| record.layout.tier_of(segment))
    }

    #[inline]
    pub fn tier_of_slot(&self, slot: Slot) -> Tier {
        self.membership().with_record(|record| record.layout.tier_of_slot(slot))
    }

    /// The byte offset of a segment's row on the disks of its tier.
    pub fn offset(&self, segment: SegmentIndex, row: u32) -> u64 {
        self.membership().with_record(|record| record.offset(segment, row))
    }

    /// Whether the pool survives the loss of any one disk.
    pub fn is_redundant(&self) -> bool {
        self.is_whole() && self.live().iter().all(|slot| self.can_run_without(slot))
    }

    /// Whether every disk is present and fully rebuilt.
    pub fn is_whole(&self) -> bool {
        self.shared.membership.fully_rebuilt() == self.all_slots()
    }

    /// The members that can be written, and can be read where they hold the data.
    pub fn live(&self) -> MemberSet {
        self.shared.membership.live()
    }

    /// Whether the exclusion of every failed disk is durable.
    pub fn is_settled(&self) -> bool {
        self.shared.membership.failing() == MemberSet::EMPTY
    }

    /// Whether the array has stopped.
    pub fn is_offline(&self) -> bool {
        self.shared.membership.is_offline()
    }

    /// Whether writes are blocked because the file system that holds a disk is full.
    pub fn is_starved(&self) -> bool {
        self.shared.membership.is_starved()
    }

    /// Notified when a disk fails or the array goes offline.
    pub fn changed(&self) -> &Signal {
        self.shared.membership.changed()
    }

    /// The pool's identity.
    pub fn pool(&self) -> Uuid {
        self.membership().with_record(|record| record.pool)
    }

    /// The secret that distinguishes the pool's batch headers from host data.
    pub fn log_key(&self) -> LogKey {
        self.membership().with_record(|record| record.log_key)
    }

    /// The root that the store last committed.
    pub fn root(&self) -> Vec<u8> {
        self.membership().with_record(|record| record.root.clone())
    }

    pub(super) fn note_failed_read(&self) {
        self.shared.failed_reads.update(|count| count + 1);
    }

    /// The number of reads that a disk has failed or left unanswered.
    pub fn failed_reads(&self) -> u64 {
        self.shared.failed_reads.get()
    }

    /// The operation counters.
    pub fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    /// Makes a new superblock generation with `root` durable on every live member.
    pub async fn commit(&self, root: Vec<u8>) -> Result<(), ArrayError> {
        self.shared.membership.commit_confirmed(|record| record.root.clone_from(&root)).await
    }

    /// The key of the blocks' checksums. The store sets it from its root.
    pub fn block_key(&self) -> &BlockKey {
        &self.shared.block_key
    }

    /// Fails a disk, and returns once its exclusion is durable. If the array cannot run without the disk, returns
    /// `Offline` and changes nothing.
    pub async fn fail(&self, slot: Slot, reason: impl Into<Message>) -> Result<(), ArrayError> {
        if !self.can_run_without(slot) {
            return Err(ArrayError::Offline);
        }
        self.fail_regardless(slot, reason).await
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

    /// The pool of buffers that reads come from.
    pub fn buffers(&self) -> &BufferPool {
        &self.shared.buffers
    }
}

/// How long writes wait for an unresponsive disk before it is failed. Longer than a hard disk's error recovery (7 s or
/// more), and shorter than the 30 s after which hosts abort a command.
pub(crate) const STALL_LIMIT: Duration = Duration::from_secs(20);
const WATCHDOG_PERIOD: Duration = Duration::from_millis(250);
