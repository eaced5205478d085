//! One volume's part in the rollback of a group. The caller keeps hosts and other snapshot operations away from the volume
//! from the check until the whole group is done, so a rollback that was checked succeeds, and may be repeated.

use super::snapshot::{SnapshotKind, SnapshotRecord};
use super::{SnapshotError, Volume};
use gemel_base::units::Version;
use gemel_store_api::{MAX_SNAPSHOTS, SnapshotStore, StoreError};

impl<S: SnapshotStore + 'static> Volume<S> {
    /// Checks everything for which [`Self::roll_back_once`] could be refused. It needs no free space.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub async fn check_rollback(&self, to: Version, before: &SnapshotRecord) -> Result<(), SnapshotError> {
        if self.snapshots().await?.len() + SPARE_SNAPSHOTS > MAX_SNAPSHOTS {
            return Err(StoreError::TooManySnapshots(self.id()).into());
        }
        let _held = self.hold_snapshots().await.ok_or(SnapshotError::Closed)?;
        self.record_of(to)?;
        self.check_new(before)?;
        Ok(self.check_target(to).await?)
    }

    /// Like [`super::Volume::roll_back`], but completes an earlier attempt with the same `before.id`, also of another primary. Once it
    /// has succeeded it does nothing, because hosts may be writing again.
    ///
    /// # Errors
    /// See [`SnapshotError`].
    pub async fn roll_back_once(&self, to: Version, before: &SnapshotRecord) -> Result<(), SnapshotError> {
        if self.shared.group_rollback.get() != Some(before.id) {
            let listed = self.snapshots().await?;
            let taken = listed
                .iter()
                .find(|(_, record)| record.id == before.id && record.kind == SnapshotKind::Manual);
            self.roll_back_keeping(to, before, taken.map(|(version, _)| *version)).await?;
            self.shared.group_rollback.set(Some(before.id));
        }
        Ok(())
    }
}

/// For the previous contents, and for the markers of several attempts.
const SPARE_SNAPSHOTS: usize = 8;
