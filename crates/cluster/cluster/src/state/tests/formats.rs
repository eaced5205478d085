//! Decoding: states of the current and older formats are read, and all other input is refused.

use std::sync::Arc;

use serde_json::Value;

use super::*;

#[test]
fn damaged_and_newer_states_are_refused() {
    let mut machine = Machine::with_nodes(&["a"]);
    machine.must(create("x", 1 << 30, Redundancy::Local, "a"));
    let text = String::from_utf8(machine.state.encode()).unwrap();
    let decode = |text: &str| ControlState::decode(text.as_bytes());
    assert_eq!(decode(&text).unwrap(), machine.state);
    let newer = text.replace("\"format\":24", "\"format\":25");
    assert!(matches!(decode(&newer), Err(DecodeError::Newer { format: 25 })));
    assert!(matches!(decode(&text[..text.len() - 1]), Err(DecodeError::Malformed { .. })));
    for (good, bad) in
        [("\"name\":\"x\"", "\"name\":\"X\""), ("\"sector\":512", "\"sector\":520"), ("07070707", "0707070")]
    {
        assert!(matches!(decode(&text.replace(good, bad)), Err(DecodeError::Malformed { .. })), "{bad}");
    }
    for (good, bad) in [
        ("\"in_sync\":[\"a\"]", "\"in_sync\":[]"),
        ("\"last_volume_id\":1", "\"last_volume_id\":0"),
        ("\"size_bytes\":1073741824", "\"size_bytes\":5"),
        ("\"epoch\":0", "\"epoch\":4"),
    ] {
        assert!(text.contains(good), "{good} in {text}");
        assert!(matches!(decode(&text.replace(good, bad)), Err(DecodeError::Inconsistent { .. })), "{bad}");
    }
}

/// The state produced by a log of commands, in the oldest format that is still written.
fn made_by(log: &str) -> ControlState {
    made_from(ControlState::in_format(8), log, 0)
}

/// The state produced by a log of commands. Since format 6 it records the proposer of the current epoch.
fn made_from(mut state: ControlState, log: &str, incarnation: u64) -> ControlState {
    let log: Vec<Command> = serde_json::from_str(log).unwrap();
    for (index, command) in (1..).zip(log) {
        let incarnation = if incarnation == 0 { 0 } else { incarnation | index };
        state.apply_proposed(index, incarnation, command).unwrap();
    }
    state
}

fn check_read(fixture: &[u8], state: &ControlState) {
    assert_eq!(ControlState::decode(&state.encode()).unwrap(), *state);
    assert_eq!(
        ControlState::decode(fixture).unwrap(),
        *state,
        "{}",
        String::from_utf8_lossy(&state.encode())
    );
}

#[test]
fn format_1_is_still_read() {
    let mut state = made_by(include_str!("../fixtures/commands-1.json"));
    // Format 1 did not say why an epoch began.
    state
        .volumes
        .values_mut()
        .map(Arc::make_mut)
        .for_each(|record| (record.began_by, record.started_in) = (None, 0));
    let fixture = include_bytes!("../fixtures/state-1.json");
    assert_eq!(ControlState::decode(fixture).unwrap(), state);
}

#[test]
fn format_2_is_still_read() {
    let mut state = made_by(include_str!("../fixtures/commands-2.json"));
    // Format 2 kept no reasons, and its watermark still covered writes that a force had discarded.
    state.volumes.values_mut().map(Arc::make_mut).for_each(|record| {
        record.reason.clear();
        record.started_in = 0;
        record.watermark = Watermark { epoch: 4, sequence: 33 };
    });
    let fixture = include_bytes!("../fixtures/state-2.json");
    assert_eq!(ControlState::decode(fixture).unwrap(), state);
}

#[test]
fn format_3_is_still_read() {
    let mut state = made_by(include_str!("../fixtures/commands-3.json"));
    // Format 3 did not remember starts.
    state.volumes.values_mut().map(Arc::make_mut).for_each(|record| record.started_in = 0);
    let fixture = include_bytes!("../fixtures/state-3.json");
    assert_eq!(ControlState::decode(fixture).unwrap(), state);
}

#[test]
fn format_4_is_still_read() {
    let mut state = made_by(include_str!("../fixtures/commands-4.json"));
    // Format 4 did not remember starts.
    state.volumes.values_mut().map(Arc::make_mut).for_each(|record| record.started_in = 0);
    let fixture = include_bytes!("../fixtures/state-4.json");
    assert_eq!(ControlState::decode(fixture).unwrap(), state);
}

#[test]
fn format_5_is_still_read() {
    let state = made_by(include_str!("../fixtures/commands-5.json"));
    check_read(include_bytes!("../fixtures/state-5.json"), &state);
}

#[test]
fn formats_6_to_8_are_still_read() {
    let made = |log| made_from(ControlState::in_format(8), log, 1 << 60);
    let state = made(include_str!("../fixtures/commands-6.json"));
    check_read(include_bytes!("../fixtures/state-6.json"), &state);
    let state = made(include_str!("../fixtures/commands-7.json"));
    check_read(include_bytes!("../fixtures/state-7.json"), &state);
    let state = made(include_str!("../fixtures/commands-8.json"));
    check_read(include_bytes!("../fixtures/state-8.json"), &state);
}

#[test]
fn format_9_is_still_read() {
    let log = include_str!("../fixtures/commands-9.json");
    let state = made_from(ControlState::in_format(9), log, 1 << 60);
    check_read(include_bytes!("../fixtures/state-9.json"), &state);
}

#[test]
fn format_10_is_still_read() {
    let log = include_str!("../fixtures/commands-10.json");
    let state = made_from(ControlState::in_format(10), log, 1 << 60);
    check_read(include_bytes!("../fixtures/state-10.json"), &state);
}

#[test]
fn format_12_is_still_read() {
    // Nothing was new in format 11.
    let log = include_str!("../fixtures/commands-12.json");
    let state = made_from(ControlState::in_format(12), log, 1 << 60);
    check_read(include_bytes!("../fixtures/state-12.json"), &state);
}

#[test]
fn format_13_is_still_read() {
    let log = include_str!("../fixtures/commands-13.json");
    let state = made_from(ControlState::in_format(13), log, 1 << 60);
    check_read(include_bytes!("../fixtures/state-13.json"), &state);
}

#[test]
fn format_14_is_still_read() {
    let log = include_str!("../fixtures/commands-14.json");
    let state = made_from(ControlState::in_format(14), log, 1 << 60);
    check_read(include_bytes!("../fixtures/state-14.json"), &state);
}

#[test]
fn format_15_is_still_read() {
    let log = include_str!("../fixtures/commands-15.json");
    let state = made_from(ControlState::in_format(15), log, 1 << 60);
    check_read(include_bytes!("../fixtures/state-15.json"), &state);
}

#[test]
fn format_16_is_still_read() {
    let log = include_str!("../fixtures/commands-16.json");
    let state = made_from(ControlState::in_format(16), log, 1 << 60);
    check_read(include_bytes!("../fixtures/state-16.json"), &state);
}

#[test]
fn format_17_is_still_read() {
    let log = include_str!("../fixtures/commands-17.json");
    let state = made_from(ControlState::in_format(17), log, 1 << 60);
    check_read(include_bytes!("../fixtures/state-17.json"), &state);
}

#[test]
fn format_18_is_still_read() {
    let log = include_str!("../fixtures/commands-18.json");
    let state = made_from(ControlState::in_format(18), log, 1 << 60);
    check_read(include_bytes!("../fixtures/state-18.json"), &state);
}

#[test]
fn format_19_is_still_read() {
    let log = include_str!("../fixtures/commands-19.json");
    let state = made_from(ControlState::in_format(19), log, 1 << 60);
    check_read(include_bytes!("../fixtures/state-19.json"), &state);
}

#[test]
fn format_20_is_still_read() {
    let log = include_str!("../fixtures/commands-20.json");
    let state = made_from(ControlState::in_format(20), log, 1 << 60);
    check_read(include_bytes!("../fixtures/state-20.json"), &state);
}

#[test]
fn format_21_is_still_read() {
    let log = include_str!("../fixtures/commands-21.json");
    let state = made_from(ControlState::in_format(21), log, 1 << 60);
    check_read(include_bytes!("../fixtures/state-21.json"), &state);
    // Snapshots on disks carry it.
    let (name, policy) = state.policies().first_key_value().unwrap();
    assert_eq!(policy.rules.schedules[0].mark(name), 0xa406_b0bc_f6f0_ebc3);
}

#[test]
fn format_22_is_still_read() {
    let log = include_str!("../fixtures/commands-22.json");
    let state = made_from(ControlState::in_format(22), log, 1 << 60);
    check_read(include_bytes!("../fixtures/state-22.json"), &state);

    let mut state = ControlState::decode(include_bytes!("../fixtures/state-21.json")).unwrap();
    let log: Vec<Command> =
        serde_json::from_str(include_str!("../fixtures/commands-22-upgraded.json")).unwrap();
    for command in log {
        state.apply(state.applied_index() + 1, command).unwrap();
    }
    check_read(include_bytes!("../fixtures/state-22-upgraded.json"), &state);
}

#[test]
fn format_23_is_still_read() {
    let state = made_from(ControlState::in_format(22), include_str!("../fixtures/commands-23.json"), 1 << 60);
    check_read(include_bytes!("../fixtures/state-23.json"), &state);
}

#[test]
fn format_24_is_still_read() {
    let log = include_str!("../fixtures/commands-24.json");
    check_read(
        include_bytes!("../fixtures/state-24.json"),
        &made_from(ControlState::in_format(23), log, 1 << 60),
    );
    let last = serde_json::from_str::<Vec<Command>>(log).unwrap().pop().unwrap();
    assert_eq!(
        ControlState::in_format(23).check_format(&last),
        Err(Rejection::NewerFormat { needed: 24, present: 23 })
    );
}

/// Members that run 1.1.0 read the snapshots that this one writes. That release wrote these fixtures.
#[test]
fn states_are_written_in_their_layout_until_the_format_is_raised() {
    for fixture in [
        include_str!("../fixtures/state-21.json"),
        include_str!("../fixtures/state-22-upgraded.json"),
        include_str!("../fixtures/state-23.json"),
    ] {
        let written = ControlState::decode(fixture.as_bytes()).unwrap().encode();
        let [written, mut stored] =
            [&written, fixture.as_bytes()].map(|text| serde_json::from_slice::<Value>(text).unwrap());
        // An empty table may be left out here.
        if let Some(Value::Object(third_site)) = stored.pointer_mut("/deferred/third_site") {
            third_site.retain(|key, table| key != "histories" || *table != serde_json::json!({}));
        }
        assert_eq!(written, stored);
    }
}

/// Members that run 1.1.0 read the log that this one writes.
#[test]
fn commands_are_written_as_the_releases_wrote_them() {
    let commands = [
        r#"{"delete_volume":{"name":"x","force":false,"deleted_unix_ms":1}}"#,
        r#"{"defer":{"delete_volume":{"name":"x","force":false,"purge":true,"deleted_unix_ms":1}}}"#,
        r#"{"defer":{"retain":{"volume":1,"deleted_unix_ms":1,"retained":{"protected_until_ms":2,"expires_ms":null}}}}"#,
        r#"{"defer":{"delete_snapshot":{"volume":1,"snapshot":2}}}"#,
        r#"{"batch":[{"defer":{"snapshot_dropped":{"volume":1,"snapshot":2}}}]}"#,
        r#"{"defer":{"migration":{"differs":{"volume":1,"block":2}}}}"#,
        r#"{"defer":{"redundancy":{"freed":{"volume":1,"epoch":2}}}}"#,
        r#"{"defer":{"authority":[1,"finish"]}}"#,
        r#"{"defer":{"save_rollback":{"volume":1,"expected_epoch":2,"mark":{"epoch":1,"sequence":5},"cursor":6}}}"#,
    ];
    for text in commands {
        assert_eq!(serde_json::to_string(&serde_json::from_str::<Command>(text).unwrap()).unwrap(), text);
    }
    // These have the commands of groups and catalogues.
    for log in
        [include_str!("../fixtures/commands-22.json"), include_str!("../fixtures/commands-22-upgraded.json")]
    {
        let written = serde_json::to_string(&serde_json::from_str::<Vec<Command>>(log).unwrap()).unwrap();
        assert_eq!(written.matches("\"defer\"").count(), log.matches("\"defer\"").count());
    }
}

#[test]
fn a_command_in_a_form_that_no_release_writes_is_refused() {
    for text in [
        r#"{"delete_snapshot":{"volume":1,"snapshot":2}}"#,
        r#"{"defer_deletion":{"name":"x","force":false,"purge":true,"deleted_unix_ms":1}}"#,
        r#"{"defer":{"add_node":{"name":"a"}}}"#,
        r#"{"defer":{"defer":{"delete_snapshot":{"volume":1,"snapshot":2}}}}"#,
        r#""defer""#,
    ] {
        assert!(serde_json::from_str::<Command>(text).is_err(), "{text}");
    }
}

/// Members of two releases must get the same state from the same log.
#[test]
fn in_format_19_a_new_volume_replaces_the_deleted_one_of_its_name() {
    let mut machine = Machine::with_nodes(&["a"]);
    machine.state.format.0 = 19;
    machine.must(create("x", 1 << 30, Redundancy::Local, "a"));
    machine.must(Command::TrashVolume { name: "x".parse().unwrap(), force: false, deleted_unix_ms: 1 });
    machine.must(create("x", 1 << 30, Redundancy::Local, "a"));
    assert_eq!((machine.state.volumes().count(), machine.state.tombstones().count()), (1, 1));
}

#[test]
fn a_format_is_raised_once_and_never_lowered() {
    let mut machine = Machine::with_nodes(&["a"]);
    machine.state.format.0 = 21;
    let change = Command::SetRebalance { is_on: true };
    for (format, outcome, present) in [
        (21, Outcome::Unchanged, 21),
        (22, Outcome::Changed, 22),
        (23, Outcome::Changed, 23),
        (23, Outcome::Unchanged, 23),
        (22, Outcome::Unchanged, 23),
    ] {
        assert_eq!(machine.apply(Command::RaiseFormat { format }), Ok(outcome));
        assert_eq!(machine.state.format(), present);
        let waits = Rejection::NewerFormat { needed: 23, present };
        assert_eq!(machine.state.check_format(&change).err(), (present < 23).then_some(waits));
    }
}
