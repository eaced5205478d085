//! What is known to be unreadable in the pool.
//!
//! Whatever meets an unreadable block notes it here. A check (`check`) then finds the volumes and snapshots that show the block.
//!
//! Guarantee: a block is listed from the moment that it is noted until a check finds it readable in every view. It is listed by
//! address, so moving data changes nothing.
//!
//! The caller runs the checks, keeps the [`DamageRecord`] across restarts, and fetches blocks from the other node.

mod ranges;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use gemel_array::{Location, SegmentIndex};
use gemel_base::units::{BlockAddress, Version, VolumeId};

pub use ranges::BlockRanges;

/// The unreadable data of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Unreadable {
    /// The blocks that are unreadable in any view.
    pub blocks: BlockRanges,
    /// Whether the volume's current data has some of them.
    pub is_current: bool,
    /// The versions whose snapshots have some, as the start and the exclusive end of each interval.
    pub(crate) snapshots: BTreeMap<Version, Version>,
}

impl Unreadable {
    /// Whether a snapshot has some of the blocks.
    pub fn affects(&self, snapshot: Version) -> bool {
        self.snapshots.range(..=snapshot).any(|(_, end)| snapshot < *end)
    }
}

/// Where to look for damage after a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DamageRecord {
    pub blocks: Vec<(VolumeId, Range<u64>)>,
    /// Tables of the map.
    pub tables: BTreeSet<u64>,
}

/// The damaged blocks. `map_repair` has the damaged rows of the map.
#[derive(Default)]
pub(crate) struct KnownDamage {
    /// Noted since the last check began.
    pub(crate) noted: RefCell<BTreeMap<VolumeId, BlockRanges>>,
    /// Noted before the check that is running.
    pub(crate) checking: RefCell<BTreeMap<VolumeId, BlockRanges>>,
    pub(crate) checked: RefCell<BTreeMap<VolumeId, Unreadable>>,
    /// Unreadable locations, with their segments' generations. They spare failing disks from being read at every check.
    pub(crate) bad_places: RefCell<BTreeSet<(Location, u64)>>,
    /// Segments in which background work has met an error that it does not repair itself.
    pub(crate) to_scrub: RefCell<BTreeSet<SegmentIndex>>,
    /// Blocks found to be unrecoverable from parity, to be fetched from the peer.
    damaged: RefCell<BTreeSet<(VolumeId, BlockAddress)>>,
}

impl KnownDamage {
    pub(crate) fn note(&self, volume: VolumeId, BlockAddress(block): BlockAddress) {
        self.noted.borrow_mut().entry(volume).or_default().insert(block..block.saturating_add(1));
    }

    pub(crate) fn note_segment(&self, segment: SegmentIndex) {
        self.to_scrub.borrow_mut().insert(segment);
    }

    /// Whether any of these blocks may be unreadable.
    pub(crate) fn has_any(&self, volume: VolumeId, blocks: Range<u64>) -> bool {
        let (noted, checking, checked) = (self.noted.borrow(), self.checking.borrow(), self.checked.borrow());
        let known = [
            noted.get(&volume),
            checking.get(&volume),
            checked.get(&volume).map(|unreadable| &unreadable.blocks),
        ];
        known.into_iter().flatten().any(|known| known.overlaps(&blocks))
    }

    /// All blocks that may be unreadable.
    pub(crate) fn suspects(&self) -> BTreeMap<VolumeId, BlockRanges> {
        let (mut all, checking, checked) =
            (self.noted.borrow().clone(), self.checking.borrow(), self.checked.borrow());
        for (volume, blocks) in
            checked.iter().map(|(volume, unreadable)| (volume, &unreadable.blocks)).chain(checking.iter())
        {
            all.entry(*volume).or_default().extend(blocks.iter());
        }
        all
    }

    /// Records damaged blocks, and queues them to be fetched from the peer.
    pub(crate) fn note_damaged(&self, blocks: impl IntoIterator<Item = (VolumeId, BlockAddress)>) {
        for (volume, address) in blocks {
            self.note(volume, address);
            self.request(volume, address);
        }
    }

    /// Queues a block to be fetched from the peer. A later check of the damage queues any that exceed the limit.
    pub(crate) fn request(&self, volume: VolumeId, address: BlockAddress) {
        let mut damaged = self.damaged.borrow_mut();
        if damaged.len() < MAX_DAMAGED {
            damaged.insert((volume, address));
        }
    }

    pub(crate) fn take_damaged(&self) -> Vec<(VolumeId, BlockAddress)> {
        std::mem::take(&mut *self.damaged.borrow_mut()).into_iter().collect()
    }
}

const MAX_DAMAGED: usize = 1 << 16;
