//! RESERVE and RELEASE, (6) and (10) (SPC-2 sections 7.21 to 7.24), and their interaction with persistent reservations
//! (SPC-4 section 5.13.3: CRH is one).

use super::state::Registrant;
use crate::cdb::Cdb;
use crate::command::{Failure, Outcome, Reply, Status};
use crate::execution::Context;
use crate::logical_unit::LogicalUnit;
use crate::mutant::{self, Mutant};
use crate::operation::Access;
use crate::sense::Sense;
use gemel_volume::device::BlockDevice;

impl<D: BlockDevice + 'static> LogicalUnit<D> {
    /// RESERVE (6) and (10): the whole logical unit, for this nexus.
    pub(crate) async fn reserve(&self, context: &Context<'_>, cdb: &Cdb) -> Outcome {
        check_fields(cdb)?;
        if self.has_registrations() {
            return self.legacy_with_registrations(context);
        }
        let reservations = &self.reservations;
        match reservations.reserved.get() {
            Some(holder) if holder != context.nexus() => return Err(conflict()),
            Some(_) => {}
            None => {
                reservations.reserved.set(Some(context.nexus()));
                reservations.record_revocation();
            }
        }
        self.drain_forbidden(context).await?; // on failure, the reservation may have ended with the device
        Ok(Reply::good())
    }

    /// RELEASE (6) and (10). Releasing another nexus's reservation has no effect and is not an error.
    pub(crate) fn release(&self, context: &Context<'_>, cdb: &Cdb) -> Outcome {
        check_fields(cdb)?;
        if self.has_registrations() {
            return self.legacy_with_registrations(context);
        }
        self.reservations.nexus_lost(context.nexus());
        Ok(Reply::good())
    }

    /// The name of the initiator that holds a RESERVE reservation.
    pub fn reserved_by(&self) -> Option<String> {
        self.with_nexus(self.reservations.reserved_by()?, |nexus| nexus.initiator.name.clone())
    }

    /// Checks that other nexuses' reservations allow `context`'s nexus this kind of `access`.
    pub(crate) fn check_reservations(&self, context: &Context<'_>, access: Access) -> Result<(), Failure> {
        let is_exempt = matches!(access, Access::Always | Access::Special);
        if is_exempt || mutant::is(Mutant::ReservationsIgnored) {
            return Ok(());
        }
        let reservations = &self.reservations;
        if reservations.reserved.get().is_some_and(|holder| holder != context.nexus()) {
            return Err(conflict());
        }
        let state = reservations.persistent();
        if state.reservation().is_none() || access == Access::Query {
            return Ok(());
        }
        let permitted = self
            .with_nexus(context.nexus(), |nexus| state.permits(&Registrant::from(nexus), access))
            .unwrap_or(false);
        if permitted { Ok(()) } else { Err(conflict()) }
    }

    fn legacy_with_registrations(&self, context: &Context<'_>) -> Outcome {
        let state = self.reservations.persistent();
        let accepted =
            self.with_nexus(context.nexus(), |nexus| state.accepts_legacy(&Registrant::from(nexus)));
        if accepted.unwrap_or(false) { Ok(Reply::good()) } else { Err(conflict()) }
    }

    fn has_registrations(&self) -> bool {
        self.reservations.persistent().registrations().next().is_some()
    }
}

/// Third-party and extent reservations are obsolete.
fn check_fields(cdb: &Cdb) -> Result<(), Failure> {
    if cdb.byte(1) & 0x1f != 0 {
        return Err(Sense::invalid_cdb_bit(1, 4).into());
    }
    Ok(())
}

pub(super) fn conflict() -> Failure {
    Failure::Status(Status::ReservationConflict)
}
