//! The logical unit's part in forwarding: it sends commands to the serving node, or hosts the forwarding node's
//! nexuses.

use std::pin::pin;
use std::rc::Rc;

use futures::FutureExt;
use futures::future::{Either, LocalBoxFuture, select};

use super::forwarder::ForwardingUnit;
use super::{ForwardPath, Forwarded, ForwardedCommand, Management};
use crate::command::{Command, RETRY_STATUS, Response, Status};
use crate::identity::{Nexus, NexusId};
use crate::logical_unit::LogicalUnit;
use crate::mutant::{self, Mutant};
use crate::nexuses::AttentionWatch;
use crate::operation::{Access, Kind, Operation};
use crate::probe::{Generation, HostProbe, ProbeRequest};
use crate::reservation::PersistedReservations;
use crate::reservation::state::PersistentState;
use crate::sense::AdditionalSense;
use crate::task_set::{Abort, Task};
use gemel_volume::device::BlockDevice;

/// The serving node's side.
impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// Attaches the nexus of a session on another node, with the unit attentions that were pending there. It gets no
    /// further unit attention, because it is already logged in to this same logical unit. `watch` is called with the
    /// pending conditions on each change of its queue, and `relay` with each probe.
    pub(crate) fn attach_forwarded(
        &self,
        nexus: Nexus,
        (pending, watch): (&[AdditionalSense], AttentionWatch),
        (probe, relay): (Option<HostProbe>, Box<dyn Fn(ProbeRequest)>),
    ) -> NexusId {
        let id = self.attach_nexus(nexus, None, probe, Some(relay));
        self.take_attentions(id);
        for code in pending {
            self.attention(id, *code);
        }
        self.watch_attentions(id, watch);
        if let Some(own) = self.twins_of(id).pop() {
            self.set_twin(id, own);
        }
        id
    }

    /// Takes all pending unit attentions of a nexus, oldest first, to hand them to the node that takes the nexus over.
    pub(crate) fn take_attentions(&self, nexus: NexusId) -> Vec<AdditionalSense> {
        std::iter::from_fn(|| self.take_attention(nexus)).map(|sense| sense.code).collect()
    }

    /// The persistent reservations in force.
    pub(crate) fn reservations_in_force(&self) -> PersistedReservations {
        PersistedReservations::from(&*self.reservations.persistent())
    }

    /// Starts a task management function on the local tasks. The future waits for its drain, and yields false if a
    /// task is in doubt.
    pub(crate) fn manage_here(&self, nexus: NexusId, function: Management) -> LocalBoxFuture<'static, bool> {
        let drain = match function {
            // An unknown task has already ended.
            Management::AbortTask(tag) => self.tasks.abort_task(nexus, tag),
            Management::AbortTaskSet => Some(self.tasks.abort_nexus(nexus)),
            Management::ClearTaskSet => Some(self.clear_task_set(nexus)),
            Management::Reset => Some(self.reset(Some(nexus))),
        };
        Box::pin(async move {
            match drain {
                Some(drain) => drain.wait_here().await,
                None => true,
            }
        })
    }
}

/// The forwarding node's side.
impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// Starts a task management function immediately, here and on the serving node. Yields false if it could not be
    /// done on both.
    pub fn manage(&self, nexus: NexusId, function: Management) -> LocalBoxFuture<'static, bool> {
        let Some(path) = self.forwarding() else { return self.manage_here(nexus, function) };
        if matches!(function, Management::ClearTaskSet | Management::Reset) {
            self.revoke_permits(|other| other != nexus);
        }
        // Only abort tasks here. The serving node resets the unit and notifies the nexuses, which must not happen
        // twice.
        let own = match function {
            Management::AbortTask(tag) => self.tasks.abort_task(nexus, tag),
            Management::AbortTaskSet => Some(self.tasks.abort_nexus(nexus)),
            Management::ClearTaskSet => Some(self.tasks.abort_all(Some(nexus)).0),
            Management::Reset => Some(self.tasks.reset(Some(nexus))),
        };
        let passed_on = path.manage(nexus, function);
        Box::pin(async move {
            let is_done = passed_on.await;
            if let Some(own) = own
                && !own.wait_here().await
            {
                return false;
            }
            // If the function was not done, the requester's own tasks have still ended.
            is_done || matches!(function, Management::AbortTask(_) | Management::AbortTaskSet)
        })
    }

    /// Whether commands are forwarded: another node serves the unit, and can be reached.
    pub fn is_forwarding(&self) -> bool {
        self.forwarding().is_some()
    }

    /// The path to the serving node, while commands are forwarded.
    pub(crate) fn forwarding(&self) -> Option<Rc<dyn ForwardPath>> {
        self.forwarding.borrow().clone()
    }

    /// The path on which to forward a command; `None` if it is executed or rejected locally.
    pub(crate) fn forward_path_for(&self, task: &Task, command: &Command) -> Option<Rc<dyn ForwardPath>> {
        let path = self.forwarding()?;
        // A forwarded command is never forwarded again.
        if self.is_forwarded(task.nexus()) && !mutant::is(Mutant::ForwardedAgain) {
            return None;
        }
        let kind = Operation::find(&command.cdb).ok().map(|operation| operation.kind);
        let is_own = matches!(kind, Some(Kind::Inquiry | Kind::ReportLuns | Kind::ReportTargetPortGroups))
            || kind.is_some_and(|kind| self.is_forbidden(task.nexus(), kind));
        let is_over = task.is_aborted() || !self.is_attached(task.nexus());
        (!is_own && !is_over && !self.has_attention(task.nexus())).then_some(path)
    }

    /// Executes a command on the serving node. Returns `None` if it may be executed elsewhere instead.
    pub(crate) async fn forward(
        &self,
        path: Rc<dyn ForwardPath>,
        task: &Task,
        command: &Command,
    ) -> Option<Option<Response>> {
        let operation = Operation::find(&command.cdb).ok();
        let is_harmless = command.data_out.is_empty()
            && operation
                .is_some_and(|found| matches!(found.access, Access::Read | Access::Query | Access::Always));
        let forwarded = ForwardedCommand {
            tag: task.tag(),
            attribute: task.attribute(),
            cdb: command.cdb,
            expected_in: u32::try_from(command.expected_in).unwrap_or(u32::MAX),
            data_out: command.data_out.clone(),
        };
        let nexus = task.nexus();
        let ended = path.execute(nexus, forwarded, is_harmless).await;
        let response = match ended {
            Forwarded::Answered(response) => response,
            Forwarded::NotBegun => return None,
            Forwarded::Lost if mutant::is(Mutant::LostIsGood) => Some(Response::of(Status::Good)),
            Forwarded::Lost => Some(Response::of(RETRY_STATUS)),
            Forwarded::InDoubt => {
                if path.is_in_doubt() {
                    task.set_in_doubt();
                }
                // Even if it was aborted: silence would tell the host that it has no effect.
                return Some(Response::from_outcome(
                    Err(self.refusal(nexus)),
                    0,
                    self.mode_pages.borrow().descriptor_sense(),
                ));
            }
            Forwarded::Full => Some(Response::of(Status::TaskSetFull)),
            Forwarded::Closed => None,
        };
        let is_move = operation.is_some_and(|found| found.kind == Kind::SetTargetPortGroups);
        if is_move && response.as_ref().is_some_and(|response| response.status == Status::Good) {
            // The requester gets no unit attention (SPC-4 section 5.15.2).
            self.clear_attention(nexus, AdditionalSense::ASYMMETRIC_ACCESS_STATE_CHANGED);
        }
        Some(match task.abort() {
            Some(Abort::Silent) => None,
            Some(Abort::Reported) => Some(Response::of(Status::TaskAborted)),
            None => response,
        })
    }
}

impl<D: BlockDevice + 'static> ForwardingUnit for LogicalUnit<D> {
    fn is_served_here(&self) -> bool {
        self.has_device()
    }

    fn begin_forwarding(&self, path: Rc<dyn ForwardPath>, reservations: &PersistedReservations) {
        assert!(!self.has_device(), "a unit with a device must not forward");
        // Earlier changes were already reported to the affected nexuses, by the former serving node or when learned
        // here.
        if let Err(error) = self.learn_reservations(reservations) {
            tracing::error!(volume = self.identity().volume, %error, "cannot use the serving node's reservations");
        }
        for (id, nexus) in self.own_nexuses() {
            path.attach(id, nexus, self.take_attentions(id));
        }
        *self.forwarding.borrow_mut() = Some(path);
    }

    fn end_forwarding(&self) {
        self.forwarding.take();
    }

    fn end_doubts(&self) {
        self.tasks.end_doubts();
    }

    fn probe_host(&self, nexus: NexusId, is_awaited: bool, confirm: Box<dyn FnOnce()>) {
        let Some(path) = self.host_path(nexus) else { return };
        let Some(probe) = path.probe.clone() else { return confirm() };
        let (before, timeout) =
            (Generation::current(), self.services.runtime.sleep(self.services.node.answer_time()));
        probe.request(is_awaited);
        self.services.runtime.spawn(Box::pin(async move {
            if let Either::Left(_) = select(pin!(probe.confirmed_after(before)), timeout).await {
                confirm();
            }
        }));
    }

    fn after_answer_time(&self, act: Box<dyn FnOnce()>) {
        let timeout = self.services.runtime.sleep(self.services.node.answer_time());
        self.services.runtime.spawn(Box::pin(timeout.map(|()| act())));
    }

    fn abort_backlog(&self, nexus: NexusId) {
        self.revoke_permits(|id| id == nexus);
    }

    fn adopt_attentions(&self, nexus: NexusId, pending: &[AdditionalSense]) {
        let own = self.take_attentions(nexus);
        pending.iter().chain(&own).for_each(|code| self.attention(nexus, *code));
    }

    fn follow_reservations(&self, reservations: &PersistedReservations) {
        match PersistentState::try_from(reservations) {
            Ok(state) => drop(self.reservations.replace(state)),
            Err(error) => {
                tracing::error!(volume = self.identity().volume, %error, "cannot use the serving node's reservations");
            }
        }
    }
}
