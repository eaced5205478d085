//! The groups that policies want replicated at one cut, as the replicator needs them.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use crate::policies::groups::Groups;

use gemel_cluster::name::RemoteName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::policy::Policy;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_model::protection::{replication_wishes, strictest};
use gemel_replication::{PolicyGroup, Settings, is_automatic};

/// Of several policies that replicate a volume, the first chooses the remote, and the strictest the schedule. A consistency group
/// is replicated at one cut, whoever replicates its volumes.
pub fn of(state: &ControlState) -> Vec<PolicyGroup> {
    let (mut wishes, declared) = (Vec::new(), LazyCell::new(|| Groups::of(state)));
    for (name, policy) in state.policies() {
        let (rules, has_sources) = (&policy.rules, state.replications().next().is_some());
        if rules.replication.is_some() || has_sources && (rules.is_consistent || rules.group_by.is_some()) {
            wishes.extend(declared.in_policy(policy).into_iter().map(|records| (name, policy, records)));
        }
    }
    wishes.sort_by_key(|(_, policy, records)| {
        std::cmp::Reverse((policy.rules.replication.is_some(), records.len()))
    });
    let mut taken = BTreeSet::new();
    let groups = wishes.into_iter().filter_map(|(name, policy, mut records)| {
        if records.iter().all(|record| taken.contains(&record.id)) {
            return None;
        }
        let wanted = policy.rules.replication.as_ref();
        match declared.with(records[0].id) {
            Some(whole) => records = whole.to_vec(),
            None => _ = wanted?,
        }
        records.retain(|record| !taken.contains(&record.id));
        let remote = wanted
            .map(|wanted| &wanted.remote)
            .or_else(|| records.iter().find_map(|record| destination(state, record)))?;
        records.retain(|record| destination(state, record) == Some(remote));
        if wanted.is_none() && !needs_joining(state, &records) {
            return None;
        }
        taken.extend(records.iter().map(|record| record.id));
        let others = state.policies_of(records.first()?).map(|(_, other)| other);
        Some(PolicyGroup {
            policy: name.clone(),
            label: std::iter::once(policy).chain(others).find_map(|policy| shared_label(policy, &records)),
            volumes: records.iter().map(|record| record.id).collect(),
            remote: remote.clone(),
            settings: wanted.map_or_else(Settings::default, |wanted| strictest(state, wanted, &records)),
        })
    });
    groups.collect()
}

/// The remote that a policy has chosen for a volume, or else the one that it is being sent to.
pub(super) fn destination<'a>(state: &'a ControlState, record: &'a VolumeRecord) -> Option<&'a RemoteName> {
    let sent = record.replication.as_ref().filter(|own| own.source().is_some_and(|source| !source.is_paused));
    replication_wishes(state, record).next().map(|(_, wish)| &wish.remote).or(sent.map(|own| &own.remote))
}

/// Whether volumes that no policy replicates are several, and no administrator has made them one group.
fn needs_joining(state: &ControlState, records: &[&VolumeRecord]) -> bool {
    let numbers =
        BTreeSet::from_iter(records.iter().filter_map(|record| Some(state.replication(record.id)?.group)));
    records.len() > 1 && (numbers.len() > 1 || numbers.into_iter().all(is_automatic))
}

/// The label by which a policy groups all these volumes.
fn shared_label(policy: &Policy, records: &[&VolumeRecord]) -> Option<String> {
    let attached = || Some(&policy.label_of(records[0]).filter(|_| policy.rules.is_consistent)?.0);
    let key = policy.rules.group_by.as_ref().or_else(attached)?;
    let value = records[0].labels.get(key)?;
    records.iter().all(|record| record.labels.get(key) == Some(value)).then(|| format!("{key}={value}"))
}
