//! Which volumes a session reaches: the one of its target, or the LUNs of a host or group.

use std::collections::{BTreeMap, BTreeSet};

use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_rpc::management::HostPath;

/// The volumes behind the targets of some sessions.
pub(super) struct Reach<'a> {
    pub(super) state: &'a ControlState,
    /// By [`name`].
    volumes: BTreeMap<String, Vec<&'a VolumeRecord>>,
}

impl<'a> Reach<'a> {
    pub(super) fn new<'p>(state: &'a ControlState, paths: impl IntoIterator<Item = &'p HostPath>) -> Self {
        let names: BTreeSet<&str> = paths.into_iter().map(|path| name(path).as_str()).collect();
        let own = state.live_volumes().filter(|record| names.contains(record.name.as_str()));
        let own = own.map(|record| (record.name.to_string(), vec![record]));
        let protocols = state.shared_targets().flat_map(|shared| [(shared, false), (shared, true)]);
        let shared = protocols.filter_map(|((owner, target), is_nvme)| {
            let name = if is_nvme { state.subsystem_name(owner) } else { state.shared_target_name(owner) };
            let name = name.filter(|name| names.contains(name.as_str()))?;
            let records = target.luns().filter_map(|(_, id)| state.volume_by_id(id));
            Some((name, records.filter(|record| !record.is_deleted() && record.is_nvme == is_nvme).collect()))
        });
        Self { state, volumes: own.chain(shared).collect() }
    }

    /// The volumes that a session reaches. A local volume is presented by its own node only.
    pub(super) fn volumes(&self, path: &HostPath) -> impl Iterator<Item = &'a VolumeRecord> {
        let is_there = |record: &&VolumeRecord| {
            record.redundancy == Redundancy::Mirrored || record.primary.as_str() == path.node
        };
        self.volumes.get(name(path)).into_iter().flatten().copied().filter(is_there)
    }

    /// The number of these sessions that reach each volume. All must be on one node.
    pub(super) fn count<'p>(&self, paths: impl IntoIterator<Item = &'p HostPath>) -> BTreeMap<VolumeId, u64> {
        let mut targets = BTreeMap::new();
        paths.into_iter().for_each(|path| targets.entry(name(path)).or_insert((path, 0)).1 += 1);
        let mut counts = BTreeMap::new();
        for (path, count) in targets.into_values() {
            self.volumes(path).for_each(|record| *counts.entry(record.id).or_default() += count);
        }
        counts
    }

    /// The names behind which there is a mirrored volume.
    pub(super) fn mirrored(&self) -> BTreeSet<String> {
        self.volumes.keys().filter(|name| self.mirrored_names(name).next().is_some()).cloned().collect()
    }

    /// The mirrored volumes behind a name.
    pub(super) fn mirrored_names(&self, name: &str) -> impl Iterator<Item = String> + use<'_, 'a> {
        let records = self.volumes.get(name).into_iter().flatten();
        records
            .filter(|record| record.redundancy == Redundancy::Mirrored)
            .map(|record| record.name.to_string())
    }
}

/// The name of a session's volume, or of its shared target. Only the latter has a colon.
pub(super) fn name(path: &HostPath) -> &String {
    if path.volume.is_empty() { &path.target } else { &path.volume }
}
