//! The fast tier: it takes host writes and the map's tables, and keeps what is read often.
//!
//! A block is on one tier only, with that tier's parity, and changes tiers by a move in the log. `demotion` frees space
//! by cleaning the oldest fast segments into the capacity tier. `promotion` moves hot and pinned data up. While the fast
//! tier has no space or no redundancy, writes go to the capacity tier, which can hold all data (`space`).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};

use gemel_array::{Array, MemberSet, Tier};
use gemel_base::signal::Signal;
use gemel_base::units::{BlockAddress, VolumeId};
use gemel_format::block::Block;
use gemel_format::runs::Run;
use gemel_store_api::pool::TierPolicy;

use crate::base::env::Env;
use crate::base::part;
use crate::base::statistics::add;
use crate::state::space::FastTierSpace;
use gemel_read_cache::heat::Heat;
use gemel_segments::Segments;

pub(crate) use gemel_read_cache::heat::{REGION_BLOCKS, Region};

part! {
    /// The state of tiering.
    pub(crate) struct Tiers {
        pub(crate) is_started: Cell<bool>,
        /// It is being recorded as unused, so nothing may be written to it.
        pub(crate) is_closing: Cell<bool>,
        /// The policies other than the default.
        pub(crate) policies: RefCell<BTreeMap<VolumeId, TierPolicy>>,
        pub(crate) heat: RefCell<Heat>,
        /// Hot regions that have blocks on the capacity tier.
        pub(crate) hot: RefCell<VecDeque<Region>>,
        /// Notified when `hot` or `unplaced` grows.
        pub(crate) wanted: Signal,
        /// In blocks; by tier.
        pub(crate) read: [Cell<u64>; 2],
        /// The capacity tier's slots before its last expansion, and the fast tier's before it got double parity.
        pub(crate) former: Cell<MemberSet>,
    }
    uses { env: Env, segments: Segments }
}

/// What may be written to the fast tier at one instant.
#[derive(Clone, Copy, Default)]
pub(crate) struct FastState {
    /// It exists and is redundant.
    pub(crate) is_writable: bool,
    /// The log may take one of its segments.
    pub(crate) has_room: bool,
    /// It has as many free segments as demotion aims for.
    pub(crate) is_ample: bool,
}

impl FastState {
    /// Whether the foreground head should leave a segment of `tier`.
    pub(crate) fn is_misplaced(self, tier: Tier) -> bool {
        if tier == Tier::Fast { !self.is_writable } else { self.is_ample }
    }
}

impl Tiers {
    /// Whether the pool has a fast tier.
    pub(crate) fn is_on(&self) -> bool {
        self.is_started.get() && self.env.array.slots(Tier::Fast) != MemberSet::EMPTY
    }

    pub(crate) fn is_kept_off(&self, volume: VolumeId) -> bool {
        self.policy(volume) == TierPolicy::Capacity
    }

    pub(crate) fn policy(&self, volume: VolumeId) -> TierPolicy {
        self.policies.borrow().get(&volume).copied().unwrap_or_default()
    }

    /// Whether a block that is on the fast tier should stay there.
    pub(crate) fn is_kept(&self, volume: VolumeId, address: BlockAddress) -> bool {
        match self.policy(volume) {
            TierPolicy::Auto => self.heat.borrow().is_warm(Region::of(volume, address)),
            policy => policy == TierPolicy::Fast,
        }
    }

    pub(crate) fn state(&self) -> FastState {
        let is_closed = || self.is_closing.get() || self.env.array.is_fast_unused() || self.is_leaving();
        if !self.is_on() || !self.is_redundant() || is_closed() {
            return FastState::default();
        }
        let space = FastTierSpace::of(&self.segments);
        FastState { is_writable: true, has_room: space.has_room_for_log(), is_ample: space.is_ample() }
    }

    /// Whether the fast tier is being removed, or has been.
    pub(crate) fn is_leaving(&self) -> bool {
        self.env.array.staying(Tier::Fast) == MemberSet::EMPTY
    }

    /// Whether a fast segment that is opened now would survive the loss of a disk.
    fn is_redundant(&self) -> bool {
        self.env.live(Tier::Fast).width() > self.env.array.parity().data_columns(self.members())
    }

    /// The disks for a fast segment that is opened now. With one of two disks left, the log only passes through a segment
    /// that it has already named.
    pub(crate) fn members(&self) -> MemberSet {
        Some(self.env.array.usable_slots(Tier::Fast))
            .filter(|slots| slots.width() >= 2)
            .unwrap_or(self.env.array.slots(Tier::Fast))
    }

    /// Whether the next segment of an SSTable goes to the fast tier.
    pub(crate) fn has_room_for_table(&self) -> bool {
        self.state().is_writable && FastTierSpace::of(&self.segments).has_room_for_table()
    }

    /// Whether defragmentation should leave these blocks alone, because they are on the fast tier or belong there.
    pub(crate) fn is_in_place(&self, blocks: &[Block]) -> bool {
        let fast =
            || blocks.iter().filter(|block| self.env.array.tier_of(block.place.segment()) == Tier::Fast);
        let is_kept = |block: &Block| self.is_kept(block.identity.volume, block.identity.address);
        self.is_on() && (fast().count() * 2 > blocks.len() || fast().any(is_kept))
    }

    /// Counts a read, and has its region promoted once that is hot. A scan, such as a backup, heats nothing.
    pub(crate) fn note_read<'a>(
        &self,
        volume: VolumeId,
        runs: impl Iterator<Item = &'a Run> + Clone,
        is_scan: bool,
    ) {
        let Some(first) = runs.clone().next().filter(|_| self.is_on()) else { return };
        let mut is_miss = false;
        for run in runs {
            if let Some((place, _)) = run.source.rows() {
                let tier = self.env.array.tier_of(place.segment());
                add(&self.read[tier as usize], run.count.into());
                is_miss |= tier == Tier::Capacity;
            }
        }
        let region = Region::of(volume, first.first);
        let is_hot = match self.policy(volume) {
            TierPolicy::Auto => !is_scan && self.heat.borrow_mut().note_read(region),
            policy => policy == TierPolicy::Fast,
        };
        let mut hot = self.hot.borrow_mut();
        if is_hot && is_miss && hot.len() < MAX_QUEUED_REGIONS && !hot.contains(&region) {
            hot.push_back(region);
            self.wanted.notify();
        }
    }

    /// Whether a segment across `members` lacks the disks that were added last, or those that a cancelled shrink has given back.
    pub(crate) fn is_narrow(&self, members: MemberSet) -> bool {
        let array = &self.env.array;
        let lacks = |slots| members.is_within(array.slots(Tier::Capacity).difference(slots));
        (members.is_within(self.former.get()) || array.cancelled_removals().any(lacks))
            && members != array.staying(Tier::Capacity)
    }

    /// Whether new segments get all the disks that stay. A leaving disk may have failed.
    pub(crate) fn has_full_width(&self) -> bool {
        let array = &self.env.array;
        array.rebuilding() == MemberSet::EMPTY && array.live().union(array.leaving()) == array.all_slots()
    }

    /// Whether a segment across `members` is narrower than a new one would be, or lies on a capacity disk that is leaving.
    pub(crate) fn is_outgrown(&self, members: MemberSet) -> bool {
        let array = &self.env.array;
        self.is_narrow(members) && self.has_full_width()
            || members.intersection(array.leaving()).intersection(array.slots(Tier::Capacity))
                != MemberSet::EMPTY
    }
}

pub(crate) fn fast_blocks(array: &Array) -> u64 {
    u64::from(array.segment_count(Tier::Fast)) * array.data_blocks(array.slots(Tier::Fast))
}

/// The blocks that one segment of the fast tier holds.
pub(crate) fn segment_blocks(array: &Array) -> usize {
    array.data_blocks(array.slots(Tier::Fast)) as usize
}

/// A region that finds the queue full is queued by a later read.
const MAX_QUEUED_REGIONS: usize = 64;
