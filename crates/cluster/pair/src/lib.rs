//! A node's replicas of its mirrored volumes. The node serves the volumes that it may, mirrors writes to its peer,
//! accepts the peer's writes, resyncs the peer, and proposes epoch changes.
//!
//! One `LocalReplica` per volume follows the control state and does what `cluster::role` decides: open the volume in a new
//! epoch, continue into the next one, or stop. This crate decides what to propose, and when:
//! - A primary shrinks the in-sync set when a request has been silent for [`Timeouts::replica`]. One that waits in a moving
//!   queue is not silent.
//! - A primary that has had no lease for [`Timeouts::isolation`] detaches its hosts, because the peer may be serving.
//! - An in-sync node whose primary has been down for [`Timeouts::primary`] promises the next epoch, which freezes its
//!   copy, and takes over. It waits longer while the link is flooded.
//! - A solo primary resyncs a returning replica, and proposes the larger set once it has a lease. If the replica is
//!   slower than the hosts' writes, the hosts wait for it at the end.
//! - A solo primary whose replica has promised an epoch that never began starts a newer one.
//! - A node whose store is gone proposes and serves nothing. Its peer immediately takes over or suspends mirroring.
//! - A node whose store is stuck waits, and its peer takes over after [`Timeouts::primary`].
//! - A node whose disks have lost acknowledged writes does not serve the volume, and yields to the other in-sync node
//!   if there is one.
//! - A volume moves off a node in maintenance, and fails back to its home node after being in sync for
//!   [`Timeouts::home`].
//! - For a clean stop, a node drains each volume and proposes the certificate that both replicas are identical. Either
//!   node can start from it: the former primary immediately, the other node if the former primary stays down.
//! - A restarted primary first begins a new epoch, and serves it once both replicas are identical or it runs solo.
//!   It yields if the peer's chain is longer. A restarted node waits longer for its peer, which may have writes that it has lost.
//! - If the outcome of a proposal does not appear, the node proposes a restart of the epoch, whose outcome resolves it.
//!
//! Guarantees, together with those of `cluster::role`, `mirror` and the leases: hosts are attached only while this node
//! may serve, and the data that they read was read while it could (I5, I9). A promise is durable before any write of
//! its epoch is accepted, and follows all of this node's I/O in older epochs (I6, I7).
//!
//! The caller provides consensus, leases, connections and host access ([`Hosts`]). The crate uses no clock or socket,
//! so the simulator (`gemel-cluster-sim`), which is also its test, runs the same code.

pub mod group_rollback;
mod lost;
pub mod mutant;
mod node;
mod proposals;
mod replica;
mod stalls;
mod store;
mod streams;
mod tails;

use std::time::Duration;

pub use lost::LostReplicas;
pub use node::{Node, NodeServices};
pub use replica::{ForceRefused, ReplicaReport, ReplicaState};
pub use stalls::should_give_way;
pub use store::{Permit, ServedStore};

use gemel_base::runtime::LocalBoxFuture;
use gemel_base::units::VolumeId;
use gemel_cluster::lease::StoreHealth;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::Message;
use gemel_volume::Volume;

gemel_message::catalog!("pair");

/// What a node's replicas need from the cluster.
pub trait ClusterContext {
    /// Proposes a command. The outcome is visible only in the control state.
    fn propose(&self, command: Command);
    /// Gives the reason for the epoch that is proposed next. The command has only its English text.
    fn explain_epoch(&self, volume: VolumeId, reason: &Message);
    /// Whether this node holds its lease now, for the control state that it has been given.
    fn has_lease(&self) -> bool;
    /// Whether this node can expect to learn the outcome of its proposals: it has a lease, and its Raft log is working.
    fn may_learn(&self) -> bool;
    /// Whether the peer is reachable, or was until very recently.
    fn is_peer_alive(&self) -> bool;
    /// Whether the peer reports that it is opening its pool, and that its disks answer.
    fn is_peer_opening_pool(&self) -> bool;
    /// The health of this node's store, and the last reported health of the peer's.
    fn stores(&self) -> (StoreHealth, StoreHealth);
    /// Describes the peer's problem, as the rest of a sentence that starts with the peer's name.
    fn peer_trouble(&self) -> Message;
    /// The newest epoch durably promised for a volume.
    fn promised(&self, volume: VolumeId) -> u32;
    /// Saves a promise durably. Returns whether that succeeded.
    fn save_promise(&self, volume: VolumeId, epoch: u32) -> LocalBoxFuture<'static, bool>;
    /// Reports proof that the disks of `node` have lost writes to `volume` that they had confirmed.
    fn report_lost_writes(&self, node: &NodeName, volume: &VolumeRecord);
    /// Adds an entry to the event log. New epochs are logged elsewhere.
    fn event(&self, volume: &VolumeRecord, message: Message);
}

/// Exports volumes to hosts.
pub trait Hosts<S: gemel_store_api::Restore + 'static> {
    /// Gives hosts access to the volume. The error is a message for administrators.
    fn attach(
        &self,
        record: &VolumeRecord,
        volume: Volume<ServedStore<S>>,
    ) -> LocalBoxFuture<'static, Result<(), Message>>;
    /// Ends host access. No command starts after the call, and the future completes when none is in progress. I/O that
    /// commands are waiting for in the volume is failed between the call and the first poll.
    fn detach(&self, volume: VolumeId) -> LocalBoxFuture<'static, ()>;
    /// Reports that this node may serve the volume, possibly after a lapse, so that waiting commands can start.
    fn permitted(&self, volume: VolumeId);
}

/// The timeouts of mirroring and failover.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// How long the primary waits for the replica before it suspends mirroring.
    pub replica: Duration,
    /// How long a replica waits for the primary before it takes over. Longer than `replica`, so that a live primary
    /// wins.
    pub primary: Duration,
    /// How long a volume must be in sync before it fails back to its home node.
    pub home: Duration,
    /// How long a requested handover waits for both replicas to be identical.
    pub hand_over: Duration,
    /// How long to wait for the outcome of a proposal before making another.
    pub proposal: Duration,
    /// Interval at which both stores learn which versions both of them have.
    pub settled: Duration,
    /// Delay before retrying a resync that failed at its source, or for which the replica's store was not ready.
    pub failed_resync: Duration,
    /// Polling interval for all of these timeouts.
    pub tick: Duration,
}

impl Timeouts {
    /// For a local network.
    pub const LAN: Self = Self {
        replica: Duration::from_millis(1000),
        primary: Duration::from_millis(1500),
        home: Duration::from_secs(60),
        hand_over: Duration::from_secs(8),
        proposal: Duration::from_millis(1000),
        settled: Duration::from_millis(1000),
        failed_resync: Duration::from_secs(60),
        tick: Duration::from_millis(50),
    };

    /// How long a primary without a lease holds its hosts' commands. Longer than an election takes.
    pub fn isolation(&self) -> Duration {
        self.replica + self.primary
    }

    /// How long a restarted node waits for an in-sync peer that is down.
    fn absent_peer(&self) -> Duration {
        self.replica * 4
    }

    /// How long it waits for one that is up.
    fn starting_peer(&self) -> Duration {
        self.replica * 15
    }

    /// How much longer it waits while that one is opening its pool.
    fn opening_peer(&self) -> Duration {
        self.replica * 600
    }
}
