//! `gemel cluster init`: creates a cluster on its first node.

use std::net::SocketAddr;

use serde::Serialize;

use super::args::{InitArguments, LocalArguments, RoomArgument};
use super::configuration::{MembersConfiguration, NodeConfiguration, member};
use super::disks;
use super::paths::MemberPaths;
use crate::error::CliError;
use gemel_cluster::name::{ClusterName, NodeName};
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::state::{ClusterUuid, Command, ControlState};
use gemel_cluster::versions::SupportedVersions;
use gemel_node::member_addresses::console_names;
use gemel_peer::authority::{Authority, write_secret};
use gemel_peer::console_names::create_authority;
use gemel_peer::joining::service::{JoinService, JoinServiceSetup};
use gemel_peer::joining::token_store::DEFAULT_VALIDITY;
use gemel_peer::quorum::{self, NODE_DIRECTORY};
use gemel_peer::settings::{PeerAddress, PeerSettings};
use gemel_service::now_ms;

/// The result of creating a cluster, and the next steps.
#[derive(Serialize)]
pub struct Created {
    /// Name of the cluster.
    pub cluster: String,
    /// The cluster's UUID. A single node has none until it is started.
    pub uuid: Option<String>,
    /// Name of this node.
    pub node: String,
    /// The path of its configuration file.
    pub configuration: String,
    /// The path of the administrator's identity file.
    pub identity: Option<String>,
    /// The join tokens for the other machines.
    pub tokens: Vec<Token>,
    /// The commands to run next on this machine, in order.
    pub next: Vec<String>,
    #[serde(skip)]
    endpoints: Vec<String>,
    /// The console address to suggest for the other node, if this node's console is reachable over the network.
    #[serde(skip)]
    other_console: Option<SocketAddr>,
    /// The options that give the other node's pool the layout of this one.
    #[serde(skip)]
    other_pool: String,
}

/// A join token.
#[derive(Clone, Debug, Serialize)]
pub struct Token {
    /// The member that the token is for.
    pub name: String,
    /// `node` or `witness`.
    pub kind: String,
    /// The argument for `gemel cluster join`.
    pub token: String,
}

/// Creates the cluster.
///
/// # Errors
/// [`CliError`]. No configuration file has been written, and the command can be repeated.
pub fn run(arguments: &InitArguments) -> Result<Created, CliError> {
    disks::check_pool(&arguments.local)?;
    let places = MemberPaths::new(SeatKind::Node, &arguments.local)?;
    let (cluster, name) = (&arguments.cluster_name, &arguments.name);
    let Some((own, peers)) = check_peers(arguments)? else {
        let setting_up = places.begin(false)?;
        let made = Created::new(&places, cluster, name);
        if arguments.compress {
            found_compressed_single(&places, cluster, name)?;
        }
        setting_up.finish(&configuration(&places, &arguments.local, (name, cluster), None)?)?;
        return Ok(made);
    };
    let uuid = ClusterUuid(random()?);
    let names = console_names(&own, &peers, arguments.local.console);
    let authority = create_authority(uuid, names).map_err(|error| local(&error))?;
    let create = Command::CreateCluster { name: cluster.clone(), uuid, created_unix_ms: now_ms() };
    let rooms = arguments.room.iter().cloned();
    let rooms = rooms.map(|RoomArgument { member, room }| Command::SetRoom { member, room: Some(room) });
    let state = ControlState::founded(
        [create, Command::SetRebalance { is_on: true }]
            .into_iter()
            .chain(rooms)
            .chain(arguments.compress.then_some(COMPRESS)),
    )
    .map_err(|error| local(&error))?;
    found(&places, &arguments.local, InitialCluster { cluster, uuid, authority, state, own, peers })
}

/// Saves the control state of a single node, which otherwise creates it at its first start.
fn found_compressed_single(
    places: &MemberPaths,
    cluster: &ClusterName,
    name: &NodeName,
) -> Result<(), CliError> {
    let create = Command::CreateCluster {
        name: cluster.clone(),
        uuid: ClusterUuid(random()?),
        created_unix_ms: now_ms(),
    };
    let state = ControlState::founded([create, Command::AddNode { name: name.clone() }, COMPRESS])
        .map_err(|error| local(&error))?;
    let records = gemel_node::state_directory::StateDirectory::open(&places.state_dir);
    records.and_then(|records| records.save_control(&state.encode())).map_err(|error| local(&error))
}

const COMPRESS: Command = Command::SetCompression { volume: None, is_on: true };

/// The initial contents of a cluster.
pub struct InitialCluster<'a> {
    pub cluster: &'a ClusterName,
    pub uuid: ClusterUuid,
    /// Its certificate authority.
    pub authority: Authority,
    pub state: ControlState,
    /// The node that is set up here.
    pub own: PeerAddress,
    /// The other members.
    pub peers: Vec<PeerAddress>,
}

/// Creates the first node's keys, log and configuration file, the administrator's identity, and the join tokens.
///
/// # Errors
/// [`CliError`]. No configuration file has been written, and the call can be repeated.
pub fn found(
    places: &MemberPaths,
    local_arguments: &LocalArguments,
    found: InitialCluster<'_>,
) -> Result<Created, CliError> {
    let InitialCluster { cluster, uuid, authority, state, own, peers } = found;
    let setting_up = places.begin(false)?;
    let mut made = Created::new(places, cluster, &own.name);
    authority.save(&places.tls_dir).map_err(|error| local(&error))?;
    authority.issue(&own.name, &places.tls_dir).map_err(|error| local(&error))?;
    let administrator: NodeName = ADMINISTRATOR.parse().map_err(|error| local(&error))?;
    let identity = authority.administrator_pem(&administrator).map_err(|error| local(&error))?;
    write_secret(&places.identity, &identity).map_err(|error| local(&error))?;
    let log = places.state_dir.join(NODE_DIRECTORY);
    quorum::found(&log, &own.name, uuid, &state).map_err(|error| local(&error))?;
    made.tokens = tokens(cluster, places, uuid, &own, &peers)?;
    let nodes = std::iter::once(&own).chain(peers.iter().filter(|peer| !peer.witness));
    made.endpoints = nodes.filter_map(|node| node.addresses.first().cloned()).collect();
    made.other_pool =
        disks::join_options(disks::parity_of(local_arguments), !local_arguments.fast_disk.is_empty());
    made.other_console = local_arguments.console.and_then(|console| other_console(console, &own, &peers));
    (made.uuid, made.identity) = (Some(uuid.to_string()), Some(places.identity.display().to_string()));
    let members = MembersConfiguration { uuid, own: &own, peers: &peers };
    setting_up.finish(&configuration(places, local_arguments, (&own.name, cluster), Some(members))?)?;
    Ok(made)
}

/// The console address for the other node, if this node's console listens on an address that other machines reach.
fn other_console(console: SocketAddr, own: &PeerAddress, peers: &[PeerAddress]) -> Option<SocketAddr> {
    let address = |member: &PeerAddress| Some(member.addresses.first()?.parse::<SocketAddr>().ok()?.ip());
    let is_for_others = console.ip().is_unspecified() || address(own) == Some(console.ip());
    let other = address(peers.iter().find(|peer| !peer.witness)?)?;
    is_for_others.then(|| SocketAddr::new(other, console.port()))
}

fn configuration(
    places: &MemberPaths,
    arguments: &LocalArguments,
    (name, cluster): (&NodeName, &ClusterName),
    members: Option<MembersConfiguration<'_>>,
) -> Result<String, CliError> {
    let disks = &disks::absolute(&arguments.disk)?;
    let (portals, console) = (&arguments.portal, arguments.console);
    let (fast_disks, key_file) = (&disks::absolute(&arguments.fast_disk)?, arguments.key_file.as_deref());
    Ok(NodeConfiguration {
        places,
        name,
        cluster,
        disks,
        fast_disks,
        parity: disks::configured_parity(arguments),
        key_file,
        portals,
        console,
        members,
    }
    .text())
}

/// Validates the members. Returns this node and its peers, or `None` for a single node.
fn check_peers(arguments: &InitArguments) -> Result<Option<(PeerAddress, Vec<PeerAddress>)>, CliError> {
    let (Some(peer), Some(witness)) = (&arguments.peer, &arguments.witness) else { return Ok(None) };
    let plain = |addresses: &[super::args::MemberAddress]| -> Vec<SocketAddr> {
        addresses.iter().map(|address| address.0).collect()
    };
    let own = member(&arguments.name, &plain(&arguments.address), false);
    let peers = vec![
        member(&peer.name, &plain(&peer.addresses), false),
        member(&witness.name, &plain(&witness.addresses), true),
    ];
    let settings =
        settings(&MemberPaths::new(SeatKind::Node, &arguments.local)?, ClusterUuid([0; 16]), &own, &peers)?;
    let mut used: Vec<_> = std::iter::once(&own).chain(&peers).flat_map(|member| &member.addresses).collect();
    used.sort_unstable();
    let twice = used.windows(2).find(|pair| pair[0] == pair[1]);
    let is_member = |name: &NodeName| std::iter::once(&own).chain(&peers).any(|member| member.name == *name);
    let stranger = arguments.room.iter().map(|argument| &argument.member).find(|name| !is_member(name));
    let conflict = match twice {
        _ if !(1..=2).contains(&arguments.address.len()) => {
            Some("a node must have one or two addresses".to_owned())
        }
        Some(twice) => Some(format!("two machines have the same address {}", twice[0])),
        None => match stranger {
            Some(stranger) => Some(format!("--room names {stranger}, which is not a member of the cluster")),
            None => settings.conflict(&arguments.name, SeatKind::Node),
        },
    };
    conflict.map_or(Ok(Some((own, peers))), |reason| Err(CliError::Usage(reason)))
}

fn settings(
    places: &MemberPaths,
    cluster_uuid: ClusterUuid,
    own: &PeerAddress,
    peers: &[PeerAddress],
) -> Result<PeerSettings, CliError> {
    let parse = |addresses: &[String]| {
        addresses
            .iter()
            .map(|address| address.parse::<SocketAddr>().map_err(|error| local(&error)))
            .collect::<Result<Vec<_>, CliError>>()
    };
    Ok(PeerSettings {
        listen: parse(&own.addresses)?,
        mirror_listen: parse(&own.mirror)?,
        cluster_uuid,
        tls_dir: places.tls_dir.clone(),
        peers: peers.to_vec(),
        speaks: SupportedVersions::default(),
    })
}

fn tokens(
    cluster: &ClusterName,
    places: &MemberPaths,
    uuid: ClusterUuid,
    own: &PeerAddress,
    peers: &[PeerAddress],
) -> Result<Vec<Token>, CliError> {
    let join_service = JoinService::new(JoinServiceSetup {
        cluster: cluster.clone(),
        own: own.name.clone(),
        settings: settings(places, uuid, own, peers)?,
        state_dir: places.state_dir.clone(),
        report: Box::new(|_| {}),
    });
    let token = |peer: &PeerAddress| {
        let token = join_service.issue(&peer.name, DEFAULT_VALIDITY).map_err(|error| local(&error))?;
        Ok(Token { name: peer.name.to_string(), kind: token.kind.to_string(), token: token.to_string() })
    };
    peers.iter().map(token).collect()
}

impl Created {
    fn new(places: &MemberPaths, cluster: &ClusterName, name: &NodeName) -> Self {
        Self {
            cluster: cluster.to_string(),
            uuid: None,
            node: name.to_string(),
            configuration: places.configuration.display().to_string(),
            identity: None,
            tokens: Vec::new(),
            next: vec![places.format_command(), places.start_command()],
            endpoints: Vec::new(),
            other_console: None,
            other_pool: String::new(),
        }
    }

    /// The human-readable output.
    pub fn text(&self) -> String {
        let Self { cluster, node, configuration, next, .. } = self;
        let mut text = format!(
            "created cluster {cluster}; node {node} is configured in {configuration}\n\n\
             Next, on this machine:\n{}",
            commands(next)
        );
        for Token { name, kind, token } in &self.tokens {
            let disks = if kind == "node" { &self.other_pool } else { "" };
            let console = self.other_console.filter(|_| kind == "node");
            let console = console.map_or_else(String::new, |console| format!(" --console {console}"));
            text += &format!(
                "Then on {kind} {name}, within 24 hours (the token can be used once):\n    gemel cluster join {token}{console}{disks}\n"
            );
        }
        if let Some(identity) = &self.identity {
            text += &format!(
                "\nTo manage the cluster from another machine, copy {identity} there (it grants full \
                 access):\n    gemel --cluster {} --identity admin.pem status\n",
                self.endpoints.join(",")
            );
        }
        text
    }
}

/// Formats commands, one per line.
pub fn commands(commands: &[String]) -> String {
    commands.iter().map(|command| format!("    {command}\n")).collect()
}

fn local(error: &dyn std::error::Error) -> CliError {
    CliError::Local(error.to_string())
}

pub(crate) fn random<const N: usize>() -> Result<[u8; N], CliError> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes)
        .map_err(|error| CliError::Local(format!("cannot get random bytes: {error}")))?;
    Ok(bytes)
}

/// Name of the first administrator.
const ADMINISTRATOR: &str = "admin";
