//! The request to [replace the certificate authority](gemel_cluster::state::authority).

use std::collections::BTreeSet;

use crate::{Plan, Planner, Refusal};
use gemel_cluster::state::ControlState;
use gemel_cluster::state::authority::AuthorityCommand;
use gemel_message::{Message, message};
use gemel_model::conditions::members::is_in_service;
use gemel_node::config::Config;
use gemel_rpc::management as messages;

/// Begins a rotation, or leaves the unreachable members out of the one that runs.
impl Planner for messages::RotateCaRequest {
    type Outcome = messages::Plan;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        // One node must be able to open the secrets.
        plan.check_authority()?;
        let (config, state) = (plan.config()?, plan.state());
        let Some((pair, status)) = config.pair.as_ref().zip(plan.quorum.clone()) else {
            return Err(Refusal::Impossible(message!("rotation-needs-pair")));
        };
        let (known, mut members, mut left_out) =
            (state.authority(), BTreeSet::from([config.node.clone()]), Vec::new());
        for peer in &pair.peers {
            let member = &peer.name;
            let takes_part = state.key_of((!peer.witness).then_some(member)).is_some()
                && known.rotation.as_ref().is_none_or(|rotation| rotation.members.contains_key(member));
            if takes_part && is_in_service(&status, member) {
                members.insert(member.clone());
            } else if takes_part && !self.force {
                return Err(Refusal::Impossible(message!("rotation-member-away", member)));
            } else {
                left_out.push(message!("rotation-plan-left-out", member));
            }
        }
        plan.note(message!("rotation-plan-members", members = listed(&members)));
        left_out.into_iter().chain(consequences(&state, &config)).for_each(|line| plan.note(line));
        plan.log("ca-rotation-started", message!("rotation-started", members = listed(&members)));
        plan.apply(AuthorityCommand::Rotate(members).toward(known.generation.saturating_add(1)))?;
        Ok(Self::Outcome::default())
    }
}

fn consequences(state: &ControlState, config: &Config) -> Vec<Message> {
    let mut lines = vec![message!("rotation-plan-identities")];
    if config.console.tls && config.console.certificate.is_none() {
        lines.push(message!("rotation-plan-console"));
        for (user, own) in state.users().filter(|(_, account)| !account.tokens.is_empty()) {
            lines.push(message!("rotation-plan-tokens", user, tokens = listed(own.tokens.keys())));
        }
    }
    lines.extend(state.remotes().map(|(remote, _)| message!("rotation-plan-remote", remote)));
    lines.push(message!("rotation-plan-secrets"));
    lines
}

fn listed(names: impl IntoIterator<Item = impl ToString>) -> String {
    Vec::from_iter(names.into_iter().map(|name| name.to_string())).join(", ")
}
