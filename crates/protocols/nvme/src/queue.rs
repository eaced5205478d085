//! The session half of a queue: Connect and authentication, and then the commands of its controller.
//!
//! Guarantees: a queue affects its controller only once its host is admitted. From then on, the loss of any queue ends all of
//! them (NVMe over Fabrics 1.1 section 7.1.4).

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, LocalBoxFuture, join_all, select};

use crate::authentication::{Authentication, Failure, Keys, RANDOM_BYTES};
use crate::command::{AUTHENTICATION_RECEIVE, AUTHENTICATION_SEND, CONNECT, PROPERTY_GET, PROPERTY_SET};
use crate::command::{Entry, Reply, Request};
use crate::controller::{Association, Controller};
use crate::discovery::{DISCOVERY_NAME, Record};
use crate::fields::Fields;
use crate::io::{self, Plain};
use crate::status::Status;
use crate::{Mutant, limits};
use gemel_base::nqn::CONTROLLER_IDS_OF_NODE;
use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_base::signal::Signal;
use gemel_scsi::command::Response;
use gemel_scsi::identity::Nexus;
use gemel_scsi::session::Session;
use gemel_throttle::Throttle;
use gemel_volume::device::BlockDevice;

/// The controllers of a node.
pub struct Controllers<D> {
    runtime: RuntimeHandle,
    portal_group: u16,
    /// The most I/O queues of all controllers together.
    max_queues: usize,
    /// Each stays until its admin queue has closed and its commands have drained.
    all: RefCell<BTreeMap<u16, Rc<Controller<D>>>>,
    created: Cell<u16>,
    /// When the next authentication message may be handled.
    next_turn: Cell<Instant>,
    /// The authentication messages that wait for their turn, in order.
    tickets: RefCell<BTreeSet<u64>>,
    turn_ended: Signal,
}

/// The node, as one connection sees it. Hosts' and subsystems' names are in lower case.
pub trait Node<D> {
    /// The keys that a host must prove to use a subsystem.
    ///
    /// # Errors
    /// If it may not use it.
    fn keys(&self, host: &str, subsystem: &str) -> Result<Option<Keys>, Refusal>;

    /// Earlier keys that a host may still use instead, newest first.
    fn former_keys(&self, host: &str) -> Vec<Keys>;

    /// Whether the node may have missed a change of keys.
    fn may_be_outdated(&self) -> bool;

    /// Starts a controller's session, unless the host has lost access. The admin queue must close when it does.
    fn attach(&self, host: &str, subsystem: &str, nexus: Nexus) -> Option<Rc<Session<D>>>;

    /// The subsystems that a host may use, through each portal of both nodes.
    fn records(&self, host: &str) -> Vec<Record>;

    /// Reports why a host was refused.
    fn refused(&self, host: &str, subsystem: &str, refusal: Refusal);

    /// Fills `bytes` with secret random bytes.
    fn fill_random(&self, bytes: &mut [u8]);
}

/// Why a host is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Its name or the subsystem's is invalid. Both are then reported as empty.
    InvalidName,
    /// There is no such subsystem, or the host is not in it.
    NoSubsystem,
    /// It must authenticate, and the node has no usable key for it.
    NoKey,
    /// There are too many controllers.
    Limit,
    /// Its authentication has failed.
    Authentication(Failure),
}

pub struct Queue<D> {
    controllers: Rc<Controllers<D>>,
    node: Rc<dyn Node<D>>,
    /// Its controller and its identifier, from Connect on.
    place: RefCell<Option<(Rc<Controller<D>>, u16)>>,
    authentication: RefCell<Option<Authentication>>,
    /// Whether an authentication message waits for its turn.
    is_waiting: Cell<bool>,
    is_admitted: Cell<bool>,
    is_over: Cell<bool>,
    changed: Signal,
}

/// What an admitted queue is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A discovery controller, which any host may use.
    Discovery,
    /// The admin queue of a subsystem's controller.
    Admin,
    /// An I/O queue.
    Io,
}

impl<D: BlockDevice + 'static> Controllers<D> {
    /// No controllers yet. The two nodes of a pair have different portal groups.
    pub fn new(runtime: RuntimeHandle, portal_group: u16, max_queues: usize) -> Rc<Self> {
        let (all, created, next_turn, tickets, turn_ended) = Default::default();
        Rc::new(Self { runtime, portal_group, max_queues, all, created, next_turn, tickets, turn_ended })
    }

    /// Spaces authentication messages out. Each costs an exponentiation on the thread that serves all hosts.
    /// A message that is `cancelled` gives its turn up.
    async fn take_turn(&self, cancelled: impl Future<Output = ()>) {
        let ticket = self.tickets.borrow().last().map_or(0, |last| last + 1);
        self.tickets.borrow_mut().insert(ticket);
        let turn = async {
            self.turn_ended.until(|| self.tickets.borrow().first() == Some(&ticket)).await;
            let (now, turn) = (self.runtime.now(), self.next_turn.get());
            if turn > now {
                self.runtime.sleep(turn.since(now)).await;
            }
            self.next_turn.set(self.runtime.now().after(AUTHENTICATION_INTERVAL));
        };
        select(pin!(cancelled), pin!(turn)).await;
        self.tickets.borrow_mut().remove(&ticket);
        self.turn_ended.notify();
    }

    fn create(&self, association: Association, keep_alive: Duration) -> Option<Rc<Controller<D>>> {
        // Each node has its own range, because identifiers must be unique in a subsystem.
        let next = |_| {
            self.created.set((self.created.get() + 1) % CONTROLLER_IDS_OF_NODE);
            self.portal_group % 4 * CONTROLLER_IDS_OF_NODE + self.created.get() + 1
        };
        let id = (0..CONTROLLER_IDS_OF_NODE).map(next).find(|id| !self.all.borrow().contains_key(id))?;
        let controller =
            Rc::new(Controller::new((id, self.portal_group), association, keep_alive, self.runtime.clone()));
        self.all.borrow_mut().insert(id, controller.clone());
        Some(controller)
    }

    /// The host's other controllers of the subsystem that have a session.
    fn siblings(&self, own: &Controller<D>) -> Vec<Rc<Controller<D>>> {
        let names = |one: &Controller<D>| (one.association.host.clone(), one.association.subsystem.clone());
        self.all
            .borrow()
            .values()
            .filter(|other| other.session().is_some() && names(other) == names(own))
            .cloned()
            .collect()
    }

    /// The I/O queues that one more controller may have. Each gets at least one.
    fn free_queues(&self) -> u16 {
        let granted: usize =
            self.all.borrow().values().map(|controller| usize::from(controller.granted_queues())).sum();
        (self.max_queues.saturating_sub(granted) / 2).clamp(1, limits::IO_QUEUES.into()) as u16
    }
}

impl<D: BlockDevice + 'static> Queue<D> {
    /// The queue of a new connection.
    pub fn new(controllers: Rc<Controllers<D>>, node: Rc<dyn Node<D>>) -> Rc<Self> {
        let (place, authentication, is_waiting, is_admitted, is_over, changed) = Default::default();
        Rc::new(Self { controllers, node, place, authentication, is_waiting, is_admitted, is_over, changed })
    }

    /// Its purpose, once its host is admitted. An admin queue also needs its session, which is what the limits count.
    pub fn purpose(&self) -> Option<Purpose> {
        let (controller, id) = self.admitted()?;
        Some(match id {
            0 if controller.is_discovery() => Purpose::Discovery,
            0 => controller.session().map(|_| Purpose::Admin)?,
            _ => Purpose::Io,
        })
    }

    /// The session of its controller.
    pub fn session(&self) -> Option<Rc<Session<D>>> {
        self.admitted()?.0.session().cloned()
    }

    /// The throttle of an admitted I/O queue.
    pub fn throttle(&self) -> Option<Throttle> {
        Some(self.admitted().filter(|(_, id)| *id > 0)?.0.session()?.throttle().clone())
    }

    /// The I/O queues that its controller has granted, and that have yet to connect.
    pub fn awaited_queues(&self) -> usize {
        self.admitted().map_or(0, |(controller, _)| controller.awaited_queues())
    }

    /// The keys with which its host has last authenticated.
    pub fn used_keys(&self) -> Option<Keys> {
        self.authentication.borrow().as_ref()?.used_keys()
    }

    /// Admits a read or a write, for a caller that executes some of them itself and then calls [`Self::reply`]. It drops the
    /// others, and passes them to [`Self::execute`].
    pub fn admit_plain(&self, request: &Request) -> Option<Plain<D>> {
        let (controller, id) = self.admitted().filter(|(_, id)| *id > 0)?;
        controller.end_startup();
        io::admit_plain(&controller, id, request)
    }

    /// The reply to a command of [`Self::admit_plain`].
    pub fn reply(&self, namespace: u32, response: Option<Response>) -> Option<Reply> {
        io::reply(&self.admitted()?.0, namespace, response)
    }

    /// Executes a request. `None` means that the controller has ended, and the host must get no answer. The future must be polled
    /// to completion.
    pub async fn execute(self: Rc<Self>, request: Request) -> Option<Reply> {
        let entry = request.entry;
        if entry.fabrics_type() == Some(AUTHENTICATION_SEND) && self.authentication.borrow().is_some() {
            if self.is_waiting.replace(true) {
                return Some(Status::COMMAND_SEQUENCE_ERROR.into());
            }
            Box::pin(self.controllers.take_turn(self.changed.until(|| self.is_over.get()))).await;
            self.is_waiting.set(false);
        }
        let reply = match (entry.fabrics_type(), self.admitted()) {
            _ if self.is_over.get() => return None,
            (None, Some((controller, id))) if id > 0 => {
                controller.end_startup();
                return io::execute(&controller, id, request).await;
            }
            _ if request.fused.is_some() => Err(Status::INVALID_FIELD),
            (Some(CONNECT), _) if self.place().is_none() => Ok(self.connect(&request)),
            (Some(AUTHENTICATION_SEND | AUTHENTICATION_RECEIVE), _) => self.authenticate(&request),
            (_, None) if self.place().is_some() => Err(Status::AUTHENTICATION_REQUIRED),
            (_, None) | (Some(CONNECT), _) => Err(Status::COMMAND_SEQUENCE_ERROR),
            (Some(PROPERTY_GET), Some((controller, 0))) => controller.property(&entry),
            (Some(PROPERTY_SET), Some((controller, 0))) => {
                Box::pin(self.set_property(controller, entry)).await
            }
            (Some(_), _) => Err(Status::INVALID_OPCODE),
            (None, Some((controller, _))) => {
                let free_queues = || self.controllers.free_queues();
                Box::pin(controller.administer(entry, &*self.node, &free_queues)).await.transpose()?
            }
        };
        Some(reply.unwrap_or_else(Reply::from))
    }

    /// Watches the controller, and completes when the connection is to be closed.
    pub async fn ended(self: Rc<Self>) {
        self.changed.until(|| self.is_admitted.get() || self.is_over.get()).await;
        while let Some((controller, id)) = self.admitted().filter(|_| !self.is_over.get()) {
            let watch = Box::pin(async {
                if id == 0 { controller.run(&*self.node).await } else { controller.fenced().await }
            });
            if let Either::Right(_) = select(self.changed.wait(), watch).await {
                return;
            }
        }
    }

    /// Ends the queue because its connection has. Once the future has completed, no command of the controller takes effect.
    #[must_use = "commands may take effect until the future has completed"]
    pub fn close(&self) -> LocalBoxFuture<'static, ()> {
        self.end();
        let Some((controller, id)) = self.place() else { return Box::pin(async {}) };
        let is_fenced = id == 0 || self.is_admitted.get() && !crate::is(Mutant::LostQueueAbortsNothing);
        let (drained, controllers) = (is_fenced.then(|| controller.fence()), self.controllers.clone());
        Box::pin(async move {
            join_all(drained).await;
            controllers.all.borrow_mut().retain(|_, other| id > 0 || !Rc::ptr_eq(other, &controller));
        })
    }

    fn place(&self) -> Option<(Rc<Controller<D>>, u16)> {
        self.place.borrow().clone()
    }

    fn admitted(&self) -> Option<(Rc<Controller<D>>, u16)> {
        self.place().filter(|_| self.is_admitted.get())
    }

    fn end(&self) {
        self.is_over.set(true);
        self.changed.notify();
    }

    /// Connect (NVMe over Fabrics 1.1 section 3.3).
    fn connect(&self, Request { entry, data, .. }: &Request) -> Reply {
        let invalid = |offset: u64, is_data: bool| Reply {
            result: offset | u64::from(is_data) << 16,
            ..Status::CONNECT_INVALID_PARAMETERS.into()
        };
        let (id, size) = (entry.0.u16_at(42), entry.0.u16_at(44));
        if entry.0.u16_at(40) != 0 {
            return Status::CONNECT_INCOMPATIBLE_FORMAT.into();
        } else if data.len() != CONNECT_BYTES {
            return Status::SGL_LENGTH_INVALID.into();
        } else if !(1..limits::QUEUE_ENTRIES).contains(&size) {
            return invalid(44, false);
        }
        let invalid_name = |offset| {
            self.node.refused("", "", Refusal::InvalidName);
            invalid(offset, true)
        };
        let name = |offset| data.name_at(offset).filter(|name| gemel_base::nqn::is_valid(name));
        let Some(subsystem) =
            data.name_at(256).filter(|name| name.bytes().all(|byte| byte.is_ascii_graphic()))
        else {
            return invalid_name(256);
        };
        let Some(host) = name(512) else { return invalid_name(512) };
        let association = Association {
            host: host.to_ascii_lowercase(),
            host_id: std::array::from_fn(|index| data[index]),
            subsystem: subsystem.to_ascii_lowercase(),
        };
        let keys = match association.subsystem.as_str() {
            DISCOVERY_NAME => Ok(None),
            _ => self.node.keys(&association.host, &association.subsystem),
        };
        let keys = match keys {
            Ok(keys) => keys,
            Err(refusal) => {
                self.node.refused(&association.host, &association.subsystem, refusal);
                return if refusal == Refusal::NoSubsystem {
                    invalid(256, true)
                } else {
                    Status::CONNECT_INVALID_HOST.into()
                };
            }
        };
        let controller = match (id, data.u16_at(16)) {
            (0, 0xffff) => self.controllers.create(association, Duration::from_millis(entry.word(12).into())),
            (0, _) => None,
            (_, number) => self
                .controllers
                .all
                .borrow()
                .get(&number)
                .filter(|controller| controller.association == association)
                .cloned(),
        };
        let Some(controller) = controller else { return invalid(16, true) };
        if id > 0 && !controller.takes_queue(id) {
            return invalid(42, false);
        }
        let result = u64::from(controller.id) | if keys.is_some() { AUTHENTICATION_REQUIRED } else { 0 };
        self.place.replace(Some((controller, id)));
        match keys {
            Some(keys) => drop(self.authentication.replace(Some(Authentication::new(keys, host, subsystem)))),
            None => self.admit(),
        }
        Reply::with_result(result)
    }

    fn admit(&self) {
        let Some((controller, id)) = self.place().filter(|_| !self.is_admitted.get()) else { return };
        match id == 0 || controller.add_queue(id) {
            true => self.is_admitted.set(true),
            false => self.end(),
        }
        self.changed.notify();
    }

    fn authenticate(&self, Request { entry, data, .. }: &Request) -> Result<Reply, Status> {
        let mut authentication = self.authentication.borrow_mut();
        let (authentication, (controller, _)) =
            authentication.as_mut().zip(self.place()).ok_or(Status::COMMAND_SEQUENCE_ERROR)?;
        if entry.0[41..44] != DH_HMAC_CHAP || entry.word(11) != entry.data_bytes() {
            return Err(Status::INVALID_FIELD);
        }
        let Association { host, subsystem, .. } = &controller.association;
        let reply = if entry.sends_data() {
            let mut random = [0; RANDOM_BYTES];
            self.node.fill_random(&mut random);
            // A host that has got a new key authenticates again on the same queue.
            match self.node.keys(host, subsystem) {
                Ok(keys) => authentication.set_keys(keys, self.node.former_keys(host)),
                Err(_) => self.end(),
            }
            authentication.handle(data, random);
            Status::SUCCESS.into()
        } else {
            Reply::with_data(entry, authentication.take_message().ok_or(Status::COMMAND_SEQUENCE_ERROR)?)
        };
        // Linux deletes a controller whose key is rejected, but connects again if the connection is only closed.
        let untold = authentication.failure().filter(|_| self.node.may_be_outdated());
        match untold.map(Err).or(authentication.outcome()) {
            Some(Ok(())) if !self.is_over.get() => self.admit(),
            Some(Err(failure)) => {
                self.node.refused(host, subsystem, Refusal::Authentication(failure));
                self.end();
            }
            _ => {}
        }
        Ok(reply)
    }

    async fn set_property(&self, mut controller: Rc<Controller<D>>, entry: Entry) -> Result<Reply, Status> {
        if let Some(successor) = controller.successor(&entry)? {
            controller = Rc::new(successor);
            self.controllers.all.borrow_mut().insert(controller.id, controller.clone());
            self.place.replace(Some((controller.clone(), 0)));
            self.changed.notify();
        }
        if controller.configure(&entry).await? && !controller.is_discovery() {
            let (Association { host, subsystem, .. }, siblings) =
                (&controller.association, self.controllers.siblings(&controller));
            // The host repeats its writes here, so the earlier ones must have ended.
            let lost =
                siblings.iter().filter(|other| !other.is_live() && !crate::is(Mutant::SuccessorDoesNotWait));
            join_all(lost.map(|other| other.fence())).await;
            if self.controllers.siblings(&controller).len() >= limits::CONTROLLERS_OF_HOST {
                self.node.refused(host, subsystem, Refusal::Limit);
            } else {
                controller.attach(|nexus| self.node.attach(host, subsystem, nexus));
            }
            controller.session().ok_or(Status::CONNECT_CONTROLLER_BUSY).inspect_err(|_| self.end())?;
        }
        Ok(Status::SUCCESS.into())
    }
}

const AUTHENTICATION_INTERVAL: Duration = Duration::from_millis(4);
const CONNECT_BYTES: usize = 1024;
/// In the result of Connect.
const AUTHENTICATION_REQUIRED: u64 = 1 << 17;
/// The two protocol-specific fields, and the security protocol.
const DH_HMAC_CHAP: [u8; 3] = [1, 1, 0xe9];
