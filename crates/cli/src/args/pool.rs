//! The commands and options of `gemel pool`.

use clap::Subcommand;

/// `gemel pool`
#[derive(Debug, Subcommand)]
pub enum PoolVerb {
    /// Show the pool's state, space usage and disks.
    Show {
        /// Node name (default: the connected node).
        #[arg(long)]
        node: Option<String>,
    },
    /// Verify all data in the pool in the background, and repair any damage.
    Scrub {
        /// Scrub action.
        action: ScrubAction,
        /// Node name (default: the connected node).
        #[arg(long)]
        node: Option<String>,
    },
    /// Set the share of disk time that a rebuild may use.
    RebuildPriority {
        /// Rebuild priority.
        priority: RebuildPriority,
        /// Node name (default: the connected node).
        #[arg(long)]
        node: Option<String>,
    },
}

/// The argument of `gemel pool scrub`.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum ScrubAction {
    /// Start a scrub, unless one is running.
    Start,
    /// Stop the scrub.
    Stop,
    /// Show the progress and results.
    Status,
}

/// The share of disk time that a rebuild may use.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum RebuildPriority {
    /// One fifth of disk time; favors host I/O.
    Low,
    /// Two thirds of disk time; favors redundancy, with acceptable host I/O.
    Normal,
    /// All available disk time.
    High,
}
