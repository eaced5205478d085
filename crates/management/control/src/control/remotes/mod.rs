//! Commands for remotes: the cluster's replication key, pairing, and each remote's limits.

mod bandwidth;
pub(super) mod replicas;

use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::core::Core;
use super::data_plane::DataPlane;
use super::inventory::PoolInventory;
use super::refusal::random_failed;
use super::secrets::Secrets;
use super::snapshots::Snapshots;
use super::volumes::Volumes;
use super::{Refusal, now_ms};
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::remote::{Remote, RemoteInvitation, RemotePolicy};
use gemel_cluster::state::replication::ReplicationCommand;
use gemel_cluster::state::secret::{Secret, SecretContext};
use gemel_cluster::state::user::KeyDigest;
use gemel_cluster::state::{Command, ControlState};
use gemel_message::message;
use gemel_node::engine::EngineReport;
use gemel_peer::joining::token::Secret as TokenSecret;
use gemel_peer::remote::token::PairingToken;
use gemel_peer::remote::{Identity, REPLICATION_PORT};
use gemel_peer::settings::with_port;
use gemel_replication::Activities;
use gemel_replication::pairing::{self, FormerLimits, paired};
use gemel_rpc::management as messages;

/// Remotes, and replication to and from them.
pub struct Remotes {
    pub(super) core: Arc<Core>,
    pub(super) data_plane: Arc<DataPlane>,
    pub(super) secrets: Arc<Secrets>,
    pub(super) inventory: Arc<PoolInventory>,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) volumes: Arc<Volumes>,
    pub(super) replication_activities: Activities,
}

impl Remotes {
    /// The cluster's replication key. It is created on first use.
    pub async fn remote_identity(&self) -> Result<Identity, Refusal> {
        let broken = Refusal::Broken;
        if self.core.state().remote_identity().is_none() {
            let mut key = Secret::new(Identity::generate().map_err(broken)?);
            if self.core.quorum().is_some() {
                self.secrets.seal((SecretContext::remote_identity(), &mut key))?;
            }
            self.apply_replication(ReplicationCommand::SetIdentity(key)).await?;
        }
        let mut key = self.core.state().remote_identity().cloned().unwrap_or(Secret::new(String::new()));
        let opened = self.secrets.open((SecretContext::remote_identity(), &mut key));
        opened
            .map_err(|_| broken(message!("secrets-cannot-decrypt", reason = self.secrets.missing_key())))?;
        Identity::load(key.clear().unwrap_or_default()).map_err(broken)
    }

    /// Replaces that key. The remotes refuse this cluster until they are paired again.
    pub async fn replace_key(&self, is_dry_run: bool) -> Result<messages::Plan, Refusal> {
        let (state, command) = (self.core.state(), Command::DiscardRemoteIdentity {});
        self.core.check(command.clone())?;
        let steps = pairing::all_paired(&state).map(|(remote, paired)| match paired.addresses.is_empty() {
            true => message!("remote-key-plan-caller", remote),
            false => message!("remote-key-plan-called", remote),
        });
        let plan = gemel_rpc::text::plan([message!("remote-key-plan")].into_iter().chain(steps), !is_dry_run);
        if !is_dry_run {
            self.core.change(command).await?;
            self.remote_identity().await?;
        }
        Ok(plan)
    }

    /// The key for a new pairing. One that may have leaked is replaced first, if nothing depends on it.
    async fn identity_for_pairing(&self) -> Result<Identity, Refusal> {
        let state = self.core.state();
        let is_used = pairing::all_paired(&state).next().is_some()
            || state.remote_invitations(now_ms()).next().is_some();
        if state.is_remote_identity_outdated() && !is_used {
            self.core.change(Command::DiscardRemoteIdentity {}).await?;
        }
        self.remote_identity().await
    }

    /// Records a pairing token for a cluster that will connect to `addresses`.
    pub async fn create_remote_token(
        &self,
        request: &messages::CreateRemoteTokenRequest,
        addresses: Vec<String>,
    ) -> Result<messages::RemoteToken, Refusal> {
        let name: Option<RemoteName> =
            (!request.name.is_empty()).then(|| request.name.parse()).transpose()?;
        let policy = pairing::token_policy(request.quota_bytes, request.keep_seconds);
        let mut secret = TokenSecret([0; 16]);
        getrandom::fill(&mut secret.0).map_err(random_failed)?;
        let until_ms = now_ms() + TOKEN_MS;
        let invitation =
            RemoteInvitation { secret: digest(&secret.0), until_unix_ms: until_ms, name, policy };
        let key = self.identity_for_pairing().await?.fingerprint().clone();
        self.apply_replication(ReplicationCommand::Invite(invitation)).await?;
        let token = PairingToken { key, secret, addresses: addresses.clone() }.to_string();
        Ok(messages::RemoteToken { token, addresses, until_ms })
    }

    /// Pairs with a cluster that presents a token.
    pub async fn admit_remote(
        &self,
        secret: &[u8],
        cluster: &str,
        key: KeyFingerprint,
    ) -> Result<(), Refusal> {
        let admit = ReplicationCommand::Admit {
            secret: digest(secret),
            name: cluster.parse()?,
            key: key.clone(),
            now_unix_ms: now_ms(),
        };
        // Strangers must not be able to add entries to the log.
        self.core.check(Command::Replicate(admit.clone()))?;
        let former = self.core.look(FormerLimits::of);
        self.apply_replication(admit).await?;
        let admitted = self.core.look(|state| {
            let name = state.remote_with_key(&key)?;
            Some((name.clone(), former.restore(name, state.remote(name).ok()?)))
        });
        if let Some((remote, restore)) = admitted {
            self.apply_replication(restore).await?;
            self.core.events.log_info("remote-added", message!("remote-added", remote), &[]);
        }
        Ok(())
    }

    /// Adds the remote that issued a token. `pair` presents the token to it, once nothing else can fail.
    pub async fn add_remote(
        &self,
        request: &messages::AddRemoteRequest,
        pair: impl AsyncFnOnce(Identity, PairingToken) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let remote: RemoteName = request.name.parse()?;
        let mut token: PairingToken = request.token.parse().map_err(Refusal::Invalid)?;
        token.addresses = checked_addresses(
            if request.addresses.is_empty() { &token.addresses } else { &request.addresses },
            REPLICATION_PORT,
        )?;
        let is_other =
            self.core.look(|state| paired(state, &remote).is_ok_and(|known| known.key != token.key));
        if is_other && !request.replace {
            return Err(Refusal::Exists(message!("remote-exists", remote)));
        }
        let policy = self.core.look(FormerLimits::of).policy(&remote);
        let new = Remote { key: token.key.clone(), addresses: token.addresses.clone(), policy };
        let set = ReplicationCommand::SetRemote(remote.clone(), new);
        self.core.check(Command::Replicate(set.clone()))?;
        let identity = self.identity_for_pairing().await?;
        if *identity.fingerprint() == token.key {
            return Err(Refusal::Invalid(message!("remote-token-own")));
        }
        gemel_rpc::intent::before_change().await;
        pair(identity, token).await?;
        self.apply_replication(set).await?;
        self.core.events.log_info("remote-added", message!("remote-added", remote), &[]);
        Ok(())
    }

    /// Changes a remote's limits or addresses.
    pub async fn set_remote(&self, request: &messages::SetRemoteRequest) -> Result<(), Refusal> {
        let name: RemoteName = request.name.parse()?;
        let mut remote = self.core.look(|state| paired(state, &name).cloned())?;
        remote.policy = with_limits(remote.policy, request.quota_bytes, request.keep_seconds);
        if let Some(text) = &request.bandwidth {
            remote.policy.bandwidth = bandwidth::parse(text).map_err(Refusal::Invalid)?;
        }
        if !request.addresses.is_empty() {
            if remote.addresses.is_empty() {
                return Err(Refusal::Invalid(message!("remote-has-no-addresses", remote = name)));
            }
            remote.addresses = checked_addresses(&request.addresses, REPLICATION_PORT)?;
        }
        self.apply_replication(ReplicationCommand::SetRemote(name, remote)).await
    }

    /// Ends a pairing.
    pub async fn remove_remote(&self, name: &str) -> Result<(), Refusal> {
        let remote: RemoteName = name.parse()?;
        for command in self.core.look(|state| pairing::removal(state, &remote))? {
            self.apply_replication(command).await?;
        }
        self.core.events.log_info("remote-removed", message!("remote-removed", remote), &[]);
        Ok(())
    }

    /// All remotes, given those that this node has a connection to.
    pub async fn remotes(&self, connected: &[RemoteName]) -> Result<Vec<messages::Remote>, Refusal> {
        let report = self.data_plane.report_in_time().await?;
        let state = self.core.state();
        let message = |(name, remote): (&RemoteName, &Remote)| messages::Remote {
            name: name.to_string(),
            addresses: remote.addresses.clone(),
            connected: connected.contains(name),
            quota_bytes: remote.policy.quota_bytes,
            used_bytes: used_bytes(&state, name, &report),
            keep_seconds: remote.policy.keep_seconds,
            bandwidth: bandwidth::show(&remote.policy.bandwidth),
            volumes: state.replications().filter(|(_, replication)| replication.remote == *name).count()
                as u32,
        };
        Ok(pairing::all_paired(&state).map(message).collect())
    }
}

/// The space of a remote's replicas, with their snapshots.
fn used_bytes(state: &ControlState, remote: &RemoteName, report: &EngineReport) -> u64 {
    let is_replica = |id| {
        state
            .replication(id)
            .is_some_and(|replication| replication.remote == *remote && replication.is_read_only())
    };
    let replicas = report.volumes.iter().filter(|volume| is_replica(volume.id));
    replicas.map(|volume| volume.used_bytes + volume.snapshot_bytes).sum()
}

fn with_limits(policy: RemotePolicy, quota_bytes: Option<u64>, keep_seconds: Option<u64>) -> RemotePolicy {
    let quota_bytes = quota_bytes.unwrap_or(policy.quota_bytes);
    RemotePolicy { quota_bytes, keep_seconds: keep_seconds.unwrap_or(policy.keep_seconds), ..policy }
}

/// Validates addresses as an administrator types them, and adds the default port.
pub fn checked_addresses(addresses: &[String], port: u16) -> Result<Vec<String>, Refusal> {
    let checked = |typed: &String| {
        let address = with_port(typed.trim(), port);
        let is_named = address.rsplit_once(':').is_some_and(|(host, port)| {
            let is_host = (1..=253).contains(&host.len())
                && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
            is_host && port.parse::<u16>().is_ok_and(|port| port > 0)
        });
        match is_named || address.parse::<std::net::SocketAddr>().is_ok() {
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

fn digest(secret: &[u8]) -> KeyDigest {
    KeyDigest(Sha256::digest(secret).to_vec())
}

const TOKEN_MS: u64 = 24 * 3_600_000;
const MAX_ADDRESSES: usize = 8;
