//! The connections that have not finished their login. Anyone may open one, so beyond a maximum a new one displaces an old one.
//!
//! Hosts that connect together are spared that in two ways. The I/O queues that an NVMe controller has granted have places of
//! their own, because Linux opens all before it uses the first. And while logins keep succeeding, further connections wait in
//! the listener's backlog.

use std::cell::{Cell, RefCell};
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use gemel_admission::Shares;
use gemel_base::signal::Signal;
use gemel_iscsi::sessions::ConnectionId;

/// The logins in progress.
pub struct Logins {
    capacity: usize,
    unknown: RefCell<Shares<ConnectionId>>,
    /// Bounded by the queues that were granted.
    expected: RefCell<Shares<ConnectionId>>,
    ended: Signal,
    /// How long listeners have waited since a session began.
    waited: Cell<Duration>,
    /// Until then, listeners do not wait.
    flooded_until: Cell<Instant>,
}

impl Logins {
    pub fn new(capacity: usize) -> Self {
        let [unknown, expected] = [capacity, usize::MAX].map(|max| RefCell::new(Shares::new(max)));
        let (ended, waited) = Default::default();
        Self { capacity, unknown, expected, ended, waited, flooded_until: Cell::new(Instant::now()) }
    }

    /// The number of connections from `address` that were taken for granted queues.
    pub(crate) fn expected_from(&self, address: IpAddr) -> usize {
        self.expected.borrow().count_of(address)
    }

    /// Waits until a new connection would displace none, unless those in progress lead to no session.
    pub(crate) async fn wait_for_room(&self) {
        while self.unknown.borrow().count() >= self.capacity && Instant::now() >= self.flooded_until.get() {
            let began = Instant::now();
            let _ = tokio::time::timeout(MAX_WAIT.saturating_sub(self.waited.get()), self.ended.wait()).await;
            self.waited.update(|waited| waited + began.elapsed());
            if self.waited.get() >= MAX_WAIT {
                self.waited.take();
                self.flooded_until.set(Instant::now() + FLOOD_TIME);
            }
        }
    }

    /// Adds a connection, and returns the one that it displaces.
    pub fn insert(
        &self,
        connection: ConnectionId,
        address: IpAddr,
        is_expected: bool,
    ) -> Option<ConnectionId> {
        let shares = if is_expected { &self.expected } else { &self.unknown };
        shares.borrow_mut().insert(connection, address)
    }

    pub fn remove(&self, connection: ConnectionId) {
        self.unknown.borrow_mut().remove(connection);
        self.expected.borrow_mut().remove(connection);
        self.ended.notify();
    }

    /// Notes that a host has passed the access list and authentication.
    pub(crate) fn note_session(&self) {
        self.waited.take();
    }

    pub fn count(&self) -> usize {
        self.unknown.borrow().count() + self.expected.borrow().count()
    }
}

/// How long listeners wait for the next session to begin, and how long they do not wait again if none has.
const MAX_WAIT: Duration = Duration::from_millis(500);
const FLOOD_TIME: Duration = Duration::from_secs(10);
