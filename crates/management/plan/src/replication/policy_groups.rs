//! The groups of the policies that replicate, as the replicator needs them.

use std::collections::BTreeSet;

use crate::policies::groups_of;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::policy::Policy;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_model::protection::{replication_wishes, strictest};
use gemel_replication::PolicyGroup;

/// Of several policies that replicate a volume, the first chooses the remote, and the strictest the schedule. The volume joins
/// the largest of their groups.
pub fn of(state: &ControlState) -> Vec<PolicyGroup> {
    let mut wishes = Vec::new();
    for (name, policy) in state.policies() {
        let Some(wanted) = &policy.rules.replication else { continue };
        wishes.extend(groups_of(state, policy).into_iter().map(|records| (name, policy, wanted, records)));
    }
    wishes.sort_by_key(|(.., records)| std::cmp::Reverse(records.len()));
    let mut taken = BTreeSet::new();
    let groups = wishes.into_iter().filter_map(|(name, policy, wanted, mut records)| {
        records.retain(|record| {
            let first = replication_wishes(state, record).next();
            first.is_none_or(|(_, first)| first.remote == wanted.remote) && taken.insert(record.id)
        });
        Some(PolicyGroup {
            policy: name.clone(),
            label: shared_label(policy, records.first()?),
            volumes: records.iter().map(|record| record.id).collect(),
            remote: wanted.remote.clone(),
            settings: strictest(state, wanted, &records),
        })
    });
    groups.collect()
}

/// The label that a volume has in common with the rest of its group.
fn shared_label(policy: &Policy, record: &VolumeRecord) -> Option<String> {
    let attached = || Some(&policy.label_of(record).filter(|_| policy.rules.is_consistent)?.0);
    let key = policy.rules.group_by.as_ref().or_else(attached)?;
    Some(format!("{key}={}", record.labels.get(key)?))
}
