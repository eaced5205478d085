//! Runs the setup steps in order. A step that fails reports the reason and can be retried.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::process::Command;
use tokio::sync::{mpsc, oneshot};

use super::Setup;
use super::plan::Plan;
use gemel_cli::client;
use gemel_cli::cluster::init::{self, Token};
use gemel_cli::cluster::join;
use gemel_cli::cluster::paths::MemberPaths;
use gemel_cli::error::CliError;
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::SeatKind;
use gemel_message::Message;
use gemel_node::config::Config;
use gemel_rpc::management::{AddUserRequest, GetClusterRequest, Member};

/// A request from the pages to the worker.
pub struct ActionRequest {
    pub wanted: Action,
    /// Dropped once the progress reflects the request.
    pub seen: oneshot::Sender<()>,
}

/// An action that the user requests.
pub enum Action {
    /// Run the whole plan.
    Go(Box<Plan>),
    /// Retry the failed step. `with_force` formats disks that contain data.
    Again { with_force: bool },
    /// Add the first console user, who reaches this machine as `host`.
    AddUser { name: String, host: String },
}

/// The steps, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Create keys and configuration.
    Configure,
    /// Format the disks.
    Format,
    /// Start the service.
    Start,
    /// Wait until all members have joined and can vote.
    Gather,
    /// Add the first administrator.
    AddUser,
    /// Setup is complete.
    Over,
}

/// The state of the setup.
#[derive(Clone, Debug)]
pub struct Progress {
    /// This machine's name.
    pub name: NodeName,
    /// Node or witness.
    pub kind: SeatKind,
    /// The cluster's name. A joining machine learns it in the first step.
    pub cluster: String,
    /// The step that is running or has failed.
    pub step: Step,
    /// Why it failed.
    pub failure: Option<String>,
    /// Join tokens for the other machines.
    pub tokens: Vec<Token>,
    /// What a joining node has taken over from the other node.
    pub notes: Vec<String>,
    /// The cluster's members.
    pub members: Vec<Member>,
    /// Why the members cannot be listed.
    pub members_error: String,
    /// Whether this machine created the cluster.
    pub is_first: bool,
    /// The link at which the first user sets a password.
    pub link: Option<String>,
}

impl Progress {
    fn new(plan: &Plan) -> Self {
        Self {
            name: plan.name().clone(),
            kind: plan.kind(),
            cluster: match plan {
                Plan::Make(init) => init.cluster_name.to_string(),
                Plan::Join(..) => String::new(),
            },
            step: Step::Configure,
            failure: None,
            tokens: Vec::new(),
            notes: Vec::new(),
            members: Vec::new(),
            members_error: String::new(),
            is_first: matches!(plan, Plan::Make(_)),
            link: None,
        }
    }

    /// Whether setup is complete on this machine.
    pub(crate) fn is_complete(&self) -> bool {
        self.step == Step::Over && self.failure.is_none()
    }

    /// Whether a step is running that needs no user input.
    pub(crate) fn is_working(&self) -> bool {
        self.failure.is_none() && self.step < Step::AddUser
    }
}

/// Processes requests until the channel closes.
pub async fn work(setup: &Setup, mut orders: mpsc::Receiver<ActionRequest>, start: Option<&str>) {
    let mut current: Option<(Box<Plan>, Progress)> = None;
    while let Some(ActionRequest { wanted, seen }) = orders.recv().await {
        let mut with_force = false;
        match (wanted, &mut current) {
            // A plan that has started is not started again.
            (Action::Go(plan), None) => {
                let progress = Progress::new(&plan);
                current = Some((plan, progress));
            }
            (Action::Again { with_force: force }, Some(_)) => with_force = force,
            (Action::AddUser { name, host }, Some((plan, progress))) if progress.step == Step::AddUser => {
                match add_user(plan, name, &host).await {
                    Ok(link) => {
                        progress.link = Some(link);
                        progress.failure = None;
                        progress.step = Step::Over;
                    }
                    Err(error) => progress.failure = Some(Message::plain(error).to_string()),
                }
                setup.set_progress(progress);
                continue;
            }
            _ => continue,
        }
        let Some((plan, progress)) = &mut current else { continue };
        progress.failure = None;
        setup.set_progress(progress);
        drop(seen);
        if let Err(error) = run_steps(setup, plan, progress, (start, with_force)).await {
            progress.failure = Some(Message::plain(error).to_string());
            // Nothing was created, so the user can submit a new plan.
            if progress.step == Step::Configure {
                let progress = progress.clone();
                current = None;
                setup.set_progress(&progress);
                continue;
            }
        }
        setup.set_progress(progress);
    }
}

async fn run_steps(
    setup: &Setup,
    plan: &Plan,
    progress: &mut Progress,
    (start, with_force): (Option<&str>, bool),
) -> Result<(), CliError> {
    let places = MemberPaths::new(plan.kind(), plan.local())?;
    loop {
        setup.set_progress(progress);
        progress.step = match progress.step {
            Step::Configure => {
                configure(plan, progress).await?;
                if plan.kind() == SeatKind::Node { Step::Format } else { Step::Start }
            }
            Step::Format => {
                let configuration = places.configuration.as_path();
                if let Some(file) = plan.local().key_file.as_ref().filter(|file| !file.exists()) {
                    let mut create = Command::new(program("gemeld"));
                    create.args(["key", "new"]).arg(file);
                    succeed(create, "gemeld key new").await?;
                }
                let mut format = Command::new(program("gemeld"));
                format.arg("--config").arg(configuration).arg("format");
                if with_force {
                    // The user has confirmed this by typing the machine's name.
                    let Config { cluster, node, .. } =
                        Config::load(configuration).map_err(|error| CliError::Local(error.to_string()))?;
                    format.args(["--force", "--confirm", &format!("{cluster}/{node}")]);
                }
                succeed(format, "gemeld format").await?;
                Step::Start
            }
            Step::Start => {
                let command = start.map_or_else(|| places.start_command(), str::to_owned);
                let mut shell = Command::new("sh");
                shell.arg("-c").arg(&command);
                succeed(shell, &command).await?;
                if plan.kind() == SeatKind::Node { Step::Gather } else { Step::Over }
            }
            Step::Gather => {
                wait_for_members(setup, &places.socket, progress).await;
                for disk in &plan.local().spare {
                    let mut client =
                        client::connect(&[format!("unix:{}", places.socket.display())], None).await?;
                    let spare = gemel_rpc::management::ChangeSpareRequest {
                        path: disk.display().to_string(),
                        keep: true,
                        node: String::new(),
                    };
                    client.change_spare(spare).await?;
                }
                if progress.is_first { Step::AddUser } else { Step::Over }
            }
            Step::AddUser | Step::Over => return Ok(()),
        };
    }
}

async fn configure(plan: &Plan, progress: &mut Progress) -> Result<(), CliError> {
    match plan {
        Plan::Make(arguments) => {
            progress.tokens = init::run(arguments)?.tokens;
        }
        Plan::Join(arguments, ..) => {
            let joined = join::run(arguments).await?;
            (progress.cluster, progress.notes) = (joined.cluster, joined.notes);
        }
    }
    Ok(())
}

/// Waits until the service responds and every member is reachable and can vote.
async fn wait_for_members(setup: &Setup, socket: &Path, progress: &mut Progress) {
    let endpoint = [format!("unix:{}", socket.display())];
    loop {
        let asked = async {
            let mut client = client::connect(&endpoint, None).await?;
            Ok::<_, CliError>(client.get_cluster(GetClusterRequest {}).await?.into_inner())
        };
        match asked.await {
            Ok(cluster) => {
                (progress.members, progress.members_error) = (cluster.members, String::new());
                if cluster.has_majority
                    && progress.members.iter().all(|member| member.votes && member.reachable)
                {
                    return;
                }
            }
            Err(error) => progress.members_error = Message::plain(error).to_string(),
        }
        setup.set_progress(progress);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Adds the user, and returns the link for setting a password.
async fn add_user(plan: &Plan, name: String, host: &str) -> Result<String, CliError> {
    let places = MemberPaths::new(plan.kind(), plan.local())?;
    let mut client = client::connect(&[format!("unix:{}", places.socket.display())], None).await?;
    let request = AddUserRequest {
        if_not_exists: false,
        name,
        role: "administrator".to_owned(),
        password: String::new(),
    };
    let access = client.add_user(request).await?.into_inner();
    // Use the address that the browser used, because it may not be able to resolve host names.
    let site = match plan.local().console {
        Some(console) if console.ip().is_unspecified() => format!("https://{host}:{}", console.port()),
        Some(console) => format!("https://{console}"),
        None => access.consoles.first().cloned().unwrap_or_default(),
    };
    Ok(format!("{site}{}", access.link))
}

async fn succeed(mut command: Command, what: &str) -> Result<(), CliError> {
    let ran = command.stdin(std::process::Stdio::null()).output().await;
    match ran {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
            let reason = if said.is_empty() { output.status.to_string() } else { said };
            Err(CliError::Local(format!("{what}: {reason}")))
        }
        Err(error) => Err(CliError::Local(format!("{what}: {error}"))),
    }
}

/// The path of a program installed next to this one, or else its bare name.
fn program(name: &str) -> PathBuf {
    let beside = std::env::current_exe().ok().map(|program| program.with_file_name(name));
    beside.filter(|path| path.exists()).unwrap_or_else(|| PathBuf::from(name))
}

/// The interval at which the members are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
