//! The limits of the scopes of tokens.

use std::collections::BTreeMap;

use crate::{Plan, Planner, Refusal, clamp};
use gemel_cluster::state::scope::ScopeCommand;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::message;
use gemel_rpc::management as messages;

impl Planner for messages::SetScopeRequest {
    type Outcome = messages::TokenScope;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let find = |plan: &Plan| {
            let found = list(&plan.state()).into_iter().find(|scope| scope.label == self.label);
            found.ok_or_else(|| {
                Refusal::NotFound(message!("scope-not-found", scope = self.label.escape_debug()))
            })
        };
        let label = find(plan)?.label;
        if let Some(limit) = self.max_volumes {
            let limit = (limit > 0).then_some(limit);
            plan.apply(Command::Scopes(ScopeCommand::LimitVolumes { label, limit }))?;
        }
        find(plan)
    }
}

/// The scopes of all tokens, by label.
pub fn list(state: &ControlState) -> Vec<messages::TokenScope> {
    let scopes = BTreeMap::from_iter(state.scopes().map(|scope| (scope.label(), scope)));
    let shown = scopes.into_iter().map(|(label, scope)| {
        let (count, limit) = state.scope_volumes(scope);
        messages::TokenScope {
            volume_count: clamp(count as u64),
            max_volumes: clamp(limit as u64),
            default_limit: state.volume_limit_of(&label).is_none(),
            label,
        }
    });
    shown.collect()
}
