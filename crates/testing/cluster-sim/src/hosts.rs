//! Simulated hosts: initiators with a session on each node. They read and write, abort commands that hang, abandon a
//! path without waiting and repeat its writes on the other, log in again, and use persistent reservations. The first has a session for each volume. The others
//! have their volumes as LUNs of one target, from which a LUN is sometimes removed for a moment. In some runs, the last
//! uses NVMe.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};

use super::command::{self, compare_and_write, read, unmap, write};
use super::nvme;
use super::oracle::{Kind, Operation, Outcome};
use super::reservations::{Action, Answer, Entry};
use super::sessions::{Luns, Session};
use super::unit::{portal_group, target_port};
use super::{Cluster, Feature, VOLUMES, micros};
use gemel_base::runtime::Runtime;
use gemel_base::signal::Signal;
use gemel_base::units::VolumeId;
use gemel_nvme::queue::Controllers;
use gemel_scsi::command::{Command, Response};
use gemel_scsi::identity::{InitiatorPort, Nexus};
use gemel_scsi::session;

pub(super) const HOSTS: usize = 3;
/// Queue depth of one host on one volume.
const DEPTH: usize = 2;
/// The length of the longest commands.
pub(super) const MAX_COMMAND_BLOCKS: u64 = 24;

const UNIT_ATTENTION: u8 = 6;
const MEDIUM_ERROR: u8 = 3;

pub(super) struct Hosts {
    is_ending: Rc<Cell<bool>>,
    working: Rc<Cell<usize>>,
}

/// One host on one volume.
pub(super) struct Host {
    cluster: Rc<Cluster>,
    index: usize,
    pub volume: VolumeId,
    /// The volumes of its target, by LUN.
    luns: Vec<VolumeId>,
    sessions: Rc<[RefCell<Option<Rc<Session>>>; 2]>,
    /// The key that the host registered last.
    key: Cell<u64>,
    /// The number of commands that completed with GOOD.
    pub answered: Cell<u64>,
    /// A fixed command timeout. Without one, each command draws a random timeout.
    pub timeout: Cell<Option<Duration>>,
}

impl Hosts {
    pub(super) fn start(cluster: &Rc<Cluster>) -> Self {
        let (is_ending, working) = (Rc::new(Cell::new(false)), Rc::new(Cell::new(0)));
        let random = &cluster.random;
        let idle = cluster.has(Feature::IdleVolume).then(|| VOLUMES[random.index(2)]);
        let idle_from = cluster.clock.now().0 + random.below(4) * 40_000_000;
        for index in 0..HOSTS {
            let shared = Rc::default();
            for volume in VOLUMES {
                let own = Host::with_own_target(cluster, index, volume);
                let host = Rc::new(if index == 0 {
                    own
                } else {
                    Host { luns: VOLUMES.to_vec(), sessions: Rc::clone(&shared), ..own }
                });
                for _ in 0..DEPTH {
                    working.set(working.get() + 1);
                    let (host, is_ending, working) = (host.clone(), is_ending.clone(), working.clone());
                    cluster.clock.spawn(Box::pin(async move {
                        let is_idle = || idle == Some(volume) && host.cluster.clock.now().0 >= idle_from;
                        while !is_ending.get() && !is_idle() {
                            host.cluster.clock.sleep(micros(host.cluster.random.below(1500))).await;
                            host.random_operation().await;
                        }
                        working.set(working.get() - 1);
                    }));
                }
            }
        }
        Self { is_ending, working }
    }

    /// Starts another task that stops together with the hosts.
    pub(super) fn spawn_alongside(&self, start: impl FnOnce(&Rc<Cell<bool>>, &Rc<Cell<usize>>)) {
        start(&self.is_ending, &self.working);
    }

    /// Asks the hosts to stop. Returns whether all have stopped.
    pub(super) fn stop(&self) -> bool {
        self.is_ending.set(true);
        self.working.get() == 0
    }
}

impl Host {
    pub(super) fn new(cluster: &Rc<Cluster>, index: usize, volume: VolumeId) -> Rc<Self> {
        Rc::new(Self::with_own_target(cluster, index, volume))
    }

    /// The host that has one target for all volumes, and that uses NVMe in some runs.
    pub(super) fn last(cluster: &Rc<Cluster>, volume: VolumeId) -> Rc<Self> {
        Rc::new(Self { luns: VOLUMES.to_vec(), ..Self::with_own_target(cluster, HOSTS - 1, volume) })
    }

    fn with_own_target(cluster: &Rc<Cluster>, index: usize, volume: VolumeId) -> Self {
        Self {
            cluster: cluster.clone(),
            index,
            volume,
            luns: vec![volume],
            sessions: Rc::default(),
            key: Cell::new(0),
            answered: Cell::new(0),
            timeout: Cell::default(),
        }
    }

    pub(super) fn uses_nvme(&self) -> bool {
        self.cluster.has(Feature::Nvme) && self.luns.len() > 1 && self.index == HOSTS - 1
    }

    fn lun(&self) -> u16 {
        self.luns.iter().take_while(|volume| **volume != self.volume).count() as u16
    }

    /// Usually the node that serves the volume, sometimes a random one.
    fn choose_node(&self) -> usize {
        let random = &self.cluster.random;
        let uses_both = self.cluster.has(Feature::Forwarding) && self.index == 1;
        match self.cluster.server(self.volume).filter(|_| !uses_both && random.below(8) > 0) {
            Some(node) => node,
            None => random.index(2),
        }
    }

    async fn random_operation(self: &Rc<Self>) {
        let random = &self.cluster.random;
        let node = self.choose_node();
        let (first_block, blocks) = self.cluster.used()[usize::from(random.below(3) == 0)];
        // A few hot blocks make the hosts contend.
        let blocks = if random.below(3) == 0 { 3 } else { blocks };
        let block = random.below(blocks - 1);
        let (first, count) = match random.below(3) {
            0 => (block * 8 + random.below(8), 1 + random.below(8)),
            1 if blocks > MAX_COMMAND_BLOCKS => {
                (block * 8, 8 * (1 + random.below(MAX_COMMAND_BLOCKS)).min(blocks - block))
            }
            _ => (block * 8, 8 * (1 + random.below(2).min(blocks - block - 1))),
        };
        let range = (first_block * 8 + first, count);
        match random.below(40) {
            0..12 => drop(self.read(node, range).await),
            12..15 => drop(self.exchange(node, (range.0, range.1.min(4))).await),
            15..18 => drop(self.unmap(node, range).await),
            18 if self.volume == VOLUMES[1] => self.change_reservations(node).await,
            19 if random.below(6) == 0 => self.leave(node),
            20 if self.luns.len() > 1 && random.below(6) == 0 => {
                self.sessions[node]
                    .borrow()
                    .iter()
                    .for_each(|session| session.remove_for_a_moment(self.lun()));
            }
            _ if self.write(node, range).await || random.coin() => {}
            _ => {
                self.cluster.count_event("writes repeated on the other path");
                self.write(1 - node, range).await;
            }
        }
    }

    /// Reads a range. Returns the write number in each sector, or `None` if the read failed.
    pub(super) async fn read(self: &Rc<Self>, node: usize, range: (u64, u64)) -> Option<Vec<u64>> {
        let operation = self.begin(node, range, Kind::Read);
        let response = self.send(&operation, read(range.0, range.1)).await?;
        if !command::is_good(&response) {
            return None;
        }
        let data = response.data_in.concat();
        match command::numbers_in(self.volume, range.0, &data) {
            Ok(numbers) if numbers.len() as u64 == range.1 => {
                self.cluster.count_event("reads");
                self.answered.set(self.answered.get() + 1);
                self.cluster.oracle.end(&operation, |now| Outcome::Read(now, numbers.clone()));
                Some(numbers)
            }
            Ok(_) => {
                self.cluster.fail(format!("short read: {operation:?}"));
                None
            }
            Err(problem) => {
                self.cluster.fail(format!("volume {}: {problem}", self.volume.0));
                None
            }
        }
    }

    /// Writes a range. Returns whether the write was acknowledged.
    pub(super) async fn write(self: &Rc<Self>, node: usize, range: (u64, u64)) -> bool {
        let operation = self.begin(node, range, Kind::Write);
        let command = write(self.volume, operation.number, range.0, range.1);
        let is_good = self.change(&operation, command, "writes").await;
        if !is_good && self.has_conflict(&operation) && self.cluster.random.below(4) == 0 {
            self.cluster.count_event("reservation conflicts");
            self.register(node).await;
        }
        is_good
    }

    pub(super) async fn unmap(self: &Rc<Self>, node: usize, range: (u64, u64)) -> bool {
        let operation = self.begin(node, range, Kind::Unmap);
        self.change(&operation, unmap(range.0, range.1), "unmaps").await
    }

    /// Reads a range, then sends COMPARE AND WRITE with that data as the expected contents.
    pub(super) async fn exchange(self: &Rc<Self>, node: usize, range: (u64, u64)) -> bool {
        let Some(mut from) = self.read(node, range).await else { return false };
        if self.cluster.random.below(10) == 0 {
            from[0] += 1; // force a miscompare
        }
        let operation = self.begin(node, range, Kind::Exchange(from.clone()));
        let command = compare_and_write(self.volume, &from, operation.number, range.0);
        self.change(&operation, command, "compare-and-writes").await
    }

    async fn change(
        self: &Rc<Self>,
        operation: &Rc<Operation>,
        command: Command,
        what: &'static str,
    ) -> bool {
        let response = self.send(operation, command).await;
        let is_good = response.as_ref().is_some_and(command::is_good);
        if !is_good {
            self.cluster.abandon(operation);
        }
        let Some(response) = response else { return false };
        if is_good {
            self.cluster.count_event(what);
            self.answered.set(self.answered.get() + 1);
            self.cluster.oracle.end(operation, Outcome::Good);
        } else if let (Some(at), Kind::Exchange(_)) = (command::miscompare(&response), &operation.kind) {
            self.cluster.count_event("miscompares");
            self.cluster.oracle.end(operation, |now| Outcome::Differs(now, at));
        } else if command::is_conflict(&response) {
            operation.had_conflict.set(true);
        }
        is_good
    }

    fn has_conflict(&self, operation: &Operation) -> bool {
        operation.had_conflict.get()
    }

    fn begin(&self, node: usize, range: (u64, u64), kind: Kind) -> Rc<Operation> {
        self.cluster.oracle.begin(self.index, node, self.volume, range, kind)
    }

    // Reservations.

    async fn change_reservations(self: &Rc<Self>, node: usize) {
        let random = &self.cluster.random;
        let key = self.key.get();
        match random.below(16) {
            0..3 => self.register(node).await,
            3..7 => drop(self.reserve(node, command::RESERVE, Action::Reserve(key), 0).await),
            7 => drop(self.release(node).await),
            8 if random.below(3) == 0 => {
                drop(self.reserve(node, command::CLEAR, Action::Clear(key), 0).await);
            }
            9 => {
                self.reserve(node, command::REGISTER_AND_IGNORE, Action::Unregister, 0).await;
            }
            10..14 => self.preempt(node).await,
            _ => {
                self.read_keys(node).await;
                self.read_reservation(node).await;
            }
        }
    }

    pub(super) async fn register(self: &Rc<Self>, node: usize) {
        let key = self.cluster.reservations.new_key(self.index);
        self.key.set(key);
        self.reserve(node, command::REGISTER_AND_IGNORE, Action::Register(key), key).await;
    }

    pub(super) async fn take_reservation(self: &Rc<Self>, node: usize) -> bool {
        let key = self.key.get();
        self.reserve(node, command::RESERVE, Action::Reserve(key), 0).await == Some(Answer::Good)
    }

    pub(super) async fn release(self: &Rc<Self>, node: usize) -> bool {
        self.reserve(node, command::RELEASE, Action::Release(self.key.get()), 0).await == Some(Answer::Good)
    }

    pub(super) async fn preempt(self: &Rc<Self>, node: usize) {
        let keys = self.read_keys(node).await.unwrap_or_default();
        let others: Vec<u64> = keys.into_iter().filter(|key| key >> 32 != self.index as u64 + 1).collect();
        if others.is_empty() {
            return;
        }
        let victim = others[self.cluster.random.index(others.len())];
        self.preempt_key(node, victim).await;
    }

    /// Sends PREEMPT AND ABORT. Returns whether it completed with GOOD.
    pub(super) async fn preempt_key(self: &Rc<Self>, node: usize, victim: u64) -> bool {
        let Some(preempt) = self.begin_preempt(node, victim).await else { return false };
        self.check_holder(node, &preempt).await;
        true
    }

    /// Sends PREEMPT AND ABORT. Returns its history entry if it completed with GOOD.
    pub(super) async fn begin_preempt(self: &Rc<Self>, node: usize, victim: u64) -> Option<Rc<Entry>> {
        let action = Action::Preempt(self.key.get(), victim);
        let entry = self.begin_reservation(node, action);
        let command = command::reserve_out(command::PREEMPT_AND_ABORT, self.key.get(), victim);
        let answer = self.reserve_with(node, command).await;
        let is_good = answer == Some(Answer::Good);
        self.cluster.end_reservation(self.volume, &entry, answer);
        is_good.then(|| {
            self.cluster.count_event("preemptions");
            entry
        })
    }

    /// Reads the reservation after a PREEMPT AND ABORT. Returns the holder's key.
    pub(super) async fn check_holder(self: &Rc<Self>, node: usize, preempt: &Entry) -> Option<u64> {
        let holder = self.read_reservation(node).await.and_then(|keys| keys.first().copied())?;
        self.cluster.fence(self.volume, preempt, holder);
        Some(holder)
    }

    pub(super) async fn read_keys(self: &Rc<Self>, node: usize) -> Option<Vec<u64>> {
        self.read_reservations(node, Action::ReadKeys, command::read_keys(), 8).await
    }

    pub(super) async fn read_reservation(self: &Rc<Self>, node: usize) -> Option<Vec<u64>> {
        self.read_reservations(node, Action::ReadReservation, command::read_reservation(), 16).await
    }

    async fn read_reservations(
        self: &Rc<Self>,
        node: usize,
        action: Action,
        command: Command,
        entry_bytes: usize,
    ) -> Option<Vec<u64>> {
        let entry = self.begin_reservation(node, action);
        let operation = self.begin(node, (0, 0), Kind::Other);
        let response = self.send(&operation, command).await;
        let keys = response
            .filter(command::is_good)
            .map(|response| command::keys_in(&response.data_in.concat(), entry_bytes));
        self.cluster.end_reservation(self.volume, &entry, keys.clone().map(Answer::Keys));
        keys
    }

    fn begin_reservation(&self, node: usize, action: Action) -> Rc<Entry> {
        let path = (!self.uses_nvme()).then_some(node as u8);
        self.cluster.begin_reservation(self.volume, self.index, path, action)
    }

    async fn reserve(self: &Rc<Self>, node: usize, code: u8, action: Action, new_key: u64) -> Option<Answer> {
        let entry = self.begin_reservation(node, action);
        let answer = self.reserve_with(node, command::reserve_out(code, self.key.get(), new_key)).await;
        self.cluster.end_reservation(self.volume, &entry, answer.clone());
        self.cluster.trace(|| format!("host {} {action:?}: {answer:?}", self.index));
        if answer == Some(Answer::Good) {
            self.cluster.count_event("reservation changes");
        }
        answer
    }

    async fn reserve_with(self: &Rc<Self>, node: usize, command: Command) -> Option<Answer> {
        let operation = self.begin(node, (0, 0), Kind::Other);
        let response = self.send(&operation, command).await?;
        match () {
            () if command::is_good(&response) => Some(Answer::Good),
            () if command::is_conflict(&response) => Some(Answer::Conflict),
            () => None,
        }
    }

    // Sessions.

    /// Returns the session with a node, and logs in if there is none.
    async fn session(self: &Rc<Self>, node: usize) -> Option<Rc<Session>> {
        let incarnation = self.cluster.incarnation(node)?;
        let known = self.sessions[node].borrow().clone();
        let is_usable = |session: &&Rc<Session>| {
            session.incarnation.number == incarnation.number && !session.is_left.get()
        };
        if let Some(session) = known.as_ref().filter(is_usable) {
            return Some(session.clone());
        }
        let before = known.filter(|session| session.incarnation.number == incarnation.number);
        incarnation.data()?.luns.borrow().get(&self.volume)?;
        let volumes = Rc::new(RefCell::new(self.luns.iter().copied().map(Some).collect()));
        let luns = Luns { incarnation: Rc::downgrade(&incarnation), volumes };
        let target = (self.luns.len() > 1).then(|| "shared".into());
        let (sender, logged_in) = oneshot::channel();
        let (name, index, volume) =
            (format!("iqn.2007-10.test:host-{}", self.index), self.index as u8, self.luns[0]);
        let (at, is_nvme) = (incarnation.clone(), self.uses_nvme());
        incarnation.world.spawn(Box::pin(async move {
            // Session reinstatement waits until the commands of the old session have ended. A controller does that by itself.
            if let Some(before) = &before {
                before.leave();
                before.over.until(|| before.is_over.get() || is_nvme && before.is_noticed.get()).await;
            }
            let mut controller = None;
            if is_nvme {
                let known = before.as_ref().and_then(|before| Some(before.controller.as_ref()?.all.clone()));
                let all = known.unwrap_or_else(|| {
                    Controllers::new(Rc::new(nvme::ScaledRuntime(at.world.clone())), portal_group(node), 64)
                });
                let Some(ready) = nvme::Controller::connect(all, Box::new(luns.clone())).await else {
                    return;
                };
                controller = Some(ready);
                before.iter().for_each(|before| before.acknowledge_end());
            }
            let initiator = InitiatorPort { name, isid: [0x80, 0, 0, volume.0 as u8, 0, index] };
            let nexus = Nexus { initiator, target_port: target_port(node) };
            let session = Rc::new(Session {
                incarnation: at.clone(),
                units: controller.as_ref().map_or_else(
                    || {
                        Rc::new(session::Session::new(
                            nexus,
                            target,
                            Box::new(luns.clone()),
                            Default::default(),
                        ))
                    },
                    nvme::Controller::session,
                ),
                controller,
                is_noticed: Cell::default(),
                luns,
                collecting: RefCell::default(),
                removed: RefCell::default(),
                is_left: Cell::default(),
                left: Signal::default(),
                sent: Signal::default(),
                open: RefCell::default(),
                is_over: Cell::default(),
                over: Signal::default(),
            });
            at.world.spawn(Box::pin(session.clone().answer_probes()));
            let _ = sender.send(session);
        }));
        let ended = select(incarnation.ended.wait(), self.cluster.clock.sleep(micros(30_000)));
        let session = match select(logged_in, ended).await {
            Either::Left((session, _)) => session.ok()?,
            Either::Right(_) => return None,
        };
        let other = self.sessions[node].borrow().clone();
        match other {
            // Another command of this host logged in first.
            Some(other) if other.incarnation.number == incarnation.number && !other.is_left.get() => {
                session.leave();
                Some(other)
            }
            _ => {
                *self.sessions[node].borrow_mut() = Some(session.clone());
                Some(session)
            }
        }
    }

    /// Drops the session with a node.
    pub(super) fn leave(&self, node: usize) {
        if let Some(session) = &*self.sessions[node].borrow() {
            self.cluster.count_event("sessions lost");
            session.leave();
        }
    }

    /// Sends a command and retries it after unit attentions. Returns `None` if there is no response.
    async fn send(self: &Rc<Self>, operation: &Rc<Operation>, command: Command) -> Option<Response> {
        for _ in 0..8 {
            let response = self.send_once(operation, command.clone()).await?;
            match command::sense(&response) {
                Some((UNIT_ATTENTION, _)) => {}
                Some((MEDIUM_ERROR, _)) => {
                    self.cluster.fail(format!("a host got a medium error: {operation:?}"));
                    return None;
                }
                _ => return Some(response),
            }
        }
        None
    }

    /// Sends a command and waits for the response until the host's timeout.
    async fn send_once(self: &Rc<Self>, operation: &Rc<Operation>, command: Command) -> Option<Response> {
        let node = operation.node;
        let session = self.session(node).await?;
        let answer = session.clone().submit(self.lun(), operation, command);
        let timeout = self.timeout.get().unwrap_or(micros(20_000 + self.cluster.random.below(60_000)));
        let timeout = self.cluster.clock.sleep(timeout);
        let given_up = select(select(session.incarnation.ended.wait(), session.left.wait()), timeout);
        match select(answer, given_up).await {
            // Responses on an abandoned session are ignored.
            Either::Left((answer, _)) => answer.ok().filter(|_| !session.is_left.get()),
            Either::Right((Either::Left(_), _)) => None,
            Either::Right((Either::Right(_), answer)) => {
                drop(answer);
                self.abort_or_leave(&session, operation).await;
                None
            }
        }
    }

    /// Aborts a command that has timed out, or abandons the session.
    async fn abort_or_leave(&self, session: &Rc<Session>, operation: &Rc<Operation>) {
        if self.cluster.random.coin() {
            self.cluster.count_event("sessions abandoned");
            return session.leave();
        }
        self.cluster.count_event("commands aborted");
        let timeout = self.cluster.clock.sleep(micros(20_000));
        let aborted = select(session.clone().abort(self.lun(), operation), timeout).await;
        if !matches!(aborted, Either::Left((Ok(()), _))) {
            session.leave();
        }
    }
}
