//! Snapshots between the site's commands that quiesce and resume the hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Snapshots;
use crate::control::{Refusal, now_ms};
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::{Message, message};
use gemel_model::conditions::shortest_interval;
use gemel_node::snapshot_commands::SnapshotContext;

/// When each volume's snapshot went without quiescing, in milliseconds since 1970, and why.
pub(super) type Unquiesced = BTreeMap<VolumeId, (u64, Message)>;

impl Snapshots {
    /// Resumes the hosts that an earlier process has left quiesced.
    pub(crate) async fn resume_hosts(&self) {
        self.snapshot_commands.resume_hosts().await;
    }

    /// Why hosts may still be quiesced.
    pub(crate) fn resume_error(&self, state: &ControlState) -> Option<Message> {
        self.snapshot_commands.forget_failures(|name, failed_ms| {
            let record = name.parse().ok().and_then(|name| state.volume(&name));
            (record.is_some() || state.cluster().is_none()) && self.is_last_snapshot(state, record, failed_ms)
        });
        self.snapshot_commands.trouble()
    }

    /// Whether the last snapshot that this node has taken of a volume still counts. The other node reports on the next one of a
    /// volume that has moved. After a restart, the state may not have the volume yet.
    fn is_last_snapshot(&self, state: &ControlState, record: Option<&VolumeRecord>, taken_ms: u64) -> bool {
        let interval = record.and_then(|record| shortest_interval(state, record)).unwrap_or(UNKNOWN_INTERVAL);
        record.is_some_and(|record| record.primary == self.core.node)
            || Duration::from_millis(now_ms().abs_diff(taken_ms)) < interval
    }

    /// Runs `taking` between the pre-snapshot and post-snapshot commands.
    pub(crate) async fn with_hosts_quiesced<T>(
        &self,
        volumes: &[&VolumeName],
        name: &str,
        is_scheduled: bool,
        taking: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let place = self.core.look(|state| {
            let record = state.volume(volumes.first()?)?;
            let policies: Vec<_> = state.policies_of(record).map(|(name, _)| name.as_str()).collect();
            Some((policies.join(" "), MAX_STALL.min(shortest_interval(state, record)? / 2)))
        });
        let volumes = volumes.iter().map(|volume| volume.as_str()).collect::<Vec<_>>().join(" ");
        let context = SnapshotContext { volumes: volumes.clone(), snapshot: name.to_owned(), is_scheduled };
        let place = place.unwrap_or((String::new(), MAX_STALL));
        let held = self.snapshot_commands.hold_in_class(context, place, taking).await;
        if self.quiesces_hosts() && matches!(held, Ok(Ok(_))) {
            self.note_quiescing(&volumes);
        }
        match held {
            Ok(taken) => taken,
            Err(reason) => Err(Refusal::Impossible(message!("snapshot-not-quiesced", reason))),
        }
    }

    /// Records how the pre-snapshot command went for these volumes, whose names are separated by spaces.
    fn note_quiescing(&self, volumes: &str) {
        let state = self.core.state();
        let id_of = |name: &str| {
            name.parse::<VolumeName>().ok().and_then(|name| state.volume(&name).map(|record| record.id))
        };
        let mut reasons = self.snapshot_commands.unquiesced_volumes(|name| id_of(name).is_some());
        self.unquiesced.update(|failures| {
            for (name, id) in volumes.split(' ').filter_map(|name| Some((name, id_of(name)?))) {
                failures.remove(&id);
                failures.extend(reasons.remove(name).map(|reason| (id, (now_ms(), reason))));
            }
        });
    }

    /// Whether the site has such commands, so that snapshots are taken one at a time.
    pub(crate) fn quiesces_hosts(&self) -> bool {
        self.snapshot_commands.are_configured()
    }

    /// The volumes whose last scheduled snapshot is only crash-consistent.
    pub(crate) fn unquiesced_volumes(&self, state: &ControlState) -> BTreeMap<VolumeId, Message> {
        let mut volumes = self.unquiesced.lock();
        volumes.retain(|id, (taken_ms, _)| self.is_last_snapshot(state, state.volume_by_id(*id), *taken_ms));
        volumes
            .iter()
            .filter(|_| self.quiesces_hosts())
            .map(|(id, (_, reason))| (*id, reason.clone()))
            .collect()
    }
}

const UNKNOWN_INTERVAL: Duration = Duration::from_secs(86_400);
/// How long a scheduled snapshot waits for other snapshots' commands that hang.
const MAX_STALL: Duration = Duration::from_secs(300);
