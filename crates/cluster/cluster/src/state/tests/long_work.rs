//! What rollbacks, detaching and adoption need from the state.

use super::*;
use crate::state::migration::{MigrationCommand, MigrationSettings, Position, SourceIdentity};
use crate::state::volume::Watermark;
use crate::state::volume_settings::VolumeSettings;
use gemel_base::units::VolumeId;

#[test]
fn a_rollback_cursor_does_not_outlive_acknowledged_writes() {
    let mut machine = served();
    let text = r#"{"defer":{"save_rollback":{"volume":1,"expected_epoch":2,"mark":{"epoch":1,"sequence":5},"cursor":640}}}"#;
    let save: Command = serde_json::from_str(text).unwrap();
    machine.must(epoch(1, 1, Transition::Shrink, "a", &["a"]));
    machine.must(save.clone());
    let stored = String::from_utf8(machine.state.encode()).unwrap();
    assert!(stored.contains(r#""rollback":[{"epoch":1,"sequence":5},640]"#), "{stored}");
    assert_eq!(ControlState::decode(stored.as_bytes()).unwrap(), machine.state);
    machine.must(Command::ForcePrimary {
        volume: VolumeId(1),
        expected_epoch: 2,
        primary: "b".parse().unwrap(),
        kept_through: Watermark { epoch: 1, sequence: 7 },
        forced_unix_ms: 9,
    });
    assert!(machine.apply(save).is_err());
    assert_eq!(machine.record("x").rollback, None);
}

#[test]
fn a_clone_of_compressed_data_is_listed_from_format_22() {
    for (is_upgraded, position) in [(true, 0), (true, 2), (false, 0)] {
        let mut machine = served();
        if !is_upgraded {
            machine.state.format.0 = 21;
        }
        let set = |is_on| Command::SetCompression { volume: Some("x".parse().unwrap()), is_on };
        let clone = Command::CloneVolume {
            name: "copy".parse().unwrap(),
            origin: VolumeId(1),
            expected_epoch: 1,
            snapshot: Watermark { epoch: 1, sequence: 5 },
            snapshot_name: "base".to_owned(),
            created_unix_ms: 9,
        };
        let mut commands = vec![set(true), set(false)];
        commands.insert(position, clone);
        for command in commands {
            machine.must(command);
        }
        assert_eq!(machine.state.volume_by_id(VolumeId(2)).unwrap().compress, is_upgraded.then_some(false));
    }
}

#[test]
fn stored_settings_are_restored_and_bounded() {
    let text = r#"{"compress":false,"is_nvme":true,"limits":{"iops":50},"tier":"capacity","home":"b","retention_seconds":60,
        "schedules":[{"every_seconds":3600,"keep":3}],"description":"mail","labels":{"ward":"3"}}"#;
    let (mut machine, settings) = (served(), serde_json::from_str::<VolumeSettings>(text).unwrap());
    for command in settings.clone().commands(&machine.state, &"x".parse().unwrap()) {
        machine.must(command);
    }
    assert_eq!(VolumeSettings::of(machine.record("x")), settings);
    let labels = (0..15).map(|key| (key.to_string(), "€".repeat(128))).collect();
    machine.must(Command::DescribeVolume { volume: "x".parse().unwrap(), description: None, labels });
    let stored = serde_json::to_string(&VolumeSettings::of(machine.record("x"))).unwrap();
    assert!(stored.len() <= 2800 && stored.contains("ward"), "{stored}");
}

#[test]
fn a_migration_keeps_no_secret_after_its_end() {
    let (mut machine, volume, node) = (Machine::with_nodes(&["a"]), VolumeId(1), "a".parse().unwrap());
    let credential =
        |secret: &str| Some(("old".to_owned(), crate::state::secret::Secret::new(secret.to_owned())));
    let settings = Box::new(MigrationSettings {
        address: "iscsi://old/target/0".to_owned(),
        chap: credential("twelve-letters"),
        identity: SourceIdentity { size_bytes: 1 << 30, ..Default::default() },
        limit_bytes_per_second: 0,
        is_forced: false,
        accepted_user: None,
        mutual_chap: credential("the-arrays-secret"),
        trusts_holes: false,
    });
    machine.must(create("x", 1 << 30, Redundancy::Local, "a"));
    machine.must(MigrationCommand::Set { volume: "x".parse().unwrap(), settings }.into());
    while let Some((phase, from)) = machine.state.migration_step(volume, &node) {
        let position = Position { block: 1 << 18, ..from };
        machine.must(MigrationCommand::Advance { volume, node: node.clone(), phase, position }.into());
    }
    let ended = machine.state.migration(volume).unwrap();
    assert!(!ended.is_active() && ended.settings.chap.is_none() && ended.settings.mutual_chap.is_none());
}

#[test]
fn a_clone_from_before_the_repair_of_a_migration_keeps_its_errors() {
    let (mut machine, volume, node) = (Machine::with_nodes(&["a"]), VolumeId(1), "a".parse().unwrap());
    let settings = Box::new(MigrationSettings {
        address: "iscsi://old/target/0".to_owned(),
        chap: None,
        identity: SourceIdentity { size_bytes: 1 << 30, ..Default::default() },
        limit_bytes_per_second: 0,
        is_forced: false,
        accepted_user: None,
        mutual_chap: None,
        trusts_holes: false,
    });
    machine.must(create("x", 1 << 30, Redundancy::Local, "a"));
    machine.must(MigrationCommand::Set { volume: "x".parse().unwrap(), settings }.into());
    while let Some((phase, from)) = machine.state.migration_step(volume, &node) {
        let position = Position { block: 1 << 18, unreadable_blocks: 1, ..from };
        machine.must(MigrationCommand::Advance { volume, node: node.clone(), phase, position }.into());
    }
    let expected_epoch = machine.state.volume_by_id(volume).unwrap().epoch;
    let clone = |name: &str, sequence| Command::CloneVolume {
        name: name.parse().unwrap(),
        origin: volume,
        expected_epoch,
        snapshot: gemel_base::units::Version { epoch: 1, sequence },
        snapshot_name: name.to_owned(),
        created_unix_ms: 1,
    };
    machine.must(clone("before", 1));
    machine.must(MigrationCommand::Repaired(volume).into());
    machine.must(clone("after", 2));
    let errors = machine.state.volumes().map(|record| machine.state.has_migration_errors(record));
    assert_eq!(Vec::from_iter(errors), [false, true, false]);
}

#[test]
fn a_deleted_claim_leaves_its_cuts() {
    let mut machine = Machine::with_nodes(&["a"]);
    machine.must(create("x", 1 << 30, Redundancy::Local, "a"));
    assert!(machine.state.joins_cuts(machine.record("x")));
    let labels = [(crate::state::deletion::RETIRED_LABEL.to_owned(), "true".to_owned())].into();
    machine.must(Command::DescribeVolume { volume: "x".parse().unwrap(), description: None, labels });
    let record = machine.record("x").clone();
    assert!(!machine.state.joins_cuts(&record));
    assert_eq!((record.labels.len(), record.shown_labels().len()), (0, 1), "a clone copies the labels");
    machine.state.format.0 = 23;
    let stored = String::from_utf8(machine.state.encode()).unwrap();
    assert!(stored.contains(r#""labels":{"csi.gemel.io/deleted":"true"}"#), "{stored}");
    assert_eq!(ControlState::decode(stored.as_bytes()).unwrap(), machine.state);
}

fn served() -> Machine {
    let mut machine = Machine::with_nodes(&["a", "b"]);
    machine.must(create("x", 1 << 30, Redundancy::Mirrored, "a"));
    machine.must(epoch(1, 0, Transition::Restart, "a", &["a", "b"]));
    machine
}
