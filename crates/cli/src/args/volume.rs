//! The commands and options of `gemel volume`.

use clap::Subcommand;

use super::{Sector, sector, size};
use crate::image::{ExportArguments, ImportArguments};
use crate::snapshot::CloneArguments;

/// `gemel volume`
#[derive(Debug, Subcommand)]
pub enum VolumeVerb {
    /// Create a thin volume.
    Create {
        /// Volume name; it becomes part of the target's iSCSI name.
        name: String,
        /// Volume size, such as 512M, 10G or 2T.
        #[arg(long, value_parser = size)]
        size: u64,
        /// Sector size in bytes: 512 (with 4096-byte physical sectors), 512n (512-byte physical sectors, for hosts that
        /// reject or mishandle larger ones) or 4096.
        #[arg(long, default_value = "512", value_parser = sector)]
        sector: Sector,
        /// Create the volume on the connected node only, without a mirror.
        #[arg(long)]
        local: bool,
        /// Initial primary node (default: the node that serves fewer volumes).
        #[arg(long, value_name = "NODE")]
        primary: Option<String>,
        /// Tier policy, for pools that have a fast tier (default: auto).
        #[arg(long, ignore_case = true)]
        tier: Option<Tier>,
    },
    /// Create a volume from another volume or a snapshot, instantly and without copying data.
    Clone(CloneArguments),
    /// Move a mirrored volume to the other node while it stays online.
    Move {
        /// Volume name.
        name: String,
        /// Node to make primary.
        #[arg(long, value_name = "NODE")]
        to: String,
    },
    /// Set the home node of a mirrored volume.
    ///
    /// The volume moves back to its home node automatically, one minute after it is in sync again.
    Home {
        /// Volume name.
        name: String,
        /// Home node, or 'none' to disable automatic failback.
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// List all volumes.
    List,
    /// Show the details of a volume.
    Show {
        /// Volume name.
        name: String,
    },
    /// Resize a volume while it stays online.
    Resize {
        /// Volume name.
        name: String,
        /// New size, such as 20G.
        #[arg(long, value_parser = size)]
        size: u64,
        /// Allow shrinking (destroys all data beyond the new size).
        #[arg(long)]
        shrink: bool,
    },
    /// Set a volume's limits, quota and tier policy.
    #[command(group = clap::ArgGroup::new("what").required(true).multiple(true))]
    Set {
        /// Volume name.
        name: String,
        /// Maximum I/O operations per second; 0 for no limit.
        #[arg(long, group = "what")]
        iops: Option<u64>,
        /// Maximum bytes per second, such as 100M; 0 for no limit.
        #[arg(long, group = "what", value_parser = size)]
        bandwidth: Option<u64>,
        /// Maximum space used by the volume and its snapshots, such as 200G; 0 for no limit.
        #[arg(long, group = "what", value_parser = size)]
        quota: Option<u64>,
        /// Pool space reserved for the volume, which other volumes cannot use; 0 for none.
        #[arg(long, group = "what", value_parser = size)]
        reserve: Option<u64>,
        /// Tier policy, for pools that have a fast tier.
        #[arg(long, group = "what", ignore_case = true)]
        tier: Option<Tier>,
    },
    /// Export a volume or snapshot to an image file, in full or incrementally.
    Export(ExportArguments),
    /// Import a raw, qcow2, VMDK, VHD, VHDX, VDI or OVA image into a new or existing volume.
    ///
    /// If the import fails, nothing is changed (except with --in-place).
    Import(ImportArguments),
    /// Recover volumes that exist in a pool but are unknown to the cluster.
    ///
    /// Use this after a state directory has been lost, for example.
    Adopt {
        /// Volume name, as listed by `gemel status` (default: all such volumes).
        name: Option<String>,
        /// New name, if the original name is already in use.
        #[arg(long = "as", value_name = "NAME", requires = "name")]
        new_name: Option<String>,
        /// Volume size, if the pool does not record it.
        #[arg(long, value_parser = size, requires = "name")]
        size: Option<u64>,
        /// Node whose pool contains the volumes (default: the connected node).
        #[arg(long)]
        node: Option<String>,
    },
    /// Delete a volume and all its data.
    Delete {
        /// Volume name.
        name: String,
        /// Delete even if initiators are logged in or hold a reservation.
        #[arg(long)]
        force: bool,
        /// Repeat the volume name to skip the confirmation prompt on a terminal.
        #[arg(long, value_name = "VOLUME")]
        confirm: Option<String>,
    },
}

/// A volume's tier policy.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Tier {
    /// Move data between the tiers according to its use.
    Auto,
    /// Keep the data on the fast tier (also: ssd, flash).
    #[value(aliases = ["ssd", "flash"])]
    Fast,
    /// Keep the data off the fast tier (also: hdd).
    #[value(alias = "hdd")]
    Capacity,
}

impl Tier {
    /// Its name in a request.
    pub fn name(self) -> &'static str {
        match self {
            Self::Auto => "auto",
            Self::Fast => "fast",
            Self::Capacity => "capacity",
        }
    }
}
