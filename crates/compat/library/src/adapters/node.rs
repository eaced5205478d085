//! A node's state directory, clock, peers and snapshot commands, with errors as text.

use std::path::Path;
use std::sync::Arc;

use tonic::Status;
use tonic::transport::Channel;

use crate::cluster::name::NodeName;
use crate::convert::{adapt, convert, wraps};
use crate::daemon::config::snapshots::SnapshotsConfig;
use crate::daemon::event_log::{EventLog, EventReporter, EventWriter};
use crate::daemon::snapshot_commands::SnapshotContext;
use crate::daemon::state_directory::StateError;
use crate::peer::settings::PeerSettings;
use crate::peer::tls::Keys;
use crate::rpc::management::management_client::ManagementClient;
use gemel_rpc::management as messages;

pub struct StateDirectory(pub(crate) Arc<gemel_node::state_directory::StateDirectory>);

wraps!(StateDirectory, shared Arc<gemel_node::state_directory::StateDirectory>);

impl StateDirectory {
    pub fn open(path: &Path) -> Result<Self, StateError> {
        gemel_node::state_directory::StateDirectory::open(path).map(convert)
    }

    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        convert(self.0.trouble())
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    pub fn control(&self) -> Result<Option<Vec<u8>>, StateError> {
        self.0.control()
    }

    pub fn save_control(&self, state: &[u8]) -> Result<(), StateError> {
        self.0.save_control(state)
    }

    pub fn older_volumes(&self, present: u32) -> Result<u32, StateError> {
        self.0.older_volumes(present)
    }

    pub fn number(&self, name: &str) -> Result<Option<u64>, StateError> {
        self.0.number(name)
    }

    pub fn save_numbers(&self, numbers: &[(&str, u64)]) -> Result<(), StateError> {
        self.0.save_numbers(numbers)
    }

    pub fn promise(&self, volume: u32) -> Result<u32, StateError> {
        self.0.promise(volume)
    }

    pub fn save_promises(&self, promises: &[(u32, u32)]) -> Result<(), StateError> {
        self.0.save_promises(promises)
    }

    pub fn events(&self) -> Result<Vec<(u64, Vec<u8>)>, StateError> {
        self.0.events()
    }

    pub fn append_events(&self, events: &[(u64, Vec<u8>)], oldest_kept: u64) -> Result<(), StateError> {
        self.0.append_events(events, oldest_kept)
    }
}

pub fn open_event_log(
    state: Arc<StateDirectory>,
    keep: usize,
) -> Result<(EventReporter, EventLog, EventWriter), StateError> {
    gemel_node::event_log::open(convert(state), keep)
}

pub struct SteadyClock(pub(crate) Arc<gemel_node::steady_clock::SteadyClock>);

wraps!(SteadyClock, shared Arc<gemel_node::steady_clock::SteadyClock>);

impl SteadyClock {
    pub fn open(
        records: Arc<StateDirectory>,
        boot: u64,
        wall_ms: u64,
        uptime_ms: u64,
    ) -> Result<Self, StateError> {
        gemel_node::steady_clock::SteadyClock::open(false, convert(records), boot, wall_ms, uptime_ms)
            .map(convert)
    }

    pub fn read(&self, wall_ms: u64, uptime_ms: u64) -> u64 {
        self.0.read(wall_ms, uptime_ms)
    }

    pub fn read_for(&self, made_ms: u64, wall_ms: u64, uptime_ms: u64) -> u64 {
        self.0.read_for(made_ms, wall_ms, uptime_ms)
    }

    pub fn save(&self) -> Result<(), StateError> {
        self.0.save()
    }
}

#[derive(Clone)]
pub struct PeerClients(pub(crate) gemel_node::peer_clients::PeerClients);

wraps!(PeerClients, gemel_node::peer_clients::PeerClients);

impl PeerClients {
    #[must_use]
    pub fn new(settings: &PeerSettings, keys: Keys) -> Self {
        convert(gemel_node::peer_clients::PeerClients::new(settings, convert(keys)))
    }

    pub fn names(&self) -> impl Iterator<Item = &NodeName> {
        self.0.names()
    }

    pub fn addresses(&self, name: &str) -> &[String] {
        self.0.addresses(name)
    }

    pub async fn client(&self, name: &NodeName) -> Result<ManagementClient<Channel>, Status> {
        self.0.client(name).await
    }

    pub async fn status(&self, name: &NodeName) -> Result<messages::Status, String> {
        self.0.status(name).await.map_err(convert)
    }

    pub async fn scrub(&self, name: &NodeName) -> Result<messages::Scrub, String> {
        self.0.scrub(name).await.map_err(convert)
    }
}

adapt!(|peers: Arc<PeerClients>| -> Arc<gemel_node::peer_clients::PeerClients> { Arc::new(peers.0.clone()) });

pub fn check_readable(name: &NodeName, status: &crate::rpc::management::Status) -> Result<(), String> {
    gemel_node::pool_recreation::check_readable(name, status).map_err(convert)
}

pub fn check_scrubbed(
    name: &NodeName,
    status: &crate::rpc::management::Status,
    since_ms: u64,
) -> Result<(), String> {
    gemel_node::pool_recreation::check_scrubbed(name, status, since_ms).map_err(convert)
}

pub fn report_postponed(events: &EventReporter, node: &NodeName, reason: &str) {
    gemel_node::pool_recreation::report_postponed(events, node, &convert(reason));
}

pub struct SnapshotCommands(pub(crate) gemel_node::snapshot_commands::SnapshotCommands);

wraps!(SnapshotCommands, gemel_node::snapshot_commands::SnapshotCommands);

impl SnapshotCommands {
    #[must_use]
    pub fn new(config: SnapshotsConfig, node: String, events: EventReporter) -> Self {
        convert(gemel_node::snapshot_commands::SnapshotCommands::new(config, node, events))
    }

    #[must_use]
    pub fn trouble(&self) -> Option<String> {
        convert(self.0.trouble())
    }

    pub async fn hold<T, E>(
        &self,
        context: SnapshotContext,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<Result<T, E>, String> {
        self.0.hold(context, work).await.map_err(convert)
    }
}
