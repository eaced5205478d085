//! The retention workload: recovery points are taken and dropped during faults. The oracle treats a recovery point as a
//! snapshot: it shows the volume at some time between request and response, on both nodes, until it is dropped.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::{KnownSnapshot, PendingRequest, State};
use crate::Cluster;
use gemel_base::runtime::Runtime;
use gemel_base::units::{Version, VolumeId};
use gemel_store_api::{SnapshotStore, recovery_point_record};
use gemel_volume::snapshot::SnapshotRecord;
use gemel_volume::{PruneRule, RecoveryPoint, SnapshotError, Volume};

impl Cluster {
    /// Takes a recovery point if the volume has changed. Returns the point if it was acknowledged.
    pub(in super::super) async fn take_recovery_point(&self, volume: VolumeId) -> Option<RecoveryPoint> {
        let served = self.served(volume)?;
        let (asked, now_ms) = (self.oracle.tick(), self.clock.now().0 / 1000);
        let taking = self.with_served(&served, move |volume| async move {
            let before = volume.latest_version();
            let is_taken = volume.take_recovery_point(now_ms, &[]).await?;
            // A later point may be that of a cut, and not durable yet.
            let is_new = |point: &RecoveryPoint| point.version > before && !point.times.begins_gap();
            Ok(volume.recovery_points()?.into_iter().find(is_new).filter(|_| is_taken))
        });
        let point = taking.await?.ok()??;
        self.count_event("recovery points taken");
        let name = record(point).name;
        self.trace(|| format!("{name} of volume {} is taken: {:?}", volume.0, point.version));
        self.snapshots.known.borrow_mut().push(Rc::new(KnownSnapshot {
            volume,
            name,
            asked,
            period: served.period,
            acknowledged: Cell::new(Some(self.oracle.tick())),
            state: Cell::new(State::There),
            is_cloned: Cell::default(),
            under_way: Cell::default(),
            ended_requests: Cell::default(),
            asked_in: Cell::default(),
            version: Cell::new(Some(point.version)),
            seen: RefCell::default(),
        }));
        Some(point)
    }

    /// Drops recovery points that no clone needs. Returns their number if the request was acknowledged.
    pub(in super::super) async fn drop_recovery_points(
        &self,
        volume: VolumeId,
        rule: PruneRule,
    ) -> Option<usize> {
        let served = self.served(volume)?;
        let all = self.snapshots.known.borrow().clone();
        let own = || all.iter().filter(|known| known.volume == volume);
        let needed: Vec<Version> =
            own().filter(|known| known.is_cloned.get()).filter_map(|known| known.version.get()).collect();
        // Include points that an earlier request may have dropped: a list check can find them before this request runs.
        let may_be_there =
            |known: &KnownSnapshot| matches!(known.state.get(), State::There | State::DropAsked);
        let may_go = own().filter(|known| known.name.starts_with("moment") && may_be_there(known));
        self.trace(|| format!("dropping recovery points of volume {}: {rule:?}", volume.0));
        let under_way: Vec<PendingRequest> = may_go
            .filter(|known| !known.is_cloned.get())
            .map(|known| {
                // The next list check shows which of them were dropped.
                known.state.set(State::DropAsked);
                PendingRequest::new(known, &served)
            })
            .collect();
        let dropping = self.with_served(&served, move |volume| async move {
            let _under_way = under_way;
            volume.drop_recovery_points(rule, &needed).await
        });
        let dropped = dropping.await?.ok()?;
        self.trace(|| format!("{dropped} recovery points of volume {} are dropped", volume.0));
        if dropped > 0 {
            self.count_event("recovery points dropped");
        }
        Some(dropped)
    }
}

/// All snapshots of a volume, including recovery points.
pub(super) async fn list<S: SnapshotStore + 'static>(
    volume: Volume<S>,
) -> Result<Vec<(Version, SnapshotRecord)>, SnapshotError> {
    let points = {
        let _held = volume.hold_snapshots().await.ok_or(SnapshotError::Closed)?;
        volume.recovery_points()?
    };
    let mut all = volume.snapshots().await?;
    all.extend(points.into_iter().map(|point| (point.version, record(point))));
    Ok(all)
}

fn record(point: RecoveryPoint) -> SnapshotRecord {
    SnapshotRecord::decode(&recovery_point_record(point.times)).expect("a valid recovery point record")
}
