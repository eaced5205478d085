//! Deleting and purging volumes.
//!
//! A deleted volume is kept for a day. Its space counts as free, and is reclaimed when it is needed
//! ([`super::reclaim`]). Setting the clock forward does not purge it. [`super::retained`] keeps some for longer.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::Volumes;
use super::retained::crowded_volumes;
use crate::control::Refusal;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::deletion::KEEP_DELETED_MS;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_node::engine::ReportScope;
use gemel_node::engine::VolumeSnapshot;
use gemel_plan::volumes::deletion::{delete, purge_ms};
use gemel_plan::volumes::purge;
use gemel_rpc::management as messages;

impl Volumes {
    /// Purges a volume that this node serves, and that only it has a use for.
    pub(crate) async fn discard(&self, name: &VolumeName, force: bool) -> Result<(), Refusal> {
        let request =
            messages::DeleteVolumeRequest { name: name.to_string(), force, purge: true, deferred: false };
        self.commits.carry_out(|plan| delete(plan, &request, None)).await?;
        self.free_purged().await
    }

    /// The deleted volumes that are still kept.
    pub async fn deleted_volumes(&self) -> Result<Vec<messages::Volume>, Refusal> {
        let report = self.data_plane.raw_report(ReportScope::All).await?;
        let state = self.core.state();
        let needed = state.needed_volumes();
        let shown = |record: &VolumeRecord| match (
            self.volume_message(&state, record, &report),
            needed.get(&record.id).filter(|user| user.id != record.id),
        ) {
            (volume, Some(clone)) => {
                messages::Volume { needed_by: clone.name.to_string(), purge_ms: None, ..volume }
            }
            (volume, None) => volume,
        };
        Ok(state.deleted_volumes().map(shown).collect())
    }

    /// Purges deleted volumes when their day is over or their space is needed, until the task is cancelled.
    pub(crate) async fn expire_deleted_volumes(&self, runner: &gemel_jobs::Runner<'_>) {
        let mut checked_at = Instant::now();
        let expire = async || {
            let is_any = self.core.state().disposable_volumes().next().is_some();
            let mut outcome = if is_any { self.reclaim_space().await } else { Ok(()) };
            if checked_at.elapsed() >= EXPIRY_INTERVAL {
                checked_at = Instant::now();
                outcome = outcome.and(self.purge_expired().await);
            }
            if let Err(error) = outcome {
                tracing::debug!(%error, "cannot purge a deleted volume");
                tokio::time::sleep(EXPIRY_INTERVAL).await;
            }
            tokio::time::sleep(SPACE_INTERVAL).await;
            if is_any { Duration::ZERO } else { EXPIRY_INTERVAL }
        };
        runner.on_change(expire).await;
    }

    async fn purge_expired(&self) -> Result<(), Refusal> {
        let crowded = self.core.look(crowded_volumes);
        let is_expired = |record: &VolumeRecord| {
            let expires_ms = purge_ms(record).filter(|_| !crowded.contains(&record.id));
            let deleted_ms = record.deleted_unix_ms().unwrap_or_default();
            self.snapshots.time_since(deleted_ms)
                >= expires_ms.unwrap_or(deleted_ms.saturating_add(KEEP_DELETED_MS))
        };
        let due: Vec<VolumeRecord> = self.core.look(|state| {
            let expired =
                self.purgeable(state).filter(|record| record.is_purge_deferred() || is_expired(record));
            let mut due: BTreeSet<_> = expired.map(|record| record.id).collect();
            // Purging a volume takes its deleted clones with it, whose day may not be over. They have higher numbers.
            let records = Vec::from_iter(state.volumes());
            for record in records.iter().rev() {
                if let Some(origin) = record.origin.as_ref().filter(|_| !due.contains(&record.id)) {
                    due.remove(&origin.volume);
                }
            }
            records.into_iter().rev().filter(|record| due.contains(&record.id)).cloned().collect()
        });
        for record in due {
            self.purge_deleted(&[record], message!("purge-reason-expired")).await?;
        }
        Ok(())
    }

    /// The deleted volumes that no clone needs, and that the pools have confirmed as such. A restored record may lack an undeletion.
    pub(crate) fn purgeable<'a>(
        &self,
        state: &'a ControlState,
    ) -> impl Iterator<Item = &'a VolumeRecord> + use<'a> {
        let has_reported = self.inventory.has_reported_pool();
        state.disposable_volumes().filter(move |record| has_reported && record.recovery.is_none())
    }

    /// Waits until the nodes have freed the purged clones of a snapshot.
    pub async fn free_clones(&self, snapshot: &VolumeSnapshot) -> Result<(), Refusal> {
        let is_free =
            |state: &ControlState| state.clone_of_snapshot(snapshot.volume, snapshot.version).is_none();
        if !self.core.look(is_free) {
            self.free_purged().await?;
            if let Some(quorum) = self.core.quorum() {
                quorum.state_becomes(FREE_TIMEOUT, is_free).await;
            }
        }
        Ok(())
    }

    pub(crate) async fn purge_deleted(
        &self,
        records: &[VolumeRecord],
        reason: Message,
    ) -> Result<(), Refusal> {
        let purge_all =
            |plan: &mut _| records.iter().try_for_each(|record| purge(plan, record, &reason).map(drop));
        self.commits.carry_out(purge_all).await?;
        self.free_purged().await
    }

    /// Waits until this node has freed the volumes that a plan has purged.
    pub async fn free_purged(&self) -> Result<(), Refusal> {
        let state = self.core.state();
        if state.tombstones().next().is_none() {
            return self.data_plane.catch_up().await;
        }
        let freed = self.data_plane.reconcile().await.and_then(|mut failures| {
            state
                .tombstones()
                .find_map(|(id, _)| failures.remove(&id))
                .map_or(Ok(()), |reason| Err(Refusal::Impossible(reason)))
        });
        match freed {
            // An offline pool frees the space after its next start. Its error would suggest that nothing was deleted.
            Err(_) if self.data_plane.report().await.is_ok_and(|report| report.pool.offline) => Ok(()),
            freed => freed,
        }
    }
}

/// How often free space is checked while deleted volumes are kept. A write that needs their space waits that long.
const SPACE_INTERVAL: Duration = Duration::from_millis(100);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the other node to free a clone.
const FREE_TIMEOUT: Duration = Duration::from_secs(10);
