//! Attaching and detaching a logical unit's device, which is on one node at a time.
//!
//! A unit gets its device with [`LogicalUnit::attach_device`] and loses it with [`LogicalUnit::detach_device`].
//! Sessions, nexuses and their unit attentions outlive both. Guarantees:
//! - A command that passed its checks under one device has no effect on a later one, because reservations may have
//!   changed.
//! - A command that the change interrupts never gets GOOD, but a status that makes the host retry. It may or may not
//!   have taken effect: a retried COMPARE AND WRITE may find its own data, as after a lost response. A planned move
//!   avoids that by letting the device finish the requests that it has started.
//! - Once the detach has completed, no request of this unit reaches the device.
//!
//! The identity, the size and the persistent reservations carry over to the next node. The reservation store keeps the
//! latter unchanged, since no power was lost (SPC-4 section 5.13.5). The following do not carry over, and hosts are
//! notified where possible:
//! - Unit attentions that were pending for other nodes' nexuses. Those nexuses are attached on their own nodes, and get
//!   the unit attentions that follow from the state itself: ASYMMETRIC ACCESS STATE CHANGED, removed registrations, a
//!   released reservation, a new capacity.
//! - A RESERVE reservation ends, and its holder gets a power-on unit attention.
//! - Mode parameters return to their defaults. The local nexuses are notified if that changes them.
//! - SANITIZE stops, and a host that is waiting for it is told to retry. With IMMED no host is waiting, so the next
//!   node reports a failure ([`LogicalUnit::restore_sanitize_mark`]).
//! - Copy results, and the task set (see above).

use std::rc::Rc;

use futures::future::LocalBoxFuture;

use super::command::Failure;
use super::logical_unit::LogicalUnit;
use super::mode_page::ModePages;
use super::mutant::{self, Mutant};
use super::reservation::PersistedReservations;
use super::reservation::state::PersistentState;
use super::reservation::store::RestoreError;
use super::sense::AdditionalSense;
use gemel_volume::device::{BlockDevice, DeviceGeometry};

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// Attaches the device. This node then serves the unit, as far as the access states allow. `saved` must be the
    /// persistent reservations as the cluster has committed them, with every change up to this node's takeover (I18).
    ///
    /// # Errors
    /// If the reservations are unusable. Serving without them would break their guarantee, so the unit stays without a
    /// device.
    ///
    /// # Panics
    /// If the unit already has a device.
    pub fn attach_device(&self, device: D, saved: &PersistedReservations) -> Result<(), RestoreError> {
        assert!(!self.has_device(), "a logical unit has one device at a time");
        assert!(self.forwarding().is_none(), "a forwarding unit must not get a device");
        self.adopt_reservations(PersistentState::try_from(saved)?);
        self.set_geometry(device.geometry());
        *self.device.borrow_mut() = Some(Rc::new(device));
        self.fence.reset();
        self.asymmetric_access.wake();
        Ok(())
    }

    /// Detaches the device. From this call on no command starts to use it, and the future completes when none is still
    /// using it. Commands that are blocked in the device delay the future until it fails them, or they are cut
    /// off. The device itself must drain any requests left by dropped executions.
    #[must_use = "the device is in use until the future completes"]
    pub fn detach_device(&self) -> LocalBoxFuture<'static, ()> {
        let geometry = self.geometry();
        if self.device.take().is_none() {
            return Box::pin(async {});
        }
        self.geometry.set(geometry);
        let drain = self.tasks.withdraw(|nexus| self.is_forwarded(nexus));
        self.deadlines.device_detached();
        self.asymmetric_access.wake();
        self.sanitizer.cancel();
        if let Some(holder) = self.reservations.reserved_by() {
            self.reservations.reset();
            // This unit attention tells a host that its RESERVE reservation is gone (SPC-2 section 5.5.1).
            self.attention(holder, AdditionalSense::POWER_ON_RESET);
        }
        let pages = self.mode_pages.replace(ModePages::default());
        if pages != ModePages::default() {
            self.attention_to_all(AdditionalSense::MODE_PARAMETERS_CHANGED);
        }
        let unit = self.shared();
        Box::pin(async move {
            drain.wait().await;
            unit.sanitizer.ended().await;
        })
    }

    /// Updates a unit without a device with the persistent reservations that the cluster has committed, so that
    /// initiators are notified of what they have lost through another node. Does nothing if the unit has a device,
    /// because reservations then change here, or while commands are forwarded, because the serving node then notifies.
    ///
    /// # Errors
    /// If the reservations are unusable. The previous state is kept.
    pub fn learn_reservations(&self, saved: &PersistedReservations) -> Result<(), RestoreError> {
        if !self.has_device() && self.forwarding().is_none() {
            self.adopt_reservations(PersistentState::try_from(saved)?);
        }
        Ok(())
    }

    /// Sets the size of a unit without a device. For a unit with a device, call [`LogicalUnit::capacity_changed`].
    pub fn set_geometry(&self, geometry: DeviceGeometry) {
        if self.geometry().block_count != geometry.block_count && self.forwarding().is_none() {
            self.capacity_changed();
        }
        self.geometry.set(geometry);
    }

    pub fn has_device(&self) -> bool {
        self.device.borrow().is_some()
    }

    /// Whether a SANITIZE is in progress, which detaching the device would stop.
    pub fn is_sanitizing(&self) -> bool {
        self.sanitizer.in_progress().is_some()
    }

    /// The attached device, if any.
    pub fn device(&self) -> Option<Rc<D>> {
        self.device.borrow().clone()
    }

    /// The device, for one request of a command.
    pub(super) fn medium(&self) -> Result<Rc<D>, Failure> {
        self.device().ok_or(Failure::NotServing)
    }

    /// Puts reservations in force that another node may have changed.
    fn adopt_reservations(&self, after: PersistentState) {
        if mutant::is(Mutant::ReservationsForgotten) {
            return;
        }
        let before = self.reservations.replace(after);
        let lost = self.reservations.persistent().lost_since(&before);
        let notified = lost.into_iter().filter(|_| !mutant::is(Mutant::LossNotTold));
        for (registrant, code) in notified {
            for nexus in self.nexuses_of(&registrant) {
                self.attention(nexus, code);
            }
        }
    }
}

#[cfg(test)]
pub(super) mod tests;
