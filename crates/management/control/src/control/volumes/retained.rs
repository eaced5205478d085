//! Deleted volumes that stay for their snapshots or clones, and how they come to be freed.
//!
//! Guarantees: a volume is held until its primary has found that none of its snapshots is protected any more. No clone is
//! made independent unasked if the copy would bring this node's pool to its warning threshold.

use std::collections::{BTreeMap, BTreeSet};

use super::Volumes;
use crate::control::{Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::state::deferred::Retained;
use gemel_cluster::state::volume::{MAX_VOLUMES, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, VolumeKind};
use gemel_plan::Planner;
use gemel_rpc::management::DetachCloneRequest;

impl Volumes {
    /// Ends holds and frees deleted origins. `started` has the clones that earlier calls have begun to detach.
    pub(crate) async fn free_kept_volumes(&self, started: &mut BTreeSet<VolumeId>) -> Result<(), Refusal> {
        let state = self.core.state();
        for record in state.retained_volumes().filter(|record| record.primary == self.core.node) {
            if let Err(error) = self.end_hold(record).await {
                tracing::debug!(volume = %record.name, %error, "the deleted volume is still held");
            }
        }
        self.detach_last_clone(started).await
    }

    async fn end_hold(&self, record: &VolumeRecord) -> Result<(), Refusal> {
        let (volume, deleted_unix_ms) = (record.id, record.deleted_unix_ms().unwrap_or_default());
        let retained = record.retained().unwrap_or_default();
        // The snapshots' records decide, but the other node may have set some aside.
        let time_ms = match record.forks.is_empty() {
            true => now_ms(),
            false => self.snapshots.time_since(deleted_unix_ms),
        };
        if record.recovery.is_some() || retained.protected_until_ms.is_none_or(|until_ms| time_ms < until_ms)
        {
            return Ok(());
        }
        let listed = self.snapshots.list(volume, &record.name).await?;
        self.snapshots.check_unprotected(
            &record.name,
            &Vec::from_iter(listed.into_iter().map(|snapshot| snapshot.record)),
        )?;
        let retained = Retained { protected_until_ms: None, ..retained };
        self.core.change(Command::RetainVolume { volume, deleted_unix_ms, retained }).await?;
        self.data_plane.catch_up().await
    }

    /// Starts to make a scope's clone independent, if it alone keeps deleted volumes, and these take space beyond its size or
    /// form a chain. A platform has no other way to free them. Clones in `started` are skipped, so that cancelling lasts.
    async fn detach_last_clone(&self, started: &mut BTreeSet<VolumeId>) -> Result<(), Refusal> {
        let state = self.core.state();
        started.retain(|id| state.volume_by_id(*id).is_some_and(|record| record.origin.is_some()));
        let mut clones = last_clones(&state);
        clones.retain(|(clone, _)| clone.primary == self.core.node && !started.contains(&clone.id));
        if clones.is_empty() {
            return Ok(());
        }
        let report = self.data_plane.current_report().await?;
        let stored = |record: &VolumeRecord| {
            report.volume(record.id).map_or(0, |served| served.used_bytes + served.snapshot_bytes)
        };
        let to_copy =
            |clone: &VolumeRecord| ancestors(&state, clone).map(stored).sum::<u64>().min(clone.size_bytes);
        let copying =
            state.volumes_of(VolumeKind::Clone).filter(|other| other.detach.is_some() && !other.is_deleted());
        let limit_bytes =
            report.pool.capacity_bytes / 100 * u64::from(state.settings().space_warning_percent);
        let free_bytes =
            limit_bytes.saturating_sub(report.pool.used_bytes + copying.map(to_copy).sum::<u64>());
        let due = clones.into_iter().find(|(clone, kept)| {
            let used_bytes = report.volume(clone.id).map_or(0, |served| served.used_bytes);
            let bytes = used_bytes + kept.iter().copied().map(stored).sum::<u64>();
            (kept.len() > 1 || bytes > clone.size_bytes) && to_copy(clone) <= free_bytes
        });
        if let Some((clone, _)) = due {
            let detach = DetachCloneRequest { name: clone.name.to_string(), cancel: false };
            self.commits.carry_out(|plan| detach.plan(plan)).await?;
            started.insert(clone.id);
        }
        Ok(())
    }
}

/// The retained volumes whose scope or cluster has more than three quarters of the volumes that it may have. They are kept
/// no longer than other deleted volumes, so that they do not prevent new ones.
pub(super) fn crowded_volumes(state: &ControlState) -> BTreeSet<VolumeId> {
    if state.retained_volumes().next().is_none() {
        return BTreeSet::new();
    }
    let is_crowded = |(count, limit): (usize, usize)| count > limit * 3 / 4;
    let are_all = is_crowded((state.volumes().count(), MAX_VOLUMES));
    let scopes = Vec::from_iter(state.scopes().filter(|scope| is_crowded(state.scope_kept_volumes(scope))));
    let crowded = state
        .retained_volumes()
        .filter(|record| are_all || scopes.iter().any(|scope| scope.contains(record)));
    crowded.map(|record| record.id).collect()
}

/// The clones in scopes that alone keep deleted volumes, each with those volumes.
fn last_clones(state: &ControlState) -> Vec<(&VolumeRecord, Vec<&VolumeRecord>)> {
    if state.scopes().next().is_none() || state.deleted_volumes().next().is_none() {
        return Vec::new();
    }
    let mut clone_counts: BTreeMap<VolumeId, usize> = BTreeMap::new();
    for origin in state.volumes_in_use().filter_map(|record| record.origin.as_ref()) {
        *clone_counts.entry(origin.volume).or_default() += 1;
    }
    let is_freed = |volume: &&VolumeRecord| {
        volume.is_deleted() && !volume.is_held() && clone_counts.get(&volume.id) == Some(&1)
    };
    state
        .volumes_of(VolumeKind::Clone)
        .filter(|volume| !(volume.is_deleted() || volume.is_snapshot_export || volume.detach.is_some()))
        .filter(|volume| state.scopes().any(|scope| scope.contains(volume)))
        .map(|clone| (clone, Vec::from_iter(ancestors(state, clone).take_while(is_freed))))
        .filter(|(_, kept)| !kept.is_empty())
        .collect()
}

fn ancestors<'a>(
    state: &'a ControlState,
    clone: &VolumeRecord,
) -> impl Iterator<Item = &'a VolumeRecord> + use<'a> {
    let origin = move |record: &VolumeRecord| state.volume_by_id(record.origin.as_ref()?.volume);
    std::iter::successors(origin(clone), move |record| origin(record))
}
