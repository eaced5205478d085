//! Asymmetric logical unit access (ALUA, SPC-4 section 5.15): one logical unit that several nodes present and one of
//! them serves.
//!
//! Each node has its own portal group, which is a target port group. The cluster sets each group's state
//! ([`LogicalUnit::set_access_states`]). The unit reports that state, handles commands according to it, and notifies
//! its nexuses of changes.
//!
//! Invariant I23: a node reports its own groups as active/optimized only while it has the device and the right to serve
//! (`AccessState::as_reported`). Otherwise it reports transitioning, even if the state was set to active/optimized.
//!
//! A command that cannot be executed fails according to the state of the group through which it arrived:
//!
//! | state | sense | host behaviour |
//! |---|---|---|
//! | transitioning | NOT READY, 04/0A | Linux retries the command on the path and queries the states again; ESX and MSDSM retry after a pause. None counts the path as failed |
//! | standby | NOT READY, 04/0B | dm-multipath switches to the next path group and keeps the path (a "ghost" for its checker); ESX and MSDSM fail over at once |
//! | unavailable | NOT READY, 04/0C | like standby, but path checkers count the path as down |
//!
//! The table applies to commands that arrive in that state. A command that is in flight during the change gets BUSY,
//! unless its path is standby or unavailable by then.
//!
//! So a node that does not serve reports standby, and its path is usable again as soon as it serves. Most transitions
//! cause none of these errors: a command that needs the device and arrives while its group is transitioning is held
//! until the state settles, for at most [`limits::ANSWER_TIME`]. Otherwise a host that polls the transition only
//! every two seconds (Linux) would lose that much time. It then gets BUSY, unless the transition has outlasted any failover.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::task::{Poll, Waker};

use futures::future::{LocalBoxFuture, select};

use super::cdb::Cdb;
use super::command::{Failure, RETRY_STATUS};
use super::identity::{NexusId, TargetPort};
use super::limits;
use super::logical_unit::LogicalUnit;
use super::mutant::{self, Mutant};
use super::operation::{Kind, Operation};
use super::sense::{AdditionalSense, Sense, SenseKey};
use super::task_set::Task;
use gemel_base::runtime::Instant;
use gemel_volume::device::BlockDevice;

/// Asymmetric access state of a target port group (SPC-4 section 5.15.2), with its wire values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum AccessState {
    ActiveOptimized = 0x0,
    ActiveNonOptimized = 0x1,
    Standby = 0x2,
    Unavailable = 0x3,
    Transitioning = 0xf,
}

/// The state that the cluster assigns to one target port group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupAccess {
    pub portal_group: u16,
    pub state: AccessState,
    /// PREF: whether its node is the volume's home.
    pub preferred: bool,
}

/// The cluster's control over access to a logical unit.
pub trait AccessAuthority {
    /// Whether this node's ports are in the group.
    fn is_local(&self, portal_group: u16) -> bool;

    /// Whether this node has the right to serve, that is, its lease has not expired. Checked for each command and
    /// report.
    fn may_serve(&self) -> bool;

    /// Whether several nodes can serve the unit. If not, its state never changes.
    fn is_movable(&self) -> bool;

    /// Whether hosts may move the unit with SET TARGET PORT GROUPS. Each host knows only its own paths, so two hosts
    /// that have lost different paths would move the unit back and forth forever.
    fn is_moved_by_hosts(&self) -> bool;

    /// Moves the unit to the node of `portal_group`, for a host's SET TARGET PORT GROUPS. Completes when that node
    /// serves and [`LogicalUnit::set_access_states`] has been called with the new states here. The future may be
    /// dropped if the host gives up.
    fn activate(&self, portal_group: u16) -> LocalBoxFuture<'_, Result<(), ActivationFailed>>;
}

/// The unit was not moved, and is still served by the same node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the volume was not moved: {0}")]
pub struct ActivationFailed(pub String);

/// The access authority of a single node.
#[derive(Clone, Copy, Debug, Default)]
pub struct SingleNode;

impl AccessAuthority for SingleNode {
    fn is_local(&self, _: u16) -> bool {
        true
    }

    fn may_serve(&self) -> bool {
        true
    }

    fn is_movable(&self) -> bool {
        false
    }

    fn is_moved_by_hosts(&self) -> bool {
        false
    }

    fn activate(&self, _: u16) -> LocalBoxFuture<'_, Result<(), ActivationFailed>> {
        Box::pin(async { Err(ActivationFailed("there is no other node".into())) })
    }
}

impl AccessState {
    /// Whether ports in this state execute commands.
    pub fn is_active(self) -> bool {
        matches!(self, Self::ActiveOptimized | Self::ActiveNonOptimized)
    }

    /// The state that a node may report for a group that is set to this state. `serves` means that the node has the
    /// device and the right to serve. Without that, its own groups are never active/optimized (I23).
    #[must_use]
    pub(crate) fn as_reported(self, is_local: bool, serves: bool) -> Self {
        let may_say = !is_local || serves || mutant::is(Mutant::OptimizedWithoutRight);
        if self == Self::ActiveOptimized && !may_say { Self::Transitioning } else { self }
    }

    /// The sense data for a command that cannot be executed in this state. If the state is active, it has only just
    /// become so, and the command must be retried.
    pub(super) fn refusal(self) -> Sense {
        let code = match self {
            Self::Standby => AdditionalSense::TARGET_PORT_IN_STANDBY_STATE,
            Self::Unavailable => AdditionalSense::TARGET_PORT_IN_UNAVAILABLE_STATE,
            Self::ActiveOptimized | Self::ActiveNonOptimized | Self::Transitioning => {
                AdditionalSense::ASYMMETRIC_ACCESS_STATE_TRANSITION
            }
        };
        Sense::new(SenseKey::NotReady, code)
    }

    /// Whether a command that needs no device is executed in this state (SPC-4 section 5.15.2).
    ///
    /// Standby also allows the commands that a host needs to set up its disk on the path. It excludes MODE SELECT and
    /// the persistent reserve commands, although SPC-4 lists them, because only the serving node can answer them
    /// correctly.
    pub(super) fn allows(self, kind: Kind) -> bool {
        match kind {
            Kind::Inquiry
            | Kind::ReportLuns
            | Kind::RequestSense
            | Kind::ReportTargetPortGroups
            | Kind::SetTargetPortGroups
            | Kind::ReportSupportedOperationCodes
            | Kind::ReportSupportedTaskManagement => true,
            Kind::ReadCapacity10
            | Kind::ReadCapacity16
            | Kind::ModeSense6
            | Kind::ModeSense10
            | Kind::LogSense
            | Kind::SendDiagnostic => self == Self::Standby,
            _ => false,
        }
    }
}

/// The assigned states of a logical unit's groups, and the commands that wait for a change.
#[derive(Debug, Default)]
pub(super) struct AsymmetricAccess {
    groups: RefCell<Vec<Group>>,
    /// When the states were last set.
    since: Cell<Instant>,
    /// Initiators whose PERSISTENT RESERVE OUT has been rejected since then.
    rejected_initiators: RefCell<BTreeSet<String>>,
    /// SET TARGET PORT GROUPS commands in progress.
    explicit: Cell<usize>,
    /// Held commands, in the order in which they were held.
    held: RefCell<BTreeMap<u64, Waker>>,
    next_held: Cell<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Group {
    pub(super) access: GroupAccess,
    /// The latest state other than transitioning, which is the one that hosts were notified of.
    settled: Option<AccessState>,
    /// STATUS CODE: the cause of the last state change.
    pub(super) status: u8,
}

impl AsymmetricAccess {
    /// The initial state: every group of `ports` is transitioning.
    pub(super) fn transitioning(ports: &[TargetPort]) -> Self {
        let group = |port: &TargetPort| Group {
            access: GroupAccess {
                portal_group: port.portal_group,
                state: AccessState::Transitioning,
                preferred: false,
            },
            settled: None,
            status: NEVER_CHANGED,
        };
        Self { groups: RefCell::new(ports.iter().map(group).collect()), ..Self::default() }
    }

    /// The assigned state of a group.
    pub(super) fn group(&self, portal_group: u16) -> Group {
        let groups = self.groups.borrow();
        let found = groups.iter().find(|group| group.access.portal_group == portal_group);
        found.copied().unwrap_or(Group {
            access: GroupAccess { portal_group, state: AccessState::Unavailable, preferred: false },
            settled: None,
            status: NEVER_CHANGED,
        })
    }

    /// Stores the new states, and returns whether hosts must be notified.
    fn replace(&self, assigned: &[GroupAccess]) -> bool {
        let cause = if self.explicit.get() > 0 { CHANGED_EXPLICITLY } else { CHANGED_IMPLICITLY };
        let mut has_changed_state = false;
        let groups = assigned.iter().map(|access| {
            let Group { mut settled, mut status, .. } = self.group(access.portal_group);
            if access.state != AccessState::Transitioning && settled != Some(access.state) {
                has_changed_state = true;
                status = if settled.is_some() { cause } else { NEVER_CHANGED };
                settled = Some(access.state);
            }
            Group { access: *access, settled, status }
        });
        let groups: Vec<_> = groups.collect();
        *self.groups.borrow_mut() = groups;
        has_changed_state
    }

    /// Wakes the held commands so that they check the state again.
    pub(super) fn wake(&self) {
        for waker in self.held.take().into_values() {
            waker.wake();
        }
    }

    fn begin_hold(&self) -> Hold<'_> {
        let number = self.next_held.get();
        self.next_held.set(number + 1);
        Hold { access: self, number }
    }

    /// Marks SET TARGET PORT GROUPS as in progress until the returned guard is dropped.
    pub(super) fn begin_explicit(&self) -> ExplicitChange<'_> {
        self.explicit.set(self.explicit.get() + 1);
        ExplicitChange(&self.explicit)
    }
}

/// A held command. Dropping it removes its waker.
struct Hold<'a> {
    access: &'a AsymmetricAccess,
    number: u64,
}

impl Hold<'_> {
    fn register(&self, waker: &Waker) {
        self.access.held.borrow_mut().insert(self.number, waker.clone());
    }
}

impl Drop for Hold<'_> {
    fn drop(&mut self) {
        self.access.held.borrow_mut().remove(&self.number);
    }
}

/// A SET TARGET PORT GROUPS in progress.
pub(super) struct ExplicitChange<'a>(&'a Cell<usize>);

impl Drop for ExplicitChange<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// Sets the check whether this node may have missed changes of the unit, such as a new size. Without one, it has not.
    pub fn set_outdated_check(&self, check: impl Fn() -> bool + 'static) {
        self.outdated_check.replace(Some(Box::new(check)));
    }

    /// Whether this node serves the unit, or is in contact with the cluster and with the node that does.
    pub fn is_up_to_date(&self) -> bool {
        self.serves() || self.is_forwarding() && !self.may_be_outdated()
    }

    /// Sets the state of each target port group, including those of other nodes. A group that is left out is
    /// unavailable. All nexuses get a unit attention when a state changes (SPC-4 section 5.15.2), but not when a
    /// transition starts: a host could only query again, and would miss the end.
    ///
    /// Attach the device to the new serving node before this call. Set the old serving node to transitioning or standby
    /// before detaching its device. In between, a node reports transitioning on its own.
    pub fn set_access_states(&self, groups: &[GroupAccess]) {
        if self.asymmetric_access.replace(groups) {
            // The other node notifies its own sessions.
            self.attention_to_own(AdditionalSense::ASYMMETRIC_ACCESS_STATE_CHANGED);
        }
        self.asymmetric_access.since.set(self.services.runtime.now());
        self.asymmetric_access.rejected_initiators.take();
        self.asymmetric_access.wake();
    }

    /// Lets held commands start if they now can. The right to serve can return without a state change.
    pub fn look_again(&self) {
        self.asymmetric_access.wake();
    }

    /// The state of a target port group as this node reports it now.
    pub fn access_state(&self, portal_group: u16) -> AccessState {
        let assigned = self.asymmetric_access.group(portal_group).access.state;
        assigned.as_reported(self.services.access.is_local(portal_group), self.serves())
    }

    /// Whether this node serves the unit: it has the device and the right to serve.
    pub fn serves(&self) -> bool {
        self.has_device() && self.services.access.may_serve()
    }

    fn may_be_outdated(&self) -> bool {
        self.outdated_check.borrow().as_ref().is_some_and(|check| check())
    }

    /// Rejects a command that cannot currently be executed through its port or on this node.
    pub(super) fn check_access(&self, nexus: NexusId, kind: Kind) -> Result<(), Failure> {
        if self.is_forwarded(nexus) {
            // The forwarding node has already checked the state of its port.
            return if self.serves() { Ok(()) } else { Err(Failure::Status(RETRY_STATUS)) };
        }
        let TargetPort { portal_group, .. } = self.target_port(nexus);
        let state = self.asymmetric_access.group(portal_group).access.state;
        if state.is_active() && self.serves() {
            return Ok(());
        }
        let reported = self.access_state(portal_group);
        // Standby would report the size and the write protection.
        let allowing = if self.may_be_outdated() { AccessState::Unavailable } else { reported };
        if allowing.allows(kind) {
            return Ok(());
        }
        if kind == Kind::PersistentReserveOut {
            let mut rejected_initiators = self.asymmetric_access.rejected_initiators.borrow_mut();
            if rejected_initiators.len() < limits::REGISTRATIONS {
                rejected_initiators.extend(self.with_nexus(nexus, |nexus| nexus.initiator.name.clone()));
            }
        }
        Err(reported.refusal().into())
    }

    /// Initiators that are registered, or tried to register, while this node has long been unable to execute or forward
    /// commands. Microsoft's clusters register on every path that has not failed and give up if one refuses, so they
    /// work only once this node's paths are gone.
    pub fn stranded_registrants(&self) -> BTreeSet<String> {
        let access = &self.asymmetric_access;
        let mut ports = self.identity().target_ports.iter().map(|port| port.portal_group);
        let own = ports.find(|group| self.services.access.is_local(*group));
        let is_standby = own.is_some_and(|group| self.access_state(group) == AccessState::Standby);
        if !is_standby || self.services.runtime.now().since(access.since.get()) < limits::STRANDED_AFTER {
            return BTreeSet::new();
        }
        let reservations = self.reservations.persistent();
        let registered =
            reservations.registrations().map(|(registrant, _)| registrant.initiator.name.clone());
        registered.chain(access.rejected_initiators.borrow().iter().cloned()).collect()
    }

    /// The sense data that a command which needs the device would get from its port's state; `None` if the port is
    /// active.
    pub(super) fn access_sense(&self, nexus: NexusId) -> Option<Sense> {
        match self.check_access(nexus, Kind::TestUnitReady) {
            Err(Failure::Check(sense)) => Some(sense),
            _ => None,
        }
    }

    /// Whether to hold a command that would be rejected now, and probably not in a moment.
    pub(super) fn is_held(&self, nexus: NexusId, cdb: &Cdb) -> bool {
        self.awaits_settling(cdb) || self.awaits_transition(nexus, cdb)
    }

    /// This includes TEST UNIT READY, because older path checkers treat 04/0A as a dead path.
    fn awaits_transition(&self, nexus: NexusId, cdb: &Cdb) -> bool {
        let state = self.access_state(self.target_port(nexus).portal_group);
        state == AccessState::Transitioning
            && self.is_attached(nexus)
            && !self.is_forwarded(nexus)
            && Operation::find(cdb).is_ok_and(|operation| !state.allows(operation.kind))
    }

    /// Waits until the command is no longer held, its time is over, or it is aborted. The task has not started, so neither a
    /// drain nor a device detach waits for it. Returns false if the host should simply retry.
    pub(super) async fn hold(&self, task: &Task, cdb: &Cdb) -> bool {
        let hold = self.asymmetric_access.begin_hold();
        let settled = std::future::poll_fn(|context| {
            if !self.is_held(task.nexus(), cdb) {
                return Poll::Ready(());
            }
            hold.register(context.waker());
            Poll::Pending
        });
        let (aborted, runtime) = (pin!(task.aborted()), &self.services.runtime);
        select(settled, select(runtime.sleep(self.time_left(task)), aborted)).await;
        let is_young =
            runtime.now().since(self.asymmetric_access.since.get()) < 2 * self.services.node.answer_time();
        !(is_young && self.is_held(task.nexus(), cdb))
    }
}

/// STATUS CODE of a target port group (SPC-4 section 6.37).
const NEVER_CHANGED: u8 = 0;
const CHANGED_EXPLICITLY: u8 = 1;
const CHANGED_IMPLICITLY: u8 = 2;

#[cfg(test)]
pub(super) mod tests;
