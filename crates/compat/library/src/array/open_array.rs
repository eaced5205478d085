//! The released `Array`, over today's. It knows one rebuild at a time, and formats the oldest version with single parity.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use gemel_base::buffer::{AlignedBuf, BufferPool};
use gemel_base::runtime::RuntimeHandle;
use gemel_base::signal::Signal;
use gemel_disk::{Disk, DiskError, DiskProperties};

use super::disks::Counters;
use super::geometry::StripeLayout;
use super::layout::Layout;
use super::owner::{Expected, Owner, Verdict};
use super::superblock::{Cause, LogKey, MIN_FORMAT, PoolRecord, RebuildRecord, Uuid};
use super::{
    ArrayError, DiskStatus, ExpandError, Geometry, MemberSet, NewDisks, OpenError, OpenReport, ReplaceError,
    SegmentIndex, Slot, Tier,
};
use crate::base::event::EventSink;
use crate::convert::{convert, message_of};

/// An open array. Cheap to clone; all clones refer to the same array.
#[derive(Clone)]
pub struct Array(pub(crate) gemel_array::Array);

/// How to format. [`gemel_array::FormatOptions`] describes the fields.
#[derive(Clone, Debug, Default)]
pub struct FormatOptions {
    pub segment_bytes: Option<u64>,
    pub overwrite_foreign: bool,
    pub unused_bytes: u64,
}

impl FormatOptions {
    fn current(&self, fast_disks: usize) -> gemel_array::FormatOptions {
        let Self { segment_bytes, overwrite_foreign, unused_bytes } = *self;
        gemel_array::FormatOptions {
            segment_bytes,
            overwrite_foreign,
            unused_bytes,
            fast_disks,
            has_double_parity: [false; 2],
            format: MIN_FORMAT,
        }
    }
}

/// Methods that today's array has with the same signature.
macro_rules! unchanged {
    ($(fn $name:ident(&self $(, $argument:ident: $type:ty)*) $(-> $result:ty)?;)*) => {$(
        pub fn $name(&self $(, $argument: $type)*) $(-> $result)? {
            self.0.$name($($argument),*)
        }
    )*};
    ($(async fn $name:ident(&self $(, $argument:ident: $type:ty)*) $(-> $result:ty)?;)*) => {$(
        pub async fn $name(&self $(, $argument: $type)*) $(-> $result)? {
            convert(self.0.$name($($argument),*).await)
        }
    )*};
}

impl Array {
    unchanged! {
        fn is_read_only(&self) -> bool;
        fn set_stall_limit(&self, limit: Duration);
        fn geometry(&self) -> Geometry;
        fn layout(&self) -> Layout;
        fn format_version(&self) -> u32;
        fn slots(&self, tier: Tier) -> MemberSet;
        fn widths(&self, tier: Tier) -> impl Iterator<Item = MemberSet> + use<>;
        fn segment_count(&self, tier: Tier) -> u32;
        fn needed_bytes(&self, tier: Tier) -> u64;
        fn tier_of(&self, segment: SegmentIndex) -> Tier;
        fn tier_of_slot(&self, slot: Slot) -> Tier;
        fn offset(&self, segment: SegmentIndex, row: u32) -> u64;
        fn is_redundant(&self) -> bool;
        fn is_whole(&self) -> bool;
        fn live(&self) -> MemberSet;
        fn is_settled(&self) -> bool;
        fn is_offline(&self) -> bool;
        fn is_starved(&self) -> bool;
        fn changed(&self) -> &Signal;
        fn pool(&self) -> Uuid;
        fn log_key(&self) -> LogKey;
        fn root(&self) -> Vec<u8>;
        fn counters(&self) -> &Counters;
        fn note_read_error(&self, slot: Slot);
        fn buffers(&self) -> &BufferPool;
        fn is_fast_unused(&self) -> bool;
        fn is_bypassed(&self, slot: Slot) -> bool;
        fn owner(&self) -> Option<Owner>;
        fn confirmed_generation(&self) -> u64;
        fn rebuild(&self) -> Option<RebuildRecord>;
        fn is_unproven(&self, segment: SegmentIndex) -> bool;
        fn proven(&self, segment: SegmentIndex);
        fn lacks_column(&self, slot: Slot, segment: SegmentIndex) -> bool;
        fn let_go(&self, slot: Slot);
        fn has_spare_for(&self, slot: Slot) -> bool;
        fn tier_of_spare(&self, path: &str) -> Option<Tier>;
        fn remove_spare(&self, path: &str) -> bool;
        fn spares(&self) -> Vec<DiskProperties>;
        fn stalled_for(&self) -> Duration;
        fn stalled_disks(&self) -> Vec<(Slot, Duration)>;
    }

    unchanged! {
        async fn commit(&self, root: Vec<u8>) -> Result<(), ArrayError>;
        async fn require_format(&self, format: u32) -> Result<(), ArrayError>;
        async fn flush(&self) -> Result<(), ArrayError>;
        async fn flush_written(&self) -> Result<(), ArrayError>;
        async fn read_rows(&self, segment: SegmentIndex, slot: Slot, row: u32, count: u32) -> Result<AlignedBuf, ArrayError>;
        async fn is_silent(&self) -> bool;
        async fn repair_rows(&self, segment: SegmentIndex, slot: Slot, row: u32, data: Bytes);
        async fn discard_segment(&self, segment: SegmentIndex);
        async fn set_protected(&self) -> Result<(), ArrayError>;
        async fn set_fast_unused(&self, is_unused: bool) -> Result<(), ArrayError>;
        async fn measure_hard_disks(&self) -> bool;
        async fn yield_to_hosts(&self, slot: Slot, limit: Duration);
        async fn write_hints(&self, paths: &[String]) -> Result<(), ArrayError>;
        async fn set_owner(&self, owner: &Owner) -> Result<(), ArrayError>;
        async fn write_rebuilt(&self, disk: (Slot, Uuid), segment: SegmentIndex, row: u32, data: Bytes) -> bool;
        async fn commit_rebuild(&self, disk: Uuid, rebuild: RebuildRecord) -> Result<(), ArrayError>;
        async fn finish_rebuild(&self, slot: Slot, disk: Uuid) -> Result<(), ArrayError>;
        async fn replace(&self, slot: Slot, disk: Rc<dyn Disk>, uuid: Uuid, overwrite_foreign: bool) -> Result<(), ReplaceError>;
        async fn readmit(&self, disk: Rc<dyn Disk>, has_through_batch: impl FnOnce(&[u8]) -> u64) -> Result<bool, ReplaceError>;
        async fn refuse_unfit_for(&self, tier: Tier, disk: &Rc<dyn Disk>, overwrite_foreign: bool) -> Result<(), ReplaceError>;
        async fn add_spare_for(&self, tier: Tier, disk: Rc<dyn Disk>, uuid: Uuid, overwrite_foreign: bool) -> Result<(), ReplaceError>;
        async fn try_spare(&self, path: &str) -> Result<(), DiskError>;
        async fn write_stripe(&self, segment: SegmentIndex, first_row: u32, layout: StripeLayout, columns: Vec<Vec<Bytes>>) -> Result<(), ArrayError>;
        async fn reconstruct_rows(&self, segment: SegmentIndex, members: MemberSet, slot: Slot, row: u32, count: u32) -> Result<AlignedBuf, ArrayError>;
    }

    pub async fn open(
        disks: Vec<Rc<dyn Disk>>,
        runtime: RuntimeHandle,
        buffers: BufferPool,
        events: EventSink,
    ) -> Result<(Self, OpenReport), OpenError> {
        let opened = gemel_array::Array::open(disks, runtime, buffers, convert(events)).await;
        opened.map(|(array, report)| (Self(array), convert(report))).map_err(convert)
    }

    pub fn status(&self) -> Vec<DiskStatus> {
        convert(self.0.status())
    }

    pub fn verify(&self, expected: &Expected) -> Verdict {
        convert(self.0.verify(expected))
    }

    pub async fn fail(&self, slot: Slot, reason: &str) -> Result<(), ArrayError> {
        self.0.fail(slot, message_of(reason)).await
    }

    pub async fn fail_regardless(&self, slot: Slot, reason: &str) -> Result<(), ArrayError> {
        self.0.fail_regardless(slot, message_of(reason)).await
    }

    /// Today's array reads any disk that has failed where parity is not enough, so it needs no list of segments.
    pub async fn retire(
        &self,
        slot: Slot,
        reason: &str,
        _has: impl Fn(SegmentIndex) -> bool,
    ) -> Result<(), ArrayError> {
        if !self.has_spare_for(slot) || self.0.rebuilding().without(slot) != MemberSet::EMPTY {
            return Err(ArrayError::Offline);
        }
        self.fail(slot, reason).await
    }

    pub fn has_predecessor(&self, slot: Slot, segment: SegmentIndex) -> bool {
        self.lacks_column(slot, segment) && self.0.former_disks().iter().any(|(own, _)| *own == slot)
    }

    pub fn plan_expansion(
        &self,
        tier: Tier,
        new: &[DiskProperties],
        unused_bytes: u64,
    ) -> Result<PoolRecord, ExpandError> {
        self.0.plan_expansion((tier, false), new, unused_bytes).map(PoolRecord::of).map_err(convert)
    }

    pub async fn expand(&self, new: NewDisks, expanded: impl FnOnce()) -> Result<(), ExpandError> {
        self.0.expand(new, false, expanded).await.map_err(convert)
    }

    pub fn plan(disks: &[Rc<dyn Disk>], options: &FormatOptions) -> Result<Geometry, OpenError> {
        gemel_array::Array::plan(disks, &options.current(0)).map_err(convert)
    }

    pub fn plan_tiers(
        capacity: &[Rc<dyn Disk>],
        fast: &[Rc<dyn Disk>],
        options: &FormatOptions,
    ) -> Result<(Geometry, Layout), OpenError> {
        gemel_array::Array::plan_tiers(capacity, fast, &options.current(fast.len())).map_err(convert)
    }

    pub async fn format(
        disks: &[Rc<dyn Disk>],
        options: &FormatOptions,
        pool: Uuid,
        log_key: LogKey,
    ) -> Result<(), OpenError> {
        Self::format_tiers(disks, &[], options, pool, log_key).await
    }

    pub async fn format_tiers(
        capacity: &[Rc<dyn Disk>],
        fast: &[Rc<dyn Disk>],
        options: &FormatOptions,
        pool: Uuid,
        log_key: LogKey,
    ) -> Result<(), OpenError> {
        gemel_array::Array::format(&[capacity, fast].concat(), &options.current(fast.len()), pool, log_key)
            .await
            .map_err(convert)
    }

    pub fn open_read_only(
        record: PoolRecord,
        disk_in: impl Fn(Slot) -> Option<Rc<dyn Disk>>,
        runtime: RuntimeHandle,
        buffers: BufferPool,
    ) -> Self {
        Self(gemel_array::Array::open_read_only(record.current(), disk_in, runtime, buffers))
    }

    pub fn rebuilding_disk(&self) -> Option<Uuid> {
        self.0.rebuilds().next().map(|(_, disk)| disk)
    }

    pub fn next_unproven(&self, from: SegmentIndex) -> Option<SegmentIndex> {
        self.0.next_unproven_on(self.0.rebuilding(), from)
    }

    pub fn unproven_count(&self) -> usize {
        self.0.unproven_count_on(self.0.rebuilding())
    }

    pub fn set_unproven(&self, is_unproven: impl Fn(SegmentIndex) -> bool) {
        self.0.rebuilding().iter().for_each(|slot| self.0.set_unproven_on(slot, &is_unproven));
    }

    pub fn awaited_slot(&self) -> Option<(Slot, Cause)> {
        self.0.awaited_slots().first().copied()
    }

    pub async fn refuse_unfit(
        &self,
        disk: &Rc<dyn Disk>,
        overwrite_foreign: bool,
    ) -> Result<(), ReplaceError> {
        self.refuse_unfit_for(Tier::Capacity, disk, overwrite_foreign).await
    }

    pub async fn add_spare(
        &self,
        disk: Rc<dyn Disk>,
        uuid: Uuid,
        overwrite_foreign: bool,
    ) -> Result<(), ReplaceError> {
        self.add_spare_for(Tier::Capacity, disk, uuid, overwrite_foreign).await
    }

    pub async fn read_rows_hedged(
        &self,
        (segment, slot): (SegmentIndex, Slot),
        (row, count): (u32, u32),
        members: impl FnOnce() -> MemberSet,
        is_good: impl FnOnce(&[u8]) -> bool,
    ) -> Option<AlignedBuf> {
        let direct = async move |array: Self| array.read_rows(segment, slot, row, count).await.ok();
        let array = self.clone();
        if let Some(rows) = self.0.unless_lagging(slot, async move { direct(array).await }).await {
            return rows;
        }
        match self
            .reconstruct_rows(segment, members(), slot, row, count)
            .await
            .ok()
            .filter(|rows| is_good(rows))
        {
            None => direct(self.clone()).await,
            rows => rows,
        }
    }

    pub async fn read_rows_verified(
        &self,
        column: (SegmentIndex, Slot),
        rows: (u32, u32),
        members: impl FnOnce() -> MemberSet,
        is_good: impl FnOnce(&[u8]) -> bool + Clone + Send + 'static,
        or_else: impl AsyncFnOnce() -> Option<AlignedBuf>,
    ) -> Option<AlignedBuf> {
        self.0.read_rows_verified(column, rows, members, is_good, or_else).await
    }
}
