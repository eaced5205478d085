//! The health of each link to the other members. It steers the connections, and the status reports it.
//!
//! Each address of each service (control, mirroring) is probed on its own ([`super::probe`]), and judged on its own
//! (`judge`). Guarantees: a connection is sent only to an address that is better than its own, and that answers. While no
//! address of a service answers, the service or its member is down, and no link is blamed.
//!
//! Left to others: noticing within a second that a connection is dead, and dialing the next address.

mod judge;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::time::sleep;

pub use super::probe::{Outcome, Sample, Train};
use super::settings::{PEER_PORT, PeerAddress, with_port};
use gemel_base::sync::Mutex;
use gemel_cluster::name::NodeName;
use judge::{Context, Judge};

/// Clones share the state. A lock, because the connections run on several threads.
#[derive(Clone, Default)]
pub struct LinkHealth(Arc<Mutex<State>>);

/// What is wrong with a link, from the least to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// It is much slower than another link, possibly because of the pair's own traffic. This is not reported.
    Queue,
    /// Its round trip.
    Delay(Duration),
    Loss {
        outbound_percent: u32,
        inbound_percent: u32,
    },
    /// Packets of this size get through, and full ones do not.
    SmallPackets {
        max_bytes: u32,
    },
    /// It does not answer, although another link does.
    Silent,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BadLink {
    /// HOST:PORT.
    pub address: String,
    pub fault: Fault,
    /// Whether the connections have a better link.
    pub is_avoided: bool,
}

/// The two ends of a connection. Those of one link are the same, whichever end has dialed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    local: IpAddr,
    peer: IpAddr,
}

/// Tells a dialer when to leave its link. It does so ever more rarely if that keeps happening.
pub struct Steering {
    health: LinkHealth,
    leaves_queue: bool,
    min_stay: Duration,
}

#[derive(Default)]
struct State {
    links: Vec<Link>,
    /// The bytes of mirrored writes and forwarded commands so far.
    traffic: BTreeMap<Route, u64>,
}

struct Link {
    member: NodeName,
    is_witness: bool,
    /// The links of one service are alternatives. Even for control, and odd for mirroring.
    service: usize,
    address: String,
    route: Option<Route>,
    judge: Judge,
    /// When the last probe ended, and [`State::traffic`] at that time.
    probed: Option<(Instant, BTreeMap<Route, u64>)>,
}

impl LinkHealth {
    /// All links are good until they are probed.
    pub fn new(peers: &[PeerAddress]) -> Self {
        let services = peers.iter().flat_map(|peer| {
            let control = peer.addresses.iter().map(|address| with_port(address, PEER_PORT)).collect();
            [(peer, control), (peer, if peer.witness { Vec::new() } else { peer.mirror_addresses() })]
        });
        let links = services.enumerate().flat_map(|(service, (peer, addresses))| {
            addresses.into_iter().map(move |address| Link {
                member: peer.name.clone(),
                is_witness: peer.witness,
                service,
                address,
                route: None,
                judge: Judge::new(peer.witness),
                probed: None,
            })
        });
        Self(Arc::new(Mutex::new(State { links: links.collect(), traffic: BTreeMap::new() })))
    }

    /// Probes an address for as long as this future is polled.
    pub(crate) async fn watch(self, address: String) {
        loop {
            let (outcome, route) = super::probe::probe(&address).await;
            sleep(self.record(&address, outcome, route, Instant::now())).await;
        }
    }

    /// Judges a link by one more probe, and returns the pause before the next.
    pub fn record(&self, address: &str, outcome: Outcome, route: Option<Route>, now: Instant) -> Duration {
        let state = &mut *self.0.lock();
        let Some(index) = state.links.iter().position(|link| link.address == address) else {
            return Duration::MAX;
        };
        let context = state.context(&state.links[index], now);
        let link = &mut state.links[index];
        let before = link.judge.fault();
        link.judge.handle_outcome(outcome, context, now);
        (link.route, link.probed) = (route.or(link.route), Some((now, state.traffic.clone())));
        if link.judge.fault() != before {
            tracing::info!(peer = %link.member, address, fault = ?link.judge.fault(), "the health of a link changed");
        }
        link.judge.pause() * if link.is_witness { WITNESS_PAUSES } else { 1 }
    }

    /// Counts the pair's own traffic, so that the delay which it causes is not blamed on the link.
    pub fn count_traffic(&self, route: Route, bytes: u64) {
        *self.0.lock().traffic.entry(route).or_default() += bytes;
    }

    /// `address`, or a better one of the same service.
    pub fn choose(&self, address: &str) -> String {
        let state = self.0.lock();
        state
            .find(address)
            .and_then(|link| state.better(link))
            .map_or(address, |link| &link.address)
            .to_owned()
    }

    /// Completes when [`Self::choose`] no longer returns `chosen` for `address`.
    pub async fn until_choice_changes(&self, address: &str, chosen: &str) {
        while self.choose(address) == chosen {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// For a dialer. One whose reconnections disturb hosts should not leave a [`Fault::Queue`].
    pub fn steering(&self, leaves_queue: bool) -> Steering {
        Steering { health: self.clone(), leaves_queue, min_stay: MIN_STAY }
    }

    /// The links to a member that the status must report.
    pub(crate) fn bad_links(&self, member: &NodeName) -> Vec<BadLink> {
        let state = self.0.lock();
        let bad = state.links.iter().filter(|link| link.member == *member).filter_map(|link| {
            let fault = link.judge.fault().filter(|fault| *fault != Fault::Queue)?;
            Some(BadLink { address: link.address.clone(), fault, is_avoided: state.better(link).is_some() })
        });
        bad.collect()
    }

    /// The addresses to probe: all, or only those of the control service that have an alternative.
    pub(crate) fn addresses(&self, wants_all: bool) -> Vec<String> {
        let state = self.0.lock();
        let is_wanted =
            |link: &&Link| wants_all || link.service.is_multiple_of(2) && state.others(link).next().is_some();
        state.links.iter().filter(is_wanted).map(|link| link.address.clone()).collect()
    }
}

impl Steering {
    /// Completes when a connection that is dialed now should give way to one at the next address.
    pub async fn until_better(&mut self, address: &str) {
        let dialed = Instant::now();
        sleep(self.min_stay).await;
        while !self.should_leave(address, dialed) {
            sleep(CHECK_INTERVAL).await;
        }
        self.min_stay =
            if dialed.elapsed() > 2 * MAX_STAY { MIN_STAY } else { MAX_STAY.min(2 * self.min_stay) };
    }

    /// The better link may be the one that the dialer has just lost, so it must have answered since.
    fn should_leave(&self, address: &str, dialed: Instant) -> bool {
        let state = self.health.0.lock();
        let link =
            state.find(address).filter(|link| self.leaves_queue || link.judge.fault() != Some(Fault::Queue));
        link.and_then(|link| state.better(link)).is_some_and(|better| better.judge.has_answered_since(dialed))
    }
}

impl State {
    fn find(&self, address: &str) -> Option<&Link> {
        self.links.iter().find(|link| link.address == address)
    }

    fn others(&self, link: &Link) -> impl Iterator<Item = &Link> {
        self.links.iter().filter(|other| other.service == link.service && other.address != link.address)
    }

    fn better(&self, link: &Link) -> Option<&Link> {
        let fault = link.judge.fault()?;
        self.others(link).find(|other| {
            other.judge.is_answering() && other.judge.fault().is_none_or(|other| other.is_milder(fault))
        })
    }

    fn context(&self, link: &Link, now: Instant) -> Context {
        let Some((since, before)) = &link.probed else { return Context::default() };
        let rate = |counts: &dyn Fn(Route) -> bool| {
            let routes = self.traffic.iter().filter(|(route, _)| counts(**route));
            let bytes: u64 = routes.map(|(route, bytes)| bytes - before.get(route).unwrap_or(&0)).sum();
            bytes as f64 / (now - *since).max(CHECK_INTERVAL).as_secs_f64()
        };
        // Traffic on an unknown route may be on this link.
        let is_elsewhere =
            |route| link.route != Some(route) && self.others(link).any(|other| other.route == Some(route));
        Context {
            has_other_answered: self.others(link).any(|other| other.judge.has_answered_since(*since)),
            other_delay: self.others(link).filter_map(|other| other.judge.delay_if_usable()).min(),
            link_bytes_per_second: rate(&|route| !is_elsewhere(route)),
            all_bytes_per_second: rate(&|_| true),
        }
    }
}

impl Fault {
    pub fn is_same_kind(self, other: Self) -> bool {
        self.rank().0 == other.rank().0
    }

    /// Whether the difference is worth a change of links.
    fn is_milder(self, other: Self) -> bool {
        let (rank, extent) = self.rank();
        (rank, 3 * extent) < other.rank()
    }

    /// The kind's place in the order, and the extent of the fault.
    fn rank(self) -> (u8, u128) {
        match self {
            Self::Queue => (0, 0),
            Self::Delay(delay) => (1, delay.as_micros()),
            Self::Loss { outbound_percent, inbound_percent } => {
                (2, outbound_percent.max(inbound_percent).into())
            }
            Self::SmallPackets { .. } => (3, 0),
            Self::Silent => (4, 0),
        }
    }
}

impl Route {
    pub fn of(socket: &TcpStream) -> Option<Self> {
        let (local, peer) = (socket.local_addr().ok()?, socket.peer_addr().ok()?);
        Some(Self { local: local.ip().to_canonical(), peer: peer.ip().to_canonical() })
    }
}

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const MIN_STAY: Duration = Duration::from_secs(1);
const MAX_STAY: Duration = Duration::from_secs(60);
/// The witness may be behind a thin line, and no host waits for it.
const WITNESS_PAUSES: u32 = 4;
