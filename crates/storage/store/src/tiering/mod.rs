//! The fast tier: it takes host writes and the map's tables, and keeps what is read often.
//!
//! A block is on one tier only, with that tier's parity, and changes tiers by a move in the log. `demotion` frees space
//! by cleaning the oldest fast segments into the capacity tier. `promotion` moves hot and pinned data up. While the fast
//! tier has no space or no redundancy, writes go to the capacity tier, which can hold all data (`space`).

mod demotion;
mod heat;
mod promotion;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use gemel_array::{Array, MemberSet, Tier};
use gemel_base::signal::Signal;
use gemel_base::units::{BLOCK_SIZE, BlockAddress, VolumeId};
use gemel_store_api::pool::TierPolicy;

use super::background::Block;
use super::pool::Store;
use super::runs::Run;
use super::segments::SegmentState;
use super::shared::Shared;
use super::space::FastTierSpace;
use super::statistics::add;
use heat::{Heat, REGION_BLOCKS, Region};

/// The use of the fast tier, and counts since the pool was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FastTierUsage {
    /// Its space for data.
    pub capacity_bytes: u64,
    /// The space of its live blocks and of the map's tables.
    pub used_bytes: u64,
    /// False while it lacks redundancy.
    pub is_writable: bool,
    /// What reads got from the fast tier.
    pub fast_read_bytes: u64,
    /// What they got from the capacity tier.
    pub capacity_read_bytes: u64,
    /// Moved up from the capacity tier.
    pub promoted_bytes: u64,
    /// Moved down to the capacity tier.
    pub demoted_bytes: u64,
}

/// The state of tiering.
#[derive(Default)]
pub(super) struct Tiering {
    is_on: Cell<bool>,
    /// It is being recorded as unused, so nothing may be written to it.
    is_closing: Cell<bool>,
    /// The policies other than the default.
    policies: RefCell<BTreeMap<VolumeId, TierPolicy>>,
    heat: RefCell<Heat>,
    /// Hot regions that have blocks on the capacity tier.
    hot: RefCell<VecDeque<Region>>,
    /// The volumes whose blocks may not follow their policy yet, and the address at which to continue.
    unplaced: RefCell<BTreeMap<VolumeId, BlockAddress>>,
    /// Notified when `hot` or `unplaced` grows.
    wanted: Signal,
    /// In blocks; by tier.
    read: [Cell<u64>; 2],
    promoted: Cell<u64>,
    demoted: Cell<u64>,
}

/// What may be written to the fast tier at one instant.
#[derive(Clone, Copy, Default)]
pub(super) struct FastState {
    /// It exists and is redundant.
    pub(super) is_writable: bool,
    /// The log may take one of its segments.
    pub(super) has_room: bool,
    /// It has as many free segments as demotion aims for.
    is_ample: bool,
}

impl FastState {
    /// Whether the foreground head should leave a segment of `tier`.
    pub(super) fn is_misplaced(self, tier: Tier) -> bool {
        if tier == Tier::Fast { !self.is_writable } else { self.is_ample }
    }
}

impl Tiering {
    /// Whether the pool has a fast tier.
    pub(super) fn is_on(&self) -> bool {
        self.is_on.get()
    }

    pub(super) fn is_kept_off(&self, volume: VolumeId) -> bool {
        self.policy(volume) == TierPolicy::Capacity
    }

    fn policy(&self, volume: VolumeId) -> TierPolicy {
        self.policies.borrow().get(&volume).copied().unwrap_or_default()
    }

    /// Whether a block that is on the fast tier should stay there.
    fn is_kept(&self, volume: VolumeId, address: BlockAddress) -> bool {
        match self.policy(volume) {
            TierPolicy::Auto => self.heat.borrow().is_warm(Region::of(volume, address)),
            policy => policy == TierPolicy::Fast,
        }
    }
}

impl Store {
    /// Sets where a volume's data is kept. Its existing data follows in the background. This is not stored on disk, so
    /// the caller sets it after opening the store.
    pub fn set_tier_policy(&self, volume: VolumeId, policy: TierPolicy) {
        let tiering = &self.shared().tiering;
        if policy == TierPolicy::Auto {
            tiering.policies.borrow_mut().remove(&volume);
            tiering.unplaced.borrow_mut().remove(&volume);
        } else if tiering.policies.borrow_mut().insert(volume, policy) != Some(policy) {
            tiering.unplaced.borrow_mut().insert(volume, BlockAddress(0));
            tiering.wanted.notify();
        }
    }

    /// The use of the fast tier, if the pool has one.
    #[must_use]
    pub fn fast_tier(&self) -> Option<FastTierUsage> {
        let shared = self.shared();
        let (tiering, segments) = (&shared.tiering, shared.segments.table());
        let blocks = |members| shared.array.data_blocks(members);
        let used = segments.of(Tier::Fast).map(|(index, segment)| match segment.state {
            SegmentState::Table => blocks(segment.members),
            _ if segment.is_emptied => 0,
            _ => u64::from(segments.live_space(index)).min(blocks(segment.members)),
        });
        let bytes = |blocks: u64| blocks * BLOCK_SIZE as u64;
        tiering.is_on().then(|| FastTierUsage {
            capacity_bytes: bytes(fast_blocks(&shared.array)),
            used_bytes: bytes(used.sum()),
            is_writable: state(shared).is_writable,
            fast_read_bytes: bytes(tiering.read[Tier::Fast as usize].get()),
            capacity_read_bytes: bytes(tiering.read[Tier::Capacity as usize].get()),
            promoted_bytes: bytes(tiering.promoted.get()),
            demoted_bytes: bytes(tiering.demoted.get()),
        })
    }
}

/// Starts the tasks if the pool has a fast tier. It is called again after each expansion.
pub(super) fn start(shared: &Rc<Shared>) {
    if fast_blocks(&shared.array) == 0 {
        return;
    }
    shared.tiering.heat.borrow_mut().resize(fast_blocks(&shared.array) / REGION_BLOCKS);
    shared.space.set_demotion_blocks(segment_blocks(&shared.array));
    if !shared.tiering.is_on.replace(true) {
        shared.runtime.spawn(Box::pin(demotion::run(shared.clone())));
        shared.runtime.spawn(Box::pin(promotion::run(shared.clone())));
        shared.runtime.spawn(Box::pin(promotion::promote_map(shared.clone())));
    }
}

fn fast_blocks(array: &Array) -> u64 {
    u64::from(array.segment_count(Tier::Fast)) * array.data_blocks(array.slots(Tier::Fast))
}

/// The blocks that one segment of the fast tier holds.
fn segment_blocks(array: &Array) -> usize {
    array.data_blocks(array.slots(Tier::Fast)) as usize
}

pub(super) fn state(shared: &Shared) -> FastState {
    let tiering = &shared.tiering;
    let is_closed = || tiering.is_closing.get() || shared.array.is_fast_unused();
    if !tiering.is_on() || !is_redundant(shared) || is_closed() {
        return FastState::default();
    }
    let space = FastTierSpace::of(&shared.segments);
    FastState { is_writable: true, has_room: space.has_room_for_log(), is_ample: space.is_ample() }
}

/// Whether a fast segment that is opened now would survive the loss of a disk.
fn is_redundant(shared: &Shared) -> bool {
    shared.live(Tier::Fast).width() > shared.array.parity().data_columns(members(shared))
}

/// The disks for a fast segment that is opened now. With one of two disks left, the log only passes through a segment
/// that it has already named.
pub(super) fn members(shared: &Shared) -> MemberSet {
    Some(shared.array.usable_slots(Tier::Fast))
        .filter(|slots| slots.width() >= 2)
        .unwrap_or(shared.array.slots(Tier::Fast))
}

/// Whether the next segment of an SSTable goes to the fast tier.
pub(super) fn has_room_for_table(shared: &Shared) -> bool {
    state(shared).is_writable && FastTierSpace::of(&shared.segments).has_room_for_table()
}

/// Whether defragmentation should leave these blocks alone, because they are on the fast tier or belong there.
pub(super) fn is_in_place(shared: &Shared, blocks: &[Block]) -> bool {
    let fast = || blocks.iter().filter(|block| shared.array.tier_of(block.place.segment()) == Tier::Fast);
    let is_kept = |block: &Block| shared.tiering.is_kept(block.identity.volume, block.identity.address);
    shared.tiering.is_on() && (fast().count() * 2 > blocks.len() || fast().any(is_kept))
}

/// Counts a read, and has its region promoted once that is hot. A scan, such as a backup, heats nothing.
pub(super) fn note_read(shared: &Shared, volume: VolumeId, runs: &[Run], is_scan: bool) {
    let tiering = &shared.tiering;
    let Some(first) = runs.first().filter(|_| tiering.is_on()) else { return };
    let mut is_miss = false;
    for run in runs {
        if let Some((place, _)) = run.source.rows() {
            let tier = shared.array.tier_of(place.segment());
            add(&tiering.read[tier as usize], run.count.into());
            is_miss |= tier == Tier::Capacity;
        }
    }
    let region = Region::of(volume, first.first);
    let is_hot = match tiering.policy(volume) {
        TierPolicy::Auto => !is_scan && tiering.heat.borrow_mut().note_read(region),
        policy => policy == TierPolicy::Fast,
    };
    let mut hot = tiering.hot.borrow_mut();
    if is_hot && is_miss && hot.len() < MAX_QUEUED_REGIONS && !hot.contains(&region) {
        hot.push_back(region);
        tiering.wanted.notify();
    }
}

/// A region that finds the queue full is queued by a later read.
const MAX_QUEUED_REGIONS: usize = 64;
