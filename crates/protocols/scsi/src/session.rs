//! One I_T nexus of a target with any number of logical units: routes commands and task management functions by LUN,
//! and answers what concerns the target as a whole.
//!
//! A logical unit gets its nexus with the first command for it, which reports a power on. That unit attention implies
//! all that it could have missed.
//!
//! Guarantees: a LUN that is removed or goes offline affects no other. Once the drain of its removal has completed, the
//! session's commands have no effect on it (I16). A LUN that exists is never reported as not supported, which hosts take
//! for a permanent loss.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use futures::FutureExt;
use futures::future::{LocalBoxFuture, join, join_all};

use super::attention::is_abort;
use super::command::sense_code;
use super::command::{Command, Outcome, Reply, Response, Status};
use super::execution::Context;
use super::fence::HostPath;
use super::forward::Management;
use super::identity::{Nexus, NexusId};
use super::inquiry;
use super::logical_unit::LogicalUnit;
use super::mutant::{self, Mutant};
use super::probe::HostProbe;
use super::rate_limit;
use super::reservation::state::Registrant;
use super::sense::{AdditionalSense, Sense, SenseKey};
use super::target::{answer_missing, lun_of};
use super::task_set::{Drain, Task, TaskAttribute};
use gemel_base::units::VolumeId;
use gemel_throttle::Throttle;
use gemel_volume::device::BlockDevice;

/// The logical units that a session reaches.
pub struct Session<D> {
    nexus: Nexus,
    /// The name of a shared target. A volume's own target is named by its logical unit.
    target: Option<Rc<str>>,
    inventory: Box<dyn Inventory<D>>,
    throttle: Throttle,
    probe: HostProbe,
    paths: RefCell<BTreeMap<u16, Rc<Path<D>>>>,
    /// Paths that were dropped, and that commands may still hold.
    dropped: RefCell<Vec<Weak<Path<D>>>>,
    /// REPORTED LUNS DATA HAS CHANGED is pending. It is reported once, by any logical unit (SAM-5 section 5.14).
    has_changed: Cell<bool>,
    is_closed: Cell<bool>,
}

/// The LUNs of a target, as one initiator sees them now.
pub trait Inventory<D> {
    /// The LUNs, ascending.
    fn luns(&self) -> Vec<u16>;

    /// What is behind a LUN.
    fn find(&self, lun: u16) -> Presence<D>;

    /// Counts a new path to a logical unit. Returns false if the node's limit is reached.
    fn open_path(&self) -> bool;

    /// Counts the end of a path.
    fn close_path(&self);
}

/// What is behind a LUN.
pub enum Presence<D> {
    /// Nothing.
    Missing,
    /// A volume that cannot be used through this node at the moment.
    Offline,
    Online(VolumeId, Rc<LogicalUnit<D>>),
}

/// The session's nexus with one logical unit (an I_T_L nexus).
struct Path<D> {
    volume: VolumeId,
    unit: Rc<LogicalUnit<D>>,
    id: NexusId,
    host_path: Rc<HostPath>,
    /// Set when the LUN has gone: the answer to the commands that this aborted.
    removal: Cell<Option<Sense>>,
}

/// A command that a logical unit has admitted.
pub struct Admitted<D> {
    path: Rc<Path<D>>,
    pub(super) task: Task,
}

impl<D: BlockDevice + 'static> Session<D> {
    /// Starts a session whose transports hold commands back with `throttle`. They must answer [`Self::probe`].
    pub fn new(
        nexus: Nexus,
        target: Option<Rc<str>>,
        inventory: Box<dyn Inventory<D>>,
        throttle: Throttle,
    ) -> Self {
        let (paths, dropped, has_changed, is_closed) = Default::default();
        let probe = HostProbe::at_login();
        let session =
            Self { nexus, target, inventory, throttle, probe, paths, dropped, has_changed, is_closed };
        if session.target.is_none() {
            // The session exists for this one unit, so its nexus begins with the login.
            drop(session.path(0));
        }
        session
    }

    pub fn inventory(&self) -> &dyn Inventory<D> {
        &*self.inventory
    }

    /// The throttle for its transports.
    pub fn throttle(&self) -> &Throttle {
        &self.throttle
    }

    pub fn probe(&self) -> &HostProbe {
        &self.probe
    }

    /// The LUNs at which a unit attention that `is_wanted` is pending. A LUN at which the initiator is registered gets its
    /// nexus now, so that it collects what happens to that registration.
    pub fn luns_with_attention(&self, is_wanted: impl Fn(AdditionalSense) -> bool) -> Vec<u16> {
        let registrant = Registrant::from(&self.nexus);
        let is_registered = |lun| match self.inventory.find(lun) {
            Presence::Online(_, unit) => unit.reservations.persistent().is_registered(&registrant),
            _ => false,
        };
        let mut luns = self.inventory.luns();
        luns.retain(|lun| {
            let has_path = self.paths.borrow().contains_key(lun);
            (has_path || is_registered(*lun))
                && self
                    .path(*lun)
                    .is_ok_and(|(path, _)| path.unit.pending_attentions(path.id).into_iter().any(&is_wanted))
        });
        luns
    }

    /// Admits a command when it arrives. `tag` identifies it within the session.
    ///
    /// # Errors
    /// The response, if the command ends without being executed by a logical unit.
    pub fn admit(
        &self,
        lun: [u8; 8],
        tag: u64,
        attribute: TaskAttribute,
        command: &Command,
    ) -> Result<Admitted<D>, Response> {
        let opcode = command.cdb.opcode();
        if opcode == REPORT_LUNS && self.target.is_some() {
            let listed = inquiry::list_luns(&command.cdb, &self.inventory.luns());
            self.has_changed.set(self.has_changed.get() && listed.is_err());
            return Err(response(listed));
        }
        let (path, is_new) = match lun_of(lun).map_or(Err(None), |lun| self.path(lun)) {
            Ok(found) => found,
            Err(None) => return Err(answer_missing(command)),
            Err(Some(_)) if opcode == INQUIRY => return Err(response(inquiry::disconnected(&command.cdb))),
            Err(Some(sense)) => return Err(report(sense, command, false)),
        };
        // An abort may have overtaken this command on its way from the transport (I16). The host repeats a newer one.
        if self.throttle.has_revoked(path.volume) && rate_limit::counts(&command.cdb) {
            return Err(Response::of(Status::Busy));
        }
        // The unit's own conditions come first, because a reset is among them.
        let is_due = || opcode != INQUIRY && !is_new && !path.unit.has_attention(path.id);
        if self.has_changed.get() && is_due() {
            self.has_changed.set(false);
            let sense = Sense::new(SenseKey::UnitAttention, AdditionalSense::REPORTED_LUNS_DATA_HAS_CHANGED);
            return Err(report(sense, command, path.unit.mode_pages.borrow().descriptor_sense()));
        }
        let task = path.unit.admit(path.id, tag, attribute)?;
        Ok(Admitted { path, task })
    }

    /// Starts a task management function for a LUN. `None` if there is no such LUN. The future yields whether the
    /// function was done.
    pub fn manage(&self, lun: [u8; 8], function: Management) -> Option<LocalBoxFuture<'static, bool>> {
        match self.path(lun_of(lun)?) {
            Ok((path, _)) => Some(self.with_dropped(Some(path.volume), path.manage(function))),
            Err(offline) => offline.map(|_| Box::pin(std::future::ready(false)) as _),
        }
    }

    /// Starts a reset of every logical unit that is online. The future yields whether all were reset.
    pub fn reset(&self) -> LocalBoxFuture<'static, bool> {
        let paths = self.inventory.luns().into_iter().filter_map(|lun| self.path(lun).ok());
        let resets = join_all(paths.map(|(path, _)| path.manage(Management::Reset)));
        self.with_dropped(None, async move { resets.await.into_iter().all(|is_done| is_done) })
    }

    /// Aborts all commands of the session, without waiting for them.
    pub fn abort_tasks(&self) {
        self.paths.borrow().values().for_each(|path| drop(path.manage(Management::AbortTaskSet)));
    }

    /// Whether the initiator may write to every logical unit that it has used.
    pub fn may_write_all(&self) -> bool {
        self.paths.borrow().values().all(|path| !path.unit.is_read_only(path.id))
    }

    /// Reports that LUNs were added or removed.
    pub fn luns_changed(&self) {
        self.has_changed.set(true);
    }

    /// Ends the paths that the inventory no longer has, among those to volumes that `is_affected` selects.
    #[must_use = "their commands may take effect until the drains have completed"]
    pub fn drop_stale_paths(&self, is_affected: impl Fn(VolumeId) -> bool) -> Vec<Drain> {
        let is_stale = |(lun, path): &(u16, Rc<Path<D>>)| {
            path.removal.set(match is_affected(path.volume).then(|| self.inventory.find(*lun)) {
                None => None,
                Some(Presence::Online(_, unit)) if Rc::ptr_eq(&unit, &path.unit) => None,
                Some(Presence::Offline) => Some(OFFLINE),
                Some(_) => Some(Sense::illegal(AdditionalSense::LOGICAL_UNIT_NOT_SUPPORTED)),
            });
            path.removal.get().is_some()
        };
        let paths = Vec::from_iter(self.paths.borrow().iter().map(|(lun, path)| (*lun, path.clone())));
        let stale: Vec<_> = paths.into_iter().filter(is_stale).collect();
        stale.iter().for_each(|(lun, _)| drop(self.paths.borrow_mut().remove(lun)));
        let mut dropped = self.dropped.borrow_mut();
        dropped.retain(|path| path.strong_count() > 0);
        dropped.extend(stale.iter().map(|(_, path)| Rc::downgrade(path)));
        stale.into_iter().map(|(_, path)| self.detach(&path)).collect()
    }

    /// Ends the session and aborts its commands. It may be reinstated once the future has completed. A LUN that has
    /// commands in doubt delays nothing, because it executes no command through this node until they have ended.
    #[must_use = "its commands may take effect until the future has completed"]
    pub fn close(&self) -> LocalBoxFuture<'static, ()> {
        self.is_closed.set(true);
        let drains: Vec<Drain> = self.paths.take().values().map(|path| self.detach(path)).collect();
        let drained = join_all(drains.into_iter().map(Drain::wait_here));
        self.with_dropped(None, drained.map(|_| true)).map(drop).boxed_local()
    }

    /// Whether [`Self::close`] was called. Its commands may still be running.
    pub fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    /// Extends `ended` until the commands on dropped paths to `volume`, or to any volume, have ended too. Yields false if
    /// `ended` does, or if one of them is in doubt.
    fn with_dropped(
        &self,
        volume: Option<VolumeId>,
        ended: impl Future<Output = bool> + 'static,
    ) -> LocalBoxFuture<'static, bool> {
        let dropped = self.dropped.borrow();
        let meant =
            dropped.iter().filter_map(Weak::upgrade).filter(|path| volume.is_none_or(|id| id == path.volume));
        let drains = join_all(meant.map(|path| path.unit.tasks.abort_nexus(path.id).wait_here()));
        Box::pin(join(ended, drains).map(|(is_done, drained)| is_done && !drained.contains(&false)))
    }

    /// The path to a LUN, and whether it is new. Otherwise why the LUN cannot be used, or `None` if it is missing.
    fn path(&self, lun: u16) -> Result<(Rc<Path<D>>, bool), Option<Sense>> {
        if let Some(path) = self.paths.borrow().get(&lun) {
            return Ok((path.clone(), false));
        }
        let is_open = !self.is_closed.get() || mutant::is(Mutant::LostNexusIsServed);
        let (volume, unit) = match self.inventory.find(lun) {
            Presence::Missing => return Err(None),
            Presence::Online(volume, unit) if is_open && self.inventory.open_path() => (volume, unit),
            _ => return Err(Some(OFFLINE)),
        };
        let id = unit.attach_through(self.nexus.clone(), self.target.clone(), Some(self.probe.clone()));
        let host_path = unit.host_path(id).expect("just attached");
        unit.set_throttle(id, self.throttle.clone(), volume);
        let path = Rc::new(Path { volume, unit, id, host_path, removal: Cell::new(None) });
        self.paths.borrow_mut().insert(lun, path.clone());
        Ok((path, true))
    }

    fn detach(&self, path: &Path<D>) -> Drain {
        self.inventory.close_path();
        path.unit.detach(path.id)
    }
}

impl<D: BlockDevice + 'static> Path<D> {
    /// The response to an aborted command, if that was for the removal of its LUN.
    fn removed(&self) -> Option<Response> {
        Some(Response::check(&self.removal.get()?, false))
    }

    fn manage(&self, function: Management) -> LocalBoxFuture<'static, bool> {
        // A reset would end other hosts' writes and reservations.
        let is_for_all = matches!(function, Management::ClearTaskSet | Management::Reset);
        let is_limited = is_for_all && self.unit.is_read_only(self.id);
        self.unit.manage(self.id, if is_limited { Management::AbortTaskSet } else { function })
    }
}

impl<D: BlockDevice + 'static> Admitted<D> {
    /// The volume that executes the command.
    pub fn volume(&self) -> VolumeId {
        self.path.volume
    }

    /// The size of its logical blocks.
    pub fn block_bytes(&self) -> u32 {
        self.path.unit.block_bytes()
    }

    /// See [`LogicalUnit::execute`]. A command whose LUN is removed meanwhile fails, so that the host need not wait for its
    /// timeout.
    pub async fn execute(self, command: Command) -> Option<Response> {
        let response = self.path.unit.execute(self.task, command).await;
        if response.as_ref().is_some_and(reports_abort) {
            // The abort may have happened on another node, whose notice can be lost.
            self.path.unit.revoke_permits(|id| id == self.path.id);
        }
        response.or_else(|| self.path.removed())
    }

    pub(super) fn unit(&self) -> &LogicalUnit<D> {
        &self.path.unit
    }

    pub(super) fn host_path(&self) -> &HostPath {
        &self.path.host_path
    }

    /// Like [`Self::execute`], for a task that is executing already.
    pub(super) async fn resume(self, command: Command) -> Option<Response> {
        let context = Context::new(&self.task);
        let outcome = self.unit().run(&context, command).await;
        self.respond(&context, outcome)
    }

    /// The response to a command that was executed here.
    pub(super) fn respond(&self, context: &Context<'_>, outcome: Outcome) -> Option<Response> {
        self.unit().respond(context, outcome).or_else(|| self.path.removed())
    }
}

/// Whether a response tells that another nexus may have aborted this one's commands.
fn reports_abort(response: &Response) -> bool {
    response.status == Status::TaskAborted || sense_code(response).is_some_and(|(_, code)| is_abort(code))
}

/// REQUEST SENSE returns a condition as its data, and any other command fails with it.
fn report(sense: Sense, command: &Command, descriptor_format: bool) -> Response {
    match command.cdb.opcode() {
        REQUEST_SENSE => {
            let data = sense.encode(command.cdb.bit(1, 0));
            response(Ok(Reply::parameters(data, usize::from(command.cdb.byte(4)))))
        }
        _ => Response::check(&sense, descriptor_format),
    }
}

fn response(outcome: Outcome) -> Response {
    Response::from_outcome(outcome, 0, false).unwrap_or(Response::of(Status::Busy))
}

/// Hosts use another path, and keep checking this one.
const OFFLINE: Sense = Sense::new(SenseKey::NotReady, AdditionalSense::TARGET_PORT_IN_UNAVAILABLE_STATE);

const REQUEST_SENSE: u8 = 0x03;
const INQUIRY: u8 = 0x12;
const REPORT_LUNS: u8 = 0xa0;

#[cfg(test)]
mod tests;
