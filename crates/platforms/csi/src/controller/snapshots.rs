//! Snapshots. The driver's own have a prefix. Those of schedules and administrators can be used by their IDs too.

use std::collections::BTreeMap;

use serde_json::json;
use tonic::{Code, Status};

use super::{Controller, labels, page, parameters};
use crate::errors::{api, required};
use crate::proto::{self, Empty};
use crate::signed;
use gemel_client::models::{Snapshot, Snapshots, Volume, Volumes};
use gemel_client::{ApiError, Method, escaped, optional};
use gemel_initiator::short_name;

impl Controller {
    pub(super) async fn take_snapshot(
        &self,
        request: proto::CreateSnapshotRequest,
    ) -> Result<proto::SnapshotEntry, Status> {
        let name = snapshot_name(SINGLE_PREFIX, &request.name)?;
        parameters::check_none(&request.parameters)?;
        let volume = self.volume(&request.source_volume_id).await?;
        let known = self.snapshots_named(&name).await?;
        if let Some(other) = known.iter().find(|other| other.volume != volume.name) {
            return Err(Status::already_exists(format!(
                "volume {} has a snapshot of this name",
                other.volume
            )));
        }
        let taken = match known.into_iter().next() {
            Some(known) => known,
            None => {
                let body = json!({ "name": name, "if_not_exists": true });
                self.post(format!("volumes/{}/snapshots", volume.wwid), body).send().await.map_err(api)?
            }
        };
        Ok(proto::SnapshotEntry { snapshot: Some(message(&volume, &taken)) })
    }

    pub(super) async fn delete_single_snapshot(
        &self,
        request: proto::SnapshotRequest,
    ) -> Result<Empty, Status> {
        match required(&request.snapshot_id, "snapshot ID")?.split_once('@') {
            Some((_, name)) if name.starts_with(GROUP_PREFIX) => {
                Err(Status::invalid_argument("the snapshot is part of a group: delete the group snapshot"))
            }
            Some((volume, name)) => self.remove_snapshot(volume, name).await.map(|()| Empty {}),
            None => Ok(Empty {}),
        }
    }

    /// Deletes a snapshot, whose clones go on working, and then its volume if that was waiting for it.
    pub(super) async fn remove_snapshot(&self, volume: &str, name: &str) -> Result<(), Status> {
        if !gemel_client::is_wwid(volume) || name.is_empty() {
            return Ok(());
        }
        let path = format!("volumes/{volume}/snapshots/{}?deferred=true", escaped(name));
        optional(self.client.request(Method::DELETE, path).run().await).map_err(api)?;
        self.delete_if_unneeded(volume).await
    }

    pub(super) async fn snapshot(&self, id: &str) -> Result<proto::Snapshot, Status> {
        self.snapshot_with_volume(id).await.map(|(volume, snapshot)| message(&volume, &snapshot))
    }

    pub(super) async fn snapshot_with_volume(&self, id: &str) -> Result<(Volume, Snapshot), Status> {
        let missing = || Status::not_found(format!("there is no snapshot {id:?}"));
        let parts = required(id, "snapshot ID")?
            .split_once('@')
            .filter(|(volume, name)| !volume.is_empty() && !name.is_empty());
        let (volume, name) = parts.ok_or_else(missing)?;
        let volume = self.snapshot_source(volume).await?.ok_or_else(missing)?;
        let snapshot = self.client.get(format!("volumes/{}/snapshots/{}", volume.wwid, escaped(name))).await;
        Ok((volume, optional(snapshot).map_err(api)?.ok_or_else(missing)?))
    }

    pub(super) async fn snapshot_page(
        &self,
        request: &proto::ListRequest,
    ) -> Result<proto::SnapshotList, Status> {
        let mut snapshots = match (request.snapshot_id.as_str(), request.source_volume_id.as_str()) {
            ("", "") => {
                let all = self.client.get::<Snapshots>("snapshots").await.map_err(api)?.snapshots;
                self.messages(&Vec::from_iter(all.into_iter().filter(is_own))).await?
            }
            ("", volume) => match self.stored_volume(volume).await? {
                Some(volume) => self
                    .snapshots_of(&volume)
                    .await?
                    .iter()
                    .filter(|snapshot| is_own(snapshot))
                    .map(|snapshot| message(&volume, snapshot))
                    .collect(),
                None => Vec::new(),
            },
            (id, _) => match self.snapshot(id).await {
                Err(status) if status.code() == Code::NotFound => Vec::new(),
                found => vec![found?],
            },
        };
        snapshots.retain(|snapshot| {
            request.source_volume_id.is_empty() || snapshot.source_volume_id == request.source_volume_id
        });
        let (snapshots, next_token) = page(snapshots, |snapshot| &snapshot.snapshot_id, request)?;
        let entries = snapshots.into_iter().map(|snapshot| proto::SnapshotEntry { snapshot: Some(snapshot) });
        Ok(proto::SnapshotList { entries: entries.collect(), next_token })
    }

    /// All snapshots of a volume.
    pub(super) async fn snapshots_of(&self, volume: &Volume) -> Result<Vec<Snapshot>, Status> {
        let listed = self.client.get::<Snapshots>(format!("volumes/{}/snapshots", volume.wwid)).await;
        listed.map(|listed| listed.snapshots).map_err(api)
    }

    /// The snapshots of this name, as far as they can be found: one volume that is offline must not hold up the others.
    pub(super) async fn snapshots_named(&self, name: &str) -> Result<Vec<Snapshot>, Status> {
        let request = self.client.request(Method::GET, format!("snapshots?name={}", escaped(name)));
        match request.once().send::<Snapshots>().await {
            Err(ApiError::Unavailable(_) | ApiError::Refused { status: 409, .. }) => Ok(Vec::new()),
            listed => listed.map(|listed| listed.snapshots).map_err(api),
        }
    }

    pub(super) async fn messages(&self, snapshots: &[Snapshot]) -> Result<Vec<proto::Snapshot>, Status> {
        let volumes = self.client.get::<Volumes>("volumes").await.map_err(api)?.volumes;
        let volumes = BTreeMap::from_iter(volumes.iter().map(|volume| (&volume.name, volume)));
        Ok(snapshots
            .iter()
            .filter_map(|snapshot| Some(message(volumes.get(&snapshot.volume)?, snapshot)))
            .collect())
    }
}

/// The name in the array. With the volume's WWID, it fits an ID of 128 bytes.
pub(super) fn snapshot_name(prefix: &str, name: &str) -> Result<String, Status> {
    Ok(format!("{prefix}{}", short_name(required(name, "name")?, 80)))
}

/// Kubernetes refuses to restore a snapshot as a claim below its size, so that is the size of the claim, not of the volume.
pub(super) fn message(volume: &Volume, snapshot: &Snapshot) -> proto::Snapshot {
    let nanos = i32::try_from(snapshot.taken_ms % 1000).unwrap_or(0) * 1_000_000;
    proto::Snapshot {
        size_bytes: signed(labels::requested_bytes(volume)),
        snapshot_id: format!("{}@{}", volume.wwid, snapshot.name),
        source_volume_id: volume.wwid.clone(),
        creation_time: Some(proto::Timestamp { seconds: signed(snapshot.taken_ms / 1000), nanos }),
        ready_to_use: true,
        group_snapshot_id: if snapshot.name.starts_with(GROUP_PREFIX) {
            snapshot.name.clone()
        } else {
            String::new()
        },
    }
}

fn is_own(snapshot: &Snapshot) -> bool {
    [SINGLE_PREFIX, GROUP_PREFIX].iter().any(|prefix| snapshot.name.starts_with(prefix))
}

const SINGLE_PREFIX: &str = "csi.";
pub(super) const GROUP_PREFIX: &str = "csi-group.";
