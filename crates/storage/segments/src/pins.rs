//! Pins, which keep a segment from being freed and reused: one kind for reads, and one for copies that share blocks.

use std::collections::BTreeSet;
use std::rc::Rc;

use gemel_array::SegmentIndex;
use gemel_array::mutant::{self, Mutant};

use super::Segments;

/// Pins a segment, so that it is not reused while it is read.
pub struct SegmentPin<'a> {
    segments: &'a Segments,
    segment: SegmentIndex,
}

/// The same for a read that outlives the call which began it.
pub struct OwnedPin {
    segments: Rc<Segments>,
    segment: SegmentIndex,
}

/// Pins the segments that a copy references, until its log records have settled.
pub struct CopyPin {
    segments: Rc<Segments>,
    pinned: BTreeSet<SegmentIndex>,
}

impl Segments {
    /// Pins a segment for a read. The caller must know that it is in use.
    pub fn pin(&self, segment: SegmentIndex) -> SegmentPin<'_> {
        self.table.borrow_mut().add_readers(segment, 1);
        SegmentPin { segments: self, segment }
    }

    /// Like [`Self::pin`].
    pub fn pin_owned(self: &Rc<Self>, segment: SegmentIndex) -> OwnedPin {
        self.table.borrow_mut().add_readers(segment, 1);
        OwnedPin { segments: self.clone(), segment }
    }

    fn unpin(&self, segment: SegmentIndex) {
        let mut table = self.table.borrow_mut();
        let info = table.add_readers(segment, -1);
        if info.readers == 0 && info.is_empty() {
            self.progress.notify(); // a checkpoint can free it now
        }
    }

    /// Whether pinning `segments` for a copy keeps all such pins within `max_pinned`, or there are no others.
    pub fn may_pin_for_copy(&self, segments: &BTreeSet<SegmentIndex>, max_pinned: usize) -> bool {
        let pinned = self.copy_pins.borrow();
        let new = segments.iter().filter(|segment| !pinned.contains_key(segment)).count();
        pinned.is_empty() || pinned.len() + new <= max_pinned || mutant::is(Mutant::AllPinned)
    }

    /// Pins segments for a copy. Those that are being cleaned will have to be cleaned again.
    pub fn pin_for_copy(self: &Rc<Self>, pinned: BTreeSet<SegmentIndex>) -> CopyPin {
        for segment in &pinned {
            *self.copy_pins.borrow_mut().entry(*segment).or_default() += 1;
            self.unshared_victims.borrow_mut().remove(segment);
        }
        CopyPin { segments: self.clone(), pinned }
    }

    pub(crate) fn is_pinned_for_copy(&self, segment: SegmentIndex) -> bool {
        self.copy_pins.borrow().contains_key(&segment) && !mutant::is(Mutant::SharedPlacesNotPinned)
    }
}

impl CopyPin {
    /// The pinned segments.
    pub fn segments(&self) -> &BTreeSet<SegmentIndex> {
        &self.pinned
    }
}

impl Drop for SegmentPin<'_> {
    fn drop(&mut self) {
        self.segments.unpin(self.segment);
    }
}

impl Drop for OwnedPin {
    fn drop(&mut self) {
        self.segments.unpin(self.segment);
    }
}

impl Drop for CopyPin {
    fn drop(&mut self) {
        let mut counts = self.segments.copy_pins.borrow_mut();
        for segment in &self.pinned {
            let left = counts.remove(segment).unwrap_or(1) - 1;
            if left > 0 {
                counts.insert(*segment, left);
            }
        }
        drop(counts);
        self.segments.progress.notify();
    }
}
