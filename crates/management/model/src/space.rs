//! A pool's space: what is used or promised, and what gives way when it is short. The node that sheds and the prediction of a
//! change use the same rules.

use std::collections::{BTreeMap, BTreeSet};

use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_node::engine::EngineReport;
use gemel_rpc::management::Severity;
use gemel_store_api::outlook::room_for_window;
use gemel_store_api::space::{Headroom, nearly_full_bytes};

use crate::facts::Facts;

/// A pool's space once its resyncs have ended.
#[derive(Default)]
pub(crate) struct Forecast {
    /// What its volumes need beyond its capacity.
    pub lacking_bytes: u64,
    /// What they store, and that with their unused reservations.
    pub used_bytes: u64,
    pub promised_bytes: u64,
    /// The deleted volumes that it purges.
    pub purged: BTreeSet<VolumeId>,
    /// The volumes that lose recovery points.
    pub shed: BTreeSet<VolumeId>,
}

impl Facts {
    /// Whether a node has reported its pool, and that is online.
    pub fn knows_space(&self, node: &NodeName) -> bool {
        self.pool(node).is_some_and(|pool| !pool.is_offline)
    }

    /// A volume's current data, before and after compression.
    pub fn current_bytes(&self, record: &VolumeRecord) -> (u64, u64) {
        let Some(pool) = self.pool(&record.primary) else { return (0, 0) };
        let plain_bytes = pool.current_bytes.get(&record.id).copied().unwrap_or(0);
        (plain_bytes, plain_bytes.min(pool.stored(record.id)))
    }

    /// What a volume's quota has left.
    pub fn quota_left(&self, record: &VolumeRecord) -> u64 {
        let counted = self.pool(&record.primary).and_then(|pool| pool.counted_bytes.get(&record.id));
        match record.quota_in_effect() {
            0 => u64::MAX,
            quota_bytes => quota_bytes.saturating_sub(counted.copied().unwrap_or(0)),
        }
    }

    pub(crate) fn forecast(&self, node: &NodeName) -> Forecast {
        let Some(pool) = self.pool(node).filter(|pool| !pool.is_offline && pool.capacity_bytes > 0) else {
            return Forecast::default();
        };
        let is_here =
            |record: &&VolumeRecord| record.redundancy == Redundancy::Mirrored || record.primary == *node;
        let bytes = |record: &VolumeRecord| {
            let at_primary = self.pool(&record.primary).filter(|_| !record.in_sync.contains(node));
            let promised =
                self.nodes.get(&record.primary).and_then(|facts| facts.promised_bytes.get(&record.id));
            pool.stored(record.id).max(at_primary.map_or(0, |other| other.stored(record.id)))
                + promised.unwrap_or(&0)
        };
        let in_use = Vec::from_iter(self.state.volumes_in_use().filter(is_here));
        let deleted = Vec::from_iter(self.state.disposable_volumes().filter(is_here));
        let used_bytes =
            in_use.iter().map(|record| bytes(record)).fold(pool.incoming_bytes, u64::saturating_add);
        let promised_bytes = in_use
            .iter()
            .map(|record| bytes(record).max(record.limits.reserved_bytes))
            .fold(pool.incoming_bytes, u64::saturating_add);
        let deleted_bytes: u64 = deleted.iter().map(|record| bytes(record)).sum();
        let floor_bytes = floor(&self.state, pool.capacity_bytes, promised_bytes - used_bytes);
        let needed_bytes = used_bytes
            .saturating_add(deleted_bytes)
            .saturating_add(floor_bytes)
            .saturating_sub(pool.capacity_bytes);
        let is_short = used_bytes.saturating_add(floor_bytes) > pool.capacity_bytes;
        let has_points = |record: &&&VolumeRecord| is_short && self.has_points(record);
        let purged = to_purge(deleted, bytes, needed_bytes);
        Forecast {
            lacking_bytes: promised_bytes.saturating_sub(pool.capacity_bytes),
            used_bytes,
            promised_bytes,
            purged: purged.iter().map(|record| record.id).collect(),
            shed: in_use.iter().filter(has_points).map(|record| record.id).collect(),
        }
    }

    /// Whether a volume's quota costs it recovery points, and whether it is used up with none to give way.
    pub(crate) fn at_quota(&self, record: &VolumeRecord) -> [bool; 2] {
        let (pool, quota_bytes) = (self.pool(&record.primary), record.quota_in_effect());
        let counted = pool.and_then(|pool| pool.counted_bytes.get(&record.id));
        let data_bytes = pool.and_then(|pool| pool.data_bytes.get(&record.id)).copied().unwrap_or(0);
        let has_reached =
            |limit_bytes: u64| quota_bytes > 0 && counted.is_some_and(|bytes| *bytes >= limit_bytes);
        [
            has_reached(shedding_quota_bytes(quota_bytes, data_bytes)) && self.has_points(record),
            has_reached(quota_bytes / 100 * 100) && !self.has_points(record),
        ]
    }

    /// The replicas whose remote has used up its quota.
    pub(crate) fn at_remote_quota(&self) -> BTreeSet<VolumeId> {
        let mut full = BTreeSet::new();
        for (name, remote) in self.state.remotes().filter(|(_, remote)| remote.policy.quota_bytes > 0) {
            let replicas = || {
                self.state
                    .replications()
                    .filter(|(_, replication)| replication.remote == *name && replication.is_read_only())
            };
            let used = replicas()
                .filter_map(|(record, _)| self.pool(&record.primary)?.counted_bytes.get(&record.id));
            if used.sum::<u64>() >= remote.policy.quota_bytes {
                full.extend(replicas().map(|(record, _)| record.id));
            }
        }
        full
    }

    /// Whether a volume has recovery points in a window. It is assumed while its primary has not reported.
    pub(crate) fn has_points(&self, record: &VolumeRecord) -> bool {
        self.state.window_in_effect(record).is_some()
            && self.pool(&record.primary).is_none_or(|pool| pool.with_points.contains(&record.id))
    }
}

/// The line of an import's plan that says what happens if its estimate comes true.
pub fn import_would_stop() -> gemel_message::Message {
    gemel_message::message!("impact-import-would-stop")
}

/// The volumes in a node's pool, each with the unused part of its reservation.
pub fn unused_reservations<'a>(
    state: &'a ControlState,
    node: &NodeName,
    report: &EngineReport,
) -> Vec<(&'a VolumeRecord, u64)> {
    let here = state
        .live_volumes()
        .filter(|record| record.redundancy == Redundancy::Mirrored || record.primary == *node);
    let stored_bytes = |id| report.volume(id).map_or(0, |served| report.outlook.stored_bytes(served));
    here.map(|record| (record, record.limits.reserved_bytes.saturating_sub(stored_bytes(record.id))))
        .collect()
}

/// The highest usage threshold that has been reached, and its severity.
pub(crate) fn passed_threshold(
    state: &ControlState,
    used_bytes: u64,
    capacity_bytes: u64,
) -> Option<(u8, Severity)> {
    let (warning, error) = state.settings().space_thresholds_percent();
    let is_passed = |(percent, _): &(u8, Severity)| {
        capacity_bytes > 0
            && u128::from(used_bytes) * 100 >= u128::from(capacity_bytes) * u128::from(*percent)
    };
    [(error, Severity::Error), (warning, Severity::Warning)].into_iter().find(is_passed)
}

/// The free space at which deleted volumes and recovery points begin to give way. Everything that takes space is judged by it.
pub fn floor(state: &ControlState, capacity_bytes: u64, unused_reservations: u64) -> u64 {
    let (_, percent) = state.settings().space_thresholds_percent();
    // Reservations do not count towards the threshold, but other volumes' writes need what they leave.
    let for_writes =
        nearly_full_bytes(Headroom { capacity_bytes, free_bytes: 0 }).saturating_add(unused_reservations);
    (capacity_bytes / 100 * u64::from(100 - percent)).max(for_writes)
}

/// The usage of a quota from which a volume with `data_bytes` thins its window. That is always before the window would be shortened.
pub fn shedding_quota_bytes(quota_bytes: u64, data_bytes: u64) -> u64 {
    let closing_bytes = quota_bytes.saturating_sub(room_for_window(data_bytes));
    let margin_bytes = (closing_bytes.saturating_sub(data_bytes) / 4).min(quota_bytes / 100);
    (quota_bytes / 100 * SHEDDING_QUOTA_PERCENT).min(closing_bytes - margin_bytes)
}

/// The free space at which migrations, detaches and received transfers wait, so that they do not reach the [`floor`].
pub fn copying_floor(state: &ControlState, capacity_bytes: u64, unused_reservations: u64) -> u64 {
    let margin = (capacity_bytes / 100).max(MIN_COPYING_MARGIN_BYTES);
    floor(state, capacity_bytes, 0) + unused_reservations + margin
}

/// The deleted volumes to purge for `needed_bytes`. `kept` is in the order of the volumes' IDs. The oldest go first, and none that
/// the others make unnecessary.
pub fn to_purge(
    mut kept: Vec<&VolumeRecord>,
    bytes: impl Fn(&VolumeRecord) -> u64,
    needed_bytes: u64,
) -> Vec<&VolumeRecord> {
    // A volume takes its clones with it, so it is as recent as the last of them. They have higher numbers.
    let mut times = BTreeMap::new();
    for record in kept.iter().rev() {
        let own = *times
            .entry(record.id)
            .and_modify(|time| *time = record.deleted_unix_ms().max(*time))
            .or_insert(record.deleted_unix_ms());
        if let Some(origin) = &record.origin {
            times.entry(origin.volume).and_modify(|time| *time = own.max(*time)).or_insert(own);
        }
    }
    kept.sort_by_key(|record| (times[&record.id], std::cmp::Reverse(record.id)));
    match choose(&Vec::from_iter(kept.iter().map(|record| bytes(record))), needed_bytes) {
        Some(chosen) => chosen.into_iter().map(|index| kept[index]).collect(),
        // Even an empty clone keeps a snapshot of its origin.
        None => kept.into_iter().filter(|record| bytes(record) > 0 || record.origin.is_some()).collect(),
    }
}

/// The indices of volumes that together free `needed_bytes`, largest first. `sizes` begins with the oldest. `None` if all
/// of them are not enough.
fn choose(sizes: &[u64], needed_bytes: u64) -> Option<Vec<usize>> {
    let (mut chosen, mut bytes) = (Vec::new(), 0);
    while bytes < needed_bytes {
        bytes += sizes.get(chosen.len())?;
        chosen.push(chosen.len());
    }
    chosen.reverse();
    chosen.retain(|index| {
        let is_needed = bytes - sizes[*index] < needed_bytes;
        bytes -= if is_needed { 0 } else { sizes[*index] };
        is_needed
    });
    chosen.sort_by_key(|index| std::cmp::Reverse(sizes[*index]));
    Some(chosen)
}

/// More than one step of a detach takes.
const MIN_COPYING_MARGIN_BYTES: u64 = 5 << 20;
/// The quota usage at which a volume starts to drop recovery points, at the latest.
const SHEDDING_QUOTA_PERCENT: u64 = 95;

#[cfg(test)]
mod tests {
    use super::{choose, room_for_window, shedding_quota_bytes};

    #[test]
    fn a_window_is_thinned_before_its_quota_shortens_it() {
        const PERCENT: u64 = 100 << 20;
        assert_eq!(shedding_quota_bytes(100 * PERCENT, 50 * PERCENT), 95 * PERCENT);
        for data_bytes in [70, 80, 90, 93].map(|percent| percent * PERCENT) {
            let shedding_bytes = shedding_quota_bytes(100 * PERCENT, data_bytes);
            assert!(
                data_bytes < shedding_bytes && shedding_bytes + room_for_window(data_bytes) < 100 * PERCENT
            );
        }
    }

    #[test]
    fn the_oldest_are_chosen_unless_a_later_one_makes_them_unnecessary() {
        assert_eq!(choose(&[5, 5, 5], 0), Some(vec![]));
        assert_eq!(choose(&[5, 6, 7], 8), Some(vec![1, 0]));
        assert_eq!(choose(&[0, 1, 0, 1, 100, 100], 50), Some(vec![4]));
        assert_eq!(choose(&[2, 2, 2, 100], 103), Some(vec![3, 1, 0]));
        assert_eq!(choose(&[0, 5], 6), None);
    }
}
