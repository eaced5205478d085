//! Consistency groups: the volumes that every cut takes at one instant. Groups that policies declare and that overlap are one group.

use std::collections::BTreeMap;

use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::policy::Policy;
use gemel_cluster::state::volume::VolumeRecord;

/// The groups of a state. A volume that no policy groups is alone in its own.
pub struct Groups<'a> {
    state: &'a ControlState,
    /// By the first volume of each.
    members: BTreeMap<VolumeId, Vec<&'a VolumeRecord>>,
    /// The first volume of each volume's group.
    firsts: BTreeMap<VolumeId, VolumeId>,
}

impl<'a> Groups<'a> {
    pub fn of(state: &'a ControlState) -> Self {
        let mut groups = Self { state, members: BTreeMap::new(), firsts: BTreeMap::new() };
        for declared in state.policies().values().flat_map(|policy| declared_by(state, policy)) {
            let overlapping =
                declared.iter().filter_map(|record| groups.members.remove(groups.firsts.get(&record.id)?));
            let mut joined = Vec::from_iter(overlapping.flatten());
            joined.extend(declared);
            joined.sort_by_key(|record| record.id);
            joined.dedup_by_key(|record| record.id);
            let first = joined[0].id;
            groups.firsts.extend(joined.iter().map(|record| (record.id, first)));
            groups.members.insert(first, joined);
        }
        groups
    }

    /// The volumes of a policy, by group.
    pub fn in_policy(&self, policy: &Policy) -> Vec<Vec<&'a VolumeRecord>> {
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for record in covered(self.state, policy) {
            groups.entry(*self.firsts.get(&record.id).unwrap_or(&record.id)).or_default().push(record);
        }
        groups.into_values().collect()
    }

    /// A volume's whole group, unless it has none.
    pub fn with(&self, volume: VolumeId) -> Option<&[&'a VolumeRecord]> {
        Some(self.members.get(self.firsts.get(&volume)?)?)
    }
}

/// The volumes that a policy protects.
pub fn covered<'a>(state: &'a ControlState, policy: &Policy) -> impl Iterator<Item = &'a VolumeRecord> {
    state
        .live_volumes()
        .filter(|record| policy.covers(record) && !record.is_replica() && !record.is_retired())
}

/// A consistent policy declares a group for each of its labels, and one for the volumes that it names.
fn declared_by<'a>(state: &'a ControlState, policy: &Policy) -> Vec<Vec<&'a VolumeRecord>> {
    if let Some(key) = &policy.rules.group_by {
        return grouped_by(key, covered(state, policy), state, policy);
    }
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for record in policy.rules.is_consistent.then(|| covered(state, policy)).into_iter().flatten() {
        let by_name = policy.volumes.contains(&record.id).then_some(None);
        for label in policy.labels_among(&record.shown_labels()).map(Some).chain(by_name) {
            groups.entry(label).or_default().push(record);
        }
    }
    groups.into_values().collect()
}

/// A volume without the label is a group of its own. A policy on several scopes keeps them apart, because each platform numbers
/// its own machines.
fn grouped_by<'a>(
    key: &str,
    volumes: impl Iterator<Item = &'a VolumeRecord>,
    state: &ControlState,
    policy: &Policy,
) -> Vec<Vec<&'a VolumeRecord>> {
    let is_scope = |label: &&(String, String)| {
        state.scopes().any(|scope| scope.key == label.0 && scope.value == label.1)
    };
    let scopes: Vec<_> = policy.labels.iter().filter(is_scope).collect();
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for record in volumes {
        let scope = scopes.iter().position(|(key, value)| record.labels.get(key) == Some(value));
        let value = record.labels.get(key).ok_or(record.id);
        groups.entry((scope.filter(|_| scopes.len() > 1), value)).or_default().push(record);
    }
    groups.into_values().collect()
}
