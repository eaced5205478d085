//! Checks that the `gemel` library exports the paths of release 0.2.0, each by name, and no others.
//!
//! The paths are read from the source of the list. The compiler checks that they resolve.

use std::collections::BTreeSet;
use std::fs;

use gemel_test_support::sources::root;

/// The number of paths in release 0.2.0, and the CRC-32 of their sorted lines. These never change.
const RELEASED: (usize, u32) = (1956, 0x3ab6_dc62);

#[test]
fn the_library_exports_exactly_the_released_paths() {
    let read = |file: &str| fs::read_to_string(root().join(file)).unwrap();
    let mut paths = BTreeSet::new();
    for module in exports(&read("src/lib.rs")) {
        let list = exports(&read(&format!("crates/compat/library/src/{module}.rs")));
        paths.extend(list.iter().map(|path| format!("{module}::{path}")));
        paths.insert(format!("{module}::"));
    }
    let lines = Vec::from_iter(paths);
    let found = (lines.len(), crc32fast::hash(lines.join("\n").as_bytes()));
    assert_eq!(found, RELEASED, "the library is frozen: a path was added, removed or renamed");
}

#[test]
fn every_form_of_export_is_read() {
    let source = "pub use a::{B, c as d,};\npub mod e {\n#[cfg(f)]\npub const G: u8 = 1; // pub use h;\n}\npub type I = B;";
    assert_eq!(exports(source), ["B", "d", "e::", "e::G", "I"]);
}

#[test]
#[should_panic(expected = "glob")]
fn a_glob_is_refused() {
    exports("pub use a::*;");
}

/// The paths that a file exports. A module's path ends with `::`, so re-exporting a whole module in place of its list
/// changes the result.
fn exports(source: &str) -> Vec<String> {
    let lines = source.lines().map(|line| line.split("//").next().unwrap().trim());
    let code = lines.filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join(" ");
    let (mut rest, mut modules, mut paths) = (code.trim(), Vec::new(), Vec::new());
    while !rest.is_empty() {
        if let Some(after) = rest.strip_prefix('}') {
            modules.pop();
            rest = after;
        } else if let Some(module) = rest.strip_prefix("pub mod ") {
            let (name, after) = module.split_once(" {").unwrap();
            modules.push(format!("{name}::"));
            paths.push(modules.concat());
            rest = after;
        } else {
            let (statement, after) = rest.split_once(';').unwrap();
            paths.extend(names(statement).into_iter().map(|name| modules.concat() + name));
            rest = after;
        }
        rest = rest.trim_start();
    }
    paths
}

/// The names that one statement exports.
fn names(statement: &str) -> Vec<&str> {
    assert!(!statement.contains('*'), "a glob: {statement}");
    let words: Vec<_> = statement.split([' ', ':']).collect();
    match words[..] {
        ["pub", "use", ..] => {
            let leaves = statement.split(',').map(|leaf| leaf.trim_end_matches([' ', '}']));
            leaves
                .filter_map(|leaf| leaf.rsplit([' ', ':', '{']).next())
                .filter(|name| !name.is_empty())
                .collect()
        }
        ["pub", "const" | "type", name, ..] => vec![name],
        ["const", "_", ..] => Vec::new(),
        _ => panic!("neither a re-export nor an alias: {statement}"),
    }
}
