//! SCSI reservations as administrators see and clear them.

use std::collections::BTreeSet;

use crate::{Plan, Planner, Refusal};
use gemel_base::units::VolumeId;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{ControlState, Rejection};
use gemel_message::message;
use gemel_node::engine::EngineReport;
use gemel_rpc::management::{ClearReservationsRequest, Registration, Reservation};
use gemel_scsi::reservation::PersistedReservations;
use gemel_scsi::reservation::state::ReservationType;
use gemel_scsi::reservation::store::PersistedRegistration;

/// This node removes all reservations and registrations of a volume, if one is given.
pub struct Clearing(pub Option<(VolumeId, String)>);

impl Planner for ClearReservationsRequest {
    type Outcome = Clearing;

    fn plan(&self, plan: &mut Plan) -> Result<Clearing, Refusal> {
        let record = plan.served_volume(&self.volume)?;
        if of(&plan.state(), &*plan.report_in_time()?, &record).is_none() {
            return Ok(Clearing(None));
        }
        plan.note(message!("reservations-clear-plan", volume = self.volume));
        plan.act(None);
        Ok(Clearing(Some((record.id, self.volume.clone()))))
    }
}

/// The reservations of one volume or, if `volume` is empty, of all. Only its primary's report has one that was made with RESERVE.
///
/// # Errors
/// If there is no such volume.
pub fn list(state: &ControlState, report: &EngineReport, volume: &str) -> Result<Vec<Reservation>, Refusal> {
    if volume.is_empty() {
        return Ok(state.live_volumes().filter_map(|record| of(state, report, record)).collect());
    }
    let name = volume.parse()?;
    Ok(Vec::from_iter(of(state, report, state.volume(&name).ok_or(Rejection::NoSuchVolume(name))?)))
}

fn of(state: &ControlState, report: &EngineReport, record: &VolumeRecord) -> Option<Reservation> {
    let Some(holder) = report.volume(record.id).and_then(|served| served.reserved_by.clone()) else {
        return persistent(state, record);
    };
    let (volume, kind) = (record.name.to_string(), "scsi-2".to_owned());
    Some(Reservation { volume, kind, holders: vec![holder], ..Reservation::default() })
}

fn persistent(state: &ControlState, record: &VolumeRecord) -> Option<Reservation> {
    let saved: PersistedReservations = serde_json::from_slice(&record.reservations.encoded).ok()?;
    let kind = saved.reservation_type.and_then(ReservationType::from_code);
    // Under the all-registrants types, every registrant is a holder.
    let all_hold = kind.is_some() && !saved.registrations.iter().any(|registration| registration.holder);
    let registration = |saved: &PersistedRegistration| {
        let node = state.nodes().find(|(_, node)| node.portal_group_tag == saved.relative_target_port);
        Registration {
            // An NVMe host's identifier follows its name.
            initiator: saved.initiator_name.split(' ').next().unwrap_or_default().to_owned(),
            node: node.map(|(name, _)| name.to_string()).unwrap_or_default(),
            isid: hex::encode(saved.isid),
            key: format!("{:#x}", saved.key),
            holder: saved.holder || all_hold,
        }
    };
    let registrations: Vec<Registration> = saved.registrations.iter().map(registration).collect();
    let holders: BTreeSet<String> =
        registrations.iter().filter(|one| one.holder).map(|one| one.initiator.clone()).collect();
    (!registrations.is_empty()).then(|| Reservation {
        volume: record.name.to_string(),
        kind: kind.map_or("", kind_name).to_owned(),
        holders: holders.into_iter().collect(),
        registrations,
        persists: saved.aptpl,
    })
}

fn kind_name(kind: ReservationType) -> &'static str {
    match kind {
        ReservationType::WriteExclusive => "write-exclusive",
        ReservationType::ExclusiveAccess => "exclusive-access",
        ReservationType::WriteExclusiveRegistrantsOnly => "write-exclusive-registrants-only",
        ReservationType::ExclusiveAccessRegistrantsOnly => "exclusive-access-registrants-only",
        ReservationType::WriteExclusiveAllRegistrants => "write-exclusive-all-registrants",
        ReservationType::ExclusiveAccessAllRegistrants => "exclusive-access-all-registrants",
    }
}
