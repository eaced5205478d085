//! The commands and options of `gemel event`.

use clap::Subcommand;

/// `gemel event`
#[derive(Debug, Subcommand)]
pub enum EventVerb {
    /// List the most recent events, oldest first.
    List {
        /// Number of events to show.
        #[arg(long, default_value_t = 100)]
        limit: u32,
        /// Node whose events to show (default: the connected node).
        #[arg(long)]
        node: Option<String>,
    },
    /// Print events as they happen, until interrupted.
    Follow {
        /// Number of recent events to show first.
        #[arg(long, default_value_t = 10)]
        limit: u32,
        /// Node whose events to show (default: the connected node).
        #[arg(long)]
        node: Option<String>,
    },
}
