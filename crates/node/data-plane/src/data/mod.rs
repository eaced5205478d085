//! The data plane: disks, store, volumes and iSCSI sessions, on the ordering thread and its I/O threads.
//!
//! Invariant: changes to volumes and disks are applied one at a time, in request order. Only the control state, reports,
//! and requests for snapshots or volume data can overtake them.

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
mod internal_requests;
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
mod recreated_tiers;
mod replica_records;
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

use futures::future::try_join_all;
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use super::memory::KEPT_BUFFER_BYTES;
use super::server::{OtherNode, Server};
use access::Access;
use disk_pool::{DiskPool, PoolOpenError};
use gemel_base::buffer::BufferPool;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_disk::{Engine, EnginePreference};
use gemel_message::{Message, argument, message};
use gemel_mirror_stream::MirrorConnections;
use gemel_node::config::{Config, EngineChoice};
use gemel_node::control_requests::{ControlHandle, ControlRequest};
use gemel_node::engine::{AccessRules, EngineError, EngineReport, Reply, Request};
use gemel_node::event_log::EventReporter;
use gemel_node::pool_recreation;
use gemel_pair::ForceRefused;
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
    /// Deleted volumes whose space has not been freed yet.
    pub purge: Vec<VolumeId>,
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
    server: Rc<Server>,
    mirrored: Option<Rc<Mirrored>>,
    /// The connections between the data planes of the two nodes.
    connections: Option<MirrorConnections>,
    engine: &'static str,
    drain_timeout: Duration,
    runtime: RuntimeHandle,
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
            purge,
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
        // A node of a pair opens its volumes once there is quorum, which may take a while.
        let mut specs = Vec::new();
        if pair.is_none() {
            let opened = control.ask(|reply| ControlRequest::PoolOpened(pool.inventory(), reply)).await;
            specs = opened.map_err(|error| message!("start-cannot-open-volumes", error))?;
        }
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
        for volume in purge {
            volumes.purge(volume).await.map_err(|error| message!("start-cannot-delete-volume", error))?;
        }
        let opened = volumes.open_known(specs, &events).await;
        opened.map_err(|error| message!("start-cannot-open-volumes", error))?;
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
        server.listen(other).map_err(Message::plain)?;
        if let (Some(mirrored), Some(floating)) = (&mirrored, config.floating.clone()) {
            let server = Rc::downgrade(&server);
            let refuse_at = Box::new(move |addresses: &[std::net::IpAddr]| {
                if let Some(server) = server.upgrade() {
                    server.refuse_at(addresses);
                }
            });
            let port =
                config.iscsi.portals.iter().chain(&config.nvme.portals).map(|portal| portal.port()).next();
            mirrored.hold_floating(floating, port.unwrap_or_default(), refuse_at);
        }
        let follower = match &mirrored {
            Some(mirrored) => mirrored.follower.clone(),
            None => follower::Follower::new(config.node.clone(), volumes.clone()),
        };
        let enforcer = Rc::downgrade(&server);
        follower.enforce.get_or_init(|| {
            Box::new(move |change| enforcer.upgrade().iter().for_each(|server| server.enforce(&change)))
        });
        let drain_timeout = config.drain_timeout();
        Ok((
            Rc::new(Self {
                pool,
                volumes,
                follower,
                server,
                mirrored,
                connections,
                engine,
                drain_timeout,
                runtime,
                snapshot_lock: tokio::sync::Mutex::default(),
                snapshot_space: Default::default(),
                slow_parts: Default::default(),
                cut_clock: CutClock::new(portal_group_tag > 1),
                thread_times,
            }),
            requests,
        ))
    }

    /// Serves requests until it receives a stop request or the channel closes.
    async fn serve(self: Rc<Self>, mut requests: mpsc::Receiver<Request>) {
        let (changes, queue) = mpsc::channel(gemel_node::engine::QUEUE);
        let changing = gemel_threads::spawn_local(self.clone().change(queue));
        let mut stopped = None;
        while let Some(request) = requests.recv().await {
            match request {
                Request::Report(reply) => answer(reply, Ok(Box::new(self.report(None)))),
                Request::Inventory(reply) => answer(reply, Ok(self.pool.inventory())),
                Request::Sessions(reply) => answer(reply, Ok(self.server.sessions())),
                Request::TakeLoad(reply) => answer(reply, Ok(self.server.take_load())),
                Request::FreeSpace(reply) => answer(reply, Ok(self.pool.store().room())),
                Request::ClearReservations(id, reply) => {
                    let volumes = self.volumes.clone();
                    self.spawn_request(reply, async move { volumes.clear_reservations(id).await });
                }
                Request::CopyInherited(id, from, reply) => {
                    self.spawn_on(reply, async move |thread| thread.copy_inherited(id, from).await);
                }
                Request::UnlinkClone(id, reply) => {
                    let pool = self.pool.clone();
                    self.spawn_request(reply, async move { pool.unlink_clone(id).await });
                }
                Request::SetLabels(labels, reply) => {
                    let pool = self.pool.clone();
                    self.spawn_request(reply, async move {
                        try_join_all(labels.into_iter().map(|(id, label)| pool.set_label(id, label))).await?;
                        Ok(())
                    });
                }
                Request::Stop(reply) => {
                    stopped = Some(reply);
                    break;
                }
                Request::TakeSnapshots(wanted, in_step, reply) => {
                    self.spawn_on(reply, async move |thread| thread.take_snapshots(wanted, in_step).await);
                }
                Request::DropSnapshot(id, snapshot, now_unix_ms, reply) => {
                    self.spawn_on(reply, async move |thread| {
                        thread.drop_snapshot(id, snapshot, now_unix_ms).await
                    });
                }
                Request::TakeRecoveryPoint(id, due_unix_ms, cloned, reply) => {
                    self.spawn_on(reply, async move |thread| {
                        thread.take_recovery_point(id, due_unix_ms, &cloned).await
                    });
                }
                Request::DropRecoveryPoints(id, rule, needed, reply) => {
                    self.spawn_on(reply, async move |thread| {
                        thread.drop_recovery_points(id, rule, &needed).await
                    });
                }
                Request::ListRecoveryPoints(id, reply) => answer(reply, self.recovery_points(id)),
                Request::RollBack(id, to, before, reply) => {
                    self.spawn_on(reply, async move |thread| thread.roll_back(id, to, before).await);
                }
                Request::ListSnapshots(id, reply) => {
                    self.spawn_on(reply, async move |thread| thread.snapshots(id).await);
                }
                Request::SnapshotRecords(id, reply) => {
                    answer(reply, Ok(self.pool.store().snapshot_summary(id).records));
                }
                Request::SetAside(id, reply) => answer(reply, Ok(self.set_aside(id))),
                Request::DropSetAside(id, version, reply) => {
                    self.spawn_on(reply, async move |thread| thread.drop_set_aside(id, version).await);
                }
                Request::LookAtRanges(wanted, reply) => {
                    self.spawn_on(reply, async move |thread| thread.ranges(wanted).await);
                }
                Request::Salvage(id, at, blocks, reply) => {
                    self.spawn_on(reply, async move |thread| thread.salvage(id, at, blocks).await);
                }
                Request::IsCutOff(id, snapshot, end, reply) => {
                    self.spawn_on(reply, async move |thread| {
                        Ok(thread.device(id)?.is_cut_off(snapshot, end).await?)
                    });
                }
                Request::ReadSnapshot(id, at, blocks, reply) => {
                    self.spawn_on(reply, async move |thread| thread.read_snapshot(id, at, blocks).await);
                }
                Request::ReadUnpinned(id, at, blocks, reply) => {
                    self.spawn_on(reply, async move |thread| {
                        Ok(thread.device(id)?.read_unpinned(at, blocks).await?)
                    });
                }
                Request::Fill(id, block, filling, reply) => {
                    self.spawn_on(reply, async move |thread| thread.fill(id, block, filling).await);
                }
                // Handled here, so that a slow disk or another queued change cannot delay it.
                Request::StopVolumes(how_long, reply) => {
                    if let Some(mirrored) = &self.mirrored {
                        mirrored.node().stop_on_purpose(how_long);
                    }
                    answer(reply, Ok(()));
                }
                other => {
                    if let Some(change) = self.handle_at_once(other) {
                        // The queue stays open until this function returns.
                        drop(changes.send(change).await);
                    }
                }
            }
        }
        drop(changes);
        let stopping = async {
            if let Some(mirrored) = &self.mirrored {
                mirrored.leave().await;
            }
            let changed = changing.await.map_err(|_| EngineError::Ended);
            changed.and(self.stop().await)
        };
        let result = tokio::select! {
            result = stopping => result,
            // Like a crash, this loses no acknowledged write.
            () = self.stays_starved() => {
                tracing::warn!("the pool is not closed, because the file system that holds a disk is full");
                Ok(())
            }
        };
        if let Some(reply) = stopped {
            answer(reply, result);
        }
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

    /// Handles a request in a background task.
    fn spawn_request<T: 'static>(
        &self,
        reply: Reply<T>,
        work: impl Future<Output = Result<T, EngineError>> + 'static,
    ) {
        gemel_threads::spawn_local(async move { answer(reply, work.await) });
    }

    /// The same for work that needs the data plane.
    fn spawn_on<T: 'static>(
        self: &Rc<Self>,
        reply: Reply<T>,
        work: impl AsyncFnOnce(Rc<Self>) -> Result<T, EngineError> + 'static,
    ) {
        let thread = self.clone();
        self.spawn_request(reply, async move { work(thread).await });
    }

    /// Applies changes one at a time.
    async fn change(self: Rc<Self>, mut queue: mpsc::Receiver<Request>) {
        while let Some(request) = queue.recv().await {
            match request {
                Request::OpenVolume(spec, reply) => {
                    let id = spec.id;
                    let opened = self.volumes.open(vec![spec]).await;
                    self.follower.follow_again(&[id].into());
                    answer(reply, opened);
                }
                Request::PrepareGrowth(id, size, reply) => {
                    answer(reply, self.follower.prepare_growth(id, size).await);
                }
                Request::DeleteVolume(id, reply) => {
                    self.server.end_sessions_of(id).await;
                    self.volumes.close(id).await;
                    answer(reply, self.pool.delete_volume(id).await);
                }
                Request::ForcePrimary(id, reply) => {
                    let forced = match &self.mirrored {
                        Some(mirrored) => mirrored.node().force(id).await,
                        None => Err(ForceRefused::Unknown),
                    };
                    answer(reply, forced.map_err(|error| EngineError::Failed(argument!(error))));
                }
                Request::ChangeDisks(change, reply) => {
                    answer(reply, self.pool.change_disks(change).await);
                }
                Request::CheckDisks(change, reply) => {
                    answer(reply, self.pool.check_disks(&change).await);
                }
                Request::ExpandPool(request, parity, reply) => {
                    answer(reply, self.pool.expand(request, parity).await);
                }
                Request::CancelShrink(reply) => answer(reply, self.pool.cancel_shrink().await),
                Request::ShrinkPool(slots, is_dry_run, reply) => {
                    answer(reply, self.pool.shrink(&slots, is_dry_run).await);
                }
                // `serve` handles the others itself.
                _ => {}
            }
        }
    }

    /// Logs out initiators, waits for commands in progress, and closes the pool.
    async fn stop(&self) -> Result<(), EngineError> {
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
        Ok(())
    }

    fn report(&self, only: Option<VolumeId>) -> EngineReport {
        let mut report = EngineReport {
            engine: self.engine,
            volumes: self.volumes.report(only),
            pool: self.pool.report(),
            performance: self.pool.performance(),
            ..EngineReport::default()
        };
        report.performance.threads = self.thread_times.busy(self.pool.polled());
        if let Some(mirrored) = &self.mirrored {
            report.volumes.iter_mut().for_each(|volume| volume.part = mirrored.node().report(volume.id));
            report.performance.mirror_latency = mirrored.node().mirror_latency();
        }
        report.mirror = self.connections.as_ref().map(|connections| connections.status().to_peer);
        self.server.report(&mut report);
        report
    }
}

/// Sends a reply. The receiver is gone if the call was cancelled.
fn answer<T>(reply: Reply<T>, result: Result<T, EngineError>) {
    let _ = reply.send(result);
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
