//! Frees the discarded state of a rollback while its rewrite advances.
//!
//! A marker is a snapshot, so it keeps the data that the rewrite replaces. Once the snapshot of that state is deleted, the marker is
//! *renewed* from time to time: a later one takes its place, and keeps only what had not been rewritten yet. It hides the same
//! versions, and its changes include those of the first, so a crash at any point leaves the same rollback.

use std::cell::Cell;
use std::rc::Rc;

use super::range_lock::LockMode;
use super::snapshot::{SnapshotKind, SnapshotRecord};
use super::{SnapshotError, Volume};
use gemel_base::units::Version;
use gemel_store_api::{BlockWrite, SnapshotStore, overlay_record, rollback_record};

/// Decides when a marker is renewed.
#[derive(Default)]
pub(super) struct Renewal {
    interval_blocks: Cell<Option<u64>>,
    rewritten_blocks: Cell<u64>,
    /// The rollback and its cursor at the last renewal.
    last: Cell<Option<(Version, u64)>>,
}

impl Renewal {
    /// Counts rewritten blocks.
    pub(super) fn is_due_after(&self, blocks: u64) -> bool {
        let total = self.rewritten_blocks.get() + blocks;
        let is_due = self.interval_blocks.get().is_some_and(|interval| total >= interval);
        self.rewritten_blocks.set(if is_due { 0 } else { total });
        is_due
    }
}

impl<S: SnapshotStore + 'static> Volume<S> {
    /// Lets a rollback free its discarded state after every `interval_blocks`, and when space runs out.
    pub fn allow_marker_renewal(&self, interval_blocks: u64) {
        self.shared.renewal.interval_blocks.set(Some(interval_blocks));
    }

    /// Renews the marker of the rollback in progress, if that can free anything. Returns whether it did.
    pub(super) async fn renew_marker(&self) -> Result<bool, SnapshotError> {
        let (shared, renewal) = (&self.shared, &self.shared.renewal);
        let _operation = shared.gate.enter().ok_or(SnapshotError::Closed)?;
        let lock = Rc::new(shared.snapshot_lock.acquire(0..1, LockMode::Exclusive).await);
        let markers = self.rollbacks()?;
        let Some(&(marker, rollback)) = markers.last() else { return Ok(false) };
        // The snapshot of the state before the rollback has the marker's identifier.
        let about = SnapshotRecord { kind: SnapshotKind::Manual, ..self.record_of(marker)? };
        let is_kept = shared.services.store.snapshots(shared.id)?.iter().any(|entry| {
            entry.version < rollback.mark
                && SnapshotRecord::decode(&entry.record).is_ok_and(|record| record.id == about.id)
        });
        let progress = Some((rollback.mark, shared.rollback_cursor.begin(rollback.mark)));
        if is_kept || renewal.interval_blocks.get().is_none() || renewal.last.get() == progress {
            return Ok(false);
        }
        let record =
            rollback_record(rollback.to, &overlay_record(rollback.to, rollback.mark, &about.encode()));
        self.settle(vec![BlockWrite::Snapshot { record: record.into() }], lock.clone()).await?;
        for (snapshot, _) in markers.into_iter().filter(|(_, marked)| *marked == rollback) {
            self.settle(vec![BlockWrite::SnapshotDropped { snapshot }], lock.clone()).await?;
        }
        renewal.last.set(progress);
        Ok(true)
    }
}
