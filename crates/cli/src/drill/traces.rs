//! What a drill leaves in the cluster while it runs: a volume, the secret of the one host that may use it, and a node that it has
//! taken out of service. All of it is taken away, or put back, in the end.

use std::time::Instant;

use tonic::transport::Channel;

use super::{Drill, LONGEST_HEALING, LOOK, shell};
use crate::error::CliError;
use gemel_iscsi::initiator::ChapSecret;
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{
    AllowAccessRequest, ChapCredential, ClearChapRequest, CreateVolumeRequest, DeleteVolumeRequest,
    SetChapRequest, SetMaintenanceRequest,
};

/// A node that does not serve as before yet.
pub(super) enum OutOfService {
    /// In maintenance.
    Drained(String),
    /// Stopped or killed; this command starts it.
    Stopped(String),
}

/// A name for the drill's volume that no other one has, and its host: iSCSI name and secret.
pub(super) fn names() -> Result<(String, ChapSecret), CliError> {
    let mut random = [0; 20];
    getrandom::fill(&mut random)
        .map_err(|error| CliError::Local(format!("the system gives no random bytes: {error}")))?;
    let hexadecimal = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let volume = format!("drill-{}", hexadecimal(&random[..4]));
    let name = format!("iqn.2026-11.io.gemel:{volume}");
    Ok((volume, ChapSecret { name, secret: hexadecimal(&random[4..]).into_bytes() }))
}

/// Comes with Ctrl-C.
pub(super) async fn interruption() {
    // Where there is no such signal to wait for, the drill ends by itself.
    if tokio::signal::ctrl_c().await.is_err() {
        std::future::pending::<()>().await;
    }
}

impl Drill<'_> {
    /// Makes the drill's volume, for its host alone; the name of its target.
    pub(super) async fn make_volume(&self) -> Result<String, CliError> {
        let mut client = self.client().await?;
        let ChapSecret { name: initiator, secret } = self.initiator.clone();
        let name = self.volume.clone();
        let request =
            CreateVolumeRequest { name, size_bytes: VOLUME_BYTES, ..CreateVolumeRequest::default() };
        let made = client.create_volume(request).await?.into_inner();
        // A cluster may let in nobody who has none (`iscsi.require_chap`).
        let secret = String::from_utf8_lossy(&secret).into_owned();
        let incoming = Some(ChapCredential { user: initiator.clone(), secret });
        client
            .set_chap(SetChapRequest { initiator: initiator.clone(), incoming, ..SetChapRequest::default() })
            .await?;
        client.allow_access(AllowAccessRequest { volume: self.volume.clone(), initiator }).await?;
        Ok(made.target)
    }

    /// Has everything be as it was before the drill. Ctrl-C ends this too, and says what is left.
    pub(super) async fn remove_traces(&mut self) -> Result<(), CliError> {
        let out_of_service = self.out_of_service.take();
        let removed = tokio::select! {
            removed = self.try_to_remove(out_of_service) => removed,
            () = interruption() => Err(CliError::Refused("interrupted".to_owned())),
        };
        removed.map_err(|error| {
            let (volume, initiator) = (&self.volume, &self.initiator.name);
            CliError::Refused(format!(
                "not everything that the drill has made was removed ({error}). See with `gemel status` that both nodes are in service, \
                 then: gemel volume delete {volume} --force; gemel access chap clear {initiator}"
            ))
        })
    }

    async fn try_to_remove(&self, out_of_service: Option<OutOfService>) -> Result<(), CliError> {
        match &out_of_service {
            None => {}
            // It may run already: then that is all that the command says.
            Some(OutOfService::Stopped(start)) => {
                if let Err(error) = shell(start).await {
                    eprintln!("starting the node again: {error}");
                }
            }
            Some(OutOfService::Drained(node)) => {
                let request = || SetMaintenanceRequest { node: node.clone(), on: false };
                self.insist(async |mut client| client.set_maintenance(request()).await.map(drop)).await?;
            }
        }
        let request = || DeleteVolumeRequest { name: self.volume.clone(), force: true };
        self.insist(async |mut client| client.delete_volume(request()).await.map(drop)).await?;
        let request = || ClearChapRequest { initiator: self.initiator.name.clone() };
        self.insist(async |mut client| client.clear_chap(request()).await.map(drop)).await
    }

    /// Has a node do this, as soon as one can. What is not there is removed already.
    async fn insist(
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
            if began.elapsed() > LONGEST_HEALING {
                return Err(error);
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}

/// Size of the drill's volume.
const VOLUME_BYTES: u64 = 64 << 20;
