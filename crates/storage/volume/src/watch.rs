//! Detects changes to ranges of blocks, which invalidate the tokens of offloaded copies.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::{Rc, Weak};

use gemel_store_api::BlockWrite;

/// Tracks whether some blocks have changed since the watch was created.
#[derive(Clone, Debug, Default)]
pub struct Watch(Rc<Cell<bool>>);

impl Watch {
    /// Whether any watched block may have changed.
    pub fn has_changed(&self) -> bool {
        self.0.get()
    }
}

/// All watches of a device. Without watches, a write costs one extra comparison.
#[derive(Debug, Default)]
pub struct Watches(RefCell<Vec<Watched>>);

/// A range of blocks, and the flag to set when it changes.
type Watched = (Range<u64>, Weak<Cell<bool>>);

impl Watches {
    /// Adds `blocks` to `watch`. No write to them may be in flight.
    pub fn add(&self, blocks: Range<u64>, watch: &Watch) {
        let mut all = self.0.borrow_mut();
        all.retain(|(_, watch)| watch.strong_count() > 0);
        all.push((blocks, Rc::downgrade(&watch.0)));
    }

    /// Reports that `blocks` are about to change.
    pub fn changes(&self, blocks: &Range<u64>) {
        if self.0.borrow().is_empty() {
            return;
        }
        self.0.borrow_mut().retain(|(watched, watch)| {
            let Some(watch) = watch.upgrade() else { return false };
            let is_touched = watched.start < blocks.end && blocks.start < watched.end;
            watch.set(watch.get() || is_touched);
            !is_touched
        });
    }

    /// Call this before appending `writes`.
    pub(super) fn note(&self, writes: &[BlockWrite]) {
        for run in writes.chunk_by(|one, next| one.blocks().end == next.blocks().start) {
            self.changes(&(run[0].blocks().start..run[run.len() - 1].blocks().end));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changes_of_watched_blocks_count() {
        let (watches, watch) = (Watches::default(), Watch::default());
        watches.add(10..20, &watch);
        watches.add(30..31, &watch);
        for elsewhere in [0..10, 20..30, 31..u64::MAX] {
            watches.changes(&elsewhere);
        }
        assert!(!watch.has_changed());
        watches.changes(&(30..31));
        assert!(watch.has_changed());
        drop(watch);
        watches.changes(&(0..1));
        assert!(watches.0.borrow().is_empty());
    }
}
