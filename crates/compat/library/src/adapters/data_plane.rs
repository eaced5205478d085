//! Starting the data plane, and the pool's files, with errors as text.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use tokio::sync::{mpsc, oneshot};

use super::serving;
use crate::base::units::VolumeId;
use crate::cluster::name::NodeName;
use crate::cluster::state::ControlState;
use crate::cluster::state::volume::VolumeRecord;
use crate::convert::{adapt, convert, counterparts, message_of, wraps};
use crate::daemon::config::{Config, PoolConfig};
use crate::daemon::control_requests::ControlHandle;
use crate::daemon::data::disk_registry::RegistryContents;
use crate::daemon::engine::{AccessRules, QUEUE, Request, VolumeSpec};
use crate::daemon::event_log::EventReporter;
use crate::daemon::state_directory::StateDirectory;
use crate::daemon::steady_clock::SteadyClock;
use crate::disk::Engine;
use crate::message::{Message, ToMessage, message};
use crate::pair::Timeouts;
use crate::peer::quorum::QuorumHandle;
use crate::scsi::reservation::{PersistedReservations, ReservationStore, SaveFailed};
use crate::store::Store;
use gemel_data_plane::data::Running;
use gemel_data_plane::data::mirrored::SpecOfVolume;

pub struct Setup {
    pub config: Config,
    #[cfg(feature = "memory-pool")]
    pub memory_pool: Option<u64>,
    pub state: ControlState,
    pub volumes: Vec<VolumeSpec>,
    pub purge: Vec<VolumeId>,
    pub portal_group_tag: u16,
    pub access: AccessRules,
    pub events: EventReporter,
    pub control: ControlHandle,
    pub renewal: Option<String>,
    pub pair: Option<PairSetup>,
    pub requests: mpsc::Receiver<Request>,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct StartError(pub String);

impl From<Message> for StartError {
    fn from(message: Message) -> Self {
        Self(convert(message))
    }
}

adapt!(|message: Message| -> StartError { message.into() });

pub fn spawn(
    setup: Setup,
    started: oneshot::Sender<Result<(), StartError>>,
) -> std::io::Result<std::thread::JoinHandle<()>> {
    let (product, requests) = mpsc::channel(QUEUE);
    let released = setup.requests;
    let setup = gemel_data_plane::data::Setup {
        config: setup.config,
        #[cfg(feature = "memory-pool")]
        memory_pool: setup.memory_pool,
        state: convert(setup.state),
        volumes: setup.volumes,
        purge: setup.purge,
        portal_group_tag: setup.portal_group_tag,
        access: setup.access,
        events: setup.events,
        control: convert(setup.control),
        renewal: setup.renewal,
        is_resuming: false,
        pair: convert(setup.pair),
        requests,
    };
    let serve = move |running| match running {
        Running::Disks(parts) => serving::start(parts, released, product),
        #[cfg(feature = "memory-pool")]
        Running::Memory(parts) => serving::start(parts, released, product),
    };
    gemel_data_plane::data::spawn(
        setup,
        Box::new(|running| drop(started.send(running.map(serve).map_err(convert)))),
    )
}

pub fn erase(config: &Config, disks: &[PathBuf]) -> Result<(usize, Vec<String>), StartError> {
    gemel_data_plane::data::erase(config, disks).map(convert).map_err(convert)
}

pub fn format(config: &Config, force: bool) -> Result<(), StartError> {
    gemel_data_plane::data::format(config, force).map_err(convert)
}

/// Formats the oldest version, because the pool's cluster is unknown.
pub fn format_disks(engine: &Engine, config: &PoolConfig, force: bool) -> Result<(), String> {
    convert(gemel_data_plane::data::disk_pool::format(
        engine,
        config,
        gemel_array::superblock::MIN_FORMAT,
        force,
    ))
}

#[must_use]
pub fn conflict(config: &Config, available_bytes: u64) -> Option<String> {
    convert(gemel_data_plane::memory::conflict(config, available_bytes))
}

pub struct PairSetup {
    pub own: NodeName,
    pub peer: NodeName,
    pub quorum: QuorumHandle,
    pub records: Arc<StateDirectory>,
    pub clock: Arc<SteadyClock>,
    pub spec: fn(&ControlState, &VolumeRecord) -> VolumeSpec,
    pub explicit_alua: bool,
    pub patience: Timeouts,
}

counterparts!(@struct PairSetup => gemel_data_plane::data::mirrored::PairSetup, {
    own, peer, quorum, records, clock, spec, explicit_alua, patience,
});

adapt!(|spec: fn(&ControlState, &VolumeRecord) -> VolumeSpec| -> SpecOfVolume {
    Box::new(move |state, record| spec(&ControlState::of(state), &VolumeRecord::of(record)))
});

#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum PoolError {
    NoSuchDisk(String),
    Failed(String),
}

counterparts!(enum PoolError = gemel_data_plane::data::pool::PoolError, {
    NoSuchDisk(a), Failed(a),
});

impl ToMessage for PoolError {
    fn to_message(&self) -> Message {
        match self {
            Self::NoSuchDisk(disk) => message!("pool-has-no-such-disk", disk),
            Self::Failed(reason) => message_of(reason),
        }
    }
}

impl From<Message> for PoolError {
    fn from(message: Message) -> Self {
        convert(gemel_data_plane::data::pool::PoolError::from(message))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum PoolOpenError {
    #[error("{0}")]
    TooFew(String),
    #[error("{0}")]
    Other(String),
}

counterparts!(enum PoolOpenError = gemel_data_plane::data::disk_pool::PoolOpenError, {
    TooFew(a), Other(a),
});

impl From<String> for PoolOpenError {
    fn from(reason: String) -> Self {
        convert(gemel_data_plane::data::disk_pool::PoolOpenError::from(message_of(&reason)))
    }
}

impl From<Message> for PoolOpenError {
    fn from(reason: Message) -> Self {
        convert(gemel_data_plane::data::disk_pool::PoolOpenError::from(reason))
    }
}

#[derive(Clone)]
pub struct OtherNode(pub(crate) gemel_data_plane::server::OtherNode);

wraps!(OtherNode, gemel_data_plane::server::OtherNode);

impl OtherNode {
    #[must_use]
    pub fn new(config: &Config, pair: &PairSetup) -> Option<Self> {
        let pair = PairSetup {
            own: pair.own.clone(),
            peer: pair.peer.clone(),
            quorum: pair.quorum.clone(),
            records: pair.records.clone(),
            clock: pair.clock.clone(),
            ..*pair
        };
        gemel_data_plane::server::OtherNode::new(config, &convert(pair)).map(Self)
    }
}

pub struct DiskRegistry(pub(crate) gemel_data_plane::data::disk_registry::DiskRegistry);

wraps!(DiskRegistry, gemel_data_plane::data::disk_registry::DiskRegistry);

impl std::borrow::Borrow<gemel_data_plane::data::disk_registry::DiskRegistry> for DiskRegistry {
    fn borrow(&self) -> &gemel_data_plane::data::disk_registry::DiskRegistry {
        &self.0
    }
}

impl DiskRegistry {
    pub fn open(state_dir: &Path) -> Result<Self, String> {
        gemel_data_plane::data::disk_registry::DiskRegistry::open(state_dir).map(convert).map_err(convert)
    }

    pub fn begin_anew(state_dir: &Path) -> Result<(), String> {
        gemel_data_plane::data::disk_registry::DiskRegistry::begin_anew(state_dir).map_err(convert)
    }

    pub fn accept_older_pool(state_dir: &Path) -> Result<(), String> {
        gemel_data_plane::data::disk_registry::DiskRegistry::accept_older_pool(state_dir).map_err(convert)
    }

    #[must_use]
    pub fn pages(&self) -> RegistryContents {
        self.0.pages()
    }

    pub async fn change(&self, change: impl FnOnce(&mut RegistryContents)) -> Result<(), String> {
        self.0.change(change).await.map_err(convert)
    }
}

pub struct Scrubber(pub(crate) Rc<gemel_data_plane::data::scrubber::Scrubber>);

wraps!(Scrubber, shared Rc<gemel_data_plane::data::scrubber::Scrubber>);

impl Scrubber {
    pub fn new(
        store: Store,
        registry: Rc<DiskRegistry>,
        events: EventReporter,
        interval: Option<Duration>,
    ) -> Rc<Self> {
        convert(gemel_data_plane::data::scrubber::Scrubber::new(store.0, registry, events, interval))
    }

    pub async fn start(&self) -> Result<(), String> {
        self.0.start().await.map_err(convert)
    }

    pub async fn stop(&self) -> Result<(), String> {
        self.0.stop().await.map_err(convert)
    }

    pub async fn run(self: Rc<Self>) {
        self.0.clone().run().await;
    }
}

pub struct ReservationSaver(pub(crate) gemel_data_plane::data::reservations::ReservationSaver);

wraps!(ReservationSaver, gemel_data_plane::data::reservations::ReservationSaver);

impl ReservationSaver {
    #[must_use]
    pub fn new(volume: VolumeId, epoch: Rc<Cell<u32>>, control: ControlHandle) -> Self {
        convert(gemel_data_plane::data::reservations::ReservationSaver::new(volume, epoch, convert(control)))
    }
}

impl ReservationStore for ReservationSaver {
    fn save(&self, state: PersistedReservations) -> LocalBoxFuture<'_, Result<(), SaveFailed>> {
        self.0.save(state)
    }
}
