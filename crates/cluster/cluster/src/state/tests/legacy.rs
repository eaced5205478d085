//! States of old formats: what may be proposed before they are raised, and what their logs must not record.

use serde_json::{Value, json};

use super::*;

fn command(value: Value) -> Command {
    serde_json::from_str(&value.to_string()).unwrap()
}

fn in_format(format: u32) -> Machine {
    let mut machine = Machine::with_nodes(&["a", "b"]);
    machine.state.format.0 = format;
    machine.must(create("x", 1 << 30, Redundancy::Mirrored, "a"));
    machine
}

fn report() -> Command {
    let (node, pool, copies) = ("a".parse().unwrap(), ClusterUuid([1; 16]), BTreeMap::new());
    Command::ReportPool { node, pool, last_volume_id: 1, is_rolled_back: false, copies }
}

#[test]
fn only_essential_commands_are_proposed_before_the_format_is_raised() {
    let first_format = |command: Command| {
        (15..=23).find(|format| ControlState::in_format(*format).check_format(&command).is_ok()).unwrap()
    };
    let (remove, new) =
        (Command::RemoveNode { name: "b".parse().unwrap() }, create("y", 1 << 30, Redundancy::Local, "a"));
    let end_replication = command(json!({"replicate": {"swap": {"1": [1, null]}}}));
    for (command, format) in [
        (epoch(1, 0, Transition::Restart, "a", &["a"]), 15),
        (remove.clone(), 15),
        (report(), 16),
        (Command::PurgeDeletedVolume { volume: VolumeId(1), deleted_unix_ms: 1 }, 18),
        (end_replication.clone(), 19),
        (Command::Batch(vec![end_replication, delete("x", true), remove.clone()]), 21),
        (Command::Batch(vec![remove, new.clone()]), 23),
        (new, 23),
    ] {
        assert_eq!(first_format(command.clone()), format, "{command:?}");
    }
}

#[test]
fn a_rename_that_would_purge_a_deleted_volume_is_not_proposed() {
    for (format, may_take_name) in [(19, false), (20, true)] {
        let mut machine = in_format(format);
        machine.must(create("old", 1 << 30, Redundancy::Mirrored, "a"));
        machine.must(Command::TrashVolume { name: "old".parse().unwrap(), force: false, deleted_unix_ms: 1 });
        let is_proposed = |new_name: &str| {
            let (name, new_name) = ("x".parse().unwrap(), new_name.parse().unwrap());
            machine.state.check_format(&Command::RenameVolume { name, new_name }).is_ok()
        };
        assert_eq!((is_proposed("new"), is_proposed("old")), (true, may_take_name));
    }
}

#[test]
fn format_15_takes_no_pool_report() {
    assert_eq!([15, 16].map(|format| in_format(format).state.takes_pool_reports()), [false, true]);
    assert_eq!(in_format(15).apply(report()), Err(Rejection::NewerFormat { needed: 16, present: 15 }));
    assert_eq!(in_format(16).apply(report()), Ok(Outcome::Changed));
}

#[test]
fn a_resize_records_only_what_its_format_has() {
    for (format, recorded) in [(15, (0, false)), (16, (1, false)), (22, (1, false)), (23, (1, true))] {
        let mut machine = in_format(format);
        machine.must(resize("x", 1 << 20, true));
        assert_eq!((machine.record("x").revision, machine.record("x").was_shrunk), recorded, "{format}");
        assert_eq!(machine.apply(resize("x", 4096, true)).is_ok(), format >= 21);
    }
}

#[test]
fn replication_records_only_what_its_format_has() {
    for format in [19, 21, 22, 23] {
        let mut state = ControlState::decode(include_bytes!("../fixtures/state-19.json")).unwrap();
        state.format.0 = format;
        let changes = state.replications().map(|(record, known)| {
            let promoted =
                replication::Replication { role: replication::ReplicationRole::Promoted, ..known.clone() };
            (record.id, (Some(known.revision), known.replica().map(|_| promoted)))
        });
        let swap = Command::Replicate(replication::ReplicationCommand::Swap(changes.collect()));
        state.apply(state.applied_index + 1, swap).unwrap();
        let has_history = state.volumes().any(|record| record.role_history != Default::default());
        assert_eq!((!state.catalogs.is_empty(), has_history), (format >= 22, format >= 23), "{format}");
    }
}
