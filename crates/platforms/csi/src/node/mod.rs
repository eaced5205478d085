//! The node service: passes each call on, and keeps the node's disks in line with its LUNs.

mod format;
mod health;
mod mounts;
mod read_only;
mod recovery;
mod staging;
mod usage;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Notify, OnceCell};
use tonic::{Request, Response, Status};

use crate::errors::host;
use crate::operations::{Operations, alone};
use crate::proto::{self, Empty, node_server};
use crate::{Answer, capabilities};
use gemel_client::Settings;
use gemel_initiator::{Host, Machine, Unattached};

pub(crate) struct Node {
    settings: Settings,
    name: String,
    host_root: PathBuf,
    /// Set once the array has answered. The driver starts without it.
    host: OnceCell<Host>,
    operations: Operations,
    /// A disk has been removed, so its LUN is about to be retired.
    detached: Notify,
}

impl Node {
    pub(crate) fn new(settings: Settings, name: String, host_root: PathBuf) -> Self {
        let (host, operations, detached) = Default::default();
        Self { settings, name, host_root, host, operations, detached }
    }

    /// Restores paths, removes dead disks and releases their LUNs, until the task is cancelled.
    pub(crate) async fn watch(self: Arc<Self>) {
        let (mut reported, mut quick_rounds) = (Vec::new(), 0);
        loop {
            let repaired = async { self.host().await?.repair(Unattached::Keep).await.map_err(host) };
            let problems = repaired.await.unwrap_or_else(|status| vec![status.message().to_owned()]);
            for problem in problems.iter().filter(|problem| !reported.contains(*problem)) {
                tracing::warn!(problem, "cannot repair the node's disks");
            }
            reported = problems;
            let interval = if quick_rounds > 0 { QUICK_INTERVAL } else { INTERVAL };
            quick_rounds = match tokio::time::timeout(interval, self.detached.notified()).await {
                Ok(()) => QUICK_ROUNDS,
                Err(_) => quick_rounds.max(1) - 1,
            };
        }
    }

    /// The registered host.
    async fn host(&self) -> Result<&Host, Status> {
        let open = async || {
            let host = Host::open(&self.settings, Machine::at(&self.host_root), &self.name).await?;
            host.register().await.map(|()| host)
        };
        self.host.get_or_try_init(open).await.map_err(host)
    }
}

#[tonic::async_trait]
impl node_server::Node for Arc<Node> {
    async fn node_get_capabilities(&self, _: Request<Empty>) -> Answer<proto::Capabilities> {
        // STAGE_UNSTAGE_VOLUME, GET_VOLUME_STATS, EXPAND_VOLUME, VOLUME_CONDITION and SINGLE_NODE_MULTI_WRITER.
        capabilities(&[1, 2, 3, 4, 5])
    }

    async fn node_get_info(&self, _: Request<Empty>) -> Answer<proto::NodeInfo> {
        Ok(Response::new(proto::NodeInfo { node_id: self.host().await?.identity().host.clone() }))
    }

    async fn node_stage_volume(&self, request: Request<proto::StageRequest>) -> Answer<Empty> {
        alone!(self.stage(request), volume_id)
    }

    async fn node_unstage_volume(&self, request: Request<proto::PathRequest>) -> Answer<Empty> {
        alone!(self.unstage(request), volume_id)
    }

    async fn node_publish_volume(&self, request: Request<proto::NodePublishRequest>) -> Answer<Empty> {
        alone!(self.publish(request), volume_id)
    }

    async fn node_unpublish_volume(&self, request: Request<proto::PathRequest>) -> Answer<Empty> {
        alone!(self.unpublish(request), volume_id)
    }

    async fn node_get_volume_stats(
        &self,
        request: Request<proto::PathRequest>,
    ) -> Answer<proto::VolumeStats> {
        self.stats(request.get_ref()).await.map(Response::new)
    }

    async fn node_expand_volume(
        &self,
        request: Request<proto::NodeExpandRequest>,
    ) -> Answer<proto::ExpandResponse> {
        alone!(self.expand(request), volume_id)
    }
}

const INTERVAL: Duration = Duration::from_secs(5);
/// A pod that restarts on the same node waits for the release of its LUN.
const QUICK_INTERVAL: Duration = Duration::from_secs(1);
const QUICK_ROUNDS: u32 = 30;
