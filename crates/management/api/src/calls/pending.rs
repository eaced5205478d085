//! Counts the volumes that this node's running calls are about to add to each scope, so that together they keep its default limit.

use gemel_base::sync::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The counts, by the scope's label.
#[derive(Clone, Default)]
pub(super) struct PendingVolumes(Arc<Mutex<BTreeMap<String, usize>>>);

/// One call's part of a count, until it is dropped.
pub(super) struct Reservation {
    pending: PendingVolumes,
    label: String,
    count: usize,
}

impl PendingVolumes {
    /// Adds `count` volumes, if `check` accepts the scope's new total.
    pub(super) fn reserve<E>(
        &self,
        label: String,
        count: usize,
        check: impl FnOnce(usize) -> Result<(), E>,
    ) -> Result<Reservation, E> {
        let mut counts = self.0.lock();
        let total = counts.get(&label).copied().unwrap_or(0) + count;
        check(total)?;
        counts.insert(label.clone(), total);
        Ok(Reservation { pending: self.clone(), label, count })
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut counts = self.pending.0.lock();
        if let Some(total) = counts.remove(&self.label).filter(|total| *total > self.count) {
            counts.insert(self.label.clone(), total - self.count);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_calls_of_a_scope_count_together() {
        let pending = PendingVolumes::default();
        let reserve = |label: &str, count: usize| {
            pending.reserve(label.to_owned(), count, |total| if total <= 5 { Ok(()) } else { Err(total) })
        };
        let (first, second) = (reserve("a=1", 3), reserve("a=1", 2));
        assert_eq!(reserve("a=1", 1).err(), Some(6));
        assert!(reserve("a=2", 5).is_ok());
        drop(first);
        assert_eq!(reserve("a=1", 5).err(), Some(7));
        drop(second);
        assert!(pending.0.lock().is_empty());
    }
}
