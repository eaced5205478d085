//! A controller: one host's association with a subsystem, from Connect until its admin queue closes.
//!
//! It serves I/O while it is *live*. It is permanently *fenced* when the host resets it or shuts it down, when a queue is lost,
//! and when the keep-alive timer expires. The host's own timer starts with the next Keep Alive, so this one expires first.
//! A host that enables it again after a reset gets a successor with the same identifier, which the old I/O queues cannot reach.

mod admin;
mod events;
mod identify;
mod logs;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use foldhash::HashMap;
use futures::FutureExt;
use futures::future::{LocalBoxFuture, Shared, join_all};

use crate::command::{Entry, Reply};
use crate::discovery::DISCOVERY_NAME;
use crate::queue::Node;
use crate::status::Status;
use crate::{Mutant, io, limits, reservation};
use events::Events;
use gemel_base::runtime::{Instant, RuntimeHandle};
use gemel_base::signal::Signal;
use gemel_scsi::command::Command;
use gemel_scsi::identity::Nexus;
use gemel_scsi::session::Session;
use gemel_volume::device::BlockDevice;

pub(crate) struct Controller<D> {
    pub(crate) id: u16,
    portal_group: u16,
    pub(crate) association: Association,
    pub(crate) runtime: RuntimeHandle,
    /// The property CC.
    configuration: Cell<u32>,
    session: OnceCell<Rc<Session<D>>>,
    /// The timeout, or zero for none, and when it began.
    keep_alive: Cell<(Duration, Instant)>,
    /// Until the first Keep Alive or I/O command.
    is_starting: Cell<bool>,
    /// When it was fenced, and the drain of its commands.
    fence: OnceCell<(Instant, Shared<LocalBoxFuture<'static, ()>>)>,
    on_fence: Signal,
    granted_queues: Cell<u16>,
    queues: RefCell<BTreeSet<u16>>,
    pub(crate) events: Events,
    /// The commands that can be aborted, by tag: their LUN, and whether they were.
    pub(crate) commands: RefCell<HashMap<u64, (u16, bool)>>,
}

/// What all queues of a controller must name in Connect.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Association {
    pub(crate) host: String,
    pub(crate) host_id: [u8; 16],
    pub(crate) subsystem: String,
}

impl<D: BlockDevice + 'static> Controller<D> {
    pub(crate) fn new(
        (id, portal_group): (u16, u16),
        association: Association,
        keep_alive: Duration,
        runtime: RuntimeHandle,
    ) -> Self {
        let (configuration, session, fence, on_fence, granted_queues, queues, events, commands) =
            Default::default();
        let controller = Self {
            id,
            portal_group,
            association,
            keep_alive: Cell::new((Duration::ZERO, runtime.now())),
            is_starting: Cell::new(true),
            runtime,
            configuration,
            session,
            fence,
            on_fence,
            granted_queues,
            queues,
            events,
            commands,
        };
        controller.set_keep_alive(keep_alive);
        controller
    }

    /// The controller that takes this one's place, if a Property Set enables it after a reset.
    pub(crate) fn successor(&self, entry: &Entry) -> Result<Option<Self>, Status> {
        if configuration_of(entry)? & ENABLE == 0 || self.is_enabled() || self.fence.get().is_none() {
            return Ok(None);
        }
        self.has_drained().then_some(()).ok_or(Status::COMMAND_SEQUENCE_ERROR)?;
        let (association, timeout) = (self.association.clone(), self.keep_alive.get().0);
        Ok(Some(Self::new((self.id, self.portal_group), association, timeout, self.runtime.clone())))
    }

    pub(crate) fn is_discovery(&self) -> bool {
        self.association.subsystem == DISCOVERY_NAME
    }

    pub(crate) fn session(&self) -> Option<&Rc<Session<D>>> {
        self.session.get()
    }

    pub(crate) fn is_live(&self) -> bool {
        self.fence.get().is_none()
            && (self.time_left() != Some(Duration::ZERO) || crate::is(Mutant::ExpiredControllerServes))
    }

    pub(crate) fn granted_queues(&self) -> u16 {
        self.granted_queues.get()
    }

    /// The I/O queues that were granted, and may still connect.
    pub(crate) fn awaited_queues(&self) -> usize {
        let granted = if self.fence.get().is_none() { self.granted_queues() } else { 0 };
        usize::from(granted).saturating_sub(self.queues.borrow().len())
    }

    /// From now on, only a Keep Alive extends the timer.
    pub(crate) fn end_startup(&self) {
        self.is_starting.set(false);
    }

    /// Whether an I/O queue may connect.
    pub(crate) fn takes_queue(&self, id: u16) -> bool {
        self.is_live()
            && self.session().is_some()
            && id <= self.granted_queues().max(1)
            && !self.queues.borrow().contains(&id)
    }

    pub(crate) fn add_queue(&self, id: u16) -> bool {
        let is_added = self.takes_queue(id) && self.queues.borrow_mut().insert(id);
        if is_added && self.is_starting.get() {
            self.restart_timer();
        }
        is_added
    }

    /// Starts the session, unless the controller has ended meanwhile.
    pub(crate) fn attach(&self, attach: impl FnOnce(Nexus) -> Option<Rc<Session<D>>>) {
        if let Some(session) =
            self.is_live().then(|| attach(reservation::nexus(&self.association, self.portal_group))).flatten()
        {
            self.restart_timer();
            self.events.start(
                self.session.get_or_init(|| session),
                &self.association.host,
                self.portal_group,
            );
        }
    }

    /// Aborts all commands. The future completes when they can have no effect any more.
    pub(crate) fn fence(&self) -> Shared<LocalBoxFuture<'static, ()>> {
        let begin = || {
            (
                self.runtime.now(),
                join_all(self.session().map(|session| session.close())).map(drop).boxed_local().shared(),
            )
        };
        let drained = self.fence.get_or_init(begin).1.clone();
        self.events.end();
        self.on_fence.notify();
        drained
    }

    pub(crate) async fn fenced(&self) {
        self.on_fence.until(|| self.fence.get().is_some()).await;
    }

    /// Runs the keep-alive timer and looks for changes, until the admin queue is to be closed.
    pub(crate) async fn run(self: &Rc<Self>, node: &dyn Node<D>) {
        loop {
            let left = self.time_left().unwrap_or(Duration::MAX);
            if left.is_zero()
                || self.is_enabled()
                    && self
                        .fence
                        .get()
                        .is_some_and(|(since, _)| self.runtime.now().since(*since) > SHUTDOWN_TIME)
            {
                return;
            }
            self.refresh(node);
            if !self.notifying_luns().is_empty() {
                // It may wait for the other node, and the timer must not.
                let controller = self.clone();
                self.runtime.spawn(Box::pin(async move { controller.collect_notifications().await }));
            }
            let interval = if self.is_discovery() { DISCOVERY_INTERVAL } else { limits::POLL_INTERVAL };
            self.runtime.sleep(left.min(interval)).await;
            self.events.pass(left.min(interval));
        }
    }

    /// Property Get (NVMe over Fabrics 1.1 section 3.5).
    pub(crate) fn property(&self, entry: &Entry) -> Result<Reply, Status> {
        let configuration = self.configuration.get();
        let has_drained = self.has_drained();
        let status = match (self.fence.get(), configuration & ENABLE != 0, configuration & SHUT_DOWN != 0) {
            (None, ..) => u32::from(self.is_ready()),
            (_, is_enabled, true) => {
                u32::from(is_enabled || !has_drained)
                    | if has_drained { SHUTDOWN_COMPLETE } else { SHUTDOWN_OCCURRING }
            }
            (_, false, _) => u32::from(!has_drained),
            (_, true, _) => READY | FATAL,
        };
        Ok(Reply::with_result(match (entry.word(11), entry.0[40] & 7) {
            (0x00, 1) => CAPABILITIES,
            (0x08, 0) => VERSION.into(),
            (CONFIGURATION, 0) => configuration.into(),
            (0x1c, 0) => status.into(),
            _ => return Err(Status::INVALID_FIELD),
        }))
    }

    /// Property Set. Returns whether the host has enabled the controller.
    pub(crate) async fn configure(&self, entry: &Entry) -> Result<bool, Status> {
        let value = configuration_of(entry)?;
        let was_enabled = self.configuration.replace(value) & ENABLE != 0;
        if was_enabled != self.is_enabled() {
            self.restart_timer();
        }
        if value & SHUT_DOWN != 0 || was_enabled && value & ENABLE == 0 {
            self.fence().await;
        }
        Ok(!was_enabled && value & ENABLE != 0 && self.is_live())
    }

    fn set_keep_alive(&self, timeout: Duration) {
        let is_limited = self.is_discovery() && (timeout.is_zero() || timeout > limits::DISCOVERY_TIMEOUT);
        self.keep_alive
            .set((if is_limited { limits::DISCOVERY_TIMEOUT } else { timeout }, self.runtime.now()));
    }

    fn restart_timer(&self) {
        self.set_keep_alive(self.keep_alive.get().0);
    }

    fn is_enabled(&self) -> bool {
        self.configuration.get() & ENABLE != 0
    }

    fn is_ready(&self) -> bool {
        self.is_enabled() && (self.is_discovery() || self.session().is_some())
    }

    fn has_drained(&self) -> bool {
        self.fence.get().is_some_and(|(_, drained)| drained.clone().now_or_never().is_some())
    }

    /// The LUNs that have a reservation notification which is not being fetched.
    fn notifying_luns(&self) -> Vec<u16> {
        let Some(session) = self.session().filter(|_| self.is_live()) else { return Vec::new() };
        let mut luns = session.luns_with_attention(|code| events::notification_type(code).is_some());
        luns.retain(|lun| !self.commands.borrow().contains_key(&own_tag(*lun)));
        luns
    }

    /// Fetches the unit attentions that an idle host would never meet.
    async fn collect_notifications(&self) {
        let fetch = |lun| {
            let namespace = io::Namespace::with_tag(self, lun, own_tag(lun));
            async move { drop(namespace.run(Command::new(&TEST_UNIT_READY, 0)).await) }
        };
        join_all(self.notifying_luns().into_iter().map(fetch)).await;
    }

    fn time_left(&self) -> Option<Duration> {
        let (mut timeout, since) = self.keep_alive.get();
        if !self.is_ready() {
            // The host cannot send a Keep Alive.
            timeout = limits::DISABLED_TIMEOUT;
        } else if self.is_starting.get() && !timeout.is_zero() && self.awaited_queues() > 0 {
            // Older versions of Linux send the first one after all queues have connected.
            timeout = timeout.max(limits::QUEUE_TIMEOUT);
        }
        (!timeout.is_zero()).then(|| timeout.saturating_sub(self.runtime.now().since(since)))
    }

    fn refresh(&self, node: &dyn Node<D>) {
        match self.session() {
            Some(session) => self.events.refresh(session, &self.association.host, self.portal_group),
            None if self.is_discovery() => self.events.set_records(node.records(&self.association.host)),
            None => {}
        }
    }
}

/// The value of a Property Set. Only the controller configuration can be written.
fn configuration_of(entry: &Entry) -> Result<u32, Status> {
    ((entry.word(11), entry.0[40] & 7) == (CONFIGURATION, 0))
        .then(|| entry.word(12))
        .ok_or(Status::INVALID_FIELD)
}

/// The tag of the controller's own command for a LUN. No host's command has it.
fn own_tag(lun: u16) -> u64 {
    1 << 32 | u64::from(lun)
}

const TEST_UNIT_READY: [u8; 6] = [0; 6];
/// 1.4.0
const VERSION: u32 = 0x0001_0400;
/// The queue size, contiguous queues, 15 s to become ready, and the NVM command set.
const CAPABILITIES: u64 = (limits::QUEUE_ENTRIES as u64 - 1) | 1 << 16 | 30 << 24 | 1 << 37;
/// The offset of CC, and its fields.
const CONFIGURATION: u32 = 0x14;
const ENABLE: u32 = 1;
const SHUT_DOWN: u32 = 3 << 14;
/// The fields of CSTS.
const READY: u32 = 1;
const FATAL: u32 = 2;
const SHUTDOWN_OCCURRING: u32 = 4;
const SHUTDOWN_COMPLETE: u32 = 8;
/// How long the admin queue outlives the fence. Hosts close their I/O queues first, and then shut the controller down.
const SHUTDOWN_TIME: Duration = Duration::from_secs(5);
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(1);
