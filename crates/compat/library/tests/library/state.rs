//! The released control state reads and writes what the product's does.

use gemel_library::cluster::state::volume::VolumeRecord;
use gemel_library::cluster::state::{Command, ControlState};

const COMMANDS: &str = include_str!("../../../../cluster/cluster/src/state/fixtures/commands-22.json");
const STATE: &[u8] = include_bytes!("../../../../cluster/cluster/src/state/fixtures/state-22.json");
const WITH_VOLUMES: &[u8] =
    include_bytes!("../../../../cluster/cluster/src/state/fixtures/state-22-upgraded.json");

#[test]
fn a_log_with_newer_commands_passes_through_the_released_types() {
    let log: Vec<Command> = serde_json::from_str(COMMANDS).unwrap();
    assert!(matches!(log[0], Command::CreateCluster { .. }));
    assert!(log.iter().any(|command| command.format() == 22));
    let product: Vec<gemel_cluster::state::Command> = serde_json::from_str(COMMANDS).unwrap();
    assert_eq!(serde_json::to_string(&log).unwrap(), serde_json::to_string(&product).unwrap());

    let mut state = ControlState::in_format(22);
    for (index, command) in (1..).zip(log) {
        state.apply_proposed(index, 1 << 60 | index, command).unwrap();
    }
    assert_eq!(state, ControlState::decode(STATE).unwrap());
    assert_eq!(serde_json::to_vec(&state).unwrap(), state.encode());
}

#[test]
fn records_follow_the_commands() {
    let mut state = ControlState::decode(WITH_VOLUMES).unwrap();
    let before = state.live_volumes().next().unwrap().clone();
    assert_eq!(
        serde_json::from_str::<VolumeRecord>(&serde_json::to_string(&before).unwrap()).unwrap(),
        before
    );
    let earlier = state.clone();

    let (description, labels) = (Some("changed".to_owned()), Default::default());
    let describe = Command::DescribeVolume { volume: before.name.clone(), description, labels };
    state.apply(state.applied_index() + 1, describe).unwrap();
    assert_eq!(state.volume(&before.name).unwrap().description, "changed");
    assert_eq!(earlier.volume_by_id(before.id), Some(&before));
}
