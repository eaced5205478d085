//! A backup of the cluster configuration: names, members, volume definitions, access lists, secrets and the CA. It
//! contains no volume data.
//!
//! After a restore, hosts see the same targets and logical units. These keep their data if a pool has survived, and are
//! empty otherwise. Volumes keep their IDs, because a logical unit's identity is derived from the ID.

use serde::{Deserialize, Serialize};

use super::authority::{Authority, AuthorityError};
use super::sealing::seal;
use super::settings::PeerAddress;
use crate::joining::protection::PoolProtection;
use gemel_cluster::name::{ClusterName, NodeName};
use gemel_cluster::state::{ClusterUuid, Command, ControlState, DecodeError, Rejection};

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
    /// [`ControlState::for_backup`].
    #[serde(default)]
    state: serde_json::Value,
    /// Before format 12: the commands that rebuild that state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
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
    #[error("the backup does not describe a valid cluster: {0}")]
    State(#[from] DecodeError),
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
            state: serde_json::from_slice(&state.for_backup().encode())?,
            commands: Vec::new(),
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
        let state = match self.format < STATE_FORMAT {
            true => self.replay()?,
            false => ControlState::decode(&serde_json::to_vec(&self.state)?)?.for_backup(),
        };
        state.cluster().ok_or(BackupError::NoCluster)?;
        let state = state.restored(node_names(&self.members).cloned())?;
        let state = state.with_renamed_targets(getrandom::u32().map_err(BackupError::Random)?);
        // Backups of older releases hold secrets in plain text. Seal them, because the witness receives this state too.
        let key = self.authority()?.sealing_key()?;
        let mut sealed = Ok(());
        let state = state.with_secrets(|placed| sealed = sealed.and_then(|()| seal(&key, placed)));
        sealed.map(|()| state).map_err(BackupError::Random)
    }

    fn replay(&self) -> Result<ControlState, Rejection> {
        // A node that was removed may have been replaced since the backup, and mirrored volumes need two nodes.
        let is_node =
            |command: &Command| matches!(command, Command::CreateCluster { .. } | Command::AddNode { .. });
        let mut commands = self.commands.clone();
        let rest = commands.split_off(commands.iter().rposition(is_node).map_or(0, |last| last + 1));
        commands.extend(node_names(&self.members).map(|name| Command::AddNode { name: name.clone() }));
        ControlState::founded(commands.into_iter().chain(rest))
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

#[derive(Deserialize)]
struct Header {
    format: u32,
}

/// The backup format that is written.
const FORMAT: u32 = 12;
/// The first format that holds a state, which has a format of its own.
const STATE_FORMAT: u32 = 12;

#[cfg(test)]
mod tests;
