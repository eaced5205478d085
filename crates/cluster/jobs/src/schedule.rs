//! One round of a volume's snapshot schedules. [`gemel_cluster::rotation`] decides which snapshots are due and which have expired.

use gemel_base::clocks::{Clocks, ExpiryCutoff};
use gemel_cluster::rotation::{self, ListedSnapshot};
use gemel_cluster::state::schedule::{SnapshotSchedule, SnapshotSchedules};
use gemel_volume::snapshot::SnapshotRecord;

/// A volume, on the node that serves it.
#[allow(async_fn_in_trait)] // the runner has one thread
pub trait ScheduledVolume {
    /// Why a request has failed.
    type Error;
    /// The node's clocks.
    fn clocks(&self) -> Result<Clocks, Self::Error>;
    /// The time by which a snapshot's protection is judged.
    fn time_for(&self, record: &SnapshotRecord) -> u64;
    /// Its snapshots, oldest first.
    async fn list(&self) -> Result<Vec<ListedSnapshot>, Self::Error>;
    /// Takes one snapshot for each schedule.
    async fn take(&self, due: &[SnapshotSchedule], now_ms: u64) -> Result<Vec<ListedSnapshot>, Self::Error>;
    /// Deletes these snapshots.
    async fn expire(&self, expired: Vec<&ListedSnapshot>) -> Result<(), Self::Error>;
}

/// Takes the snapshots that are due at `now_ms`, and deletes those that have expired.
pub async fn follow<V: ScheduledVolume>(
    volume: &V,
    schedules: &SnapshotSchedules,
    past: &mut ExpiryCutoff,
    now_ms: u64,
) -> Result<(), V::Error> {
    let mut taken = volume.list().await?;
    let due = rotation::due(schedules, &taken, now_ms);
    if !due.is_empty() {
        taken.extend(volume.take(&due, now_ms).await?);
    }
    let expired =
        rotation::expired_snapshots(schedules, &taken, (past, volume.clocks()?), |own| volume.time_for(own));
    volume.expire(expired).await
}
