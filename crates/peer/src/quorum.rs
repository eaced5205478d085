//! A member of the quorum at work: its thread, its clock, its log file, its links.
//!
//! One thread with an event loop of its own owns everything, so neither consensus nor leases ever wait for data.
//! Guarantees: what [`QuorumHandle::apply`] gives is what the state machine said when the entry was applied
//! on this machine, or that it is not known; the lease is published only after the state that it presupposes.
//!
//! Left to others: what to propose, and serving only while [`LeaseView::is_held`] says so.

mod worker;

use std::net::TcpListener;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use tokio::sync::{mpsc, oneshot, watch};
use tonic::service::Routes;

use self::worker::Worker;
use super::link::LinkEvent;
use super::log_file::{LogCopy, LogFile, LogFileError};
use super::settings::PeerSettings;
use super::tls::KeysError;
use gemel_cluster::lease::{LeaseTerms, StoreHealth};
use gemel_cluster::name::NodeName;
use gemel_cluster::quorum::{ProposalError, Quorum, SeatKind, Setup, View};
use gemel_cluster::raft::log::{Identity, LogError, Recovered, recover};
use gemel_cluster::raft::member::{Member, Timing};
use gemel_cluster::raft::{ConsensusError, MemberId};
use gemel_cluster::state::format::NEWEST_FORMAT;
use gemel_cluster::state::{ClusterUuid, Command, ControlState, Outcome};
use gemel_store_api::space::Room;

/// Where a node keeps the log of consensus, within its state directory.
pub const NODE_DIRECTORY: &str = "quorum";

/// What a member is started with.
pub struct QuorumSetup {
    /// Its name.
    pub name: NodeName,
    /// What it is.
    pub kind: SeatKind,
    /// Directory of its log.
    pub directory: std::path::PathBuf,
    /// How it and the others find each other.
    pub settings: PeerSettings,
    /// Sockets that listen for the others.
    pub listeners: Vec<TcpListener>,
    /// What else is served there, also to callers without a certificate: each service looks for itself.
    pub services: Option<Routes>,
}

/// Why a member can't take part. The text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum QuorumError {
    /// The log's file.
    #[error(transparent)]
    File(#[from] LogFileError),
    /// The log itself.
    #[error("the log of consensus in {directory} cannot be used: {source}")]
    Log {
        /// Its directory.
        directory: std::path::PathBuf,
        /// Cause.
        source: LogError,
    },
    /// Consensus.
    #[error("consensus cannot start: {0}")]
    Consensus(#[from] ConsensusError),
    /// Keys and certificates.
    #[error(transparent)]
    Keys(#[from] KeysError),
    /// There is a log already.
    #[error("there is a cluster in {0} already")]
    Founded(std::path::PathBuf),
    /// The system.
    #[error("the quorum cannot be started: {0}")]
    System(String),
}

/// Speaks to the thread that owns the quorum. Clones speak to the same.
#[derive(Clone)]
pub struct QuorumHandle {
    inputs: mpsc::Sender<Input>,
    state: watch::Receiver<Arc<ControlState>>,
    status: watch::Receiver<Arc<QuorumStatus>>,
    peer_room: watch::Receiver<Option<Room>>,
    lease: LeaseView,
    life: u64,
}

/// How things are with the quorum, as this member knows.
#[derive(Clone, Debug)]
pub struct QuorumStatus {
    /// Consensus.
    pub view: View,
    /// The others.
    pub peers: Vec<PeerStatus>,
}

/// How things are with another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerStatus {
    /// Its name.
    pub name: NodeName,
    /// What it is.
    pub kind: SeatKind,
    /// Whether there is a link to it.
    pub is_reachable: bool,
    /// Since when that is so, in milliseconds since 1970.
    pub since_unix_ms: u64,
    /// Who it was when it was last there.
    pub member: Option<MemberId>,
    /// Version of its program.
    pub build: String,
    /// Why it cannot be reached, as far as is known.
    pub reason: String,
    /// Whether it is there, and one of the two refuses the other for that reason.
    pub is_refused: bool,
    /// Addresses at which it is silent while it answers at others; the witness does not look.
    pub silent_addresses: Vec<String>,
    /// Links that are left while there are such addresses.
    pub links_left: usize,
    /// How its store was when it was last heard of.
    pub store: StoreHealth,
}

/// The lease of this node, to be looked at by any thread without waiting.
#[derive(Clone, Debug, Default)]
pub struct LeaseView {
    shared: Arc<SharedLease>,
}

#[derive(Debug, Default)]
struct SharedLease {
    held_until_ms: AtomicU64,
    from_index: AtomicU64,
    /// In what way the store is not well; zero when it is.
    store: AtomicU8,
    /// When the thread that serves last said that it goes on; zero before the first time.
    alive_ms: AtomicU64,
    /// The pool, and what of it is free, in bytes; zero while nothing is said of it.
    pool_capacity: AtomicU64,
    pool_free: AtomicU64,
}

impl LeaseView {
    /// Until when the lease lasts, on [`clock_ms`]'s clock; zero without one.
    #[must_use]
    pub fn held_until_ms(&self) -> u64 {
        self.shared.held_until_ms.load(Ordering::Acquire)
    }

    /// Whether who has seen the control state through `seen_index`
    /// ([`ControlState::applied_index`]) may serve at this moment.
    #[must_use]
    pub fn is_held(&self, now_ms: u64, seen_index: u64) -> bool {
        // In this order: a lease that is seen here was written after what it presupposes.
        now_ms < self.held_until_ms() && seen_index >= self.shared.from_index.load(Ordering::Acquire)
    }

    /// Says how the store is; while it is not well, the lease is not renewed. The others are told.
    pub fn set_store_health(&self, health: StoreHealth) {
        let ailment = match health {
            StoreHealth::Well => 0,
            StoreHealth::Stuck => STUCK,
            StoreHealth::Gone => GONE,
        };
        self.shared.store.store(ailment, Ordering::Release);
    }

    /// Says how much room the pool has, for the other node.
    pub fn set_room(&self, room: Option<Room>) {
        if let Some(room) = room {
            self.shared.pool_free.store(room.free_bytes, Ordering::Release);
        }
        // Last: while it is zero nobody looks at the other figure.
        let capacity = room.map_or(0, |room| room.capacity_bytes);
        self.shared.pool_capacity.store(capacity, Ordering::Release);
    }

    fn room(&self) -> Option<Room> {
        let capacity_bytes = self.shared.pool_capacity.load(Ordering::Acquire);
        let free_bytes = self.shared.pool_free.load(Ordering::Acquire);
        (capacity_bytes > 0).then_some(Room { capacity_bytes, free_bytes })
    }

    /// Says that the thread which serves goes on. From the first time on it has to say so again and again: while it hangs the
    /// store counts as stuck, whatever was said of it.
    pub fn set_alive(&self, now_ms: u64) {
        self.shared.alive_ms.store(now_ms.max(1), Ordering::Release);
    }

    fn store_health(&self, now_ms: u64) -> StoreHealth {
        let alive_ms = self.shared.alive_ms.load(Ordering::Acquire);
        match self.shared.store.load(Ordering::Acquire) {
            GONE => StoreHealth::Gone,
            STUCK => StoreHealth::Stuck,
            _ if alive_ms > 0 && now_ms > alive_ms + LONGEST_HANG_MS => StoreHealth::Stuck,
            _ => StoreHealth::Well,
        }
    }

    fn publish(&self, lease: gemel_cluster::quorum::Lease) {
        self.shared.from_index.store(lease.from_index, Ordering::Release);
        self.shared.held_until_ms.store(lease.held_until_ms, Ordering::Release);
    }
}

impl QuorumHandle {
    /// The random number of this process, under which its proposals stand in the log.
    #[must_use]
    pub fn life(&self) -> u64 {
        self.life
    }

    /// Proposes a command and waits until it has been committed, and applied here. Bounded in time.
    ///
    /// # Errors
    /// [`ProposalError`]; after [`ProposalError::Unknown`] only the control state tells what came of it.
    pub async fn apply(&self, command: Command) -> Result<Outcome, ProposalError> {
        let (reply, decided) = oneshot::channel();
        if self.inputs.send(Input::Propose(Box::new(command), reply)).await.is_err() {
            return Err(ProposalError::NotProposed);
        }
        match tokio::time::timeout(LONGEST_PROPOSAL, decided).await {
            Ok(Ok(result)) => result,
            _ => Err(ProposalError::Unknown),
        }
    }

    /// The control state, as applied here.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<ControlState>> {
        self.state.clone()
    }

    /// The control state at this moment.
    #[must_use]
    pub fn state(&self) -> Arc<ControlState> {
        self.state.borrow().clone()
    }

    /// How things are.
    #[must_use]
    pub fn status(&self) -> Arc<QuorumStatus> {
        self.status.borrow().clone()
    }

    /// How things are, to be waited on.
    #[must_use]
    pub fn watch_status(&self) -> watch::Receiver<Arc<QuorumStatus>> {
        self.status.clone()
    }

    /// How much room the pool of the other node has, as it says several times a second; none while it says nothing. Changed
    /// each time, be it to the same.
    #[must_use]
    pub fn watch_peer_room(&self) -> watch::Receiver<Option<Room>> {
        self.peer_room.clone()
    }

    /// Waits so long for the control state to be what is wanted; whether it came to that.
    pub async fn state_becomes(&self, patience: Duration, is_wanted: impl Fn(&ControlState) -> bool) -> bool {
        becomes(self.watch(), patience, |state| is_wanted(state)).await
    }

    /// Waits so long for things to be as is wanted; whether they came to that.
    pub async fn status_becomes(
        &self,
        patience: Duration,
        is_wanted: impl Fn(&QuorumStatus) -> bool,
    ) -> bool {
        becomes(self.watch_status(), patience, |status| is_wanted(status)).await
    }

    /// The lease of this node.
    #[must_use]
    pub fn lease(&self) -> LeaseView {
        self.lease.clone()
    }

    /// Whether the thread goes on: completes when it has come to this question, or has ended.
    pub async fn answers(&self) -> bool {
        let (reply, answered) = oneshot::channel();
        self.inputs.send(Input::Answer(reply)).await.is_ok() && answered.await.is_ok()
    }

    /// Gives the lease back: this node has stopped serving, for all of its volumes.
    pub async fn give_back(&self) {
        let _ = self.inputs.send(Input::GiveBack).await;
    }

    /// Asks for leases again after that.
    pub async fn resume(&self) {
        let _ = self.inputs.send(Input::Resume).await;
    }

    /// Puts the present identity of a member that lost its log in the place of the one that is gone.
    pub async fn replace_member(&self, seat: NodeName) {
        let _ = self.inputs.send(Input::Replace(seat)).await;
    }

    /// Takes the vote of a member that is gone for good.
    pub async fn remove_member(&self, seat: NodeName) {
        let _ = self.inputs.send(Input::Remove(seat)).await;
    }

    /// Ends the thread, the lease given back. Whoever used it must have stopped serving.
    pub async fn stop(&self) {
        let (reply, stopped) = oneshot::channel();
        let _ = self.inputs.send(Input::Stop(reply)).await;
        let _ = stopped.await;
    }
}

/// What is waited for is let go of here. Who held it and looked at the same thing again while the quorum's thread wants to
/// change it would wait for ever, and that thread with him.
async fn becomes<T>(
    mut watched: watch::Receiver<T>,
    patience: Duration,
    is_wanted: impl Fn(&T) -> bool,
) -> bool {
    matches!(tokio::time::timeout(patience, watched.wait_for(is_wanted)).await, Ok(Ok(_)))
}

/// Founds a cluster that begins with this state: makes the log of its first member, which is no other than the one
/// whose directory it is. The only way in which a member ever decides without having been accepted by others.
///
/// # Errors
/// [`QuorumError::Founded`] when there is a log, and others.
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

/// The control state as the log of a node has it that does not run; none where there is no log. Nothing is written.
///
/// # Errors
/// [`QuorumError`] when the log is not whole.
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
        Some(reason) => Err(QuorumError::System(reason)),
        None => Ok(Some(quorum.state().clone())),
    }
}

/// Starts a member on a thread of its own.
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
            match Worker::start(setup, own_inputs) {
                Ok((worker, handle)) => {
                    let _ = started.send(Ok(handle));
                    worker.run(received).await;
                }
                Err(error) => drop(started.send(Err(error))),
            }
        });
    });
    let thread = thread.map_err(|error| QuorumError::System(error.to_string()))?;
    let handle = starting.recv().map_err(|_| QuorumError::System("its thread has ended".to_owned()))??;
    Ok((handle, thread))
}

/// The time by which leases are counted: of a clock that runs through suspend, in milliseconds.
#[must_use]
pub fn clock_ms() -> u64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    let milliseconds = time.tv_sec.saturating_mul(1000).saturating_add(time.tv_nsec / 1_000_000);
    u64::try_from(milliseconds).unwrap_or(0)
}

/// Values of [`SharedLease::store`].
const STUCK: u8 = 1;
const GONE: u8 = 2;

enum Input {
    Link(LinkEvent),
    Propose(Box<Command>, oneshot::Sender<Result<Outcome, ProposalError>>),
    GiveBack,
    Resume,
    Replace(NodeName),
    Remove(NodeName),
    Answer(oneshot::Sender<()>),
    Stop(oneshot::Sender<()>),
}

/// A random number that is not zero.
fn random() -> Result<u64, QuorumError> {
    let number = getrandom::u64()
        .map_err(|error| QuorumError::System(format!("the system gives no random bytes: {error}")))?;
    Ok(number.max(1))
}

/// The wall clock, in milliseconds since 1970.
#[must_use]
pub fn unix_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

/// Twice what disks may be silent: on a busy machine a thread may have to wait for its turn, and who hangs for a moment keeps
/// what it serves, as a lease is not over yet when it goes on.
const LONGEST_HANG_MS: u64 = 2000;
const ELECTION_TICKS: usize = 10;
const HEARTBEAT_TICKS: usize = 2;
const QUEUE: usize = 1024;
/// Longer than the quorum itself lets a proposal take.
const LONGEST_PROPOSAL: Duration = Duration::from_secs(12);

#[cfg(test)]
mod tests {
    use super::*;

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
}
