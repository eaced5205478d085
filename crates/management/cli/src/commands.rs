//! Runs each command: sends its request to the node and prints the result.

use std::io::Write;
use std::path::Path;

use serde::Serialize;
use serde_json::json;
use tonic::transport::Channel;

use super::args::{
    AlertVerb, Arguments, DiskVerb, ForceVerb, NodeVerb, Noun, PoolVerb, RebuildPriority, ScrubAction,
    SpareVerb, Switch, VolumeVerb,
};
use super::cluster::args::{AdministratorVerb, ClusterVerb};
use super::error::{CliError, REFUSED};
use super::snapshot::CloneVerb;
use super::support::{self, SupportVerb};
use super::{
    RunSetup, access, alert, bench, client, cluster, demo, drill, event, expand, host, initiator, locate,
    manual, policy, prompt, remote, replication, show, snapshot, top, upgrade, user, volume,
};
use gemel_cluster::state::format::SITE_FORMAT;
use gemel_rpc::management::management_client::ManagementClient;
use gemel_rpc::management::{
    ChangeSettingsRequest, ChangeSpareRequest, ControlScrubRequest, CreateAdministratorRequest,
    CreateJoinTokenRequest, FailDiskRequest, ForcePrimaryRequest, GetBackupRequest, GetClusterRequest,
    GetPoolRequest, GetStatusRequest, Health, ListAlertsRequest, ListDisksRequest, RemoveAlertRequest,
    RemoveMemberRequest, ReplaceDiskRequest, ReplaceMemberRequest, RevokeAdministratorRequest,
    SetAlertRequest, SetMaintenanceRequest, SetRebuildPriorityRequest, SetRoomRequest,
    ShutdownClusterRequest, ShutdownNodeRequest, TestAlertsRequest,
};
use gemel_service::{small_file, terminal};

/// A connection to a node, and the output format.
struct Session {
    client: ManagementClient<Channel>,
    output: Output,
}

/// Runs a command. Returns the exit code, unless the command failed with an error.
pub async fn run(arguments: Arguments, setup: RunSetup) -> Result<u8, CliError> {
    let output = Output { json: arguments.json };
    if let Noun::Setup(wanted) = arguments.noun {
        return setup(wanted).await.map(|()| 0);
    }
    match &arguments.noun {
        Noun::Demo(demo) => return demo::run(demo).await.map(|()| 0),
        Noun::Initiator(wanted) => return initiator::run(wanted, output).await.map(|()| 0),
        Noun::Api(wanted) => return initiator::call(wanted, output).await.map(|()| 0),
        Noun::Completions { shell } => return print(&manual::completions(*shell)).map(|()| 0),
        Noun::Man { directory } => return manual::pages(directory).map(|()| 0),
        Noun::Cluster(ClusterVerb::Init(init)) => {
            return output.one(&cluster::init::run(init)?, cluster::init::Created::text).map(|()| 0);
        }
        Noun::Cluster(ClusterVerb::Join(join)) => {
            return output.one(&cluster::join::run(join).await?, cluster::join::JoinResult::text).map(|()| 0);
        }
        Noun::Cluster(ClusterVerb::Restore(restore)) => {
            return output.one(&cluster::backup::restore(restore)?, cluster::init::Created::text).map(|()| 0);
        }
        Noun::Cluster(ClusterVerb::Upgrade(wanted)) => {
            let upgraded = upgrade::run(wanted, &arguments.cluster, arguments.identity.as_deref()).await?;
            return output.list(&upgraded, upgrade::Upgraded::table).map(|()| 0);
        }
        _ => {}
    }
    if let Noun::Bench(wanted) = &arguments.noun {
        let report = bench::run(wanted, &arguments.cluster, arguments.identity.as_deref()).await?;
        return output.one(&report, bench::Report::text).map(|()| 0);
    }
    if let Noun::Drill(wanted) = &arguments.noun {
        let drilled = drill::run(wanted, &arguments.cluster, arguments.identity.as_deref()).await;
        let (report, is_passed) = drilled?;
        output.one(&report, drill::text)?;
        return Ok(if is_passed { 0 } else { REFUSED });
    }
    let client = client::connect(&arguments.cluster, arguments.identity.as_deref()).await;
    if let Noun::Support(SupportVerb::Bundle { file }) = arguments.noun {
        return output.one(&support::run(client, file).await?, support::Created::text).map(|()| 0);
    }
    let client = client?;
    let mut session = Session { client, output };
    match arguments.noun {
        Noun::Status => return session.status().await,
        Noun::Cluster(ClusterVerb::Show) => {
            let cluster = session.client.get_cluster(GetClusterRequest {}).await?.into_inner();
            output.one(&cluster, show::cluster)?;
        }
        Noun::Cluster(ClusterVerb::Remove { name }) => {
            let request = RemoveMemberRequest { name };
            let cluster = session.client.remove_member(request).await?.into_inner();
            output.one(&cluster, show::cluster)?;
        }
        Noun::Cluster(ClusterVerb::Shutdown { force }) => {
            let stopped = session.client.shutdown_cluster(ShutdownClusterRequest { force }).await?;
            output.one(&stopped.into_inner(), show::cluster_shutdown)?;
        }
        Noun::Cluster(ClusterVerb::Set {
            resync_limit,
            space_warning,
            space_error,
            resync_reserve,
            rebalance,
            compress,
        }) => {
            client::require_format(&mut session.client, rebalance.as_ref().map(|_| SITE_FORMAT)).await?;
            let resync_reserve = resync_reserve.map(|switch| switch == "on");
            let request = ChangeSettingsRequest {
                space_warning_percent: space_warning,
                space_error_percent: space_error,
                resync_limit_bytes_per_second: resync_limit,
                resync_reserve,
                rebalance: rebalance.map(|switch| switch == "on"),
                compress: super::volume::compression(&mut session.client, compress).await?,
            };
            let cluster = session.client.change_settings(request).await?.into_inner();
            output.one(&cluster, show::cluster)?;
        }
        Noun::Cluster(ClusterVerb::Token { name, valid }) => {
            let request =
                CreateJoinTokenRequest { name: name.to_string(), valid_seconds: valid.as_secs().max(1) };
            let token = session.client.create_join_token(request).await?.into_inner();
            output.one(&token, show::join_token)?;
        }
        Noun::Cluster(ClusterVerb::Administrator(AdministratorVerb::Add { name, file })) => {
            let request = CreateAdministratorRequest { name };
            let made = session.client.create_administrator(request).await?.into_inner();
            cluster::backup::keep(&file, &made.identity)?;
            output.saved(&file)?;
        }
        Noun::Cluster(ClusterVerb::Administrator(AdministratorVerb::Revoke { name })) => {
            session.client.revoke_administrator(RevokeAdministratorRequest { name: name.clone() }).await?;
            output.done("revoked", &name)?;
        }
        Noun::Cluster(ClusterVerb::Backup { file }) => {
            let backup = session.client.get_backup(GetBackupRequest {}).await?.into_inner();
            cluster::backup::keep(&file, &backup.contents)?;
            output.saved(&file)?;
        }
        Noun::Node(NodeVerb::List) => {
            let status = session.client.get_status(GetStatusRequest {}).await?.into_inner();
            output.list(&status.nodes, show::nodes)?;
        }
        Noun::Node(NodeVerb::Replace { name }) => {
            let request = ReplaceMemberRequest { name };
            let cluster = session.client.replace_member(request).await?.into_inner();
            output.one(&cluster, show::cluster)?;
        }
        Noun::Node(NodeVerb::Maintenance { switch, node, yes }) => {
            if switch == Switch::On {
                host::check_last_paths(&mut session.client, node.as_deref(), yes).await?;
            }
            let request = SetMaintenanceRequest { node: node.unwrap_or_default(), on: switch == Switch::On };
            let node = session.client.set_maintenance(request).await?.into_inner();
            output.one(&node, show::maintenance)?;
        }
        Noun::Node(NodeVerb::Room { name, room }) => {
            session.client.set_room(SetRoomRequest { name: name.clone(), room }).await?;
            output.done("changed", &name)?;
        }
        Noun::Node(NodeVerb::Shutdown { node, force, yes }) => {
            host::check_last_paths(&mut session.client, node.as_deref(), yes || force).await?;
            let request = ShutdownNodeRequest {
                node: node.clone().unwrap_or_default(),
                force,
                ..ShutdownNodeRequest::default()
            };
            session.client.shutdown_node(request).await?;
            let text = match &node {
                Some(node) => format!("node {node} is shutting down"),
                None => "the node is shutting down".to_owned(),
            };
            output.done_with_text("stops", node.as_deref().unwrap_or("the node"), &text)?;
        }
        Noun::Force(ForceVerb::Primary { volume, on, confirm }) => {
            prompt::confirm_by_name(&volume, confirm, || {
                format!(
                    "Node {on} is missing the latest writes to volume {volume}. They will be permanently lost, even if \
                     the node that has them comes back.\nThat node must be powered off now, or hosts may write to both."
                )
            })?;
            let request = ForcePrimaryRequest { name: volume, node: on };
            let volume = session.client.force_primary(request).await?.into_inner();
            output.one(&volume, show::volume)?;
        }
        Noun::Volume(verb) => volume::run(&mut session.client, output, verb).await?,
        Noun::Snapshot(verb) => snapshot::run(&mut session.client, output, verb).await?,
        Noun::Clone(CloneVerb::Create(arguments)) => {
            volume::run(&mut session.client, output, VolumeVerb::Clone(arguments)).await?
        }
        Noun::Disk(verb) => session.disk(verb).await?,
        Noun::Pool(verb) => session.pool(verb).await?,
        Noun::Access(verb) => access::run(&mut session.client, output, verb).await?,
        Noun::Policy(verb) => policy::run(&mut session.client, output, verb).await?,
        Noun::Remote(verb) => remote::run(&mut session.client, output, verb).await?,
        Noun::Replication(verb) => replication::run(&mut session.client, output, verb).await?,
        Noun::Host(verb) => host::run(&mut session.client, output, verb).await?,
        Noun::Reservation(verb) => host::reservations(&mut session.client, output, verb).await?,
        Noun::Top(arguments) => top::run(&mut session.client, output, arguments).await?,
        Noun::Event(verb) => event::run(&mut session.client, output, verb).await?,
        Noun::Alert(verb) => return session.alert(verb).await,
        Noun::User(verb) => user::run(&mut session.client, output, verb).await?,
        Noun::Demo(_)
        | Noun::Initiator(_)
        | Noun::Api(_)
        | Noun::Setup(_)
        | Noun::Support(_)
        | Noun::Drill(_)
        | Noun::Bench(_)
        | Noun::Completions { .. }
        | Noun::Man { .. }
        | Noun::Cluster(
            ClusterVerb::Init(_) | ClusterVerb::Join(_) | ClusterVerb::Restore(_) | ClusterVerb::Upgrade(_),
        ) => {}
    }
    Ok(0)
}

impl Session {
    async fn status(&mut self) -> Result<u8, CliError> {
        let status = self.client.get_status(GetStatusRequest {}).await?.into_inner();
        self.output.one(&status, show::status)?;
        Ok(match status.health() {
            Health::Ok => 0,
            Health::Degraded => 1,
            Health::Down | Health::Unspecified => 2,
        })
    }

    async fn disk(&mut self, verb: DiskVerb) -> Result<(), CliError> {
        match verb {
            DiskVerb::List => {
                let response = self.client.list_disks(ListDisksRequest {}).await?.into_inner();
                self.output.list(&response.disks, show::disks)
            }
            DiskVerb::Fail { disk, node, confirm } => {
                if confirm.as_ref().is_some_and(|confirm| *confirm != disk) {
                    return Err(CliError::Usage(format!("--confirm must be {disk}: nothing was done")));
                }
                let (force, node) = (confirm.is_some(), self.node_with(&disk, node).await?);
                let disk = self.client.fail_disk(FailDiskRequest { disk, force, node }).await?.into_inner();
                self.output.one(&disk, |disk| show::disks(std::slice::from_ref(disk)))
            }
            DiskVerb::Replace { disk, path, force, node } => self.replace_disk(disk, path, force, node).await,
            DiskVerb::Add { path, force, node } => self.replace_disk(String::new(), path, force, node).await,
            DiskVerb::Locate { disk, node } => {
                let disks = self.client.list_disks(ListDisksRequest {}).await?.into_inner().disks;
                self.output.one(locate::find(&disks, &disk, node.as_deref())?, locate::text)
            }
            DiskVerb::Spare(SpareVerb::Add { path, node }) => self.spare(path, true, node).await,
            DiskVerb::Spare(SpareVerb::Remove { path, node }) => self.spare(path, false, node).await,
        }
    }

    /// The node to send a disk operation to: the given one, or else the one that has the disk; empty for the connected
    /// node. Nodes do this lookup too, but older releases pick their own disk if both nodes have one with that name.
    async fn node_with(&mut self, disk: &str, node: Option<String>) -> Result<String, CliError> {
        if node.is_some() || disk.is_empty() {
            return Ok(node.unwrap_or_default());
        }
        let listed = self.client.list_disks(ListDisksRequest {}).await?.into_inner();
        let having = listed.node_with(disk).map_err(CliError::Refused)?;
        Ok(having.unwrap_or_default().to_owned())
    }

    async fn replace_disk(
        &mut self,
        disk: String,
        path: String,
        force: bool,
        node: Option<String>,
    ) -> Result<(), CliError> {
        let node = self.node_with(&disk, node).await?;
        let request = ReplaceDiskRequest { disk, path, force, node };
        let disk = self.client.replace_disk(request).await?.into_inner();
        self.output.one(&disk, |disk| show::disks(std::slice::from_ref(disk)))
    }

    async fn spare(&mut self, path: String, keep: bool, node: Option<String>) -> Result<(), CliError> {
        let request = ChangeSpareRequest { path, keep, node: node.unwrap_or_default() };
        let pool = self.client.change_spare(request).await?.into_inner();
        self.output.one(&pool, show::pool)
    }

    async fn pool(&mut self, verb: PoolVerb) -> Result<(), CliError> {
        match verb {
            PoolVerb::Show { node } => {
                let request = GetPoolRequest { node: node.unwrap_or_default() };
                let pool = self.client.get_pool(request).await?.into_inner();
                self.output.one(&pool, show::pool)
            }
            PoolVerb::Expand(arguments) => expand::run(&mut self.client, self.output, arguments).await,
            PoolVerb::Scrub { action, node } => {
                let action = match action {
                    ScrubAction::Start => "start",
                    ScrubAction::Stop => "stop",
                    ScrubAction::Status => "status",
                };
                let request =
                    ControlScrubRequest { action: action.to_owned(), node: node.unwrap_or_default() };
                let scrub = self.client.control_scrub(request).await?.into_inner();
                self.output.one(&scrub, show::scrub)
            }
            PoolVerb::Compress { wait, node } => {
                super::compress::run(&mut self.client, self.output, node, wait).await
            }
            PoolVerb::RebuildPriority { priority, node } => {
                let priority = match priority {
                    RebuildPriority::Low => "low",
                    RebuildPriority::Normal => "normal",
                    RebuildPriority::High => "high",
                };
                let request = SetRebuildPriorityRequest {
                    priority: priority.to_owned(),
                    node: node.unwrap_or_default(),
                };
                let pool = self.client.set_rebuild_priority(request).await?.into_inner();
                self.output.one(&pool, show::pool)
            }
        }
    }

    /// Returns exit code 65 if a test alert could not be delivered.
    async fn alert(&mut self, verb: AlertVerb) -> Result<u8, CliError> {
        match verb {
            AlertVerb::Add(channel) => {
                let request = SetAlertRequest { alert: Some(alert::alert(channel)?) };
                let made = self.client.set_alert(request).await?.into_inner();
                self.output.one(&made, |made| {
                    format!(
                        "{}  test it with: gemel alert test {}\n",
                        alert::alerts(std::slice::from_ref(made)),
                        made.name
                    )
                })?;
            }
            AlertVerb::List => {
                let listed = self.client.list_alerts(ListAlertsRequest {}).await?.into_inner();
                self.output.list(&listed.alerts, alert::alerts)?;
            }
            AlertVerb::Remove { name } => {
                self.client.remove_alert(RemoveAlertRequest { name: name.clone() }).await?;
                self.output.done("removed", &name)?;
            }
            AlertVerb::Test { name } => {
                let request = TestAlertsRequest { name: name.unwrap_or_default() };
                let tested = self.client.test_alerts(request).await?.into_inner().tests;
                self.output.list(&tested, alert::tests)?;
                if tested.iter().any(|test| !test.error.is_empty()) {
                    return Ok(REFUSED);
                }
            }
        }
        Ok(0)
    }
}

/// The first line of `file`, or of standard input.
pub(super) fn read_secret(file: Option<&Path>) -> Result<String, CliError> {
    let mut line = String::new();
    let (source, result) = match file {
        Some(path) => {
            let opened = std::fs::File::open(path);
            let read =
                opened.and_then(|file| small_file::read_line(std::io::BufReader::new(file), &mut line));
            (path.display().to_string(), read)
        }
        None => ("standard input".to_owned(), small_file::read_line(std::io::stdin().lock(), &mut line)),
    };
    result.map_err(|error| CliError::Local(format!("cannot read the secret from {source}: {error}")))?;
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

    fn saved(self, file: &Path) -> Result<(), CliError> {
        let file = file.display().to_string();
        self.done_with_text("kept", &file, &format!("saved {file}"))
    }

    /// Like [`Self::done`], with different text for human-readable output.
    pub(super) fn done_with_text(self, result: &str, name: &str, text: &str) -> Result<(), CliError> {
        self.one(&json!({ "result": result, "name": name }), |_| terminal::line(text) + "\n")
    }
}

fn to_json<T: Serialize>(item: &T) -> Result<String, CliError> {
    terminal::json(item)
        .map_err(|error| CliError::Local(format!("cannot encode the result as JSON: {error}")))
}

fn print(text: &str) -> Result<(), CliError> {
    let mut output = std::io::stdout().lock();
    output.write_all(text.as_bytes()).and_then(|()| output.flush()).map_err(CliError::Output)
}
