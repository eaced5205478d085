//! Finds the snapshots that former schedules have left, so that the model can tell what a new schedule would delete.
//!
//! A volume is listed again only when its schedules, its clones or the number of its snapshots have changed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt;

use super::Policies;
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_model::facts::LeftSnapshots;
use gemel_model::protection::rotations;
use gemel_node::engine::EngineReport;
use gemel_volume::snapshot::SnapshotKind;

/// The last result for each volume, and what it depends on.
pub(super) type Listings = BTreeMap<VolumeId, (Basis, LeftSnapshots)>;

#[derive(PartialEq)]
pub(super) struct Basis {
    snapshots: u64,
    clones: usize,
    schedules: BTreeSet<u64>,
    /// Protection ends by itself.
    hour: u64,
}

impl Policies {
    /// Those of the volumes that this node serves. The next call goes on with the volumes that took too long.
    pub(in crate::control) async fn left_snapshots(
        &self,
        report: &EngineReport,
    ) -> BTreeMap<VolumeId, LeftSnapshots> {
        let (state, hour) = (self.core.state(), crate::control::now_ms() / 3_600_000);
        let mut due = Vec::new();
        {
            let mut listings = self.listings.lock();
            let mut before = std::mem::take(&mut *listings);
            let clones = clone_counts(&state);
            for record in state.live_volumes().filter(|record| record.primary == self.core.node) {
                // Every schedule keeps at least one.
                let Some(own) = report.volume(record.id).filter(|served| served.snapshots > 1) else {
                    continue;
                };
                let basis = Basis {
                    snapshots: own.snapshots,
                    clones: clones.get(&record.id).copied().unwrap_or(0),
                    schedules: rotations(&state, record).map(|(key, _)| key).collect(),
                    hour,
                };
                let known = before.remove(&record.id);
                if known.as_ref().is_none_or(|(known, _)| *known != basis) {
                    due.push(self.list_left(record, basis));
                }
                listings.extend(known.map(|known| (record.id, known)));
            }
        }
        let listing = futures::stream::iter(due).buffer_unordered(AT_ONCE).count();
        let _ = tokio::time::timeout(TIME_LIMIT, listing).await;
        let listings = self.listings.lock();
        listings
            .iter()
            .filter(|(_, (_, left))| !left.is_empty())
            .map(|(id, (_, left))| (*id, left.clone()))
            .collect()
    }

    async fn list_left(&self, record: &VolumeRecord, basis: Basis) {
        let Ok(listed) = self.snapshots.list(record.id, &record.name).await else { return };
        let mut left = LeftSnapshots::new();
        for snapshot in &listed {
            let key = match snapshot.record.kind {
                SnapshotKind::Schedule { every_seconds } => Some(every_seconds),
                _ => snapshot.record.group,
            };
            if let Some(key) = key.filter(|key| !basis.schedules.contains(key)) {
                let stays = snapshot.record.is_protected(self.snapshots.time_for(&snapshot.record))
                    || basis.clones > 0 && self.snapshots.is_cloned(snapshot);
                left.entry(key).or_default().push((!stays).then_some(snapshot.record.taken_unix_ms));
            }
        }
        // Each manual group snapshot has a number of its own.
        left.retain(|_, times| times.len() > 1);
        self.listings.lock().insert(record.id, (basis, left));
    }
}

fn clone_counts(state: &ControlState) -> BTreeMap<VolumeId, usize> {
    let mut counts = BTreeMap::new();
    for origin in state.volumes().filter_map(|record| record.origin.as_ref()) {
        *counts.entry(origin.volume).or_default() += 1;
    }
    counts
}

const AT_ONCE: usize = 16;
/// The other node does not wait long for this node's facts.
const TIME_LIMIT: Duration = Duration::from_millis(400);
