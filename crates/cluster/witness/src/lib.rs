//! The witness, `gemel-witness`: the third vote of a mirrored pair.
//!
//! It is only a quorum member: it has no volume data and no clients, just a small Raft log. Like `gemeld`, it sends
//! ready, watchdog and stopping notifications to the service manager, and shuts down cleanly on SIGTERM or SIGINT. It
//! is ready as soon as it listens, with or without quorum.

pub mod config;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};

use self::config::Config;
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::versions::VersionOverride;
use gemel_peer::quorum::{QuorumHandle, QuorumSetup, start};
use gemel_service::listen::{check_links, listen_on_links};
use gemel_service::logging;
use gemel_service::notify;
use gemel_service::program::{self, StopSignals};
use gemel_service::terminal;

/// Exit code when the service fails to start.
const FAILED: u8 = 1;

/// The gemel witness.
#[derive(Debug, Parser)]
#[command(name = "gemel", version, about)]
struct Arguments {
    /// Path of the configuration file.
    #[arg(long, global = true, value_name = "PATH", default_value = config::DEFAULT_PATH)]
    config: PathBuf,
    /// A task to run instead of the service.
    #[command(subcommand)]
    command: Option<Task>,
    /// For mixed-release cluster tests: advertise these versions of a cluster protocol instead of the supported ones.
    #[arg(long, hide = true, value_name = "PROTOCOL=OLDEST..NEWEST")]
    claim_protocol: Vec<VersionOverride>,
    /// Print the manual page.
    #[arg(long, hide = true)]
    man: bool,
}

#[derive(Debug, clap::Subcommand)]
enum Task {
    /// Check the configuration and the witness's certificates without starting.
    CheckConfig,
}

/// A fatal error. Its text says what to do.
type Failure = Box<dyn std::error::Error>;

/// Runs `gemel-witness` and returns its exit code.
pub fn run() -> ExitCode {
    let arguments = match program::arguments::<Arguments>() {
        Ok(arguments) => arguments,
        Err(code) => return code,
    };
    if arguments.man {
        let page = clap_mangen::Man::new(Arguments::command().name("gemel-witness")).section("8");
        // Nothing can be done if the page cannot be written.
        let _ = page.render(&mut std::io::stdout());
        return ExitCode::SUCCESS;
    }
    logging::start();
    let result =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::from).and_then(
            |runtime| match arguments.command {
                Some(Task::CheckConfig) => check_config(&arguments.config),
                None => runtime.block_on(serve(&arguments)),
            },
        );
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            logging::end();
            eprintln!("gemel-witness: {}", terminal::error(&error.to_string()));
            ExitCode::from(FAILED)
        }
    }
}

fn check_config(path: &std::path::Path) -> Result<(), Failure> {
    let Config { name, state_dir, pair } = Config::load(path)?;
    gemel_service::config::check_directory(&state_dir).map_err(|error| format!("state_dir: {error}"))?;
    gemel_peer::tls::Keys::load(&pair.tls_dir, pair.cluster_uuid)?;
    gemel_peer::tls::check_own_certificate(&pair.tls_dir, &name, pair.cluster_uuid)?;
    let is_witness = |holder: Option<&(u32, String)>| holder.is_none_or(|(_, name)| name == "gemel-witness");
    for warning in check_links(&pair.listen, ("cluster port", "pair.listen"), is_witness)? {
        println!("warning: {}", terminal::line(&warning.to_string()));
    }
    println!("{}", terminal::line(&format!("{} is valid", path.display())));
    Ok(())
}

async fn serve(arguments: &Arguments) -> Result<(), Failure> {
    // Install the handlers first, so that a signal during startup also causes a clean shutdown.
    let mut stop = StopSignals::catch()?;
    let Config { name, state_dir: directory, pair: mut settings } = Config::load(&arguments.config)?;
    settings.speaks = settings.speaks.with(&arguments.claim_protocol);
    let listeners = listen_on_links(&settings.listen, "cluster port", "pair.listen")?;
    tracing::info!(%name, version = env!("CARGO_PKG_VERSION"), "starting the witness");
    let remedy = format!(
        "its state directory is an outdated copy. Empty {}, start the witness, and run `gemel node replace {name}` on a node",
        directory.display()
    );
    let (quorum, thread) =
        start(QuorumSetup { name, kind: SeatKind::Witness, directory, settings, listeners, services: None })?;
    notify::notify(notify::READY);
    tokio::spawn(ping_watchdog(quorum.clone()));
    let mut status = quorum.watch_status();
    let ended = async {
        // An error means that the thread has exited.
        let failed = status.wait_for(|status| status.view.failure.is_some()).await;
        failed.ok().and_then(|status| status.view.failure.clone())
    };
    let failure = tokio::select! {
        () = stop.recv() => None,
        failure = ended => Some(failure.unwrap_or_else(|| "the quorum thread has exited".into())),
    };
    notify::notify(notify::STOPPING);
    quorum.stop().await;
    thread.join().map_err(|_| "the quorum thread panicked; see the log for details")?;
    match failure {
        None => Ok(()),
        Some(failure) if failure.id() == "raft-log-entries-lost" => {
            Err(format!("{failure}: {remedy}").into())
        }
        Some(failure) => Err(failure.into()),
    }
}

/// Pings the service manager's watchdog for as long as the quorum thread responds.
async fn ping_watchdog(quorum: QuorumHandle) {
    let Some(period) = notify::watchdog_period() else { return };
    while quorum.answers().await {
        notify::notify(notify::WATCHDOG);
        tokio::time::sleep(period).await;
    }
}
