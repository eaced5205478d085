//! The replication thread. It runs the node's [`Replicator`], so that compression, hashing and TLS delay neither hosts
//! nor management.

pub(crate) mod links;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;
use tonic::{Request, Status};

use self::links::Links;
use crate::management::ManagementService;
use gemel_base::clocks::Clocks;
use gemel_base::units::VolumeId;
use gemel_cluster::name::{NodeName, RemoteName, VolumeName};
use gemel_cluster::state::replication::ReplicationCommand;
use gemel_cluster::state::third_site::SwitchPhase;
use gemel_cluster::state::{Command, ControlState, Rejection};
use gemel_control::control::{Control, Refusal, ServedVolume};
use gemel_message::message;
use gemel_plan::replication::policy_groups;
use gemel_replication::{
    Event, Failure, FailureKind, Link, PolicyGroup, Pressure, Replicator, Site, Snapshot,
};
use gemel_rpc::management::management_server::Management;
use gemel_rpc::management::{
    CloneVolumeRequest, CreateSnapshotGroupRequest, DeleteVolumeRequest, ListSnapshotsRequest,
    MoveVolumeRequest,
};
use gemel_threads::spawn_local;

/// Runs the replication thread for a node that listens on `listen`, until the future is dropped.
pub async fn run(service: Arc<ManagementService>, listen: Vec<SocketAddr>) {
    let (jobs, queue) = mpsc::channel(16);
    let (weak, of_thread) = (jobs.downgrade(), service.clone());
    let _ = service.replication.0.set(jobs.downgrade()); // this is the only place that sets it
    let spawned = tokio::runtime::Builder::new_current_thread().enable_all().build().and_then(|runtime| {
        let work = move || LocalSet::new().block_on(&runtime, work(of_thread, listen, weak, queue));
        std::thread::Builder::new().name("replication".to_owned()).spawn(work)
    });
    match spawned {
        // The thread ends when `jobs` is dropped.
        Ok(_) => std::future::pending().await,
        Err(error) => tracing::error!(%error, "cannot start the replication thread"),
    }
}

async fn work(
    service: Arc<ManagementService>,
    listen: Vec<SocketAddr>,
    jobs: mpsc::WeakSender<Job>,
    mut queue: mpsc::Receiver<Job>,
) {
    let control = service.control.clone();
    let activities = control.remotes.replication_activities();
    let site = NodeSite { links: Links::new(control.clone(), listen, jobs), control, service };
    let runtime = Rc::new(gemel_peer::runtime::ThreadRuntime);
    let replicator = Replicator::new(site, runtime, Duration::from_secs(1), activities);
    spawn_local(replicator.clone().run());
    spawn_local(Links::run(replicator.clone()));
    while let Some(job) = queue.recv().await {
        job(replicator.clone());
    }
}

pub(crate) type NodeReplicator = Rc<Replicator<NodeSite>>;
type Job = Box<dyn FnOnce(NodeReplicator) + Send>;

/// The management service's access to the replication thread.
#[derive(Default)]
pub(crate) struct ReplicationHandle(std::sync::OnceLock<mpsc::WeakSender<Job>>);

impl ReplicationHandle {
    /// Runs `work` on the thread. It completes even if the caller does not wait.
    pub(crate) async fn call<T: Send + 'static, F: Future<Output = Result<T, Failure>> + 'static>(
        &self,
        work: impl FnOnce(NodeReplicator) -> F + Send + 'static,
    ) -> Result<T, Refusal> {
        let (reply, answer) = oneshot::channel();
        let job = move |replicator: NodeReplicator| {
            spawn_local(async move {
                let _ = reply.send(work(replicator.clone()).await); // the caller may have left
                replicator.wake();
            });
        };
        let stopped = || Refusal::Silent(message!("replication-not-running"));
        let jobs = self.0.get().and_then(mpsc::WeakSender::upgrade).ok_or_else(stopped)?;
        jobs.send(Box::new(job)).await.map_err(|_| stopped())?;
        drop(jobs);
        Ok(answer.await.map_err(|_| stopped())??)
    }

    /// Has the replicator start what a commit has made due.
    pub(crate) async fn wake(&self) -> Result<(), Refusal> {
        self.call(async |_| Ok(())).await
    }

    /// Opens the replication port, and returns its addresses.
    pub(crate) async fn listen(&self) -> Result<Vec<SocketAddr>, Refusal> {
        self.call(async |replicator| Ok(replicator.site().links.start_listening().await?)).await
    }

    /// The remotes that this node has a connection to.
    pub(crate) async fn connected(&self) -> Result<Vec<RemoteName>, Refusal> {
        self.call(async |replicator| Ok(replicator.site().links.connected())).await
    }
}

/// This node, as replication sees it.
pub(crate) struct NodeSite {
    control: Arc<Control>,
    service: Arc<ManagementService>,
    links: Links,
}

impl NodeSite {
    fn name(&self, id: VolumeId) -> Result<String, Rejection> {
        self.state(|state| state.volume_by_id(id).map(|record| record.name.to_string()))
            .ok_or(Rejection::NoSuchVolumeId(id))
    }
}

impl Site for NodeSite {
    type Volume = ServedVolume;

    fn node(&self) -> &NodeName {
        self.control.core.node()
    }

    fn clocks(&self) -> Clocks {
        self.control.snapshots.clocks()
    }

    async fn is_first_to_start(&self) -> bool {
        while self.control.core.refresh().await.is_err() {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        !self.service.has_older_node().await
    }

    fn minute_of_day(&self) -> u32 {
        let now = jiff::ZonedDateTime::now();
        now.hour() as u32 * 60 + now.minute() as u32
    }

    fn state<T>(&self, look: impl FnOnce(&ControlState) -> T) -> T {
        self.control.core.look(look)
    }

    async fn apply(&self, command: ReplicationCommand) -> Result<(), Failure> {
        Ok(self.control.remotes.apply_replication(command).await?)
    }

    async fn apply_batch(&self, commands: Vec<Command>) -> Result<(), Failure> {
        Ok(self.control.remotes.apply_replication_batch(commands).await?)
    }

    fn policy_groups(&self, state: &ControlState) -> Vec<PolicyGroup> {
        policy_groups::of(state)
    }

    fn volume(&self, id: VolumeId) -> Result<ServedVolume, Failure> {
        Ok(ServedVolume { remotes: self.control.remotes.clone(), id })
    }

    async fn grow(&self, id: VolumeId, size_bytes: u64) -> Result<(), Failure> {
        let name = self.name(id)?;
        self.control
            .commits
            .carry_out(|plan| gemel_plan::volumes::resize(plan, &name, size_bytes, false))
            .await?;
        Ok(())
    }

    async fn clone_volume(
        &self,
        id: VolumeId,
        (_, snapshot): &Snapshot,
        name: &VolumeName,
    ) -> Result<(), Failure> {
        let (volume, snapshot, name) = (self.name(id)?, snapshot.name.clone(), name.to_string());
        self.control
            .volumes
            .clone_volume(CloneVolumeRequest { volume, snapshot, name, ..Default::default() })
            .await?;
        Ok(())
    }

    async fn purge(&self, id: VolumeId) -> Result<(), Failure> {
        let request =
            DeleteVolumeRequest { name: self.name(id)?, force: false, purge: true, ..Default::default() };
        self.service.delete_volume(Request::new(request)).await.map(drop).map_err(|error| failure(&error))
    }

    async fn move_here(&self, id: VolumeId) -> Result<(), Failure> {
        let request = MoveVolumeRequest { name: self.name(id)?, to: self.node().to_string() };
        self.service.move_volume(Request::new(request)).await.map(drop).map_err(|error| failure(&error))
    }

    async fn recovery_point_times(&self, id: VolumeId) -> Result<Vec<u64>, Failure> {
        let request = ListSnapshotsRequest { volume: self.name(id)?, only_here: false, ..Default::default() };
        let listed =
            self.service.list_snapshots(Request::new(request)).await.map_err(|error| failure(&error))?;
        let points = listed.into_inner().snapshots.into_iter().filter(|snapshot| snapshot.kind == "received");
        Ok(points.map(|point| point.taken_ms).collect())
    }

    async fn snapshot_group(&self, volumes: &[VolumeId], name: &str) -> Result<(), Failure> {
        let volumes = volumes.iter().map(|id| self.name(*id)).collect::<Result<_, _>>()?;
        let request = CreateSnapshotGroupRequest {
            volumes,
            name: name.to_owned(),
            crash_consistent: true,
            ..Default::default()
        };
        self.service
            .create_snapshot_group(Request::new(request))
            .await
            .map(drop)
            .map_err(|error| failure(&error))
    }

    fn shared_state(&self) -> Arc<ControlState> {
        self.control.core.state()
    }

    async fn in_use(&self, volumes: &BTreeSet<VolumeId>) -> Result<BTreeSet<VolumeId>, Failure> {
        let sessions = self.service.count_sessions(volumes).await.map_err(|error| failure(&error))?;
        let mut used = BTreeSet::from_iter(sessions.into_keys());
        self.state(|state| {
            used.extend(
                volumes
                    .iter()
                    .filter(|id| state.volume_by_id(**id).is_some_and(|record| record.import.is_some())),
            )
        });
        Ok(used)
    }

    async fn await_closed(&self) -> Result<(), Failure> {
        self.in_use(&BTreeSet::new()).await.map(drop)
    }

    async fn fit_quota(&self, id: VolumeId) -> Result<(), Failure> {
        Ok(self.control.remotes.fit_quota(id).await?)
    }

    fn log_switch(&self, label: &str, remote: &RemoteName, phase: SwitchPhase) {
        let message = match phase {
            SwitchPhase::Stopping => message!("switch-event-ready", label, remote),
            SwitchPhase::Closed => message!("switch-event-closed", label),
            SwitchPhase::HandedOver => message!("switch-event-handed-over", label, remote),
            SwitchPhase::Reversing => message!("switch-event-promoted", label),
            SwitchPhase::Done => message!("switch-event-done", label),
            SwitchPhase::Cancelled => message!("switch-event-cancelled", label),
            _ => return,
        };
        self.control.core.events.log_info(
            "site-switch",
            message,
            &[("label", label.to_owned()), ("phase", format!("{phase:?}").to_lowercase())],
        );
    }

    async fn room(&self, remote: &RemoteName) -> Result<u64, Failure> {
        let measure = async || {
            let is_peer_up = self.service.reachable_others().next().is_some();
            let peer = if is_peer_up { self.service.peer_pool().await } else { None };
            self.control.remotes.room_for(remote, peer).await
        };
        let (began, mut room) = (std::time::Instant::now(), measure().await?);
        let mut may_grow = self.state(|state| state.has_compressed_volumes());
        while room < MIN_ROOM_BYTES && may_grow && began.elapsed() < MAX_ROOM_WAIT {
            may_grow = self.control.data_plane.free_by_compression(1).await;
            tokio::time::sleep(ROOM_POLL).await;
            room = measure().await?;
        }
        if room < MIN_ROOM_BYTES
            && self.state(|state| state.disposable_volumes().any(|record| record.is_replica()))
        {
            // Nothing is given up on an estimate.
            self.recount().await;
            if measure().await? < MIN_ROOM_BYTES
                && self.control.remotes.purge_deleted_replica(remote, MIN_ROOM_BYTES).await?
            {
                // The pools free it in the background.
                let freeing = std::time::Instant::now();
                while measure().await? < MIN_ROOM_BYTES && freeing.elapsed() < MAX_ROOM_WAIT {
                    tokio::time::sleep(ROOM_POLL).await;
                }
            }
            room = measure().await?;
        }
        Ok(room)
    }

    async fn recount(&self) {
        self.control.data_plane.recount_space().await;
    }

    async fn pressure(&self, id: VolumeId, acted_on: Option<Pressure>) -> Pressure {
        self.control.remotes.space_pressure(id, acted_on).await
    }

    fn routes(&self, remote: &RemoteName) -> usize {
        self.links.routes(remote)
    }

    async fn connect(&self, remote: &RemoteName, route: usize) -> Result<Link, Failure> {
        self.links.connect(remote, route).await
    }

    fn log(&self, id: VolumeId, event: Event) {
        self.control.remotes.log_replication(id, event);
    }
}

/// These calls fail during a failover or a rollback. If that lasts, the recovery point's age raises the alert.
fn failure(error: &Status) -> Failure {
    FailureKind::Elsewhere.because(gemel_rpc::error::message(error))
}

/// With less room than this for the frames in flight, a transfer waits for compression before it is refused.
const MIN_ROOM_BYTES: u64 = 4 << 20;
const MAX_ROOM_WAIT: Duration = Duration::from_secs(10);
const ROOM_POLL: Duration = Duration::from_millis(50);
