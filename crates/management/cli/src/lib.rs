//! The `gemel` command line: all administration commands, and `gemel demo`.
//!
//! Commands have the form `NOUN VERB`. With `--json` a command prints one object, or one object per line for lists and
//! streams, with the fields of `proto/management.proto`. Errors go to standard error and say what to do next; see
//! [`error::CliError`] for the exit codes.

// Output goes through `commands::Output` and `terminal::notice`, which escape control characters.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod access;
mod alert;
mod args;
mod bench;
mod check;
pub mod client;
pub mod cluster;
mod commands;
mod compress;
mod demo;
mod drill;
pub mod error;
mod event;
mod expand;
mod group_members;
mod health;
mod host;
mod image;
mod impact;
mod initiator;
mod job;
mod local_socket;
mod locate;
mod manifests;
mod manual;
mod migrate;
mod plan;
mod policy;
mod portals;
mod prompt;
mod recovery;
mod rehearsal;
mod remote;
mod replication;
mod restore;
mod secret;
mod selection;
pub mod setup_args;
mod show;
mod shrink;
mod snapshot;
mod support;
mod switch;
mod test_host;
#[cfg(test)]
mod tests;
mod top;
mod upgrade;
mod user;
mod verify;
mod volume;

use std::process::ExitCode;

use futures::future::LocalBoxFuture;
use gemel_service::program;

use self::error::CliError;
use self::setup_args::SetupArguments;

/// Runs `gemel setup`. The program passes it in, so that this crate does not depend on the console.
pub type RunSetup = fn(SetupArguments) -> LocalBoxFuture<'static, Result<(), CliError>>;

/// Runs the command line of this process and returns its exit code.
pub fn run(setup: RunSetup) -> ExitCode {
    let arguments = match program::arguments::<args::Arguments>() {
        Ok(arguments) => arguments,
        Err(code) if code != ExitCode::SUCCESS && is_check() => {
            let _ = commands::print("GEMEL UNKNOWN - invalid arguments: see gemel check --help\n");
            return ExitCode::from(check::UNKNOWN);
        }
        Err(code) => return code,
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            program::print_error("gemel", &format!("cannot start the event loop: {error}"));
            return ExitCode::from(error::LOCAL);
        }
    };
    let result = runtime.block_on(commands::run(arguments, setup));
    if is_check() {
        // A name lookup may hang for longer than the plugin's timeout.
        runtime.shutdown_background();
    }
    match result {
        Ok(code) => ExitCode::from(code),
        Err(error) if error.is_closed_output() => ExitCode::SUCCESS,
        Err(error) => {
            program::print_error("gemel", &error.to_string());
            ExitCode::from(error.exit_code())
        }
    }
}

/// Whether an invalid command line is meant for the monitoring plugin, which has exit codes of its own.
fn is_check() -> bool {
    std::env::args_os().skip(1).find(|word| word != "--json").is_some_and(|word| word == "check")
}
