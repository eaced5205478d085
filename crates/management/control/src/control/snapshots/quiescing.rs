//! Snapshots between the site's commands that quiesce and resume the hosts, and the alert for those that went without.

use std::time::Duration;

use super::Snapshots;
use crate::control::Refusal;
use crate::control::attention::{self, SNAPSHOT_FAILED};
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_message::message;
use gemel_node::snapshot_commands::SnapshotContext;
use gemel_rpc::management::{Attention, Severity};

impl Snapshots {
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
        let context = SnapshotContext { volumes, snapshot: name.to_owned(), is_scheduled };
        match self
            .snapshot_commands
            .hold_in_class(context, place.unwrap_or((String::new(), MAX_STALL)), taking)
            .await
        {
            Ok(taken) => taken,
            Err(reason) => Err(Refusal::Impossible(message!("snapshot-not-quiesced", reason).into())),
        }
    }

    /// Whether the site has such commands, so that snapshots are taken one at a time.
    pub(crate) fn quiesces_hosts(&self) -> bool {
        self.snapshot_commands.are_configured()
    }

    /// The alert for volumes whose last scheduled snapshot is only crash-consistent.
    pub(crate) fn unquiesced_alert(&self, state: &ControlState) -> Option<Attention> {
        let volumes = self.snapshot_commands.unquiesced_volumes(|name| {
            let record = name.parse().ok().and_then(|name| state.volume(&name));
            record.is_some_and(|own| own.primary == self.core.node && shortest_interval(state, own).is_some())
        });
        let (volume, reason) = volumes.first_key_value()?;
        let message = message!("status-snapshots-not-quiesced", volume, reason, count = volumes.len());
        let action = message!("action-check-snapshot-command");
        let item = attention::item(SNAPSHOT_FAILED, Severity::Warning, "snapshots.before", message, action);
        Some(Attention { node: self.core.node.to_string(), ..item })
    }
}

/// Of a volume's own schedules and those of its policies.
fn shortest_interval(state: &ControlState, record: &VolumeRecord) -> Option<Duration> {
    let of_policies = state.policies_of(record).flat_map(|(_, policy)| &policy.rules.schedules);
    let all = of_policies.map(|schedule| schedule.interval).chain(record.snapshot_schedules.iter());
    all.map(|schedule| Duration::from_secs(schedule.every_seconds)).min()
}

/// How long a scheduled snapshot waits for other snapshots' commands that hang.
const MAX_STALL: Duration = Duration::from_secs(300);
