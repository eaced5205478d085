//! Clones: volumes that start as a copy of another volume or of one of its snapshots.

use super::Volumes;
use crate::control::gate::aside;
use crate::control::snapshots::for_clones::is_named_for;
use crate::control::{Refusal, now_ms};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::volume::Redundancy;
use gemel_cluster::state::{Command, Rejection};
use gemel_message::message;
use gemel_plan::volumes::resize;
use gemel_rpc::management as messages;
use gemel_rpc::size::show as show_size;

impl Volumes {
    /// Clones a volume that this node serves, or one of its snapshots.
    pub async fn clone_volume(
        &self,
        mut request: messages::CloneVolumeRequest,
    ) -> Result<messages::Volume, Refusal> {
        let (volume, name): (VolumeName, VolumeName) = (request.volume.parse()?, request.name.parse()?);
        if !request.snapshot.is_empty() && request.at_ms.is_some() {
            return Err(Refusal::Invalid(message!("clone-source-ambiguous")));
        }
        if request.at_ms.is_none() {
            request.snapshot = self.core.or_shown(&volume, &request.snapshot)?;
        }
        let is_taken = request.snapshot.is_empty() && request.at_ms.is_none();
        if is_taken {
            // This frees the snapshot's name after a purge. If it fails, the snapshot gets another name.
            let _ =
                aside(self.snapshots.drop_unused_clone_snapshots(self.core.find(&volume)?.0, &volume)).await;
        }
        let change_lock = self.core.change_lock().await;
        let (id, size_bytes) = self.core.find_source(&volume).map(|of| (of.id, of.size_bytes))?;
        if let Ok(known) = self.core.record_of(&name) {
            let source = match request.at_ms {
                Some(at_ms) => self.snapshots.recovery_point_at(id, &volume, at_ms).await?.record.name,
                None => request.snapshot,
            };
            // A deleted snapshot that clones still need gives up its name.
            let listed =
                if request.if_not_exists { self.snapshots.list(id, &volume).await? } else { Vec::new() };
            let named = listed.iter().rfind(|snapshot| snapshot.record.name == source);
            let has_labels = request
                .labels
                .iter()
                .all(|(key, value)| known.labels.get(key).map_or("", String::as_str) == value.as_str());
            let is_same = known.origin.is_some_and(|origin| {
                origin.volume == id
                    && named.is_none_or(|snapshot| snapshot.version == origin.version())
                    && match is_taken {
                        true => is_named_for(&origin.snapshot_name, &name),
                        false => origin.snapshot_name == source,
                    }
            });
            if !(request.if_not_exists && is_same && has_labels) {
                return Err(Rejection::VolumeExists(name).into());
            }
            drop(change_lock);
            return self.grown(&name, request.size_bytes).await;
        }
        if (1..size_bytes).contains(&request.size_bytes) {
            return Err(Refusal::Invalid(message!(
                "clone-smaller-than-origin",
                volume,
                size = show_size(size_bytes)
            )));
        }
        let namesake = self.deleted_namesake(&name);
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
        let of = self.core.find_source(&volume)?;
        let clone = Command::CloneVolume {
            name: name.clone(),
            origin: id,
            expected_epoch: of.epoch,
            snapshot: snapshot.version,
            snapshot_name: snapshot.record.name.clone(),
            created_unix_ms: now_ms(),
        };
        let is_deep = self.core.state().ancestor_count(&of) >= MAX_SHARED_DEPTH;
        let labels = request.labels.clone();
        let settings = [
            is_deep.then(|| Command::SetDetaching { volume: name.clone(), is_on: true }),
            (!labels.is_empty()).then(|| Command::DescribeVolume {
                volume: name.clone(),
                description: None,
                labels,
            }),
        ];
        let commands: Vec<Command> = std::iter::once(clone).chain(settings.into_iter().flatten()).collect();
        let resize = Command::ResizeVolume {
            name: name.clone(),
            size_bytes: request.size_bytes.max(size_bytes),
            may_shrink: false,
        };
        let mut applied = self.core.check_all([&commands[..], &[resize]].concat());
        if applied.is_ok() {
            applied = self.core.approve_first(&commands).await;
        }
        if applied.is_ok() {
            self.snapshots.note_cloning((id, snapshot.version), Some(of.epoch));
            applied = self.core.apply_together(commands).await.map(drop);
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
        drop(change_lock);
        self.grown(&name, request.size_bytes).await
    }

    /// Grows a new clone like any volume, because its origin may have left data beyond its end.
    async fn grown(&self, name: &VolumeName, size_bytes: u64) -> Result<messages::Volume, Refusal> {
        let record = self.core.record_of(name)?;
        if size_bytes <= record.size_bytes {
            return self.volume(name.as_str()).await;
        }
        self.data_plane.catch_up_with(0, Some(record.id)).await?;
        let grown = self.commits.carry_out(|plan| resize(plan, name.as_str(), size_bytes, false)).await;
        // Not `Elsewhere`: a repeated request would find that the clone exists.
        grown.map_err(|reason| Refusal::Impossible(message!("clone-not-grown", volume = name, reason)))?;
        self.volume_by_id(record.id).await
    }
}

/// A clone with more ancestors is made independent in the background, because reads look through all of them.
pub(crate) const MAX_SHARED_DEPTH: usize = 32;
