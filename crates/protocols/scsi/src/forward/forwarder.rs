//! The forwarding node's side: tracks the volumes that the other node serves, the commands in flight there, and the
//! commands in limbo.
//!
//! Guarantees: each command completes exactly once. No probe is answered on a connection that has commands in doubt (see
//! the parent module). Nothing is sent before the serving node has announced that it serves the volume.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use super::message::{FENCING_VERSION, ForwardedNexus, FromServing, ToServing};
use super::{ForwardPath, Forwarded, ForwardedCommand, Management, Outcome};
use crate::attention::{is_abort, is_reset};
use crate::command::{Status, total_length};
use crate::identity::{Nexus, NexusId};
use crate::limits;
use crate::mutant::{self, Mutant};
use crate::operation::{Kind, Operation};
use crate::probe::ProbeRequest;
use crate::reservation::PersistedReservations;
use crate::sense::AdditionalSense;
use gemel_base::signal::Signal;
use gemel_base::units::VolumeId;

/// The operations that the forwarder needs from a logical unit.
pub trait ForwardingUnit {
    /// Whether the unit has its device on this node.
    fn is_served_here(&self) -> bool;
    /// Starts forwarding the unit's commands over `path`, and attaches its nexuses at the serving node.
    fn begin_forwarding(&self, path: Rc<dyn ForwardPath>, reservations: &PersistedReservations);
    /// Stops forwarding.
    fn end_forwarding(&self);
    /// Records that the commands in doubt can no longer take effect.
    fn end_doubts(&self);
    /// Probes the host of a nexus, and calls `confirm` if it answers.
    fn probe_host(&self, nexus: NexusId, is_awaited: bool, confirm: Box<dyn FnOnce()>);
    /// Calls `act` when a command has waited for as long as it may.
    fn after_answer_time(&self, act: Box<dyn FnOnce()>);
    /// Refuses the commands that are held back for a nexus whose tasks the serving node has aborted.
    fn abort_backlog(&self, nexus: NexusId);
    /// Takes over the unit attentions that were pending for a nexus at the serving node when forwarding ended.
    fn adopt_attentions(&self, nexus: NexusId, pending: &[AdditionalSense]);
    /// Records reservations that took effect at the serving node, which has already notified this node's nexuses.
    fn follow_reservations(&self, reservations: &PersistedReservations);
}

/// A connection to the other node.
pub trait ForwardLink {
    /// Sends a message, given in pieces. Never blocks. A message sent on a dead connection is lost.
    fn send(&self, message: Vec<Bytes>);
}

/// Forwards this node's commands to the other node. Clones share the same state.
#[derive(Clone)]
pub struct Forwarder {
    shared: Rc<Shared>,
}

struct Shared {
    link: RefCell<Option<Rc<dyn ForwardLink>>>,
    /// Whether the node at its other end fences a host's paths.
    is_fenced: Cell<bool>,
    is_welcome: Cell<bool>,
    is_closed: Cell<bool>,
    channels: RefCell<BTreeMap<VolumeId, Rc<Channel>>>,
    /// The volumes that the other node serves, each with its term and the current reservations. An announcement
    /// can arrive before this node has added the volume.
    announced: RefCell<BTreeMap<VolumeId, (u64, PersistedReservations)>>,
    managements: RefCell<BTreeMap<u64, oneshot::Sender<bool>>>,
    next_management: Cell<u64>,
    /// Commands in flight at the other node or in limbo.
    commands: Cell<usize>,
    bytes: Cell<usize>,
    /// Signalled when a message arrives from the other node, or none can arrive any more.
    progress: Signal,
    /// Called when forwarding of a volume starts or stops.
    changed: Box<dyn Fn(VolumeId)>,
}

/// The forwarding state of one volume.
struct Channel {
    unit: Weak<dyn ForwardingUnit>,
    /// The current term, while commands are being forwarded.
    term: Cell<Option<u64>>,
    in_flight: RefCell<BTreeMap<ForwardedNexus, BTreeMap<u64, InFlight>>>,
    limbo: RefCell<Vec<InFlight>>,
    is_in_doubt: Cell<bool>,
    /// The connections that have ended. A restarted node numbers its terms from the start.
    connections: Cell<u64>,
    /// A copy of the unit attentions pending for each nexus at the serving node.
    attentions: RefCell<BTreeMap<u64, Vec<AdditionalSense>>>,
    /// The local nexus that holds a RESERVE reservation at the serving node.
    reserved_by: Cell<Option<u64>>,
}

/// A command in flight at the serving node.
struct InFlight {
    /// `None` once it was given up. Its answer is still to come, and must not be taken for that of a later command.
    end: Option<oneshot::Sender<Forwarded>>,
    kind: Option<Kind>,
    is_harmless: bool,
}

impl Forwarder {
    /// Creates a forwarder without a connection. `changed` is called when forwarding of a volume starts or stops.
    pub fn new(changed: impl Fn(VolumeId) + 'static) -> Self {
        Self {
            shared: Rc::new(Shared {
                link: RefCell::default(),
                is_fenced: Cell::new(false),
                is_welcome: Cell::new(false),
                is_closed: Cell::new(false),
                channels: RefCell::default(),
                announced: RefCell::default(),
                managements: RefCell::default(),
                next_management: Cell::new(0),
                commands: Cell::new(0),
                bytes: Cell::new(0),
                progress: Signal::default(),
                changed: Box::new(changed),
            }),
        }
    }

    /// Registers a unit whose commands may be forwarded.
    pub fn add(&self, volume: VolumeId, unit: Weak<dyn ForwardingUnit>) {
        let channel = Channel {
            unit,
            term: Cell::new(None),
            in_flight: RefCell::default(),
            limbo: RefCell::default(),
            is_in_doubt: Cell::new(false),
            connections: Cell::new(0),
            attentions: RefCell::default(),
            reserved_by: Cell::new(None),
        };
        self.shared.channels.borrow_mut().insert(volume, Rc::new(channel));
        self.begin(volume);
    }

    /// Removes a volume. Its pending commands get no response.
    pub fn remove(&self, volume: VolumeId) {
        let channel = self.shared.channels.borrow_mut().remove(&volume);
        if let Some(channel) = channel {
            channel.end_term();
            channel.end_all(&Forwarded::Closed);
        }
        self.shared.progress.notify();
    }

    /// Stops all forwarding and abandons pending commands, because the node is shutting down.
    pub fn close(&self) {
        self.shared.is_closed.set(true);
        self.disconnected();
        self.shared.each(|_, channel| channel.end_all(&Forwarded::Closed));
    }

    /// Whether commands to a volume are forwarded now.
    pub fn is_forwarding(&self, volume: VolumeId) -> bool {
        self.shared.channel(volume).is_some_and(|channel| channel.term.get().is_some())
    }

    /// The number of commands in flight at the other node or in limbo, and their maximum size in bytes.
    pub fn load(&self) -> (usize, usize) {
        (self.shared.commands.get(), self.shared.bytes.get())
    }

    /// During a planned move to this node, waits until the other node has reported that it has stopped serving the
    /// volume, and the outcome of every command that may have changed something. The new primary and epoch arrive by
    /// another route, which may be faster. Returns at once if there is no connection.
    pub async fn handed_over(&self, volume: VolumeId) {
        let is_over = || self.shared.channel(volume).is_none_or(|channel| channel.is_handed_over());
        self.shared.progress.until(is_over).await;
    }

    /// Records that this node now has the device, so commands started on the other node can no longer take effect.
    pub fn serves_itself(&self, volume: VolumeId) {
        if let Some(channel) = self.shared.channel(volume) {
            if let Some(term) = channel.term.get() {
                // The term may outlast this node's service, if this node is the one that is deposed.
                for &nexus in channel.attentions.borrow().keys() {
                    self.shared.send(&ToServing::Detach(ForwardedNexus { volume, term, nexus }));
                }
            }
            channel.end_term();
            channel.give_up(|_| true);
            channel.end_limbo(&Forwarded::Lost);
        }
    }

    /// Handles a new connection to the other node, with the agreed version of the protocol.
    pub fn connected(&self, link: Rc<dyn ForwardLink>, version: u32) {
        self.disconnected();
        self.shared.is_fenced.set(version >= FENCING_VERSION && !mutant::is(Mutant::LimboAwaited));
        if !self.shared.is_closed.get() {
            *self.shared.link.borrow_mut() = Some(link);
        }
    }

    /// Handles the loss of the connection.
    pub fn disconnected(&self) {
        self.shared.link.take();
        self.shared.is_welcome.set(false);
        self.shared.announced.take();
        self.shared.each(|volume, channel| {
            let was_forwarding = channel.end_term();
            channel.lose_connection(self.shared.is_fenced.get());
            if was_forwarding {
                (self.shared.changed)(volume);
            }
        });
        // Dropping the senders reports the functions as not done.
        self.shared.managements.take();
        self.shared.progress.notify();
    }

    /// Handles a message from the other node.
    pub fn received(&self, message: FromServing) {
        match message {
            FromServing::Welcome => {
                self.shared.is_welcome.set(true);
                self.shared.each(|_, channel| channel.end_limbo(&Forwarded::Lost));
            }
            FromServing::Serving { volume, term, reservations } => {
                self.shared.announced.borrow_mut().insert(volume, (term, reservations));
                self.begin(volume);
            }
            FromServing::Stopped { volume, term } => {
                if let Entry::Occupied(known) = self.shared.announced.borrow_mut().entry(volume)
                    && known.get().0 == term
                {
                    known.remove();
                }
                if let Some(channel) = self.of_term(volume, term) {
                    channel.end_term();
                    channel.limit_wait(term);
                    (self.shared.changed)(volume);
                }
            }
            FromServing::Attentions(place, pending) => {
                if let Some(channel) = self.of_term(place.volume, place.term) {
                    let is_holder = channel.reserved_by.get() == Some(place.nexus);
                    if is_holder && pending.iter().copied().any(is_reset) {
                        channel.reserved_by.set(None); // the holder already has a unit attention for it
                    }
                    if pending.iter().copied().any(is_abort)
                        && let Some(unit) = channel.unit.upgrade()
                    {
                        unit.abort_backlog(NexusId(place.nexus));
                    }
                    channel.attentions.borrow_mut().insert(place.nexus, pending);
                }
            }
            FromServing::Reservations { volume, term, reservations } => {
                let unit = self.of_term(volume, term).and_then(|channel| channel.unit.upgrade());
                if let Some(unit) = unit {
                    unit.follow_reservations(&reservations);
                }
                let mut announced = self.shared.announced.borrow_mut();
                if let Some(known) = announced.get_mut(&volume).filter(|(announced, _)| *announced == term) {
                    known.1 = reservations;
                }
            }
            FromServing::Answer(place, answer) => {
                let Some(channel) = self.shared.channel(place.volume) else { return };
                let forwarded = match answer.outcome {
                    Outcome::NotBegun => Forwarded::NotBegun,
                    Outcome::Ended(response) => Forwarded::Answered(response),
                };
                channel.end_one(place, answer.tag, forwarded);
                if channel.term.get().is_none() {
                    self.begin(place.volume);
                }
            }
            FromServing::Managed { number, is_done } => {
                if let Some(waiting) = self.shared.managements.borrow_mut().remove(&number) {
                    let _ = waiting.send(is_done); // nobody is waiting if the session has ended
                }
            }
            FromServing::Probe(place, request) => self.probe(place, request),
        }
        self.shared.progress.notify();
    }

    /// Starts forwarding a volume that the other node serves, unless this node has the device. In that case one of the
    /// two nodes is deposed, which is reported shortly. A term is resumed only when all of its commands have been answered.
    pub fn begin(&self, volume: VolumeId) {
        let channel = self.shared.channel(volume).filter(|_| self.shared.is_welcome.get());
        let Some(channel) = channel else { return };
        let announced = self.shared.announced.borrow().get(&volume).cloned();
        let Some((term, reservations)) = announced else { return };
        if channel.term.get() == Some(term)
            || channel.in_flight.borrow().keys().any(|place| place.term == term)
        {
            return;
        }
        let Some(unit) = channel.unit.upgrade().filter(|unit| !unit.is_served_here()) else { return };
        channel.end_term();
        channel.term.set(Some(term));
        let path = Path { shared: self.shared.clone(), channel, volume, term };
        unit.begin_forwarding(Rc::new(path), &reservations);
        (self.shared.changed)(volume);
    }

    fn probe(&self, place: ForwardedNexus, request: ProbeRequest) {
        let unit = self.of_term(place.volume, place.term).and_then(|channel| channel.unit.upgrade());
        let (Some(unit), Some(link)) = (unit, self.shared.link.borrow().clone()) else { return };
        let shared = self.shared.clone();
        let confirm = move || {
            if shared.link.borrow().as_ref().is_some_and(|current| Rc::ptr_eq(current, &link)) {
                link.send(ToServing::Confirmed(place, request.generation).encode());
            }
        };
        unit.probe_host(NexusId(place.nexus), request.is_awaited, Box::new(confirm));
    }

    fn of_term(&self, volume: VolumeId, term: u64) -> Option<Rc<Channel>> {
        self.shared.channel(volume).filter(|channel| channel.term.get() == Some(term))
    }
}

impl Shared {
    fn channel(&self, volume: VolumeId) -> Option<Rc<Channel>> {
        self.channels.borrow().get(&volume).cloned()
    }

    fn each(&self, mut act: impl FnMut(VolumeId, &Channel)) {
        let channels: Vec<_> = self.channels.borrow().iter().map(|(id, one)| (*id, one.clone())).collect();
        channels.iter().for_each(|(volume, channel)| act(*volume, channel));
    }

    fn send(&self, message: &ToServing) {
        if let Some(link) = &*self.link.borrow() {
            link.send(message.encode());
        }
    }
}

impl Channel {
    /// Ends the term: the unit stops forwarding and takes its unit attentions back. Returns false if there was no term.
    fn end_term(&self) -> bool {
        let had_one = self.term.take().is_some();
        let (attentions, reserved_by) = (self.attentions.take(), self.reserved_by.take());
        if let Some(unit) = self.unit.upgrade().filter(|_| had_one) {
            unit.end_forwarding();
            for (nexus, mut pending) in attentions {
                if reserved_by == Some(nexus) {
                    // The reservation ends with the term, and this notifies its holder (SPC-2 section 5.5.1).
                    pending.insert(0, AdditionalSense::POWER_ON_RESET);
                }
                if !mutant::is(Mutant::AttentionsForgotten) {
                    unit.adopt_attentions(NexusId(nexus), &pending);
                }
            }
        }
        had_one
    }

    /// Whether the serving node has reported everything that the next one needs. Read-only commands can be executed
    /// again.
    fn is_handed_over(&self) -> bool {
        let in_flight = self.in_flight.borrow();
        let mut commands = in_flight.values().flat_map(BTreeMap::values);
        self.term.get().is_none() && commands.all(|one| one.is_harmless || one.end.is_none())
    }

    /// Gives up the commands of a term that has ended, unless their answers arrive in time.
    fn limit_wait(self: &Rc<Self>, term: u64) {
        let is_waiting = !self.in_flight.borrow().is_empty();
        if let Some(unit) = self.unit.upgrade().filter(|_| is_waiting) {
            let (channel, connection) = (self.clone(), self.connections.get());
            unit.after_answer_time(Box::new(move || {
                channel.give_up(|place| place.term == term && channel.connections.get() == connection);
            }));
        }
    }

    /// Ends commands that can no longer start at the other node. The next serving node settles those that have started.
    fn give_up(&self, is_over: impl Fn(&ForwardedNexus) -> bool) {
        let mut in_flight = self.in_flight.borrow_mut();
        let of_places = in_flight.iter_mut().filter(|(place, _)| is_over(place));
        for one in of_places.flat_map(|(_, of_nexus)| of_nexus.values_mut()) {
            one.end(if one.is_harmless { Forwarded::NotBegun } else { Forwarded::Lost });
        }
    }

    /// Releases read-only commands for execution elsewhere. The others are in doubt, and are answered if that
    /// is safe.
    fn lose_connection(&self, is_fenced: bool) {
        self.connections.update(|count| count + 1);
        let in_flight = self.in_flight.take().into_values().flatten().map(|(_, one)| one);
        let (harmless, unknown): (Vec<_>, Vec<_>) = in_flight.partition(|one| one.is_harmless);
        harmless.into_iter().for_each(|mut one| one.end(Forwarded::NotBegun));
        if mutant::is(Mutant::LimboAnswered) {
            unknown.into_iter().for_each(|mut one| one.end(Forwarded::Lost));
        } else if mutant::is(Mutant::LimboRepeated) {
            unknown.into_iter().for_each(|mut one| one.end(Forwarded::NotBegun));
        } else if is_fenced {
            self.is_in_doubt.set(true);
            unknown.into_iter().for_each(|mut one| one.end(Forwarded::InDoubt));
        } else {
            self.limbo.borrow_mut().extend(unknown);
        }
    }

    fn end_limbo(&self, how: &Forwarded) {
        self.limbo.take().into_iter().for_each(|mut one| one.end(how.clone()));
        if let Some(unit) = self.unit.upgrade().filter(|_| self.is_in_doubt.take()) {
            unit.end_doubts();
        }
    }

    fn end_all(&self, how: &Forwarded) {
        self.lose_connection(false);
        self.end_limbo(how);
    }

    fn end_one(&self, place: ForwardedNexus, tag: u64, how: Forwarded) {
        let ended = {
            let mut in_flight = self.in_flight.borrow_mut();
            let ended = in_flight.get_mut(&place).and_then(|of_nexus| of_nexus.remove(&tag));
            in_flight.retain(|_, of_nexus| !of_nexus.is_empty());
            ended
        };
        if let Some(mut ended) = ended {
            self.follow_reserve(place, ended.kind, &how);
            ended.end(how);
        }
    }

    /// Tracks the holder of a RESERVE reservation. If the connection is lost, only this node can notify it that the
    /// reservation has ended.
    fn follow_reserve(&self, place: ForwardedNexus, kind: Option<Kind>, how: &Forwarded) {
        let is_good = matches!(how, Forwarded::Answered(Some(response)) if response.status == Status::Good);
        if !is_good || self.term.get() != Some(place.term) {
            return;
        }
        match kind {
            Some(Kind::Reserve) => self.reserved_by.set(Some(place.nexus)),
            // A release by another nexus has no effect.
            Some(Kind::Release) if self.reserved_by.get() == Some(place.nexus) => self.reserved_by.set(None),
            _ => {}
        }
    }
}

impl InFlight {
    fn end(&mut self, how: Forwarded) {
        if let Some(end) = self.end.take() {
            let _ = end.send(how); // nobody is waiting if the node is shutting down
        }
    }
}

/// The forwarding path of one unit in one term.
struct Path {
    shared: Rc<Shared>,
    channel: Rc<Channel>,
    volume: VolumeId,
    term: u64,
}

impl Path {
    fn place(&self, nexus: NexusId) -> ForwardedNexus {
        ForwardedNexus { volume: self.volume, term: self.term, nexus: nexus.0 }
    }
}

/// A command's share of the forwarding limits, held until the command completes.
struct Load {
    shared: Rc<Shared>,
    bytes: usize,
}

impl Load {
    /// `None` if the limits are reached.
    fn take(shared: &Rc<Shared>, bytes: usize, may_use_reserve: bool) -> Option<Self> {
        let limit =
            |limit: usize| limit + usize::from(may_use_reserve) * limit / limits::FORWARDED_RESERVE_DIVISOR;
        let (commands, all) = (shared.commands.get(), shared.bytes.get() + bytes);
        // A single command always gets through.
        if commands > 0
            && (commands >= limit(limits::FORWARDED_COMMANDS) || all > limit(limits::FORWARDED_BYTES))
        {
            return None;
        }
        shared.commands.set(commands + 1);
        shared.bytes.set(all);
        Some(Self { shared: shared.clone(), bytes })
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.commands.set(self.shared.commands.get() - 1);
        self.shared.bytes.set(self.shared.bytes.get() - self.bytes);
    }
}

impl ForwardPath for Path {
    fn attach(&self, id: NexusId, nexus: Nexus, pending: Vec<AdditionalSense>) {
        self.channel.attentions.borrow_mut().insert(id.0, pending.clone());
        self.shared.send(&ToServing::Attach { place: self.place(id), nexus, pending });
    }

    fn detach(&self, id: NexusId) {
        self.channel.attentions.borrow_mut().remove(&id.0);
        self.shared.send(&ToServing::Detach(self.place(id)));
    }

    fn pending_attentions(&self, id: NexusId) -> Vec<AdditionalSense> {
        self.channel.attentions.borrow().get(&id.0).cloned().unwrap_or_default()
    }

    fn execute(
        &self,
        nexus: NexusId,
        command: ForwardedCommand,
        is_harmless: bool,
    ) -> LocalBoxFuture<'static, Forwarded> {
        if self.channel.term.get() != Some(self.term) {
            return Box::pin(std::future::ready(Forwarded::NotBegun));
        }
        let limit = limits::TRANSFER_BYTES as usize;
        let data_in = (command.expected_in as usize).min(limit);
        let data_out = total_length(&command.data_out);
        let may_use_reserve = self.channel.in_flight.borrow().is_empty()
            || crate::rate_limit::class(&command.cdb, 0) != Some(gemel_throttle::Class::Data);
        let load = (data_out <= limit)
            .then(|| Load::take(&self.shared, data_in + data_out, may_use_reserve))
            .flatten();
        let Some(load) = load else { return Box::pin(std::future::ready(Forwarded::Full)) };
        let (end, ended) = oneshot::channel();
        let place = self.place(nexus);
        let kind = Operation::find(&command.cdb).ok().map(|operation| operation.kind);
        {
            let mut in_flight = self.channel.in_flight.borrow_mut();
            let of_nexus = in_flight.entry(place).or_default();
            let former = of_nexus.insert(command.tag, InFlight { end: Some(end), kind, is_harmless });
            assert!(former.is_none(), "two tasks of a nexus have the same tag");
        }
        self.shared.send(&ToServing::Command(place, command));
        Box::pin(async move {
            let _load = load;
            ended.await.unwrap_or(Forwarded::Closed)
        })
    }

    fn is_in_doubt(&self) -> bool {
        self.channel.is_in_doubt.get()
    }

    fn manage(&self, nexus: NexusId, function: Management) -> LocalBoxFuture<'static, bool> {
        let number = self.shared.next_management.get();
        self.shared.next_management.set(number + 1);
        let (done, waiting) = oneshot::channel();
        self.shared.managements.borrow_mut().insert(number, done);
        self.shared.send(&ToServing::Manage { place: self.place(nexus), number, function });
        if self.shared.link.borrow().is_none() {
            self.shared.managements.borrow_mut().remove(&number);
        }
        Box::pin(async move { waiting.await.unwrap_or(false) })
    }
}

#[cfg(test)]
mod tests;
