//! The commands and options of `gemel access`.

use std::path::PathBuf;

use clap::Subcommand;

/// `gemel access`
#[derive(Debug, Subcommand)]
pub enum AccessVerb {
    /// Allow an initiator to access a volume, or to read a snapshot.
    Allow {
        /// Volume name, or VOLUME@SNAPSHOT. A snapshot is exported read-only, with a target of its own.
        volume: String,
        /// iSCSI name of the initiator, 'group:NAME' for a host group, or '*' for all initiators.
        #[arg(value_name = "IQN")]
        initiator: String,
        /// Allow reading only. Without this option, an existing read-only entry becomes writable.
        #[arg(long)]
        read_only: bool,
    },
    /// Revoke access to a volume, and end the sessions that depended on it.
    Deny {
        /// Volume name, or VOLUME@SNAPSHOT.
        volume: String,
        /// iSCSI name of the initiator, 'group:NAME' or '*'.
        #[arg(value_name = "IQN")]
        initiator: String,
    },
    /// List the access rules.
    List {
        /// Show only this volume.
        volume: Option<String>,
    },
    /// Manage host groups (initiators that are granted access together).
    #[command(subcommand)]
    Group(GroupVerb),
    /// Manage the CHAP secrets of initiators.
    #[command(subcommand)]
    Chap(ChapVerb),
}

/// `gemel access group`
#[derive(Debug, Subcommand)]
pub enum GroupVerb {
    /// List the host groups, their initiators and the volumes they can access.
    List,
    /// Add initiators to a host group or remove them, creating the group if needed.
    ///
    /// Sessions of initiators that lose access to a volume are ended.
    Change {
        /// Host group name.
        name: String,
        /// iSCSI names of the initiators to add.
        #[arg(long, value_name = "IQN", num_args = 1..)]
        add: Vec<String>,
        /// iSCSI names of the initiators to remove.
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
    /// Set an initiator's CHAP secret, read from a file or standard input.
    Set {
        /// iSCSI name of the initiator.
        #[arg(value_name = "IQN")]
        initiator: String,
        /// CHAP user name of the initiator (default: its iSCSI name).
        #[arg(long)]
        user: Option<String>,
        /// File whose first line is the secret, 12 to 255 bytes (default: standard input).
        #[arg(long, value_name = "FILE")]
        secret_file: Option<PathBuf>,
        /// User name with which the target authenticates to the initiator (mutual CHAP).
        #[arg(long, requires = "mutual_secret_file")]
        mutual_user: Option<String>,
        /// File whose first line is the target's secret for mutual CHAP; it must differ from the initiator's.
        #[arg(long, value_name = "FILE", requires = "mutual_user")]
        mutual_secret_file: Option<PathBuf>,
    },
    /// Remove an initiator's CHAP secrets.
    Clear {
        /// iSCSI name of the initiator.
        #[arg(value_name = "IQN")]
        initiator: String,
    },
}
