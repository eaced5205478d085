//! Rotations on real key files, in random order, with lost proposals and members that act on outdated states.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use tokio::sync::watch;

use super::*;
use crate::tls::{CA_KEY_NAME, CERTIFICATE_NAME, Keys};
use gemel_cluster::quorum::SeatKind;
use gemel_cluster::state::access::ChapCredentials;

const CLUSTER: ClusterUuid = ClusterUuid([5; 16]);
const SECRET: &str = "open-sesame-0123";

/// Members a, b and w, and their state with one sealed secret.
fn cluster(folder: &Path) -> ([Member; 3], ControlState) {
    let authority = Authority::create(CLUSTER).unwrap();
    let mut commands =
        vec![Command::CreateCluster { name: "main".parse().unwrap(), uuid: CLUSTER, created_unix_ms: 1 }];
    let members = ["a", "b", "w"].map(|name| {
        let own = Member { name: name.parse().unwrap(), cluster: CLUSTER, directory: folder.join(name) };
        authority.issue(&own.name, &own.directory).unwrap();
        let (node, key) = (
            (name != "w").then_some(own.name.clone()),
            Keys::load(&own.directory, CLUSTER).unwrap().own_key().clone(),
        );
        node.iter().for_each(|_| authority.save(&own.directory).unwrap());
        commands.push(node.clone().map_or(Command::SetWitness { description: Default::default() }, |name| {
            Command::AddNode { name }
        }));
        commands.push(Command::SetKey { node, key, is_first: true });
        own
    });
    let incoming = ChapCredentials { user: "host".to_owned(), secret: Secret::new(SECRET.to_owned()) };
    commands.push(Command::SetChap {
        initiator: "iqn.2026-01.org:host".parse().unwrap(),
        incoming,
        mutual: None,
    });
    let state = ControlState::founded(commands).unwrap();
    (members, state.with_secrets(|secret| sealing::seal(&authority.sealing_key().unwrap(), secret).unwrap()))
}

fn certificate(member: &Member) -> CertificateDer<'static> {
    key_files::load(&member.directory, |[current, ..]| {
        CertificateDer::from_pem_file(current.join(CERTIFICATE_NAME)).unwrap()
    })
}

/// Whether `own`, just restarted with `state`, accepts a certificate for `other`.
fn accepts(own: &Member, state: &ControlState, other: &Member, leaf: CertificateDer<'static>) -> bool {
    let keys =
        Keys::load(&own.directory, CLUSTER).unwrap().knowing(watch::channel(Arc::new(state.clone())).1);
    let kind = if is_node(state, &other.name) { SeatKind::Node } else { SeatKind::Witness };
    keys.check_caller(Some(&[leaf]), &other.name, kind).is_ok()
}

fn opens(keys: &[SealingKey], state: &ControlState) -> bool {
    let mut is_open = false;
    drop(state.with_secrets(|(place, secret)| {
        is_open = keys.iter().any(|key| key.open(&place, secret).is_ok()) && secret.clear() == Some(SECRET)
    }));
    is_open
}

#[test]
fn members_stay_connected_and_old_identities_end() {
    for seed in 0..8 {
        let (folder, mut random) = (tempfile::tempdir().unwrap(), DefaultHasher::new());
        let mut below = |bound: usize| {
            seed.hash(&mut random);
            random.finish() as usize % bound
        };
        let (members, mut state) = cluster(folder.path());
        let mut history = vec![state.clone()];
        for generation in 1..=2 {
            let (old, old_keys) =
                (members.each_ref().map(certificate), sealing::keys(&members[0].directory, CLUSTER));
            let (mut present, leaves_at) = (Vec::from_iter(&members), (generation == 2).then(|| below(50)));
            for turn in 0.. {
                assert!(turn < 1000, "seed {seed} does not end: {:?}", state.authority());
                let command = if turn == 0 || leaves_at == Some(turn) {
                    leaves_at.filter(|at| *at == turn).map(|_| present.remove(1 + below(2)));
                    Some(
                        AuthorityCommand::Rotate(present.iter().map(|member| member.name.clone()).collect())
                            .toward(generation),
                    )
                } else {
                    let seen = if below(3) == 0 { &history[below(history.len())] } else { &state };
                    present[below(present.len())].act(seen).unwrap().filter(|_| below(4) > 0)
                };
                if let Some(command) = command {
                    state.apply(state.applied_index() + 1, command).unwrap();
                    history.push(state.clone());
                }
                let (own, other, seen) = (
                    present[below(present.len())],
                    present[below(present.len())],
                    &history[below(history.len())],
                );
                assert!(accepts(own, seen, other, certificate(other)), "seed {seed}");
                assert_eq!(
                    opens(&sealing::keys(&own.directory, CLUSTER), &state),
                    is_node(&state, &own.name),
                    "seed {seed}"
                );
                if state.authority().generation == generation {
                    break;
                }
            }
            for (other, old) in members.iter().zip(old) {
                assert!(!accepts(&members[0], &state, other, old), "seed {seed}");
                assert_eq!(
                    accepts(&members[0], &state, other, certificate(other)),
                    present.iter().any(|member| member.name == other.name)
                );
            }
            assert!(!opens(&old_keys, &state) && !members[2].directory.join(CA_KEY_NAME).exists());
        }
    }
}

#[test]
fn an_interrupted_switch_has_taken_effect() {
    let folder = tempfile::tempdir().unwrap();
    let ([member, ..], state) = cluster(folder.path());
    let (directory, next) = (&member.directory, key_files::next(&member.directory).unwrap());
    let authority = Authority::succeeding(CLUSTER, &read(&directory.join(CA_NAME)).unwrap()).unwrap();
    authority.issue(&member.name, &next).and(authority.save(&next)).unwrap();
    for copied in [CA_KEY_NAME, CA_NAME, KEY_NAME] {
        std::fs::copy(next.join(copied), directory.join(copied)).unwrap();
        assert!(accepts(&member, &state, &member, certificate(&member)));
        assert_eq!(Authority::load(directory, CLUSTER).unwrap().key_pem(), authority.key_pem());
    }
    member.act(&state).unwrap();
    assert!(
        !next.exists()
            && member.generation().unwrap() == 1
            && accepts(&member, &state, &member, certificate(&member))
    );
}
