//! Random runs of the pair, the situations that they cover, and the seeded bugs that they find.

use std::cell::RefCell;
use std::rc::Rc;

use futures::FutureExt;
use futures::future::LocalBoxFuture;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

use super::hosts::Host;
use super::site::{Decided, Site};
use super::{Common, HOSTS, VOLUME, data_of, poll};
use crate::command::{Command, Response, Status};
use crate::forward::Management;
use crate::forward::message::FENCING_VERSION;
use crate::identity::{InitiatorPort, Nexus, NexusId, TargetPort};
use crate::limits;
use crate::mutant::{self, Mutant};
use crate::rate_limit::RateLimits;
use crate::sense::AdditionalSense;
use crate::task_set::TaskAttribute;
use crate::testing::sense_of;
use gemel_test_support::mutant_search::{self as search, Found};
use gemel_throttle::{Class, Decision, Throttles};

const STEPS: u64 = 3000;

/// The situations that a run has covered.
#[derive(Clone, Copy, Debug, Default)]
struct Met {
    cuts: u64,
    moves: u64,
    depositions: u64,
    good: u64,
    other: u64,
    forwarded_steps: u64,
}

struct World {
    common: Rc<Common>,
    decided: Rc<Decided>,
    sites: [Site; 2],
    hosts: Vec<Host>,
    /// A planned move in progress: its destination, and the drain of the former serving node.
    moving: Option<(usize, LocalBoxFuture<'static, ()>)>,
    /// Unfinished drains of deposed nodes.
    leaving: Vec<LocalBoxFuture<'static, ()>>,
    met: Met,
}

impl World {
    fn new(seed: u64, version: u32) -> Self {
        let common = Rc::new(Common {
            version,
            random: RefCell::new(ChaCha8Rng::seed_from_u64(seed)),
            now: Default::default(),
            spawned: Default::default(),
            medium: Default::default(),
            reserving: Default::default(),
            reserves: Default::default(),
            doubtful: Default::default(),
        });
        let decided = Rc::new(Decided::default());
        let sites = [0, 1].map(|index| Site::new(index, &common, &decided));
        sites[0].take_device();
        let hosts = (0..HOSTS).map(|number| Host::new(&common, number as u8, number % 2)).collect();
        Self { common, decided, sites, hosts, moving: None, leaving: Vec::new(), met: Met::default() }
    }

    fn step(&mut self, is_quiet: bool) {
        let common = self.common.clone();
        common.now.set(common.now.get() + 1);
        for index in 0..2 {
            let (site, other) = (&self.sites[index], &self.sites[1 - index]);
            for _ in 0..2 {
                if !common.chance(3) {
                    other.serve_one();
                }
                if !common.chance(3) {
                    site.hear_one();
                }
            }
            let call = site.call.borrow().clone();
            match call {
                None if common.chance(20) => {
                    site.connect(other);
                }
                Some(wire) if wire.is_cut.get() && common.chance(10) => site.notice_as_front(),
                Some(wire) if !wire.is_cut.get() && !is_quiet && common.chance(150) => {
                    // Messages that have arrived are still read. Some or all of those in flight are lost.
                    wire.is_cut.set(true);
                    let kept = common.below(wire.to_serving.borrow().len() + 1);
                    wire.to_serving.borrow_mut().truncate(kept);
                    let kept = common.below(wire.from_serving.borrow().len() + 1);
                    wire.from_serving.borrow_mut().truncate(kept);
                    self.met.cuts += 1;
                }
                _ => {}
            }
            if common.chance(10) {
                other.notice_as_server();
            }
            if common.chance(5) {
                self.sites[index].learn();
            }
            self.sites[index].tell();
            self.met.forwarded_steps += u64::from(self.sites[index].front.is_forwarding(VOLUME));
        }
        self.change_roles(is_quiet);
        common.poll_tasks();
        self.leaving.retain_mut(|leaving| poll(leaving.as_mut()).is_none());
        let units = [self.sites[0].unit.clone(), self.sites[1].unit.clone()];
        for host in &mut self.hosts {
            if !is_quiet && common.chance(3) {
                host.act(&units);
            }
            host.poll(&units);
        }
    }

    fn change_roles(&mut self, is_quiet: bool) {
        let common = self.common.clone();
        if let Some((to, drained)) = &mut self.moving {
            let to = *to;
            if poll(drained.as_mut()).is_some() {
                self.moving = None;
                self.sites[to].take_device();
            }
            return;
        }
        let primary = self.decided.primary.get();
        let (serving, other) = (&self.sites[primary], &self.sites[1 - primary]);
        // A deposed node detaches its device soon, and always before it may serve again.
        if other.has_device() {
            if common.chance(20) {
                self.leaving.push(other.leave_device());
            }
        } else if is_quiet || !serving.has_device() || !self.leaving.is_empty() {
        } else if common.chance(300) {
            self.moving = Some((1 - primary, serving.leave_device()));
            self.met.moves += 1;
        } else if common.chance(300) {
            other.take_device();
            self.met.depositions += 1;
        }
    }

    fn is_idle(&self) -> bool {
        self.hosts.iter().all(Host::is_idle) && self.moving.is_none() && self.leaving.is_empty()
    }
}

fn run_seed(seed: u64) -> Met {
    let mut world = World::new(seed, if seed.is_multiple_of(2) { FENCING_VERSION } else { 1 });
    for _ in 0..STEPS {
        world.step(false);
    }
    for _ in 0..3000 {
        world.step(true);
    }
    assert!(world.is_idle(), "something never ends");
    for site in &world.sites {
        assert_eq!(site.front.load(), (0, 0), "something counts as under way for ever");
        assert!(site.unit.tasks.is_empty());
    }
    assert_eq!(world.common.task_count(), 0, "a task never ends");
    let forwards = world.sites.iter().filter(|site| site.front.is_forwarding(VOLUME)).count();
    assert_eq!(forwards, 1, "the other node's path is usable again");
    let (good, other) = world.hosts.iter().fold((0, 0), |sum, host| (sum.0 + host.good, sum.1 + host.other));
    Met { good, other, ..world.met }
}

#[test]
fn random_runs_keep_their_promises() {
    let seeds: u64 = std::env::var("SEEDS").ok().and_then(|text| text.parse().ok()).unwrap_or(150);
    let first: u64 = std::env::var("SEED").ok().and_then(|text| text.parse().ok()).unwrap_or(1);
    let mut met = Met::default();
    for seed in first..first + seeds {
        println!("seed {seed}");
        let outcome = run_seed(seed);
        met.cuts += outcome.cuts;
        met.moves += outcome.moves;
        met.depositions += outcome.depositions;
        met.good += outcome.good;
        met.other += outcome.other;
        met.forwarded_steps += outcome.forwarded_steps;
    }
    println!("{met:?}");
    if seeds >= 100 {
        assert!(met.cuts > 10 * seeds && met.moves > seeds && met.depositions > seeds, "{met:?}");
        assert!(met.good > 100 * seeds && met.other > 10 * seeds, "{met:?}");
        assert!(met.forwarded_steps > STEPS * seeds / 2, "{met:?}");
    }
}

/// A world in which the other node forwards, and a session of its own.
fn forwarding_world() -> (World, NexusId) {
    forwarding_world_of(FENCING_VERSION)
}

fn forwarding_world_of(version: u32) -> (World, NexusId) {
    let mut world = World::new(11, version);
    let initiator = InitiatorPort { name: "iqn.2007-10.test:own".into(), isid: [0x80, 0, 0, 0, 0, 9] };
    let target_port = TargetPort { relative_id: 2, portal_group: 2 };
    let session = world.sites[1].unit.attach(Nexus { initiator, target_port });
    rest(&mut world);
    assert!(world.sites[1].front.is_forwarding(VOLUME));
    while !execute(&mut world, session, Command::new(&[0; 6], 0)).sense.is_empty() {}
    (world, session)
}

fn rest(world: &mut World) {
    (0..300).for_each(|_| world.step(true));
}

/// Executes a command of the session at the other node.
fn execute(world: &mut World, session: NexusId, command: Command) -> Response {
    let unit = world.sites[1].unit.clone();
    let task = unit.admit(session, 1, TaskAttribute::Simple).unwrap();
    let mut execution: LocalBoxFuture<'static, _> =
        Box::pin(async move { unit.execute(task, command).await });
    for _ in 0..3000 {
        if let Some(response) = poll(execution.as_mut()) {
            return response.expect("not aborted");
        }
        world.step(true);
    }
    panic!("a command never ends");
}

/// Begins a write of the session at the other node.
fn begin_write(world: &World, session: NexusId) -> LocalBoxFuture<'static, Option<Response>> {
    let unit = world.sites[1].unit.clone();
    let task = unit.admit(session, 5, TaskAttribute::Simple).unwrap();
    let command = Command::with_data(&[0x0a, 0, 0, 1, 1, 0], vec![data_of(77)]);
    Box::pin(async move { unit.execute(task, command).await })
}

/// Starts such a write, and cuts the connection while it is in flight.
fn write_in_limbo(world: &World, session: NexusId) -> LocalBoxFuture<'static, Option<Response>> {
    let mut write = begin_write(world, session);
    assert!(poll(write.as_mut()).is_none());
    cut(world);
    world.sites[1].notice_as_front();
    write
}

fn cut(world: &World) {
    let wire = world.sites[1].call.borrow().clone().unwrap();
    wire.is_cut.set(true);
    wire.from_serving.borrow_mut().clear();
}

/// The nexus of `forwarding_world` as the serving node sees it when the host follows a floating address there.
fn moved_nexus() -> Nexus {
    let initiator = InitiatorPort { name: "iqn.2007-10.test:own".into(), isid: [0x80, 0, 0, 0, 0, 9] };
    Nexus { initiator, target_port: TargetPort { relative_id: 2, portal_group: 1 } }
}

#[test]
fn a_forwarded_write_has_no_effect_once_its_host_has_logged_in_at_the_serving_node() {
    for logs_out in [false, true] {
        let (mut world, session) = forwarding_world();
        let mut write = begin_write(&world, session);
        assert!(poll(write.as_mut()).is_none());
        let moved = world.sites[0].unit.attach(moved_nexus());
        if logs_out {
            drop(world.sites[0].unit.detach(moved));
        }
        rest(&mut world);
        assert!(!world.common.medium.borrow().applied.contains(&77));
        assert_eq!(poll(write.as_mut()), Some(Some(Response::of(Status::Busy))));
    }
}

#[test]
fn a_forwarded_session_waits_for_the_end_of_its_earlier_session_at_the_serving_node() {
    let (mut world, session) = forwarding_world();
    drop(world.sites[1].unit.detach(session));
    rest(&mut world);
    let earlier = world.sites[0].unit.attach(moved_nexus());
    let session = world.sites[1].unit.attach(moved_nexus());
    rest(&mut world);
    let test_unit_ready = || Command::new(&[0; 6], 0);
    let status = |world: &mut World| {
        let mut responses = std::iter::repeat_with(|| execute(world, session, test_unit_ready()));
        responses.find(|response| response.sense.is_empty()).unwrap().status
    };
    assert_eq!(status(&mut world), Status::Busy);
    drop(world.sites[0].unit.detach(earlier));
    assert_eq!(status(&mut world), Status::Good);
}

#[test]
pub(crate) fn a_forwarded_nexus_is_not_forwarded_back() {
    let (World { sites: [former, next], .. }, _) = forwarding_world();
    drop(former.leave_device());
    next.take_device();
    while former.hear_one() || next.serve_one() {}
    assert!(former.front.is_forwarding(VOLUME));
    let mut forwarded = next.unit.attached_nexuses().into_iter().filter(|id| next.unit.is_forwarded(*id));
    assert!(forwarded.all(|id| next.unit.with_nexus(id, |nexus| nexus.target_port.portal_group) == Some(1)));
}

#[test]
pub(crate) fn what_is_pending_comes_back_when_forwarding_ends() {
    let (mut world, session) = forwarding_world();
    world.sites[0].unit.capacity_changed();
    rest(&mut world);
    cut(&world);
    world.sites[1].notice_as_front();
    assert_eq!(world.sites[1].unit.take_attentions(session), [AdditionalSense::CAPACITY_DATA_HAS_CHANGED]);
}

#[test]
fn an_abort_through_either_node_ends_the_throttled_writes_of_a_forwarded_session() {
    for (site, function) in
        [0, 1].into_iter().flat_map(|site| [(site, Management::Reset), (site, Management::ClearTaskSet)])
    {
        let ((mut world, session), throttles) = (forwarding_world(), Throttles::default());
        let throttle = throttles.session();
        throttles.set(VOLUME, 2, 0);
        throttle.set_luns(&[(0, VOLUME)]);
        world.sites[1].unit.set_throttle(session, throttle.clone(), VOLUME);
        let initiator = InitiatorPort { name: "iqn.2007-10.test:other".into(), isid: [0x80, 0, 0, 0, 0, 8] };
        let target_port = TargetPort { relative_id: site + 1, portal_group: site + 1 };
        let unit = world.sites[usize::from(site)].unit.clone();
        let other = unit.attach(Nexus { initiator, target_port });

        // One write waits for the limit on the serving node, and another in the transport.
        let limiter = world.sites[0].unit.rate_limiter().clone();
        limiter.set(RateLimits { operations_per_second: 0, bytes_per_second: 1 });
        assert!(limiter.try_take(world.sites[0].unit.services.runtime.now(), Class::Data, 512));
        let [granted, waiting] = [(); 2]
            .map(|()| throttle.request(|| Some((0, Class::Data)), 512, std::task::Waker::noop()).unwrap());
        let mut write = begin_write(&world, session);
        assert!(poll(write.as_mut()).is_none());
        rest(&mut world);

        let mut aborting = unit.manage(other, function);
        rest(&mut world);
        let response = poll(write.as_mut()).expect("it has ended");
        assert!(response.is_none_or(|response| response.status == Status::TaskAborted));
        assert_eq!(poll(aborting.as_mut()), Some(true));
        assert!(granted.is_revoked() && throttle.has_revoked(VOLUME));
        assert_eq!(waiting.decision(), Some(Decision::Refused));
        limiter.set(RateLimits::default());
        rest(&mut world);
        assert!(world.common.medium.borrow().applied.is_empty());
    }
}

#[test]
fn an_initiator_that_the_serving_node_has_denied_has_no_effect() {
    let (mut world, session) = forwarding_world();
    let write = || Command::with_data(&[0x0a, 0, 0, 1, 1, 0], vec![data_of(77)]);
    world.sites[0].service.restrict(|_, _| false);
    assert_eq!(execute(&mut world, session, write()).status, Status::Busy);
    assert!(world.common.medium.borrow().applied.is_empty());
    let mut reset = world.sites[1].unit.manage(session, Management::Reset);
    rest(&mut world);
    assert_eq!(poll(reset.as_mut()), Some(false));

    world.sites[0].service.restrict(|name, volume| (name, volume) == ("iqn.2007-10.test:own", VOLUME));
    assert_eq!(execute(&mut world, session, Command::new(&[0; 6], 0)).status, Status::Good);
}

#[test]
fn a_unit_attention_is_reported_once_wherever_it_was_established() {
    let (mut world, session) = forwarding_world();
    world.sites[0].unit.capacity_changed();
    rest(&mut world);
    let ready = || Command::new(&[0; 6], 0);
    assert_eq!(sense_of(&execute(&mut world, session, ready())), (6, 0x2a09));
    assert_eq!(execute(&mut world, session, ready()).status, Status::Good);
    // A reported unit attention is not repeated after the connection is lost. The volume moves, and that is reported.
    cut(&world);
    world.sites[1].notice_as_front();
    assert!(world.sites[1].unit.take_attentions(session).is_empty());
    world.sites[1].take_device();
    rest(&mut world);
    assert_eq!(sense_of(&execute(&mut world, session, ready())), (6, 0x2a06));
    assert_eq!(execute(&mut world, session, ready()).status, Status::Good);
}

#[test]
fn a_reserve_holder_is_notified_when_the_connection_is_lost() {
    const RESERVE: u8 = 0x16;
    const RELEASE: u8 = 0x17;
    let good = |world: &mut World, session, opcode| {
        let response = execute(world, session, Command::new(&[opcode, 0, 0, 0, 0, 0], 0));
        assert_eq!(response.status, Status::Good);
    };
    let lost = |world: &World, session| {
        cut(world);
        world.sites[1].notice_as_front();
        world.sites[1].unit.take_attentions(session)
    };
    let (mut world, session) = forwarding_world();
    good(&mut world, session, RESERVE);
    assert_eq!(lost(&world, session), [AdditionalSense::POWER_ON_RESET]);
    // A nexus that has released its reservation has lost nothing.
    let (mut world, session) = forwarding_world();
    good(&mut world, session, RESERVE);
    good(&mut world, session, RELEASE);
    assert!(lost(&world, session).is_empty());
    // Nor has a nexus that was notified of a reset since.
    let (mut world, session) = forwarding_world();
    good(&mut world, session, RESERVE);
    drop(world.sites[0].unit.reset(None));
    rest(&mut world);
    assert_eq!(sense_of(&execute(&mut world, session, Command::new(&[0; 6], 0))), (6, 0x2903));
    assert!(lost(&world, session).is_empty());
}

#[test]
fn a_planned_move_can_wait_for_the_last_responses() {
    let (mut world, session) = forwarding_world();
    // A path's first write waits for a probe.
    let first = Command::with_data(&[0x0a, 0, 0, 1, 1, 0], vec![data_of(76)]);
    assert_eq!(execute(&mut world, session, first).status, Status::Good);
    let mut write = begin_write(&world, session);
    assert!(poll(write.as_mut()).is_none());
    let [former, next] = &world.sites;
    while former.serve_one() {}
    world.common.poll_tasks();
    let mut drained = former.leave_device();
    for _ in 0..100 {
        world.common.now.set(world.common.now.get() + 1);
        world.common.poll_tasks();
    }
    assert!(poll(drained.as_mut()).is_some());
    // All of that is still in flight when the next node learns that it serves.
    let front = next.front.clone();
    let mut handed_over: LocalBoxFuture<'static, ()> =
        Box::pin(async move { front.handed_over(VOLUME).await });
    while poll(handed_over.as_mut()).is_none() {
        assert!(next.hear_one(), "it waits for something that never comes");
    }
    next.take_device();
    assert_eq!(poll(write.as_mut()).flatten().map(|response| response.status), Some(Status::Good));
}

#[test]
pub(crate) fn a_write_in_doubt_is_answered_at_once_but_cannot_be_aborted() {
    let (world, session) = forwarding_world();
    let (unit, mut write) = (&world.sites[1].unit, begin_write(&world, session));
    assert!(poll(write.as_mut()).is_none());
    let mut early = unit.manage(session, Management::AbortTask(5));
    cut(&world);
    world.sites[1].notice_as_front();
    world.sites[1].tell();
    assert_eq!(poll(write.as_mut()), Some(Some(Response::of(Status::Busy))));
    drop(write);
    assert_eq!(poll(early.as_mut()), Some(false));
    for function in
        [Management::AbortTask(5), Management::AbortTaskSet, Management::ClearTaskSet, Management::Reset]
    {
        assert_eq!(poll(unit.manage(session, function).as_mut()), Some(false), "{function:?}");
    }
    // The session ends at once, but the removal of its LUN would wait.
    assert!(unit.detach(session).wait_here().now_or_never().is_some());
    let mut removed = unit.drain_doubts().wait().boxed_local();
    assert!(poll(removed.as_mut()).is_none());
    world.sites[1].take_device();
    assert!(poll(removed.as_mut()).is_some());
    assert_eq!(poll(unit.manage(session, Management::Reset).as_mut()), Some(true));
}

#[test]
fn a_write_to_a_node_without_a_fence_stays_in_limbo_while_it_may_take_effect() {
    let (world, session) = forwarding_world_of(1);
    let mut execution = write_in_limbo(&world, session);
    // There is no response while the other node is unreachable, even after the session has ended.
    let drain = world.sites[1].unit.detach(session);
    let mut drain: LocalBoxFuture<'static, ()> = Box::pin(drain.wait());
    for _ in 0..100 {
        assert!(poll(execution.as_mut()).is_none() && poll(drain.as_mut()).is_none());
    }
    world.sites[1].take_device();
    assert_eq!(poll(execution.as_mut()), Some(None));
    assert!(poll(drain.as_mut()).is_some());
}

/// Not NOT READY, 04/0A, which qemu's initiator gives its guest as an error.
#[test]
fn a_write_in_limbo_ends_with_busy() {
    let (world, session) = forwarding_world_of(1);
    let mut write = write_in_limbo(&world, session);
    assert!(poll(write.as_mut()).is_none());
    world.sites[1].take_device();
    assert_eq!(poll(write.as_mut()), Some(Some(Response::of(Status::Busy))));
}

#[test]
fn too_many_commands_in_flight_get_task_set_full() {
    let (mut world, session) = forwarding_world();
    let unit = world.sites[1].unit.clone();
    let largest = limits::TRANSFER_BYTES as usize;
    let mut executions: Vec<LocalBoxFuture<'static, Option<Response>>> = Vec::new();
    for tag in 0..=(limits::FORWARDED_BYTES / largest) as u64 {
        let (unit, task) = (unit.clone(), unit.admit(session, tag, TaskAttribute::Simple).unwrap());
        let command = Command::new(&[0x08, 0, 0, 1, 1, 0], largest);
        executions.push(Box::pin(async move { unit.execute(task, command).await }));
    }
    let answered: Vec<_> =
        executions.iter_mut().filter_map(|execution| poll(execution.as_mut())).flatten().collect();
    assert_eq!(answered, [Response::of(Status::TaskSetFull)]);
    // Of no blocks, because this device cannot compare. The limits count its buffer all the same.
    let heartbeat = Command::with_data(&[0x89], vec![data_of(0); 2]);
    for (tag, command) in [(100, heartbeat), (101, Command::new(&[0x5e, 0, 0, 0, 0, 0, 0, 1, 0], 256))] {
        let (unit, task) = (unit.clone(), unit.admit(session, tag, TaskAttribute::Simple).unwrap());
        executions.push(Box::pin(async move { unit.execute(task, command).await }));
        assert_eq!(poll(executions.last_mut().unwrap().as_mut()), None, "it uses the reserve");
    }
    rest(&mut world);
    let ended = executions.iter_mut().take(8).filter_map(|execution| poll(execution.as_mut())).flatten();
    assert_eq!(ended.filter(|response| response.status == Status::Good).count(), 8);
    assert!(executions.iter_mut().skip(9).all(|execution| poll(execution.as_mut()).is_some()));
    assert_eq!(world.sites[1].front.load(), (0, 0));
}

#[test]
fn every_mutant_is_found_in_random_runs() {
    let run = |seed| {
        run_seed(seed);
        Ok::<(), ()>(())
    };
    search::all_are_found("forwarding", &FOUND_IN_RANDOM_RUNS, |mutant| {
        Found::by_seed(1..=5000, |seed| mutant::with(mutant, || run(seed)), run)
    });
}

pub(crate) const FOUND_IN_RANDOM_RUNS: [Mutant; 6] = [
    Mutant::LimboAnswered,
    Mutant::LimboRepeated,
    Mutant::LostIsGood,
    Mutant::LostConnectionNotDrained,
    Mutant::WelcomeUndrained,
    Mutant::ForwardedOutlivesItsTerm,
];
