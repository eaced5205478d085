//! Consistency groups: the volumes that every cut takes at one instant. Groups that policies declare and that overlap are one group.

use std::collections::{BTreeMap, BTreeSet};

use crate::snapshots::MAX_GROUP_VOLUMES;
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::policy::Policy;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};

/// The joined groups of a state. Declared groups stay apart if their union would not fit into a cut, and while a member may run 1.1.0,
/// which would split them again.
pub struct Groups<'a> {
    state: &'a ControlState,
    members: Vec<Vec<&'a VolumeRecord>>,
    /// Each volume's place in `members`.
    places: BTreeMap<VolumeId, usize>,
    /// The volumes of the unions that do not fit.
    split: BTreeSet<VolumeId>,
}

impl<'a> Groups<'a> {
    pub fn of(state: &'a ControlState) -> Self {
        let (mut members, mut places) = (Vec::<Vec<&VolumeRecord>>::new(), BTreeMap::new());
        let policies = state.policies().values().filter(|_| state.counts_revisions());
        // A single group that is too large has an alert of its own.
        let mut too_large = BTreeSet::new();
        for declared in policies.flat_map(|policy| declared_by(state, policy)) {
            too_large.extend(
                declared.iter().filter(|_| declared.len() > MAX_GROUP_VOLUMES).map(|record| record.id),
            );
            // The largest takes in the others, so that each volume moves only a few times.
            let overlapping =
                BTreeSet::from_iter(declared.iter().filter_map(|record| places.get(&record.id).copied()));
            let place =
                overlapping.iter().copied().max_by_key(|place: &usize| members[*place].len()).unwrap_or_else(
                    || {
                        members.push(Vec::new());
                        members.len() - 1
                    },
                );
            let others = overlapping.into_iter().filter(|other| *other != place);
            let moved = Vec::from_iter(others.flat_map(|other| std::mem::take(&mut members[other])));
            let new = moved
                .into_iter()
                .chain(declared)
                .filter(|record| places.insert(record.id, place) != Some(place));
            members[place].extend(new);
        }
        let split = places.extract_if(.., |_, place| members[*place].len() > MAX_GROUP_VOLUMES);
        let split = split.map(|(id, _)| id).filter(|id| !too_large.contains(id)).collect();
        members.iter_mut().for_each(|group| group.sort_by_key(|record| record.id));
        Self { state, members, places, split }
    }

    /// The volumes of a policy, by group.
    pub fn in_policy(&self, policy: &Policy) -> Vec<Vec<&'a VolumeRecord>> {
        let mut firsts = BTreeMap::new();
        for (index, declared) in declared_by(self.state, policy).iter().enumerate() {
            declared.iter().for_each(|record| _ = firsts.entry(record.id).or_insert(index));
        }
        let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for record in covered(self.state, policy) {
            let key = self.places.get(&record.id).ok_or(firsts.get(&record.id).ok_or(record.id));
            groups.entry(key).or_default().push(record);
        }
        groups.into_values().collect()
    }

    /// Why one of these volumes is not taken with all that its groups join it to.
    pub fn split<'r>(&self, mut volumes: impl Iterator<Item = &'r VolumeRecord>) -> Option<Message> {
        let volume = &volumes.find(|record| self.split.contains(&record.id))?.name;
        Some(message!("policy-groups-too-large", volume, max = MAX_GROUP_VOLUMES))
    }

    /// A volume's whole group, if it is in a joined one.
    pub fn with(&self, volume: VolumeId) -> Option<&[&'a VolumeRecord]> {
        Some(&self.members[*self.places.get(&volume)?])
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
        let by_name = policy.volumes.contains(&record.id).then_some(Err(()));
        for label in policy.labels_among(&record.shown_labels()).map(Ok).chain(by_name) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::policy::{PolicyCommand, PolicyRules};
    use gemel_cluster::state::volume::{Redundancy, SectorSize};
    use gemel_cluster::state::{ClusterUuid, Command};

    /// A policy for machines with two disks, beside one that makes all volumes consistent.
    fn site(format: u32, count: usize) -> ControlState {
        let mut commands = vec![
            Command::CreateCluster {
                name: "demo".parse().unwrap(),
                uuid: ClusterUuid([1; 16]),
                created_unix_ms: 1,
            },
            Command::AddNode { name: "a".parse().unwrap() },
        ];
        let site = ("site".to_owned(), "main".to_owned());
        for number in 0..count {
            let name = format!("v{number}");
            commands.push(Command::CreateVolume {
                name: name.parse().unwrap(),
                size_bytes: 1 << 20,
                sector: SectorSize::Emulated512,
                redundancy: Redundancy::Local,
                primary: "a".parse().unwrap(),
                created_unix_ms: 1,
            });
            let labels = [site.clone(), ("vm".to_owned(), (number / 2).to_string())].into();
            commands.push(Command::DescribeVolume {
                volume: name.parse().unwrap(),
                description: None,
                labels,
            });
        }
        for (name, group_by) in [("all", None), ("guests", Some("vm".to_owned()))] {
            let rules = PolicyRules {
                is_consistent: true,
                group_by,
                retention_seconds: 60.try_into().ok(),
                ..Default::default()
            };
            commands.push(Command::Policies(PolicyCommand::Set { name: name.parse().unwrap(), rules }));
            let (name, volumes, labels) = (name.parse().unwrap(), BTreeSet::new(), [site.clone()].into());
            commands.push(Command::Policies(PolicyCommand::Attach { name, volumes, labels, is_on: true }));
        }
        let mut state = ControlState::in_format(format);
        for (index, command) in (1..).zip(commands) {
            state.apply(index, command).unwrap();
        }
        state
    }

    fn sizes(format: u32, count: usize) -> Vec<usize> {
        let state = site(format, count);
        let guests = state.policies().values().next_back().unwrap();
        Groups::of(&state).in_policy(guests).iter().map(Vec::len).collect()
    }

    #[test]
    fn groups_are_joined_if_they_fit_into_a_cut_and_all_members_would_agree() {
        assert_eq!(sizes(24, 6), [6]);
        assert_eq!(sizes(23, 6), [2; 3]);
        assert_eq!(sizes(24, MAX_GROUP_VOLUMES + 2), [2; MAX_GROUP_VOLUMES / 2 + 1]);
    }

    #[test]
    fn a_union_that_does_not_fit_is_reported() {
        let mut state = site(24, MAX_GROUP_VOLUMES + 2);
        let is_split = |state: &ControlState| Groups::of(state).split(state.live_volumes()).is_some();
        assert!(!is_split(&state), "a single group");
        // The consistent group now fits. Then one of its machines gets disks outside it.
        for number in [0, 1, 2] {
            let (volume, labels) =
                (format!("v{number}").parse().unwrap(), [("site".to_owned(), "annex".to_owned())].into());
            state
                .apply(
                    state.applied_index() + 1,
                    Command::DescribeVolume { volume, description: None, labels },
                )
                .unwrap();
        }
        for (number, expected) in [(2, false), (1, true)] {
            let labels = [("site".to_owned(), "annex".to_owned())].into();
            let attach = PolicyCommand::Attach {
                name: "guests".parse().unwrap(),
                volumes: BTreeSet::new(),
                labels,
                is_on: true,
            };
            let (volume, labels) =
                (format!("v{number}").parse().unwrap(), [("vm".to_owned(), "1".to_owned())].into());
            let commands = vec![
                Command::Policies(attach),
                Command::DescribeVolume { volume, description: None, labels },
            ];
            state.apply(state.applied_index() + 1, Command::Batch(commands)).unwrap();
            assert_eq!(is_split(&state), expected);
        }
    }
}
