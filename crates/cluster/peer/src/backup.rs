//! A backup of the cluster configuration: names, members, volume definitions, access lists, secrets and the CA. It
//! contains no volume data.
//!
//! After a restore, hosts see the same targets and logical units. These keep their data if a pool has survived, and are
//! empty otherwise. Volumes keep their IDs, because a logical unit's identity is derived from the ID.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::authority::{Authority, AuthorityError};
use super::sealing::seal;
use super::settings::PeerAddress;
use crate::joining::protection::PoolProtection;
use gemel_cluster::name::{ClusterName, NodeName};
use gemel_cluster::state::limits::VolumeLimits;
use gemel_cluster::state::node::{Description, KeyFingerprint};
use gemel_cluster::state::replication::{ReplicationCommand, ReplicationRole, SourceState};
use gemel_cluster::state::schedule::ScheduleChange;
use gemel_cluster::state::tier::Tier;
use gemel_cluster::state::volume::VolumeRecord;
use gemel_cluster::state::{ClusterUuid, Command, ControlState, Rejection};

/// A backup. It is stored as a JSON file, which must be protected like a private key.
#[derive(Clone, Serialize, Deserialize)]
pub struct Backup {
    format: u32,
    pub cluster: ClusterName,
    pub uuid: ClusterUuid,
    authority_certificate: String,
    authority_key: String,
    pub members: Vec<PeerAddress>,
    /// That of the node which made the backup. Backups of 1.1.0 lack it, and that release ignores it.
    #[serde(default)]
    pub protection: PoolProtection,
    commands: Vec<Command>,
}

/// An error in creating or restoring a backup.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is damaged or is not a backup.
    #[error("the file is damaged or is not a cluster backup: {0}")]
    NoBackup(#[from] serde_json::Error),
    /// The backup has a newer format.
    #[error("the backup was created by a newer version of gemel: restore it with that version")]
    Newer,
    /// The contents do not describe a valid cluster.
    #[error("the backup does not describe a valid cluster: {0}")]
    Contents(#[from] Rejection),
    /// The CA could not be loaded.
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    /// The random number generator failed.
    #[error("cannot get random bytes from the operating system: {0}")]
    Random(getrandom::Error),
    /// No cluster has been created yet.
    #[error("no cluster has been created yet")]
    NoCluster,
}

impl Backup {
    /// Creates a backup from the control state.
    ///
    /// # Errors
    /// [`BackupError::NoCluster`].
    pub fn new(
        state: &ControlState,
        members: Vec<PeerAddress>,
        authority: &Authority,
    ) -> Result<Self, BackupError> {
        let cluster = state.cluster().ok_or(BackupError::NoCluster)?;
        Ok(Self {
            format: FORMAT,
            cluster: cluster.name.clone(),
            uuid: cluster.uuid,
            authority_certificate: authority.certificate_pem().to_owned(),
            authority_key: authority.key_pem(),
            commands: commands(state, &members)?,
            members,
            protection: PoolProtection::default(),
        })
    }

    /// Encodes the backup as the contents of a file.
    ///
    /// # Errors
    /// [`BackupError::NoBackup`]; never for a backup created by [`Self::new`].
    pub fn encode(&self) -> Result<String, BackupError> {
        Ok(serde_json::to_string_pretty(self)?)
    }

    /// Decodes the contents of a file.
    ///
    /// # Errors
    /// [`BackupError`].
    pub fn decode(text: &str) -> Result<Self, BackupError> {
        let Header { format } = serde_json::from_str(text)?;
        if format > FORMAT {
            return Err(BackupError::Newer);
        }
        // As bytes, like the log, so that the commands' parser is compiled once.
        Ok(serde_json::from_slice(text.as_bytes())?)
    }

    /// The initial control state of the restored cluster.
    ///
    /// # Errors
    /// [`BackupError::Contents`], [`BackupError::Authority`], [`BackupError::Random`].
    pub fn state(&self) -> Result<ControlState, BackupError> {
        // A node that was removed may have been replaced since the backup, and mirrored volumes need two nodes.
        let is_node =
            |command: &Command| matches!(command, Command::CreateCluster { .. } | Command::AddNode { .. });
        let mut commands = self.commands.clone();
        let rest = commands.split_off(commands.iter().rposition(is_node).map_or(0, |last| last + 1));
        commands.extend(node_names(&self.members).map(|name| Command::AddNode { name: name.clone() }));
        commands.extend(rest);
        let state = ControlState::founded(commands)?.restored();
        let state = state.with_renamed_targets(getrandom::u32().map_err(BackupError::Random)?);
        // Backups of older releases hold secrets in plain text. Seal them, because the witness receives this state too.
        let key = self.authority()?.sealing_key()?;
        let mut sealed = Ok(());
        let state = state.with_secrets(|placed| sealed = sealed.and_then(|()| seal(&key, placed)));
        sealed.map(|()| state).map_err(BackupError::Random)
    }

    /// The certificate authority.
    ///
    /// # Errors
    /// [`BackupError::Authority`].
    pub fn authority(&self) -> Result<Authority, BackupError> {
        Ok(Authority::from_pem(self.uuid, self.authority_certificate.clone(), &self.authority_key)?)
    }
}

fn node_names(members: &[PeerAddress]) -> impl Iterator<Item = &NodeName> {
    members.iter().filter(|member| !member.witness).map(|member| &member.name)
}

/// The commands that rebuild `state` from an empty state.
fn commands(state: &ControlState, members: &[PeerAddress]) -> Result<Vec<Command>, BackupError> {
    let cluster = state.cluster().ok_or(BackupError::NoCluster)?;
    let (name, uuid, created_unix_ms) = (cluster.name.clone(), cluster.uuid, cluster.created_unix_ms);
    let mut commands = vec![Command::CreateCluster { name, uuid, created_unix_ms }];
    // Each node gets the lowest free portal group tag, which hosts remember. The first may be that of a removed node.
    let mut nodes = Vec::from_iter(state.nodes());
    nodes.sort_by_key(|(_, node)| node.portal_group_tag);
    if let Some((first, _)) = nodes.first().filter(|(_, node)| node.portal_group_tag > 1) {
        let removed = node_names(members).filter(|name| name != first);
        commands.extend(removed.map(|name| Command::AddNode { name: name.clone() }));
    }
    for (name, node) in nodes {
        commands.push(Command::AddNode { name: name.clone() });
        // Restored members have new keys.
        let description = Description { key: KeyFingerprint::default(), ..node.description.clone() };
        if description != Description::default() {
            let name = name.clone();
            commands.push(Command::DescribeNode { name, description });
        }
    }
    commands.extend(state.revocation_commands());
    if let Some(witness) = state.witness().cloned() {
        let description = Description { key: KeyFingerprint::default(), ..witness };
        commands.push(Command::SetWitness { description });
    }
    commands.extend(state.owner_commands());
    commands.extend(state.host_groups().map(|(name, initiators)| Command::ChangeHostGroup {
        name: name.clone(),
        added: initiators.clone(),
        removed: BTreeSet::new(),
    }));
    commands.extend(state.host_commands());
    let revoke = |name: &NodeName| Command::RevokeAdministrator { name: name.clone() };
    commands.extend(state.revoked_administrators().map(revoke));
    for record in state.volumes() {
        let primary = record.primary.clone();
        commands.push(Command::AdoptVolume { volume: record.id, label: state.label(record), primary });
        let schedules = record.snapshot_schedules.iter();
        commands.extend(schedules.map(|schedule| ScheduleChange::Set(schedule).command(record.name.clone())));
        commands.extend(volume_settings(state, record));
    }
    commands.extend(state.target_commands());
    commands.extend(state.deferral_commands().chain(state.policy_commands()));
    let accept = |host: &_| Command::AcceptSinglePath { host: Clone::clone(host), is_accepted: true };
    commands.extend(state.accepted_single_paths().map(accept));
    commands.push(Command::ReserveVolumeIds { through: state.last_volume_id() });
    commands.extend(state.chap_initiators().map(|(initiator, chap)| Command::SetChap {
        initiator: initiator.clone(),
        incoming: chap.incoming.clone(),
        mutual: chap.mutual.clone(),
    }));
    commands.extend(
        state.alerts().map(|(name, target)| Command::SetAlert { name: name.clone(), target: target.clone() }),
    );
    for (name, user) in state.users() {
        commands.push(Command::AddUser {
            name: name.clone(),
            role: user.role,
            password: user.password.clone(),
            invitation: user.invitation.clone(),
        });
        commands.extend(user.tokens.iter().map(|(token_name, token)| Command::AddToken {
            user: name.clone(),
            name: token_name.clone(),
            token: token.clone(),
        }));
        let secret = state.second_factor(name).cloned();
        commands.extend(secret.is_some().then(|| Command::SetSecondFactor { user: name.clone(), secret }));
    }
    commands.extend(state.scope_commands());
    commands.extend(state.compression_commands());
    commands.extend(state.protocol_commands());
    commands.extend(state.is_rebalancing().then_some(Command::SetRebalance { is_on: true }));
    commands.extend(replication_commands(state).map(Command::Replicate));
    commands.extend(state.catalog_commands());
    commands.extend(state.third_site_commands());
    commands.push(Command::ChangeSettings { settings: state.settings().clone() });
    commands.extend((!state.has_resync_reserve()).then_some(Command::SetResyncReserve { is_on: false }));
    Ok(commands)
}

/// The commands that restore remotes and replications. Sources are paused, because a restored volume may be empty, and
/// must not become the remote's newest recovery point unasked.
fn replication_commands(state: &ControlState) -> impl Iterator<Item = ReplicationCommand> {
    let identity = state.remote_identity().cloned().map(ReplicationCommand::SetIdentity);
    let remotes =
        state.remotes().map(|(name, remote)| ReplicationCommand::SetRemote(name.clone(), remote.clone()));
    let replications = state.all_replications().map(|(record, replication)| {
        let mut replication = replication.clone();
        match &mut replication.role {
            ReplicationRole::Source(source) => {
                *source = SourceState { is_paused: true, ..SourceState::default() }
            }
            ReplicationRole::Replica(replica) => replica.progress = None,
            ReplicationRole::Promoting(_) | ReplicationRole::Promoted => {}
        }
        ReplicationCommand::Swap([(record.id, (None, Some(replication)))].into())
    });
    identity.into_iter().chain(remotes).chain(replications)
}

/// The commands that give a new volume the settings of `record`.
fn volume_settings(state: &ControlState, record: &VolumeRecord) -> Vec<Command> {
    let volume = || record.name.clone();
    let allow = |entry: &_| match (record.read_only.contains(entry), Clone::clone(entry)) {
        (true, initiator) => Command::AllowReading { volume: volume(), initiator },
        (false, initiator) => Command::AllowInitiator { volume: volume(), initiator },
    };
    let is_described = !record.description.is_empty() || !record.labels.is_empty();
    let settings = [
        record.home.is_some().then(|| Command::SetHome { volume: volume(), home: record.home.clone() }),
        (record.limits != VolumeLimits::default())
            .then(|| Command::SetVolumeLimits { volume: volume(), limits: record.limits }),
        record
            .retention_seconds
            .map(|seconds| Command::SetRetentionWindow { volume: volume(), seconds: Some(seconds) }),
        (record.tier != Tier::Auto).then(|| Command::SetVolumeTier { volume: volume(), tier: record.tier }),
        is_described.then(|| Command::DescribeVolume {
            volume: volume(),
            description: Some(record.description.clone()),
            labels: record.labels.clone(),
        }),
        record.is_snapshot_export.then(|| Command::ExportSnapshot { volume: volume() }),
        record.deleted_unix_ms.map(|deleted_unix_ms| match state.is_purge_deferred(record.id) {
            true => Command::DeferDeletion { name: volume(), force: true, purge: true, deleted_unix_ms },
            false => Command::TrashVolume { name: volume(), force: true, deleted_unix_ms },
        }),
    ];
    record.access.iter().map(allow).chain(settings.into_iter().flatten()).collect()
}

#[derive(Deserialize)]
struct Header {
    format: u32,
}

/// The backup format that is written. Older ones differ only in having fewer kinds of command.
const FORMAT: u32 = 11;

#[cfg(test)]
mod tests;
