//! The released superblock. It has the fields of a pool with single parity.

use std::rc::Rc;

use gemel_array::superblock as current;
use gemel_base::buffer::AlignedBuf;
use gemel_disk::{Disk, DiskError};

use super::layout::Layout;
use super::owner::Owner;
use super::superblock::{DiskRecord, Exclusion, LogKey, RebuildRecord, SuperblockError, Uuid};
use super::{Geometry, MemberSet, SegmentIndex, Slot, Tier};

/// The pool's state at one generation. [`current::PoolRecord`] describes the fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolRecord {
    pub pool: Uuid,
    pub log_key: LogKey,
    pub format: u32,
    pub generation: u64,
    pub geometry: Geometry,
    pub layout: Layout,
    pub disks: Vec<DiskRecord>,
    pub rebuild: Option<RebuildRecord>,
    pub root: Vec<u8>,
    pub confirmed_generation: u64,
    pub exclusion: Option<Exclusion>,
    pub owner: Option<Owner>,
}

/// A valid superblock as found on a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Superblock {
    pub slot: Slot,
    pub record: PoolRecord,
}

impl PoolRecord {
    pub fn members(&self) -> MemberSet {
        self.current().members()
    }

    pub fn slots(&self, tier: Tier) -> MemberSet {
        self.current().slots(tier)
    }

    pub fn segment_count(&self, tier: Tier) -> u32 {
        self.current().segment_count(tier)
    }

    pub fn offset(&self, segment: SegmentIndex, row: u32) -> u64 {
        self.current().offset(segment, row)
    }

    pub fn needed_bytes(&self, tier: Tier) -> u64 {
        self.current().needed_bytes(tier)
    }

    pub fn widths(&self, tier: Tier) -> impl Iterator<Item = MemberSet> + use<> {
        self.current().widths(tier)
    }

    pub fn shortfall(&self, whole: MemberSet) -> Option<(usize, usize)> {
        self.current().shortfall(whole)
    }

    pub(super) fn of(record: current::PoolRecord) -> Self {
        let ([rebuild, _], [exclusion, _]) = (record.rebuilds, record.exclusions);
        Self {
            pool: record.pool,
            log_key: record.log_key,
            format: record.format,
            generation: record.generation,
            geometry: record.geometry,
            layout: record.layout,
            disks: record.disks,
            root: record.root,
            confirmed_generation: record.confirmed_generation,
            owner: record.owner,
            rebuild,
            exclusion,
        }
    }

    pub(super) fn current(&self) -> current::PoolRecord {
        let record = self.clone();
        current::PoolRecord {
            removal: Default::default(),
            is_paired: false,
            successor: None,
            pool: record.pool,
            log_key: record.log_key,
            format: record.format,
            generation: record.generation,
            geometry: record.geometry,
            layout: record.layout,
            disks: record.disks,
            root: record.root,
            confirmed_generation: record.confirmed_generation,
            owner: record.owner,
            parity: gemel_array::Parity::default(),
            rebuilds: [record.rebuild, None],
            exclusions: [record.exclusion, None],
        }
    }
}

impl Superblock {
    pub fn encode(&self) -> AlignedBuf {
        self.current().encode()
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, SuperblockError> {
        current::Superblock::decode(bytes).map(Self::of)
    }

    pub fn needed_bytes(&self) -> u64 {
        self.current().needed_bytes()
    }

    pub(super) fn of(found: current::Superblock) -> Self {
        Self { slot: found.slot, record: PoolRecord::of(found.record) }
    }

    fn current(&self) -> current::Superblock {
        current::Superblock { slot: self.slot, record: self.record.current() }
    }
}

/// Whether a member's superblock is older than the generation that the newest record confirms for it.
pub fn is_older_copy(found: &Superblock, ruling: &PoolRecord) -> bool {
    ruling.current().outdates(&found.current())
}

/// The newer valid superblock copy on a disk and its index, or the reason why there is none.
pub async fn read_superblock(
    disk: &Rc<dyn Disk>,
) -> Result<Result<(Superblock, u64), SuperblockError>, DiskError> {
    Ok(gemel_array::read_superblock(disk).await?.map(|(found, copy)| (Superblock::of(found), copy)))
}
