//! Persistent reservations (SPC-4 section 5.13) and RESERVE/RELEASE reservations (SPC-2 section 5.5).
//!
//! [`state::PersistentState`] implements the standard's rules as a value: each service action maps a state to the next
//! one and lists the unit attentions to establish. `Reservations` holds the state in force. PERSISTENT RESERVE OUT
//! commands run one at a time. Before GOOD is returned, the next state is saved and put in force, and the tasks that it
//! forbids have ended (I17). An initiator may abort its command instead of waiting. The next command that changes
//! reservations then waits for those tasks.

mod failover;
mod parameters;
mod persistent_in;
mod persistent_out;
mod reserve;
pub mod state;
pub mod store;
#[cfg(test)]
pub(super) mod tests;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures::lock::Mutex;

use self::state::PersistentState;
use super::command::Failure;
use super::execution::Context;
use super::identity::NexusId;
use super::logical_unit::LogicalUnit;
use super::mutant::{self, Mutant};
use gemel_volume::device::BlockDevice;

pub use self::store::{PersistedReservations, ReservationStore, SaveFailed, Volatile};

/// Called with the persistent reservations once they are in force.
pub type ReservationWatch = Rc<dyn Fn(PersistedReservations)>;

/// The reservations of a logical unit.
#[derive(Default)]
pub(super) struct Reservations {
    persistent: RefCell<PersistentState>,
    /// Held while a PERSISTENT RESERVE OUT command is in progress.
    changing: Mutex<()>,
    /// Holder of the RESERVE (6) or (10) reservation.
    reserved: Cell<Option<NexusId>>,
    /// Called when a change takes effect on this node.
    watch: RefCell<Option<ReservationWatch>>,
    /// The number of changes that have revoked access, and the number of those whose forbidden tasks have drained.
    narrowed: Cell<u64>,
    drained: Cell<u64>,
}

impl Reservations {
    /// Puts a new persistent state in force and returns the previous one.
    pub(super) fn replace(&self, persistent: PersistentState) -> PersistentState {
        self.persistent.replace(persistent)
    }

    /// Sets the callback for changes that take effect on this node.
    pub(super) fn watch(&self, watch: ReservationWatch) {
        *self.watch.borrow_mut() = Some(watch);
    }

    fn notify(&self) {
        let watch = self.watch.borrow().clone();
        if let Some(watch) = watch {
            watch(PersistedReservations::from(&*self.persistent()));
        }
    }

    /// Records that a change has revoked access. [`LogicalUnit::drain_forbidden`] must follow.
    fn record_revocation(&self) {
        self.narrowed.set(self.narrowed.get() + 1);
    }

    /// Releases the RESERVE reservation if `nexus` holds it, as on nexus loss.
    pub(super) fn nexus_lost(&self, nexus: NexusId) {
        if self.reserved.get() == Some(nexus) && !mutant::is(Mutant::ReserveOutlivesNexus) {
            self.reserved.set(None);
        }
    }

    /// Releases any RESERVE reservation, as on a reset. Persistent reservations remain.
    pub(super) fn reset(&self) {
        self.reserved.set(None);
    }

    /// Holder of the RESERVE reservation.
    pub(super) fn reserved_by(&self) -> Option<NexusId> {
        self.reserved.get()
    }

    /// The persistent state in force; without a device, the latest that was known.
    pub(super) fn persistent(&self) -> std::cell::Ref<'_, PersistentState> {
        self.persistent.borrow()
    }
}

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// Waits for in-flight commands that a reservation change forbids. New commands are checked against the new state.
    /// This can take as long as the longest command, so the waiting task can be aborted.
    async fn drain_forbidden(&self, context: &Context<'_>) -> Result<(), Failure> {
        let reservations = &self.reservations;
        let narrowed = reservations.narrowed.get();
        if reservations.drained.get() < narrowed && !mutant::is(Mutant::ReservationNotDrained) {
            context.unless_aborted(self.tasks.drain_conflicting(context.task).wait()).await?;
            reservations.drained.set(narrowed.max(reservations.drained.get()));
        }
        Ok(())
    }
}
