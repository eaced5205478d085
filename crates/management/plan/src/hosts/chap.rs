//! The CHAP credentials of initiators, hosts and groups. These plans need the secrets opened, and the sessions.

use std::collections::BTreeMap;

use crate::{Plan, Planner, Refusal};
use gemel_base::dhchap_key::DhchapKey;
use gemel_base::nqn::is_nqn;
use gemel_cluster::name::NameError;
use gemel_cluster::state::access::{AllowedInitiator, ChapCredentials, InitiatorChap};
use gemel_cluster::state::former_chap::{FORMER_PREFIX, FormerChapCommand};
use gemel_cluster::state::host::HostCommand;
use gemel_cluster::state::scope::ScopeCommand;
use gemel_cluster::state::secret::Secret;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::{Message, message};
use gemel_model::conditions::MAX_HOST_ALERTS;
use gemel_rpc::management as messages;

impl Planner for messages::SetChapRequest {
    const READS_SECRETS: bool = true;
    const CHANGES_ACCESS: bool = true;
    type Outcome = messages::SetChapResponse;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let (initiator, state) = (owner(&self.initiator)?, plan.state());
        let credentials = |given: &messages::ChapCredential| ChapCredentials {
            user: given.user.clone(),
            secret: Secret::new(given.secret.clone()),
        };
        let incoming = self.incoming.as_ref().map(credentials);
        let incoming = incoming.ok_or_else(|| Refusal::Invalid(message!("chap-secret-required")))?;
        let mutual = match &self.outgoing {
            Some(given) => (*given != messages::ChapCredential::default()).then(|| credentials(given)),
            None => stored_mutual(&state, &initiator)?,
        };
        let chap = InitiatorChap { incoming, mutual };
        if state.has_only_nvme(&initiator) && !has_only_keys(&chap) {
            return Err(Refusal::Invalid(message!("chap-key-invalid", initiator)));
        }
        plan.warn(overridden_members(&state, &initiator));
        let command = match initiator.clone() {
            AllowedInitiator::Named(initiator) => {
                Command::SetChap { initiator, incoming: chap.incoming, mutual: chap.mutual }
            }
            owner => Command::Hosts(HostCommand::SetChap { owner, chap: Some(chap) }),
        };
        if apply_keeping_credentials(plan, command)? {
            plan.log("chap-set", message!("chap-secrets-set", initiator));
        }
        if matches!(initiator, AllowedInitiator::Host(_)) && state.owner_of(&initiator).is_some() {
            follow_in_scope(plan, initiator)?;
        }
        Ok(Self::Outcome {})
    }
}

impl Planner for messages::ClearChapRequest {
    const READS_SECRETS: bool = true;
    const CHANGES_ACCESS: bool = true;
    type Outcome = messages::ClearChapResponse;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        if let Some(former) = self.initiator.strip_prefix(FORMER_PREFIX) {
            return revoke_former(plan, &owner(former)?).map(|()| Self::Outcome {});
        }
        let initiator = owner(&self.initiator)?;
        let command = match initiator.clone() {
            AllowedInitiator::Named(initiator) => Command::ClearChap { initiator },
            owner => Command::Hosts(HostCommand::SetChap { owner, chap: None }),
        };
        if !apply_keeping_credentials(plan, command)? {
            return Err(Refusal::NotFound(message!("chap-secrets-not-found", initiator)));
        }
        plan.log("chap-cleared", message!("chap-secrets-removed", initiator));
        Ok(Self::Outcome {})
    }
}

/// The initiators, hosts and groups that have CHAP credentials.
pub fn chap_users(state: &ControlState) -> Vec<messages::Chap> {
    let user = |credentials: &ChapCredentials| messages::ChapUser { user: credentials.user.clone() };
    let own = state.chap_initiators().map(|(initiator, chap)| (initiator.to_string(), chap));
    let shared = state.shared_chap().map(|(owner, chap)| (owner.to_string(), chap));
    let all = shared.chain(own).map(|(initiator, chap)| messages::Chap {
        initiator,
        incoming: Some(user(&chap.incoming)),
        outgoing: chap.mutual.as_ref().map(user),
    });
    all.collect()
}

/// Adds a command that may give initiators other credentials. Those that are connected keep their present ones for a while
/// ([`gemel_cluster::state::former_chap`]). Returns whether the command changes anything.
pub(super) fn apply_keeping_credentials(plan: &mut Plan, command: Command) -> Result<bool, Refusal> {
    let (state, next) = (plan.state(), plan.state_after(&command)?);
    let (before, mut kept) = (state.chap_in_force(), BTreeMap::new());
    for (initiator, new @ (owner, chap)) in &next.chap_in_force() {
        let old = before.get(initiator);
        if is_nqn(initiator.as_str()) && old != Some(new) && !has_only_keys(chap) {
            // It cannot connect with the iSCSI secret of its host or group.
            plan.warn([message!("chap-secret-not-a-key", initiator, owner)]);
        }
        if old.is_some_and(|(_, old)| old != chap)
            && let Some(sessions) = plan.connections()?.get(initiator.as_str())
        {
            kept.insert((*initiator).clone(), sessions.clone());
        }
    }
    if !kept.is_empty() {
        plan.apply(Command::Hosts(HostCommand::FormerChap(FormerChapCommand::Keep(kept))))?;
    }
    plan.apply(command)
}

/// Revokes the former credentials of an initiator, or of the members of a host or group.
fn revoke_former(plan: &mut Plan, initiator: &AllowedInitiator) -> Result<(), Refusal> {
    let state = plan.state();
    let mut members = state.members(initiator);
    members.retain(|name| state.former_chap().contains_key(*name));
    if members.is_empty() {
        return Err(Refusal::NotFound(message!("chap-former-not-found", initiator)));
    }
    let revoke = FormerChapCommand::Revoke(members.into_iter().cloned().collect());
    plan.apply(Command::Hosts(HostCommand::FormerChap(revoke)))?;
    plan.log("chap-cleared", message!("chap-former-revoked", initiator));
    Ok(())
}

/// Follows up new credentials of a scope's host. The scope's own replace those of the host's initiators, which would take
/// precedence and which its driver does not know.
fn follow_in_scope(plan: &mut Plan, entry: AllowedInitiator) -> Result<(), Refusal> {
    let (state, is_foreign) = (plan.state(), plan.caller.scope.is_none());
    let members = state.members(&entry);
    for (initiator, _) in state.chap_initiators().filter(|(name, _)| !is_foreign && members.contains(name)) {
        plan.apply(Command::ClearChap { initiator: initiator.clone() })?;
    }
    if state.has_foreign_chap(&entry) != is_foreign {
        plan.apply(Command::Scopes(ScopeCommand::MarkChap { entry, is_foreign }))?;
    }
    Ok(())
}

/// The stored credentials with which the target authenticates to `owner`.
fn stored_mutual(state: &ControlState, owner: &AllowedInitiator) -> Result<Option<ChapCredentials>, Refusal> {
    let chap = match owner {
        AllowedInitiator::Named(initiator) => state.chap(initiator),
        _ => state.shared_chap().find(|(other, _)| *other == owner).map(|(_, chap)| chap),
    };
    match chap.and_then(|chap| chap.mutual.clone()) {
        Some(mutual) if mutual.secret.is_sealed() => {
            Err(Refusal::Impossible(message!("chap-mutual-secret-needed", owner)))
        }
        mutual => Ok(mutual),
    }
}

/// Whether an NVMe host could use these secrets, as far as they can be read.
fn has_only_keys(chap: &InitiatorChap) -> bool {
    let mut secrets = chap.mutual.iter().chain([&chap.incoming]).filter_map(|one| one.secret.clear());
    secrets.all(|secret| DhchapKey::parse(secret.as_bytes()).is_some())
}

/// Names the members of a host or group for which other credentials take precedence, and so stay valid.
fn overridden_members(state: &ControlState, owner: &AllowedInitiator) -> Vec<Message> {
    use AllowedInitiator::{Group, Host, Named};
    let in_force = state.chap_in_force();
    let members = state.members(owner).into_iter().filter_map(|name| Some((name, &in_force.get(name)?.0)));
    members
        .filter(|(_, other)| matches!((owner, *other), (Host(_) | Group(_), Named(_)) | (Group(_), Host(_))))
        .take(MAX_HOST_ALERTS)
        .map(|(initiator, other)| message!("chap-secret-overridden", initiator, owner, other))
        .collect()
}

/// `*` has no credentials, and fails as an initiator name.
fn owner(text: &str) -> Result<AllowedInitiator, NameError> {
    match text.parse()? {
        AllowedInitiator::Everyone => text.parse().map(AllowedInitiator::Named),
        owner => Ok(owner),
    }
}
