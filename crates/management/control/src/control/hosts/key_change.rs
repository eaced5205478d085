//! Changes of the credentials of connected hosts ([`gemel_cluster::state::former_chap`]).
//!
//! Guarantees: a node confirms a change only when the host has as many sessions there as before, all with the new credentials.
//! An alert names each host that uses other credentials than its present ones, or still may.

use std::collections::BTreeMap;

use super::Hosts;
use crate::control::core::clamp;
use crate::control::{Refusal, gate};
use gemel_base::dhchap_key::DhchapKey;
use gemel_base::nqn::is_nqn;
use gemel_cluster::name::{InitiatorName, NodeName};
use gemel_cluster::state::access::AllowedInitiator;
use gemel_cluster::state::former_chap::FormerChapCommand;
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::message;
use gemel_model::conditions::MAX_HOST_ALERTS;
use gemel_model::conditions::troubles::Trouble;
use gemel_node::engine::ChapCredential;
use gemel_node::sessions::Validity;

impl Hosts {
    /// The command that keeps the credentials of the connected initiators to which `change` gives other ones.
    pub(super) fn keep_credentials(&self, change: &Command) -> Result<Option<Command>, Refusal> {
        let (state, next) = (self.core.state(), self.core.state_after(vec![change.clone()])?);
        self.warn_of_secrets_without_keys(&state, &next);
        let (after, mut kept) = (next.chap_in_force(), BTreeMap::new());
        for (initiator, old) in state.chap_in_force() {
            if let Some(new) = after.get(initiator).filter(|new| **new != old)
                && self.secrets.open_chap(&old.0, old.1) != self.secrets.open_chap(&new.0, new.1)
            {
                kept.insert(initiator.clone(), self.sessions_by_node(&state, initiator));
            }
        }
        kept.retain(|_, sessions| !sessions.is_empty());
        Ok((!kept.is_empty()).then(|| command(FormerChapCommand::Keep(kept))))
    }

    /// Names the NVMe initiators that get the iSCSI secret of their host or group, with which they cannot connect.
    fn warn_of_secrets_without_keys(&self, before: &ControlState, after: &ControlState) {
        let known = before.chap_in_force();
        let is_key = |credential: &ChapCredential| DhchapKey::parse(&credential.secret).is_some();
        for (initiator, new) in after.chap_in_force() {
            if is_nqn(initiator.as_str())
                && known.get(initiator) != Some(&new)
                && let Some(secrets) = self.secrets.open_chap(&new.0, new.1)
                && !(is_key(&secrets.incoming) && secrets.outgoing.iter().all(is_key))
            {
                gate::warn(message!("chap-secret-not-a-key", initiator, owner = new.0));
            }
        }
    }

    /// Applies a command without secrets that may give initiators other credentials. Returns whether anything changed.
    pub(super) async fn apply_keeping_credentials(&self, change: Command) -> Result<bool, Refusal> {
        let keep = self.keep_credentials(&change)?;
        self.core.apply_together(keep.into_iter().chain([change]).collect()).await
    }

    /// Revokes the former credentials of an initiator, or of the members of a host or group.
    pub(super) async fn revoke_former_chap(&self, initiator: AllowedInitiator) -> Result<(), Refusal> {
        let _change_lock = self.core.change_lock().await;
        let state = self.core.state();
        let mut members = state.members(&initiator);
        members.retain(|name| state.former_chap().contains_key(*name));
        if members.is_empty() {
            return Err(Refusal::NotFound(message!("chap-former-not-found", initiator)));
        }
        let revoke = FormerChapCommand::Revoke(members.into_iter().cloned().collect());
        self.core.change(command(revoke)).await?;
        self.data_plane.catch_up().await?;
        self.core.events.log_info("chap-cleared", message!("chap-former-revoked", initiator), &[]);
        Ok(())
    }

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

    /// The hosts that have not moved to their present credentials on this node.
    pub(super) fn outdated_keys(&self, state: &ControlState) -> Vec<Trouble> {
        let (node, outdated) = (&self.core.node, self.known_hosts.lock().outdated.clone());
        let awaited = state.former_chap().iter().filter(|(initiator, former)| {
            former.awaited.contains_key(node) && !outdated.contains_key(initiator.as_str())
        });
        let awaited = awaited.map(|(initiator, _)| (initiator.as_str(), Validity::Current));
        let trouble =
            |(initiator, validity): (&str, Validity)| Trouble::HostKey(initiator.to_owned(), validity);
        let connected = outdated.iter().map(|(initiator, validity)| (initiator.as_str(), *validity));
        connected.chain(awaited).take(MAX_HOST_ALERTS).map(trouble).collect()
    }

    /// The nodes on which an initiator has sessions. A node that does not answer is taken to have as many as this one.
    fn sessions_by_node(&self, state: &ControlState, initiator: &InitiatorName) -> BTreeMap<NodeName, u32> {
        let known = self.known_hosts.lock();
        let count = |node: &NodeName| {
            let paths = known.other.as_ref().filter(|_| *node != self.core.node).unwrap_or(&known.own);
            clamp(paths.iter().filter(|path| path.initiator == initiator.as_str()).count() as u64)
        };
        state.nodes().map(|(node, _)| (node.clone(), count(node))).filter(|(_, count)| *count > 0).collect()
    }
}

fn command(step: FormerChapCommand) -> Command {
    Command::Hosts(HostCommand::FormerChap(step))
}
