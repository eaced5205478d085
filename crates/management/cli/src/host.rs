//! `gemel host` and `gemel reservation`, and the check for hosts that depend on a node.

use clap::Subcommand;

use super::client::Client;
use super::commands::Output;
use super::error::CliError;
use super::prompt;
use super::show::table;
use super::top::latency;
use gemel_rpc::intent::Intent;
use gemel_rpc::management::{
    AcknowledgeHostRequest, ChangeHostRequest, ClearReservationsRequest, GetClusterRequest, GetStatusRequest,
    Host, HostGroup, HostPath, ListHostGroupsRequest, ListHostsRequest, ListNamedHostsRequest,
    ListReservationsRequest, NamedHost, Node, RemoveHostRequest, Reservation,
};
use gemel_rpc::size::show as size;
use gemel_rpc::time::show_seconds;
use gemel_service::terminal;

/// `gemel host`
#[derive(Debug, Subcommand)]
pub enum HostVerb {
    /// Give a host a name. Its volumes can then be LUNs of one target.
    Add {
        /// Host name.
        name: String,
        /// Its iSCSI or NVMe names. On Linux, see /etc/iscsi/initiatorname.iscsi or /etc/nvme/hostnqn.
        #[arg(value_name = "INITIATOR", required = true)]
        initiators: Vec<String>,
    },
    /// Change the initiators of a host. Sessions of initiators that lose access to a volume are ended.
    #[command(group(clap::ArgGroup::new("change").required(true).multiple(true)))]
    Set {
        /// Host name.
        name: String,
        /// iSCSI or NVMe names that replace the current ones.
        #[arg(value_name = "INITIATOR", group = "change")]
        initiators: Vec<String>,
        /// iSCSI or NVMe names to add.
        #[arg(long, value_name = "INITIATOR", num_args = 1.., group = "change")]
        add: Vec<String>,
        /// iSCSI or NVMe names to remove.
        #[arg(long, value_name = "INITIATOR", num_args = 1.., group = "change")]
        remove: Vec<String>,
    },
    /// Remove a host that is in no group and on no access list.
    Remove {
        /// Host name.
        name: String,
    },
    /// Show a host's initiators, groups, target and volumes.
    Show {
        /// Host name.
        name: String,
    },
    /// List the named and the connected hosts, with their paths to each node and their load.
    List {
        /// Show only the hosts of this volume.
        #[arg(long)]
        volume: Option<String>,
        /// Show each session on a line of its own.
        #[arg(long)]
        paths: bool,
    },
    /// Turn off the alert about a host that reaches mirrored volumes through one node only.
    #[command(visible_alias = "ack")]
    Acknowledge {
        /// 'host:NAME', 'group:NAME', the iSCSI name of an initiator, or '*' for all initiators.
        #[arg(value_name = "IQN")]
        initiator: String,
        /// Turn the alert on again.
        #[arg(long)]
        undo: bool,
    },
}

/// `gemel reservation`
#[derive(Debug, Subcommand)]
pub enum ReservationVerb {
    /// List which hosts hold a reservation on a volume, or are registered for one.
    List {
        /// Show only this volume.
        volume: Option<String>,
    },
    /// Remove all reservations and registrations of a volume.
    ///
    /// Use this when a cluster of hosts is stuck on the reservation of a host that is gone. Hosts that were fenced can
    /// then write again, so stop them first.
    Clear {
        /// Volume name.
        volume: String,
        /// Repeat the volume name to skip the confirmation prompt on a terminal.
        #[arg(long, value_name = "VOLUME")]
        confirm: Option<String>,
    },
}

/// Runs `gemel host`.
pub async fn run(client: &mut Client, output: Output, verb: HostVerb) -> Result<(), CliError> {
    match verb {
        HostVerb::Add { name, initiators } => {
            let request = ChangeHostRequest {
                name,
                initiators: items(&initiators),
                create: true,
                ..Default::default()
            };
            output.one(&client.change_host(request).await?.into_inner(), named_host)
        }
        HostVerb::Set { name, initiators, add, remove } => {
            let (initiators, added, removed) = (items(&initiators), items(&add), items(&remove));
            let request =
                ChangeHostRequest { name, initiators, added, removed, create: false, existing: true };
            output.one(&client.change_host(request).await?.into_inner(), named_host)
        }
        HostVerb::Remove { name } => {
            client.remove_host(RemoveHostRequest { name: name.clone() }).await?;
            output.done("removed", &name)
        }
        HostVerb::Show { name } => {
            let hosts = client.list_named_hosts(ListNamedHostsRequest {}).await?.into_inner().hosts;
            let found = hosts.into_iter().find(|host| host.name == name.trim_start_matches("host:"));
            let missing = || {
                tonic::Status::not_found(format!(
                    "there is no host {name}: `gemel host list` shows all hosts"
                ))
            };
            let host = found.ok_or_else(missing)?;
            let groups = client.list_host_groups(ListHostGroupsRequest {}).await?.into_inner().groups;
            let own =
                groups.iter().filter(|group| host.groups.contains(&group.name) && !group.volumes.is_empty());
            let line = |group: &HostGroup| {
                format!("volumes     {} (group {} {})\n", some_of(&group.volumes), group.name, group.target)
            };
            let through_groups: String = own.map(line).collect();
            output.one(&host, |host| named_host(host) + &through_groups)
        }
        HostVerb::List { volume, paths } => {
            let listed = client
                .list_hosts(ListHostsRequest { volume: volume.unwrap_or_default() })
                .await?
                .into_inner();
            for node in &listed.missing_nodes {
                terminal::notice(&format!(
                    "warning: the sessions of node {node} are unknown, because it is down"
                ));
            }
            match paths {
                true => output.list(
                    &listed.hosts.into_iter().flat_map(|host| host.paths).collect::<Vec<_>>(),
                    path_table,
                ),
                false => output.list(&listed.hosts, host_table),
            }
        }
        HostVerb::Acknowledge { initiator, undo } => {
            client.acknowledge_host(AcknowledgeHostRequest { initiator: initiator.clone(), undo }).await?;
            output.done(if undo { "unacknowledged" } else { "acknowledged" }, &initiator)
        }
    }
}

/// Runs `gemel reservation`.
pub async fn reservations(
    client: &mut Client,
    output: Output,
    verb: ReservationVerb,
) -> Result<(), CliError> {
    let (ReservationVerb::List { volume: Some(volume) } | ReservationVerb::Clear { volume, .. }) = &verb
    else {
        let listed = client.list_reservations(ListReservationsRequest::default()).await?.into_inner();
        return output.list(&listed.reservations, reservation_table);
    };
    let listed =
        client.list_reservations(ListReservationsRequest { volume: volume.clone() }).await?.into_inner();
    let ReservationVerb::Clear { volume, confirm } = verb else {
        return output.list(&listed.reservations, reservation_table);
    };
    prompt::confirm_at_terminal(client, &volume, confirm, || {
        let held = reservation_table(&listed.reservations);
        format!(
            "{held}These will be removed. A fenced host that is still running can then write to {volume} and corrupt it."
        )
    })?;
    client.clear_reservations(ClearReservationsRequest { volume: volume.clone() }).await?;
    output.done("cleared", &volume)
}

/// Names the hosts that would lose their last path if `node` stopped, and asks at a terminal unless `is_confirmed`. By
/// default, that is the connected node. Returns whether the user has accepted that.
pub(crate) async fn check_last_paths(
    client: &mut Client,
    node: Option<&str>,
    is_confirmed: bool,
) -> Result<bool, CliError> {
    // A shutdown must be possible even if the node cannot answer this.
    let Ok(nodes) = nodes_with_hosts(client).await else { return Ok(is_confirmed) };
    let name = match (node, &nodes[..]) {
        (Some(name), _) => Some(name.to_owned()),
        (None, [only]) => Some(only.name.clone()),
        (None, _) => {
            let members = client.get_cluster(GetClusterRequest {}).await?.into_inner().members;
            members
                .into_iter()
                .find(|member| member.reachable && member.since_ms == 0)
                .map(|member| member.name)
        }
    };
    let Intent { is_dry_run, accepts_loss, .. } = client.intent.clone().unwrap_or_default();
    let (stopped, is_confirmed) =
        (nodes.iter().filter(|node| Some(&node.name) == name.as_ref()), is_confirmed || accepts_loss);
    // A dry run asks nothing, and so confirms nothing.
    warn_of_last_paths(stopped, is_confirmed || is_dry_run)
        .map(|answer| if is_dry_run { is_confirmed } else { answer })
}

/// The nodes, with the hosts that depend on each at this moment.
pub(crate) async fn nodes_with_hosts(client: &mut Client) -> Result<Vec<Node>, CliError> {
    // This makes the node fetch the sessions.
    let _ = client.list_hosts(ListHostsRequest::default()).await;
    Ok(client.get_status(GetStatusRequest {}).await?.into_inner().nodes)
}

/// Warns of the hosts that depend on these nodes, and asks unless `is_confirmed`. A script is refused instead.
/// Returns whether the user has accepted the loss of paths.
pub(crate) fn warn_of_last_paths<'a>(
    nodes: impl Iterator<Item = &'a Node>,
    is_confirmed: bool,
) -> Result<bool, CliError> {
    let mut is_any = false;
    for node in nodes.filter(|node| !node.last_path_hosts.is_empty()) {
        terminal::notice(&format!(
            "warning: these hosts lose their last path to a volume when node {} stops:",
            node.name
        ));
        node.last_path_hosts.iter().for_each(|host| terminal::notice(&format!("  {host}")));
        is_any = true;
    }
    match is_confirmed || !is_any {
        true => Ok(is_confirmed),
        false if prompt::is_interactive() => prompt::confirm("Continue?").map(|()| true),
        false => Err(CliError::Refused("nothing was done: to cut these hosts off, add --yes".to_owned())),
    }
}

/// The names in a list of arguments, each of which may itself be a list.
pub fn items(typed: &[String]) -> Vec<String> {
    gemel_rpc::schema::list(&typed.join(",")).map(str::to_owned).collect()
}

/// The first names of a long list.
pub(crate) fn some_of(names: &[String]) -> String {
    match names.split_at_checked(MAX_VOLUMES) {
        Some((named, more)) if !more.is_empty() => format!("{} and {} more", named.join(" "), more.len()),
        _ => names.join(" "),
    }
}

fn named_host(host: &NamedHost) -> String {
    let lines = [
        ("name", host.name.clone()),
        ("initiators", host.initiators.join(" ")),
        ("groups", host.groups.join(" ")),
        ("target", host.target.clone()),
        ("volumes", some_of(&host.volumes)),
    ];
    lines
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(label, value)| format!("{label:<11} {value}\n"))
        .collect()
}

fn host_table(hosts: &[Host]) -> String {
    let rows = hosts.iter().map(|host| {
        let load = host.load.clone().unwrap_or_default();
        let paths: Vec<String> =
            host.nodes.iter().map(|node| format!("{}:{}", node.node, node.paths)).collect();
        let note = match (host.single_path_volumes.is_empty(), host.acknowledged) {
            (true, _) if host.paths.iter().any(|path| path.floating) => " (floating)",
            (true, _) => "",
            (false, true) => " (one node, acknowledged)",
            (false, false) => " (ONE NODE ONLY)",
        };
        if host.paths.is_empty() {
            let cells = [&host.initiator, &host.name, "", "not connected"].map(str::to_owned);
            return cells.into_iter().chain(std::iter::repeat_n(String::new(), 6)).collect();
        }
        vec![
            host.initiator.clone(),
            host.name.clone(),
            host.addresses.join(" "),
            paths.join(" ") + note,
            yes_or_no(host.chap),
            show_seconds(host.since_ms),
            load.iops().to_string(),
            format!("{}/s", size(load.bytes_per_second())),
            latency(load.latency_us()),
            some_of(&host.volumes),
        ]
    });
    table(
        &[
            "INITIATOR",
            "HOST",
            "ADDRESS",
            "PATHS",
            "CHAP",
            "SINCE",
            "IOPS",
            "THROUGHPUT",
            "LATENCY",
            "VOLUMES",
        ],
        rows,
    )
}

fn path_table(paths: &[HostPath]) -> String {
    let rows = paths.iter().map(|path| {
        let portal = if path.floating { format!("{} (floating)", path.portal) } else { path.portal.clone() };
        let volume = if path.volume.is_empty() { &path.target } else { &path.volume };
        let (initiator, volume, node, address) =
            (path.initiator.clone(), volume.clone(), path.node.clone(), path.address.clone());
        vec![initiator, volume, node, address, portal, yes_or_no(path.chap), show_seconds(path.since_ms)]
    });
    table(&["INITIATOR", "VOLUME OR TARGET", "NODE", "ADDRESS", "PORTAL", "CHAP", "SINCE"], rows)
}

fn reservation_table(reservations: &[Reservation]) -> String {
    let rows = reservations.iter().flat_map(|reservation| {
        let row = |initiator: &str, is_holder: bool, key: &str, node: &str| {
            let (role, kind) =
                if is_holder { ("holder", reservation.kind.as_str()) } else { ("registered", "") };
            [&reservation.volume, initiator, role, kind, key, node].map(str::to_owned).to_vec()
        };
        match &reservation.registrations[..] {
            [] => reservation.holders.iter().map(|holder| row(holder, true, "", "")).collect::<Vec<_>>(),
            all => all.iter().map(|one| row(&one.initiator, one.holder, &one.key, &one.node)).collect(),
        }
    });
    table(&["VOLUME", "INITIATOR", "ROLE", "TYPE", "KEY", "NODE"], rows)
}

fn yes_or_no(is_so: bool) -> String {
    if is_so { "yes" } else { "no" }.to_owned()
}

/// The volumes that a host's line names.
const MAX_VOLUMES: usize = 6;
