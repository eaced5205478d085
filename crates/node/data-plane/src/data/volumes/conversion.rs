//! Passes a logical unit between local and mirrored service. Its sessions stay, and their commands wait as in a planned move.
//!
//! Guarantee: the volume is opened in the new way only after all its I/O in the old way has ended.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures::future::LocalBoxFuture;

use super::{ServedVolume, Unit, Volumes, unreadable};
use crate::data::reservations::has_sanitize_mark;
use gemel_base::units::VolumeId;
use gemel_message::message;
use gemel_node::engine::{EngineError, VolumeSpec};
use gemel_pair::ServedStore;
use gemel_scsi::asymmetric_access::{
    AccessAuthority, AccessState, ActivationFailed, GroupAccess, SingleNode,
};
use gemel_store::Store;
use gemel_store_api::BlockStore;
use gemel_volume::Volume;

/// How a logical unit is served now.
pub(super) struct Serving {
    mode: RefCell<Mode>,
    /// The epoch under which its reservations are saved.
    pub(super) epoch: Rc<Cell<u32>>,
    /// Whether a SANITIZE with IMMED is unfinished.
    pub(super) sanitize_mark: Rc<Cell<bool>>,
}

#[derive(Clone)]
pub(super) enum Mode {
    Local,
    /// Its local I/O is ending.
    Draining,
    /// It has no device, and nothing is in flight.
    Idle,
    Mirrored(Rc<dyn AccessAuthority>),
}

impl Serving {
    pub(super) fn new(mode: Mode, epoch: Rc<Cell<u32>>) -> Rc<Self> {
        Rc::new(Self { mode: mode.into(), epoch, sanitize_mark: Rc::default() })
    }

    fn mode(&self) -> Mode {
        self.mode.borrow().clone()
    }
}

impl Mode {
    fn authority(&self) -> &dyn AccessAuthority {
        if let Self::Mirrored(authority) = self { &**authority } else { &SingleNode }
    }
}

impl AccessAuthority for Serving {
    fn is_local(&self, portal_group: u16) -> bool {
        self.mode.borrow().authority().is_local(portal_group)
    }

    fn may_serve(&self) -> bool {
        self.mode.borrow().authority().may_serve()
    }

    fn is_movable(&self) -> bool {
        self.mode.borrow().authority().is_movable()
    }

    fn is_moved_by_hosts(&self) -> bool {
        self.mode.borrow().authority().is_moved_by_hosts()
    }

    fn activate(&self, portal_group: u16) -> LocalBoxFuture<'_, Result<(), ActivationFailed>> {
        Box::pin(async move { self.mode().authority().activate(portal_group).await })
    }
}

impl Volumes {
    /// A unit's ports never change, and a local volume may be opened before the other node has joined.
    pub(super) fn with_both_ports(&self, spec: &VolumeSpec) -> VolumeSpec {
        let is_alone = self.is_in_pair.get() && matches!(spec.portal_groups[..], [1 | 2]);
        VolumeSpec {
            portal_groups: if is_alone { vec![1, 2] } else { spec.portal_groups.clone() },
            ..spec.clone()
        }
    }

    /// Whether a volume is in local service, which may be ending.
    pub(crate) fn is_local(&self, id: VolumeId) -> bool {
        self.get(id).is_some_and(|served| matches!(served.serving.mode(), Mode::Local | Mode::Draining))
    }

    /// Begins to end a volume's local service. Returns whether it has ended.
    pub(crate) fn end_local_service(&self, id: VolumeId) -> bool {
        let Some(served) = self.get(id) else { return true };
        match served.serving.mode() {
            Mode::Local => served.serving.mode.replace(Mode::Draining),
            Mode::Draining => return false,
            Mode::Idle | Mode::Mirrored(_) => return true,
        };
        set_all_groups(&served.unit, AccessState::Transitioning);
        let (device, detached, pool) = (served.unit.device(), served.unit.detach_device(), self.pool.clone());
        self.runtime.spawn(Box::pin(async move {
            detached.await;
            if let Some(device) = device {
                device.close().await;
            }
            // An error means that the store no longer accepts writes.
            let _ = pool.store().flush().await;
            pool.store().bind_space(id, false);
            served.serving.mode.replace(Mode::Idle);
        }));
        false
    }

    /// Like [`Self::present`], and keeps the unit that the volume has had. Also returns the epoch for its reservations.
    pub(crate) fn begin_mirrored_service(
        self: &Rc<Self>,
        spec: VolumeSpec,
        access: Rc<dyn AccessAuthority>,
    ) -> (Rc<Unit>, Rc<Cell<u32>>) {
        let Some(served) = self.get(spec.id) else {
            let epoch = Rc::<Cell<u32>>::default();
            return (self.present(spec, epoch.clone(), access), epoch);
        };
        served.serving.mode.replace(Mode::Mirrored(access));
        (served.unit.clone(), served.serving.epoch.clone())
    }

    /// Records that a volume's replica has ended.
    pub(crate) fn end_mirrored_service(&self, id: VolumeId) {
        self.get(id).inspect(|served| drop(served.serving.mode.replace(Mode::Idle)));
    }

    /// Waits for that.
    pub(crate) async fn until_not_mirrored(&self, id: VolumeId) -> Result<(), EngineError> {
        let began = self.runtime.now();
        while self.get(id).is_some_and(|served| matches!(served.serving.mode(), Mode::Mirrored(_))) {
            if self.runtime.now().since(began) > TIMEOUT {
                return Err(EngineError::Failed(message!("volume-mirror-changing")));
            }
            self.runtime.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    pub(super) fn serve_formerly_mirrored(
        &self,
        served: &ServedVolume,
        spec: &VolumeSpec,
        epoch: u32,
        volume: Volume<ServedStore<Store>>,
    ) -> Result<(), EngineError> {
        let saved = super::saved_reservations(spec)?;
        volume.pin(self.access.pinned(spec.id));
        served.unit.attach_device(volume.clone(), &saved).map_err(|error| unreadable(spec, &error))?;
        served.unit.restore_sanitize_mark(spec.reservations.as_deref().is_some_and(has_sanitize_mark));
        served.serving.mode.replace(Mode::Local);
        served.serving.epoch.set(epoch);
        served.unit.set_outdated_check(|| false);
        set_all_groups(&served.unit, AccessState::ActiveOptimized);
        self.pool.store().bind_space(spec.id, true);
        volume.go_on_with_rollback();
        Ok(())
    }
}

fn set_all_groups(unit: &Unit, state: AccessState) {
    let groups = unit.identity().target_ports.iter().map(|port| port.portal_group);
    unit.set_access_states(&Vec::from_iter(groups.map(|portal_group| GroupAccess {
        portal_group,
        state,
        preferred: false,
    })));
}

const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Longer than a read waits for the source of a migration.
const TIMEOUT: Duration = Duration::from_secs(15);
