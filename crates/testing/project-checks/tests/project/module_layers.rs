//! Holds the layers inside crates: none names a higher one, and the modules of a layer form no circle.
//!
//! A layer whose name ends in `/` is a folder. Its modules are the files and folders directly in it, and its `mod.rs`. Any other
//! layer is one module, whose files may name each other. Only paths are checked, not method calls.

use std::collections::{BTreeMap, BTreeSet};

use gemel_test_support::sources;

/// The package, the folder under `src` that has the layers (such as `control/`, or empty), and the layers from the lowest.
///
/// That folder's `lib.rs` or `mod.rs` is above all layers, except for a type that the list names. What a `mod.rs` exports counts
/// where it is defined. The folder's tests, and all that is outside it, are not checked.
const LAYERS: &[(&str, &str, &[&str])] = &[
    ("store", "", &["base/", "state/", "io/", "services/", "policies/", "pool"]),
    (
        "mirror",
        "",
        &[
            "mutant", "coverage", "views", "hashes", "message", "wire", "throttle", "replica/", "primary/",
            "resync",
        ],
    ),
    (
        "control",
        "control/",
        &[
            "refusal",
            "machine",
            "core",
            "secrets",
            "data_plane",
            "members",
            "recipients",
            "hosts",
            "disks",
            "verification",
            "inventory",
            "snapshots",
            "commit",
            "users",
            "volumes",
            "groups",
            "imports",
            "retention",
            "migrations",
            "jobs",
            "policies",
            "scopes",
            "remotes",
            "monitor",
            "operation",
            "Control",
            "requests",
            "follow",
            "steps",
            "runner",
        ],
    ),
];

#[test]
fn the_modules_of_a_layered_crate_depend_on_each_other_one_way() {
    let all = sources::all();
    for (package, root, layers) in LAYERS {
        let own = all.iter().filter(|source| source.package == *package);
        let files = Vec::from_iter(own.map(|source| (source.path.as_str(), source.code())));
        assert_eq!(violations(root, layers, &files), [""; 0], "{package}");
    }
}

#[test]
fn an_upward_import_and_a_circle_are_found() {
    let files = [
        ("io/log/mod.rs", "use crate::{state::map::Map, policies::{cleaner::Cleaner}};"),
        ("io/image.rs", "impl crate::Store {}\n// crate::pool::Store"),
        ("state/map.rs", "use super::tables::Tables;"),
        ("state/tables/write.rs", "pub(super) fn write() { super::super::space::take() }"),
        ("state/space.rs", "use crate::state::{holes, map};"),
        ("shared.rs", "struct Shared;"),
    ];
    let expected = [
        "io/log/mod.rs names policies",
        "io/image.rs names Store",
        "shared.rs is in no layer",
        r#"a circle among ["state::map", "state::space", "state::tables"]"#,
    ];
    assert_eq!(violations("", &["state/", "io/"], &files), expected);
}

#[test]
fn layers_may_lie_in_a_folder_and_be_single_modules() {
    let files = [
        ("outside.rs", "use crate::top::Top;"),
        ("top/mod.rs", "use self::high::High;"),
        ("top/low.rs", "use self::part::Part; use crate::outside::Other;"),
        ("top/low/part.rs", "use super::Low; use crate::top::high::High;"),
        ("top/high/mod.rs", "use self::part::Part;"),
        ("top/high/part.rs", "use super::High;"),
    ];
    let expected =
        ["gone has no file", "top/low/part.rs names high", r#"a circle among ["high", "high::part"]"#];
    assert_eq!(violations("top/", &["gone", "low", "high/"], &files), expected);
}

fn violations(root: &str, layers: &[&str], files: &[(&str, &str)]) -> Vec<String> {
    let root = Vec::from_iter(root.split_terminator('/'));
    let all =
        Vec::from_iter(files.iter().map(|(name, _)| {
            Vec::from_iter(name.trim_end_matches(".rs").trim_end_matches("/mod").split('/'))
        }));
    let exists = |path: &[&str]| {
        all.iter().any(|file| file.starts_with(&root) && file[root.len()..].starts_with(path))
    };
    let layer = |path: &[&str]| layers.iter().position(|layer| path[0] == layer.trim_end_matches('/'));
    let module = |path: &[&str]| {
        let is_folder = layer(path).is_some_and(|index| layers[index].ends_with('/'));
        path.get(..2).filter(|path| is_folder && exists(path)).unwrap_or(&path[..1]).join("::")
    };
    let missing = layers
        .iter()
        .filter(|layer| layer.starts_with(char::is_lowercase) && !exists(&[layer.trim_end_matches('/')]));
    let mut found = Vec::from_iter(missing.map(|layer| format!("{layer} has no file")));
    let mut uses = BTreeMap::<_, BTreeSet<_>>::new();
    let mut exported = Vec::new();
    for ((_, code), _) in files.iter().zip(&all).filter(|(_, path)| **path == root) {
        for tree in code.lines().filter_map(|line| line.strip_prefix("pub use ")) {
            read_tree(
                tree,
                if tree.starts_with("self::") { root.clone() } else { Vec::new() },
                &mut exported,
            );
        }
    }
    for ((name, code), full) in files.iter().zip(&all) {
        let own = full.strip_prefix(&root[..]).unwrap_or_default();
        if matches!(own, [] | ["lib"] | ["tests", ..]) {
            continue;
        }
        if layer(own).is_none() {
            found.push(format!("{name} is in no layer"));
        }
        for path in paths(full, code) {
            let path = exported.iter().find(|export| export.last() == path.get(root.len())).unwrap_or(&path);
            let Some(path @ [first, ..]) = path.strip_prefix(&root[..]) else { continue };
            if layer(path).is_none() || layer(path) > layer(own) {
                found.push(format!("{name} names {first}"));
            } else if module(path) != module(own) {
                uses.entry(module(own)).or_default().insert(module(path));
            }
        }
    }
    // A module is in no circle if it uses none of the remaining ones, or none of them uses it.
    while let Some(end) = uses.keys().find(|module| {
        !uses[*module].iter().any(|used| uses.contains_key(used))
            || !uses.values().any(|used| used.contains(*module))
    }) {
        uses.remove(&end.clone());
    }
    found.extend((!uses.is_empty()).then(|| format!("a circle among {:?}", uses.keys())));
    found
}

/// The paths in the module `own` that begin with `crate`, `super` or `self`, from the crate's root.
fn paths<'a>(own: &[&'a str], code: &'a str) -> Vec<Vec<&'a str>> {
    let mut all = Vec::new();
    for (start, _) in ["crate::", "super::", "self::"].into_iter().flat_map(|start| code.match_indices(start))
    {
        let before = code[..start].rsplit('\n').next().unwrap();
        if !before.contains("//") && !before.ends_with("::") {
            read_tree(&code[start..], own.to_vec(), &mut all);
        }
    }
    all
}

/// Adds the leaves of the use tree at the start of `text` to `all`, and returns the text after it.
fn read_tree<'a>(text: &'a str, mut path: Vec<&'a str>, all: &mut Vec<Vec<&'a str>>) -> &'a str {
    if let Some(mut rest) = text.strip_prefix('{') {
        while !rest.starts_with('}') {
            rest = read_tree(rest.trim_start(), path.clone(), all);
            rest = rest[rest.find([',', '}']).unwrap()..].trim_start_matches(',').trim_start();
        }
        return &rest[1..];
    }
    let (name, rest) = text.split_at(text.find(|next: char| !next.is_alphanumeric() && next != '_').unwrap());
    match name {
        "crate" => path.clear(),
        "super" => _ = path.pop(),
        "self" => {}
        _ => path.push(name),
    }
    let Some(rest) = rest.strip_prefix("::") else {
        all.push(path);
        return rest;
    };
    read_tree(rest, path, all)
}
