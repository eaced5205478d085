//! The mirrored volumes as this node presents them to hosts: their logical units, what these are told of the states of their
//! paths, and both ends of what is forwarded.
//!
//! Guarantees: a unit is told a state once, when it has changed; who is to lose its device is told before. Left to others: which
//! volumes there are, and who serves them (`mirrored`, [`gemel_pair`]).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::{LocalBoxFuture, select};

use super::pool::Pool;
use super::volumes::Unit;
use gemel_base::runtime::RuntimeHandle;
use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::volume::{Transition, VolumeRecord};
use gemel_pair::{Hosts, ServedStore};
use gemel_scsi::asymmetric_access::{AccessState, GroupAccess};
use gemel_scsi::forward::front::Front;
use gemel_scsi::forward::service::Service;
use gemel_scsi::reservation::PersistedReservations;
use gemel_volume::Volume;

/// The volumes as this node presents them, and both ends of what is forwarded.
pub(super) struct Faces<P: Pool> {
    pub(super) own: NodeName,
    pub(super) known: RefCell<BTreeMap<VolumeId, Face<P>>>,
    pub(super) front: Front,
    pub(super) service: Service<Volume<ServedStore<P>>>,
    runtime: RuntimeHandle,
    /// Whether this node has had no lease for so long that the other one may serve in its place.
    pub(super) is_isolated: Cell<bool>,
}

/// A volume as this node presents it.
pub(super) struct Face<P: Pool> {
    pub(super) unit: Rc<Unit<P>>,
    pub(super) saver_epoch: Rc<Cell<u32>>,
    pub(super) record: Arc<VolumeRecord>,
    /// Whether the unit had its device when it was told that: then it was not told all.
    pub(super) had_device: bool,
    pub(super) groups: Vec<(NodeName, u16)>,
    /// What the unit was told of its groups.
    pub(super) told: Vec<GroupAccess>,
    /// Since when commands are not forwarded, where they are not.
    pub(super) unreached: Instant,
}
impl<P: Pool> Faces<P> {
    pub(super) fn new(own: NodeName, runtime: RuntimeHandle) -> Rc<Self> {
        Rc::new_cyclic(|faces: &Weak<Self>| {
            let (of_front, of_service) = (faces.clone(), faces.clone());
            let forwarding_changed = move |volume| {
                if let Some(faces) = of_front.upgrade() {
                    faces.unreached(volume);
                    faces.tell(volume);
                }
            };
            let front_changed = move || {
                if let Some(faces) = of_service.upgrade() {
                    faces.tell_all();
                }
            };
            let service = Service::new(runtime.clone(), front_changed);
            let front = Front::new(forwarding_changed);
            Self { own, known: RefCell::default(), front, service, runtime, is_isolated: Cell::new(false) }
        })
    }

    pub(super) fn unreached(&self, volume: VolumeId) {
        if let Some(face) = self.known.borrow_mut().get_mut(&volume) {
            face.unreached = Instant::now();
        }
    }

    /// Tells the units the states of their groups, as far as they have changed.
    pub(super) fn tell_all(&self) {
        let volumes: Vec<VolumeId> = self.known.borrow().keys().copied().collect();
        volumes.into_iter().for_each(|volume| self.tell(volume));
    }

    pub(super) fn tell(&self, volume: VolumeId) {
        let has_device = self.known.borrow().get(&volume).is_some_and(|face| face.unit.has_device());
        self.tell_as(volume, has_device);
    }

    /// Tells a unit the states of its groups. `serves`: its node has the device, and keeps it.
    pub(super) fn tell_as(&self, volume: VolumeId, serves: bool) {
        let (unit, states) = {
            let mut known = self.known.borrow_mut();
            let Some(face) = known.get_mut(&volume) else { return };
            let (own, peer) = self.states(volume, face, serves);
            let is_replaced = !serves && self.may_be_replaced(face);
            let group = |(name, portal_group): &(NodeName, u16)| GroupAccess {
                portal_group: *portal_group,
                state: if *name == self.own { own } else { peer },
                preferred: (*name == face.record.primary) != is_replaced,
            };
            if face.groups.iter().map(group).eq(face.told.iter().cloned()) {
                return;
            }
            let states: Vec<GroupAccess> = face.groups.iter().map(group).collect();
            face.told.clone_from(&states);
            (face.unit.clone(), states)
        };
        unit.set_access_states(&states);
    }

    /// Whether this node is the primary by an old record, while the other one may have taken over.
    fn may_be_replaced(&self, face: &Face<P>) -> bool {
        self.is_isolated.get() && face.record.primary == self.own && face.record.in_sync.len() == 2
    }

    /// The states of this node's group and of the other one's.
    fn states(&self, volume: VolumeId, face: &Face<P>, serves: bool) -> (AccessState, AccessState) {
        if serves {
            // What the other node can't forward it refuses.
            let is_reached = self.service.has_front();
            let peer = if is_reached { AccessState::ActiveNonOptimized } else { AccessState::Standby };
            return (AccessState::ActiveOptimized, peer);
        }
        if self.front.is_forwarding(volume) {
            return (AccessState::ActiveNonOptimized, AccessState::ActiveOptimized);
        }
        if self.may_be_replaced(face) {
            // Hosts believe what one path says of the other group, so that must not be standby.
            return (AccessState::Standby, AccessState::ActiveOptimized);
        }
        if face.record.primary == self.own {
            return (AccessState::Transitioning, AccessState::Standby);
        }
        // Soon it will be reached, or this node takes over; else hosts had better use the other path.
        let is_hopeful = face.unreached.elapsed() < LONGEST_TRANSITION;
        let own = if is_hopeful { AccessState::Transitioning } else { AccessState::Standby };
        (own, AccessState::ActiveOptimized)
    }
}

/// Lets hosts use what the node serves.
pub(super) struct Presented<P: Pool> {
    pub(super) faces: Rc<Faces<P>>,
    pub(super) pool: Rc<P>,
}

impl<P: Pool> Presented<P> {
    fn face(&self, volume: VolumeId) -> Option<(Rc<Unit<P>>, Arc<VolumeRecord>)> {
        let known = self.faces.known.borrow();
        known.get(&volume).map(|face| (face.unit.clone(), face.record.clone()))
    }

    fn let_in(&self, id: VolumeId, volume: Volume<ServedStore<P>>) -> Result<(), String> {
        let (unit, record) = self.face(id).ok_or("it is not presented to hosts yet")?;
        let unreadable =
            |error: &dyn std::fmt::Display| format!("its saved reservations cannot be read: {error}");
        let saved = reservations(&record).map_err(|error| unreadable(&error))?;
        // Deposed, the other node can't change anything any more: what is in limbo ends.
        self.faces.front.serves_itself(id);
        unit.attach_device(volume, &saved).map_err(|error| unreadable(&error))?;
        self.pool.bind_space(id, true);
        self.faces.tell(id);
        self.faces.service.serve(id, &unit);
        Ok(())
    }
}

impl<P: Pool> Hosts<P> for Presented<P> {
    fn attach(
        &self,
        record: &VolumeRecord,
        volume: Volume<ServedStore<P>>,
    ) -> LocalBoxFuture<'static, Result<(), String>> {
        let presented = Self { faces: self.faces.clone(), pool: self.pool.clone() };
        let (id, is_handed_over) = (record.id, record.began_by == Some(Transition::Move));
        Box::pin(async move {
            if is_handed_over {
                // The other node's last answers may still be on their way: without them hosts would repeat what has
                // taken effect.
                let faces = &presented.faces;
                let said = Box::pin(faces.front.handed_over(id));
                select(said, faces.runtime.sleep(LONGEST_FAREWELL)).await;
            }
            presented.let_in(id, volume)
        })
    }

    fn detach(&self, volume: VolumeId) -> LocalBoxFuture<'static, ()> {
        // What the other node acknowledges from now on has to find its place here.
        self.pool.bind_space(volume, false);
        let Some((unit, _)) = self.face(volume) else { return Box::pin(std::future::ready(())) };
        self.faces.unreached(volume);
        self.faces.tell_as(volume, false);
        let detached = unit.detach_device();
        self.faces.service.stop(volume);
        self.faces.front.serves_no_more(volume);
        detached
    }

    fn permitted(&self, volume: VolumeId) {
        if let Some(face) = self.faces.known.borrow().get(&volume) {
            face.unit.look_again();
        }
    }
}

/// How long a path is said to be in transition when commands can't be forwarded: longer than a take-over takes.
const LONGEST_TRANSITION: Duration = Duration::from_secs(5);

/// How long the former serving node's last answers are waited for after a planned move.
const LONGEST_FAREWELL: Duration = Duration::from_millis(500);

pub(super) fn reservations(record: &VolumeRecord) -> Result<PersistedReservations, serde_json::Error> {
    match record.reservations.encoded.as_slice() {
        [] => Ok(PersistedReservations::default()),
        encoded => serde_json::from_slice(encoded),
    }
}
