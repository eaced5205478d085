//! Expansion: adds disks to a tier, perhaps with a second parity, or takes the space of disks that have grown.
//!
//! Only the superblocks change, atomically. Existing segments keep their members and their parity, so redundancy is
//! never reduced. The store rewrites them across all disks afterwards.

use std::rc::Rc;

use futures::future::{Either, select, try_join_all};

use gemel_base::units::BLOCK_SIZE;
use gemel_disk::{Disk, DiskError, DiskProperties};
use gemel_message::{Message, ToMessage, message};

use super::disks::{Array, ArrayError};
use super::geometry::{Geometry, MAX_DISKS, MAX_FAST_DISKS, MemberSet, Slot};
use super::layout::{Layout, MAX_FAST_RANGES, Tier};
use super::membership::OpenDisk;
use super::redundancy::Parity;
use super::replacement::{ReplaceError, write_first_superblock};
use super::superblock::{DiskRecord, PoolRecord, Uuid};

/// What to add to a pool. Without disks, both tiers take the space that all of their disks have.
#[derive(Clone)]
pub struct NewDisks {
    /// The tier that they join.
    pub tier: Tier,
    /// Each disk with its future identity.
    pub disks: Vec<(Rc<dyn Disk>, Uuid)>,
    /// Use disks that are not blank.
    pub overwrite_foreign: bool,
    /// As [`crate::FormatOptions::unused_bytes`], for unencrypted disks.
    pub unused_bytes: u64,
}

/// Why a pool cannot be expanded. Except for `Interrupted`, the pool is unchanged.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum ExpandError {
    /// A disk is missing, being rebuilt or being replaced, or one is leaving and the expansion is for a second parity or the fast tier.
    Degraded,
    /// The tier would have too few or too many disks.
    DiskCount(Tier, usize),
    /// No disk is given, and no tier has space for another segment. This is the capacity tier's smallest disk.
    NothingToAdd { path: String, bytes: u64 },
    /// The tiers have grown in turn too often, or all slots have been used.
    TooManyRanges,
    /// A new disk is too small, not blank, or fails.
    #[error(transparent)]
    Disk(#[from] ReplaceError),
    /// A new disk does not respond.
    Timeout,
    /// The pool went offline. It opens either expanded or as it was.
    Interrupted,
}

impl ToMessage for ExpandError {
    fn to_message(&self) -> Message {
        match self {
            Self::Degraded => message!("array-expand-degraded"),
            Self::DiskCount(Tier::Capacity, count @ ..=MAX_DISKS) => {
                message!("array-double-parity-disks", count, min = Parity::min_disks(Tier::Capacity))
            }
            Self::DiskCount(Tier::Fast, count @ 2..=MAX_FAST_DISKS) => {
                message!("array-double-parity-fast-disks", count, min = Parity::min_disks(Tier::Fast))
            }
            Self::DiskCount(Tier::Capacity, count) => {
                message!("array-expand-too-many-disks", count, max = MAX_DISKS)
            }
            Self::DiskCount(Tier::Fast, count) => {
                message!("array-expand-fast-disk-count", count, max = MAX_FAST_DISKS)
            }
            Self::NothingToAdd { path, bytes } => message!("array-expand-nothing-to-add", path, bytes),
            Self::TooManyRanges => message!("array-expand-too-often", max = MAX_FAST_RANGES),
            Self::Disk(error) => error.to_message(),
            Self::Timeout => message!("array-expand-timed-out"),
            Self::Interrupted => message!("array-expand-interrupted"),
        }
    }
}

impl From<ArrayError> for ExpandError {
    fn from(error: ArrayError) -> Self {
        if error == ArrayError::Offline { Self::Interrupted } else { Self::Degraded }
    }
}

impl Array {
    /// The pool's record as it would be after adding disks with these properties to `tier`. Writes nothing.
    /// `unused_bytes` is as in [`NewDisks`]. With `adds_parity`, the tier also gets double parity. A new fast tier has
    /// the parity of the capacity tier in any case.
    ///
    /// # Errors
    /// If the pool or the disks are unfit. This does not check that they are blank.
    pub fn plan_expansion(
        &self,
        (tier, adds_parity): (Tier, bool),
        new: &[DiskProperties],
        unused_bytes: u64,
    ) -> Result<PoolRecord, ExpandError> {
        let is_blocked = self.leaving() != MemberSet::EMPTY && (adds_parity || tier == Tier::Fast);
        if !self.is_whole() || self.is_replacing() || self.is_offline() || is_blocked {
            return Err(ExpandError::Degraded);
        }
        self.remeasure();
        let before = self.membership().record();
        let mut record = before.clone();
        add_slots(&mut record.geometry, &mut record.layout, tier, new.len(), before.removal.removed)?;
        let members = |tier| before.slots(tier).iter().filter_map(|slot| self.membership().disk(slot));
        let unused = |disk: &DiskProperties| if disk.is_encrypted { 0 } else { unused_bytes };
        let room = |disk: &DiskProperties| {
            segments_on(&before.geometry, disk.size_bytes.saturating_sub(unused(disk)))
        };
        for disk in new {
            let needed = match before.segment_count(tier) {
                0 => min_fast_bytes(&before.geometry) + unused(disk),
                _ => before.needed_bytes(tier),
            };
            if disk.size_bytes < needed {
                let (path, bytes) = (disk.path.clone(), disk.size_bytes);
                return Err(ReplaceError::TooSmall { path, bytes, needed }.into());
            }
        }
        for grown in Tier::ALL.into_iter().filter(|grown| new.is_empty() || *grown == tier) {
            let rooms = members(grown).map(|disk| room(disk.properties())).chain(new.iter().map(room));
            let more = rooms.min().unwrap_or(0).saturating_sub(before.segment_count(grown).into());
            add_segments(&mut record.geometry, &mut record.layout, grown, more)?;
        }
        if record.geometry == before.geometry {
            let smallest = members(Tier::Capacity).min_by_key(|disk| disk.properties().size_bytes);
            let DiskProperties { path, size_bytes: bytes, .. } =
                smallest.ok_or(ExpandError::Degraded)?.properties().clone();
            return Err(ExpandError::NothingToAdd { path, bytes });
        }
        let (slots, former) = (record.slots(tier), before.slots(tier));
        let model = if former == MemberSet::EMPTY { before.slots(Tier::Capacity) } else { former };
        if slots != former && (adds_parity || before.parity.is_double(model)) {
            if slots.width() < Parity::min_disks(tier) {
                return Err(ExpandError::DiskCount(tier, slots.width()));
            }
            record.parity = before.parity.doubled(former, slots.difference(former));
        }
        Ok(record)
    }

    /// Expands the pool as [`Array::plan_expansion`] says. `expanded` is called at the instant when the geometry changes.
    /// Calls must not overlap.
    ///
    /// # Errors
    /// [`ExpandError`]. All disks are checked before the first is written.
    pub async fn expand(
        &self,
        new: NewDisks,
        adds_parity: bool,
        expanded: impl FnOnce(),
    ) -> Result<(), ExpandError> {
        let properties: Vec<_> = new.disks.iter().map(|(disk, _)| disk.properties().clone()).collect();
        let planned = self.plan_expansion((new.tier, adds_parity), &properties, new.unused_bytes)?;
        for (disk, _) in &new.disks {
            self.refuse_unfit_for(new.tier, disk, new.overwrite_foreign).await?;
        }
        let change = |record: &mut PoolRecord| {
            let former = record.slots(new.tier);
            // A conversion may have ended since the plan was made.
            if planned.parity.is_double(planned.slots(new.tier)) {
                record.parity = record.parity.doubled(former, planned.slots(new.tier).difference(former));
            }
            record.disks.extend(new.disks.iter().map(|(_, uuid)| DiskRecord { uuid: *uuid, member: true }));
            let was_single = record.slots(Tier::Capacity).width() == 1;
            record.geometry = planned.geometry;
            let layout = &mut record.layout;
            (layout.fast, layout.added_from) = (planned.layout.fast, planned.layout.added_from);
            layout.fast_segments.clone_from(&planned.layout.fast_segments);
            layout.is_unprotected |= was_single && planned.slots(Tier::Capacity).width() > 1;
        };
        let first = (planned.geometry.disk_count - new.disks.len()) as u8;
        let prepare = async |record: PoolRecord| {
            let writes = (first..).zip(&new.disks);
            let writes =
                writes.map(|(slot, (disk, _))| write_first_superblock(disk, Slot(slot), record.clone()));
            // Other commits wait meanwhile.
            match select(Box::pin(try_join_all(writes)), self.runtime().sleep(self.stall_limit())).await {
                Either::Left((written, _)) => {
                    written.map(drop).map_err(|error: DiskError| ReplaceError::from(error).into())
                }
                Either::Right(_) => Err(ExpandError::Timeout),
            }
        };
        let disks = new.disks.iter().map(|(disk, _)| OpenDisk::new(disk.clone(), 0)).collect();
        self.membership().expand(disks, change, prepare, expanded).await
    }

    /// Records that no data is on the first disk alone any more. The pool can then lose any disk.
    pub async fn set_protected(&self) -> Result<(), ArrayError> {
        self.membership().commit_confirmed(|record| record.layout.is_unprotected = false).await
    }

    /// Records that the fast tier holds nothing, or that it may be used again. It may be only if it has all its disks.
    pub async fn set_fast_unused(&self, is_unused: bool) -> Result<(), ArrayError> {
        let change = |record: &mut PoolRecord| {
            let is_whole = record.layout.fast.is_within(record.members().difference(record.rebuilding()));
            if is_unused || is_whole && record.staying(Tier::Fast) != MemberSet::EMPTY {
                record.layout.is_fast_unused = is_unused;
            }
        };
        self.membership().commit_confirmed(change).await
    }

    /// Whether the fast tier is recorded as holding nothing. It must not be written then.
    pub fn is_fast_unused(&self) -> bool {
        self.membership().with_record(|record| record.layout.is_fast_unused)
    }

    /// Picks up the size of members that have grown since they were opened.
    fn remeasure(&self) {
        for slot in self.live().iter() {
            if let Some(grown) = self.membership().disk(slot).and_then(|disk| disk.grown()) {
                self.membership().exchange_handle(slot, grown);
            }
        }
    }
}

/// The number of segments that fit on a disk of `bytes`.
pub(super) fn segments_on(geometry: &Geometry, bytes: u64) -> u64 {
    bytes.saturating_sub(Geometry::RESERVED_BYTES) / BLOCK_SIZE as u64 / u64::from(geometry.rows)
}

/// The minimum size of the disks of a new fast tier.
pub(super) fn min_fast_bytes(geometry: &Geometry) -> u64 {
    Geometry::RESERVED_BYTES + MIN_FAST_SEGMENTS * u64::from(geometry.rows) * BLOCK_SIZE as u64
}

pub(super) fn add_slots(
    geometry: &mut Geometry,
    layout: &mut Layout,
    tier: Tier,
    added: usize,
    removed: MemberSet,
) -> Result<(), ExpandError> {
    if added == 0 {
        return Ok(());
    }
    let (first, fast) = (geometry.disk_count, layout.fast.width());
    let (count, allowed) = match tier {
        Tier::Capacity => (first - fast - removed.width() + added, 1..=MAX_DISKS),
        Tier::Fast => (fast + added, 2..=MAX_FAST_DISKS),
    };
    if !allowed.contains(&count) {
        return Err(ExpandError::DiskCount(tier, count));
    }
    if first + added > crate::geometry::MAX_SLOTS {
        return Err(ExpandError::TooManyRanges);
    }
    geometry.disk_count += added;
    layout.added_from = layout.added_from.with(Slot(first as u8));
    if tier == Tier::Fast {
        layout.fast = layout.fast.union(geometry.all_slots().difference(MemberSet::first(first)));
    }
    Ok(())
}

pub(super) fn add_segments(
    geometry: &mut Geometry,
    layout: &mut Layout,
    tier: Tier,
    more: u64,
) -> Result<(), ExpandError> {
    let start = geometry.segment_count;
    let end = u32::try_from(u64::from(start) + more).unwrap_or(u32::MAX);
    geometry.segment_count = end;
    let ranges = &mut layout.fast_segments;
    match ranges.last_mut() {
        _ if tier == Tier::Capacity || start == end => {}
        Some(last) if last.end == start => last.end = end,
        _ => ranges.push(start..end),
    }
    if ranges.len() > MAX_FAST_RANGES { Err(ExpandError::TooManyRanges) } else { Ok(()) }
}

/// The minimum number of segments of a fast tier: for the log, the map's tables, and data that waits to be moved down.
pub(super) const MIN_FAST_SEGMENTS: u64 = 16;
