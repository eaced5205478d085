//! Reads a volume's ranges from a node, and resumes after a volume move, a rename, a failover or a broken connection.

use std::time::Duration;

use tonic::{Code, Streaming};

use super::super::error::{CliError, connection_error};
use crate::client::Client;
use gemel_rpc::management::{GetVolumeRequest, ReadVolumeRequest, VolumePiece};

/// A stream of ranges that resumes after the last one received if it is interrupted.
pub struct Pieces {
    client: Client,
    request: ReadVolumeRequest,
    stream: Option<Streaming<VolumePiece>>,
    failures: u32,
    /// Finds the volume after it was renamed. Empty if it is known only by its name.
    wwid: String,
}

impl Pieces {
    /// The ranges that `request` asks for.
    pub fn new(client: &Client, request: ReadVolumeRequest) -> Self {
        Self { client: client.clone(), request, stream: None, failures: 0, wwid: String::new() }
    }

    /// The same under whatever name the volume with this WWID has by then.
    pub(crate) fn following(self, wwid: &str) -> Self {
        Self { wwid: wwid.to_owned(), ..self }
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
                    if follow_rename(&self.client, &self.wwid, &mut self.request.volume).await {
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
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => self.stream.insert(self.client.read_volume(self.request.clone()).await?.into_inner()),
        };
        stream.message().await
    }
}

/// Gives `name` the present name of the volume with this WWID. Returns whether that is another one.
pub(crate) async fn follow_rename(client: &Client, wwid: &str, name: &mut String) -> bool {
    if wwid.is_empty() {
        return false;
    }
    let (mut client, request) = (client.clone(), GetVolumeRequest { name: wwid.to_owned() });
    let Ok(found) = client.get_volume(request).await else { return false };
    std::mem::replace(name, found.into_inner().name) != *name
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
