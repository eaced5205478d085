//! The controller service: passes each call to the module for its subject.

mod groups;
mod labels;
mod parameters;
mod publishing;
mod snapshots;
mod volumes;

use std::sync::Arc;

use tonic::{Request, Response, Status};

use crate::errors::{api, no_volume, required};
use crate::operations::{Operations, alone};
use crate::proto::{self, Empty, controller_server, group_controller_server};
use crate::{Answer, capabilities};
use gemel_client::models::{Volume, Volumes};
use gemel_client::{Client, is_wwid, optional};

pub(crate) struct Controller {
    client: Client,
    operations: Operations,
}

impl Controller {
    pub(crate) fn new(client: Client) -> Self {
        Self { client, operations: Operations::default() }
    }

    /// A POST that the client may repeat.
    fn post(&self, path: impl Into<String>, body: serde_json::Value) -> gemel_client::Request<'_> {
        self.client.request(gemel_client::Method::POST, path).body(body).repeatable()
    }

    /// The volume with this ID, even if it is only kept for its snapshots.
    async fn stored_volume(&self, id: &str) -> Result<Option<Volume>, Status> {
        if !is_wwid(required(id, "volume ID")?) {
            return Ok(None);
        }
        let found: Option<Volume> = optional(self.client.get(format!("volumes/{id}")).await).map_err(api)?;
        Ok(found.filter(|volume| volume.wwid == id))
    }

    /// The same, or a volume that the array has deleted, whose snapshots may remain.
    async fn snapshot_source(&self, id: &str) -> Result<Option<Volume>, Status> {
        match self.stored_volume(id).await? {
            None if is_wwid(id) => {
                let listed: Volumes =
                    self.client.get(format!("volumes?deleted=true&search={id}")).await.map_err(api)?;
                Ok(listed.volumes.into_iter().find(|volume| volume.wwid == id))
            }
            found => Ok(found),
        }
    }

    /// The volume with this ID.
    async fn volume(&self, id: &str) -> Result<Volume, Status> {
        self.stored_volume(id).await?.filter(|volume| !is_deleted(volume)).ok_or_else(|| no_volume(id))
    }
}

#[tonic::async_trait]
impl controller_server::Controller for Arc<Controller> {
    async fn controller_get_capabilities(&self, _: Request<Empty>) -> Answer<proto::Capabilities> {
        // All of version 1.12, from CREATE_DELETE_VOLUME to GET_SNAPSHOT.
        capabilities(&Vec::from_iter(1..=15))
    }

    async fn create_volume(
        &self,
        request: Request<proto::CreateVolumeRequest>,
    ) -> Answer<proto::VolumeEntry> {
        alone!(self.create(request), name)
    }

    async fn delete_volume(&self, request: Request<proto::VolumeRequest>) -> Answer<Empty> {
        alone!(self.delete(request), volume_id)
    }

    async fn controller_get_volume(
        &self,
        request: Request<proto::VolumeRequest>,
    ) -> Answer<proto::VolumeEntry> {
        self.get(&request.get_ref().volume_id).await.map(Response::new)
    }

    async fn list_volumes(&self, request: Request<proto::ListRequest>) -> Answer<proto::VolumeList> {
        self.list(request.get_ref()).await.map(Response::new)
    }

    async fn validate_volume_capabilities(
        &self,
        request: Request<proto::ValidateRequest>,
    ) -> Answer<proto::ValidateResponse> {
        self.validate(request.into_inner()).await.map(Response::new)
    }

    async fn controller_expand_volume(
        &self,
        request: Request<proto::ControllerExpandRequest>,
    ) -> Answer<proto::ExpandResponse> {
        alone!(self.expand(request), volume_id)
    }

    async fn controller_modify_volume(&self, request: Request<proto::ModifyRequest>) -> Answer<Empty> {
        alone!(self.modify(request), volume_id)
    }

    async fn get_capacity(
        &self,
        request: Request<proto::CapacityRequest>,
    ) -> Answer<proto::CapacityResponse> {
        self.capacity(request.get_ref()).await.map(Response::new)
    }

    async fn controller_publish_volume(
        &self,
        request: Request<proto::ControllerPublishRequest>,
    ) -> Answer<proto::ControllerPublishResponse> {
        alone!(self.publish(request), volume_id)
    }

    async fn controller_unpublish_volume(
        &self,
        request: Request<proto::ControllerUnpublishRequest>,
    ) -> Answer<Empty> {
        alone!(self.unpublish(request), volume_id)
    }

    async fn create_snapshot(
        &self,
        request: Request<proto::CreateSnapshotRequest>,
    ) -> Answer<proto::SnapshotEntry> {
        alone!(self.take_snapshot(request), source_volume_id)
    }

    async fn delete_snapshot(&self, request: Request<proto::SnapshotRequest>) -> Answer<Empty> {
        alone!(self.delete_single_snapshot(request), snapshot_id)
    }

    async fn get_snapshot(&self, request: Request<proto::SnapshotRequest>) -> Answer<proto::SnapshotEntry> {
        let snapshot = self.snapshot(&request.get_ref().snapshot_id).await?;
        Ok(Response::new(proto::SnapshotEntry { snapshot: Some(snapshot) }))
    }

    async fn list_snapshots(&self, request: Request<proto::ListRequest>) -> Answer<proto::SnapshotList> {
        self.snapshot_page(request.get_ref()).await.map(Response::new)
    }
}

#[tonic::async_trait]
impl group_controller_server::GroupController for Arc<Controller> {
    async fn group_controller_get_capabilities(&self, _: Request<Empty>) -> Answer<proto::Capabilities> {
        // CREATE_DELETE_GET_VOLUME_GROUP_SNAPSHOT
        capabilities(&[1])
    }

    async fn create_volume_group_snapshot(
        &self,
        request: Request<proto::CreateGroupRequest>,
    ) -> Answer<proto::GroupEntry> {
        alone!(self.take_group(request), name)
    }

    async fn delete_volume_group_snapshot(&self, request: Request<proto::GroupRequest>) -> Answer<Empty> {
        alone!(self.delete_group(request), group_snapshot_id)
    }

    async fn get_volume_group_snapshot(
        &self,
        request: Request<proto::GroupRequest>,
    ) -> Answer<proto::GroupEntry> {
        self.group(request.get_ref()).await.map(Response::new)
    }
}

/// Whether Kubernetes has deleted the volume, which is kept for its snapshots.
fn is_deleted(volume: &Volume) -> bool {
    volume.labels.contains_key(gemel_rpc::claims::DELETED)
}

/// The requested page of `items`, by ID, and the token of the next page.
fn page<T>(
    mut items: Vec<T>,
    id: impl Fn(&T) -> &str,
    request: &proto::ListRequest,
) -> Result<(Vec<T>, String), Status> {
    let limit = usize::try_from(request.max_entries)
        .map_err(|_| Status::invalid_argument("max_entries is negative"))?;
    if !request.starting_token.is_empty() {
        let last = request.starting_token.strip_prefix(TOKEN_PREFIX);
        let last =
            last.ok_or_else(|| Status::aborted("the starting token is invalid: start the list again"))?;
        items.retain(|item| id(item) > last);
    }
    items.sort_by(|one, other| id(one).cmp(id(other)));
    if limit == 0 || items.len() <= limit {
        return Ok((items, String::new()));
    }
    items.truncate(limit);
    let next = format!("{TOKEN_PREFIX}{}", id(&items[limit - 1]));
    Ok((items, next))
}

const TOKEN_PREFIX: &str = ">";
