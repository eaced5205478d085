//! The progress of migrations, and the event that a source can be unplugged.

use std::collections::BTreeSet;

use super::Migrations;
use crate::control::Refusal;
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::migration::{Migration, Phase};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_jobs::{Job, Remedy};
use gemel_message::message;
use gemel_model::conditions::work::migrating;
use gemel_rpc::management as messages;
use gemel_rpc::size::show;
use gemel_rpc::text::encode;
use gemel_source::{Condition, Source};

impl Migrations {
    /// The migrations of all volumes, or of one, with the problems that this node has.
    pub fn list(&self, only: &str) -> Result<Vec<messages::Migration>, Refusal> {
        let state = self.core.state();
        let id_of = |name| {
            let live = self.core.record_of(&name).map(|record| record.id);
            live.or_else(|error| deleted_and_migrating(&state, &name).ok_or(error))
        };
        let only = if only.is_empty() { None } else { Some(id_of(only.parse()?)?) };
        let listed = in_use(&state).filter(|(record, _)| only.is_none_or(|id| id == record.id));
        Ok(listed.map(|(record, migration)| self.message(&state, record, migration)).collect())
    }

    /// The running migrations, each with whether its source is a deleted file.
    pub(crate) fn running(&self, state: &ControlState) -> Vec<(Job, bool)> {
        let is_deleted = |id| {
            self.sources
                .lock()
                .get(id)
                .is_some_and(|attached| attached.source.as_ref().is_ok_and(Source::is_deleted))
        };
        let running = in_use(state).filter(|(_, migration)| migration.is_active());
        running.map(|(record, own)| (self.job(record, own), is_deleted(&record.id))).collect()
    }

    /// The volumes that still read a source which is unavailable to this node.
    pub(crate) fn without_source(&self) -> BTreeSet<VolumeId> {
        let (state, sources) = (self.core.state(), self.sources.lock());
        let lacks = |id: &VolumeId| {
            let Some((record, migration)) = state.volume_by_id(*id).zip(state.migration(*id)) else {
                return false;
            };
            let source =
                sources.get(id).and_then(|attached| attached.source.as_ref().ok()).map(Source::condition);
            migration.phase == Phase::Copying
                && migration.position(record, &self.core.node).block < migration.blocks()
                && matches!(source, None | Some(Condition::Unavailable(_)))
        };
        sources.keys().copied().filter(lacks).collect()
    }

    pub(super) fn report_end(&self, id: VolumeId) {
        let state = self.core.state();
        if state.migration(id).is_some_and(|migration| migration.accepts_changes && !migration.is_active()) {
            // Nothing has shown yet that both nodes have copied the same.
            self.verifications.queue(&state, id);
        }
        let has_ended = |(record, migration): &(&VolumeRecord, &Migration)| {
            record.id == id && record.primary == self.core.node && !migration.is_active()
        };
        let Some((record, own)) = in_use(&state).find(has_ended) else { return };
        let (volume, source) = (&record.name, &own.settings.address);
        let message = match (own.unreadable_blocks, remaining_reader(&state, own)) {
            (0, None) => message!("migration-finished", volume, source),
            (0, Some(other)) => message!("migration-finished-source-needed", volume, source, other),
            (blocks, _) if own.is_rest_given_up => {
                message!(
                    "migration-finished-without-rest",
                    volume,
                    source,
                    size = show(blocks * BLOCK_SIZE as u64)
                )
            }
            (blocks, _) => message!(
                "migration-finished-with-errors",
                volume,
                source,
                size = show(blocks * BLOCK_SIZE as u64)
            ),
        };
        self.core.events.log_info("migration-finished", message, &[("volume", volume.to_string())]);
    }

    fn message(&self, state: &ControlState, record: &VolumeRecord, own: &Migration) -> messages::Migration {
        let positions = || record.in_sync.iter().map(|node| own.position(record, node));
        let job = own.is_active().then(|| self.job(record, own));
        let other_reader = || Some(migrating(remaining_reader(state, own)?.as_str(), &own.settings.address));
        // Resuming does not help with this, so it is shown in place of a pause.
        let stop = job
            .as_ref()
            .and_then(|job| job.wait.as_ref())
            .filter(|wait| wait.remedy == Remedy::AcceptChanges);
        let reason =
            stop.map(|wait| wait.reason.clone()).or_else(|| job.as_ref().map(|job| job.waiting(state)));
        let (waiting, waiting_text) = encode(&reason.or_else(other_reader).unwrap_or_default());
        let (phase, percent) = job.as_ref().map_or(("done", 100), |job| (job.phase, job.percent()));
        messages::Migration {
            volume: record.name.to_string(),
            source: own.settings.address.clone(),
            source_identifier: own.settings.identity.identifier.clone(),
            size_bytes: own.settings.identity.size_bytes,
            phase: phase.to_owned(),
            percent,
            limit_bytes_per_second: own.settings.limit_bytes_per_second,
            unreadable_bytes: positions()
                .map(|position| position.unreadable_blocks)
                .fold(own.unreadable_blocks, u64::max)
                * BLOCK_SIZE as u64,
            waiting,
            waiting_text,
            stopped: stop.is_some(),
            changes_accepted: own.accepts_changes,
            holes_trusted: own.settings.trusts_holes,
        }
    }

    /// A running migration, as this node sees it.
    pub(crate) fn job(&self, record: &VolumeRecord, own: &Migration) -> Job {
        gemel_jobs::migration::job(record, own, self.core.worker(), &self.condition(record.id))
    }
}

/// The deleted volume with this name, if its migration goes on for its clones or protected snapshots.
pub(super) fn deleted_and_migrating(state: &ControlState, name: &VolumeName) -> Option<VolumeId> {
    let found = in_use(state)
        .find(|(record, migration)| record.is_deleted() && record.name == *name && migration.is_active());
    found.map(|(record, _)| record.id)
}

/// A volume that still depends on the source of a migration that has ended.
fn remaining_reader<'a>(state: &'a ControlState, ended: &Migration) -> Option<&'a VolumeName> {
    if ended.is_active() {
        return None;
    }
    // Some targets give different disks one identifier.
    let reads_it = |migration: &Migration| {
        let (settings, ended, is_active) = (&migration.settings, &ended.settings, migration.is_active());
        is_active
            && settings.identity.is_same_disk(&ended.identity)
            && (settings.address == ended.address || !settings.identity.was_written(&ended.identity))
    };
    in_use(state).find(|(_, migration)| reads_it(migration)).map(|(record, _)| &record.name)
}

fn in_use(state: &ControlState) -> impl Iterator<Item = (&VolumeRecord, &Migration)> {
    state.migrations().filter_map(|(record, migration)| Some((used_record(state, record.id)?, migration)))
}

fn used_record(state: &ControlState, id: VolumeId) -> Option<&VolumeRecord> {
    state.volume_by_id(id).filter(|record| !record.is_deleted() || state.may_be_needed(id))
}
