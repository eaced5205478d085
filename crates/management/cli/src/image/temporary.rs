//! The snapshot from which a live volume is exported. The node deletes it if its lease is no longer renewed.

use std::convert::Infallible;
use std::time::Instant;

use tonic::Code;

use super::blocks::BLOCK_BYTES;
use super::identity::Identity;
use super::pieces::{RETRY_DELAY, retry_timeout};
use crate::client::Client;
use crate::error::CliError;
use gemel_rpc::images::{EXPORT_LEASE, temporary_name};
use gemel_rpc::management::{CreateSnapshotRequest, DeleteSnapshotRequest, ReadVolumeRequest};

/// A snapshot that exists for the duration of an export.
pub struct TemporarySnapshot {
    client: Client,
    volume: String,
    identity: Identity,
    is_crash_consistent: bool,
    pub name: String,
}

impl TemporarySnapshot {
    /// Chooses the name. Unless it `is_crash_consistent`, the node will quiesce the hosts.
    pub fn new(client: &Client, volume: &str, wwid: &str, is_crash_consistent: bool) -> Self {
        let name = temporary_name(gemel_service::now_ms(), std::process::id());
        let identity = Identity::new(wwid, &[]);
        Self { client: client.clone(), volume: volume.to_owned(), identity, is_crash_consistent, name }
    }

    /// Takes the snapshot, runs `work`, and deletes the snapshot whatever the result.
    pub async fn around<T>(&self, work: impl Future<Output = Result<T, CliError>>) -> Result<T, CliError> {
        let request = CreateSnapshotRequest {
            volume: self.volume.clone(),
            name: self.name.clone(),
            crash_consistent: self.is_crash_consistent,
            ..CreateSnapshotRequest::default()
        };
        self.client.clone().create_snapshot(request).await?;
        let result = tokio::select! {
            result = work => result,
            never = self.renew() => match never {},
        };
        // The export has already waited for a node that is gone.
        let deleted = self.delete(!matches!(result, Err(CliError::Unreachable(_)))).await;
        result.and_then(|value| deleted.map(|()| value))
    }

    async fn renew(&self) -> Infallible {
        let (volume, snapshot) = (self.volume.clone(), self.name.clone());
        let mut request =
            ReadVolumeRequest { volume, snapshot, end: BLOCK_BYTES, ranges_only: true, ..Default::default() };
        loop {
            tokio::time::sleep(EXPORT_LEASE / 8).await;
            self.identity.follow_rename(&self.client, &mut request.volume).await;
            // The export itself reports a lasting failure.
            let _ = self.client.clone().read_volume(request.clone()).await;
        }
    }

    async fn delete(&self, retries: bool) -> Result<(), CliError> {
        let mut request =
            DeleteSnapshotRequest { volume: self.volume.clone(), name: self.name.clone(), deferred: false };
        let began = Instant::now();
        loop {
            self.identity.follow_rename(&self.client, &mut request.volume).await;
            match self.client.clone().delete_snapshot(request.clone()).await {
                Err(status) if status.code() == Code::NotFound => return Ok(()),
                Err(status) if retries && began.elapsed() < retry_timeout(&status) => {
                    tokio::time::sleep(RETRY_DELAY).await
                }
                deleted => return Ok(deleted.map(drop)?),
            }
        }
    }
}
