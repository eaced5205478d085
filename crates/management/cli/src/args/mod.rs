//! The commands and options of the command line. Their doc comments are the help text.

mod access;
mod alert;
mod demo;
mod disk;
mod force;
mod node;
mod pool;
mod volume;

use std::path::PathBuf;

use clap::{Parser, Subcommand};

pub use self::access::{AccessVerb, ChapVerb, GroupVerb};
pub use self::alert::{AlertChannel, AlertOptions, AlertSeverity, AlertVerb, MailProtection};
pub use self::demo::{DemoArguments, DemoVerb};
pub use self::disk::{DiskVerb, SpareVerb};
pub use self::force::ForceVerb;
pub use self::node::{NodeVerb, Switch};
pub use self::pool::{ExpandArguments, PoolVerb};
pub use self::volume::VolumeVerb;
pub(crate) use self::volume::label;
use super::bench::BenchArguments;
use super::cluster::args::ClusterVerb;
use super::drill::DrillArguments;
use super::event::EventVerb;
use super::host::{HostVerb, ReservationVerb};
use super::initiator::{ApiArguments, InitiatorArguments};
use super::policy::PolicyVerb;
use super::remote::RemoteVerb;
use super::replication::ReplicationVerb;
use super::setup_args::SetupArguments;
use super::snapshot::{CloneVerb, SnapshotVerb};
use super::support::SupportVerb;
use super::top::TopArguments;
use super::user::UserVerb;

/// Administer a gemel storage array.
#[derive(Debug, Parser)]
#[command(
    name = "gemel",
    version,
    about,
    after_help = "Exit codes: 0 success, 64 usage error, 65 refused by the node, 69 node unreachable, \
                  74 local error. `gemel status` exits with 0 if healthy, 1 if degraded, 2 if down."
)]
#[command(disable_help_subcommand = true, subcommand_required = true, arg_required_else_help = true)]
pub struct Arguments {
    /// Nodes to connect to, as HOST or HOST:PORT; the first that responds is used. Use unix:PATH for a local socket.
    #[arg(
        long,
        global = true,
        value_name = "ENDPOINT,…",
        value_delimiter = ',',
        value_parser = |text: &str| Ok::<_, std::convert::Infallible>(text.trim().to_owned()),
        env = "GEMEL_CLUSTER",
        default_value = "127.0.0.1:3261"
    )]
    pub cluster: Vec<String>,
    /// Administrator identity file for connecting over the network, such as the admin.pem created by `gemel cluster
    /// init` (default: ~/.config/gemel/admin.pem, then /etc/gemel/admin.pem).
    #[arg(long, global = true, value_name = "FILE", env = "GEMEL_IDENTITY")]
    pub identity: Option<PathBuf>,
    /// Print JSON: one object, or one object per line for lists and streams.
    #[arg(long, global = true)]
    pub json: bool,
    /// Show what a command would do, and change nothing.
    #[arg(long, global = true)]
    pub dry_run: bool,
    /// Go ahead although the command loses something that it was not asked to destroy. Without this, it stops and names the loss.
    #[arg(long, global = true)]
    pub accept_loss: bool,
    /// The command to run.
    #[command(subcommand)]
    pub noun: Noun,
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub enum Noun {
    /// Show the health of the cluster, its problems, and how to fix them.
    Status {
        /// Show instead what would happen if these parts failed at once: node:NAME, room:NAME, disk:DISK, remote:NAME, witness or
        /// link. The exit code is that of the status afterwards.
        #[arg(long = "if", value_name = "PART", num_args = 1..)]
        failures: Vec<String>,
    },
    /// Check the cluster for Nagios, Icinga or Centreon, over the REST API.
    ///
    /// A viewer's token is enough. Exit codes: 0 ok, 1 warning, 2 critical or no node answers, 3 unknown.
    Check(crate::check::CheckArguments),
    /// Create, join and manage the cluster (two nodes and a witness).
    #[command(subcommand)]
    Cluster(ClusterVerb),
    /// Manage the nodes and the witness.
    #[command(subcommand)]
    Node(NodeVerb),
    /// Manage volumes.
    #[command(subcommand)]
    Volume(VolumeVerb),
    /// Manage snapshots, snapshot schedules and retention windows.
    #[command(subcommand)]
    Snapshot(SnapshotVerb),
    /// Clone volumes and snapshots.
    #[command(subcommand)]
    Clone(CloneVerb),
    /// Protect many volumes alike, with snapshots, a retention window and replication.
    #[command(subcommand)]
    Policy(PolicyVerb),
    /// Pair with other clusters, for replication to a third site.
    #[command(subcommand)]
    Remote(RemoteVerb),
    /// Replicate volumes to a remote, and recover from there.
    #[command(subcommand)]
    Replication(ReplicationVerb),
    /// Manage the disks of a pool.
    #[command(subcommand)]
    Disk(DiskVerb),
    /// Show, scrub and tune a node's storage pool.
    #[command(subcommand)]
    Pool(PoolVerb),
    /// Override the cluster's safety checks, as a last resort (can lose data).
    #[command(subcommand)]
    Force(ForceVerb),
    /// Control which initiators can access which volumes.
    #[command(subcommand)]
    Access(AccessVerb),
    /// Show the connected hosts and their paths.
    #[command(subcommand)]
    Host(HostVerb),
    /// Connect this Linux host, attach volumes, and check its settings (run as root).
    Initiator(InitiatorArguments),
    /// Send a request to the REST API, through whichever node answers.
    Api(ApiArguments),
    /// Show and clear reservations.
    #[command(subcommand)]
    Reservation(ReservationVerb),
    /// Show which volumes and hosts make the load.
    ///
    /// On a terminal, the page refreshes until Ctrl-C.
    Top(TopArguments),
    /// List, follow, pause, limit and cancel long work.
    #[command(subcommand)]
    Job(crate::job::JobVerb),
    /// Show the event log.
    #[command(subcommand)]
    Event(EventVerb),
    /// Manage alert recipients (email and webhooks).
    #[command(subcommand)]
    Alert(AlertVerb),
    /// Manage users of the console and the REST API.
    #[command(subcommand)]
    User(UserVerb),
    /// Collect diagnostic information.
    #[command(subcommand)]
    Support(SupportVerb),
    /// Test failover, and report how long host I/O paused.
    ///
    /// Moves a test volume between the nodes and puts each node into maintenance mode in turn, which moves all its
    /// mirrored volumes. With --stop or --kill, also stops or kills each node.
    Drill(DrillArguments),
    /// Measure performance over iSCSI, and report what limits it.
    ///
    /// An existing volume is only read. Without VOLUME, a temporary volume is created, filled, read, written and
    /// deleted. The load slows down other hosts while it runs.
    Bench(BenchArguments),
    /// Set up a new machine in a web browser (run as root).
    ///
    /// A wizard creates a new cluster or joins an existing one.
    Setup(SetupArguments),
    /// Print a shell completion script.
    Completions {
        /// Shell to generate the script for.
        shell: clap_complete::Shell,
    },
    /// Write the manual pages to a directory.
    #[command(hide = true)]
    Man {
        /// Output directory.
        directory: PathBuf,
    },
    /// Run a complete demo array on this machine.
    Demo(DemoArguments),
}

/// The word that stands for `value` on the command line, and in requests.
pub fn word(value: &impl clap::ValueEnum) -> String {
    value.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Parses a size such as 512M, 10G or 2T.
pub fn size(text: &str) -> Result<u64, String> {
    gemel_rpc::size::parse(text).map_err(|error| error.to_string())
}

/// The logical sector size, and the physical sector size reported to hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sector {
    /// 512 or 4096.
    pub bytes: u32,
    /// 512 or 4096.
    pub physical_bytes: u32,
}

impl Sector {
    /// Logical sectors of this size, on physical sectors of 4096 bytes.
    pub fn logical(bytes: u32) -> Self {
        Self { bytes, physical_bytes: 4096 }
    }
}

/// Parses a sector size.
pub fn sector(text: &str) -> Result<Sector, String> {
    match text {
        "512" | "512e" => Ok(Sector { bytes: 512, physical_bytes: 4096 }),
        "512n" => Ok(Sector { bytes: 512, physical_bytes: 512 }),
        "4096" | "4K" | "4k" => Ok(Sector { bytes: 4096, physical_bytes: 4096 }),
        _ => Err("the sector size must be 512 or 4096 bytes: use 512, 512n or 4096".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_grammar_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn unknown_and_incomplete_commands_are_rejected() {
        for words in [
            ["gemel", "clone", "list"],
            ["gemel", "cluster", "frobnicate"],
            ["gemel", "force", "primary"],
            ["gemel", "volume", "move"],
        ] {
            assert!(Arguments::try_parse_from(words).is_err(), "{words:?}");
        }
    }

    #[test]
    fn a_tier_policy_may_be_named_by_its_disks() {
        for (typed, name) in [("auto", "auto"), ("SSD", "fast"), ("flash", "fast"), ("hdd", "capacity")] {
            let parsed = Arguments::try_parse_from(["gemel", "volume", "set", "v", "--tier", typed]).unwrap();
            let Noun::Volume(VolumeVerb::Set { tier, .. }) = parsed.noun else { panic!() };
            assert_eq!(tier.as_ref().map(word).as_deref(), Some(name));
        }
        assert!(Arguments::try_parse_from(["gemel", "volume", "set", "v", "--tier", "tape"]).is_err());
    }

    #[test]
    fn a_pool_is_expanded_with_or_without_disks() {
        for (words, count) in [("gemel pool expand", 0), ("gemel pool expand /dev/x --fast /dev/y -y", 2)] {
            let parsed = Arguments::try_parse_from(words.split(' ')).unwrap();
            let Noun::Pool(PoolVerb::Expand(expand)) = parsed.noun else { panic!() };
            assert_eq!((expand.disks.len(), expand.fast, expand.yes), (count, count > 0, count > 0));
        }
    }

    #[test]
    fn a_new_size_is_absolute_or_added_with_or_without_its_option() {
        for (typed, sizes) in [
            ("+10G", (0, 10 << 30)),
            ("--size +1M", (0, 1 << 20)),
            ("--size 2G", (2 << 30, 0)),
            ("2G", (2 << 30, 0)),
        ] {
            let parsed =
                Arguments::try_parse_from(format!("gemel volume resize v {typed}").split(' ')).unwrap();
            let Noun::Volume(VolumeVerb::Resize { size, .. }) = parsed.noun else { panic!() };
            assert_eq!(
                size.size.or(size.positional).map(|size| (size.size_bytes, size.add_bytes)),
                Some(sizes)
            );
        }
        for typed in ["", " +0", " ++1G", " 1G --size 1G"] {
            assert!(
                Arguments::try_parse_from(format!("gemel volume resize v{typed}").split(' ')).is_err(),
                "{typed}"
            );
        }
    }

    #[test]
    fn options_may_stand_before_and_after_the_verb() {
        for words in ["gemel --json volume create v --size 10G", "gemel volume create v --size=10g --json"] {
            let parsed = Arguments::try_parse_from(words.split(' ')).unwrap();
            assert!(parsed.json);
            let Noun::Volume(VolumeVerb::Create { size, sector, .. }) = parsed.noun else { panic!() };
            assert_eq!((size, sector), (10 << 30, Sector { bytes: 512, physical_bytes: 4096 }));
        }
    }
}
