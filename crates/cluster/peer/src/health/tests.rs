//! Links with given faults, in virtual time.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use super::*;

const ADDRESSES: [&str; 2] = ["192.0.2.2:3261", "198.51.100.2:3261"];
const LAN: Duration = Duration::from_micros(100);

#[derive(Clone, Copy)]
struct Line {
    /// Of a thousand packets, outbound and inbound.
    loss: [u64; 2],
    delay: Duration,
    /// The pair's own traffic.
    bytes_per_second: u64,
    /// Replaces the measurement.
    outcome: Option<Outcome>,
}

const GOOD: Line = Line { loss: [0; 2], delay: LAN, bytes_per_second: 0, outcome: None };
const CUT: Line = Line { outcome: Some(Outcome::NoAnswer), ..GOOD };

struct Network {
    health: LinkHealth,
    now: Instant,
    /// When each link is probed next.
    due: Vec<Instant>,
    drawn: u64,
    /// How often the report has changed in more than its figures.
    changes: usize,
}

impl Network {
    fn new(links: usize, seed: u64) -> Self {
        let addresses = ADDRESSES[..links].iter().map(ToString::to_string).collect();
        let peer = PeerAddress { name: "b".parse().unwrap(), addresses, mirror: Vec::new(), witness: false };
        let now = Instant::now();
        let mut network = Self {
            health: LinkHealth::new(&[peer]),
            now,
            due: vec![now; links],
            drawn: seed << 32,
            changes: 0,
        };
        network.run(10, &[GOOD; 2]);
        network
    }

    fn run(&mut self, seconds: u64, lines: &[Line]) -> Vec<BadLink> {
        let end = self.now + Duration::from_secs(seconds);
        while let Some((due, index)) = self.due.iter().copied().zip(0..).min().filter(|(due, _)| *due < end) {
            for (index, line) in lines.iter().enumerate() {
                let bytes = (due - self.now).as_secs_f64() * line.bytes_per_second as f64;
                self.health.count_traffic(route(index), bytes as u64);
            }
            let (line, before) = (lines[index], self.report());
            let [outbound, inbound] = line.loss.map(|loss| Train {
                sent: 15,
                lost: (0..15).filter(|_| self.draw() % 1000 < loss).count() as u32,
                peak: line.delay,
            });
            let outcome =
                line.outcome.unwrap_or(Outcome::Measured(Sample { outbound, inbound, delay: line.delay }));
            let pause = self.health.record(ADDRESSES[index], outcome, Some(route(index)), due);
            (self.now, self.due[index]) = (due, due + pause + Duration::from_millis(70));
            let kinds = |report: Vec<BadLink>| Vec::from_iter(report.iter().map(|link| link.fault.rank().0));
            self.changes += usize::from(kinds(before) != kinds(self.report()));
        }
        self.now = end;
        self.report()
    }

    fn draw(&mut self) -> u64 {
        self.drawn += 1;
        BuildHasherDefault::<DefaultHasher>::default().hash_one(self.drawn)
    }

    fn report(&self) -> Vec<BadLink> {
        self.health.bad_links(&"b".parse().unwrap())
    }

    /// The link that is used in place of each.
    fn choices(&self) -> [usize; 2] {
        ADDRESSES.map(|address| usize::from(self.health.choose(address) == ADDRESSES[1]))
    }
}

fn route(index: usize) -> Route {
    Route { local: [10, 0, index as u8, 1].into(), peer: [10, 0, index as u8, 2].into() }
}

fn bad(index: usize, fault: Fault, is_avoided: bool) -> [BadLink; 1] {
    [BadLink { address: ADDRESSES[index].to_owned(), fault, is_avoided }]
}

#[test]
fn loss_in_either_direction_is_reported_for_as_long_as_it_lasts() {
    for (seed, loss) in (0..40).zip([[10, 0], [0, 10], [100, 100], [0, 100]].into_iter().cycle()) {
        let (mut network, lossy) = (Network::new(2, seed), Line { loss, ..GOOD });
        let report = network.run(60, &[lossy, GOOD]);
        let [BadLink { fault: Fault::Loss { outbound_percent, inbound_percent }, is_avoided: true, .. }] =
            report[..]
        else {
            panic!("seed {seed}: {report:?}");
        };
        for (percent, loss) in [outbound_percent, inbound_percent].into_iter().zip(loss) {
            assert!((loss / 25..=loss / 3).contains(&percent.into()), "seed {seed}: {report:?}");
        }
        network.run(600, &[lossy, GOOD]);
        assert_eq!((network.choices(), network.changes), ([1, 1], 1), "seed {seed}");
        assert_eq!(network.run(30, &[GOOD; 2]), []);
        assert_eq!((network.choices(), network.changes), ([0, 1], 2));
    }
}

#[test]
fn the_only_link_is_reported_and_the_better_of_two_bad_ones_is_used() {
    let small = Line { outcome: Some(Outcome::SmallPackets { max_bytes: 1500 }), ..GOOD };
    let slow = Line { delay: Duration::from_millis(60), ..GOOD };
    assert_eq!(Network::new(1, 0).run(3, &[small]), bad(0, Fault::SmallPackets { max_bytes: 1500 }, false));
    assert_eq!(Network::new(1, 0).run(15, &[slow]), bad(0, Fault::Delay(slow.delay), false));
    let lossy = |loss| Line { loss: [loss; 2], ..GOOD };
    for lines in [[small, lossy(100)], [lossy(200), lossy(10)], [lossy(10), slow], [CUT, small]] {
        let mut network = Network::new(2, 0);
        assert_eq!((network.run(60, &lines).len(), network.choices()), (2, [1, 1]));
    }
}

#[test]
fn a_busy_link_and_a_rare_loss_raise_nothing() {
    let queue = Duration::from_millis(80);
    let busy = Line { loss: [50, 0], delay: queue, bytes_per_second: 1 << 20, ..GOOD };
    let beside = Line { bytes_per_second: 0, ..busy };
    let rare = Line { loss: [0, 1], ..GOOD };
    for lines in [&[busy][..], &[busy, busy], &[busy, beside], &[busy, GOOD], &[rare]] {
        let mut network = Network::new(lines.len(), 0);
        network.run(900, lines);
        assert_eq!(network.changes, 0);
    }
}

#[test]
fn a_slower_link_is_avoided_and_is_reported_if_it_stays_slow_without_traffic() {
    let (mut network, busy) = (Network::new(2, 0), Line { bytes_per_second: 10 << 20, ..GOOD });
    let delay = Duration::from_millis(25);
    assert_eq!((network.run(15, &[busy, Line { delay, ..busy }]), network.choices()), (vec![], [0, 0]));
    let should_leave =
        |leaves_queue| network.health.steering(leaves_queue).should_leave(ADDRESSES[1], network.now - RECENT);
    assert_eq!([true, false].map(should_leave), [true, false]);
    assert_eq!(network.run(15, &[busy, Line { delay, ..GOOD }]), bad(1, Fault::Delay(delay), true));
    assert_eq!((network.run(15, &[busy; 2]), network.choices()), (vec![], [0, 1]));
}

#[test]
fn a_silent_link_is_reported_and_a_member_that_is_down_is_not() {
    let mut network = Network::new(2, 0);
    assert_eq!(network.run(2, &[GOOD, CUT]), []);
    assert_eq!(network.run(3, &[GOOD, CUT]), bad(1, Fault::Silent, true));
    assert_eq!(network.run(10, &[GOOD; 2]), []);
    assert_eq!(network.run(600, &[CUT; 2]), []);
    assert_eq!(network.run(20, &[GOOD, Line { loss: [100; 2], ..GOOD }]).len(), 1);
    assert_eq!(network.run(30, &[CUT; 2]), []);
}

#[test]
fn a_flapping_link_is_soon_left_alone() {
    let mut network = Network::new(2, 0);
    for _ in 0..100 {
        network.run(10, &[GOOD, CUT]);
        network.run(30, &[GOOD; 2]);
    }
    assert_eq!((network.changes, network.choices()), (7, [0, 0]));
    assert_eq!(network.run(60, &[GOOD; 2]), []);
}

#[test]
fn a_connection_does_not_return_to_a_link_that_it_has_just_lost() {
    let (mut network, lossy) = (Network::new(2, 0), Line { loss: [100; 2], ..GOOD });
    network.run(20, &[GOOD, lossy]);
    let (steering, dialed) = (network.health.steering(true), network.now);
    for (first, should_leave) in [(CUT, false), (GOOD, true)] {
        network.run(1, &[first, lossy]);
        network.run(1, &[first, lossy]);
        assert_eq!(steering.should_leave(ADDRESSES[1], dialed), should_leave);
    }
}

const RECENT: Duration = Duration::from_secs(2);
