//! What keeps a segment from being cleaned or freed.

use std::rc::Rc;

use gemel_array::{Geometry, Location, MemberSet, SegmentIndex, Slot, Tier};
use gemel_base::runtime::Instant;
use gemel_base::signal::Signal;
use gemel_map::References;

use super::Segments;
use super::table::{SegmentState, SegmentTable};

#[test]
fn an_empty_segment_is_releasable_once_replay_starts_after_it_and_no_copy_pins_it() {
    let (segments, (segment, _)) = with_sealed_segment();
    assert_eq!((segments.releasable(4), segments.releasable(5)), (vec![], vec![segment]));
    let pins = [(); 2].map(|()| segments.pin_for_copy([segment].into()));
    for pin in pins {
        assert_eq!((segments.releasable(5), segments.emptied(Tier::Capacity, 5)), (vec![], 0));
        drop(pin);
    }
    assert_eq!(segments.emptied(Tier::Capacity, 5), 1);
}

#[test]
fn a_victim_is_not_emptied_if_a_copy_has_pinned_it_meanwhile() {
    let (segments, victim) = with_sealed_segment();
    segments.references().gained(Location::of_row(victim.0, Slot(0), 0));
    for is_shared in [true, false] {
        assert!(segments.may_clean(victim.0, Instant::default()));
        let victims = segments.begin_cleaning(vec![victim.0]);
        assert!(!segments.may_clean(victim.0, Instant::default()));
        drop(is_shared.then(|| segments.pin_for_copy([victim.0].into())));
        victims.mark_emptied(victim);
        assert_eq!(segments.get(victim.0).is_empty(), !is_shared);
    }
}

/// Segments of which one is sealed, with batch 5 as its last. Also returns that one, with its generation.
fn with_sealed_segment() -> (Rc<Segments>, (SegmentIndex, u64)) {
    let table = SegmentTable::new(&Geometry { disk_count: 4, rows: 32, segment_count: 32 });
    let segments = Segments::new(table, Signal::default(), Signal::default());
    let allocated = segments.allocate(Tier::Capacity, SegmentState::Open, MemberSet::first(4)).unwrap();
    segments.note_batch(allocated.segment, 5);
    segments.seal(allocated.segment);
    (segments, (allocated.segment, allocated.generation))
}
