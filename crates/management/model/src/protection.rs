//! The protection that is wanted for a volume, and where each wish comes from. Of several wishes, the strictest counts.

use std::collections::BTreeSet;

use gemel_cluster::name::PolicyName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::policy::PolicyReplication;
use gemel_cluster::state::replication::Replication;
use gemel_cluster::state::schedule::SnapshotSchedule;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_replication::{Settings, is_automatic};

/// The policies that want a volume replicated. The first chooses the remote.
pub fn replication_wishes<'a>(
    state: &'a ControlState,
    record: &'a VolumeRecord,
) -> impl Iterator<Item = (&'a PolicyName, &'a PolicyReplication)> {
    state.policies_of(record).filter_map(|(name, policy)| Some((name, policy.rules.replication.as_ref()?)))
}

/// The schedule of a group that is replicated as `chosen` says: the shortest interval and objective that a policy or an administrator
/// wants for any of its volumes at that remote.
pub fn strictest(state: &ControlState, chosen: &PolicyReplication, group: &[&VolumeRecord]) -> Settings {
    let wishes = group.iter().flat_map(|record| replication_wishes(state, record)).map(|(_, wish)| wish);
    let of_policies = wishes
        .filter(|wish| wish.remote == chosen.remote && *wish != chosen)
        .map(|wish| settings(wish).usable_schedule(None));
    let is_by_hand = |replication: &&Replication| {
        replication.remote == chosen.remote
            && replication.source().is_some()
            && !is_automatic(replication.group)
    };
    let by_hand = group.iter().filter_map(|record| state.replication(record.id)).filter(is_by_hand);
    let stricter = by_hand.filter(|replication| Some(replication.every_seconds) < chosen.every_seconds);
    of_policies
        .chain(stricter.map(|replication| (replication.every_seconds, replication.objective_seconds)))
        .fold(settings(chosen), |so_far, wanted| {
            let known = so_far.usable_schedule(None);
            Settings {
                every_seconds: Some(known.0.min(wanted.0)),
                objective_seconds: Some(known.1.min(wanted.1)),
                is_paused: None,
            }
        })
}

/// The greatest age that a volume's last recovery point may have. A policy's wish also counts where it cannot be carried out.
pub(crate) fn objective(state: &ControlState, record: &VolumeRecord, own: &Replication) -> u64 {
    let wishes = replication_wishes(state, record)
        .filter(|(_, wish)| own.source().is_some() && wish.remote == own.remote);
    wishes
        .map(|(_, wish)| settings(wish).usable_schedule(Some(own)).1)
        .fold(state.objective_seconds(record.id, own), u64::min)
}

/// The volumes that have one value of a label, on one platform.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Machine<'a> {
    platform: Option<(&'a str, &'a str)>,
    pub key: &'a str,
    pub value: &'a str,
}

/// The machines that a volume is a disk of: by the Proxmox plugin's label, and by those that its policies group by.
pub(crate) fn machines_of<'a>(
    state: &'a ControlState,
    record: &'a VolumeRecord,
) -> impl Iterator<Item = Machine<'a>> {
    let label =
        |key: &str| record.labels.get_key_value(key).map(|(key, value)| (key.as_str(), value.as_str()));
    let of_policies = state.policies_of(record).filter_map(|(_, policy)| policy.rules.group_by.as_deref());
    BTreeSet::from_iter(of_policies.chain(["pve-vm"])).into_iter().filter_map(label).map(
        move |(key, value)| {
            let scope =
                state.scopes().find_map(|scope| label(&scope.key).filter(|(_, value)| *value == scope.value));
            Machine { platform: scope.or_else(|| label("platform")), key, value }
        },
    )
}

/// The schedules that delete snapshots of a volume, each with the key of those: a policy's mark, or else the interval.
pub fn rotations<'a>(
    state: &'a ControlState,
    record: &'a VolumeRecord,
) -> impl Iterator<Item = (u64, SnapshotSchedule)> {
    state.schedules_of(record).map(|(policy, schedule)| {
        (policy.map_or(schedule.interval.every_seconds, |name| schedule.mark(name)), schedule.rotation())
    })
}

/// How a volume is protected.
pub(crate) struct Level<'a> {
    window_seconds: u32,
    /// Each schedule, by its policy and its frequency.
    schedules: Vec<((Option<&'a PolicyName>, Frequency), SnapshotSchedule)>,
    /// The interval of its replication.
    every_seconds: Option<u64>,
}

type Frequency = (u64, u8, u8);

impl<'a> Level<'a> {
    pub(crate) fn of(state: &'a ControlState, record: &'a VolumeRecord, is_remote_up: bool) -> Self {
        let is_running = |replication: &&Replication| {
            is_remote_up && replication.source().is_some_and(|source| !source.is_paused)
        };
        Self {
            window_seconds: state.retention_of(record).map_or(0, |seconds| seconds.get()),
            schedules: state
                .schedules_of(record)
                .map(|(policy, schedule)| ((policy, schedule.frequency()), schedule.interval))
                .collect(),
            every_seconds: state
                .replication(record.id)
                .filter(is_running)
                .map(|replication| wanted_interval(state, record).unwrap_or(replication.every_seconds)),
        }
    }

    /// Whether it has a shorter window than `before`, no schedules, only some of them, fewer snapshots of one, a shorter protection of
    /// those, no replication, and a rarer one.
    pub(crate) fn lacks(&self, before: &Self) -> [bool; 7] {
        let kept =
            Vec::from_iter(before.schedules.iter().filter_map(|(key, old)| {
                Some((old, &self.schedules.iter().find(|(other, _)| other == key)?.1))
            }));
        [
            self.window_seconds < before.window_seconds,
            self.schedules.is_empty() && !before.schedules.is_empty(),
            !self.schedules.is_empty() && kept.len() < before.schedules.len(),
            kept.iter().any(|(old, new)| new.keep < old.keep),
            kept.iter().any(|(old, new)| new.protect_seconds < old.protect_seconds),
            self.every_seconds.is_none() && before.every_seconds.is_some(),
            before.every_seconds.is_some() && self.every_seconds > before.every_seconds,
        ]
    }
}

/// The shortest interval at which a policy wants a volume replicated.
pub(crate) fn wanted_interval(state: &ControlState, record: &VolumeRecord) -> Option<u64> {
    replication_wishes(state, record).map(|(_, wish)| settings(wish).usable_schedule(None).0).min()
}

fn settings(wish: &PolicyReplication) -> Settings {
    Settings { every_seconds: wish.every_seconds, objective_seconds: wish.objective_seconds, is_paused: None }
}
