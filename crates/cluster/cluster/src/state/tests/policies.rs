//! What a volume keeps of the policies that it loses.

use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

use super::*;

fn command(json: Value) -> Command {
    serde_json::from_value(json).unwrap()
}

fn set(name: &str, window: Option<u32>, later_minutes: &[u16]) -> Command {
    let schedule = json!({"interval": {"every_seconds": 86400, "keep": 3}, "at_minute": 150, "later_minutes": later_minutes});
    let rules = json!({"schedules": [schedule], "time_zone": "UTC", "is_consistent": false, "retention_seconds": window});
    command(json!({"policies": {"set": {"name": name, "rules": rules}}}))
}

fn attach(name: &str, is_by_name: bool, is_on: bool) -> Command {
    let (volumes, labels) =
        if is_by_name { (json!([1]), json!([])) } else { (json!([]), json!([["app", "yes"]])) };
    command(
        json!({"policies": {"attach": {"name": name, "volumes": volumes, "labels": labels, "is_on": is_on}}}),
    )
}

fn label(key: &str, value: &str) -> Command {
    command(json!({"describe_volume": {"volume": "x", "description": null, "labels": {key: value}}}))
}

fn with_volume() -> Machine {
    let mut machine = Machine::with_nodes(&["a"]);
    machine.must(create("x", 1 << 30, Redundancy::Local, "a"));
    machine
}

#[test]
fn no_way_of_losing_a_policy_shortens_the_window() {
    let (id, mut losses) = (VolumeId(1), 0);
    for seed in 0..50 {
        let (mut random, mut machine) = (ChaCha8Rng::seed_from_u64(seed), with_volume());
        let mut longest = None;
        for _ in 0..60 {
            let (name, seconds) = *[("p", 600), ("q", 900)].choose(&mut random).unwrap();
            let _ = machine.apply(match random.random_range(0..9) {
                0 | 1 => set(name, random.random_bool(0.7).then_some(seconds), &[]),
                2 | 3 => attach(name, random.random(), random.random()),
                4 => label("app", ["yes", "YES", ""].choose(&mut random).unwrap()),
                5 => label("scratch", ["yes", ""].choose(&mut random).unwrap()),
                6 => command(json!({"policies": {"remove": {"name": name}}})),
                7 => command(json!({"trash_volume": {"name": "x", "force": false, "deleted_unix_ms": 5}})),
                _ => command(json!({"undelete_volume": {"name": "x"}})),
            });
            let (state, record) = (&machine.state, machine.state.volume_by_id(id).unwrap());
            longest = longest.max(state.retention_of(record));
            assert_eq!(state.window_in_effect(record), longest, "seed {seed}");
            losses += usize::from(record.former_policies.window.is_some());
        }
        assert_eq!(ControlState::decode(&machine.state.encode()).unwrap(), machine.state);
        let former = |state: &ControlState| state.volume_by_id(id).unwrap().former_policies.clone();
        assert_eq!(former(&machine.state.for_backup()), former(&machine.state));
    }
    assert!(losses > 100, "{losses}");
}

#[test]
fn a_former_window_can_be_turned_off_and_needs_format_22() {
    for format in [21, 22] {
        let mut machine = with_volume();
        machine.state.format.0 = format;
        for own in [set("p", Some(600), &[]), attach("p", true, true), attach("p", true, false)] {
            machine.must(own);
        }
        assert_eq!(machine.state.window_in_effect(machine.record("x")).is_some(), format == 22);
        assert!(!machine.state.is_protected(machine.record("x")));
        machine.must(command(json!({"set_retention_window": {"volume": "x", "seconds": null}})));
        assert_eq!(machine.state.window_in_effect(machine.record("x")), None);
    }
}
