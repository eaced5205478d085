//! The commands and options of `gemel disk`.

use clap::Subcommand;

/// `gemel disk`
#[derive(Debug, Subcommand)]
pub enum DiskVerb {
    /// List the disks of the pool.
    List,
    /// Mark a disk as failed and take it out of service.
    ///
    /// If the pool cannot run without the disk, this requires --confirm and takes the pool offline. It also requires --confirm while another disk is failing.
    #[command(visible_alias = "remove")]
    Fail {
        /// Disk ID, path or slot, as shown by `gemel disk list`.
        disk: String,
        /// Node that has the disk; required if both nodes have a disk with that path.
        #[arg(long)]
        node: Option<String>,
        /// Repeat the DISK argument to fail the disk even if this takes the pool offline.
        #[arg(long, value_name = "DISK")]
        confirm: Option<String>,
    },
    /// Replace a failed or working disk with a new one.
    ///
    /// The old disk's data is rebuilt onto the new disk. A working disk stays in service until that is complete.
    Replace {
        /// Disk to replace: its ID, path or slot, as shown by `gemel disk list`.
        disk: String,
        /// Path of the new disk or of a spare on the node; may be the same as the path of a failed disk.
        #[arg(required_unless_present = "cancel")]
        path: Option<String>,
        /// Cancel the replacement of a working disk, and keep that disk.
        #[arg(long, conflicts_with_all = ["path", "force"])]
        cancel: bool,
        /// Use the new disk even if it contains data (destroys that data).
        #[arg(long)]
        force: bool,
        /// Node that has the disk; required if both nodes have a disk with that path or slot.
        #[arg(long)]
        node: Option<String>,
    },
    /// Add a disk in place of the failed or missing one (to add capacity, use `gemel pool expand`).
    Add {
        /// Path of the disk on the node.
        path: String,
        /// Use the disk even if it contains data (destroys that data).
        #[arg(long)]
        force: bool,
        /// Node name (default: the connected node).
        #[arg(long)]
        node: Option<String>,
    },
    /// Manage hot spares.
    #[command(subcommand)]
    Spare(SpareVerb),
    /// Show how to find a disk physically.
    Locate {
        /// Disk ID, path or slot, as shown by `gemel disk list`.
        disk: String,
        /// Node that has the disk; required if both nodes have a disk with that path or slot.
        #[arg(long)]
        node: Option<String>,
    },
}

/// `gemel disk spare`
#[derive(Debug, Subcommand)]
pub enum SpareVerb {
    /// Add a blank disk as a hot spare, which automatically replaces the next disk that fails.
    Add {
        /// Path of the disk on the node.
        path: String,
        /// Node name (default: the connected node).
        #[arg(long)]
        node: Option<String>,
    },
    /// Remove a hot spare.
    Remove {
        /// Path of the disk on the node.
        path: String,
        /// Node name (default: the connected node).
        #[arg(long)]
        node: Option<String>,
    },
}
