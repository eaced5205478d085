//! Asynchronous replication in the control state: each volume's role, and the recovery points that both nodes must agree on.
//!
//! The rules are in the crate `gemel-replication`. It changes records only by compare-and-swap, all volumes of a group
//! at once. Invariant: creating a replica changes no other volume, not even a deleted one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::catalog::{Departure, Entry};
use super::is_zero;
use super::node::KeyFingerprint;
use super::recovery::PROMOTION_REVISIONS;
use super::remote::{Remote, RemoteInvitation};
use super::secret::Secret;
use super::user::KeyDigest;
use super::volume::{MAX_VOLUMES, NewVolume, Redundancy, SectorSize, VolumeRecord, Watermark};
use super::{ClusterUuid, ControlState, Outcome, Rejection, VolumeKind};
use crate::name::{NodeName, RemoteName, VolumeName};
use gemel_base::units::VolumeId;

/// A volume's part in replication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Replication {
    /// The log index of the last change to this record.
    pub revision: u64,
    /// The other cluster.
    pub remote: RemoteName,
    /// The volume's name there.
    pub remote_volume: VolumeName,
    /// Identifies the volume in both clusters. `None` for an accepted volume until a source has sent to it.
    pub id: Option<ClusterUuid>,
    /// Shared by the volumes that are replicated at one cut.
    pub group: u64,
    /// The time between recovery points.
    pub every_seconds: u64,
    /// The age of the last recovery point at which an alert is raised.
    pub objective_seconds: u64,
    /// When the volume took its role, in milliseconds since the Unix epoch.
    pub since_unix_ms: u64,
    pub role: ReplicationRole,
}

/// The direction of a volume's replication.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ReplicationRole {
    /// It is sent to the remote.
    Source(SourceState),
    /// It is received from the remote. Hosts read its last recovery point.
    Replica(ReplicaState),
    /// It is being reset to this recovery point. Hosts cannot write yet.
    Promoting(ReceivedPoint),
    /// It was a replica, and is now writable.
    Promoted,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SourceState {
    /// Whether the schedule is suspended.
    pub is_paused: bool,
    /// The number of transfers that administrators have requested.
    pub requests: u64,
    /// Whether the last of them is still owed.
    pub is_requested: bool,
    /// Whether the next transfer compares all data.
    pub verifies: bool,
    /// The cut that is being sent.
    pub pending: Option<Cut>,
    /// Whether the remote has this volume's part of the pending cut.
    pub is_sent: bool,
    /// The last cut that the remote has in full.
    pub last: Option<Cut>,
    /// Since format 24.
    #[serde(skip_serializing_if = "Standing::is_current")]
    pub standing: Standing,
    /// This volume's part of the pending cut's manifest. Since format 24.
    #[serde(skip_serializing_if = "is_zero")]
    pub entry: Option<Box<Entry>>,
}

impl SourceState {
    /// Whether a requested transfer has not arrived yet, also if a pause has suspended it.
    pub fn owes_request(&self) -> bool {
        self.is_requested || self.is_paused && self.requests > self.last.map_or(0, |cut| cut.requests)
    }
}

/// Whether a source is still the copy in use. Only a start of its whole site puts that in question, so a remote alone cannot stop
/// hosts that are running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Standing {
    #[default]
    Current,
    /// The site has started, and the remote has not answered since.
    Unconfirmed,
    /// Its first answer was that the replica is promoted. Hosts may not write.
    Outdated,
}

impl Standing {
    pub fn is_current(&self) -> bool {
        *self == Self::Current
    }
}

/// A snapshot of a group's volumes at the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cut {
    /// A random number, shared by the group.
    pub id: u32,
    /// When it was taken, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// The volume's size at that time.
    pub size_bytes: u64,
    /// The value of [`SourceState::requests`] at that time.
    pub requests: u64,
    /// Whether its transfer compares all data.
    pub verifies: bool,
    /// A digest of its volumes, with their names and labels. Zero before format 24.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub digest: u64,
    /// The number of its volumes. Zero before format 24.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub volumes: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ReplicaState {
    /// Whether its contents from before it became a replica still have to be kept in a snapshot.
    pub has_unsaved_contents: bool,
    /// Whether verification has failed, so that the next transfer must compare all data.
    pub is_suspect: bool,
    /// The snapshot that is being received, by its id, and the block below which the volume equals it.
    pub progress: Option<(u64, u64)>,
    /// A complete recovery point that waits for the rest of the group.
    pub received: Option<ReceivedPoint>,
    /// This volume's part of that point's manifest. Since format 24.
    #[serde(skip_serializing_if = "is_zero")]
    pub entry: Option<Box<Entry>>,
    /// The recovery point that hosts read.
    pub shown: Option<ReceivedPoint>,
    /// Whether it has been accepted again since its last transfer, so that a new source may send to it. Since format 24.
    #[serde(skip_serializing_if = "is_zero")]
    pub is_open: bool,
}

/// A recovery point of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReceivedPoint {
    /// The name of its snapshot.
    pub name: String,
    /// The version of its snapshot.
    pub version: Watermark,
    /// The id of the source's cut. `None` for the volume's contents from before it became a replica.
    pub cut: Option<u32>,
    /// When the source had this state, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

/// A change to remotes or replications.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum ReplicationCommand {
    /// Sets the cluster's private key, unless it has one.
    SetIdentity(Secret),
    /// Records a pairing token.
    Invite(RemoteInvitation),
    /// Uses a pairing token.
    Admit {
        /// Digest of the token's secret.
        secret: KeyDigest,
        /// The name that the remote proposes for itself.
        name: RemoteName,
        /// The remote's key.
        key: KeyFingerprint,
        /// The time, in milliseconds since the Unix epoch.
        now_unix_ms: u64,
    },
    /// Adds or replaces a remote.
    SetRemote(RemoteName, Remote),
    RemoveRemote(RemoteName),
    /// Creates an empty replica. In a pair it is mirrored.
    CreateReplica {
        /// Its name, which no volume may have, deleted or not.
        name: VolumeName,
        size_bytes: u64,
        sector: SectorSize,
        /// Its initial primary.
        primary: NodeName,
        replication: Box<Replication>,
    },
    /// Replaces or removes records, if each still has the given revision or is still absent.
    Swap(BTreeMap<VolumeId, (Option<u64>, Option<Replication>)>),
}

impl Replication {
    /// The source's state, if that is its role.
    pub fn source(&self) -> Option<&SourceState> {
        if let ReplicationRole::Source(source) = &self.role { Some(source) } else { None }
    }

    /// The replica's state, if that is its role.
    pub fn replica(&self) -> Option<&ReplicaState> {
        if let ReplicationRole::Replica(replica) = &self.role { Some(replica) } else { None }
    }

    /// The standing of a source. Other roles have the default.
    pub fn standing(&self) -> Standing {
        self.source().map(|source| source.standing).unwrap_or_default()
    }

    pub(super) fn needs_format_24(&self) -> bool {
        let is_new = |source: &SourceState| {
            !source.standing.is_current() || source.pending.is_some_and(|cut| cut.digest != 0)
        };
        self.source().is_some_and(is_new)
            || self.replica().is_some_and(|replica| replica.entry.is_some() || replica.is_open)
    }

    /// Whether the two volumes are replicated at one cut.
    pub fn is_in_group_with(&self, other: &Self) -> bool {
        self.group == other.group
            && self.remote == other.remote
            && self.source().is_some() == other.source().is_some()
    }

    /// Whether only replication may write to the volume.
    pub fn is_read_only(&self) -> bool {
        matches!(self.role, ReplicationRole::Replica(_) | ReplicationRole::Promoting(_))
    }

    /// The recovery point that hosts read instead of the volume's current contents.
    pub fn shown(&self) -> Option<&ReceivedPoint> {
        match &self.role {
            ReplicationRole::Replica(replica) => replica.shown.as_ref(),
            ReplicationRole::Promoting(point) => Some(point),
            ReplicationRole::Source(_) | ReplicationRole::Promoted => None,
        }
    }

    /// Whether the replica needs this snapshot.
    pub fn needs(&self, snapshot: Watermark) -> bool {
        let received = self.replica().and_then(|replica| replica.received.as_ref());
        self.shown().into_iter().chain(received).any(|point| point.version == snapshot)
    }
}

impl VolumeRecord {
    /// Whether it is a replica that has not been promoted.
    pub fn is_replica(&self) -> bool {
        self.replication.as_ref().is_some_and(Replication::is_read_only)
    }
}

impl ControlState {
    /// The volumes that are replicated at one cut with `own` and are not deleted, by number.
    pub fn replication_group<'a>(
        &'a self,
        own: &'a Replication,
    ) -> std::vec::IntoIter<(&'a VolumeRecord, &'a Replication)> {
        // Collected here, so that callers that are built without optimization do not run the scan.
        Vec::from_iter(self.replications().filter(|(_, other)| own.is_in_group_with(other))).into_iter()
    }

    /// A volume's replication record.
    pub fn replication(&self, volume: VolumeId) -> Option<&Replication> {
        self.volume_by_id(volume)?.replication.as_ref()
    }

    /// The replicated volumes that are not deleted, by number.
    pub fn replications(&self) -> impl Iterator<Item = (&VolumeRecord, &Replication)> {
        self.all_replications().filter(|(record, _)| !record.is_deleted())
    }

    /// Like [`Self::replications`], including deleted volumes that are still kept.
    pub fn all_replications(&self) -> impl Iterator<Item = (&VolumeRecord, &Replication)> {
        self.volumes_of(VolumeKind::Replicated)
            .filter_map(|record| Some((record, record.replication.as_ref()?)))
    }

    /// The replications to and from a remote, with those of deleted volumes.
    pub(super) fn replications_with(&self, remote: &RemoteName) -> impl Iterator<Item = &Replication> {
        self.all_replications()
            .map(|(_, replication)| replication)
            .filter(move |replication| replication.remote == *remote)
    }

    /// Whether a volume is a replica that has not been promoted.
    pub fn is_replica(&self, volume: VolumeId) -> bool {
        self.replication(volume).is_some_and(Replication::is_read_only)
    }

    /// Whether a volume is a source that hosts may not write to, because its replica was promoted.
    pub fn is_outdated(&self, volume: VolumeId) -> bool {
        self.replication(volume).is_some_and(|own| own.standing() == Standing::Outdated)
    }

    pub(super) fn replicate(&mut self, command: ReplicationCommand) -> Result<Outcome, Rejection> {
        match command {
            ReplicationCommand::SetIdentity(key) => Ok(self.set_remote_identity(key)),
            ReplicationCommand::Invite(invitation) => self.invite_remote(invitation),
            ReplicationCommand::Admit { secret, name, key, now_unix_ms } => {
                self.admit_remote(&secret, (&name, key), now_unix_ms)
            }
            ReplicationCommand::SetRemote(name, remote) => self.set_remote(name, remote),
            ReplicationCommand::RemoveRemote(name) => self.remove_remote(&name),
            ReplicationCommand::CreateReplica { name, size_bytes, sector, primary, replication } => {
                let redundancy = if self.nodes.len() == 2 { Redundancy::Mirrored } else { Redundancy::Local };
                let created_unix_ms = replication.since_unix_ms;
                let new = NewVolume { name, size_bytes, sector, redundancy, primary, created_unix_ms };
                self.create_replica(new, *replication)
            }
            ReplicationCommand::Swap(changes) => self.swap_replications(changes),
        }
    }

    fn create_replica(&mut self, new: NewVolume, replication: Replication) -> Result<Outcome, Rejection> {
        self.remote(&replication.remote)?;
        if self.volumes().any(|record| record.name == new.name) {
            return Err(Rejection::VolumeExists(new.name));
        }
        if self.volumes.len() >= MAX_VOLUMES {
            return Err(Rejection::LimitReached { what: "volumes", limit: MAX_VOLUMES });
        }
        let of_remote = || self.replications_with(&replication.remote);
        let current = of_remote().filter(|known| !self.catalog_entry(known).is_some_and(Entry::is_deleted));
        for (count, limit) in [(current.count(), MAX_REPLICAS), (of_remote().count(), 2 * MAX_REPLICAS)] {
            if count >= limit {
                return Err(Rejection::LimitReached { what: "replicas", limit });
            }
        }
        let outcome = self.create_volume(new)?;
        self.set_departure(&replication, None);
        let replication = Replication { revision: self.applied_index, ..replication };
        self.volume_by_id_mut(VolumeId(self.last_volume_id))?.replication = Some(replication);
        Ok(outcome)
    }

    fn swap_replications(
        &mut self,
        changes: BTreeMap<VolumeId, (Option<u64>, Option<Replication>)>,
    ) -> Result<Outcome, Rejection> {
        for (id, (expected, _)) in &changes {
            let record = self.volume_by_id(*id).ok_or(Rejection::NoSuchVolumeId(*id))?;
            if self.replication(*id).map(|known| known.revision) != *expected {
                return Err(Rejection::StaleReplication(record.name.clone()));
            }
        }
        for (id, (_, new)) in changes {
            self.note_role(id, new.as_ref());
            if new.as_ref().is_some_and(Replication::is_read_only) {
                self.volume_by_id_mut(id)?.is_formatting = false;
            }
            if self.is_replica(id) && new.as_ref().is_some_and(|new| new.role == ReplicationRole::Promoted) {
                self.raise_revision(id, PROMOTION_REVISIONS);
            }
            if let Some(new) = new {
                self.set_departure(&new, None);
                self.move_entry(id, &new);
                let new = Replication { revision: self.applied_index, ..new };
                self.volume_by_id_mut(id)?.replication = Some(new);
            } else if let Some(old) =
                self.volume_by_id_mut(id)?.replication.take().filter(|old| old.source().is_some())
            {
                self.set_departure(&old, Some(Departure::Stopped));
            }
        }
        Ok(Outcome::Changed)
    }
}

/// Replicas of one remote, which leaves most volume numbers to others. It may have as many again of deleted volumes.
const MAX_REPLICAS: usize = 1024;
