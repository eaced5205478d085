//! Lets an interrupted import wait for a stream that takes it over. The volume stays closed to hosts meanwhile.
//!
//! No cursor is stored: the client compares the volume with its image.

use std::sync::Arc;
use std::time::Instant;

use super::{Imports, Transaction, retry_briefly};
use crate::control::Refusal;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_node::importing::{resumable, saved_name, unfinished};
use gemel_rpc::management::WriteVolumeRequest;
use gemel_volume::snapshot::SnapshotKind;

impl Imports {
    /// Takes over the volume's interrupted import, if it has one. Only a stream that replaces all contents may do so.
    pub(super) async fn take_over(
        self: &Arc<Self>,
        (volume, name): (VolumeId, &VolumeName),
        first: &WriteVolumeRequest,
    ) -> Result<Option<Transaction>, Refusal> {
        let found = || self.core.look(|state| resumable(state, volume)).map(|(import, _)| import);
        // The previous stream may still be ending.
        let _ = retry_briefly(|| async {
            found().filter(|import| self.progress.lock().running.contains(&import.id)).map_or(Ok(()), Err)
        })
        .await;
        let Some(import) = found() else { return Ok(None) };
        let is_allowed = first.atomic && first.clear && (import.is_new_volume || !first.is_new_volume);
        if !is_allowed || !self.progress.lock().running.insert(import.id) {
            return Err(Refusal::Impossible(unfinished(name)));
        }
        let (transaction, saved) =
            (Transaction { imports: self.clone(), volume, import }, saved_name(import));
        self.progress.lock().waiting.remove(&(volume, import.id));
        let listed = self.snapshots.list(volume, name).await?;
        // Without the snapshot nothing was written.
        if !import.is_new_volume && !listed.iter().any(|snapshot| snapshot.record.name == saved) {
            self.snapshots.take(volume, name, &saved, (SnapshotKind::Manual, None)).await?;
        }
        Ok(Some(transaction))
    }

    /// Marks an import as running, unless it is running already or waits to be resumed. Returns whether it did.
    pub(super) fn claim_abandoned(&self, volume: VolumeId, id: u32) -> bool {
        let wait = self.core.look(|state| resumable(state, volume)).map(|(_, wait)| wait);
        let mut progress = self.progress.lock();
        !progress.running.contains(&id)
            && wait.is_none_or(|wait| {
                progress.waiting.entry((volume, id)).or_insert_with(Instant::now).elapsed() >= wait
            })
            && progress.running.insert(id)
    }
}
