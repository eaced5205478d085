//! Connects a session to the logical units of its target: one volume, or the LUNs of a host or group.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;

use super::ahead::{Ahead, UnitSearcher};
use super::hosts::Meter;
use super::placement::Placement;
use super::refusals::{Cause, Refusals};
use super::transport::Machine;
use crate::data::access::{Access, SharedTarget};
use crate::data::volumes::{ServedVolume, Volumes};
use gemel_base::nqn::is_nqn;
use gemel_base::units::VolumeId;
use gemel_iscsi::policy::Credentials;
use gemel_pair::ServedStore;
use gemel_scsi::identity::Nexus;
use gemel_scsi::limits;
use gemel_scsi::session::{Admitted, Inventory, Presence, Session};
use gemel_store::Store;
use gemel_volume::Volume;

pub type Device = Volume<ServedStore<Store>>;

/// A session's attachment to its target.
pub struct Attachment {
    pub initiator: String,
    pub target: String,
    /// The volume, if this is its own target.
    pub volume: Option<VolumeId>,
    pub session: Rc<Session<Device>>,
    /// Counts the session's reads and writes.
    pub meter: Rc<Meter>,
    /// Those of an iSCSI login.
    pub credentials: Option<Credentials>,
    /// Whether it was admitted by rules that may have been outdated, and current ones have yet to confirm it.
    pub is_provisional: Cell<bool>,
}

/// The targets of a node.
pub struct Targets {
    pub volumes: Rc<Volumes>,
    pub access: Rc<Access>,
    refusals: Rc<Refusals>,
    /// The paths of all sessions with shared targets.
    path_count: Cell<usize>,
}

/// A target that an initiator may use.
pub enum Target {
    Own(Rc<ServedVolume>),
    Shared(Arc<SharedTarget>),
}

impl Targets {
    pub fn new(volumes: Rc<Volumes>, access: Rc<Access>, refusals: Rc<Refusals>) -> Rc<Self> {
        Rc::new(Self { volumes, access, refusals, path_count: Cell::new(0) })
    }

    /// The target with this name, if `initiator` may use it.
    pub fn find(&self, initiator: &str, target: &str) -> Option<Target> {
        if let Some(shared) = self.access.target_for(initiator, target) {
            return Some(Target::Shared(shared));
        }
        let volume = self.volumes.of_target(target)?;
        self.access.may_use(initiator, volume.id).then_some(Target::Own(volume))
    }

    /// Gives the I/O thread a searcher for the command's volume, if it has asked for one.
    #[inline]
    pub(crate) fn renew_searcher<M: Machine>(
        &self,
        ahead: &Ahead,
        admitted: &Admitted<Device>,
        transport: &mut Placement<M>,
    ) {
        if let Ahead::NeedsSearcher(unit) = ahead
            && let Ok(searcher) = self.volumes.pool().store().searcher(admitted.volume())
        {
            transport.set_searcher(*unit, UnitSearcher { searcher, block_bytes: admitted.block_bytes() });
        }
    }

    /// The volumes of a target that are open on this node.
    pub(crate) fn volumes_of(&self, target: &Target) -> Vec<Rc<ServedVolume>> {
        match target {
            Target::Own(volume) => vec![volume.clone()],
            Target::Shared(shared) => {
                shared.luns.iter().filter_map(|(_, id)| self.volumes.get(*id)).collect()
            }
        }
    }

    /// Whether `initiator` can fail over only after losing its sessions with this target. A session stays as long as one of
    /// its LUNs works.
    pub(crate) fn is_stranded(&self, initiator: &str, target: &Target) -> bool {
        let volumes = self.volumes_of(target);
        volumes.iter().all(|volume| !volume.unit.serves() && !volume.unit.is_forwarding())
            && volumes.iter().any(|volume| volume.unit.stranded_registrants().contains(initiator))
    }

    /// Starts a session. Access is checked again, because the login may have waited.
    pub fn attach(
        self: &Rc<Self>,
        (initiator, target): (&str, &str),
        nexus: Nexus,
        peer: SocketAddr,
    ) -> Option<Attachment> {
        let (initiator, target) = (initiator.to_owned(), target.to_owned());
        let throttle = self.volumes.throttles.session();
        let (volume, session) = match self.find(&initiator, &target)? {
            Target::Own(volume) => {
                throttle.set_luns(&[(0, volume.id)]);
                (Some(volume.id), Session::new(nexus, None, Box::new(OneVolume(volume)), throttle))
            }
            Target::Shared(shared) => {
                throttle.set_luns(&shared.luns);
                let luns = Luns {
                    targets: self.clone(),
                    initiator: initiator.clone(),
                    target: target.clone(),
                    peer,
                };
                (None, Session::new(nexus, Some(target.as_str().into()), Box::new(luns), throttle))
            }
        };
        Some(Attachment {
            initiator,
            target,
            volume,
            session: Rc::new(session),
            meter: Rc::default(),
            credentials: None,
            is_provisional: self.access.may_be_outdated.clone(),
        })
    }

    /// Whether a session may go on.
    pub fn allows(&self, attachment: &Attachment) -> bool {
        let (initiator, target) = (attachment.initiator.as_str(), attachment.target.as_str());
        match attachment.volume {
            Some(volume) => self.access.may_use(initiator, volume),
            None => self.access.target_for(initiator, target).is_some(),
        }
    }
}

/// A volume's own target. Its sessions end with the access to the volume.
struct OneVolume(Rc<ServedVolume>);

impl Inventory<Device> for OneVolume {
    fn luns(&self) -> Vec<u16> {
        vec![0]
    }

    fn find(&self, lun: u16) -> Presence<Device> {
        if lun == 0 { Presence::Online(self.0.id, self.0.unit.clone()) } else { Presence::Missing }
    }

    fn open_path(&self) -> bool {
        true
    }

    fn close_path(&self) {}
}

/// A shared target, as one initiator sees it.
struct Luns {
    targets: Rc<Targets>,
    initiator: String,
    target: String,
    peer: SocketAddr,
}

impl Luns {
    fn current(&self) -> Option<Arc<SharedTarget>> {
        self.targets.access.target_for(self.initiator.as_str(), self.target.as_str())
    }
}

impl Inventory<Device> for Luns {
    fn luns(&self) -> Vec<u16> {
        self.current().iter().flat_map(|target| &target.luns).map(|(lun, _)| *lun).collect()
    }

    fn find(&self, lun: u16) -> Presence<Device> {
        let Some(target) = self.current() else { return Presence::Missing };
        let Some(id) = target.volume(lun) else {
            // Multipath tries another path after a missing LUN, but not after an invalid namespace.
            let has_other_path =
                is_nqn(&self.initiator) && target.elsewhere.iter().any(|(number, _)| *number == lun);
            return if has_other_path { Presence::Offline } else { Presence::Missing };
        };
        let volume =
            self.targets.volumes.get(id).filter(|_| self.targets.access.may_use(self.initiator.as_str(), id));
        volume.map_or(Presence::Offline, |volume| Presence::Online(id, volume.unit.clone()))
    }

    fn open_path(&self) -> bool {
        let Targets { path_count, refusals, .. } = &*self.targets;
        if path_count.get() >= limits::LUN_PATHS {
            refusals.report_login((&self.initiator, &self.target), self.peer, &Cause::TooManyPaths);
            return false;
        }
        path_count.update(|count| count + 1);
        true
    }

    fn close_path(&self) {
        self.targets.path_count.update(|count| count - 1);
    }
}
