//! The configuration of `gemeld`: `/etc/gemel/gemeld.toml`.
//!
//! Values are validated during parsing, so errors name the line and the daemon can start from any [`Config`].
//! `deploy/gemeld.toml` documents each key, and a test parses it.

mod fast_disks;
pub mod floating;
mod protocols;
pub mod replication;
pub mod shared;
pub mod snapshots;
pub mod timeouts;
pub mod ups;
mod values;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;

use crate::config::floating::FloatingConfig;
use crate::config::replication::ReplicationConfig;
use crate::config::snapshots::SnapshotsConfig;
use crate::config::timeouts::TimeoutsConfig;
use crate::config::ups::UpsConfig;
use crate::ldap::LdapConfig;
use crate::syslog::Receiver;
use gemel_cluster::name::{ClusterName, NodeName};
use gemel_cluster::quorum::SeatKind;
use gemel_peer::settings::PeerSettings;
pub use gemel_service::config::ConfigError;
use gemel_service::config::ConfigFile;

pub use protocols::{IscsiConfig, NvmeConfig};
pub use values::{Bounded, ByteSize};

/// Default path of the configuration file.
pub const DEFAULT_PATH: &str = "/etc/gemel/gemeld.toml";

/// The whole configuration.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Config {
    pub node: NodeName,
    /// Name of the cluster. It is part of every target's iSCSI name.
    pub cluster: ClusterName,
    /// Directory for the node's own state: volumes, access lists, reservations and events. Must not be in the pool.
    #[serde(default = "default_state_dir")]
    pub state_dir: PathBuf,
    /// Threads that move data. With 1, one thread does everything. With more, one further thread orders their work.
    #[serde(default = "default_io_threads")]
    pub io_threads: Bounded<1, 64>,
    /// Disks and memory of the pool.
    pub pool: PoolConfig,
    /// The other node and the witness. Absent on a single node.
    pub pair: Option<PeerSettings>,
    /// Mirroring and failover timeouts.
    #[serde(default)]
    pub timeouts: TimeoutsConfig,
    /// The iSCSI target.
    #[serde(default)]
    pub iscsi: IscsiConfig,
    /// The NVMe/TCP target.
    #[serde(default)]
    pub nvme: NvmeConfig,
    /// The management service.
    #[serde(default)]
    pub management: ManagementConfig,
    /// Console and metrics.
    #[serde(default)]
    pub console: ConsoleConfig,
    /// The event log.
    #[serde(default)]
    pub events: EventsConfig,
    /// Shutdown behaviour.
    #[serde(default)]
    pub shutdown: ShutdownConfig,
    /// Floating addresses, for hosts without multipath.
    pub floating: Option<FloatingConfig>,
    /// Commands before and after snapshots.
    #[serde(default)]
    pub snapshots: SnapshotsConfig,
    /// Replication from remote clusters.
    #[serde(default)]
    pub replication: ReplicationConfig,
    /// The UPS of this node's room.
    pub ups: Option<UpsConfig>,
    /// The LDAP directory whose users may sign in to the console.
    pub ldap: Option<LdapConfig>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PoolConfig {
    /// Block devices or files.
    pub disks: Vec<PathBuf>,
    /// SSDs that become the fast tier when the pool is formatted: none, or 2 to 8.
    #[serde(default)]
    pub fast_disks: Vec<PathBuf>,
    /// The parity disks of each tier when the pool is formatted. `None` is [`crate::parity::default_for`] the disks.
    pub parity: Option<Bounded<1, 2>>,
    /// The key file for disk encryption. Without it, new disks are unencrypted.
    pub key_file: Option<PathBuf>,
    /// The disk I/O engine.
    #[serde(default)]
    pub engine: EngineChoice,
    /// How long the data plane polls for completions before it sleeps while I/O is in flight, in microseconds. 0
    /// disables polling.
    #[serde(default = "Bounded::of::<100>")]
    pub spin_us: Bounded<0, 1000>,
    /// Usage at which hosts are warned, in percent. Applies to this pool, the other node's pool and the volume's quota.
    #[serde(default = "Bounded::of::<80>")]
    pub soft_threshold_percent: Bounded<1, 99>,
    /// Discards free segments on the disks.
    #[serde(default)]
    pub discard: bool,
    /// Days between automatic scrubs. 0 disables them.
    #[serde(default = "Bounded::of::<7>")]
    pub scrub_interval_days: Bounded<0, 365>,
    /// Replaces a failing disk with a spare, provided that all other disks are healthy.
    #[serde(default = "default_true")]
    pub retire_failing_disks: bool,
    /// Defragments the pool while the write load is low.
    #[serde(default = "default_true")]
    pub defragment: bool,
    /// Memory for the block map. With `None`, its cache follows the machine's memory.
    pub map_memory: Option<ByteSize>,
    /// Memory for the read cache. `None` follows the machine's memory.
    pub cache_memory: Option<ByteSize>,
    /// How long startup waits for missing pool disks.
    #[serde(default = "Bounded::of::<60>")]
    pub wait_for_disks_s: Bounded<0, 3600>,
    /// How long writes wait for an unresponsive disk before it is marked failed.
    #[serde(default = "Bounded::of::<20>")]
    pub disk_timeout_s: Bounded<5, 600>,
}

impl PoolConfig {
    /// The configured disks of both tiers.
    pub fn all_disks(&self) -> Vec<PathBuf> {
        [&self.disks[..], &self.fast_disks].concat()
    }

    /// Whether double parity is asked for.
    pub fn has_double_parity(&self) -> bool {
        self.parity.is_some_and(|parity| parity.get() == 2)
    }

    /// The memory for the map that the pool's capacity depends on, whatever the machine has.
    pub fn map_memory_bytes(&self) -> u64 {
        self.map_memory.map_or(gemel_store_api::pool::DEFAULT_MAP_MEMORY_BYTES, |size| size.0)
    }
}

/// The disk I/O engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EngineChoice {
    /// io_uring if the kernel permits it, otherwise threads.
    #[default]
    Auto,
    /// io_uring, or refuse to start.
    IoUring,
    /// A small pool of threads.
    Threads,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ManagementConfig {
    /// Unix socket of the gRPC service, for the local administrator.
    pub socket: PathBuf,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ConsoleConfig {
    /// Addresses and ports of the console, the REST API and `/metrics`. An empty list disables them.
    pub listen: Vec<SocketAddr>,
    /// Whether to use TLS.
    pub tls: bool,
    /// The site's certificate chain, as PEM. If absent, the node generates its own certificate.
    pub certificate: Option<PathBuf>,
    /// The certificate's private key.
    pub key: Option<PathBuf>,
    /// Who may read `/metrics` and `/health` without signing in.
    pub open_metrics: OpenMetrics,
}

/// Who may read `/metrics` and `/health` without signing in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OpenMetrics {
    /// Clients on this machine.
    Local,
    /// Any client that can reach the port.
    Everyone,
    Nobody,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct EventsConfig {
    /// Number of events to keep.
    pub keep: Bounded<100, 1_000_000>,
    /// Syslog servers that also receive the events.
    pub syslog: Vec<Receiver>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct ShutdownConfig {
    /// How long initiators get to log out, and commands to complete, before connections are closed.
    pub drain_timeout_ms: Bounded<0, 60_000>,
}

impl Default for ManagementConfig {
    fn default() -> Self {
        Self { socket: PathBuf::from(gemel_rpc::MANAGEMENT_SOCKET) }
    }
}

impl Default for ConsoleConfig {
    fn default() -> Self {
        Self {
            listen: vec![SocketAddr::from(([127, 0, 0, 1], 3262))],
            tls: true,
            certificate: None,
            key: None,
            open_metrics: OpenMetrics::Local,
        }
    }
}

impl Default for EventsConfig {
    fn default() -> Self {
        Self { keep: Bounded::new(10_000), syslog: Vec::new() }
    }
}

impl Default for ShutdownConfig {
    fn default() -> Self {
        Self { drain_timeout_ms: Bounded::new(700) }
    }
}

fn default_state_dir() -> PathBuf {
    PathBuf::from("/var/lib/gemel")
}

fn default_true() -> bool {
    true
}

/// Leaves one core for the ordering thread, and from four cores on one for everything else.
fn default_io_threads() -> Bounded<1, 64> {
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    Bounded::new(if cores <= 3 { cores.saturating_sub(1).max(1) } else { (cores - 2).min(16) })
}

impl Config {
    /// Reads and validates the file at `path`.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        let text = gemel_service::config::read(path)?;
        // Sections that need a pair are valid only together with the saved one.
        let keys = text.parse::<toml::Table>().ok().filter(|keys| !keys.contains_key("pair"));
        let Some(keys) = keys else { return Self::parse(path, &text) };
        let state_dir =
            keys.get("state_dir").and_then(toml::Value::as_str).map_or_else(default_state_dir, PathBuf::from);
        let unreadable = |error: std::io::Error| ConfigError::Conflict {
            path: crate::pairing::section_path(&state_dir),
            reason: error.to_string(),
        };
        match crate::pairing::saved_section(&state_dir).map_err(unreadable)? {
            Some(section) => Self::parse(path, &format!("{text}\n{section}")),
            None => Self::parse(path, &text),
        }
    }

    /// Parses and validates `text`. `path` is used in error messages.
    pub fn parse(path: &Path, text: &str) -> Result<Self, ConfigError> {
        let config: Self = gemel_service::config::parse(path, text)?;
        if let Some(reason) = fast_disks::conflict(text) {
            return Err(ConfigError::Conflict { path: path.to_owned(), reason });
        }
        Ok(config)
    }

    /// The floating addresses, for hosts without multipath.
    pub fn floating_addresses(&self) -> Vec<IpAddr> {
        let addresses = self.floating.iter().flat_map(|floating| &floating.addresses);
        addresses.map(|address| address.ip).collect()
    }

    /// The iSCSI login timeout.
    pub fn login_timeout(&self) -> Duration {
        Duration::from_secs(self.iscsi.login_timeout_s.get())
    }

    /// How long a shutdown waits for initiators and commands.
    pub fn drain_timeout(&self) -> Duration {
        Duration::from_millis(self.shutdown.drain_timeout_ms.get())
    }
}

impl ConfigFile for Config {
    fn conflict(&self) -> Option<String> {
        if self.pool.disks.is_empty() {
            return Some("pool.disks is empty: list the disks of the pool".to_owned());
        }
        if self.iscsi.portals.is_empty() {
            return Some("iscsi.portals is empty: specify at least one ADDRESS:PORT".to_owned());
        }
        if self.iscsi.redirecting_portals.is_empty() != self.iscsi.redirect_to.is_none() {
            return Some(
                "iscsi.redirecting_portals and iscsi.redirect_to must be set together: the portals that redirect \
                 logins, and the portal that they redirect to"
                    .to_owned(),
            );
        }
        if let Some(reason) = self.timeouts.conflict() {
            return Some(reason);
        }
        let console = &self.console;
        if console.certificate.is_some() != console.key.is_some() {
            return Some("console.certificate and console.key must be set together".to_owned());
        }
        if console.certificate.is_some() && !console.tls {
            return Some("console.certificate cannot be used with console.tls = false".to_owned());
        }
        if self.floating.is_some() && self.pair.is_none() {
            return Some("floating: floating addresses require a pair; this is a single node".to_owned());
        }
        if !self.management.socket.is_absolute() {
            return Some("management.socket is not an absolute path".to_owned());
        }
        if self.pool.key_file.as_ref().is_some_and(|path| !path.is_absolute()) {
            return Some("pool.key_file is not an absolute path".to_owned());
        }
        let disks = &self.pool.disks;
        if let Some(twice) = first_repeated(disks.iter()) {
            return Some(format!("pool.disks lists {} twice", twice.display()));
        }
        let conflict = self.pair.as_ref().and_then(|pair| pair.conflict(&self.node, SeatKind::Node));
        if let Some(reason) = conflict {
            return Some(format!("pair: {reason}"));
        }
        let portals = self.iscsi.portals.iter().chain(&self.nvme.portals);
        let mirror = self.pair.as_ref().map_or_else(Vec::new, PeerSettings::mirror_listen);
        let members = self.pair.iter().flat_map(|pair| &pair.listen);
        let others = self.console.listen.iter().chain(members).chain(&mirror);
        first_repeated(portals.chain(others).filter(|address| address.port() != 0))
            .map(|address| format!("listen address {address} is configured twice"))
    }
}

fn first_repeated<'a, T: Ord>(items: impl Iterator<Item = &'a T>) -> Option<&'a T> {
    let mut seen = std::collections::BTreeSet::new();
    items.into_iter().find(|item| !seen.insert(*item))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALLEST: &str = "node = \"a\"\ncluster = \"demo\"\n[pool]\ndisks = [\"/dev/x\", \"/dev/y\"]\n";

    fn parse(text: &str) -> Result<Config, String> {
        Config::parse(Path::new("gemeld.toml"), text).map_err(|error| error.to_string())
    }

    #[test]
    fn a_takeover_has_to_wait_longer_than_the_primary_does() {
        let with = |keys: &str| parse(&format!("{SMALLEST}[timeouts]\n{keys}"));
        let timeouts = with("replica_ms = 3000\ntakeover_ms = 4000").unwrap().timeouts.to_timeouts();
        assert_eq!((timeouts.replica.as_secs(), timeouts.primary.as_secs()), (3, 4));
        assert!(with("replica_ms = 3000").unwrap_err().contains("at least 3500"));
        assert!(with("replica_ms = 10").unwrap_err().contains("not between 500 and"));
    }

    #[test]
    fn the_documented_example_is_a_configuration_and_shows_the_delast_errors() {
        let shown = parse(include_str!("../../../../../deploy/gemeld.toml")).unwrap();
        let smallest = parse(SMALLEST).unwrap();
        assert_eq!(shown.state_dir, smallest.state_dir);
        assert_eq!(shown.io_threads, smallest.io_threads);
        assert!(shown.pool.map_memory.is_none());
        assert_eq!(shown.pool.spin_us, smallest.pool.spin_us);
        assert_eq!(shown.pool.soft_threshold_percent, smallest.pool.soft_threshold_percent);
        assert_eq!(shown.pool.scrub_interval_days, smallest.pool.scrub_interval_days);
        assert_eq!(shown.pool.engine, smallest.pool.engine);
        assert_eq!(shown.pool.discard, smallest.pool.discard);
        assert_eq!(shown.pool.fast_disks, smallest.pool.fast_disks);
        let text = |config: &Config| {
            let Config { iscsi, management, console, events, snapshots, .. } = config;
            format!("{iscsi:?}{management:?}{console:?}{events:?}{snapshots:?}")
        };
        assert_eq!(text(&shown), text(&smallest));
        assert_eq!(shown.shutdown.drain_timeout_ms, smallest.shutdown.drain_timeout_ms);
    }

    #[test]
    fn map_memory_is_automatic_only_if_it_is_not_set() {
        assert_eq!(parse(SMALLEST).unwrap().pool.map_memory, None);
        let set = parse(&format!("{SMALLEST}map_memory = \"512M\"\n")).unwrap();
        assert_eq!(set.pool.map_memory, Some(ByteSize(512 << 20)));
    }

    #[test]
    fn the_documented_keys_without_a_fixed_default_are_valid() {
        let example = include_str!("../../../../../deploy/gemeld.toml");
        let set =
            example.replace("# io_threads = ", "io_threads = ").replace("# map_memory = ", "map_memory = ");
        let config = parse(&set).unwrap();
        assert_eq!((config.io_threads.get(), config.pool.map_memory_bytes()), (4, 4 << 30));
    }

    #[test]
    fn the_documented_ldap_section_is_valid() {
        let example = include_str!("../../../../../deploy/gemeld.toml");
        let (single, rest) = example.split_once("# [ldap]\n").unwrap();
        let section = rest.lines().map_while(|line| line.strip_prefix('#')).map(str::trim_start);
        let lines = section.filter(|line| line.contains(" = ")).collect::<Vec<_>>();
        assert!(lines.len() >= 7, "{lines:?}");
        assert!(parse(&format!("{single}[ldap]\n{}\n", lines.join("\n"))).unwrap().ldap.is_some());
    }

    #[test]
    fn the_documented_pair_section_is_valid() {
        let example = include_str!("../../../../../deploy/gemeld.toml");
        let (single, pair) = example.split_once("# [pair]\n").unwrap();
        let pair = pair.lines().map(|line| line.strip_prefix("# ").unwrap_or(line.trim_start_matches('#')));
        let text = format!("{single}[pair]\n{}\n", pair.collect::<Vec<_>>().join("\n"));
        let config = parse(&text).unwrap().pair.unwrap();
        assert_eq!((config.peers.len(), config.listen.len()), (2, 1));
        let unsaid = PeerSettings { mirror_listen: Vec::new(), ..config.clone() };
        assert_eq!(config.mirror_listen, unsaid.mirror_listen(), "the default is shown");
        let unsaid = gemel_peer::settings::PeerAddress { mirror: Vec::new(), ..config.peers[0].clone() };
        assert_eq!(config.peers[0].mirror_addresses(), unsaid.mirror_addresses(), "the default is shown");
        let error = parse(&text.replace("192.0.2.1:3263", "192.0.2.1:3261")).unwrap_err();
        assert!(error.contains("192.0.2.1:3261 is configured twice"), "{error}");
        let error = parse(&text.replace("name = \"b\"", "name = \"a\"")).unwrap_err();
        assert!(error.contains("pair: two members have the same name"), "{error}");
    }

    #[test]
    fn the_documented_ups_section_is_valid_and_shows_the_delast_errors() {
        let example = include_str!("../../../../../deploy/gemeld.toml");
        let (_, ups) = example.split_once("# [ups]\n").unwrap();
        let lines = ups.lines().map_while(|line| line.strip_prefix('#')).map(str::trim_start);
        let ups = format!("[ups]\n{}\n", lines.collect::<Vec<_>>().join("\n"));
        let shown = parse(&format!("{SMALLEST}{ups}")).unwrap().ups.unwrap();
        let unsaid = format!("{SMALLEST}[ups]\nname = \"ups@localhost\"\n");
        let mut unsaid = parse(&unsaid).unwrap().ups.unwrap();
        unsaid.warn_hosts.clone_from(&shown.warn_hosts);
        assert_eq!(format!("{shown:?}"), format!("{unsaid:?}"));
        let error = parse(&format!("{SMALLEST}[ups]\nname = \"ups\"\n")).unwrap_err();
        assert!(error.contains("NAME@HOST"), "{error}");
    }

    #[test]
    fn an_error_names_the_line_and_what_is_wrong() {
        let cases = [
            (format!("{SMALLEST}colour = 1\n"), "line 5", "unknown field `colour`"),
            (SMALLEST.replace("\"a\"", "\"A b\""), "line 1", "node"),
            (SMALLEST.replace("cluster", "#"), "", "missing field `cluster`"),
            (format!("{SMALLEST}[iscsi]\nmemory = \"12Q\"\n"), "line 6", "12Q"),
            (format!("{SMALLEST}spin_us = 5000\n"), "line 5", "between 0 and 1000"),
            (format!("{SMALLEST}engine = \"fast\"\n"), "line 5", "`auto`, `io_uring`, `threads`"),
            (format!("{SMALLEST}[iscsi]\nportals = [\"here\"]\n"), "line 6", "socket address"),
            (
                format!("{SMALLEST}[management]\nlisten = [\"0.0.0.0:1\"]\n"),
                "line 6",
                "unknown field `listen`",
            ),
            (SMALLEST.replace("= \"a\"", "= "), "line 1", "line 1"),
        ];
        for (text, line, what) in cases {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(line) && error.contains(what), "{text}\n-> {error}");
        }
    }

    #[test]
    fn contradictions_are_refused() {
        let cases = [
            (SMALLEST.replace("/dev/y", "/dev/x"), "twice"),
            (SMALLEST.replace("\"/dev/x\", \"/dev/y\"", ""), "empty"),
            (format!("{SMALLEST}[console]\nlisten = [\"[::]:3260\"]\n"), "configured twice"),
            (format!("{SMALLEST}[management]\nsocket = \"gemeld.sock\"\n"), "absolute"),
            (format!("{SMALLEST}[console]\ncertificate = \"/x\"\n"), "must be set together"),
            (
                format!("{SMALLEST}[console]\ntls = false\ncertificate = \"/x\"\nkey = \"/y\"\n"),
                "cannot be used with",
            ),
            (format!("{SMALLEST}[iscsi]\nportals = []\n"), "iscsi.portals"),
        ];
        for (text, what) in cases {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(what), "{text}\n-> {error}");
        }
    }
}
