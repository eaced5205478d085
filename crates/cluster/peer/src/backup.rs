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
use gemel_base::units::VolumeId;
use gemel_cluster::name::{ClusterName, NodeName, VolumeName};
use gemel_cluster::state::deferred::DeferCommand;
use gemel_cluster::state::format::{LIFECYCLE_FORMAT, REPLICATION_FORMAT, RESERVE_FORMAT, TIERING_FORMAT};
use gemel_cluster::state::limits::VolumeLimits;
use gemel_cluster::state::node::{Description, KeyFingerprint};
use gemel_cluster::state::recovery::IDENTITY_FORMAT;
use gemel_cluster::state::replication::{ReplicationCommand, ReplicationRole, SourceState};
use gemel_cluster::state::schedule::ScheduleChange;
use gemel_cluster::state::secret::{SEALING_FORMAT, URL_SEALING_FORMAT};
use gemel_cluster::state::tier::Tier;
use gemel_cluster::state::volume::{Redundancy, VolumeRecord};
use gemel_cluster::state::{ClusterUuid, Command, ControlState, Rejection};

/// A backup. It is stored as a JSON file, which must be protected like a private key.
#[derive(Serialize, Deserialize)]
pub struct Backup {
    format: u32,
    /// Name of the cluster.
    pub cluster: ClusterName,
    /// The cluster's UUID.
    pub uuid: ClusterUuid,
    authority_certificate: String,
    authority_key: String,
    /// All members.
    pub members: Vec<PeerAddress>,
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
            // The oldest backup format that can express the state, so that older releases can restore it.
            format: match state.format() {
                ..SEALING_FORMAT => 1,
                SEALING_FORMAT..URL_SEALING_FORMAT => 2,
                URL_SEALING_FORMAT..IDENTITY_FORMAT => 3,
                IDENTITY_FORMAT..TIERING_FORMAT => 4,
                TIERING_FORMAT..LIFECYCLE_FORMAT => 5,
                LIFECYCLE_FORMAT..REPLICATION_FORMAT => 6,
                REPLICATION_FORMAT..RESERVE_FORMAT => 7,
                RESERVE_FORMAT => 8,
                _ => FORMAT,
            },
            cluster: cluster.name.clone(),
            uuid: cluster.uuid,
            authority_certificate: authority.certificate_pem().to_owned(),
            authority_key: authority.key_pem(),
            members,
            commands: commands(state)?,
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
        Ok(serde_json::from_str(text)?)
    }

    /// The initial control state of the restored cluster.
    ///
    /// # Errors
    /// [`BackupError::Contents`], [`BackupError::Authority`], [`BackupError::Random`].
    pub fn state(&self) -> Result<ControlState, BackupError> {
        let state = ControlState::founded(self.commands.clone())?.restored();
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

/// The commands that rebuild `state` from an empty state.
fn commands(state: &ControlState) -> Result<Vec<Command>, BackupError> {
    let cluster = state.cluster().ok_or(BackupError::NoCluster)?;
    let (name, uuid, created_unix_ms) = (cluster.name.clone(), cluster.uuid, cluster.created_unix_ms);
    let mut commands = vec![Command::CreateCluster { name, uuid, created_unix_ms }];
    for (name, node) in state.nodes() {
        commands.push(Command::AddNode { name: name.clone() });
        // Restored members have new keys.
        let description = Description { key: KeyFingerprint::default(), ..node.description.clone() };
        if description != Description::default() {
            let name = name.clone();
            commands.push(Command::DescribeNode { name, description });
        }
    }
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
    let mut next_id = 1;
    for record in state.volumes() {
        let primary = record.primary.clone();
        if state.format() >= IDENTITY_FORMAT {
            commands.push(Command::AdoptVolume { volume: record.id, label: state.label(record), primary });
        } else {
            commands.extend((next_id..record.id.0).flat_map(|id| skip_volume_id(state, VolumeId(id))));
            next_id = record.id.0 + 1;
            commands.push(Command::CreateVolume {
                name: record.name.clone(),
                size_bytes: record.size_bytes,
                sector: record.sector,
                redundancy: record.redundancy,
                primary,
                created_unix_ms: record.created_unix_ms,
            });
        }
        commands.extend(
            record
                .snapshot_schedules
                .iter()
                .map(|schedule| state.schedule_command(record.name.clone(), ScheduleChange::Set(schedule))),
        );
        commands.extend(volume_settings(state, record));
    }
    commands.extend(state.target_commands());
    commands.extend(state.deferral_commands().chain(state.policy_commands()));
    let accept = |host: &_| Command::AcceptSinglePath { host: Clone::clone(host), is_accepted: true };
    commands.extend(state.accepted_single_paths().map(accept));
    if state.format() >= IDENTITY_FORMAT {
        commands.push(Command::ReserveVolumeIds { through: state.last_volume_id() });
    }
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
            true => Command::Defer(DeferCommand::DeleteVolume {
                name: volume(),
                force: true,
                purge: true,
                deleted_unix_ms,
            }),
            false => Command::TrashVolume { name: volume(), force: true, deleted_unix_ms },
        }),
    ];
    record.access.iter().map(allow).chain(settings.into_iter().flatten()).collect()
}

/// Skips a volume ID by creating a volume and deleting it at once.
fn skip_volume_id(state: &ControlState, volume: VolumeId) -> Vec<Command> {
    let nodes: Vec<&NodeName> = state.nodes().map(|(name, _)| name).collect();
    let sector = state.volumes().next().map(|record| record.sector);
    let (Some(primary), Some(name), Some(sector)) = (nodes.first(), free_name(state), sector) else {
        return Vec::new();
    };
    let create = Command::CreateVolume {
        name: name.clone(),
        size_bytes: 1 << 20,
        sector,
        redundancy: Redundancy::Local,
        primary: (*primary).clone(),
        created_unix_ms: 0,
    };
    let delete = Command::DeleteVolume { name, force: true, deleted_unix_ms: 0 };
    let purged = nodes.iter().map(|node| Command::VolumePurged { volume, node: (*node).clone() });
    [create, delete].into_iter().chain(purged).collect()
}

/// A name that no volume has.
fn free_name(state: &ControlState) -> Option<VolumeName> {
    let names = (0..).map(|number| format!("passed-over-{number}").parse::<VolumeName>());
    names.flatten().find(|name| state.volume(name).is_none())
}

#[derive(Deserialize)]
struct Header {
    format: u32,
}

/// The newest backup format. Older ones can still be read.
const FORMAT: u32 = 9;

#[cfg(test)]
mod tests {
    use super::*;
    use gemel_cluster::state::access::ChapCredentials;
    use gemel_cluster::state::secret::Secret;
    use gemel_cluster::state::volume::SectorSize;

    const HOST: &str = "iqn.2026-01.org:host";

    fn credentials() -> ChapCredentials {
        ChapCredentials { user: "host".to_owned(), secret: Secret::new("open-sesame-0123".to_owned()) }
    }

    fn state(format: u32) -> ControlState {
        let create = |name: &str, redundancy| Command::CreateVolume {
            name: name.parse().unwrap(),
            size_bytes: 1 << 30,
            sector: SectorSize::Emulated512,
            redundancy,
            primary: "b".parse().unwrap(),
            created_unix_ms: 2,
        };
        let delete = |name: &str| Command::DeleteVolume {
            name: name.parse().unwrap(),
            force: false,
            deleted_unix_ms: 3,
        };
        let commands = vec![
            Command::CreateCluster {
                name: "main".parse().unwrap(),
                uuid: ClusterUuid([5; 16]),
                created_unix_ms: 1,
            },
            Command::AddNode { name: "a".parse().unwrap() },
            Command::AddNode { name: "b".parse().unwrap() },
            create("one", Redundancy::Mirrored),
            create("two", Redundancy::Local),
            create("passed-over-0", Redundancy::Mirrored),
            delete("one"),
            delete("two"),
            create("four", Redundancy::Mirrored),
            Command::AllowInitiator { volume: "four".parse().unwrap(), initiator: "*".parse().unwrap() },
            // In plain text, as stored by an older release.
            Command::SetChap { initiator: HOST.parse().unwrap(), incoming: credentials(), mutual: None },
        ];
        ControlState::in_format(format).beginning_with(commands).unwrap()
    }

    #[test]
    fn a_restore_keeps_targets_and_logical_units() {
        for format in [15, IDENTITY_FORMAT, TIERING_FORMAT, LIFECYCLE_FORMAT] {
            let authority = Authority::create(ClusterUuid([5; 16])).unwrap();
            let backup = Backup::new(&state(format), Vec::new(), &authority).unwrap().encode().unwrap();
            let backup = Backup::decode(&backup).unwrap();
            assert_eq!(backup.authority().unwrap().public_key().unwrap(), authority.public_key().unwrap());
            check_restored(&backup);
        }
    }

    #[test]
    fn formats_3_and_4_are_still_read() {
        for fixture in [include_str!("fixtures/backup-3.json"), include_str!("fixtures/backup-4.json")] {
            // The fixtures hold no key.
            let authority = Authority::create(ClusterUuid([5; 16])).unwrap();
            let (authority_certificate, authority_key) =
                (authority.certificate_pem().to_owned(), authority.key_pem());
            check_restored(&Backup {
                authority_certificate,
                authority_key,
                ..Backup::decode(fixture).unwrap()
            });
        }
    }

    #[test]
    fn a_restore_keeps_schedules_and_retention_windows() {
        use gemel_cluster::state::retention::RetentionSeconds;
        use gemel_cluster::state::schedule::SnapshotSchedule;
        let (volume, mut state) = ("four".parse::<VolumeName>().unwrap(), state(REPLICATION_FORMAT));
        let schedule = |every_seconds| Command::AddSnapshotSchedule {
            volume: volume.clone(),
            schedule: SnapshotSchedule { every_seconds, keep: 14, protect_seconds: every_seconds },
        };
        let window =
            Command::SetRetentionWindow { volume: volume.clone(), seconds: RetentionSeconds::new(3600) };
        for (index, command) in (2..).zip([schedule(3600), schedule(86_400), window]) {
            state.apply(index, command).unwrap();
        }
        let authority = Authority::create(ClusterUuid([5; 16])).unwrap();
        let restored = Backup::new(&state, Vec::new(), &authority).unwrap().state().unwrap();
        let [before, after] = [&state, &restored].map(|state| state.volume(&volume).unwrap());
        assert_eq!(after.snapshot_schedules, before.snapshot_schedules);
        assert_eq!(after.retention_seconds, before.retention_seconds);
    }

    #[test]
    fn a_restore_keeps_tier_policies() {
        let (volume, mut state) = ("four".parse::<VolumeName>().unwrap(), state(TIERING_FORMAT));
        state.apply(2, Command::SetVolumeTier { volume: volume.clone(), tier: Tier::Fast }).unwrap();
        let authority = Authority::create(ClusterUuid([5; 16])).unwrap();
        let new = Backup::new(&state, Vec::new(), &authority).unwrap();
        // The fixture holds no key.
        let stored = Backup {
            authority_certificate: authority.certificate_pem().to_owned(),
            authority_key: authority.key_pem(),
            ..Backup::decode(include_str!("fixtures/backup-5.json")).unwrap()
        };
        for backup in [Backup::decode(&new.encode().unwrap()).unwrap(), stored] {
            check_restored(&backup);
            assert_eq!(backup.format, 5);
            assert_eq!(backup.state().unwrap().volume(&volume).unwrap().tier, Tier::Fast);
        }
    }

    #[test]
    fn a_restore_keeps_the_resync_reserve_off_and_a_renamed_deleted_volume() {
        let before =
            ControlState::decode(include_bytes!("../../cluster/src/state/fixtures/state-20.json")).unwrap();
        let authority = Authority::create(ClusterUuid([7; 16])).unwrap();
        let new = Backup::new(&before, Vec::new(), &authority).unwrap();
        // The fixture holds no key.
        let stored = Backup {
            authority_certificate: authority.certificate_pem().to_owned(),
            authority_key: authority.key_pem(),
            ..Backup::decode(include_str!("fixtures/backup-8.json")).unwrap()
        };
        for backup in [Backup::decode(&new.encode().unwrap()).unwrap(), stored] {
            let after = backup.state().unwrap();
            assert_eq!((after.has_resync_reserve(), backup.format), (false, 8));
            assert!(after.deleted_volume(&"db.deleted-1".parse().unwrap()).is_some());
        }
    }

    #[test]
    fn a_restore_keeps_luns_policies_scopes_and_deferred_deletions() {
        let before =
            ControlState::decode(include_bytes!("../../cluster/src/state/fixtures/state-21.json")).unwrap();
        let authority = Authority::create(ClusterUuid([7; 16])).unwrap();
        let new = Backup::new(&before, Vec::new(), &authority).unwrap();
        // The fixture holds no key.
        let stored = Backup {
            authority_certificate: authority.certificate_pem().to_owned(),
            authority_key: authority.key_pem(),
            ..Backup::decode(include_str!("fixtures/backup-9.json")).unwrap()
        };
        let (anne, group) = ("anne".parse().unwrap(), "group:g".parse().unwrap());
        let kept = |state: &ControlState| {
            let luns = Vec::from_iter(state.shared_target(&group).unwrap().luns());
            let scopes = (
                Vec::from_iter(state.scopes().cloned()),
                state.owner_of(&"host:h".parse().unwrap()).cloned(),
            );
            let deferred = (state.is_purge_deferred(VolumeId(2)), state.deleted_snapshots(VolumeId(1)));
            (luns, scopes, deferred, state.policies().clone(), state.is_rebalancing())
        };
        for backup in [Backup::decode(&new.encode().unwrap()).unwrap(), stored] {
            let after = backup.state().unwrap();
            assert_eq!((kept(&after), backup.format), (kept(&before), 9));
            // Hosts must not reach restored LUNs through disks that they have mapped since the backup or an earlier restore.
            let [first, second, original] =
                [&after, &backup.state().unwrap(), &before].map(|state| state.shared_target_name(&group));
            assert!(first != second && first != original);
            assert!(after.second_factor(&anne).unwrap().is_sealed() && after.may_be_needed(VolumeId(2)));
        }
    }

    #[test]
    fn a_restore_keeps_holds_and_the_settings_of_scopes() {
        let before =
            ControlState::decode(include_bytes!("../../cluster/src/state/fixtures/state-21.json")).unwrap();
        let deleted_unix_ms = before.volume_by_id(VolumeId(2)).unwrap().deleted_unix_ms;
        let commands = serde_json::json!([
            {"raise_format": {"format": 22}},
            {"defer": {"retain": {"volume": 2, "deleted_unix_ms": deleted_unix_ms, "retained": {"protected_until_ms": 9}}}},
            {"scopes": {"limit_volumes": {"label": "app=epr", "limit": 1}}},
            {"scopes": {"mark_chap": {"entry": "host:h", "is_foreign": true}}},
        ]);
        let before =
            before.beginning_with(serde_json::from_value::<Vec<Command>>(commands).unwrap()).unwrap();
        let backup =
            Backup::new(&before, Vec::new(), &Authority::create(ClusterUuid([7; 16])).unwrap()).unwrap();
        let after = Backup::decode(&backup.encode().unwrap()).unwrap().state().unwrap();
        assert!(after.is_held(VolumeId(2)) && after.has_foreign_chap(&"host:h".parse().unwrap()));
        assert_eq!(after.volume_limit_of("app=epr"), Some(1));
    }

    #[test]
    fn a_restore_keeps_remotes_and_replicas_and_pauses_sources() {
        let before =
            ControlState::decode(include_bytes!("../../cluster/src/state/fixtures/state-19.json")).unwrap();
        let authority = Authority::create(ClusterUuid([7; 16])).unwrap();
        let new = Backup::new(&before, Vec::new(), &authority).unwrap();
        // The fixture holds no key.
        let stored = Backup {
            authority_certificate: authority.certificate_pem().to_owned(),
            authority_key: authority.key_pem(),
            ..Backup::decode(include_str!("fixtures/backup-7.json")).unwrap()
        };
        let shown =
            |state: &ControlState| Vec::from_iter(state.replications().map(|(_, own)| own.shown().cloned()));
        for backup in [Backup::decode(&new.encode().unwrap()).unwrap(), stored] {
            let after = backup.state().unwrap();
            assert!(
                after.remotes().eq(before.remotes()) && after.remote_identity() == before.remote_identity()
            );
            assert_eq!((shown(&after), backup.format), (shown(&before), 7));
            let source = after.replication(VolumeId(1)).unwrap().source().unwrap();
            assert!(source.is_paused && source.pending.is_none());
        }
    }

    #[test]
    fn a_restore_keeps_catalogues() {
        let mut before =
            ControlState::decode(include_bytes!("../../cluster/src/state/fixtures/state-19.json")).unwrap();
        let update = r#"{"defer":{"catalog":{"update":{"remote":"campus","expected":0,"digest":7,"unix_ms":1,"changes":
            {"01010101010101010101010101010101":{"name":"db","labels":{"app":"epr"},"machine":"app=epr"}}}}}}"#;
        let update: Command = serde_json::from_str(update).unwrap();
        assert!(
            before.apply(before.applied_index() + 1, update.clone()).is_err(),
            "an older member could not read it"
        );
        for command in [Command::RaiseFormat { format: 22 }, update] {
            before.apply(before.applied_index() + 1, command).unwrap();
        }
        let backup =
            Backup::new(&before, Vec::new(), &Authority::create(ClusterUuid([7; 16])).unwrap()).unwrap();
        let after = Backup::decode(&backup.encode().unwrap()).unwrap().state().unwrap();
        let (after, campus) = (ControlState::decode(&after.encode()).unwrap(), "campus".parse().unwrap());
        assert_eq!(
            (after.catalog(&campus), after.catalog(&campus).entries.len()),
            (before.catalog(&campus), 1)
        );
    }

    #[test]
    fn a_restore_keeps_target_names_labels_read_only_access_and_deletions() {
        let (volume, mut state) = ("five".parse::<VolumeName>().unwrap(), state(LIFECYCLE_FORMAT));
        let labels = [("owner".to_owned(), "radiology".to_owned())].into();
        let commands = [
            Command::RenameVolume { name: "four".parse().unwrap(), new_name: volume.clone() },
            Command::DescribeVolume { volume: volume.clone(), description: Some("PACS".to_owned()), labels },
            Command::AllowReading { volume: volume.clone(), initiator: HOST.parse().unwrap() },
            Command::AcceptSinglePath { host: HOST.parse().unwrap(), is_accepted: true },
            Command::TrashVolume { name: "passed-over-0".parse().unwrap(), force: false, deleted_unix_ms: 9 },
        ];
        for (index, command) in (2..).zip(commands) {
            state.apply(index, command).unwrap();
        }
        let authority = Authority::create(ClusterUuid([5; 16])).unwrap();
        let new = Backup::new(&state, Vec::new(), &authority).unwrap();
        // The fixture holds no key.
        let stored = Backup {
            authority_certificate: authority.certificate_pem().to_owned(),
            authority_key: authority.key_pem(),
            ..Backup::decode(include_str!("fixtures/backup-6.json")).unwrap()
        };
        let facts = |state: &ControlState| {
            let record = state.volume(&volume).unwrap();
            let described = (record.description.clone(), record.labels.clone());
            let hosts = (state.write_access(record), state.is_single_path_accepted(HOST));
            (state.target_of(record), described, hosts, state.deleted_volumes().count())
        };
        for backup in [Backup::decode(&new.encode().unwrap()).unwrap(), stored] {
            assert_eq!((backup.format, facts(&backup.state().unwrap())), (6, facts(&state)));
        }
    }

    fn check_restored(backup: &Backup) {
        let (before, authority) = (state(IDENTITY_FORMAT), backup.authority().unwrap());
        let after = backup.state().unwrap();
        let known = |state: &ControlState| -> Vec<_> {
            let facts = state.volumes().map(|record| {
                let target = state.target_name(&record.name);
                (record.id, state.label(record), record.access.clone(), target)
            });
            facts.collect()
        };
        assert_eq!(known(&after), known(&before));
        assert_eq!(known(&after).len(), 2);
        assert_eq!((after.cluster(), after.nodes().count()), (before.cluster(), 2));
        assert_eq!(after.tombstones().count(), 0, "nothing is left to purge");
        assert!(after.volumes().all(|record| record.recovery.is_some()), "the pools may have survived");
        assert!(after.last_volume_id() > before.last_volume_id() + 1000, "later volumes keep their numbers");
        assert_eq!(after.applied_index(), 1);
        assert!(ControlState::decode(&after.encode()).is_ok());
        // The witness gets this state.
        let host = HOST.parse().unwrap();
        assert!(after.chap(&host).unwrap().incoming.secret.is_sealed());
        let key = authority.sealing_key().unwrap();
        let opened = after.with_secrets(|(place, secret)| key.open(&place, secret).unwrap());
        assert_eq!(opened.chap(&host).unwrap().incoming, credentials());
    }

    #[test]
    fn invalid_backups_are_rejected() {
        assert!(matches!(Backup::decode("{\"format\":10}"), Err(BackupError::Newer)));
        for text in ["", "{}", "{\"format\":1}", "x"] {
            assert!(matches!(Backup::decode(text), Err(BackupError::NoBackup(_))), "{text}");
        }
    }
}
