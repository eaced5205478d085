//! Serializes the repairs of a row. Repairing a frame writes the other sectors of its row back as they were, which could undo
//! another repair.

use std::cell::RefCell;
use std::collections::BTreeSet;

use crate::Location;
use gemel_base::signal::Signal;

/// The rows that are being repaired.
#[derive(Default)]
pub struct RowLocks {
    held: RefCell<BTreeSet<Location>>,
    released: Signal,
}

/// Held until it is dropped.
pub struct RowLock<'a>(&'a RowLocks, Location);

impl RowLocks {
    /// Waits until no other repair holds the row.
    pub async fn lock(&self, row: Location) -> RowLock<'_> {
        self.released.until(|| !self.held.borrow().contains(&row)).await;
        self.held.borrow_mut().insert(row);
        RowLock(self, row)
    }
}

impl Drop for RowLock<'_> {
    fn drop(&mut self) {
        self.0.held.borrow_mut().remove(&self.1);
        self.0.released.notify();
    }
}
