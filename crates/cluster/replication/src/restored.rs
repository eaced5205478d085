//! Replicas whose records were restored from a backup, and lack the recovery points that have arrived since.

use std::collections::BTreeMap;

use super::points;
use super::receiver::replica_in;
use super::records::{Group, group_of, superseded};
use super::{Failure, Replicator, Site, SiteVolume};
use gemel_base::units::VolumeId;
use gemel_cluster::state::replication::ReceivedPoint;

impl<S: Site> Replicator<S> {
    /// Shows the newest cut that the whole group has, if the records know only older ones.
    pub(super) async fn show_unrecorded_cut(&self, id: VolumeId) -> Result<(), Failure> {
        let group = self.site.state(|state| group_of(state, id))?;
        if self.unrecorded_cut(&group).await.is_none() {
            return Ok(());
        }
        // A session may be deleting these very points.
        let mut writers = Vec::new();
        for member in group.keys() {
            writers.push(self.claim(*member).await);
        }
        let Some(cut) = self.unrecorded_cut(&group).await else { return Ok(()) };
        self.modify(id, |_, now| {
            if *now != group {
                return Err(superseded());
            }
            for (member, point) in &cut {
                let replica = replica_in(now, *member)?;
                (replica.shown, replica.received) = (Some(point.clone()), None);
            }
            Ok(())
        })
        .await
    }

    /// `None` also during a transfer, and unless this node serves the whole group.
    async fn unrecorded_cut(&self, group: &Group) -> Option<BTreeMap<VolumeId, ReceivedPoint>> {
        let (mut newer, mut is_any_unrecorded) = (BTreeMap::new(), false);
        for (id, own) in group {
            let replica = own
                .replica()
                .filter(|replica| replica.progress.is_none() && !replica.has_unsaved_contents)?;
            let snapshots = self.site.volume(*id).ok()?.snapshots().await.ok()?;
            let shown = replica.shown.as_ref().map(|shown| shown.version);
            let received = replica.received.as_ref().map(|received| received.version);
            let points =
                snapshots.iter().filter_map(points::as_received).filter(|point| Some(point.version) > shown);
            let points: Vec<_> = points.collect();
            is_any_unrecorded |= points.last()?.version > received.unwrap_or_default();
            newer.insert(*id, points);
        }
        let in_all = |wanted: &ReceivedPoint| {
            let find =
                |points: &[ReceivedPoint]| points.iter().rfind(|point| point.cut == wanted.cut).cloned();
            newer.iter().map(|(id, points)| Some((*id, find(points)?))).collect()
        };
        newer.values().next().filter(|_| is_any_unrecorded)?.iter().rev().find_map(in_all)
    }
}
