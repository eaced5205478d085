//! Holds the layers inside `gemel-store`: none names a higher one, and the modules of a layer form no circle.
//!
//! A module is a file or folder directly in a layer's folder. The top layer is one module, because it implements one type.

use std::collections::{BTreeMap, BTreeSet};

use gemel_test_support::sources;

const LAYERS: [&str; 6] = ["base", "state", "io", "services", "policies", "pool"];

#[test]
fn the_modules_of_the_store_depend_on_each_other_one_way() {
    let all = sources::all();
    let files = Vec::from_iter(
        all.iter()
            .filter(|source| source.package == "store")
            .map(|source| (source.path.clone(), source.code())),
    );
    for layer in LAYERS {
        assert!(files.iter().any(|(name, code)| name.starts_with(layer) && code.contains("use crate::")));
    }
    assert_eq!(violations(&files), [""; 0]);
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
    assert_eq!(violations(&files.map(|(name, code)| (name.to_owned(), code))), expected);
}

fn violations(files: &[(String, &str)]) -> Vec<String> {
    let layer = |path: &[&str]| LAYERS.iter().position(|layer| path.first() == Some(layer));
    let module = |path: &[&str]| path[..if path[0] == "pool" { 1 } else { path.len().min(2) }].join("::");
    let (mut found, mut uses) = (Vec::new(), BTreeMap::<_, BTreeSet<_>>::new());
    for (name, code) in files.iter().filter(|(name, _)| name != "lib.rs" && !name.starts_with("tests/")) {
        let own = Vec::from_iter(name.trim_end_matches(".rs").trim_end_matches("/mod").split('/'));
        if layer(&own).is_none() {
            found.push(format!("{name} is in no layer"));
        }
        for path in paths(&own, code) {
            if layer(&path).is_none() || layer(&path) > layer(&own) {
                found.push(format!("{name} names {}", path[0]));
            } else if module(&path) != module(&own) {
                uses.entry(module(&own)).or_default().insert(module(&path));
            }
        }
    }
    // A module is in no circle if it uses none of the remaining ones, or none of them uses it.
    while let Some(end) = uses.keys().find(|own| {
        !uses[*own].iter().any(|used| uses.contains_key(used))
            || !uses.values().any(|used| used.contains(*own))
    }) {
        uses.remove(&end.clone());
    }
    found.extend((!uses.is_empty()).then(|| format!("a circle among {:?}", uses.keys())));
    found
}

/// The paths in the module `own` that begin with `crate` or `super`, from the crate's root.
fn paths<'a>(own: &[&'a str], code: &'a str) -> Vec<Vec<&'a str>> {
    let mut all = Vec::new();
    for (start, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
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
        _ => path.push(name),
    }
    let Some(rest) = rest.strip_prefix("::") else {
        all.push(path);
        return rest;
    };
    read_tree(rest, path, all)
}
