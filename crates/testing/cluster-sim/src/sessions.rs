//! A node's side of a host's session: it executes and aborts commands, and tells the oracle when they have ended.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};

use super::oracle::Operation;
use super::room::Incarnation;
use super::unit::Device;
use super::{micros, nvme, transport};
use gemel_base::runtime::Runtime;
use gemel_base::signal::Signal;
use gemel_base::units::VolumeId;
use gemel_scsi::command::{Command, Response, Status};
use gemel_scsi::forward::Management;
use gemel_scsi::session::{self, Inventory, Presence};
use gemel_scsi::target::lun_field;
use gemel_scsi::task_set::TaskAttribute;

/// A session of a host with a node.
pub(super) struct Session {
    pub incarnation: Rc<Incarnation>,
    pub units: Rc<session::Session<Device>>,
    pub controller: Option<nvme::Controller>,
    pub collecting: transport::Collecting,
    pub luns: Luns,
    /// The commands that the removal of their LUN has ended.
    pub removed: RefCell<BTreeSet<u64>>,
    /// The host has abandoned the session.
    pub is_left: Cell<bool>,
    pub left: Signal,
    /// The node has sent a response.
    pub sent: Signal,
    /// With their LUNs.
    pub open: RefCell<BTreeMap<u64, (u16, Rc<Operation>)>>,
    /// The node has noticed that.
    pub is_noticed: Cell<bool>,
    /// The node has acknowledged the end of the session.
    pub is_over: Cell<bool>,
    pub over: Signal,
}

/// The LUNs of a session.
#[derive(Clone)]
pub(super) struct Luns {
    pub incarnation: Weak<Incarnation>,
    /// `None` while the LUN is removed.
    pub volumes: Rc<RefCell<Vec<Option<VolumeId>>>>,
}

impl Inventory<Device> for Luns {
    fn luns(&self) -> Vec<u16> {
        (0..).zip(&*self.volumes.borrow()).filter_map(|(lun, volume)| volume.map(|_| lun)).collect()
    }

    fn find(&self, lun: u16) -> Presence<Device> {
        let Some(volume) = self.volumes.borrow()[usize::from(lun)] else { return Presence::Missing };
        let data = self.incarnation.upgrade().and_then(|incarnation| incarnation.data());
        let unit = data.and_then(|data| Some(data.luns.borrow().get(&volume)?.unit.clone()));
        unit.map_or(Presence::Offline, |unit| Presence::Online(volume, unit))
    }

    fn open_path(&self) -> bool {
        true
    }

    fn close_path(&self) {}
}

impl Session {
    fn delay(&self) -> Duration {
        micros(10 + self.incarnation.cluster.random.below(60))
    }

    pub(super) fn submit(
        self: Rc<Self>,
        lun: u16,
        operation: &Rc<Operation>,
        command: Command,
    ) -> oneshot::Receiver<Response> {
        let (sender, answer) = oneshot::channel();
        let operation = operation.clone();
        self.open.borrow_mut().insert(operation.number, (lun, operation.clone()));
        let world = self.incarnation.world.clone();
        world.spawn(Box::pin(async move {
            self.incarnation.world.sleep(self.delay()).await;
            operation.has_arrived.set(true);
            operation.is_answered.set(false);
            let execution = pin!(self.execute(lun, &operation, command));
            let watch = pin!(self.incarnation.watch_answer_time(&operation));
            let Either::Left((response, _)) = select(execution, watch).await else { return };
            operation.is_answered.set(true);
            if response.as_ref().is_some_and(|response| response.status == Status::Busy)
                && !operation.is_in_doubt.get()
            {
                self.incarnation.cluster.oracle.rule_out(&operation);
            }
            self.sent.notify();
            self.incarnation.world.sleep(self.delay()).await;
            self.open.borrow_mut().remove(&operation.number);
            let is_removed = self.removed.borrow_mut().remove(&operation.number);
            if let Some(response) = response.filter(|_| !is_removed) {
                // The host may have stopped waiting.
                let _ = sender.send(response);
            }
        }));
        answer
    }

    async fn execute(&self, lun: u16, operation: &Rc<Operation>, command: Command) -> Option<Response> {
        let oracle = &self.incarnation.cluster.oracle;
        let random = &self.incarnation.cluster.random;
        if let Some(controller) = &self.controller {
            let execution =
                controller.execute((lun, operation.number), command, (&self.incarnation, &self.collecting));
            return oracle.execute(vec![operation.clone()], execution).await;
        }
        let attribute = match random.below(60) {
            0 => TaskAttribute::Ordered,
            1 => TaskAttribute::HeadOfQueue,
            _ => TaskAttribute::Simple,
        };
        let task = match self.units.admit(lun_field(lun), operation.number, attribute, &command) {
            Ok(task) => task,
            Err(response) => return Some(response),
        };
        // The command's data is still in transit.
        if random.below(8) == 0 {
            self.incarnation.world.sleep(micros(random.below(500))).await;
        }
        let execution = transport::execute(task, command, (&self.incarnation, &self.collecting));
        oracle.execute(vec![operation.clone()], execution).await
    }

    /// Sends the host bytes to acknowledge, as the data plane does, until the host has closed the connection.
    pub(super) async fn answer_probes(self: Rc<Self>) {
        let (probe, world) = (self.units.probe(), &self.incarnation.world);
        probe.add_transport(poll_fn(|context| Poll::Ready(context.waker().clone())).await);
        while !self.is_left.get() {
            let is_awaited = |_: &mut Context<'_>| match probe.pending() {
                Some(request) if request.is_awaited => Poll::Ready(()),
                _ => Poll::Pending,
            };
            select(poll_fn(is_awaited), select(self.sent.wait(), self.left.wait())).await;
            let Some(request) = probe.pending() else { continue };
            world.sleep(self.delay()).await;
            if !self.is_left.get() {
                world.sleep(self.delay()).await;
                self.incarnation.cluster.count_event("probes answered");
                probe.confirm(request.generation);
            }
        }
    }

    /// Sends ABORT TASK. The receiver completes when the node has responded.
    pub(super) fn abort(self: Rc<Self>, lun: u16, operation: &Rc<Operation>) -> oneshot::Receiver<()> {
        let (sender, answer) = oneshot::channel();
        let operation = operation.clone();
        let world = self.incarnation.world.clone();
        world.spawn(Box::pin(async move {
            self.incarnation.world.sleep(self.delay()).await;
            while !operation.has_arrived.get() {
                self.incarnation.world.sleep(micros(20)).await;
            }
            let is_aborted = match &self.controller {
                Some(controller) => controller.abort(operation.number).await,
                None => match self.units.manage(lun_field(lun), Management::AbortTask(operation.number)) {
                    Some(aborted) => aborted.await,
                    None => false,
                },
            };
            if !is_aborted {
                return;
            }
            self.incarnation.cluster.acknowledge_end(&operation);
            let _ = sender.send(());
        }));
        answer
    }

    /// Removes a LUN as `access deny` does, and maps it again once the node has confirmed the removal.
    pub(super) fn remove_for_a_moment(self: &Rc<Self>, lun: u16) {
        let session = self.clone();
        self.incarnation.world.spawn(Box::pin(async move {
            let slot =
                |volume| std::mem::replace(&mut session.luns.volumes.borrow_mut()[usize::from(lun)], volume);
            let Some(volume) = slot(None).filter(|_| !session.is_left.get()) else { return };
            let open = session.open.borrow().clone().into_values();
            let arrived: Vec<_> =
                open.filter(|(of, operation)| *of == lun && operation.has_arrived.get()).collect();
            session.removed.borrow_mut().extend(arrived.iter().map(|(_, operation)| operation.number));
            for drain in session.units.drop_stale_paths(|_| true) {
                drain.wait().await;
            }
            session.incarnation.cluster.count_event("LUNs removed");
            arrived.iter().for_each(|(_, operation)| session.incarnation.cluster.acknowledge_end(operation));
            slot(Some(volume));
            session.units.luns_changed();
        }));
    }

    pub(super) fn acknowledge_end(&self) {
        for (_, operation) in
            self.open.borrow().values().filter(|(_, operation)| !operation.is_in_doubt.get())
        {
            self.incarnation.cluster.acknowledge_end(operation);
        }
    }

    /// Abandons the session. The node notices after a delay and ends the session's commands.
    pub(super) fn leave(self: &Rc<Self>) {
        if self.is_left.replace(true) {
            return;
        }
        self.left.notify();
        let session = self.clone();
        self.incarnation.world.spawn(Box::pin(async move {
            // The host's reset may be lost, and the node then notices only when it sends.
            let cluster = &session.incarnation.cluster;
            let is_late = cluster.has_faults.get() && cluster.random.below(4) == 0;
            session.incarnation.world.sleep(session.delay() * if is_late { 100 } else { 1 }).await;
            match session.controller.as_ref().map(nvme::Controller::close) {
                Some(closed) => {
                    session.is_noticed.set(true);
                    session.over.notify();
                    closed.await;
                }
                None => session.units.close().await,
            }
            session.acknowledge_end();
            session.is_over.set(true);
            session.over.notify();
        }));
    }
}
