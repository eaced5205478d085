//! The calls for remotes: pairing, each remote's limits, and this cluster's replication key.

use sha2::{Digest, Sha256};

use super::{bandwidth, optional};
use crate::policies::warnings;
use crate::{Plan, Planner, Refusal};
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::Command;
use gemel_cluster::state::remote::{Remote, RemoteInvitation};
use gemel_cluster::state::replication::ReplicationCommand;
use gemel_cluster::state::third_site::ThirdSiteCommand;
use gemel_cluster::state::user::KeyDigest;
use gemel_message::message;
use gemel_model::impact::Purpose;
use gemel_peer::joining::token::Secret;
use gemel_peer::remote::REPLICATION_PORT;
use gemel_peer::remote::token::PairingToken;
use gemel_peer::settings::with_port;
use gemel_replication::pairing::{self, FormerLimits, paired};
use gemel_rpc::management as messages;

/// The replication port has to be open before the token is handed out.
pub struct Invited(pub messages::RemoteToken);

/// The call answers with this remote.
pub struct ChangedRemote {
    pub name: RemoteName,
    pub has_responded: bool,
}

/// A new key has to be created.
pub struct KeyDiscarded;

impl Planner for messages::CreateRemoteTokenRequest {
    type Outcome = Invited;

    fn plan(&self, plan: &mut Plan) -> Result<Invited, Refusal> {
        if !self.addresses.is_empty() {
            checked_addresses(&self.addresses, u16::MAX)?;
        }
        let (name, secret, until_ms) =
            (optional(&self.name)?, Secret(plan.new_secret()?), plan.facts.now_ms + TOKEN_MS);
        let policy = pairing::token_policy(self.quota_bytes, self.keep_seconds);
        replicate(
            plan,
            ReplicationCommand::Invite(RemoteInvitation {
                secret: digest(&secret.0),
                until_unix_ms: until_ms,
                name,
                policy,
            }),
        )?;
        let token = plan.listen(self.addresses.clone())?.map(|(addresses, key)| {
            let token = PairingToken { key, secret, addresses: addresses.clone() }.to_string();
            messages::RemoteToken { token, addresses, until_ms }
        });
        Ok(Invited(token.unwrap_or_default()))
    }
}

impl Planner for messages::AddRemoteRequest {
    type Outcome = ChangedRemote;

    fn plan(&self, plan: &mut Plan) -> Result<ChangedRemote, Refusal> {
        let (remote, state): (RemoteName, _) = (self.name.parse()?, plan.state());
        let mut token: PairingToken = self.token.parse().map_err(Refusal::Invalid)?;
        let addresses = if self.addresses.is_empty() { &token.addresses } else { &self.addresses };
        token.addresses = checked_addresses(addresses, REPLICATION_PORT)?;
        if !self.replace && paired(&state, &remote).is_ok_and(|known| known.key != token.key) {
            return Err(Refusal::Exists(message!("remote-exists", remote)));
        }
        let policy = FormerLimits::of(&state).policy(&remote);
        let new = Remote { key: token.key.clone(), addresses: token.addresses.clone(), policy };
        replicate(plan, ReplicationCommand::SetRemote(remote.clone(), new))?;
        if plan.remote_key()?.as_ref() == Some(&token.key) {
            return Err(Refusal::Invalid(message!("remote-token-own")));
        }
        plan.pair(token)?;
        plan.log("remote-added", message!("remote-added", remote));
        Ok(ChangedRemote { name: remote, has_responded: true })
    }
}

impl Planner for messages::SetRemoteRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    type Outcome = ChangedRemote;

    fn plan(&self, plan: &mut Plan) -> Result<ChangedRemote, Refusal> {
        let name: RemoteName = self.name.parse()?;
        let mut remote = paired(&plan.state(), &name)?.clone();
        remote.policy.quota_bytes = self.quota_bytes.unwrap_or(remote.policy.quota_bytes);
        remote.policy.keep_seconds = self.keep_seconds.unwrap_or(remote.policy.keep_seconds);
        if let Some(text) = &self.bandwidth {
            remote.policy.bandwidth = bandwidth::parse(text).map_err(Refusal::Invalid)?;
        }
        if !self.addresses.is_empty() {
            if remote.addresses.is_empty() {
                return Err(Refusal::Invalid(message!("remote-has-no-addresses", remote = name)));
            }
            remote.addresses = checked_addresses(&self.addresses, REPLICATION_PORT)?;
        }
        replicate(plan, ReplicationCommand::SetRemote(name.clone(), remote))?;
        Ok(ChangedRemote { name, has_responded: false })
    }
}

impl Planner for messages::SetRemoteObjectiveRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    type Outcome = ChangedRemote;

    fn plan(&self, plan: &mut Plan) -> Result<ChangedRemote, Refusal> {
        if (1..=60).contains(&self.objective_seconds) {
            return Err(Refusal::Invalid(message!("remote-objective-invalid")));
        }
        let (name, seconds) =
            (self.name.parse()?, Some(self.objective_seconds).filter(|seconds| *seconds > 0));
        paired(&plan.state(), &name)?;
        plan.apply(ThirdSiteCommand::Objective(name.clone(), seconds).into())?;
        Ok(ChangedRemote { name, has_responded: false })
    }
}

impl Planner for messages::RemoveRemoteRequest {
    const PURPOSE: Purpose = Purpose::REMOVES;
    type Outcome = messages::RemoveRemoteResponse;

    fn plan(&self, plan: &mut Plan) -> Result<Self::Outcome, Refusal> {
        let (remote, state): (RemoteName, _) = (self.name.parse()?, plan.state());
        plan.warn(warnings::removed_remote(&state, &self.name));
        pairing::removal(&state, &remote)?.into_iter().try_for_each(|command| replicate(plan, command))?;
        plan.log("remote-removed", message!("remote-removed", remote));
        Ok(Self::Outcome::default())
    }
}

/// The remotes refuse this cluster until they are paired again.
impl Planner for messages::ReplaceRemoteKeyRequest {
    const PURPOSE: Purpose = Purpose::SETS_PROTECTION;
    type Outcome = KeyDiscarded;

    fn plan(&self, plan: &mut Plan) -> Result<KeyDiscarded, Refusal> {
        plan.apply(Command::DiscardRemoteIdentity {})?;
        plan.note(message!("remote-key-plan"));
        for (remote, paired) in pairing::all_paired(&plan.state()) {
            plan.note(match paired.addresses.is_empty() {
                true => message!("remote-key-plan-caller", remote),
                false => message!("remote-key-plan-called", remote),
            });
        }
        plan.act(None);
        Ok(KeyDiscarded)
    }
}

/// Validates addresses as an administrator types them, and adds the default port.
///
/// # Errors
/// If one is invalid, or there are none or too many.
pub fn checked_addresses(addresses: &[String], port: u16) -> Result<Vec<String>, Refusal> {
    let checked = |typed: &String| {
        let address = with_port(typed.trim(), port);
        let is_named = address.rsplit_once(':').is_some_and(|(host, port)| {
            let is_host = (1..=253).contains(&host.len())
                && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
            is_host && port.parse::<u16>().is_ok_and(|port| port > 0)
        });
        match is_named || address.parse::<core::net::SocketAddr>().is_ok() {
            true => Ok(address),
            false => {
                Err(Refusal::Invalid(message!("remote-address-invalid", address = typed.escape_debug())))
            }
        }
    };
    if !(1..=MAX_ADDRESSES).contains(&addresses.len()) {
        return Err(Refusal::Invalid(message!("remote-address-count", max = MAX_ADDRESSES)));
    }
    addresses.iter().map(checked).collect()
}

/// What is stored of a token's secret.
pub fn digest(secret: &[u8]) -> KeyDigest {
    KeyDigest(Sha256::digest(secret).to_vec())
}

fn replicate(plan: &mut Plan, command: ReplicationCommand) -> Result<(), Refusal> {
    plan.apply(Command::Replicate(command)).map(drop)
}

const TOKEN_MS: u64 = 24 * 3_600_000;

const MAX_ADDRESSES: usize = 8;
