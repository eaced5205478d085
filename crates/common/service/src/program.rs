//! What the programs do alike: parsing their arguments, reporting a fatal error and waiting for the signal to stop.

use std::process::ExitCode;
use std::sync::OnceLock;

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::terminal;
use gemel_message::Message;

/// Exit code for a usage error (EX_USAGE).
pub const USAGE: u8 = 64;

static VERSION: OnceLock<&str> = OnceLock::new();

/// Sets the text of [`version`], once.
pub fn set_version(text: &'static str) {
    VERSION.get_or_init(|| text);
}

/// The version of this program, with its commit if that is known.
pub fn version() -> &'static str {
    VERSION.get().unwrap_or(&env!("CARGO_PKG_VERSION"))
}

/// Parses the arguments of this process.
///
/// # Errors
/// The exit code, after printing the help or a usage error.
pub fn arguments<A: clap::Parser>() -> Result<A, ExitCode> {
    let matches = A::command().version(version()).try_get_matches();
    matches.and_then(|mut matches| A::from_arg_matches_mut(&mut matches)).map_err(|message| {
        let code = if message.use_stderr() { USAGE } else { 0 };
        terminal::print_usage(message);
        ExitCode::from(code)
    })
}

/// Prints a fatal error, with the operating system's error number on a line of its own. The log ends with it.
pub fn print_error(program: &str, text: &str) {
    crate::logging::end();
    let message = Message::plain(text);
    eprintln!("{program}: {}", terminal::error(&message));
    if let Some(number) = message.os_error() {
        eprintln!("  os error: {number}");
    }
}

/// SIGTERM and SIGINT.
pub struct StopSignals([Signal; 2]);

impl StopSignals {
    /// From now on, these signals no longer terminate the process.
    pub fn catch() -> std::io::Result<Self> {
        Ok(Self([signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?]))
    }

    /// Waits for one of them. None is lost if the future is dropped.
    pub async fn recv(&mut self) {
        let [terminate, interrupt] = &mut self.0;
        tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
    }
}
