//! The commands and options of `gemel demo`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::size;

/// `gemel demo`
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct DemoArguments {
    /// Restart a member instead of starting the demo.
    #[command(subcommand)]
    pub verb: Option<DemoVerb>,
    /// Demo directory; an existing demo in it is resumed (default: a temporary directory, removed on exit).
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Size of the volume `demo`.
    #[arg(long, default_value = "1G", value_parser = size)]
    pub size: u64,
    /// Number of file-backed disks per node.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=24))]
    pub disks: u32,
    /// Size of each disk (a sparse file).
    #[arg(long, default_value = "4G", value_parser = size)]
    pub disk_size: u64,
    /// Number of storage nodes: 2 (default), mirrored and with a witness, or 1.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=2))]
    pub nodes: Option<u32>,
    /// iSCSI port. The next three ports are used for management and cluster traffic, the console, and mirroring. 0
    /// picks free ports.
    #[arg(long, default_value_t = 3260)]
    pub port: u16,
    /// Keep the temporary directory on exit.
    #[arg(long)]
    pub keep: bool,
}

/// `gemel demo restart`
#[derive(Debug, Subcommand)]
pub enum DemoVerb {
    /// Restart a node or the witness of a running demo after it was killed.
    Restart {
        /// Member to restart: a; in a two-node demo also b, or w for the witness.
        node: String,
        /// Demo directory.
        #[arg(long)]
        dir: PathBuf,
    },
}
