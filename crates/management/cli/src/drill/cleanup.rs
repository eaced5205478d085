//! Setup and cleanup of a drill: the test volume, the test host's CHAP secret, and any node that was taken out of
//! service. All of these are removed or restored at the end.

use super::{Drill, RECOVERY_TIMEOUT, shell};
use crate::client::Client;
use crate::error::CliError;
use crate::test_host::{self, unless_interrupted};
use gemel_rpc::management::{CreateVolumeRequest, DeleteVolumeRequest, SetMaintenanceRequest};
use gemel_service::terminal;

/// A node that the drill has taken out of service.
pub(super) enum OutOfService {
    /// In maintenance.
    Drained(String),
    /// Stopped or killed; this command starts it.
    Stopped(String),
}

impl Drill<'_> {
    /// Creates the test volume, accessible only to the test host. Returns the name of its target.
    pub(super) async fn make_volume(&self) -> Result<String, CliError> {
        let mut client = self.endpoints.connect().await?;
        let name = self.volume.clone();
        let request =
            CreateVolumeRequest { name, size_bytes: VOLUME_BYTES, ..CreateVolumeRequest::default() };
        client.create_volume(request).await?;
        test_host::allow(&mut client, &self.initiator, &self.volume).await
    }

    /// Undoes the drill's changes. If this fails or is interrupted, the error says what is left to clean up.
    pub(super) async fn clean_up(&mut self) -> Result<(), CliError> {
        let out_of_service = self.out_of_service.take();
        let removed = unless_interrupted("interrupted", self.try_clean_up(out_of_service)).await;
        removed.map_err(|error| {
            let (volume, removal) = (&self.volume, test_host::removal(&self.initiator));
            CliError::Refused(format!(
                "the drill could not clean up completely ({error}). Check with `gemel status` that both nodes are in \
                 service, then run: gemel volume delete {volume} --force; {removal}"
            ))
        })
    }

    async fn try_clean_up(&self, out_of_service: Option<OutOfService>) -> Result<(), CliError> {
        match &out_of_service {
            None => {}
            // The command may fail only because the node is already running.
            Some(OutOfService::Stopped(start)) => {
                if let Err(error) = shell(start).await {
                    terminal::notice(&format!("cannot restart the node: {error}"));
                }
            }
            Some(OutOfService::Drained(node)) => {
                let request = || SetMaintenanceRequest { node: node.clone(), on: false };
                self.retry_request(async |mut client| client.set_maintenance(request()).await.map(drop))
                    .await?;
            }
        }
        let request = || DeleteVolumeRequest {
            name: self.volume.clone(),
            force: true,
            purge: true,
            ..Default::default()
        };
        self.retry_request(async |mut client| client.delete_volume(request()).await.map(drop)).await?;
        test_host::remove(self.endpoints, RECOVERY_TIMEOUT, &self.initiator).await
    }

    /// Retries a request until a node carries it out. `NotFound` counts as success.
    async fn retry_request(
        &self,
        act: impl AsyncFn(Client) -> Result<(), tonic::Status>,
    ) -> Result<(), CliError> {
        test_host::retry_request(self.endpoints, RECOVERY_TIMEOUT, act).await
    }
}

/// The size of the test volume.
const VOLUME_BYTES: u64 = 64 << 20;
