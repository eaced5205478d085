//! The serving node's side: attaches the forwarding node's nexuses to local units and executes their commands.
//!
//! Guarantees: messages are handled immediately and in order, so a task management function or the end of a session
//! applies to every command sent before it. When a connection ends, all tasks of its nexuses are aborted, and no later
//! connection gets Welcome until they have drained (I16). Only messages that name the current term are executed.
//! The forwarding node's access rules may be outdated, so this node's apply too ([`Service::restrict`]).

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use super::message::{FENCING_VERSION, ForwardedNexus, FromServing, ToServing};
use super::{ForwardedAnswer, ForwardedCommand, Management, Outcome};
use crate::command::{RETRY_STATUS, Response, total_length};
use crate::identity::{Nexus, NexusId};
use crate::limits;
use crate::logical_unit::LogicalUnit;
use crate::mutant::{self, Mutant};
use crate::probe::{HostProbe, ProbeRequest};
use crate::sense::AdditionalSense;
use crate::task_set::Drain;
use crate::write_access::without_host_id;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::signal::Signal;
use gemel_base::units::VolumeId;
use gemel_volume::device::BlockDevice;

/// Executes the commands that the other node forwards. Clones share the same state.
pub struct Service<D: BlockDevice + 'static> {
    shared: Rc<Shared<D>>,
}

struct Shared<D: BlockDevice + 'static> {
    runtime: RuntimeHandle,
    served: RefCell<BTreeMap<VolumeId, Served<D>>>,
    next_term: Cell<u64>,
    newest: RefCell<Weak<Connection<D>>>,
    /// Unfinished drains, of any connection.
    draining: Cell<usize>,
    drained: Signal,
    /// Called when the other node connects or disconnects.
    changed: Box<dyn Fn()>,
    may_use: RefCell<Option<AccessCheck>>,
}

/// Whether the initiator with this name may use a volume.
type AccessCheck = Box<dyn Fn(&str, VolumeId) -> bool>;

struct Served<D> {
    unit: Rc<LogicalUnit<D>>,
    term: u64,
}

/// A connection from the forwarding node. It ends when it is dropped or replaced by a newer one.
pub struct Connection<D: BlockDevice + 'static> {
    shared: Rc<Shared<D>>,
    answer: Rc<dyn Fn(FromServing)>,
    /// Whether the other node can probe its hosts.
    is_fenced: bool,
    is_welcome: Cell<bool>,
    is_over: Rc<Cell<bool>>,
    nexuses: RefCell<BTreeMap<ForwardedNexus, Attached<D>>>,
    track: RefCell<Option<LoadTracker>>,
}

/// Counts work on a number of bytes as in flight, until the result is dropped.
type LoadTracker = Box<dyn Fn(usize) -> Box<dyn Any>>;

/// A nexus of the forwarding node.
struct Attached<D> {
    unit: Rc<LogicalUnit<D>>,
    id: NexusId,
    probe: Option<HostProbe>,
    /// Number of its unfinished commands.
    executing: Rc<Cell<usize>>,
}

/// The forwarding node violated the protocol by attaching too many nexuses, or one of them twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the other node attached too many forwarded nexuses")]
pub struct TooManyNexuses;

impl<D: BlockDevice + 'static> Clone for Service<D> {
    fn clone(&self) -> Self {
        Self { shared: self.shared.clone() }
    }
}

impl<D: BlockDevice + 'static> Service<D> {
    /// Creates a service without volumes. `changed` is called when the other node connects or disconnects.
    pub fn new(runtime: RuntimeHandle, changed: impl Fn() + 'static) -> Self {
        Self {
            shared: Rc::new(Shared {
                runtime,
                served: RefCell::default(),
                next_term: Cell::new(1),
                newest: RefCell::default(),
                draining: Cell::new(0),
                drained: Signal::default(),
                changed: Box::new(changed),
                may_use: RefCell::default(),
            }),
        }
    }

    /// Starts a new term, once the unit has its device.
    pub fn serve(&self, volume: VolumeId, unit: &Rc<LogicalUnit<D>>) {
        self.stop(volume);
        let term = self.shared.next_term.get();
        self.shared.next_term.set(term + 1);
        let shared = Rc::downgrade(&self.shared);
        unit.reservations.watch(Rc::new(move |reservations| {
            let newest = shared.upgrade().and_then(|shared| shared.newest.borrow().upgrade());
            if let Some(newest) = newest.filter(|newest| newest.is_welcome.get()) {
                newest.send(FromServing::Reservations { volume, term, reservations });
            }
        }));
        self.shared.served.borrow_mut().insert(volume, Served { unit: unit.clone(), term });
        if let Some(newest) = self.shared.newest.borrow().upgrade() {
            newest.announce(volume);
        }
    }

    /// Ends the term, so that no more forwarded commands start. Call it after the unit's own
    /// [`LogicalUnit::detach_device`].
    pub fn stop(&self, volume: VolumeId) {
        let Some(Served { term, .. }) = self.shared.served.borrow_mut().remove(&volume) else { return };
        let Some(newest) = self.shared.newest.borrow().upgrade() else { return };
        if newest.is_welcome.get() {
            newest.send(FromServing::Stopped { volume, term });
        }
        newest.release(volume);
    }

    /// Whether the other node is connected and may forward.
    pub fn has_front(&self) -> bool {
        self.shared.newest.borrow().upgrade().is_some_and(|newest| newest.is_welcome.get())
    }

    /// Accepts a connection from the other node, replacing any earlier one. `answer` sends on it, in the agreed `version` of
    /// the protocol.
    pub fn accept(&self, answer: Rc<dyn Fn(FromServing)>, version: u32) -> Rc<Connection<D>> {
        let connection = Rc::new(Connection {
            shared: self.shared.clone(),
            answer,
            is_fenced: version >= FENCING_VERSION,
            is_welcome: Cell::new(false),
            is_over: Rc::default(),
            nexuses: RefCell::default(),
            track: RefCell::default(),
        });
        let former = self.shared.newest.replace(Rc::downgrade(&connection));
        if let Some(former) = former.upgrade() {
            former.end();
        }
        let (shared, welcomed) = (self.shared.clone(), Rc::downgrade(&connection));
        self.shared.runtime.spawn(Box::pin(async move {
            if !mutant::is(Mutant::WelcomeUndrained) {
                shared.drained.until(|| shared.draining.get() == 0).await;
            }
            if let Some(connection) = welcomed.upgrade() {
                connection.welcome();
            }
        }));
        connection
    }

    /// Sets the check whether the initiator with a name may use a volume. Without one, all may.
    pub fn restrict(&self, may_use: impl Fn(&str, VolumeId) -> bool + 'static) {
        self.shared.may_use.replace(Some(Box::new(may_use)));
    }
}

impl<D: BlockDevice + 'static> Shared<D> {
    fn allows(&self, volume: VolumeId, unit: &LogicalUnit<D>, nexus: NexusId) -> bool {
        self.may_use.borrow().as_ref().is_none_or(|may_use| {
            unit.with_nexus(nexus, |nexus| may_use(without_host_id(&nexus.initiator.name), volume))
                == Some(true)
        })
    }

    /// Tracks a drain, so that no Welcome is sent until it has finished.
    fn drain(self: &Rc<Self>, drain: Drain) {
        self.draining.set(self.draining.get() + 1);
        let shared = self.clone();
        self.runtime.spawn(Box::pin(async move {
            drain.wait().await;
            shared.draining.set(shared.draining.get() - 1);
            shared.drained.notify();
        }));
    }
}

impl<D: BlockDevice + 'static> Connection<D> {
    /// Calls `track` with the transfer length of each command, and drops the result when the command has ended.
    pub fn track_load(&self, track: LoadTracker) {
        self.track.replace(Some(track));
    }

    /// Handles a message.
    ///
    /// # Errors
    /// On a protocol violation. The caller must close the connection.
    pub fn receive(&self, message: ToServing) -> Result<(), TooManyNexuses> {
        match message {
            _ if self.is_over.get() || !self.is_welcome.get() => {}
            ToServing::Attach { place, nexus, pending } => self.attach(place, nexus, &pending)?,
            ToServing::Detach(place) => {
                let ended = self.nexuses.borrow_mut().remove(&place);
                if let Some(ended) = ended {
                    self.shared.drain(ended.unit.detach(ended.id));
                }
            }
            ToServing::Command(place, command) => self.execute(place, command),
            ToServing::Manage { place, number, function } => self.manage(place, number, function),
            ToServing::Confirmed(place, generation) => {
                let probe = self.nexuses.borrow().get(&place).and_then(|attached| attached.probe.clone());
                probe.into_iter().for_each(|probe| probe.confirm(generation));
            }
        }
        Ok(())
    }

    fn send(&self, message: FromServing) {
        if !self.is_over.get() {
            (self.answer)(message);
        }
    }

    /// Like [`Self::send`], for work that outlives the connection.
    fn sender(&self) -> impl Fn(FromServing) + use<D> {
        let (answer, is_over) = (self.answer.clone(), self.is_over.clone());
        move |message| {
            if !is_over.get() {
                answer(message);
            }
        }
    }

    /// Sends Welcome, once the tasks of earlier connections have drained.
    fn welcome(&self) {
        if self.is_over.get() {
            return;
        }
        self.is_welcome.set(true);
        (self.shared.changed)();
        self.send(FromServing::Welcome);
        let served: Vec<VolumeId> = self.shared.served.borrow().keys().copied().collect();
        served.into_iter().for_each(|volume| self.announce(volume));
    }

    fn announce(&self, volume: VolumeId) {
        let announcement = self.shared.served.borrow().get(&volume).map(|served| {
            let reservations = served.unit.reservations_in_force();
            FromServing::Serving { volume, term: served.term, reservations }
        });
        if let Some(announcement) = announcement.filter(|_| self.is_welcome.get()) {
            self.send(announcement);
        }
    }

    /// The unit that a message addresses, if it names the current term.
    fn unit(&self, place: ForwardedNexus) -> Option<Rc<LogicalUnit<D>>> {
        let served = self.shared.served.borrow();
        let served = served.get(&place.volume)?;
        (served.term == place.term).then(|| served.unit.clone())
    }

    fn attach(
        &self,
        place: ForwardedNexus,
        nexus: Nexus,
        pending: &[AdditionalSense],
    ) -> Result<(), TooManyNexuses> {
        let Some(unit) = self.unit(place) else { return Ok(()) };
        if self.nexuses.borrow().len() >= limits::FORWARDED_NEXUSES
            || self.nexuses.borrow().contains_key(&place)
        {
            return Err(TooManyNexuses);
        }
        let (attentions, probes) = (self.sender(), self.sender());
        let notify = move |pending| attentions(FromServing::Attentions(place, pending));
        let relay = move |request: ProbeRequest| probes(FromServing::Probe(place, request));
        let probe = self.is_fenced.then(HostProbe::unconfirmed);
        let id = unit.attach_forwarded(nexus, (pending, Rc::new(notify)), (probe.clone(), Box::new(relay)));
        let attached = Attached { unit, id, probe, executing: Rc::default() };
        self.nexuses.borrow_mut().insert(place, attached);
        Ok(())
    }

    fn execute(&self, place: ForwardedNexus, command: ForwardedCommand) {
        let tag = command.tag;
        let attached = self.nexuses.borrow();
        let attached = attached.get(&place).filter(|_| self.unit(place).is_some());
        let Some(Attached { unit, id, executing, .. }) = attached.filter(|attached| attached.unit.serves())
        else {
            return self
                .send(FromServing::Answer(place, ForwardedAnswer { tag, outcome: Outcome::NotBegun }));
        };
        let admitted = match self.shared.allows(place.volume, unit, *id) && !unit.is_superseded(*id) {
            true => unit.admit(*id, tag, command.attribute),
            // Either node may be the one that is behind. The host retries until they agree.
            false => Err(Response::of(RETRY_STATUS)),
        };
        let task = match admitted {
            Ok(task) => task,
            Err(refused) => {
                let outcome = Outcome::Ended(Some(refused));
                return self.send(FromServing::Answer(place, ForwardedAnswer { tag, outcome }));
            }
        };
        executing.set(executing.get() + 1);
        let bytes =
            total_length(&command.data_out) + command.expected_in.min(limits::TRANSFER_BYTES) as usize;
        let load = self.track.borrow().as_ref().map(|track| track(bytes));
        let (unit, executing) = (unit.clone(), executing.clone());
        let (send, shared) = (self.sender(), self.shared.clone());
        self.shared.runtime.spawn(Box::pin(async move {
            let response = unit.execute(task, command.into_command()).await;
            drop(load);
            executing.set(executing.get() - 1);
            shared.drained.notify();
            send(FromServing::Answer(place, ForwardedAnswer { tag, outcome: Outcome::Ended(response) }));
        }));
    }

    fn manage(&self, place: ForwardedNexus, number: u64, function: Management) {
        let attached = self.nexuses.borrow();
        let Some(Attached { unit, id, .. }) = attached.get(&place).filter(|_| self.unit(place).is_some())
        else {
            return self.send(FromServing::Managed { number, is_done: false });
        };
        let is_for_all = matches!(function, Management::ClearTaskSet | Management::Reset);
        if is_for_all && !self.shared.allows(place.volume, unit, *id) {
            return self.send(FromServing::Managed { number, is_done: false });
        }
        let (send, managed) = (self.sender(), unit.manage_here(*id, function));
        self.shared.runtime.spawn(Box::pin(async move {
            send(FromServing::Managed { number, is_done: managed.await });
        }));
    }

    /// Detaches the nexuses of a volume that is no longer served here, once their last commands have been answered.
    fn release(&self, volume: VolumeId) {
        let released: Vec<Attached<D>> = {
            let mut nexuses = self.nexuses.borrow_mut();
            let of_volume: Vec<ForwardedNexus> =
                nexuses.keys().filter(|place| place.volume == volume).copied().collect();
            of_volume.iter().filter_map(|place| nexuses.remove(place)).collect()
        };
        for Attached { unit, id, executing, .. } in released {
            let shared = self.shared.clone();
            // Counted as a drain, in case the connection is lost in the meantime.
            shared.draining.set(shared.draining.get() + 1);
            self.shared.runtime.spawn(Box::pin(async move {
                shared.drained.until(|| executing.get() == 0).await;
                unit.detach(id).wait().await;
                shared.draining.set(shared.draining.get() - 1);
                shared.drained.notify();
            }));
        }
    }

    /// Ends the connection and aborts all of its tasks.
    fn end(&self) {
        if self.is_over.replace(true) {
            return;
        }
        for attached in self.nexuses.take().into_values() {
            let drain = attached.unit.detach(attached.id);
            if !mutant::is(Mutant::LostConnectionNotDrained) {
                self.shared.drain(drain);
            }
        }
        if self.is_welcome.replace(false) {
            (self.shared.changed)();
        }
    }
}

impl<D: BlockDevice + 'static> Drop for Connection<D> {
    fn drop(&mut self) {
        self.end();
    }
}
