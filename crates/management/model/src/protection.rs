//! The protection that is wanted for a volume, and where each wish comes from. Of several wishes, the strictest counts.

use gemel_cluster::name::PolicyName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::policy::PolicyReplication;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_replication::Settings;

/// The policies that want a volume replicated. The first chooses the remote and the group.
pub fn replication_wishes<'a>(
    state: &'a ControlState,
    record: &'a VolumeRecord,
) -> impl Iterator<Item = (&'a PolicyName, &'a PolicyReplication)> {
    state.policies_of(record).filter_map(|(name, policy)| Some((name, policy.rules.replication.as_ref()?)))
}

/// The schedule of a group that is replicated as `chosen` says: the shortest interval and objective that any policy wants for any
/// of its volumes at that remote.
#[must_use]
pub fn strictest(state: &ControlState, chosen: &PolicyReplication, group: &[&VolumeRecord]) -> Settings {
    let settings = |wish: &PolicyReplication| Settings {
        every_seconds: wish.every_seconds,
        objective_seconds: wish.objective_seconds,
        is_paused: None,
    };
    let wishes = group.iter().flat_map(|record| replication_wishes(state, record)).map(|(_, wish)| wish);
    wishes.filter(|wish| wish.remote == chosen.remote && *wish != chosen).fold(
        settings(chosen),
        |so_far, wish| {
            let (known, wanted) = (so_far.usable_schedule(None), settings(wish).usable_schedule(None));
            Settings {
                every_seconds: Some(known.0.min(wanted.0)),
                objective_seconds: Some(known.1.min(wanted.1)),
                is_paused: None,
            }
        },
    )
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
    of_policies.chain(["pve-vm"]).filter_map(label).map(move |(key, value)| {
        let scope = state.scopes().find_map(|scope| label(&scope.key).filter(|(_, own)| *own == scope.value));
        Machine { platform: scope.or_else(|| label("platform")), key, value }
    })
}

/// How a volume is protected.
pub(crate) struct Level {
    window_seconds: u32,
    has_schedule: bool,
    is_replicated: bool,
}

impl Level {
    pub(crate) fn of(state: &ControlState, record: &VolumeRecord, is_remote_up: bool) -> Self {
        let source = state.replication(record.id).and_then(|own| own.source());
        Self {
            window_seconds: state.retention_of(record).map_or(0, |seconds| seconds.get()),
            has_schedule: !record.snapshot_schedules.is_empty()
                || state.policies_of(record).any(|(_, policy)| !policy.rules.schedules.is_empty()),
            is_replicated: is_remote_up && source.is_some_and(|source| !source.is_paused),
        }
    }

    /// Whether it has a shorter window than `before`, has lost its schedules, and has lost its replication.
    pub(crate) fn lacks(&self, before: &Self) -> [bool; 3] {
        [
            self.window_seconds < before.window_seconds,
            before.has_schedule && !self.has_schedule,
            before.is_replicated && !self.is_replicated,
        ]
    }
}
