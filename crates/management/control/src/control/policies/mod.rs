//! Carries out protection policies, and reports their failures. [`snapshots`] takes their snapshots, and those of volumes' own
//! schedules. A volume's retention window follows from the state.

mod delays;
mod former;
mod left;
mod snapshots;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::core::Core;
use super::snapshots::Snapshots;
use gemel_base::sync::Mutex;
use gemel_cluster::name::PolicyName;
use gemel_cluster::state::ControlState;
use gemel_message::Message;

/// The cluster's protection policies.
pub struct Policies {
    core: Arc<Core>,
    snapshots: Arc<Snapshots>,
    /// Why this node cannot carry out a part of a policy: a schedule, by its mark, or the replication.
    failures: Mutex<BTreeMap<(PolicyName, Option<u64>), Message>>,
    listings: Mutex<left::Listings>,
}

impl Policies {
    pub(super) fn new(core: &Arc<Core>, snapshots: &Arc<Snapshots>) -> Self {
        Self {
            core: core.clone(),
            snapshots: snapshots.clone(),
            failures: Mutex::default(),
            listings: Mutex::default(),
        }
    }

    /// Records whether a part of a policy has been carried out. A new failure is logged.
    pub fn report(&self, policy: &PolicyName, part: Option<u64>, failure: Option<Message>) {
        let key = (policy.clone(), part);
        let Some(reason) = failure else { return drop(self.failures.lock().remove(&key)) };
        let message = gemel_model::conditions::failed_policy(policy, &reason);
        if self.failures.lock().insert(key, reason).is_none() {
            self.core.events.log_warning("policy-failed", message, &[("policy", policy.to_string())]);
        }
    }

    /// The last errors. Those of parts that are gone are forgotten.
    pub(super) fn errors(&self, state: &ControlState) -> BTreeMap<(PolicyName, Option<u64>), Message> {
        let mut failures = self.failures.lock();
        failures.retain(|(name, part), _| {
            state.policies().get(name).is_some_and(|policy| policy.has_part(name, *part))
        });
        failures.clone()
    }
}
