//! The temporary host of a drill or a benchmark: its name and secret, its access, and the means to clean up after it.

use std::time::{Duration, Instant};

use super::client::{Client, Endpoints};
use crate::error::CliError;
use gemel_base::dhchap_key::DhchapKey;
pub use gemel_client::Protocol;
use gemel_iscsi::initiator::ChapCredential;
use gemel_rpc::management::{
    AllowAccessRequest, ChangeHostRequest, ClearChapRequest, RemoveHostRequest, SetChapRequest,
};
use gemel_service::program::StopSignals;

/// Generates a unique name for a test volume, and the test host's name and secret.
pub fn names(prefix: &str, protocol: Protocol) -> Result<(String, ChapCredential), CliError> {
    let random: [u8; 36] = crate::cluster::init::random()?;
    let volume = format!("{prefix}-{}", hex::encode(&random[..4]));
    let (kind, secret) = match protocol {
        Protocol::Iscsi => ("iqn", hex::encode(&random[20..])),
        Protocol::Nvme => ("nqn", DhchapKey { hash: 1, bytes: random[4..].to_vec() }.to_text()),
    };
    let name = format!("{kind}.2026-11.io.gemel:{volume}");
    Ok((volume, ChapCredential { name, secret: secret.into_bytes() }))
}

/// The host's entry in an access list.
pub fn entry(host: &ChapCredential) -> String {
    host_name(host).map_or_else(|| host.name.clone(), |name| format!("host:{name}"))
}

/// An NVMe host needs a name, because only then it has a subsystem.
fn host_name(host: &ChapCredential) -> Option<String> {
    host.name.strip_prefix("nqn.2026-11.io.gemel:").map(str::to_owned)
}

/// Sets the host's secret, which the cluster may require (`iscsi.require_chap`), and gives it access to `volume`. Returns the
/// target or subsystem that has the volume as LUN 0.
pub async fn allow(client: &mut Client, host: &ChapCredential, volume: &str) -> Result<String, CliError> {
    let (initiator, secret) = (host.name.clone(), String::from_utf8_lossy(&host.secret).into_owned());
    let incoming = Some(gemel_rpc::management::ChapCredential { user: initiator.clone(), secret });
    client.set_chap(SetChapRequest { initiator, incoming, ..SetChapRequest::default() }).await?;
    let mut request =
        AllowAccessRequest { volume: volume.to_owned(), initiator: entry(host), ..Default::default() };
    if let Some(name) = host_name(host) {
        client
            .change_host(ChangeHostRequest {
                name,
                initiators: vec![host.name.clone()],
                ..Default::default()
            })
            .await?;
        request.lun = "0".to_owned();
    }
    Ok(client.allow_access(request).await?.into_inner().target)
}

/// Removes a host that has no access any more, with its secret.
pub async fn remove(
    endpoints: Endpoints<'_>,
    timeout: Duration,
    host: &ChapCredential,
) -> Result<(), CliError> {
    retry_request(endpoints, timeout, async |mut client| {
        client.clear_chap(ClearChapRequest { initiator: host.name.clone() }).await.map(drop)
    })
    .await?;
    let Some(name) = host_name(host) else { return Ok(()) };
    retry_request(endpoints, timeout, async |mut client| {
        client.remove_host(RemoveHostRequest { name: name.clone() }).await.map(drop)
    })
    .await
}

/// The commands that do the same.
pub(crate) fn removal(host: &ChapCredential) -> String {
    let named = host_name(host).map(|name| format!("; gemel host remove {name}"));
    format!("gemel access chap clear {}{}", host.name, named.unwrap_or_default())
}

/// Runs `work`. Gives it up with the error `reason` at SIGINT or SIGTERM.
pub(crate) async fn unless_interrupted<T>(
    reason: &str,
    work: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    // If the signals cannot be handled, the command runs to its end.
    let Ok(mut signals) = StopSignals::catch() else { return work.await };
    tokio::select! {
        done = work => done,
        () = signals.recv() => Err(CliError::Refused(reason.to_owned())),
    }
}

/// The result of a run, given that of the clean-up after it.
pub fn with_clean_up<T>(run: Result<T, CliError>, clean_up: Result<(), CliError>) -> Result<T, CliError> {
    match (run, clean_up) {
        (Err(error), Err(left)) => Err(CliError::Refused(format!("{error}. In addition, {left}"))),
        (run, clean_up) => clean_up.and(run),
    }
}

/// Retries a request until a node carries it out, or `timeout` has passed. `NotFound` counts as success.
pub(crate) async fn retry_request(
    endpoints: Endpoints<'_>,
    timeout: Duration,
    act: impl AsyncFn(Client) -> Result<(), tonic::Status>,
) -> Result<(), CliError> {
    let began = Instant::now();
    loop {
        let error = match endpoints.connect().await {
            Err(error) => error,
            Ok(client) => match act(client).await {
                Ok(()) => return Ok(()),
                Err(status) if status.code() == tonic::Code::NotFound => return Ok(()),
                Err(status) => status.into(),
            },
        };
        if began.elapsed() > timeout {
            return Err(error);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The polling interval.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);
