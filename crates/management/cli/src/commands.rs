//! Runs each command: sends its request to the node and prints the result.

use std::io::Write;
use std::path::Path;

use serde::Serialize;
use serde_json::json;

use super::args::{
    AlertVerb, Arguments, DiskVerb, ForceVerb, NodeVerb, Noun, PoolVerb, SpareVerb, Switch, VolumeVerb, word,
};
use super::client::{Client, Endpoints};
use super::cluster::args::{AdministratorVerb, ClusterVerb};
use super::cluster::init::Created;
use super::cluster::join::JoinResult;
use super::error::{CliError, Context, REFUSED};
use super::snapshot::CloneVerb;
use super::support::{self, SupportVerb};
use super::{
    RunSetup, access, alert, bench, cluster, demo, drill, event, expand, host, impact, initiator, locate,
    manual, policy, prompt, remote, replication, show, snapshot, top, upgrade, user, volume,
};
use gemel_rpc::management::{
    Attention, ChangeSettingsRequest, ChangeSpareRequest, ControlScrubRequest, CreateAdministratorRequest,
    CreateJoinTokenRequest, FailDiskRequest, ForcePrimaryRequest, GetBackupRequest, GetClusterRequest,
    GetPoolRequest, GetStatusRequest, Health, ListAlertsRequest, ListDisksRequest, ListNoticesRequest,
    RemoveAlertRequest, RemoveMemberRequest, ReplaceDiskRequest, ReplaceMemberRequest,
    RevokeAdministratorRequest, SetMaintenanceRequest, SetRebuildPriorityRequest, SetRoomRequest,
    ShutdownClusterRequest, ShutdownNodeRequest, Status, TestAlertsRequest,
};
use gemel_service::{small_file, terminal};

/// Runs a command. Returns the exit code, unless the command failed with an error.
pub async fn run(arguments: Arguments, setup: RunSetup) -> Result<u8, CliError> {
    if arguments.dry_run && !impact::has_dry_run(&arguments.noun) {
        return Err(CliError::usage("this command has no dry run: nothing was done"));
    }
    let output = Output { json: arguments.json };
    match impact::print_plan(output, Box::pin(dispatch(arguments, output, setup)).await) {
        Err(CliError::Planned(_)) if output.is_json() => Ok(0),
        Err(CliError::Planned(_)) => print("Dry run: nothing was changed.\n").map(|()| 0),
        result => result,
    }
}

async fn dispatch(arguments: Arguments, output: Output, setup: RunSetup) -> Result<u8, CliError> {
    let endpoints = Endpoints {
        addresses: &arguments.cluster,
        identity: arguments.identity.as_deref(),
        is_dry_run: arguments.dry_run,
        accepts_loss: arguments.accept_loss,
    };
    let client = || endpoints.connect();
    match arguments.noun {
        Noun::Setup(wanted) => setup(wanted).await?,
        Noun::Demo(demo) => demo::run(&demo).await?,
        Noun::Initiator(wanted) => return initiator::run(&wanted, output).await,
        Noun::Api(wanted) => initiator::call(&wanted, output).await?,
        Noun::Completions { shell } => print(&manual::completions(shell))?,
        Noun::Man { directory } => manual::pages(&directory)?,
        Noun::Bench(wanted) => output.one(&bench::run(&wanted, endpoints).await?, bench::Report::text)?,
        Noun::Drill(wanted) => {
            let report = drill::run(&wanted, endpoints).await?;
            output.one(&report, |report| report.text())?;
            return Ok(if report.is_passed() { 0 } else { REFUSED });
        }
        Noun::Support(SupportVerb::Bundle { file }) => {
            output.one(&support::run(client().await, file).await?, support::Created::text)?
        }
        Noun::Check(wanted) => return crate::check::run(&wanted, output).await,
        Noun::Status { failures } if failures.is_empty() => {
            return status(&mut client().await?, output).await;
        }
        Noun::Status { failures } => {
            return impact::of_failures(&mut client().await?, output, failures).await;
        }
        Noun::Cluster(verb) => run_cluster(endpoints, output, verb).await?,
        Noun::Node(verb) => run_node(&mut client().await?, output, verb).await?,
        Noun::Force(verb) => run_force(&mut client().await?, output, verb).await?,
        Noun::Volume(verb) => volume::run(&mut client().await?, output, verb).await?,
        Noun::Snapshot(verb) => snapshot::run(&mut client().await?, output, verb).await?,
        Noun::Clone(CloneVerb::Create(arguments)) => {
            volume::run(&mut client().await?, output, VolumeVerb::Clone(arguments)).await?
        }
        Noun::Disk(verb) => run_disk(&mut client().await?, output, verb).await?,
        Noun::Pool(verb) => run_pool(&mut client().await?, output, verb).await?,
        Noun::Access(verb) => access::run(&mut client().await?, output, verb).await?,
        Noun::Job(verb) => crate::job::run(&mut client().await?, output, verb).await?,
        Noun::Policy(verb) => policy::run(&mut client().await?, output, verb).await?,
        Noun::Remote(verb) => remote::run(&mut client().await?, output, verb).await?,
        Noun::Replication(verb) => replication::run(&mut client().await?, output, verb).await?,
        Noun::Host(verb) => host::run(&mut client().await?, output, verb).await?,
        Noun::Reservation(verb) => host::reservations(&mut client().await?, output, verb).await?,
        Noun::Event(verb) => event::run(&mut client().await?, output, verb).await?,
        Noun::User(verb) => user::run(&mut client().await?, output, verb).await?,
        Noun::Top(arguments) => top::run(&mut client().await?, output, arguments).await?,
        Noun::Alert(verb) => return run_alert(&mut client().await?, output, verb).await,
    }
    Ok(0)
}

async fn status(client: &mut Client, output: Output) -> Result<u8, CliError> {
    #[derive(Serialize)]
    struct Page<'a> {
        #[serde(flatten)]
        status: &'a Status,
        notices: Vec<Attention>,
    }
    let status = client.get_status(GetStatusRequest {}).await?.into_inner();
    let notices = client.list_notices(ListNoticesRequest {}).await?.into_inner().notices;
    let page = Page { status: &status, notices };
    output.one(&page, |page| show::status(page.status) + &crate::health::notices(&page.notices))?;
    Ok(match status.health() {
        Health::Ok => 0,
        Health::Degraded => 1,
        Health::Down | Health::Unspecified => 2,
    })
}

async fn run_cluster(endpoints: Endpoints<'_>, output: Output, verb: ClusterVerb) -> Result<(), CliError> {
    let client = || endpoints.connect();
    let cluster = match verb {
        ClusterVerb::Init(init) => return output.one(&cluster::init::run(&init)?, Created::text),
        ClusterVerb::Join(join) => return output.one(&cluster::join::run(&join).await?, JoinResult::text),
        ClusterVerb::Restore(wanted) => {
            return output.one(&cluster::backup::restore(&wanted)?, Created::text);
        }
        ClusterVerb::Upgrade(wanted) => {
            return output.list(&upgrade::run(&wanted, endpoints).await?, upgrade::Upgraded::table);
        }
        ClusterVerb::Show => client().await?.get_cluster(GetClusterRequest {}).await?,
        ClusterVerb::Remove { name } => client().await?.remove_member(RemoveMemberRequest { name }).await?,
        ClusterVerb::Set {
            resync_limit,
            space_warning,
            space_error,
            resync_reserve,
            rebalance,
            compress,
        } => {
            let request = ChangeSettingsRequest {
                space_warning_percent: space_warning,
                space_error_percent: space_error,
                resync_limit_bytes_per_second: resync_limit,
                resync_reserve: resync_reserve.map(|switch| switch == "on"),
                rebalance: rebalance.map(|switch| switch == "on"),
                compress: volume::compression(compress.as_deref()),
            };
            client().await?.change_settings(request).await?
        }
        ClusterVerb::Shutdown { force } => {
            let stopped = client().await?.shutdown_cluster(ShutdownClusterRequest { force }).await?;
            return output.one(stopped.get_ref(), show::cluster_shutdown);
        }
        ClusterVerb::RotateCa(arguments) => {
            return cluster::rotation::rotate(client().await?, output, arguments).await;
        }
        ClusterVerb::Rejoin(arguments) => return cluster::rotation::rejoin(output, &arguments).await,
        ClusterVerb::Pair(arguments) => {
            return cluster::pair::run(async || client().await, output, arguments).await;
        }
        ClusterVerb::Token { name, valid } => {
            let request =
                CreateJoinTokenRequest { name: name.to_string(), valid_seconds: valid.as_secs().max(1) };
            return output.one(client().await?.create_join_token(request).await?.get_ref(), show::join_token);
        }
        ClusterVerb::Administrator(AdministratorVerb::Add { name, file }) => {
            cluster::backup::check_new(&file)?;
            let made = client().await?.create_administrator(CreateAdministratorRequest { name }).await?;
            return output.save(&file, &made.get_ref().identity);
        }
        ClusterVerb::Administrator(AdministratorVerb::Revoke { name }) => {
            client().await?.revoke_administrator(RevokeAdministratorRequest { name: name.clone() }).await?;
            return output.done("revoked", &name);
        }
        ClusterVerb::Backup { file } => {
            let backup = client().await?.get_backup(GetBackupRequest {}).await?;
            return output.save(&file, &backup.get_ref().contents);
        }
    };
    output.one(cluster.get_ref(), show::cluster)
}

async fn run_node(client: &mut Client, output: Output, verb: NodeVerb) -> Result<(), CliError> {
    match verb {
        NodeVerb::List => {
            output.list(&client.get_status(GetStatusRequest {}).await?.get_ref().nodes, show::nodes)
        }
        NodeVerb::Replace { name } => {
            output.one(client.replace_member(ReplaceMemberRequest { name }).await?.get_ref(), show::cluster)
        }
        NodeVerb::Maintenance { switch, node, yes } => {
            if switch == Switch::On {
                // Maintenance itself keeps all paths, so a script goes on.
                host::check_last_paths(client, node.as_deref(), yes || !crate::prompt::is_interactive())
                    .await?;
            }
            let request = SetMaintenanceRequest { node: node.unwrap_or_default(), on: switch == Switch::On };
            output.one(client.set_maintenance(request).await?.get_ref(), show::maintenance)
        }
        NodeVerb::Room { name, room } => {
            client.set_room(SetRoomRequest { name: name.clone(), room }).await?;
            output.done("changed", &name)
        }
        NodeVerb::Shutdown { node, force, yes } => {
            let is_confirmed = host::check_last_paths(client, node.as_deref(), yes || force).await?;
            let request =
                ShutdownNodeRequest { node: node.clone().unwrap_or_default(), force, ..Default::default() };
            client.intent.get_or_insert_default().accepts_loss |= is_confirmed;
            client.shutdown_node(request).await?;
            let text = match &node {
                Some(node) => format!("node {node} is shutting down"),
                None => "the node is shutting down".to_owned(),
            };
            output.done_with_text("stops", node.as_deref().unwrap_or("the node"), &text)
        }
    }
}

async fn run_force(client: &mut Client, output: Output, verb: ForceVerb) -> Result<(), CliError> {
    let ForceVerb::Primary { volume, on, confirm } = verb;
    prompt::confirm_by_name(client, &volume, confirm, || {
        format!(
            "Node {on} is missing the latest writes to volume {volume}. They will be permanently lost, even if \
             the node that has them comes back.\nThat node must be powered off now, or hosts may write to both."
        )
    })?;
    output.one(
        client.force_primary(ForcePrimaryRequest { name: volume, node: on }).await?.get_ref(),
        show::volume,
    )
}

async fn run_disk(client: &mut Client, output: Output, verb: DiskVerb) -> Result<(), CliError> {
    let (disk, path, force, node) = match verb {
        DiskVerb::Replace { path: Some(path), .. } if path.is_empty() => {
            return Err(CliError::Usage("the path of the new disk is empty".to_owned()));
        }
        // A request without a path cancels the replacement.
        DiskVerb::Replace { disk, path, force, node, .. } => (disk, path.unwrap_or_default(), force, node),
        DiskVerb::Add { path, force, node } => (String::new(), path, force, node),
        DiskVerb::List => {
            return output.list(&client.list_disks(ListDisksRequest {}).await?.get_ref().disks, show::disks);
        }
        DiskVerb::Fail { disk, node, confirm } => {
            if confirm.as_ref().is_some_and(|confirm| *confirm != disk) {
                return Err(CliError::Usage(format!("--confirm must be {disk}: nothing was done")));
            }
            let (force, node) = (confirm.is_some(), node_with(client, &disk, node).await?);
            return output
                .row(client.fail_disk(FailDiskRequest { disk, force, node }).await?.get_ref(), show::disks);
        }
        DiskVerb::Locate { disk, node } => {
            let disks = client.list_disks(ListDisksRequest {}).await?.into_inner().disks;
            return output.one(locate::find(&disks, &disk, node.as_deref())?, locate::text);
        }
        DiskVerb::Spare(verb) => {
            let keep = matches!(verb, SpareVerb::Add { .. });
            let (SpareVerb::Add { path, node } | SpareVerb::Remove { path, node }) = verb;
            let request = ChangeSpareRequest { path, keep, node: node.unwrap_or_default() };
            return output.one(client.change_spare(request).await?.get_ref(), show::pool);
        }
    };
    let node = node_with(client, &disk, node).await?;
    output.row(
        client.replace_disk(ReplaceDiskRequest { disk, path, force, node }).await?.get_ref(),
        show::disks,
    )
}

/// The node to send a disk operation to: the given one, or else the one that has the disk; empty for the connected
/// node. A node's own lookup would refuse a path or a slot while the other node is down.
async fn node_with(client: &mut Client, disk: &str, node: Option<String>) -> Result<String, CliError> {
    if node.is_some() || disk.is_empty() {
        return Ok(node.unwrap_or_default());
    }
    let listed = client.list_disks(ListDisksRequest {}).await?.into_inner();
    let having = listed.node_with(disk).map_err(|reason| CliError::Refused(reason.to_string()))?;
    Ok(having.unwrap_or_default().to_owned())
}

async fn run_pool(client: &mut Client, output: Output, verb: PoolVerb) -> Result<(), CliError> {
    match verb {
        PoolVerb::Show { node } => {
            let request = GetPoolRequest { node: node.unwrap_or_default() };
            let pool = client.get_pool(request).await?.into_inner();
            output.one(&pool, show::pool)
        }
        PoolVerb::Expand(arguments) => expand::run(client, output, arguments).await,
        PoolVerb::Shrink(arguments) => crate::shrink::run(client, output, arguments).await,
        PoolVerb::Scrub { action, node } => {
            let request = ControlScrubRequest { action: word(&action), node: node.unwrap_or_default() };
            let scrub = client.control_scrub(request).await?.into_inner();
            output.one(&scrub, show::scrub)
        }
        PoolVerb::Compress { wait, node } => super::compress::run(client, output, node, wait).await,
        PoolVerb::RebuildPriority { priority, node } => {
            let request =
                SetRebuildPriorityRequest { priority: word(&priority), node: node.unwrap_or_default() };
            let pool = client.set_rebuild_priority(request).await?.into_inner();
            output.one(&pool, show::pool)
        }
    }
}

/// Returns exit code 65 if a test alert could not be delivered.
async fn run_alert(client: &mut Client, output: Output, verb: AlertVerb) -> Result<u8, CliError> {
    match verb {
        AlertVerb::Add(channel) => {
            let known = client.list_alerts(ListAlertsRequest {}).await?.into_inner().alerts;
            let request = alert::request(channel, &known)?;
            let made = client.set_alert(request).await?.into_inner();
            output.one(&made, |made| {
                format!(
                    "{}  test it with: gemel alert test {}\n",
                    alert::alerts(std::slice::from_ref(made)),
                    made.name
                )
            })?;
        }
        AlertVerb::List => {
            let listed = client.list_alerts(ListAlertsRequest {}).await?.into_inner();
            output.list(&listed.alerts, alert::alerts)?;
        }
        AlertVerb::Remove { name } => {
            client.remove_alert(RemoveAlertRequest { name: name.clone() }).await?;
            output.done("removed", &name)?;
        }
        AlertVerb::Test { name } => {
            let request = TestAlertsRequest { name: name.unwrap_or_default() };
            let tested = client.test_alerts(request).await?.into_inner().tests;
            output.list(&tested, alert::tests)?;
            if tested.iter().any(|test| !test.error.is_empty()) {
                return Ok(REFUSED);
            }
        }
    }
    Ok(0)
}

/// The first line of `file`, or of standard input.
pub(super) fn read_secret(file: Option<&Path>) -> Result<String, CliError> {
    let (source, read) = match file.filter(|path| *path != Path::new("-")) {
        Some(path) => {
            let opened = std::fs::File::open(path).map(std::io::BufReader::new);
            (path.display().to_string(), opened.and_then(small_file::read_line))
        }
        None => ("standard input".to_owned(), small_file::read_line(std::io::stdin().lock())),
    };
    let line =
        read.map_err(|error| CliError::Local(format!("cannot read the secret from {source}: {error}")))?;
    crate::secret::in_line(&line, &source)
}

/// Prints results as tables or as JSON, from the same messages, with control characters escaped.
#[derive(Clone, Copy)]
pub(super) struct Output {
    json: bool,
}

impl Output {
    pub(super) fn is_json(self) -> bool {
        self.json
    }

    pub(super) fn clear_screen(self) -> Result<(), CliError> {
        print("\x1b[H\x1b[J")
    }

    pub(super) fn one<T: Serialize>(self, item: &T, table: impl Fn(&T) -> String) -> Result<(), CliError> {
        if self.json {
            print(&format!("{}\n", to_json(item)?))
        } else {
            print(&terminal::page(&table(item), item))
        }
    }

    /// Prints one item as a table of one row.
    pub(super) fn row<T: Serialize>(self, item: &T, table: impl Fn(&[T]) -> String) -> Result<(), CliError> {
        self.one(item, |item| table(std::slice::from_ref(item)))
    }

    pub(super) fn list<T: Serialize>(
        self,
        items: &[T],
        table: impl Fn(&[T]) -> String,
    ) -> Result<(), CliError> {
        if !self.json {
            return print(&terminal::page(&table(items), items));
        }
        items.iter().try_for_each(|item| print(&format!("{}\n", to_json(item)?)))
    }

    /// Confirms a command that has no result. Scripts depend on `result`, so its values must not change.
    pub(super) fn done(self, result: &str, name: &str) -> Result<(), CliError> {
        self.done_with_text(result, name, &format!("{result} {name}"))
    }

    /// Writes a secret to a new file and says so, or to standard output.
    fn save(self, file: &Path, contents: &str) -> Result<(), CliError> {
        if file == Path::new("-") {
            return print(contents);
        }
        cluster::backup::keep(file, contents)?;
        let file = file.display().to_string();
        self.done_with_text("kept", &file, &format!("saved {file}"))
    }

    /// Like [`Self::done`], with different text for human-readable output.
    pub(super) fn done_with_text(self, result: &str, name: &str, text: &str) -> Result<(), CliError> {
        self.one(&json!({ "result": result, "name": name }), |_| terminal::line(text) + "\n")
    }
}

fn to_json<T: Serialize>(item: &T) -> Result<String, CliError> {
    terminal::json(item).or_cannot("encode the result as JSON")
}

pub(super) fn print(text: &str) -> Result<(), CliError> {
    let mut output = std::io::stdout().lock();
    output.write_all(text.as_bytes()).and_then(|()| output.flush()).map_err(CliError::Output)
}
