//! A volume that an NVMe host has in two subsystems. Linux uses the one that it finds first and ignores the other, so removing
//! either mapping may take the disk away. With iSCSI, both would be paths to one disk.

use super::{MAX_HOST_ALERTS, shown_name};
use crate::control::Refusal;
use crate::control::attention::Kind;
use gemel_cluster::state::ControlState;
use gemel_message::message;
use gemel_rpc::management::{Attention, Severity};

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

/// One alert for each such volume. It was forced, undeleted, or mapped by an earlier release.
pub(in crate::control) fn alerts(state: &ControlState) -> Vec<Attention> {
    let mut duplicates = Vec::from_iter(state.duplicate_namespaces());
    duplicates.dedup_by_key(|((id, _), _)| *id);
    let alerts = duplicates.into_iter().filter_map(|((id, initiator), [one, other])| {
        let (host, volume) = (shown_name(state, initiator.as_str()), &state.volume_by_id(id)?.name);
        let message = message!("status-duplicate-namespace", host, volume, one, other);
        let action = message!("action-duplicate-namespace", volume);
        Some(Kind::DuplicateNamespace.item(Severity::Warning, volume.as_str(), message, action))
    });
    alerts.take(MAX_HOST_ALERTS).collect()
}
