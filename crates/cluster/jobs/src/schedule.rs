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

/// Takes the snapshots that are due at `now_ms`, and deletes those that have expired. They expire even if none can be taken,
/// because that may need their space.
pub async fn follow<V: ScheduledVolume>(
    volume: &V,
    schedules: &SnapshotSchedules,
    past: &mut ExpiryCutoff,
    now_ms: u64,
) -> Result<(), V::Error> {
    let mut taken = volume.list().await?;
    let due = rotation::due(schedules, &taken, now_ms);
    let outcome = match due.is_empty() {
        true => Ok(()),
        false => volume.take(&due, now_ms).await.map(|new| taken.extend(new)),
    };
    let expired = rotation::expired_snapshots(schedules, &taken, (past, volume.clocks()?), |schedule| {
        volume.time_for(schedule)
    });
    outcome.and(volume.expire(expired).await)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::FutureExt;

    use super::*;
    use gemel_base::units::Version;
    use gemel_volume::snapshot::SnapshotKind;

    const NOW_MS: u64 = 600_000;

    /// Has three snapshots and no room for another. Counts those that expire.
    struct Full(Cell<usize>);

    impl ScheduledVolume for Full {
        type Error = ();

        fn clocks(&self) -> Result<Clocks, ()> {
            Ok(Clocks { unix_ms: NOW_MS, steady_ms: NOW_MS, uptime_ms: NOW_MS })
        }

        fn time_for(&self, _: &SnapshotRecord) -> u64 {
            NOW_MS
        }

        async fn list(&self) -> Result<Vec<ListedSnapshot>, ()> {
            let snapshot = |id: u64| {
                let record = SnapshotRecord {
                    id,
                    name: id.to_string(),
                    taken_unix_ms: id * 60_000,
                    protected_until_unix_ms: None,
                    kind: SnapshotKind::Schedule { every_seconds: 60 },
                    group: None,
                };
                (Version { epoch: 1, sequence: id }, record)
            };
            Ok((1..=3).map(snapshot).collect())
        }

        async fn take(&self, _: &[SnapshotSchedule], _: u64) -> Result<Vec<ListedSnapshot>, ()> {
            Err(())
        }

        async fn expire(&self, expired: Vec<&ListedSnapshot>) -> Result<(), ()> {
            self.0.set(expired.len());
            Ok(())
        }
    }

    #[test]
    fn surplus_snapshots_expire_although_none_can_be_taken() {
        for (keep, expired) in [(3, 0), (1, 2)] {
            let volume = Full(Cell::new(0));
            let schedules = Some(SnapshotSchedule { every_seconds: 60, keep, protect_seconds: 0 }).into();
            let outcome = follow(&volume, &schedules, &mut ExpiryCutoff::default(), NOW_MS).now_or_never();
            assert_eq!((outcome, volume.0.get()), (Some(Err(())), expired));
        }
    }
}
