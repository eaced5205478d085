//! The commands and options of `gemel volume`.

use clap::{Args, Subcommand};

use super::{Sector, sector, size};
use crate::image::{ExportArguments, ImportArguments};
use crate::restore::CloneArguments;
use crate::selection::HELP;

/// `gemel volume`
#[derive(Debug, Subcommand)]
pub enum VolumeVerb {
    /// Create a thin volume. It answers when hosts can use the volume.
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
        /// Whether its cold data is compressed (default: as `gemel cluster set --compress` says).
        #[arg(long, ignore_case = true, value_parser = ["on", "off"])]
        compress: Option<String>,
        /// A description, on one line.
        #[arg(long, value_name = "TEXT")]
        description: Option<String>,
        /// A label, by which lists can be filtered; may be repeated.
        #[arg(long, value_name = "KEY=VALUE", value_parser = label)]
        label: Vec<(String, String)>,
        /// Succeed if the volume already exists with this size, sector size and mirroring.
        #[arg(long)]
        if_not_exists: bool,
    },
    /// Create a volume from another volume or a snapshot, instantly and without copying data.
    Clone(CloneArguments),
    /// Make a clone independent, so that its origin can be deleted.
    ///
    /// The data that the clone shares with its origin is copied in the background and takes space. Hosts keep working,
    /// and the clone keeps its snapshots.
    #[command(visible_alias = "flatten")]
    Detach {
        /// Name of the clone.
        name: String,
        /// Wait until the clone is independent, and show the progress.
        #[arg(long)]
        wait: bool,
        /// Stop copying, and keep the origin.
        #[arg(long, conflicts_with = "wait")]
        cancel: bool,
    },
    /// Read a volume and its snapshots on both nodes, and compare the data.
    ///
    /// It runs in the background while hosts keep working. A local volume is only read. Unreadable data is repaired from the
    /// other node.
    Verify(crate::verify::VerifyArguments),
    /// Take over a disk of another array: usable at once, and copied in the background.
    Migrate(crate::migrate::MigrateArguments),
    /// Rename a volume. Its target name and WWID stay, so hosts are not affected.
    Rename {
        /// Volume name.
        name: String,
        /// New name.
        new_name: String,
    },
    /// Move a mirrored volume to the other node while it stays online.
    Move {
        #[arg(value_name = "NAME", required = true, help = HELP)]
        names: Vec<String>,
        /// Node to make primary.
        #[arg(long, value_name = "NODE")]
        to: String,
    },
    /// Move mirrored volumes so that both nodes have about the same load. Volumes with a home node stay.
    Rebalance {
        /// Only show the moves.
        #[arg(long)]
        dry_run: bool,
    },
    /// Set the home node of a mirrored volume.
    ///
    /// The volume moves back to its home node automatically, one minute after it is in sync again.
    Home {
        #[arg(help = HELP)]
        name: String,
        /// Home node, or 'none' to disable automatic failback.
        #[arg(value_name = "NODE")]
        node: String,
    },
    /// List volumes.
    List {
        /// Words that must all occur in the name, description, labels or WWID.
        search: Vec<String>,
        /// List only volumes with this label; may be repeated.
        #[arg(long, value_name = "KEY[=VALUE]", value_parser = |text: &str| label(text).or_else(|_| label_key(text)))]
        label: Vec<(String, String)>,
        /// List the deleted volumes that can still be restored.
        #[arg(long)]
        deleted: bool,
        /// List only volumes that have no snapshot schedule, retention window or replication.
        #[arg(long, conflicts_with = "deleted")]
        unprotected: bool,
    },
    /// Show the details of a volume.
    Show {
        /// Volume name, target name, or WWID as any host shows it.
        name: String,
    },
    /// Resize a volume while it stays online.
    Resize {
        /// Volume name.
        name: String,
        #[command(flatten)]
        size: SizeArguments,
        /// Allow shrinking (destroys all data beyond the new size).
        #[arg(long)]
        shrink: bool,
    },
    /// Set a volume's description, labels, limits, quota, tier policy, compression and protocol.
    #[command(group = clap::ArgGroup::new("what").required(true).multiple(true))]
    Set {
        #[arg(value_name = "NAME", required = true, help = HELP)]
        names: Vec<String>,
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
        /// Whether cold data is compressed. Overwriting compressed data needs new space in the pool.
        #[arg(long, group = "what", ignore_case = true, value_parser = ["on", "off"])]
        compress: Option<String>,
        /// Whether both nodes keep it, with its origins and clones. `off` deletes the copy on the node that does not serve it.
        #[arg(long, group = "what", ignore_case = true, value_parser = ["on", "off"])]
        #[arg(conflicts_with_all = ["iops", "bandwidth", "quota", "reserve", "tier", "compress", "protocol", "description", "label", "remove_label"])]
        mirror: Option<String>,
        #[command(flatten)]
        plan: crate::plan::PlanOptions,
        /// How hosts use it. If a host is connected with the other protocol, this needs --accept-loss.
        #[arg(long, group = "what", ignore_case = true, value_parser = ["iscsi", "nvme"])]
        protocol: Option<String>,
        /// A description, on one line; '' removes it.
        #[arg(long, group = "what", value_name = "TEXT")]
        description: Option<String>,
        /// A label to set; may be repeated.
        #[arg(long, group = "what", value_name = "KEY=VALUE", value_parser = label)]
        label: Vec<(String, String)>,
        /// A label to remove; may be repeated.
        #[arg(long, group = "what", value_name = "KEY", value_parser = label_key)]
        remove_label: Vec<(String, String)>,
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
    /// Delete a volume.
    ///
    /// It is kept for a day with its snapshots, unless its space is needed earlier. It is renamed if another volume takes its name.
    Delete {
        #[arg(value_name = "NAME", required = true, help = HELP)]
        names: Vec<String>,
        /// Delete even if initiators are logged in or hold a reservation.
        #[arg(long)]
        force: bool,
        /// Repeat the volume name, or the number of volumes, to skip the confirmation prompt on a terminal.
        #[arg(long, value_name = "VOLUME")]
        confirm: Option<String>,
        /// Free its space at once, so that it cannot be restored.
        #[arg(long)]
        purge: bool,
        /// Delete it although clones depend on it. Its space is freed after the last of them.
        #[arg(long)]
        deferred: bool,
    },
    /// Restore a deleted volume, with its snapshots and its access list.
    Undelete {
        #[arg(value_name = "NAME", required = true, help = HELP)]
        names: Vec<String>,
    },
    /// Free the space of a deleted volume and of its deleted clones at once. This cannot be undone.
    Purge {
        #[arg(value_name = "NAME", required = true, help = HELP)]
        names: Vec<String>,
        /// Repeat the volume name, or the number of volumes, to skip the confirmation prompt on a terminal.
        #[arg(long, value_name = "VOLUME")]
        confirm: Option<String>,
    },
}

/// The size for `gemel volume resize`, with or without `--size`.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct SizeArguments {
    /// New size, such as 20G, or the amount to add, such as +10G.
    #[arg(value_name = "SIZE", value_parser = new_size)]
    pub positional: Option<NewSize>,
    /// The same as SIZE.
    #[arg(long, value_parser = new_size)]
    pub size: Option<NewSize>,
}

/// A size, or an amount to add.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewSize {
    pub size_bytes: u64,
    pub add_bytes: u64,
}

fn new_size(text: &str) -> Result<NewSize, String> {
    match text.trim().strip_prefix('+').map(size).transpose()? {
        Some(0) => Err("the amount to add must not be zero".to_owned()),
        Some(add_bytes) => Ok(NewSize { size_bytes: 0, add_bytes }),
        None => Ok(NewSize { size_bytes: size(text)?, add_bytes: 0 }),
    }
}

pub(crate) fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("write a label as KEY=VALUE")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

/// A label with an empty value, which matches any value in a filter and removes the label otherwise.
fn label_key(text: &str) -> Result<(String, String), String> {
    Ok((text.trim().to_owned(), String::new()))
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
