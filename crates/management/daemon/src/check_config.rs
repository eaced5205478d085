//! `gemeld check-config`: finds what a start would find, and compares the configuration with the one that the other node runs
//! with. It changes nothing, and the service may be running.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::features;
use crate::start::single_node_state;
use gemel_cluster::state::ControlState;
use gemel_console::certificate;
use gemel_control::control::{check_cluster, check_names};
use gemel_data_plane::data::pool_check;
use gemel_data_plane::memory;
use gemel_node::config::Config;
use gemel_node::config::shared::differences;
use gemel_node::last_errors::LastErrors;
use gemel_node::peer_clients::{PeerClients, forwarded};
use gemel_node::state_directory::{self, Inspection};
use gemel_node::{syslog, upsd};
use gemel_peer::quorum;
use gemel_peer::tls::{Keys, check_own_certificate};
use gemel_rpc::management::GetConfigurationRequest;
use gemel_service::config::check_directory;
use gemel_service::{listen, terminal};

/// What would keep the service from starting, or a certificate that it cannot use.
type Failure = Box<dyn std::error::Error>;

/// Prints the warnings, and returns the verdict.
pub(crate) async fn run(path: &Path) -> Result<String, Failure> {
    let config = Config::load(path)?;
    let mut warnings = check_features(&config).await;
    let checked = check_start(&config, &mut warnings).await;
    warnings.iter().for_each(|warning| println!("warning: {}", terminal::line(warning)));
    checked.map(|()| format!("{} is valid", path.display()))
}

async fn check_start(config: &Config, warnings: &mut Vec<String>) -> Result<(), Failure> {
    check_directory(&config.state_dir).map_err(|error| format!("state_dir: {error}"))?;
    compare_with_peer(config, warnings).await?;
    match state_directory::inspect(&config.state_dir) {
        Err(error @ state_directory::StateError::Directory { .. }) => {
            config.pool.key_file.as_deref().map(gemel_data_plane::pool_keys::PoolKeys::load).transpose()?;
            warnings.push(format!("the disks and ports were not checked: {error}"));
        }
        saved => {
            let saved = saved?;
            pool_check::run(config, check_state(config, &saved)?.as_deref(), warnings).await?;
            check_ports(config, saved.pid, warnings)?;
        }
    }
    warnings.extend(certificate::check(config)?.map(|warning| warning.to_string()));
    Ok(())
}

/// Warnings about what the service would start without.
async fn check_features(config: &Config) -> Vec<String> {
    let errors = LastErrors::default();
    features::check_local(config, &errors);
    features::check_directory(config, &errors).await;
    let mut warnings =
        Vec::from_iter(errors.all().into_iter().map(|((_, setting), reason)| format!("{setting}: {reason}")));
    for receiver in &config.events.syslog {
        warnings.extend(syslog::check(receiver).await.err().map(|reason| format!("events.syslog: {reason}")));
    }
    if let Some(ups) = &config.ups {
        warnings.extend(upsd::Reading::take(&ups.name).await.err().map(|error| format!("ups.name: {error}")));
    }
    warnings.extend(memory::conflict(config, memory::available_bytes()).map(|warning| warning.to_string()));
    warnings
}

/// Checks that the saved control state belongs to this node. Returns it, if it can be read.
fn check_state(config: &Config, saved: &Inspection) -> Result<Option<Arc<ControlState>>, Failure> {
    match (&saved.control, &config.pair) {
        (Some(_), Some(_)) if !gemel_node::pairing::section_path(&config.state_dir).exists() => {
            Err(single_node_state(config))
        }
        (Some(bytes), _) => {
            let state = ControlState::decode(bytes)?;
            check_names(&state, &config.cluster, &config.node)?;
            Ok(Some(Arc::new(state)))
        }
        (None, Some(_)) => {
            // A node without a usable log starts, and gets the state from the other members.
            let state = quorum::saved_state(&config.state_dir.join(quorum::NODE_DIRECTORY), &config.node);
            let state = state.ok().flatten().filter(|state| state.cluster().is_some());
            state.iter().try_for_each(|state| check_cluster(state, &config.cluster))?;
            Ok(state)
        }
        (None, None) => Ok(None),
    }
}

/// `service` is the pid of the running service, whose ports count as free.
fn check_ports(config: &Config, service: Option<u32>, warnings: &mut Vec<String>) -> Result<(), Failure> {
    let is_service = |holder: Option<&(u32, String)>| {
        service.is_some_and(|service| holder.is_none_or(|(pid, _)| *pid == service))
    };
    let check = |addresses: &[SocketAddr], names| listen::check(addresses, names, is_service);
    let mut errors = check(&config.iscsi.portals, ("iSCSI", "iscsi.portals"));
    errors.extend(check(&config.nvme.portals, ("NVMe/TCP", "nvme.portals")));
    if errors.len() == config.iscsi.portals.len() + config.nvme.portals.len() {
        return Err(errors.remove(0).into());
    }
    if let Some(pair) = &config.pair {
        errors.extend(listen::check_links(&pair.listen, ("cluster port", "pair.listen"), is_service)?);
        errors.extend(listen::check_links(
            &pair.mirror_listen(),
            ("mirror connections", "pair.mirror_listen"),
            is_service,
        )?);
    }
    errors.extend(check(&config.console.listen, ("console", "console.listen")));
    errors.extend(check(&config.replication.listen, ("replication", "replication.listen")));
    warnings.extend(errors.iter().map(ToString::to_string));
    let socket = &config.management.socket;
    let usable = match std::os::unix::net::SocketAddr::from_pathname(socket) {
        Ok(_) if socket.is_dir() => Err(std::io::ErrorKind::IsADirectory.into()),
        address => address.and_then(|_| socket.parent().map_or(Ok(()), check_directory)),
    };
    warnings.extend(usable.err().map(|error| format!("management.socket: {error}")));
    Ok(())
}

async fn compare_with_peer(config: &Config, warnings: &mut Vec<String>) -> Result<(), Failure> {
    let Some(settings) = &config.pair else { return Ok(()) };
    let others = PeerClients::new(settings, Keys::load(&settings.tls_dir, settings.cluster_uuid)?);
    check_own_certificate(&settings.tls_dir, &config.node, settings.cluster_uuid)?;
    for node in others.names() {
        let asked = async {
            others.client(node).await?.get_configuration(forwarded(GetConfigurationRequest {})).await
        };
        let reason = match tokio::time::timeout(TIMEOUT, asked).await {
            Ok(Ok(theirs)) => {
                for [key, value, other] in differences(&config.shared_settings(), &theirs.get_ref().settings)
                {
                    let difference = format!("{key} is {value} here, and {other} on node {node}");
                    // The service does not start under another cluster name.
                    if key == "cluster" {
                        return Err(difference.into());
                    }
                    warnings.push(difference);
                }
                continue;
            }
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "it does not respond".to_owned(),
        };
        warnings.push(format!("not compared with node {node}: {reason}"));
    }
    Ok(())
}

const TIMEOUT: Duration = Duration::from_secs(10);
