//! `gemel cluster upgrade`: restarts the members one by one, and stops at the first doubt.
//!
//! Guarantees: a member is restarted only while the cluster is redundant and every host has its paths. A node is restarted only
//! in maintenance. After a stop, the same command continues with the members that have an older version.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;

use super::client::Endpoints;
use super::error::CliError;
use gemel_rpc::management::{
    Cluster, GetClusterRequest, GetStatusRequest, ListHostsRequest, ListHostsResponse, Member, NodeState,
    SetMaintenanceRequest, Status, VolumeState,
};
use gemel_rpc::time::parse_duration;
use gemel_service::terminal;

/// The options.
#[derive(Debug, Args)]
pub struct UpgradeArguments {
    /// Shell command that installs the new release on a node and restarts it; {node} is replaced by the node's name.
    #[arg(long, value_name = "COMMAND")]
    restart: String,
    /// The same for the witness.
    #[arg(long, value_name = "COMMAND")]
    restart_witness: String,
    /// How long to wait for each step, such as a resync.
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "30min")]
    timeout: Duration,
    /// Accept members that come back with the same version, as after a change of their configuration.
    #[arg(long)]
    same_version: bool,
    /// Go on in spite of alerts of this kind. Members must still vote, and volumes must be in sync.
    #[arg(long, value_name = "KIND", value_delimiter = ',')]
    ignore_alert: Vec<String>,
    /// Only check the cluster, and show the order.
    #[arg(long)]
    dry_run: bool,
}

/// A member that was restarted, or would be.
#[derive(Debug, Serialize)]
pub struct Upgraded {
    name: String,
    from: String,
    /// Empty in a dry run.
    to: String,
}

impl Upgraded {
    pub fn table(all: &[Self]) -> String {
        super::show::table(
            &["MEMBER", "FROM", "TO"],
            all.iter().map(|member| vec![member.name.clone(), member.from.clone(), member.to.clone()]),
        )
    }
}

struct Upgrade<'a> {
    wanted: &'a UpgradeArguments,
    endpoints: Endpoints<'a>,
}

/// Runs the command.
pub async fn run(wanted: &UpgradeArguments, endpoints: Endpoints<'_>) -> Result<Vec<Upgraded>, CliError> {
    let upgrade = Upgrade { wanted, endpoints };
    let (status, cluster) = upgrade.look().await?;
    doubt(&status, &cluster, &wanted.ignore_alert)
        .map_or(Ok(()), |doubt| Err(CliError::Refused(format!("nothing was done: {doubt}"))))?;
    let mut newest =
        cluster.members.iter().map(|member| &member.version).max_by_key(|version| numbers(version)).cloned();
    newest.take_if(|newest| {
        cluster.members.iter().all(|member| member.version == *newest) || wanted.same_version
    });
    let mut due: Vec<&Member> =
        cluster.members.iter().filter(|member| Some(&member.version) != newest.as_ref()).collect();
    // The witness first, and the node that answers last.
    due.sort_by_key(|member| (member.kind != "witness", member.since_ms == 0));
    let mut done = Vec::new();
    for member in due {
        let (name, from) = (member.name.clone(), member.version.clone());
        let stopped =
            |reason: String| CliError::Refused(format!("stopped at {} {name}: {reason}", member.kind));
        let to = if wanted.dry_run {
            String::new()
        } else {
            upgrade.member(member, &mut newest).await.map_err(stopped)?
        };
        done.push(Upgraded { name, from, to });
    }
    Ok(done)
}

impl Upgrade<'_> {
    /// Restarts one member and returns its version, which must be `expected` if that is known.
    async fn member(&self, member: &Member, expected: &mut Option<String>) -> Result<String, String> {
        let (name, is_node) = (&member.name, member.kind != "witness");
        let (status, cluster) = self.look().await.map_err(|error| error.to_string())?;
        doubt(&status, &cluster, &self.wanted.ignore_alert).map_or(Ok(()), Err)?;
        let paths = paths_to_await(&status, self.hosts().await.as_ref());
        let since_ms = find(&cluster, name).map(|member| member.since_ms);

        let in_maintenance = |reason: String| match is_node {
            true => format!(
                "{reason}. The node is in maintenance; end that with `gemel node maintenance off {name}`"
            ),
            false => reason,
        };
        if is_node {
            terminal::notice(&format!("{name}: entering maintenance"));
            self.maintenance(name, true).await.map_err(in_maintenance)?;
            // Something may have failed during the handover.
            let (mut status, cluster) =
                self.look().await.map_err(|error| in_maintenance(error.to_string()))?;
            status
                .nodes
                .iter_mut()
                .filter(|node| node.name == *name)
                .for_each(|node| node.set_state(NodeState::Up));
            doubt(&status, &cluster, &self.wanted.ignore_alert)
                .map_or(Ok(()), Err)
                .map_err(in_maintenance)?;
        }
        let command =
            if is_node { &self.wanted.restart } else { &self.wanted.restart_witness }.replace("{node}", name);
        terminal::notice(&format!("{name}: running {command}"));
        let began = Instant::now();
        self.shell(&command).await.map_err(in_maintenance)?;
        let is_back = |status: &Status, cluster: &Cluster| {
            let member = find(cluster, name)
                .filter(|member| member.reachable && member.votes)
                .ok_or("it is not back")?;
            let is_restarted = match status.nodes.iter().find(|node| node.name == *name) {
                Some(node) => !node.engine.is_empty() && node.uptime_seconds <= began.elapsed().as_secs(),
                None => Some(member.since_ms) != since_ms,
            };
            if is_restarted { Ok(member.version.clone()) } else { Err("it has not restarted".to_owned()) }
        };
        let version = self.wait(name, is_back).await.map_err(in_maintenance)?;
        if numbers(&version) < numbers(&member.version)
            || (version == member.version && !self.wanted.same_version)
        {
            return Err(in_maintenance(format!(
                "it runs version {version}, and ran {} before (--same-version allows the same)",
                member.version
            )));
        }
        if *expected.get_or_insert_with(|| version.clone()) != version {
            return Err(in_maintenance(format!("it runs version {version}, unlike the members before it")));
        }
        if is_node {
            self.maintenance(name, false).await.map_err(in_maintenance)?;
        }
        let is_whole =
            |status: &Status, cluster: &Cluster| match paths.difference(&self::paths(status)).next() {
                Some((node, initiator)) => {
                    Err(format!("host {initiator} has not logged in to node {node} again"))
                }
                None => doubt(status, cluster, &self.wanted.ignore_alert).map_or(Ok(()), Err),
            };
        self.wait(name, is_whole).await?;
        terminal::notice(&format!("{name}: runs version {version}"));
        Ok(version)
    }

    /// Polls until `check` succeeds, and reports each new reason why it does not.
    async fn wait<T>(
        &self,
        name: &str,
        check: impl Fn(&Status, &Cluster) -> Result<T, String>,
    ) -> Result<T, String> {
        let (began, mut reported) = (Instant::now(), String::new());
        loop {
            let looked = self.look().await.map_err(|error| error.to_string());
            let reason = match looked.and_then(|(status, cluster)| check(&status, &cluster)) {
                Ok(found) => return Ok(found),
                Err(reason) if began.elapsed() >= self.wanted.timeout => {
                    return Err(format!("timed out: {reason}"));
                }
                Err(reason) => reason,
            };
            if std::mem::replace(&mut reported, reason.clone()) != reason {
                terminal::notice(&format!("{name}: waiting: {}", gemel_message::Message::plain(reason)));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn shell(&self, command: &str) -> Result<(), String> {
        // Its output is no part of this command's result.
        let ran =
            tokio::process::Command::new("sh").arg("-c").arg(command).stdout(std::io::stderr()).status();
        match tokio::time::timeout(self.wanted.timeout, ran).await {
            Ok(Ok(status)) if status.success() => Ok(()),
            Ok(Ok(status)) => Err(format!("the command failed ({status})")),
            Ok(Err(error)) => Err(format!("the command cannot be run: {error}")),
            Err(_) => Err("the command is still running".to_owned()),
        }
    }

    async fn maintenance(&self, node: &str, on: bool) -> Result<(), String> {
        let mut client = self.endpoints.connect().await.map_err(|error| error.to_string())?;
        let set = client.set_maintenance(SetMaintenanceRequest { node: node.to_owned(), on }).await;
        set.map(drop).map_err(|status| CliError::from(status).to_string())
    }

    /// `None` if the node does not answer.
    async fn hosts(&self) -> Option<ListHostsResponse> {
        let asked =
            async { self.endpoints.connect().await.ok()?.list_hosts(ListHostsRequest::default()).await.ok() };
        Some(tokio::time::timeout(QUERY_TIMEOUT, asked).await.ok()??.into_inner())
    }

    async fn look(&self) -> Result<(Status, Cluster), CliError> {
        let asked = async {
            let mut client = self.endpoints.connect().await?;
            let status = client.get_status(GetStatusRequest {}).await?.into_inner();
            Ok((status, client.get_cluster(GetClusterRequest {}).await?.into_inner()))
        };
        tokio::time::timeout(QUERY_TIMEOUT, asked)
            .await
            .unwrap_or_else(|_| Err(CliError::Unreachable("the node does not respond".to_owned())))
    }
}

/// Why no member may be restarted now.
fn doubt(status: &Status, cluster: &Cluster, ignored: &[String]) -> Option<String> {
    if cluster.members.iter().filter(|member| member.reachable && member.votes).count() < 3 {
        Some("both nodes and the witness must be up and voting".to_owned())
    } else if let Some(node) = status.nodes.iter().find(|node| node.state() != NodeState::Up) {
        Some(format!("node {} is in maintenance", node.name))
    } else if let Some(node) = status.nodes.iter().find(|node| !node.last_path_hosts.is_empty()) {
        Some(format!(
            "{} would lose their last path with node {}",
            super::host::some_of(&node.last_path_hosts),
            node.name
        ))
    } else if let Some(volume) = status.volumes.iter().find(|volume| volume.state() != VolumeState::InSync) {
        Some(format!("volume {} is not in sync", volume.name))
    } else if let Some(volume) =
        status.volumes.iter().find(|volume| volume.mirrored == Some(false) && volume.sessions > 0)
    {
        Some(format!("volume {} is not mirrored, and hosts use it", volume.name))
    } else if status.pools.len() < status.nodes.len() {
        Some("a node has not reported its pool".to_owned())
    } else {
        let alert = super::health::obstacle(status, ignored)?;
        Some(format!("{} (--ignore-alert {} accepts this)", alert.message, alert.kind))
    }
}

/// Which initiators are logged in to which node, or were refused by it.
fn paths(status: &Status) -> BTreeSet<(String, String)> {
    status
        .nodes
        .iter()
        .flat_map(|node| node.initiators.iter().map(|initiator| (node.name.clone(), initiator.clone())))
        .collect()
}

/// The paths that must be back after a restart. A floating address may stay on the other node, and a refused host had no path.
fn paths_to_await(status: &Status, hosts: Option<&ListHostsResponse>) -> BTreeSet<(String, String)> {
    let mut paths = paths(status);
    if let Some(ListHostsResponse { hosts, missing_nodes, .. }) = hosts {
        let fixed = hosts.iter().flat_map(|host| &host.paths).filter(|path| !path.floating);
        let fixed = BTreeSet::from_iter(fixed.map(|path| (path.node.clone(), path.initiator.clone())));
        paths.retain(|path| fixed.contains(path) || missing_nodes.contains(&path.0));
    }
    paths
}

fn find<'a>(cluster: &'a Cluster, name: &str) -> Option<&'a Member> {
    cluster.members.iter().find(|member| member.name == name)
}

pub(crate) fn numbers(version: &str) -> Vec<u64> {
    version.split(['.', '-', '+']).map_while(|part| part.parse().ok()).collect()
}

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_rpc::management::{Host, HostPath, Node};

    #[test]
    fn only_sessions_at_a_nodes_own_address_are_awaited() {
        let initiators = ["fixed", "floating", "refused"].map(String::from).into();
        let nodes = vec![Node { name: "a".into(), initiators, ..Node::default() }];
        let status = Status { nodes, ..Status::default() };
        let paths = ["fixed", "floating"].map(|name| HostPath {
            initiator: name.into(),
            node: "a".into(),
            floating: name == "floating",
            ..HostPath::default()
        });
        let hosts = vec![Host { paths: paths.into(), ..Host::default() }];
        let listed = ListHostsResponse { hosts, ..ListHostsResponse::default() };
        assert_eq!(paths_to_await(&status, Some(&listed)), BTreeSet::from([("a".into(), "fixed".into())]));
        let unknown = ListHostsResponse { missing_nodes: vec!["a".into()], ..ListHostsResponse::default() };
        assert_eq!([Some(&unknown), None].map(|hosts| paths_to_await(&status, hosts).len()), [3, 3]);
    }
}
