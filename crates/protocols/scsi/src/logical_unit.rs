//! The logical unit: one volume as its initiators see it.
//!
//! The transport admits a [`Task`] when a command arrives, collects its data-out, and executes it. The task waits until
//! its attribute allows it to start, and the execution module then checks and dispatches it.
//!
//! Invariant I16: every operation that ends a nexus or its tasks ([`LogicalUnit::detach`], aborts, resets, PREEMPT AND
//! ABORT) returns a [`Drain`]. Once that has completed, those tasks can have no further effect. Only then does the
//! transport respond to the task management function or reinstate the session.
//!
//! Every node presents the unit, and one serves it. Its device is attached and detached (the `serving` module), and
//! [`super::asymmetric_access`] determines its responses in between.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::future::{Either, select};

use super::asymmetric_access::{AccessAuthority, AccessState, AsymmetricAccess, GroupAccess};
use super::chunk_semaphore::ChunkSemaphore;
use super::command::{Command, Failure, Outcome, RETRY_STATUS, Reply, Response, Status, total_length};
use super::copy::{COPY_MANAGER, CopyResolver};
use super::copy_results::{CopyResult, Results};
use super::copy_tokens::Tokens;
use super::deadline::Deadlines;
use super::execution::Context;
use super::fence::Fence;
use super::forward::ForwardPath;
use super::identity::{Identity, NexusId, TargetPort};
use super::limits;
use super::mode_page::ModePages;
use super::mutant::{self, Mutant};
use super::nexuses::Nexuses;
use super::rate_limit::{self, RateLimiter};
use super::reservation::store::RestoreError;
use super::reservation::{PersistedReservations, ReservationStore, Reservations};
use super::sanitize::Sanitizer;
use super::sense::{AdditionalSense, Sense, SenseKey};
use super::space::{PoolSpace, SpaceWatch};
use super::suspension::Suspension;
use super::task_set::{Abort, Drain, Task, TaskAttribute, TaskSet};
use super::write_access::WriteAccess;
use gemel_base::runtime::RuntimeHandle;
use gemel_volume::device::{BlockDevice, DeviceGeometry};

/// A logical unit over a block device.
pub struct LogicalUnit<D> {
    identity: Identity,
    /// The current target name, which replaces that of `identity`.
    pub(super) target_name: RefCell<String>,
    pub(super) device: RefCell<Option<Rc<D>>>,
    /// The size of the last attached device, or the one given to [`LogicalUnit::set_geometry`].
    pub(super) geometry: Cell<DeviceGeometry>,
    pub(super) services: Services<D>,
    pub(super) nexuses: Nexuses,
    pub(super) write_access: RefCell<WriteAccess>,
    pub(super) suspension: Suspension,
    pub(super) outdated_check: RefCell<Option<Box<dyn Fn() -> bool>>>,
    pub(super) mode_pages: RefCell<ModePages>,
    pub(super) tasks: TaskSet,
    pub(super) fence: Fence,
    pub(super) deadlines: Deadlines,
    pub(super) reservations: Reservations,
    pub(super) sanitizer: Sanitizer,
    pub(super) space_watch: SpaceWatch,
    pub(super) copy_results: RefCell<Results<CopyResult>>,
    pub(super) tokens: Tokens<D>,
    pub(super) asymmetric_access: AsymmetricAccess,
    rate_limiter: RateLimiter,
    /// The path to the serving node, while commands are forwarded.
    pub(super) forwarding: RefCell<Option<Rc<dyn ForwardPath>>>,
    this: Weak<Self>,
}

/// The services that a logical unit needs besides its device.
pub struct Services<D> {
    /// Timers and background tasks.
    pub runtime: RuntimeHandle,
    /// Where persistent reservations are kept.
    pub reservations: Rc<dyn ReservationStore>,
    /// Other logical units that copies may reach.
    pub copies: Rc<dyn CopyResolver<D>>,
    /// Reports the available space.
    pub space: Rc<dyn PoolSpace>,
    /// Decides whether this node may serve the unit, and moves it.
    pub access: Rc<dyn AccessAuthority>,
    /// The chunk semaphore, shared by all units of the node.
    pub chunks: ChunkSemaphore,
    pub node: Rc<dyn NodeState>,
}

/// What a logical unit needs to know of its node. `()` is a node whose disks never hang, and that knows no hosts.
pub trait NodeState {
    /// The host that an initiator belongs to. All its initiators are paths of that host.
    fn host_of(&self, _initiator: &str) -> Option<String> {
        None
    }

    /// Whether requests wait for a disk that completes nothing.
    fn is_store_stuck(&self) -> bool {
        false
    }

    /// See [`limits::ANSWER_TIME`].
    fn answer_time(&self) -> Duration {
        limits::ANSWER_TIME
    }
}

impl NodeState for () {}

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// Creates the logical unit of `device`, served here through all its ports. `saved` has the persistent
    /// reservations, either unchanged after a failover or as [`PersistedReservations::after_power_loss`] leaves them.
    ///
    /// # Errors
    /// If the saved reservations are unusable. Serving without them would break their guarantee.
    pub fn new(
        identity: Identity,
        device: D,
        services: Services<D>,
        saved: &PersistedReservations,
    ) -> Result<Rc<Self>, RestoreError> {
        let unit = Self::without_device(identity, device.geometry(), services);
        unit.attach_device(device, saved)?;
        let active = |port: &TargetPort| GroupAccess {
            portal_group: port.portal_group,
            state: AccessState::ActiveOptimized,
            preferred: false,
        };
        unit.set_access_states(&unit.identity.target_ports.iter().map(active).collect::<Vec<_>>());
        Ok(unit)
    }

    /// Creates a logical unit of size `geometry` that this node presents but does not serve yet. It is transitioning
    /// until [`LogicalUnit::set_access_states`] is called.
    pub fn without_device(identity: Identity, geometry: DeviceGeometry, services: Services<D>) -> Rc<Self> {
        assert!(!identity.target_ports.is_empty(), "a logical unit without a port");
        let asymmetric_access = AsymmetricAccess::transitioning(&identity.target_ports);
        Rc::new_cyclic(|this| Self {
            target_name: RefCell::new(identity.target_name.clone()),
            identity,
            device: RefCell::default(),
            geometry: Cell::new(geometry),
            services,
            nexuses: Nexuses::default(),
            write_access: RefCell::default(),
            suspension: Suspension::default(),
            outdated_check: RefCell::default(),
            mode_pages: RefCell::default(),
            tasks: TaskSet::default(),
            fence: Fence::default(),
            deadlines: Deadlines::default(),
            reservations: Reservations::default(),
            sanitizer: Sanitizer::default(),
            space_watch: SpaceWatch::default(),
            copy_results: RefCell::default(),
            tokens: Tokens::default(),
            asymmetric_access,
            rate_limiter: RateLimiter::default(),
            forwarding: RefCell::default(),
            this: this.clone(),
        })
    }

    /// Admits a task when its command arrives. `tag` identifies the task within its nexus, for ABORT TASK.
    ///
    /// # Errors
    /// The response to send if the task set is full or being reset.
    pub fn admit(&self, nexus: NexusId, tag: u64, attribute: TaskAttribute) -> Result<Task, Response> {
        self.watch_deadlines();
        self.tasks.admit(nexus, tag, attribute).map_err(|refusal| Response::of(refusal.status()))
    }

    /// Executes a task whose data-out is complete. Returns `None` if the task was aborted and no response is due. Poll
    /// the future to completion: nothing waits for the device requests of a dropped execution.
    pub async fn execute(&self, task: Task, command: Command) -> Option<Response> {
        let mut is_counted = false;
        for _ in 0..=limits::FORWARD_ATTEMPTS {
            // Boxed: rare.
            if self.is_held(task.nexus(), &command.cdb) && !Box::pin(self.hold(&task, &command.cdb)).await {
                return self.respond(&Context::new(&task), Err(Failure::NotServing));
            }
            if self.is_suspended() {
                Box::pin(self.wait_for_resumption(&task, &command.cdb)).await;
            }
            if task.may_start() {
                task.set_executing();
            } else if !Box::pin(self.wait_for_turn(&task, &command.cdb)).await {
                return self.respond(&Context::new(&task), Err(Failure::NotServing));
            }
            let Some(path) = self.forward_path_for(&task, &command) else {
                if is_counted || !self.rate_limiter.is_on() || self.try_count(&task, &command) {
                    break;
                }
                if !Box::pin(self.wait_for_limits(&task, &command)).await {
                    return self.respond(&Context::new(&task), Err(Failure::Status(RETRY_STATUS)));
                }
                // Another node may be serving by now.
                is_counted = true;
                continue;
            };
            if let Some(response) = Box::pin(self.forward(path, &task, &command)).await {
                return response;
            }
        }
        let context = Context::new(&task);
        let outcome = self.run(&context, command).await;
        self.respond(&context, outcome)
    }

    /// The response to a command that was executed here.
    pub(super) fn respond(&self, context: &Context<'_>, outcome: Outcome) -> Option<Response> {
        let task = context.task;
        let outcome = outcome.map_err(|failure| match failure {
            // Whatever the error, the host must retry a task whose device was detached.
            _ if task.is_withdrawn() => self.refusal(task.nexus()),
            Failure::NotServing => self.refusal(task.nexus()),
            other => other,
        });
        let is_good = mutant::is(Mutant::WithdrawnIsGood) && task.is_withdrawn();
        let outcome = if is_good { Ok(Reply::good()) } else { outcome };
        match task.abort() {
            Some(Abort::Silent) => None,
            Some(Abort::Reported) => Some(Response::of(Status::TaskAborted)),
            None => {
                let descriptor_format = self.mode_pages.borrow().descriptor_sense();
                Response::from_outcome(outcome, context.wanted(), descriptor_format)
            }
        }
    }

    /// Charges a command against the rate limits, if they count it. Returns false if it must wait.
    fn try_count(&self, task: &Task, command: &Command) -> bool {
        let (now, bytes) = (self.services.runtime.now(), counted_bytes(command));
        let class = rate_limit::class(&command.cdb, bytes);
        task.is_aborted() || class.is_none_or(|class| self.rate_limiter.try_take(now, class, bytes))
    }

    /// Waits until a command is charged or aborted. Returns false if that takes too long.
    async fn wait_for_limits(&self, task: &Task, command: &Command) -> bool {
        let (runtime, bytes) = (&self.services.runtime, counted_bytes(command));
        let Some(class) = rate_limit::class(&command.cdb, bytes) else { return true };
        let waiting = Box::pin(self.rate_limiter.wait(runtime, task.nexus(), class, bytes));
        let ended = select(waiting, Box::pin(task.aborted()));
        matches!(select(ended, runtime.sleep(limits::RATE_LIMIT_HOLD)).await, Either::Left(_))
    }

    /// The rate limiter for commands that are served here.
    pub fn rate_limiter(&self) -> &RateLimiter {
        &self.rate_limiter
    }

    /// Aborts all copies to and from this unit, of any initiator, because one has lost access to it. Hosts that still
    /// have access fall back to copying the data themselves.
    pub fn end_copies(&self) -> Drain {
        self.tasks.abort_nexus(COPY_MANAGER)
    }

    /// Waits for the forwarded commands that were answered although the other node may still execute them.
    pub fn drain_doubts(&self) -> Drain {
        self.tasks.drain_doubts()
    }

    /// CLEAR TASK SET: all tasks of all nexuses. Other nexuses that lose tasks get a unit attention.
    pub(crate) fn clear_task_set(&self, nexus: NexusId) -> Drain {
        self.revoke_permits(|other| other != nexus);
        let (drain, mut others) = self.tasks.abort_all(Some(nexus));
        if self.rate_limiter.is_on() {
            // The forwarding node may hold commands back, and learns of the abort from the unit attention.
            others.extend(
                self.attached_nexuses().into_iter().filter(|id| *id != nexus && self.is_forwarded(*id)),
            );
        }
        for other in others {
            self.attention(other, AdditionalSense::COMMANDS_CLEARED_BY_ANOTHER_INITIATOR);
        }
        drain
    }

    /// LOGICAL UNIT RESET, and what a target reset does to each logical unit. Persistent reservations
    /// stay; mode parameters go back to their defaults.
    pub fn reset(&self, requester: Option<NexusId>) -> Drain {
        *self.mode_pages.borrow_mut() = ModePages::default();
        self.reservations.reset();
        self.attention_to_all(AdditionalSense::BUS_DEVICE_RESET_FUNCTION_OCCURRED);
        self.revoke_permits(|other| Some(other) != requester);
        self.tasks.reset(requester)
    }

    /// Call this when the device's size has changed.
    pub fn capacity_changed(&self) {
        self.attention_to_all(AdditionalSense::CAPACITY_DATA_HAS_CHANGED);
    }

    /// Call this when the device's content has changed other than by host writes.
    pub fn contents_changed(&self) {
        self.attention_to_all(AdditionalSense::MEDIUM_MAY_HAVE_CHANGED);
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Changes the target name that the unit reports. No host may be logged in.
    pub fn set_target_name(&self, name: String) {
        self.target_name.replace(name);
    }

    /// Refuses writing while SWP is set.
    pub(super) fn check_writable(&self) -> Result<(), Failure> {
        if self.mode_pages.borrow().write_protected() {
            let code = AdditionalSense::SOFTWARE_WRITE_PROTECTED;
            return Err(Sense::new(SenseKey::DataProtect, code).into());
        }
        Ok(())
    }

    /// The failure for a command that was in flight when the serving node changed. If its path is no longer usable, the
    /// sense data says so, and the host switches to another path.
    pub(super) fn refusal(&self, nexus: NexusId) -> Failure {
        match self.access_state(self.target_port(nexus).portal_group) {
            // The forwarding node is responsible for the path of a forwarded command.
            state @ (AccessState::Standby | AccessState::Unavailable) if !self.is_forwarded(nexus) => {
                state.refusal().into()
            }
            _ => Failure::Status(RETRY_STATUS),
        }
    }

    pub(super) fn block_bytes(&self) -> u32 {
        self.geometry().logical_block_bytes
    }

    /// The size of the unit: the device's, or the latest known.
    pub fn geometry(&self) -> DeviceGeometry {
        self.device.borrow().as_ref().map_or(self.geometry.get(), |device| device.geometry())
    }

    /// This unit, for work that outlives the command.
    pub(super) fn shared(&self) -> Rc<Self> {
        self.this.upgrade().expect("the caller holds a reference")
    }
}

fn counted_bytes(command: &Command) -> u64 {
    total_length(&command.data_out).max(command.expected_in) as u64
}

#[cfg(test)]
pub(super) mod tests;
