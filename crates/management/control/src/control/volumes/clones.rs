//! Clones: volumes that start as a copy of another volume or of one of its snapshots.

use super::Volumes;
use crate::control::snapshots::for_clones::is_named_for;
use crate::control::{Refusal, now_ms};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::clone::Origin;
use gemel_cluster::state::volume::Redundancy;
use gemel_cluster::state::{Command, Rejection};
use gemel_message::message;
use gemel_rpc::management as messages;

impl Volumes {
    /// Clones a volume that this node serves, or one of its snapshots.
    pub(crate) async fn clone_volume(
        &self,
        mut request: messages::CloneVolumeRequest,
    ) -> Result<messages::Volume, Refusal> {
        let (volume, name): (VolumeName, VolumeName) = (request.volume.parse()?, request.name.parse()?);
        if !request.snapshot.is_empty() && request.at_ms.is_some() {
            return Err(Refusal::Invalid(message!("clone-source-ambiguous").into()));
        }
        if request.at_ms.is_none() {
            request.snapshot = self.core.or_shown(&volume, &request.snapshot)?;
        }
        let is_taken = request.snapshot.is_empty() && request.at_ms.is_none();
        if is_taken {
            // This frees the snapshot's name after a purge. If it fails, the snapshot gets another name.
            let _ = self.snapshots.drop_unused_clone_snapshots(self.core.find(&volume)?.0, &volume).await;
        }
        let change_lock = self.core.change_lock().await;
        let (id, size_bytes) = self.core.find(&volume)?;
        if let Ok(known) = self.core.record_of(&name) {
            let source = match request.at_ms {
                Some(at_ms) => self.snapshots.recovery_point_at(id, &volume, at_ms).await?.record.name,
                None => request.snapshot,
            };
            let is_same = known.origin.is_some_and(|Origin { volume, snapshot_name, .. }| {
                volume == id
                    && if is_taken { is_named_for(&snapshot_name, &name) } else { snapshot_name == source }
            });
            if !(request.if_not_exists && is_same) {
                return Err(Rejection::VolumeExists(name).into());
            }
            return self.volume(name.as_str()).await;
        }
        self.check_volume_limit(1)?;
        let namesake = self.deleted_namesake(&name)?;
        let snapshot = match request.snapshot.as_str() {
            "" if let Some(at_ms) = request.at_ms => {
                self.snapshots.recovery_point_at(id, &volume, at_ms).await?
            }
            "" => self.snapshots.take_clone_snapshot(id, &volume, &name).await?,
            given => self.snapshots.snapshot_named(id, &volume, given).await?,
        };
        if !is_taken {
            self.snapshots.check_snapshot_fits(&volume, size_bytes, &snapshot).await?;
        }
        let of = self.core.record_of(&volume)?;
        let clone = Command::CloneVolume {
            name: name.clone(),
            origin: id,
            expected_epoch: of.epoch,
            snapshot: snapshot.version.into(),
            snapshot_name: snapshot.record.name.clone(),
            created_unix_ms: now_ms(),
        };
        let mut applied = self.core.check(clone.clone());
        if applied.is_ok() {
            self.snapshots.note_cloning((id, snapshot.version), Some(of.epoch));
            applied = self.core.apply(vec![clone]).await.map(drop);
        }
        match applied {
            Err(unknown @ Refusal::Unknown(_)) => return Err(unknown),
            Ok(()) => self.snapshots.note_cloning((id, snapshot.version), None),
            Err(refused) => {
                self.snapshots.note_cloning((id, snapshot.version), None);
                drop(change_lock);
                if is_taken {
                    // The snapshot was taken only for the clone. If it cannot be dropped now, that is retried later.
                    let _ = self.snapshots.drop_snapshot(&volume, &snapshot).await;
                }
                return Err(refused);
            }
        }
        self.report_new_name(namesake, &name);
        let is_mirrored = of.redundancy == Redundancy::Mirrored;
        self.serve_new(&name, is_mirrored).await?;
        self.data_plane.store_labels(Vec::from_iter(namesake)).await?;
        let message = message!("volume-cloned", clone = name, volume, snapshot = snapshot.record.name);
        self.core.events.log_info("volume-created", message, &[("volume", name.to_string())]);
        self.volume(name.as_str()).await
    }
}
