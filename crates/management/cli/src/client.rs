//! The connection to a node's management service.
//!
//! A local node is reached through its Unix socket, which file permissions protect. Any node can be reached by its
//! address with mutual TLS, which requires an administrator's identity. If an identity is given explicitly, TLS is used
//! even for a local address.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tonic::transport::{Channel, Endpoint};

use super::error::{CliError, connection_error};
use super::local_socket;
use gemel_peer::link::root_cause;
use gemel_peer::settings::with_port;
use gemel_peer::tls::{AdministratorKeys, is_distrust};
use gemel_rpc as rpc;
use gemel_rpc::MANAGEMENT_PORT;
use gemel_rpc::intent::Intent;
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{Cluster, GetClusterRequest};

/// The timeout for connecting to a node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// A connection to a node.
pub type Client = ManagementClient<Channel>;

/// How to reach the cluster, and what to ask of it: the options that all commands have.
#[derive(Clone, Copy)]
pub(crate) struct Endpoints<'a> {
    pub addresses: &'a [String],
    pub identity: Option<&'a Path>,
    pub is_dry_run: bool,
    pub accepts_loss: bool,
}

impl Endpoints<'_> {
    /// Connects to any node that responds, which may change from call to call.
    pub async fn connect(self) -> Result<Client, CliError> {
        let mut client = connect(self.addresses, self.identity).await?;
        client.intent = Some(Intent {
            is_dry_run: self.is_dry_run,
            accepts_loss: self.accepts_loss,
            ..Intent::default()
        });

        Ok(client)
    }
}

/// Connects to the first of `endpoints` that accepts a connection. Refuses a node that is older than 1.1.0.
pub async fn connect(endpoints: &[String], identity: Option<&Path>) -> Result<Client, CliError> {
    let (mut failures, mut is_distrusted) = (Vec::new(), false);
    for endpoint in endpoints {
        let file = match endpoint.strip_prefix("unix:") {
            Some(path) => Some(PathBuf::from(path)),
            None if identity.is_some() => None,
            None => local_socket::find(endpoint),
        };
        let connected = match &file {
            Some(path) => match connect_locally(path).await {
                Ok(channel) => Ok((channel.clone(), probe_locally(channel).await?)),
                Err(failure) => Err(failure),
            },
            None => connect_remotely(endpoint, identity).await?,
        };
        match connected {
            Ok((_, Some(cluster))) if is_too_old(&cluster) => return Err(CliError::refused(TOO_OLD)),
            Ok((channel, _)) => {
                let mut client = rpc::client(channel);
                client.intent = Some(Intent::default());
                client.warn = Some(|warning| gemel_service::terminal::notice(&format!("warning: {warning}")));
                return Ok(client);
            }
            Err(failure) => {
                is_distrusted |= failure.is_distrust;
                failures.push(failure.text);
            }
        }
    }
    let failures = failures.join(", ");
    if is_distrusted {
        return Err(CliError::Refused(format!(
            "cannot reach {failures}; pass that cluster's identity file with --identity"
        )));
    }
    Err(CliError::Unreachable(format!(
        "cannot reach {failures}; check that gemeld is running there (systemctl status gemeld), or choose another \
         endpoint with --cluster HOST:PORT"
    )))
}

/// Whether the node that gave this answer is older than 1.1.0. It would ignore the fields that it does not know, and create a token
/// without its limits, for example.
fn is_too_old(cluster: &Cluster) -> bool {
    match cluster.members.iter().find(|member| member.reachable && member.since_ms == 0) {
        Some(node) => super::upgrade::numbers(&node.version) < vec![1, 1],
        // A single node names no version, but raises its format when it starts.
        None => cluster.format < 23,
    }
}

const TOO_OLD: &str = "the node runs a release before 1.1.0: upgrade all members to 1.1.0 first, with the `gemel` of that release, \
                       or stop them all and start them with this release";

/// A channel, and the node's answer to the probe, if it gave one.
type Connection = (Channel, Option<Cluster>);

struct Failure {
    text: String,
    is_distrust: bool,
}

async fn connect_locally(path: &Path) -> Result<Channel, Failure> {
    let failure = |error: &dyn std::error::Error| {
        let cause = root_cause(error);
        Failure { text: format!("{} ({cause})", path.display()), is_distrust: false }
    };
    if rustix::fs::access(path, rustix::fs::Access::WRITE_OK) == Err(rustix::io::Errno::ACCESS) {
        let reason = "only root and gemeld's own user can use this socket; other users need --identity";
        return Err(Failure { text: format!("{} ({reason})", path.display()), is_distrust: false });
    }
    let endpoint =
        Endpoint::from_shared(format!("unix:{}", path.display())).map_err(|error| failure(&error))?;
    endpoint.connect_timeout(CONNECT_TIMEOUT).connect().await.map_err(|error| failure(&error))
}

/// Fails only if the node dies meanwhile. One that is still starting says so to the command itself.
async fn probe_locally(channel: Channel) -> Result<Option<Cluster>, CliError> {
    let mut client = ManagementClient::new(channel);
    match tokio::time::timeout(CONNECT_TIMEOUT, client.get_cluster(GetClusterRequest {})).await {
        Ok(Ok(cluster)) => Ok(Some(cluster.into_inner())),
        Ok(Err(status)) if connection_error(&status).is_some() => Err(status.into()),
        _ => Ok(None),
    }
}

/// The outer error is fatal: trying another endpoint would not help.
async fn connect_remotely(
    endpoint: &str,
    identity: Option<&Path>,
) -> Result<Result<Connection, Failure>, CliError> {
    let address = with_port(endpoint, MANAGEMENT_PORT);
    let parsed = Endpoint::from_shared(format!("https://{address}"))
        .map_err(|_| CliError::Usage(format!("invalid endpoint {endpoint:?}: use HOST or HOST:PORT")))?;
    let Some(path) = identity.map(Path::to_owned).or_else(default_identity) else {
        if local_socket::loopback(endpoint).is_some() {
            let text = format!(
                "{address} (no local socket found for this user; another user's node requires --identity)"
            );
            return Ok(Err(Failure { text, is_distrust: false }));
        }
        return Err(CliError::Usage(format!(
            "connecting to {address} requires an identity file: copy /etc/gemel/admin.pem from the first node, \
             and pass it with --identity or GEMEL_IDENTITY"
        )));
    };
    let keys = AdministratorKeys::load(&path).map_err(CliError::Usage)?;
    let tls = parsed.tls_config(keys.client()).map_err(|error| CliError::Local(root_cause(&error)))?;
    let tls = tls.connect_timeout(CONNECT_TIMEOUT).tcp_nodelay(true);
    let failed = |reason: String, is_distrust| Failure { text: format!("{address} ({reason})"), is_distrust };
    let distrust =
        || failed(format!("{} is for a different cluster, or older than its CA", path.display()), true);
    Ok(match tokio::time::timeout(CONNECT_TIMEOUT, tls.connect()).await {
        Ok(Ok(channel)) => match probe(&channel).await {
            Ok(cluster) => Ok((channel, cluster)),
            Err(status) if is_distrust(&status) => Err(distrust()),
            Err(status) => Err(failed(status.message().to_owned(), false)),
        },
        Ok(Err(error)) if is_distrust(&error) => Err(distrust()),
        Ok(Err(error)) => Err(failed(root_cause(&error), false)),
        Err(_) => Err(failed("timed out".to_owned(), false)),
    })
}

/// Checks that the node accepts requests. It may still be starting, and with TLS 1.3 only a response shows that it
/// accepted our certificate. Other errors are left for the command to report.
async fn probe(channel: &Channel) -> Result<Option<Cluster>, tonic::Status> {
    let mut client = ManagementClient::new(channel.clone());
    match tokio::time::timeout(CONNECT_TIMEOUT, client.get_cluster(GetClusterRequest {})).await {
        Err(_) => Err(tonic::Status::deadline_exceeded("timed out")),
        Ok(Err(status)) if status.code() == tonic::Code::Unavailable || is_distrust(&status) => Err(status),
        Ok(answer) => Ok(answer.ok().map(tonic::Response::into_inner)),
    }
}

/// The default identity file.
fn default_identity() -> Option<PathBuf> {
    let home = std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".config/gemel/admin.pem"));
    let usual = PathBuf::from("/etc/gemel/admin.pem");
    // The user's own file is never passed over, because the other may be for another cluster. That one is usually for root only.
    home.filter(|path| path.exists()).or_else(|| std::fs::File::open(&usual).is_ok().then_some(usual))
}

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_rpc::management::Member;

    #[test]
    fn only_a_node_before_1_1_0_is_refused() {
        let member = |version: &str, since_ms| Member {
            version: version.to_owned(),
            reachable: true,
            since_ms,
            ..Member::default()
        };
        let pair = |connected, other| Cluster {
            members: vec![member(other, 7), member(connected, 0)],
            format: 22,
            ..Cluster::default()
        };
        assert!(is_too_old(&pair("1.0.0", "1.1.0")) && is_too_old(&pair("0.2.0", "0.2.0")));
        assert!(!is_too_old(&pair("1.1.0", "1.0.0")) && !is_too_old(&pair("1.10.0", "1.1.0")));
        let single = |format| Cluster { format, ..Cluster::default() };
        assert!(is_too_old(&single(0)) && is_too_old(&single(22)) && !is_too_old(&single(23)));
    }
}
