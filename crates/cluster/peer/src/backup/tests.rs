//! What a restore keeps, from a new backup and from one of each format.

use super::*;
use gemel_base::units::VolumeId;
use gemel_cluster::name::VolumeName;
use gemel_cluster::state::access::ChapCredentials;
use gemel_cluster::state::format::NEWEST_FORMAT;
use gemel_cluster::state::node::KeyFingerprint;
use gemel_cluster::state::secret::Secret;
use gemel_cluster::state::tier::Tier;
use gemel_cluster::state::volume::{Redundancy, SectorSize};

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
    let delete =
        |name: &str| Command::DeleteVolume { name: name.parse().unwrap(), force: false, deleted_unix_ms: 3 };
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
    for format in [15, NEWEST_FORMAT] {
        let authority = Authority::create(ClusterUuid([5; 16])).unwrap();
        let backup = Backup::new(&state(format), Vec::new(), &authority).unwrap().encode().unwrap();
        let backup = Backup::decode(&backup).unwrap();
        assert_eq!(backup.format, FORMAT);
        assert_eq!(backup.authority().unwrap().public_key().unwrap(), authority.public_key().unwrap());
        check_restored(&backup);
    }
}

#[test]
fn formats_3_and_4_are_still_read() {
    for fixture in [include_str!("../fixtures/backup-3.json"), include_str!("../fixtures/backup-4.json")] {
        // The fixtures hold no key.
        let authority = Authority::create(ClusterUuid([5; 16])).unwrap();
        let (authority_certificate, authority_key) =
            (authority.certificate_pem().to_owned(), authority.key_pem());
        check_restored(&Backup { authority_certificate, authority_key, ..Backup::decode(fixture).unwrap() });
    }
}

#[test]
fn a_restore_keeps_schedules_and_retention_windows() {
    use gemel_cluster::state::retention::RetentionSeconds;
    use gemel_cluster::state::schedule::SnapshotSchedule;
    let (volume, mut state) = ("four".parse::<VolumeName>().unwrap(), state(NEWEST_FORMAT));
    let schedule = |every_seconds| Command::AddSnapshotSchedule {
        volume: volume.clone().into(),
        schedule: SnapshotSchedule { every_seconds, keep: 14, protect_seconds: every_seconds },
    };
    let window =
        Command::SetRetentionWindow { volume: volume.clone().into(), seconds: RetentionSeconds::new(3600) };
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
    let (volume, mut state) = ("four".parse::<VolumeName>().unwrap(), state(NEWEST_FORMAT));
    state.apply(2, Command::SetVolumeTier { volume: volume.clone().into(), tier: Tier::Fast }).unwrap();
    let authority = Authority::create(ClusterUuid([5; 16])).unwrap();
    let new = Backup::new(&state, Vec::new(), &authority).unwrap();
    // The fixture holds no key.
    let stored = Backup {
        authority_certificate: authority.certificate_pem().to_owned(),
        authority_key: authority.key_pem(),
        ..Backup::decode(include_str!("../fixtures/backup-5.json")).unwrap()
    };
    for backup in [Backup::decode(&new.encode().unwrap()).unwrap(), stored] {
        check_restored(&backup);
        assert_eq!(backup.state().unwrap().volume(&volume).unwrap().tier, Tier::Fast);
    }
}

#[test]
fn a_restore_keeps_the_resync_reserve_off_and_a_renamed_deleted_volume() {
    let before =
        ControlState::decode(include_bytes!("../../../cluster/src/state/fixtures/state-20.json")).unwrap();
    let authority = Authority::create(ClusterUuid([7; 16])).unwrap();
    let new = Backup::new(&before, Vec::new(), &authority).unwrap();
    // The fixture holds no key.
    let stored = Backup {
        authority_certificate: authority.certificate_pem().to_owned(),
        authority_key: authority.key_pem(),
        ..Backup::decode(include_str!("../fixtures/backup-8.json")).unwrap()
    };
    for backup in [Backup::decode(&new.encode().unwrap()).unwrap(), stored] {
        let after = backup.state().unwrap();
        assert!(!after.has_resync_reserve());
        assert!(after.deleted_volume(&"db.deleted-1".parse().unwrap()).is_some());
    }
}

#[test]
fn a_restore_keeps_luns_policies_scopes_and_deferred_deletions() {
    let before =
        ControlState::decode(include_bytes!("../../../cluster/src/state/fixtures/state-21.json")).unwrap();
    let authority = Authority::create(ClusterUuid([7; 16])).unwrap();
    let new = Backup::new(&before, Vec::new(), &authority).unwrap();
    // The fixture holds no key.
    let stored = Backup {
        authority_certificate: authority.certificate_pem().to_owned(),
        authority_key: authority.key_pem(),
        ..Backup::decode(include_str!("../fixtures/backup-9.json")).unwrap()
    };
    let (anne, group) = ("anne".parse().unwrap(), "group:g".parse().unwrap());
    let kept = |state: &ControlState| {
        let luns = Vec::from_iter(state.shared_target(&group).unwrap().luns());
        let scopes =
            (Vec::from_iter(state.scopes().cloned()), state.owner_of(&"host:h".parse().unwrap()).cloned());
        let deferred = (
            state.volume_by_id(VolumeId(2)).unwrap().is_purge_deferred(),
            state.deleted_snapshots(VolumeId(1)),
        );
        (luns, scopes, deferred, state.policies().clone(), state.is_rebalancing())
    };
    for backup in [Backup::decode(&new.encode().unwrap()).unwrap(), stored] {
        let after = backup.state().unwrap();
        assert_eq!(kept(&after), kept(&before));
        // Hosts must not reach restored LUNs through disks that they have mapped since the backup or an earlier restore.
        let [first, second, original] =
            [&after, &backup.state().unwrap(), &before].map(|state| state.shared_target_name(&group));
        assert!(first != second && first != original);
        assert!(after.second_factor(&anne).unwrap().is_sealed() && after.may_be_needed(VolumeId(2)));
    }
}

#[test]
fn a_restore_keeps_holds_former_policies_and_the_settings_of_scopes() {
    let before =
        ControlState::decode(include_bytes!("../../../cluster/src/state/fixtures/state-22-upgraded.json"))
            .unwrap();
    let authority = Authority::create(ClusterUuid([7; 16])).unwrap();
    let new = Backup::new(&before, Vec::new(), &authority).unwrap();
    // The fixture holds no key.
    let stored = Backup {
        authority_certificate: authority.certificate_pem().to_owned(),
        authority_key: authority.key_pem(),
        ..Backup::decode(include_str!("../fixtures/backup-10.json")).unwrap()
    };
    for backup in [Backup::decode(&new.encode().unwrap()).unwrap(), stored] {
        let after = backup.state().unwrap();
        assert!(
            after.volume_by_id(VolumeId(2)).unwrap().is_held()
                && after.has_foreign_chap(&"host:h".parse().unwrap())
        );
        assert_eq!(after.volume_limit_of("app=epr"), Some(1));
        let former = |state: &ControlState| {
            Vec::from_iter(state.volumes().map(|record| record.former_policies.clone()))
        };
        assert_eq!((after.policies(), former(&after)), (before.policies(), former(&before)));
        assert_eq!(third_site(&after), third_site(&before));
    }
}

#[test]
fn a_restore_keeps_objectives_and_rehearsals_and_drops_switches() {
    let before =
        ControlState::decode(include_bytes!("../../../cluster/src/state/fixtures/state-23.json")).unwrap();
    let authority = Authority::create(ClusterUuid([7; 16])).unwrap();
    let new = Backup::new(&before, Vec::new(), &authority).unwrap();
    let stored = Backup::decode(include_str!("../fixtures/backup-11.json")).unwrap();
    for backup in [new.clone(), Backup { format: stored.format, commands: stored.commands, ..new }] {
        let after = backup.state().unwrap();
        assert_eq!(third_site(&after), third_site(&before));
        assert_eq!((after.rehearsals().len(), after.switches().len()), (1, 0));
    }
}

#[test]
fn a_restore_keeps_remotes_and_replicas_and_pauses_sources() {
    let before =
        ControlState::decode(include_bytes!("../../../cluster/src/state/fixtures/state-19.json")).unwrap();
    let authority = Authority::create(ClusterUuid([7; 16])).unwrap();
    let new = Backup::new(&before, Vec::new(), &authority).unwrap();
    // The fixture holds no key.
    let stored = Backup {
        authority_certificate: authority.certificate_pem().to_owned(),
        authority_key: authority.key_pem(),
        ..Backup::decode(include_str!("../fixtures/backup-7.json")).unwrap()
    };
    let shown = |state: &ControlState| {
        Vec::from_iter(state.replications().map(|(_, replication)| replication.shown().cloned()))
    };
    for backup in [Backup::decode(&new.encode().unwrap()).unwrap(), stored] {
        let after = backup.state().unwrap();
        assert!(after.remotes().eq(before.remotes()) && after.remote_identity() == before.remote_identity());
        assert_eq!(shown(&after), shown(&before));
        let source = after.replication(VolumeId(1)).unwrap().source().unwrap();
        assert!(source.is_paused && source.pending.is_none());
    }
}

#[test]
fn a_restore_keeps_catalogues() {
    let mut before =
        ControlState::decode(include_bytes!("../../../cluster/src/state/fixtures/state-19.json")).unwrap();
    let update = r#"{"defer":{"catalog":{"update":{"remote":"campus","expected":0,"digest":7,"unix_ms":1,"changes":
            {"01010101010101010101010101010101":{"name":"db","labels":{"app":"epr"},"machine":"app=epr"}}}}}}"#;
    let update: Command = serde_json::from_str(update).unwrap();
    for command in [Command::RaiseFormat { format: 22 }, update] {
        before.apply(before.applied_index() + 1, command).unwrap();
    }
    let backup = Backup::new(&before, Vec::new(), &Authority::create(ClusterUuid([7; 16])).unwrap()).unwrap();
    let after = Backup::decode(&backup.encode().unwrap()).unwrap().state().unwrap();
    let (after, campus) = (ControlState::decode(&after.encode()).unwrap(), "campus".parse().unwrap());
    assert_eq!((after.catalog(&campus), after.catalog(&campus).entries.len()), (before.catalog(&campus), 1));
}

#[test]
fn a_restore_keeps_target_names_labels_read_only_access_and_deletions() {
    let (volume, mut state) = ("five".parse::<VolumeName>().unwrap(), state(NEWEST_FORMAT));
    let labels = [("owner".to_owned(), "radiology".to_owned())].into();
    let commands = [
        Command::RenameVolume { name: "four".parse().unwrap(), new_name: volume.clone() },
        Command::DescribeVolume {
            volume: volume.clone().into(),
            description: Some("PACS".to_owned()),
            labels,
        },
        Command::AllowReading { volume: volume.clone().into(), initiator: HOST.parse().unwrap() },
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
        ..Backup::decode(include_str!("../fixtures/backup-6.json")).unwrap()
    };
    let facts = |state: &ControlState| {
        let record = state.volume(&volume).unwrap();
        let described = (record.description.clone(), record.labels.clone());
        let hosts = (state.write_access(record), state.is_single_path_accepted(HOST));
        (state.target_of(record), described, hosts, state.deleted_volumes().count())
    };
    for backup in [Backup::decode(&new.encode().unwrap()).unwrap(), stored] {
        assert_eq!(facts(&backup.state().unwrap()), facts(&state));
    }
}

/// The catalogues, rehearsals, histories and objectives.
fn third_site(state: &ControlState) -> impl PartialEq + std::fmt::Debug {
    let catalogs = Vec::from_iter(state.remotes().map(|(remote, _)| state.catalog(remote)));
    let roles = state
        .all_replications()
        .map(|(record, own)| (&record.role_history, state.objective_seconds(record.id, own)));
    (catalogs, state.rehearsals(), Vec::from_iter(roles))
}

#[test]
fn format_12_is_still_read_and_keeps_what_nothing_else_knows() {
    let before =
        ControlState::decode(include_bytes!("../../../cluster/src/state/fixtures/state-24.json")).unwrap();
    let new = Backup::new(&before, Vec::new(), &Authority::create(ClusterUuid([7; 16])).unwrap()).unwrap();
    // The fixture holds no key.
    let stored = Backup::decode(include_str!("../fixtures/backup-12.json")).unwrap();
    assert_eq!((stored.format, &stored.state), (12, &new.state), "{}", new.state);
    let after = Backup { state: stored.state, ..new }.state().unwrap();
    assert!(!before.former_members(&[], 2).is_empty());
    assert_eq!(after.former_members(&[], 2), before.former_members(&[], 2));
}

#[test]
fn a_deleted_volume_is_restored_with_its_protocol_and_compression() {
    let (volume, mut state) = ("four".parse::<VolumeName>().unwrap(), state(NEWEST_FORMAT));
    let commands = [
        Command::SetCompression { volume: Some(volume.clone().into()), is_on: true },
        Command::Hosts(gemel_cluster::state::host::HostCommand::SetProtocol {
            volume: volume.clone().into(),
            is_nvme: true,
        }),
        Command::TrashVolume { name: volume.clone().into(), force: false, deleted_unix_ms: 9 },
    ];
    state.apply(2, Command::Batch(commands.into())).unwrap();
    let backup = Backup::new(&state, Vec::new(), &Authority::create(ClusterUuid([5; 16])).unwrap()).unwrap();
    let after = backup.state().unwrap();
    let record = after.deleted_volume(&volume).unwrap();
    assert!(record.is_compressed() && record.is_nvme);
}

fn members() -> Vec<PeerAddress> {
    let member = |name: &str| PeerAddress {
        name: name.parse().unwrap(),
        addresses: Vec::new(),
        mirror: Vec::new(),
        witness: name == "w",
    };
    ["a", "b", "w"].map(member).into()
}

#[test]
fn a_backup_without_a_removed_node_is_restored_and_waits_for_both_nodes() {
    let authority = Authority::create(ClusterUuid([5; 16])).unwrap();
    let mut backup = Backup::new(&state(NEWEST_FORMAT), members(), &authority).unwrap();
    let removed: NodeName = "a".parse().unwrap();
    let mut old = Backup::decode(include_str!("../fixtures/backup-4.json")).unwrap();
    old.commands.retain(|command| !matches!(command, Command::AddNode { name } if *name == removed));
    let old = Backup { format: old.format, commands: old.commands, ..backup.clone() };
    backup.state["nodes"].as_object_mut().unwrap().remove("a");
    for record in backup.state["volumes"].as_object_mut().unwrap().values_mut() {
        record["in_sync"] = serde_json::json!(["b"]);
    }
    for backup in [old, backup] {
        check_restored(&backup);
        assert!(backup.state().unwrap().volumes().all(|record| record.awaits_report_of(&removed)));
    }
}

#[test]
fn a_restore_keeps_the_portal_groups() {
    let authority = Authority::create(ClusterUuid([5; 16])).unwrap();
    let add = |name: &str| Command::AddNode { name: name.parse().unwrap() };
    let create = Command::CreateCluster {
        name: "main".parse().unwrap(),
        uuid: ClusterUuid([5; 16]),
        created_unix_ms: 1,
    };
    let whole = ControlState::founded([create, add("b"), add("a")]).unwrap();
    let mut reduced = whole.clone();
    reduced.apply(2, Command::RemoveNode { name: "b".parse().unwrap() }).unwrap();
    for before in [whole, reduced] {
        let after = Backup::new(&before, members(), &authority).unwrap().state().unwrap();
        assert_eq!(Vec::from_iter(after.nodes().map(|(_, node)| node.portal_group_tag)), [2, 1]);
    }
}

#[test]
fn a_restore_keeps_the_keys_of_replaced_machines_revoked() {
    let (b, key) = ("b".parse::<NodeName>().unwrap(), |byte| KeyFingerprint(vec![byte; 32]));
    let mut before = state(NEWEST_FORMAT);
    for byte in 1..=3 {
        let command = Command::SetKey { node: Some(b.clone()), key: key(byte), is_first: false };
        before.apply(before.applied_index() + 1, command).unwrap();
    }
    let backup = Backup::new(&before, members(), &Authority::create(ClusterUuid([5; 16])).unwrap()).unwrap();
    let after = Backup::decode(&backup.encode().unwrap()).unwrap().state().unwrap();
    assert_eq!([1, 2, 4].map(|byte| after.check_key(Some(&b), &key(byte)).is_ok()), [false, false, true]);
    assert!(after.witness().is_none());
}

fn check_restored(backup: &Backup) {
    let (before, authority) = (state(NEWEST_FORMAT), backup.authority().unwrap());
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
    assert!(matches!(Backup::decode("{\"format\":13}"), Err(BackupError::Newer)));
    for text in ["", "{}", "{\"format\":1}", "x"] {
        assert!(matches!(Backup::decode(text), Err(BackupError::NoBackup(_))), "{text}");
    }
}
