//! Batches, deferred deletions, policies and scopes.

use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use super::*;
use crate::state::scope::Usage;

fn command(json: Value) -> Command {
    serde_json::from_value(json).unwrap()
}

fn clone_of(origin: u32, name: &str) -> Command {
    let snapshot = json!({"epoch": 1, "sequence": 5});
    command(
        json!({"clone_volume": {"name": name, "origin": origin, "expected_epoch": 0, "snapshot": snapshot,
        "snapshot_name": "s", "created_unix_ms": 1}}),
    )
}

fn trash(name: &str) -> Command {
    command(json!({"trash_volume": {"name": name, "force": false, "deleted_unix_ms": 5}}))
}

fn defer(name: &str) -> Command {
    command(
        json!({"defer": {"delete_volume": {"name": name, "force": false, "purge": true, "deleted_unix_ms": 5}}}),
    )
}

fn purge(volume: u32) -> Command {
    Command::PurgeDeletedVolume { volume: VolumeId(volume), deleted_unix_ms: 5 }
}

fn label(volume: &str, value: &str) -> Command {
    command(json!({"describe_volume": {"volume": volume, "description": null, "labels": {"app": value}}}))
}

/// `x`, its clone `y`, and that one's clone `z`.
fn chain() -> Machine {
    let mut machine = Machine::with_nodes(&["a", "b"]);
    for command in [create("x", 1 << 30, Redundancy::Mirrored, "a"), clone_of(1, "y"), clone_of(2, "z")] {
        machine.must(command);
    }
    machine
}

#[test]
fn a_batch_is_applied_whole_or_not_at_all() {
    let mut machine = Machine::with_nodes(&["a"]);
    let new = create("x", 4096, Redundancy::Local, "a");
    assert!(machine.apply(Command::Batch(vec![new.clone(), label("x", "a,b")])).is_err());
    assert!(
        machine
            .apply(Command::Batch(vec![new.clone(), epoch(1, 0, Transition::Restart, "a", &["a"])]))
            .is_err()
    );
    assert_eq!(machine.state.volumes().count(), 0);
    machine.must(Command::Batch(vec![new, label("x", "epr")]));
    assert_eq!(machine.record("x").labels["app"], "epr");
}

#[test]
fn nothing_purges_an_ancestor_of_a_volume_in_use() {
    let mut machine = chain();
    machine.must(defer("y"));
    let delete = Command::DeleteVolume { name: "x".parse().unwrap(), force: true, deleted_unix_ms: 5 };
    for command in [trash("x"), delete] {
        assert!(machine.apply(command).is_err_and(|error| error.to_message().id() == "volume-has-clones"
            && error.to_message().arguments().contains(&("clone".to_owned(), "z".into()))));
    }
    machine.must(defer("x"));
    assert_eq!([1, 2].map(|id| machine.must(purge(id))), [Outcome::Unchanged, Outcome::Unchanged]);
    assert_eq!(machine.state.disposable_volumes().count(), 0);
    // Only the deleted volumes are in sync on b.
    machine.must(epoch(3, 0, Transition::Shrink, "a", &["a"]));
    assert!(matches!(
        machine.apply(Command::RemoveNode { name: "b".parse().unwrap() }),
        Err(Rejection::NodeInUse { .. })
    ));
    // Its name is free.
    machine.must(create("x", 1 << 30, Redundancy::Mirrored, "a"));
    machine.must(trash("z"));
    assert_eq!(machine.state.disposable_volumes().count(), 3);
    machine.must(Command::UndeleteVolume { name: "z".parse().unwrap() });
    assert_eq!(machine.must(purge(1)), Outcome::Unchanged);
    machine.must(trash("z"));
    machine.must(purge(1));
    assert_eq!(machine.state.tombstones().count(), 3);
    assert!(machine.state.volume_by_id(VolumeId(1)).is_none());
}

#[test]
fn a_deleted_volume_waits_for_volumes_whose_origin_is_not_known_yet() {
    let mut machine = chain();
    machine.must(defer("y"));
    let clone = machine.state.volume_by_id_mut(VolumeId(3)).unwrap();
    (clone.origin, clone.recovery) = (None, Some(Default::default()));
    assert_eq!(machine.must(purge(2)), Outcome::Unchanged);
}

#[test]
fn a_restored_clone_that_was_never_written_keeps_its_deleted_origin() {
    let mut machine = chain();
    machine.must(defer("y"));
    let clone = machine.state.volume_by_id_mut(VolumeId(3)).unwrap();
    let copy = crate::state::recovery::StoredCopy { origin: clone.origin.take(), ..Default::default() };
    clone.recovery = Some(Default::default());
    for node in ["a", "b"] {
        let (node, pool, copies) =
            (node.parse().unwrap(), ClusterUuid([1; 16]), [(VolumeId(3), copy.clone())].into());
        machine.must(Command::ReportPool { node, pool, last_volume_id: 3, is_rolled_back: false, copies });
    }
    assert!(machine.record("z").recovery.is_none());
    assert_eq!(machine.must(purge(2)), Outcome::Unchanged);
    assert_eq!(machine.state.volumes_in_use().count(), 3);
}

#[test]
fn an_older_format_keeps_its_limits() {
    let mut machine = chain();
    machine.state.format.0 = 20;
    assert!(matches!(
        machine.apply(create("small", 4096, Redundancy::Local, "a")),
        Err(Rejection::NewerFormat { .. })
    ));
    (3..9).for_each(|origin| _ = machine.must(clone_of(origin, &format!("c{origin}"))));
    assert!(matches!(machine.apply(clone_of(9, "deep")), Err(Rejection::LineageTooLong { limit: 8, .. })));
}

#[test]
fn a_policy_follows_labels_and_adds_to_a_volumes_own_window() {
    let mut machine = chain();
    let rules = |seconds: u32| json!({"schedules": [], "time_zone": "UTC", "is_consistent": false, "retention_seconds": seconds, "replication": null});
    assert!(machine.apply(command(json!({"policies": {"set": {"name": "p", "rules": rules(1)}}}))).is_err());
    machine.must(command(json!({"policies": {"set": {"name": "p", "rules": rules(600)}}})));
    machine.must(command(json!({"policies": {"attach": {"name": "p", "volumes": [3], "labels": [["app", "epr"]], "is_on": true}}})));
    machine.must(command(json!({"set_retention_window": {"volume": "z", "seconds": 900}})));
    let windows = |machine: &Machine| {
        ["x", "y", "z"].map(|name| machine.state.retention_of(machine.record(name)).map(u32::from))
    };
    assert_eq!(windows(&machine), [None, None, Some(900)]);
    machine.must(label("x", "epr"));
    machine.must(label("y", "lab"));
    assert_eq!(windows(&machine), [Some(600), None, Some(900)]);
    assert!(!machine.state.is_protected(machine.record("y")));
    assert!(machine.apply(command(json!({"policies": {"remove": {"name": "p"}}}))).is_err());
}

#[test]
fn calls_in_progress_count_towards_a_quota() {
    let mut machine = chain();
    machine.must(label("x", "k8s"));
    let claim = |id: u64, volume: &str, size_gib: u64, unix_ms: u64| {
        let scope = json!({"key": "app", "value": "k8s", "quota_bytes": 3u64 << 30});
        let claim =
            json!({"scope": scope, "volume": volume, "size_bytes": size_gib << 30, "unix_ms": unix_ms});
        command(json!({"scopes": {"claim": {"id": id, "claim": claim, "snapshot_bytes": 0}}}))
    };
    machine.must(claim(1, "x", 2, 0));
    machine.must(claim(2, "new", 1, 0));
    assert!(machine.apply(claim(3, "other", 1, 0)).is_err());
    machine.must(command(json!({"scopes": {"release": {"id": 1}}})));
    // Before format 22, a deleted volume counts by its size while a clone needs it.
    machine.state.format.0 = 21;
    machine.must(defer("x"));
    assert!(machine.apply(claim(3, "other", 2, 0)).is_err());
    machine.must(claim(3, "other", 2, 3_600_000));
}

fn retain(volume: u32, protected_until_ms: Option<u64>) -> Command {
    let retained = json!({"protected_until_ms": protected_until_ms, "expires_ms": null});
    command(json!({"defer": {"retain": {"volume": volume, "deleted_unix_ms": 5, "retained": retained}}}))
}

#[test]
fn no_sequence_of_deletions_purges_a_held_volume() {
    let (mut held_count, mut purged_count) = (0, 0);
    for seed in 0..60 {
        let (mut random, mut machine) = (rand_chacha::ChaCha8Rng::seed_from_u64(seed), chain());
        let mut held = BTreeSet::new();
        for _ in 0..60 {
            let id = random.random_range(1..=machine.state.last_volume_id());
            let name = machine
                .state
                .volume_by_id(VolumeId(id))
                .map_or("x".to_owned(), |record| record.name.to_string());
            let (kind, exists) =
                (random.random_range(0..10), machine.state.volume_by_id(VolumeId(id)).is_some());
            let next = match kind {
                _ if !exists => create(&name, 1 << 30, Redundancy::Mirrored, "a"),
                0 => Command::Batch(vec![defer(&name), retain(id, Some(9))]),
                1 => retain(id, None),
                2 => Command::UndeleteVolume { name: name.parse().unwrap() },
                3 => Command::DeleteVolume { name: name.parse().unwrap(), force: true, deleted_unix_ms: 5 },
                4 => trash(&name),
                5 => defer(&name),
                6 => clone_of(id, ["x", "y", "z"][random.random_range(0..3)]),
                7 => Command::RemoveNode { name: "b".parse().unwrap() },
                _ => purge(id),
            };
            match (machine.apply(next).is_ok() && exists, kind) {
                (true, 0) => held_count += usize::from(held.insert(VolumeId(id))),
                (true, 1 | 2) => _ = held.remove(&VolumeId(id)),
                _ => {}
            }
            let in_use = BTreeSet::from_iter(machine.state.volumes_in_use().map(|record| record.id));
            assert!(held.is_subset(&in_use), "seed {seed}");
            assert!(
                machine.state.disposable_volumes().all(|record| !in_use.contains(&record.id)),
                "seed {seed}"
            );
        }
        purged_count += machine.state.tombstones().count();
    }
    assert!(held_count > 30 && purged_count > 30, "{held_count} held, {purged_count} purged");
}

/// [`chain`] in the scope of a token.
fn scoped_chain() -> (Machine, scope::Scope) {
    let mut machine = chain();
    let token =
        json!({"key": "07".repeat(32), "role": "operator", "created_unix_ms": 6, "until_unix_ms": null});
    let scope = scope::Scope { key: "app".into(), value: "k8s".into(), quota_bytes: None };
    machine.must(command(json!({"batch": [
        {"add_user": {"name": "anne", "role": "operator", "password": null, "invitation": null}},
        {"add_token": {"user": "anne", "name": "csi", "token": token}},
        {"scopes": {"restrict": {"user": "anne", "name": "csi", "scope": scope}}},
    ]})));
    machine.must(Command::Batch(["x", "y", "z"].map(|name| label(name, "k8s")).into()));
    (machine, scope)
}

#[test]
fn a_quota_counts_the_data_of_deleted_volumes_that_no_clone_pays_for() {
    let (mut machine, scope) = scoped_chain();
    let charged_mib = |machine: &Machine, used_mib: [u64; 3]| {
        let usage = |record: &VolumeRecord| Usage {
            used_bytes: used_mib[record.id.0 as usize - 1] << 20,
            snapshot_bytes: 0,
        };
        (machine.state.scope_bytes(&scope) + machine.state.scope_extra_bytes(&scope, None, usage)) >> 20
    };
    machine.must(Command::Batch(vec![defer("x"), defer("y")]));
    assert_eq!(charged_mib(&machine, [900, 100, 24]), 1024);
    assert_eq!(charged_mib(&machine, [1024, 1024, 100]), 2148);
    machine.must(Command::Batch(vec![defer("z"), retain(2, Some(9))]));
    assert_eq!(charged_mib(&machine, [10, 20, 40]), 30);
    machine.must(retain(2, None));
    assert_eq!(charged_mib(&machine, [10, 20, 40]), 0);
}

#[test]
fn a_scope_has_a_limited_number_of_volumes() {
    let (mut machine, scope) = scoped_chain();
    let new = |name, app| Command::Batch(vec![create(name, 4096, Redundancy::Local, "a"), label(name, app)]);
    let export = |name: &str| {
        Command::Batch(vec![clone_of(1, name), Command::ExportSnapshot { volume: name.parse().unwrap() }])
    };
    assert_eq!(machine.state.scope_volumes(&scope), (3, 3584));
    machine.must(new("other", "lab"));
    machine.must(export("x.s"));
    machine.must(trash("z"));
    assert_eq!(machine.state.scope_volumes(&scope), (4, 3583));
    machine.must(command(json!({"scopes": {"limit_volumes": {"label": "app=k8s", "limit": 3}}})));
    assert_eq!(machine.state.scope_volumes(&scope), (3, 3));
    for refused in [new("z", "k8s"), export("x.t"), Command::Batch(vec![clone_of(1, "c"), label("c", "k8s")])]
    {
        assert_eq!(machine.apply(refused).unwrap_err().to_message().id(), "scope-volume-limit-reached");
    }
    machine.must(new("another", "lab"));
    machine.must(command(json!({"scopes": {"limit_volumes": {"label": "app=k8s", "limit": 4}}})));
    machine.must(new("z", "k8s"));
    machine.must(trash("z"));
    machine.must(new("z", "k8s"));
}

#[test]
fn the_default_limit_of_a_scope_does_not_bind_an_administrator() {
    let (mut machine, scope) = scoped_chain();
    assert!(machine.state.check_scope_volumes(&scope, 3581).is_ok());
    assert!(machine.state.check_scope_volumes(&scope, 3582).is_err());
    let names = (0..3582).map(|number| format!("v{number}"));
    let commands = names.flat_map(|name| [create(&name, 4096, Redundancy::Local, "a"), label(&name, "k8s")]);
    machine.must(Command::Batch(commands.collect()));
    assert_eq!(machine.state.scope_volumes(&scope), (3585, 3584));
    // Deleted volumes stay bounded under a limit that does not count them.
    machine.must(Command::Batch(vec![trash("v0"), trash("v1"), trash("v2")]));
    machine.must(command(json!({"scopes": {"limit_volumes": {"label": "app=k8s", "limit": 3583}}})));
    assert_eq!(machine.state.scope_volumes(&scope), (3582, 3583));
    assert!(machine.state.check_scope_volumes(&scope, 1).is_err());
}
