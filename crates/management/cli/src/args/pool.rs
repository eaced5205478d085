//! The commands and options of `gemel pool`.

use clap::{Args, Subcommand};

/// `gemel pool`
#[derive(Debug, Subcommand)]
pub enum PoolVerb {
    /// Show the pool's state, space usage and disks.
    Show {
        /// Node name (default: the connected node).
        #[arg(long)]
        node: Option<String>,
    },
    /// Add disks to the pool, or use the new space on disks that have grown.
    ///
    /// Volumes stay online and keep their redundancy. The command prints its plan first, and asks for confirmation on a
    /// terminal. An expansion cannot be cancelled. In a pair, expand the pool of each node.
    Expand(ExpandArguments),
    /// Take disks or the fast tier out of the pool while it is in use, if the data fits the others.
    Shrink(crate::shrink::ShrinkArguments),
    /// Verify all data in the pool in the background, and repair any damage.
    Scrub {
        /// Scrub action.
        action: ScrubAction,
        /// Node name (default: the connected node).
        #[arg(long)]
        node: Option<String>,
    },
    /// Compress the data of compressed volumes now, instead of when it is cold. In a pair, each node compresses its own copy.
    Compress {
        /// Wait until it is done, and show the progress.
        #[arg(long)]
        wait: bool,
        /// Node name (default: all nodes).
        #[arg(long)]
        node: Option<String>,
    },
    /// Set the share of disk time that a rebuild or a restripe may use.
    RebuildPriority {
        /// Rebuild priority.
        priority: RebuildPriority,
        /// Node name (default: the connected node).
        #[arg(long)]
        node: Option<String>,
    },
}

/// The arguments of `gemel pool expand`.
#[derive(Debug, Args)]
pub struct ExpandArguments {
    /// Paths of the new disks on the node (default: use the new space on disks that have grown).
    #[arg(value_name = "DISK", value_hint = clap::ValueHint::FilePath)]
    pub disks: Vec<String>,
    /// Node name (default: the connected node).
    #[arg(long)]
    pub node: Option<String>,
    /// Add the disks to the fast tier: two or more SSDs that take new writes and data that is read often.
    #[arg(long)]
    pub fast: bool,
    /// Parity disks that the tier is to have: 2 converts it to double parity, which takes one of the new disks.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=2))]
    pub parity: Option<u32>,
    /// Use the disks even if they contain data (destroys that data).
    #[arg(long)]
    pub force: bool,
    /// Print the plan, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Skip the confirmation prompt on a terminal.
    #[arg(long, short)]
    pub yes: bool,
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
