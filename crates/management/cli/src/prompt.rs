//! Confirmation prompts. They go to standard error, so that they are visible even if the output is redirected.
#![allow(clippy::print_stderr)] // the questions are escaped here

use super::client::Client;
use super::error::{CliError, Context};

use gemel_service::{small_file, terminal};

/// Asks a question that must be answered with yes.
pub fn confirm(question: &str) -> Result<(), CliError> {
    eprint!("{} [y/N] ", terminal::page(question, &()));
    match read_line()?.to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(CliError::usage("not confirmed: nothing was done")),
    }
}

/// Requires the volume's name as confirmation before an operation that loses data.
pub(crate) fn confirm_by_name(
    client: &Client,
    volume: &str,
    given: Option<String>,
    warning: impl FnOnce() -> String,
) -> Result<(), CliError> {
    let what = if volume.contains('=') { "label" } else { "volume name" };
    confirm_typed(client, what, volume, given, warning)
}

/// The same for any name. `what` says what it names.
pub(crate) fn confirm_typed(
    client: &Client,
    what: &str,
    name: &str,
    given: Option<String>,
    warning: impl FnOnce() -> String,
) -> Result<(), CliError> {
    let given = match given {
        Some(given) => given,
        None if client.is_dry_run() => return Ok(()),
        None => {
            eprintln!("{}\nType the {what} to continue:", terminal::page(&warning(), &()));
            read_line()?
        }
    };
    if given == name {
        return Ok(());
    }
    Err(CliError::Usage(format!("the name does not match {name}: nothing was done")))
}

/// Like [`confirm_by_name`], but a script is not prompted.
pub(crate) fn confirm_at_terminal(
    client: &Client,
    volume: &str,
    given: Option<String>,
    warning: impl FnOnce() -> String,
) -> Result<(), CliError> {
    if given.is_some() || is_interactive() { confirm_by_name(client, volume, given, warning) } else { Ok(()) }
}

/// Whether somebody can answer.
pub(crate) fn is_interactive() -> bool {
    std::io::IsTerminal::is_terminal(&std::io::stdin())
}

fn read_line() -> Result<String, CliError> {
    let line = small_file::read_line(std::io::stdin().lock()).or_cannot("read from standard input")?;
    Ok(line.trim().to_owned())
}
