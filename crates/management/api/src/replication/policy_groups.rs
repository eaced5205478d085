//! The groups of the policies that replicate, as the replicator needs them.

use std::collections::BTreeSet;

use gemel_cluster::state::ControlState;
use gemel_cluster::state::policy::Policy;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_control::control::groups_of;
use gemel_model::protection::strictest;
use gemel_replication::PolicyGroup;

/// Of several policies that replicate a volume, the first chooses the remote and the group, and the strictest the schedule.
pub(super) fn of(state: &ControlState) -> Vec<PolicyGroup> {
    let (mut groups, mut taken) = (Vec::new(), BTreeSet::new());
    for (name, policy) in state.policies() {
        let Some(wanted) = &policy.rules.replication else { continue };
        for mut records in groups_of(state, policy) {
            records.retain(|record| taken.insert(record.id));
            groups.extend(records.first().map(|first| PolicyGroup {
                policy: name.clone(),
                label: shared_label(policy, first),
                volumes: records.iter().map(|record| record.id).collect(),
                remote: wanted.remote.clone(),
                settings: strictest(state, wanted, &records),
            }));
        }
    }
    groups
}

/// The label that a volume has in common with the rest of its group.
fn shared_label(policy: &Policy, record: &VolumeRecord) -> Option<String> {
    let attached = || Some(&policy.label_of(record).filter(|_| policy.rules.is_consistent)?.0);
    let key = policy.rules.group_by.as_ref().or_else(attached)?;
    Some(format!("{key}={}", record.labels.get(key)?))
}
