//! Remembers that a source's replica was promoted, until the remote says otherwise. Losing the link does not end that.

use std::collections::BTreeMap;

use super::Monitor;
use gemel_base::units::VolumeId;
use gemel_cluster::state::ControlState;
use gemel_replication::{Failure, FailureKind};

/// The remote's answer for each volume, and the times of its replication's start and last recovery point.
pub(super) type Divergences = BTreeMap<VolumeId, (Failure, (u64, Option<u64>))>;

impl Monitor {
    /// Takes up the remotes' last answers, and returns the divergences.
    pub(super) fn divergences(&self, state: &ControlState) -> BTreeMap<VolumeId, Failure> {
        let (activities, known) =
            (self.remotes.replication_activities(), self.observed.divergences.lock().clone());
        let now = Divergences::from_iter(state.replications().filter_map(|(record, replication)| {
            let (activity, times) = (
                activities.of(record.id),
                (replication.since_unix_ms, replication.source()?.last.map(|cut| cut.unix_ms)),
            );
            let has_answer = activity
                .problem
                .as_ref()
                .map_or(activity.is_confirmed, |problem| !problem.kind.is_transient());
            let found = match has_answer {
                true => (activity.problem.filter(|problem| problem.kind == FailureKind::Diverged)?, times),
                false => known.get(&record.id).filter(|(_, then)| *then == times)?.clone(),
            };
            Some((record.id, found))
        }));
        if now != known {
            self.observed.divergences.update(|known| known.clone_from(&now));
        }
        now.into_iter().map(|(id, (failure, _))| (id, failure)).collect()
    }
}
