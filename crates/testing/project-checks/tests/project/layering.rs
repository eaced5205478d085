//! Holds what crate boundaries cannot: only the edges name runtimes, sockets, files, threads and clocks, and every file
//! has a head and a readable size. `dependencies.rs` holds the order of the crates.
//!
//! It reads the source as lines: comments are skipped, and so are test modules (at the end of a file, or in files and
//! folders named `tests`). One of this file's own tests shows that a violation is found.

use gemel_test_support::sources;

/// What only some crates may name: the edges, where the list has `EDGE`, and the crates listed.
const RESERVED: &[(&str, &[&str])] = &[
    ("tokio", &[EDGE]),
    ("tokio_stream", &[EDGE]),
    ("tonic", &[EDGE]),
    ("h2", &[EDGE]),
    ("tonic_prost", &[EDGE]),
    ("prost", &[EDGE]),
    ("axum", &[EDGE]),
    ("hyper", &[EDGE]),
    ("redb", &[EDGE]),
    ("socket2", &[EDGE]),
    ("io_uring", &["disk"]),
    ("libc", &["disk", "service", "peer", "node", "data-plane", "control", "cli", "load"]),
    ("std::net", &[EDGE, "authentication"]),
    ("std::env", &[EDGE]),
    ("std::process", &[EDGE]),
    ("std::fs", &[EDGE, "disk"]),
    ("std::os", &[EDGE, "disk"]),
    ("std::thread", &[EDGE, "disk"]),
    ("std::time::Instant", &[EDGE]),
    ("std::time::SystemTime", &[EDGE]),
    ("rcgen", &["peer"]),
    ("p256", &["peer"]),
    ("webpki", &["peer"]),
    ("getrandom", &[EDGE, "authentication"]),
];
const EDGE: &str = "an edge";
const EDGES: &[&str] = &[
    "rpc",
    "peer",
    "mirror-stream",
    "service",
    "admission",
    "threads",
    "load",
    "image",
    "source",
    "node",
    "data-plane",
    "alerts",
    "control",
    "api",
    "console",
    "rescue",
    "daemon",
    "witness",
    "cli",
    "setup",
    "client",
    "initiator",
    "csi",
    "gemel",
];
/// Crates for tests, which use what they need.
const FOR_TESTS: &[&str] = &[
    "test-support",
    "testkit",
    "store-sim",
    "cluster-sim",
    "rescue-sim",
    "protocol-model",
    "map-model",
    "counterparts",
    "harness",
    "site",
    "site-sim",
    "e2e-bench",
    "cost",
];

/// Lines above which a file has to say why it is not split, in a line that starts with this marker.
const MAX_FILE_LINES: usize = 800;
const LONG_FILE_MARKER: &str = "// Longer than others because ";

#[test]
fn only_the_edges_name_the_world() {
    report(sources().iter().flat_map(reserved_violations).collect());
}

#[test]
fn files_have_a_head_and_a_readable_size() {
    report(sources().iter().flat_map(style_violations).collect());
}

#[test]
fn a_reserved_name_is_found() {
    let source = |package: &str, text: &str| Source::new(package, "x.rs", text);
    let found = |package: &str, text: &str| reserved_violations(&source(package, text)).len();
    assert_eq!(found("scsi", "use std::time::{Duration, Instant};"), 1);
    assert_eq!(found("scsi", "use std::time::Duration;"), 0);
    assert_eq!(found("iscsi", "let stream = tokio::net::TcpStream::connect(a);"), 1);
    assert_eq!(found("volume", "use std::{fs::File, rc::Rc};"), 1);
    assert_eq!(found("disk", "use std::fs::File;"), 0);
    assert_eq!(found("control", "use std::fs::File;"), 0);
    assert_eq!(found("store", "fn f() {}\n#[cfg(test)]\nmod tests {\n use std::fs::File;\n}"), 0);
    assert_eq!(style_violations(&source("base", "fn f() {}\n")).len(), 1);
}

/// One file of a package.
struct Source {
    package: String,
    path: String,
    text: String,
    /// Every path named outside comments and test modules, with its line number.
    names: Vec<(usize, Vec<String>)>,
}

impl Source {
    fn new(package: &str, path: &str, text: &str) -> Self {
        Self {
            package: package.to_owned(),
            path: path.to_owned(),
            text: text.to_owned(),
            names: names_in(text),
        }
    }

    fn is_among(&self, allowed: &[&str]) -> bool {
        let package = self.package.as_str();
        allowed.contains(&package) || allowed.contains(&EDGE) && EDGES.contains(&package)
    }

    fn violation(&self, line: usize, what: &str) -> String {
        format!("{}/src/{}:{line}: {what}", self.package, self.path)
    }
}

fn reserved_violations(source: &Source) -> Vec<String> {
    if source.is_among(FOR_TESTS) {
        return vec![];
    }
    let foreign = |(line, name): &(usize, Vec<String>)| {
        let (reserved, _) = RESERVED.iter().find(|(reserved, allowed)| {
            let parts: Vec<&str> = reserved.split("::").collect();
            name.len() >= parts.len()
                && name.iter().zip(&parts).all(|(a, b)| a == b)
                && !source.is_among(allowed)
        })?;
        Some(source.violation(*line, &format!("{} names {reserved}", source.package)))
    };
    source.names.iter().filter_map(foreign).collect()
}

fn style_violations(source: &Source) -> Vec<String> {
    let mut found = vec![];
    if !source.text.starts_with("//!") {
        found.push(source.violation(1, "does not open with //!"));
    }
    let lines = source.text.lines().count();
    let excused = source.text.lines().any(|line| line.trim_start().starts_with(LONG_FILE_MARKER));
    if lines > MAX_FILE_LINES && !excused {
        found.push(source.violation(lines, "is too long: split it, or say why not"));
    }
    found
}

/// Paths named in `text`; a `use` tree counts as the paths it is short for.
fn names_in(text: &str) -> Vec<(usize, Vec<String>)> {
    let mut names = vec![];
    let lines: Vec<&str> = text.lines().collect();
    let mut index = 0;
    while index < lines.len() {
        if is_test_module(&lines[index..]) {
            break;
        }
        let number = index + 1;
        let mut statement = code_of(lines[index]).to_owned();
        let starts_use = ["use ", "pub use ", "pub(crate) use ", "pub(super) use "]
            .iter()
            .any(|start| statement.trim_start().starts_with(start));
        while starts_use && !statement.contains(';') && index + 1 < lines.len() {
            index += 1;
            statement.push_str(code_of(lines[index]).trim());
        }
        if starts_use {
            let tree = statement.split_once("use ").map_or("", |(_, tree)| tree);
            let mut expanded = vec![];
            expand_use_tree(&[], tree.trim_end_matches(';'), &mut expanded);
            names.extend(expanded.into_iter().map(|name| (number, name)));
        } else {
            names.extend(paths_of(&statement).into_iter().map(|name| (number, name)));
        }
        index += 1;
    }
    names
}

fn is_test_module(lines: &[&str]) -> bool {
    lines[0] == "#[cfg(test)]"
        && lines.get(1).is_some_and(|line| line.starts_with("mod ") && line.ends_with('{'))
}

fn code_of(line: &str) -> &str {
    line.split_once("//").map_or(line, |(code, _)| code)
}

/// Adds each path of a use tree such as `a::{b, c::{d, e}}`.
fn expand_use_tree(prefix: &[String], tree: &str, names: &mut Vec<Vec<String>>) {
    let (path, group) = match tree.split_once('{') {
        Some((path, rest)) => (path, rest.rsplit_once('}').map(|(inner, _)| inner)),
        None => (tree, None),
    };
    let path = path.split(" as ").next().unwrap_or_default();
    let mut full = prefix.to_vec();
    full.extend(path.split("::").map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned));
    match group {
        Some(group) => {
            split_outside_braces(group).iter().for_each(|tree| expand_use_tree(&full, tree, names))
        }
        None if !full.is_empty() => names.push(full),
        None => {}
    }
}

fn split_outside_braces(group: &str) -> Vec<&str> {
    let (mut parts, mut depth, mut start) = (vec![], 0, 0);
    for (position, character) in group.char_indices() {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                parts.push(group[start..position].trim());
                start = position + 1;
            }
            _ => {}
        }
    }
    parts.push(group[start..].trim());
    parts
}

/// Every `a::b::c` in a line of code.
fn paths_of(code: &str) -> Vec<Vec<String>> {
    let is_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
    code.split(|c| !is_path(c))
        .filter(|word| word.contains("::"))
        .map(|word| word.split("::").map(str::to_owned).collect::<Vec<_>>())
        .filter(|path| !path[0].is_empty())
        .collect()
}

fn sources() -> Vec<Source> {
    let is_test = |path: &str| path.trim_end_matches(".rs").split('/').any(|part| part == "tests");
    let sources = sources::all().into_iter().filter(|source| !is_test(&source.path));
    sources.map(|source| Source::new(&source.package, &source.path, &source.text)).collect()
}

fn report(violations: Vec<String>) {
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}
