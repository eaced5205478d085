//! Runs a quorum member: its thread, clock, log file and links.
//!
//! One thread with its own event loop owns all state, so consensus and leases never wait for data I/O. Guarantees:
//! [`QuorumHandle::apply`] returns the state machine's result from applying the entry on this machine, or reports that
//! the outcome is unknown; a lease is published only after the state that it depends on.
//!
//! Left to others: what to propose, and serving only while [`LeaseView::is_held`] is true.

mod election;
mod worker;

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tonic::service::Routes;

use self::worker::Worker;
use super::health::{BadLink, LinkHealth};
use super::link::LinkEvent;
use super::log_file::{LogCopy, LogFile, LogFileError};
use super::settings::PeerSettings;
use super::tls::KeysError;
use gemel_base::sync::Mutex;
use gemel_base::units::VolumeId;
use gemel_cluster::lease::{LeaseTerms, StoreHealth};
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::{ProposalError, Quorum, SeatKind, Setup, View};
use gemel_cluster::raft::log::{Identity, LogError, Recovered, recover};
use gemel_cluster::raft::member::{Member, Timing};
use gemel_cluster::raft::{ConsensusError, MemberId};
use gemel_cluster::state::format::NEWEST_FORMAT;
use gemel_cluster::state::volume::{MAX_VOLUMES, VolumeRecord};
use gemel_cluster::state::{ClusterUuid, Command, ControlState, Outcome};
use gemel_message::{Message, ToMessage, message};
pub use gemel_service::now_ms as unix_ms;
use gemel_store_api::outlook::UnmirroredUsage;
use gemel_store_api::space::Headroom;

/// The directory of a node's consensus log, within its state directory.
pub const NODE_DIRECTORY: &str = "quorum";

/// The parameters for starting a member.
pub struct QuorumSetup {
    /// The member's name.
    pub name: NodeName,
    /// Node or witness.
    pub kind: SeatKind,
    /// Directory of its log.
    pub directory: std::path::PathBuf,
    /// Addresses and certificates.
    pub settings: PeerSettings,
    /// Listening sockets for connections from other members.
    pub listeners: Vec<TcpListener>,
    /// Other services on the same sockets. Clients without a certificate reach them too, so each must authenticate its
    /// own.
    pub services: Option<Routes>,
}

/// Why a member cannot start. The message says what to do.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum QuorumError {
    /// The log file could not be opened.
    #[error(transparent)]
    File(#[from] LogFileError),
    /// The log's contents are unusable.
    Log {
        directory: std::path::PathBuf,
        /// The underlying error.
        source: LogError,
    },
    /// Consensus failed to start.
    Consensus(#[from] ConsensusError),
    /// The keys or certificates could not be loaded.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// A log already exists.
    Founded(std::path::PathBuf),
    /// An operating system or internal failure.
    System(String),
}

impl ToMessage for QuorumError {
    fn to_message(&self) -> Message {
        match self {
            Self::File(error) => Message::plain(error),
            Self::Log { directory, source } => {
                message!("quorum-log-unusable", directory = directory.display(), source)
            }
            Self::Consensus(error) => message!("quorum-consensus-start-failed", error),
            Self::Keys(error) => error.to_message(),
            Self::Founded(directory) => message!("quorum-log-exists", directory = directory.display()),
            Self::System(reason) => message!("quorum-start-failed", reason),
        }
    }
}

/// A handle to the quorum thread. Clones refer to the same thread.
#[derive(Clone)]
pub struct QuorumHandle {
    inputs: mpsc::Sender<Input>,
    state: watch::Receiver<Arc<ControlState>>,
    status: watch::Receiver<Arc<QuorumStatus>>,
    peer_room: watch::Receiver<Option<Headroom>>,
    peer_usage: watch::Receiver<UnmirroredUsage>,
    lease: LeaseView,
    link_health: LinkHealth,
    incarnation: u64,
    /// The reason for the last epoch that this member proposed for each volume. The data thread writes it, and the control
    /// thread reads it.
    epoch_reasons: Arc<Mutex<BTreeMap<VolumeId, Message>>>,
}

/// The status of the quorum, as seen by this member.
#[derive(Clone, Debug)]
pub struct QuorumStatus {
    /// The state of consensus. During a short election, it still names the former leader.
    pub view: View,
    /// The other members.
    pub peers: Vec<PeerStatus>,
}

/// The status of another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// The member's name.
    pub name: NodeName,
    /// Node or witness.
    pub kind: SeatKind,
    /// Whether there is a link to it.
    pub is_reachable: bool,
    /// When `is_reachable` last changed, in Unix milliseconds.
    pub since_unix_ms: u64,
    /// The ID of its last known incarnation.
    pub member: Option<MemberId>,
    /// Its software version.
    pub build: String,
    /// Why it is unreachable, if known.
    pub reason: Message,
    /// Whether it responds, but one side rejects the other for `reason`.
    pub is_refused: bool,
    pub bad_links: Vec<BadLink>,
    /// The last reported health of its store.
    pub store: StoreHealth,
    /// Whether it is opening its pool, and its disks answer.
    pub is_opening_pool: bool,
}

/// This node's lease. Any thread can read it without blocking.
#[derive(Clone, Debug, Default)]
pub struct LeaseView {
    shared: Arc<SharedLease>,
}

#[derive(Debug, Default)]
struct SharedLease {
    held_until_ms: AtomicU64,
    from_index: AtomicU64,
    /// The store's health: `STUCK`, `GONE`, or zero if healthy.
    store: AtomicU8,
    /// The data thread's last heartbeat; zero before the first.
    alive_ms: AtomicU64,
    /// Until when the pool counts as being opened.
    opening_until_ms: AtomicU64,
    /// The pool's capacity and free space in bytes; zero until reported.
    pool_capacity: AtomicU64,
    pool_free: AtomicU64,
    /// The space of its local and its deleted volumes, in bytes.
    pool_local: AtomicU64,
    pool_deleted: AtomicU64,
    is_short_of_space: AtomicBool,
}

impl LeaseView {
    /// When the lease expires, on the clock of [`clock_ms`]; zero without a lease.
    pub fn held_until_ms(&self) -> u64 {
        self.shared.held_until_ms.load(Ordering::Acquire)
    }

    /// Whether a caller that has seen the control state through `seen_index` ([`ControlState::applied_index`]) may
    /// serve now.
    pub fn is_held(&self, now_ms: u64, seen_index: u64) -> bool {
        // The order matters: a lease is written after the index that it depends on.
        now_ms < self.held_until_ms() && seen_index >= self.shared.from_index.load(Ordering::Acquire)
    }

    /// Reports the store's health, which is passed on to the other members. The lease is not renewed while it is
    /// unhealthy.
    pub fn set_store_health(&self, health: StoreHealth) {
        let encoded = match health {
            StoreHealth::Well => 0,
            StoreHealth::Stuck => STUCK,
            StoreHealth::Gone => GONE,
        };
        self.shared.store.store(encoded, Ordering::Release);
    }

    /// Reports the pool's capacity and free space, for the other node.
    pub fn set_room(&self, room: Option<Headroom>) {
        if let Some(room) = room {
            self.shared.pool_free.store(room.free_bytes, Ordering::Release);
        }
        // Written last: readers ignore the free space while the capacity is zero.
        let capacity = room.map_or(0, |room| room.capacity_bytes);
        self.shared.pool_capacity.store(capacity, Ordering::Release);
    }

    /// Reports the rest of the pool's figures, for the other node.
    pub fn set_unmirrored_usage(&self, usage: UnmirroredUsage) {
        self.shared.pool_local.store(usage.local_bytes, Ordering::Release);
        self.shared.pool_deleted.store(usage.deleted_bytes, Ordering::Release);
    }

    /// Reports whether the pool needs the space of the recovery points that the other node takes.
    pub fn set_short_of_space(&self, is_short: bool) {
        self.shared.is_short_of_space.store(is_short, Ordering::Release);
    }

    fn unmirrored_usage(&self) -> UnmirroredUsage {
        let flag = if self.shared.is_short_of_space.load(Ordering::Acquire) { SHORT_OF_SPACE } else { 0 };
        UnmirroredUsage {
            local_bytes: self.shared.pool_local.load(Ordering::Acquire) | flag,
            deleted_bytes: self.shared.pool_deleted.load(Ordering::Acquire),
        }
    }

    fn room(&self) -> Option<Headroom> {
        let capacity_bytes = self.shared.pool_capacity.load(Ordering::Acquire);
        let free_bytes = self.shared.pool_free.load(Ordering::Acquire);
        (capacity_bytes > 0).then_some(Headroom { capacity_bytes, free_bytes })
    }

    /// Records a heartbeat of the data thread. After the first call, heartbeats must continue: if they stop, the store
    /// counts as stuck even if it was reported healthy.
    pub fn set_alive(&self, now_ms: u64) {
        self.shared.alive_ms.store(now_ms.max(1), Ordering::Release);
    }

    /// Makes the store count as stuck while its first heartbeat is overdue. A node that waits for disks or for a vote has its
    /// links up, so its peer would not take over otherwise.
    pub fn expect_start(&self, now_ms: u64) {
        self.set_alive(now_ms + MAX_START_MS - MAX_HANG_MS);
    }

    /// Runs `opening`, and tells the other node for as long as it keeps being woken by its disks.
    pub async fn while_opening_pool<T>(&self, opening: impl Future<Output = T>) -> T {
        let (mut opening, until_ms) = (std::pin::pin!(opening), &self.shared.opening_until_ms);
        std::future::poll_fn(|context| {
            let polled = opening.as_mut().poll(context);
            until_ms.store(if polled.is_ready() { 0 } else { clock_ms() + MAX_START_MS }, Ordering::Release);
            polled
        })
        .await
    }

    fn is_opening_pool(&self, now_ms: u64) -> bool {
        now_ms < self.shared.opening_until_ms.load(Ordering::Acquire)
    }

    fn store_health(&self, now_ms: u64) -> StoreHealth {
        let alive_ms = self.shared.alive_ms.load(Ordering::Acquire);
        match self.shared.store.load(Ordering::Acquire) {
            GONE => StoreHealth::Gone,
            STUCK => StoreHealth::Stuck,
            _ if alive_ms > 0 && now_ms > alive_ms + MAX_HANG_MS => StoreHealth::Stuck,
            _ => StoreHealth::Well,
        }
    }

    fn publish(&self, lease: gemel_cluster::quorum::Lease) {
        self.shared.from_index.store(lease.from_index, Ordering::Release);
        self.shared.held_until_ms.store(lease.held_until_ms, Ordering::Release);
    }
}

impl QuorumHandle {
    /// The random ID of this incarnation, which tags its proposals in the log.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Keeps the reason for an epoch that this member proposes, for [`Self::epoch_reason`].
    pub fn explain_epoch(&self, volume: VolumeId, reason: Message) {
        let mut reasons = self.epoch_reasons.lock();
        if reasons.len() >= 2 * MAX_VOLUMES {
            let state = self.state();
            reasons.retain(|id, _| state.volume_by_id(*id).is_some());
        }
        reasons.insert(volume, reason);
    }

    /// Why a volume's epoch began. The control state has only the English text, so only the proposer can translate it.
    pub fn epoch_reason(&self, record: &VolumeRecord) -> Message {
        let reasons = self.epoch_reasons.lock();
        let own = reasons.get(&record.id).filter(|reason| reason.as_str() == record.reason);
        own.cloned().unwrap_or_else(|| record.reason_message())
    }

    /// Proposes a command and waits, with a timeout, until it has been committed and applied locally.
    ///
    /// # Errors
    /// [`ProposalError`]. After [`ProposalError::Unknown`], only the control state shows whether the command took
    /// effect.
    pub async fn apply(&self, command: Command) -> Result<Outcome, ProposalError> {
        let (reply, decided) = oneshot::channel();
        if self.inputs.send(Input::Propose(Box::new(command), reply)).await.is_err() {
            return Err(ProposalError::NotProposed);
        }
        match tokio::time::timeout(MAX_PROPOSAL, decided).await {
            Ok(Ok(result)) => result,
            _ => Err(ProposalError::Unknown),
        }
    }

    /// Watches the locally applied control state.
    pub fn watch(&self) -> watch::Receiver<Arc<ControlState>> {
        self.state.clone()
    }

    /// The current control state.
    pub fn state(&self) -> Arc<ControlState> {
        self.state.borrow().clone()
    }

    /// The current status.
    pub fn status(&self) -> Arc<QuorumStatus> {
        self.status.borrow().clone()
    }

    /// Watches the status.
    pub fn watch_status(&self) -> watch::Receiver<Arc<QuorumStatus>> {
        self.status.clone()
    }

    /// Watches the free space that the other node reports several times a second; `None` while it reports nothing.
    /// Every report marks the value as changed, even if it is the same.
    pub fn watch_peer_room(&self) -> watch::Receiver<Option<Headroom>> {
        self.peer_room.clone()
    }

    /// The figures that came with the other node's last report of its free space.
    pub fn peer_unmirrored_usage(&self) -> UnmirroredUsage {
        let usage = *self.peer_usage.borrow();
        UnmirroredUsage { local_bytes: usage.local_bytes & !SHORT_OF_SPACE, ..usage }
    }

    /// Whether the other node's pool needs the space of this node's recovery points.
    pub fn is_peer_short_of_space(&self) -> bool {
        self.peer_room.borrow().is_some() && self.peer_usage.borrow().local_bytes & SHORT_OF_SPACE != 0
    }

    /// Waits until the control state satisfies `is_wanted`. Returns false on timeout.
    pub async fn state_becomes(&self, timeout: Duration, is_wanted: impl Fn(&ControlState) -> bool) -> bool {
        becomes(self.watch(), timeout, |state| is_wanted(state)).await
    }

    /// Waits until the status satisfies `is_wanted`. Returns false on timeout.
    pub async fn status_becomes(&self, timeout: Duration, is_wanted: impl Fn(&QuorumStatus) -> bool) -> bool {
        becomes(self.watch_status(), timeout, |status| is_wanted(status)).await
    }

    /// The lease of this node.
    pub fn lease(&self) -> LeaseView {
        self.lease.clone()
    }

    pub fn link_health(&self) -> LinkHealth {
        self.link_health.clone()
    }

    /// Checks that the quorum thread is running. Completes when the thread responds (true) or has exited (false).
    pub async fn answers(&self) -> bool {
        let (reply, answered) = oneshot::channel();
        self.inputs.send(Input::Answer(reply)).await.is_ok() && answered.await.is_ok()
    }

    /// Releases the lease. The node must have stopped serving all of its volumes.
    pub async fn give_back(&self) {
        let _ = self.inputs.send(Input::GiveBack).await;
    }

    /// Repeats `request` until the status `is_wanted`, for at most `timeout`. Returns whether it is. A request to change
    /// the voters is lost if the leader changes.
    pub async fn request_until<F: Future<Output = ()>>(
        &self,
        timeout: Duration,
        request: impl Fn() -> F,
        is_wanted: impl Fn(&QuorumStatus) -> bool,
    ) -> bool {
        const INTERVAL: Duration = Duration::from_millis(500);
        let began = std::time::Instant::now();
        while !is_wanted(&self.status()) {
            if began.elapsed() >= timeout {
                return false;
            }
            request().await;
            self.status_becomes(INTERVAL, &is_wanted).await;
        }
        true
    }

    /// Replaces the old incarnation of a member that lost its log with the current one.
    pub async fn replace_member(&self, seat: NodeName) {
        let _ = self.inputs.send(Input::Replace(seat)).await;
    }

    /// Removes the vote of a member that is permanently lost.
    pub async fn remove_member(&self, seat: NodeName) {
        let _ = self.inputs.send(Input::Remove(seat)).await;
    }

    /// Releases the lease and stops the thread. The node must have stopped serving.
    pub async fn stop(&self) {
        let (reply, stopped) = oneshot::channel();
        let _ = self.inputs.send(Input::Stop(reply)).await;
        let _ = stopped.await;
    }
}

/// Drops the guard that `wait_for` returns. A caller that held it and borrowed the value again, while the quorum thread
/// waits to change it, would deadlock with that thread.
async fn becomes<T>(
    mut watched: watch::Receiver<T>,
    timeout: Duration,
    is_wanted: impl Fn(&T) -> bool,
) -> bool {
    matches!(tokio::time::timeout(timeout, watched.wait_for(is_wanted)).await, Ok(Ok(_)))
}

/// Bootstraps a cluster with this initial state: creates the log of its first member in `directory`. This is the only
/// way for a member to get a vote without being accepted by others.
///
/// # Errors
/// [`QuorumError::Founded`] if a log exists, among others.
pub fn found(
    directory: &Path,
    member: &NodeName,
    uuid: ClusterUuid,
    state: &ControlState,
) -> Result<(), QuorumError> {
    let Recovered::Blank(medium) = recover(LogFile::open(directory)?)
        .map_err(|source| QuorumError::Log { directory: directory.to_owned(), source })?
    else {
        return Err(QuorumError::Founded(directory.to_owned()));
    };
    let identity = Identity { member: MemberId(random()?), cluster: uuid.0 };
    let timing = Timing { election_ticks: ELECTION_TICKS, heartbeat_ticks: HEARTBEAT_TICKS };
    Member::found(medium, identity, member.as_str(), &state.encode(), timing)?;
    Ok(())
}

/// Reads the control state from the log of a stopped node, without writing anything. `None` if there is no log.
///
/// # Errors
/// [`QuorumError`] if the log is damaged.
pub fn saved_state(directory: &Path, node: &NodeName) -> Result<Option<Arc<ControlState>>, QuorumError> {
    let recovered = recover(LogCopy::of(directory)?)
        .map_err(|source| QuorumError::Log { directory: directory.to_owned(), source })?;
    let Recovered::Whole(log, image) = recovered else { return Ok(None) };
    let timing = Timing { election_ticks: ELECTION_TICKS, heartbeat_ticks: HEARTBEAT_TICKS };
    let setup = Setup {
        name: node.clone(),
        kind: SeatKind::Node,
        life: random()?,
        terms: LeaseTerms::LAN,
        newest_format: NEWEST_FORMAT,
    };
    let quorum = Quorum::new(Member::open(log, image, timing)?, setup, clock_ms());
    match quorum.view().failure {
        Some(reason) => Err(QuorumError::System(gemel_message::with_os_error(&reason))),
        None => Ok(Some(quorum.state().clone())),
    }
}

/// Starts a member on its own thread.
///
/// # Errors
/// [`QuorumError`].
pub fn start(setup: QuorumSetup) -> Result<(QuorumHandle, std::thread::JoinHandle<()>), QuorumError> {
    let (inputs, received) = mpsc::channel(QUEUE);
    let (started, starting) = std::sync::mpsc::channel();
    let own_inputs = inputs.clone();
    let thread = std::thread::Builder::new().name("quorum".to_owned()).spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = match runtime {
            Ok(runtime) => runtime,
            Err(error) => return drop(started.send(Err(QuorumError::System(error.to_string())))),
        };
        runtime.block_on(async {
            let member = crate::rotation::Member {
                name: setup.name.clone(),
                cluster: setup.settings.cluster_uuid,
                directory: setup.settings.tls_dir.clone(),
            };
            match Worker::start(setup, own_inputs) {
                Ok((worker, handle)) => {
                    let _ = started.send(Ok(handle.clone()));
                    tokio::select! {
                    biased;
                    () = worker.run(received) => {}
                    () = member.run(handle) => {}
                    }
                }
                Err(error) => drop(started.send(Err(error))),
            }
        });
    });
    let thread = thread.map_err(|error| QuorumError::System(error.to_string()))?;
    let exited = |_| QuorumError::System(message!("quorum-thread-exited").to_string());
    let handle = starting.recv().map_err(exited)??;
    Ok((handle, thread))
}

/// The lease clock, in milliseconds. It keeps running during suspend.
pub fn clock_ms() -> u64 {
    gemel_service::clock::read_ns(libc::CLOCK_BOOTTIME) / 1_000_000
}

/// Set in the reported space of local volumes. That figure is whole blocks, and 1.1.0 expects the flag there.
const SHORT_OF_SPACE: u64 = 2;
/// Values of [`SharedLease::store`].
const STUCK: u8 = 1;
const GONE: u8 = 2;

enum Input {
    Link(LinkEvent),
    Propose(Box<Command>, oneshot::Sender<Result<Outcome, ProposalError>>),
    GiveBack,
    Replace(NodeName),
    Remove(NodeName),
    Answer(oneshot::Sender<()>),
    Stop(oneshot::Sender<()>),
}

/// A random number that is not zero.
fn random() -> Result<u64, QuorumError> {
    let number = getrandom::u64().map_err(|error| {
        QuorumError::System(gemel_message::with_os_error(&message!("peer-random-failed", error)))
    })?;
    Ok(number.max(1))
}

/// Twice the disk timeout. On a busy machine a thread may have to wait for the CPU; after a short stall its lease is
/// still valid, and the node keeps its volumes.
const MAX_HANG_MS: u64 = 2000;
/// Lets nodes that start together keep their volumes, and is well within the timeouts of hosts.
const MAX_START_MS: u64 = 10_000;
const ELECTION_TICKS: usize = 10;
const HEARTBEAT_TICKS: usize = 2;
const QUEUE: usize = 1024;
/// Longer than the quorum's own proposal timeout.
const MAX_PROPOSAL: Duration = Duration::from_secs(12);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_that_does_not_start_is_stuck_until_it_does() {
        let lease = LeaseView::default();
        lease.expect_start(1_000_000);
        assert_eq!(lease.store_health(1_010_000), StoreHealth::Well);
        assert_eq!(lease.store_health(1_010_001), StoreHealth::Stuck);
        lease.set_alive(1_060_000);
        assert_eq!(lease.store_health(1_060_000), StoreHealth::Well);
    }

    #[test]
    fn a_store_whose_thread_hangs_is_stuck() {
        let lease = LeaseView::default();
        assert_eq!(lease.store_health(1_000_000), StoreHealth::Well, "a witness has no such thread");
        lease.set_alive(1_000_000);
        assert_eq!(lease.store_health(1_002_000), StoreHealth::Well);
        assert_eq!(lease.store_health(1_002_001), StoreHealth::Stuck);
        lease.set_alive(1_002_001);
        assert_eq!(lease.store_health(1_002_001), StoreHealth::Well);
        lease.set_store_health(StoreHealth::Gone);
        assert_eq!(lease.store_health(1_009_000), StoreHealth::Gone, "whoever has ended does not hang");
    }

    #[test]
    fn a_pool_counts_as_being_opened_while_its_disks_answer() {
        use futures::FutureExt;
        let (lease, (open, opened)) = (LeaseView::default(), futures::channel::oneshot::channel());
        let mut opening = Box::pin(lease.while_opening_pool(opened));
        assert!((&mut opening).now_or_never().is_none());
        assert!(lease.is_opening_pool(clock_ms()) && !lease.is_opening_pool(clock_ms() + MAX_START_MS));
        open.send(()).unwrap();
        assert!(opening.now_or_never().is_some() && !lease.is_opening_pool(clock_ms()));
    }
}
