//! The commands and options of `gemel access`.

use std::path::PathBuf;

use clap::Subcommand;

/// `gemel access`
#[derive(Debug, Subcommand)]
pub enum AccessVerb {
    /// Allow an initiator to access a volume, or to read a snapshot.
    Allow {
        /// Volume names, label:KEY=VALUE, or VOLUME@SNAPSHOT. A snapshot is exported read-only, with a target of its own.
        volume: String,
        /// 'host:NAME', 'group:NAME', the iSCSI name of an initiator, or '*' for all initiators.
        #[arg(value_name = "IQN")]
        initiator: String,
        /// Allow reading only.
        #[arg(long)]
        read_only: bool,
        /// Allow writing, also to an initiator that may only read so far. By default, an existing entry keeps its mode.
        #[arg(long, conflicts_with = "read_only")]
        read_write: bool,
        /// Present the volume in the target of the host or group, as this LUN. 'none' goes back to the volume's own target.
        #[arg(long, value_name = "auto|N|none")]
        lun: Option<String>,
        /// Take a LUN that hosts may still know as another volume. Remove the old disk on every host first. Also map a volume
        /// that an NVMe host has in another subsystem.
        #[arg(long, requires = "lun")]
        force: bool,
    },
    /// Revoke access to a volume, and end the sessions that depended on it.
    Deny {
        /// Volume names, label:KEY=VALUE, or VOLUME@SNAPSHOT.
        volume: String,
        /// 'host:NAME', 'group:NAME', the iSCSI name of an initiator, or '*'.
        #[arg(value_name = "IQN")]
        initiator: String,
        /// Every host has removed the disk, so its LUN may be given to another volume. Ignored for NVMe hosts.
        #[arg(long)]
        release_lun: bool,
    },
    /// List the access rules.
    List {
        /// Show only this volume.
        volume: Option<String>,
    },
    /// Manage host groups (hosts that are granted access together).
    #[command(subcommand)]
    Group(GroupVerb),
    /// Manage the CHAP secrets of initiators, hosts and groups.
    #[command(subcommand)]
    Chap(ChapVerb),
}

/// `gemel access group`
#[derive(Debug, Subcommand)]
pub enum GroupVerb {
    /// List the host groups, their initiators and the volumes they can access.
    List,
    /// Add hosts or initiators to a group or remove them, creating the group if needed.
    ///
    /// Sessions of initiators that lose access to a volume are ended.
    Change {
        /// Host group name.
        name: String,
        /// Members to add: 'host:NAME', or iSCSI names.
        #[arg(long, value_name = "IQN", num_args = 1..)]
        add: Vec<String>,
        /// Members to remove.
        #[arg(long, value_name = "IQN", num_args = 1..)]
        remove: Vec<String>,
    },
    /// Remove a host group that is not on any volume's access list.
    Remove {
        /// Host group name.
        name: String,
    },
}

/// `gemel access chap`
#[derive(Debug, Subcommand)]
pub enum ChapVerb {
    /// Set a CHAP secret, read from a file or standard input.
    ///
    /// An initiator uses its own secret, else its host's, else its group's. For an NVMe host, the secret is a key from
    /// `nvme gen-dhchap-key`. A connected host may use its former secret until it uses the new one on every path.
    Set {
        /// iSCSI name of the initiator, 'host:NAME' or 'group:NAME'.
        #[arg(value_name = "IQN")]
        initiator: String,
        /// CHAP user name of the initiator (default: the present one, else its iSCSI name, or the name of the host or group).
        #[arg(long)]
        user: Option<String>,
        /// File whose first line is the secret, 12 to 255 bytes (default: standard input).
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
        /// User name with which the target authenticates to the initiator (mutual CHAP; default: the present one, else gemel).
        #[arg(long, requires = "mutual_secret_file")]
        mutual_user: Option<String>,
        /// File whose first line is the target's secret for mutual CHAP; it must differ from the initiator's.
        #[arg(long, value_name = "FILE")]
        mutual_secret_file: Option<PathBuf>,
        /// End mutual CHAP. Otherwise its secret stays until you give another.
        #[arg(long, conflicts_with = "mutual_secret_file")]
        no_mutual: bool,
    },
    /// Remove CHAP secrets.
    Clear {
        /// iSCSI name of the initiator, 'host:NAME' or 'group:NAME'.
        #[arg(value_name = "IQN")]
        initiator: String,
        /// Keep the present secrets, and revoke only those that they have replaced.
        #[arg(long)]
        former: bool,
    },
}
