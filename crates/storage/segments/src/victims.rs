//! Which segments are being cleaned, which may be, and what the cleaner has found out about them.
//!
//! A victim is named with its generation, because an empty one may be freed and reused while it is being cleaned.

use std::cell::Ref;
use std::time::Duration;

use gemel_array::mutant::{self, Mutant};
use gemel_array::{Array, SegmentIndex};
use gemel_base::runtime::Instant;

use super::Segments;

/// Segments that count as being cleaned until this is dropped.
pub struct Victims<'a> {
    segments: &'a Segments,
    victims: Vec<SegmentIndex>,
}

impl Segments {
    /// Whether a segment is neither deferred, nor pinned for a copy, nor being cleaned already.
    pub fn may_clean(&self, segment: SegmentIndex, now: Instant) -> bool {
        let is_deferred = self.deferred.has((segment, self.get(segment).generation), now);
        !is_deferred && !self.is_pinned_for_copy(segment) && !self.victims().contains(&segment)
    }

    /// Records that the cleaner begins to move the live blocks of these segments.
    pub fn begin_cleaning(&self, victims: Vec<SegmentIndex>) -> Victims<'_> {
        self.unshared_victims.borrow_mut().extend(&victims);
        self.victims.borrow_mut().extend(&victims);
        Victims { segments: self, victims }
    }

    /// The segments that are being cleaned. The cleaner may mark their unreadable blocks as lost.
    pub fn victims(&self) -> Ref<'_, Vec<SegmentIndex>> {
        self.victims.borrow()
    }

    /// Records that the live blocks of a segment can be determined again.
    pub fn mark_known(&self, segment: SegmentIndex) {
        self.table.borrow_mut().get_mut(segment).is_unknown = false;
        self.deferred.forget(segment);
        self.progress.notify();
    }

    /// The same for all segments, after the map has become readable.
    pub fn mark_all_known(&self) {
        let unknown = Vec::from_iter(
            self.table().iter().filter(|(_, segment)| segment.is_unknown).map(|(index, _)| index),
        );
        unknown.into_iter().for_each(|index| self.mark_known(index));
    }

    /// Cleaning costs u / (1 - u) moves per write if it moves the share u of each victim. Above one half, every wasted
    /// block causes several more writes, so it pays to avoid waste.
    pub fn is_mostly_live(&self, array: &Array, segment: SegmentIndex) -> bool {
        u64::from(self.table().live_space(segment)) * 2 > array.data_blocks(self.get(segment).members)
    }
}

impl Victims<'_> {
    /// Records that a victim had read errors. Returns how long it is deferred; `None` if the failure is permanent.
    /// `is_silent` tells whether the disks are completely unreadable.
    pub fn defer(&self, victim: (SegmentIndex, u64), is_silent: bool, now: Instant) -> Option<Duration> {
        self.segments.deferred.note(victim, is_silent, now)
    }

    /// Records that a victim's live blocks have been collected.
    pub fn mark_collected(&self, segment: SegmentIndex) {
        self.segments.deferred.forget(segment);
    }

    /// Records that a victim's live blocks cannot be determined.
    pub fn mark_unknown(&self, segment: SegmentIndex) {
        self.segments.table.borrow_mut().get_mut(segment).is_unknown = true;
    }

    /// Records that a victim's live blocks have been moved. One whose blocks were shared in the meantime does not count
    /// as emptied.
    pub fn mark_emptied(&self, (segment, generation): (SegmentIndex, u64)) {
        let is_unshared = self.segments.unshared_victims.borrow().contains(&segment)
            || mutant::is(Mutant::SharedWhileCleaned);
        let mut table = self.segments.table.borrow_mut();
        let info = table.get_mut(segment);
        info.is_emptied |= info.generation == generation && is_unshared;
    }
}

impl Drop for Victims<'_> {
    fn drop(&mut self) {
        self.segments.unshared_victims.borrow_mut().retain(|segment| !self.victims.contains(segment));
        self.segments.victims.borrow_mut().retain(|segment| !self.victims.contains(segment));
    }
}
