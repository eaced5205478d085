//! The data plane: disks, store, volumes and iSCSI sessions, on the ordering thread and its I/O threads.
//!
//! Invariant: volumes are opened and freed, and disks are changed, one at a time. All other requests overtake that.

pub mod access;
pub(crate) mod access_follower;
mod blocking;
mod cluster_context;
mod damage_watch;
mod departures;
mod discovery;
pub(crate) mod disk_changes;
pub(crate) mod disk_pool;
pub(crate) mod disk_registry;
mod driven_disk;
pub mod driver;
mod encryption;
mod follower;
mod groups;
pub(crate) mod healing;
mod images;
mod labels;
mod lost_pool;
mod luns;
mod migrations;
pub mod mirrored;
mod new_pool;
mod ownership;
mod peer_space;
pub mod pool_check;
mod promises;
mod reconciler;
mod recreated_tiers;
mod replica_records;
mod requests;
pub mod reservations;
pub mod runtime;
pub(crate) mod scrubber;
mod sizes;
mod snapshot_space;
mod snapshots;
mod thread_times;
mod verification;
pub mod volume_records;
pub mod volumes;

use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use futures::TryFutureExt;
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use super::memory::KEPT_BUFFER_BYTES;
use super::server::{OtherNode, Server};
use access::Access;
use disk_pool::{DiskPool, PoolOpenError};
use gemel_base::buffer::BufferPool;
use gemel_base::runtime::RuntimeHandle;
use gemel_cluster::state::ControlState;
use gemel_disk::{Engine, EnginePreference};
use gemel_message::{Message, message};
use gemel_mirror_stream::MirrorConnections;
use gemel_node::config::{Config, EngineChoice};
use gemel_node::control_requests::ControlHandle;
use gemel_node::engine::{AccessRules, Request};
use gemel_node::event_log::EventReporter;
use gemel_node::pool_recreation;
use gemel_service::notify;
use gemel_threads::IoThreads;
use gemel_volume::cuts::CutClock;
use lost_pool::PoolRecreator;
use mirrored::{Mirrored, PairSetup};
use runtime::TokioRuntime;
use thread_times::ThreadTimes;
use volumes::Volumes;

/// The startup parameters of the data plane.
pub struct Setup {
    pub config: Config,
    /// The control state known to this node at startup.
    pub state: ControlState,
    /// The portal group of this node.
    pub portal_group_tag: u16,
    pub access: AccessRules,
    /// The event log.
    pub events: EventReporter,
    /// Sends requests to the control thread, for example to persist reservations.
    pub control: ControlHandle,
    /// The UUID of the pool, if it must be recreated.
    pub renewal: Option<String>,
    /// The service has restarted itself. That is no power loss, so local volumes keep their reservations.
    pub is_resuming: bool,
    /// Additional parameters for a node in a pair.
    pub pair: Option<PairSetup>,
    /// Requests from the control thread.
    pub requests: mpsc::Receiver<Request>,
}

/// Is called on the data plane's thread once initiators can log in, or with the startup error.
pub type Started = Box<dyn FnOnce(Result<(), Message>) + Send>;

/// Starts the data plane's thread.
pub fn spawn(setup: Setup, started: Started) -> std::io::Result<std::thread::JoinHandle<()>> {
    std::thread::Builder::new().name("data".to_owned()).spawn(move || {
        let runtime = match gemel_threads::event_loop() {
            Ok(runtime) => runtime,
            Err(error) => {
                return started(Err(Message::plain(format!("cannot start the data service: {error}"))));
            }
        };
        LocalSet::new().block_on(&runtime, run(setup, started));
    })
}

async fn run(setup: Setup, started: Started) {
    // With one thread configured, the ordering thread does all the work.
    let count = Some(setup.config.io_threads.get() as usize).filter(|count| *count > 1).unwrap_or(0);
    let preference = engine_preference(&setup.config);
    match IoThreads::start(count, move || driven_disk::start_engine(preference)).await {
        Ok(threads) => {
            open_and_serve(setup, started).await;
            threads.stop();
        }
        Err(error) => started(Err(message!("start-cannot-start-io-threads", error))),
    }
}

async fn open_and_serve(setup: Setup, started: Started) {
    let world = World { runtime: TokioRuntime::start(), buffers: BufferPool::new(KEPT_BUFFER_BYTES) };
    let starting = async {
        let (pool, engine) = open_disks(&setup, &world).await?;
        DataThread::start(setup, world, Rc::new(pool), engine).await
    };
    match starting.await {
        Ok((thread, requests)) => {
            started(Ok(()));
            gemel_threads::spawn_local(heartbeat());
            thread.serve(requests).await;
        }
        Err(error) => started(Err(error)),
    }
}

/// The resources shared by everything on the thread.
struct World {
    runtime: RuntimeHandle,
    buffers: BufferPool,
}

async fn open_disks(setup: &Setup, world: &World) -> Result<(DiskPool, &'static str), Message> {
    let engine = start_engine(&setup.config)?;
    let name = match &engine {
        Engine::Uring(_) => "io_uring",
        Engine::Threads(_) => "threads",
    };
    let spin = Duration::from_micros(setup.config.pool.spin_us.get());
    let kick = driver::spawn(engine.clone(), spin);
    let lease = setup.pair.as_ref().map(|pair| pair.quorum.lease().clone()).unwrap_or_default();
    let open = || {
        let (runtime, buffers) = (world.runtime.clone(), world.buffers.clone());
        let Setup { state, config, events, .. } = setup;
        lease.while_opening_pool(DiskPool::open_for(
            state,
            (&engine, &kick),
            config,
            runtime,
            buffers,
            events,
        ))
    };
    let maker = setup
        .pair
        .as_ref()
        .map(|pair| PoolRecreator::new((&engine, &kick), &setup.config, pair, &setup.events));
    let maker = maker.transpose()?;
    if let Some(maker) = &maker {
        if let Some(pool) = &setup.renewal
            && let Err(reason) = maker.renew(pool).await
        {
            pool_recreation::report_postponed(&setup.events, &setup.config.node, &reason);
        }
        maker.finish().await?;
    }
    let pool = match (open().await, &maker) {
        (Err(PoolOpenError::TooFew(why)), Some(maker)) => {
            let replaced = maker.replace().await;
            replaced.map_err(|reason| message!("pool-recreation-not-done", why, reason))?;
            open().await
        }
        (opened, _) => opened,
    };
    Ok((pool.map_err(|(PoolOpenError::TooFew(why) | PoolOpenError::Other(why))| why)?, name))
}

/// Pings the service manager's watchdog. This task waits for no disk, host or node, so the pings stop only if the whole
/// thread is stalled and serves no host.
async fn heartbeat() {
    let Some(period) = notify::watchdog_period() else { return };
    loop {
        tokio::time::sleep(period).await;
        notify::notify(notify::WATCHDOG);
    }
}

fn engine_preference(config: &Config) -> EnginePreference {
    match config.pool.engine {
        EngineChoice::Auto => EnginePreference::Automatic,
        EngineChoice::IoUring => EnginePreference::Uring,
        EngineChoice::Threads => EnginePreference::Threads,
    }
}

fn start_engine(config: &Config) -> Result<Engine, Message> {
    Engine::start(engine_preference(config)).map_err(|error| {
        Message::plain(format!("{error}; set pool.engine in the configuration to select another disk engine"))
    })
}

/// The running data plane.
struct DataThread {
    pool: Rc<DiskPool>,
    volumes: Rc<Volumes>,
    follower: Rc<follower::Follower>,
    reconciler: reconciler::Reconciler,
    server: Rc<Server>,
    mirrored: Option<Rc<Mirrored>>,
    /// The connections between the data planes of the two nodes.
    connections: Option<MirrorConnections>,
    engine: &'static str,
    drain_timeout: Duration,
    runtime: RuntimeHandle,
    /// Held while volumes are opened or freed, and while disks are changed.
    changes: tokio::sync::Mutex<()>,
    /// Serializes taking and dropping snapshots.
    snapshot_lock: tokio::sync::Mutex<()>,
    snapshot_space: snapshot_space::SnapshotSpace,
    slow_parts: verification::SlowParts,
    cut_clock: Rc<CutClock>,
    thread_times: ThreadTimes,
}

impl DataThread {
    async fn start(
        setup: Setup,
        world: World,
        pool: Rc<DiskPool>,
        engine: &'static str,
    ) -> Result<(Rc<Self>, mpsc::Receiver<Request>), Message> {
        let Setup {
            config,
            state,
            portal_group_tag,
            access: rules,
            events,
            control,
            pair,
            requests,
            is_resuming,
            ..
        } = setup;
        let World { runtime, buffers } = world;
        let thread_times = ThreadTimes::start().await;
        let access = Rc::new(Access::new(config.iscsi.require_chap, rules));
        let soft_threshold_percent = config.pool.soft_threshold_percent.get();
        let volumes = Volumes::new(
            pool.clone(),
            runtime.clone(),
            buffers.clone(),
            access.clone(),
            control,
            soft_threshold_percent,
        );
        if is_resuming {
            volumes.resumed.replace(state.live_volumes().map(|record| record.id).collect());
        }
        volumes.follow_group_rollbacks(&state);
        let (reconciler, is_single) = (reconciler::Reconciler::new(events.clone()), pair.is_none());
        let healing_events = events.clone();
        let other = pair.as_ref().and_then(|pair| OtherNode::new(&config, pair));
        let mirrored = pair.map(|pair| {
            let (volumes, runtime, buffers) = (volumes.clone(), runtime.clone(), buffers.clone());
            Mirrored::new(pair, portal_group_tag, volumes, runtime, buffers, events.clone())
        });
        let connections = match (&mirrored, &config.pair) {
            (Some(mirrored), Some(settings)) => {
                let connections = mirrored.connect(settings)?;
                gemel_threads::spawn_local(mirrored.clone().follow());
                gemel_threads::spawn_local(healing::heal_from_peer(
                    pool.clone(),
                    mirrored.clone(),
                    healing_events,
                ));
                Some(connections)
            }
            _ => None,
        };
        let (volumes_of_server, runtime_of_server) = (volumes.clone(), runtime.clone());
        let server = Server::new(
            &config,
            portal_group_tag,
            volumes_of_server,
            access.clone(),
            runtime_of_server,
            buffers,
            events,
        );
        let follower = match &mirrored {
            Some(mirrored) => mirrored.follower.clone(),
            None => follower::Follower::new(config.node.clone(), volumes.clone()),
        };
        let enforcer = Rc::downgrade(&server);
        follower.enforce.get_or_init(|| {
            Box::new(move |change| enforcer.upgrade().iter().for_each(|server| server.enforce(&change)))
        });
        let thread = Rc::new(Self {
            pool,
            volumes,
            follower,
            reconciler,
            server,
            mirrored,
            connections,
            engine,
            drain_timeout: config.drain_timeout(),
            runtime,
            changes: tokio::sync::Mutex::default(),
            snapshot_lock: tokio::sync::Mutex::default(),
            snapshot_space: Default::default(),
            slow_parts: Default::default(),
            cut_clock: CutClock::new(portal_group_tag > 1),
            thread_times,
        });
        // A node of a pair opens its volumes once there is quorum, which may take a while.
        if is_single {
            let opened = thread.report_pool().and_then(|()| thread.reconcile());
            opened.await.map_err(|error| message!("start-cannot-open-volumes", error))?;
        }
        thread.listen(&config, other)?;
        Ok((thread, requests))
    }

    fn listen(&self, config: &Config, other: Option<OtherNode>) -> Result<(), Message> {
        self.server.listen(other).map_err(Message::plain)?;
        if let (Some(mirrored), Some(floating)) = (&self.mirrored, config.floating.clone()) {
            let server = Rc::downgrade(&self.server);
            let refuse_at = Box::new(move |addresses: &[std::net::IpAddr]| {
                if let Some(server) = server.upgrade() {
                    server.refuse_at(addresses);
                }
            });
            let port =
                config.iscsi.portals.iter().chain(&config.nvme.portals).map(|portal| portal.port()).next();
            mirrored.hold_floating(floating, port.unwrap_or_default(), refuse_at);
        }
        Ok(())
    }

    /// Serves requests until it is told to shut down, or the channel closes.
    async fn serve(self: Rc<Self>, mut requests: mpsc::Receiver<Request>) {
        let reconciling = gemel_threads::spawn_local(self.clone().keep_reconciling());
        let stopped = loop {
            match requests.recv().await {
                Some(Request::Stop(None, reply)) => break Some(reply),
                Some(request) => self.handle(request),
                None => break None,
            }
        };
        let stopping = async {
            if let Some(mirrored) = &self.mirrored {
                mirrored.leave().await;
            }
            self.reconciler.is_stopping.set(true);
            let _turn = self.changes.lock().await;
            reconciling.abort();
            self.stop().await;
        };
        tokio::select! {
            () = stopping => {}
            // Like a crash, this loses no acknowledged write.
            () = self.stays_starved() => {
                tracing::warn!("the pool is not closed, because the file system that holds a disk is full");
            }
        }
        // The receiver is gone if the call was cancelled.
        let _ = stopped.map(|reply| reply.send(Ok(())));
    }

    /// Completes when hosts have had their time to log out, and writes then keep waiting for space under the disks.
    async fn stays_starved(&self) {
        const SECONDS: u32 = 3;
        tokio::time::sleep(self.drain_timeout).await;
        let mut seconds = 0;
        while seconds < SECONDS {
            tokio::time::sleep(Duration::from_secs(1)).await;
            seconds = if self.pool.store().array().is_starved() { seconds + 1 } else { 0 };
        }
    }

    /// Logs out initiators, waits for commands in progress, and closes the pool.
    async fn stop(&self) {
        if let Some(mirrored) = self.mirrored.clone() {
            // A command that waits for the other node must not block the shutdown.
            let timeout = self.drain_timeout;
            gemel_threads::spawn_local(async move {
                tokio::time::sleep(timeout).await;
                mirrored.stop_forwarding();
            });
        }
        self.server.stop(self.drain_timeout).await;
        for volume in self.volumes.all() {
            self.volumes.close(volume.id).await;
        }
        self.pool.close().await;
    }
}

/// Destroys the keys of encrypted disks. Returns the number of erased disks, and the problems with the others.
pub fn erase(config: &Config, disks: &[PathBuf]) -> Result<(usize, Vec<Message>), Message> {
    let engine = start_engine(config)?;
    let known = disk_registry::DiskRegistry::open(&config.state_dir)?.pages();
    let (disks, foreign) = encryption::disks_to_erase(&engine, config, &known, disks);
    let (erased, left) = encryption::erase(&engine, &disks)?;
    Ok((erased, [left, foreign].concat()))
}

/// Creates a new pool on the configured disks.
pub fn format(config: &Config, force: bool) -> Result<(), Message> {
    let engine = start_engine(config)?;
    disk_pool::format(&engine, &config.pool, force)?;
    // Disks that were added to the old pool do not belong to the new one.
    disk_registry::DiskRegistry::begin_anew(&config.state_dir)
}
