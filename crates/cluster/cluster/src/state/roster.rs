//! Which volumes took part in group snapshots, so that a restore can name one that was purged or relabelled since. A roster is
//! recorded only when a group has changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{ControlState, Outcome};
use crate::name::VolumeName;
use gemel_base::units::VolumeId;

/// The volumes of a series of group snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Roster {
    /// How the names of a schedule's snapshots begin. Empty for manual snapshots.
    pub series: String,
    /// The time of the first, in milliseconds since the Unix epoch.
    pub since_unix_ms: u64,
    /// With the names that they had then.
    pub members: BTreeMap<VolumeId, VolumeName>,
}

impl ControlState {
    /// The rosters that have a volume, newest first.
    pub fn rosters_of(&self, volume: VolumeId) -> impl Iterator<Item = &Roster> {
        self.work
            .rosters
            .values()
            .map(Arc::as_ref)
            .rev()
            .filter(move |roster| roster.members.contains_key(&volume))
    }

    /// Whether a roster differs from the last of its series.
    pub fn is_new_roster(&self, new: &Roster) -> bool {
        let is_related = |roster: &&Roster| {
            roster.series == new.series && roster.members.keys().any(|id| new.members.contains_key(id))
        };
        let last = self.work.rosters.values().map(Arc::as_ref).rfind(is_related);
        last.map_or(new.members.len() > 1, |roster| !roster.members.keys().eq(new.members.keys()))
    }

    pub(super) fn add_roster(&mut self, new: Roster) -> Outcome {
        let all = &mut self.work.rosters;
        all.retain(|_, roster| roster.members.keys().any(|id| self.volumes.contains_key(id)));
        all.insert(all.keys().next_back().map_or(0, |last| last + 1), Arc::new(new));
        while all.values().map(|roster| roster.members.len()).sum::<usize>() > MAX_MEMBERS {
            all.pop_first();
        }
        Outcome::Changed
    }
}

/// Of all rosters. The oldest give way.
const MAX_MEMBERS: usize = 1 << 14;
