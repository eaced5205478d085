//! Streams volume contents over gRPC. If the other node serves the volume, the stream is relayed to or from it.

use std::pin::Pin;

use futures::{Stream, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use gemel_base::units::VolumeId;
use gemel_plan::volumes::import::refuse_in_use;
use tonic::{Code, Request, Response, Status, Streaming};

use super::calls::audit::WrittenVolume;
use super::management::{ManagementService, explain_connection_error};
use gemel_control::control::{Allowance, Refusal, status};
use gemel_message::message;
use gemel_node::peer_clients::{forwarded, is_forwarded};
use gemel_rpc::error;
use gemel_rpc::management::{
    GetVolumeRequest, ReadVolumeRequest, VolumePiece, WriteVolumeRequest, WriteVolumeResponse,
};

/// The response stream of a call.
pub type Answers<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Passes on the other node's response.
fn relay<T: 'static>(
    response: Result<Response<Streaming<T>>, Status>,
) -> Result<Response<Answers<T>>, Status> {
    let answers = response.map_err(explain_connection_error)?.into_inner();
    Ok(Response::new(Box::pin(answers.map_err(explain_connection_error))))
}

impl ManagementService {
    /// Reads a volume's contents.
    pub(super) async fn read_pieces(
        &self,
        request: Request<ReadVolumeRequest>,
    ) -> Result<Response<Answers<VolumePiece>>, Status> {
        let was_forwarded = is_forwarded(&request);
        let message = request.into_inner();
        let primary = self.control.core.primary_of(&message.volume);
        if let Some(mut other) = self.forwarding_client(primary, was_forwarded).await? {
            return relay(other.read_volume(forwarded(message)).await);
        }
        let pieces = self.control.imports.read_volume(message).await.map_err(status)?;
        Ok(Response::new(Box::pin(ReceiverStream::new(pieces))))
    }

    /// Writes to a volume.
    pub(super) async fn write_pieces(
        &self,
        request: Request<Streaming<WriteVolumeRequest>>,
    ) -> Result<Response<Answers<WriteVolumeResponse>>, Status> {
        let was_forwarded = is_forwarded(&request);
        let intent = request.extensions().get::<gemel_rpc::intent::Intent>().cloned();
        let allowance = request.extensions().get().cloned().unwrap_or(Allowance::Unlimited);
        let mut pieces = request.into_inner();
        let first = pieces.message().await?;
        let first =
            first.ok_or_else(|| error::status(Code::InvalidArgument, message!("write-stream-empty")))?;
        let primary = self.control.core.primary_of(&first.volume);
        let written = WrittenVolume(first.volume.clone());
        let named = |mut response: Response<Answers<WriteVolumeResponse>>| {
            response.extensions_mut().insert(written);
            response
        };
        if let Some(mut other) = self.forwarding_client(primary, was_forwarded).await? {
            // A node that runs 1.1.0 counts only its own sessions.
            let sessions = self.sessions_of(&first.volume).await?;
            refuse_in_use(&first.volume.parse().map_err(|error| status(Refusal::from(error)))?, sessions)
                .map_err(status)?;
            // Relay the stream until it ends. An error also ends it on the other node.
            let (sender, receiver) = mpsc::channel(1);
            tokio::spawn(async move {
                let _ = sender.send(first).await;
                while let Ok(Some(piece)) = pieces.message().await {
                    if sender.send(piece).await.is_err() {
                        return;
                    }
                }
            });
            let mut request = forwarded(ReceiverStream::new(receiver));
            intent.unwrap_or_default().attach(&mut request);
            return relay(other.write_volume(request).await).map(named);
        }
        let resumes = self.plan_import(&first, intent.as_ref()).await?;
        let answers = self
            .control
            .imports
            .write_volume((first, resumes), allowance, Box::pin(pieces))
            .await
            .map_err(status)?;
        Ok(named(Response::new(Box::pin(ReceiverStream::new(answers)))))
    }

    /// The sessions on all reachable nodes, for those of these volumes that have any. Unless it asks for exactly one, which every release
    /// answers, each node first applies the access rules that this one knows.
    pub(super) async fn count_sessions(
        &self,
        volumes: &BTreeSet<VolumeId>,
    ) -> Result<BTreeMap<VolumeId, u64>, Status> {
        let state = self.control.core.state();
        if let Some(only) =
            volumes.first().filter(|_| volumes.len() == 1).and_then(|id| state.volume_by_id(*id))
        {
            let sessions = self.sessions_of(only.name.as_str()).await?;
            return Ok(BTreeMap::from_iter((sessions > 0).then_some((only.id, sessions))));
        }
        let wanted = gemel_rpc::management::GetGroupSourcesRequest {
            volume_ids: volumes.iter().map(|id| id.0).collect(),
            applied_index: state.applied_index(),
            ..Default::default()
        };
        let mut found = self.control.groups.own_sources(&wanted).await.map_err(status)?.sources;
        for node in Vec::from_iter(self.reachable_others()) {
            found.extend(
                self.send(&node, wanted.clone())
                    .await?
                    .into_iter()
                    .flat_map(|theirs| theirs.into_inner().sources),
            );
        }
        let mut counts = BTreeMap::new();
        for source in found.iter().filter(|source| source.sessions > 0) {
            *counts.entry(VolumeId(source.volume_id)).or_default() += source.sessions;
        }
        Ok(counts)
    }

    /// The number of host sessions to a volume, on all reachable nodes.
    pub(super) async fn sessions_of(&self, volume: &str) -> Result<u64, Status> {
        let own = self.control.volumes.volume_here(volume).await.map_err(status)?;
        let mut sessions = u64::from(own.sessions);
        for node in Vec::from_iter(self.reachable_others()) {
            match self.send(&node, GetVolumeRequest { name: volume.to_owned() }).await {
                Ok(theirs) => sessions += theirs.map_or(0, |theirs| u64::from(theirs.get_ref().sessions)),
                // The other node does not know the volume yet.
                Err(status) if status.code() == Code::NotFound => {}
                Err(status) => return Err(status),
            }
        }
        Ok(sessions)
    }
}
