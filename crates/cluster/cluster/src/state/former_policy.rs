//! What a volume keeps of the policies that it has lost, until their recovery points have expired.
//! Their snapshots stay until an administrator deletes them.
//!
//! Guarantees: the command that takes a policy or its window from a volume also records that here. The state has no clock, so
//! the volume's primary adds the dates, and removes what has expired.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::policy::PolicyRules;
use super::retention::RetentionSeconds;
use super::volume::VolumeRecord;
use super::{ControlState, Outcome, Rejection, is_zero};
use crate::name::PolicyName;
use gemel_base::units::VolumeId;

/// What one volume keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct FormerPolicies {
    /// The longest window that it has lost.
    #[serde(skip_serializing_if = "is_zero")]
    pub window: Option<FormerWindow>,
}

/// A window that goes on for its length once more. So it has no gap if the policy comes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FormerWindow {
    pub seconds: RetentionSeconds,
    /// When the primary noticed the loss, in milliseconds since the Unix epoch.
    pub since_unix_ms: Option<u64>,
}

type Applied = BTreeMap<PolicyName, PolicyRules>;

impl FormerPolicies {
    fn note_change(&mut self, before: &Applied, after: &Applied) {
        // A window that is only shortened has been given a new expiry on purpose.
        let ended = before
            .iter()
            .filter(|(name, _)| after.get(*name).is_none_or(|now| now.retention_seconds.is_none()));
        let present = after.values().filter_map(|rules| rules.retention_seconds).max();
        if let Some(lost) = ended.filter_map(|(_, rules)| rules.retention_seconds).max() {
            let seconds = self.window.map_or(lost, |window| window.seconds.max(lost));
            self.window = Some(FormerWindow { seconds, since_unix_ms: None });
        }
        self.window.take_if(|window| Some(window.seconds) <= present);
    }
}

impl ControlState {
    /// How long a volume's recovery points are kept: for its retention window, or that of a former policy.
    pub fn window_in_effect(&self, record: &VolumeRecord) -> Option<RetentionSeconds> {
        let former = record.former_policies.window;
        self.retention_of(record).max(former.filter(|_| !record.is_replica()).map(|window| window.seconds))
    }

    /// Makes a change that may take policies from these volumes, or give them back.
    pub(super) fn noting_lost_policies(
        &mut self,
        volumes: Vec<VolumeId>,
        change: impl FnOnce(&mut Self) -> Result<Outcome, Rejection>,
    ) -> Result<Outcome, Rejection> {
        let before: Vec<_> = volumes.into_iter().map(|id| (id, self.applied_policies(id))).collect();
        let outcome = change(self)?;
        for (id, before) in before {
            let after = self.applied_policies(id);
            if before != after {
                self.change_volume(id, |record| record.former_policies.note_change(&before, &after));
            }
        }
        Ok(outcome)
    }

    pub(super) fn replace_former_policies(
        &mut self,
        id: VolumeId,
        expected: &FormerPolicies,
        next: FormerPolicies,
    ) -> Outcome {
        match self.volume_by_id_mut(id) {
            Ok(record) if record.former_policies == *expected => {
                Outcome::of_setting(&mut record.former_policies, next)
            }
            _ => Outcome::Unchanged,
        }
    }

    fn applied_policies(&self, id: VolumeId) -> Applied {
        let policies = self.volume_by_id(id).into_iter().flat_map(|record| self.policies_of(record));
        policies.map(|(name, policy)| (name.clone(), policy.rules.clone())).collect()
    }
}
