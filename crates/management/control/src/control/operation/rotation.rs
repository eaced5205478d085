//! The request to [replace the certificate authority](gemel_cluster::state::authority), and the alert that shows its progress.

use std::collections::BTreeSet;

use super::Operation;
use crate::control::Refusal;
use gemel_cluster::state::ControlState;
use gemel_cluster::state::authority::AuthorityCommand;
use gemel_message::{Message, ToMessage, message};
use gemel_model::impact::Change;
use gemel_node::config::Config;
use gemel_peer::authority::Authority;
use gemel_rpc::management::{Plan, RotateCaRequest};
use gemel_rpc::text::plan;

impl Operation {
    /// Begins a rotation, or leaves the unreachable members out of the one that runs.
    pub async fn rotate_ca(&self, config: &Config, request: RotateCaRequest) -> Result<Plan, Refusal> {
        let pair =
            config.pair.as_ref().ok_or_else(|| Refusal::Impossible(message!("rotation-needs-pair")))?;
        // One node must be able to open the secrets.
        Authority::load(&pair.tls_dir, pair.cluster_uuid)
            .map_err(|error| Refusal::Impossible(error.to_message()))?;
        let (state, mut members, mut lines) =
            (self.core.state(), BTreeSet::from([config.node.clone()]), Vec::new());
        let known = state.authority();
        for peer in &pair.peers {
            let member = &peer.name;
            let takes_part = state.key_of((!peer.witness).then_some(member)).is_some()
                && known.rotation.as_ref().is_none_or(|rotation| rotation.members.contains_key(member));
            if takes_part && self.core.is_reachable(member) {
                members.insert(member.clone());
            } else if takes_part && !request.force {
                return Err(Refusal::Impossible(message!("rotation-member-away", member)));
            } else {
                lines.push(message!("rotation-plan-left-out", member));
            }
        }
        lines.insert(0, message!("rotation-plan-members", members = listed(&members)));
        lines.extend(consequences(&state, config));
        let command = AuthorityCommand::Rotate(members.clone()).toward(known.generation.saturating_add(1));
        self.core.approve(Change::Commands(vec![command.clone()])).await?;
        if !request.dry_run {
            self.core.change(command).await?;
            self.core.events.log_info(
                "ca-rotation-started",
                message!("rotation-started", members = listed(&members)),
                &[],
            );
        }
        Ok(plan(lines, !request.dry_run))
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
