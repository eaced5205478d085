//! Holds the generators to the product's table of calls: the management service, and each call's declaration.

use std::collections::BTreeSet;
use std::fs;

use gemel_test_support::sources::{files, root};

use super::{SUBJECTS, draw};
use crate::requests;

/// The changing calls that no generator makes, and why.
const WITHOUT_GENERATOR: &[(&str, &str)] = &[
    ("ReplaceRemoteKey", "it ends every pairing, which a walk makes only during the installation"),
    (
        "ScheduleRehearsal",
        "its clones come and go between two acts; it makes the calls StartRehearsal and EndRehearsal",
    ),
    (
        "ChangeVolumes",
        "the command line makes it only for more than eight volumes; it joins the plans of other calls",
    ),
    ("FormPair", "it is part of the installation, in walks `with single-first`"),
    ("StopVolumes", "only a node calls it, for ShutdownCluster"),
    ("JoinSnapshotGroup", "only a node calls it, for CreateSnapshotGroup"),
    ("StreamEvents", "it changes nothing, but a stream has no declaration that says so"),
];

#[test]
fn every_changing_call_has_a_generator_or_a_reason() {
    let generators = SUBJECTS.iter().flat_map(|subject| subject.generators);
    let mut covered = BTreeSet::from_iter(generators.flat_map(|(_, calls, _)| calls.split_whitespace()));
    for (call, reason) in WITHOUT_GENERATOR {
        assert!(covered.insert(call), "{call} has a generator, although {reason}");
    }
    let service = fs::read_to_string(root().join("proto/management.proto")).unwrap();
    let sources = files(&root().join("crates/management"), "rs");
    let sources: String = sources.iter().map(|file| fs::read_to_string(file).unwrap()).collect();
    let changing = changing_calls(&service, &sources);
    let (missing, stale) = (&changing - &covered, &covered - &changing);
    assert!(
        missing.is_empty() && stale.is_empty(),
        "without a generator: {missing:?}; no changing calls: {stale:?}"
    );
}

#[test]
fn a_seed_always_gives_the_same_acts_and_tokens_can_send_theirs() {
    for seed in 0..100 {
        let acts = draw(seed, 80);
        assert!(acts.starts_with(&draw(seed, 40)[..39]), "seed {seed}");
        for act in acts.iter().filter(|act| act.token().is_some()) {
            assert!(requests::of(act).is_some(), "{act}");
        }
    }
}

/// All calls but those that are declared without an audit entry.
fn changing_calls<'a>(service: &'a str, sources: &str) -> BTreeSet<&'a str> {
    let declarations = sources
        .split("\nimpl Call for ")
        .skip(1)
        .filter_map(|rest| rest.split("\n}").next()?.split_once(" {"));
    let reading = declarations.filter(|(_, body)| !body.contains("fn audit"));
    let reading = BTreeSet::from_iter(reading.filter_map(|(request, _)| request.rsplit("::").next()));
    let calls = service
        .lines()
        .filter_map(|line| line.trim().strip_prefix("rpc ")?.split(')').next()?.split_once('('));
    calls.filter(|(_, request)| !reading.contains(request)).map(|(name, _)| name).collect()
}
