//! The forwarder on the released traits, which know no commands that are held back, and no attentions at the serving node.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use crate::base::runtime::LocalBoxFuture;
use crate::base::units::VolumeId;
use crate::scsi::forward::forwarder::ForwardLink;
use crate::scsi::forward::message::FromServing;
use crate::scsi::forward::{Forwarded, ForwardedCommand, Management};
use crate::scsi::identity::{Nexus, NexusId};
use crate::scsi::logical_unit::LogicalUnit;
use crate::scsi::reservation::PersistedReservations;
use crate::scsi::sense::AdditionalSense;
use crate::volume::device::BlockDevice;
use gemel_scsi::forward::{self, forwarder};

pub trait ForwardPath {
    fn attach(&self, id: NexusId, nexus: Nexus, pending: Vec<AdditionalSense>);
    fn detach(&self, id: NexusId);
    fn execute(
        &self,
        nexus: NexusId,
        command: ForwardedCommand,
        is_harmless: bool,
    ) -> LocalBoxFuture<'static, Forwarded>;
    fn manage(&self, nexus: NexusId, function: Management) -> LocalBoxFuture<'static, bool>;
}

pub trait ForwardingUnit {
    fn is_served_here(&self) -> bool;
    fn begin_forwarding(&self, path: Rc<dyn ForwardPath>, reservations: &PersistedReservations);
    fn end_forwarding(&self);
    fn adopt_attentions(&self, nexus: NexusId, pending: &[AdditionalSense]);
    fn follow_reservations(&self, reservations: &PersistedReservations);
}

#[derive(Clone)]
pub struct Forwarder {
    inner: forwarder::Forwarder,
    /// The product's forwarder holds them only weakly.
    units: Rc<RefCell<BTreeMap<VolumeId, Rc<Unit>>>>,
}

impl Forwarder {
    #[must_use]
    pub fn new(changed: impl Fn(VolumeId) + 'static) -> Self {
        Self { inner: forwarder::Forwarder::new(changed), units: Rc::default() }
    }

    pub fn add(&self, volume: VolumeId, unit: Weak<dyn ForwardingUnit>) {
        let unit = Rc::new(Unit(unit));
        self.units.borrow_mut().insert(volume, unit.clone());
        self.inner.add(volume, Rc::<Unit>::downgrade(&unit));
    }

    pub fn remove(&self, volume: VolumeId) {
        let _unit = self.units.borrow_mut().remove(&volume);
        self.inner.remove(volume);
    }

    pub fn close(&self) {
        self.inner.close();
    }

    #[must_use]
    pub fn is_forwarding(&self, volume: VolumeId) -> bool {
        self.inner.is_forwarding(volume)
    }

    #[must_use]
    pub fn load(&self) -> (usize, usize) {
        self.inner.load()
    }

    pub async fn handed_over(&self, volume: VolumeId) {
        self.inner.handed_over(volume).await;
    }

    pub fn serves_itself(&self, volume: VolumeId) {
        self.inner.serves_itself(volume);
    }

    pub fn serves_no_more(&self, volume: VolumeId) {
        self.inner.serves_no_more(volume);
    }

    pub fn connected(&self, link: Rc<dyn ForwardLink>) {
        self.inner.connected(link);
    }

    pub fn disconnected(&self) {
        self.inner.disconnected();
    }

    pub fn received(&self, message: FromServing) {
        self.inner.received(message);
    }
}

impl std::borrow::Borrow<forwarder::Forwarder> for Forwarder {
    fn borrow(&self) -> &forwarder::Forwarder {
        &self.inner
    }
}

impl<D: BlockDevice + 'static> ForwardingUnit for LogicalUnit<D> {
    fn is_served_here(&self) -> bool {
        forwarder::ForwardingUnit::is_served_here(self)
    }

    fn begin_forwarding(&self, path: Rc<dyn ForwardPath>, reservations: &PersistedReservations) {
        forwarder::ForwardingUnit::begin_forwarding(self, Rc::new(Path(path)), reservations);
    }

    fn end_forwarding(&self) {
        forwarder::ForwardingUnit::end_forwarding(self);
    }

    fn adopt_attentions(&self, nexus: NexusId, pending: &[AdditionalSense]) {
        forwarder::ForwardingUnit::adopt_attentions(self, nexus, pending);
    }

    fn follow_reservations(&self, reservations: &PersistedReservations) {
        forwarder::ForwardingUnit::follow_reservations(self, reservations);
    }
}

/// A released unit as one of the product's.
struct Unit(Weak<dyn ForwardingUnit>);

impl forwarder::ForwardingUnit for Unit {
    /// Forwarding must not begin for a unit that is gone.
    fn is_served_here(&self) -> bool {
        self.0.upgrade().is_none_or(|unit| unit.is_served_here())
    }

    fn begin_forwarding(&self, path: Rc<dyn forward::ForwardPath>, reservations: &PersistedReservations) {
        if let Some(unit) = self.0.upgrade() {
            unit.begin_forwarding(Rc::new(Path(path)), reservations);
        }
    }

    fn end_forwarding(&self) {
        self.0.upgrade().inspect(|unit| unit.end_forwarding());
    }

    fn abort_backlog(&self, _: NexusId) {}

    fn adopt_attentions(&self, nexus: NexusId, pending: &[AdditionalSense]) {
        self.0.upgrade().inspect(|unit| unit.adopt_attentions(nexus, pending));
    }

    fn follow_reservations(&self, reservations: &PersistedReservations) {
        self.0.upgrade().inspect(|unit| unit.follow_reservations(reservations));
    }
}

/// Gives a path the product's trait in place of the released one, or the reverse.
struct Path<T: ?Sized>(Rc<T>);

macro_rules! path_methods {
    () => {
        fn attach(&self, id: NexusId, nexus: Nexus, pending: Vec<AdditionalSense>) {
            self.0.attach(id, nexus, pending);
        }

        fn detach(&self, id: NexusId) {
            self.0.detach(id);
        }

        fn execute(
            &self,
            nexus: NexusId,
            command: ForwardedCommand,
            is_harmless: bool,
        ) -> LocalBoxFuture<'static, Forwarded> {
            self.0.execute(nexus, command, is_harmless)
        }

        fn manage(&self, nexus: NexusId, function: Management) -> LocalBoxFuture<'static, bool> {
            self.0.manage(nexus, function)
        }
    };
}

impl ForwardPath for Path<dyn forward::ForwardPath> {
    path_methods!();
}

impl forward::ForwardPath for Path<dyn ForwardPath> {
    path_methods!();

    fn pending_attentions(&self, _: NexusId) -> Vec<AdditionalSense> {
        Vec::new()
    }
}
