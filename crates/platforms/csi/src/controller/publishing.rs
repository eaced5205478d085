//! Maps volumes to nodes, and fences nodes by the access list.
//!
//! The array checks both conditions in the same step as it grants access:
//! - Unless all nodes may write, no node gets a volume that another can still write to.
//! - A node gets a volume back only after it has removed its old disk, whose cache and queued writes are outdated.

use serde_json::json;
use tokio::time::{Duration, Instant, sleep};
use tonic::Status;

use super::Controller;
use crate::access::Access;
use crate::errors::{api, required};
use crate::proto::{self, Empty, Mode};
use gemel_client::models::Denied;
use gemel_client::{Method, escaped, optional};
use gemel_initiator::short_name;

impl Controller {
    pub(super) async fn publish(
        &self,
        request: proto::ControllerPublishRequest,
    ) -> Result<proto::ControllerPublishResponse, Status> {
        let (id, node) = (required(&request.volume_id, "volume ID")?, required(&request.node_id, "node ID")?);
        let access = Access::of(request.volume_capability.as_ref())?;
        let (volume, read_only) = (self.volume(id).await?, request.readonly || access.is_read_only());
        if short_name(node, 63) != node {
            return Err(Status::not_found(format!("there is no node {node:?}")));
        }
        let entries = self.access(&volume.name).await?;
        let (own, others): (Vec<_>, Vec<_>) =
            entries.iter().partition(|entry| entry.initiator.strip_prefix("host:") == Some(node));
        if own.iter().any(|entry| entry.read_only != read_only) {
            return Err(Status::already_exists(format!(
                "volume {} is published to {node} in the other mode",
                volume.name
            )));
        }
        // A reader of a file system would see it change under its cache.
        let is_node =
            |initiator: &str| initiator.starts_with("host:") && scope_of(initiator) == scope_of(node);
        if let Some(other) = others.iter().find(|other| other.read_only && is_node(&other.initiator))
            && !matches!(
                access.mode,
                Mode::MultiNodeMultiWriter | Mode::MultiNodeSingleWriter | Mode::MultiNodeReaderOnly
            )
        {
            return Err(Status::failed_precondition(format!(
                "volume {} is published to {}",
                volume.name, other.initiator
            )));
        }
        let is_shared = access.mode == Mode::MultiNodeMultiWriter
            || (access.mode == Mode::MultiNodeSingleWriter && read_only);
        let body = json!({
            "lun": "auto",
            "read_only": read_only,
            "exclusive": !is_shared,
            "if_released": true,
            "keep_formatting": access.mount.is_some(),
        });
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        loop {
            let allow = self.client.request(Method::PUT, format!("volumes/{id}/access/host:{node}"));
            match allow.body(body.clone()).run().await {
                Err(error) if error.code() == "lun-not-released" && Instant::now() < deadline => {
                    sleep(RELEASE_POLL).await
                }
                allowed => break allowed.map_err(api)?,
            }
        }
        self.label_published(id, &access).await.map(|()| Default::default())
    }

    /// Returns when the node's writes can no longer take effect. Its LUN stays retired until the node itself releases it.
    pub(super) async fn unpublish(
        &self,
        request: proto::ControllerUnpublishRequest,
    ) -> Result<Empty, Status> {
        let Some(volume) = self.stored_volume(&request.volume_id).await? else { return Ok(Empty {}) };
        let hosts = match request.node_id.as_str() {
            "" => self
                .access(&volume.name)
                .await?
                .into_iter()
                .map(|entry| entry.initiator)
                .filter(|initiator| initiator.starts_with("host:"))
                .collect(),
            node if short_name(node, 63) == node => vec![format!("host:{node}")],
            _ => Vec::new(),
        };
        for host in hosts {
            // Also without an entry: this may repeat a request that not both storage nodes have confirmed.
            let deny = self
                .client
                .request(Method::DELETE, format!("volumes/{}/access/{}", volume.wwid, escaped(&host)));
            if let Some(Denied { still_allowed_by }) = optional(deny.send().await).map_err(api)?
                && !still_allowed_by.is_empty()
            {
                // Such an entry also keeps the volume from being published elsewhere.
                tracing::warn!(
                    volume = volume.name,
                    host,
                    ?still_allowed_by,
                    "other entries still admit this node"
                );
            }
        }
        Ok(Empty {})
    }
}

/// The end of a host's name, which all nodes of a Kubernetes cluster share.
fn scope_of(host: &str) -> Option<&str> {
    host.rsplit('.').next()
}

/// A node that is up releases a LUN within this time.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(12);
const RELEASE_POLL: Duration = Duration::from_secs(1);
