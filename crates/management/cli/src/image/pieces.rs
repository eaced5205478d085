//! Reads a volume's ranges from a node, and resumes after a volume move, a rename, a failover or a broken connection.
//! All of them come from the volume and the snapshots of one [`Identity`].

use std::time::Duration;

use tonic::{Code, Streaming};

use super::super::error::{CliError, connection_error};
use super::identity::Identity;
use crate::client::Client;
use gemel_rpc::management::{ReadVolumeRequest, VolumePiece};

/// A stream of ranges that resumes after the last one received if it is interrupted.
pub struct Pieces {
    client: Client,
    request: ReadVolumeRequest,
    stream: Option<Streaming<VolumePiece>>,
    failures: u32,
    identity: Identity,
}

impl Pieces {
    /// The ranges that `request` asks for.
    pub fn new(client: &Client, identity: &Identity, request: ReadVolumeRequest) -> Self {
        Self { client: client.clone(), request, stream: None, failures: 0, identity: identity.clone() }
    }

    /// The next piece; none at the end.
    pub async fn next(&mut self) -> Result<Option<VolumePiece>, CliError> {
        Ok(self.next_or_status().await?)
    }

    /// The same with the node's error.
    pub(crate) async fn next_or_status(&mut self) -> Result<Option<VolumePiece>, tonic::Status> {
        loop {
            match self.try_next().await {
                Ok(Some(piece)) => {
                    (self.request.from, self.failures) = (piece.offset + piece.length, 0);
                    return Ok(Some(piece));
                }
                Ok(None) => return Ok(None),
                Err(status) => {
                    self.stream = None;
                    if self.identity.follow_rename(&self.client, &mut self.request.volume).await {
                        continue;
                    }
                    self.failures += 1;
                    if RETRY_DELAY * self.failures > retry_timeout(&status) {
                        return Err(status);
                    }
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    async fn try_next(&mut self) -> Result<Option<VolumePiece>, tonic::Status> {
        let Self { client, request, identity, .. } = self;
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                identity.pin(client, &request.volume).await?;
                let stream = client.read_volume(request.clone()).await?.into_inner();
                identity.confirm(client, &request.volume).await?;
                self.stream.insert(stream)
            }
        };
        let piece = stream.message().await?;
        // Only the older snapshot keeps the record of what was unmapped after it.
        if piece.is_none() && !request.since.is_empty() {
            identity.confirm(client, &request.volume).await?;
        }
        Ok(piece)
    }
}

/// How long to retry after this error.
pub(crate) fn retry_timeout(status: &tonic::Status) -> Duration {
    match status.code() {
        // Long enough for the node to restart.
        _ if connection_error(status).is_some() => Duration::from_secs(60),
        // Long enough for a failover. A node relays a broken connection to the other node as `Unknown`.
        Code::Aborted | Code::Unavailable | Code::FailedPrecondition | Code::Unknown => {
            Duration::from_secs(10)
        }
        _ => Duration::ZERO,
    }
}

/// The time between two attempts.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(500);
