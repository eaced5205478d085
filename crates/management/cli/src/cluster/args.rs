//! The commands and options of `gemel cluster`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Subcommand};

use gemel_cluster::name::{ClusterName, NodeName, RoomName};
pub use gemel_node::member_addresses::{MemberAddress, MemberArgument};

/// `gemel cluster`
#[derive(Debug, Subcommand)]
pub enum ClusterVerb {
    /// Create a cluster (run on its first node).
    ///
    /// Generates the keys, the configuration file, and a join token for each of the other machines.
    Init(InitArguments),
    /// Join a cluster with a join token (run on the second node or the witness).
    Join(JoinArguments),
    /// Make a single node the first node of a pair, and print the join tokens.
    ///
    /// The service restarts once. Volumes stay local until `gemel volume set --mirror on`.
    Pair(super::pair::PairArguments),
    /// Replace the certificate authority and the keys of all members, while hosts go on.
    RotateCa(super::rotation::RotateArguments),
    /// Give this member new keys after it was removed or has missed `gemel cluster rotate-ca`. Its data and settings stay.
    Rejoin(super::rotation::RejoinArguments),
    /// Create a new join token for the other node or the witness.
    ///
    /// Use this if the token was lost or has expired, or to replace the machine.
    Token {
        /// Name of the node or witness.
        name: NodeName,
        /// Token lifetime, such as 30min or 2h.
        #[arg(long, default_value = "24h", value_parser = gemel_rpc::time::parse_duration)]
        valid: Duration,
    },
    /// Manage the identity files that administrators use to connect from other machines.
    #[command(subcommand)]
    Administrator(AdministratorVerb),
    /// Back up the cluster configuration to a file.
    ///
    /// The backup contains members, volume definitions, access lists, secrets and keys, but no volume data.
    Backup {
        /// File to create, or `-` for standard output. Protect it like a private key.
        file: PathBuf,
    },
    /// Recreate a cluster from a backup after both nodes have lost their state directories.
    ///
    /// Volumes keep their data if a pool has survived; otherwise they start empty.
    Restore(RestoreArguments),
    /// Remove a node or witness that is permanently lost.
    ///
    /// The member loses its vote and its certificate is revoked. A replacement machine can join later with a new token.
    Remove {
        /// Name of the node or witness.
        name: String,
    },
    /// Shut down both nodes cleanly.
    ///
    /// Afterwards, either node and the witness can bring all mirrored volumes back online. The witness keeps running.
    Shutdown {
        /// Shut down even if a volume is not in sync or a node is unreachable. Only the node with the current data can
        /// then bring that volume online.
        #[arg(long)]
        force: bool,
    },
    /// Show the members, the leader and the state of the links.
    Show,
    /// Change cluster-wide settings; omitted settings stay unchanged.
    Set {
        /// Maximum resync rate of a node in bytes per second, for all volumes together, such as 200M; 0 for no limit.
        #[arg(long, value_name = "SIZE", value_parser = crate::args::size)]
        resync_limit: Option<u64>,
        /// Pool usage at which hosts and administrators are warned.
        #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=99))]
        space_warning: Option<u32>,
        /// Pool usage at which the warning becomes an error; a value below the warning threshold is treated as equal to
        /// it.
        #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..=99))]
        space_error: Option<u32>,
        /// Whether mirrored volumes that are out of sync must still fit the other node's pool. With `off` they may outgrow
        /// it, and then stay without redundancy until that pool is expanded.
        #[arg(long, value_parser = ["on", "off"])]
        resync_reserve: Option<String>,
        /// Whether volumes are spread over both nodes again, by load, a minute after a node is back and in sync.
        #[arg(long, value_parser = ["on", "off"])]
        rebalance: Option<String>,
        /// Whether new volumes are compressed. Existing ones keep their setting.
        #[arg(long, ignore_case = true, value_parser = ["on", "off"])]
        compress: Option<String>,
    },
    /// Upgrade the witness and the nodes one by one, while hosts keep working.
    ///
    /// It stops at the first doubt. The same command then continues with the members that have an older version.
    Upgrade(crate::upgrade::UpgradeArguments),
}

/// `gemel cluster administrator`
#[derive(Debug, Subcommand)]
pub enum AdministratorVerb {
    /// Create an identity file, like `admin.pem`, for an administrator.
    Add {
        /// Administrator name: lowercase letters, digits and hyphens.
        name: String,
        /// File to create, or `-` for standard output. Protect it like a private key.
        file: PathBuf,
    },
    /// Permanently revoke all identity files of an administrator.
    ///
    /// Use this when a file has been lost or an administrator has left. The identity created by `gemel cluster init` is
    /// named admin.
    Revoke {
        /// Administrator name.
        name: String,
    },
}

/// `gemel cluster init`
#[derive(Debug, Args)]
pub struct InitArguments {
    /// Cluster name; it becomes part of every volume's iSCSI name.
    // Not named `cluster`, which is a global option.
    #[arg(value_name = "CLUSTER")]
    pub cluster_name: ClusterName,
    /// Name of this node.
    #[arg(long)]
    pub name: NodeName,
    /// IP address at which the other machines reach this node; repeat for a second link.
    #[arg(long, value_name = "IP[:PORT]", required_unless_present = "single")]
    pub address: Vec<MemberAddress>,
    /// Name and addresses of the other node.
    #[arg(long, value_name = "NAME=IP[:PORT][,IP[:PORT]]", required_unless_present = "single")]
    pub peer: Option<MemberArgument>,
    /// Name and addresses of the witness.
    #[arg(long, value_name = "NAME=IP[:PORT][,IP[:PORT]]", required_unless_present = "single")]
    pub witness: Option<MemberArgument>,
    /// Room in which a member is located, such as 'b=Building B, basement'; repeat for each member.
    #[arg(long, value_name = "NAME=ROOM")]
    pub room: Vec<RoomArgument>,
    /// Create a single node without mirroring. `gemel cluster pair` makes it a pair later.
    #[arg(long, conflicts_with_all = ["address", "peer", "witness", "room"])]
    pub single: bool,
    /// Compress the cold data of new volumes, unless they are created with `--compress off`.
    #[arg(long)]
    pub compress: bool,
    /// Disks, addresses and paths of this machine.
    #[command(flatten)]
    pub local: LocalArguments,
}

/// `gemel cluster join`
#[derive(Debug, Args)]
pub struct JoinArguments {
    /// Join token printed by `gemel cluster init` or `gemel cluster token`; `-` reads it from standard input.
    pub token: String,
    /// Fail unless the token is for the witness.
    #[arg(long)]
    pub witness: bool,
    /// Disks, addresses and paths of this machine.
    #[command(flatten)]
    pub local: LocalArguments,
}

/// `gemel cluster restore`
#[derive(Debug, Args)]
pub struct RestoreArguments {
    /// Backup file created by `gemel cluster backup`.
    pub file: PathBuf,
    /// Name of the node to restore on this machine. The machine must have that node's addresses.
    #[arg(long)]
    pub name: NodeName,
    /// Disks, addresses and paths of this machine.
    #[command(flatten)]
    pub local: LocalArguments,
}

/// The options that are specific to this machine.
#[derive(Clone, Debug, Default, Args)]
pub struct LocalArguments {
    /// Disk for the pool, by a persistent name (/dev/disk/by-id/…); repeat for each disk.
    #[arg(long, value_name = "PATH")]
    pub disk: Vec<PathBuf>,
    /// Disk for the pool's fast tier; repeat for each disk.
    #[arg(long, value_name = "PATH", requires = "disk")]
    pub fast_disk: Vec<PathBuf>,
    /// Parity disks of the pool (default: 2 from eight disks or 8 TB a disk, otherwise 1).
    #[arg(long, requires = "disk", value_parser = clap::value_parser!(u8).range(1..=2))]
    pub parity: Option<u8>,
    /// Encrypt the pool with this key file, which `gemeld key new` creates.
    #[arg(long, value_name = "PATH", requires = "disk")]
    pub key_file: Option<PathBuf>,
    /// The spare disks that the wizard adds once the node runs.
    #[arg(skip)]
    pub spare: Vec<PathBuf>,
    /// iSCSI portal to listen on; repeat for each portal (default: port 3260 on all addresses).
    #[arg(long, value_name = "IP:PORT")]
    pub portal: Vec<SocketAddr>,
    /// Address and port of the console (default: 127.0.0.1:3262, local access only).
    #[arg(long, value_name = "IP:PORT")]
    pub console: Option<SocketAddr>,
    /// Store all files in this directory instead of /etc/gemel, /var/lib/gemel and /run/gemel.
    #[arg(long)]
    pub dir: Option<PathBuf>,
    /// Unix socket for local management.
    #[arg(long, value_name = "PATH")]
    pub socket: Option<PathBuf>,
}

/// A member and its room.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoomArgument {
    /// The member's name.
    pub member: NodeName,
    /// The room.
    pub room: RoomName,
}

impl FromStr for RoomArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (member, room) = text.split_once('=').ok_or("expected NAME=ROOM")?;
        let member = member.parse::<NodeName>().map_err(|error| error.to_string())?;
        let room = room.parse::<RoomName>().map_err(|error| error.to_string())?;
        Ok(Self { member, room })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rooms_of_members() {
        let argument: RoomArgument = "b=Building B, door = 3".parse().unwrap();
        assert_eq!((argument.member.as_str(), argument.room.as_str()), ("b", "Building B, door = 3"));
        for bad in ["b", "b=", "=attic", "B=attic", "b=at\ntic"] {
            assert!(bad.parse::<RoomArgument>().is_err(), "{bad}");
        }
    }

    #[test]
    fn seats_and_addresses() {
        let seat: MemberArgument = "b=192.0.2.2,[2001:db8::2]:5000".parse().unwrap();
        assert_eq!(seat.name.as_str(), "b");
        let shown: Vec<_> = seat.addresses.iter().map(|address| address.0.to_string()).collect();
        assert_eq!(shown, ["192.0.2.2:3261", "[2001:db8::2]:5000"]);
        for bad in [
            "b",
            "b=",
            "=192.0.2.1",
            "B=192.0.2.1",
            "b=host",
            "b=0.0.0.0",
            "b=192.0.2.1:0",
            "b=1.2.3.4:65534",
        ] {
            assert!(bad.parse::<MemberArgument>().is_err(), "{bad}");
        }
    }
}
