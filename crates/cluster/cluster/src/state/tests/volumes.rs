//! Volumes: sizes, numbers and deletion.

use super::*;
use crate::state::limits::VolumeLimits;
use crate::state::schedule::{ScheduleChange, SnapshotSchedule};
use crate::state::tier::Tier;

#[test]
fn sizes_have_limits_and_shrinking_must_be_asked_for() {
    let mut machine = Machine::with_nodes(&["a"]);
    for size_bytes in [0, 512, (1 << 30) + 512, MAX_VOLUME_BYTES + 4096, u64::MAX] {
        let refused = machine.apply(create("x", size_bytes, Redundancy::Local, "a"));
        assert_eq!(refused, Err(Category::Invalid.because(message!("volume-size-invalid", size_bytes))));
    }
    machine.must(create("x", MIN_VOLUME_BYTES, Redundancy::Local, "a"));
    machine.must(resize("x", MAX_VOLUME_BYTES, false));
    assert_eq!(machine.apply(resize("x", MAX_VOLUME_BYTES, false)), Ok(Outcome::Unchanged));
    assert_eq!(
        machine.apply(resize("x", 1 << 30, false)),
        Err(Category::Conflict.because(message!(
            "volume-would-shrink",
            volume = "x",
            from_bytes = MAX_VOLUME_BYTES,
            to_bytes = 1 << 30
        )))
    );
    assert_eq!(machine.apply(resize("x", 1 << 30, true)), Ok(Outcome::Changed));
    assert_eq!(machine.record("x").size_bytes, 1 << 30);
    assert!(matches!(machine.apply(resize("y", 1 << 30, true)), Err(Rejection::NoSuchVolume(_))));
}

#[test]
fn limits_that_would_time_out_hosts_are_refused() {
    let mut machine = Machine::with_nodes(&["a"]);
    machine.must(create("x", 1 << 30, Redundancy::Local, "a"));
    let set = |name: &str, iops, bytes_per_second| Command::SetVolumeLimits {
        volume: name.parse().unwrap(),
        limits: VolumeLimits { iops, bytes_per_second, ..VolumeLimits::default() },
    };
    assert_eq!(machine.apply(set("x", 500, 0)), Ok(Outcome::Changed));
    assert_eq!(machine.apply(set("x", 500, 0)), Ok(Outcome::Unchanged));
    for (iops, bytes) in [(1, 0), (0, 4096)] {
        assert_eq!(
            machine.apply(set("x", iops, bytes)).unwrap_err().to_message().id(),
            "volume-limit-too-low"
        );
    }
    assert_eq!(machine.record("x").limits, VolumeLimits { iops: 500, ..VolumeLimits::default() });
    let limits = VolumeLimits { quota_bytes: 1 << 20, reserved_bytes: 1 << 21, ..VolumeLimits::default() };
    let refused = machine.apply(Command::SetVolumeLimits { volume: "x".parse().unwrap(), limits });
    assert_eq!(refused, Err(Category::Conflict.because(message!("quota-below-reservation"))));
    assert_eq!(machine.apply(set("x", 0, 0)), Ok(Outcome::Changed));
    assert!(matches!(machine.apply(set("y", 500, 0)), Err(Rejection::NoSuchVolume(_))));
}

#[test]
fn a_tier_policy_is_stored_only_if_set() {
    let mut machine = Machine::with_nodes(&["a"]);
    machine.must(create("x", 1 << 30, Redundancy::Local, "a"));
    let set = |name: &str, tier| Command::SetVolumeTier { volume: name.parse().unwrap(), tier };
    let is_stored = |machine: &Machine| String::from_utf8(machine.state.encode()).unwrap().contains("tier");
    assert!(!is_stored(&machine));
    assert_eq!(machine.apply(set("x", Tier::Fast)), Ok(Outcome::Changed));
    assert_eq!(machine.apply(set("x", Tier::Fast)), Ok(Outcome::Unchanged));
    assert_eq!((machine.record("x").tier, is_stored(&machine)), (Tier::Fast, true));
    assert_eq!(machine.apply(set("x", Tier::Auto)), Ok(Outcome::Changed));
    assert!(!is_stored(&machine));
    assert!(matches!(machine.apply(set("y", Tier::Fast)), Err(Rejection::NoSuchVolume(_))));
}

#[test]
fn numbers_of_volumes_are_never_given_twice() {
    let mut machine = Machine::with_nodes(&["a"]);
    let created = |id| Ok(Outcome::VolumeCreated { id: VolumeId(id) });
    assert_eq!(machine.apply(create("x", 1 << 30, Redundancy::Local, "a")), created(1));
    let twice = machine.apply(create("x", 1 << 30, Redundancy::Local, "a"));
    assert_eq!(twice, Err(Rejection::VolumeExists("x".parse().unwrap())));
    machine.must(delete("x", false));
    assert_eq!(machine.apply(create("x", 1 << 30, Redundancy::Local, "a")), created(2));
    machine.must(Command::VolumePurged { volume: VolumeId(1), node: "a".parse().unwrap() });
    machine.must(delete("x", false));
    assert_eq!(machine.apply(create("x", 1 << 30, Redundancy::Local, "a")), created(3));
}

#[test]
fn a_deleted_volume_is_remembered_until_every_node_has_purged_it() {
    let mut machine = Machine::with_nodes(&["a", "b"]);
    machine.must(create("x", 1 << 30, Redundancy::Mirrored, "a"));
    assert_eq!(machine.must(delete("x", false)), Outcome::VolumeDeleted { id: VolumeId(1) });
    let purged = |node: &str| Command::VolumePurged { volume: VolumeId(1), node: node.parse().unwrap() };
    assert_eq!(machine.apply(purged("b")), Ok(Outcome::Changed));
    assert_eq!(machine.apply(purged("b")), Ok(Outcome::Unchanged));
    assert_eq!(machine.state.tombstones().count(), 1);
    machine.must(Command::RemoveNode { name: "a".parse().unwrap() });
    assert_eq!(machine.state.tombstones().count(), 0, "a removed node has nothing to purge");
}

#[test]
fn a_reserved_volume_is_deleted_by_force_only() {
    let mut machine = Machine::with_nodes(&["a"]);
    machine.must(create("x", 1 << 30, Redundancy::Local, "a"));
    let save = |epoch, registration_count, length| Command::SaveReservations {
        volume: VolumeId(1),
        epoch,
        expected_revision: None,
        registration_count,
        encoded: vec![9; length],
    };
    assert_eq!(machine.apply(save(0, 2, 10)), Ok(Outcome::ReservationsSaved { revision: 1 }));
    machine.must(epoch(1, 0, Transition::Restart, "a", &["a"]));
    assert!(matches!(machine.apply(save(0, 0, 0)), Err(Rejection::StaleEpoch { current: 1, .. })));
    assert_eq!(machine.apply(save(1, 0, 2 << 20)).unwrap_err().to_message().id(), "reservations-too-large");
    let refused = machine.apply(delete("x", false));
    assert_eq!(
        refused,
        Err(Category::Conflict.because(message!(
            "volume-has-registrations",
            volume = "x",
            registration_count = 2
        )))
    );
    let mut forced = Machine { state: machine.state.clone(), log: Vec::new() };
    forced.must(delete("x", true));
    machine.must(save(1, 0, 0));
    assert_eq!(machine.record("x").reservations.revision, 2);
    machine.must(delete("x", false));
}

#[test]
fn a_primary_keeps_deciding_in_the_solo_epoch_that_it_began() {
    use Transition::{Expand, Restart, Shrink, TakeOver};
    let [a, b]: [NodeName; 2] = ["a", "b"].map(|node| node.parse().unwrap());
    let (own, other) = (Some(7), Some(8));
    let mut machine = Machine::with_nodes(&["a", "b"]);
    machine.must(create("x", 1 << 30, Redundancy::Mirrored, "a"));
    let mut begin = |incarnation, expected, transition, primary, in_sync: &[&str]| {
        let index = machine.state.applied_index() + 1;
        let command = epoch(1, expected, transition, primary, in_sync);
        machine.state.apply_proposed(index, incarnation, command).unwrap();
        machine.record("x").clone()
    };
    let record = begin(7, 0, Restart, "a", &["a", "b"]);
    assert_eq!(record.epoch_of_server(1, &a, own), Some(1));
    assert_eq!(record.epoch_of_server(1, &a, None), Some(1), "of a single node no process is known");
    assert_eq!(record.epoch_of_server(0, &a, own), None, "the volume was reopened");
    assert_eq!(record.epoch_of_server(1, &b, other), None, "it does not serve");
    let record = begin(7, 1, Shrink, "a", &["a"]);
    assert_eq!(record.epoch_of_server(1, &a, own), Some(2));
    assert_eq!(record.epoch_of_server(1, &a, other), None, "another process has served epoch 1");
    let record = begin(7, 2, Expand, "a", &["a", "b"]);
    assert_eq!(record.epoch_of_server(2, &a, own), Some(3));
    assert_eq!(record.epoch_of_server(1, &a, own), None, "somebody may have served in between");
    let record = begin(8, 3, TakeOver, "b", &["b"]);
    assert_eq!(record.epoch_of_server(3, &a, own), None);
    assert_eq!(record.epoch_of_server(4, &a, own), None, "though it knows of the epoch");
    assert_eq!(record.epoch_of_server(4, &b, other), Some(4));
}

#[test]
fn a_save_of_reservations_that_comes_late_changes_nothing() {
    let mut machine = Machine::with_nodes(&["a"]);
    machine.must(create("x", 1 << 30, Redundancy::Local, "a"));
    let save = |expected_revision, byte| Command::SaveReservations {
        volume: VolumeId(1),
        epoch: 0,
        expected_revision,
        registration_count: 1,
        encoded: vec![byte],
    };
    // The outcome of the first is unknown, so the second is built from the same state. The second commits first.
    let (first, second) = (save(Some(0), 1), save(Some(0), 2));
    assert_eq!(machine.apply(second), Ok(Outcome::ReservationsSaved { revision: 1 }));
    let late = machine.apply(first);
    assert!(matches!(late, Err(Rejection::StaleReservations { expected: 0, current: 1, .. })));
    assert_eq!(machine.record("x").reservations.encoded, [2]);
    machine.must(save(Some(1), 3));
    // Entries of older releases have no expected revision.
    machine.must(save(None, 4));
    let old = r#"{"save_reservations":{"volume":1,"epoch":0,"registration_count":1,"encoded":"05"}}"#;
    machine.must(serde_json::from_str(old).unwrap());
    assert_eq!(machine.record("x").reservations.revision, 4);
}

#[test]
fn sector_sizes_are_written_as_bytes_or_by_name() {
    for (sector, text) in [
        (SectorSize::Emulated512, "512"),
        (SectorSize::Native512, "\"512n\""),
        (SectorSize::Native4096, "4096"),
    ] {
        assert_eq!(serde_json::to_string(&sector).unwrap(), text);
        assert_eq!(serde_json::from_str::<SectorSize>(text).unwrap(), sector);
        assert_eq!(SectorSize::new(sector.bytes(), sector.physical_bytes()), Ok(sector));
    }
    assert!(SectorSize::new(4096, 512).is_err());
}

#[test]
fn schedules_are_identified_by_their_intervals() {
    let mut machine = Machine::with_nodes(&["a"]);
    machine.must(create("x", 1 << 30, Redundancy::Local, "a"));
    let volume: VolumeName = "x".parse().unwrap();
    let schedule =
        |hours: u64, keep| SnapshotSchedule { every_seconds: hours * 3600, keep, protect_seconds: 0 };
    let set = |hours, keep| ScheduleChange::Set(schedule(hours, keep));
    let mut change = |change: ScheduleChange, outcome| {
        let command = change.command(volume.clone().into());
        assert_eq!(machine.apply(command), Ok(outcome), "{change:?}");
        let schedules = machine.record("x").snapshot_schedules.iter();
        schedules.map(|schedule| (schedule.every_seconds / 3600, schedule.keep)).collect::<Vec<_>>()
    };
    change(set(24, 30), Outcome::Changed);
    assert_eq!(change(set(1, 24), Outcome::Changed), [(1, 24), (24, 30)]);
    assert_eq!(change(set(1, 48), Outcome::Changed), [(1, 48), (24, 30)]);
    change(set(1, 48), Outcome::Unchanged);
    change(ScheduleChange::End(7200), Outcome::Unchanged);
    assert_eq!(change(ScheduleChange::End(3600), Outcome::Changed), [(24, 30)]);
    assert!(change(ScheduleChange::EndAll, Outcome::Changed).is_empty());
}

#[test]
fn a_later_state_knows_which_volumes_have_changed_and_finds_them_by_their_new_names() {
    let mut machine = Machine::with_nodes(&["a", "b"]);
    for number in 1..=200 {
        machine.must(create(&format!("v{number}"), 1 << 30, Redundancy::Mirrored, "a"));
    }
    let name = |text: &str| text.parse().unwrap();
    let id = |state: &ControlState, text: &str| state.volume(&name(text)).map(|record| record.id.0);
    let before = machine.state.clone();
    assert_eq!((id(&before, "v70"), before.changed_volumes(None).len()), (Some(70), 200));
    machine.must(Command::RenameVolume { name: name("v70").into(), new_name: name("renamed") });
    machine.must(Command::DeleteVolume { name: name("v200").into(), force: false, deleted_unix_ms: 1 });
    machine.must(create("v70", 1 << 30, Redundancy::Local, "a"));
    let state = &machine.state;
    assert_eq!(state.changed_volumes(Some(&before)), [70, 200, 201].map(VolumeId).into());
    assert_eq!(["renamed", "v200", "v70"].map(|text| id(state, text)), [Some(70), None, Some(201)]);
    assert_eq!((id(&before, "v70"), id(&before, "renamed")), (Some(70), None));
    assert!(state.volumes_of(VolumeKind::Local).map(|record| record.id.0).eq([201]));
    assert_ne!(state.target_name(&name("v70")), state.target_name(&name("renamed")));
}

#[test]
fn compression_is_set_by_volume_or_for_new_ones_and_remembered() {
    let mut machine = Machine::with_nodes(&["a"]);
    let set = |volume: Option<&str>, is_on| Command::SetCompression {
        volume: volume.map(|name| name.parse().unwrap()),
        is_on,
    };
    machine.must(create("old", 1 << 30, Redundancy::Local, "a"));
    assert_eq!(machine.must(set(Some("old"), false)), Outcome::Unchanged);
    machine.must(set(None, true));
    machine.must(create("new", 1 << 30, Redundancy::Local, "a"));
    assert_eq!(["old", "new"].map(|name| machine.record(name).compress), [None, Some(true)]);
    machine.must(set(Some("new"), false));
    assert_eq!(machine.record("new").compress, Some(false));
    assert_eq!(ControlState::decode(&machine.state.encode()).unwrap(), machine.state);
}
