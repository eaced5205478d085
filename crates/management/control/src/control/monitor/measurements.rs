//! The figures that monitoring systems record and set their own limits on.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::Monitor;
use gemel_base::units::VolumeId;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_model::conditions::ScrubAge;
use gemel_model::conditions::nodes::MAX_SKEW;
use gemel_rpc::management::{Measurement, Status, VolumeState};
use gemel_service::now_ms;

/// When each volume's newest snapshot was taken, and when that was looked up.
pub(super) type NewestSnapshots = BTreeMap<VolumeId, (Option<u64>, Instant)>;

impl Monitor {
    /// Those that either node can take from the status.
    pub fn cluster_measurements(&self, status: &Status) -> Vec<Measurement> {
        let (state, cluster, now_ms) = (self.core.state(), self.members.cluster(), now_ms());
        let out_of_sync = status.volumes.iter().filter(|volume| volume.state() != VolumeState::InSync);
        let single_path = status.attention.iter().filter(|alert| alert.kind == "single-path");
        let mut all = vec![
            measured("redundancy", "volumes_out_of_sync", "", out_of_sync.count() as u64),
            measured("paths", "single_path_hosts", "", single_path.count() as u64),
            measured("other", "alert_recipients", "", state.alerts().count() as u64),
        ];
        for pool in status.pools.iter().filter(|pool| pool.capacity_bytes > 0) {
            all.extend(
                pool.redundancy
                    .map(|disks| measured("redundancy", "pool_redundancy_disks", &pool.node, disks.into())),
            );
            all.push(Measurement {
                warning: Some(cluster.space_warning_percent.into()),
                critical: Some(cluster.space_error_percent.into()),
                ..measured(
                    "space",
                    "pool_used_percent",
                    &pool.node,
                    pool.used_bytes * 100 / pool.capacity_bytes,
                )
            });
            all.push(measured(
                "space",
                "pool_free_bytes",
                &pool.node,
                pool.capacity_bytes.saturating_sub(pool.used_bytes),
            ));
        }
        let replications = status.volumes.iter().filter_map(|volume| volume.replication.as_ref());
        all.extend(replications.filter(|replication| replication.state != "stopped").filter_map(
            |replication| {
                let since_ms =
                    state.replication(state.volume(&replication.volume.parse().ok()?)?.id)?.since_unix_ms;
                let age = measured(
                    "replication",
                    "replica_age_seconds",
                    &replication.volume,
                    replication.age_seconds.unwrap_or(age_seconds(since_ms)),
                );
                Some(Measurement { warning: Some(replication.objective_seconds), ..age })
            },
        ));
        all.extend(self.observed.clock_offset.lock().map(|offset| Measurement {
            warning: Some(MAX_SKEW.as_secs()),
            ..measured("clocks", "clock_offset_seconds", "", offset.as_secs())
        }));
        all.extend(state.rehearsals().iter().filter_map(|(label, rehearsal)| {
            let age = age_seconds(
                rehearsal
                    .passed_unix_ms
                    .or(rehearsal.schedule.as_ref().map(|schedule| schedule.since_unix_ms))?,
            );
            let warning = rehearsal
                .schedule
                .as_ref()
                .map(gemel_model::conditions::third_site::max_rehearsal_age_seconds);
            Some(Measurement { warning, ..measured("replication", "rehearsal_age_seconds", label, age) })
        }));
        let tokens = state.users().flat_map(|(_, user)| user.tokens.values());
        let left_ms = tokens.filter_map(|token| token.until_unix_ms?.checked_sub(now_ms)).min();
        all.extend(left_ms.map(|left_ms| measured("expiry", "token_left_seconds", "", left_ms / 1000)));
        all
    }

    /// Those that only this node knows: of its pool, and of the volumes that it serves.
    pub async fn own_measurements(&self, status: &Status) -> Vec<Measurement> {
        let (state, node) = (self.core.state(), &self.core.node);
        let scheduled = Vec::from_iter(status.volumes.iter().filter_map(|volume| {
            let record = state.volume_by_id(VolumeId(volume.id)).filter(|record| record.primary == *node)?;
            state.schedules_of(record).next().map(|_| (record, volume.created_ms))
        }));
        // The next call goes on where this one has stopped.
        let _ = tokio::time::timeout(LOOKUP_TIMEOUT, self.find_newest_snapshots(&scheduled)).await;
        let mut newest = self.observed.newest_snapshots.lock();
        *newest =
            scheduled.iter().filter_map(|(record, _)| Some((record.id, *newest.get(&record.id)?))).collect();
        let snapshots = scheduled.iter().filter_map(|(record, _)| {
            Some(measured(
                "snapshots",
                "snapshot_age_seconds",
                record.name.as_str(),
                age_seconds(newest.get(&record.id)?.0?),
            ))
        });
        let pool = status.pools.iter().find(|pool| pool.node == node.as_str());
        let scrub = pool.map(|_| {
            let age = ScrubAge::of(&self.data_plane.last_scrub(), self.scrub_interval_days, now_ms());
            Measurement {
                warning: age.limit_seconds,
                ..measured("scrub", "scrub_age_seconds", node.as_str(), age.seconds)
            }
        });
        snapshots.chain(scrub).collect()
    }

    /// A volume without snapshots counts from its creation.
    async fn find_newest_snapshots(&self, volumes: &[(&VolumeRecord, u64)]) {
        let looked_up =
            |record: &VolumeRecord| self.observed.newest_snapshots.lock().get(&record.id).map(|(_, at)| *at);
        let interval = LOOKUP_INTERVAL_PER_VOLUME * volumes.len() as u32;
        let mut due = volumes.to_vec();
        due.retain(|(record, _)| looked_up(record).is_none_or(|at| at.elapsed() >= interval));
        due.sort_by_cached_key(|(record, _)| looked_up(record));
        for (record, created_ms) in due {
            // A volume that is not served must not use up the time of the others.
            let listed =
                tokio::time::timeout(LOOKUP_TIMEOUT / 4, self.snapshots.list(record.id, &record.name)).await;
            let mut known = self.observed.newest_snapshots.lock();
            let taken_ms = match listed {
                Ok(Ok(listed)) => {
                    Some(listed.last().map_or(created_ms, |newest| newest.record.taken_unix_ms))
                }
                _ => known.get(&record.id).and_then(|(taken_ms, _)| *taken_ms),
            };
            known.insert(record.id, (taken_ms, Instant::now()));
        }
    }
}

fn measured(check: &str, name: &str, about: &str, value: u64) -> Measurement {
    Measurement {
        check: check.into(),
        name: name.into(),
        about: about.into(),
        value,
        warning: None,
        critical: None,
    }
}

fn age_seconds(unix_ms: u64) -> u64 {
    now_ms().abs_diff(unix_ms) / 1000
}

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Bounds the load on the data plane, however often monitors ask.
const LOOKUP_INTERVAL_PER_VOLUME: Duration = Duration::from_millis(50);
