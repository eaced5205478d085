//! Carries out protection policies, and reports their failures. [`snapshots`] takes their snapshots; a volume's retention window
//! follows from the state.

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
use gemel_cluster::state::policy::Policy;
use gemel_message::{Message, message};
use gemel_model::conditions::troubles::Trouble;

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
        let message = message!("status-policy-failed", policy, reason);
        if self.failures.lock().insert(key, message.clone()).is_none() {
            self.core.events.log_warning("policy-failed", message, &[("policy", policy.to_string())]);
        }
    }

    /// The policies that this node cannot carry out.
    pub(super) fn troubles(&self, state: &ControlState) -> Vec<Trouble> {
        let mut failures = self.failures.lock();
        failures.retain(|(name, part), _| {
            state.policies().get(name).is_some_and(|Policy { rules, .. }| match part {
                Some(mark) => rules.schedules.iter().any(|schedule| schedule.mark(name) == *mark),
                None => rules.replication.is_some(),
            })
        });
        let by_policy: BTreeMap<_, _> =
            failures.iter().map(|((policy, _), message)| (policy, message)).collect();
        by_policy
            .into_iter()
            .map(|(policy, message)| Trouble::PolicyFailed(policy.clone(), message.clone()))
            .collect()
    }
}
