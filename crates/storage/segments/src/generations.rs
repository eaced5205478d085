//! Translates locations between segment numbers and segment generations, by which the map names them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use foldhash::HashMap;

use gemel_array::mutant::{Mutant, is as is_mutant};
use gemel_array::{Location, SegmentIndex};
use gemel_map::{MapEntry, MapValue};

/// Maps each segment to its current generation, and back.
#[derive(Clone, Default)]
pub struct SegmentGenerations(Rc<RefCell<Generations>>);

#[derive(Default)]
struct Generations {
    generations: Vec<u64>,
    segments: HashMap<u32, SegmentIndex>,
    /// The last result, cached because adjacent blocks are usually in the same segment.
    last: Cell<Option<(u32, SegmentIndex)>>,
}

impl SegmentGenerations {
    /// Sets a segment's generation, which ends the previous one.
    pub fn set(&self, segment: SegmentIndex, generation: u64) {
        let uses = &mut *self.0.borrow_mut();
        uses.last.take();
        if uses.generations.len() <= segment.index() {
            uses.generations.resize(segment.index() + 1, 0);
        }
        let before = std::mem::replace(&mut uses.generations[segment.index()], generation);
        uses.segments.remove(&short(before));
        uses.segments.insert(short(generation), segment);
    }

    /// Ends a segment's current generation.
    pub fn end(&self, segment: SegmentIndex) {
        let uses = &mut *self.0.borrow_mut();
        uses.last.take();
        if let Some(generation) = uses.generations.get(segment.index()) {
            uses.segments.remove(&short(*generation));
        }
    }

    /// Translates a physical location to the tree's form, using the segment's current generation.
    pub fn named(&self, place: Location) -> Location {
        if is_mutant(Mutant::PlacesByNumber) {
            return place;
        }
        place.in_segment(self.name_of(place.segment()))
    }

    /// The name of a segment in the tree.
    pub fn name_of(&self, segment: SegmentIndex) -> SegmentIndex {
        SegmentIndex(short(self.0.borrow().generations.get(segment.index()).copied().unwrap_or(0)))
    }

    /// Translates a location from the tree's form; `None` if that generation has ended.
    #[inline]
    pub fn found(&self, place: Location) -> Option<Location> {
        if is_mutant(Mutant::PlacesByNumber) {
            return Some(place);
        }
        let (uses, named) = (self.0.borrow(), place.segment().0);
        let segment = match uses.last.get() {
            Some((last, segment)) if last == named => segment,
            _ => *uses.segments.get(&named)?,
        };
        uses.last.set(Some((named, segment)));
        Some(place.in_segment(segment))
    }

    /// Applies [`Self::named`] to the place in `entry`.
    pub fn name_entry(&self, entry: MapEntry) -> MapEntry {
        match entry.value {
            MapValue::Data { place, checksum } => {
                MapEntry { value: MapValue::Data { place: self.named(place), checksum }, ..entry }
            }
            MapValue::Hole | MapValue::Lost => entry,
        }
    }

    /// Translates an entry of the tree to its physical location. A visible entry is never in a past generation. If one
    /// were, the block is reported as lost, which is an error and not silent corruption.
    #[inline]
    pub fn find_entry(&self, entry: MapEntry) -> MapEntry {
        let MapValue::Data { place, checksum } = entry.value else { return entry };
        let value = self.found(place).map_or(MapValue::Lost, |place| MapValue::Data { place, checksum });
        MapEntry { value, ..entry }
    }
}

/// Truncates a generation to 32 bits. There is one per segment written, so a pool stays far below that in its lifetime.
fn short(generation: u64) -> u32 {
    generation as u32
}
