//! Hosts: their names, credentials, access, LUNs and reservations.

pub mod access;
mod chap;
pub mod names;
pub mod reservations;

use std::collections::BTreeSet;

pub use self::chap::chap_users;
use crate::{Plan, Planner, Refusal};
use gemel_cluster::state::access::AllowedInitiator;
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::message;
use gemel_model::conditions::hosts::shown_name;
use gemel_model::impact::Consequence;
use gemel_rpc::management as messages;

impl Planner for messages::AcknowledgeHostRequest {
    type Outcome = messages::AcknowledgeHostResponse;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let host: AllowedInitiator = self.initiator.parse()?;
        if plan.apply(Command::AcceptSinglePath { host: host.clone(), is_accepted: !self.undo })? {
            let message = match self.undo {
                true => message!("single-path-alert-on", host),
                false => message!("single-path-alert-off", host),
            };
            plan.log("host-acknowledged", message).with("initiator", host);
        }
        Ok(Self::Outcome {})
    }
}

impl Planner for messages::ReleaseLunsRequest {
    type Outcome = messages::ReleaseLunsResponse;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let owner = AllowedInitiator::Host(names::host_name(&self.name)?);
        let luns: BTreeSet<u16> = self.luns.iter().filter_map(|lun| u16::try_from(*lun).ok()).collect();
        plan.apply(Command::Hosts(HostCommand::ReleaseRetired { owner, luns }))?;
        Ok(Self::Outcome {})
    }
}

/// Refuses to give an NVMe host a volume in two subsystems. Linux uses the one that it finds first and ignores the other, so
/// removing either mapping may take the disk away. With iSCSI, both would be paths to one disk.
pub(crate) fn check_duplicates(before: &ControlState, after: &ControlState) -> Result<(), Refusal> {
    let known = before.duplicate_namespaces();
    for (key @ (id, initiator), [one, other]) in after.duplicate_namespaces() {
        if let Some(record) = after.volume_by_id(id).filter(|_| !known.contains_key(&key)) {
            let (host, volume) = (shown_name(after, initiator.as_str()), &record.name);
            return Err(Refusal::Impossible(message!("namespace-duplicate", host, volume, one, other)));
        }
    }
    Ok(())
}

/// Objects if an initiator that could only read may write, because another entry of the access list now applies.
fn check_widening(plan: &mut Plan, before: &ControlState) {
    let after = plan.state();
    let Some((volume, initiator)) = before.first_new_writer(&after) else { return };
    let host = shown_name(&after, &initiator);
    let records = after.volume(&volume).and_then(|record| after.shared_volume(record.id));
    let detail = message!("impact-access-widened", host, volume);
    let loss = Consequence::widening(records.into_iter().cloned().collect(), detail);
    plan.object(loss, message!("access-would-widen", host, volume));
}
