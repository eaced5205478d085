//! Undeleting, renaming and describing volumes, read-only access, and making clones independent.

use super::*;
use crate::state::detach::DetachStep;

fn with_clone() -> Machine {
    let mut machine = Machine::with_nodes(&["a", "b"]);
    machine.must(create("data", 1 << 30, Redundancy::Mirrored, "a"));
    machine.must(Command::CloneVolume {
        name: "copy".parse().unwrap(),
        origin: VolumeId(1),
        expected_epoch: 0,
        snapshot: Watermark { epoch: 1, sequence: 5 },
        snapshot_name: "s".to_owned(),
        created_unix_ms: 1,
    });
    machine
}

fn trash(name: &str, deleted_unix_ms: u64) -> Command {
    Command::TrashVolume { name: name.parse().unwrap(), force: false, deleted_unix_ms }
}

fn undelete(name: &str) -> Command {
    Command::UndeleteVolume { name: name.parse().unwrap() }
}

fn rename(name: &str, new_name: &str) -> Command {
    Command::RenameVolume { name: name.parse().unwrap(), new_name: new_name.parse().unwrap() }
}

#[test]
fn in_format_20_deleted_volumes_return_origin_first_and_are_purged_with_their_clones() {
    let mut machine = with_clone();
    machine.state.format.0 = 20;
    let before = machine.record("copy").clone();
    assert_eq!(machine.apply(trash("data", 5)).unwrap_err().to_message().id(), "volume-has-clones");
    machine.must(trash("copy", 5));
    machine.must(trash("data", 6));
    assert_eq!((machine.state.live_volumes().count(), machine.state.tombstones().count()), (0, 0));
    assert!(matches!(machine.apply(rename("data", "x")), Err(Rejection::NoSuchVolume(_))));
    assert!(matches!(machine.apply(undelete("copy")), Err(Rejection::NewerFormat { .. })));
    machine.must(undelete("data"));
    machine.must(undelete("copy"));
    let revision = before.revision + 1;
    assert_eq!(*machine.record("copy"), VolumeRecord { revision, ..before });

    let purge = |deleted_unix_ms| Command::PurgeDeletedVolume { volume: VolumeId(1), deleted_unix_ms };
    assert_eq!(machine.must(purge(6)), Outcome::Unchanged, "the volume is in use again");
    machine.must(trash("copy", 7));
    machine.must(trash("data", 8));
    assert_eq!(machine.must(purge(6)), Outcome::Unchanged, "that was an earlier deletion");
    machine.must(purge(8));
    assert_eq!((machine.state.volumes().count(), machine.state.tombstones().count()), (0, 2));
    assert!(matches!(machine.apply(undelete("data")), Err(Rejection::NoDeletedVolume(_))));
}

#[test]
fn a_deleted_volume_blocks_nothing() {
    let mut machine = Machine::with_nodes(&["a", "b"]);
    let group = || "esx".parse().unwrap();
    machine.must(Command::ChangeHostGroup {
        name: group(),
        added: BTreeSet::new(),
        removed: BTreeSet::new(),
    });
    for name in ["one", "two", "three"] {
        machine.must(create(name, 1 << 30, Redundancy::Local, "b"));
        machine.must(Command::AllowReading {
            volume: name.parse().unwrap(),
            initiator: "group:esx".parse().unwrap(),
        });
        machine.must(trash(name, 5));
    }
    // A refused command renames nothing.
    assert!(machine.apply(create("one", 5, Redundancy::Local, "a")).is_err());
    machine.must(create("one", 1 << 30, Redundancy::Local, "a"));
    assert_eq!(machine.state.target_of(machine.record("one")), "iqn.2026-11.io.gemel:demo:one.4");
    machine.must(rename("one", "two"));
    assert_eq!(machine.state.deleted_volumes().count(), 3);
    machine.must(Command::RemoveHostGroup { name: group() });
    machine.must(Command::RemoveNode { name: "b".parse().unwrap() });
    assert_eq!(machine.state.deleted_volumes().count(), 0);
}

#[test]
fn a_deleted_volume_that_loses_its_name_can_still_be_restored() {
    let mut machine = with_clone();
    let target = |machine: &Machine, name| machine.record(name).target_suffix().to_string();
    machine.must(trash("copy", 5));
    machine.must(trash("data", 6));
    for name in ["data.deleted-1", "data"] {
        machine.must(create(name, 1 << 30, Redundancy::Mirrored, "a"));
    }
    machine.must(rename("data.deleted-1", "copy"));
    machine.must(undelete("data.deleted-2"));
    machine.must(undelete("copy.deleted-2"));
    assert_eq!([target(&machine, "data"), target(&machine, "data.deleted-2")], ["data", "data.deleted-2"]);
    assert_eq!(target(&machine, "copy.deleted-2"), "copy", "a renamed volume needs no other target");
    assert_eq!(machine.record("data.deleted-2").id, VolumeId(1));

    let long = "v".repeat(128);
    machine.must(create(&long, 1 << 30, Redundancy::Local, "a"));
    machine.must(trash(&long, 7));
    machine.must(create(&long, 1 << 30, Redundancy::Local, "a"));
    machine.must(undelete(&format!("{}.deleted-5", &long[..108])));
    assert_eq!(machine.state.tombstones().count(), 0);
}

#[test]
fn at_the_limit_of_volumes_a_new_one_purges_none() {
    let mut machine = Machine::with_nodes(&["a"]);
    machine.must(create("old", 1 << 30, Redundancy::Local, "a"));
    machine.must(trash("old", 5));
    let (deleted, limit) =
        (machine.state.volumes.get(&VolumeId(1)).unwrap().clone(), crate::state::volume::MAX_VOLUMES);
    for id in (2..=limit as u32).map(VolumeId) {
        let name = format!("v{}", id.0).parse().unwrap();
        let record = VolumeRecord { id, name, deletion: None, ..(*deleted).clone() };
        machine.state.volumes.insert(id, record.into());
    }
    machine.state.last_volume_id = limit as u32;
    for name in ["new", "old"] {
        let refused = machine.apply(create(name, 1 << 30, Redundancy::Local, "a")).unwrap_err();
        assert!(refused.to_string().contains("gemel volume purge"), "{refused}");
    }
    machine.must(undelete("old"));
}

#[test]
fn a_renamed_volume_keeps_its_target_and_identity() {
    let mut machine = with_clone();
    let identity = |machine: &Machine, name| {
        let record = machine.record(name);
        (machine.state.target_of(record), machine.state.volume_uuid(record))
    };
    let before = identity(&machine, "data");
    assert!(matches!(machine.apply(rename("data", "copy")), Err(Rejection::VolumeExists(_))));
    machine.must(rename("data", "records"));
    assert_eq!(identity(&machine, "records"), before);
    machine.must(create("data", 1 << 30, Redundancy::Mirrored, "a"));
    assert_eq!(identity(&machine, "data").0, "iqn.2026-11.io.gemel:demo:data.3");
    machine.must(rename("data", "new"));
    machine.must(rename("records", "data"));
    assert_eq!((identity(&machine, "data"), &machine.record("data").target), (before, &None));
}

#[test]
fn labels_are_merged_and_checked() {
    let mut machine = with_clone();
    let describe = |description: Option<&str>, labels: &[(&str, &str)]| Command::DescribeVolume {
        volume: "data".parse().unwrap(),
        description: description.map(str::to_owned),
        labels: labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect(),
    };
    machine.must(describe(Some("Dossier médical"), &[("owner", "radiology"), ("tier", "gold")]));
    machine.must(describe(None, &[("tier", ""), ("example.org/app", "pacs")]));
    let record = machine.record("data");
    assert_eq!(record.description, "Dossier médical");
    assert!(record.labels.keys().eq(["example.org/app", "owner"]));
    for label in [("", "x"), ("a b", "x"), ("a", "x,y"), ("a", "x\ny")] {
        assert!(
            matches!(machine.apply(describe(Some("new"), &[label])), Err(Rejection::BadLabel { .. })),
            "{label:?}"
        );
    }
    assert_eq!(
        machine.apply(describe(Some("two\nlines"), &[])).unwrap_err().to_message().id(),
        "volume-description-invalid"
    );
}

#[test]
fn the_most_specific_entry_decides_whether_a_host_may_write() {
    let mut machine = with_clone();
    let host = |name: &str| format!("iqn.2026-01.example:{name}");
    for (group, members) in [("readers", ["one", "two"]), ("writers", ["two", "three"])] {
        let added = members.iter().map(|name| host(name).parse().unwrap()).collect();
        machine.must(Command::ChangeHostGroup {
            name: group.parse().unwrap(),
            added,
            removed: BTreeSet::new(),
        });
    }
    let allow = |entry: &str, may_write: bool| {
        let (volume, initiator) = ("data".parse().unwrap(), entry.parse().unwrap());
        if may_write {
            Command::AllowInitiator { volume, initiator }
        } else {
            Command::AllowReading { volume, initiator }
        }
    };
    for (entry, may_write) in
        [("*", true), ("group:readers", false), ("group:writers", true), (&host("three"), false)]
    {
        machine.must(allow(entry, may_write));
    }
    let rights = |machine: &Machine| {
        let all = machine.state.write_access(machine.record("data"));
        ["*".to_owned(), host("one"), host("two"), host("three")].map(|name| all[&name])
    };
    assert_eq!(rights(&machine), [true, false, true, false]);
    machine.must(allow(&host("three"), true));
    assert_eq!(rights(&machine), [true, false, true, true]);
    machine.must(Command::ExportSnapshot { volume: "data".parse().unwrap() });
    assert_eq!(rights(&machine), [false; 4]);
    assert_eq!(machine.apply(allow("*", true)).unwrap_err().to_message().id(), "snapshot-export-read-only");
}

#[test]
fn an_origin_is_released_only_after_both_nodes_have_copied_in_one_epoch_and_unlinked() {
    let mut machine = with_clone();
    let report =
        |node: &str, step| Command::ReportDetach { volume: VolumeId(2), node: node.parse().unwrap(), step };
    let begin = |expected_epoch, transition, in_sync: &[&str]| Command::BeginEpoch {
        volume: VolumeId(2),
        expected_epoch,
        transition,
        primary: "a".parse().unwrap(),
        in_sync: in_sync.iter().map(|node| node.parse().unwrap()).collect(),
        first_sequence: 1,
        reason: String::new(),
    };
    let copy = |epoch| DetachStep::Copy { epoch };
    machine.must(Command::SetDetaching { volume: "copy".parse().unwrap(), is_on: true });
    assert_eq!(machine.must(report("b", copy(0))), Outcome::Changed);
    // Node b may get a new pool in the meantime.
    machine.must(begin(0, Transition::Shrink, &["a"]));
    assert_eq!(machine.must(report("a", copy(1))), Outcome::Unchanged);
    machine.must(begin(1, Transition::Expand, &["a", "b"]));
    assert_eq!(machine.must(report("b", copy(0))), Outcome::Unchanged);
    machine.must(report("a", copy(2)));
    assert_eq!(machine.must(report("a", DetachStep::Unlink)), Outcome::Unchanged);
    assert!(machine.record("copy").inherited_origin().is_some());

    machine.must(report("b", copy(2)));
    assert!(machine.record("copy").inherited_origin().is_none());
    let cancel = Command::SetDetaching { volume: "copy".parse().unwrap(), is_on: false };
    assert_eq!(machine.must(cancel), Outcome::Unchanged);
    machine.must(report("a", DetachStep::Unlink));
    assert_eq!(machine.apply(trash("data", 5)).unwrap_err().to_message().id(), "volume-has-clones");
    machine.must(report("b", DetachStep::Unlink));
    machine.must(trash("data", 5));
}

#[test]
fn a_command_does_not_reach_the_volume_that_has_taken_a_name() {
    let mut machine = Machine::with_nodes(&["a"]);
    let create = || Command::CreateVolume {
        name: "db".parse().unwrap(),
        size_bytes: MIN_VOLUME_BYTES,
        sector: SectorSize::Emulated512,
        redundancy: Redundancy::Local,
        primary: "a".parse().unwrap(),
        created_unix_ms: 1,
    };
    machine.must(create());
    let key = machine.state.key(machine.record("db"));
    let delete = Command::DeleteVolume { name: key.clone(), force: false, deleted_unix_ms: 2 };
    assert_eq!(serde_json::from_value::<Command>(serde_json::to_value(&delete).unwrap()).unwrap(), delete);
    machine.must(Command::RenameVolume { name: key, new_name: "old".parse().unwrap() });
    machine.must(create());
    machine.must(delete.clone());
    assert!(machine.apply(delete).is_err());
    assert_eq!(Vec::from_iter(machine.state.volumes().map(|record| record.name.as_str())), ["db"]);

    let older = ControlState::in_format(23).key(machine.record("db"));
    assert_eq!(serde_json::to_string(&older).unwrap(), r#""db""#);
}
