//! The control state: a deterministic state machine that applies a log of [`Command`]s.
//!
//! Guarantees: equal logs produce equal states, byte for byte when encoded. A rejected command changes only
//! [`ControlState::applied_index`]. Every change is idempotent, guarded by a name, or a compare-and-swap on a volume's
//! epoch. A decoded state passes the same checks as user input.
//!
//! The log and its durability belong to Raft, or to the daemon on a single node. Leases are separate, and the daemon
//! acts on the state.

pub mod access;
pub mod administrator;
pub mod alert;
mod apply;
pub mod authority;
mod backup;
pub mod catalog;
pub mod clone;
mod command;
mod compression;
mod conflicts;
pub mod deferred;
pub mod deletion;
pub mod detach;
mod encoding;
pub mod format;
pub mod former_chap;
pub mod former_labels;
pub mod former_policy;
pub mod group;
mod hexadecimal;
pub mod history;
pub mod host;
pub mod host_group;
pub mod import;
pub mod job;
mod key;
mod layout;
mod legacy;
pub mod limits;
pub mod lun;
pub mod manifest;
pub mod migration;
mod naming;
pub mod node;
pub mod nvme;
mod outcome;
pub mod policy;
pub mod portals;
mod reason;
pub mod recovery;
pub mod redundancy;
mod rejection;
pub mod remote;
pub mod replication;
pub mod retention;
mod revision;
pub mod roster;
pub mod schedule;
pub mod scope;
pub mod secret;
mod sector;
mod shared_records;
#[cfg(test)]
mod tests;
pub mod third_site;
pub mod tier;
pub mod user;
pub mod volume;
pub mod volume_settings;
mod volume_table;
mod work;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use gemel_message::{Message, ToMessage, message};
use serde::{Deserialize, Serialize};

use self::access::{AllowedInitiator, InitiatorChap};
use self::alert::AlertTarget;
use self::format::NEWEST_FORMAT;
use self::node::{Description, KeyFingerprint, Node};
use self::user::User;
use self::volume::{Tombstone, VolumeRecord};
use super::name::{AlertName, ClusterName, InitiatorName, NodeName, PolicyName, RoomName, UserName};
use gemel_base::units::VolumeId;

pub use self::command::Command;
pub use self::conflicts::Act;
pub use self::key::VolumeKey;
pub use self::outcome::Outcome;
pub use self::rejection::{Category, Rejection};
pub use self::volume_table::VolumeKind;
use self::volume_table::VolumeTable;

/// Everything that the cluster agrees on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlState {
    format: format::Format,
    applied_index: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    revision: u64,
    cluster: Option<Cluster>,
    nodes: BTreeMap<NodeName, Node>,
    #[serde(default)]
    witness: Option<Description>,
    /// The highest volume number ever assigned.
    last_volume_id: u32,
    volumes: VolumeTable,
    tombstones: BTreeMap<VolumeId, Tombstone>,
    chap: BTreeMap<InitiatorName, InitiatorChap>,
    settings: Settings,
    #[serde(default, skip_serializing_if = "is_zero")]
    is_resync_reserve_off: bool,
    #[serde(default)]
    alerts: BTreeMap<AlertName, AlertTarget>,
    #[serde(default)]
    users: BTreeMap<UserName, User>,
    /// Revoked keys of machines that were removed or replaced.
    #[serde(default)]
    void_keys: BTreeSet<KeyFingerprint>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    revoked_administrators: BTreeSet<NodeName>,
    /// Number of times that an unencrypted secret has been set.
    #[serde(default, skip_serializing_if = "is_zero")]
    clear_secrets_revision: u64,
    /// Rooms of nodes and the witness, by member name, because a room may be set before its machine joins.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    rooms: BTreeMap<NodeName, RoomName>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    accepted_single_paths: BTreeSet<AllowedInitiator>,
    #[serde(default, skip_serializing_if = "is_zero")]
    remotes: remote::Remotes,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", with = "shared_records")]
    catalogs: BTreeMap<crate::name::RemoteName, std::sync::Arc<catalog::Catalog>>,
    #[serde(default, skip_serializing_if = "is_zero", with = "shared_records")]
    host_records: BTreeMap<AllowedInitiator, std::sync::Arc<host::HostRecord>>,
    #[serde(default, skip_serializing_if = "is_zero")]
    former_chap: BTreeMap<InitiatorName, former_chap::FormerChap>,
    #[serde(default, skip_serializing_if = "is_zero", rename = "deferred")]
    work: work::Work,
    #[serde(default, skip_serializing_if = "is_zero")]
    policies: BTreeMap<PolicyName, policy::Policy>,
    #[serde(default, skip_serializing_if = "is_zero")]
    scopes: scope::Scopes,
    #[serde(default, skip_serializing_if = "is_zero")]
    second_factors: BTreeMap<UserName, secret::Secret>,
    /// The period of each user's last one-time code.
    #[serde(default, skip_serializing_if = "is_zero")]
    used_codes: BTreeMap<UserName, u64>,
    #[serde(default, skip_serializing_if = "is_zero")]
    is_rebalancing: bool,
    /// Counted while `is_rebalancing`.
    #[serde(default, skip_serializing_if = "is_zero")]
    displacements: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    compresses_new_volumes: bool,
    /// The target names that hosts have had access to and lost, oldest first. Those hosts may still try to log in.
    #[serde(default, skip_serializing_if = "is_zero")]
    retired_targets: Vec<crate::name::VolumeName>,
    /// By a rising number.
    #[serde(default, skip_serializing_if = "is_zero", with = "shared_records")]
    former_labels: BTreeMap<u64, std::sync::Arc<former_labels::FormerLabels>>,
    /// By a rising number.
    #[serde(default, skip_serializing_if = "is_zero", with = "shared_records")]
    manifests: BTreeMap<u64, std::sync::Arc<manifest::Manifest>>,
}

impl ControlState {
    /// The state before the first command.
    pub fn new() -> Self {
        Self::default()
    }

    /// The state of a cluster that starts with these commands, which together count as the first entry.
    ///
    /// # Errors
    /// The [`Rejection`] of the first command that fails.
    pub fn founded(commands: impl IntoIterator<Item = Command>) -> Result<Self, Rejection> {
        Self::new().beginning_with(commands)
    }

    /// Like [`Self::founded`], starting from this empty state.
    ///
    /// # Errors
    /// The [`Rejection`] of the first command that fails.
    pub fn beginning_with(self, commands: impl IntoIterator<Item = Command>) -> Result<Self, Rejection> {
        let mut state = self;
        for command in commands {
            state.apply(state.applied_index + 1, command)?;
        }
        state.applied_index = 1;
        Ok(state)
    }

    /// Like [`Self::apply_proposed`], for a command whose proposer does not matter.
    ///
    /// # Errors
    /// [`Rejection`] if the state does not allow the command. The entry still counts as applied.
    pub fn apply(&mut self, index: u64, command: Command) -> Result<Outcome, Rejection> {
        self.apply_proposed(index, 0, command)
    }

    /// Applies log entry `index`, which must be greater than [`Self::applied_index`]. `incarnation` is the
    /// proposer's, as recorded in the entry.
    ///
    /// # Errors
    /// [`Rejection`] if the state does not allow the command. The entry still counts as applied.
    pub(crate) fn apply_proposed(
        &mut self,
        index: u64,
        incarnation: u64,
        command: Command,
    ) -> Result<Outcome, Rejection> {
        if index <= self.applied_index {
            return Err(Category::Conflict.because(message!(
                "entry-already-applied",
                index,
                applied_index = self.applied_index
            )));
        }
        self.applied_index = index;
        if self.cluster.is_none() && !matches!(command, Command::CreateCluster { .. }) {
            return Err(Rejection::NoCluster);
        }
        let is_counted = self.counts_revisions() && !self.is_progress(&command);
        let outcome = self.apply_command(incarnation, command)?;
        self.revision += u64::from(is_counted && outcome.is_change());
        Ok(outcome)
    }

    /// Index of the last entry applied.
    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// The cluster, once it has been created.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.as_ref()
    }

    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Whether mirrored volumes that are out of sync must still fit the other node's pool.
    pub fn has_resync_reserve(&self) -> bool {
        !self.is_resync_reserve_off
    }

    /// Whether volumes are rebalanced when a node is back.
    pub fn is_rebalancing(&self) -> bool {
        self.is_rebalancing
    }

    /// Grows whenever a volume leaves a node that fails, stops or is in maintenance, if rebalancing is on.
    pub fn displacements(&self) -> u64 {
        self.displacements
    }

    /// Encodes the state; equal states give equal bytes. On a single node, the result contains unencrypted secrets.
    pub fn encode(&self) -> Vec<u8> {
        let encoded = match self.predates(legacy::Rule::OneRecord) {
            true => {
                serde_json::to_value(self).and_then(|state| serde_json::to_vec(&layout::with_tables(state)))
            }
            false => serde_json::to_vec(self),
        };
        encoded.expect("maps with text keys and plain values always encode")
    }

    /// Decodes the output of [`Self::encode`].
    ///
    /// # Errors
    /// [`DecodeError`] if a newer release wrote the bytes, or if they are invalid.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let Header { format } = serde_json::from_slice(bytes).map_err(DecodeError::malformed)?;
        if format > NEWEST_FORMAT {
            return Err(DecodeError::Newer { format });
        }
        let state = match format < legacy::Rule::OneRecord.first_format() {
            true => layout::without_tables(bytes).and_then(|bytes| serde_json::from_slice(&bytes)),
            false => serde_json::from_slice(bytes),
        };
        let mut state: Self = state.map_err(DecodeError::malformed)?;
        state.format.0 = format.max(legacy::OLDEST_FORMAT);
        match state.violated_invariant() {
            None => Ok(state),
            Some(flaw) => Err(DecodeError::Inconsistent { flaw }),
        }
    }

    /// The keyword of the invariant that the state violates, if any. Every command preserves the invariants.
    fn violated_invariant(&self) -> Option<&'static str> {
        let is_empty = self.nodes.is_empty() && self.volumes.is_empty() && self.tombstones.is_empty();
        let names: BTreeSet<_> = self.volumes.values().map(|record| &record.name).collect();
        let targets: BTreeSet<_> = self.volumes().map(VolumeRecord::target_suffix).collect();
        let greatest = self.volumes.keys().chain(self.tombstones.keys()).max();
        let dead = |id| self.tombstones.contains_key(id);
        if self.cluster.is_none() && !is_empty {
            Some("no-cluster")
        } else if names.len().min(targets.len()) < self.volumes.len() {
            Some("duplicate-name")
        } else if greatest.is_some_and(|id| id.0 > self.last_volume_id) {
            Some("unassigned-number")
        } else if self.volumes.iter().any(|(id, record)| *id != record.id || dead(id)) {
            Some("duplicate-number")
        } else if self.lacks_host_group() {
            Some("missing-host-group")
        } else if self.has_invalid_policy() {
            Some("schedules")
        } else if !self.nodes.values().all(|node| portals::are_valid(&node.portals)) {
            Some("portals")
        } else if let Some(flaw) =
            clone::violated_invariant(&self.volumes).or_else(|| self.violated_host_invariant())
        {
            Some(flaw)
        } else {
            let descriptions = self.nodes.values().map(|node| &node.description).chain(&self.witness);
            let mut flaws = descriptions.filter_map(Description::violated_invariant);
            flaws
                .next()
                .or_else(|| self.volumes.values().find_map(|record| record.violated_invariant(&self.nodes)))
        }
    }
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// Identity of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Its name, part of every target name.
    pub name: ClusterName,
    /// Its identity, part of every logical unit's identity.
    pub uuid: ClusterUuid,
    /// When it was created, in milliseconds since the Unix epoch.
    pub created_unix_ms: u64,
}

/// Sixteen random bytes, written as 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClusterUuid(pub [u8; 16]);

impl fmt::Display for ClusterUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for ClusterUuid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ClusterUuid({self})")
    }
}

impl From<ClusterUuid> for String {
    fn from(uuid: ClusterUuid) -> Self {
        uuid.to_string()
    }
}

impl TryFrom<String> for ClusterUuid {
    type Error = Message;
    fn try_from(text: String) -> Result<Self, Message> {
        let mut bytes = [0; 16];
        hex::decode_to_slice(text, &mut bytes).map_err(|_| message!("cluster-uuid-invalid"))?;
        Ok(Self(bytes))
    }
}

/// Cluster-wide settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Pool usage, in percent, at which hosts and administrators are warned.
    pub space_warning_percent: u8,
    /// Maximum resync rate. `None` means unlimited, which restores redundancy soonest.
    pub resync_limit_bytes_per_second: Option<u64>,
    /// Pool usage, in percent, that counts as an error, if it differs from the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub space_error_percent: Option<u8>,
}

impl Settings {
    /// The warning and error thresholds of pool usage. The error threshold is never the lower one.
    pub fn space_thresholds_percent(&self) -> (u8, u8) {
        let error = self.space_error_percent.unwrap_or(SPACE_ERROR_PERCENT);
        (self.space_warning_percent, error.max(self.space_warning_percent))
    }

    fn check(&self) -> Result<(), Rejection> {
        let is_percent = |percent: u8| (1..=99).contains(&percent);
        if !is_percent(self.space_warning_percent) {
            return Err(Rejection::BadSetting { name: "space_warning_percent", least: 1, most: 99 });
        }
        if !self.space_error_percent.is_none_or(is_percent) {
            return Err(Rejection::BadSetting { name: "space_error_percent", least: 1, most: 99 });
        }
        Ok(())
    }
}

/// Default pool usage that counts as an error.
const SPACE_ERROR_PERCENT: u8 = 90;

impl Default for Settings {
    fn default() -> Self {
        Self { space_warning_percent: 80, resync_limit_bytes_per_second: None, space_error_percent: None }
    }
}

/// Why a control state cannot be decoded.
#[derive(Debug, thiserror::Error)]
#[error("{}", self.to_message())]
pub enum DecodeError {
    /// A newer release wrote it.
    Newer { format: u32 },
    /// It is well-formed but violates an invariant.
    Inconsistent {
        /// The violation, as a keyword that the message catalogue describes.
        flaw: &'static str,
    },
    /// It is damaged, or is not a control state.
    Malformed {
        /// The parser's error.
        source: serde_json::Error,
    },
}

impl ToMessage for DecodeError {
    fn to_message(&self) -> Message {
        match self {
            Self::Newer { format } => message!("control-state-too-new", format),
            Self::Inconsistent { flaw } => {
                message!("control-state-inconsistent", flaw = Message::plain(flaw))
            }
            Self::Malformed { .. } => message!("control-state-unreadable"),
        }
    }
}

impl DecodeError {
    fn malformed(source: serde_json::Error) -> Self {
        Self::Malformed { source }
    }
}

/// The part of an encoded state that every format has.
#[derive(Deserialize)]
struct Header {
    format: u32,
}
