//! Deletes the temporary snapshots of exports that were killed, or have lost their machine or their connection.
//!
//! A snapshot stays while a stream reads it, and for [`EXPORT_LEASE`] after that. A new primary begins a new lease.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use super::Imports;
use crate::control::Refusal;
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_message::message;
use gemel_node::engine::VolumeSnapshot;
use gemel_rpc::images::{EXPORT_LEASE, is_temporary_name};

/// The leases of temporary snapshots, by volume and snapshot id.
#[derive(Default)]
pub(super) struct Leases(Mutex<BTreeMap<(VolumeId, u64), Lease>>);

struct Lease {
    renewed: Instant,
    /// Each open stream has a clone.
    readers: Arc<()>,
}

impl Leases {
    /// Renews the lease of a temporary snapshot until the result is dropped.
    pub(super) fn hold(&self, snapshot: &VolumeSnapshot, now: Instant) -> Option<Arc<()>> {
        self.with_lease(snapshot, now, |lease| {
            lease.renewed = now;
            lease.readers.clone()
        })
    }

    fn is_expired(&self, snapshot: &VolumeSnapshot, now: Instant) -> bool {
        let is_expired = |lease: &mut Lease| {
            if Arc::strong_count(&lease.readers) > 1 {
                lease.renewed = now;
            }
            now.duration_since(lease.renewed) >= EXPORT_LEASE
        };
        self.with_lease(snapshot, now, is_expired) == Some(true)
    }

    fn with_lease<T>(
        &self,
        snapshot: &VolumeSnapshot,
        now: Instant,
        work: impl FnOnce(&mut Lease) -> T,
    ) -> Option<T> {
        let (key, new) =
            ((snapshot.volume, snapshot.record.id), || Lease { renewed: now, readers: Arc::default() });
        is_temporary_name(&snapshot.record.name).then(|| work(self.0.lock().entry(key).or_insert_with(new)))
    }
}

impl Imports {
    /// Deletes the temporary snapshots whose lease has expired. `round` counts the calls.
    pub(crate) async fn expire_export_snapshots(&self, round: &mut u32) -> Result<(), Refusal> {
        let (round, mut outcome) = (std::mem::replace(round, (*round + 1) % SEARCH_ROUNDS), Ok(()));
        let served: BTreeMap<VolumeId, VolumeName> = self.core.look(|state| {
            let own = state.live_volumes().filter(|record| record.primary == self.core.node);
            own.map(|record| (record.id, record.name.clone())).collect()
        });
        self.leases.0.lock().retain(|(id, _), _| served.contains_key(id));
        let leased: BTreeSet<VolumeId> = self.leases.0.lock().keys().map(|(id, _)| *id).collect();
        for (id, volume) in served.iter().filter(|(id, _)| round == 0 || leased.contains(id)) {
            outcome = outcome.and(self.drop_expired(*id, volume).await);
        }
        outcome
    }

    async fn drop_expired(&self, id: VolumeId, volume: &VolumeName) -> Result<(), Refusal> {
        let listed = self.snapshots.list(id, volume).await?;
        self.leases.0.lock().retain(|(of, snapshot), lease| {
            let is_read = Arc::strong_count(&lease.readers) > 1;
            *of != id || is_read || listed.iter().any(|known| known.record.id == *snapshot)
        });
        for snapshot in &listed {
            if self.leases.is_expired(snapshot, Instant::now()) && !self.snapshots.is_cloned(snapshot) {
                self.snapshots.drop_snapshot(volume, snapshot).await?;
                let message = message!("export-snapshot-expired", volume, snapshot = snapshot.record.name);
                self.core.events.log_info("snapshot-deleted", message, &[("volume", volume.to_string())]);
            }
        }
        Ok(())
    }
}

/// Volumes without a known lease are searched once in this many rounds.
const SEARCH_ROUNDS: u32 = 30;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::snapshots::Snapshots;
    use gemel_base::units::Version;
    use gemel_rpc::images::temporary_name;
    use gemel_volume::snapshot::SnapshotKind;

    fn snapshot(name: &str) -> VolumeSnapshot {
        let record = Snapshots::record(name, (SnapshotKind::Manual, None)).unwrap();
        VolumeSnapshot { volume: VolumeId(1), version: Version::default(), record }
    }

    #[test]
    fn only_a_temporary_snapshot_that_nothing_reads_expires() {
        let (leases, start) = (Leases::default(), Instant::now());
        let after = |halves: u32| start + EXPORT_LEASE / 2 * halves;
        let own = snapshot(&temporary_name(1_800_000_000_000, 7));
        assert!(!leases.is_expired(&own, start));
        drop(leases.hold(&own, after(1)));
        assert!(!leases.is_expired(&own, after(2)));
        let stream = leases.hold(&own, after(2));
        assert!(!leases.is_expired(&own, after(9)));
        drop(stream);
        assert!(!leases.is_expired(&own, after(10)) && leases.is_expired(&own, after(11)));
        for other in ["export-monday-1.tmp", "export-2027-01-15T08:00:00Z-7"].map(snapshot) {
            assert!(!leases.is_expired(&other, start) && !leases.is_expired(&other, after(9)));
        }
    }
}
