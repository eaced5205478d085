//! What is known to be unreadable in the pool.
//!
//! Whatever meets an unreadable block notes it here. A check (`check`) then finds the volumes and snapshots that show the block.
//!
//! Guarantee: a block is listed from the moment that it is noted until a check finds it readable in every view. It is listed by
//! address, so moving data changes nothing.
//!
//! The caller runs the checks, keeps the [`DamageRecord`] across restarts, and fetches blocks from the other node.

mod check;
mod ranges;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use gemel_array::{Location, SegmentIndex};
use gemel_base::units::{BlockAddress, Version, VolumeId};

use super::map::lsm::TableId;
use super::map_repair;
use super::pool::Store;
pub use ranges::BlockRanges;

/// The unreadable data of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unreadable {
    /// The blocks that are unreadable in any view.
    pub blocks: BlockRanges,
    /// Whether the volume's current data has some of them.
    pub is_current: bool,
    /// The versions whose snapshots have some, as the start and the exclusive end of each interval.
    snapshots: BTreeMap<Version, Version>,
}

impl Unreadable {
    /// Whether a snapshot has some of the blocks.
    #[must_use]
    pub fn affects(&self, snapshot: Version) -> bool {
        self.snapshots.range(..=snapshot).any(|(_, end)| snapshot < *end)
    }
}

/// Where to look for damage after a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamageRecord {
    /// Ranges of blocks.
    pub blocks: Vec<(VolumeId, Range<u64>)>,
    /// Tables of the map.
    pub tables: BTreeSet<u64>,
}

/// The damaged blocks. `map_repair` has the damaged rows of the map.
#[derive(Default)]
pub(super) struct KnownDamage {
    /// Noted since the last check began.
    noted: RefCell<BTreeMap<VolumeId, BlockRanges>>,
    /// Noted before the check that is running.
    checking: RefCell<BTreeMap<VolumeId, BlockRanges>>,
    checked: RefCell<BTreeMap<VolumeId, Unreadable>>,
    /// Unreadable locations, with their segments' generations. They spare failing disks from being read at every check.
    bad_places: RefCell<BTreeSet<(Location, u64)>>,
    /// Segments in which background work has met an error that it does not repair itself.
    to_scrub: RefCell<BTreeSet<SegmentIndex>>,
}

impl KnownDamage {
    pub(super) fn note(&self, volume: VolumeId, BlockAddress(block): BlockAddress) {
        self.noted.borrow_mut().entry(volume).or_default().insert(block..block.saturating_add(1));
    }

    pub(super) fn note_segment(&self, segment: SegmentIndex) {
        self.to_scrub.borrow_mut().insert(segment);
    }

    /// All blocks that may be unreadable.
    fn suspects(&self) -> BTreeMap<VolumeId, BlockRanges> {
        let (mut all, checking, checked) =
            (self.noted.borrow().clone(), self.checking.borrow(), self.checked.borrow());
        for (volume, blocks) in
            checked.iter().map(|(volume, own)| (volume, &own.blocks)).chain(checking.iter())
        {
            all.entry(*volume).or_default().extend(blocks.iter());
        }
        all
    }
}

#[doc(hidden)]
impl Store {
    /// The unreadable blocks. Until a volume has been checked, they count as its current data.
    #[must_use]
    pub fn unreadable_blocks(&self) -> BTreeMap<VolumeId, Unreadable> {
        let known = &self.shared().repair.known;
        let mut all = known.checked.borrow().clone();
        for (volume, blocks) in known.checking.borrow().iter().chain(known.noted.borrow().iter()) {
            let unchecked =
                || Unreadable { blocks: blocks.clone(), is_current: true, ..Unreadable::default() };
            all.entry(*volume).or_insert_with(unchecked);
        }
        all
    }

    /// The blocks whose rows of the map are unreadable or discarded. It is unknown which snapshots and clones need those
    /// rows, so all of them count.
    #[must_use]
    pub fn unreadable_map(&self) -> BTreeMap<VolumeId, Unreadable> {
        let mut damaged = BTreeMap::<_, BlockRanges>::new();
        for (volume, blocks) in map_repair::damaged_rows(self.shared()) {
            damaged.entry(volume).or_default().insert(blocks);
        }
        let in_all_views = |blocks| Unreadable {
            blocks,
            is_current: true,
            snapshots: [(Version::default(), Version::GREATEST)].into(),
        };
        self.with_clones(&damaged)
            .into_iter()
            .map(|(volume, blocks)| (volume, in_all_views(blocks)))
            .collect()
    }

    /// What [`Self::recall_damage`] needs after a restart.
    #[must_use]
    pub fn damage_record(&self) -> DamageRecord {
        let suspects = self.shared().repair.known.suspects();
        DamageRecord {
            blocks: suspects
                .iter()
                .flat_map(|(volume, all)| all.iter().map(|blocks| (*volume, blocks)))
                .collect(),
            tables: self.shared().map_repair.tables().into_iter().map(|table| table.0).collect(),
        }
    }

    /// Notes what was known before a restart. A thorough check must follow.
    pub fn recall_damage(&self, record: DamageRecord) {
        for (volume, blocks) in record.blocks.into_iter().filter(|(_, blocks)| !blocks.is_empty()) {
            self.shared().repair.known.noted.borrow_mut().entry(volume).or_default().insert(blocks);
        }
        if let Some(map) = self.shared().contents.borrow().tree() {
            record.tables.into_iter().for_each(|table| map.tree().note_damaged(TableId(table)));
        }
    }

    /// Gives each clone the blocks of its ancestors too, and leaves out volumes that no longer exist.
    fn with_clones(&self, blocks: &BTreeMap<VolumeId, BlockRanges>) -> BTreeMap<VolumeId, BlockRanges> {
        let (contents, mut all) = (self.shared().contents.borrow(), BTreeMap::<_, BlockRanges>::new());
        for volume in contents.volumes.keys().copied().take_while(|_| !blocks.is_empty()) {
            let lineage = contents.ancestors(volume).into_iter().map(|view| view.volume).chain([volume]);
            for inherited in lineage.filter_map(|ancestor| blocks.get(&ancestor)) {
                all.entry(volume).or_default().extend(inherited.iter());
            }
        }
        all
    }
}
