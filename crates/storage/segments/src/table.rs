//! The segment table: the state of each segment, and its number of live blocks.
//!
//! A segment goes free -> open -> sealed -> free. It is freed only by a checkpoint that references nothing in it and
//! starts after its last batch, and only while no read has it pinned.

use std::collections::BTreeSet;
use std::rc::Rc;

use gemel_array::layout::Layout;
use gemel_array::mutant::{self, Mutant};
use gemel_array::{Geometry, Location, MemberSet, SegmentIndex, Tier};
use gemel_format::batch::{BatchHeader, SegmentUse};
use gemel_map::{KeyedSince, References, savings};

use super::generations::SegmentGenerations;
use super::liveness::Liveness;
use super::sharers::{SharedRange, Sharers};

/// What a segment is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SegmentState {
    /// Unused, and available for allocation.
    Free,
    /// Named as a head's next segment, or being filled.
    Open,
    /// Filled; changes only by repair until it is free again.
    Sealed,
    /// Part of a checkpoint.
    Checkpoint,
    /// Part of one of the map's SSTables.
    Table,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Segment {
    pub state: SegmentState,
    /// The generation of its current use; 0 before the first.
    pub generation: u64,
    /// Disks of its stripes.
    pub members: MemberSet,
    /// Blocks in it that the map references. Never too low, but too high while the map has yet to release dead
    /// locations.
    pub live_blocks: u32,
    /// The cleaner has found that nothing in it is live, regardless of `live_blocks`.
    pub is_emptied: bool,
    /// The cleaner could not determine which of its blocks are live.
    pub is_unknown: bool,
    /// Highest batch number in it.
    pub last_batch: u64,
    /// Reads in progress.
    pub readers: u32,
}

impl Segment {
    /// A segment that has never been used.
    pub const FREE: Self = Self {
        state: SegmentState::Free,
        generation: 0,
        members: MemberSet::EMPTY,
        live_blocks: 0,
        is_emptied: false,
        is_unknown: false,
        last_batch: 0,
        readers: 0,
    };

    /// Whether it is sealed and has no live blocks. A checkpoint frees it once its last batch is durable and no read
    /// has it pinned.
    pub fn is_empty(&self) -> bool {
        self.state == SegmentState::Sealed && (self.live_blocks == 0 || self.is_emptied)
    }

    /// Whether the next checkpoint may free it: it is empty, or holds a checkpoint.
    fn is_reclaimable(&self) -> bool {
        self.is_empty() || self.state == SegmentState::Checkpoint
    }
}

/// Whether a header belongs to the current use of a segment. The generation alone does not tell: it is used again if a
/// crash discards the first batch, whose header may remain on a disk that is no member the second time.
pub fn has_header(segment: &Segment, header: &BatchHeader) -> bool {
    header.place.generation == segment.generation
        && (segment.members.contains(header.layout().data_slot(0))
            || mutant::is(Mutant::HeaderOfFormerMember))
}

/// All segments of the pool.
pub struct SegmentTable {
    /// Copied on write, so that a checkpoint can capture the table at once and encode it bit by bit.
    chunks: Vec<Chunk>,
    count: usize,
    /// The segments that are [reclaimable](Segment::is_reclaimable). It may be wrong about `changed`.
    reclaimable: BTreeSet<SegmentIndex>,
    /// The segment that was last borrowed mutably, and whether it is in `reclaimable`.
    changed: Option<(SegmentIndex, bool)>,
    layout: Layout,
    /// By tier.
    free: [FreeList; 2],
    next_generation: u64,
    /// Whether live blocks are counted. Off during replay, when the map may reference segments that replay has not
    /// reached yet.
    counting: bool,
    uses: SegmentGenerations,
    /// By tier: the number of segments that hold SSTables.
    tables: [usize; 2],
    /// The sums of all segments' live blocks, and of their savings.
    live_blocks: u64,
    savings: u64,
    sharers: Sharers,
    /// Which blocks of each segment are live.
    pub liveness: Liveness,
    /// Since when checksums are keyed.
    pub keyed_since: KeyedSince,
}

/// The free segments of a tier. They are allocated in ascending order, wrapping around, so that recovery knows where to
/// search for the rest of a damaged log.
#[derive(Default)]
struct FreeList {
    segments: BTreeSet<SegmentIndex>,
    /// The index from which the next allocation searches.
    cursor: u32,
}

impl FreeList {
    fn take(&mut self) -> Option<SegmentIndex> {
        let segment = *self.segments.range(SegmentIndex(self.cursor)..).next().or(self.segments.first())?;
        self.segments.remove(&segment);
        self.cursor = segment.0 + 1;
        Some(segment)
    }
}

/// Consecutive segments: [`CHUNK_SEGMENTS`], or fewer at the end. Each has the [savings] of its live blocks.
pub type Chunk = Rc<Vec<(Segment, u32)>>;

pub const CHUNK_SEGMENTS: usize = 256;

impl SegmentTable {
    /// A table of free segments.
    pub fn new(geometry: &Geometry) -> Self {
        Self { counting: true, ..Self::restore(vec![Segment::FREE; geometry.segment_count as usize], 1) }
    }

    /// Restores a table from a checkpoint, with the next generation to assign. References are not counted before
    /// [`SegmentTable::go_on_counting`].
    pub fn restore(segments: Vec<Segment>, next_generation: u64) -> Self {
        let uses = SegmentGenerations::default();
        let in_use = |(_, segment): &(u32, &Segment)| segment.state != SegmentState::Free;
        for (index, segment) in (0u32..).zip(&segments).filter(in_use) {
            uses.set(SegmentIndex(index), segment.generation);
        }
        let reclaimable =
            (0..).map(SegmentIndex).zip(&segments).filter(|(_, segment)| segment.is_reclaimable());
        let mut table = Self {
            reclaimable: reclaimable.map(|(index, _)| index).collect(),
            chunks: segments
                .chunks(CHUNK_SEGMENTS)
                .map(|chunk| Rc::new(chunk.iter().map(|segment| (*segment, 0)).collect()))
                .collect(),
            count: segments.len(),
            changed: None,
            layout: Layout::default(),
            free: Default::default(),
            next_generation,
            counting: false,
            uses,
            tables: [0; 2],
            live_blocks: segments.iter().map(|segment| u64::from(segment.live_blocks)).sum(),
            savings: 0,
            sharers: Sharers::default(),
            liveness: Liveness::default(),
            keyed_since: KeyedSince::default(),
        };
        table.find_free();
        table
    }

    /// Adds free segments until there are `count`, and sets the tier of each segment.
    pub fn grow(&mut self, count: usize, layout: Layout) {
        if (count, &layout) == (self.count, &self.layout) {
            return;
        }
        let added = (self.count..count).map(|index| SegmentIndex(index as u32));
        let free = self.free.iter_mut().flat_map(|free| std::mem::take(&mut free.segments));
        let free: Vec<_> = free.chain(added).collect();
        for _ in self.count..count {
            match self.chunks.last_mut().filter(|chunk| chunk.len() < CHUNK_SEGMENTS) {
                Some(chunk) => Rc::make_mut(chunk).push((Segment::FREE, 0)),
                None => self.chunks.push(Rc::new(vec![(Segment::FREE, 0)])),
            }
        }
        (self.count, self.layout) = (count, layout);
        free.into_iter().for_each(|segment| self.may_be_taken(segment));
        let tables = |tier| self.of(tier).filter(|(_, segment)| segment.state == SegmentState::Table).count();
        self.tables = Tier::ALL.map(tables);
    }

    /// Whether the pool has keyed checksums, but not the block at `place`.
    pub fn is_unconverted(&self, place: Location) -> bool {
        self.keyed_since.is_before(self.get(place.segment()).generation as u32, place.row())
    }

    /// Whether that holds for the first rows of a segment.
    pub fn has_unconverted(&self, segment: &Segment) -> bool {
        self.keyed_since.is_before(segment.generation as u32, 0)
    }

    pub fn tier_of(&self, segment: SegmentIndex) -> Tier {
        self.layout.tier_of(segment)
    }

    /// The segments of a tier. It visits no others for the fast tier.
    pub fn of(&self, tier: Tier) -> impl Iterator<Item = (SegmentIndex, &Segment)> {
        let all = (tier == Tier::Capacity).then_some(0..self.count as u32);
        let fast = self.layout.fast_segments.iter().filter(move |_| tier == Tier::Fast).cloned();
        let own = all.into_iter().chain(fast).flatten().map(SegmentIndex);
        own.filter(move |index| self.tier_of(*index) == tier).map(|index| (index, self.get(index)))
    }

    /// The number of segments of a tier.
    pub fn count_of(&self, tier: Tier) -> usize {
        let fast = self.layout.fast_segments_before(self.count as u32) as usize;
        if tier == Tier::Fast { fast } else { self.count - fast }
    }

    /// The number of segments of a tier that are available for allocation.
    pub fn free_of(&self, tier: Tier) -> usize {
        self.free[tier as usize].segments.len()
    }

    /// The number of segments of a tier that hold SSTables.
    pub fn tables_of(&self, tier: Tier) -> usize {
        self.tables[tier as usize]
    }

    /// The shared ranges: blocks stored in segments whose headers do not list them.
    pub fn sharers(&self) -> &Sharers {
        &self.sharers
    }

    /// Records that some blocks of `range` are stored in `segment`, whose headers do not list them.
    pub fn share(&mut self, segment: SegmentIndex, range: SharedRange) {
        self.sharers.add(segment, range);
    }

    /// Records that no block of `range` is stored in `segment` any more.
    pub fn unshare(&mut self, segment: SegmentIndex, range: &SharedRange) {
        self.sharers.remove(segment, range);
    }

    /// A live view of each segment's current generation.
    pub fn uses(&self) -> SegmentGenerations {
        self.uses.clone()
    }

    /// Accepts the checkpoint's live counts, and keeps them up to date from now on.
    pub fn go_on_counting(&mut self) {
        self.counting = true;
    }

    /// Records that no segment holds a batch after `last_number`.
    pub fn end_at(&mut self, last_number: u64) {
        let later = Vec::from_iter(
            self.iter().filter(|(_, segment)| segment.last_batch > last_number).map(|(index, _)| index),
        );
        later.into_iter().for_each(|index| self.get_mut(index).last_batch = last_number);
    }

    /// The space that a segment's live blocks take, in blocks.
    pub fn live_space(&self, segment: SegmentIndex) -> u32 {
        let (info, saved) = &self.chunks[segment.index() / CHUNK_SEGMENTS][segment.index() % CHUNK_SEGMENTS];
        info.live_blocks.saturating_sub(saved / savings::UNITS_PER_BLOCK as u32)
    }

    /// The sum of that over all segments.
    pub fn total_live_space(&self) -> u64 {
        self.live_blocks.saturating_sub(self.savings / savings::UNITS_PER_BLOCK)
    }

    /// The sum of all segments' savings.
    pub fn savings(&self) -> u64 {
        self.savings
    }

    /// Changes a segment's savings.
    pub fn update_savings(&mut self, segment: SegmentIndex, change: impl FnOnce(u32) -> u32) {
        let own = &mut Rc::make_mut(&mut self.chunks[segment.index() / CHUNK_SEGMENTS])
            [segment.index() % CHUNK_SEGMENTS]
            .1;
        let before = std::mem::replace(own, change(*own));
        self.savings = self.savings + u64::from(*own) - u64::from(before);
    }

    fn forget_references(&mut self, segment: SegmentIndex) {
        self.live_blocks = self.live_blocks.saturating_sub(u64::from(self.get(segment).live_blocks));
        self.get_mut(segment).live_blocks = 0;
        self.update_savings(segment, |_| 0);
    }

    /// Rebuilds the free lists, as at the end of a replay.
    pub fn find_free(&mut self) {
        self.free = Tier::ALL.map(|tier| {
            let is_free = |(_, segment): &(SegmentIndex, &Segment)| segment.state == SegmentState::Free;
            let used = self.of(tier).filter(|entry| !is_free(entry));
            let newest = used.max_by_key(|(_, segment)| segment.generation);
            FreeList {
                segments: self.of(tier).filter(is_free).map(|(index, _)| index).collect(),
                cursor: newest.map_or(0, |(index, _)| index.0 + 1),
            }
        });
    }

    /// The number of segments of the capacity tier that are available for allocation.
    pub fn free_count(&self) -> usize {
        self.free_of(Tier::Capacity)
    }

    /// Number of all segments.
    pub fn count(&self) -> usize {
        self.count
    }

    pub fn iter(&self) -> impl Iterator<Item = (SegmentIndex, &Segment)> {
        (0u32..)
            .map(SegmentIndex)
            .zip(self.chunks.iter().flat_map(|chunk| chunk.iter().map(|(segment, _)| segment)))
    }

    /// The current contents of the table. Later changes do not affect them.
    pub fn capture(&self) -> Vec<Chunk> {
        debug_assert_eq!(
            self.reclaimable().count(),
            self.iter().filter(|(_, segment)| segment.is_reclaimable()).count()
        );
        debug_assert_eq!(
            self.savings,
            self.chunks
                .iter()
                .flat_map(|chunk| chunk.iter())
                .map(|(_, saved)| u64::from(*saved))
                .sum::<u64>()
        );
        let mut free = self.free.iter().flat_map(|list| &list.segments);
        debug_assert!(free.all(|segment| self.get(*segment).state == SegmentState::Free));
        self.chunks.clone()
    }

    /// The segments that are empty or hold a checkpoint, in no particular order. It visits no others.
    pub(crate) fn reclaimable(&self) -> impl Iterator<Item = (SegmentIndex, &Segment)> {
        let unlisted = self.changed.filter(|(_, is_listed)| !is_listed).map(|(index, _)| index);
        let all = self.reclaimable.iter().copied().chain(unlisted).map(|index| (index, self.get(index)));
        all.filter(|(_, segment)| segment.is_reclaimable())
    }

    /// An upper bound on the number of [`Self::reclaimable`] segments.
    pub fn max_reclaimable(&self) -> usize {
        self.reclaimable.len() + 1
    }

    pub fn get(&self, segment: SegmentIndex) -> &Segment {
        &self.chunks[segment.index() / CHUNK_SEGMENTS][segment.index() % CHUNK_SEGMENTS].0
    }

    /// One segment, mutably.
    pub fn get_mut(&mut self, segment: SegmentIndex) -> &mut Segment {
        if self.changed.is_none_or(|(changed, _)| changed != segment) {
            self.list_changed();
            self.changed = Some((segment, self.get(segment).is_reclaimable()));
        }
        &mut Rc::make_mut(&mut self.chunks[segment.index() / CHUNK_SEGMENTS])
            [segment.index() % CHUNK_SEGMENTS]
            .0
    }

    /// Changes the number of a segment's readers, on which `reclaimable` does not depend.
    #[inline]
    pub(crate) fn add_readers(&mut self, segment: SegmentIndex, change: i32) -> &Segment {
        let info = &mut Rc::make_mut(&mut self.chunks[segment.index() / CHUNK_SEGMENTS])
            [segment.index() % CHUNK_SEGMENTS]
            .0;
        info.readers = info.readers.checked_add_signed(change).expect("each pin is released once");
        info
    }

    /// Brings `reclaimable` up to date.
    fn list_changed(&mut self) {
        let Some((index, is_listed)) = self.changed.take() else { return };
        match (is_listed, self.get(index).is_reclaimable()) {
            (false, true) => _ = self.reclaimable.insert(index),
            (true, false) => _ = self.reclaimable.remove(&index),
            _ => {}
        }
    }

    /// The generation that the next allocated segment gets.
    pub fn next_generation(&self) -> u64 {
        self.next_generation
    }

    /// Allocates no lower generation from now on.
    pub fn skip_to_generation(&mut self, generation: u64) {
        self.next_generation = self.next_generation.max(generation);
    }

    /// Allocates a free segment of the capacity tier for `state`, striped across `members`.
    pub fn take(&mut self, state: SegmentState, members: MemberSet) -> Option<SegmentUse> {
        self.take_of(Tier::Capacity, state, members)
    }

    /// Like [`Self::take`], from either tier.
    pub(crate) fn take_of(
        &mut self,
        tier: Tier,
        state: SegmentState,
        members: MemberSet,
    ) -> Option<SegmentUse> {
        let segment = self.free[tier as usize].take()?;
        let generation = self.next_generation;
        self.next_generation += 1;
        let info = self.get_mut(segment);
        assert_eq!((info.state, info.live_blocks, info.readers), (SegmentState::Free, 0, 0));
        *info = Segment { state, generation, members, ..Segment::FREE };
        self.uses.set(segment, generation);
        self.tables[tier as usize] += usize::from(state == SegmentState::Table);
        if state == SegmentState::Open {
            self.liveness.track(segment, true);
        }
        Some(SegmentUse { segment, generation })
    }

    /// Records a segment that replay found in use, with its generation.
    pub fn observe(&mut self, segment_use: SegmentUse, members: MemberSet, last_batch: u64) {
        self.next_generation = self.next_generation.max(segment_use.generation + 1);
        let info = self.get_mut(segment_use.segment);
        if info.generation != segment_use.generation {
            info.is_emptied = false;
            self.forget_references(segment_use.segment);
            self.sharers.forget(segment_use.segment);
        }
        let info = self.get_mut(segment_use.segment);
        info.state = SegmentState::Sealed;
        info.generation = segment_use.generation;
        info.members = members;
        info.last_batch = last_batch;
        self.uses.set(segment_use.segment, segment_use.generation);
    }

    /// Records that a segment in use holds an SSTable.
    pub fn mark_table(&mut self, segment: SegmentIndex) {
        self.get_mut(segment).state = SegmentState::Table;
        self.tables[self.layout.tier_of(segment) as usize] += 1;
    }

    /// Frees a segment and puts it on the free list.
    pub fn release(&mut self, segment: SegmentIndex) {
        self.end_use(segment);
        self.may_be_taken(segment);
    }

    /// Frees a segment. It is not allocated again before [`Self::may_be_taken`] is called.
    pub(crate) fn end_use(&mut self, segment: SegmentIndex) {
        let info = self.get_mut(segment);
        let is_unused = (info.live_blocks == 0 || info.is_emptied) && info.readers == 0;
        assert!(is_unused, "segment {segment:?} is still in use");
        assert_ne!(info.state, SegmentState::Free);
        let was_table = info.state == SegmentState::Table;
        (info.state, info.is_emptied) = (SegmentState::Free, false);
        self.forget_references(segment);
        self.tables[self.layout.tier_of(segment) as usize] -= usize::from(was_table);
        self.uses.end(segment);
        self.liveness.forget(segment);
        self.sharers.forget(segment);
    }

    /// Puts a freed segment on the free list, once no operation on it is pending.
    pub(crate) fn may_be_taken(&mut self, segment: SegmentIndex) {
        self.free[self.layout.tier_of(segment) as usize].segments.insert(segment);
    }
}

impl References for SegmentTable {
    fn gained(&mut self, place: Location) {
        self.gained_rows(place, 1);
    }

    fn gained_rows(&mut self, first: Location, rows: u32) {
        if self.counting {
            self.get_mut(first.segment()).live_blocks += rows;
            self.live_blocks += u64::from(rows);
            match first.is_packed() {
                true => self.update_savings(first.segment(), |saved| {
                    saved.saturating_add(savings::of(first) as u32 * rows)
                }),
                false => self.liveness.toggle(first, rows),
            }
        }
    }

    fn lost(&mut self, place: Location) {
        if self.counting {
            let info = self.get_mut(place.segment());
            assert!(info.live_blocks > 0, "segment {:?} released more than it holds", place.segment());
            info.live_blocks -= 1;
            self.live_blocks = self.live_blocks.saturating_sub(1);
            match place.is_packed() {
                true => self
                    .update_savings(place.segment(), |saved| saved.saturating_sub(savings::of(place) as u32)),
                false => self.liveness.toggle(place, 1),
            }
        }
    }
}
