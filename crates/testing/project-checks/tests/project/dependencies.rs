//! Holds the shape of the workspace: which crate may depend on which, how large one may be, and what stays out of the programs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use gemel_test_support::sources::{files, packages, root};
use toml::{Table, Value};

/// The folders of `crates/`. A crate may depend only on its own folder and earlier ones.
const FOLDERS: &[&str] =
    &["common", "storage", "protocols", "cluster", "node", "platforms", "management", "testing"];

/// The crates in layers. A crate may depend only on crates of earlier layers.
const LAYERS: &[&[&str]] = &[
    &["message"],
    &["base", "service", "threads", "protocol-model"],
    &["throttle", "version", "admission"],
    &["store-api", "disk", "iscsi", "test-support", "client"],
    &["array", "volume", "testkit", "initiator", "counterparts", "migration"],
    &["map"],
    &["space", "read-cache", "map-model", "budget"],
    &["format"],
    &["segments"],
    &["store", "scsi", "mirror", "cluster"],
    &["jobs"],
    &["pair", "replication", "rpc", "peer", "store-sim", "authentication", "nvme", "source"],
    &["mirror-stream", "witness", "image", "csi", "load", "fuzzing"],
    &["node", "site", "harness"],
    &["model"],
    &["alerts", "plan", "cluster-sim"],
    &["data-plane", "control", "cli"],
    &["api"],
    &["console", "rescue"],
    &["daemon", "setup", "rescue-sim", "project-checks"],
    &["gemel", "benchmarks", "e2e-bench", "cost", "site-sim"],
];

/// Crates, and what each must not depend on, directly or through others.
const FORBIDDEN: &[(&[&str], &[&str])] = &[
    (&["daemon", "setup", "witness"], &["testkit", "store-sim", "test-support", "fuzzing"]),
    (&["setup", "api", "control", "witness"], &["data-plane", "store", "array", "disk"]),
    (&["csi", "initiator"], &["node", "peer"]),
    (&["witness", "cli", "data-plane"], &["console", "control"]),
];

/// Lines of Rust in a package, tests included.
const MAX_LINES: usize = 25_000;

#[test]
fn no_crate_depends_on_its_own_layer_or_a_higher_one() {
    let layer = |name: &str| {
        LAYERS.iter().position(|layer| layer.contains(&name)).unwrap_or_else(|| panic!("{name} has no layer"))
    };
    for (name, dependencies) in graph(|_| true) {
        let own = layer(&name);
        for dependency in dependencies {
            assert!(layer(&dependency) < own, "{name} depends on {dependency}");
        }
    }
}

#[test]
fn no_folder_depends_on_a_later_one() {
    let packages = BTreeMap::from_iter(packages());
    let rank = |name: &str| {
        let holds = |folder: &&str| packages[name].starts_with(root().join("crates").join(folder));
        FOLDERS.iter().position(holds).unwrap_or_else(|| panic!("the folder of {name} has no layer"))
    };
    for (name, dependencies) in graph(is_required) {
        if name != "gemel" {
            for dependency in dependencies {
                assert!(rank(&dependency) <= rank(&name), "{name} depends on {dependency}");
            }
        }
    }
}

#[test]
fn programs_depend_only_on_what_they_need() {
    let graph = graph(is_required);
    assert!(reachable(&graph, "daemon").contains("disk"));
    for (crates, forbidden) in FORBIDDEN {
        for name in *crates {
            let reached = reachable(&graph, name);
            let found: Vec<_> = forbidden.iter().filter(|name| reached.contains(**name)).collect();
            assert!(found.is_empty(), "{name} depends on {found:?}");
        }
    }
}

/// So programs and benchmarks, which are the root package's, lack them. `src/lib.rs` checks that again in optimized builds.
#[test]
fn only_the_tests_of_crates_enable_seeded_bugs() {
    for (name, folder) in packages() {
        let manifest = manifest(&folder);
        let sections = if name == "gemel" {
            &["dependencies", "dev-dependencies", "features", "workspace"][..]
        } else {
            &["dependencies"]
        };
        for section in sections.iter().filter_map(|section| manifest.get(*section)) {
            assert!(!section.to_string().contains("mutants"), "{name}: {section}");
        }
        let defaults = manifest.get("features").and_then(|features| features.get("default"));
        assert!(defaults.is_none(), "{name} has default features");
    }
}

#[test]
fn test_support_names_every_outside_dependency() {
    let named = manifest(&root().join("crates/testing/test-support"));
    let workspace = manifest(root());
    for name in workspace["workspace"]["dependencies"].as_table().unwrap().keys() {
        let is_named = |section: &str| named.get(section).is_some_and(|section| section.get(name).is_some());
        assert!(
            name.starts_with("gemel-") || is_named("dependencies") || is_named("build-dependencies"),
            "add {name} to crates/testing/test-support/Cargo.toml"
        );
    }
}

#[test]
fn no_crate_is_too_large() {
    for (name, folder) in packages() {
        let folders = ["src", "tests", "benches"].map(|part| folder.join(part));
        let files = folders.iter().filter(|folder| folder.exists()).flat_map(|folder| files(folder, "rs"));
        let lines: usize = files.map(|file| fs::read_to_string(file).unwrap().lines().count()).sum();
        assert!(lines <= MAX_LINES, "{name} has {lines} lines: split it");
    }
}

/// Cargo would leave them out without a warning.
#[test]
fn a_crate_that_disables_unit_tests_has_none() {
    for (name, folder) in packages() {
        if manifest(&folder).get("lib").and_then(|lib| lib.get("test")?.as_bool()) != Some(false) {
            continue;
        }
        for file in files(&folder.join("src"), "rs") {
            let text = fs::read_to_string(&file).unwrap();
            let has_test = text.contains("#[test]") || text.contains("#[tokio::test");
            assert!(!has_test, "{name} has `test = false`, so the tests in {} never run", file.display());
        }
    }
}

#[test]
fn the_code_map_has_every_crate() {
    let architecture = fs::read_to_string(root().join("ARCHITECTURE.md")).unwrap();
    for (name, _) in packages() {
        assert!(architecture.contains(&format!("\n| `{name}` |")), "ARCHITECTURE.md lacks {name}");
    }
}

type Graph = BTreeMap<String, Vec<String>>;

/// Each package with the crates of the workspace that it depends on, outside its tests. `counts` selects among the entries
/// of its manifest.
fn graph(counts: fn(&Value) -> bool) -> Graph {
    let dependencies = |folder: &Path| {
        let manifest = manifest(folder);
        let entries = manifest.get("dependencies").into_iter().flat_map(|table| table.as_table().unwrap());
        let names = entries.filter(|(_, entry)| counts(entry)).map(|(name, _)| name);
        names.filter_map(|name| name.strip_prefix("gemel-")).map(str::to_owned).collect()
    };
    packages().into_iter().map(|(name, folder)| (name, dependencies(&folder))).collect()
}

/// An optional dependency is in no released program, because no crate has default features.
fn is_required(dependency: &Value) -> bool {
    dependency.get("optional").and_then(Value::as_bool) != Some(true)
}

fn reachable(graph: &Graph, from: &str) -> BTreeSet<String> {
    let (mut reached, mut open) = (BTreeSet::new(), graph[from].clone());
    while let Some(name) = open.pop() {
        if reached.insert(name.clone()) {
            open.extend_from_slice(&graph[&name]);
        }
    }
    reached
}

fn manifest(folder: &Path) -> Table {
    fs::read_to_string(folder.join("Cargo.toml")).unwrap().parse().unwrap()
}
