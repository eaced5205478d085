//! A node's control plane: applies commands to the control state, makes them durable, and tells the data plane to carry
//! them out.
//!
//! Guarantees: a command is durable before its effect is acknowledged; a refused command changes nothing; management
//! commands take effect one at a time.

mod access;
mod alerts;
pub mod attention;
mod clone_snapshots;
mod clones;
mod decisions;
mod deleted_names;
mod deletion;
mod detach;
mod disks;
mod expansion;
mod follow;
mod groups;
mod hosts;
pub mod images;
mod imports;
mod load;
mod machine;
mod members;
mod next_loss;
mod operation;
mod performance;
mod pool_alerts;
mod portals;
mod properties;
mod protection;
pub mod quotas;
mod reclaim;
mod recovery;
mod redundancy;
mod remotes;
mod replicas;
mod replication_status;
mod reservations;
mod resync_reserve;
mod retention;
mod schedules;
mod secrets;
mod snapshot_exports;
mod snapshots;
mod status;
mod stopping;
mod users;
mod volumes;
mod watchdog;
mod why;
mod window;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Instant, SystemTime};

use tokio::sync::{Mutex, MutexGuard};

use super::disk_health::HealthByPath;
use super::pool_watch::Forecast;
use super::power::PowerReport;
use super::snapshot_commands::SnapshotCommands;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NameError, NodeName};
use gemel_cluster::state::volume::{Redundancy, Transition, VolumeRecord};
use gemel_cluster::state::{Command, ControlState, Outcome, Rejection};
use gemel_message::{ToMessage, message};
use gemel_node::config::Config;
use gemel_node::control_requests::ControlRequest;
use gemel_node::engine::{
    AccessRules, EngineError, EngineHandle, EngineReport, PoolReport, Request, VolumeSpec,
};
use gemel_node::event_log::{EventLog, EventReporter};
use gemel_node::internal_requests::{InternalRequest, PoolOutlook};
use gemel_node::state_directory::StateDirectory;
use gemel_node::steady_clock::SteadyClock;
use gemel_peer::quorum::QuorumHandle;
use gemel_volume::SnapshotError;
use gemel_volume::device::DeviceError;
pub use machine::spec as volume_spec;
use machine::{LocalMachine, Machine};
pub use next_loss::NextLoss;
pub use portals::OwnPortals;
pub(crate) use properties::properties_of;
pub(crate) use remotes::checked_addresses;
pub(crate) use replicas::ServedVolume;

/// The control plane, shared by the services that call it.
pub struct Control {
    node: NodeName,
    machine: Machine,
    records: Arc<StateDirectory>,
    secrets: secrets::Secrets,
    engine: EngineHandle,
    events: EventReporter,
    /// The event log, used to explain active alerts.
    log: EventLog,
    started: Instant,
    // A lock because several calls issue commands concurrently, and each command must be applied and take effect as a
    // unit. Requests from the data plane do not take it, so they are served while a change waits for the data plane. It
    // holds the volumes that a node of a pair has opened.
    changing: Mutex<BTreeSet<VolumeId>>,
    /// Held while a group snapshot is taken together with the other node.
    // A lock because it is held for a whole exchange of messages.
    grouping: Mutex<()>,
    /// Notified when an administrator requests a shutdown.
    stop_wanted: tokio::sync::Notify,
    /// The process is shutting down because of a power failure.
    is_stop_for_power: AtomicBool,
    /// The process is shutting down.
    is_stopping: AtomicBool,
    // A lock because status is built by tasks that may move between threads; held only to copy the value.
    power: std::sync::Mutex<Option<PowerReport>>,
    /// The last pool report.
    // A lock for the same reason.
    pool: std::sync::Mutex<PoolReport>,
    /// The outlook that came with it.
    // A lock for the same reason.
    outlook: std::sync::Mutex<Arc<PoolOutlook>>,
    // A lock for the same reason.
    forecast: std::sync::Mutex<Option<Forecast>>,
    // A lock for the same reason.
    disk_health: std::sync::Mutex<HealthByPath>,
    /// The clock that decides when snapshot protection expires.
    clock: Arc<SteadyClock>,
    snapshot_commands: SnapshotCommands,
    // A lock for the same reason.
    cloning: std::sync::Mutex<clones::Cloning>,
    // A lock for the same reason.
    token_changes: std::sync::Mutex<users::TokenChanges>,
    // A lock for the same reason.
    found: std::sync::Mutex<recovery::FoundVolumes>,
    // A lock for the same reason.
    findings: std::sync::Mutex<watchdog::Findings>,
    // A lock for the same reason.
    imports: std::sync::Mutex<imports::Imports>,
    // A lock for the same reason.
    detach_progress: std::sync::Mutex<detach::DetachProgress>,
    // A lock for the same reason.
    known_hosts: std::sync::Mutex<hosts::KnownHosts>,
    // A lock for the same reason.
    load_history: std::sync::Mutex<load::LoadHistory>,
    replication_activities: gemel_replication::Activities,
}

/// Why an operation was refused or failed. The text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// An argument, such as a name, size or secret, is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The object does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The object already exists.
    #[error("{0}")]
    Exists(String),
    /// The operation is not possible in the current state.
    #[error("{0}")]
    Impossible(String),
    /// The outcome is unknown: the operation may have taken effect, or may do so later.
    #[error("{0}")]
    Unknown(String),
    /// The state has changed since it was read.
    #[error("{0}")]
    Stale(String),
    /// Another node must perform the operation.
    #[error("{0}")]
    Elsewhere(String),
    /// The data plane is not responding.
    #[error("{0}")]
    Silent(String),
    /// An internal failure of the node.
    #[error("{0}")]
    Broken(String),
}

impl Control {
    /// Loads the control state, or creates it in a new state directory. The cluster and node names in the configuration
    /// must match those that the state was created with.
    pub fn open(
        config: &Config,
        records: Arc<StateDirectory>,
        engine: EngineHandle,
        (events, log): (EventReporter, EventLog),
        quorum: Option<QuorumHandle>,
    ) -> Result<Self, Refusal> {
        let clock = Arc::new(protection::open_clock(records.clone())?);
        let machine = match quorum {
            Some(quorum) => Machine::Pair(quorum),
            None => {
                let local = LocalMachine::open(records.clone(), &config.cluster, &config.node, now_ms())?;
                Machine::Local(Box::new(local))
            }
        };
        let secrets = secrets::Secrets::new(config.pair.as_ref());
        let (node, changing) = (config.node.clone(), Mutex::default());
        let snapshot_commands =
            SnapshotCommands::new(config.snapshots.clone(), node.to_string(), events.clone());
        let stop_wanted = tokio::sync::Notify::new();
        Ok(Self {
            node,
            machine,
            records,
            secrets,
            engine,
            events,
            log,
            started: Instant::now(),
            changing,
            grouping: Mutex::default(),
            stop_wanted,
            is_stop_for_power: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            power: std::sync::Mutex::default(),
            pool: std::sync::Mutex::default(),
            outlook: std::sync::Mutex::default(),
            forecast: std::sync::Mutex::default(),
            disk_health: std::sync::Mutex::default(),
            clock,
            snapshot_commands,
            cloning: std::sync::Mutex::default(),
            token_changes: std::sync::Mutex::default(),
            found: std::sync::Mutex::default(),
            findings: std::sync::Mutex::default(),
            imports: std::sync::Mutex::default(),
            detach_progress: std::sync::Mutex::default(),
            known_hosts: std::sync::Mutex::default(),
            load_history: std::sync::Mutex::default(),
            replication_activities: gemel_replication::Activities::default(),
        })
    }

    /// The name of this node.
    pub fn node(&self) -> &NodeName {
        &self.node
    }

    /// The quorum of a pair.
    pub fn quorum(&self) -> Option<&QuorumHandle> {
        self.machine.quorum()
    }

    /// Reads this node's copy of the control state.
    pub fn look<T>(&self, look: impl FnOnce(&ControlState) -> T) -> T {
        self.machine.read(look)
    }

    /// The local (unmirrored) volumes that this node serves.
    pub fn volume_specs(&self) -> Vec<VolumeSpec> {
        self.machine.read(|state| {
            let is_own = |record: &&VolumeRecord| {
                record.primary == self.node
                    && record.redundancy == Redundancy::Local
                    && record.recovery.is_none()
            };
            let own = state.volumes().filter(is_own);
            own.map(|record| machine::spec(state, record)).collect()
        })
    }

    /// Whether a node belongs to the cluster.
    #[must_use]
    pub fn is_member(&self, node: &NodeName) -> bool {
        self.machine.read(|state| state.nodes().any(|(name, _)| name == node))
    }

    /// The portal group of this node.
    pub fn portal_group_tag(&self) -> u16 {
        self.machine.read(|state| {
            let own = state.nodes().find(|(name, _)| **name == self.node);
            own.map_or(1, |(_, node)| node.portal_group_tag)
        })
    }

    /// Deleted volumes whose space this node has not reclaimed yet, clones before their origins.
    pub fn volumes_to_purge(&self) -> Vec<VolumeId> {
        self.machine.read(|state| {
            let awaits = state.tombstones().filter(|(_, tombstone)| tombstone.awaiting.contains(&self.node));
            let mut volumes: Vec<VolumeId> = awaits.map(|(id, _)| id).collect();
            // A clone has a higher ID than its origin.
            volumes.reverse();
            volumes
        })
    }

    /// The access lists and CHAP credentials that the data plane enforces.
    pub fn access_rules(&self) -> AccessRules {
        self.machine.read(|state| {
            let is_closed = |record: &VolumeRecord| {
                let has_no_point = state
                    .replication(record.id)
                    .is_some_and(|own| own.is_read_only() && own.shown().is_none());
                record.is_being_imported() || record.is_deleted() || has_no_point
            };
            let initiators = |record: &VolumeRecord| {
                state.let_in(record).into_iter().filter(|_| !is_closed(record)).collect()
            };
            let allowed = state.volumes().map(|record| (record.id, initiators(record))).collect();
            let write_access = state.volumes().filter_map(|record| match state.is_replica(record.id) {
                true => Some((record.id, [("*".to_owned(), false)].into())),
                false => (!record.read_only.is_empty()).then(|| (record.id, state.write_access(record))),
            });
            let pinned = state
                .replications()
                .filter_map(|(record, own)| Some((record.id, own.shown()?.version.into())));
            AccessRules {
                allowed,
                chap: self.chap_rules(state),
                write_access: write_access.collect(),
                pinned: pinned.collect(),
            }
        })
    }

    /// Stores the pool's space forecast.
    pub fn set_forecast(&self, forecast: Option<Forecast>) {
        *self.forecast.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = forecast;
    }

    /// Stores the health that the pool's devices report.
    pub fn set_disk_health(&self, health: HealthByPath) {
        *self.disk_health.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = health;
    }

    /// Asks the data plane for its current report, in which deleted volumes do not count.
    pub async fn report(&self) -> Result<Box<EngineReport>, Refusal> {
        let mut report = self.engine.ask(Request::Report).await?;
        self.hide_deleted(&mut report);
        *self.pool.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = report.pool.clone();
        let outlook = Arc::new(self.ask_outlook().await?);
        *self.outlook.lock().unwrap_or_else(std::sync::PoisonError::into_inner) = outlook;
        Ok(report)
    }

    async fn ask_outlook(&self) -> Result<PoolOutlook, EngineError> {
        self.engine.ask(|reply| Request::Internal(InternalRequest::Outlook(reply))).await
    }

    /// The outlook that came with the last report.
    fn outlook(&self) -> Arc<PoolOutlook> {
        self.outlook.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone()
    }

    /// Handles a request from the data plane.
    pub async fn decide(&self, request: ControlRequest) {
        let text = |refusal: Refusal| String::from(refusal.to_message());
        // A failed send means that the requester has been closed.
        match request {
            ControlRequest::PoolOpened(inventory, reply) => {
                let reported = self.report_pool(inventory).await.map_err(text);
                let _ = reply.send(reported.map(|()| self.volume_specs()));
            }
            ControlRequest::BeginEpochs(volumes, reply) => {
                let _ = reply.send(self.begin_epochs(volumes).await.map_err(text));
            }
            ControlRequest::SaveReservations { volume, epoch, registration_count, encoded, reply } => {
                let saved = self.save_reservations(volume, epoch, registration_count, encoded).await;
                let _ = reply.send(saved.map_err(text));
            }
            ControlRequest::VolumePurged(volume, reply) => {
                let command = Command::VolumePurged { volume, node: self.node.clone() };
                let purged = self.machine.apply(vec![command]).await;
                let _ = reply.send(purged.map(drop).map_err(text));
            }
        }
    }

    /// Saves a volume's persistent reservations. An earlier save with an unknown outcome cannot be applied after this
    /// one; if it was applied before, unnoticed, this one replaces it. A host that reserves just as the replica is lost
    /// still gets its answer: the epoch which that loss begins counts as the one that the data plane still knows.
    async fn save_reservations(
        &self,
        volume: VolumeId,
        mut epoch: u32,
        registration_count: u32,
        encoded: Vec<u8>,
    ) -> Result<(), Refusal> {
        let life = self.machine.quorum().map(QuorumHandle::incarnation);
        let mut tries = 0;
        loop {
            let (present, revision) = self.machine.read(|state| {
                let record = state.volume_by_id(volume).ok_or(Rejection::NoSuchVolumeId(volume))?;
                let present = record.epoch_of_server(epoch, &self.node, life);
                Ok::<_, Rejection>((present, record.reservations.revision))
            })?;
            epoch = present.ok_or_else(|| Refusal::Elsewhere(message!("reservations-epoch-ended").into()))?;
            let save = Command::SaveReservations {
                volume,
                epoch,
                expected_revision: Some(revision),
                registration_count,
                encoded: encoded.clone(),
            };
            tries += 1;
            let Err(refusal) = self.machine.apply(vec![save]).await else { return Ok(()) };
            let is_another_epoch =
                || self.look(|state| state.volume_by_id(volume).is_some_and(|record| record.epoch != epoch));
            let may_go_through = matches!(refusal, Refusal::Stale(_)) || is_another_epoch();
            if tries == MAX_SAVE_ATTEMPTS || !may_go_through {
                return Err(refusal);
            }
        }
    }

    /// A restarted primary never resumes its old epoch (I8).
    async fn begin_epochs(&self, volumes: Vec<(VolumeId, u64)>) -> Result<Vec<u32>, Refusal> {
        let commands = self.machine.read(|state| {
            let command = |(id, first_sequence)| {
                let record = state.volume_by_id(id).ok_or(Rejection::NoSuchVolumeId(id))?;
                Ok(Command::BeginEpoch {
                    volume: id,
                    expected_epoch: record.epoch,
                    transition: Transition::Restart,
                    primary: record.primary.clone(),
                    in_sync: record.in_sync.clone(),
                    first_sequence,
                    reason: message!("epoch-reason-reopened", node = record.primary).into(),
                })
            };
            volumes.into_iter().map(command).collect::<Result<Vec<_>, Rejection>>()
        })?;
        let outcomes = self.machine.apply(commands).await?.into_iter();
        Ok(outcomes
            .map(|outcome| if let Outcome::EpochBegun { epoch } = outcome { epoch } else { 0 })
            .collect())
    }

    /// Takes the change lock, which serializes management commands.
    async fn change_lock(&self) -> MutexGuard<'_, BTreeSet<VolumeId>> {
        self.changing.lock().await
    }
}

impl ToMessage for Refusal {
    fn to_message(&self) -> gemel_message::Message {
        match self {
            Self::Invalid(text)
            | Self::NotFound(text)
            | Self::Exists(text)
            | Self::Impossible(text)
            | Self::Unknown(text)
            | Self::Stale(text)
            | Self::Elsewhere(text)
            | Self::Silent(text)
            | Self::Broken(text) => text.to_message(),
        }
    }
}

impl From<Rejection> for Refusal {
    fn from(rejection: Rejection) -> Self {
        let text = String::from(rejection.to_message());
        match rejection {
            Rejection::VolumeExists(_) | Rejection::UserExists(_) | Rejection::TokenExists(_) => {
                Self::Exists(text)
            }
            Rejection::NoSuchVolume(_)
            | Rejection::NoSuchVolumeId(_)
            | Rejection::NoDeletedVolume(_)
            | Rejection::NoSuchUser(_)
            | Rejection::NoSuchNode(_)
            | Rejection::NoSuchRemote(_)
            | Rejection::NoSuchHostGroup(_) => Self::NotFound(text),
            Rejection::StaleReservations { .. } | Rejection::StaleReplication(_) => Self::Stale(text),
            Rejection::BadSize { .. }
            | Rejection::SecretLength { .. }
            | Rejection::SecretReused { .. }
            | Rejection::BadSetting { .. }
            | Rejection::BadLimit { .. }
            | Rejection::BadAlert
            | Rejection::BadBandwidth
            | Rejection::BadReplicaRetention { .. }
            | Rejection::BadVolumeDescription { .. }
            | Rejection::BadLabel { .. }
            | Rejection::ProtectedTooLong { .. }
            | Rejection::BadSnapshotName
            | Rejection::BadUserName => Self::Invalid(text),
            _ => Self::Impossible(text),
        }
    }
}

impl From<NameError> for Refusal {
    fn from(error: NameError) -> Self {
        Self::Invalid(error.to_message().into())
    }
}

impl From<EngineError> for Refusal {
    fn from(error: EngineError) -> Self {
        let text = String::from(error.to_message());
        match error {
            EngineError::NoSuchDisk(_)
            | EngineError::NoSuchVolume(_)
            | EngineError::Snapshot(SnapshotError::Unknown) => Self::NotFound(text),
            EngineError::NotServedHere(_)
            | EngineError::Device(DeviceError::NotServing | DeviceError::Gone) => Self::Elsewhere(text),
            EngineError::Ended => Self::Broken(text),
            EngineError::Failed(_) | EngineError::Snapshot(_) | EngineError::Device(_) => {
                Self::Impossible(text)
            }
        }
    }
}

/// The refusal for a failure of the operating system's random number generator.
fn random_failed(error: impl std::fmt::Display) -> Refusal {
    Refusal::Broken(message!("random-source-failed", error).into())
}

/// Maximum attempts to save reservations. Each failed one has revealed an earlier save or a new epoch.
const MAX_SAVE_ATTEMPTS: u32 = 4;

/// The time in milliseconds since 1970.
pub fn now_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}
