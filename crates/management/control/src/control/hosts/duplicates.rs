//! A volume that an NVMe host has in two subsystems. Linux uses the one that it finds first and ignores the other, so removing
//! either mapping may take the disk away. With iSCSI, both would be paths to one disk.

use crate::control::Refusal;
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_model::conditions::troubles::shown_name;

/// Refuses a change that adds such a volume.
pub(in crate::control) fn check(before: &ControlState, after: &ControlState) -> Result<(), Refusal> {
    let known = before.duplicate_namespaces();
    for (key @ (id, initiator), [one, other]) in after.duplicate_namespaces() {
        if let Some(record) = after.volume_by_id(id).filter(|_| !known.contains_key(&key)) {
            let (host, volume) = (shown_name(after, initiator.as_str()), &record.name);
            return Err(Refusal::Impossible(message!("namespace-duplicate", host, volume, one, other)));
        }
    }
    Ok(())
}
