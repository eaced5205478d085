//! PERSISTENT RESERVE OUT (SPC-4 section 6.16). Commands run one at a time. Each saves the new state, puts it in force,
//! and drains the tasks that it forbids before returning GOOD.

use bytes::Bytes;

use super::parameters::{self, ParseContext};
use super::state::{Change, Refusal, Registrant};
use super::store::{PersistedReservations, SaveFailed};
use crate::cdb::Cdb;
use crate::command::{Failure, Outcome, Reply, Status};
use crate::execution::Context;
use crate::identity::NexusId;
use crate::logical_unit::LogicalUnit;
use crate::mode::parameter_list;
use crate::mutant::{self, Mutant};
use crate::sense::{AdditionalSense, Sense, SenseKey};
use gemel_volume::device::BlockDevice;

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    pub(crate) async fn persistent_reserve_out(
        &self,
        context: &Context<'_>,
        cdb: &Cdb,
        data_out: Vec<Bytes>,
    ) -> Outcome {
        let length = usize::try_from(cdb.u32(5)).unwrap_or(usize::MAX);
        let list = parameter_list(context, &data_out, length)?;
        let Some(nexus) = self.with_nexus(context.nexus(), Clone::clone) else {
            return Err(Failure::Aborted); // the nexus is gone, and its tasks with it
        };
        let actor = Registrant::from(&nexus);
        let all_ports: Vec<_> = self.identity().target_ports.iter().map(|port| port.relative_id).collect();
        let request = parameters::parse(
            cdb,
            &list,
            &ParseContext {
                relative_target_port: actor.relative_target_port,
                all_ports: &all_ports,
                ports_of: &|name| self.initiator_ports(name),
            },
        )?;

        let changing = self.reservations.changing.lock().await;
        context.check_aborted()?;
        if self.reservations.reserved_by().is_some() {
            return Err(super::reserve::conflict());
        }
        let before = self.reservations.persistent().clone();
        let change = before.apply(&actor, &request.action).map_err(refusal)?;
        let mut saved = Ok(());
        if change.state != before && !mutant::is(Mutant::ReservationNotSaved) {
            saved = self.save(PersistedReservations::from(&change.state)).await;
        }
        if context.task.is_withdrawn() {
            // The new serving node may or may not have picked up the saved state, and the host must find out there. A
            // save that failed because another node now serves is not an error of this unit.
            return Err(Failure::NotServing);
        }
        saved?;
        if change.state.narrows(&before) {
            self.reservations.record_revocation();
        }
        let preempted = self.put_in_force(change);
        drop(changing);

        if mutant::is(Mutant::PreemptedNotAwaited) {
            return Ok(Reply::good());
        }
        if request.aborts && !mutant::is(Mutant::PreemptedNotAborted) {
            self.revoke_permits(|id| preempted.contains(&id));
            self.tasks.abort_preempted(&preempted, context.task).wait().await;
        }
        // Tasks in flight under the old reservation must end before the initiator may rely on the new one (I17).
        self.drain_forbidden(context).await?;
        Ok(Reply::good())
    }

    /// Removes all reservations and registrations, on behalf of an administrator. Returns false if this node does not
    /// serve the unit, or has stopped serving it meanwhile.
    ///
    /// # Errors
    /// If the state cannot be saved. The reservations then stay in force.
    pub async fn clear_reservations(&self) -> Result<bool, SaveFailed> {
        let _changing = self.reservations.changing.lock().await;
        let Some(device) = self.device() else { return Ok(false) };
        let change = self.reservations.persistent().cleared();
        let saved = self.services.reservations.save(PersistedReservations::from(&change.state)).await;
        if !self.device().is_some_and(|now| std::rc::Rc::ptr_eq(&now, &device)) {
            return Ok(false);
        }
        saved?;
        self.put_in_force(change);
        if let Some(holder) = self.reservations.reserved.take() {
            // A reset is the only event that tells a host that its RESERVE reservation has ended.
            self.attention(holder, AdditionalSense::BUS_DEVICE_RESET_FUNCTION_OCCURRED);
        }
        Ok(true)
    }

    /// Saves the state in force again, after `prepare` has changed what the store keeps beside it.
    pub(crate) async fn save_reservations_after(&self, prepare: impl FnOnce()) -> Result<(), SaveFailed> {
        let _changing = self.reservations.changing.lock().await;
        if !self.has_device() {
            return Err(SaveFailed("the volume has moved".into()));
        }
        prepare();
        let state = PersistedReservations::from(&*self.reservations.persistent());
        self.services.reservations.save(state).await
    }

    /// Saves the state in force, because the save of a command that was cut off may still be committed.
    pub(crate) fn undo_unfinished_save(&self) {
        let unit = self.shared();
        self.services.runtime.spawn(Box::pin(async move {
            if let Err(error) = unit.save_reservations_after(|| ()).await {
                tracing::warn!(volume = unit.identity().volume, %error, "reservations not saved again");
            }
        }));
    }

    async fn save(&self, state: PersistedReservations) -> Result<(), Failure> {
        self.services.reservations.save(state).await.map_err(|error| {
            tracing::error!(volume = self.identity().volume, %error, "reservations not saved");
            Sense::new(SenseKey::HardwareError, AdditionalSense::INTERNAL_TARGET_FAILURE).into()
        })
    }

    /// Puts the new state in force, and returns the attached nexuses that were preempted.
    fn put_in_force(&self, change: Change) -> Vec<NexusId> {
        *self.reservations.persistent.borrow_mut() = change.state;
        for (registrant, code) in &change.attentions {
            for nexus in self.nexuses_of(registrant) {
                self.attention(nexus, *code);
            }
        }
        self.reservations.notify();
        change.preempted.iter().flat_map(|registrant| self.nexuses_of(registrant)).collect()
    }
}

fn refusal(refusal: Refusal) -> Failure {
    match refusal {
        Refusal::Conflict => Failure::Status(Status::ReservationConflict),
        Refusal::InvalidRelease => {
            Sense::illegal(AdditionalSense::INVALID_RELEASE_OF_PERSISTENT_RESERVATION).into()
        }
        Refusal::InvalidParameter(byte) => Sense::invalid_parameter(byte).into(),
        Refusal::TooManyRegistrations => {
            Sense::illegal(AdditionalSense::INSUFFICIENT_REGISTRATION_RESOURCES).into()
        }
    }
}
