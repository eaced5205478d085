//! Lets an interrupted import wait for a stream that takes it over. The volume stays closed to hosts meanwhile.
//!
//! No cursor is stored: the client compares the volume with its image.

use std::sync::Arc;

use super::Progress;
use super::{Imports, Transaction};
use crate::control::Refusal;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::import::Import;
use gemel_cluster::state::{ControlState, VolumeKind};
use gemel_jobs::{Due, JobId, JobKind, Remedy, Stepped, Steps, Turn, Wait};
use gemel_message::{Message, ToMessage};
use gemel_node::importing::{check_snapshot, may_resume, resumable, saved_name};
use gemel_rpc::management::WriteVolumeRequest;
use gemel_volume::snapshot::SnapshotKind;
use std::collections::BTreeMap;

impl Imports {
    /// Takes over the volume's interrupted import, if it has one. Only a stream that replaces all contents may do so.
    pub(super) async fn take_over(
        self: &Arc<Self>,
        (volume, name): (VolumeId, &VolumeName),
        first: &WriteVolumeRequest,
    ) -> Result<Option<Transaction>, Refusal> {
        let Some((import, _)) = self.core.look(|state| resumable(state, volume)) else { return Ok(None) };
        let is_free = |progress: &mut Progress| {
            !progress.undoing.contains(&import.id) && progress.running.insert(import.id)
        };
        if !may_resume(import, first) || !is_free(&mut self.progress.lock()) {
            return Err(Refusal::Impossible(self.unfinished(volume)));
        }
        let (transaction, saved) =
            (Transaction { imports: self.clone(), volume, import }, saved_name(import));
        let listed = self.snapshots.list(volume, name).await?;
        // Without the snapshot nothing was written.
        if !import.is_new_volume && !listed.iter().any(|snapshot| snapshot.record.name == saved) {
            self.snapshots.take(volume, name, &saved, (SnapshotKind::Manual, None)).await?;
        }
        Ok(Some(transaction))
    }

    /// The imports that no call works on, each with the error of the last attempt to undo it.
    pub(in crate::control) fn abandoned(&self) -> BTreeMap<VolumeId, Option<Message>> {
        let failed = UndoImports(self).due(&self.core.state()).into_iter().filter_map(|due| {
            let Wait { reason, remedy } = self.core.progress.failure(due.id)?;
            Some((due.id.volume(), (remedy != Remedy::None).then_some(reason)))
        });
        failed.collect()
    }

    fn unfinished(&self, volume: VolumeId) -> Message {
        self.core.look(|state| check_snapshot(state, volume, "")).err().unwrap_or_default()
    }
}

/// Undoes and cleans up the imports that no call is working on, for the volumes that this node serves.
pub(in crate::control) struct UndoImports<'a>(pub &'a Imports);

impl Steps for UndoImports<'_> {
    /// The import's ID.
    type Pass = u32;

    fn due(&self, state: &ControlState) -> Vec<Due<u32>> {
        let progress = self.0.progress.lock();
        let own = state
            .volumes_of(VolumeKind::Imported)
            .filter(|record| record.primary == self.0.core.node && !record.is_deleted());
        own.filter_map(|record| {
            let import = record.import.filter(|import| !progress.running.contains(&import.id))?;
            Some(Due { id: undo_job(record.id, import), pass: import.id, from: Default::default(), rank: 0 })
        })
        .collect()
    }

    async fn step(&self, &id: &u32, turn: Turn) -> Result<Stepped, Wait> {
        let (imports, volume) = (self.0, turn.id.volume());
        if imports.core.look(|state| resumable(state, volume)).is_some_and(|(_, wait)| turn.age < wait) {
            return Err(Remedy::None.because(imports.unfinished(volume)));
        }
        let is_free =
            |progress: &mut Progress| !progress.running.contains(&id) && progress.undoing.insert(id);
        if is_free(&mut imports.progress.lock()) {
            let finished = imports.finish_import(volume, id).await;
            imports.progress.lock().undoing.remove(&id);
            finished.map_err(|refusal| refusal.to_message())?;
        }
        Ok(Stepped::Idle)
    }
}

/// It differs from the job of the import's stream, whose pause must not hold it up.
pub(super) fn undo_job(volume: VolumeId, import: Import) -> JobId {
    JobKind::Import.of(volume, 1 << 32 | u64::from(import.id))
}
