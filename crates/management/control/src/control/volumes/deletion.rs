//! Deleting and purging volumes.
//!
//! A deleted volume is kept for a day. Its space counts as free, and is reclaimed when it is needed
//! ([`super::reclaim`]). Setting the clock forward does not purge it. [`super::retained`] keeps some for longer.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::Volumes;
use super::retained::{crowded_volumes, purge_ms};
use crate::control::{Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::deletion::KEEP_DELETED_MS;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::{Message, message};
use gemel_node::engine::{EngineReport, Request, VolumeSnapshot};
use gemel_peer::quorum::clock_ms;
use gemel_plan::volumes::purge;
use gemel_rpc::management as messages;
use gemel_rpc::size::show as show_size;
use gemel_rpc::time::show_seconds;

impl Volumes {
    /// Deletes or purges a volume.
    pub async fn delete_volume(&self, request: messages::DeleteVolumeRequest) -> Result<(), Refusal> {
        self.delete_with_set_aside(request, None).await.map(drop)
    }

    /// The same for a volume whose set-aside snapshots are protected until this time. It needs [`Self::may_retain`].
    pub async fn delete_with_set_aside(
        &self,
        request: messages::DeleteVolumeRequest,
        set_aside_until_ms: Option<u64>,
    ) -> Result<messages::DeleteVolumeResponse, Refusal> {
        let name: VolumeName = request.name.parse()?;
        if !request.purge
            && !gemel_rpc::intent::is_dry_run()
            && self.core.state().deleted_volumes().next().is_some()
        {
            // Older deleted volumes give way before this one does. If that fails, the pool stays short of space.
            let _ = Box::pin(self.reclaim_space()).await;
        }
        let _change_lock = self.core.change_lock().await;
        let (id, size_bytes) = self.core.find(&name)?;
        let (report, record) = (self.data_plane.report().await?, self.core.record_of(&name)?);
        let snapshots = self.snapshots.records(id, &name, &report).await?;
        let retained = match self.may_retain(&request) {
            true => self.retention_for(&record, &snapshots, set_aside_until_ms),
            false => self.snapshots.check_unprotected(&name, &snapshots).map(|()| None)?,
        };
        let held_until_ms = retained.and_then(|retained| retained.protected_until_ms);
        let is_partial =
            record.is_being_imported() && record.import.is_some_and(|import| import.is_new_volume);
        let is_unusable = record.recovery.is_some() || self.unopened(&self.core.state()).contains(&id);
        let is_lost = self.is_offline(&record, &report) && is_lost(id, &report, is_unusable);
        let is_worth_keeping = !is_lost && !is_partial && !record.is_snapshot_export;
        let is_kept = !request.purge && is_worth_keeping && self.data_plane.certain_excess_bytes().await == 0;
        // No host could remove the registrations of a retired volume.
        let (force, deleted_unix_ms) = (request.force || record.is_retired(), now_ms());
        let needed_by = self.core.state().descendant_in_use(id).map(|clone| clone.name.to_string());
        let needed_by = needed_by.filter(|_| request.deferred);
        let delete = match (needed_by.is_some() || held_until_ms.is_some(), is_kept) {
            (true, _) => {
                Command::DeferDeletion { name: name.clone(), force, purge: request.purge, deleted_unix_ms }
            }
            (false, true) => Command::TrashVolume { name: name.clone(), force, deleted_unix_ms },
            (false, false) => Command::DeleteVolume { name: name.clone(), force, deleted_unix_ms },
        };
        let retain = retained.map(|retained| Command::RetainVolume { volume: id, deleted_unix_ms, retained });
        self.core.apply_together(std::iter::once(delete).chain(retain).collect()).await?;
        let purge_ms =
            self.core.look(|state| purge_ms(state, state.volume_by_id(id)?)).filter(|_| needed_by.is_none());
        self.data_plane.catch_up().await?;
        self.purge_unless_offline().await?;
        let size = show_size(size_bytes);
        let message = match (&needed_by, is_kept) {
            _ if let Some(until_ms) = held_until_ms => {
                message!("volume-deleted-and-held", volume = name, size, until = show_seconds(until_ms))
            }
            (Some(clone), _) => message!("volume-deleted-and-needed", volume = name, size, clone),
            (None, true) => message!("volume-deleted-and-kept", volume = name, size),
            (None, false) => message!("volume-deleted", volume = name, size),
        };
        self.core.events.log_info("volume-deleted", message, &[]);
        Ok(messages::DeleteVolumeResponse { purge_ms, needed_by: needed_by.unwrap_or_default() })
    }

    /// Refuses as an ordinary deletion would. Changes nothing.
    pub(crate) async fn check_deletable(&self, record: &VolumeRecord) -> Result<(), Refusal> {
        let (name, report) = (record.name.clone(), self.data_plane.report().await?);
        let snapshots = self.snapshots.records(record.id, &name, &report).await?;
        self.snapshots.check_unprotected(&name, &snapshots)?;
        self.core.check(Command::TrashVolume { name, force: record.is_retired(), deleted_unix_ms: now_ms() })
    }

    /// Purges, in one change, those of these volumes that need no further check: they have neither snapshots nor clones.
    pub async fn purge_plain_volumes(&self, names: &[String]) -> Result<(), Refusal> {
        let _change_lock = self.core.change_lock().await;
        let (report, state, deleted_unix_ms) = (self.data_plane.report().await?, self.core.state(), now_ms());
        let plain = names.iter().filter_map(|name| state.volume(&name.parse().ok()?)).filter(|record| {
            let is_whole = record.in_sync.contains(&self.core.node)
                && record.forks.is_empty()
                && record.import.is_none();
            is_whole
                && report.volume(record.id).is_some_and(|served| served.snapshots == 0)
                && state.clones(record.id).next().is_none()
        });
        let commands = plain.map(|record| Command::DeleteVolume {
            name: record.name.clone(),
            force: true,
            deleted_unix_ms,
        });
        self.core.apply_together(commands.collect()).await?;
        self.data_plane.catch_up().await?;
        self.purge().await
    }

    /// The deleted volumes that are still kept.
    pub async fn deleted_volumes(&self) -> Result<Vec<messages::Volume>, Refusal> {
        let report = self.data_plane.ask(Request::Report).await?;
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
    pub(crate) async fn expire_deleted_volumes(&self) {
        let mut checked_at = Instant::now();
        loop {
            let changed = self.core.changed();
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
            if !is_any {
                // A deletion is noticed at once.
                let _ = tokio::time::timeout(EXPIRY_INTERVAL, changed).await;
            }
        }
    }

    async fn purge_expired(&self) -> Result<(), Refusal> {
        let crowded = self.core.look(crowded_volumes);
        let is_expired = |state: &ControlState, record: &VolumeRecord| {
            let expires_ms = purge_ms(state, record).filter(|_| !crowded.contains(&record.id));
            let deleted_ms = record.deleted_unix_ms.unwrap_or_default();
            self.snapshots.protection_clock().read_for(deleted_ms, now_ms(), clock_ms())
                >= expires_ms.unwrap_or(deleted_ms.saturating_add(KEEP_DELETED_MS))
        };
        let due: Vec<VolumeRecord> = self.core.look(|state| {
            let expired = self
                .purgeable(state)
                .filter(|record| state.is_purge_deferred(record.id) || is_expired(state, record));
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
    pub(super) fn purgeable<'a>(
        &self,
        state: &'a ControlState,
    ) -> impl Iterator<Item = &'a VolumeRecord> + use<'a> {
        let has_reported = self.inventory.has_reported_pool();
        state.disposable_volumes().filter(move |record| has_reported && record.recovery.is_none())
    }

    /// Purges the deleted clones of a snapshot if nothing else keeps it, and waits until the nodes have freed them.
    pub(crate) async fn purge_deleted_clones(&self, snapshot: &VolumeSnapshot) -> Result<(), Refusal> {
        let is_clone = |record: &&VolumeRecord| {
            record.origin.as_ref().is_some_and(|origin| origin.version() == snapshot.version)
        };
        let clones: Vec<_> = self.core.state().clones(snapshot.volume).filter(is_clone).cloned().collect();
        if !clones.iter().all(|clone| clone.is_deleted() && !self.core.state().may_be_needed(clone.id))
            || snapshot.record.is_protected(self.snapshots.time_for(&snapshot.record))
        {
            return Ok(());
        }
        if !clones.is_empty() {
            let reason = message!("purge-reason-snapshot", snapshot = snapshot.record.name);
            self.purge_deleted(&clones, reason).await?;
        }
        if let Some(quorum) = self.core.quorum().filter(|_| self.core.are_all_reachable()) {
            let is_free =
                |state: &ControlState| state.clone_of_snapshot(snapshot.volume, snapshot.version).is_none();
            quorum.state_becomes(FREE_TIMEOUT, is_free).await;
        }
        Ok(())
    }

    pub(super) async fn purge_deleted(
        &self,
        records: &[VolumeRecord],
        reason: Message,
    ) -> Result<(), Refusal> {
        let purge_all =
            |plan: &mut _| records.iter().try_for_each(|record| purge(plan, record, &reason).map(drop));
        self.commits.carry_out(purge_all).await?;
        self.free_purged().await
    }

    /// Frees the space of the volumes that a plan has purged.
    pub async fn free_purged(&self) -> Result<(), Refusal> {
        let _change_lock = self.core.change_lock().await;
        self.purge_unless_offline().await
    }

    /// An offline pool frees the space after its next start. Its error would suggest that nothing was deleted.
    async fn purge_unless_offline(&self) -> Result<(), Refusal> {
        match self.purge().await {
            Err(_) if self.data_plane.report().await.is_ok_and(|report| report.pool.offline) => Ok(()),
            purged => purged,
        }
    }

    /// Reclaims the space of as many purged volumes as possible. Returns an error if any of them fails. The caller holds
    /// the change lock.
    pub(crate) async fn purge(&self) -> Result<(), Refusal> {
        let (volumes, mut outcome) = (self.core.volumes_to_purge(), Ok(()));
        if volumes.is_empty() {
            return outcome;
        }
        let mut purged = Vec::new();
        for id in volumes {
            match self.data_plane.ask(|reply| Request::DeleteVolume(id, reply)).await {
                Ok(()) => {
                    self.opened.lock().remove(&id);
                    purged.push(Command::VolumePurged { volume: id, node: self.core.node.clone() });
                }
                Err(error) => outcome = Err(error.into()),
            }
        }
        if !purged.is_empty() {
            outcome = self.core.apply_together(purged).await.and(outcome);
        }
        self.data_plane.catch_up().await.and(outcome)
    }
}

/// Whether an offline volume lacks its data, as opposed to waiting for its disks, its node's start or a failover. Keeping it would
/// only hold up the recovery of its pool.
fn is_lost(id: VolumeId, report: &EngineReport, is_unusable: bool) -> bool {
    let has_problem =
        report.volume(id).and_then(|served| served.part.as_ref()).is_some_and(|part| part.problem.is_some());
    !report.pool.offline && (is_unusable || has_problem)
}

/// How often free space is checked while deleted volumes are kept. A write that needs their space waits that long.
const SPACE_INTERVAL: Duration = Duration::from_millis(100);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the other node to free a clone.
const FREE_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_not_lost_while_it_waits_for_its_pool_or_its_start() {
        let mut report = EngineReport::default();
        assert_eq!(
            [false, true].map(|is_unusable| is_lost(VolumeId(1), &report, is_unusable)),
            [false, true]
        );
        report.pool.offline = true;
        assert!(!is_lost(VolumeId(1), &report, true));
    }
}
