//! Makes an import all or nothing. A snapshot is taken before the first write; an import that does not commit is rolled back to
//! it, by this node or by the one that serves the volume next. A volume that was created for the import is deleted instead.
//! An import in place takes no snapshot, and is recorded only to keep hosts and other commands out.
//! The import into a deleted volume rests until that is undeleted.

mod allowance;
mod digests;
mod leases;
mod resumption;
mod salvage;
pub mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use self::allowance::Allowance;
pub(super) use self::resumption::UndoImports;
use super::Refusal;
use super::core::Core;
use super::data_plane::DataPlane;
use super::refusal::random_failed;
use super::snapshots::{Snapshots, refusal as snapshot_refusal};
use super::volumes::Volumes;
use gemel_base::sync::Mutex;
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::import::{Import, ImportPhase};
use gemel_cluster::state::volume::VolumeRecord;
use gemel_jobs::{Job, JobKind};
use gemel_message::message;
use gemel_node::engine::Runs;
use gemel_node::engine::{FillData, RangeQuery, Request};
use gemel_node::importing::{import_id, resumable, saved_name};
use gemel_rpc::management::WriteVolumeRequest;
use gemel_volume::snapshot::SnapshotKind;

/// Imports and exports of volume contents.
pub struct Imports {
    core: Arc<Core>,
    data_plane: Arc<DataPlane>,
    snapshots: Arc<Snapshots>,
    volumes: Arc<Volumes>,
    progress: Mutex<Progress>,
    digests: digests::DigestCache,
    leases: leases::Leases,
}

/// This process's view of imports.
#[derive(Default)]
struct Progress {
    /// The imports that a call is working on.
    running: BTreeSet<u32>,
    /// The job of each open stream.
    streams: BTreeMap<VolumeId, Job>,
    /// The volumes whose last import an administrator has cancelled.
    cancelled: BTreeSet<VolumeId>,
    /// The imports that the runner is undoing.
    undoing: BTreeSet<u32>,
}

/// An import of this process. When it is dropped unfinished, the runner undoes it.
struct Transaction {
    imports: Arc<Imports>,
    volume: VolumeId,
    import: Import,
}

impl Transaction {
    /// Blocks host access and, for an atomic import, saves the volume's contents.
    pub(super) async fn begin(
        imports: &Arc<Imports>,
        (volume, name): (VolumeId, &VolumeName),
        first: &WriteVolumeRequest,
    ) -> Result<Self, Refusal> {
        let is_new_volume = first.atomic && first.is_new_volume;
        let saves_contents = first.atomic && !is_new_volume;
        let id = import_id(getrandom::u32().map_err(random_failed)?, first);
        imports.progress.lock().running.insert(id);
        let import = Import { id, is_new_volume, phase: ImportPhase::Writing };
        let transaction = Self { imports: imports.clone(), volume, import };
        // An import that was just interrupted may still be rolling back.
        let _ = retry_briefly(|| async { imports.import_of(volume).map_or(Ok(()), |_| Err(())) }).await;
        imports.set_import(volume, None, Some(import)).await?;
        imports.snapshots.wait_until_taken().await;
        if saves_contents {
            let saved =
                imports.snapshots.take(volume, name, &saved_name(import), (SnapshotKind::Manual, None)).await;
            if let Err(refusal) = saved {
                transaction.abort().await;
                return Err(refusal);
            }
        }
        Ok(transaction)
    }

    /// Refuses once another node has started to undo the import, or could resume it.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        let core = &self.imports.core;
        if core.look(|state| state.volume_by_id(self.volume).is_some_and(VolumeRecord::is_deleted)) {
            return Err(Refusal::Impossible(message!("import-cancelled")));
        }
        if core.look(|state| {
            resumable(state, self.volume).is_some()
                && state.volume_by_id(self.volume).is_some_and(|record| record.primary != core.node)
        }) {
            return Err(Refusal::Elsewhere(message!("import-interrupted-by-failover")));
        }
        match self.imports.import_of(self.volume) == Some(self.import) {
            true => Ok(()),
            false if self.imports.progress.lock().cancelled.contains(&self.volume) => {
                Err(Refusal::Impossible(message!("import-cancelled")))
            }
            false => Err(Refusal::Impossible(message!("import-interrupted-by-failover"))),
        }
    }

    /// Makes the imported contents permanent. With `keeps_previous`, the snapshot becomes an ordinary one.
    pub(super) async fn commit(&self, keeps_previous: bool) -> Result<(), Refusal> {
        self.check()?;
        if keeps_previous {
            return self.imports.set_import(self.volume, Some(self.import), None).await;
        }
        let complete = Import { phase: ImportPhase::CleaningUp, ..self.import };
        self.imports.set_import(self.volume, Some(self.import), Some(complete)).await?;
        // If the cleanup fails, it is retried in the background.
        let _ = self.imports.finish_import(self.volume, self.import.id).await;
        Ok(())
    }

    /// Restores the volume's previous contents. A long rollback continues in the background.
    pub(super) async fn abort(&self) {
        let _ = retry_briefly(|| self.imports.finish_import(self.volume, self.import.id)).await;
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.imports.progress.lock().running.remove(&self.import.id);
    }
}

impl Imports {
    pub(super) fn new(
        core: &Arc<Core>,
        data_plane: &Arc<DataPlane>,
        snapshots: &Arc<Snapshots>,
        volumes: &Arc<Volumes>,
    ) -> Self {
        Self {
            core: core.clone(),
            data_plane: data_plane.clone(),
            snapshots: snapshots.clone(),
            volumes: volumes.clone(),
            progress: Mutex::default(),
            digests: digests::DigestCache::default(),
            leases: leases::Leases::default(),
        }
    }

    /// Takes an import that has stopped writing through its remaining phases.
    async fn finish_import(&self, volume: VolumeId, id: u32) -> Result<(), Refusal> {
        loop {
            let found = self.core.look(|state| {
                let record = state
                    .volume_by_id(volume)
                    .filter(|record| record.primary == self.core.node && !record.is_deleted())?;
                Some((record.name.clone(), record.import.filter(|import| import.id == id)?))
            });
            let Some((name, import)) = found else { return Ok(()) };
            if import.phase == ImportPhase::Aborted {
                self.core.set_ending(JobKind::Import, name.as_str(), "cancelled");
            }
            let next = match import.phase {
                ImportPhase::Writing => Some(ImportPhase::Aborted),
                ImportPhase::Aborted if import.is_new_volume => {
                    return self.volumes.discard(&name, true).await;
                }
                ImportPhase::Aborted => {
                    self.undo_import(volume, &name, import).await?;
                    Some(ImportPhase::CleaningUp)
                }
                ImportPhase::CleaningUp => {
                    self.delete_snapshots_of_import(volume, &name, import).await?;
                    None
                }
            };
            self.set_import(volume, Some(import), next.map(|phase| Import { phase, ..import })).await?;
        }
    }

    /// No host has had access since the snapshot, so this may be repeated.
    async fn undo_import(&self, volume: VolumeId, name: &VolumeName, import: Import) -> Result<(), Refusal> {
        let (listed, saved) = (self.snapshots.list(volume, name).await?, saved_name(import));
        // Without the snapshot, nothing was written or the import was in place.
        let Some(snapshot) = listed.iter().find(|snapshot| snapshot.record.name == saved) else {
            return Ok(());
        };
        let discarded =
            Snapshots::record(&format!("{saved}-discarded-{}", listed.len()), (SnapshotKind::Manual, None))?;
        let to = snapshot.version;
        if !self.unmap_changes(volume, name, to).await? {
            return Ok(());
        }
        let undone = self.data_plane.ask(|reply| Request::RollBack(volume, to, discarded, reply)).await;
        undone.map_err(|error| snapshot_refusal(name, &saved, error))?;
        let message = message!("import-undone", volume = name);
        self.core.events.log_info("volume-import-undone", message, &[("volume", name.to_string())]);
        Ok(())
    }

    /// Unmaps the blocks that the import wrote. A rollback would keep them, and it needs their space if the import has
    /// filled the pool. Returns whether the volume has any changes.
    async fn unmap_changes(
        &self,
        volume: VolumeId,
        name: &VolumeName,
        since: Version,
    ) -> Result<bool, Refusal> {
        let refusal = |error| snapshot_refusal(name, "", error);
        let (mut next, mut has_changes) = (Some(0), false);
        while let Some(from) = next {
            let wanted = RangeQuery { volume, at: None, since: Some(since), blocks: from..u64::MAX };
            let (runs, rest) = self
                .data_plane
                .ask(|reply| Request::Ranges(wanted, Runs::All, reply))
                .await
                .map_err(refusal)?;
            has_changes |= !runs.is_empty();
            let mut written: Vec<(u64, u64)> = Vec::new();
            for run in runs.into_iter().filter(|run| run.mapped) {
                match written.last_mut() {
                    Some((first, count)) if *first + *count == run.address.0 && *count < UNMAP_BLOCKS => {
                        *count += run.count
                    }
                    _ => written.push((run.address.0, run.count)),
                }
            }
            for (first, count) in written {
                let unmap = |reply| Request::Write(volume, first, FillData::Zeros(count), reply);
                self.data_plane.ask(unmap).await.map_err(refusal)?;
            }
            next = rest;
        }
        Ok(has_changes)
    }

    async fn delete_snapshots_of_import(
        &self,
        volume: VolumeId,
        name: &VolumeName,
        import: Import,
    ) -> Result<(), Refusal> {
        let saved = saved_name(import);
        for snapshot in self.snapshots.list(volume, name).await?.iter().rev() {
            if snapshot.record.name.starts_with(&saved) && self.snapshots.clones_of(snapshot).is_empty() {
                self.snapshots.drop_snapshot(name, snapshot).await?;
            }
        }
        Ok(())
    }

    /// The import into a volume that this node serves.
    pub(super) fn job(&self, record: &VolumeRecord) -> Option<Job> {
        let progress = self.progress.lock();
        progress.streams.get(&record.id).cloned().or_else(|| {
            let import = record.import?;
            let (id, is_committed) =
                (JobKind::Import.of(record.id, import.id.into()), import.phase != ImportPhase::Writing);
            let failure = self.core.progress.failure(resumption::undo_job(record.id, import));
            Some(Job {
                wait: failure.map(|wait| wait.reason.into()),
                is_committed,
                ..Job::new(id, &record.name, if is_committed { "finishing" } else { "copying" })
            })
        })
    }

    /// Ends an import, which is then undone.
    pub async fn cancel(&self, volume: VolumeId) -> Result<(), Refusal> {
        let import = self.import_of(volume).filter(|import| import.phase == ImportPhase::Writing);
        let import = import.ok_or_else(|| Refusal::Impossible(message!("job-has-ended")))?;
        self.progress.lock().cancelled.insert(volume);
        let aborted = self
            .set_import(volume, Some(import), Some(Import { phase: ImportPhase::Aborted, ..import }))
            .await;
        aborted.inspect_err(|_| _ = self.progress.lock().cancelled.remove(&volume))
    }

    async fn set_import(
        &self,
        volume: VolumeId,
        expected: Option<Import>,
        import: Option<Import>,
    ) -> Result<(), Refusal> {
        let _change_lock = self.core.change_lock().await;
        self.core.change(Command::SetImport { volume, expected, import }).await?;
        self.data_plane.catch_up().await
    }

    fn import_of(&self, volume: VolumeId) -> Option<Import> {
        self.core.look(|state| state.volume_by_id(volume)?.import)
    }
}

async fn retry_briefly<E, F: Future<Output = Result<(), E>>>(attempt: impl Fn() -> F) -> Result<(), E> {
    let deadline = Instant::now() + BRIEF_WAIT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(PERIOD / 10).await,
            result => return result,
        }
    }
}

const PERIOD: Duration = Duration::from_millis(500);
const BRIEF_WAIT: Duration = Duration::from_secs(10);
/// Blocks that are unmapped together: 256 MiB.
const UNMAP_BLOCKS: u64 = 1 << 16;
