//! Changes of the credentials of connected hosts ([`gemel_cluster::state::former_chap`]).
//!
//! Guarantees: a node confirms a change only when the host has as many sessions there as before, all with the new credentials.

use std::collections::BTreeMap;

use super::Hosts;
use crate::control::Refusal;
use crate::control::core::clamp;
use gemel_cluster::name::NodeName;
use gemel_cluster::state::Command;
use gemel_cluster::state::former_chap::FormerChapCommand;
use gemel_cluster::state::host::HostCommand;
use gemel_message::message;
use gemel_node::sessions::Validity;

impl Hosts {
    /// Records which hosts have moved to their new credentials on this node, and which have come back with the former ones.
    pub async fn confirm_key_changes(&self) -> Result<(), Refusal> {
        let (state, node) = (self.core.state(), &self.core.node);
        if state.former_chap().is_empty() {
            return Ok(());
        }
        // The sessions must be judged by this state, or by a later one.
        self.data_plane.catch_up().await?;
        let report = self.session_report().await?;
        for (initiator, former) in state.former_chap() {
            let own = Vec::from_iter(
                report.sessions.iter().filter(|session| session.initiator == initiator.as_str()),
            );
            let (count, worst) =
                (clamp(own.len() as u64), own.iter().map(|session| session.credentials).max());
            let sessions = match (former.awaited.get(node), worst) {
                (Some(awaited), Some(Validity::Current)) if count >= *awaited => 0,
                (None, Some(Validity::Former)) => count,
                _ => continue,
            };
            let (node, since_index) = (node.clone(), former.since_index);
            let step = FormerChapCommand::Await { initiator: initiator.clone(), since_index, node, sessions };
            self.core.change(command(step)).await?;
            self.data_plane.catch_up().await?;
            if !self.core.state().former_chap().contains_key(initiator) {
                self.core.events.log_info("chap-cleared", message!("chap-former-revoked", initiator), &[]);
            }
        }
        Ok(())
    }

    /// The number of each initiator's sessions on each node. A node that does not answer is taken to have as many as this one.
    pub fn sessions_by_node(&self) -> BTreeMap<String, BTreeMap<NodeName, u32>> {
        let (state, known) = (self.core.state(), self.known_hosts.lock());
        let mut counts = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (node, _) in state.nodes() {
            for path in known.other.as_ref().filter(|_| *node != self.core.node).unwrap_or(&known.own) {
                *counts.entry(path.initiator.clone()).or_default().entry(node.clone()).or_default() += 1;
            }
        }
        counts
    }
}

fn command(step: FormerChapCommand) -> Command {
    Command::Hosts(HostCommand::FormerChap(step))
}
