//! The space that only one snapshot holds: blocks that were written after the snapshot before it, and were overwritten or
//! unmapped before the one after it.

use gemel_base::units::{BlockAddress, Version};
use gemel_store_api::SnapshotStore;

use super::Volume;
use super::history::SnapshotError;
use super::rollback::overlay;

impl<S: SnapshotStore + 'static> Volume<S> {
    /// The versions before and after a snapshot: its neighbours, including recovery points, or the ends of the history.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub fn neighbours(&self, snapshot: Version) -> Result<(Version, Version), SnapshotError> {
        let versions = self.shared.services.store.snapshot_versions(self.shared.id)?;
        let index = versions.binary_search(&snapshot).map_err(|_| SnapshotError::Unknown)?;
        let before = index.checked_sub(1).map_or_else(Version::default, |before| versions[before]);
        Ok((before, versions.get(index + 1).copied().unwrap_or(Version::GREATEST)))
    }

    /// The snapshots that deleting this one would drop: none while a rollback needs it, else itself and the deleted targets
    /// that only it shows.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub fn dropped_with(&self, snapshot: Version) -> Result<Vec<Version>, SnapshotError> {
        let (entries, needed) =
            (self.shared.services.store.snapshots(self.shared.id)?, self.needed_by_rollbacks()?);
        let users = |version: Version| needed.iter().filter(|used| **used == version).count();
        let is_deleted = |version| {
            self.record_of(version)
                .is_ok_and(|record| self.shared.deleted_snapshots.borrow().contains(&record.id))
        };
        let target = |version: &Version| {
            Some(overlay(&entries, *version)?.to).filter(|to| users(*to) == 1 && is_deleted(*to))
        };
        Ok(std::iter::successors(Some(snapshot).filter(|version| users(*version) == 0), target).collect())
    }

    /// The number of blocks that dropping a snapshot would free. Blocks that a copy offload has shared count too. It does not
    /// delay the closing of the volume.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub async fn blocks_held_only_by(&self, snapshot: Version) -> Result<u64, SnapshotError> {
        let (store, id) = (&self.shared.services.store, self.shared.id);
        let (before, after) = self.neighbours(snapshot)?;
        let (mut from, mut blocks) = (0, 0);
        loop {
            let written =
                store.changed_between(id, before, snapshot, BlockAddress(from), RUNS_AT_A_TIME).await?;
            let replaced =
                store.changed_between(id, snapshot, after, BlockAddress(from), RUNS_AT_A_TIME).await?;
            // Both lists are complete up to here.
            let next = written.next.into_iter().chain(replaced.next).map(|next| next.0).min();
            let end = next.unwrap_or(u64::MAX);
            for own in written.runs.iter().filter(|run| run.is_mapped) {
                let first = replaced.runs.partition_point(|run| run.end().0 <= own.address.0);
                for later in replaced.runs[first..].iter().take_while(|run| run.address.0 < own.end().0) {
                    let start = own.address.0.max(later.address.0).max(from);
                    blocks += own.end().0.min(later.end().0).min(end).saturating_sub(start);
                }
            }
            let Some(next) = next else { return Ok(blocks) };
            from = next;
            self.shared.services.runtime.give_way().await;
        }
    }
}

const RUNS_AT_A_TIME: usize = 1024;
