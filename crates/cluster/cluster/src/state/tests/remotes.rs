//! Pairing with remotes, and what a remote's replica may displace.

use super::*;
use crate::state::node::KeyFingerprint;
use crate::state::remote::{RemoteInvitation, RemotePolicy};
use crate::state::replication::{ReplicaState, Replication, ReplicationCommand, ReplicationRole};
use crate::state::user::KeyDigest;

fn invite(secret: u8, name: Option<&str>) -> Command {
    let (secret, name) = (KeyDigest(vec![secret]), name.map(|name| name.parse().unwrap()));
    let invitation = RemoteInvitation { secret, until_unix_ms: 10, name, policy: RemotePolicy::default() };
    Command::Replicate(ReplicationCommand::Invite(invitation))
}

fn admit(secret: u8, key: u8, now_unix_ms: u64) -> Command {
    let (secret, name, key) = (KeyDigest(vec![secret]), "main".parse().unwrap(), KeyFingerprint(vec![key]));
    Command::Replicate(ReplicationCommand::Admit { secret, name, key, now_unix_ms })
}

fn replica() -> Replication {
    Replication {
        revision: 0,
        remote: "main".parse().unwrap(),
        remote_volume: "db".parse().unwrap(),
        id: None,
        group: 1,
        every_seconds: 60,
        objective_seconds: 120,
        since_unix_ms: 1,
        role: ReplicationRole::Replica(ReplicaState::default()),
    }
}

fn create_replica(name: &str) -> Command {
    Command::Replicate(ReplicationCommand::CreateReplica {
        name: name.parse().unwrap(),
        size_bytes: 1 << 20,
        sector: SectorSize::Emulated512,
        primary: "a".parse().unwrap(),
        replication: Box::new(replica()),
    })
}

fn paired() -> Machine {
    let mut machine = Machine::with_nodes(&["a"]);
    machine.must(invite(1, None));
    machine.must(admit(1, 1, 5));
    machine
}

#[test]
fn a_token_admits_one_key_in_time_and_inherits_replicas_only_if_it_names_them() {
    let mut machine = paired();
    machine.must(invite(2, None));
    for refused in [admit(1, 2, 5), admit(2, 2, 10), admit(3, 2, 5)] {
        assert_eq!(machine.apply(refused), Err(Rejection::BadRemoteToken));
    }
    machine.must(create_replica("db"));
    machine.must(Command::Replicate(ReplicationCommand::RemoveRemote("main".parse().unwrap())));
    machine.must(admit(2, 2, 5));
    machine.must(invite(3, Some("main")));
    machine.must(admit(3, 3, 5));
    let name = |key| machine.state.remote_with_key(&KeyFingerprint(vec![key])).map(ToString::to_string);
    assert_eq!([1, 2, 3].map(name), [None, Some("main-2".to_owned()), Some("main".to_owned())]);
}

#[test]
fn a_replica_does_not_take_the_name_of_a_deleted_volume() {
    let mut machine = paired();
    machine.must(create("db", 1 << 30, Redundancy::Local, "a"));
    machine.must(Command::TrashVolume { name: "db".parse().unwrap(), force: false, deleted_unix_ms: 1 });
    assert!(matches!(machine.apply(create_replica("db")), Err(Rejection::VolumeExists(_))));
    assert_eq!(machine.state.deleted_volumes().count(), 1);
}

#[test]
fn a_late_change_to_a_record_is_rejected_and_a_purge_removes_the_record() {
    let mut machine = paired();
    machine.must(create_replica("db"));
    let id = machine.record("db").id;
    let expected = machine.state.replication(id).map(|replication| replication.revision);
    let swap = Command::Replicate(ReplicationCommand::Swap([(id, (expected, Some(replica())))].into()));
    machine.must(swap.clone());
    assert!(matches!(machine.apply(swap), Err(Rejection::StaleReplication(_))));
    machine.must(Command::DeleteVolume { name: "db".parse().unwrap(), force: false, deleted_unix_ms: 1 });
    assert_eq!(machine.state.replication(id), None);
}
