//! The cluster's replication key, the admission of remotes, and their list.

pub(super) mod replicas;

use std::sync::Arc;

use super::core::Core;
use super::data_plane::DataPlane;
use super::inventory::PoolInventory;
use super::secrets::Secrets;
use super::snapshots::Snapshots;
use super::volumes::Volumes;
use super::{Refusal, now_ms};
use gemel_cluster::name::RemoteName;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::remote::Remote;
use gemel_cluster::state::replication::ReplicationCommand;
use gemel_cluster::state::secret::{Secret, SecretContext};
use gemel_cluster::state::{Command, ControlState};
use gemel_message::message;
use gemel_node::engine::EngineReport;
use gemel_peer::remote::Identity;
use gemel_plan::replication::bandwidth;
use gemel_plan::replication::remotes::digest;
use gemel_replication::Activities;
use gemel_replication::pairing::{self, FormerLimits};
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

    /// The key for a new pairing. One that may have leaked is replaced first, if nothing depends on it.
    pub async fn identity_for_pairing(&self) -> Result<Identity, Refusal> {
        let state = self.core.state();
        let is_used = pairing::all_paired(&state).next().is_some()
            || state.remote_invitations(now_ms()).next().is_some();
        if state.is_remote_identity_outdated() && !is_used {
            self.core.change(Command::DiscardRemoteIdentity {}).await?;
        }
        self.remote_identity().await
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
