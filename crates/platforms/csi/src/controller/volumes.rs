//! Creating, changing, listing and deleting volumes.
//!
//! Snapshots outlive their volume: one with snapshots of the driver or of an administrator only gets a label, and goes
//! with the last of them. The array retains a deleted volume for its scheduled snapshots.

use std::collections::BTreeMap;

use serde_json::json;
use tonic::Status;

use super::parameters::Parameters;
use super::{Controller, is_deleted, labels, page};
use crate::access::Access;
use crate::errors::{api, missing, required};
use crate::proto::{self, CapacityRange, ContentSource, Empty};
use crate::signed;
use gemel_client::models::{AccessEntries, AccessEntry, Capacity, Volume, Volumes};
use gemel_client::{Method, optional};
use gemel_initiator::short_name;
use gemel_rpc::claims::{self, DELETED as DELETED_LABEL, POLICY as POLICY_LABEL};

impl Controller {
    pub(super) async fn create(
        &self,
        request: proto::CreateVolumeRequest,
    ) -> Result<proto::VolumeEntry, Status> {
        let name = short_name(required(&request.name, "name")?, MAX_NAME_BYTES);
        let access = Access::of_all(&request.volume_capabilities)?;
        let min_bytes = access.iter().map(Access::min_bytes).max();
        let mut parameters = Parameters::of_new(&request.parameters, &request.mutable_parameters)?;
        let (range, source) =
            (request.capacity_range.unwrap_or_default(), source_id(request.volume_content_source.as_ref())?);
        parameters.labels.extend(labels::of_access(&access).into_iter().chain(labels::of_size(range)));
        parameters.labels.insert(SOURCE_LABEL, source.to_owned());
        let floor = match source {
            NO_SOURCE if range.required_bytes == 0 => default_bytes(range).max(min_bytes.unwrap_or(0)),
            NO_SOURCE => min_bytes.unwrap_or(0),
            _ => 0,
        };
        let size_bytes = size_in(range, floor)?;
        let known = self.namesake(&name).await?;
        let is_new = known.is_none();
        let volume = match known {
            Some(known) => {
                let fits = size_in(range, known.size_bytes)
                    .is_ok_and(|size| size == known.size_bytes || source != NO_SOURCE);
                let is_same = known.labels.get(SOURCE_LABEL).is_some_and(|recorded| recorded == source)
                    && parameters.mirrored.is_none_or(|mirrored| mirrored == known.mirrored);
                if !(fits && is_same) {
                    return Err(Status::already_exists(format!(
                        "volume {name} exists with another size, source or mirroring"
                    )));
                }
                known
            }
            None if source == NO_SOURCE => {
                let mut body = parameters.body();
                (body["name"], body["size_bytes"], body["if_not_exists"]) =
                    (name.into(), size_bytes.into(), true.into());
                body["mirrored"] = json!(parameters.mirrored);
                self.post("volumes", body).send().await.map_err(api)?
            }
            None => self.create_clone(&name, source, range, &parameters).await?,
        };
        // A clone gets its settings only now. So does a volume whose creation was interrupted.
        let volume = match self.complete(&volume, &parameters, size_bytes).await {
            Err(refusal) if is_new && refusal.code() == tonic::Code::InvalidArgument => {
                // Kubernetes takes this refusal to mean that no volume exists.
                self.delete_in_array(&volume.wwid).await?;
                return Err(refusal);
            }
            completed => completed?,
        };
        let volume = proto::Volume { content_source: request.volume_content_source, ..message(&volume) };
        Ok(proto::VolumeEntry { volume: Some(volume), status: None })
    }

    pub(super) async fn delete(&self, request: proto::VolumeRequest) -> Result<Empty, Status> {
        let Some(volume) = self.stored_volume(&request.volume_id).await? else { return Ok(Empty {}) };
        if let Some(AccessEntry { initiator, .. }) = self.access(&volume.name).await?.first() {
            return Err(Status::failed_precondition(format!(
                "volume {} is still mapped to {initiator}",
                volume.name
            )));
        }
        // The label comes before the look at the snapshots, so that this or the deletion of the last one sees both.
        let mark = |labels: serde_json::Value| {
            self.client
                .request(Method::PATCH, format!("volumes/{}", volume.wwid))
                .body(json!({ "labels": labels }))
        };
        let mut marked = mark(json!({ DELETED_LABEL: "true" })).run().await;
        if marked.as_ref().is_err_and(|error| error.code() == labels::TOO_MANY) {
            marked =
                mark(json!({ DELETED_LABEL: "true", SOURCE_LABEL: "", claims::PROTOCOL: "" })).run().await;
        }
        optional(marked).map_err(api)?;
        self.delete_if_unneeded(&volume.wwid).await.map(|()| Empty {})
    }

    /// Deletes a volume that Kubernetes has deleted, once no snapshot keeps it.
    pub(super) async fn delete_if_unneeded(&self, id: &str) -> Result<(), Status> {
        let Some(volume) = self.stored_volume(id).await?.filter(is_deleted) else { return Ok(()) };
        let is_kept = self
            .snapshots_of(&volume)
            .await?
            .iter()
            .any(|snapshot| claims::keeps_volume(&snapshot.kind, &snapshot.name));
        if is_kept { Ok(()) } else { self.delete_in_array(id).await }
    }

    async fn delete_in_array(&self, id: &str) -> Result<(), Status> {
        let deleted = self.client.request(Method::DELETE, format!("volumes/{id}?deferred=true")).run().await;
        optional(deleted).map(drop).map_err(api)
    }

    pub(super) async fn expand(
        &self,
        request: proto::ControllerExpandRequest,
    ) -> Result<proto::ExpandResponse, Status> {
        required(&request.volume_id, "volume ID")?;
        let range = request.capacity_range.ok_or_else(|| missing("capacity range"))?;
        let volume = self.volume(&request.volume_id).await?;
        let requested_bytes = labels::requested_bytes(&volume);
        // Also to the same size, which completes an interrupted resize.
        let volume = self.resize(&volume, size_in(range, volume.size_bytes)?).await?;
        if range.required_bytes > signed(requested_bytes) {
            self.label(&volume, labels::of_size(range)).await?;
        }
        // Even a raw block volume needs its paths scanned.
        Ok(proto::ExpandResponse { capacity_bytes: signed(volume.size_bytes), node_expansion_required: true })
    }

    pub(super) async fn modify(&self, request: proto::ModifyRequest) -> Result<Empty, Status> {
        let volume = self.volume(&request.volume_id).await?;
        let parameters = Parameters::default().with(&request.mutable_parameters)?;
        self.complete(&volume, &parameters, 0).await.map(|_| Empty {})
    }

    pub(super) async fn validate(
        &self,
        request: proto::ValidateRequest,
    ) -> Result<proto::ValidateResponse, Status> {
        let proto::ValidateRequest { volume_id, volume_context, volume_capabilities } = request;
        volume_capabilities.first().ok_or_else(|| missing("volume capability"))?;
        self.volume(&volume_id).await?;
        Ok(match Access::of_all(&volume_capabilities) {
            Ok(_) => proto::ValidateResponse {
                confirmed: Some(proto::Confirmed { volume_context, volume_capabilities }),
                message: String::new(),
            },
            Err(refusal) => {
                proto::ValidateResponse { confirmed: None, message: refusal.message().to_owned() }
            }
        })
    }

    pub(super) async fn get(&self, id: &str) -> Result<proto::VolumeEntry, Status> {
        let volume = self.volume(id).await?;
        Ok(entry(&volume, &self.access(&volume.name).await?))
    }

    pub(super) async fn list(&self, request: &proto::ListRequest) -> Result<proto::VolumeList, Status> {
        let mut volumes = self.client.get::<Volumes>("volumes").await.map_err(api)?.volumes;
        volumes.retain(|volume| !is_deleted(volume) && !volume.snapshot_export);
        let (volumes, next_token) = page(volumes, |volume| &volume.wwid, request)?;
        let mut access: BTreeMap<String, Vec<AccessEntry>> = BTreeMap::new();
        self.access("")
            .await?
            .into_iter()
            .for_each(|entry| access.entry(entry.volume.clone()).or_default().push(entry));
        let entries =
            volumes.iter().map(|volume| entry(volume, &access.remove(&volume.name).unwrap_or_default()));
        Ok(proto::VolumeList { entries: entries.collect(), next_token })
    }

    pub(super) async fn capacity(
        &self,
        request: &proto::CapacityRequest,
    ) -> Result<proto::CapacityResponse, Status> {
        // The provisioner sends a capability without a mode.
        let is_unsupported = |capability: &proto::VolumeCapability| {
            capability.access_mode.is_some_and(|access| access.mode != 0)
                && Access::of(Some(capability)).is_err()
        };
        if request.volume_capabilities.iter().any(is_unsupported) {
            return Ok(proto::CapacityResponse::default());
        }
        let capacity: Capacity =
            self.client.request(Method::GET, "capacity").may_be_stale().send().await.map_err(api)?;
        Ok(proto::CapacityResponse {
            available_capacity: signed(capacity.available_bytes),
            maximum_volume_size: Some(proto::Int64Value { value: signed(capacity.max_volume_bytes) }),
        })
    }

    /// The access list of a volume, or of all if `name` is empty.
    pub(super) async fn access(&self, name: &str) -> Result<Vec<AccessEntry>, Status> {
        Ok(self.client.get::<AccessEntries>(format!("access?volume={name}")).await.map_err(api)?.entries)
    }

    /// The volume of this name. One that is only kept for its snapshots gives the name up.
    async fn namesake(&self, name: &str) -> Result<Option<Volume>, Status> {
        let found: Option<Volume> =
            optional(self.client.get(format!("volumes/{name}")).await).map_err(api)?;
        let Some(found) = found.filter(|volume| volume.name == name) else { return Ok(None) };
        if !is_deleted(&found) {
            return Ok(Some(found));
        }
        let body = json!({ "new_name": format!("{name}.{}", found.id) });
        self.post(format!("volumes/{}/rename", found.wwid), body).run().await.map(|()| None).map_err(api)
    }

    async fn create_clone(
        &self,
        name: &str,
        source: &str,
        range: CapacityRange,
        parameters: &Parameters,
    ) -> Result<Volume, Status> {
        let (origin, snapshot) = match source.split_once('@') {
            Some((_, snapshot)) => (self.snapshot_with_volume(source).await?.0, snapshot),
            None => (self.volume(source).await?, ""),
        };
        if parameters.mirrored.is_some_and(|mirrored| mirrored != origin.mirrored) {
            return Err(Status::invalid_argument(
                "a clone has the mirroring of its source: use a storage class with the same",
            ));
        }
        let body = json!({
            "name": name,
            "snapshot": snapshot,
            "size_bytes": size_in(range, origin.size_bytes)?,
            "labels": parameters.labels,
            "if_not_exists": true,
        });
        self.post(format!("volumes/{}/clone", origin.wwid), body).send().await.map_err(api)
    }

    /// Gives a volume its settings and at least this size. A policy that does not take effect leaves the old one in place.
    async fn complete(
        &self,
        volume: &Volume,
        parameters: &Parameters,
        size_bytes: u64,
    ) -> Result<Volume, Status> {
        let set = async |body| {
            let request = self.client.request(Method::PATCH, format!("volumes/{}", volume.wwid));
            request.body(body).send::<Volume>().await.map_err(api)
        };
        let changed = set(parameters.body()).await?;
        if let Some(policy) = parameters
            .policy
            .as_ref()
            .filter(|policy| !policy.is_empty() && !changed.policies.contains(policy))
        {
            set(json!({ "labels": { POLICY_LABEL: volume.labels.get(POLICY_LABEL) } })).await?;
            return Err(Status::invalid_argument(format!(
                "the policy {policy} is not available: run `gemel policy attach {policy} --label {POLICY_LABEL}={policy}`"
            )));
        }
        if changed.size_bytes < size_bytes { self.resize(&changed, size_bytes).await } else { Ok(changed) }
    }

    async fn resize(&self, volume: &Volume, size_bytes: u64) -> Result<Volume, Status> {
        let body = json!({ "size_bytes": size_bytes });
        self.post(format!("volumes/{}/resize", volume.wwid), body).send().await.map_err(api)
    }
}

/// The ID of a new volume's source.
fn source_id(source: Option<&ContentSource>) -> Result<&str, Status> {
    match source {
        None => Ok(NO_SOURCE),
        Some(ContentSource { snapshot: Some(own), .. }) if own.snapshot_id.contains('@') => {
            Ok(&own.snapshot_id)
        }
        Some(ContentSource { volume: Some(own), .. }) if gemel_client::is_wwid(&own.volume_id) => {
            Ok(&own.volume_id)
        }
        Some(ContentSource { snapshot: None, volume: None }) => Err(missing("kind of source")),
        Some(_) => Err(Status::not_found("the source does not exist")),
    }
}

/// The smallest valid size in the range that is at least `floor`.
fn size_in(range: CapacityRange, floor: u64) -> Result<u64, Status> {
    let (Ok(required), Ok(limit)) = (u64::try_from(range.required_bytes), u64::try_from(range.limit_bytes))
    else {
        return Err(Status::invalid_argument("the capacity range is negative"));
    };
    match required.max(floor).next_multiple_of(BLOCK_BYTES) {
        size if limit > 0 && size > limit => {
            Err(Status::out_of_range(format!("the volume needs {size} bytes, but the limit is {limit}")))
        }
        size => Ok(size),
    }
}

fn default_bytes(range: CapacityRange) -> u64 {
    let limit = u64::try_from(range.limit_bytes).ok().filter(|limit| *limit > 0);
    limit.map_or(DEFAULT_BYTES, |limit| DEFAULT_BYTES.min(limit - limit % BLOCK_BYTES))
}

fn message(volume: &Volume) -> proto::Volume {
    proto::Volume {
        capacity_bytes: signed(volume.size_bytes),
        volume_id: volume.wwid.clone(),
        ..Default::default()
    }
}

fn entry(volume: &Volume, access: &[AccessEntry]) -> proto::VolumeEntry {
    let (abnormal, text) = match volume.state.as_str() {
        "in-sync" => (false, "in sync".to_owned()),
        "offline" => (true, format!("offline. {}", volume.trouble)),
        state => (true, format!("{state}: only one storage node has the current data")),
    };
    let status = proto::VolumeStatus {
        published_node_ids: access
            .iter()
            .filter_map(|entry| entry.initiator.strip_prefix("host:"))
            .map(str::to_owned)
            .collect(),
        volume_condition: Some(proto::VolumeCondition {
            abnormal,
            message: format!("volume {} is {}", volume.name, text.trim()),
        }),
    };
    proto::VolumeEntry { volume: Some(message(volume)), status: Some(status) }
}

/// Has the ID of the snapshot or volume that the volume was made from, or [`NO_SOURCE`].
const SOURCE_LABEL: &str = "csi.gemel.io/source";
const NO_SOURCE: &str = "none";
/// With room for a number.
const MAX_NAME_BYTES: usize = 112;
const BLOCK_BYTES: u64 = 4096;
const DEFAULT_BYTES: u64 = 1 << 30;
