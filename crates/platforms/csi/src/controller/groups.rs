//! Group snapshots: one consistent point in time of several volumes. A group's ID is the name that its snapshots share.

use std::collections::BTreeSet;

use serde_json::json;
use tonic::Status;

use super::snapshots::{GROUP_PREFIX, message, snapshot_name};
use super::{Controller, parameters};
use crate::errors::{api, missing, required};
use crate::proto::{self, Empty};
use gemel_client::models::Snapshots;

impl Controller {
    pub(super) async fn take_group(
        &self,
        request: proto::CreateGroupRequest,
    ) -> Result<proto::GroupEntry, Status> {
        let name = snapshot_name(GROUP_PREFIX, &request.name)?;
        parameters::check_none(&request.parameters)?;
        request.source_volume_ids.first().ok_or_else(|| missing("source volume"))?;
        let mut volumes = Vec::new();
        for id in BTreeSet::from_iter(&request.source_volume_ids) {
            volumes.push(self.volume(id).await?);
        }
        let names = BTreeSet::from_iter(volumes.iter().map(|volume| &volume.name));
        if let Some(other) =
            self.snapshots_named(&name).await?.iter().find(|other| !names.contains(&other.volume))
        {
            return Err(Status::already_exists(format!(
                "a group snapshot of this name has the volume {}",
                other.volume
            )));
        }
        let body = json!({ "volumes": names, "name": name, "if_not_exists": true });
        let taken: Snapshots = self.post("snapshot-groups", body).send().await.map_err(api)?;
        let snapshots = taken.snapshots.into_iter().filter_map(|snapshot| {
            volumes
                .iter()
                .find(|volume| volume.name == snapshot.volume)
                .map(|volume| message(volume, &snapshot))
        });
        Ok(entry(name, snapshots.collect()))
    }

    pub(super) async fn delete_group(&self, request: proto::GroupRequest) -> Result<Empty, Status> {
        for id in self.members(&request).await? {
            let (volume, name) = id.split_once('@').unwrap_or_default();
            self.remove_snapshot(volume, name).await?;
        }
        Ok(Empty {})
    }

    pub(super) async fn group(&self, request: &proto::GroupRequest) -> Result<proto::GroupEntry, Status> {
        let mut snapshots = Vec::new();
        for id in self.members(request).await? {
            snapshots.push(self.snapshot(&id).await?);
        }
        match snapshots.is_empty() {
            true => {
                Err(Status::not_found(format!("there is no group snapshot {:?}", request.group_snapshot_id)))
            }
            false => Ok(entry(request.group_snapshot_id.clone(), snapshots)),
        }
    }

    /// The IDs of a group's snapshots. If the request lists some, they must be exactly the group's.
    async fn members(&self, request: &proto::GroupRequest) -> Result<BTreeSet<String>, Status> {
        let group = required(&request.group_snapshot_id, "group snapshot ID")?;
        if !group.starts_with(GROUP_PREFIX) {
            return Ok(BTreeSet::new());
        }
        let found = self.messages(&self.snapshots_named(group).await?).await?;
        let found = BTreeSet::from_iter(found.into_iter().map(|snapshot| snapshot.snapshot_id));
        let listed = BTreeSet::from_iter(request.snapshot_ids.iter().cloned());
        if listed.is_empty() {
            return Ok(found);
        }
        match found.is_subset(&listed)
            && listed.iter().all(|id| id.split_once('@').is_some_and(|(_, name)| name == group))
        {
            true => Ok(listed),
            false => Err(Status::invalid_argument("the listed snapshots are not those of the group")),
        }
    }
}

fn entry(group_snapshot_id: String, snapshots: Vec<proto::Snapshot>) -> proto::GroupEntry {
    let creation_time = snapshots.first().and_then(|first| first.creation_time);
    let group = proto::GroupSnapshot { group_snapshot_id, snapshots, creation_time, ready_to_use: true };
    proto::GroupEntry { group_snapshot: Some(group) }
}
