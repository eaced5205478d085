//! The lifecycle of `gemeld`: startup, service and shutdown.
//!
//! Startup order: configuration, state directory, control state, disks, pool, volumes, iSCSI, management and console,
//! ready. If a step fails, the process exits with a message that says what to do, and leaves everything unchanged. What
//! storage does not depend on never fails the start: it becomes a [last error](gemel_node::last_errors), and is retried.
//!
//! Shutdown: initiators are asked to log out, commands in progress get a bounded time to complete, and the pool is
//! closed cleanly. Killing the process instead loses no acknowledged write.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::{CommandFactory, Parser, Subcommand};
use futures::FutureExt;
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;

use super::gateway::DeferredRoutes;
use super::services::{self, Services};
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::versions::VersionOverride;
use gemel_control::control::Control;
use gemel_control::power;
use gemel_control::recreation_watch;
use gemel_data_plane::data::mirrored::PairSetup;
use gemel_data_plane::data::{self, Setup};
use gemel_data_plane::formatting;
use gemel_data_plane::memory;
use gemel_data_plane::pool_keys::commands::{self, KeyTask};
use gemel_message::{Message, ToMessage, message};
use gemel_node::config::{self, Config};
use gemel_node::control_requests::{ControlHandle, ControlRequest};
use gemel_node::engine::EngineHandle;
use gemel_node::event_log::{self, EventReporter};
use gemel_node::last_errors::Attempt;
use gemel_node::state_directory::StateDirectory;
use gemel_node::steady_clock::SteadyClock;
use gemel_node::volume_names::only_on;
use gemel_peer::quorum::{self, QuorumHandle, QuorumSetup};
use gemel_service::listen::listen_on_links;
use gemel_service::logging;
use gemel_service::notify;
use gemel_service::program::{self, StopSignals};
use gemel_service::terminal;

/// Environment variable that passes the ID of the pool to recreate to the re-executed process.
const RECREATE_POOL_VARIABLE: &str = "GEMEL_RENEWAL";
/// Environment variable that tells a re-executed process that the one before it has served hosts.
const RESUMING_VARIABLE: &str = "GEMEL_RESUMING";
/// Exit code when the daemon fails to start.
const FAILED: u8 = 1;
/// Exit code after a shutdown for a power failure (EX_TEMPFAIL). The daemon should be restarted, and then waits for
/// power.
const POWER_FAILURE: u8 = 75;
/// Grace period at exit for saving the last events and answering open calls.
const EXIT_GRACE_PERIOD: Duration = Duration::from_millis(200);
/// How long the exit waits for file operations of the control thread.
const BLOCKING_TASKS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node that cannot open its pool waits for a newer control state from the other members.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The gemel storage service.
#[derive(Debug, Parser)]
#[command(name = "gemel", version, about)]
struct Arguments {
    /// Path of the configuration file.
    #[arg(long, global = true, value_name = "PATH", default_value = config::DEFAULT_PATH)]
    config: PathBuf,
    /// A maintenance task to run instead of the service.
    #[command(subcommand)]
    command: Option<Task>,
    /// For mixed-release cluster tests: advertise these versions of a cluster protocol instead of the supported ones.
    #[arg(long, hide = true, value_name = "PROTOCOL=OLDEST..NEWEST")]
    claim_protocol: Vec<VersionOverride>,
}

#[derive(Debug, Subcommand)]
enum Task {
    /// Print the manual page.
    #[command(hide = true)]
    Man,
    /// Check the configuration, keys, disks and ports without starting, and warn of settings that differ from the other node's.
    CheckConfig,
    /// Create a new, empty pool on the configured disks. Disks that contain data are refused.
    Format {
        /// Also format disks that contain data. That data is permanently lost.
        #[arg(long)]
        force: bool,
        /// CLUSTER/NODE, as named in the configuration. Required in a pair if the disks hold a pool.
        #[arg(long, value_name = "CLUSTER/NODE", default_value = "")]
        confirm: String,
    },
    /// Accept an older copy of this node's pool, such as disks restored from a snapshot, half of its disks, a disk that has left it, or the pool of a pair on a single node. Later writes are lost.
    AcceptPool {
        /// CLUSTER/NODE, as named in the configuration.
        #[arg(long, value_name = "CLUSTER/NODE", default_value = "")]
        confirm: String,
    },
    /// Manage the key of an encrypted pool.
    #[command(subcommand)]
    Key(KeyTask),
    /// Destroy all data on the configured disks before you dispose of them. The disks must be encrypted.
    Erase {
        /// CLUSTER/NODE, as named in the configuration.
        #[arg(long, value_name = "CLUSTER/NODE", default_value = "")]
        confirm: String,
    },
    /// Read volumes from a pool's disks alone, without a service or a configuration. Never writes to the disks.
    #[command(subcommand)]
    Rescue(gemel_rescue::RescueTask),
    /// Run as root by the systemd unit after the service exits: power off the machine after a power failure, if
    /// configured.
    #[command(hide = true)]
    AfterStop {
        /// Exit code of the service.
        #[arg(default_value = "")]
        status: String,
    },
}

/// A fatal error. Its text says what to do.
type Failure = Box<dyn std::error::Error>;

/// Runs `gemeld` and returns its exit code.
pub fn run() -> ExitCode {
    let arguments = match program::arguments::<Arguments>() {
        Ok(arguments) => arguments,
        Err(code) => return code,
    };
    logging::start();
    raise_descriptor_limit();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return failed(&format!("cannot set up an event loop: {error}")),
    };
    let result = match &arguments.command {
        Some(Task::Man) => clap_mangen::Man::new(Arguments::command().name("gemeld"))
            .section("8")
            .render(&mut std::io::stdout())
            .map(|()| ExitCode::SUCCESS)
            .map_err(Failure::from),
        Some(Task::CheckConfig) => {
            LocalSet::new().block_on(&runtime, crate::check_config::run(&arguments.config)).map(print_result)
        }
        Some(Task::Format { force, confirm }) => {
            formatting::format(&arguments.config, *force, confirm).map(print_result)
        }
        Some(Task::AcceptPool { confirm }) => {
            formatting::accept_pool(&arguments.config, confirm).map(print_result)
        }
        Some(Task::Key(task)) => commands::run(task, &arguments.config).map(print_result),
        Some(Task::Erase { confirm }) => commands::erase(&arguments.config, confirm).map(print_result),
        Some(Task::Rescue(task)) => gemel_rescue::run(task).map_err(Failure::from),
        Some(Task::AfterStop { status }) => after_stop(status, &arguments.config),
        None => LocalSet::new().block_on(&runtime, serve(&arguments)),
    };
    // A check of an optional file may hang with its file system.
    runtime.shutdown_timeout(BLOCKING_TASKS_TIMEOUT);
    match result {
        Ok(code) => code,
        Err(error) => {
            let refusal = error.downcast_ref::<gemel_control::control::Refusal>().map(ToMessage::to_message);
            let message = refusal.as_ref().or(error.downcast_ref::<Message>());
            failed(&message.map_or_else(|| error.to_string(), gemel_message::with_os_error))
        }
    }
}

fn print_result(message: String) -> ExitCode {
    println!("{}", terminal::page(&message, &()));
    ExitCode::SUCCESS
}

fn after_stop(status: &str, config: &Path) -> Result<ExitCode, Failure> {
    if status.parse() == Ok(POWER_FAILURE) {
        power::after_stop(Config::load(config)?.ups.as_ref());
    }
    Ok(ExitCode::SUCCESS)
}

fn failed(text: &str) -> ExitCode {
    program::print_error("gemeld", text);
    ExitCode::from(FAILED)
}

/// Raises the open file limit to the hard limit, because each session needs a descriptor.
fn raise_descriptor_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the open file limit: fewer sessions are possible");
    }
}

async fn serve(arguments: &Arguments) -> Result<ExitCode, Failure> {
    // Install the handlers first, so that a signal during startup also causes a clean shutdown.
    let mut stop = StopSignals::catch()?;
    let mut config = Config::load(&arguments.config)?;
    if let Some(pair) = &mut config.pair {
        pair.speaks = pair.speaks.with(&arguments.claim_protocol);
    }
    let state = Arc::new(StateDirectory::open(&config.state_dir)?);
    tokio::select! {
        () = power::wait_for_power(config.ups.as_ref(), &config.state_dir) => {}
        () = stop.recv() => return Ok(ExitCode::SUCCESS),
    }
    let keep = usize::try_from(config.events.keep.get())?;
    let (events, log, writer) = event_log::open(state.clone(), keep)?;
    let saving = gemel_threads::spawn_local(writer.run());

    let (engine, requests) = EngineHandle::channel();
    let (control_handle, decisions) = ControlHandle::channel();
    let late = DeferredRoutes::default();
    let had_state = state.control()?.is_some();
    let quorum = start_quorum(&config, &state, &late)?;
    let control = Control::open(
        &config,
        state.clone(),
        engine.clone(),
        (events.clone(), log.clone()),
        quorum.as_ref().map(|(q, _)| q.clone()),
    );
    let control = Arc::new(control?);
    gemel_threads::spawn_local(decide(control.clone(), decisions));
    tokio::select! {
        accepted = control.accepted(&config.cluster) => accepted?,
        () = stop.recv() => return stop_quorum(quorum).await.map(|()| ExitCode::SUCCESS),
    }
    let is_single = quorum.is_none();
    let renewal = std::env::var(RECREATE_POOL_VARIABLE).ok();
    let is_resuming = std::env::var_os(RESUMING_VARIABLE).is_some();
    let mut access = control.data_plane.access_rules();
    if is_single {
        // Until the pool has confirmed that they are replicas, hosts could be shown outdated contents.
        control.core.look(|state| {
            let replicas = access.volumes.iter_mut().filter(|(volume, _)| state.is_replica(*volume));
            replicas.for_each(|(_, rules)| rules.allowed.clear());
        });
    }
    let setup = Setup {
        renewal,
        is_resuming,
        state: control.core.look(Clone::clone),
        portal_group_tag: control.core.portal_group_tag(),
        access,
        events: events.clone(),
        control: control_handle,
        pair: pair_setup(&config, quorum.as_ref(), &state, control.snapshots.protection_clock()),
        requests,
        config: config.clone(),
    };
    let had_only_copy = only_on(&setup.state, &config.node).is_some();
    let (started, starting) = oneshot::channel();
    // The receiver is gone if the start was aborted.
    let data_thread = data::spawn(setup, Box::new(|result| drop(started.send(result))))?;
    // The data plane may wait for disks. Exiting before it has started is at worst a crash, which loses nothing.

    let started = tokio::select! {
        biased;
        started = starting => started.map_err(|_| "the data service exited during startup")?,
        () = stop.recv() => return stop_quorum(quorum).await.map(|()| ExitCode::SUCCESS),
    };
    if let Err(error) = started {
        if !had_state && error.id() == "pool-belongs-to-pair" {
            state.remove_control()?;
        }
        // A stale pool is refused if it holds a volume's only copy, but the saved control state may be outdated on
        // that.
        if let Some((handle, _)) = quorum.as_ref().filter(|_| had_only_copy)
            && handle.state_becomes(CATCH_UP_TIMEOUT, |state| only_on(state, &config.node).is_none()).await
        {
            stop_quorum(quorum).await?;
            return Err(reexec(std::env::var(RECREATE_POOL_VARIABLE).ok().as_deref(), is_resuming).into());
        }
        return Err(error.into());
    }

    let features =
        crate::features::watch(arguments.config.clone(), config.clone(), events.last_errors().clone());
    gemel_node::pairing::finish_undoing(&config)?;
    let services = Services::start(&config, &control, log, &events, &late)?;
    let tasks = [
        gemel_threads::spawn_local(features),
        gemel_threads::spawn_local(control.clone().run(services.others.clone())),
    ];
    announce(&config, &events);
    notify::notify(notify::READY);

    let ended = engine.closed();
    let renewal = async {
        match &services.others {
            Some(others) => recreation_watch::wait_until_needed(&control, others, &config, &events).await,
            None => std::future::pending().await,
        }
    };
    // `Some` if the process should restart, with the ID of the pool to recreate, if any.
    let renewal = tokio::select! {
        () = stop.recv() => None,
        () = control.operation.stop_wanted() => None,
        () = ended => return Err("the data service has exited; see the log for the reason".into()),
        pool = renewal => Some(Some(pool)),
        () = control.monitor.watch() => Some(None),
        () = crate::pool_restart::wait_until_due(&control, &config, &events, is_resuming) => Some(None),
        () = control.operation.restart_wanted() => Some(None),
    };
    if renewal.is_none() {
        notify::notify(notify::STOPPING);
    }
    tasks.iter().for_each(tokio::task::JoinHandle::abort);
    control.data_plane.begin_stop();
    let stopped = engine.ask(|reply| gemel_node::engine::Request::Stop(None, reply)).await;
    events.log_info("node-stopped", message!("node-service-stopping", node = config.node), &[]);
    let is_for_power = control.operation.is_stop_for_power();
    let renewal = renewal.filter(|_| control.operation.stop_wanted().now_or_never().is_none());
    if is_for_power {
        power::remember_stop(&config.state_dir);
    }
    let unpaired = control.core.quorum().filter(|_| control.operation.is_undoing_pair()).cloned();
    drop((events, control));
    services.stop();
    // The writer exits when the last reporter is dropped, and a call in progress may still hold one.
    let _ = tokio::time::timeout(EXIT_GRACE_PERIOD, saving).await;
    stopped?;
    stop_quorum(quorum).await?;
    data_thread.join().map_err(|_| "the data service panicked; see the log for details")?;
    if let Some(quorum) = unpaired
        && let Err(error) = gemel_node::pairing::undo(&config, &state, &quorum.state())
    {
        tracing::error!(%error, "the node stays in its pair");
    }
    if is_for_power {
        // The service's user may not power off the machine, so the systemd unit does it (`Task::AfterStop`).
        if std::env::var_os("GEMEL_AFTER_STOP").is_none() {
            power::after_stop(config.ups.as_ref());
        }
        return Ok(ExitCode::from(POWER_FAILURE));
    }
    let Some(pool) = renewal else { return Ok(ExitCode::SUCCESS) };
    tokio::select! {
        biased;
        () = stop.recv() => Ok(ExitCode::SUCCESS),
        // Wait just long enough for pending signals to be delivered.
        () = tokio::time::sleep(Duration::from_millis(1)) => Err(reexec(pool.as_deref(), true).into()),
    }
}

/// Re-executes the process, to recreate `pool` if one is given. The service manager sees no restart. Returns only on
/// failure.
fn reexec(pool: Option<&str>, is_resuming: bool) -> std::io::Error {
    let mut arguments = std::env::args_os();
    let program = arguments.next().unwrap_or_default();
    let mut command = std::process::Command::new(program);
    command
        .args(arguments)
        .env_remove(RECREATE_POOL_VARIABLE)
        .envs(pool.map(|pool| (RECREATE_POOL_VARIABLE, pool)))
        .envs(is_resuming.then_some((RESUMING_VARIABLE, "1")))
        .exec()
}

/// Handles the data plane's requests concurrently, because in a pair each takes a round trip to the other members.
async fn decide(control: Arc<Control>, mut requests: mpsc::Receiver<ControlRequest>) {
    while let Some(request) = requests.recv().await {
        let control = control.clone();
        gemel_threads::spawn_local(async move { control.decide(request).await });
    }
}

type RunningQuorum = (QuorumHandle, std::thread::JoinHandle<()>);

/// Starts this node's quorum member. A single node has none.
fn start_quorum(
    config: &Config,
    state: &StateDirectory,
    late: &DeferredRoutes,
) -> Result<Option<RunningQuorum>, Failure> {
    let Some(settings) = config.pair.clone() else {
        return gemel_node::pairing::check_single(config, state).map(|()| None);
    };
    gemel_node::pairing::finish(config, state)?;
    if state.control()?.is_some() {
        return Err(single_node_state(config));
    }
    let setup = QuorumSetup {
        name: config.node.clone(),
        kind: SeatKind::Node,
        directory: config.state_dir.join(quorum::NODE_DIRECTORY),
        listeners: listen_on_links(&settings.listen, "cluster port", "pair.listen")?,
        settings,
        services: Some(services::cluster_port_routes(late)),
    };
    let (handle, thread) = quorum::start(setup)?;
    handle.lease().expect_start(quorum::clock_ms());
    Ok(Some((handle, thread)))
}

/// The error for a node of a pair whose state directory is that of a single node.
pub(crate) fn single_node_state(config: &Config) -> Failure {
    format!(
        "{} holds the state of a single node: remove the [pair] section from the configuration, start the service, \
         and run `gemel cluster pair`",
        config.state_dir.display()
    )
    .into()
}

/// The additional setup that the data plane needs in a pair.
fn pair_setup(
    config: &Config,
    quorum: Option<&RunningQuorum>,
    records: &Arc<StateDirectory>,
    clock: Arc<SteadyClock>,
) -> Option<PairSetup> {
    let settings = config.pair.as_ref()?;
    let peer = settings.peers.iter().find(|peer| !peer.witness)?.name.clone();
    let (quorum, _) = quorum?;
    let (own, quorum, records) = (config.node.clone(), quorum.clone(), records.clone());
    let (explicit_alua, timeouts) = (config.iscsi.explicit_alua, config.timeouts.to_timeouts());
    Some(PairSetup { own, peer, quorum, records, clock, explicit_alua, patience: timeouts })
}

/// Stops the quorum member. Call this after the last volume has stopped.
async fn stop_quorum(quorum: Option<RunningQuorum>) -> Result<(), Failure> {
    let Some((quorum, thread)) = quorum else { return Ok(()) };
    quorum.stop().await;
    thread.join().map_err(|_| "the quorum thread panicked; see the log for details".into())
}

fn announce(config: &Config, events: &EventReporter) {
    tracing::info!(socket = %config.management.socket.display(), "management socket");
    tracing::info!(at_most_mib = memory::most_bytes(config) >> 20, "memory needed with 16 TiB written");
    if let Some(warning) = memory::conflict(config, memory::available_bytes()) {
        // Only a warning: a node that has been running with this configuration must still start.
        events.last_errors().set(Attempt::FitMemory, "", Some(warning.clone()));
        events.log_warning("memory-too-small", warning, &[]);
    }
    let portals = config.iscsi.portals.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let message = message!("node-service-ready", node = config.node, cluster = config.cluster.as_str());
    events.log_info(
        "node-started",
        message,
        &[("portals", portals), ("version", env!("CARGO_PKG_VERSION").to_owned())],
    );
}
