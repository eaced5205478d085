//! The mirrored volumes that this node exports to hosts: their logical units, their ALUA path states, and both ends of
//! command forwarding.
//!
//! Guarantees: a logical unit is notified once of each state change, and before it loses its device. `mirrored` and
//! [`gemel_pair`] decide which volumes exist and which node serves them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{LocalBoxFuture, select};

use super::access::Access;
use super::disk_pool::DiskPool;
use super::reservations::has_sanitize_mark;
use super::volumes::Unit;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::{Transition, VolumeRecord};
use gemel_message::{Message, message};
use gemel_pair::{Hosts, ServedStore};
use gemel_scsi::asymmetric_access::{AccessState, GroupAccess};
use gemel_scsi::forward::forwarder::Forwarder;
use gemel_scsi::forward::service::Service;
use gemel_scsi::reservation::PersistedReservations;
use gemel_store::Store;
use gemel_volume::Volume;

/// The exported LUNs of this node, and both ends of command forwarding.
pub(super) struct ExportedLuns {
    pub(super) own: NodeName,
    pub(super) known: RefCell<BTreeMap<VolumeId, ExportedLun>>,
    pub(super) front: Forwarder,
    pub(super) service: Service<Volume<ServedStore<Store>>>,
    runtime: RuntimeHandle,
    /// Whether this node has been without a lease for so long that the other node may have taken over.
    pub(super) is_isolated: Cell<bool>,
}

/// An exported LUN: a mirrored volume as this node presents it to hosts.
pub(super) struct ExportedLun {
    pub(super) unit: Rc<Unit>,
    pub(super) saver_epoch: Rc<Cell<u32>>,
    pub(super) record: Arc<VolumeRecord>,
    /// Whether the unit had its device at the last update. If so, parts of that update were skipped.
    pub(super) had_device: bool,
    pub(super) groups: Vec<(NodeName, u16)>,
    /// The group states last sent to the unit.
    pub(super) reported: Vec<GroupAccess>,
    /// When forwarding became unavailable. Meaningful only while commands are not forwarded.
    pub(super) unreached: Instant,
}
impl ExportedLuns {
    pub(super) fn new(own: NodeName, runtime: RuntimeHandle, access: Rc<Access>) -> Rc<Self> {
        Rc::new_cyclic(|luns: &Weak<Self>| {
            let (of_front, of_service) = (luns.clone(), luns.clone());
            let forwarding_changed = move |volume| {
                if let Some(luns) = of_front.upgrade() {
                    luns.unreached(volume);
                    luns.update_states(volume);
                }
            };
            let front_changed = move || {
                if let Some(luns) = of_service.upgrade() {
                    luns.update_all_states();
                }
            };
            let service = Service::new(runtime.clone(), front_changed);
            service.restrict(move |initiator, volume| access.may_use(initiator, volume));
            let front = Forwarder::new(forwarding_changed);
            Self { own, known: RefCell::default(), front, service, runtime, is_isolated: Cell::new(false) }
        })
    }

    pub(super) fn unreached(&self, volume: VolumeId) {
        if let Some(lun) = self.known.borrow_mut().get_mut(&volume) {
            lun.unreached = Instant::now();
        }
    }

    /// Sends changed group states to all units.
    pub(super) fn update_all_states(&self) {
        let volumes: Vec<VolumeId> = self.known.borrow().keys().copied().collect();
        volumes.into_iter().for_each(|volume| self.update_states(volume));
    }

    pub(super) fn update_states(&self, volume: VolumeId) {
        let has_device = self.known.borrow().get(&volume).is_some_and(|lun| lun.unit.has_device());
        self.update_states_as(volume, has_device);
    }

    /// Sends a unit its group states if they have changed. `serves`: this node has the device and keeps it.
    pub(super) fn update_states_as(&self, volume: VolumeId, serves: bool) {
        let (unit, states) = {
            let mut known = self.known.borrow_mut();
            let Some(lun) = known.get_mut(&volume) else { return };
            let (own, peer) = self.states(volume, lun, serves);
            let is_replaced = !serves && self.may_be_replaced(lun);
            let group = |(name, portal_group): &(NodeName, u16)| GroupAccess {
                portal_group: *portal_group,
                state: if *name == self.own { own } else { peer },
                preferred: (*name == lun.record.primary) != is_replaced,
            };
            if lun.groups.iter().map(group).eq(lun.reported.iter().cloned()) {
                return;
            }
            let states: Vec<GroupAccess> = lun.groups.iter().map(group).collect();
            lun.reported.clone_from(&states);
            (lun.unit.clone(), states)
        };
        unit.set_access_states(&states);
    }

    /// Whether this node is the primary according to a possibly stale record, while the other node may have taken over.
    fn may_be_replaced(&self, lun: &ExportedLun) -> bool {
        self.is_isolated.get() && lun.record.primary == self.own && lun.record.in_sync.len() == 2
    }

    /// The states of this node's group and of the other node's group.
    fn states(&self, volume: VolumeId, lun: &ExportedLun, serves: bool) -> (AccessState, AccessState) {
        if serves {
            // The other node rejects commands that it cannot forward.
            let is_reached = self.service.has_front();
            let peer = if is_reached { AccessState::ActiveNonOptimized } else { AccessState::Standby };
            return (AccessState::ActiveOptimized, peer);
        }
        if self.front.is_forwarding(volume) {
            return (AccessState::ActiveNonOptimized, AccessState::ActiveOptimized);
        }
        if self.may_be_replaced(lun) {
            // Hosts trust what one path reports about the other group, so that group must not be standby.
            return (AccessState::Standby, AccessState::ActiveOptimized);
        }
        if lun.record.primary == self.own {
            return (AccessState::Transitioning, AccessState::Standby);
        }
        // Soon the peer is reachable again or this node takes over. After that time, hosts should use the other path.
        let may_take_over = lun.record.in_sync.contains(&self.own);
        let is_hopeful =
            lun.unreached.elapsed() < if may_take_over { MAX_TRANSITION } else { MAX_RECONNECTION };
        let own = if is_hopeful { AccessState::Transitioning } else { AccessState::Standby };
        (own, AccessState::ActiveOptimized)
    }
}

/// Attaches the volumes that this node serves to their logical units.
pub(super) struct HostAccess {
    pub(super) luns: Rc<ExportedLuns>,
    pub(super) pool: Rc<DiskPool>,
    pub(super) access: Rc<Access>,
}

impl HostAccess {
    fn lun(&self, volume: VolumeId) -> Option<(Rc<Unit>, Arc<VolumeRecord>)> {
        let known = self.luns.known.borrow();
        known.get(&volume).map(|lun| (lun.unit.clone(), lun.record.clone()))
    }

    fn attach_volume(&self, id: VolumeId, volume: Volume<ServedStore<Store>>) -> Result<(), Message> {
        let (unit, record) = self.lun(id).ok_or_else(|| message!("lun-not-exported"))?;
        let unreadable = |error: &dyn std::fmt::Display| message!("lun-reservations-unreadable", error);
        let saved = reservations(&record).map_err(|error| unreadable(&error))?;
        // The other node is fenced and can no longer change anything, so forwarded commands in doubt can end.
        self.luns.front.serves_itself(id);
        volume.pin(self.access.pinned(id));
        unit.attach_device(volume, &saved).map_err(|error| unreadable(&error))?;
        unit.restore_sanitize_mark(has_sanitize_mark(&record.reservations.encoded));
        self.pool.store().bind_space(id, true);
        self.luns.update_states(id);
        self.luns.service.serve(id, &unit);
        Ok(())
    }
}

impl Hosts<Store> for HostAccess {
    fn attach(
        &self,
        record: &VolumeRecord,
        volume: Volume<ServedStore<Store>>,
    ) -> LocalBoxFuture<'static, Result<(), Message>> {
        let presented =
            Self { luns: self.luns.clone(), pool: self.pool.clone(), access: self.access.clone() };
        let (id, is_handed_over) = (record.id, record.began_by == Some(Transition::Move));
        Box::pin(async move {
            if is_handed_over {
                // The other node's last responses may still be in transit. Without them, hosts would retry commands
                // that have taken effect.
                let luns = &presented.luns;
                let said = Box::pin(luns.front.handed_over(id));
                select(said, luns.runtime.sleep(HANDOVER_TIMEOUT)).await;
            }
            presented.attach_volume(id, volume)
        })
    }

    fn detach(&self, volume: VolumeId) -> LocalBoxFuture<'static, ()> {
        // Writes that the other node acknowledges from now on must be accepted here, regardless of space limits.
        self.pool.store().bind_space(volume, false);
        let Some((unit, _)) = self.lun(volume) else { return Box::pin(std::future::ready(())) };
        self.luns.unreached(volume);
        self.luns.update_states_as(volume, false);
        let detached = unit.detach_device();
        self.luns.service.stop(volume);
        self.luns.front.begin(volume);
        detached
    }

    fn permitted(&self, volume: VolumeId) {
        if let Some(lun) = self.luns.known.borrow().get(&volume) {
            lun.unit.look_again();
        }
    }
}

/// How long a path is reported as transitioning when commands cannot be forwarded: longer than a failover.
const MAX_TRANSITION: Duration = Duration::from_secs(5);
/// The same, on a node that is out of sync: longer than it takes to connect over another link.
const MAX_RECONNECTION: Duration = Duration::from_secs(1);

/// How long to wait for the previous primary's last responses after a planned move.
const HANDOVER_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) fn reservations(record: &VolumeRecord) -> Result<PersistedReservations, serde_json::Error> {
    match record.reservations.encoded.as_slice() {
        [] => Ok(PersistedReservations::default()),
        encoded => serde_json::from_slice(encoded),
    }
}
