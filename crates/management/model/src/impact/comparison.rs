//! Compares two sets of facts. Each aspect is computed the same way for both, so only what the change takes away is reported.

use std::collections::{BTreeMap, BTreeSet};

use gemel_base::units::VolumeId;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::import::ImportPhase;
use gemel_cluster::state::schedule::SnapshotSchedule;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_message::Message;
use gemel_node::importing::resumable;
use gemel_node::volume_names::furthest_copy;
use gemel_rpc::time::show_duration;

use super::Change;
use super::consequence::{Case, Consequence};
use crate::facts::Facts;
use crate::protection::{Level, rotations};

struct Comparison<'a> {
    before: &'a Facts,
    after: &'a Facts,
    found: BTreeMap<Case, BTreeSet<VolumeId>>,
}

pub(super) fn compare(before: &Facts, after: &Facts, change: &Change) -> Vec<Consequence> {
    let mut comparison = Comparison { before, after, found: BTreeMap::new() };
    if change.needs_reports(&before.state) {
        before.state.volumes().for_each(|record| comparison.volume(record));
        comparison.hosts();
        comparison.pools();
        after
            .at_remote_quota()
            .difference(&before.at_remote_quota())
            .for_each(|id| comparison.add(Case::NoReplication, [*id]));
    } else {
        let changed = after.state.changed_volumes(Some(&before.state));
        changed
            .iter()
            .filter_map(|id| before.state.volume_by_id(*id))
            .for_each(|record| comparison.volume(record));
    }
    if matches!(change, Change::Fail(_)) {
        comparison.third_site();
    }
    let consequence = |(case, ids): (Case, BTreeSet<VolumeId>)| {
        let oldest_ms = ids.iter().filter_map(|id| before.sent_ms(*id)).min().unwrap_or(before.now_ms);
        Consequence {
            case,
            volumes: ids.iter().filter_map(|id| before.state.shared_volume(*id).cloned()).collect(),
            detail: Message::plain(show_duration(before.now_ms.saturating_sub(oldest_ms) / 1000)),
        }
    };
    comparison.found.into_iter().map(consequence).collect()
}

impl Comparison<'_> {
    fn add(&mut self, case: Case, volumes: impl IntoIterator<Item = VolumeId>) {
        self.found.entry(case).or_default().extend(volumes);
    }

    fn volume(&mut self, old: &VolumeRecord) {
        let (before, after) = (self.before, self.after);
        let new = match (old.is_deleted(), after.state.volume_by_id(old.id)) {
            _ if old.is_snapshot_export => return,
            (true, None) => return self.add(Case::Purged, [old.id]),
            (true, Some(_)) => return,
            (false, None) => return self.add(Case::Destroyed, [old.id]),
            (false, Some(new)) if new.is_deleted() => return self.add(Case::Deleted, [old.id]),
            (false, Some(new)) => new,
        };
        let [
            shorter_window,
            no_schedule,
            lost_schedule,
            keeps_fewer,
            protects_less,
            no_replication,
            is_rarer,
        ] = after.protection(new).lacks(&before.protection(old));
        let has_shorter_past = after.state.window_in_effect(new) < before.state.window_in_effect(old);
        let stops = before.server(old).is_some() && after.server(new).is_none();
        let why_stopped = after.primary(new).map_or(Case::Offline, |node| Case::WithoutSource(node.clone()));
        let is_dropped = |node: &&NodeName| new.redundancy == Redundancy::Local && new.primary != **node;
        if let Some(node) = furthest_copy(&before.state, old).filter(is_dropped) {
            self.add(Case::FurthestCopy(node.clone()), [old.id]);
        }
        let ([was_shedding, was_full], [is_shedding, is_full]) = (before.at_quota(old), after.at_quota(new));
        let kept = before.replica_keeps(old.id).zip(after.replica_keeps(old.id));
        let ends_import = old.import.is_some_and(|import| import.phase == ImportPhase::Writing)
            && resumable(&before.state, old.id).is_none()
            && before.primary(old) != after.primary(new);
        let cases = [
            (!before.state.is_replica(old.id) && after.state.is_replica(old.id), Case::Replaced),
            (kept.is_some_and(|(before, after)| after < before), Case::ReplicaPointsExpire),
            (new.size_bytes < old.size_bytes, Case::Truncated),
            (has_shorter_past && before.has_points(old), Case::PointsExpire),
            (before.loses_left_snapshots(old, rotations(&after.state, new)), Case::LeftSnapshotsExpire),
            (is_shedding && !was_shedding, Case::PointsOverQuota),
            (is_full && !was_full, Case::OverQuota),
            (stops, why_stopped),
            (!stops && before.is_mirrored(old) && !after.is_mirrored(new), Case::OneCopy),
            (!stops && ends_import, Case::ImportEnds),
            (shorter_window, Case::ShorterWindow),
            (no_schedule, Case::NoSchedule),
            (lost_schedule, Case::FewerSchedules),
            (keeps_fewer, Case::FewerSnapshots),
            (protects_less, Case::ShorterProtection),
            (no_replication, Case::NoReplication),
            (is_rarer, Case::RarerReplication),
        ];
        cases.into_iter().filter(|(applies, _)| *applies).for_each(|(_, case)| self.add(case, [old.id]));
    }

    fn hosts(&mut self) {
        let (state, before, after) = (&self.before.state, self.before.paths(), self.after.paths());
        for ((initiator, volume), could_write) in &before {
            // A host may have several adapters, each with a name of its own. A path that is new leads to another disk.
            let through_sibling = || {
                let state = &self.after.state;
                let siblings = state.host(state.host_of(&initiator.parse().ok()?)?)?;
                let paths = siblings.iter().map(|sibling| (sibling.as_str(), *volume));
                paths
                    .filter(|path| before.contains_key(path))
                    .filter_map(|path| after.get(&path).copied())
                    .max()
            };
            let case = match after.get(&(*initiator, *volume)).copied().or_else(through_sibling) {
                None => Case::HostCut,
                Some(false) if *could_write => Case::HostReadOnly,
                Some(_) => continue,
            };
            let host = initiator.parse().ok().and_then(|name| state.host_of(&name));
            self.add(case(host.map_or_else(|| (*initiator).to_owned(), ToString::to_string)), [*volume]);
        }
    }

    fn pools(&mut self) {
        let (before, after) = (self.before, self.after);
        for (node, old, new) in
            after.nodes.keys().filter_map(|node| Some((node, before.pool(node)?, after.pool(node)?)))
        {
            if new.is_offline && !old.is_offline {
                self.add(Case::PoolOffline(node.clone()), []);
            } else if new.redundancy() < old.redundancy() && !old.is_offline {
                self.add(Case::LessParity(node.clone(), new.redundancy()), []);
            }
            let lack = if new.incoming_bytes > 0 { Case::Filled } else { Case::Overfull };
            let (old, new) = (before.forecast(node), after.forecast(node));
            if new.lacking_bytes > old.lacking_bytes {
                self.add(lack(node.clone(), new.lacking_bytes), []);
            }
            new.purged
                .difference(&old.purged)
                .for_each(|id| self.add(Case::PurgedForSpace(node.clone()), [*id]));
            new.shed.difference(&old.shed).for_each(|id| self.add(Case::PointsShed(node.clone()), [*id]));
        }
        if before.can_fail_over() && !after.can_fail_over() && after.nodes.len() == 2 {
            self.add(Case::NoFailover, []);
        }
    }

    /// What could be started elsewhere of the volumes that stop.
    fn third_site(&mut self) {
        let state = &self.before.state;
        for id in self.found.get(&Case::Offline).cloned().unwrap_or_default() {
            let remote = state
                .replication(id)
                .map(|replication| &replication.remote)
                .filter(|remote| !self.after.lost_remotes.contains(*remote));
            match remote.filter(|_| self.before.sent_ms(id).is_some()) {
                _ if state.is_replica(id) || state.remotes().next().is_none() => {}
                Some(remote) => self.add(Case::RemoteLacks(remote.to_string()), [id]),
                None => self.add(Case::NoRemoteCopy, [id]),
            }
        }
    }
}

impl Facts {
    fn protection<'a>(&'a self, record: &'a VolumeRecord) -> Level<'a> {
        let is_lost = self
            .state
            .replication(record.id)
            .is_some_and(|replication| self.lost_remotes.contains(&replication.remote));
        Level::of(&self.state, record, !is_lost)
    }

    /// Whether one of `schedules` is new to a volume, and would at once delete snapshots that a former one has left.
    fn loses_left_snapshots(
        &self,
        record: &VolumeRecord,
        mut schedules: impl Iterator<Item = (u64, SnapshotSchedule)>,
    ) -> bool {
        let left = self.nodes.get(&record.primary).and_then(|node| node.left_snapshots.get(&record.id));
        // A replica's schedules only rest until its failback.
        let Some(left) = left.filter(|_| !self.state.is_replica(record.id)) else { return false };
        schedules.any(|(key, schedule)| {
            let times = left.get(&key).map_or(&[][..], Vec::as_slice);
            let surplus = &times[..times.len().saturating_sub(schedule.keep as usize)];
            surplus
                .iter()
                .flatten()
                .any(|taken_ms| self.now_ms.saturating_sub(*taken_ms) >= schedule.span_ms())
                && rotations(&self.state, record).all(|(known, _)| known != key)
        })
    }

    /// For how many seconds a replica keeps its recovery points.
    fn replica_keeps(&self, volume: VolumeId) -> Option<u64> {
        let own = self.state.replication(volume).filter(|replication| replication.replica().is_some())?;
        Some(self.state.remote(&own.remote).ok()?.policy.keep_seconds)
    }

    /// The time of the newest recovery point that a volume's remote has.
    fn sent_ms(&self, volume: VolumeId) -> Option<u64> {
        Some(self.state.replication(volume)?.source()?.last.as_ref()?.unix_ms)
    }
}
