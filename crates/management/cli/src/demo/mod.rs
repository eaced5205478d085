//! `gemel demo`: a complete array on this machine, with real processes and sparse files as disks.
//!
//! The demo starts the `gemeld` in the same directory as this binary, creates the volume `demo`, allows all initiators
//! on this machine to access it, and prints `ready` only after a successful test login. All files are in one directory,
//! from which a later demo can resume. The demo does not restart a node that dies: `gemel demo restart` does.

mod folder;
mod node;
mod probe;

use std::path::Path;
use std::time::{Duration, Instant};

use super::args::{DemoArguments, DemoVerb};
use super::error::{CliError, Context};
use super::{client, cluster};
use crate::client::Client;
use folder::{DemoDirectory, DemoMember, Ports, Settings};
use gemel_cluster::state::ClusterUuid;
use gemel_rpc::management::{
    AddUserRequest, AllowAccessRequest, CreateVolumeRequest, GetClusterRequest, GetVolumeRequest,
    ListUsersRequest, Volume, VolumeState,
};
use gemel_rpc::size::show as show_size;
use gemel_service::program::StopSignals;
use gemel_service::terminal;
use node::Node;

/// The timeout for starting the array, including crash recovery.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The polling interval during startup.
const POLL: Duration = Duration::from_millis(50);
/// How often a running demo checks that its members are alive.
const WATCH: Duration = Duration::from_millis(500);

const VOLUME: &str = "demo";

/// Runs the demo until it is interrupted, or restarts one of its nodes.
pub async fn run(arguments: &DemoArguments) -> Result<(), CliError> {
    match &arguments.verb {
        Some(DemoVerb::Restart { node, dir }) => restart(node, dir).await,
        None => demo(arguments).await,
    }
}

async fn restart(name: &str, dir: &Path) -> Result<(), CliError> {
    let folder = DemoDirectory::open(dir)?;
    let settings = folder.settings()?;
    let seats = folder::demo_members(settings.nodes);
    let Some(seat) = seats.iter().find(|seat| seat.name == name) else {
        let names: Vec<_> = seats.iter().map(|seat| seat.name).collect();
        return Err(CliError::Usage(format!("this demo has no node {name:?}; it has {}", names.join(", "))));
    };
    let (node, noun) = (Node::new(&folder, seat), seat.noun());
    if let Some(pid) = node.running_pid() {
        return Err(CliError::Refused(format!("{noun} {name} is running (pid {pid}); nothing to restart")));
    }
    let pid = node.start()?;
    if !seat.is_node() {
        return print_flushed(&format!("{noun} {name} is up again (pid {pid})\n"));
    }
    let mut client = wait_for_management(settings.ports, &node).await?;
    let volume = match client.get_volume(GetVolumeRequest { name: VOLUME.to_owned() }).await {
        // The user has deleted or renamed it.
        Err(status) if status.code() == tonic::Code::NotFound => {
            return print_flushed(&format!("node {name} is up again (pid {pid})\n"));
        }
        volume => volume?.into_inner(),
    };
    if volume.primary != name && volume.state() == VolumeState::Offline {
        return print_flushed(&format!(
            "node {name} is up again (pid {pid}); {VOLUME} is offline: see `gemel status`\n"
        ));
    }
    if volume.primary != name {
        return print_flushed(&format!(
            "node {name} is up again (pid {pid}); {} serves {VOLUME}\n",
            volume.primary
        ));
    }
    wait_for_login(settings.ports, &volume.target, &node).await?;
    print_flushed(&format!("node {name} is up again (pid {pid}), {} accepts logins\n", volume.target))
}

async fn demo(arguments: &DemoArguments) -> Result<(), CliError> {
    // From here on, a signal shuts the demo down cleanly, leaving no processes or temporary files.
    let mut stop = StopSignals::catch().or_cannot("handle signals")?;
    let (dir, temporary) = match &arguments.dir {
        Some(dir) => (dir.clone(), false),
        None => (std::env::temp_dir().join(format!("gemel-demo-{}", std::process::id())), true),
    };
    let folder = DemoDirectory::prepare(&dir)?;
    let nodes = number_of_nodes(arguments, &folder)?;
    let members: Vec<_> = folder::demo_members(nodes).iter().map(|seat| Node::new(&folder, seat)).collect();
    let result = tokio::select! {
        result = serve(arguments, &folder, nodes, &members) => result,
        () = stop.recv() => Ok(()),
    };
    for member in &members {
        member.stop().await;
    }
    drop(members);
    let keep = !temporary || arguments.keep;
    if keep {
        print_flushed(&format!(
            "stopped; all data is kept, resume with: gemel demo --dir {}\n",
            dir.display()
        ))?;
    } else {
        folder.remove()?;
        print_flushed("stopped; the demo directory has been removed\n")?;
    }
    result
}

/// The number of nodes of the existing demo, or else the requested number.
fn number_of_nodes(arguments: &DemoArguments, folder: &DemoDirectory) -> Result<u32, CliError> {
    let asked = arguments.nodes.unwrap_or(2);
    let Some(Settings { nodes: present, .. }) = folder.existing_settings()? else { return Ok(asked) };
    if arguments.nodes.is_some_and(|asked| asked != present) {
        return Err(CliError::Usage(format!(
            "the demo in {} was created with --nodes {present}; use that value, or choose a different --dir",
            folder.path().display()
        )));
    }
    Ok(present)
}

/// Starts the array and monitors it. Returns only on error.
async fn serve(
    arguments: &DemoArguments,
    folder: &DemoDirectory,
    nodes: u32,
    members: &[Node<'_>],
) -> Result<(), CliError> {
    let settings = prepare(arguments, folder, nodes, members).await?;
    for member in members.iter().filter(|member| member.running_pid().is_none()) {
        member.start()?;
    }
    let ports = settings.ports;
    for node in members.iter().filter(|member| member.seat.is_node()) {
        wait_for_management(ports, node).await?;
    }
    let mut client = wait_for_management(ports, &members[0]).await?;
    let volume = client.get_volume(GetVolumeRequest { name: VOLUME.to_owned() }).await;
    let volume = match volume {
        Ok(volume) => volume.into_inner(),
        Err(status) if status.code() == tonic::Code::NotFound => {
            let request = CreateVolumeRequest {
                name: VOLUME.to_owned(),
                size_bytes: arguments.size,
                sector_bytes: 512,
                physical_sector_bytes: 4096,
                ..CreateVolumeRequest::default()
            };
            client.create_volume(request).await?.into_inner()
        }
        Err(status) => return Err(status.into()),
    };
    let everyone =
        AllowAccessRequest { volume: VOLUME.to_owned(), initiator: "*".to_owned(), ..Default::default() };
    client.allow_access(everyone).await?;
    let primary = members.iter().find(|member| member.seat.name == volume.primary).unwrap_or(&members[0]);
    wait_for_login(ports, &volume.target, primary).await?;
    let link = create_first_user(&mut client, primary.seat, ports).await?;
    print_flushed(&summary(folder, &settings, primary.seat, &volume, link))?;
    print_flushed("ready\n")?;
    watch(members).await
}

/// Creates the first console user and returns the link for setting its password; `None` if users exist.
async fn create_first_user(
    client: &mut Client,
    seat: &DemoMember,
    ports: Ports,
) -> Result<Option<String>, CliError> {
    if !client.list_users(ListUsersRequest {}).await?.into_inner().users.is_empty() {
        return Ok(None);
    }
    let request =
        AddUserRequest { name: "admin".to_owned(), role: "administrator".to_owned(), ..Default::default() };
    let access = client.add_user(request).await?.into_inner();
    Ok(Some(format!("https://{}:{}{}", seat.address, ports.console(), access.link)))
}

/// Creates or resumes the demo's files, including the configuration files.
async fn prepare(
    arguments: &DemoArguments,
    folder: &DemoDirectory,
    nodes: u32,
    members: &[Node<'_>],
) -> Result<Settings, CliError> {
    let earlier = folder.existing_settings()?;
    // Members left running by a killed demo keep their ports.
    let is_running = members.iter().any(|member| member.running_pid().is_some());
    match earlier {
        Some(earlier) if is_running => Ok(earlier),
        Some(_) if !folder.has_disks(nodes) => {
            let place = folder.path().display();
            Err(CliError::Local(format!("demo disks are missing in {place}")))
        }
        Some(earlier) => {
            let ports = Ports::choose(arguments.port, nodes)?;
            let settings = Settings::new(ports, nodes, earlier.cluster_uuid);
            folder.write_configurations(&settings)?;
            folder.write_settings(&settings)?;
            Ok(settings)
        }
        None => make(arguments, folder, nodes, members).await,
    }
}

/// Creates a new cluster with the same commands that an administrator would use.
async fn make(
    arguments: &DemoArguments,
    folder: &DemoDirectory,
    nodes: u32,
    members: &[Node<'_>],
) -> Result<Settings, CliError> {
    for member in members {
        // It may be left over from an attempt that was killed.
        member.stop().await;
    }
    let ports = Ports::choose(arguments.port, nodes)?;
    folder.create(nodes, arguments.disks, arguments.disk_size)?;
    let made = cluster::init::run(&folder.init_arguments(nodes, ports)?)?;
    folder.configure_replication(members[0].seat, ports, nodes)?;
    members[0].format().await?;
    if nodes > 1 {
        members[0].start()?;
    }
    for token in &made.tokens {
        let Some(member) = members.iter().find(|member| member.seat.name == token.name) else { continue };
        let arguments = folder.join_arguments(member.seat, ports, &token.token)?;
        let started = Instant::now();
        while let Err(error) = cluster::join::run(&arguments).await {
            match error {
                CliError::Unreachable(reason) => wait_before_retry(started, &members[0], &reason).await?,
                error => return Err(error),
            }
        }
        folder.configure_replication(member.seat, ports, nodes)?;
        if member.seat.is_node() {
            member.format().await?;
        }
    }
    let uuid = made.uuid.map(ClusterUuid::try_from).transpose();
    let uuid = uuid.map_err(|error| CliError::Local(error.to_string()))?;
    let settings = Settings::new(ports, nodes, uuid);
    folder.write_settings(&settings)?;
    Ok(settings)
}

/// Reports when a member dies and when it is back.
async fn watch(members: &[Node<'_>]) -> Result<(), CliError> {
    let mut known: Vec<_> = members.iter().map(Node::running_pid).collect();
    loop {
        tokio::time::sleep(WATCH).await;
        for (member, known) in members.iter().zip(&mut known) {
            member.reap();
            let now = member.running_pid();
            if now == *known {
                continue;
            }
            let (noun, name) = (member.seat.noun(), member.seat.name);
            print_flushed(&match now {
                Some(pid) => format!("{noun} {name} is running (pid {pid})\n"),
                None => format!(
                    "{noun} {name} has stopped; start it again with: gemel demo restart {name} --dir {}\n",
                    member.folder_path().display()
                ),
            })?;
            *known = now;
        }
    }
}

/// Waits for a response, because a killed process still accepts connections while the kernel closes its files.
async fn wait_for_management(ports: Ports, node: &Node<'_>) -> Result<Client, CliError> {
    let endpoints = [format!("{}:{}", node.seat.address, ports.members())];
    let connect = async || {
        let mut client = client::connect(&endpoints, None).await?;
        client.get_cluster(GetClusterRequest {}).await?;
        Ok::<_, CliError>(client)
    };
    let started = Instant::now();
    loop {
        match connect().await {
            Ok(client) => return Ok(client),
            Err(error) => wait_before_retry(started, node, &error.to_string()).await?,
        }
    }
}

async fn wait_for_login(ports: Ports, target: &str, node: &Node<'_>) -> Result<(), CliError> {
    let started = Instant::now();
    loop {
        match probe::login((node.seat.address, ports.iscsi()), target).await {
            Ok(()) => return Ok(()),
            Err(error) => wait_before_retry(started, node, &error).await?,
        }
    }
}

/// Sleeps before the next attempt. Fails if the node has exited, or after [`START_TIMEOUT`].
async fn wait_before_retry(started: Instant, node: &Node<'_>, reason: &str) -> Result<(), CliError> {
    node.reap();
    if node.running_pid().is_none() {
        let program = node.seat.program;
        return Err(CliError::Local(format!("{program} has exited; end of its log:\n{}", node.end_of_log())));
    }
    if started.elapsed() > START_TIMEOUT {
        return Err(CliError::Local(format!(
            "node {} is not ready after {} s: {reason}; end of its log:\n{}",
            node.seat.name,
            START_TIMEOUT.as_secs(),
            node.end_of_log()
        )));
    }
    tokio::time::sleep(POLL).await;
    Ok(())
}

/// The summary that a running demo prints. `first_visit` is where the first user sets a password.
fn summary(
    folder: &DemoDirectory,
    settings: &Settings,
    primary: &DemoMember,
    volume: &Volume,
    first_visit: Option<String>,
) -> String {
    let (address, ports, target) = (primary.address, settings.ports, &volume.target);
    let portal = format!("{address}:{}", ports.iscsi());
    let url = format!("iscsi://{portal}/{target}/0");
    let console = format!("https://{address}:{}/", ports.console());
    let gemel = format!("gemel --cluster {address}:{}", ports.members());
    format!(
        "gemel demo: {what}\n\
         \x20 folder    {dir}\n\
         \x20 portal    {portal}\n\
         \x20 volume    {VOLUME}, {size}, {target} LUN 0\n\
         \x20 url       {url}\n\
         \x20 console   {console}\n\
         {first_visit}\
         \n\
         Try these in another terminal:\n\
         \x20 iscsi-ls -s iscsi://{portal}\n\
         \x20 qemu-img convert -n -O raw disk.img {url}\n\
         \x20 {gemel} status\n\
         \x20 {gemel} volume create data --size 10G\n\
         \x20 kill -9 $(cat {dir}/{node}/gemeld.pid); gemel demo restart {node} --dir {dir}\n\
         Press Ctrl-C to stop the demo.\n",
        dir = folder.path().display(),
        size = show_size(volume.size_bytes),
        first_visit = match first_visit {
            Some(link) => format!(
                "\x20 sign in   {link}\n\
                 \x20           one-time link for user admin; the browser will warn about the demo's certificate\n"
            ),
            None => String::new(),
        },
        node = primary.name,
        what = if settings.nodes == 1 { "one node, no mirror" } else { "two nodes and a witness" },
    )
}

fn print_flushed(text: &str) -> Result<(), CliError> {
    crate::commands::print(&terminal::page(text, &()))
}
