//! Formats disks as an array.

use std::rc::Rc;

use bytes::Bytes;
use futures::future::join_all;

use gemel_base::buffer::AlignedBuf;
use gemel_disk::{Disk, DiskProperties};
use gemel_message::ToMessage;

use super::disks::Array;
use super::election::{OpenError, refuse_unless_blank};
use super::expansion::{
    ExpandError, MIN_FAST_SEGMENTS, add_segments, add_slots, min_fast_bytes, segments_on,
};
use super::geometry::{Geometry, MAX_DISKS, MemberSet, Slot};
use super::layout::{Layout, Tier};
use super::redundancy::Parity;
use super::superblock::{
    DiskRecord, FORMAT_VERSION, LogKey, PoolRecord, SUPERBLOCK_BYTES, Superblock, Uuid, copy_offset,
};

/// How to format.
#[derive(Clone, Debug, Default)]
pub struct FormatOptions {
    /// Segment size on each disk, a multiple of 4096. `None` chooses it from the size of the disks.
    pub segment_bytes: Option<u64>,
    /// Overwrite disks that hold other data, including another pool.
    pub overwrite_foreign: bool,
    /// Bytes left unused on each disk, so that a replacement disk may be that much smaller.
    pub unused_bytes: u64,
    /// How many of the last disks form the fast tier.
    pub fast_disks: usize,
    /// By tier.
    pub has_double_parity: [bool; 2],
}

impl Array {
    /// The geometry that [`Array::format`] would give a capacity tier of `disks`.
    ///
    /// # Errors
    /// [`OpenError::DiskCount`], [`OpenError::TooSmall`].
    pub fn plan(disks: &[Rc<dyn Disk>], options: &FormatOptions) -> Result<Geometry, OpenError> {
        let smallest = disks.iter().min_by_key(|disk| disk.properties().size_bytes);
        let smallest =
            smallest.filter(|_| disks.len() <= MAX_DISKS).ok_or(OpenError::DiskCount(disks.len()))?;
        let bytes = smallest.properties().size_bytes.saturating_sub(options.unused_bytes);
        let segment_bytes =
            options.segment_bytes.unwrap_or(Geometry::default_segment_bytes(disks.len(), bytes));
        let Some(geometry) = Geometry::for_disks(disks.len(), bytes, segment_bytes) else {
            let segments = u64::from(Geometry::MIN_SEGMENTS) * segment_bytes;
            let needed = Geometry::RESERVED_BYTES + options.unused_bytes + segments;
            let DiskProperties { path, size_bytes: bytes, .. } = smallest.properties().clone();
            return Err(OpenError::TooSmall { path, bytes, needed });
        };
        Ok(geometry)
    }

    /// The geometry and layout that [`Array::format`] would give these disks.
    ///
    /// # Errors
    /// As [`Array::plan`].
    pub fn plan_tiers(
        capacity: &[Rc<dyn Disk>],
        fast: &[Rc<dyn Disk>],
        options: &FormatOptions,
    ) -> Result<(Geometry, Layout), OpenError> {
        let (mut geometry, mut layout) = (Self::plan(capacity, options)?, Layout::default());
        let Some(smallest) = fast.iter().map(|disk| disk.properties()).min_by_key(|disk| disk.size_bytes)
        else {
            return Ok((geometry, layout));
        };
        let (path, bytes) = (smallest.path.clone(), smallest.size_bytes);
        let segments = segments_on(&geometry, bytes.saturating_sub(options.unused_bytes));
        if segments < MIN_FAST_SEGMENTS {
            return Err(OpenError::TooSmall {
                path,
                bytes,
                needed: min_fast_bytes(&geometry) + options.unused_bytes,
            });
        }
        add_slots(&mut geometry, &mut layout, Tier::Fast, fast.len(), MemberSet::EMPTY)
            .and_then(|()| add_segments(&mut geometry, &mut layout, Tier::Fast, segments))
            .map_err(|error| OpenError::Refused { path, reason: error.to_message() })?;
        Ok((geometry, layout))
    }

    /// Creates a pool with an empty root on blank `disks`, assigning slots in their order. `log_key` must be random and
    /// secret.
    pub async fn format(
        disks: &[Rc<dyn Disk>],
        options: &FormatOptions,
        pool: Uuid,
        log_key: LogKey,
    ) -> Result<(), OpenError> {
        let (capacity, fast) = disks.split_at(disks.len().saturating_sub(options.fast_disks));
        let is_double = options.has_double_parity;
        let (geometry, layout) = Self::plan_tiers(capacity, fast, options)?;
        if is_double[Tier::Capacity as usize] && capacity.len() < Parity::min_disks(Tier::Capacity) {
            return Err(OpenError::DiskCount(capacity.len()));
        }
        if is_double[Tier::Fast as usize] && (1..Parity::min_disks(Tier::Fast)).contains(&fast.len()) {
            let reason = ExpandError::DiskCount(Tier::Fast, fast.len()).to_message();
            return Err(OpenError::Refused { path: fast[0].properties().path.clone(), reason });
        }
        if !options.overwrite_foreign {
            for disk in disks {
                refuse_unless_blank(disk).await?;
            }
        }
        let record = |slot: u8| {
            let mut uuid = pool.0;
            uuid[0] ^= slot + 1;
            DiskRecord { uuid: Uuid(uuid), member: true }
        };
        let mut record = PoolRecord {
            removal: Default::default(),
            is_paired: false,
            successor: None,
            pool,
            log_key,
            format: FORMAT_VERSION,
            generation: 1,
            geometry,
            layout,
            disks: (0..disks.len() as u8).map(record).collect(),
            parity: Parity::default(),
            rebuilds: [None; 2],
            root: Vec::new(),
            confirmed_generation: 1,
            exclusions: [None, None],
            owner: None,
        };
        for tier in Tier::ALL.into_iter().filter(|tier| is_double[*tier as usize]) {
            record.parity = record.parity.doubled(MemberSet::EMPTY, record.slots(tier));
        }
        for (slot, disk) in (0u8..).map(Slot).zip(disks) {
            let blank = AlignedBuf::zeroed(SUPERBLOCK_BYTES).freeze();
            let superblock: Bytes = Superblock { slot, record: record.clone() }.encode().freeze();
            disk.write(copy_offset(0), vec![blank]).await?;
            disk.write(copy_offset(1), vec![superblock]).await?;
        }
        for result in join_all(disks.iter().map(|disk| disk.flush())).await {
            result?;
        }
        Ok(())
    }
}
