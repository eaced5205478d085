//! Group rollbacks, with commands that arrive late, twice or never, and primaries that change.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::state::group::{Ending, GroupCommand, Phase, RollbackPlan};

#[test]
fn a_group_is_rolled_back_completely_or_not_at_all() {
    let done = (0..200).filter(|seed| is_rolled_back(*seed)).count();
    assert!((40..160).contains(&done), "{done}");
}

fn is_rolled_back(seed: u64) -> bool {
    let (mut machine, mut random) = (begun(), ChaCha8Rng::seed_from_u64(seed));
    let (mut sent, mut prepared, mut changed) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
    while let Some(rollback) = machine.state.group_rollbacks().get(&7).cloned() {
        let node = if random.random() { "a" } else { "b" };
        let due = rollback.due_on(&machine.state, &node.parse().unwrap()).next().cloned();
        match (random.random_range(0..30), due) {
            (0, _) => sent.push(GroupCommand::Cancel(7, gemel_message::Message::plain("refused"))),
            (1..4, Some(record)) => {
                let other = if node == "a" { "b" } else { "a" };
                machine.must(epoch(record.id.0, record.epoch, Transition::Move, other, &["a", "b"]));
            }
            (4..12, Some(record)) => {
                if rollback.phase == Phase::Preparing {
                    prepared.insert(record.id);
                } else {
                    assert_eq!(prepared.len(), 3, "seed {seed}");
                    changed.insert(record.id, record.epoch);
                }
                sent.push(GroupCommand::Report(7, rollback.phase, [(record.id, record.epoch)].into()));
            }
            _ if sent.is_empty() => {}
            _ => {
                let age = random.random_range(0..sent.len().min(6));
                machine.must(sent[sent.len() - 1 - age].clone().into_command());
            }
        }
    }
    let is_done = machine.state.ending_of(7) == Some(&Ending::Done);
    for record in machine.state.volumes() {
        assert_eq!(changed.get(&record.id), is_done.then_some(&record.epoch), "seed {seed}");
        assert_eq!(machine.state.deleted_snapshots(record.id).contains(&7), is_done, "seed {seed}");
    }
    is_done
}

#[test]
fn a_rollback_is_stored_excludes_another_and_outlives_a_member() {
    let mut machine = begun();
    assert_eq!(ControlState::decode(&machine.state.encode()).unwrap(), machine.state);
    let second = GroupCommand::Begin(8, machine.state.group_rollbacks()[&7].plan.clone()).into_command();
    assert!(machine.apply(second).is_err());
    machine.must(
        GroupCommand::Report(7, Phase::Preparing, [(VolumeId(1), 1), (VolumeId(2), 1)].into()).into_command(),
    );
    machine.must(Command::DeleteVolume { name: "z".parse().unwrap(), force: true, deleted_unix_ms: 1 });
    assert_eq!(machine.state.group_rollbacks()[&7].phase, Phase::Committed);
    machine.must(GroupCommand::Abandon(7).into_command());
    assert_eq!(machine.state.group_rollback_of(VolumeId(1)), None);
    let log = serde_json::to_vec(&machine.log).unwrap();
    assert_eq!(serde_json::from_slice::<Vec<Command>>(&log).unwrap(), machine.log);
}

#[test]
fn a_batch_fails_once_its_hold_has_ended() {
    let mut machine = begun();
    machine.must(GroupCommand::Hold(9, [VolumeId(1)].into()).into_command());
    assert!(machine.state.is_being_cloned(VolumeId(1)) && !machine.state.is_being_cloned(VolumeId(2)));
    let release = GroupCommand::Release(9).into_command();
    machine.must(release.clone());
    assert!(
        machine.apply(Command::Batch(vec![create("new", 1 << 30, Redundancy::Local, "a"), release])).is_err()
    );
}

fn begun() -> Machine {
    let mut machine = Machine::with_nodes(&["a", "b"]);
    for (id, name, node) in [(1, "x", "a"), (2, "y", "b"), (3, "z", "a")] {
        machine.must(create(name, 1 << 30, Redundancy::Mirrored, node));
        machine.must(epoch(id, 0, Transition::Restart, node, &["a", "b"]));
    }
    let targets = (1..=3).map(|id| (VolumeId(id), Watermark { epoch: 1, sequence: 5 })).collect();
    let plan = RollbackPlan {
        targets,
        target_name: "monday".to_owned(),
        undo_name: "before".to_owned(),
        discard: true,
    };
    machine.must(GroupCommand::Begin(7, plan).into_command());
    machine
}
