//! The credentials with which an initiator was connected when they were replaced. They stay valid until it uses the new ones
//! on every node, so that it can restore a path in the meantime. Backups omit them.
//!
//! Invariant: only an initiator that has credentials has former ones.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::ControlState;
use super::access::{AllowedInitiator, InitiatorChap};
use crate::name::{InitiatorName, NodeName};

/// Before an owner's name in a request to clear credentials: only the former ones are meant.
pub const FORMER_PREFIX: &str = "former:";

/// An initiator's change of credentials that is in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FormerChap {
    /// Oldest first, each with the owner for which it is sealed.
    pub credentials: Vec<(AllowedInitiator, InitiatorChap)>,
    /// The nodes on which the initiator has yet to use the new ones, each with the sessions that it had there.
    pub awaited: BTreeMap<NodeName, u32>,
    /// The log entry of the last change.
    pub since_index: u64,
}

/// A step of such a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum FormerChapCommand {
    /// Keeps the present credentials of these initiators, which have these sessions. It belongs in one batch with the command
    /// that replaces them.
    Keep(BTreeMap<InitiatorName, BTreeMap<NodeName, u32>>),
    /// Sets the sessions that a node waits for.
    Await {
        initiator: InitiatorName,
        /// The change that the node has seen. The command has no effect on a later one.
        since_index: u64,
        node: NodeName,
        /// Zero if all use the new credentials.
        sessions: u32,
    },
    /// Revokes the former credentials of these initiators.
    Revoke(BTreeSet<InitiatorName>),
}

impl ControlState {
    /// The changes of credentials that are in progress.
    pub fn former_chap(&self) -> &BTreeMap<InitiatorName, FormerChap> {
        &self.former_chap
    }

    /// [`Self::prune_former_chap`] must follow.
    pub(super) fn change_former_chap(&mut self, command: FormerChapCommand) {
        let mut all = std::mem::take(&mut self.former_chap);
        match command {
            FormerChapCommand::Keep(mut sessions) => {
                for (initiator, (owner, chap)) in self.chap_in_force() {
                    let Some(awaited) = sessions.remove(initiator) else { continue };
                    let former = all.entry(initiator.clone()).or_default();
                    if former.credentials.len() >= MAX_FORMER {
                        // A host that has followed none of the changes still has the oldest.
                        former.credentials.remove(1);
                    }
                    former.credentials.push((owner, chap.clone()));
                    former.awaited.extend(awaited);
                    former.since_index = self.applied_index;
                }
            }
            FormerChapCommand::Await { initiator, since_index, node, sessions } => {
                if let Some(former) =
                    all.get_mut(&initiator).filter(|change| change.since_index == since_index)
                {
                    former.awaited.insert(node, sessions);
                }
            }
            FormerChapCommand::Revoke(initiators) => all.retain(|name, _| !initiators.contains(name)),
        }
        self.former_chap = all;
    }

    /// Ends the changes that no node waits for, and those of initiators that have no credentials any more.
    pub(super) fn prune_former_chap(&mut self) {
        if self.former_chap.is_empty() {
            return;
        }
        let mut all = std::mem::take(&mut self.former_chap);
        let in_force = self.chap_in_force();
        all.retain(|initiator, former| {
            former.awaited.retain(|node, sessions| *sessions > 0 && self.nodes.contains_key(node));
            !former.awaited.is_empty() && in_force.contains_key(initiator)
        });
        self.former_chap = all;
    }
}

/// The most former credentials of one initiator.
const MAX_FORMER: usize = 3;
