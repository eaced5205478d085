//! Setup and cleanup of a drill: the test volume, the test host's CHAP secret, and any node that was taken out of
//! service. All of these are removed or restored at the end.

use std::time::Instant;

use tonic::transport::Channel;

use super::{Drill, POLL_INTERVAL, RECOVERY_TIMEOUT, shell};
use crate::error::CliError;
use gemel_iscsi::initiator::ChapSecret;
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{
    AllowAccessRequest, ChapCredential, ClearChapRequest, CreateVolumeRequest, DeleteVolumeRequest,
    SetChapRequest, SetMaintenanceRequest,
};

/// A node that the drill has taken out of service.
pub(super) enum OutOfService {
    /// In maintenance.
    Drained(String),
    /// Stopped or killed; this command starts it.
    Stopped(String),
}

/// Generates a unique name for the test volume, and the test host's iSCSI name and secret.
pub(super) fn names() -> Result<(String, ChapSecret), CliError> {
    let mut random = [0; 20];
    getrandom::fill(&mut random)
        .map_err(|error| CliError::Local(format!("cannot get random bytes: {error}")))?;
    let volume = format!("drill-{}", hex::encode(&random[..4]));
    let name = format!("iqn.2026-11.io.gemel:{volume}");
    Ok((volume, ChapSecret { name, secret: hex::encode(&random[4..]).into_bytes() }))
}

/// Completes on Ctrl-C.
pub(super) async fn interruption() {
    // If the signal cannot be handled, the drill runs to its end.
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

impl Drill<'_> {
    /// Creates the test volume, accessible only to the test host. Returns the name of its target.
    pub(super) async fn make_volume(&self) -> Result<String, CliError> {
        let mut client = self.client().await?;
        let ChapSecret { name: initiator, secret } = self.initiator.clone();
        let name = self.volume.clone();
        let request =
            CreateVolumeRequest { name, size_bytes: VOLUME_BYTES, ..CreateVolumeRequest::default() };
        let made = client.create_volume(request).await?.into_inner();
        // The cluster may require CHAP (`iscsi.require_chap`).
        let secret = String::from_utf8_lossy(&secret).into_owned();
        let incoming = Some(ChapCredential { user: initiator.clone(), secret });
        client
            .set_chap(SetChapRequest { initiator: initiator.clone(), incoming, ..SetChapRequest::default() })
            .await?;
        client.allow_access(AllowAccessRequest { volume: self.volume.clone(), initiator }).await?;
        Ok(made.target)
    }

    /// Undoes the drill's changes. If this fails or is interrupted, the error says what is left to clean up.
    pub(super) async fn clean_up(&mut self) -> Result<(), CliError> {
        let out_of_service = self.out_of_service.take();
        let removed = tokio::select! {
            removed = self.try_clean_up(out_of_service) => removed,
            () = interruption() => Err(CliError::Refused("interrupted".to_owned())),
        };
        removed.map_err(|error| {
            let (volume, initiator) = (&self.volume, &self.initiator.name);
            CliError::Refused(format!(
                "the drill could not clean up completely ({error}). Check with `gemel status` that both nodes are in \
                 service, then run: gemel volume delete {volume} --force; gemel access chap clear {initiator}"
            ))
        })
    }

    async fn try_clean_up(&self, out_of_service: Option<OutOfService>) -> Result<(), CliError> {
        match &out_of_service {
            None => {}
            // The command may fail only because the node is already running.
            Some(OutOfService::Stopped(start)) => {
                if let Err(error) = shell(start).await {
                    eprintln!("cannot restart the node: {error}");
                }
            }
            Some(OutOfService::Drained(node)) => {
                let request = || SetMaintenanceRequest { node: node.clone(), on: false };
                self.retry_request(async |mut client| client.set_maintenance(request()).await.map(drop))
                    .await?;
            }
        }
        let request = || DeleteVolumeRequest { name: self.volume.clone(), force: true };
        self.retry_request(async |mut client| client.delete_volume(request()).await.map(drop)).await?;
        let request = || ClearChapRequest { initiator: self.initiator.name.clone() };
        self.retry_request(async |mut client| client.clear_chap(request()).await.map(drop)).await
    }

    /// Retries a request until a node carries it out. `NotFound` counts as success.
    async fn retry_request(
        &self,
        act: impl AsyncFn(ManagementClient<Channel>) -> Result<(), tonic::Status>,
    ) -> Result<(), CliError> {
        let began = Instant::now();
        loop {
            let error = match self.client().await {
                Err(error) => error,
                Ok(client) => match act(client).await {
                    Ok(()) => return Ok(()),
                    Err(status) if status.code() == tonic::Code::NotFound => return Ok(()),
                    Err(status) => status.into(),
                },
            };
            if began.elapsed() > RECOVERY_TIMEOUT {
                return Err(error);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The size of the test volume.
const VOLUME_BYTES: u64 = 64 << 20;
