//! Makes an import all or nothing. A snapshot is taken before the first write; an import that does not commit is rolled back to
//! it, by this node or by the one that serves the volume next. A volume that was created for the import is deleted instead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::attention::Kind;
use super::{Control, Refusal, snapshots};
use gemel_base::units::{Version, VolumeId};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::import::{Import, ImportPhase};
use gemel_cluster::state::recovery::IDENTITY_FORMAT;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{Command, ControlState};
use gemel_node::engine::{Filling, RangesWanted, Request};
use gemel_rpc::management::{Attention, DeleteVolumeRequest, Severity};
use gemel_rpc::size::show as show_size;
use gemel_volume::snapshot::SnapshotKind;

/// What this process knows of imports.
#[derive(Default)]
pub(super) struct Imports {
    /// Those that a call is working on.
    running: BTreeSet<u32>,
    /// Why an abandoned one could not be undone.
    failures: BTreeMap<VolumeId, String>,
}

/// An import of this process. When it is dropped unfinished, [`Control::finish_abandoned_imports`] undoes it.
pub(super) struct Transaction {
    control: Arc<Control>,
    volume: VolumeId,
    import: Import,
}

impl Transaction {
    /// Keeps hosts away and saves the volume's contents. None for a new volume in a pair that is half upgraded: the client
    /// deletes that one.
    pub(super) async fn begin(
        control: &Arc<Control>,
        (volume, name): (VolumeId, &VolumeName),
        is_new_volume: bool,
    ) -> Result<Option<Self>, Refusal> {
        if control.look(ControlState::format) < IDENTITY_FORMAT {
            return if is_new_volume {
                Ok(None)
            } else {
                Err(Refusal::Impossible(
                    "an import cannot be undone until all members are upgraded: finish the upgrade, or use --in-place"
                        .to_owned(),
                ))
            };
        }
        let id = getrandom::u32()
            .map_err(|error| Refusal::Broken(format!("the system gives no random bytes: {error}")))?;
        control.imports().running.insert(id);
        let import = Import { id, is_new_volume, phase: ImportPhase::Writing };
        let transaction = Self { control: control.clone(), volume, import };
        // One that was just interrupted is being undone.
        let _ = retry_briefly(|| async { control.import_of(volume).map_or(Ok(()), |_| Err(())) }).await;
        control.set_import(volume, None, Some(import)).await?;
        if !is_new_volume {
            let saved = control.take(volume, name, &saved_name(import), (SnapshotKind::Manual, None)).await;
            if let Err(refusal) = saved {
                transaction.abort().await;
                return Err(refusal);
            }
        }
        Ok(Some(transaction))
    }

    /// Refuses once another node has begun to undo it.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        match self.control.import_of(self.volume) == Some(self.import) {
            true => Ok(()),
            false => {
                Err(Refusal::Impossible("the import was interrupted by a failover: run it again".to_owned()))
            }
        }
    }

    /// Makes the new contents the volume's.
    pub(super) async fn commit(&self) -> Result<(), Refusal> {
        self.check()?;
        let complete = Import { phase: ImportPhase::CleaningUp, ..self.import };
        self.control.set_import(self.volume, Some(self.import), Some(complete)).await?;
        // What fails here is done later.
        let _ = self.control.finish_import(self.volume, self.import.id).await;
        Ok(())
    }

    /// Puts the volume back. What takes long goes on in the background.
    pub(super) async fn abort(&self) {
        let _ = retry_briefly(|| self.control.finish_import(self.volume, self.import.id)).await;
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.control.imports().running.remove(&self.import.id);
    }
}

impl Control {
    /// Undoes and cleans up the imports on record that nothing works on, for the volumes that this node serves.
    pub async fn finish_abandoned_imports(self: Arc<Self>) {
        loop {
            tokio::time::sleep(PERIOD).await;
            let on_record: Vec<(VolumeId, u32)> = self.look(|state| {
                let own = state.volumes().filter(|record| record.primary == self.node);
                own.filter_map(|record| Some((record.id, record.import?.id))).collect()
            });
            let mut failures = BTreeMap::new();
            for (volume, id) in on_record {
                let is_running = self.imports().running.contains(&id);
                if !is_running && let Err(refusal) = self.finish_import(volume, id).await {
                    failures.insert(volume, refusal.to_string());
                }
            }
            self.imports().failures = failures;
        }
    }

    /// Takes an import that writes no more through its remaining phases.
    async fn finish_import(&self, volume: VolumeId, id: u32) -> Result<(), Refusal> {
        loop {
            let found = self.look(|state| {
                let record = state.volume_by_id(volume).filter(|record| record.primary == self.node)?;
                Some((record.name.clone(), record.import.filter(|import| import.id == id)?))
            });
            let Some((name, import)) = found else { return Ok(()) };
            let next = match import.phase {
                ImportPhase::Writing => Some(ImportPhase::Aborted),
                ImportPhase::Aborted if import.is_new_volume => {
                    return self
                        .delete_volume(DeleteVolumeRequest { name: name.to_string(), force: true })
                        .await;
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
        let (listed, saved) = (self.list(volume, name).await?, saved_name(import));
        // Without the snapshot nothing was written.
        let Some(snapshot) = listed.iter().find(|snapshot| snapshot.record.name == saved) else {
            return Ok(());
        };
        let discarded =
            Self::record(&format!("{saved}-discarded-{}", listed.len()), (SnapshotKind::Manual, None))?;
        let to = snapshot.version;
        self.unmap_changes(volume, name, to).await?;
        let undone = self.engine.ask(|reply| Request::RollBack(volume, to, discarded, reply)).await;
        undone.map_err(|error| snapshots::refusal(name, &saved, error))?;
        let message = format!(
            "the import into volume {name} did not finish: the volume has its earlier contents again"
        );
        self.events.info("volume-import-undone", message, &[("volume", name.to_string())]);
        Ok(())
    }

    /// A rollback would keep what the import wrote, and needs that space itself if the import has filled the pool.
    async fn unmap_changes(
        &self,
        volume: VolumeId,
        name: &VolumeName,
        since: Version,
    ) -> Result<(), Refusal> {
        let refusal = |error| snapshots::refusal(name, "", error);
        let mut next = Some(0);
        while let Some(from) = next {
            let wanted = RangesWanted { volume, at: None, since: Some(since), blocks: from..u64::MAX };
            let (runs, rest) =
                self.engine.ask(|reply| Request::LookAtRanges(wanted, reply)).await.map_err(refusal)?;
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
                let unmap = |reply| Request::Fill(volume, first, Filling::Zeros(count), reply);
                self.engine.ask(unmap).await.map_err(refusal)?;
            }
            next = rest;
        }
        Ok(())
    }

    /// Refuses to replace a volume's contents where they could not be put back: a rollback writes them a second time.
    pub(super) async fn check_room_to_undo(
        &self,
        volume: VolumeId,
        name: &VolumeName,
    ) -> Result<(), Refusal> {
        let report = self.report().await?;
        let needed = report.volume(volume).map_or(0, |volume| volume.used_bytes);
        let quota = self.quotas(&report).into_iter().find(|quota| quota.volume == volume);
        let in_quota = quota.map_or(u64::MAX, |quota| quota.quota_bytes.saturating_sub(quota.used_bytes));
        let free = report.pool.capacity_bytes.saturating_sub(report.pool.used_bytes).min(in_quota);
        if needed <= free {
            return Ok(());
        }
        Err(Refusal::Impossible(format!(
            "to undo a failed import, volume {name} needs {} of free space, and its pool or quota has {}: make room, or import \
             with --in-place, which cannot be undone",
            show_size(needed),
            show_size(free)
        )))
    }

    async fn delete_snapshots_of_import(
        &self,
        volume: VolumeId,
        name: &VolumeName,
        import: Import,
    ) -> Result<(), Refusal> {
        let saved = saved_name(import);
        for snapshot in self.list(volume, name).await?.iter().rev() {
            if snapshot.record.name.starts_with(&saved) && self.clones_of(snapshot).is_empty() {
                self.drop_snapshot(name, snapshot).await?;
            }
        }
        Ok(())
    }

    pub(super) fn check_not_needed_by_import(&self, volume: VolumeId, snapshot: &str) -> Result<(), Refusal> {
        let import = self.import_of(volume).filter(|import| import.phase != ImportPhase::CleaningUp);
        match import.is_some_and(|import| saved_name(import) == snapshot) {
            true => Err(Refusal::Impossible(format!(
                "a running import needs snapshot {snapshot}, and deletes it when it ends"
            ))),
            false => Ok(()),
        }
    }

    /// Alerts for volumes that stay closed to hosts because an import can't be undone.
    pub(super) fn attention_to_imports(&self, state: &ControlState) -> Vec<Attention> {
        let alert = |(id, reason): (&VolumeId, &String)| {
            let VolumeRecord { name, .. } =
                state.volume_by_id(*id).filter(|record| record.is_being_imported())?;
            let message = format!(
                "hosts have no access to volume {name}: an interrupted import cannot be undone ({reason})"
            );
            let action = "remove that cause: the import is then undone automatically".to_owned();
            Some(Kind::NotServed.item(Severity::Error, name.as_str(), message, action))
        };
        self.imports().failures.iter().filter_map(alert).collect()
    }

    async fn set_import(
        &self,
        volume: VolumeId,
        expected: Option<Import>,
        import: Option<Import>,
    ) -> Result<(), Refusal> {
        let _turn = self.turn().await;
        self.machine.apply(vec![Command::SetImport { volume, expected, import }]).await?;
        self.send_access().await
    }

    fn import_of(&self, volume: VolumeId) -> Option<Import> {
        self.look(|state| state.volume_by_id(volume)?.import)
    }

    fn imports(&self) -> MutexGuard<'_, Imports> {
        self.imports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn saved_name(import: Import) -> String {
    format!("before-import-{:08x}", import.id)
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
