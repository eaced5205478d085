//! Recovery from pools that are newer than the control state.

use super::*;
use crate::state::history::CommonPoint;
use crate::state::migration::{MigrationCommand, Phase, Position};
use crate::state::recovery::{Inventory, StoredCopy, StoredVolume};

const ID: VolumeId = VolumeId(1);

fn restored(redundancy: Redundancy) -> Machine {
    let mut machine = Machine::with_nodes(&["a", "b"]);
    machine.must(create("x", 1 << 30, redundancy, "a"));
    machine.state = machine.state.restored([]).unwrap();
    machine
}

fn copy(epoch: u32, sequence: u64) -> StoredCopy {
    StoredCopy { newest: Watermark { epoch, sequence }, ..StoredCopy::default() }
}

fn inventory(copy: Option<StoredCopy>) -> Inventory {
    let volumes =
        copy.map(|copy| (ID, StoredVolume { label: None, is_replica: true, copy })).into_iter().collect();
    Inventory { pool: ClusterUuid([1; 16]), last_volume_id: 1, is_rolled_back: false, volumes }
}

fn report(machine: &mut Machine, node: &str, inventory: &Inventory) -> VolumeRecord {
    machine.must(machine.state.pool_report(&node.parse().unwrap(), inventory));
    assert_eq!(ControlState::decode(&machine.state.encode()).unwrap(), machine.state);
    machine.state.volume_by_id(ID).unwrap().clone()
}

fn restart(record: &VolumeRecord, first_sequence: u64) -> Command {
    Command::BeginEpoch {
        volume: ID,
        expected_epoch: record.epoch,
        transition: Transition::Restart,
        primary: record.primary.clone(),
        in_sync: record.in_sync.clone(),
        first_sequence,
        reason: String::new(),
    }
}

#[test]
fn the_newest_complete_copy_becomes_the_volume() {
    let partial = StoredCopy { is_partial: true, ..copy(9, 99) };
    for (of_a, of_b, winner) in [
        (Some(copy(3, 50)), Some(copy(4, 40)), "b"),
        (Some(copy(4, 40)), Some(copy(4, 40)), "a"),
        (None, Some(copy(1, 1)), "b"),
        (Some(partial), Some(copy(2, 7)), "b"),
    ] {
        let mut machine = restored(Redundancy::Mirrored);
        let waiting = report(&mut machine, "a", &inventory(of_a.clone()));
        assert_eq!(machine.apply(restart(&waiting, 1)).unwrap_err().to_message().id(), "volume-in-recovery");
        let record = report(&mut machine, "b", &inventory(of_b.clone()));
        assert_eq!((record.primary.as_str(), record.in_sync.len(), &record.recovery), (winner, 1, &None));
        let newest = of_b.unwrap().newest;
        if let Some(other) = of_a.map(|copy| copy.newest) {
            assert!(record.epoch > other.epoch.max(newest.epoch));
            let common = record.common_point(Watermark { epoch: other.epoch, sequence: other.sequence });
            let shared = CommonPoint::Through(Watermark { epoch: 4, sequence: 39 });
            assert!(common == shared || other.epoch != newest.epoch, "{common:?}");
            assert!(common == CommonPoint::Unknown || other.epoch == newest.epoch, "{common:?}");
        }
        machine.must(restart(&record, newest.sequence + 1));
    }
}

#[test]
fn on_blank_pools_a_restored_volume_is_new() {
    let mut machine = restored(Redundancy::Mirrored);
    report(&mut machine, "a", &inventory(None));
    let record = report(&mut machine, "b", &inventory(None));
    assert_eq!((record.epoch, record.in_sync.len(), record.recovery), (0, 2, None));
}

#[test]
fn a_partial_copy_alone_and_a_node_that_stays_away_need_a_force() {
    let mut machine = restored(Redundancy::Mirrored);
    let force = |node: &str| Command::ForceRecovery { volume: ID, node: node.parse().unwrap() };
    report(&mut machine, "a", &inventory(Some(StoredCopy { is_partial: true, ..copy(2, 5) })));
    assert!(machine.apply(force("b")).is_err(), "it has not reported");
    assert!(report(&mut machine, "b", &inventory(None)).recovery.is_some());
    machine.must(force("a"));
    // A copy that turns up later does not undo the decision.
    let record = report(&mut machine, "b", &inventory(Some(copy(5000, 1))));
    assert!(record.is_forced_onto(&"a".parse().unwrap()) && record.recovery.is_none());
}

#[test]
fn a_forced_copy_with_a_newer_label_is_not_recovered_again() {
    let mut machine = restored(Redundancy::Mirrored);
    let found = inventory(Some(StoredCopy { revision: 3, ..copy(2, 5) }));
    report(&mut machine, "a", &found);
    machine.must(Command::ForceRecovery { volume: ID, node: "a".parse().unwrap() });
    assert_eq!(report(&mut machine, "a", &found).recovery, None);
}

#[test]
fn an_older_state_takes_epoch_size_and_numbers_from_the_pool() {
    let mut machine = Machine::with_nodes(&["a"]);
    machine.must(create("x", 1 << 30, Redundancy::Local, "a"));
    let current = report(&mut machine, "a", &inventory(Some(copy(0, 0))));
    assert_eq!(current.epoch, 0, "a pool that is not ahead changes nothing");
    let grown = StoredCopy { size_bytes: 2 << 30, revision: 1, ..copy(6, 30) };
    let record = report(&mut machine, "a", &Inventory { last_volume_id: 9, ..inventory(Some(grown)) });
    assert_eq!((record.epoch, record.size_bytes, record.recovery), (7, 2 << 30, None));
    let created = machine.apply(create("y", 1 << 30, Redundancy::Local, "a"));
    assert_eq!(created, Ok(Outcome::VolumeCreated { id: VolumeId(10) }));
}

#[test]
fn another_volume_with_the_same_number_is_no_copy() {
    let mut machine = restored(Redundancy::Local);
    let mut found = inventory(Some(copy(6, 30)));
    let mut label = machine.state.label(machine.state.volume_by_id(ID).unwrap());
    label.created_unix_ms += 1;
    found.volumes.get_mut(&ID).unwrap().label = Some(label.clone());
    assert_eq!(report(&mut machine, "a", &found).epoch, 0);
    let adopt = Command::AdoptVolume { volume: ID, label, primary: "a".parse().unwrap() };
    assert_eq!(
        machine.apply(adopt),
        Err(Category::Conflict.because(message!("volume-number-in-use", number = ID.0)))
    );
}

#[test]
fn a_new_pool_begins_its_part_of_a_migration_again() {
    let mut machine = Machine::with_nodes(&["a", "b"]);
    machine.must(create("x", 1 << 30, Redundancy::Mirrored, "a"));
    let settings = r#"{"address":"/old","limit_bytes_per_second":0,"is_forced":false,
        "identity":{"identifier":"old","size_bytes":1073741824,"sector_bytes":512}}"#;
    let settings = serde_json::from_str(settings).unwrap();
    machine.must(MigrationCommand::Set { volume: "x".parse().unwrap(), settings }.into());
    machine.must(epoch(1, 0, Transition::Restart, "a", &["a", "b"]));
    let (node, position) = ("b".parse().unwrap(), Position { block: 100, ..Position::default() });
    machine.must(MigrationCommand::Advance { volume: ID, node, phase: Phase::Copying, position }.into());
    let kept = [1, 1, 2].map(|pool| {
        report(&mut machine, "b", &Inventory { pool: ClusterUuid([pool; 16]), ..inventory(None) });
        machine.state.migration(ID).unwrap().positions.len()
    });
    assert_eq!(kept, [1, 1, 0]);
}
