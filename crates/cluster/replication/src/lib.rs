//! Asynchronous replication to another cluster: schedules, transfers, recovery points, promotion and reversal.
//!
//! Each node runs one [`Replicator`], which works on the volumes that the node serves. The source takes a snapshot of a
//! group (a *cut*) and sends each volume's changes. The destination writes them to its replica, verifies the result and
//! takes a snapshot (a *recovery point*). Hosts there read that snapshot once the whole group has one.
//!
//! Guarantees:
//! - A replica shows only states that its source had, and a group's replicas show the same cut.
//! - A remote can add recovery points to its own replicas, within its quota. It cannot remove any, or affect other volumes.
//! - A replica is known by the identity of its source. The source's labels have no effect on it until it is promoted.
//! - A remote alone changes nothing that the hosts of a source read or may write, unless the source's whole site has just started.
//! - Contents that hosts wrote are kept in a snapshot before replication overwrites them.
//! - Any step can be interrupted. All progress is in the control state and the snapshots.
//!
//! Left to the [`Site`]: the control state, the volumes, authenticated links, and keeping hosts from writing to replicas.

mod activity;
mod admission;
mod announcing;
mod catalog;
mod check;
mod draft;
mod failure;
pub mod frame;
mod grouping;
mod incoming;
mod leftovers;
mod link;
mod manifest;
pub mod mutant;
mod names;
pub mod pairing;
mod plan;
mod points;
mod promotion;
mod read_depth;
mod receiver;
mod records;
pub mod recovery;
mod restored;
pub mod roles;
mod runs;
mod schedule;
mod sender;
mod site;
mod standing;
pub mod switch;
pub mod timeline;
mod verification;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;

pub use self::activity::{Activities, Activity, Transfer};
pub use self::draft::{Draft, Finding, Inquiry, all};
pub use self::failure::{Failure, FailureKind};
pub use self::grouping::{PolicyGroup, is_automatic};
pub use self::incoming::{is_taking_copy, unused_copies};
pub use self::link::Link;
pub use self::points::{age_ms, is_by_replication, is_cut_name, is_recovery_point};
pub use self::roles::{NewReplication, Settings};
pub use self::site::{Event, Pressure, Site, SiteVolume, Snapshot};
use gemel_base::clocks::ExpiryCutoff;
use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_base::units::{BLOCK_SIZE, VolumeId};
use gemel_cluster::name::RemoteName;
use gemel_volume::range_lock::{LockMode, RangeGuard, RangeLock};

gemel_message::catalog!("replication");

/// One node's part in replication.
pub struct Replicator<S> {
    site: S,
    runtime: RuntimeHandle,
    /// The unit of all delays: one second, except in simulations.
    second: Duration,
    started: Instant,
    activities: Activities,
    workers: RefCell<BTreeMap<VolumeId, schedule::Worker>>,
    /// Dropping these wakes the runner.
    sleepers: RefCell<Vec<oneshot::Sender<()>>>,
    /// Serializes the writers of each replica. A volume's number is its range.
    writers: Rc<RangeLock>,
    /// Dropping a sender asks the volume's current writer to stop.
    preemptions: RefCell<BTreeMap<VolumeId, oneshot::Sender<()>>>,
    inbound: RefCell<BTreeMap<RemoteName, Rc<receiver::Inbound>>>,
    /// When the bandwidth limit allows the next frame to each remote.
    send_at: RefCell<BTreeMap<RemoteName, Instant>>,
    verifications: verification::Verifications,
    cutoff: RefCell<ExpiryCutoff>,
    recounts: leftovers::Recounts,
    announcers: RefCell<BTreeMap<RemoteName, Rc<announcing::Announcer>>>,
    failed_groups: RefCell<Vec<grouping::FailedGroup>>,
    queued_swaps: RefCell<Vec<records::QueuedSwap>>,
    amounts: timeline::Amounts,
    digests: RefCell<manifest::Digests>,
    switching: switch::Memory,
}

impl<S: Site> Replicator<S> {
    /// A replicator that reports to `activities`. `second` is the unit of its delays. Call [`Self::run`] next.
    pub fn new(site: S, runtime: RuntimeHandle, second: Duration, activities: Activities) -> Rc<Self> {
        Rc::new(Self {
            switching: switch::Memory::new(site.clocks().unix_ms, runtime.now()),
            started: runtime.now(),
            queued_swaps: RefCell::default(),
            amounts: timeline::Amounts::default(),
            digests: RefCell::default(),
            site,
            runtime,
            second,
            activities,
            workers: RefCell::default(),
            sleepers: RefCell::default(),
            writers: Rc::default(),
            preemptions: RefCell::default(),
            inbound: RefCell::default(),
            send_at: RefCell::default(),
            verifications: verification::Verifications::default(),
            cutoff: RefCell::default(),
            recounts: leftovers::Recounts::default(),
            announcers: RefCell::default(),
            failed_groups: RefCell::default(),
        })
    }

    pub fn site(&self) -> &S {
        &self.site
    }

    /// What it is doing.
    pub fn activities(&self) -> &Activities {
        &self.activities
    }

    /// Becomes the only writer of a volume, after the current one has stopped and its writes have ended. The receiver
    /// completes when another writer wants the volume.
    async fn claim(&self, volume: VolumeId) -> (RangeGuard, oneshot::Receiver<()>) {
        let (preempt, preempted) = oneshot::channel();
        self.preemptions.borrow_mut().insert(volume, preempt);
        let number = u64::from(volume.0);
        (self.writers.acquire(number..number + 1, LockMode::Exclusive).await, preempted)
    }

    fn now_ms(&self) -> u64 {
        self.site.clocks().unix_ms
    }

    fn after(&self, seconds: u32) -> Instant {
        Instant(self.runtime.now().0 + (self.second * seconds).as_nanos() as u64)
    }
}

const BLOCK_BYTES: u64 = BLOCK_SIZE as u64;
